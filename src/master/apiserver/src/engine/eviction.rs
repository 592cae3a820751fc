//! The `eviction` subresource: deletes a pod unless a PodDisruptionBudget forbids it, and updates
//! the budget's status (upstream's `pkg/registry/core/pod/storage/eviction.go`).

use kontiki_api::{ApiError, Cause, UserInfo, object};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{Node, Pod, PodConditionType, PodPhase};
use kontiki_model::meta_v1::ConditionStatus;
use kontiki_model::policy_v1::PodDisruptionBudgetStatus;
use kontiki_model::policy_v1::{Eviction, PodDisruptionBudget, UnhealthyPodEvictionPolicyType};
use kontiki_model::{disruption, metadata};
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};

use super::delete::check_preconditions;
use super::update::{UpdateSource, without_resource_version};
use super::{
    CONFLICT_RETRIES_MAX, Engine, OBJECT_MODIFIED_MESSAGE, RequestContext, SERVER_FIELD_MANAGER,
    TargetObject, WritablePart,
};
use crate::admission::{AdmissionOperation, AdmissionRequest};
use crate::engine::options::{DeleteOptions, WriteOptions};
use crate::storage::cache::{CacheFilter, Entry};

/// The maximum number of entries in a budget's `status.disruptedPods`.
const DISRUPTED_PODS_MAX: usize = 2000;
/// How long clients wait for a budget whose status is outdated.
const RETRY_SECONDS: u32 = 10;

const BUDGET_VIOLATION_MESSAGE: &str =
    "Cannot evict pod as it would violate the pod's disruption budget.";

/// Why a pod may be evicted.
enum EvictionGrounds {
    /// The pod's state needs no budget. The pod must be unchanged when it is deleted.
    PodState,
    /// A budget allows the disruption, there is no budget, or the pod has finished or is being
    /// deleted.
    Budget,
}

impl Engine {
    /// Deletes a pod unless a disruption budget forbids it.
    pub(crate) async fn evict(
        &self,
        target: TargetObject<'_>,
        eviction: &Value,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        if object::name(eviction) != target.name {
            let why = "name in URL does not match name in Eviction object";
            return Err(ApiError::bad_request(why));
        }
        // Another master may have replaced the pod or used up its budget.
        self.wait_for_read_index().await?;
        let pod = self.get_cached_syncing_on_miss(target).await?.decode();
        let request = AdmissionRequest {
            subresource: "eviction",
            name: target.name,
            object: Some(eviction.clone()),
            old_object: Some(&pod),
            ..call.admission_request(AdmissionOperation::Create, target.kind, target.namespace)
        };
        let admitted = self.admit_and_validate(request, call).await?;
        let options = Eviction::of(&admitted).delete_options().json();
        let mut options = DeleteOptions::from_value(options.unwrap_or(&Value::Null))?;
        options.dry_run |= call.options.dry_run;
        // The decision applies only to this pod, not to a later pod of the same name.
        options
            .uid
            .get_or_insert_with(|| object::uid(&pod).to_owned());
        let write_options = WriteOptions {
            dry_run: options.dry_run,
            ..call.options.clone()
        };
        let delete_call = &call.follow_up(call.user, write_options);
        self.evict_with_retries(target, &options, delete_call)
            .await?;
        call.warn(self.local_volume_warnings(&pod));
        Ok(())
    }

    /// Names the volumes that keep the replacement of a pod from leaving a cordoned node.
    fn local_volume_warnings(&self, object: &Value) -> Vec<String> {
        let get = |plural, namespace: &str, name: &str| {
            let entry = self
                .kinds
                .built_in_kind("", plural)
                .cache
                .get(namespace, name);
            entry.map(|entry| entry.decode())
        };
        let pod = Pod::of(object);
        let node = pod.spec().node_name().get();
        let is_cordoned = |node: Value| Node::of(&node).spec().unschedulable().get();
        if pod.has_finished() || !get("nodes", "", node).is_some_and(is_cordoned) {
            return Vec::new();
        }
        let namespace = object::namespace(object);
        let warning = |name: &str| {
            let claim = get("persistentvolumeclaims", namespace, name)?;
            let claim: PersistentVolumeClaim = kontiki_json::from_value(claim).ok()?;
            let volume = get("persistentvolumes", "", claim.bound_volume()?)?;
            let volume: PersistentVolume = kontiki_json::from_value(volume).ok()?;
            let is_here = volume.only_node(|name| name == node) == Some(node);
            let remedy = match volume.provisioned_node() {
                Some(_) => format!(", or until `kontiki volume move --from {node}` has moved it"),
                None => String::new(),
            };
            (is_here && claim.is_lasting() && volume.hold().is_none()).then(|| {
                format!(
                    "the volume of the claim {namespace}/{name} is on {node}: a replacement of the pod {} waits until that node is uncordoned{remedy}",
                    object::name(object)
                )
            })
        };
        let volumes = pod.spec().volumes().iter();
        let claims = volumes.map(|volume| volume.persistent_volume_claim().claim_name().get());
        claims.filter_map(warning).collect()
    }

    /// Consults the budget and deletes the pod. Repeats both while other clients change the pod.
    async fn evict_with_retries(
        &self,
        target: TargetObject<'_>,
        options: &DeleteOptions,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        let mut grounds = None;
        for _ in 0..CONFLICT_RETRIES_MAX {
            let entry = self.get_cached_syncing_on_miss(target).await?;
            let pod = entry.decode();
            check_preconditions(target.kind, &pod, options)?;
            if !matches!(grounds, Some(EvictionGrounds::Budget)) {
                grounds = Some(self.decide_eviction(target, &pod, call).await?);
            }
            let requires_same_state = matches!(grounds, Some(EvictionGrounds::PodState));
            if self
                .delete_evicted(target, &entry, options, requires_same_state, call)
                .await?
            {
                return Ok(());
            }
            self.wait_for_read_index().await?;
        }
        Err(ApiError::too_many_requests(
            OBJECT_MODIFIED_MESSAGE,
            RETRY_SECONDS,
        ))
    }

    /// Sets the condition `DisruptionTarget` and deletes the pod. Returns false if it has changed
    /// meanwhile.
    async fn delete_evicted(
        &self,
        target: TargetObject<'_>,
        entry: &Entry,
        options: &DeleteOptions,
        requires_same_state: bool,
        call: &RequestContext<'_>,
    ) -> Result<bool, ApiError> {
        let mut options = options.clone();
        let has_precondition = options.resource_version.is_some();
        if !options.dry_run {
            let mut marked = without_resource_version(&entry.decode());
            set_disruption_target_condition(&mut marked, &object::time_text(self.now()));
            let Some(revision) = self
                .put_if_revision_matches(target, &marked, entry.revision, call)
                .await?
            else {
                return Ok(false);
            };
            if has_precondition || requires_same_state {
                options.resource_version = Some(revision.to_string());
            }
        }
        // Webhooks and policies have admitted the eviction. As in upstream, they do not see its
        // deletion, which many of them forbid.
        let write_options = WriteOptions {
            skips_webhooks: true,
            ..call.options.clone()
        };
        let delete_call = &call.follow_up(call.user, write_options);
        match self.delete(target, &options, delete_call).await {
            Ok(_) => Ok(true),
            Err(e) if requires_same_state && !has_precondition && e.code() == 409 => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// Decides whether the pod may be evicted, and takes a disruption from its budget if it needs
    /// one.
    async fn decide_eviction(
        &self,
        pod_target: TargetObject<'_>,
        pod: &Value,
        call: &RequestContext<'_>,
    ) -> Result<EvictionGrounds, ApiError> {
        let (object, pod) = (pod, Pod::of(pod));
        if pod.metadata().is_deleting() || pod.has_finished() {
            return Ok(EvictionGrounds::Budget);
        }
        if pod.status().phase().is(PodPhase::Pending) {
            return Ok(EvictionGrounds::PodState);
        }
        let budgets = self.kinds.built_in_kind("policy", "poddisruptionbudgets");
        let snapshot = budgets
            .cache
            .snapshot(&CacheFilter::namespaced(pod_target.namespace));
        let budgets_of_namespace = snapshot.entries.iter().map(|e| e.decode());
        let mut matching = budgets_of_namespace.filter(|b| selects(b, object));
        let Some(budget) = matching.next() else {
            return Ok(EvictionGrounds::Budget);
        };
        if matching.next().is_some() {
            let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return Err(ApiError::internal(why));
        }
        if !pod.has_condition(PodConditionType::Ready) {
            let status = PodDisruptionBudget::of(&budget).status();
            let always_allows = PodDisruptionBudget::of(&budget)
                .spec()
                .unhealthy_pod_eviction_policy()
                .is(UnhealthyPodEvictionPolicyType::AlwaysAllow);
            let (healthy, desired) = (
                status.current_healthy().get(),
                status.desired_healthy().get(),
            );
            // Budgets protect ready pods only.
            if always_allows || (healthy >= desired && desired > 0) {
                return Ok(EvictionGrounds::PodState);
            }
        }
        let now = self.now();
        let mut make_new = |old: &Value| consume_disruption(old, pod_target.name, now);
        let target = TargetObject {
            kind: &budgets,
            namespace: pod_target.namespace,
            name: object::name(&budget),
        };
        let options = WriteOptions {
            field_manager: SERVER_FIELD_MANAGER.into(),
            // A dry run only asks the budget.
            skips_webhooks: call.options.dry_run || call.options.skips_webhooks,
            ..call.options.clone()
        };
        // Policies that guard the status of budgets expect the server, as in upstream.
        let server = UserInfo::api_server();
        let budget_call = &RequestContext::new(&server, options).with_fence(call.fence);
        self.guaranteed_update(
            target,
            WritablePart::Status,
            budget_call,
            UpdateSource::Patch,
            &mut make_new,
        )
        .await?;
        Ok(EvictionGrounds::Budget)
    }
}

fn selects(budget: &Value, pod: &Value) -> bool {
    let selector = PodDisruptionBudget::of(budget).spec().selector().parse();
    selector
        .ok()
        .flatten()
        .is_some_and(|s| s.matches(&metadata(pod).labels()))
}

fn budget_exceeded_error(budget: &str, retry_after_seconds: u32, why: String) -> ApiError {
    let mut e = ApiError::too_many_requests(BUDGET_VIOLATION_MESSAGE, retry_after_seconds);
    let message = if why.is_empty() {
        format!("The disruption budget {budget} is still being processed by the server.")
    } else {
        why
    };
    e.0.causes = vec![Cause {
        reason: "DisruptionBudget".into(),
        message,
        field: String::new(),
    }];
    e
}

/// The budget after it has allowed the disruption of this pod.
fn consume_disruption(budget: &Value, pod: &str, now: jiff::Timestamp) -> Result<Value, ApiError> {
    let name = object::name(budget);
    let status = PodDisruptionBudget::of(budget).status();
    let forbidden = |why: &str, cause: &str| {
        let r = kontiki_api::catalogue::by_name("policy", "v1", "poddisruptionbudgets");
        let mut e = ApiError::forbidden(r.expect("they are served"), name, why);
        e.0.causes = vec![Cause {
            reason: "DisruptionBudget".into(),
            message: format!(
                "The disruption budget {name} does not allow evicting pods currently: {cause}"
            ),
            field: String::new(),
        }];
        Err(e)
    };
    let generation = metadata(budget).generation().get();
    if status.observed_generation().get() < generation {
        return Err(budget_exceeded_error(name, RETRY_SECONDS, String::new()));
    }
    let allowed = status.disruptions_allowed().get();
    if allowed < 0 {
        let why = "pdb disruptions allowed is negative";
        return forbidden(why, why);
    }
    if status.disrupted_pods().len() > DISRUPTED_PODS_MAX {
        return forbidden(
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            "too many pending evictions not confirmed by PDB controller",
        );
    }
    if allowed == 0 {
        return Err(budget_exceeded_error(name, 0, explain_budget(budget)));
    }
    let mut new_status = PodDisruptionBudget::of(budget).status().to_json();
    let mut status = PodDisruptionBudgetStatus::of_mut(&mut new_status);
    status.disruptions_allowed().set(allowed - 1);
    // The disruption controller does not count a listed pod as healthy while its deletion is
    // pending.
    status.disrupted_pods().insert(pod, object::time_text(now));
    if allowed == 1 {
        disruption::set_disruption_allowed_condition(&mut new_status, None, now);
    }
    let mut new = budget.clone();
    PodDisruptionBudget::of_mut(&mut new)
        .status()
        .set_json(new_status);
    Ok(new)
}

/// Upstream's explanation of a budget that allows no disruption.
fn explain_budget(budget: &Value) -> String {
    let name = object::name(budget);
    let status = PodDisruptionBudget::of(budget).status();
    let (have, need) = (
        status.current_healthy().get(),
        status.desired_healthy().get(),
    );
    let condition = status
        .conditions()
        .find(|c| c.type_().get() == disruption::DISRUPTION_ALLOWED);
    let (reason, message) = (condition.reason().get(), condition.message().get());
    let start = format!("The disruption budget {name} does not allow evicting pods currently");
    let has_message = condition.status().is(ConditionStatus::False) && !message.is_empty();
    if has_message && reason == disruption::SYNC_FAILED {
        format!("{start} because it failed sync: {message}")
    } else if have <= need {
        format!("The disruption budget {name} needs {need} healthy pods and has {have} currently")
    } else if has_message {
        format!("{start} ({reason}): {message}")
    } else {
        start
    }
}

/// Sets the condition `DisruptionTarget`.
fn set_disruption_target_condition(pod: &mut Value, now: &str) {
    Pod::of_mut(pod).set_condition(json!({
        "type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
        "lastProbeTime": null, "lastTransitionTime": now,
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(status: &Value) -> Value {
        json!({"metadata": {"name": "b", "generation": 2}, "spec": {"selector": {"matchLabels": {"a": "b"}}}, "status": status})
    }

    fn status_after_eviction(status: &Value) -> Result<Value, (u16, String)> {
        let done = consume_disruption(&budget(status), "p", jiff::Timestamp::UNIX_EPOCH);
        let why = |e: ApiError| {
            let cause = e.0.causes.first().map(|c| c.message.clone());
            (e.code(), cause.unwrap_or(e.0.message))
        };
        done.map(|b| b["status"].clone()).map_err(why)
    }

    #[test]
    fn an_eviction_uses_up_the_budget() {
        let status =
            status_after_eviction(&json!({"observedGeneration": 2, "disruptionsAllowed": 1}));
        let status = status.expect("allowed");
        assert_eq!(status["disruptionsAllowed"], 0);
        assert_eq!(
            status["disruptedPods"],
            json!({"p": "1970-01-01T00:00:00Z"})
        );
        assert_eq!(status["conditions"][0]["reason"], "InsufficientPods");
    }

    #[test]
    fn refusals_explain_the_budget() {
        let unprocessed = "The disruption budget b is still being processed by the server.";
        assert_eq!(
            status_after_eviction(&json!({})),
            Err((429, unprocessed.into()))
        );
        let counted = json!({"observedGeneration": 2, "disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 2});
        let needs = "The disruption budget b needs 2 healthy pods and has 1 currently";
        assert_eq!(status_after_eviction(&counted), Err((429, needs.into())));
        let negative = json!({"observedGeneration": 2, "disruptionsAllowed": -1});
        let (code, cause) = status_after_eviction(&negative).expect_err("refused");
        assert!(
            code == 403 && cause.contains("does not allow evicting"),
            "{cause}"
        );
    }

    #[test]
    fn budgets_select_pods_by_labels() {
        let pod = |label: &str| json!({"metadata": {"labels": {"a": label}}});
        assert!(selects(&budget(&json!({})), &pod("b")));
        assert!(!selects(&budget(&json!({})), &pod("c")));
        assert!(!selects(&json!({"spec": {}}), &pod("b")));
        assert!(selects(&json!({"spec": {"selector": {}}}), &json!({})));
    }
}
