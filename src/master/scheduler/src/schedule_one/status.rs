//! Writes the condition `PodScheduled` and the nominated node into the status of unschedulable
//! pods.

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::core_v1::{ConditionStatus, PodConditionType, PodStatus};
use kontiki_reconcile::{CallError, PatchKind};

use super::SchedulingLoop;
use crate::pod::Pod;

/// The maximum number of conflicts when the status of an unschedulable pod is written. After that
/// its next attempt writes the status.
const CONFLICTS_MAX: usize = 4;

impl SchedulingLoop {
    /// Patches the condition `PodScheduled` and the nominated node of a pod. After a conflict the
    /// pod is read again, because its next attempt can be minutes away.
    pub(super) async fn patch_unschedulable(
        &self,
        pod: &Pod,
        message: &str,
        nominated: &str,
    ) -> Result<(), CallError> {
        let m = &pod.metadata;
        let mut result = self.try_patch_unschedulable(pod, message, nominated).await;
        for _ in 0..CONFLICTS_MAX {
            if !result.as_ref().is_err_and(CallError::is_conflict) {
                break;
            }
            let current: Box<Pod> = self
                .client
                .get(known::pods(), &m.namespace, &m.name)
                .await?;
            if current.metadata.uid != m.uid || !current.node_name.is_empty() {
                return Ok(());
            }
            result = self
                .try_patch_unschedulable(&current, message, nominated)
                .await;
        }
        result
    }

    async fn try_patch_unschedulable(
        &self,
        pod: &Pod,
        message: &str,
        nominated: &str,
    ) -> Result<(), CallError> {
        let conditions = with_pod_scheduled(pod, message, self.clock.now());
        let same_node = nominated == pod.nominated_node_name;
        if conditions.is_none() && same_node {
            return Ok(());
        }
        let mut status = model!(core_v1::PodStatus, {"conditions"?: conditions});
        if !same_node {
            let name = Some(nominated).filter(|n| !n.is_empty());
            PodStatus::of_mut(&mut status)
                .nominated_node_name()
                .set_json(name);
        }
        self.patch_status_if_unchanged(pod, &status).await
    }

    /// Removes the nominated node of a pod.
    pub(super) async fn clear_nomination(&self, pod: &Pod) -> Result<(), CallError> {
        let status = model!(core_v1::PodStatus, {"nominatedNodeName": null});
        self.patch_status_if_unchanged(pod, &status).await
    }

    async fn patch_status_if_unchanged(&self, pod: &Pod, status: &Value) -> Result<(), CallError> {
        let m = &pod.metadata;
        let patch = model!(core_v1::Pod, {
            "metadata": {"uid": m.uid, "resourceVersion": m.resource_version}, "status": status,
        });
        self.patch_status(pod, &patch).await
    }

    /// Sends a merge patch to the status of a pod.
    pub(super) async fn patch_status(&self, pod: &Pod, patch: &Value) -> Result<(), CallError> {
        let (r, m) = (known::pods(), &pod.metadata);
        let at = (m.namespace.as_str(), m.name.as_str());
        let written = self.client.patch(r, at, "status", PatchKind::Merge, patch);
        written.await.map(drop)
    }
}

/// The pod's conditions with `PodScheduled` set to false. `None` if they are unchanged.
fn with_pod_scheduled(pod: &Pod, message: &str, now: Timestamp) -> Option<Vec<Condition>> {
    let old = conditions::find(&pod.conditions, PodConditionType::PodScheduled);
    if old.is_some_and(|c| {
        c.status == ConditionStatus::False && c.reason == "Unschedulable" && c.message == message
    }) {
        return None;
    }
    let mut condition = Condition::new(
        PodConditionType::PodScheduled,
        ConditionStatus::False,
        "Unschedulable",
        message,
        now,
    );
    if pod.metadata.generation > 0 {
        condition
            .other
            .insert("observedGeneration".into(), pod.metadata.generation.into());
    }
    let mut all = pod.conditions.clone();
    conditions::set(&mut all, condition).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_condition_is_not_written_and_keeps_its_time() {
        let (t1, t2) = (Timestamp::UNIX_EPOCH, Timestamp::MAX);
        let mut pod = Pod {
            conditions: vec![Condition::new("Ready", "False", "", "", t1)],
            ..Pod::default()
        };
        pod.conditions = with_pod_scheduled(&pod, "no", t1).expect("it is new");
        assert_eq!(pod.conditions.len(), 2);
        assert!(with_pod_scheduled(&pod, "no", t2).is_none());
        let two = with_pod_scheduled(&pod, "other", t2).expect("another message");
        assert_eq!(
            (&*two[1].message, two[1].last_transition_time.as_deref()),
            ("other", Some("1970-01-01T00:00:00Z"))
        );
    }
}
