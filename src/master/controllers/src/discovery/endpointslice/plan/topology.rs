//! Topology aware routing: assigns the ready endpoints of a Service to zones, in proportion to the
//! allocatable CPU of the zones. No I/O.
//!
//! Follows upstream's page "Topology Aware Routing", with upstream's event texts.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kontiki_api::Quantity;

use crate::discovery::endpointslice::plan::{DesiredEndpoints, node_zone, pod_uid};
use crate::views::{Endpoint, EndpointHints, EndpointSlice, HintTarget, NodeView, Service};

/// The annotations that enable the hints. The first one that a Service has decides.
const ANNOTATIONS: [&str; 2] = [
    "service.kubernetes.io/topology-aware-hints",
    "service.kubernetes.io/topology-mode",
];
/// Nodes with one of these labels do not count for the share of their zone.
const EXCLUDED_LABELS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];
/// The fraction by which the expected load of an endpoint may exceed the average.
const OVERLOAD_THRESHOLD: f64 = 0.2;

/// The result for each address family of a Service. An error says why the family has no hints.
pub(in crate::discovery::endpointslice) type HintResults = BTreeMap<String, Result<(), String>>;

/// Whether an annotation of the Service asks for topology aware routing.
pub(in crate::discovery::endpointslice) fn is_enabled(service: &Service) -> bool {
    let annotations = &service.metadata.annotations;
    let mode = ANNOTATIONS.iter().find_map(|key| annotations.get(*key));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// Whether a node counts for the share of its zone.
pub(in crate::discovery::endpointslice) fn counts_for_zone_share(node: &NodeView) -> bool {
    let labels = &node.metadata.labels;
    node.is_ready() && !EXCLUDED_LABELS.iter().any(|key| labels.contains_key(*key))
}

/// Each zone's fraction of the allocatable CPU. `None` if a node lacks its zone or CPU, or if there
/// are fewer than two zones.
fn zone_shares(nodes: &[Arc<NodeView>]) -> Option<BTreeMap<String, f64>> {
    let mut cpu_by_zone: BTreeMap<String, Quantity> = BTreeMap::new();
    let mut total = Quantity::from_units(0);
    for node in nodes.iter().filter(|node| counts_for_zone_share(node)) {
        let cpu = node
            .status
            .allocatable
            .get("cpu")
            .and_then(|cpu| cpu.parse::<Quantity>().ok());
        let cpu = cpu.filter(|cpu| !cpu.is_zero())?;
        let zone = node_zone(node).filter(|zone| !zone.is_empty())?;
        let sum = cpu_by_zone.entry(zone).or_insert(Quantity::from_units(0));
        *sum = *sum + cpu;
        total = total + cpu;
    }
    let has_several_zones = cpu_by_zone.len() > 1;
    let shares = cpu_by_zone.into_iter();
    has_several_zones.then(|| shares.map(|(zone, cpu)| (zone, cpu.ratio(total))).collect())
}

/// Adds zone hints to the ready endpoints of each address family that can have them. `slices` are
/// the Service's current slices.
pub(in crate::discovery::endpointslice) fn add_hints(
    desired: &mut DesiredEndpoints,
    nodes: &[Arc<NodeView>],
    slices: &[Arc<EndpointSlice>],
) -> HintResults {
    let shares = zone_shares(nodes);
    let mut by_family: BTreeMap<&str, Vec<&mut Endpoint>> = BTreeMap::new();
    for ((family, _), endpoints) in desired {
        let ready = endpoints
            .values_mut()
            .filter(|e| e.conditions.ready == Some(true));
        by_family.entry(family.as_str()).or_default().extend(ready);
    }
    let mut results = HintResults::new();
    for (family, mut endpoints) in by_family {
        let slices = slices.iter().filter(|s| s.address_type.as_str() == family);
        let previous = slices
            .flat_map(|s| &s.endpoints)
            .filter_map(|e| {
                Some((
                    pod_uid(e),
                    e.hints.as_ref()?.for_zones.first()?.name.as_str(),
                ))
            })
            .collect();
        let result = match &shares {
            Some(shares) => assign_zones(&mut endpoints, shares, &previous),
            None => Err("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes".to_owned()),
        };
        results.insert(family.to_owned(), result);
    }
    results
}

/// The number of endpoints that each zone should have, or why `count` endpoints cannot be divided.
fn allocations(
    shares: &BTreeMap<String, f64>,
    count: usize,
) -> Result<BTreeMap<&str, f64>, String> {
    let refuse = |why: &str| format!("{why} ({count} endpoints, {} zones)", shares.len());
    if count < shares.len() {
        return Err(refuse("Insufficient number of endpoints"));
    }
    let total = f64::from(u32::try_from(count).unwrap_or(u32::MAX));
    let (mut allocations, mut required) = (BTreeMap::new(), 0.0);
    for (zone, share) in shares {
        let proportional = share * total;
        let minimum = (proportional / (1.0 + OVERLOAD_THRESHOLD)).ceil();
        required += minimum;
        allocations.insert(zone.as_str(), proportional.max(minimum));
    }
    if required > total {
        return Err(refuse(
            "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold",
        ));
    }
    Ok(allocations)
}

/// The number of endpoints to move, by giving and receiving zone. `deficits` are negative for zones
/// with a surplus.
fn transfers(mut deficits: BTreeMap<&str, f64>) -> BTreeMap<(&str, &str), usize> {
    let mut transfers = BTreeMap::new();
    loop {
        let zones = deficits.iter().map(|(zone, deficit)| (*zone, *deficit));
        let giving = zones.clone().min_by(|a, b| a.1.total_cmp(&b.1));
        let receiving = zones.max_by(|a, b| a.1.total_cmp(&b.1));
        let Some(((from, lowest), (to, deficit))) = giving.zip(receiving) else {
            return transfers;
        };
        // Moving an endpoint for a smaller difference would not improve the balance.
        if deficit.min(-lowest) < 0.5 || deficit.max(-lowest) < 1.0 {
            return transfers;
        }
        deficits.extend([(from, lowest + 1.0), (to, deficit - 1.0)]);
        *transfers.entry((from, to)).or_default() += 1;
    }
}

/// Gives each endpoint a hint for one zone, or none if it returns an error. `previous` has the
/// current hints by pod uid.
fn assign_zones(
    endpoints: &mut [&mut Endpoint],
    shares: &BTreeMap<String, f64>,
    previous: &HashMap<&str, &str>,
) -> Result<(), String> {
    let mut deficits = allocations(shares, endpoints.len())?;
    for endpoint in &*endpoints {
        let zone = endpoint.zone.as_deref().filter(|zone| !zone.is_empty());
        let zone = zone.ok_or("One or more endpoints do not have a zone specified")?;
        if let Some(deficit) = deficits.get_mut(zone) {
            *deficit -= 1.0;
        }
    }
    let hints = |zone: &str| EndpointHints {
        for_zones: vec![HintTarget {
            name: zone.to_owned(),
        }],
        for_nodes: Vec::new(),
    };
    for ((from, to), count) in transfers(deficits) {
        let mut candidates: Vec<_> = endpoints
            .iter_mut()
            .filter(|e| e.hints.is_none() && e.zone.as_deref() == Some(from))
            .collect();
        // Endpoints that serve the receiving zone already are preferred, so that few hints change.
        candidates.sort_by_key(|e| previous.get(pod_uid(e)) != Some(&to));
        for endpoint in candidates.into_iter().take(count) {
            endpoint.hints = Some(hints(to));
        }
    }
    for endpoint in endpoints.iter_mut().filter(|e| e.hints.is_none()) {
        endpoint.hints = endpoint.zone.as_deref().map(hints);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::views::TargetRef;

    /// The hinted zones of endpoints in zones with one-letter names, for zones `a` and `b` with
    /// these shares.
    fn hinted_zones(
        zones: &str,
        shares: [f64; 2],
        previous: &[(&str, &str)],
    ) -> Result<String, String> {
        let endpoint = |(index, zone): (usize, char)| Endpoint {
            zone: (zone != '-').then(|| zone.to_string()),
            target_ref: Some(TargetRef {
                uid: index.to_string(),
                ..TargetRef::default()
            }),
            ..Endpoint::default()
        };
        let mut endpoints: Vec<_> = zones.chars().enumerate().map(endpoint).collect();
        let shares = ["a", "b"]
            .map(str::to_owned)
            .into_iter()
            .zip(shares)
            .collect();
        let mut borrowed: Vec<_> = endpoints.iter_mut().collect();
        assign_zones(&mut borrowed, &shares, &previous.iter().copied().collect())?;
        let hints = endpoints.iter().filter_map(|e| e.hints.as_ref());
        Ok(hints.map(|h| h.for_zones[0].name.as_str()).collect())
    }

    #[test]
    fn endpoints_are_divided_by_the_shares_of_the_zones() {
        let even = [0.5, 0.5];
        assert_eq!(hinted_zones("abab", even, &[]), Ok("abab".into()));
        assert_eq!(hinted_zones("aaaa", even, &[]), Ok("bbaa".into()));
        assert_eq!(hinted_zones("aabb", [0.75, 0.25], &[]), Ok("aaab".into()));
        assert_eq!(hinted_zones("aaab", even, &[("2", "b")]), Ok("aabb".into()));
        for (zones, why) in [
            (
                "a",
                "Insufficient number of endpoints (1 endpoints, 2 zones)",
            ),
            ("aab", "overload threshold (3 endpoints, 2 zones)"),
            ("a-", "do not have a zone specified"),
        ] {
            let error = hinted_zones(zones, even, &[]).expect_err(zones);
            assert!(error.ends_with(why), "{error}");
        }
    }

    #[test]
    fn shares_need_the_zone_and_cpu_of_each_ready_worker() {
        let node = |zone: &str, cpu: &str, ready: &str, label: &str| {
            let node = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone, label: ""}},
                "status": {"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": ready}]}});
            Arc::new(kontiki_json::from_value::<NodeView>(node).expect("a node"))
        };
        let shares_with_node = |other| {
            zone_shares(&[
                node("a", "3", "True", "x"),
                node("b", "1000m", "True", "x"),
                other,
            ])
        };
        let shares = Some(BTreeMap::from([
            ("a".to_owned(), 0.75),
            ("b".to_owned(), 0.25),
        ]));
        assert_eq!(shares_with_node(node("c", "1", "False", "x")), shares);
        assert_eq!(
            shares_with_node(node("", "1", "True", EXCLUDED_LABELS[0])),
            shares
        );
        assert_eq!(shares_with_node(node("", "1", "True", "x")), None);
        assert_eq!(shares_with_node(node("c", "0", "True", "x")), None);
        assert_eq!(zone_shares(&[node("a", "3", "True", "x")]), None);
    }
}
