//! [`PingTargets`]: picks the pods of each node that its neighbours ping for the check `PodNetwork`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::{self, known};
use kontiki_base::{HasIpFamily, Tasks};
use kontiki_cluster::health::{CHECK_INTERVAL, PODS_PER_PEER_MAX};
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::views::PeerNodeView;
use kontiki_reconcile::{Informer, OwnershipView, Selection, SharedInformerFactory};

/// Pods that are expected to answer any node.
pub(crate) struct PingTargets {
    pods: Informer<Pod>,
    nodes: Informer<PeerNodeView>,
    policies: Informer<OwnershipView>,
    by_node: BTreeMap<String, Vec<Arc<Pod>>>,
    next_scan: Duration,
}

impl PingTargets {
    pub(crate) fn new(informers: &SharedInformerFactory, tasks: &Tasks) -> PingTargets {
        let policies = catalogue::by_name("networking.k8s.io", "v1", "networkpolicies")
            .expect("networkpolicies are in resources.tsv");
        PingTargets {
            pods: informers.get(known::pods(), Selection::default(), tasks.token()),
            nodes: informers.get(known::nodes(), Selection::default(), tasks.token()),
            policies: informers.get(policies, Selection::default(), tasks.token()),
            by_node: BTreeMap::new(),
            next_scan: Duration::ZERO,
        }
    }

    /// Picks the pods again, if that is due.
    pub(crate) fn refresh(&mut self, now: Duration) {
        if now < self.next_scan || !self.policies.has_synced() {
            return;
        }
        self.next_scan = now + CHECK_INTERVAL.get();
        let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in self.pods.list() {
            let count = by_node.get(&pod.node_name).map_or(0, Vec::len);
            if count < PODS_PER_PEER_MAX && self.address(&pod).is_some() {
                by_node.entry(pod.node_name.clone()).or_default().push(pod);
            }
        }
        self.by_node = by_node;
    }

    /// The addresses of those picked pods of the nodes that still qualify.
    pub(crate) fn on_nodes(&self, nodes: &[&str]) -> Vec<String> {
        let picked = nodes.iter().filter_map(|node| self.by_node.get(*node));
        Vec::from_iter(picked.flatten().filter_map(|pod| {
            let current = self.pods.get(&pod.metadata.namespace, &pod.metadata.name)?;
            Some(self.address(&current)?.to_string())
        }))
    }

    /// `None` if the pod is not ready, is in the host's network, or may be isolated.
    fn address(&self, pod: &Pod) -> Option<IpAddr> {
        let address: IpAddr = pod.ips.first()?.parse().ok()?;
        let node = self.nodes.get("", &pod.node_name)?;
        let qualifies = pod.ready
            && pod.is_active()
            && node.pod_range(address.family())?.contains(&address)
            && self
                .policies
                .in_namespace(&pod.metadata.namespace)
                .is_empty();
        qualifies.then_some(address)
    }
}
