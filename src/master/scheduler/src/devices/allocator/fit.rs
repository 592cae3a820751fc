//! Checks whether the device allocator can pick one more device: its use by other claims, its
//! taints, capacity and counters, and the constraints of the claim. No I/O.
//!
//! An *alternative* is one way to satisfy a request (its `exactly`, or a subrequest), a *candidate*
//! is a device that the node can access, and a *pick* assigns a candidate to an alternative. Both
//! are passed as indexes into the lists of the search. The *work budget* bounds the time of a
//! search; about eight comparisons count as one unit.

use std::collections::BTreeMap;

use kontiki_api::Quantity;
use kontiki_api::core_v1::TaintEffect;
use kontiki_api::taints::is_tolerated;
use kontiki_reconcile::devices::{Device, DeviceCapacity, ExactDeviceRequest, SerdeQuantity};

use super::{Pick, PoolDevice, Search, SearchResult};

/// Whether a list of requests in a constraint or a configuration applies to `request` or
/// `request/subrequest`.
pub(super) fn applies_to_request(requests: &[String], name: &str) -> bool {
    let parent = name.split_once('/').map_or(name, |(parent, _)| parent);
    requests.is_empty() || requests.iter().any(|r| r == name || r == parent)
}

/// The amount of a capacity that a request consumes, rounded up by the request policy. `None` if
/// the policy allows no such amount.
fn capacity_consumption(
    requested: Option<SerdeQuantity>,
    capacity: &DeviceCapacity,
) -> Option<SerdeQuantity> {
    let policy = &capacity.request_policy;
    let Some(requested) = requested else {
        return Some(policy.default.unwrap_or(capacity.value));
    };
    if !policy.valid_values.is_empty() {
        return policy
            .valid_values
            .iter()
            .copied()
            .find(|v| v.0 >= requested.0);
    }
    let Some(range) = &policy.valid_range else {
        return Some(requested);
    };
    let min = range.min.map_or(Quantity::ZERO, |m| m.0);
    let step = range
        .step
        .map(|s| s.0.to_int_rounded_up())
        .filter(|s| *s > 0);
    let rounded = match step {
        _ if requested.0 <= min => min,
        None => requested.0,
        Some(step) => {
            let above = requested
                .0
                .to_int_rounded_up()
                .checked_sub(min.to_int_rounded_up())?;
            let missing = (step - above % step) % step;
            Quantity::from_bytes(requested.0.to_int_rounded_up().checked_add(missing)?)
        }
    };
    range
        .max
        .is_none_or(|max| rounded <= max.0)
        .then_some(SerdeQuantity(rounded))
}

/// The capacity that a request consumes of a device that allows multiple allocations; empty for
/// other devices. `None` if the whole device is too small.
pub(super) fn requested_share(
    spec: &ExactDeviceRequest,
    device: &Device,
) -> Option<BTreeMap<String, SerdeQuantity>> {
    let requested = &spec.capacity.requests;
    let has_capacity = |(name, amount): (&String, &SerdeQuantity)| {
        let capacity = device.capacity.get(name);
        !amount.0.is_negative() && capacity.is_some_and(|c| amount.0 <= c.value.0)
    };
    if !requested.iter().all(has_capacity) {
        return None;
    }
    if !device.allow_multiple_allocations {
        return Some(BTreeMap::new());
    }
    let shares = device.capacity.iter().map(|(name, capacity)| {
        let amount = capacity_consumption(requested.get(name).copied(), capacity)?;
        (amount.0 <= capacity.value.0).then(|| (name.clone(), amount))
    });
    shares.collect()
}

/// The amount of a counter that a device consumes.
fn counter_consumption(device: &Device, set: &str, counter: &str) -> Quantity {
    let set_consumption = device
        .consumes_counters
        .iter()
        .find(|c| c.counter_set == set);
    let counter = set_consumption.and_then(|c| c.counters.get(counter));
    counter.map_or(Quantity::ZERO, |c| c.value.0)
}

impl Search<'_> {
    /// Returns the pick of a candidate for an alternative, if it is compatible with the earlier
    /// picks.
    pub(super) fn try_pick(
        &mut self,
        alternative: usize,
        candidate: usize,
    ) -> SearchResult<Option<Pick>> {
        let a = &self.alternatives[alternative];
        let (spec, device) = (a.spec, self.candidates[candidate].device.spec());
        let constraints = self.claims[a.claim_index].spec.devices.constraints.len();
        let taint_count = device.taints.len() + self.candidates[candidate].rule_taints.len();
        let comparisons = 1 + constraints + device.capacity.len() + taint_count;
        self.spend_work_budget(1 + (self.picks.len() + 1) * comparisons / 8)?;
        if !self.is_free(alternative, candidate)
            || !self.matches_selectors(alternative, candidate)?
        {
            return Ok(None);
        }
        let rule_taints = self.candidates[candidate].rule_taints.iter().copied();
        let mut taints = device.taints.iter().chain(rule_taints);
        let is_tainted = taints.any(|t| {
            matches!(
                t.effect.variant(),
                Some(TaintEffect::NoSchedule | TaintEffect::NoExecute)
            ) && !is_tolerated(&spec.tolerations, t)
        });
        if is_tainted
            || !self.meets_constraints(alternative, candidate)
            || !self.counters_suffice(candidate)?
        {
            return Ok(None);
        }
        Ok(self
            .capacity_to_consume(spec, candidate)
            .map(|consumed| Pick {
                alternative,
                candidate,
                consumed_capacity: consumed,
            }))
    }

    fn picks_of(&self, candidate: usize) -> impl Iterator<Item = &Pick> {
        self.picks.iter().filter(move |p| p.candidate == candidate)
    }

    /// Whether the other uses of a device allow this pick. Admin access ignores the uses by other
    /// claims.
    fn is_free(&self, alternative: usize, candidate: usize) -> bool {
        let (a, c) = (&self.alternatives[alternative], &self.candidates[candidate]);
        let mut picks = self.picks_of(candidate);
        match (
            a.spec.admin_access,
            c.device.spec().allow_multiple_allocations,
        ) {
            (true, true) => true,
            (true, false) => {
                !picks.any(|p| self.alternatives[p.alternative].claim_index == a.claim_index)
            }
            (false, true) => c
                .usage_by_other_claims
                .is_none_or(|u| u.exclusive_allocations == 0),
            (false, false) => c.usage_by_other_claims.is_none() && picks.next().is_none(),
        }
    }

    /// The [`requested_share`] of a device, if its other uses leave that much.
    fn capacity_to_consume(
        &self,
        spec: &ExactDeviceRequest,
        candidate: usize,
    ) -> Option<BTreeMap<String, SerdeQuantity>> {
        let c = &self.candidates[candidate];
        let share = requested_share(spec, c.device.spec())?;
        let is_left = |(name, amount): (&String, &SerdeQuantity)| {
            let used_by_others = c
                .usage_by_other_claims
                .and_then(|u| u.consumed_capacity.get(name))
                .copied();
            let picked = self
                .picks_of(candidate)
                .filter_map(|p| p.consumed_capacity.get(name));
            let sum = picked
                .map(|a| a.0)
                .chain(used_by_others)
                .fold(amount.0, |a, b| a + b);
            sum <= c.device.spec().capacity[name].value.0
        };
        share.iter().all(is_left).then_some(share)
    }

    /// Whether the counters of its pool suffice for a device. A device that is already in use
    /// consumes no further counters.
    fn counters_suffice(&mut self, candidate: usize) -> SearchResult {
        let c = &self.candidates[candidate];
        let (pool, content, usage, device) =
            (c.pool, c.pool_content, c.pool_usage, c.device.spec());
        let is_counted =
            c.usage_by_other_claims.is_some() || self.picks_of(candidate).next().is_some();
        if is_counted || device.consumes_counters.is_empty() {
            return Ok(true);
        }
        let mut picked: Vec<usize> = self.picks.iter().map(|p| p.candidate).collect();
        picked.retain(|p| {
            self.candidates[*p].pool == pool && self.candidates[*p].usage_by_other_claims.is_none()
        });
        picked.sort_unstable();
        picked.dedup();
        for consumption in &device.consumes_counters {
            let set = consumption.counter_set.as_str();
            for (name, counter) in &consumption.counters {
                let key = (pool, set, name.as_str());
                let is_known = self.counters_left.contains_key(&key);
                let uncounted = if is_known { 0 } else { content.devices.len() };
                self.spend_work_budget(1 + picked.len() + uncounted / 8)?;
                let remaining = *self.counters_left.entry(key).or_insert_with(|| {
                    let devices = content.devices.iter().map(PoolDevice::spec);
                    let used = devices.filter(|d| usage.is_some_and(|u| u.contains_key(&d.name)));
                    // The counter exists, because a pool whose devices refer to unknown counters is
                    // invalid.
                    used.fold(content.counters[set][name], |remaining, d| {
                        remaining - counter_consumption(d, set, name)
                    })
                });
                let picked = picked.iter().map(|p| self.candidates[*p].device.spec());
                if picked.fold(counter.value.0, |sum, d| {
                    sum + counter_consumption(d, set, name)
                }) > remaining
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn meets_constraints(&self, alternative: usize, candidate: usize) -> bool {
        let a = &self.alternatives[alternative];
        let constraints = self.claims[a.claim_index].spec.devices.constraints.iter();
        constraints
            .filter(|c| applies_to_request(&c.requests, &a.name))
            .all(|constraint| {
                let (name, is_equal) =
                    match (&constraint.match_attribute, &constraint.distinct_attribute) {
                        (Some(name), _) => (name, true),
                        (None, Some(name)) => (name, false),
                        (None, None) => return false,
                    };
                let attribute = |candidate: usize| {
                    let c = &self.candidates[candidate];
                    c.device.spec().attribute(&c.pool.driver, name)
                };
                let is_constrained = |p: &&Pick| {
                    let other = &self.alternatives[p.alternative];
                    other.claim_index == a.claim_index
                        && applies_to_request(&constraint.requests, &other.name)
                };
                let (value, mut others) = (
                    attribute(candidate),
                    self.picks.iter().filter(is_constrained),
                );
                value.is_some() && others.all(|p| (attribute(p.candidate) == value) == is_equal)
            })
    }
}
