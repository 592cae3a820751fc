//! Allocation of the node ports of Services. A port belongs to one Service in all protocols, as in
//! upstream's `portallocator`.

use std::collections::{HashMap, HashSet};

use kontiki_model::core_v1::{
    Service, ServiceExternalTrafficPolicy, ServicePort, ServiceSpec, ServiceType,
};
use kontiki_model::{Field, FieldMut, Report};
use rand::RngExt;

use super::is_load_balancer;
use crate::strategy::Context;
use crate::validation::Errors;

/// A create in a dry run returns the numbers after this one as node ports. These are above the
/// default range (30000-32767), so that they cannot be mistaken for allocated ports. An update
/// returns free ports, because its validation checks them again.
const DRY_RUN_PORT_BASE: i64 = 32768;

pub(super) fn needs_node_ports(spec: Field<'_, ServiceSpec>) -> bool {
    spec.type_().is(ServiceType::NodePort)
        || (is_load_balancer(spec) && spec.allocate_load_balancer_node_ports().get())
}

pub(super) fn needs_health_check_port(spec: Field<'_, ServiceSpec>) -> bool {
    is_load_balancer(spec)
        && spec
            .external_traffic_policy()
            .is(ServiceExternalTrafficPolicy::Local)
}

fn node_port(port: Field<'_, ServicePort>) -> Option<i64> {
    port.node_port().opt().filter(|n| *n != 0)
}

fn health_check_port(spec: Field<'_, ServiceSpec>) -> Option<i64> {
    spec.health_check_node_port().opt().filter(|n| *n != 0)
}

/// The node ports in `ports`.
fn traffic_ports(spec: Field<'_, ServiceSpec>) -> impl Iterator<Item = i64> {
    spec.ports().iter().filter_map(node_port)
}

/// All node ports of a spec, including the port for health checks.
pub(super) fn all_node_ports(spec: Field<'_, ServiceSpec>) -> impl Iterator<Item = i64> {
    traffic_ports(spec).chain(health_check_port(spec))
}

/// Whether the old spec has all node ports that the new one needs, each for the same purpose.
pub(super) fn are_allocated(
    spec: Field<'_, ServiceSpec>,
    old_spec: Field<'_, ServiceSpec>,
) -> bool {
    let old_ports: HashSet<i64> = traffic_ports(old_spec).collect();
    let is_allocated =
        |port| node_port(port).map_or(!needs_node_ports(spec), |n| old_ports.contains(&n));
    spec.ports().iter().all(is_allocated)
        && match health_check_port(spec) {
            None => !needs_health_check_port(spec),
            port => port == health_check_port(old_spec),
        }
}

/// Allocates the requested and the missing node ports, and returns the first error. `is_taken` is
/// true for the ports of other Services. Ports that the type does not allow are left to the
/// validation.
pub(super) fn allocate(
    cx: &Context<'_>,
    spec: &mut FieldMut<'_, ServiceSpec>,
    old: Field<'_, ServiceSpec>,
    is_taken: &dyn Fn(i64) -> bool,
) -> Errors {
    if !spec.read().type_().is(ServiceType::NodePort) && !is_load_balancer(spec.read()) {
        return Errors::new();
    }
    let mut allocator = Allocator {
        cx,
        is_taken,
        allocated: all_node_ports(old).collect(),
        last_dry_run_port: (cx.dry_run && !old.is_set()).then_some(DRY_RUN_PORT_BASE),
        errors: Errors::new(),
    };
    // Requested ports come first, so that no random port takes their place.
    let mut own_ports: HashSet<i64> = traffic_ports(old).collect();
    let mut by_service_port = HashMap::new();
    for port in spec.read().ports().iter() {
        let Some(requested) = node_port(port) else {
            continue;
        };
        let earlier = by_service_port.get(&port.port().get()).copied();
        by_service_port
            .entry(port.port().get())
            .or_insert(requested);
        // In a new Service, only the protocols of one port can share a node port.
        if own_ports.insert(requested) || (!old.is_set() && earlier != Some(requested)) {
            allocator.allocate_requested(port.node_port());
        }
    }
    let health = health_check_port(spec.read());
    if health.is_some() && needs_health_check_port(spec.read()) && health_check_port(old).is_none()
    {
        allocator.allocate_requested(spec.read().health_check_node_port());
    }
    if needs_node_ports(spec.read()) {
        let paths = Field::<Service>::unset().spec().ports();
        for (i, mut port) in spec.ports().items().enumerate() {
            if node_port(port.read()).is_some() {
                continue;
            }
            // In a new Service, all protocols of a port share one node port.
            let number = port.read().port().get();
            let shared = by_service_port.get(&number).filter(|_| !old.is_set());
            if let Some(found) = shared
                .copied()
                .or_else(|| allocator.allocate_random(paths.item(i).node_port()))
            {
                by_service_port.insert(number, found);
                port.node_port().set(found);
            }
        }
    }
    if health.is_none()
        && needs_health_check_port(spec.read())
        && let Some(found) = allocator.allocate_random(spec.read().health_check_node_port())
    {
        spec.health_check_node_port().set(found);
    }
    allocator.errors.truncate(1);
    allocator.errors
}

/// Allocates the node ports of one request.
struct Allocator<'a> {
    cx: &'a Context<'a>,
    is_taken: &'a dyn Fn(i64) -> bool,
    /// The ports of this Service.
    allocated: HashSet<i64>,
    last_dry_run_port: Option<i64>,
    errors: Errors,
}

impl Allocator<'_> {
    /// Allocates a port if it is free.
    fn take(&mut self, port: i64) -> bool {
        !(self.is_taken)(port) && self.allocated.insert(port)
    }

    /// Allocates a requested port, or records an error.
    fn allocate_requested(&mut self, field: Field<'_, i64>) {
        let port = field.get();
        let range = self.cx.objects.node_port_range();
        if !range.contains(&port) {
            let (from, to) = (range.start(), range.end());
            let why = format!(
                "provided port is not in the valid range. The range of valid ports is {from}-{to}"
            );
            self.errors.invalid(field, why);
        } else if !self.take(port) {
            let why = "provided port is already allocated";
            self.errors.invalid(field, why);
        }
    }

    /// Allocates a random free port, or records an error.
    fn allocate_random(&mut self, field: Field<'_, i64>) -> Option<i64> {
        if !self.errors.is_empty() {
            return None;
        }
        if let Some(last) = &mut self.last_dry_run_port {
            *last += 1;
            return Some(*last);
        }
        let range = self.cx.objects.node_port_range();
        let (low, high) = (*range.start(), *range.end());
        // The lowest ports of the range are allocated last, so that they stay free for clients that
        // request a specific port.
        let dynamic = (low + ((high - low + 1) / 32).clamp(16, 128)).min(high);
        let from = rand::rng().random_range(dynamic..=high);
        let mut candidates = (from..=high).chain(dynamic..from).chain(low..dynamic);
        let port = candidates.find(|n| self.take(*n));
        if port.is_none() {
            let why = "failed to allocate a nodePort: range is full";
            self.errors.invalid(field, why);
        }
        port
    }
}

/// Gives each port without a node port the node port of the old port with its name, unless the
/// request uses that node port elsewhere.
pub(super) fn restore(spec: &mut FieldMut<'_, ServiceSpec>, old_spec: Field<'_, ServiceSpec>) {
    let used: HashSet<i64> = traffic_ports(spec.read()).collect();
    let by_name: HashMap<&str, i64> = old_spec
        .ports()
        .iter()
        .filter_map(|port| Some((port.name().get(), node_port(port)?)))
        .collect();
    for mut port in spec.ports().items() {
        if node_port(port.read()).is_none()
            && let Some(&old) = by_name.get(port.read().name().get())
            && !used.contains(&old)
        {
            port.node_port().set(old);
        }
    }
}

/// Removes the node ports, unless the update adds one: validation then reports them all.
pub(super) fn release(spec: &mut FieldMut<'_, ServiceSpec>, old_spec: Field<'_, ServiceSpec>) {
    let old_ports: HashSet<i64> = traffic_ports(old_spec).collect();
    if traffic_ports(spec.read()).all(|n| old_ports.contains(&n)) {
        for mut port in spec.ports().items() {
            port.node_port().remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::super::allocation::allocation_keys;
    use super::*;
    use crate::testing::{empty_cluster_context, error_paths};
    use kontiki_json::Value;

    /// A spec with ports of the form `(port, protocol, nodePort)`.
    fn spec(ports: &[(i64, &str, i64)]) -> Value {
        let port = |&(port, protocol, node_port): &(i64, &str, i64)| json!({"port": port, "protocol": protocol, "nodePort": node_port});
        json!({"type": "NodePort", "ports": ports.iter().map(port).collect::<Value>()})
    }

    fn allocate_in(spec: &mut Value, old: Option<&Value>, taken: &HashSet<i64>) -> Errors {
        let mut service = json!({"spec": spec});
        let old = old.map_or(Field::unset(), Field::root);
        let errors = allocate(
            &empty_cluster_context(),
            &mut Service::of_mut(&mut service).spec(),
            old,
            &|port| taken.contains(&port),
        );
        *spec = service["spec"].take();
        errors
    }

    #[test]
    fn a_port_belongs_to_one_service_in_all_protocols() {
        let (tcp, mut udp) = (spec(&[(53, "TCP", 30053)]), spec(&[(53, "UDP", 30053)]));
        let errors = allocate_in(&mut udp, None, &all_node_ports(Field::root(&tcp)).collect());
        assert_eq!(error_paths(&errors), ["spec.ports[0].nodePort"]);
        assert_eq!(
            allocation_keys(&json!({"spec": tcp})),
            allocation_keys(&json!({"spec": udp}))
        );
    }

    #[test]
    fn the_protocols_of_a_port_share_a_node_port() {
        for (first, second) in [(0, 0), (0, 30053), (30053, 0), (30053, 30053)] {
            let mut dns = spec(&[(53, "TCP", first), (53, "UDP", second), (80, "TCP", 0)]);
            assert_eq!(allocate_in(&mut dns, None, &HashSet::new()), []);
            let ports: Vec<i64> = all_node_ports(Field::root(&dns)).collect();
            assert!(ports[0] == ports[1] && ports[1] != ports[2], "{ports:?}");
        }
    }

    #[test]
    fn a_random_port_is_never_a_requested_one() {
        let mut new = spec(&[(80, "TCP", 0), (81, "TCP", 32767)]);
        let taken = (30001..32767).collect();
        assert_eq!(allocate_in(&mut new, None, &taken), []);
        assert_eq!(
            all_node_ports(Field::root(&new)).collect::<Vec<_>>(),
            [30000, 32767]
        );
    }

    #[test]
    fn an_update_keeps_ports_that_would_be_refused_now() {
        let old = spec(&[(53, "UDP", 30053), (80, "TCP", 80)]);
        let mut new = spec(&[(53, "UDP", 30053), (80, "TCP", 80), (81, "TCP", 0)]);
        assert_eq!(allocate_in(&mut new, Some(&old), &[30053].into()), []);
    }

    #[test]
    fn the_port_for_health_checks_carries_no_traffic() {
        let balancer = |node_port: i64| {
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30001,
                "ports": [{"port": 53, "protocol": "UDP", "nodePort": node_port}]})
        };
        let (old, mut new) = (balancer(30002), balancer(30001));
        assert!(
            are_allocated(Field::root(&old), Field::root(&old))
                && !are_allocated(Field::root(&new), Field::root(&old))
        );
        let updated = allocate_in(&mut new, Some(&old), &HashSet::new());
        assert_eq!(error_paths(&updated), ["spec.ports[0].nodePort"]);
        let created = allocate_in(&mut new, None, &HashSet::new());
        assert_eq!(error_paths(&created), ["spec.healthCheckNodePort"]);
    }

    #[test]
    fn a_port_keeps_its_node_port_by_name() {
        let old = json!({"ports": [{"name": "web", "port": 80, "nodePort": 30080}]});
        let mut new =
            json!({"ports": [{"name": "other", "port": 80}, {"name": "web", "port": 8080}]});
        restore(&mut FieldMut::root(&mut new), Field::root(&old));
        assert_eq!(node_port(Field::root(&new["ports"][0])), None);
        assert_eq!(node_port(Field::root(&new["ports"][1])), Some(30080));
    }
}
