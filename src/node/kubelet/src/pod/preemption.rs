//! Selects the pods to preempt on the node when a critical pod lacks resources. As in upstream's
//! kubelet, as few pods as possible are chosen, and Guaranteed pods last. No I/O.

use std::sync::Arc;

use crate::pod::view::{Pod, Qos, resources};

/// The status reason of a preempted pod.
pub(crate) const REASON: &str = "Preempting";
/// The status message of a preempted pod.
pub(crate) const MESSAGE: &str = "Preempted in order to admit critical pod";
/// The message of a preempted pod's `DisruptionTarget` condition.
pub(crate) const CONDITION_MESSAGE: &str =
    "Pod was preempted by Kubelet to accommodate a critical pod.";

/// The amount of a resource that the node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResourceShortage {
    pub(crate) resource: &'static str,
    /// The amount, in the unit of [`request_of`].
    pub(crate) amount: i64,
}

/// Returns a pod's request for a resource: millicores, bytes of memory, or 1 for the pod count.
pub(crate) fn request_of(pod: &Pod, resource: &str) -> i64 {
    match resource {
        "cpu" => resources::cpu_request_millis(pod),
        "memory" => resources::memory_request_bytes(pod),
        _ => 1,
    }
}

/// Whether `pod` may preempt `other`.
fn can_preempt(pod: &Pod, other: &Pod) -> bool {
    let priorities = pod.spec.priority.zip(other.spec.priority);
    (pod.is_critical() && !other.is_critical()) || priorities.is_some_and(|(a, b)| a > b)
}

/// Returns the requirements that remain after these pods have terminated.
fn remaining<'a>(
    requirements: &[ResourceShortage],
    pods: impl Iterator<Item = &'a Arc<Pod>>,
) -> Vec<ResourceShortage> {
    let mut unmet = requirements.to_vec();
    for pod in pods {
        for r in &mut unmet {
            r.amount -= request_of(pod, r.resource);
        }
    }
    unmet.retain(|r| r.amount > 0);
    unmet
}

/// Scores how much is still missing after preempting a pod: the sum of the squared missing
/// fractions of each resource.
fn distance(requirements: &[ResourceShortage], pod: &Pod) -> f64 {
    let missing = requirements.iter().map(|r| {
        let left = (r.amount - request_of(pod, r.resource)).max(0);
        (left as f64 / r.amount as f64).powi(2)
    });
    missing.sum()
}

/// Selects pods until all requirements are met: each time the pod with the lowest [`distance`], and
/// the smallest pod on a tie.
fn choose(mut pods: Vec<Arc<Pod>>, mut requirements: Vec<ResourceShortage>) -> Vec<Arc<Pod>> {
    let mut chosen = Vec::new();
    while !requirements.is_empty() {
        let size = |p: &Pod| (request_of(p, "memory"), request_of(p, "cpu"));
        let best = (0..pods.len()).min_by(|a, b| {
            let (a, b) = (&pods[*a], &pods[*b]);
            let by_distance = distance(&requirements, a).total_cmp(&distance(&requirements, b));
            by_distance.then_with(|| size(a).cmp(&size(b)))
        });
        let Some(best) = best else { break };
        let pod = pods.swap_remove(best);
        requirements = remaining(&requirements, [&pod].into_iter());
        chosen.push(pod);
    }
    chosen
}

/// Returns the pods among `others` to preempt for a critical pod.
///
/// # Errors
/// Preempting all of them would not free enough; the message is upstream's.
pub(crate) fn victims(
    pod: &Pod,
    others: &[Arc<Pod>],
    requirements: &[ResourceShortage],
) -> Result<Vec<Arc<Pod>>, String> {
    let candidates = others.iter().filter(|o| can_preempt(pod, o));
    let missing = remaining(requirements, candidates.clone());
    if !missing.is_empty() {
        let missing_text: String = missing
            .iter()
            .map(|r| format!("(res: {}, q: {}), ", r.resource, r.amount))
            .collect();
        return Err(format!(
            "preemption: error finding a set of pods to preempt: no set of running pods found to reclaim resources: [{missing_text}]"
        ));
    }
    let pods_in = |qos| -> Vec<Arc<Pod>> {
        let in_class = candidates.clone().filter(|p| Qos::of(p) == qos);
        in_class.cloned().collect()
    };
    let [best_effort, burstable, guaranteed] =
        [Qos::BestEffort, Qos::Burstable, Qos::Guaranteed].map(pods_in);
    // From each QoS class, selects as many pods as are needed if all pods of the lower classes are
    // preempted.
    let others = best_effort.iter().chain(&burstable);
    let guaranteed = choose(guaranteed, remaining(requirements, others));
    let others = best_effort.iter().chain(&guaranteed);
    let burstable = choose(burstable, remaining(requirements, others));
    let others = burstable.iter().chain(&guaranteed);
    let mut chosen = choose(best_effort, remaining(requirements, others));
    chosen.extend(burstable);
    chosen.extend(guaranteed);
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn pod(uid: &str, cpu: &str, is_guaranteed: bool, priority: i64) -> Arc<Pod> {
        let part = if is_guaranteed { "limits" } else { "requests" };
        let resources = json!({part: {"cpu": cpu, "memory": "1Mi"}});
        let spec =
            json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        let pod = json!({"metadata": {"uid": uid}, "spec": spec});
        Arc::new(kontiki_json::from_value(pod).expect("a pod"))
    }

    #[test]
    fn few_pods_are_preempted_and_guaranteed_pods_last() {
        let others = [
            pod("small", "100m", false, 0),
            pod("medium", "300m", false, 0),
            pod("large", "900m", false, 0),
            pod("guaranteed", "2", true, 0),
            pod("critical", "4", false, resources::CLUSTER_CRITICAL_PRIORITY),
        ];
        let new = pod("new", "1", true, resources::CLUSTER_CRITICAL_PRIORITY);
        let victims = |amount| {
            let cpu = ResourceShortage {
                resource: "cpu",
                amount,
            };
            let found = victims(&new, &others, &[cpu]);
            found.map(|all| -> Vec<String> { all.iter().map(|p| p.metadata.uid.clone()).collect() })
        };
        assert_eq!(victims(200), Ok(vec!["medium".into()]));
        assert_eq!(victims(1000), Ok(vec!["large".into(), "small".into()]));
        assert_eq!(victims(1400), Ok(vec!["guaranteed".into()]));
        let error = victims(3400).expect_err("too much");
        assert!(error.ends_with("[(res: cpu, q: 100), ]"), "{error}");
    }
}
