//! [`ObjectReader`]: the trait through which authorization, admission and validation read other API
//! objects, and a fake for tests.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use kontiki_json::Value;

use crate::object;

/// Reads the objects of the cluster from this API server's watch cache.
pub trait ObjectReader: Send + Sync {
    /// The decoded object, or `None` if it does not exist.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Value>;

    /// Calls `visit` with every object of a resource, in all namespaces.
    fn for_each(&self, group: &str, plural: &str, visit: &mut dyn FnMut(&Value));
    /// Calls `visit` with every object of a resource in one namespace.
    fn for_each_in_namespace(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        visit: &mut dyn FnMut(&Value),
    ) {
        self.for_each(group, plural, &mut |o| {
            if object::namespace(o) == namespace {
                visit(o);
            }
        });
    }
    /// Calls `visit` with the objects of a resource in one namespace until it returns `false`.
    /// Returns the number of objects in the namespace.
    fn for_each_in_namespace_while(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        visit: &mut dyn FnMut(&Value) -> bool,
    ) -> usize {
        let (mut count, mut is_wanted) = (0, true);
        self.for_each_in_namespace(group, plural, namespace, &mut |o| {
            count += 1;
            is_wanted = is_wanted && visit(o);
        });
        count
    }
    /// Whether `predicate` returns true for any pod that is bound to this node.
    fn any_pod_on_node(
        &self,
        node: &str,
        predicate: &mut dyn FnMut(&PodReferences<'_>) -> bool,
    ) -> bool;
    /// The name of a Node that has this address in its `podCIDRs`. The API server has an index for
    /// it.
    fn node_with_pod_address(&self, address: IpAddr) -> Option<String> {
        let mut found = None;
        self.for_each("", "nodes", &mut |node| {
            let ranges = object::list(node, &["spec", "podCIDRs"]).iter();
            let mut ranges = ranges.filter_map(|range| range.as_str()?.parse::<IpNet>().ok());
            if ranges.any(|range| range.contains(&address)) {
                found = Some(object::name(node).to_owned());
            }
        });
        found
    }
    /// Whether a Service other than the one with this namespace and name holds an address or a
    /// port. `keys_of` returns those of a Service. The API server has an index for it.
    fn is_allocated_to_other_service(
        &self,
        key: &str,
        own: (&str, &str),
        keys_of: fn(&Value) -> Vec<String>,
    ) -> bool {
        let mut is_found = false;
        self.for_each("", "services", &mut |service| {
            is_found |= (object::namespace(service), object::name(service)) != own
                && keys_of(service).iter().any(|held| held == key);
        });
        is_found
    }
    /// The size of all that the store holds.
    fn stored_bytes(&self) -> u64 {
        0
    }
    /// The range of node ports for Services.
    fn node_port_range(&self) -> RangeInclusive<i64> {
        30000..=32767
    }
}

/// A pod, and the objects that it refers to.
pub struct PodReferences<'a> {
    /// Its namespace.
    pub namespace: &'a str,
    /// Its name.
    pub name: &'a str,
    /// The objects of its namespace that it refers to, as `plural/name`, one per line.
    pub reference_lines: &'a str,
}

impl<'a> PodReferences<'a> {
    /// The names of the objects of this resource that it refers to.
    pub fn referenced_names(&self, plural: &str) -> impl Iterator<Item = &'a str> {
        let name = move |line: &'a str| line.strip_prefix(plural)?.strip_prefix('/');
        self.reference_lines.lines().filter_map(name)
    }
}
