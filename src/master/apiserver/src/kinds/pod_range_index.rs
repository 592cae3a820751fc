//! [`PodRangeIndex`]: finds the Node whose `podCIDRs` have an address, without reading all Nodes.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_cost::RwLock;
use kontiki_model::core_v1::Node;

use crate::storage::cache::{CacheFollower, Entry};

/// The pod ranges of all Nodes, kept up to date by their watch cache. Clones share the index.
#[derive(Clone, Default)]
pub(crate) struct PodRangeIndex(Arc<RwLock<PodRanges>>);

#[derive(Default)]
struct PodRanges {
    by_node: HashMap<String, Vec<IpNet>>,
    /// An administrator can give the same range to several Nodes.
    ordered: BTreeSet<(IpNet, String)>,
}

impl PodRanges {
    fn replace(&mut self, node: &str, ranges: Vec<IpNet>) {
        for range in self.by_node.remove(node).unwrap_or_default() {
            self.ordered.remove(&(range, node.to_owned()));
        }
        if !ranges.is_empty() {
            let keys = ranges.iter().map(|range| (*range, node.to_owned()));
            self.ordered.extend(keys);
            self.by_node.insert(node.to_owned(), ranges);
        }
    }

    fn node_with(&self, address: IpAddr) -> Option<&str> {
        let mut enclosing = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        enclosing.find_map(|range| {
            let (found, node) = self.ordered.range((range, String::new())..).next()?;
            (*found == range).then_some(node.as_str())
        })
    }
}

impl PodRangeIndex {
    /// The name of the Node with the smallest range that has this address.
    pub(crate) fn node_with(&self, address: IpAddr) -> Option<String> {
        self.0.read().node_with(address).map(str::to_owned)
    }
}

fn ranges_of(entry: &Entry) -> Vec<IpNet> {
    let node = entry.decode();
    let ranges = Node::of(&node).spec().pod_cidrs().texts();
    ranges
        .filter_map(|range| Some(range.parse::<IpNet>().ok()?.trunc()))
        .collect()
}

impl CacheFollower for PodRangeIndex {
    fn on_reload(&self, nodes: &mut dyn Iterator<Item = &Entry>) {
        let mut ranges = PodRanges::default();
        nodes.for_each(|node| ranges.replace(&node.name, ranges_of(node)));
        *self.0.write() = ranges;
    }

    fn on_change(&self, name: &str, new: Option<&Entry>) {
        let ranges = new.map_or_default(ranges_of);
        self.0.write().replace(name, ranges);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_belongs_to_a_range_until_its_last_node_is_gone() {
        let mut ranges = PodRanges::default();
        let parse = |texts: &[&str]| Vec::from_iter(texts.iter().map(|t| t.parse().expect(t)));
        ranges.replace("a", parse(&["10.0.1.0/24", "fd00:1::/64"]));
        ranges.replace("b", parse(&["10.0.1.0/24"]));
        ranges.replace("c", parse(&["10.0.4.0/22"]));
        let owners = |ranges: &PodRanges| {
            ["10.0.1.255", "fd00:1::7", "10.0.7.1", "10.0.2.0"].map(|address| {
                let node = ranges.node_with(address.parse().expect(address));
                node.unwrap_or_default().to_owned()
            })
        };
        assert_eq!(owners(&ranges), ["a", "a", "c", ""]);
        ranges.replace("a", Vec::new());
        assert_eq!(owners(&ranges), ["b", "", "c", ""]);
    }
}
