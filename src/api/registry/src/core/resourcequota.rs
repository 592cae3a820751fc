//! The API server's strategy for ResourceQuotas: validation and table cells.

mod scopes;

use std::collections::BTreeSet;

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::{Field, Map, Quantity, Report, core_v1};

use crate::pod_spec::resources::{round_to_millis, validate_quantity, validate_resource_name};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;

pub(crate) struct ResourceQuota;

impl Strategy for ResourceQuota {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["quota"],
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        core_v1::ResourceQuota::of_mut(object)
            .status()
            .set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = core_v1::ResourceQuota::of(object).spec();
        validate_resource_list(&mut errors, spec.hard());
        scopes::validate(&mut errors, spec);
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [scopes, old] =
            [new, old].map(|quota| core_v1::ResourceQuota::of(quota).spec().scopes());
        if BTreeSet::from_iter(scopes.texts()) != BTreeSet::from_iter(old.texts()) {
            errors.invalid(scopes, "field is immutable");
        }
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let status = core_v1::ResourceQuota::of(new).status();
        validate_resource_list(&mut errors, status.hard());
        validate_resource_list(&mut errors, status.used());
        errors
    }

    fn default(&self, object: &mut Value) {
        let mut quota = core_v1::ResourceQuota::of_mut(object);
        round_to_millis(quota.spec().hard());
        round_to_millis(quota.status().hard());
        round_to_millis(quota.status().used());
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let hard = core_v1::ResourceQuota::of(new).spec().hard();
        let amount = |name: &str| hard.entry(name).opt();
        let exceeding = |resource: &str| {
            let mut name = format!("requests.{resource}");
            if amount(&name).is_none() && matches!(resource, "cpu" | "memory") {
                name = resource.into();
            }
            let (request, limit) = (amount(&name)?, amount(&format!("limits.{resource}"))?);
            (request > limit).then(|| {
                format!(
                    "ResourceQuota {name} ({request}) should be less than limits.{resource} \
                     ({limit})"
                )
            })
        };
        ["cpu", "memory", "storage", "ephemeral-storage"]
            .into_iter()
            .filter(|_| old.is_none())
            .filter_map(exceeding)
            .collect()
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let status = core_v1::ResourceQuota::of(object).status();
        let cell = |of_limits: bool| {
            let hard = status
                .hard()
                .iter()
                .filter(|(name, _)| name.starts_with("limits.") == of_limits);
            let usages = hard.map(|(name, hard)| {
                let used = status.used().entry(name).cast::<str>().opt().unwrap_or("0");
                format!("{name}: {used}/{}", hard.cast::<str>().get())
            });
            Vec::from_iter(usages).join(", ").into()
        };
        vec![cell(false), cell(true)]
    }
}

fn validate_resource_list(errors: &mut Errors, amounts: Field<'_, Map<Quantity>>) {
    for (name, amount) in amounts.iter() {
        validate_resource_name(errors, amount, name);
        if !name.contains('/') && !scopes::is_standard_quota_resource(name) {
            errors.invalid_showing(amount, name, "must be a standard resource for quota");
        }
        validate_quantity(errors, amount, name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_update_errors, assert_warnings};
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn invalid_fields_are_reported() {
        let error_fields = |spec: Value| {
            error_paths(&ResourceQuota.validate(&empty_cluster_context(), &json!({"spec": spec})))
        };
        assert_eq!(
            error_fields(json!({"hard": {"pods": "1500m"}})),
            ["spec.hard[pods]"]
        );
        assert_eq!(
            error_fields(json!({"hard": {"count/pods": "1500m"}})),
            ["spec.hard[count/pods]"]
        );
        assert_eq!(
            error_fields(json!({"hard": {"nope": "1"}})),
            ["spec.hard[nope]", "spec.hard[nope]"]
        );
        assert_eq!(
            error_fields(json!({"scopes": ["Terminating", "NotTerminating"]})),
            ["spec.scopes"]
        );
        assert!(
            error_fields(json!({"hard": {"requests.cpu": "1500m", "count/deployments.apps": "3"}}))
                .is_empty()
        );
    }

    #[test]
    fn the_row_separates_requests_and_limits() {
        let o = json!({"metadata": {"name": "q"}, "status": {"hard": {"pods": "2", "limits.cpu": "1"}, "used": {"pods": "1"}}});
        let row = ResourceQuota.row("ResourceQuota", &o, Timestamp::UNIX_EPOCH);
        assert_eq!(
            (&row[1], &row[2]),
            (&json!("pods: 1/2"), &json!("limits.cpu: 0/1"))
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &ResourceQuota;
        let base = defaulted(
            kind,
            json!({"spec": {"scopes": ["BestEffort", "Terminating"]}}),
        );
        let cases = r#"
            {"hard": {"storage": "1"}} => ~.hard[storage] Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec", cases);
        let cases = r#"
            {"scopes": ["Terminating", "BestEffort"]} =>;
        "#;
        assert_update_errors(kind, &base, "/spec", cases);
        let cases = r#"
            {"hard": {"cpu": "2", "limits.cpu": "1"}} => should be less than limits.cpu;
        "#;
        assert_warnings(kind, &base, "/spec", cases);
    }
}
