//! The part of the claims' protection controller that keeps their condition `Unused`, whose
//! transition time tells since when no pod has used a claim.

use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{ConditionStatus, PersistentVolumeClaimPhase};
use kontiki_api::{Feature, model};
use kontiki_json::Value;
use kontiki_reconcile::volume_indexes::pods_using_pvc;
use kontiki_reconcile::{Action, CallError, Informer, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::views::{PersistentVolumeClaim, Pod};

const FEATURE: Feature = Feature::named("PersistentVolumeClaimUnusedSinceTime");
const UNUSED: &str = "Unused";
/// How often the served version is read, until it has the feature.
const VERSION_CHECK_INTERVAL: Duration = Duration::from_secs(30);

struct UnusedClaims {
    claims: CachedClient<PersistentVolumeClaim>,
    pods: Informer<Pod>,
    context: ControllerContext,
}

/// Starts it. `pods` has the index of claims.
pub(super) fn start(
    context: &ControllerContext,
    claims: CachedClient<PersistentVolumeClaim>,
    pods: Informer<Pod>,
) {
    let queue = queue_of_keys(&claims);
    let q = queue.clone();
    pods.add_event_handler(move |e| {
        for claim in e.object().pvc_names() {
            q.add((e.object().metadata.namespace.clone(), claim.clone()));
        }
    });
    let (api, all, q) = (context.api.clone(), claims.clone(), queue.clone());
    let tasks = &context.tasks;
    tasks.spawn_transient_until_cancelled("unused claims", async move {
        while !api.kubernetes_version().has(FEATURE) {
            tokio::time::sleep(VERSION_CHECK_INTERVAL).await;
        }
        for claim in all.list() {
            q.add(key_of(&claim.metadata));
        }
    });
    let controller = UnusedClaims {
        claims,
        pods,
        context: context.clone(),
    };
    context.run(&queue, 1, controller);
}

/// The new conditions of a claim; `None` if they stay.
fn plan(claim: &PersistentVolumeClaim, is_used: bool, now: Timestamp) -> Option<Vec<Value>> {
    // Before the claim is bound, a write would conflict with those of the binder.
    if claim.metadata.is_deleting() || claim.status.phase != PersistentVolumeClaimPhase::Bound {
        return None;
    }
    let (reason, message) = if is_used {
        ("PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        (
            "NoPodsUsingPVC",
            "No pods are currently referencing this PVC",
        )
    };
    let status = ConditionStatus::from(!is_used);
    let mut all = claim.status.conditions.clone();
    if conditions::find(&all, UNUSED).is_some_and(|c| c["status"] == status.as_ref()) {
        return None;
    }
    let condition = Condition::new(UNUSED, status, reason, message, now);
    let condition = model!(core_v1::PersistentVolumeClaimCondition, condition);
    conditions::set(&mut all, condition);
    Some(all)
}

#[async_trait]
impl Reconciler<ControllerKey> for UnusedClaims {
    fn name(&self) -> &'static str {
        "persistentvolumeclaim-unused"
    }

    async fn reconcile(&self, (namespace, name): &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.claims.wait_for_sync(), self.pods.wait_for_sync());
        let is_on = self.context.api.kubernetes_version().has(FEATURE);
        if let Some(claim) = self.claims.get(namespace, name).filter(|_| is_on) {
            let users = pods_using_pvc(&self.pods, namespace, name);
            let is_used = users.iter().any(|pod| !pod.is_terminated());
            if let Some(conditions) = plan(&claim, is_used, self.context.clock.now()) {
                let status =
                    model!(core_v1::PersistentVolumeClaimStatus, { "conditions": conditions });
                self.claims.patch_status(&claim, &status).await?;
            }
        }
        Ok(Action::AwaitChange)
    }
}
