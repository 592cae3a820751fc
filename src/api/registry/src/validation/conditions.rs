//! The validation of `metav1.Condition`, with upstream's messages.

use kontiki_api::names;
use kontiki_model::meta_v1::Condition;
use kontiki_model::{Field, List, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// Validates the conditions of a status.
pub(crate) fn validate_conditions(errors: &mut Errors, conditions: Field<'_, List<Condition>>) {
    let mut seen = Seen::new();
    for condition in conditions.iter() {
        errors.check_unique(condition.type_(), &mut seen);
        errors.check_text(condition.type_(), names::qualified_name_errors);
        errors.check_known(condition.status());
        let generation = condition.observed_generation();
        if generation.get() < 0 {
            errors.invalid(generation, "must be greater than or equal to zero");
        }
        errors.check_not_empty(condition.last_transition_time());
        errors.check_required_text(condition.reason(), reason_errors);
        errors.check_bytes(condition.reason(), REASON_BYTES_MAX);
        errors.check_bytes(condition.message(), MESSAGE_BYTES_MAX);
    }
}

fn reason_errors(reason: &str) -> Vec<String> {
    const PATTERN: &str = "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?";
    const MESSAGE: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'";
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let is_valid = reason.starts_with(|c: char| c.is_ascii_alphabetic())
        && reason.ends_with(is_word_char)
        && reason
            .chars()
            .all(|c| is_word_char(c) || c == ',' || c == ':');
    if is_valid {
        return Vec::new();
    }
    let examples = [
        "my_name",
        "MY_NAME",
        "MyName",
        "ReasonA,ReasonB",
        "ReasonA:ReasonB",
    ];
    vec![names::regex_error(MESSAGE, PATTERN, &examples)]
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::error_paths;
    use kontiki_api::field::Path;
    use kontiki_json::Value;

    #[test]
    fn conditions_need_type_status_time_and_reason() {
        let errors = |conditions: Value| {
            let mut errors = Errors::new();
            let at = Path::new("c");
            validate_conditions(&mut errors, Field::root(&conditions).reported_at(&at));
            error_paths(&errors)
        };
        let valid = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z", "reason": "A:B"});
        assert!(errors(json!([valid])).is_empty());
        assert_eq!(errors(json!([valid, valid])), ["c[1].type"]);
        let wrong = json!({"type": "Ready", "status": "yes", "reason": "a b"});
        assert_eq!(
            errors(json!([wrong])),
            ["c[0].status", "c[0].lastTransitionTime", "c[0].reason"]
        );
    }
}
