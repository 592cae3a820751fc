//! The strategy of ValidatingAdmissionPolicies and MutatingAdmissionPolicies: defaults, validation
//! and table cells.

use jiff::Timestamp;
use kontiki_apiextensions::JsonPath;
use kontiki_json::{Value, json};
use kontiki_model::Report;
use kontiki_model::admissionregistration_v1::{
    FailurePolicyType, MutatingAdmissionPolicy, ValidatingAdmissionPolicy as Policy,
};

use super::admission_rules::{default_match_criteria, validate_match_conditions};
use super::policy_expressions::PolicyExpressions;
use super::policy_validation::{
    validate_audit_annotations, validate_match_resources, validate_mutating_operations,
    validate_mutations, validate_param_kind, validate_validations, validate_variables,
};
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::conditions::validate_conditions;

pub(crate) struct AdmissionPolicy {
    /// Whether the kind is MutatingAdmissionPolicy.
    pub(crate) mutating: bool,
}

pub(super) const UNSET_CELL_TEXT: &str = "<unset>";

impl Strategy for AdmissionPolicy {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unqualified_finalizers: true,
            categories: &["api-extensions"],
            has_generation: true,
            allow_unconditional_update: false,
            // The version that upstream stores, for `storageVersionHash` in discovery.
            storage_version_for_hash: self.mutating.then_some("v1beta1"),
            // Validation compiles the CEL expressions.
            has_costly_validation: true,
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut policy = Policy::of_mut(object);
        let mut spec = policy.spec();
        spec.failure_policy().default_to(FailurePolicyType::Fail);
        if let Some(criteria) = spec.match_constraints().present() {
            default_match_criteria(criteria);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        if !self.mutating {
            Policy::of_mut(object).status().set_json(json!({}));
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let (_, mut compiled) = PolicyExpressions::compile_with_errors(object);
        let spec = Policy::of(object).spec();
        errors.check_known_if_set(spec.failure_policy());
        if spec.param_kind().is_set() {
            validate_param_kind(&mut errors, spec.param_kind());
        }
        let criteria = spec.match_constraints();
        validate_match_resources(&mut errors, criteria);
        if !criteria.is_set() {
            errors.required(criteria, "");
        } else if criteria.resource_rules().is_empty() {
            errors.required(criteria.resource_rules(), "");
        }
        if self.mutating {
            validate_mutating_operations(&mut errors, criteria);
        }
        validate_match_conditions(&mut errors, spec.match_conditions(), |at| compiled.take(at));
        validate_variables(&mut errors, spec.variables(), &mut compiled);
        if self.mutating {
            let spec = MutatingAdmissionPolicy::of(object).spec();
            validate_mutations(&mut errors, spec.mutations(), &mut compiled);
            errors.check_required_known(spec.reinvocation_policy());
        } else if spec.validations().is_empty() && spec.audit_annotations().is_empty() {
            let why = "validations or auditAnnotations must contain at least one item";
            errors.required(spec.validations(), why);
            errors.required(spec.audit_annotations(), why);
        } else {
            validate_validations(&mut errors, spec.validations(), &mut compiled);
            validate_audit_annotations(&mut errors, Policy::of(object), &mut compiled);
        }
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let status = Policy::of(new).status();
        for warning in status.type_checking().expression_warnings().iter() {
            errors.check_not_empty(warning.warning());
            let path = warning.field_ref().get().trim();
            if path.is_empty() {
                errors.required(warning.field_ref(), "");
            } else if let Err(why) = JsonPath::parse(path) {
                errors.invalid(warning.field_ref(), why.to_string());
            }
        }
        validate_conditions(&mut errors, status.conditions());
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = Policy::of(object).spec();
        let param_kind = spec
            .param_kind()
            .present()
            .map_or(UNSET_CELL_TEXT.to_owned(), |p| {
                format!("{}/{}", p.api_version().get(), p.kind().get())
            });
        let count = if self.mutating {
            MutatingAdmissionPolicy::of(object).spec().mutations().len()
        } else {
            spec.validations().len()
        };
        vec![count.into(), param_kind.into()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    const VALIDATING: AdmissionPolicy = AdmissionPolicy { mutating: false };

    #[test]
    fn policies_need_match_constraints_and_validations() {
        let o = defaulted(
            &VALIDATING,
            json!({"metadata": {"name": "p"}, "spec": {"auditAnnotations": [{"key": "k", "valueExpression": "'x'"}]}}),
        );
        assert_eq!(o["spec"]["failurePolicy"], "Fail");
        assert_eq!(
            error_paths(&VALIDATING.validate(&empty_cluster_context(), &o)),
            ["spec.matchConstraints"]
        );
        let empty = json!({"spec": {"matchConstraints": {"resourceRules": [{
            "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"],
        }]}}});
        assert_eq!(
            error_paths(&VALIDATING.validate(&empty_cluster_context(), &empty)),
            ["spec.validations", "spec.auditAnnotations"]
        );
    }
}
