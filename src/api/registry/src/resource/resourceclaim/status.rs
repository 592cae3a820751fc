//! Validates the status of a ResourceClaim.

use std::collections::HashSet;

use kontiki_api::field::Error;
use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::resource_v1::{
    AllocatedDeviceStatus, AllocationResult, ResourceClaim, ResourceClaimSpec,
};
use kontiki_model::{Field, Report};

use super::spec::{validate_admin_access, validate_request_reference, validate_request_references};
use crate::pod_spec::affinity::validate_node_selector;
use crate::pod_spec::volumes::storage::validate_csi_driver_name;
use crate::resource::validation::{
    ITEMS_MAX, items_within_limit, unique_items_within_limit, validate_binding_conditions,
    validate_opaque_config, validate_opaque_json, validate_pool_name,
};
use crate::strategy::Context;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::conditions::validate_conditions;
use crate::validation::network::{parse_legacy_cidr, validate_canonical};

const CONSUMERS_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const ADDRESSES_MAX: usize = 16;

const INTERFACE_BYTES_MAX: usize = 256;

const HARDWARE_ADDRESS_BYTES_MAX: usize = 128;

/// Identifies a device, or a share of it, in results and in `status.devices`.
fn device_id(device: Field<'_, AllocatedDeviceStatus>) -> [&str; 4] {
    [
        device.driver(),
        device.pool(),
        device.device(),
        device.share_id(),
    ]
    .map(|part| part.get())
}

fn allocated_device_ids(claim: &Value) -> HashSet<[&str; 4]> {
    let results = ResourceClaim::of(claim)
        .status()
        .allocation()
        .devices()
        .results();
    results
        .iter()
        .map(|result| device_id(result.cast()))
        .collect()
}

/// Removes the status of devices that an update deallocates.
pub(super) fn drop_status_of_deallocated_devices(new: &mut Value, old: &Value) {
    let kept = allocated_device_ids(new);
    let mut deallocated = allocated_device_ids(old);
    deallocated.retain(|id| !kept.contains(id));
    let deallocated = HashSet::<String>::from_iter(deallocated.iter().map(|id| id.join("/")));
    let mut claim = ResourceClaim::of_mut(new);
    let mut status = claim.status();
    status
        .devices()
        .retain(|device| !deallocated.contains(&device_id(device).join("/")));
    if status.read().devices().is_empty() {
        status.devices().remove();
    }
}

pub(super) fn validate_status(cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
    let mut errors = Errors::new();
    let claim = ResourceClaim::of(new);
    let status = claim.status();
    let old = ResourceClaim::of(old).status();
    let mut has_new_consumers = false;
    for consumer in
        unique_items_within_limit(&mut errors, status.reserved_for(), CONSUMERS_MAX, |c| {
            c.uid()
        })
    {
        for field in [consumer.resource(), consumer.name(), consumer.uid()] {
            errors.check_not_empty(field);
        }
        has_new_consumers |= claim.metadata().deletion_timestamp().is_set()
            && !old.reserved_for().iter().any(|old| old.equals(consumer));
    }
    if !status.reserved_for().is_empty() && !status.allocation().is_set() {
        errors.forbidden(
            status.reserved_for(),
            "may not be specified when `allocated` is not set",
        );
    } else if has_new_consumers {
        let why = "new entries may not be added while `deallocationRequested` or \
            `deletionTimestamp` are set";
        errors.forbidden(status.reserved_for(), why);
    }
    match (status.allocation().present(), old.allocation().present()) {
        (Some(allocation), Some(old)) => errors.check_immutable(allocation, old),
        (Some(allocation), None) => validate_allocation(&mut errors, cx, allocation, claim.spec()),
        (None, _) => {}
    }
    let allocated = allocated_device_ids(new);
    let mut seen = HashSet::new();
    for device in items_within_limit(&mut errors, status.devices(), ITEMS_MAX) {
        let id = device_id(device);
        let text = id.join("/");
        let text = text.trim_end_matches('/');
        if !allocated.contains(&id) {
            errors.invalid_showing(device, text, "must be an allocated device in the claim");
        }
        if !seen.insert(id) {
            errors.push(Error::duplicate(&device.error_path(), text));
        }
        validate_device_id(&mut errors, device);
        validate_device_status(&mut errors, device);
    }
    errors
}

fn validate_allocation(
    errors: &mut Errors,
    cx: &Context<'_>,
    allocation: Field<'_, AllocationResult>,
    spec: Field<'_, ResourceClaimSpec>,
) {
    if allocation.node_selector().is_set() {
        validate_node_selector(errors, allocation.node_selector());
    }
    for result in items_within_limit(errors, allocation.devices().results(), ITEMS_MAX) {
        validate_request_reference(errors, result.request(), spec);
        validate_device_id(errors, result.cast());
        validate_binding_conditions(
            errors,
            result.binding_conditions(),
            result.binding_failure_conditions(),
        );
        validate_admin_access(errors, cx, result.admin_access());
    }
    // The limit is doubled: the list has the configuration of both the DeviceClasses and the claim.
    for configuration in items_within_limit(errors, allocation.devices().config(), 2 * ITEMS_MAX) {
        errors.check_required_known(configuration.source());
        validate_request_references(errors, configuration.requests(), spec);
        validate_opaque_config(errors, configuration.opaque());
    }
}

fn uuid_errors(uid: &str) -> Vec<String> {
    let is_digit = |b: u8| matches!(b, b'0'..=b'9' | b'a'..=b'f' | b'-');
    if uid.bytes().all(is_digit) && uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        return Vec::new();
    }
    let why = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters";
    vec![why.to_owned()]
}

fn validate_device_status(errors: &mut Errors, device: Field<'_, AllocatedDeviceStatus>) {
    errors.check_items(device.conditions(), CONDITIONS_MAX);
    validate_conditions(errors, device.conditions());
    if device.data().is_set() {
        validate_opaque_json(errors, device.data());
    }
    let network = device.network_data();
    errors.check_bytes(network.interface_name(), INTERFACE_BYTES_MAX);
    errors.check_bytes(network.hardware_address(), HARDWARE_ADDRESS_BYTES_MAX);
    for address in unique_items_within_limit(errors, network.ips(), ADDRESSES_MAX, |ip| ip) {
        let parsed = parse_legacy_cidr(address.get());
        if parsed.is_none() {
            let why = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
            errors.invalid(address, why);
        }
        validate_canonical(errors, address, parsed);
    }
}

fn validate_device_id(errors: &mut Errors, device: Field<'_, AllocatedDeviceStatus>) {
    validate_csi_driver_name(errors, device.driver());
    validate_pool_name(errors, device.pool());
    errors.check_text(device.device(), names::dns1123_label_errors);
    errors.check_text_if_set(device.share_id(), uuid_errors);
}
