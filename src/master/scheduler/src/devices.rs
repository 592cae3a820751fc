//! [`DeviceObjects`]: the scheduler's cache of ResourceClaims, DeviceClasses, ResourceSlices and
//! DeviceTaintRules, and of the devices in use. No I/O.
//!
//! Invariant: a device counts as in use from the moment that it is selected for a claim until the
//! claim is known not to have it.

pub mod allocator;
// Extended resources that are backed by a DeviceClass.
pub mod extended;
mod pool;
mod usage;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use kontiki_api::ObjectMeta;
use kontiki_cel::DeviceSelector;
use kontiki_reconcile::devices::{
    AllocationResult, DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice,
};
use parking_lot::Mutex;

use crate::cache_update::CacheUpdate;
use extended::ExtendedClaim;
use pool::{PoolId, ResourceSlicePool};
use usage::DeviceUsage;

/// The maximum number of cached compiled selectors. At the limit the cache is cleared and refilled
/// on demand.
const SELECTORS_MAX: usize = 256;

/// An allocation that the scheduler has made, and that the claim does not show yet.
#[derive(Clone, Debug)]
pub struct AssumedAllocation {
    /// The allocation.
    pub result: AllocationResult,
    /// The uid of the pod whose binding writes the allocation. `None` if a write got no response:
    /// it can still take effect until the claim changes, and the next binding repeats it.
    pub uid_of_pod_being_bound: Option<String>,
}

/// The objects that the scheduling of pods with ResourceClaims depends on.
#[derive(Debug, Default)]
pub struct DeviceObjects {
    /// The claims to create for the extended resources of assumed pods, by the uid of the pod.
    pub planned_extended_claims: HashMap<String, ExtendedClaim>,
    /// The claims by namespace and name.
    claims: HashMap<String, Arc<ResourceClaim>>,
    classes: HashMap<String, Arc<DeviceClass>>,
    taint_rules: HashMap<String, Arc<DeviceTaintRule>>,
    /// The slices by name.
    slices: HashMap<String, Arc<ResourceSlice>>,
    pools: HashMap<PoolId, ResourceSlicePool>,
    /// The number of slices of each pool, by their `nodeName`. Slices without a `nodeName` are
    /// under the empty name.
    pools_by_node: HashMap<String, BTreeMap<PoolId, usize>>,
    /// The assumed allocations by the uid of their claim.
    assumed_allocation: HashMap<String, AssumedAllocation>,
    usage: DeviceUsage,
    selectors: Mutex<HashMap<String, Result<Arc<DeviceSelector>, String>>>,
}

impl DeviceObjects {
    /// The claim with this name.
    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(&format!("{namespace}/{name}"))
    }

    /// The class with this name.
    pub fn class(&self, name: &str) -> Option<&DeviceClass> {
        self.classes.get(name).map(|c| &**c)
    }

    /// Stores or removes a claim. Returns whether devices have become free.
    pub fn set_claim(&mut self, claim: &Arc<ResourceClaim>, update: CacheUpdate) -> bool {
        let metadata = &claim.metadata;
        let old = if update == CacheUpdate::Remove {
            self.claims.remove(&metadata.key())
        } else {
            self.usage.add(claim.allocated_devices());
            self.claims.insert(metadata.key(), claim.clone())
        };
        let Some(old) = old else { return false };
        self.usage.remove(old.allocated_devices());
        let is_gone = update == CacheUpdate::Remove || old.metadata.uid != metadata.uid;
        let mut is_freed = !old.allocated_devices().is_empty()
            && (is_gone || old.allocated_devices() != claim.allocated_devices());
        let is_changed = old.metadata.resource_version != metadata.resource_version;
        let is_obsolete = |a: &AssumedAllocation| {
            is_gone
                || claim.status.allocation.is_some()
                || a.uid_of_pod_being_bound.is_none() && is_changed
        };
        if self.assumed_allocation(&old).is_some_and(is_obsolete)
            && let Some(assumed) = self.forget_assumed(&old.metadata.uid)
        {
            is_freed |= assumed.result.devices.results != claim.allocated_devices();
        }
        is_freed
    }

    /// Stores or removes a class.
    pub fn set_class(&mut self, class: &Arc<DeviceClass>, update: CacheUpdate) {
        update.apply(&mut self.classes, class.metadata.name.clone(), class);
    }

    /// Stores or removes a DeviceTaintRule. Returns whether devices may have lost a taint.
    pub fn set_taint_rule(&mut self, rule: &Arc<DeviceTaintRule>, update: CacheUpdate) -> bool {
        let name = &rule.metadata.name;
        let old = self.taint_rules.get(name);
        let is_lifted = old.is_some_and(|o| update == CacheUpdate::Remove || o.spec != rule.spec);
        update.apply(&mut self.taint_rules, name.clone(), rule);
        is_lifted
    }

    /// Stores or removes a slice.
    pub fn set_slice(&mut self, slice: &Arc<ResourceSlice>, update: CacheUpdate) {
        let node_and_pool = |s: &ResourceSlice| {
            let node = s.spec.nodes.node_name.clone().unwrap_or_default();
            (node, PoolId::new(&s.spec.driver, &s.spec.pool.name))
        };
        let name = &slice.metadata.name;
        if let Some(old) = self.slices.remove(name) {
            let (node, id) = node_and_pool(&old);
            // A pool is dropped with its last slice.
            if self.pools.get_mut(&id).is_some_and(|p| p.remove(name) == 0) {
                self.pools.remove(&id);
            }
            let node_pools = self.pools_by_node.entry(node.clone()).or_default();
            if let Some(slices) = node_pools.remove(&id).filter(|n| *n > 1) {
                node_pools.insert(id, slices - 1);
            }
            if node_pools.is_empty() {
                self.pools_by_node.remove(&node);
            }
        }
        if update == CacheUpdate::Store {
            let (node, id) = node_and_pool(slice);
            self.slices.insert(name.clone(), slice.clone());
            self.pools.entry(id.clone()).or_default().insert(slice);
            let node_pools = self.pools_by_node.entry(node).or_default();
            *node_pools.entry(id).or_default() += 1;
        }
    }

    /// The pools with devices for a node, by driver and name. Pools whose devices have no binding
    /// conditions come first.
    fn pools_for_node(&self, node: &ObjectMeta) -> Vec<(&PoolId, &ResourceSlicePool)> {
        let pools_on = |name: &str| self.pools_by_node.get(name).into_iter().flatten();
        let ids: BTreeSet<&PoolId> = pools_on(&node.name)
            .chain(pools_on(""))
            .map(|(id, _)| id)
            .collect();
        let pools = ids
            .into_iter()
            .filter_map(|id| self.pools.get_key_value(id));
        let mut pools: Vec<_> = pools.filter(|(_, p)| p.is_available_on(node)).collect();
        pools.sort_by_key(|(_, p)| p.newest_generation().has_binding_conditions);
        pools
    }

    /// The allocation that is being written for a claim.
    pub fn assumed_allocation(&self, claim: &ResourceClaim) -> Option<&AssumedAllocation> {
        self.assumed_allocation.get(&claim.metadata.uid)
    }

    /// Counts the devices of an allocation as in use until the claim shows an allocation.
    pub fn assume_allocation(&mut self, claim_uid: &str, assumed: AssumedAllocation) {
        self.forget_assumed(claim_uid);
        self.usage.add(&assumed.result.devices.results);
        self.assumed_allocation
            .insert(claim_uid.to_owned(), assumed);
    }

    /// Frees the devices of an allocation that was not written.
    pub fn forget_assumed(&mut self, claim_uid: &str) -> Option<AssumedAllocation> {
        let assumed = self.assumed_allocation.remove(claim_uid)?;
        self.usage.remove(&assumed.result.devices.results);
        Some(assumed)
    }

    /// Frees the devices of the assumed allocations that this pod's binding has not written.
    pub fn release_assumed_for_pod(&mut self, pod_uid: &str) {
        self.planned_extended_claims.remove(pod_uid);
        let released = self
            .assumed_allocation
            .extract_if(|_, a| a.uid_of_pod_being_bound.as_deref() == Some(pod_uid));
        for (_, assumed) in released {
            self.usage.remove(&assumed.result.devices.results);
        }
    }

    fn compiled_selector(&self, expression: &str) -> Result<Arc<DeviceSelector>, String> {
        let mut cached = self.selectors.lock();
        if let Some(known) = cached.get(expression) {
            return known.clone();
        }
        if cached.len() >= SELECTORS_MAX {
            cached.clear();
        }
        let compiled = DeviceSelector::compile(expression)
            .map(Arc::new)
            .map_err(|e| e.to_string());
        cached.insert(expression.to_owned(), compiled.clone());
        compiled
    }
}
