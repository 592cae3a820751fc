//! Validates the spec of a ResourceClaim, also within a ResourceClaimTemplate.

use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::core_v1::Namespace;
use kontiki_model::resource_v1::{
    DeviceAllocationMode, DeviceRequest, DeviceTolerationOperator, ExactDeviceRequest,
    ResourceClaimSpec,
};
use kontiki_model::{Field, List, Report};

use crate::resource::validation::{
    ITEMS_MAX, items_within_limit, unique_items_within_limit, validate_attribute_name,
    validate_opaque_config, validate_selectors,
};
use crate::strategy::Context;
use crate::validation::Errors;
use crate::validation::checks::Checks;

const SUBREQUESTS_MAX: usize = 8;
/// The label of namespaces in which claims can have admin access.
const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";

/// Validates a claim's spec.
pub(in crate::resource) fn validate_spec(
    errors: &mut Errors,
    cx: &Context<'_>,
    spec: Field<'_, ResourceClaimSpec>,
) {
    let devices = spec.devices();
    for request in unique_items_within_limit(errors, devices.requests(), ITEMS_MAX, |r| r.name()) {
        errors.check_text(request.name(), names::dns1123_label_errors);
        let why = "exactly one of `exactly` or `firstAvailable` is required";
        match (
            request.exactly().is_set(),
            !request.first_available().is_empty(),
        ) {
            (false, false) => errors.required(request, why),
            (true, true) => errors.invalid_showing(
                request,
                Value::Null,
                format!("{why}, but multiple fields are set"),
            ),
            (true, false) => {
                validate_request(errors, request.exactly());
                validate_admin_access(
                    errors,
                    cx,
                    request.exactly().reported_as(request).admin_access(),
                );
            }
            (false, true) => {
                for subrequest in unique_items_within_limit(
                    errors,
                    request.first_available(),
                    SUBREQUESTS_MAX,
                    |s| s.name(),
                ) {
                    errors.check_text(subrequest.name(), names::dns1123_label_errors);
                    validate_request(errors, subrequest.cast());
                }
            }
        }
    }
    for constraint in items_within_limit(errors, devices.constraints(), ITEMS_MAX) {
        validate_request_references(errors, constraint.requests(), spec);
        let Some(name) = constraint
            .match_attribute()
            .present()
            .or(constraint.distinct_attribute().present())
        else {
            let why = r#"exactly one of "matchAttribute" or "distinctAttribute" is required"#;
            errors.required(constraint, why);
            continue;
        };
        validate_attribute_name(errors, name.get(), name);
        if !name.get().contains('/') {
            let why = "a fully qualified name must be a domain and a name separated by a slash";
            errors.invalid(name, why);
        }
    }
    for configuration in items_within_limit(errors, devices.config(), ITEMS_MAX) {
        validate_request_references(errors, configuration.requests(), spec);
        validate_opaque_config(errors, configuration.opaque());
    }
}

/// Admin access reaches devices that pods of other namespaces use, so the namespace must have a
/// label that allows it.
pub(super) fn validate_admin_access(
    errors: &mut Errors,
    cx: &Context<'_>,
    access: Field<'_, bool>,
) {
    if !access.get() {
        return;
    }
    let namespace = cx.objects.get("", "namespaces", "", cx.namespace);
    let is_allowed = namespace.is_some_and(|namespace| {
        let labels = Namespace::of(&namespace).metadata().labels();
        labels.entry(ADMIN_ACCESS_LABEL).get() == "true"
    });
    if !is_allowed {
        let why = format!(
            "admin access to devices requires the `{ADMIN_ACCESS_LABEL}: true` label on the containing namespace"
        );
        errors.forbidden(access, why);
    }
}

/// Validates the field `requests` of a constraint or a configuration.
pub(super) fn validate_request_references(
    errors: &mut Errors,
    names: Field<'_, List<str>>,
    spec: Field<'_, ResourceClaimSpec>,
) {
    for name in unique_items_within_limit(errors, names, ITEMS_MAX, |name| name) {
        validate_request_reference(errors, name, spec);
    }
}

pub(super) fn validate_request_reference(
    errors: &mut Errors,
    name: Field<'_, str>,
    spec: Field<'_, ResourceClaimSpec>,
) {
    let parts = Vec::from_iter(name.get().splitn(3, '/'));
    if parts.len() < 3 {
        for part in &parts {
            errors.invalid_each(name, names::dns1123_label_errors(part));
        }
    }
    let is_named = |request: Field<'_, DeviceRequest>| {
        let mut subrequests = request.first_available().iter().take(SUBREQUESTS_MAX);
        match parts[..] {
            [first] => request.name().get() == first,
            [first, second] => {
                request.name().get() == first && subrequests.any(|s| s.name().get() == second)
            }
            _ => false,
        }
    };
    if !spec
        .devices()
        .requests()
        .iter()
        .take(ITEMS_MAX)
        .any(is_named)
    {
        let why = "must be the name of a request in the claim or the name of a request and a \
            subrequest separated by '/'";
        errors.invalid(name, why);
    }
}

fn validate_request(errors: &mut Errors, request: Field<'_, ExactDeviceRequest>) {
    errors.check_required_text(request.device_class_name(), names::dns1123_subdomain_errors);
    validate_selectors(errors, request.selectors());
    let count = request.count();
    match errors.check_known(request.allocation_mode()) {
        Some(DeviceAllocationMode::All) if count.get() != 0 => {
            errors.invalid(count, "must not be specified when allocationMode is 'All'");
        }
        Some(DeviceAllocationMode::ExactCount) if count.get() <= 0 => {
            errors.invalid(count, "must be greater than zero");
        }
        _ => {}
    }
    for toleration in request.tolerations().iter() {
        let value = toleration.value();
        errors.check_text_unless_empty(toleration.key(), names::qualified_name_errors);
        match errors.check_required_known(toleration.operator()) {
            Some(DeviceTolerationOperator::Exists) if !value.is_empty() => {
                errors.invalid(value, "must be empty for operator `Exists`");
            }
            Some(_) => errors.check_text(value, names::label_value_errors),
            None => {}
        }
        if !toleration.effect().is_empty() {
            errors.check_known(toleration.effect());
        }
    }
}
