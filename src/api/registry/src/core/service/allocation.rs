//! Allocation of the cluster IPs and node ports of Services.
//!
//! An address or port counts as free if no Service in this master's cache has it. The API server
//! stores a Service together with its [`allocation_keys`] (one key per address and port), and the
//! store lets only one object hold each key. If two masters allocate the same value, the write of
//! one of them is refused, and that master allocates again.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, ip};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{Service, ServiceSpec, ServiceType};
use kontiki_model::{Field, FieldMut, Report, networking_v1};
use rand::RngExt;

use super::ip_families::ServiceRanges;
use super::node_ports::{needs_health_check_port, needs_node_ports};
use super::{
    ip_families, is_externally_accessible, is_headless, is_load_balancer, needs_cluster_ip,
    node_ports, spec_of, validation,
};
use crate::strategy::Context;
use crate::validation::Errors;

/// Allocates missing addresses and ports. Returns errors for requested values that are not
/// available.
pub(super) fn allocate(cx: &Context<'_>, object: &mut Value, old: Option<&Value>) -> Errors {
    let mut errors = Errors::new();
    validation::validate_cluster_ips(&mut errors, spec_of(object));
    if !needs_cluster_ip(spec_of(object)) {
        return errors;
    }
    let old_spec = old.map_or(Field::unset(), spec_of);
    let is_addressed_as_stored = old.is_some() && has_same_addressing(spec_of(object), old_spec);
    let ServiceRanges { families, ranges } = ServiceRanges::from_service_cidrs(cx);
    let mut service = Service::of_mut(object);
    if errors.is_empty() {
        ip_families::set_policy_and_families(&mut errors, families, &mut service.spec(), old_spec);
    }
    // An error here ends allocation and validation, so it must be one that refuses the update.
    if is_addressed_as_stored {
        errors.clear();
    }
    if !errors.is_empty() || (old.is_some() && needs_no_allocation(service.read().spec(), old_spec))
    {
        return errors;
    }
    let metadata = service.read().metadata();
    let own_namespace = match metadata.namespace().get() {
        "" => cx.namespace,
        ns => ns,
    };
    let own = [own_namespace, metadata.name().get()].map(str::to_owned);
    let is_taken = |key: String| {
        cx.objects
            .is_allocated_to_other_service(&key, (&own[0], &own[1]), allocation_keys)
    };
    let mut spec = service.spec();
    let is_ip_taken = |ip| is_taken(ip_key(ip));
    allocate_cluster_ips(cx, &mut errors, &mut spec, &ranges, &is_ip_taken, old_spec);
    if errors.is_empty() {
        errors = node_ports::allocate(cx, &mut spec, old_spec, &|port| is_taken(port_key(port)));
    }
    errors
}

fn ips_of(service: &Value) -> impl Iterator<Item = IpAddr> {
    spec_of(service)
        .cluster_ips()
        .texts()
        .filter_map(|ip| ip.parse().ok())
}

/// The cluster IPs and node ports, which no other Service may have.
pub(super) fn allocation_keys(service: &Value) -> Vec<String> {
    let ports = node_ports::all_node_ports(spec_of(service)).map(port_key);
    ips_of(service).map(ip_key).chain(ports).collect()
}

fn ip_key(ip: IpAddr) -> String {
    format!("ip/{ip}")
}

/// One key covers a port in all protocols. It has `TCP` in its name so that the keys in existing
/// stores stay valid.
fn port_key(port: i64) -> String {
    format!("port/TCP/{port}")
}

/// Whether the fields are equal on which the validity of cluster IPs and families depends.
fn has_same_addressing(spec: Field<'_, ServiceSpec>, old: Field<'_, ServiceSpec>) -> bool {
    needs_cluster_ip(old)
        && spec.cluster_ip().equals(old.cluster_ip())
        && spec.cluster_ips().equals(old.cluster_ips())
        && spec.ip_families().equals(old.ip_families())
        && spec.ip_family_policy().equals(old.ip_family_policy())
        && (!is_headless(spec) || spec.selector().is_empty() == old.selector().is_empty())
}

/// Whether the old Service already has all addresses and ports that the new spec needs.
fn needs_no_allocation(spec: Field<'_, ServiceSpec>, old: Field<'_, ServiceSpec>) -> bool {
    spec.cluster_ips().equals(old.cluster_ips())
        && (is_headless(spec) || spec.cluster_ips().len() == spec.ip_families().len())
        && node_ports::are_allocated(spec, old)
}

/// Whether an IPAddress object reserves its address. The objects for cluster IPs do not: they only
/// show which Service has the address.
pub(crate) fn ipaddress_reserves_its_address(object: &Value) -> bool {
    let labels = networking_v1::IPAddress::of(object).metadata().labels();
    labels.entry("ipaddress.kubernetes.io/managed-by").get() != "ipallocator.k8s.io"
}

/// Allocates an address in each of the Service's families. Addresses of `old_spec` are kept, even
/// if their range was deleted.
fn allocate_cluster_ips(
    cx: &Context<'_>,
    errors: &mut Errors,
    spec: &mut FieldMut<'_, ServiceSpec>,
    ranges: &[IpNet],
    is_taken: &dyn Fn(IpAddr) -> bool,
    old_spec: Field<'_, ServiceSpec>,
) {
    if is_headless(spec.read()) {
        return;
    }
    let is_free = |ip: IpAddr| {
        let object = || {
            cx.objects
                .get("networking.k8s.io", "ipaddresses", "", &ip.to_string())
        };
        !is_taken(ip) && !object().is_some_and(|o| ipaddress_reserves_its_address(&o))
    };
    let requested = spec.read().cluster_ips();
    // Validation refuses other addresses in the places of the old ones.
    for text in requested.texts().skip(old_spec.cluster_ips().len()) {
        let why = match text.parse::<IpAddr>() {
            Ok(ip) if !ranges.iter().any(|r| r.contains(&ip)) => {
                "the provided network does not match the current range"
            }
            Ok(ip) if !is_free(ip) => "provided IP is already allocated",
            _ => continue,
        };
        return errors.invalid(requested, format!("failed to allocate IP {text}: {why}"));
    }
    let mut ips = Vec::from_iter(requested.texts().map(str::to_owned));
    for family in ip_families::from_spec(spec.read())
        .into_iter()
        .skip(ips.len())
    {
        let mut family_ranges = ranges.iter().filter(|r| r.family() == family);
        let Some(ip) = family_ranges.find_map(|r| find_free_ip(r, &is_free)) else {
            return errors.invalid(requested, "failed to allocate a serviceIP: range is full");
        };
        ips.push(ip.to_string());
    }
    if let Some(first) = ips.first() {
        spec.cluster_ip().set(first);
        spec.cluster_ips().set_json(ips);
    }
}

/// Finds a free address, searching upwards from a random start. The first addresses of the range
/// are left for clients that request a specific address.
fn find_free_ip(range: &IpNet, is_free: &dyn Fn(IpAddr) -> bool) -> Option<IpAddr> {
    let (first, last) = (
        ip::to_integer(range.network()),
        ip::to_integer(range.broadcast()),
    );
    let (low, high) = (first.checked_add(1)?, last.checked_sub(1)?);
    if low > high {
        return None;
    }
    let size = high - low + 1;
    let reserved = (size / 16).clamp(16, 256).min(size - 1);
    let start = low + reserved;
    let from = rand::rng().random_range(start..=high);
    let numbers = (from..=high).chain(start..from).chain(low..start);
    numbers
        .map(|n| range.family().address_from_integer(n))
        .find(|ip| is_free(*ip))
}

/// Restores allocations that the update omits, and releases allocations that the new type does not
/// need.
pub(super) fn restore_allocations(new: &mut Value, old: &Value) {
    let old = spec_of(old);
    let mut service = Service::of_mut(new);
    let mut spec = service.spec();
    // Clients may change the type alone: fields that the new type does not have are removed, unless
    // they were changed as well.
    let loses = |spec: Field<'_, ServiceSpec>, has: fn(Field<'_, ServiceSpec>) -> bool| {
        has(old) && !has(spec)
    };
    if loses(spec.read(), needs_cluster_ip) {
        remove_if_unchanged(spec.cluster_ip(), old.cluster_ip());
        remove_if_unchanged(spec.cluster_ips(), old.cluster_ips());
        remove_if_unchanged(spec.ip_families(), old.ip_families());
        remove_if_unchanged(spec.ip_family_policy(), old.ip_family_policy());
    }
    if loses(spec.read(), is_externally_accessible) {
        remove_if_unchanged(
            spec.external_traffic_policy(),
            old.external_traffic_policy(),
        );
    }
    if loses(spec.read(), needs_health_check_port) {
        remove_if_unchanged(spec.health_check_node_port(), old.health_check_node_port());
    }
    if loses(spec.read(), is_load_balancer) {
        remove_if_unchanged(
            spec.allocate_load_balancer_node_ports(),
            old.allocate_load_balancer_node_ports(),
        );
        // An empty class differs from a missing one.
        if spec.read().load_balancer_class().opt() == old.load_balancer_class().opt() {
            spec.load_balancer_class().remove();
        }
    }
    if needs_cluster_ip(spec.read()) {
        restore_cluster_ips(&mut spec, old);
    }
    default_cluster_ips(&mut spec);
    if needs_node_ports(spec.read()) && needs_node_ports(old) {
        node_ports::restore(&mut spec, old);
    } else if loses(spec.read(), |s| {
        s.type_().is(ServiceType::NodePort) || is_load_balancer(s)
    }) {
        node_ports::release(&mut spec, old);
    }
    if needs_health_check_port(spec.read()) && spec.read().health_check_node_port().get() == 0 {
        spec.health_check_node_port()
            .copy_from(old.health_check_node_port());
    }
    if !is_load_balancer(spec.read()) {
        service.status().load_balancer().set_json(json!({}));
    }
}

/// Keeps the old cluster IP if the request has none. If only `clusterIP` changes, `clusterIPs` is
/// removed, so that it follows.
fn restore_cluster_ips(spec: &mut FieldMut<'_, ServiceSpec>, old: Field<'_, ServiceSpec>) {
    if needs_cluster_ip(old) {
        if spec.read().cluster_ip().is_empty() {
            spec.cluster_ip().copy_from(old.cluster_ip());
        }
        if !spec.read().cluster_ip().equals(old.cluster_ip()) {
            remove_if_unchanged(spec.cluster_ips(), old.cluster_ips());
        } else if spec.read().cluster_ips().is_empty() {
            spec.cluster_ips().copy_from(old.cluster_ips());
        }
        // The families of a headless Service depend on its selector, and are defaulted again.
        if spec.read().ip_families().is_empty() && !is_headless(old) {
            spec.ip_families().copy_from(old.ip_families());
        }
        if !spec.read().ip_family_policy().is_set() {
            spec.ip_family_policy().copy_from(old.ip_family_policy());
        }
    }
}

fn remove_if_unchanged<T: ?Sized>(mut field: FieldMut<'_, T>, old: Field<'_, T>) {
    if field.read().equals(old) {
        field.remove();
    }
}

/// Clients that only know `clusterIP` do not set `clusterIPs`.
pub(super) fn default_cluster_ips(spec: &mut FieldMut<'_, ServiceSpec>) {
    let ip = spec.read().cluster_ip().get().to_owned();
    if !ip.is_empty() && spec.read().cluster_ips().is_empty() {
        spec.cluster_ips().push_json(ip);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_addresses_are_allocated_last() {
        let range: IpNet = "10.0.0.0/24".parse().expect("a range");
        for _ in 0..100 {
            let ip = find_free_ip(&range, &|_| true).expect("free");
            assert!((17..=254).contains(&(ip::to_integer(ip) % 256)), "{ip}");
        }
        assert_eq!(
            find_free_ip(&range, &|ip| ip == IpAddr::from([10, 0, 0, 3])),
            Some(IpAddr::from([10, 0, 0, 3]))
        );
        assert_eq!(
            find_free_ip(&"10.0.0.0/32".parse().expect("a range"), &|_| true),
            None
        );
    }
}
