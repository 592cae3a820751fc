//! Indexes that find objects by values in their specs, without reading all objects of the kind.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_cost::RwLock;
use kontiki_json::Value;
use kontiki_model::core_v1::Node;
use kontiki_registry::strategy;
use kontiki_storage::keys;

use crate::storage::cache::{CacheFollower, Entry};

/// The objects that have each value, kept up to date by their watch cache. Clones share the index.
#[derive(Clone)]
pub(crate) struct ValueIndex<V> {
    values_of: fn(&Value) -> Vec<V>,
    holders: Arc<RwLock<Holders<V>>>,
}

/// An object is `NAMESPACE/NAME`, or `NAME`.
struct Holders<V> {
    by_object: HashMap<String, Vec<V>>,
    /// Several objects can have the same value.
    ordered: BTreeSet<(V, String)>,
}

impl<V: Ord + Clone> Holders<V> {
    fn new() -> Holders<V> {
        Holders {
            by_object: HashMap::new(),
            ordered: BTreeSet::new(),
        }
    }

    fn replace(&mut self, object: &str, values: Vec<V>) {
        for value in self.by_object.remove(object).unwrap_or_default() {
            self.ordered.remove(&(value, object.to_owned()));
        }
        if !values.is_empty() {
            let pairs = values.iter().map(|v| (v.clone(), object.to_owned()));
            self.ordered.extend(pairs);
            self.by_object.insert(object.to_owned(), values);
        }
    }

    fn of(&self, value: V) -> impl Iterator<Item = &str> {
        let later = self.ordered.range((value.clone(), String::new())..);
        later.map_while(move |(found, object)| (*found == value).then_some(object.as_str()))
    }
}

impl<V: Ord + Clone> ValueIndex<V> {
    fn new(values_of: fn(&Value) -> Vec<V>) -> ValueIndex<V> {
        let holders = Arc::new(RwLock::new(Holders::new()));
        ValueIndex { values_of, holders }
    }
}

impl ValueIndex<IpNet> {
    /// Nodes by their `podCIDRs`.
    pub(crate) fn of_pod_ranges() -> ValueIndex<IpNet> {
        ValueIndex::new(|node| {
            let ranges = Node::of(node).spec().pod_cidrs().texts();
            let ranges = ranges.filter_map(|range| Some(range.parse::<IpNet>().ok()?.trunc()));
            ranges.collect()
        })
    }

    /// The name of the Node with the smallest range that has this address.
    pub(crate) fn node_with(&self, address: IpAddr) -> Option<String> {
        let holders = self.holders.read();
        let mut enclosing = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        enclosing.find_map(|range| holders.of(range).next().map(str::to_owned))
    }
}

impl ValueIndex<String> {
    /// Services by the allocation keys of their addresses and ports.
    pub(crate) fn of_service_allocations() -> ValueIndex<String> {
        ValueIndex::new(|service| strategy("", "services").allocation_keys(service))
    }

    /// Whether another object than the one with this namespace and name has the value.
    pub(crate) fn is_held_by_other(&self, value: &str, own: (&str, &str)) -> bool {
        let holders = self.holders.read();
        let mut objects = holders.of(value.to_owned());
        objects.any(|object| keys::split_namespaced_name(object) != own)
    }
}

impl<V: Ord + Clone + Send + Sync> CacheFollower for ValueIndex<V> {
    fn on_reload(&self, entries: &mut dyn Iterator<Item = &Entry>) {
        let mut holders = Holders::new();
        for entry in entries {
            let object = keys::namespaced_name(&entry.namespace, &entry.name);
            holders.replace(&object, (self.values_of)(&entry.decode()));
        }
        *self.holders.write() = holders;
    }

    fn on_change(&self, object: &str, new: Option<&Entry>) {
        let values = new.map_or_default(|entry| (self.values_of)(&entry.decode()));
        self.holders.write().replace(object, values);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn set<V: Ord + Clone>(index: &ValueIndex<V>, object: &str, spec: &Value) {
        let values = (index.values_of)(&json!({"spec": spec}));
        index.holders.write().replace(object, values);
    }

    #[test]
    fn an_address_belongs_to_a_range_until_its_last_node_is_gone() {
        let index = ValueIndex::of_pod_ranges();
        let set_ranges = |node, ranges: &[&str]| set(&index, node, &json!({"podCIDRs": ranges}));
        set_ranges("a", &["10.0.1.0/24", "fd00:1::/64"]);
        set_ranges("b", &["10.0.1.0/24"]);
        set_ranges("c", &["10.0.4.0/22"]);
        let owners = || {
            ["10.0.1.255", "fd00:1::7", "10.0.7.1", "10.0.2.0"].map(|address| {
                let node = index.node_with(address.parse().expect(address));
                node.unwrap_or_default()
            })
        };
        assert_eq!(owners(), ["a", "a", "c", ""]);
        set_ranges("a", &[]);
        assert_eq!(owners(), ["b", "", "c", ""]);
    }

    #[test]
    fn an_address_or_a_port_is_taken_for_all_services_but_its_own() {
        let index = ValueIndex::of_service_allocations();
        let spec = json!({"clusterIPs": ["10.96.0.7"], "ports": [{"nodePort": 30001}]});
        set(&index, "a/web", &spec);
        let taken = |own| {
            ["ip/10.96.0.7", "port/TCP/30001", "ip/10.96.0.70"]
                .map(|key| index.is_held_by_other(key, own))
        };
        assert_eq!(taken(("b", "web")), [true, true, false]);
        assert_eq!(taken(("a", "web")), [false; 3]);
        set(&index, "a/web", &json!({"clusterIPs": ["10.96.0.7"]}));
        assert_eq!(taken(("b", "web")), [true, false, false]);
    }
}
