//! The plugin `NodeResourcesFit`: a node must have enough free resources for the requests of a pod.
//! Scoring is in [`super::ScoringStrategy`].

use std::borrow::Cow;

use super::{NodeRejection, Plugin, Reasons};
use crate::cache::NodeInfo;
use crate::cluster_event::ClusterEvent;
use crate::devices::extended::has_device_plugin_for;
use crate::node::SchedulerNode;
use crate::pod::Pod;
use crate::resources::Resources;

/// Rejects nodes without enough free resources. The rejection names all insufficient resources.
#[inline]
pub fn filter(pod: &Pod, node: &SchedulerNode, info: &NodeInfo) -> Result<(), NodeRejection> {
    let (want, used, allocatable) = (&pod.spec.request, &info.requested, &node.allocatable);
    let has_room = i64::try_from(info.pods.len()).unwrap_or(i64::MAX) < node.pods_max;
    if has_room
        && fits(want.milli_cpu, used.milli_cpu, allocatable.milli_cpu)
        && fits(
            want.memory_bytes,
            used.memory_bytes,
            allocatable.memory_bytes,
        )
        && fits(
            want.ephemeral_storage_bytes,
            used.ephemeral_storage_bytes,
            allocatable.ephemeral_storage_bytes,
        )
        && want.extended.is_empty()
    {
        return Ok(());
    }
    filter_with_reasons((want, used, allocatable), has_room)
}

/// Like [`filter`], but ignores the extended resources for which the pod gets a ResourceClaim on
/// this node.
pub fn filter_ignoring_claimed<'a>(
    pod: &Pod,
    node: &SchedulerNode,
    info: &NodeInfo,
    claimed: impl Iterator<Item = &'a String>,
) -> Result<(), NodeRejection> {
    let mut want = pod.spec.request.clone();
    for resource in claimed {
        want.extended.remove(resource);
    }
    let has_room = i64::try_from(info.pods.len()).unwrap_or(i64::MAX) < node.pods_max;
    filter_with_reasons((&want, &info.requested, &node.allocatable), has_room)
}

fn fits(want: i64, used: i64, allocatable: i64) -> bool {
    want <= 0 || want <= allocatable - used
}

/// Compares all resources, including extended resources.
fn filter_with_reasons(
    (want, used, allocatable): (&Resources, &Resources, &Resources),
    has_room: bool,
) -> Result<(), NodeRejection> {
    let mut reasons: Vec<Cow<'static, str>> = Vec::new();
    let mut is_resolvable = true;
    if !has_room {
        reasons.push("Too many pods".into());
    }
    let mut check = |reason: &'static str, amount: fn(&Resources) -> i64| {
        if !fits(amount(want), amount(used), amount(allocatable)) {
            reasons.push(reason.into());
            is_resolvable &= amount(want) <= amount(allocatable);
        }
    };
    check("Insufficient cpu", |r| r.milli_cpu);
    check("Insufficient memory", |r| r.memory_bytes);
    check("Insufficient ephemeral-storage", |r| {
        r.ephemeral_storage_bytes
    });
    for (name, want) in &want.extended {
        let amount = |r: &Resources| r.extended.get(name).copied().unwrap_or(0);
        if !fits(*want, amount(used), amount(allocatable)) {
            reasons.push(format!("Insufficient {name}").into());
            is_resolvable &= *want <= amount(allocatable);
        }
    }
    if reasons.is_empty() {
        return Ok(());
    }
    Err(NodeRejection {
        plugin: Plugin::NodeResourcesFit,
        reasons: Reasons::Many(reasons),
        is_resolvable_by_preemption: is_resolvable,
    })
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    let want = &pod.spec.request;
    match event {
        ClusterEvent::PodRemoved(_) => true,
        // A DeviceClass may back an extended resource now.
        ClusterEvent::DevicesChanged => !pod.container_extended_requests.is_empty(),
        ClusterEvent::PodUpdated { old, new } => {
            want.needs_any_of(&old.spec.request.excess_over(&new.spec.request))
        }
        ClusterEvent::NodeChanged { old, new } => {
            // Classes are not resolved here: a DeviceClass may back any extended resource that the
            // node has no device plugin for.
            let resources = pod.container_extended_requests.iter().map(|r| &r.resource);
            let claimed = resources.filter(|r| !has_device_plugin_for(new, r));
            let has_more = old.as_ref().is_none_or(|old| {
                new.pods_max > old.pods_max
                    || want.needs_any_of(&new.allocatable.excess_over(&old.allocatable))
                    || claimed.clone().any(|r| has_device_plugin_for(old, r))
            });
            has_more && filter_ignoring_claimed(pod, new, &NodeInfo::default(), claimed).is_ok()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::json;
    use proptest::prelude::*;

    use super::super::testing::{node, node_without_pods, pod};
    use super::*;

    // `pod` and `node` take a name, labels and a spec. A node has 4 CPUs, 8 GiB of memory and room
    // for 110 pods.
    fn requesting(cpu: &str, memory: &str) -> Pod {
        pod(
            "p",
            &json!({}),
            &json!({"containers": [{"resources": {"requests": {"cpu": cpu, "memory": memory}}}]}),
        )
    }

    #[test]
    fn all_insufficient_resources_are_named() {
        let (n, mut info) = node_without_pods(node("n", &json!({}), &json!({})));
        info.add(Arc::new(requesting("3", "6Gi")));
        assert!(
            filter(&requesting("1", "2Gi"), &n, &info).is_ok(),
            "the pod fits exactly"
        );
        let r = filter(&requesting("1001m", "3Gi"), &n, &info).expect_err("too much");
        assert!(
            r.reasons
                .iter()
                .eq(["Insufficient cpu", "Insufficient memory"])
        );
        assert!(r.is_resolvable_by_preemption);
        assert!(
            !filter(&requesting("5", "1"), &n, &info)
                .expect_err("too much")
                .is_resolvable_by_preemption
        );
        let gpu = pod(
            "p",
            &json!({}),
            &json!({"containers": [{"resources": {"requests": {"x.io/gpu": "1"}}}]}),
        );
        let r = filter(&gpu, &n, &info).expect_err("the node has no GPU");
        assert!(r.reasons.iter().eq(["Insufficient x.io/gpu"]));
        let full = SchedulerNode {
            pods_max: 1,
            ..n.clone()
        };
        let r = filter(&requesting("0", "0"), &full, &info).expect_err("the node is full");
        assert!(r.reasons.iter().eq(["Too many pods"]));
    }

    #[test]
    fn a_node_with_more_free_resources_has_a_higher_score() {
        let (n, mut info) = node_without_pods(node("n", &json!({}), &json!({})));
        let score = |p: &Pod, n: &SchedulerNode, i: &NodeInfo| {
            super::super::ScoringStrategy::default().score(p, n, i)
        };
        let p = requesting("1", "2Gi");
        assert_eq!(score(&p, &n, &info), 75);
        info.add(Arc::new(requesting("1", "2Gi")));
        assert_eq!(score(&p, &n, &info), 50);
        assert_eq!(score(&requesting("9", "2Gi"), &n, &info), 25);
    }

    #[test]
    fn a_node_without_a_device_plugin_may_fit_a_pod_with_an_extended_resource() {
        let is_retried = |cpu: &str, old: Option<Arc<SchedulerNode>>| {
            let requests = json!({"cpu": cpu, "x.io/gpu": "2"});
            let spec = json!({"containers": [{"resources": {"requests": requests}}]});
            let new = Arc::new(node("n", &json!({}), &json!({})));
            let event = ClusterEvent::NodeChanged { old, new };
            may_become_schedulable(&pod("p", &json!({}), &spec), &event)
        };
        assert!(is_retried("4", None));
        assert!(!is_retried("5", None), "the node has too few CPUs");
        let mut old = node("n", &json!({}), &json!({}));
        assert!(!is_retried("4", Some(Arc::new(old.clone()))));
        old.allocatable.extended.insert("x.io/gpu".to_owned(), 1);
        assert!(is_retried("4", Some(Arc::new(old))), "the plugin is gone");
    }

    proptest! {
        /// Pods that pass the filter one after the other never exceed the resources of the node.
        #[test]
        fn a_node_is_never_overcommitted(pods in prop::collection::vec((0_i64..3000, 0_i64..4096), 0..150)) {
            let (n, mut info) = node_without_pods(node("n", &json!({}), &json!({})));
            for (milli, mebi) in pods {
                let p = requesting(&format!("{milli}m"), &format!("{mebi}Mi"));
                let fits = filter(&p, &n, &info).is_ok();
                let has_capacity = info.requested.milli_cpu + milli <= 4000
                    && info.requested.memory_bytes + (mebi << 20) <= 8 << 30
                    && info.pods.len() < 110;
                prop_assert!(fits || !has_capacity, "a pod is only rejected for lack of resources");
                if fits {
                    info.add(Arc::new(p));
                }
                prop_assert!(info.requested.milli_cpu <= n.allocatable.milli_cpu);
                prop_assert!(info.requested.memory_bytes <= n.allocatable.memory_bytes);
            }
        }
    }
}
