//! Computes the subsets of a Service's Endpoints, and the patch from one state of them to the next.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_api::model;
use kontiki_json::Value;
use kontiki_schema::patch::json;
use serde::Serialize;

use crate::discovery::endpointslice::plan::{self as slices, endpoint, families, is_ready};
use crate::views::{EndpointPort, Pod, Service};

/// The maximum number of addresses in an Endpoints object (upstream's `maxCapacity`). Further
/// addresses are dropped, and an annotation reports the truncation.
const ADDRESSES_MAX: usize = 1000;
/// The fields of [`Subset::lists`].
const LISTS: [&str; 2] = ["addresses", "notReadyAddresses"];

/// The content of an Endpoints object, by its pods.
pub(super) struct Subsets {
    subsets: Vec<Subset>,
    /// Whether addresses were left out.
    pub(super) is_truncated: bool,
}

struct Subset {
    ports: Vec<EndpointPort>,
    /// The ready addresses and the others, each sorted.
    lists: [Vec<Address>; 2],
}

struct Address {
    pod: Arc<Pod>,
    /// The index among the pod's IPs.
    ip: usize,
}

/// An operation of a JSON patch.
#[derive(Debug, Serialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub(super) enum Operation {
    Add { path: String, value: Value },
    Remove { path: String },
    Test { path: String, value: Value },
}

impl Address {
    fn order(&self) -> (&str, &str) {
        (&self.pod.ips[self.ip], &self.pod.metadata.name)
    }

    fn to_value(&self, service: &Service) -> Value {
        let endpoint = endpoint(service, &self.pod, self.order().0, &|_| None);
        model!(core_v1::EndpointAddress, {
            "ip": endpoint.addresses.first(), "targetRef": endpoint.target_ref,
            "hostname"?: endpoint.hostname, "nodeName"?: endpoint.node_name,
        })
    }
}

impl Subsets {
    pub(super) fn new(service: &Service, pods: Vec<Arc<Pod>>) -> Subsets {
        let family = families(service).into_iter().next().unwrap_or_default();
        let mut groups: BTreeMap<Vec<EndpointPort>, [Vec<Address>; 2]> = BTreeMap::new();
        let mut has_own_ports = service.spec.ports.iter().map(|port| &port.target_port);
        let has_own_ports = has_own_ports.any(|port| port.as_ref().is_some_and(Value::is_string));
        for pod in pods {
            // Endpoints do not list terminating pods, unless the Service publishes addresses that
            // are not ready.
            let is_listed = !pod.metadata.is_deleting() || service.spec.publish_not_ready_addresses;
            let Some(ip) = slices::address_index(&pod, &family).filter(|_| is_listed) else {
                continue;
            };
            let lists = match groups.first_entry() {
                Some(only) if !has_own_ports => only.into_mut(),
                _ => groups.entry(slices::ports(service, &pod)).or_default(),
            };
            lists[usize::from(!is_ready(service, &pod))].push(Address { pod, ip });
        }
        let (mut subsets, mut capacity, mut is_truncated) = (Vec::new(), ADDRESSES_MAX, false);
        for (ports, mut lists) in groups {
            // Ready addresses come first, so that truncation drops unready addresses first.
            for list in &mut lists {
                list.sort_by(|a, b| a.order().cmp(&b.order()));
                is_truncated |= list.len() > capacity;
                list.truncate(capacity);
                capacity -= list.len();
            }
            if lists.iter().any(|list| !list.is_empty())
                && (!ports.is_empty() || service.is_headless())
            {
                subsets.push(Subset { ports, lists });
            }
        }
        Subsets {
            subsets,
            is_truncated,
        }
    }

    pub(super) fn to_values(&self, service: &Service) -> Vec<Value> {
        let value = |Subset { ports, lists }: &Subset| {
            let ports = Some(Vec::from_iter(ports.iter().map(port))).filter(|p| !p.is_empty());
            let mut subset = model!(core_v1::EndpointSubset, {"ports"?: ports});
            for (name, list) in LISTS.iter().zip(lists).filter(|(_, l)| !l.is_empty()) {
                subset[*name] = list.iter().map(|a| a.to_value(service)).collect();
            }
            subset
        };
        self.subsets.iter().map(value).collect()
    }

    /// The patch for an object that has the `earlier` subsets of the same Service. `None` if more
    /// than addresses have changed.
    pub(super) fn patch_from(
        &self,
        earlier: &Subsets,
        service: &Service,
    ) -> Option<Vec<Operation>> {
        let pairs = || earlier.subsets.iter().zip(&self.subsets);
        if self.subsets.len() != earlier.subsets.len()
            || pairs().any(|(old, new)| old.ports != new.ports)
        {
            return None;
        }
        let mut patch = Vec::new();
        for (index, (old, new)) in pairs().enumerate() {
            for (name, (old, new)) in LISTS.iter().zip(old.lists.iter().zip(&new.lists)) {
                let path = format!("/subsets/{index}/{name}");
                patch_list(&mut patch, &path, old, new, service);
            }
        }
        Some(patch)
    }
}

/// The subsets that a patch leads to, unless admission changes them.
pub(super) fn patched(subsets: &[Value], patch: &[Operation]) -> Option<Vec<Value>> {
    let mut object = Value::Null;
    object["subsets"] = subsets.to_vec().into();
    let patch = json::parse_patch(&serde_json::to_vec(patch).ok()?).ok()?;
    json::apply(&mut object, patch).ok()?;
    object["subsets"].as_array().cloned()
}

fn patch_list(
    patch: &mut Vec<Operation>,
    path: &str,
    mut old: &[Address],
    mut new: &[Address],
    service: &Service,
) {
    if old.is_empty() != new.is_empty() {
        let value = new.iter().map(|a| a.to_value(service)).collect();
        let path = path.to_owned();
        return patch.push(match new {
            [] => Operation::Remove { path },
            _ => Operation::Add { path, value },
        });
    }
    let is_same = |a: &Address, b: &Address| a.to_value(service) == b.to_value(service);
    let mut index = 0;
    loop {
        let order = match (old.first(), new.first()) {
            (None, None) => return,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(a), Some(b)) if Arc::ptr_eq(&a.pod, &b.pod) || is_same(a, b) => Ordering::Equal,
            (Some(a), Some(b)) => a.order().cmp(&b.order()).then(Ordering::Less),
        };
        let path = || format!("{path}/{index}");
        match order {
            Ordering::Equal => {}
            Ordering::Less => {
                let value = old[0].pod.metadata.uid.as_str().into();
                let uid = path() + "/targetRef/uid";
                patch.push(Operation::Test { path: uid, value });
                patch.push(Operation::Remove { path: path() });
            }
            Ordering::Greater => patch.push(Operation::Add {
                path: path(),
                value: new[0].to_value(service),
            }),
        }
        if order != Ordering::Greater {
            old = &old[1..];
        }
        if order != Ordering::Less {
            new = &new[1..];
            index += 1;
        }
    }
}

fn port(p: &EndpointPort) -> Value {
    model!(core_v1::EndpointPort, {
        "port": p.port, "protocol": p.protocol, "name"?: p.name.as_ref().filter(|n| !n.is_empty()),
        "appProtocol"?: p.app_protocol,
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use proptest::prelude::*;

    use super::*;

    fn pod(n: usize, ready: bool) -> Arc<Pod> {
        let mut p = Pod {
            phase: "Running".into(),
            ready,
            ..Pod::default()
        };
        p.metadata.name = format!("p{n}");
        p.metadata.uid = format!("u{n}");
        p.ips = vec![format!("10.1.{}.{}", n / 250, n % 250)];
        Arc::new(p)
    }

    fn service() -> Service {
        let v = json!({"metadata": {"name": "svc"}, "spec": {"ports": [{"port": 80, "protocol": "TCP"}]}});
        kontiki_json::from_value(v).expect("a service")
    }

    #[test]
    fn addresses_are_divided_by_readiness_and_limited() {
        let service = service();
        let subsets = Subsets::new(&service, vec![pod(1, true), pod(2, false)]);
        let got = subsets.to_values(&service);
        assert!(!subsets.is_truncated);
        assert_eq!(
            LISTS.map(|list| &got[0][list][0]["ip"]),
            [&json!("10.1.0.1"), &json!("10.1.0.2")]
        );
        assert_eq!(got[0]["ports"], json!([{"port": 80, "protocol": "TCP"}]));
        let many = Subsets::new(&service, (0..1200).map(|n| pod(n, n >= 300)).collect());
        let got = many.to_values(&service);
        let counts = LISTS.map(|list| got[0][list].as_array().map_or(0, Vec::len));
        assert_eq!((many.is_truncated, counts), (true, [900, 100]));
    }

    #[test]
    fn the_patch_for_one_pod_has_only_its_address() {
        let (service, mut pods) = (service(), Vec::from_iter((0..500).map(|n| pod(n, true))));
        let before = Subsets::new(&service, pods.clone());
        pods[7] = pod(7, true);
        let same = Subsets::new(&service, pods.clone()).patch_from(&before, &service);
        assert!(same.expect("a patch").is_empty());
        pods.remove(0);
        let patch = Subsets::new(&service, pods).patch_from(&before, &service);
        assert_eq!(
            kontiki_json::to_value(patch).expect("JSON"),
            json!([
                {"op": "test", "path": "/subsets/0/addresses/0/targetRef/uid", "value": "u0"},
                {"op": "remove", "path": "/subsets/0/addresses/0"},
            ])
        );
    }

    /// For each name: no pod, or its readiness, its generation and its IP.
    fn pods() -> impl Strategy<Value = Vec<Arc<Pod>>> {
        let state = proptest::option::of((any::<bool>(), 0..2, 0..5));
        proptest::collection::vec(state, 12).prop_map(|states| {
            let pods = states.into_iter().enumerate().filter_map(|(n, state)| {
                let (ready, generation, ip) = state?;
                let mut pod = (*pod(n, ready)).clone();
                pod.metadata.uid = format!("u{n}-{generation}");
                pod.ips = vec![format!("10.1.0.{ip}")];
                Some(Arc::new(pod))
            });
            pods.collect()
        })
    }

    proptest! {
        #[test]
        fn a_patch_leads_to_the_object_that_would_be_written_whole(old in pods(), new in pods()) {
            let service = service();
            let [old, new] = [old, new].map(|pods| Subsets::new(&service, pods));
            let Some(patch) = new.patch_from(&old, &service) else {
                prop_assert!(old.subsets.is_empty() != new.subsets.is_empty());
                return Ok(());
            };
            prop_assert_eq!(patched(&old.to_values(&service), &patch), Some(new.to_values(&service)));
        }
    }
}
