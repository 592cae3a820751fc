//! Computes the desired endpoints of a Service, and the fewest writes that update its
//! EndpointSlices to match. No I/O.

pub(super) mod topology;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_api::OpenEnum;
use kontiki_api::core_v1::Protocol;
use kontiki_api::discovery_v1::AddressType;
use kontiki_api::well_known::{HEADLESS_SERVICE_LABEL, SERVICE_NAME_LABEL, ZONE_LABEL};
use kontiki_json::Value;

use crate::discovery::managed_endpointslices::MANAGED_BY;
use crate::views::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, HintTarget, NodeView,
    Pod, Service, ServicePort, TargetRef,
};

/// The maximum number of endpoints in a slice (upstream's `--max-endpoints-per-slice`).
pub const SLICE_ENDPOINTS_MAX: usize = 100;
/// The value of the `managed-by` label of the slices of this controller.
pub const MANAGED_BY_VALUE: &str = "endpointslice-controller.k8s.io";

/// The address family and ports, which all endpoints of a slice share.
type SliceGroup = (String, Vec<EndpointPort>);

/// The endpoints of a Service by address family and ports, and then by pod uid.
pub type DesiredEndpoints = BTreeMap<SliceGroup, BTreeMap<String, Endpoint>>;

/// A write of an EndpointSlice.
#[derive(Clone, Debug)]
pub enum EndpointSliceCommand {
    /// Create a slice.
    Create {
        /// `IPv4` or `IPv6`.
        address_type: OpenEnum<AddressType>,
        /// The ports of the slice.
        ports: Vec<EndpointPort>,
        /// The endpoints of the slice.
        endpoints: Vec<Endpoint>,
    },
    /// Replace the endpoints of a slice.
    Update {
        /// The slice.
        slice: Arc<EndpointSlice>,
        /// The new endpoints.
        endpoints: Vec<Endpoint>,
    },
    /// Delete a slice.
    Delete(Arc<EndpointSlice>),
}

/// The endpoints that the slices of a Service should have.
#[cfg(test)]
fn desired_endpoints(
    service: &Service,
    pods: &[Arc<Pod>],
    zone_of: &dyn Fn(&str) -> Option<String>,
) -> DesiredEndpoints {
    let mut desired = DesiredEndpoints::new();
    update_endpoints(&mut desired, service, &[], pods, zone_of);
    desired
}

/// Changes the endpoints of the pods `before` to those of `pods`. Both are sorted by name.
pub fn update_endpoints(
    desired: &mut DesiredEndpoints,
    service: &Service,
    before: &[Arc<Pod>],
    pods: &[Arc<Pod>],
    zone_of: &dyn Fn(&str) -> Option<String>,
) {
    let (mut before, mut added) = (before.iter().peekable(), Vec::new());
    let mut remove = |pod: &Arc<Pod>| {
        for endpoints in desired.values_mut() {
            endpoints.remove(&pod.metadata.uid);
        }
    };
    for pod in pods {
        let is_gone =
            |old: &&Arc<Pod>| !Arc::ptr_eq(old, pod) && old.metadata.name <= pod.metadata.name;
        while let Some(old) = before.next_if(is_gone) {
            remove(old);
        }
        if before.next_if(|old| Arc::ptr_eq(old, pod)).is_none() {
            added.push(pod);
        }
    }
    before.for_each(remove);
    desired.retain(|_, endpoints| !endpoints.is_empty());
    for family in families(service) {
        for pod in &added {
            if let Some(ip) = address_index(pod, &family) {
                let group = (family.clone(), ports(service, pod));
                desired.entry(group).or_default().insert(
                    pod.metadata.uid.clone(),
                    endpoint(service, pod, &pod.ips[ip], zone_of),
                );
            }
        }
        // An address family without pods has one empty slice.
        if desired.keys().all(|(other, _)| *other != family) {
            desired.insert((family, Vec::new()), BTreeMap::new());
        }
    }
}

/// Plans the fewest writes that give the slices of a Service the desired endpoints.
pub fn plan(
    service: &Service,
    desired: &DesiredEndpoints,
    slices: &[Arc<EndpointSlice>],
) -> Vec<EndpointSliceCommand> {
    let mut current: BTreeMap<SliceGroup, Vec<Arc<EndpointSlice>>> = BTreeMap::new();
    for s in slices {
        let mut ports = s.ports.clone();
        ports.sort();
        current
            .entry((s.address_type.to_string(), ports))
            .or_default()
            .push(s.clone());
    }
    let mut commands = Vec::new();
    for (group, endpoints) in desired {
        plan_group(
            service,
            group,
            endpoints,
            &current.remove(group).unwrap_or_default(),
            &mut commands,
        );
    }
    commands.extend(
        current
            .into_values()
            .flatten()
            .map(EndpointSliceCommand::Delete),
    );
    commands
}

/// The uid of the pod of an endpoint, or empty.
pub(super) fn pod_uid(e: &Endpoint) -> &str {
    e.target_ref.as_ref().map_or("", |t| t.uid.as_str())
}

fn plan_group(
    service: &Service,
    group: &SliceGroup,
    desired: &BTreeMap<String, Endpoint>,
    slices: &[Arc<EndpointSlice>],
    commands: &mut Vec<EndpointSliceCommand>,
) {
    let by_uid = desired.iter().map(|(uid, e)| (uid.as_str(), e));
    let mut remaining = foldhash::HashMap::from_iter(by_uid);
    // The endpoints that each slice keeps, and whether the slice has to be written.
    let mut planned: Vec<(Arc<EndpointSlice>, Vec<&Endpoint>, bool)> = Vec::new();
    for s in slices {
        let (mut endpoints, mut changed) = (Vec::new(), !has_current_labels(service, s));
        for e in &s.endpoints {
            match remaining.remove(pod_uid(e)) {
                Some(new) => {
                    changed |= new != e;
                    endpoints.push(new);
                }
                None => changed = true,
            }
        }
        planned.push((s.clone(), endpoints, changed));
    }
    let mut remaining: Vec<&Endpoint> = remaining.into_values().collect();
    remaining.sort_by_key(|e| pod_uid(e));
    // Endpoints are added to slices that are written anyway, then to the fullest ones, so that few
    // slices are written.
    planned.sort_by_key(|(_, e, changed)| (!changed, std::cmp::Reverse(e.len())));
    for (_, endpoints, changed) in &mut planned {
        let capacity = SLICE_ENDPOINTS_MAX.saturating_sub(endpoints.len());
        if !remaining.is_empty()
            && capacity > 0
            && (*changed || remaining.len() <= capacity || endpoints.is_empty())
        {
            endpoints.extend(remaining.drain(..capacity.min(remaining.len())));
            *changed = true;
        }
    }
    while !remaining.is_empty() {
        let endpoints = remaining
            .drain(..SLICE_ENDPOINTS_MAX.min(remaining.len()))
            .cloned()
            .collect();
        commands.push(EndpointSliceCommand::Create {
            address_type: group.0.as_str().into(),
            ports: group.1.clone(),
            endpoints,
        });
    }
    let is_placeholder = desired.is_empty();
    if is_placeholder && planned.is_empty() {
        commands.push(EndpointSliceCommand::Create {
            address_type: group.0.as_str().into(),
            ports: group.1.clone(),
            endpoints: Vec::new(),
        });
    }
    let mut keep_empty = is_placeholder;
    for (slice, endpoints, changed) in planned {
        if endpoints.is_empty() && !std::mem::take(&mut keep_empty) {
            commands.push(EndpointSliceCommand::Delete(slice));
        } else if changed {
            let endpoints = endpoints.into_iter().cloned().collect();
            commands.push(EndpointSliceCommand::Update { slice, endpoints });
        }
    }
}

/// The labels of a Service's slices: the Service's labels, the Service's name and the managing
/// controller.
pub fn slice_labels(service: &Service) -> BTreeMap<String, String> {
    let mut out = service.metadata.labels.clone();
    out.remove(HEADLESS_SERVICE_LABEL);
    if service.is_headless() {
        out.insert(HEADLESS_SERVICE_LABEL.into(), String::new());
    }
    out.insert(SERVICE_NAME_LABEL.into(), service.metadata.name.clone());
    out.insert(MANAGED_BY.into(), MANAGED_BY_VALUE.into());
    out
}

fn has_current_labels(service: &Service, slice: &EndpointSlice) -> bool {
    slice_labels(service) == slice.metadata.labels
}

/// The address families that a Service has slices for.
pub(crate) fn families(service: &Service) -> Vec<String> {
    if service.spec.ip_families.is_empty() {
        vec!["IPv4".into()]
    } else {
        Vec::from_iter(service.spec.ip_families.iter().map(ToString::to_string))
    }
}

/// The index of a pod's IP in a family.
pub(crate) fn address_index(pod: &Pod, family: &str) -> Option<usize> {
    let has_family = |ip: IpAddr| ip.is_ipv6() == (family == "IPv6");
    let mut ips = pod.ips.iter();
    ips.position(|ip| ip.parse().is_ok_and(has_family))
}

/// The ports of a Service on this pod, sorted. Named ports that the pod does not have are left out.
pub fn ports(service: &Service, pod: &Pod) -> Vec<EndpointPort> {
    let resolve = |p: &ServicePort| {
        let port = target_port(p, pod)?;
        Some(EndpointPort {
            name: Some(p.name.clone()),
            protocol: Some(p.protocol.or(Protocol::TCP)),
            port: Some(port),
            app_protocol: p.app_protocol.clone(),
        })
    };
    let mut out: Vec<_> = service.spec.ports.iter().filter_map(resolve).collect();
    out.sort();
    out
}

fn target_port(p: &ServicePort, pod: &Pod) -> Option<i32> {
    match &p.target_port {
        Some(Value::Number(n)) => n
            .as_i64()
            .and_then(|n| i32::try_from(n).ok())
            .filter(|n| *n != 0)
            .or(Some(p.port.into())),
        Some(Value::String(name)) if !name.is_empty() => {
            let protocol = p.protocol.or(Protocol::TCP);
            let named = |c: &&crate::views::PodPort| {
                c.name == *name && c.protocol.or(Protocol::TCP) == protocol
            };
            pod.ports.iter().find(named).map(|c| c.container_port)
        }
        _ => Some(p.port.into()),
    }
}

/// Whether a pod's endpoint gets traffic.
pub(crate) fn is_ready(service: &Service, pod: &Pod) -> bool {
    service.spec.publish_not_ready_addresses || (pod.ready && !pod.metadata.is_deleting())
}

pub(crate) fn endpoint(
    service: &Service,
    pod: &Pod,
    ip: &str,
    zone_of: &dyn Fn(&str) -> Option<String>,
) -> Endpoint {
    let terminating = pod.metadata.is_deleting();
    let serving = pod.ready;
    let ready = is_ready(service, pod);
    let has_hostname = !pod.hostname.is_empty() && pod.subdomain == service.metadata.name;
    let conditions = EndpointConditions {
        ready: Some(ready),
        serving: Some(serving),
        terminating: Some(terminating),
    };
    let node_name = Some(pod.node_name.clone()).filter(|n| !n.is_empty());
    let zone = zone_of(&pod.node_name);
    Endpoint {
        addresses: vec![ip.to_owned()],
        conditions,
        hostname: has_hostname.then(|| pod.hostname.clone()),
        hints: hints(service, node_name.as_ref(), zone.as_ref()).filter(|_| ready),
        node_name,
        target_ref: Some(TargetRef {
            kind: "Pod".into(),
            namespace: pod.metadata.namespace.clone(),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
        }),
        zone,
    }
}

/// The hints for the `trafficDistribution` of the Service. The service proxies follow them if all
/// ready endpoints have them.
fn hints(service: &Service, node: Option<&String>, zone: Option<&String>) -> Option<EndpointHints> {
    let prefers_node = match service.spec.traffic_distribution.as_deref()? {
        "PreferSameNode" => true,
        "PreferSameZone" | "PreferClose" => false,
        _ => return None,
    };
    // The annotation for topology aware routing has precedence, even while it results in no hints.
    if topology::is_enabled(service) {
        return None;
    }
    let target = |name: &String| HintTarget { name: name.clone() };
    let hints = EndpointHints {
        for_zones: zone.map(target).into_iter().collect(),
        for_nodes: node
            .filter(|_| prefers_node)
            .map(target)
            .into_iter()
            .collect(),
    };
    Some(hints).filter(|h| *h != EndpointHints::default())
}

/// The zone of a node, from its labels.
pub fn node_zone(node: &NodeView) -> Option<String> {
    node.metadata.labels.get(ZONE_LABEL).cloned()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use proptest::prelude::*;

    use super::*;

    fn service(more: &Value) -> Service {
        let mut spec = json!({"clusterIP": "10.96.0.9", "selector": {"app": "x"},
            "ports": [{"name": "http", "port": 80, "targetPort": "web", "protocol": "TCP"}]});
        spec.as_object_mut()
            .expect("an object")
            .extend(more.as_object().expect("an object").clone());
        kontiki_json::from_value(json!({"metadata": {"namespace": "ns", "name": "svc", "labels": {"a": "b"}}, "spec": spec})).expect("a service")
    }

    fn pod(n: usize, change: impl FnOnce(&mut Pod)) -> Arc<Pod> {
        let mut p = Pod {
            node_name: "n1".into(),
            phase: "Running".into(),
            ready: true,
            ..Pod::default()
        };
        p.metadata.namespace = "ns".into();
        p.metadata.name = format!("p{n}");
        p.metadata.uid = format!("u{n}");
        p.ips = vec![format!("10.1.{}.{}", n / 250, n % 250)];
        p.ports = vec![crate::views::PodPort {
            name: "web".into(),
            container_port: 8080,
            protocol: "TCP".into(),
            ..Default::default()
        }];
        change(&mut p);
        Arc::new(p)
    }

    fn zone_of(node: &str) -> Option<String> {
        (node == "n1").then(|| "z1".into())
    }

    /// Executes a plan on a list of slices.
    fn execute(
        service: &Service,
        slices: &mut Vec<Arc<EndpointSlice>>,
        commands: Vec<EndpointSliceCommand>,
        serial: &mut u32,
    ) {
        for c in commands {
            match c {
                EndpointSliceCommand::Create {
                    address_type,
                    ports,
                    endpoints,
                } => {
                    *serial += 1;
                    let mut s = EndpointSlice {
                        address_type,
                        ports,
                        endpoints,
                        ..EndpointSlice::default()
                    };
                    s.metadata.name = format!("svc-{serial}");
                    s.metadata.labels = slice_labels(service);
                    slices.push(Arc::new(s));
                }
                EndpointSliceCommand::Update { slice, endpoints } => {
                    let at = slices
                        .iter()
                        .position(|s| s.metadata.name == slice.metadata.name)
                        .expect("it exists");
                    let mut s = (*slices[at]).clone();
                    s.endpoints = endpoints;
                    s.metadata.labels = slice_labels(service);
                    slices[at] = Arc::new(s);
                }
                EndpointSliceCommand::Delete(slice) => {
                    slices.retain(|s| s.metadata.name != slice.metadata.name);
                }
            }
        }
    }

    fn converged_slices(service: &Service, pods: &[Arc<Pod>]) -> Vec<Arc<EndpointSlice>> {
        let (mut slices, mut serial) = (Vec::new(), 0);
        let commands = plan(
            service,
            &desired_endpoints(service, pods, &zone_of),
            &slices,
        );
        execute(service, &mut slices, commands, &mut serial);
        assert!(
            plan(
                service,
                &desired_endpoints(service, pods, &zone_of),
                &slices
            )
            .is_empty(),
            "one plan is enough"
        );
        slices
    }

    #[test]
    fn endpoints_show_the_state_of_their_pods() {
        let pods = [
            pod(1, |p| {
                (p.hostname, p.subdomain) = ("h".into(), "svc".into());
            }),
            pod(2, |p| p.ready = false),
            pod(3, |p| p.metadata.deletion_timestamp = Some("t".into())),
        ];
        let slices = converged_slices(&service(&json!({})), &pods);
        assert_eq!(slices.len(), 1);
        let s = &slices[0];
        assert_eq!(
            (s.ports[0].port, s.ports[0].name.as_deref()),
            (Some(8080), Some("http"))
        );
        assert_eq!(
            (
                s.metadata.labels[SERVICE_NAME_LABEL].as_str(),
                s.metadata.labels["a"].as_str()
            ),
            ("svc", "b")
        );
        let shown: Vec<_> = s
            .endpoints
            .iter()
            .map(|e| {
                let c = &e.conditions;
                (e.hostname.as_deref(), c.ready, c.serving, c.terminating)
            })
            .collect();
        let (yes, no) = (Some(true), Some(false));
        assert_eq!(
            shown,
            [
                (Some("h"), yes, yes, no),
                (None, no, no, no),
                (None, no, yes, yes)
            ]
        );
        assert_eq!(
            (
                s.endpoints[0].zone.as_deref(),
                s.endpoints[0].node_name.as_deref()
            ),
            (Some("z1"), Some("n1"))
        );
        let all = converged_slices(&service(&json!({"publishNotReadyAddresses": true})), &pods);
        assert!(all[0].endpoints.iter().all(|e| e.conditions.ready == yes));
    }

    #[test]
    fn traffic_distribution_sets_hints_on_ready_endpoints() {
        let pods = [
            pod(1, |_| {}),
            pod(2, |p| p.ready = false),
            pod(3, |p| p.node_name = "n2".into()),
        ];
        let (zone, node) = (json!([{"name": "z1"}]), |n: &str| json!([{"name": n}]));
        for (distribution, want) in [
            (json!(null), [None, None, None]),
            (
                json!("PreferClose"),
                [Some(json!({"forZones": zone})), None, None],
            ),
            (
                json!("PreferSameNode"),
                [
                    Some(json!({"forZones": zone, "forNodes": node("n1")})),
                    None,
                    Some(json!({"forNodes": node("n2")})),
                ],
            ),
        ] {
            let service = service(&json!({"trafficDistribution": distribution}));
            let endpoints = kontiki_json::to_value(&converged_slices(&service, &pods)[0].endpoints);
            let endpoints = endpoints.expect("endpoints are JSON");
            for (i, want) in want.iter().enumerate() {
                assert_eq!(endpoints[i].get("hints"), want.as_ref(), "{distribution}");
            }
        }
    }

    #[test]
    fn pods_with_other_ports_and_families_have_slices_of_their_own() {
        let other = pod(2, |p| p.ports[0].container_port = 9090);
        assert_eq!(
            converged_slices(&service(&json!({})), &[pod(1, |_| {}), other]).len(),
            2
        );
        let dual = service(&json!({"ipFamilies": ["IPv4", "IPv6"], "clusterIP": "None"}));
        let both = pod(1, |p| p.ips.push("fd00::1".into()));
        let slices = converged_slices(&dual, &[both, pod(2, |_| {})]);
        let shown: Vec<_> = slices
            .iter()
            .map(|s| (s.address_type.as_str(), s.endpoints.len()))
            .collect();
        assert_eq!(shown, [("IPv4", 2), ("IPv6", 1)]);
        assert!(
            slices[0]
                .metadata
                .labels
                .contains_key(HEADLESS_SERVICE_LABEL)
        );
    }

    #[test]
    fn a_service_without_pods_has_one_empty_slice() {
        let slices = converged_slices(&service(&json!({})), &[]);
        assert_eq!((slices.len(), slices[0].endpoints.len()), (1, 0));
    }

    #[test]
    fn one_changed_pod_costs_one_write() {
        let s = service(&json!({}));
        let mut pods: Vec<_> = (0..250).map(|n| pod(n, |_| {})).collect();
        let slices = converged_slices(&s, &pods);
        assert_eq!(slices.len(), 3);
        pods[17] = pod(17, |p| p.ready = false);
        let commands = plan(&s, &desired_endpoints(&s, &pods, &zone_of), &slices);
        assert!(
            matches!(commands[..], [EndpointSliceCommand::Update { .. }]),
            "{}",
            commands.len()
        );
    }

    proptest! {
        #[test]
        fn an_update_has_the_result_of_a_new_computation(steps in prop::collection::vec(prop::collection::vec(0..4, 8), 1..6)) {
            let s = service(&json!({"ipFamilies": ["IPv4", "IPv6"]}));
            let forms = Vec::from_iter((0..8).map(|n| [
                pod(n, |_| {}),
                pod(n, |p| p.ports[0].container_port = 9090),
                pod(n, |p| (p.metadata.uid, p.ips) = (format!("next-{n}"), vec![format!("fd00::{n}")])),
            ]));
            let (mut desired, mut before) = (DesiredEndpoints::new(), Vec::new());
            for step in steps {
                let chosen = forms.iter().zip(step).filter_map(|(forms, form): (_, i32)| forms.get(usize::try_from(form).ok()?));
                let pods = Vec::from_iter(chosen.cloned());
                update_endpoints(&mut desired, &s, &before, &pods, &zone_of);
                prop_assert_eq!(&desired, &desired_endpoints(&s, &pods, &zone_of));
                before = pods;
            }
        }

        /// Each pod is in one slice, no slice is too full, and a second plan is empty.
        #[test]
        fn slices_follow_the_pods(steps in prop::collection::vec((0_usize..300, 1_usize..120), 1..8)) {
            let s = service(&json!({}));
            let (mut slices, mut serial) = (Vec::new(), 0);
            for (first, count) in steps {
                let pods: Vec<_> = (first..first + count).map(|n| pod(n, |_| {})).collect();
                let commands = plan(&s, &desired_endpoints(&s, &pods, &zone_of), &slices);
                execute(&s, &mut slices, commands, &mut serial);
                let mut uids: Vec<_> = slices.iter().flat_map(|s| s.endpoints.iter().map(|e| pod_uid(e).to_owned())).collect();
                uids.sort();
                let mut want: Vec<_> = pods.iter().map(|p| p.metadata.uid.clone()).collect();
                want.sort();
                prop_assert_eq!(uids, want);
                prop_assert!(slices.iter().all(|s| s.endpoints.len() <= SLICE_ENDPOINTS_MAX));
                prop_assert!(plan(&s, &desired_endpoints(&s, &pods, &zone_of), &slices).is_empty());
            }
        }
    }
}
