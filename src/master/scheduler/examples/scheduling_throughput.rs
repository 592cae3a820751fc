//! Measures how many pods a second the scheduler places on 5,000 nodes, without an API.
//!
//! Upstream's `scheduler_perf` has thresholds for three of the workloads: 680 pods a second without
//! constraints, 460 with topology spread, 60 with anti-affinity. They include its API server.
//!
//! `cargo run --release -p kontiki-scheduler --example scheduling_throughput`

#![allow(clippy::print_stdout, reason = "the figures are the result")]

use std::sync::Arc;
use std::time::Instant;

use kontiki_json::{Value, json};
use kontiki_scheduler::cache::SchedulerCache;
use kontiki_scheduler::plugins::Profile;
use kontiki_scheduler::pod::Pod;
use kontiki_scheduler::select_node::{NodeSearchCursor, schedule_pod};

const NODES: usize = 5000;
const ZONES: usize = 10;
const PODS_MEASURED: usize = 4000;
/// The numbers of pods that are placed before the measurement, to show that throughput does not
/// depend on them.
const PODS_PLACED: [usize; 2] = [0, 100_000];

fn cache_with_nodes() -> SchedulerCache {
    let mut cache = SchedulerCache::default();
    for i in 0..NODES {
        let labels = json!({
            "kubernetes.io/hostname": format!("node-{i}"),
            "topology.kubernetes.io/zone": format!("zone-{}", i % ZONES),
            "pool": "a",
        });
        let allocatable = json!({"cpu": "64", "memory": "256Gi", "pods": "110"});
        let node = json!({"metadata": {"name": format!("node-{i}"), "labels": labels}, "status": {"allocatable": allocatable}});
        cache.update_node(Arc::new(kontiki_json::from_value(node).expect("a node")));
    }
    cache
}

/// Builds a pod of the ReplicaSet `app`.
fn pod(name: &str, app: &str, spec: &Value) -> Pod {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": app, "uid": app, "controller": true});
    let metadata = json!({
        "namespace": "ns", "name": name, "uid": name, "labels": {"app": app}, "ownerReferences": [owner],
    });
    let container = json!({"name": "c", "image": "app", "resources": {"requests": {"cpu": "100m", "memory": "100Mi"}}});
    let mut spec = spec.clone();
    spec["containers"] = json!([container]);
    kontiki_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
}

fn main() {
    let selector = json!({"matchLabels": {"app": "measured"}});
    let spread = json!({"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector});
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let workloads = [
        ("no constraints", json!({})),
        (
            "topology spread",
            json!({"topologySpreadConstraints": [spread]}),
        ),
        (
            "spread in a pool",
            json!({"topologySpreadConstraints": [spread], "nodeSelector": {"pool": "a"}}),
        ),
        (
            "anti-affinity",
            json!({"affinity": {"podAntiAffinity": required}}),
        ),
    ];
    println!("{NODES} nodes, one thread, pods placed a second:");
    for placed in PODS_PLACED {
        for (name, spec) in &workloads {
            let mut cache = cache_with_nodes();
            for i in 0..placed {
                let other = pod(
                    &format!("placed-{i}"),
                    &format!("app-{}", i % 1000),
                    &json!({}),
                );
                cache.assign(Arc::new(other), &format!("node-{}", i % NODES));
            }
            let pods: Vec<Arc<Pod>> = (0..PODS_MEASURED)
                .map(|i| Arc::new(pod(&format!("measured-{i}"), "measured", spec)))
                .collect();
            let (profile, mut search) = (Profile::default(), NodeSearchCursor::default());
            let started = Instant::now();
            for p in pods {
                let node = schedule_pod(&p, &cache, &profile, &mut search).expect("a node is free");
                cache.assign(p, &node);
            }
            #[allow(clippy::cast_precision_loss, reason = "a small number")]
            let rate = PODS_MEASURED as f64 / started.elapsed().as_secs_f64();
            println!("{name:>16}, {placed:>6} pods placed before: {rate:>7.0}");
        }
    }
}
