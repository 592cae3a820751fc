//! The taint eviction controller: deletes the pods that do not tolerate a `NoExecute` taint of
//! their node. Records an event for each eviction, and for each scheduled eviction that is
//! cancelled.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::TaintEffect;
use kontiki_api::model;
use kontiki_api::taints::Taint;
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler, WorkQueue,
};
use parking_lot::Mutex;

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::controller_utils::{add_node_indexer, pods_on_node};
use crate::views::{NodeView, Pod};
use crate::writes::{disruption_target_condition, merge_pod_status};

const WORKERS: usize = 4;
const NAME: &str = "taint-eviction-controller";

struct TaintEvictionController {
    nodes: Informer<NodeView>,
    pods: CachedClient<Pod>,
    recorder: EventRecorder,
    context: ControllerContext,
    /// When the taints on each pod's node were first observed. Taints that users add have no
    /// `timeAdded`.
    tainted_since: Mutex<HashMap<ControllerKey, ObservedTaints>>,
    /// The pods that will be evicted when their `tolerationSeconds` expire.
    scheduled_evictions: Mutex<HashMap<ControllerKey, ObjectRef>>,
}

/// When each `NoExecute` taint of a node was first observed, by key and value.
type ObservedTaints = HashMap<(String, String), Timestamp>;

fn taint_key(taint: &Taint) -> (String, String) {
    (taint.key.clone(), taint.value.clone())
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let nodes = context.informer::<NodeView>(known::nodes());
    let pods = context.cached_client::<Pod>(known::pods(), NAME);
    add_node_indexer(&pods);
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let (q, p) = (queue.clone(), pods.clone());
    nodes.add_event_handler(move |e| {
        if e.changes(|node| &node.spec.taints[..]) {
            for pod in pods_on_node(&p, &e.object().metadata.name) {
                q.add(key_of(&pod.metadata));
            }
        }
    });
    let (q, n) = (queue.clone(), nodes.clone());
    pods.add_event_handler(move |e| {
        let pod = e.object();
        let is_affected = match e {
            InformerEvent::Updated { old, new } => {
                old.node_name != new.node_name || old.spec.tolerations != new.spec.tolerations
            }
            InformerEvent::Added(_) | InformerEvent::Deleted(_) => true,
        };
        // If the node is tainted later, its event handler enqueues the pod.
        let is_tainted = |node: Arc<NodeView>| {
            node.spec
                .taints
                .iter()
                .any(|t| t.effect == TaintEffect::NoExecute)
        };
        if is_affected && n.get("", &pod.node_name).is_some_and(is_tainted) {
            q.add(key_of(&pod.metadata));
        }
    });
    let controller = TaintEvictionController {
        nodes,
        pods,
        recorder: context.recorder(NAME),
        context: context.clone(),
        tainted_since: Mutex::default(),
        scheduled_evictions: Mutex::default(),
    };
    context.run(&queue, WORKERS, controller);
}

/// When a pod is evicted from its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// The pod tolerates all taints.
    Never,
    /// The pod's `tolerationSeconds` expire after this time.
    After(Duration),
    /// The pod does not tolerate a taint, or its `tolerationSeconds` have expired.
    Now,
}

/// Decides when a pod is evicted from a node with these taints. A taint without `timeAdded` counts
/// from the time that `first_observed` returns for it. No taint counts from before the pod was
/// scheduled.
pub fn plan(
    pod: &Pod,
    taints: &[Taint],
    first_observed: impl Fn(&Taint) -> Timestamp,
    now: Timestamp,
) -> Eviction {
    let mut seconds_left: Option<i64> = None;
    for taint in taints.iter().filter(|t| t.effect == TaintEffect::NoExecute) {
        // The first toleration of a taint decides, as in upstream's `GetMatchingTolerations`.
        let Some(toleration) = pod.spec.tolerations.iter().find(|t| t.tolerates(taint)) else {
            return Eviction::Now;
        };
        let Some(seconds) = toleration.toleration_seconds else {
            continue;
        };
        let added = taint
            .time_added
            .as_deref()
            .and_then(|a| a.parse::<Timestamp>().ok())
            .unwrap_or_else(|| first_observed(taint));
        let start = pod.scheduled_since.map_or(added, |s| s.max(added));
        let elapsed = now.as_second() - start.as_second();
        let remaining = seconds.max(0).saturating_sub(elapsed);
        seconds_left = Some(seconds_left.map_or(remaining, |l| l.min(remaining)));
    }
    match seconds_left {
        None => Eviction::Never,
        Some(remaining) if remaining <= 0 => Eviction::Now,
        Some(remaining) => {
            Eviction::After(Duration::from_secs(u64::try_from(remaining).unwrap_or(0)))
        }
    }
}

impl TaintEvictionController {
    /// Records when new taints on the node of a pod were first observed, and drops the entries of
    /// removed taints.
    fn observe_taints(
        &self,
        pod: &ControllerKey,
        taints: &[Taint],
        now: Timestamp,
    ) -> ObservedTaints {
        let mut by_pod = self.tainted_since.lock();
        let old = by_pod.remove(pod).unwrap_or_default();
        let current = taints.iter().filter(|t| t.effect == TaintEffect::NoExecute);
        let observed: ObservedTaints = current
            .map(taint_key)
            .map(|key| {
                let since = old.get(&key).copied().unwrap_or(now);
                (key, since)
            })
            .collect();
        by_pod.insert(pod.clone(), observed.clone());
        observed
    }

    /// Drops the state of a pod that will not be evicted, and records upstream's event if its
    /// eviction was scheduled.
    fn cancel_eviction(&self, pod: &ControllerKey) {
        self.tainted_since.lock().remove(pod);
        let scheduled = self.scheduled_evictions.lock().remove(pod);
        if let Some(pod_ref) = scheduled {
            let text = format!("Cancelling deletion of Pod {}/{}", pod.0, pod.1);
            self.recorder.normal(pod_ref, "TaintManagerEviction", text);
        }
    }
}

#[async_trait]
impl Reconciler<ControllerKey> for TaintEvictionController {
    fn name(&self) -> &'static str {
        "taint-eviction"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.nodes.wait_for_sync(), self.pods.wait_for_sync());
        let pod = self.pods.get(&key.0, &key.1).filter(|p| p.is_active());
        let node_and_pod = pod.and_then(|pod| Some((self.nodes.get("", &pod.node_name)?, pod)));
        let Some((node, pod)) = node_and_pod else {
            self.cancel_eviction(key);
            return Ok(Action::AwaitChange);
        };
        let now = self.context.clock.now();
        let observed = self.observe_taints(key, &node.spec.taints, now);
        let since = |t: &Taint| observed.get(&taint_key(t)).copied().unwrap_or(now);
        match plan(&pod, &node.spec.taints, since, now) {
            Eviction::Never => {
                self.cancel_eviction(key);
                Ok(Action::AwaitChange)
            }
            Eviction::After(time) => {
                let pod_ref = ObjectRef::new(known::pods(), &pod.metadata);
                self.scheduled_evictions.lock().insert(key.clone(), pod_ref);
                Ok(Action::RequeueAfter(time))
            }
            Eviction::Now => {
                self.scheduled_evictions.lock().remove(key);
                let message = "Taint manager: deleting due to NoExecute taint";
                let condition = disruption_target_condition(
                    &pod.metadata,
                    "DeletionByTaintManager",
                    message,
                    now,
                );
                let status = model!(core_v1::PodStatus, {"conditions": [condition]});
                merge_pod_status(&self.pods.client, &pod.metadata, &status).await?;
                let pod_ref = ObjectRef::new(known::pods(), &pod.metadata);
                let text = format!("Marking for deletion Pod {}/{}", key.0, key.1);
                self.recorder.normal(pod_ref, "TaintManagerEviction", text);
                self.pods.delete_if_same_uid(&pod).await?;
                self.tainted_since.lock().remove(key);
                Ok(Action::AwaitChange)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::object::time_text;
    use kontiki_json::{Value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    #[test]
    fn pods_stay_as_long_as_they_tolerate_the_taints() {
        let taint = |key: &str, added: i64| Taint {
            key: key.into(),
            effect: "NoExecute".into(),
            value: String::new(),
            time_added: Some(time_text(at(added))),
        };
        let pod = |tolerations: Value| {
            let pod = json!({"spec": {"tolerations": tolerations}});
            kontiki_json::from_value::<Pod>(pod).expect("a pod")
        };
        let taints = [taint("a", 100)];
        let plan = |pod: &Pod, taints: &[Taint], now| plan(pod, taints, |_| at(110), now);
        assert_eq!(plan(&pod(json!([])), &taints, at(100)), Eviction::Now);
        assert_eq!(plan(&pod(json!([])), &[], at(100)), Eviction::Never);
        let limited = pod(json!([{"key": "a", "operator": "Exists", "tolerationSeconds": 30}]));
        assert_eq!(
            plan(&limited, &taints, at(110)),
            Eviction::After(Duration::from_secs(20))
        );
        assert_eq!(plan(&limited, &taints, at(130)), Eviction::Now);
        let by_user = [Taint {
            time_added: None,
            ..taint("a", 0)
        }];
        assert_eq!(plan(&limited, &by_user, at(140)), Eviction::Now);
        let second = [taint("b", 0), by_user[0].clone()].map(|t| Taint {
            time_added: None,
            ..t
        });
        let tolerations = json!([
            {"key": "a", "operator": "Exists", "tolerationSeconds": 30},
            {"key": "b", "operator": "Exists", "tolerationSeconds": 300},
        ]);
        let since = |t: &Taint| if t.key == "a" { at(200) } else { at(0) };
        assert_eq!(
            super::plan(&pod(tolerations), &second, since, at(210)),
            Eviction::After(Duration::from_secs(20)),
            "the second taint counts from when it was observed"
        );
        let later = Pod {
            scheduled_since: Some(at(125)),
            ..limited
        };
        assert_eq!(
            plan(&later, &taints, at(130)),
            Eviction::After(Duration::from_secs(25))
        );
        let unlimited_first = json!([{"operator": "Exists"}, {"key": "a", "operator": "Exists", "tolerationSeconds": 30}]);
        assert_eq!(
            plan(&pod(unlimited_first), &taints, at(999)),
            Eviction::Never
        );
    }
}
