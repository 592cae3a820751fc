//! Computes the EndpointSlices that mirror an Endpoints object, and the writes that update the
//! existing slices to match. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::discovery_v1::AddressType;
use kontiki_api::model;
use kontiki_api::well_known::SERVICE_NAME_LABEL;
use kontiki_base::budget::Budget;
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::core_v1::{self, EndpointAddress, EndpointSubset};

use crate::controller_utils::Owner;
use crate::discovery::managed_endpointslices::MANAGED_BY;
use crate::views::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice, Endpoints};

/// The value of the `managed-by` label of mirrored slices.
pub(super) const MANAGED_BY_LABEL_VALUE: &str = "endpointslicemirroring-controller.k8s.io";
/// The maximum number of mirrored addresses per subset (upstream's
/// `--mirroring-max-endpoints-per-subset`).
pub(super) const SUBSET_ADDRESSES_MAX: usize = 1000;
/// The label of Endpoints that are not mirrored.
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints that serve as a leader election lock, which are not mirrored.
const LEADER_LOCK_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are not copied to the slices.
const ANNOTATIONS_NOT_COPIED: [&str; 2] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// The content of a slice.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SliceContent {
    /// `IPv4` or `IPv6`.
    pub address_type: AddressType,
    /// The ports, sorted.
    pub ports: Vec<EndpointPort>,
    /// The endpoints, sorted.
    pub endpoints: Vec<Endpoint>,
}

/// The result of mirroring the subsets of an Endpoints object.
#[derive(Debug, Default)]
pub(super) struct MirrorResult {
    /// One slice for each address family and set of ports.
    pub slices: Vec<SliceContent>,
    /// The number of invalid addresses.
    pub invalid_addresses: usize,
    /// The number of addresses beyond [`SUBSET_ADDRESSES_MAX`].
    pub skipped_addresses: usize,
}

/// A write of an EndpointSlice.
#[derive(Clone, Debug)]
pub(super) enum MirroringCommand {
    /// Create a slice.
    Create(SliceContent),
    /// Replace the content of a slice.
    Update(Arc<EndpointSlice>, SliceContent),
    /// Delete a slice.
    Delete(Arc<EndpointSlice>),
}

/// Whether an Endpoints object is mirrored.
pub(super) fn is_mirrored(endpoints: &Endpoints) -> bool {
    let m = &endpoints.metadata;
    m.labels.get(SKIP_MIRROR_LABEL).is_none_or(|v| v != "true")
        && !m.annotations.contains_key(LEADER_LOCK_ANNOTATION)
}

/// Endpoints of Services with a selector are larger, so admission cannot check this.
pub(super) const BUDGET: Budget = Budget {
    object_max: 64 << 10,
    namespace_max: u64::MAX,
    unit: "KiB of addresses for all ports",
};

/// The size in the unit of [`BUDGET`]. Each port has a copy of its subset's addresses, and may get
/// a slice of its own with the object's metadata.
pub(super) fn size(endpoints: &Endpoints) -> u64 {
    const ENTRY_BYTES: usize = 256;
    let copied = endpoints
        .metadata
        .annotations
        .iter()
        .filter(|(key, _)| !ANNOTATIONS_NOT_COPIED.contains(&key.as_str()));
    let metadata_bytes: usize = copied
        .chain(&endpoints.metadata.labels)
        .map(|(k, v)| k.len() + v.len())
        .sum();
    let subset_bytes = |subset| {
        let subset = EndpointSubset::of(subset);
        let addresses = subset
            .addresses()
            .items()
            .iter()
            .chain(subset.not_ready_addresses().items());
        let address_bytes: usize = addresses
            .map(|address| ENTRY_BYTES + address.to_string().len())
            .sum();
        subset.ports().len().max(1) * (address_bytes + metadata_bytes)
    };
    endpoints.subsets.iter().map(subset_bytes).sum::<usize>() as u64 >> 10
}

/// The id of an address, its JSON, and whether it is ready.
type MirroredAddress<'a> = (String, &'a Value, bool);
/// The id of an address, and whether it is ready.
type AddressReadiness = (String, bool);

/// Mirrors subsets to slices. Ports with the same addresses share a slice, even if they are in
/// different subsets.
pub(super) fn mirror_subsets(subsets: &[Value]) -> MirrorResult {
    let mut result = MirrorResult::default();
    // The addresses by port; the key is `None` for a subset without ports. An address is only ready
    // if it is ready in each subset.
    let mut by_port: BTreeMap<Option<EndpointPort>, BTreeMap<String, MirroredAddress<'_>>> =
        BTreeMap::new();
    for subset in subsets.iter().map(EndpointSubset::of) {
        let ports: Vec<Option<EndpointPort>> = match subset.ports().items() {
            [] => vec![None],
            ports => ports.iter().map(|p| Some(port(p))).collect(),
        };
        for (addresses, ready) in [
            (subset.addresses(), true),
            (subset.not_ready_addresses(), false),
        ] {
            for address in addresses.items() {
                let id = format!(
                    "{} {}",
                    EndpointAddress::of(address).ip().get(),
                    EndpointAddress::of(address).target_ref().uid().get()
                );
                for port in &ports {
                    let port_addresses = by_port.entry(port.clone()).or_default();
                    let was_ready = port_addresses.get(&id).is_none_or(|(_, _, ready)| *ready);
                    port_addresses.insert(id.clone(), (id.clone(), address, ready && was_ready));
                }
            }
        }
    }
    let mut by_addresses: BTreeMap<Vec<AddressReadiness>, (Vec<_>, Vec<EndpointPort>)> =
        BTreeMap::new();
    for (port, addresses) in by_port {
        let addresses: Vec<_> = addresses.into_values().collect();
        let ids = addresses
            .iter()
            .map(|(id, _, r)| (id.clone(), *r))
            .collect();
        let (_, ports) = by_addresses
            .entry(ids)
            .or_insert_with(|| (addresses, Vec::new()));
        ports.extend(port);
    }
    for (mut addresses, mut ports) in by_addresses.into_values() {
        ports.sort();
        // Ready addresses come first, so that truncation drops unready addresses first.
        addresses.sort_by_key(|(_, _, ready)| !ready);
        let mut families = [
            (AddressType::IPv4, Vec::new()),
            (AddressType::IPv6, Vec::new()),
        ];
        let mut capacity = SUBSET_ADDRESSES_MAX;
        for (_, address, ready) in addresses {
            let Ok(ip) = EndpointAddress::of(address).ip().get().parse::<IpAddr>() else {
                result.invalid_addresses += 1;
                continue;
            };
            if capacity == 0 {
                result.skipped_addresses += 1;
                continue;
            }
            capacity -= 1;
            families[usize::from(ip.is_ipv6())]
                .1
                .push(endpoint(ip, address, ready));
        }
        for (address_type, mut endpoints) in families {
            if !endpoints.is_empty() {
                endpoints.sort();
                let ports = ports.clone();
                result.slices.push(SliceContent {
                    address_type,
                    ports,
                    endpoints,
                });
            }
        }
    }
    result
}

fn port(port: &Value) -> EndpointPort {
    let port = core_v1::EndpointPort::of(port);
    EndpointPort {
        name: Some(port.name().get().into()),
        protocol: Some(port.protocol().get().into()),
        port: port.port().opt().and_then(|n| i32::try_from(n).ok()),
        app_protocol: non_empty(port.app_protocol()),
    }
}

fn non_empty(text: Field<'_, str>) -> Option<String> {
    (!text.is_empty()).then(|| text.get().to_owned())
}

fn endpoint(ip: IpAddr, address: &Value, ready: bool) -> Endpoint {
    let address = EndpointAddress::of(address);
    Endpoint {
        addresses: vec![ip.to_string()],
        conditions: EndpointConditions {
            ready: Some(ready),
            ..EndpointConditions::default()
        },
        hostname: non_empty(address.hostname()),
        node_name: non_empty(address.node_name()),
        target_ref: address
            .target_ref()
            .json()
            .and_then(|r| kontiki_json::from_value(r.clone()).ok()),
        zone: None,
        hints: None,
    }
}

/// Plans the writes that make the existing slices match the mirrored slices.
pub(super) fn plan(
    endpoints: &Endpoints,
    desired: Vec<SliceContent>,
    slices: &[Arc<EndpointSlice>],
) -> Vec<MirroringCommand> {
    let mut current = slices.to_vec();
    let mut take_slice = |fits: &dyn Fn(&EndpointSlice) -> bool| {
        let index = current.iter().position(|s| fits(s))?;
        Some(current.remove(index))
    };
    let (mut commands, mut new) = (Vec::new(), Vec::new());
    for slice in desired {
        let same_ports = |s: &EndpointSlice| {
            let mut ports = s.ports.clone();
            ports.sort();
            s.address_type == slice.address_type && ports == slice.ports
        };
        match take_slice(&same_ports) {
            Some(old) if is_current(endpoints, &slice, &old) => {}
            Some(old) => commands.push(MirroringCommand::Update(old, slice)),
            None => new.push(slice),
        }
    }
    // A slice with obsolete ports is reused for new ports, so that clients see one change instead
    // of two.
    for slice in new {
        commands.push(
            match take_slice(&|s| s.address_type == slice.address_type) {
                Some(old) => MirroringCommand::Update(old, slice),
                None => MirroringCommand::Create(slice),
            },
        );
    }
    commands.extend(current.into_iter().map(MirroringCommand::Delete));
    commands
}

fn is_current(endpoints: &Endpoints, slice: &SliceContent, old: &EndpointSlice) -> bool {
    let mut current = old.endpoints.clone();
    current.sort();
    let owner_uid = old.metadata.controller().map(|o| o.uid.as_str());
    current == slice.endpoints
        && owner_uid == Some(endpoints.metadata.uid.as_str())
        && old.metadata.labels == labels(endpoints)
        && old.metadata.annotations == annotations(endpoints)
}

fn labels(endpoints: &Endpoints) -> BTreeMap<String, String> {
    let mut out = endpoints.metadata.labels.clone();
    out.insert(SERVICE_NAME_LABEL.into(), endpoints.metadata.name.clone());
    out.insert(MANAGED_BY.into(), MANAGED_BY_LABEL_VALUE.into());
    out
}

fn annotations(endpoints: &Endpoints) -> BTreeMap<String, String> {
    let mut out = endpoints.metadata.annotations.clone();
    out.retain(|k, _| !ANNOTATIONS_NOT_COPIED.contains(&k.as_str()));
    out
}

/// The whole EndpointSlice, without its name.
pub(super) fn slice_object(endpoints: &Endpoints, slice: &SliceContent) -> Value {
    let m = &endpoints.metadata;
    let owner = Owner::new(known::endpoints(), m);
    let r = known::endpointslices();
    model!(discovery_v1::EndpointSlice, {
        "apiVersion": r.api_version(), "kind": r.kind,
        "metadata": {
            "namespace": m.namespace, "labels": labels(endpoints),
            "annotations": annotations(endpoints),
            "ownerReferences": [owner.controller_ref()],
        },
        "addressType": slice.address_type, "ports": slice.ports, "endpoints": slice.endpoints,
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn endpoints(subsets: &Value) -> Endpoints {
        let v = json!({
            "metadata": {"namespace": "ns", "name": "db", "uid": "u", "labels": {"a": "b"},
                "annotations": {"x": "y", "kubectl.kubernetes.io/last-applied-configuration": "{}"}},
            "subsets": subsets,
        });
        kontiki_json::from_value(v).expect("endpoints")
    }

    fn stored_slice(e: &Endpoints, slice: &SliceContent) -> Arc<EndpointSlice> {
        let mut v = slice_object(e, slice);
        v["metadata"]["name"] = "db-x".into();
        Arc::new(kontiki_json::from_value(v).expect("a slice"))
    }

    #[test]
    fn ports_with_the_same_addresses_share_a_slice() {
        let m = mirror_subsets(&[
            json!({"addresses": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}], "ports": [{"name": "b", "port": 2, "protocol": "TCP"}]}),
            json!({"addresses": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}], "ports": [{"name": "a", "port": 1, "protocol": "TCP"}]}),
            json!({"notReadyAddresses": [{"ip": "10.0.0.2", "nodeName": "n"}, {"ip": "10.0.0.300"}]}),
        ]);
        assert_eq!(
            (m.slices.len(), m.invalid_addresses, m.skipped_addresses),
            (3, 1, 0)
        );
        let shared: Vec<_> = m.slices.iter().filter(|s| s.ports.len() == 2).collect();
        assert_eq!(shared.len(), 2, "one for each family");
        assert_eq!(shared[0].ports[0].name.as_deref(), Some("a"));
        let bare = m.slices.iter().find(|s| s.ports.is_empty());
        let bare = &bare.expect("the subset without ports").endpoints[0];
        assert_eq!(
            (bare.conditions.ready, bare.node_name.as_deref()),
            (Some(false), Some("n"))
        );
    }

    #[test]
    fn addresses_beyond_the_limit_are_counted() {
        let many: Vec<Value> = (0..1100)
            .map(|n| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250)}))
            .collect();
        let m = mirror_subsets(&[json!({"addresses": many, "ports": [{"port": 1}]})]);
        assert_eq!(
            (m.slices[0].endpoints.len(), m.skipped_addresses),
            (1000, 100)
        );
    }

    #[test]
    fn slices_are_updated_with_the_fewest_writes() {
        let subset = |ip: &str, port: u16| json!([{"addresses": [{"ip": ip}], "ports": [{"port": port, "protocol": "TCP"}]}]);
        let e = endpoints(&subset("10.0.0.1", 80));
        let want = mirror_subsets(&e.subsets).slices;
        assert!(
            matches!(&plan(&e, want.clone(), &[])[..], [MirroringCommand::Create(s)] if *s == want[0])
        );
        let have = stored_slice(&e, &want[0]);
        assert!(
            !have
                .metadata
                .annotations
                .contains_key(ANNOTATIONS_NOT_COPIED[1])
        );
        assert!(plan(&e, want.clone(), std::slice::from_ref(&have)).is_empty());
        let twice = [have.clone(), have.clone()];
        assert!(matches!(
            &plan(&e, want, &twice)[..],
            [MirroringCommand::Delete(_)]
        ));
        for other in [subset("10.0.0.2", 80), subset("10.0.0.1", 81)] {
            let e = endpoints(&other);
            let want = mirror_subsets(&e.subsets).slices;
            let plan = plan(&e, want, std::slice::from_ref(&have));
            assert!(
                matches!(&plan[..], [MirroringCommand::Update(..)]),
                "{plan:?}"
            );
        }
    }

    #[test]
    fn lock_objects_and_labelled_endpoints_are_not_mirrored() {
        let mut e = endpoints(&json!([]));
        assert!(is_mirrored(&e));
        e.metadata
            .labels
            .insert(SKIP_MIRROR_LABEL.into(), "true".into());
        assert!(!is_mirrored(&e));
        e.metadata.labels.clear();
        e.metadata
            .annotations
            .insert(LEADER_LOCK_ANNOTATION.into(), "{}".into());
        assert!(!is_mirrored(&e));
    }
}
