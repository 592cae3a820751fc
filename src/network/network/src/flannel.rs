//! Reads and writes the Node annotations by which flannel's nodes find each other, which flannel
//! calls a lease. Follows `pkg/subnet/kube` and `pkg/backend` of flannel 0.28. No I/O.
//!
//! While some nodes run flannel, the others publish a lease too. It has an additional field, which
//! flannel ignores. A flannel that starts on the machine again replaces the whole text, so a lease
//! without that field shows that flannel runs there.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::Mac;
use serde::{Deserialize, Serialize};

/// The VXLAN links to the nodes that run flannel, for IPv4 and IPv6. They exist only as long as
/// there are such nodes.
pub const FLANNEL_LINKS: [&str; 2] = ["kontiki-fl4", "kontiki-fl6"];
/// Linux's default port for VXLAN. A lease does not tell of another.
pub(crate) const FLANNEL_PORT: u16 = 8472;

const HAS_LEASE: &str = "flannel.alpha.coreos.com/kube-subnet-manager";
const BACKEND_TYPE: &str = "flannel.alpha.coreos.com/backend-type";
const ADDRESS_V4: &str = "flannel.alpha.coreos.com/public-ip";
const ADDRESS_V6: &str = "flannel.alpha.coreos.com/public-ipv6";
const DATA_V4: &str = "flannel.alpha.coreos.com/backend-data";
const DATA_V6: &str = "flannel.alpha.coreos.com/backend-v6-data";
/// Set once Kontiki has replaced or removed a Node's lease. On other Nodes of Kontiki, a lease is
/// what an earlier flannel has left.
const REPLACED: &str = "kontiki.dev/flannel-replaced";
/// All annotations that this module reads.
pub(crate) const ANNOTATIONS: [&str; 7] = [
    HAS_LEASE,
    BACKEND_TYPE,
    ADDRESS_V4,
    ADDRESS_V6,
    DATA_V4,
    DATA_V6,
    REPLACED,
];

const VXLAN: &str = "vxlan";
const HOST_GW: &str = "host-gw";
const VNI_MAX: u32 = (1 << 24) - 1;

type Annotations = BTreeMap<String, String>;

/// How flannel reaches the pods of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlannelBackend {
    Vxlan {
        vni: u32,
        mac: Mac,
    },
    HostGw,
    /// Another backend, or invalid data.
    Unsupported,
}

/// The lease of a node in one address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FlannelLease {
    /// The destination of tunnel packets, or the next hop.
    pub(crate) address: IpAddr,
    pub(crate) backend: FlannelBackend,
    /// Whether flannel, and not Kontiki, connects the pods of the node.
    pub(crate) runs_flannel: bool,
}

/// The JSON of `backend-data`. To find its former MAC address, flannel expects it to be the only
/// string, and the last field.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct BackendData {
    #[serde(rename = "Kontiki")]
    is_of_kontiki: bool,
    #[serde(rename = "VNI", skip_serializing_if = "Option::is_none")]
    vni: Option<u32>,
    #[serde(rename = "VtepMAC", skip_serializing_if = "Option::is_none")]
    mac: Option<String>,
}

pub(crate) fn link_name(family: IpFamily) -> &'static str {
    FLANNEL_LINKS[usize::from(family == IpFamily::V6)]
}

/// The annotations with the address and with the backend's data.
fn family_annotations(family: IpFamily) -> (&'static str, &'static str) {
    match family {
        IpFamily::V4 => (ADDRESS_V4, DATA_V4),
        IpFamily::V6 => (ADDRESS_V6, DATA_V6),
    }
}

/// Parses a unicast address. The kernel would send all unknown frames to the address zero.
fn parse_mac(text: &str) -> Option<Mac> {
    let bytes = text
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16).ok());
    let mac = Mac(bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()?);
    (mac != Mac::default() && mac.0[0] & 1 == 0).then_some(mac)
}

/// Whether a Node has a lease that is not left over. `has_mode` is whether Kontiki's pod network
/// has ever run there.
fn has_current_lease(annotations: &Annotations, has_mode: bool) -> bool {
    annotations.get(HAS_LEASE).is_some_and(|v| v == "true")
        && (!has_mode || annotations.contains_key(REPLACED))
}

impl FlannelLease {
    /// The lease of a Node. `has_mode` is whether Kontiki's pod network has ever run there.
    pub(crate) fn read(
        annotations: &Annotations,
        has_mode: bool,
        family: IpFamily,
    ) -> Option<FlannelLease> {
        if !has_current_lease(annotations, has_mode) {
            return None;
        }
        let (address, data) = family_annotations(family);
        let address: IpAddr = family.parse_in_family(annotations.get(address)?)?;
        let data = annotations.get(data);
        let data = data.and_then(|text| serde_json::from_str::<BackendData>(text).ok());
        let data = data.unwrap_or_default();
        let is_routable =
            !(address.is_unspecified() || address.is_loopback() || address.is_multicast());
        let mac = data.mac.as_deref().and_then(parse_mac);
        let backend = match (annotations.get(BACKEND_TYPE)?.as_str(), data.vni, mac) {
            (VXLAN, Some(vni @ ..=VNI_MAX), Some(mac)) if is_routable => {
                FlannelBackend::Vxlan { vni, mac }
            }
            (HOST_GW, ..) if is_routable => FlannelBackend::HostGw,
            _ => FlannelBackend::Unsupported,
        };
        Some(FlannelLease {
            address,
            backend,
            runs_flannel: !data.is_of_kontiki,
        })
    }

    /// The link that flannel has on the node of this lease while it runs there.
    pub(crate) fn link_of_flannel(&self) -> Option<String> {
        let FlannelBackend::Vxlan { vni, .. } = self.backend else {
            return None;
        };
        self.runs_flannel.then(|| match self.address {
            IpAddr::V4(_) => format!("flannel.{vni}"),
            IpAddr::V6(_) => format!("flannel-v6.{vni}"),
        })
    }
}

/// The annotations of the local Node for these leases, one for each family; `None` removes one.
/// Empty in a cluster without flannel.
pub(crate) fn annotations(
    current: &Annotations,
    has_mode: bool,
    leases: &[FlannelLease],
) -> BTreeMap<&'static str, Option<String>> {
    if leases.is_empty() && !has_current_lease(current, has_mode) {
        return BTreeMap::new();
    }
    let mut out = BTreeMap::from(ANNOTATIONS.map(|name| (name, None)));
    out.insert(REPLACED, Some("true".to_owned()));
    for lease in leases {
        let (kind, vni, mac) = match lease.backend {
            FlannelBackend::Vxlan { vni, mac } => (VXLAN, Some(vni), Some(mac.to_string())),
            FlannelBackend::HostGw => (HOST_GW, None, None),
            FlannelBackend::Unsupported => continue,
        };
        let data = BackendData {
            is_of_kontiki: true,
            vni,
            mac,
        };
        let (address_name, data_name) = family_annotations(lease.address.family());
        out.insert(HAS_LEASE, Some("true".to_owned()));
        out.insert(BACKEND_TYPE, Some(kind.to_owned()));
        out.insert(address_name, Some(lease.address.to_string()));
        out.insert(data_name, serde_json::to_string(&data).ok());
    }
    out
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const DATA: &str = r#"{"VNI":1,"VtepMAC":"12:c6:65:89:b4:e3"}"#;

    /// What flannel writes for an address of either family.
    pub(crate) fn written_by_flannel(backend: &str, address: IpAddr, data: &str) -> Annotations {
        let (address_name, data_name) = family_annotations(address.family());
        let all = [
            (HAS_LEASE, "true"),
            (BACKEND_TYPE, backend),
            (address_name, &address.to_string()),
            (data_name, data),
        ];
        all.map(|(k, v)| (k.to_owned(), v.to_owned())).into()
    }

    fn publish(node: &mut Annotations, has_mode: bool, leases: &[FlannelLease]) {
        for (name, value) in annotations(node, has_mode, leases) {
            match value {
                Some(value) => node.insert(name.to_owned(), value),
                None => node.remove(name),
            };
        }
    }

    #[test]
    fn a_lease_tells_who_runs_the_node_after_each_conversion() {
        for (backend, data) in [(VXLAN, DATA), (HOST_GW, "null")] {
            let of_flannel = written_by_flannel(backend, [192, 0, 2, 1].into(), data);
            let mut node = of_flannel.clone();
            let lease = FlannelLease::read(&node, false, IpFamily::V4).expect("a lease");
            assert!(lease.runs_flannel && lease.backend != FlannelBackend::Unsupported);
            assert_eq!(FlannelLease::read(&node, false, IpFamily::V6), None);

            let own = FlannelLease {
                runs_flannel: false,
                ..lease
            };
            publish(&mut node, false, &[own]);
            assert_eq!(FlannelLease::read(&node, true, IpFamily::V4), Some(own));

            node.extend(of_flannel.clone());
            assert_eq!(FlannelLease::read(&node, true, IpFamily::V4), Some(lease));

            publish(&mut node, true, &[]);
            assert_eq!(Vec::from_iter(node.keys()), [REPLACED]);
            node.extend(of_flannel);
            assert_eq!(FlannelLease::read(&node, true, IpFamily::V4), Some(lease));
        }
    }

    #[test]
    fn what_an_earlier_flannel_has_left_on_a_node_of_kontiki_is_ignored() {
        let node = written_by_flannel(VXLAN, [192, 0, 2, 1].into(), DATA);
        assert_eq!(FlannelLease::read(&node, true, IpFamily::V4), None);
        assert_eq!(annotations(&node, true, &[]), BTreeMap::new());
        assert_eq!(
            annotations(&Annotations::new(), false, &[]),
            BTreeMap::new()
        );
    }

    #[test]
    fn invalid_leases_are_unsupported() {
        let address = IpAddr::from([192, 0, 2, 1]);
        for (backend, address, data) in [
            ("wireguard", address, r#"{"PublicKey":"a"}"#),
            (VXLAN, address, "null"),
            (VXLAN, address, "{"),
            (VXLAN, address, &DATA.replace(":1,", ":16777216,")),
            (VXLAN, address, &DATA.replace("12:c6", "01:c6")),
            (VXLAN, address, &DATA.replace(":e3", "")),
            (VXLAN, [127, 0, 0, 1].into(), DATA),
            (HOST_GW, [0, 0, 0, 0].into(), "null"),
        ] {
            let node = written_by_flannel(backend, address, data);
            let lease = FlannelLease::read(&node, false, IpFamily::V4).expect("a lease");
            assert_eq!(lease.backend, FlannelBackend::Unsupported, "{data}");
        }
    }
}
