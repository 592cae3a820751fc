//! [`Zones`]: limits, for each zone, the rate at which unready nodes get the taint that evicts
//! their pods. No I/O.
//!
//! Follows <https://kubernetes.io/docs/concepts/architecture/nodes/#rate-limits-on-eviction>.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::views::NodeView;

/// The interval at which the nodes of a zone are tainted (upstream's `--node-eviction-rate`).
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// The interval in a large zone that is partly disrupted (upstream's
/// `--secondary-node-eviction-rate`).
const EVICTION_INTERVAL_DISRUPTED: Duration = Duration::from_secs(100);
/// A disrupted zone with at most this many nodes has no evictions (upstream's
/// `--large-cluster-size-threshold`).
const SMALL_ZONE_NODES_MAX: i64 = 50;
/// A zone is disrupted if this share of its nodes is not ready (upstream's
/// `--unhealthy-zone-threshold`).
const DISRUPTED_PERCENT_MIN: i64 = 55;
/// A zone with fewer unready nodes is not disrupted.
const DISRUPTED_NODES_MIN: i64 = 3;
/// Nodes with this label do not count for the state of their zone.
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-disruption";

/// Region and zone.
type ZoneName = [String; 2];

fn zone_of(node: &NodeView) -> ZoneName {
    let labels = &node.metadata.labels;
    ["region", "zone"].map(|level| {
        let deprecated = labels.get(&format!("failure-domain.beta.kubernetes.io/{level}"));
        let current = || labels.get(&format!("topology.kubernetes.io/{level}"));
        deprecated.or_else(current).cloned().unwrap_or_default()
    })
}

#[derive(Debug, Default)]
struct ZoneHealth {
    /// The number of nodes, including excluded nodes.
    nodes: i64,
    ready: i64,
    not_ready: i64,
    last_eviction: Option<Instant>,
}

impl ZoneHealth {
    /// `None` if no node may be tainted. The pods of a zone without any ready node move to other
    /// zones at the normal rate.
    fn eviction_interval(&self) -> Option<Duration> {
        let counted = self.ready + self.not_ready;
        let is_partly_disrupted = self.ready > 0
            && self.not_ready >= DISRUPTED_NODES_MIN
            && self.not_ready * 100 >= counted * DISRUPTED_PERCENT_MIN;
        if is_partly_disrupted {
            (counted > SMALL_ZONE_NODES_MAX).then_some(EVICTION_INTERVAL_DISRUPTED)
        } else {
            Some(EVICTION_INTERVAL)
        }
    }
}

/// The numbers of ready nodes by zone.
#[derive(Debug, Default)]
pub(super) struct Zones(HashMap<ZoneName, ZoneHealth>);

impl Zones {
    /// Replaces the old state of a node with its new one.
    pub(super) fn update(&mut self, old: Option<&NodeView>, new: Option<&NodeView>) {
        // The new state is applied first, so that a zone with one node keeps the time of its last
        // eviction.
        for (node, delta) in [(new, 1), (old, -1)] {
            let Some(node) = node else { continue };
            let name = zone_of(node);
            let zone = self.0.entry(name.clone()).or_default();
            zone.nodes += delta;
            if !node.metadata.labels.contains_key(EXCLUDE_LABEL) {
                if node.is_ready() {
                    zone.ready += delta;
                } else {
                    zone.not_ready += delta;
                }
            }
            if zone.nodes == 0 {
                self.0.remove(&name);
            }
        }
    }

    /// Whether no node is ready. It is then more likely that the masters are disconnected than that
    /// every node has failed.
    pub(super) fn are_all_nodes_unready(&self) -> bool {
        self.0.values().all(|z| z.ready == 0) && self.0.values().any(|z| z.not_ready > 0)
    }

    /// Whether a node may get a `NoExecute` taint now. If so, the next node of its zone has to
    /// wait.
    pub(super) fn try_take_eviction_token(&mut self, node: &NodeView, now: Instant) -> bool {
        let Some(zone) = self.0.get_mut(&zone_of(node)) else {
            return false;
        };
        let is_due = |interval| zone.last_eviction.is_none_or(|last| now >= last + interval);
        let is_admitted = zone.eviction_interval().is_some_and(is_due);
        if is_admitted {
            zone.last_eviction = Some(now);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn node(zone: &str, ready: &str) -> NodeView {
        let metadata = json!({"name": "n", "labels": {"topology.kubernetes.io/zone": zone}});
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        kontiki_json::from_value(json!({"metadata": metadata, "status": status})).expect("a node")
    }

    /// Builds zones from their names and their numbers of ready and unready nodes.
    fn zones(all: &[(&str, usize, usize)]) -> Zones {
        let mut zones = Zones::default();
        for (zone, ready, not_ready) in all {
            for (status, count) in [("True", *ready), ("Unknown", *not_ready)] {
                (0..count).for_each(|_| zones.update(None, Some(&node(zone, status))));
            }
        }
        zones
    }

    /// Returns the seconds within the first two minutes at which a node of the zone may be tainted.
    fn admitted_eviction_seconds(zones: &mut Zones, zone: &str) -> Vec<u64> {
        let (start, node) = (Instant::now(), node(zone, "Unknown"));
        let is_admitted =
            |s: &u64| zones.try_take_eviction_token(&node, start + Duration::from_secs(*s));
        (0..120).filter(is_admitted).collect()
    }

    #[test]
    fn the_eviction_rate_depends_on_the_state_of_the_zone() {
        let mut zones = zones(&[
            ("healthy", 10, 5),
            ("two lost", 1, 2),
            ("small", 4, 5),
            ("large", 20, 31),
            ("down", 0, 9),
        ]);
        let normal: Vec<u64> = (0..120).step_by(10).collect();
        for zone in ["healthy", "two lost", "down"] {
            assert_eq!(
                admitted_eviction_seconds(&mut zones, zone),
                normal,
                "{zone}"
            );
        }
        assert!(admitted_eviction_seconds(&mut zones, "small").is_empty());
        assert_eq!(admitted_eviction_seconds(&mut zones, "large"), [0, 100]);
    }

    #[test]
    fn the_cluster_is_disrupted_while_only_excluded_nodes_are_ready() {
        let mut zones = zones(&[("a", 0, 2), ("b", 1, 0)]);
        assert!(!zones.are_all_nodes_unready());
        let (ready, mut excluded) = (node("b", "True"), node("b", "True"));
        let labels = &mut excluded.metadata.labels;
        labels.insert(EXCLUDE_LABEL.into(), String::new());
        zones.update(Some(&ready), Some(&excluded));
        assert!(zones.are_all_nodes_unready());
        zones.update(Some(&excluded), None);
        assert_eq!(zones.0.len(), 1, "a zone without nodes is forgotten");
    }
}
