//! Deletes the pods that preemption has selected as victims, after setting their condition
//! `DisruptionTarget` (upstream's `prepareCandidate`).

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_model::core_v1::{self, PodConditionType};
use kontiki_model::metadata;
use kontiki_reconcile::{CallError, DeleteOptions, EventType};
use tokio::time::Instant;

use super::SchedulingLoop;
use crate::pod::{PREEMPTION_REASON, Pod};
use crate::preemption::PreemptionCandidate;

/// The condition of pods that are about to be disrupted.
const DISRUPTION_TARGET: &str = "DisruptionTarget";
/// The maximum number of attempts to write the condition if the pod changes in the meantime.
const WRITE_TRIES_MAX: usize = 4;

impl SchedulingLoop {
    /// Removes the nominations of pods whose nominated node was given to another pod. These pods
    /// are retried at once.
    pub(super) async fn clear_displaced_nominations(&self, pods: &[Arc<Pod>]) {
        for pod in pods {
            if let Err(e) = self.clear_nomination(pod).await {
                let (pod, error) = (pod.metadata.key(), error_chain(&e));
                tracing::debug!(pod, error, "failed to clear the nominated node");
            }
            let mut s = self.lock_state();
            s.queue.retry_pod(&pod.metadata.uid, Instant::now());
        }
    }

    /// Deletes the victims of a pod. Returns whether all of them were deleted.
    pub(super) async fn delete_victims(&self, pod: &Pod, candidate: &PreemptionCandidate) -> bool {
        let mut are_all_deleted = true;
        let victims = candidate.victims.iter();
        for victim in victims.filter(|v| !v.metadata.is_deleting()) {
            match self.delete_victim(victim, &pod.spec.scheduler_name).await {
                Ok(()) => {
                    let why = format!(
                        "Preempted by pod {} on node {}",
                        pod.metadata.uid, candidate.node
                    );
                    self.record_event(victim, EventType::Normal, "Preempted", "Preempting", why);
                }
                Err(e) if e.is_not_found() => {}
                Err(e) => {
                    are_all_deleted = false;
                    let pod = victim.metadata.key();
                    tracing::warn!(
                        pod,
                        error = error_chain(&e),
                        "failed to delete a preemption victim"
                    );
                }
            }
        }
        are_all_deleted
    }

    /// Sets the condition `DisruptionTarget` of a victim, and deletes it.
    async fn delete_victim(&self, victim: &Pod, scheduler: &str) -> Result<(), CallError> {
        let (r, m) = (known::pods(), &victim.metadata);
        for attempt in 1..=WRITE_TRIES_MAX {
            let current: Value = self.client.get(r, &m.namespace, &m.name).await?;
            let now = object::time_text(self.clock.now());
            let Some(conditions) = with_disruption_target(&current, scheduler, &now) else {
                break;
            };
            let revision = metadata(&current).resource_version().json();
            let patch = model!(core_v1::Pod, {
                "metadata": {"uid": m.uid, "resourceVersion": revision},
                "status": {"conditions": conditions},
            });
            match self.patch_status(victim, &patch).await {
                Ok(()) => break,
                Err(e) if e.is_conflict() && attempt < WRITE_TRIES_MAX => {}
                Err(e) => return Err(e),
            }
        }
        let options = DeleteOptions::for_uid(&m.uid);
        self.client.delete(r, &m.namespace, &m.name, &options).await
    }
}

/// The conditions with `DisruptionTarget` for a preemption. `None` if they have it already.
fn with_disruption_target(pod: &Value, scheduler: &str, now: &str) -> Option<Vec<Value>> {
    let (pod, kind) = (core_v1::Pod::of(pod), PodConditionType::DisruptionTarget);
    if pod.condition(kind).reason().get() == PREEMPTION_REASON {
        return None;
    }
    let mut conditions = pod.status().conditions().items().to_vec();
    kontiki_api::conditions::remove(&mut conditions, DISRUPTION_TARGET);
    let mut condition = model!(core_v1::PodCondition, {
        "type": DISRUPTION_TARGET, "status": "True", "reason": PREEMPTION_REASON,
        "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
        "lastProbeTime": null, "lastTransitionTime": now,
    });
    core_v1::PodCondition::of_mut(&mut condition)
        .observed_generation()
        .copy_from(pod.metadata().generation());
    conditions.push(condition);
    Some(conditions)
}
