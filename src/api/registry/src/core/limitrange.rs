//! The API server's strategy for LimitRanges: defaults and validation.

use std::collections::BTreeSet;

use kontiki_api::field::Error;
use kontiki_api::object::name;
use kontiki_api::{Quantity, names};
use kontiki_json::Value;
use kontiki_model::core_v1::{LimitRangeItem, LimitType, ResourceName};
use kontiki_model::{Enum, Field, FieldMut, Map, Report, core_v1};

use crate::pod_spec::resources::{
    is_native_resource, round_to_millis, validate_container_resource_name, validate_resource_name,
};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

pub(crate) struct LimitRange;

impl Strategy for LimitRange {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["limits"],
            allow_create_on_update: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        for mut limit in core_v1::LimitRange::of_mut(object).spec().limits().items() {
            default_limit(&mut limit);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        if name(object).is_empty() {
            let uid = kontiki_api::object::uid(object).to_owned();
            core_v1::LimitRange::of_mut(object)
                .metadata()
                .name()
                .set(&uid);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let mut seen = Seen::new();
        for limit in core_v1::LimitRange::of(object).spec().limits().iter() {
            let kind = limit.type_();
            let mut messages = names::qualified_name_errors(kind.get());
            if messages.is_empty() && !kind.get().contains('/') && kind.variant().is_none() {
                messages.push("must be a standard limit type or fully qualified".into());
            }
            errors.invalid_each(kind, messages);
            errors.check_unique(kind, &mut seen);
            validate_limit(&mut errors, limit);
        }
        errors
    }
}

/// For containers, the default limit is `max`, and the default request is `default` or `min`.
fn default_limit(limit: &mut FieldMut<'_, LimitRangeItem>) {
    round_to_millis(limit.max());
    round_to_millis(limit.min());
    round_to_millis(limit.default());
    round_to_millis(limit.default_request());
    round_to_millis(limit.max_limit_request_ratio());
    if !limit.read().type_().is(LimitType::Container) {
        return;
    }
    // Of entries with the same name, the last one counts.
    let merged = |lists: &[Field<'_, Map<Quantity>>]| {
        let entries = lists.iter().flat_map(Field::<Map<Quantity>>::iter);
        kontiki_json::Map::from_iter(
            entries.filter_map(|(name, amount)| Some((name.to_owned(), amount.json()?.clone()))),
        )
    };
    let given = limit.read();
    let limits = merged(&[given.max(), given.default()]);
    let requests = merged(&[
        given.min(),
        given.max(),
        given.default(),
        given.default_request(),
    ]);
    if !limits.is_empty() {
        limit.default().set_json(limits);
    }
    if !requests.is_empty() {
        limit.default_request().set_json(requests);
    }
}

fn validate_limit(errors: &mut Errors, limit: Field<'_, LimitRangeItem>) {
    let kind = limit.type_();
    let mut lists = vec![limit.max(), limit.min(), limit.max_limit_request_ratio()];
    for defaults in [limit.default(), limit.default_request()] {
        if !kind.is(LimitType::Pod) {
            lists.push(defaults);
        } else if !defaults.is_empty() {
            errors.forbidden(defaults, "may not be specified when `type` is 'Pod'");
        }
    }
    let mut resources = BTreeSet::new();
    for (name, amount) in lists.iter().flat_map(Field::<Map<Quantity>>::iter) {
        if kind.is(LimitType::Pod) || kind.is(LimitType::Container) {
            validate_container_resource_name(errors, amount, name);
        } else {
            validate_resource_name(errors, amount, name);
        }
        resources.insert(name);
    }
    let storage = ResourceName::Storage.as_str();
    if kind.is(LimitType::PersistentVolumeClaim)
        && !limit.min().entry(storage).is_set()
        && !limit.max().entry(storage).is_set()
    {
        let why = "either minimum or maximum storage value is required, but neither was provided";
        errors.push(Error::required(&limit.error_path().child("limits"), why));
    }
    for resource in resources {
        validate_order(errors, limit, resource);
    }
}

/// Each of `min`, `defaultRequest`, `default` and `max` may not exceed the next.
fn validate_order(errors: &mut Errors, limit: Field<'_, LimitRangeItem>, resource: &str) {
    let defaults = if limit.type_().is(LimitType::Pod) {
        Field::unset()
    } else {
        limit
    };
    let [min, max, default, request, ratio] = [
        limit.min(),
        limit.max(),
        defaults.default(),
        defaults.default_request(),
        limit.max_limit_request_ratio(),
    ]
    .map(|list| list.entry(resource));
    // The field to report, the lower value with its name, and the higher one.
    for (field, low_name, low, high_name, high) in [
        (min, "min", min, "max", max),
        (request, "min", min, "default request", request),
        (request, "default request", request, "max", max),
        (
            request,
            "default request",
            request,
            "default limit",
            default,
        ),
        (min.reported_as(default), "min", min, "default", default),
        (max.reported_as(default), "default", default, "max", max),
    ] {
        if let (Some(low), Some(high)) = (low.opt(), high.opt())
            && low > high
        {
            errors.invalid(
                field,
                format!("{low_name} value {low} is greater than {high_name} value {high}"),
            );
        }
    }
    if let Some(value) = ratio.opt() {
        let one = Quantity::from_units(1);
        if value < one {
            errors.invalid(ratio, format!("ratio {value} is less than 1"));
        }
        if let Some(bound) = max.opt().zip(min.opt()).map(|(max, min)| max.ratio(min))
            && value.ratio(one) > bound
        {
            errors.invalid(
                ratio,
                format!("ratio {value} is greater than max/min = {bound:.6}"),
            );
        }
    }
    if let (Some(limit), Some(value)) = (default.opt(), request.opt())
        && limit != value
        && (!is_native_resource(resource) || resource.starts_with("hugepages-"))
    {
        let why = format!(
            "default value {limit} must equal to defaultRequest value {value} in {resource}"
        );
        errors.invalid(request, why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};
    use kontiki_json::json;

    fn defaulted_limit_range(limit: Value) -> Value {
        defaulted(&LimitRange, json!({"spec": {"limits": [limit]}}))
    }

    #[test]
    fn defaults_follow_from_max_and_min() {
        let o = defaulted_limit_range(
            json!({"type": "Container", "max": {"cpu": "2"}, "min": {"cpu": "1", "memory": "1Gi"}}),
        );
        let limit = &o["spec"]["limits"][0];
        assert_eq!(limit["default"], json!({"cpu": "2"}));
        assert_eq!(
            limit["defaultRequest"],
            json!({"cpu": "2", "memory": "1Gi"})
        );
    }

    #[test]
    fn min_default_and_max_are_in_order() {
        let o = defaulted_limit_range(
            json!({"type": "Container", "max": {"cpu": "2"}, "min": {"cpu": "3"}, "default": {"cpu": "1"}}),
        );
        assert_eq!(
            error_paths(&LimitRange.validate(&empty_cluster_context(), &o)),
            [
                "spec.limits[0].min[cpu]",
                "spec.limits[0].defaultRequest[cpu]",
                "spec.limits[0].default[cpu]"
            ]
        );
        let o = defaulted_limit_range(json!({"type": "Pod", "default": {"cpu": "1"}}));
        assert_eq!(
            error_paths(&LimitRange.validate(&empty_cluster_context(), &o)),
            ["spec.limits[0].default"]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &LimitRange;
        let base = defaulted(kind, json!({"spec": {"limits": [{"type": "Container"}]}}));
        let cases = r#"
            {"type": "Foo"} => ~.type Invalid;
            {"type": "PersistentVolumeClaim"} => ~.limits Required;
            {"type": "Pod", "max": {"storage": "1"}} => ~.max[storage] Invalid;
            {"maxLimitRequestRatio": {"cpu": "500m"}} => ~.maxLimitRequestRatio[cpu] Invalid;
            {"min": {"cpu": "1"}, "max": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "3"}} =>
                ~.maxLimitRequestRatio[cpu] Invalid;
            {"default": {"a.b/c": "2"}, "defaultRequest": {"a.b/c": "1"}} =>
                ~.defaultRequest[a.b/c] Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec/limits/0", cases);
    }
}
