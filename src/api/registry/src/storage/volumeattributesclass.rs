//! The API server's strategy for VolumeAttributesClasses: validation and table cells.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::{Report, storage_v1};

use super::storageclass::validate_provisioner;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;

pub(crate) struct VolumeAttributesClass;

impl Strategy for VolumeAttributesClass {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["vac"],
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let class = storage_v1::VolumeAttributesClass::of(object);
        validate_provisioner(&mut errors, class.driver_name(), class.parameters());
        if class.parameters().is_empty() {
            errors.required(
                class.parameters(),
                "must contain at least one key/value pair",
            );
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(storage_v1::VolumeAttributesClass::of);
        errors.check_unchanged(
            new.driver_name(),
            old.driver_name(),
            "updates to driverName are forbidden.",
        );
        errors.check_unchanged(
            new.parameters(),
            old.parameters(),
            "updates to parameters are forbidden.",
        );
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![
            storage_v1::VolumeAttributesClass::of(object)
                .driver_name()
                .get()
                .into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn the_parameters_are_immutable() {
        let with_parameter = |v: &str| json!({"driverName": "d", "parameters": {"a": v}});
        assert_eq!(
            error_paths(
                &VolumeAttributesClass
                    .validate(&empty_cluster_context(), &json!({"driverName": "d"}))
            ),
            ["parameters"]
        );
        assert_eq!(
            error_paths(&VolumeAttributesClass.validate_update(
                &empty_cluster_context(),
                &with_parameter("1"),
                &with_parameter("2")
            )),
            ["parameters"]
        );
    }

    #[test]
    fn driver_and_parameters_have_names() {
        let kind = &VolumeAttributesClass;
        let base = defaulted(kind, json!({}));
        let cases = r#"
            {"driverName": "a b", "parameters": {"": ""}} => driverName Invalid,
                parameters Invalid;
        "#;
        assert_create_errors(kind, &base, "", cases);
    }
}
