//! The plugin `DynamicResources`: a pod fits on a node that can access the devices of its allocated
//! ResourceClaims, and has free devices for its other claims. Nodes that satisfy earlier
//! subrequests score higher.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_reconcile::devices::{AllocationResult, DeviceRequest, ResourceClaim};
use parking_lot::Mutex;

use super::{NodeRejection, Plugin};
use crate::cache::SchedulerCache;
use crate::cluster_event::ClusterEvent;
use crate::devices::DeviceObjects;
use crate::devices::allocator::{AllocationError, allocate};
use crate::devices::extended::{self, ExtendedClaim};
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// The allocator's work budget for one node: about one for each device that it tries, plus the CEL
/// cost of selectors. No other pod is scheduled meanwhile.
const NODE_WORK_MAX: u64 = 500_000;
/// The work budget for all nodes. After it is used up, each further node gets only
/// [`NODE_WORK_MIN`].
const POD_WORK_MAX: u64 = 2_000_000;
const NODE_WORK_MIN: u64 = 5_000;
/// The maximum number of subrequests of a request, and the score of the first subrequest.
const SUBREQUESTS_MAX: i64 = 8;

/// The claims of a pod, each once.
///
/// # Errors
/// Upstream's message for a claim that the pod cannot use.
pub(crate) fn claims_of(
    pod: &Pod,
    objects: &DeviceObjects,
) -> Result<Vec<Arc<ResourceClaim>>, String> {
    let (metadata, mut claims) = (&pod.metadata, Vec::<Arc<ResourceClaim>>::new());
    for entry in &pod.spec.resource_claims {
        if entry.needs_claim_creation() {
            return Err(format!(
                "pod {:?}: ResourceClaim not created yet",
                metadata.key()
            ));
        }
        let Some(name) = &entry.resource_claim_name else {
            continue;
        };
        let claim = objects.claim(&metadata.namespace, name);
        let claim = claim.ok_or_else(|| {
            format!(
                "could not find ResourceClaim \"{}/{name}\"",
                metadata.namespace
            )
        })?;
        if claim.metadata.is_deleting() {
            return Err(format!("resourceclaim {name:?} is being deleted"));
        }
        let owned = entry.check_owner(metadata, &claim.metadata);
        owned.map_err(|e| e.to_string())?;
        if !claims.iter().any(|c| Arc::ptr_eq(c, claim)) {
            claims.push(claim.clone());
        }
    }
    Ok(claims)
}

/// The allocation in a claim's status, or else the one that the scheduler has chosen and not
/// written yet.
fn allocation_of<'a>(
    claim: &'a ResourceClaim,
    objects: &'a DeviceObjects,
) -> Option<&'a AllocationResult> {
    let assumed = || objects.assumed_allocation(claim).map(|a| &a.result);
    claim.status.allocation.as_ref().or_else(assumed)
}

/// The ResourceClaims of a pod, and the filter's result for each node so far.
#[derive(Debug)]
pub struct PreFilterState {
    claims: Vec<Arc<ResourceClaim>>,
    /// The extended resources that are backed by a DeviceClass, each with the name of its class.
    extended_resources: Vec<(String, String)>,
    progress: Mutex<AllocationProgress>,
}

#[derive(Debug)]
struct AllocationProgress {
    work_left: u64,
    /// The first error of a claim or a class.
    first_error: Option<String>,
    /// The score or the rejection of each filtered node, by its index. Other pods do not change it,
    /// so that preemption reuses it.
    node_results: HashMap<usize, Result<i64, NodeRejection>>,
}

impl PreFilterState {
    /// Finds the claims of a pod. `None` if it needs none.
    ///
    /// # Errors
    /// A claim or a class is missing, or a claim cannot be used now.
    pub fn new(
        pod: &Pod,
        objects: &DeviceObjects,
    ) -> Result<Option<PreFilterState>, NodeRejection> {
        let reject = |reason: String| {
            NodeRejection::unresolvable_on_all_nodes(Plugin::DynamicResources, reason)
        };
        let claims = claims_of(pod, objects).map_err(reject)?;
        // A claim for extended resources from an earlier, failed attempt has to be deleted first.
        if objects.leftover_extended_claim(pod).is_some() {
            return Err(reject("cannot schedule extended resource claim".into()));
        }
        let extended = objects.extended_resources_with_device_class(pod);
        if claims.is_empty() && extended.is_empty() {
            return Ok(None);
        }
        for claim in &claims {
            if !claim.can_be_reserved() && !claim.is_reserved_for(&pod.metadata.uid) {
                return Err(reject("resourceclaim in use".into()));
            }
            if objects
                .assumed_allocation(claim)
                .is_some_and(|a| a.uid_of_pod_being_bound.is_some())
            {
                let key = claim.metadata.key();
                let why = format!("resource claim {key} is in the process of being allocated");
                return Err(reject(why));
            }
            if allocation_of(claim, objects).is_some() {
                continue;
            }
            let requests = claim.spec.devices.requests.iter();
            for (name, spec) in requests.flat_map(DeviceRequest::alternatives) {
                let class = &spec.device_class_name;
                if objects.class(class).is_none() {
                    let why = format!("request {name}: device class {class} does not exist");
                    return Err(reject(why));
                }
            }
        }
        let progress = Mutex::new(AllocationProgress {
            work_left: POD_WORK_MAX,
            first_error: None,
            node_results: HashMap::new(),
        });
        Ok(Some(PreFilterState {
            claims,
            extended_resources: extended,
            progress,
        }))
    }

    /// The extended resources for which the pod gets a claim on a node.
    pub fn claimed_resources(&self, node: &SchedulerNode) -> impl Iterator<Item = &String> {
        let resources = self.extended_resources.iter().map(|(resource, _)| resource);
        resources.filter(move |r| !extended::has_device_plugin_for(node, r))
    }

    /// Rejects a node, whose index in the cache is `index`, on which not all claims can be used.
    ///
    /// # Errors
    /// The rejection. Preemption does not free devices.
    pub fn filter(
        &self,
        pod: &Pod,
        node: &SchedulerNode,
        index: usize,
        objects: &DeviceObjects,
    ) -> Result<(), NodeRejection> {
        let progress = &mut *self.progress.lock();
        let result = progress.node_results.entry(index).or_insert_with(|| {
            let granted = progress.work_left.clamp(NODE_WORK_MIN, NODE_WORK_MAX);
            let mut node_work_left = granted;
            let mut claims = self.claims.clone();
            claims.extend(
                extended::extended_claim_for_node(pod, node, &self.extended_resources)
                    .map(|e| Arc::new(e.claim)),
            );
            let allocations =
                existing_or_new_allocations(&claims, node, objects, &mut node_work_left);
            progress.work_left = progress.work_left.saturating_sub(granted - node_work_left);
            let allocations = allocations.map_err(|e| {
                if let AllocationError::InvalidClaimOrClass(why) = &e {
                    progress.first_error.get_or_insert_with(|| why.clone());
                }
                NodeRejection::unresolvable_on_all_nodes(Plugin::DynamicResources, e.to_string())
            })?;
            Ok(self
                .claims
                .iter()
                .zip(&allocations)
                .map(|(c, a)| score(c, a))
                .sum())
        });
        result.clone().map(drop)
    }

    /// The rejection of the pod if a selector has failed on a node. Skipping such nodes would hide
    /// the error.
    pub fn pod_rejection(&self) -> Option<NodeRejection> {
        let why = self.progress.lock().first_error.clone()?;
        let reason = format!("running \"DynamicResources\" filter plugin: {why}");
        Some(NodeRejection::unresolvable_on_all_nodes(
            Plugin::DynamicResources,
            reason,
        ))
    }

    /// The score of a node that has passed the filter.
    pub fn score(&self, index: usize) -> i64 {
        match self.progress.lock().node_results.get(&index) {
            Some(Ok(score)) => *score,
            _ => 0,
        }
    }
}

fn score(claim: &ResourceClaim, allocation: &AllocationResult) -> i64 {
    let requests = claim.spec.devices.requests.iter();
    let ranks = requests.filter(|r| r.exactly.is_none()).filter_map(|r| {
        let is_used = |name: &str| allocation.devices.results.iter().any(|d| d.request == name);
        (0..)
            .zip(r.alternatives())
            .find(|(_, (name, _))| is_used(name))
    });
    ranks
        .map(|(rank, _): (i64, _)| SUBREQUESTS_MAX - rank)
        .sum()
}

/// The existing or new allocations of the claims on a node, in the order of the claims.
fn existing_or_new_allocations(
    claims: &[Arc<ResourceClaim>],
    node: &SchedulerNode,
    objects: &DeviceObjects,
    work_left: &mut u64,
) -> Result<Vec<AllocationResult>, AllocationError> {
    let existing = || claims.iter().map(|c| allocation_of(c, objects));
    if !existing()
        .flatten()
        .all(|a| a.is_available_on(&node.metadata))
    {
        return Err(AllocationError::NotAvailableOnNode);
    }
    let unallocated = claims.iter().zip(existing()).filter(|(_, a)| a.is_none());
    let unallocated: Vec<&ResourceClaim> = unallocated.map(|(c, _)| &**c).collect();
    let new = match unallocated[..] {
        [] => Vec::new(),
        _ => allocate(objects, &node.metadata, &unallocated, work_left)?,
    };
    let mut new = new.into_iter();
    Ok(existing()
        .filter_map(|a| a.cloned().or_else(|| new.next()))
        .collect())
}

/// The new device allocations for a pod on its node.
#[derive(Debug)]
pub struct NewAllocations {
    /// The claims that are not allocated, with their allocations.
    pub claims: Vec<(Arc<ResourceClaim>, AllocationResult)>,
    /// The claim for extended resources, if it is still to be created.
    pub extended: Option<ExtendedClaim>,
}

/// Allocates the claims of a pod on a node that has passed the filter.
pub fn new_allocations(pod: &Pod, node: &SchedulerNode, objects: &DeviceObjects) -> NewAllocations {
    let mut claims = claims_of(pod, objects).unwrap_or_default();
    let extended = extended::extended_claim_for_node(
        pod,
        node,
        &objects.extended_resources_with_device_class(pod),
    );
    claims.extend(extended.as_ref().map(|e| Arc::new(e.claim.clone())));
    let mut work_left = NODE_WORK_MAX;
    let found =
        existing_or_new_allocations(&claims, node, objects, &mut work_left).unwrap_or_default();
    let allocated = claims.into_iter().zip(found);
    let claims = allocated
        .filter(|(c, _)| c.status.allocation.is_none())
        .collect();
    NewAllocations { claims, extended }
}

/// Finds a claim whose allocation has excluded a node for the pod, and that no other pod has
/// reserved (upstream's `PostFilter`). Deallocating it may make the pod fit.
pub fn claim_to_deallocate(
    pod: &Pod,
    rejections: &[(usize, NodeRejection)],
    cache: &SchedulerCache,
) -> Option<Arc<ResourceClaim>> {
    if let Some(leftover) = cache.devices.leftover_extended_claim(pod) {
        return Some(leftover.clone()).filter(|c| !c.metadata.is_deleting());
    }
    let claims = claims_of(pod, &cache.devices).ok()?;
    claims.into_iter().find(|claim| {
        let status = &claim.status;
        let rejected = rejections.iter();
        let rejected = rejected.filter(|(_, r)| r.plugin == Plugin::DynamicResources);
        let mut nodes = rejected.filter_map(|(index, _)| cache.node_at(*index).node.as_ref());
        let excludes_a_node = |a: &AllocationResult| nodes.any(|n| !a.is_available_on(&n.metadata));
        (status.reserved_for.is_empty() || claim.is_reserved_for(&pod.metadata.uid))
            && status.allocation.as_ref().is_some_and(excludes_a_node)
    })
}

/// Whether an event may make the pod schedulable.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    match event {
        ClusterEvent::DevicesChanged => true,
        ClusterEvent::ResourceClaimChanged(claim) => {
            let m = &claim.metadata;
            let mut entries = pod.spec.resource_claims.iter();
            m.namespace == pod.metadata.namespace
                && (entries.any(|e| e.resource_claim_name.as_ref() == Some(&m.name))
                    || m.controller().is_some_and(|o| o.uid == pod.metadata.uid))
        }
        // A device plugin may have the resource now.
        ClusterEvent::NodeChanged { .. } if !pod.container_extended_requests.is_empty() => true,
        _ => event.changes_node_labels(),
    }
}
