//! Validates the spec of a ResourceSlice.

use kontiki_api::{Quantity, names};
use kontiki_json::Value;
use kontiki_model::resource_v1::{
    CapacityRequestPolicy, CapacityRequestPolicyRange, Counter, Device, DeviceAttribute,
    ResourceSliceSpec,
};
use kontiki_model::{Field, Map, Report};
use std::collections::HashSet;

use crate::pod_spec::affinity::validate_node_selector;
use crate::pod_spec::volumes::storage::validate_csi_driver_name;
use crate::resource::validation::{
    ITEMS_MAX, items_within_limit, unique_items_within_limit, validate_attribute_name,
    validate_binding_conditions, validate_device_taint, validate_pool_name,
};
use crate::validation::Errors;
use crate::validation::checks::Checks;

const DEVICES_MAX: usize = 128;
/// The maximum number of devices in a slice with taints or counters.
const DEVICES_WITH_TAINTS_OR_COUNTERS_MAX: usize = 64;
const COUNTER_SETS_MAX: usize = 8;
const CONSUMED_SETS_MAX: usize = 2;
const TAINTS_MAX: usize = 16;
const VALID_VALUES_MAX: usize = 10;
const ATTRIBUTE_BYTES_MAX: usize = 64;

pub(super) fn validate_spec(errors: &mut Errors, spec: Field<'_, ResourceSliceSpec>) {
    validate_csi_driver_name(errors, spec.driver());
    let pool = spec.pool();
    validate_pool_name(errors, pool.name());
    if pool.resource_slice_count().get() < 1 {
        errors.invalid(pool.resource_slice_count(), "must be greater than zero");
    }
    errors.check_minimum(
        pool.generation(),
        0,
        "must be greater than or equal to zero",
    );
    let why = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` \
        is required";
    validate_node_selection(errors, spec, why);
    let terms = spec.node_selector().node_selector_terms();
    if spec.node_selector().is_set() && terms.len() != 1 {
        errors.invalid(terms, "must have exactly one node selector term");
    }
    if !spec.devices().is_empty() && !spec.shared_counters().is_empty() {
        errors.invalid_showing(
            spec,
            "",
            "only one of `sharedCounters` or `devices` is allowed",
        );
    }
    let max = if spec
        .devices()
        .iter()
        .any(|d| !d.taints().is_empty() || !d.consumes_counters().is_empty())
    {
        DEVICES_WITH_TAINTS_OR_COUNTERS_MAX
    } else {
        DEVICES_MAX
    };
    for device in unique_items_within_limit(errors, spec.devices(), max, |d| d.name()) {
        validate_device(errors, device);
        if spec.per_device_node_selection().get() {
            let why = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when \
                `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
            validate_node_selection(errors, device.cast(), why);
        } else if device.node_name().is_set()
            || device.node_selector().is_set()
            || device.all_nodes().is_set()
        {
            let why = "`nodeName`, `nodeSelector` and `allNodes` can only be set if \
                `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
            errors.invalid_without_value(device, why);
        }
    }
    for set in unique_items_within_limit(errors, spec.shared_counters(), COUNTER_SETS_MAX, |s| {
        s.name()
    }) {
        validate_counters(errors, set.name(), set.counters());
    }
}

/// Exactly one field has to select the nodes. Devices have the same fields as the spec, except
/// `perDeviceNodeSelection`.
fn validate_node_selection(errors: &mut Errors, parent: Field<'_, ResourceSliceSpec>, why: &str) {
    let name = parent.node_name();
    if name.opt() == Some("") {
        errors.invalid(name, "must be either unset or set to a non-empty string");
    }
    errors.check_text_unless_empty(name, names::dns1123_subdomain_errors);
    if parent.node_selector().is_set() {
        validate_node_selector(errors, parent.node_selector());
    }
    let mut count = usize::from(!name.is_empty()) + usize::from(parent.node_selector().is_set());
    for flag in [parent.all_nodes(), parent.per_device_node_selection()] {
        match flag.opt() {
            Some(true) => count += 1,
            Some(false) => errors.invalid(flag, "must be either unset or set to true"),
            None => {}
        }
    }
    match count {
        0 => errors.required(parent, why),
        1 => {}
        _ => errors.invalid_showing(
            parent,
            Value::Null,
            format!("{why}, but multiple fields are set"),
        ),
    }
}

/// Validates a counter set, or a device's consumption of one.
fn validate_counters(
    errors: &mut Errors,
    set_name: Field<'_, str>,
    counters: Field<'_, Map<Counter>>,
) {
    errors.check_required_text(set_name, names::dns1123_label_errors);
    match counters.len() {
        0 => errors.required(counters, ""),
        n if n > ITEMS_MAX => errors.too_many(counters, n, ITEMS_MAX),
        _ => counters.keys().for_each(|name| {
            errors.invalid_each_showing(counters, name, names::dns1123_label_errors(name));
        }),
    }
}

fn validate_device(errors: &mut Errors, device: Field<'_, Device>) {
    errors.check_text(device.name(), names::dns1123_label_errors);
    let count = device.attributes().len() + device.capacity().len();
    if count > ITEMS_MAX {
        let why =
            format!("the total number of attributes and capacities must not exceed {ITEMS_MAX}");
        return errors.invalid_showing(device, count, why);
    }
    for (name, attribute) in device.attributes().iter() {
        validate_attribute_name(errors, name, device.attributes());
        validate_attribute(errors, attribute);
    }
    for (name, capacity) in device.capacity().iter() {
        validate_attribute_name(errors, name, device.capacity());
        match capacity.request_policy().present() {
            Some(policy) if device.allow_multiple_allocations().get() => {
                validate_request_policy(errors, policy, capacity.value().get());
            }
            Some(policy) => errors.forbidden(policy, "allowMultipleAllocations must be true"),
            None => {}
        }
    }
    for taint in items_within_limit(errors, device.taints(), TAINTS_MAX) {
        validate_device_taint(errors, taint);
    }
    for set in
        unique_items_within_limit(errors, device.consumes_counters(), CONSUMED_SETS_MAX, |s| {
            s.counter_set()
        })
    {
        validate_counters(errors, set.counter_set(), set.counters());
    }
    validate_binding_conditions(
        errors,
        device.binding_conditions(),
        device.binding_failure_conditions(),
    );
}

fn validate_attribute(errors: &mut Errors, attribute: Field<'_, DeviceAttribute>) {
    let version = attribute.version();
    let are_set = [
        attribute.bool().is_set(),
        attribute.int().is_set(),
        attribute.string().is_set(),
        version.is_set(),
    ];
    if are_set.iter().filter(|is_set| **is_set).count() != 1 {
        errors.invalid(attribute, "exactly one value must be specified");
    }
    errors.check_bytes(attribute.string(), ATTRIBUTE_BYTES_MAX);
    errors.check_bytes(version, ATTRIBUTE_BYTES_MAX);
    if version.opt().is_some_and(|v| !kontiki_cel::is_semver(v)) {
        errors.invalid(
            version,
            "must be a string compatible with semver.org spec 2.0.0",
        );
    }
}

fn validate_request_policy(
    errors: &mut Errors,
    policy: Field<'_, CapacityRequestPolicy>,
    capacity: Quantity,
) {
    let values = policy.valid_values();
    match (
        !values.is_empty(),
        policy.valid_range().is_set(),
        policy.default().opt(),
    ) {
        (false, false, _) => {}
        (true, true, _) => {
            let why = "exactly one policy can be specified, cannot specify \"validValues\" and \
                \"validRange\" at the same time";
            errors.forbidden(policy, why);
        }
        (true, false, None) => {
            errors.required(policy.default(), "required when validValues is defined");
        }
        (false, true, None) => {
            errors.required(policy.default(), "required when validRange is defined");
        }
        (false, true, Some(default)) => {
            validate_range(errors, policy.valid_range(), default, capacity);
        }
        (true, false, Some(default)) => {
            let mut previous = None;
            let mut has_default = false;
            let mut seen = HashSet::new();
            for field in items_within_limit(errors, values, VALID_VALUES_MAX) {
                let value = field.get();
                // Upstream tells values apart only by their whole units.
                if !seen.insert(value.to_int_rounded_up()) {
                    errors.duplicate(field);
                }
                if previous
                    .replace(value)
                    .is_some_and(|previous| previous > value)
                {
                    errors.invalid(field, "values must be sorted in ascending order");
                }
                if value > capacity {
                    errors.invalid(
                        field,
                        format!("option is larger than capacity value: {capacity}"),
                    );
                }
                has_default |= value == default;
            }
            if !has_default {
                let why = "default value is not valid according to the requestPolicy";
                errors.invalid(policy.default().reported_as(values), why);
            }
        }
    }
}

fn validate_range(
    errors: &mut Errors,
    range: Field<'_, CapacityRequestPolicyRange>,
    default: Quantity,
    capacity: Quantity,
) {
    let Some(min) = range.min().opt() else {
        return errors.required(range.min(), "required when validRange is defined");
    };
    let mut check = |is_valid: bool, at: Field<'_, Quantity>, value: Quantity, why: String| {
        if !is_valid {
            errors.invalid_showing(at, value.to_string(), why);
        }
    };
    let too_large = |what: &str| format!("{what} is larger than capacity value: {capacity}");
    check(min <= capacity, range.min(), min, too_large("min"));
    check(
        min <= default,
        range.min(),
        default,
        format!("default is less than min: {min}"),
    );
    if let Some(max) = range.max().opt() {
        check(
            min <= max,
            range.max(),
            min,
            format!("min is larger than max: {max}"),
        );
        check(max <= capacity, range.max(), max, too_large("max"));
        check(
            default <= max,
            range.max(),
            default,
            format!("default is more than max: {max}"),
        );
    }
    let Some(step) = range.step().opt() else {
        return;
    };
    if step <= Quantity::ZERO {
        return errors.invalid_showing(range.step(), step.to_string(), "must be greater than zero");
    }
    let first = min + step;
    check(
        first <= capacity,
        range.step(),
        step,
        too_large(&format!("one step {first}")),
    );
    // Upstream also refuses bounds above 64 bits. A `Quantity` is capped there.
    if min.is_negative() {
        let why = "must be greater than or equal to 0";
        return errors.invalid_showing(range.min(), min.to_string(), why);
    }
    for value in range.max().opt().into_iter().chain([default]) {
        let rest = (value - min)
            .to_int_rounded_up()
            .checked_rem(step.to_int_rounded_up());
        let why = format!("value is not a multiple of a given step ({step}) from ({min})");
        check(rest.is_none_or(|r| r == 0), range.step(), value, why);
    }
}
