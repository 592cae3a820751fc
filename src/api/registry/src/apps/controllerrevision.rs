//! The strategy for ControllerRevisions: validation and table cells.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::{Report, apps_v1};

use crate::strategy::{Context, Strategy};
use crate::validation::Errors;
use crate::validation::values::validate_non_negative;

pub(crate) struct ControllerRevision;

impl Strategy for ControllerRevision {
    fn carries_data(&self) -> bool {
        true
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let revision = apps_v1::ControllerRevision::of(object);
        match revision.data().json() {
            None => errors.required(revision.data(), "data is mandatory"),
            Some(Value::Object(_)) => {}
            Some(_) => errors.required(revision.data(), "data must be a valid JSON object"),
        }
        validate_non_negative(&mut errors, revision.revision());
        errors
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [new, old] = [new, old].map(apps_v1::ControllerRevision::of);
        validate_non_negative(&mut errors, new.revision());
        if new.data().json() != old.data().json() {
            errors.invalid(new.data(), "field is immutable");
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let revision = apps_v1::ControllerRevision::of(object);
        let owner = revision.metadata().controller().present();
        let controller = owner.map_or("<none>".into(), |owner| {
            let kind = owner.kind().get().to_lowercase();
            match owner.api_version().get().split_once('/') {
                Some((group, _)) => format!("{kind}.{group}/{}", owner.name().get()),
                None => format!("{kind}/{}", owner.name().get()),
            }
        });
        vec![controller.into(), revision.revision().get().into()]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn the_data_is_required_and_immutable() {
        let old = json!({"data": {"a": 1}, "revision": 1});
        assert_eq!(
            error_paths(
                &ControllerRevision.validate(&empty_cluster_context(), &json!({"revision": -1}))
            ),
            ["data", "revision"]
        );
        let new = json!({"data": {"a": 2}, "revision": 2});
        assert_eq!(
            error_paths(&ControllerRevision.validate_update(&empty_cluster_context(), &new, &old)),
            ["data"]
        );
    }

    #[test]
    fn the_data_is_an_object() {
        assert_create_errors(
            &ControllerRevision,
            &json!({}),
            "",
            r#"{"data": 1} => data Required"#,
        );
    }
}
