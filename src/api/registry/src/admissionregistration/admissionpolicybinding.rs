//! The strategy of ValidatingAdmissionPolicyBindings and MutatingAdmissionPolicyBindings, which set
//! the parameters and the scope of a policy: validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::admissionregistration_v1::{
    ValidatingAdmissionPolicyBinding as Binding, ValidationAction,
};
use kontiki_model::{Enum, Field, List, Report};

use super::admission_rules::default_match_criteria;
use super::admissionpolicy::UNSET_CELL_TEXT;
use super::policy_validation::{
    validate_match_resources, validate_mutating_operations, validate_param_ref,
};
use crate::printers::cells::selector_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

pub(crate) struct AdmissionPolicyBinding {
    /// Whether the kind is MutatingAdmissionPolicyBinding.
    pub(crate) mutating: bool,
}

impl Strategy for AdmissionPolicyBinding {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unqualified_finalizers: true,
            categories: &["api-extensions"],
            has_generation: true,
            allow_unconditional_update: false,
            // Discovery's `storageVersionHash` is computed from the version that upstream stores.
            storage_version_for_hash: self.mutating.then_some("v1beta1"),
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        if let Some(criteria) = Binding::of_mut(object).spec().match_resources().present() {
            default_match_criteria(criteria);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = Binding::of(object).spec();
        errors.check_required_text(spec.policy_name(), names::dns1123_subdomain_errors);
        if spec.param_ref().is_set() {
            validate_param_ref(&mut errors, spec.param_ref());
        }
        validate_match_resources(&mut errors, spec.match_resources());
        if self.mutating {
            validate_mutating_operations(&mut errors, spec.match_resources());
        } else {
            validate_actions(&mut errors, spec.validation_actions());
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = Binding::of(object).spec();
        let params = spec.param_ref();
        let param_ref = match (params.namespace().get(), params.name().get()) {
            (_, "") if params.selector().is_set() => selector_cell(params.selector()),
            (_, "") => UNSET_CELL_TEXT.into(),
            ("", name) => format!("*/{name}").into(),
            (namespace, name) => format!("{namespace}/{name}").into(),
        };
        vec![spec.policy_name().get().into(), param_ref]
    }
}

fn validate_actions(errors: &mut Errors, actions: Field<'_, List<ValidationAction>>) {
    errors.check_has_items(actions, "at least one validation action is required");
    let mut seen = Seen::new();
    for action in actions.iter() {
        errors.check_known(action);
        errors.check_unique(action, &mut seen);
    }
    if seen.contains(ValidationAction::Deny.as_str())
        && seen.contains(ValidationAction::Warn.as_str())
    {
        let why = "must not contain both Deny and Warn (repeating the same validation failure \
            information in the API response and headers serves no purpose)";
        errors.invalid(actions, why);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn deny_and_warn_exclude_each_other() {
        let s = AdmissionPolicyBinding { mutating: false };
        let error_fields = |actions: Value| {
            error_paths(&s.validate(
                &empty_cluster_context(),
                &json!({"spec": {"policyName": "p", "validationActions": actions}}),
            ))
        };
        assert!(error_fields(json!(["Warn", "Audit"])).is_empty());
        assert_eq!(error_fields(json!([])), ["spec.validationActions"]);
        assert_eq!(
            error_fields(json!(["Deny", "Warn"])),
            ["spec.validationActions"]
        );
    }

    #[test]
    fn both_kinds_have_a_generation_and_need_a_version_to_be_updated() {
        for mutating in [false, true] {
            let options = AdmissionPolicyBinding { mutating }.options();
            assert!(options.has_generation && !options.allow_unconditional_update);
        }
    }
}
