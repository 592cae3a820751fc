//! Finds the sandboxes whose addresses no longer belong to this node. A Node that is deleted and
//! registered again can get other pod ranges, and no packet reaches the pods that have kept
//! running.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_reconcile::Informer;
use kontiki_reconcile::views::NodeView;
use parking_lot::Mutex;

use super::context::WorkerContext;
use crate::pod::admission::placement;
use crate::runtime::runtime_status::SandboxStatus;

/// The time that the pod network gets to configure new ranges, before pods are recreated in them.
const NETWORK_SET_UP_TIME: Duration = Duration::from_secs(5);

/// The pod ranges of the Node, once the pod network has them.
#[derive(Clone, Default)]
pub(super) struct PodRanges(Arc<Mutex<PodRangesState>>);

#[derive(Default)]
struct PodRangesState {
    /// The number of changes. After a pause, several arrive at once, and only the last one counts.
    changes: u64,
    node: Option<Arc<NodeView>>,
}

impl PodRanges {
    /// Follows the Node, and syncs all pods when its ranges have changed.
    pub(super) fn follow(&self, node: &Informer<NodeView>, context: &Arc<WorkerContext>) {
        let (ranges, context) = (self.clone(), Arc::downgrade(context));
        node.add_event_handler(move |event| {
            let Some(context) = context
                .upgrade()
                .filter(|_| event.changes(placement::pod_ranges))
            else {
                return;
            };
            let change = {
                let mut state = ranges.0.lock();
                state.node = None;
                state.changes += 1;
                state.changes
            };
            let (ranges, node, tasks) = (
                ranges.clone(),
                event.object().clone(),
                context.tasks.clone(),
            );
            tasks.spawn_transient_until_cancelled("pod ranges", async move {
                tokio::time::sleep(NETWORK_SET_UP_TIME).await;
                {
                    let mut state = ranges.0.lock();
                    if state.changes != change {
                        return;
                    }
                    state.node = Some(node);
                }
                let pods = &context.pods;
                for pod in pods
                    .assigned_in_api
                    .list()
                    .iter()
                    .chain(&pods.running_static_pods.list())
                {
                    context.queue.add(pod.metadata.uid.clone());
                }
            });
        });
    }

    /// Marks the sandboxes at dead addresses as not ready, so that they are replaced.
    pub(super) fn mark_dead_sandboxes(&self, sandboxes: &mut [SandboxStatus], now: Timestamp) {
        let Some(node) = self.0.lock().node.clone() else {
            return;
        };
        let Some(registered_at) = placement::created_at(&node).filter(|at| *at <= now) else {
            return;
        };
        for sandbox in sandboxes {
            sandbox.ready &= !is_dead(sandbox, &placement::pod_ranges(&node), registered_at);
        }
    }
}

/// A sandbox that is younger than the Node has its address from the current configuration. That can
/// be one of a CNI plugin with its own ranges.
fn is_dead(sandbox: &SandboxStatus, ranges: &[IpNet], registered_at: Timestamp) -> bool {
    let mut addresses = sandbox
        .ips
        .iter()
        .filter_map(|ip| ip.parse::<IpAddr>().ok());
    sandbox.created_at < registered_at
        && !ranges.is_empty()
        && addresses.any(|ip| !ranges.iter().any(|range| range.contains(&ip)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sandbox_from_before_the_node_with_a_foreign_address_is_dead() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let dead = |ip: &str, created| {
            let sandbox = SandboxStatus {
                id: String::new(),
                attempt: 0,
                ready: true,
                created_at: at(created),
                ips: vec![ip.into()],
            };
            is_dead(
                &sandbox,
                &["10.244.2.0/24".parse().expect("a range")],
                at(100),
            )
        };
        assert!(dead("10.244.1.5", 50));
        assert!(!dead("10.244.2.5", 50));
        assert!(!dead("10.244.1.5", 150));
    }
}
