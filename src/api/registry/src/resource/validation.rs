//! Validation that the kinds of `resource.k8s.io` share, with upstream's limits.

use kontiki_api::names;
use kontiki_cel::DeviceSelector;
use kontiki_json::Value;
use kontiki_model::resource_v1::{DeviceTaint, OpaqueDeviceConfiguration};
use kontiki_model::{Field, Json, List, Report, resource_v1};

use crate::pod_spec::volumes::storage::validate_csi_driver_name;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

/// The maximum number of requests, constraints, configurations, selectors and results.
pub(super) const ITEMS_MAX: usize = 32;

/// The longest expression, and the largest parameters or data of a driver.
const TEXT_BYTES_MAX: usize = 10 << 10;

const IDENTIFIER_BYTES_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;

/// The items of a list. A list with more than `max` items is an error, and yields no items.
pub(super) fn items_within_limit<'a, T: ?Sized>(
    errors: &mut Errors,
    list: Field<'a, List<T>>,
    max: usize,
) -> impl Iterator<Item = Field<'a, T>> + Clone + use<'a, T> {
    list.iter().take(if errors.check_items(list, max) {
        max
    } else {
        0
    })
}

/// Like [`items_within_limit`], and also requires that the `id` is unique among the items.
pub(super) fn unique_items_within_limit<'a, T: ?Sized>(
    errors: &mut Errors,
    list: Field<'a, List<T>>,
    max: usize,
    id: fn(Field<'a, T>) -> Field<'a, str>,
) -> impl Iterator<Item = Field<'a, T>> + Clone + use<'a, T> {
    let items = items_within_limit(errors, list, max);
    let mut seen = Seen::new();
    for item in items.clone() {
        errors.check_unique(id(item).reported_as(item), &mut seen);
    }
    items
}

/// Validates the selectors of a class or a request.
pub(super) fn validate_selectors(
    errors: &mut Errors,
    selectors: Field<'_, List<resource_v1::DeviceSelector>>,
) {
    for selector in items_within_limit(errors, selectors, ITEMS_MAX) {
        let expression = selector.cel().expression();
        if !selector.cel().is_set() {
            errors.required(selector.cel(), "");
        } else if errors.check_bytes(expression, TEXT_BYTES_MAX) {
            match DeviceSelector::compile(expression.get()) {
                Err(why) => errors.invalid(expression, why.to_string()),
                Ok(s) if s.is_too_complex() => {
                    errors.forbidden(expression, "too complex, exceeds cost limit");
                }
                Ok(_) => {}
            }
        }
    }
}

/// Validates the configuration for a driver.
pub(super) fn validate_opaque_config(
    errors: &mut Errors,
    opaque: Field<'_, OpaqueDeviceConfiguration>,
) {
    if !opaque.is_set() {
        return errors.required(opaque, "");
    }
    validate_csi_driver_name(errors, opaque.driver());
    validate_opaque_json(errors, opaque.parameters());
}

/// Validates JSON that only a driver reads.
pub(super) fn validate_opaque_json(errors: &mut Errors, data: Field<'_, Json>) {
    match data.json() {
        None => errors.required(data, ""),
        Some(value) if value.to_string().len() > TEXT_BYTES_MAX => {
            errors.too_long(data, TEXT_BYTES_MAX);
        }
        Some(Value::Object(_)) => {}
        Some(_) => errors.invalid_showing(data, "<value omitted>", "must be a valid JSON object"),
    }
}

/// Validates `bindingConditions` and `bindingFailureConditions` of a device or a result.
pub(super) fn validate_binding_conditions(
    errors: &mut Errors,
    conditions: Field<'_, List<str>>,
    failures: Field<'_, List<str>>,
) {
    for list in [conditions, failures] {
        for name in unique_items_within_limit(errors, list, BINDING_CONDITIONS_MAX, |name| name) {
            errors.check_text(name, names::qualified_name_errors);
        }
    }
    for name in failures
        .iter()
        .take(BINDING_CONDITIONS_MAX)
        .filter(|name| conditions.contains(name.get()))
    {
        errors.invalid(
            name,
            "bindingFailureConditions must not overlap with bindingConditions",
        );
    }
    match (conditions.is_empty(), failures.is_empty()) {
        (true, false) => errors.invalid(
            conditions,
            "bindingConditions are required to use bindingFailureConditions",
        ),
        (false, true) => errors.invalid(
            failures,
            "bindingFailureConditions are required to use bindingConditions",
        ),
        _ => {}
    }
}

pub(super) fn validate_pool_name(errors: &mut Errors, name: Field<'_, str>) {
    errors.check_bytes(name, names::DNS_SUBDOMAIN_BYTES_MAX);
    // One part is enough, because each error repeats the name.
    errors.check_required_text(name, |name| {
        name.split('/')
            .map(names::dns1123_subdomain_errors)
            .find(|m| !m.is_empty())
            .unwrap_or_default()
    });
}

pub(super) fn validate_device_taint(errors: &mut Errors, taint: Field<'_, DeviceTaint>) {
    errors.check_text(taint.key(), names::qualified_name_errors);
    errors.check_text(taint.value(), names::label_value_errors);
    errors.check_required_known(taint.effect());
}

/// The name of an attribute or capacity is a C identifier, with or without a domain.
pub(super) fn validate_attribute_name<T: ?Sized>(
    errors: &mut Errors,
    name: &str,
    at: Field<'_, T>,
) {
    let (domain, id) = name
        .split_once('/')
        .map_or((None, name), |(domain, id)| (Some(domain), id));
    match domain {
        Some("") => errors.invalid_showing(at, "", "the domain must not be empty"),
        Some(domain) => {
            validate_csi_driver_name(errors, Field::root(&domain.into()).reported_as(at));
        }
        None => {}
    }
    if id.len() > IDENTIFIER_BYTES_MAX {
        errors.too_long(at, IDENTIFIER_BYTES_MAX);
    }
    if !id.starts_with(|c: char| !c.is_ascii_digit())
        || !id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
    {
        let why = "a valid C identifier must start with alphabetic character or '_', followed by \
            a string of alphanumeric characters or '_'";
        errors.invalid_showing(
            at,
            id,
            names::regex_error(
                why,
                "[A-Za-z_][A-Za-z0-9_]*",
                &["my_name", "MY_NAME", "MyName"],
            ),
        );
    }
}
