//! Selects devices of one node for ResourceClaims (upstream's `structured.Allocator`). No I/O.
//!
//! The search is depth-first: claims, requests and subrequests in their order, devices in the order
//! of their pools. Its only state is the list of picked devices, and it has a work budget. An
//! *alternative* is one way to satisfy a request (its `exactly`, or a subrequest), a *candidate* is
//! a device that the node can access, and a *pick* assigns a candidate to an alternative.

// Checks whether one more device can be picked: its use by other claims, taints, capacity, counters
// and constraints.
mod fit;
// Builds the `AllocationResult` of a claim from the picks.
mod result;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kontiki_api::resource_v1::DeviceAllocationMode;
use kontiki_api::taints::Taint;
use kontiki_api::{ObjectMeta, Quantity};
use kontiki_cel::{DeviceSelector, EvaluationError};
use kontiki_reconcile::devices::{
    AllocationResult, DeviceClass, ExactDeviceRequest, ResourceClaim, SerdeQuantity,
};

use super::DeviceObjects;
use super::pool::{PoolContent, PoolDevice, PoolId, PoolState};
use super::usage::SingleDeviceUsage;

/// The maximum number of devices of a claim.
const CLAIM_DEVICES_MAX: usize = 32;
/// The maximum number of devices that are allocated for a pod at once. It limits the depth of the
/// search.
const POD_DEVICES_MAX: usize = 256;

/// Why claims cannot be allocated on a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllocationError {
    /// A claim already has devices that the node cannot access.
    #[error("resourceclaim not available on the node")]
    NotAvailableOnNode,
    /// There are not enough free devices that fit.
    #[error("cannot allocate all claims")]
    NoDevices,
    /// There are not enough free devices, and the devices of an invalid pool were skipped.
    #[error("invalid resource pools were encountered")]
    InvalidPools,
    /// The work budget of the search is exhausted.
    #[error("timed out trying to allocate devices")]
    BudgetExhausted,
    /// A request is for all devices, and the devices of a pool are not known.
    #[error("{0}")]
    UnusablePool(String),
    /// A claim or a class is invalid, independently of the node.
    #[error("{0}")]
    InvalidClaimOrClass(String),
}

/// The result of a step of the search; by default, whether the step has succeeded.
type SearchResult<T = bool> = Result<T, AllocationError>;

/// A device that the node can access.
struct DeviceCandidate<'a> {
    pool: &'a PoolId,
    pool_content: &'a PoolContent,
    /// The usage of the pool's devices by other claims.
    pool_usage: Option<&'a HashMap<String, SingleDeviceUsage>>,
    usage_by_other_claims: Option<&'a SingleDeviceUsage>,
    device: &'a PoolDevice,
    /// The taints of the DeviceTaintRules that select the device.
    rule_taints: Vec<&'a Taint>,
}

/// A request with `exactly`, or a subrequest.
struct Alternative<'a> {
    /// The index of the claim.
    claim_index: usize,
    /// The index of the request among the requests of all claims.
    request_index: usize,
    /// The name in allocation results: `request` or `request/subrequest`.
    name: String,
    spec: &'a ExactDeviceRequest,
    class: &'a DeviceClass,
    /// The selectors of the class, followed by the selectors of the request.
    selectors: Vec<Arc<DeviceSelector>>,
    /// The cached result of the selectors for each candidate.
    selector_results: Vec<Option<bool>>,
}

/// A candidate that is allocated for an alternative.
struct Pick {
    alternative: usize,
    candidate: usize,
    /// The share of a device that allows multiple allocations.
    consumed_capacity: BTreeMap<String, SerdeQuantity>,
}

struct Search<'a> {
    claims: &'a [&'a ResourceClaim],
    candidates: Vec<DeviceCandidate<'a>>,
    /// The first pool whose devices cannot be used.
    unusable_pool: Option<(&'a PoolId, PoolState)>,
    alternatives: Vec<Alternative<'a>>,
    picks: Vec<Pick>,
    /// The cached amount of each counter that other claims leave, by pool, counter set and name. A
    /// counter is a resource that several devices of a pool draw on (`sharedCounters`), such as the
    /// memory of a partitioned GPU.
    counters_left: HashMap<(&'a PoolId, &'a str, &'a str), Quantity>,
    work_left: u64,
}

/// Allocates all of the claims on a node; the results are in the order of the claims. A share of a
/// device has an empty `shareID`, which the caller fills in.
///
/// `work_left` is reduced by the work done: about one for each device that is tried, and the cost
/// of selectors.
///
/// # Errors
/// Not all claims can be allocated.
pub fn allocate(
    objects: &DeviceObjects,
    node: &ObjectMeta,
    claims: &[&ResourceClaim],
    work_left: &mut u64,
) -> Result<Vec<AllocationResult>, AllocationError> {
    let mut search = Search {
        claims,
        candidates: Vec::new(),
        unusable_pool: None,
        alternatives: Vec::new(),
        picks: Vec::new(),
        counters_left: HashMap::new(),
        work_left: *work_left,
    };
    let mut has_invalid_pool = false;
    for (id, pool) in objects.pools_for_node(node) {
        let (content, pool_usage) = (pool.newest_generation(), objects.usage.for_pool(id));
        if content.state != PoolState::Complete {
            has_invalid_pool |= content.state == PoolState::Invalid;
            search.unusable_pool.get_or_insert((id, content.state));
            continue;
        }
        let rules = objects.taint_rules.values();
        let rules = Vec::from_iter(rules.filter(|r| r.selects_pool(&id.driver, &id.name)));
        let rule_taints = |device: &str| {
            let rules = rules
                .iter()
                .filter(|r| r.selects(&id.driver, &id.name, device));
            rules.map(|&r| &r.spec.taint).collect()
        };
        let devices = content
            .devices
            .iter()
            .filter(|d| d.node_selection().matches(node));
        search
            .candidates
            .extend(devices.map(|device| DeviceCandidate {
                pool: id,
                pool_content: content,
                pool_usage,
                usage_by_other_claims: pool_usage.and_then(|u| u.get(&device.spec().name)),
                rule_taints: rule_taints(&device.spec().name),
                device,
            }));
    }
    let found = search
        .add_requests(objects)
        .and_then(|()| search.satisfy_requests_from(0));
    *work_left = search.work_left;
    match found? {
        true => Ok((0..claims.len())
            .map(|c| search.allocation_result(c, node))
            .collect()),
        false if has_invalid_pool => Err(AllocationError::InvalidPools),
        false => Err(AllocationError::NoDevices),
    }
}

fn invalid_claim_error(claim: &ResourceClaim, why: &str) -> AllocationError {
    AllocationError::InvalidClaimOrClass(format!("claim {}{why}", claim.metadata.key()))
}

fn requested_count(spec: &ExactDeviceRequest) -> usize {
    usize::try_from(spec.count).unwrap_or(0).max(1)
}

impl<'a> Search<'a> {
    fn add_requests(&mut self, objects: &'a DeviceObjects) -> SearchResult<()> {
        let (mut request, mut total) = (0, 0);
        for (index, claim) in self.claims.iter().enumerate() {
            let mut devices_min: usize = 0;
            for r in &claim.spec.devices.requests {
                let Some(fewest) = r
                    .alternatives()
                    .map(|(_, spec)| requested_count(spec))
                    .min()
                else {
                    let why = format!(", request {}: unknown request type", r.name);
                    return Err(invalid_claim_error(claim, &why));
                };
                devices_min = devices_min.saturating_add(fewest);
                for (name, spec) in r.alternatives() {
                    let class_name = &spec.device_class_name;
                    let class = objects.class(class_name).ok_or_else(|| {
                        let why =
                            format!(", request {name}: device class {class_name} does not exist");
                        invalid_claim_error(claim, &why)
                    })?;
                    let selectors = class.spec.selectors.iter().chain(&spec.selectors);
                    let selectors: Result<Vec<_>, String> = selectors
                        .map(|s| objects.compiled_selector(&s.cel.expression))
                        .collect();
                    let selectors = selectors.map_err(|e| {
                        invalid_claim_error(claim, &format!(": CEL compile error: {e}"))
                    })?;
                    // Allocating `selector_results` counts as one unit of work for every 16
                    // candidates.
                    self.spend_work_budget(1 + selectors.len() + self.candidates.len() / 16)?;
                    self.alternatives.push(Alternative {
                        claim_index: index,
                        request_index: request,
                        name,
                        spec,
                        class,
                        selectors,
                        selector_results: vec![None; self.candidates.len()],
                    });
                }
                request += 1;
            }
            if devices_min > CLAIM_DEVICES_MAX {
                let why = format!(
                    ": number of requested devices {devices_min} exceeds the claim limit of {CLAIM_DEVICES_MAX}"
                );
                return Err(invalid_claim_error(claim, &why));
            }
            total += devices_min;
            if total > POD_DEVICES_MAX {
                let why = format!(": the pod requests more than {POD_DEVICES_MAX} devices");
                return Err(invalid_claim_error(claim, &why));
            }
        }
        Ok(())
    }

    fn spend_work_budget(&mut self, work: usize) -> SearchResult<()> {
        let left = self.work_left.checked_sub(work as u64);
        self.work_left = left.unwrap_or(0);
        left.map(drop).ok_or(AllocationError::BudgetExhausted)
    }

    /// Picks devices for a request and all later requests. The picks are unchanged if there is no
    /// solution.
    fn satisfy_requests_from(&mut self, request: usize) -> SearchResult {
        let all = &self.alternatives;
        let first = all.partition_point(|a| a.request_index < request);
        let end = all.partition_point(|a| a.request_index <= request);
        for alternative in first..end {
            let spec = self.alternatives[alternative].spec;
            let is_satisfied = if spec.allocation_mode == DeviceAllocationMode::All {
                self.pick_all(alternative)?
            } else {
                self.is_within_device_limits(alternative, requested_count(spec))
                    && self.pick(alternative, requested_count(spec), 0)?
            };
            if is_satisfied {
                return Ok(true);
            }
        }
        Ok(first == end)
    }

    /// Whether the claim of an alternative can hold this many more devices.
    fn is_within_device_limits(&self, alternative: usize, devices: usize) -> bool {
        let claim = self.alternatives[alternative].claim_index;
        let is_for_claim = |p: &&Pick| self.alternatives[p.alternative].claim_index == claim;
        devices <= CLAIM_DEVICES_MAX - self.picks.iter().filter(is_for_claim).count()
            && devices <= POD_DEVICES_MAX - self.picks.len()
    }

    /// Picks `needed` more devices, starting at the candidate `from`, so that permutations of the
    /// same devices are not tried.
    fn pick(&mut self, alternative: usize, needed: usize, mut from: usize) -> SearchResult {
        if needed == 0 {
            return self.satisfy_requests_from(self.alternatives[alternative].request_index + 1);
        }
        while let Some(pick) = self.first_pick_if_enough_fit(alternative, needed, from)? {
            from = pick.candidate + 1;
            self.picks.push(pick);
            if self.pick(alternative, needed - 1, from)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    /// The first candidate that fits, if at least `needed` candidates fit. Without this check, a
    /// request for one device too many would try all subsets of the devices.
    fn first_pick_if_enough_fit(
        &mut self,
        alternative: usize,
        needed: usize,
        from: usize,
    ) -> SearchResult<Option<Pick>> {
        let (mut first, mut found) = (None, 0);
        for candidate in from..self.candidates.len() {
            if let Some(pick) = self.try_pick(alternative, candidate)? {
                first.get_or_insert(pick);
                found += 1;
                if found == needed {
                    return Ok(first);
                }
            }
        }
        Ok(None)
    }

    /// Picks all selected devices. There has to be at least one, and none may be in use.
    fn pick_all(&mut self, alternative: usize) -> SearchResult {
        let a = &self.alternatives[alternative];
        let (spec, next_request) = (a.spec, a.request_index + 1);
        if let Some((PoolId { driver, name }, state)) = self.unusable_pool {
            let state = match state {
                PoolState::Invalid => "invalid",
                _ => "being updated",
            };
            let (claim, request) = (self.claims[a.claim_index].metadata.key(), &a.name);
            return Err(AllocationError::UnusablePool(format!(
                "claim {claim}, request {request}: asks for all devices, but resource pool {driver}/{name} is currently {state}"
            )));
        }
        let earlier_picks = self.picks.len();
        for candidate in 0..self.candidates.len() {
            self.spend_work_budget(1)?;
            // A device that is too small for the request is not among the selected ones. One whose
            // capacity is in use is, so that the request fails.
            if !self.matches_selectors(alternative, candidate)?
                || fit::requested_share(spec, self.candidates[candidate].device.spec()).is_none()
            {
                continue;
            }
            let pick = self.try_pick(alternative, candidate)?;
            let Some(pick) = pick.filter(|_| self.is_within_device_limits(alternative, 1)) else {
                self.picks.truncate(earlier_picks);
                return Ok(false);
            };
            self.picks.push(pick);
        }
        let is_satisfied =
            self.picks.len() > earlier_picks && self.satisfy_requests_from(next_request)?;
        if !is_satisfied {
            self.picks.truncate(earlier_picks);
        }
        Ok(is_satisfied)
    }

    /// Whether all selectors of an alternative are true for a candidate.
    fn matches_selectors(&mut self, alternative: usize, candidate: usize) -> SearchResult {
        let a = &mut self.alternatives[alternative];
        if let Some(known) = a.selector_results[candidate] {
            return Ok(known);
        }
        let device = self.candidates[candidate].device;
        let mut is_selected = true;
        for (i, selector) in a.selectors.iter().enumerate() {
            let (result, cost) = selector.matches(device.selector_input(), self.work_left);
            self.work_left = self.work_left.saturating_sub(cost);
            is_selected = result.map_err(|e| {
                if e == EvaluationError::CostLimit {
                    return AllocationError::BudgetExhausted;
                }
                let why = |i| format!(": selector #{i}: CEL runtime error: {e}");
                match i.checked_sub(a.class.spec.selectors.len()) {
                    Some(request_index) => {
                        invalid_claim_error(self.claims[a.claim_index], &why(request_index))
                    }
                    None => {
                        let class = &a.class.metadata.name;
                        AllocationError::InvalidClaimOrClass(format!("class {class}{}", why(i)))
                    }
                }
            })?;
            if !is_selected {
                break;
            }
        }
        a.selector_results[candidate] = Some(is_selected);
        Ok(is_selected)
    }
}
