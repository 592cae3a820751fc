//! The API server's strategy for ResourceClaimTemplates (the ResourceClaims that are created for
//! pods): defaults, validation and table cells.

use kontiki_json::Value;
use kontiki_model::{Report, resource_v1};

use super::resourceclaim::{default_spec, validate_spec};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::labels::validate_claim_metadata;

pub(crate) struct ResourceClaimTemplate;

impl Strategy for ResourceClaimTemplate {
    fn options(&self) -> KindOptions {
        KindOptions {
            returns_deleted_object: true,
            // Validation can take long, so it runs in a way that does not block other requests.
            has_costly_validation: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        default_spec(
            resource_v1::ResourceClaimTemplate::of_mut(object)
                .spec()
                .spec(),
        );
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let template = resource_v1::ResourceClaimTemplate::of(object).spec();
        validate_claim_metadata(&mut errors, template.metadata());
        validate_spec(&mut errors, cx, template.spec());
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        // The namespace's label for admin access counts only on creation.
        errors.retain(|error| !error.field.ends_with(".adminAccess"));
        let [new, old] = [new, old].map(resource_v1::ResourceClaimTemplate::of);
        errors.check_immutable(new.spec(), old.spec());
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_update_errors};
    use crate::testing::defaulted;
    use kontiki_json::json;

    #[test]
    fn the_template_has_only_labels_and_annotations() {
        let kind = &ResourceClaimTemplate;
        let base = defaulted(kind, json!({"spec": {"metadata": {"labels": {"a": "b"}}}}));
        let cases = r#"
            {"name": "a"} => ~.name Forbidden;
        "#;
        assert_create_errors(kind, &base, "/spec/metadata", cases);
        let case = r#"{"name": "a"} => ~.name Forbidden, spec Invalid"#;
        assert_update_errors(kind, &base, "/spec/metadata", case);
        let case = r#"{"spec": {"devices": {"requests": [{"name": "a",
            "exactly": {"deviceClassName": "a", "adminAccess": true}}]}}} => spec Invalid"#;
        assert_update_errors(kind, &base, "/spec", case);
    }
}
