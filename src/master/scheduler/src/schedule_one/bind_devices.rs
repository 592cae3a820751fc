//! Writes the allocations and reservations of a pod's ResourceClaims before the pod is bound
//! (upstream's `Reserve`, `PreBind` and `PostFilter` of the plugin `DynamicResources`). An
//! allocation is *assumed* while it is only in the scheduler's cache; its *writer* is the pod whose
//! binding will write it to the API. An *extended claim* is the ResourceClaim that the scheduler
//! creates for the extended resources of a pod that a DeviceClass provides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::model;
use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_model::metadata_mut;
use kontiki_reconcile::devices::{AllocationResult, CLAIM_FINALIZER, ResourceClaim};
use kontiki_reconcile::{CallError, EventType, PatchKind};
use tokio::time::{Instant, timeout};

use super::SchedulingLoop;
use crate::cache::SchedulerCache;
use crate::cluster_event::ClusterEvent;
use crate::devices::AssumedAllocation;
use crate::devices::extended::claim_name;
use crate::plugins::dynamic_resources::{claims_of, new_allocations};
use crate::pod::Pod;
use crate::select_node::NO_CLAIMS_TO_DEALLOCATE;

/// How long after their allocation devices have to be ready (upstream's `bindingTimeout`).
const BINDING_TIMEOUT_SECONDS: i64 = 600;
/// The maximum number of conflicts when a claim is written. After that the pod is scheduled again.
const CONFLICTS_MAX: usize = 8;

/// The claims of a pod cannot be used on the selected node.
#[derive(Debug, thiserror::Error)]
pub(super) enum BindDevicesError {
    #[error("cannot allocate or reserve a ResourceClaim")]
    Call(#[from] CallError),
    #[error("{0}")]
    Unusable(String),
}

/// Allocates the claims of a pod in the cache, so that the next pod finds the devices in use.
pub(super) fn reserve_devices(pod: &Pod, node: &str, cache: &mut SchedulerCache) {
    let Some(node) = cache.node(node).and_then(|i| i.node.clone()) else {
        return;
    };
    let new = new_allocations(pod, &node, &cache.devices);
    let planned = new.extended.map(|claim| (pod.metadata.uid.clone(), claim));
    cache.devices.planned_extended_claims.extend(planned);
    for (claim, mut result) in new.claims {
        // An allocation whose write got no response is still assumed, without a writer.
        if cache.devices.assumed_allocation(&claim).is_some() {
            continue;
        }
        let shares = result.devices.results.iter_mut();
        for id in shares.filter_map(|d| d.share_id.as_mut()) {
            *id = uuid::Uuid::new_v4().to_string();
        }
        let assumed = AssumedAllocation {
            result,
            uid_of_pod_being_bound: Some(pod.metadata.uid.clone()),
        };
        cache
            .devices
            .assume_allocation(&claim.metadata.uid, assumed);
    }
}

/// Whether all binding conditions of a claim's devices are true.
///
/// # Errors
/// A failure condition is true.
fn are_devices_ready(claim: &ResourceClaim) -> Result<bool, String> {
    let mut is_ready = true;
    for device in claim.allocated_devices() {
        let statuses = claim.status.devices.iter();
        let statuses = statuses.filter(|s| (&*s.driver, &*s.pool, &*s.device) == device.id());
        let true_condition = |kind: &String| {
            let mut conditions = statuses.clone().flat_map(|s| &s.conditions);
            conditions.find(|c| c.kind == *kind && c.status == ConditionStatus::True)
        };
        if let Some(c) = device
            .binding_failure_conditions
            .iter()
            .find_map(true_condition)
        {
            return Err(format!(
                "device binding failed: claim={}, reason={}, message={:?}",
                claim.metadata.name, c.reason, c.message
            ));
        }
        is_ready &= device
            .binding_conditions
            .iter()
            .all(|c| true_condition(c).is_some());
    }
    Ok(is_ready)
}

impl SchedulingLoop {
    /// Writes the allocations and reservations of a pod, and waits until its devices are ready. A
    /// failure is recorded as an event.
    pub(super) async fn bind_devices(&self, pod: &Pod, node: &str) -> Result<(), BindDevicesError> {
        if !pod.may_have_devices() || !self.profile(pod).is_some_and(|p| p.allocates_devices(pod)) {
            return Ok(());
        }
        let bound = Box::pin(async {
            let mut pod = pod.clone();
            let extended = self.create_extended_claim(&pod).await?;
            Arc::make_mut(&mut pod.spec)
                .resource_claims
                .extend(extended);
            for claim in self.current_claims(&pod)? {
                self.bind_claim(&pod, node, &claim.metadata.name).await?;
            }
            self.wait_for_devices(&pod, node).await
        });
        bound.await.inspect_err(|e| {
            let error = error_chain(e);
            let text = format!("running PreBind plugin \"DynamicResources\": {error}");
            self.record_failed_scheduling(pod, &text);
        })
    }

    fn current_claims(&self, pod: &Pod) -> Result<Vec<Arc<ResourceClaim>>, BindDevicesError> {
        let s = self.lock_state();
        if s.cache.node_of(&pod.metadata.uid).is_none() {
            return Err(BindDevicesError::Unusable("the pod was deleted".into()));
        }
        claims_of(pod, &s.cache.devices).map_err(BindDevicesError::Unusable)
    }

    /// A claim of a pod, and the allocation to write if it has none.
    fn claim_to_bind(
        &self,
        pod: &Pod,
        node: &str,
        name: &str,
    ) -> Result<(Arc<ResourceClaim>, Option<AllocationResult>), BindDevicesError> {
        let changed = |change: &str| {
            let namespace = &pod.metadata.namespace;
            BindDevicesError::Unusable(format!(
                "claim {namespace}/{name} got {change} in the meantime"
            ))
        };
        let state = self.lock_state();
        let claim = state.cache.devices.claim(&pod.metadata.namespace, name);
        let claim = claim.filter(|c| !c.metadata.is_deleting());
        let claim = claim.ok_or_else(|| changed("deleted"))?;
        let is_writable_by_pod = |a: &&AssumedAllocation| {
            a.uid_of_pod_being_bound
                .as_ref()
                .is_none_or(|w| *w == pod.metadata.uid)
        };
        let assumed = state
            .cache
            .devices
            .assumed_allocation(claim)
            .filter(is_writable_by_pod)
            .map(|a| &a.result);
        let allocation = claim.status.allocation.as_ref().or(assumed);
        let allocation = allocation.ok_or_else(|| changed("deallocated elsewhere"))?;
        let node = state.cache.node(node).and_then(|i| i.node.as_ref());
        if !node.is_some_and(|n| allocation.is_available_on(&n.metadata)) {
            return Err(changed("allocated elsewhere"));
        }
        Ok((claim.clone(), assumed.cloned()))
    }

    async fn bind_claim(&self, pod: &Pod, node: &str, name: &str) -> Result<(), BindDevicesError> {
        let mut conflicts = 0;
        loop {
            // Writes of one claim are serialized, because hundreds of pods can share it.
            let _guard = self.lock_claim(&pod.metadata.namespace, name).await;
            let (claim, allocation) = self.claim_to_bind(pod, node, name)?;
            let written = match allocation {
                None if claim.is_reserved_for(&pod.metadata.uid) => return Ok(()),
                None => {
                    let consumers = claim.consumers_including_pod(&pod.metadata);
                    let patch =
                        model!(resource_v1::ResourceClaim, {"status": {"reservedFor": consumers}});
                    self.patch_claim(&claim, "status", patch).await
                }
                Some(allocation) => self.write_allocation(pod, claim, allocation).await,
            };
            match written {
                Err(e) if e.is_conflict() && conflicts < CONFLICTS_MAX => conflicts += 1,
                written => return Ok(written.map(drop)?),
            }
            let (r, namespace) = (known::resourceclaims(), &pod.metadata.namespace);
            let current: Value = self.client.get(r, namespace, name).await?;
            self.resource_claims.cache_write_response(&current);
        }
    }

    async fn lock_claim(&self, namespace: &str, name: &str) -> tokio::sync::MutexGuard<'_, ()> {
        let bytes = namespace.bytes().chain(name.bytes());
        let hash = bytes.fold(0_usize, |h, b| h.wrapping_mul(31).wrapping_add(b.into()));
        self.claim_write_locks[hash % self.claim_write_locks.len()]
            .lock()
            .await
    }

    async fn write_allocation(
        &self,
        pod: &Pod,
        mut claim: Arc<ResourceClaim>,
        mut allocation: AllocationResult,
    ) -> Result<Arc<ResourceClaim>, CallError> {
        if !claim.has_scheduler_finalizer() {
            let mut finalizers = claim.metadata.finalizers.clone();
            finalizers.push(CLAIM_FINALIZER.to_owned());
            let patch =
                model!(resource_v1::ResourceClaim, {"metadata": {"finalizers": finalizers}});
            claim = self.patch_claim(&claim, "", patch).await?;
        }
        allocation.allocation_timestamp = kontiki_api::object::time_text(self.clock.now())
            .parse()
            .ok();
        let consumers = claim.consumers_including_pod(&pod.metadata);
        let patch = model!(resource_v1::ResourceClaim, {
            "status": {"allocation": allocation, "reservedFor": consumers},
        });
        let written = self.patch_claim(&claim, "status", patch).await;
        if written.as_ref().is_err_and(may_have_been_applied) {
            self.keep_assumed_after_lost_response(&claim);
        }
        written
    }

    /// Keeps the devices in use after a write got no response. That write takes effect as the next
    /// change of the claim, or never.
    fn keep_assumed_after_lost_response(&self, written: &ResourceClaim) {
        let metadata = &written.metadata;
        let devices = &mut self.lock_state().cache.devices;
        let current = devices.claim(&metadata.namespace, &metadata.name);
        let has_changed =
            |c: &Arc<ResourceClaim>| c.metadata.resource_version != metadata.resource_version;
        if !current.is_none_or(has_changed)
            && let Some(mut assumed) = devices.forget_assumed(&metadata.uid)
        {
            assumed.uid_of_pod_being_bound = None;
            devices.assume_allocation(&metadata.uid, assumed);
        }
    }

    /// Patches a claim if it has not changed since it was observed. The cache has the result when
    /// this returns.
    async fn patch_claim(
        &self,
        claim: &ResourceClaim,
        subresource: &'static str,
        mut patch: Value,
    ) -> Result<Arc<ResourceClaim>, CallError> {
        let m = &claim.metadata;
        metadata_mut(&mut patch).uid().set(&m.uid);
        metadata_mut(&mut patch)
            .resource_version()
            .set(&m.resource_version);
        let (r, namespaced_name) = (known::resourceclaims(), (&*m.namespace, &*m.name));
        let written = self
            .client
            .patch(r, namespaced_name, subresource, PatchKind::Merge, &patch);
        let written = written.await?;
        self.resource_claims.cache_write_response(&written);
        kontiki_json::from_value(written).map_err(|e| CallError::Malformed(e.to_string()))
    }

    /// Waits for the binding conditions of a pod's devices. A claim whose devices fail or time out
    /// is released.
    async fn wait_for_devices(&self, pod: &Pod, node: &str) -> Result<(), BindDevicesError> {
        let mut changes = self.volumes_or_devices_changed.subscribe();
        let started = self.clock.now();
        let mut is_recorded = false;
        loop {
            let mut wait_seconds = None;
            for claim in self.current_claims(pod)? {
                let allocated_at = claim
                    .status
                    .allocation
                    .as_ref()
                    .and_then(|a| a.allocation_timestamp);
                let age =
                    self.clock.now().as_second() - allocated_at.unwrap_or(started).as_second();
                let seconds_left = BINDING_TIMEOUT_SECONDS - age;
                let failure = match are_devices_ready(&claim) {
                    Ok(true) if claim.is_reserved_for(&pod.metadata.uid) => continue,
                    Ok(true) => format!("claim {} is no longer reserved", claim.metadata.key()),
                    Ok(false) if seconds_left > 0 => {
                        wait_seconds = Some(seconds_left.min(wait_seconds.unwrap_or(seconds_left)));
                        continue;
                    }
                    Ok(false) => format!("device binding timeout: claim={}", claim.metadata.name),
                    Err(failure) => failure,
                };
                self.release_claim(pod, &claim).await?;
                return Err(BindDevicesError::Unusable(failure));
            }
            let Some(seconds) = wait_seconds else {
                return Ok(());
            };
            if !std::mem::replace(&mut is_recorded, true) {
                let text = format!("waiting for binding conditions for device on node {node}");
                let reason = "BindingConditionsPending";
                self.record_event(pod, EventType::Normal, reason, "Scheduling", text);
            }
            // The next iteration checks the deadline.
            timeout(
                Duration::from_secs(seconds.unsigned_abs()),
                changes.changed(),
            )
            .await
            .ok();
        }
    }

    /// Removes a pod from the consumers of a claim, and deallocates the claim if no consumer
    /// remains. Returns whether it was deallocated.
    pub(super) async fn release_claim(
        &self,
        pod: &Pod,
        claim: &ResourceClaim,
    ) -> Result<bool, CallError> {
        let metadata = &pod.metadata;
        // A binding without a response may have taken effect.
        let current: Pod = self
            .client
            .get(known::pods(), &metadata.namespace, &metadata.name)
            .await?;
        if !current.node_name.is_empty() {
            return Ok(false);
        }
        let mut others = claim.status.reserved_for.clone();
        others.retain(|c| c.uid != metadata.uid);
        let status = if others.is_empty() {
            model!(resource_v1::ResourceClaimStatus, {
                "allocation": null, "reservedFor": null, "devices": null,
            })
        } else {
            model!(resource_v1::ResourceClaimStatus, {"reservedFor": others})
        };
        let patch = model!(resource_v1::ResourceClaim, {"status": status});
        self.patch_claim(claim, "status", patch).await?;
        Ok(others.is_empty())
    }

    /// Releases a claim that excludes nodes for a pod. Returns the text for the pod's scheduling
    /// message.
    pub(super) async fn post_filter_devices(
        &self,
        pod: &Pod,
        claim: Option<&ResourceClaim>,
    ) -> &'static str {
        if let Some(claim) = claim {
            let (freed, message) = if claim.metadata.name == claim_name(&pod.metadata) {
                let deleted = Box::pin(self.delete_extended_claim(pod, claim)).await;
                (deleted, "deletion of ResourceClaim completed")
            } else {
                let deallocated = Box::pin(self.release_claim(pod, claim)).await;
                (deallocated, "deallocation of ResourceClaim completed")
            };
            match freed {
                Ok(true) => return message,
                Ok(false) => {}
                Err(e) => {
                    let (claim, error) = (claim.metadata.key(), error_chain(&e));
                    tracing::debug!(claim, error, "cannot deallocate a claim");
                    // The set of plugins that rejected the pod is empty, because it failed with an
                    // error.
                    self.requeue(pod, BTreeSet::new());
                }
            }
        }
        let has_extended = || {
            !self
                .lock_state()
                .cache
                .devices
                .extended_resources_with_device_class(pod)
                .is_empty()
        };
        if !pod.spec.resource_claims.is_empty() || pod.may_have_devices() && has_extended() {
            return "still not schedulable";
        }
        NO_CLAIMS_TO_DEALLOCATE
    }

    /// Frees the devices that were selected for a pod and not written. Written allocations stay for
    /// its next attempt.
    pub(super) fn release_devices(&self, pod: &Pod) {
        if pod.may_have_devices() {
            let mut s = self.lock_state();
            s.cache.devices.release_assumed_for_pod(&pod.metadata.uid);
            s.queue
                .retry_on_event(ClusterEvent::DevicesChanged, Instant::now());
        }
    }
}

/// Whether a failed write may take effect nevertheless.
fn may_have_been_applied(error: &CallError) -> bool {
    match error {
        CallError::Refused(status) => status.code() >= 500,
        CallError::Unavailable { maybe_executed, .. } => *maybe_executed,
        CallError::Malformed(_) => true,
    }
}
