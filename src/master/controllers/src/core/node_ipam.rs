//! The node IPAM controller: allocates a range of pod addresses for each node from the cluster CIDR
//! of each IP family, and writes it to `spec.podCIDRs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use ipnet::IpNet;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::{DualStack, HasIpFamily, IpFamily, ip};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, InformerEvent, ObjectRef, Reconciler, WorkQueue,
};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::views::NodeView;

/// One worker, so that no range is allocated twice.
const WORKERS: usize = 1;
/// The maximum number of concurrent Node patches.
const CONCURRENT_PATCHES_MAX: usize = 256;
/// When to try again if all ranges are allocated.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A reconciliation waits this long for each node that it reads, so that nodes that register
/// together share it.
const DELAY_PER_NODE: Duration = Duration::from_micros(50);

struct NodeIpamController {
    nodes: CachedClient<NodeView>,
    recorder: EventRecorder,
    cluster_cidr: DualStack<IpNet>,
}

/// The prefix length of a node's range.
fn node_mask(family: IpFamily) -> u8 {
    match family {
        IpFamily::V4 => 24,
        IpFamily::V6 => 64,
    }
}

/// Starts the controller.
pub fn start(context: &ControllerContext, cluster_cidr: DualStack<IpNet>) {
    let nodes = context.cached_client::<NodeView>(known::nodes(), "node-ipam-controller");
    // One reconciliation handles all nodes, because it has to read the ranges of all nodes anyway.
    let queue: WorkQueue<()> = WorkQueue::default();
    let (q, all) = (queue.clone(), nodes.informer.clone());
    nodes.add_event_handler(move |e| {
        if needs_reconcile(e, cluster_cidr) {
            q.add_after(
                (),
                DELAY_PER_NODE * u32::try_from(all.len()).unwrap_or(u32::MAX),
            );
        }
    });
    let controller = NodeIpamController {
        nodes,
        recorder: context.recorder("cidrAllocator"),
        cluster_cidr,
    };
    context.run(&queue, WORKERS, controller);
}

/// Whether a node needs a range, or has released one. Further updates of a waiting node are
/// ignored, because conflicts are retried.
fn needs_reconcile(event: &InformerEvent<NodeView>, cluster_cidr: DualStack<IpNet>) -> bool {
    match event {
        InformerEvent::Added(node) => needs_range(node, cluster_cidr),
        InformerEvent::Updated { .. } => false,
        InformerEvent::Deleted(_) => true,
    }
}

fn needs_range(node: &NodeView, cluster_cidr: DualStack<IpNet>) -> bool {
    cidrs_without_node_range(node, cluster_cidr)
        .next()
        .is_some()
        && !node.metadata.is_deleting()
}

/// Reads a cluster CIDR. `None` if it is invalid, or too small for the range of a node.
pub fn parse_cluster_cidr(cidr: &str) -> Option<DualStack<IpNet>> {
    let ranges = cidr.parse::<DualStack<IpNet>>().ok()?.map(|r| r.trunc());
    let has_room = |r: IpNet| first_free_range(r, node_mask(r.family()), &[]).is_some();
    ranges.into_iter().all(has_room).then_some(ranges)
}

/// The cluster CIDRs in which a node has no range yet.
fn cidrs_without_node_range(
    node: &NodeView,
    cluster_cidr: DualStack<IpNet>,
) -> impl Iterator<Item = IpNet> {
    cluster_cidr.into_iter().filter(|cluster| {
        let mut node_ranges = node.spec.pod_cidrs.iter().chain([&node.spec.pod_cidr]);
        !node_ranges.any(|range| cluster.family().parse_in_family::<IpNet>(range).is_some())
    })
}

/// The first free range with the prefix length `node_mask`. `None` if all ranges are allocated.
pub fn first_free_range(cluster: IpNet, node_mask: u8, allocated: &[IpNet]) -> Option<IpNet> {
    free_ranges(cluster, node_mask, allocated)?.next()
}

/// All free ranges. `None` if the cluster CIDR has no ranges of this size.
fn free_ranges(
    cluster: IpNet,
    node_mask: u8,
    allocated: &[IpNet],
) -> Option<impl Iterator<Item = IpNet> + use<>> {
    let index_bits = u32::from(node_mask.checked_sub(cluster.prefix_len())?);
    let range_size = 1_u128.checked_shl(u32::from(cluster.max_prefix_len() - node_mask))?;
    let base = ip::to_integer(cluster.network());
    let index_of = |a: IpAddr| (ip::to_integer(a).max(base) - base) / range_size;
    let mut used = BTreeSet::new();
    let overlapping = |n: &&IpNet| n.contains(&cluster) || cluster.contains(*n);
    for n in allocated.iter().filter(overlapping) {
        let last = index_of(n.broadcast()).min((1_u128 << index_bits) - 1);
        used.extend(index_of(n.network())..=last);
    }
    let free = (0..1_u128 << index_bits).filter(move |i| !used.contains(i));
    Some(free.filter_map(move |i| {
        let address = cluster.family().address_from_integer(base + i * range_size);
        IpNet::new(address, node_mask).ok()
    }))
}

#[async_trait]
impl Reconciler<()> for NodeIpamController {
    fn name(&self) -> &'static str {
        "node-ipam"
    }

    async fn reconcile(&self, (): &()) -> Result<Action, CallError> {
        self.nodes.wait_for_sync().await;
        let all_nodes = self.nodes.list();
        let waiting: Vec<&NodeView> = all_nodes
            .iter()
            .map(|n| &**n)
            .filter(|n| needs_range(n, self.cluster_cidr))
            .collect();
        let allocated = all_nodes
            .iter()
            .flat_map(|n| n.spec.pod_cidrs.iter().chain([&n.spec.pod_cidr]));
        let allocated: Vec<IpNet> = allocated.filter_map(|c| c.parse().ok()).collect();
        let mut free = BTreeMap::new();
        for cluster in self.cluster_cidr {
            let ranges = free_ranges(cluster, node_mask(cluster.family()), &allocated);
            free.insert(cluster, ranges.into_iter().flatten());
        }
        let (mut allocations, mut nodes_without_range) = (Vec::new(), Vec::new());
        for node in waiting {
            let ranges = cidrs_without_node_range(node, self.cluster_cidr)
                .map(|cluster| free.get_mut(&cluster)?.next());
            match ranges.collect::<Option<Vec<IpNet>>>() {
                Some(ranges) => allocations.push((node, ranges)),
                None => nodes_without_range.push(node),
            }
        }
        let mut result = Ok(());
        for nodes in allocations.chunks(CONCURRENT_PATCHES_MAX) {
            let writes = nodes
                .iter()
                .map(|(node, ranges)| self.allocate(node, ranges));
            let writes: Vec<_> = writes.collect();
            result = result.and(join_all(writes).await.into_iter().collect());
        }
        result?;
        if nodes_without_range.is_empty() {
            return Ok(Action::AwaitChange);
        }
        for node in &nodes_without_range {
            let node_ref = ObjectRef::new(known::nodes(), &node.metadata);
            let text = format!(
                "Node {} status is now: CIDRNotAvailable",
                node.metadata.name
            );
            self.recorder.normal(node_ref, "CIDRNotAvailable", text);
        }
        tracing::warn!(nodes = nodes_without_range.len(), cluster_cidr = %self.cluster_cidr, "the cluster CIDR has no free range for some nodes");
        Ok(Action::RequeueAfter(RETRY_INTERVAL))
    }
}

impl NodeIpamController {
    async fn allocate(&self, node: &NodeView, new: &[IpNet]) -> Result<(), CallError> {
        let mut ranges = node.spec.pod_cidrs.clone();
        ranges.extend(new.iter().map(ToString::to_string));
        let patch =
            model!(core_v1::Node, {"spec": {"podCIDR": ranges.first(), "podCIDRs": ranges}});
        self.nodes.patch(node, patch).await
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use proptest::prelude::*;

    use super::*;

    fn net(s: &str) -> IpNet {
        s.parse().expect("a range")
    }

    #[test]
    fn the_first_free_range_is_allocated() {
        let cluster = net("10.244.0.0/16");
        assert_eq!(
            first_free_range(cluster, 24, &[]),
            Some(net("10.244.0.0/24"))
        );
        assert_eq!(
            first_free_range(cluster, 24, &[net("10.244.0.0/24"), net("10.244.2.0/24")]),
            Some(net("10.244.1.0/24"))
        );
        assert_eq!(
            first_free_range(cluster, 24, &[net("10.244.0.0/23"), net("192.168.0.0/24")]),
            Some(net("10.244.2.0/24"))
        );
        assert_eq!(
            first_free_range(net("10.0.0.0/24"), 24, &[net("10.0.0.128/25")]),
            None
        );
        assert_eq!(
            first_free_range(net("fd00::/56"), 64, &[net("fd00::/64")]),
            Some(net("fd00:0:0:1::/64"))
        );
        assert_eq!(
            first_free_range(cluster, 8, &[]),
            None,
            "a range wider than the cluster's"
        );
    }

    #[test]
    fn a_cluster_cidr_without_room_for_a_node_is_refused() {
        assert_eq!(
            parse_cluster_cidr("10.244.7.7/16"),
            Some(net("10.244.0.0/16").into())
        );
        assert_eq!(
            (
                parse_cluster_cidr("10.244.0.0/16,fd00::/65"),
                parse_cluster_cidr("pods")
            ),
            (None, None)
        );
    }

    #[test]
    fn a_node_gets_a_range_in_each_family_that_it_lacks() {
        let both = parse_cluster_cidr("10.244.0.0/16,fd00::/56").expect("valid");
        let missing = |ranges: &[&str]| {
            let node =
                kontiki_json::from_value(json!({"spec": {"podCIDRs": ranges}})).expect("a Node");
            cidrs_without_node_range(&node, both).collect::<Vec<_>>()
        };
        assert_eq!(missing(&[]), [net("10.244.0.0/16"), net("fd00::/56")]);
        assert_eq!(missing(&["10.244.3.0/24"]), [net("fd00::/56")]);
        assert_eq!(missing(&["10.244.3.0/24", "fd00::/64"]), []);
    }

    proptest! {
        /// Ranges that are allocated one after the other never overlap, and none is left unused.
        #[test]
        fn no_range_is_allocated_twice(prefix in 16_u8..24, nodes in 1_usize..80) {
            let cluster = net(&format!("10.0.0.0/{prefix}"));
            let mut allocated: Vec<IpNet> = Vec::new();
            for _ in 0..nodes {
                match first_free_range(cluster, 24, &allocated) {
                    Some(n) => {
                        prop_assert!(cluster.contains(&n) && allocated.iter().all(|t| *t != n));
                        allocated.push(n);
                    }
                    None => prop_assert_eq!(allocated.len(), 1 << (24 - prefix)),
                }
            }
        }
    }
}
