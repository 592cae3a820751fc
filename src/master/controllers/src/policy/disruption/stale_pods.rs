//! Removes the `DisruptionTarget` condition of pods that were to be disrupted and were not deleted
//! (upstream's `stalePodDisruptionQueue`).

use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::{model, object};
use kontiki_reconcile::{Action, CallError, Client, Informer, Reconciler};

use crate::context::{ControllerContext, ControllerKey, key_of, queue_of};
use crate::views::Pod;
use crate::writes::merge_pod_status;

/// How long the condition of a pod that is not deleted stays (upstream's
/// `stalePodDisruptionTimeout`).
const STALE_POD_DISRUPTION_TIMEOUT: Duration = Duration::from_secs(120);

struct StalePodDisruptions {
    pods: Informer<Pod>,
    client: Client,
    context: ControllerContext,
}

pub(super) fn start(context: &ControllerContext, pods: &Informer<Pod>) {
    let queue = queue_of(pods, |pod| stale_at(pod).map(|_| key_of(&pod.metadata)));
    let controller = StalePodDisruptions {
        pods: pods.clone(),
        client: context.client_with_field_manager("disruption-controller"),
        context: context.clone(),
    };
    // With one worker.
    context.run(&queue, 1, controller);
}

/// When the condition of a pod becomes stale, if the pod has it.
fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let since = pod.disruption_target_since.filter(|_| pod.is_active())?;
    since.checked_add(STALE_POD_DISRUPTION_TIMEOUT).ok()
}

#[async_trait]
impl Reconciler<ControllerKey> for StalePodDisruptions {
    fn name(&self) -> &'static str {
        "disruption-conditions"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        let Some(pod) = self.pods.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let Some(stale_at) = stale_at(&pod) else {
            return Ok(Action::AwaitChange);
        };
        let now = self.context.clock.now();
        if now < stale_at {
            let delay = stale_at.duration_since(now).unsigned_abs();
            return Ok(Action::RequeueAfter(delay));
        }
        let condition = model!(core_v1::PodCondition, {
            "type": "DisruptionTarget", "status": "False", "reason": "", "message": "",
            "lastTransitionTime": object::time_text(now),
        });
        let status = model!(core_v1::PodStatus, {"conditions": [condition]});
        merge_pod_status(&self.client, &pod.metadata, &status).await?;
        Ok(Action::AwaitChange)
    }
}
