//! The API server's strategies (defaults, validation, table cells) for the kinds of the API group
//! `flowcontrol.apiserver.k8s.io`, in submodules.

pub(crate) mod flowschema;
pub(crate) mod prioritylevelconfiguration;

use kontiki_api::object::name;
use kontiki_flowcontrol::defaults;
use kontiki_json::Value;
use kontiki_model::Report;
use kontiki_model::flowcontrol_v1::{FlowSchema, PriorityLevelConfiguration};

use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

/// Validates that a mandatory FlowSchema or priority level has its predefined spec.
pub(crate) fn validate_spec_of_mandatory_object(errors: &mut Errors, plural: &str, object: &Value) {
    let Some(predefined) = defaults::mandatory_object(plural, name(object)) else {
        return;
    };
    // Both kinds have a `spec`.
    let [spec, fixed] = [object, &predefined].map(|o| PriorityLevelConfiguration::of(o).spec());
    // Operators may change how many seats (concurrent requests) the exempt level lends to others.
    let (is_equal, exception) =
        if plural == defaults::PRIORITY_LEVELS && name(object) == defaults::EXEMPT {
            (
                spec.type_().equals(fixed.type_()) && !spec.limited().is_set(),
                " except the 'spec.exempt' field",
            )
        } else {
            (spec.equals(fixed), "")
        };
    if !is_equal {
        errors.invalid(
            spec,
            format!(
                "spec of '{}'{exception} must equal the fixed value",
                name(object)
            ),
        );
    }
}

/// Validates that the types of the conditions are unique. Their other fields are not validated.
pub(crate) fn validate_condition_types(object: &Value) -> Errors {
    let mut errors = Errors::new();
    let mut seen = Seen::new();
    for condition in FlowSchema::of(object).status().conditions().iter() {
        errors.check_unique(condition.type_(), &mut seen);
        errors.check_not_empty(condition.type_());
    }
    errors
}
