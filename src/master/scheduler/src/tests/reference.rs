//! Property test of the scheduler's filters: on random clusters they must agree with a naive
//! implementation that reads all pods each time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cache::SchedulerCache;
use crate::constraints::PodAffinityTerm;
use crate::node::SchedulerNode;
use crate::plugins::{CycleState, PodDelta, Profile};
use crate::pod::Pod;
use kontiki_json::{Value, json};
use proptest::prelude::*;

const KEYS: [&str; 2] = ["kubernetes.io/hostname", "zone"];
const APPS: [&str; 3] = ["a", "b", "c"];

/// An affinity term or a spread constraint: the indices of its topology key in `KEYS` and of the
/// app that it selects in `APPS`.
type KeyAndApp = (usize, usize);

#[derive(Clone, Debug)]
struct PodParameters {
    app: usize,
    affinity: Option<KeyAndApp>,
    anti_affinity: Option<KeyAndApp>,
    spread: Vec<(KeyAndApp, i64)>,
    /// The zone that the pod's node selector requires.
    zone: Option<usize>,
    is_terminating: bool,
    in_other_namespace: bool,
}

impl PodParameters {
    fn pod(&self, name: usize) -> Pod {
        let selector = |app: usize| json!({"matchLabels": {"app": APPS[app]}});
        let term = |(key, app): KeyAndApp| {
            let term = json!({"topologyKey": KEYS[key], "labelSelector": selector(app)});
            json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]})
        };
        let spread = self.spread.iter().map(|((key, app), max_skew)| {
            json!({"maxSkew": max_skew, "topologyKey": KEYS[*key], "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": selector(*app)})
        });
        let affinity = json!({"podAffinity": self.affinity.map(term), "podAntiAffinity": self.anti_affinity.map(term)});
        let namespace = if self.in_other_namespace {
            "other"
        } else {
            "ns"
        };
        let deleted = self.is_terminating.then_some("2026-01-01T00:00:00Z");
        let metadata = json!({"namespace": namespace, "name": name.to_string(), "uid": name.to_string(),
            "labels": {"app": APPS[self.app]}, "deletionTimestamp": deleted});
        let selector = self.zone.map(|zone| json!({KEYS[1]: zone.to_string()}));
        let spec = json!({"nodeSelector": selector, "affinity": affinity, "topologySpreadConstraints": spread.collect::<Vec<Value>>()});
        kontiki_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
    }
}

#[derive(Clone, Debug)]
enum ClusterChange {
    /// A node with or without a zone.
    NodeSet(usize, Option<usize>),
    NodeRemoved(usize),
    PodAssigned(usize, PodParameters, usize),
    PodRemoved(usize),
}

fn specs() -> impl Strategy<Value = PodParameters> {
    let choice = || prop::option::weighted(0.3, (0..KEYS.len(), 0..APPS.len()));
    let spread = prop::collection::vec(((0..KEYS.len(), 0..APPS.len()), 1_i64..3), 0..3);
    let flag = || prop::bool::weighted(0.15);
    let zone = prop::option::weighted(0.2, 0_usize..3);
    let all = (
        0..APPS.len(),
        choice(),
        choice(),
        spread,
        zone,
        flag(),
        flag(),
    );
    all.prop_map(
        |(app, affinity, anti_affinity, spread, zone, is_terminating, in_other_namespace)| {
            PodParameters {
                app,
                affinity,
                anti_affinity,
                spread,
                zone,
                is_terminating,
                in_other_namespace,
            }
        },
    )
}

fn steps() -> impl Strategy<Value = Vec<ClusterChange>> {
    let node = (0_usize..5, prop::option::weighted(0.8, 0_usize..3));
    let step = prop_oneof![
        3 => node.prop_map(|(n, zone)| ClusterChange::NodeSet(n, zone)),
        1 => (0_usize..5).prop_map(ClusterChange::NodeRemoved),
        8 => (0_usize..12, specs(), 0_usize..5).prop_map(|(p, spec, n)| ClusterChange::PodAssigned(p, spec, n)),
        2 => (0_usize..12).prop_map(ClusterChange::PodRemoved),
    ];
    prop::collection::vec(step, 0..40)
}

#[derive(Default)]
struct ReferenceCluster {
    nodes: BTreeMap<usize, SchedulerNode>,
    pods: BTreeMap<usize, (Pod, usize)>,
}

impl ReferenceCluster {
    fn apply(&mut self, step: ClusterChange, cache: &mut SchedulerCache) {
        match step {
            ClusterChange::NodeSet(n, zone) => {
                let mut labels = json!({KEYS[0]: n.to_string()});
                if let Some(zone) = zone {
                    labels[KEYS[1]] = zone.to_string().into();
                }
                let node: Value = json!({"metadata": {"name": n.to_string(), "labels": labels},
                    "status": {"allocatable": {"pods": "110"}}});
                let node: SchedulerNode = kontiki_json::from_value(node).expect("a node");
                cache.update_node(Arc::new(node.clone()));
                self.nodes.insert(n, node);
            }
            ClusterChange::NodeRemoved(n) => {
                cache.remove_node(&n.to_string());
                self.nodes.remove(&n);
            }
            ClusterChange::PodAssigned(p, mut spec, n) => {
                // The same number is the same UID, and an update cannot move a pod to another
                // namespace.
                if let Some((existing, _)) = self.pods.get(&p) {
                    spec.in_other_namespace = existing.metadata.namespace == "other";
                }
                cache.assign(Arc::new(spec.pod(p)), &n.to_string());
                self.pods.insert(p, (spec.pod(p), n));
            }
            ClusterChange::PodRemoved(p) => {
                cache.unassign(&p.to_string());
                self.pods.remove(&p);
            }
        }
    }

    /// The pods on existing nodes, with the value of the node's label.
    fn pods_with_domain<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Iterator<Item = (&'a Pod, &'a String)> + 'a {
        self.pods.values().filter_map(move |(p, n)| {
            let node = self.nodes.get(n)?;
            Some((p, node.metadata.labels.get(key)?))
        })
    }

    fn fits(&self, pod: &Pod, node: &SchedulerNode) -> bool {
        is_selected(pod, node)
            && self.has_affinity(pod, node)
            && self.has_no_conflict(pod, node)
            && self.is_spread(pod, node)
    }

    fn has_affinity(&self, pod: &Pod, node: &SchedulerNode) -> bool {
        let terms = &pod.spec.affinity.pod_affinity.required;
        terms.iter().all(|t| {
            let Some(value) = node.metadata.labels.get(&t.topology_key) else {
                return false;
            };
            let mut selected = self
                .pods_with_domain(&t.topology_key)
                .filter(|(p, _)| selects(t, pod, p));
            let is_first = selected.next().is_none() && selects(t, pod, pod);
            let mut selected = self
                .pods_with_domain(&t.topology_key)
                .filter(|(p, _)| selects(t, pod, p));
            is_first || selected.any(|(_, v)| v == value)
        })
    }

    fn has_no_conflict(&self, pod: &Pod, node: &SchedulerNode) -> bool {
        let is_in_same_domain = |t: &PodAffinityTerm, other: &Pod| {
            let mut near = self.pods_with_domain(&t.topology_key);
            let value = node.metadata.labels.get(&t.topology_key);
            near.any(|(p, v)| p.metadata.uid == other.metadata.uid && Some(v) == value)
        };
        self.pods.values().all(|(other, _)| {
            let incoming_terms = &pod.spec.affinity.pod_anti_affinity.required;
            let existing_terms = &other.spec.affinity.pod_anti_affinity.required;
            !incoming_terms
                .iter()
                .any(|t| selects(t, pod, other) && is_in_same_domain(t, other))
                && !existing_terms
                    .iter()
                    .any(|t| selects(t, other, pod) && is_in_same_domain(t, other))
        })
    }

    fn is_spread(&self, pod: &Pod, node: &SchedulerNode) -> bool {
        let constraints = &pod.spec.topology_spread_constraints;
        // Only selected nodes with the topology keys of all constraints count.
        let counts = |n: &SchedulerNode| {
            let mut keys = constraints.iter().map(|c| &c.topology_key);
            is_selected(pod, n) && keys.all(|k| n.metadata.labels.contains_key(k))
        };
        constraints.iter().all(|c| {
            let key = &c.topology_key;
            let Some(value) = node.metadata.labels.get(key) else {
                return false;
            };
            let matches = |p: &Pod| c.label_selector.0.matches(&p.metadata.labels);
            let count = |domain: &String| {
                let pods = self.pods.values().filter(|(p, n)| {
                    let node = self.nodes.get(n).filter(|n| counts(n));
                    let same_namespace = p.metadata.namespace == pod.metadata.namespace;
                    node.is_some_and(|n| n.metadata.labels.get(key) == Some(domain))
                        && same_namespace
                        && !p.metadata.is_deleting()
                        && matches(p)
                });
                i64::try_from(pods.count()).expect("a few")
            };
            let nodes = self.nodes.values().filter(|n| counts(n));
            let domains: BTreeSet<&String> =
                nodes.filter_map(|n| n.metadata.labels.get(key)).collect();
            let lowest = domains.iter().map(|d| count(d)).min().unwrap_or(0);
            count(value) + i64::from(matches(pod)) - lowest <= c.max_skew
        })
    }
}

fn is_selected(pod: &Pod, node: &SchedulerNode) -> bool {
    let mut selector = pod.spec.node_selector.iter();
    selector.all(|(k, v)| node.metadata.labels.get(k) == Some(v))
}

fn selects(term: &PodAffinityTerm, owner: &Pod, other: &Pod) -> bool {
    owner.metadata.namespace == other.metadata.namespace
        && term.label_selector.0.matches(&other.metadata.labels)
}

proptest! {
    #[test]
    fn filters_agree_with_a_naive_implementation(steps in steps(), spec in specs(), victim in 0_usize..12) {
        let (mut cluster, mut cache) = (ReferenceCluster::default(), SchedulerCache::default());
        let (pod, profile) = (spec.pod(99), Profile::default());
        for step in steps {
            cluster.apply(step, &mut cache);
            let state = CycleState::new(&pod, &cache, &profile).expect("the pod passes the pre-filters");
            for (node, info) in cache.nodes() {
                prop_assert_eq!(state.filter(info).is_ok(), cluster.fits(&pod, node), "{:?}", state.filter(info));
            }
        }
        // Preemption removes pods from the state of the plugins, not from the cache.
        let Some((removed, node)) = cluster.pods.remove(&victim) else {
            return Ok(());
        };
        let mut state = CycleState::new(&pod, &cache, &profile).expect("the pod passes the pre-filters");
        let index = cache.node(&node.to_string()).expect("it has a pod").index;
        state.adjust_for_pod(&removed, index, PodDelta::Remove);
        for (node, info) in cache.nodes() {
            prop_assert_eq!(state.filter(info).is_ok(), cluster.fits(&pod, node), "without {}", victim);
        }
    }
}
