//! The API server's strategy for CSIStorageCapacities: validation.

use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::Report;
use kontiki_model::storage_v1::CSIStorageCapacity;

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::node_labels::{add_node_label_warning, node_label_deprecation};
use crate::validation::{Errors, NOT_NEGATIVE_MESSAGE};

pub(crate) struct CsiStorageCapacity;

impl Strategy for CsiStorageCapacity {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let capacity = CSIStorageCapacity::of(object);
        errors.check_text(
            capacity.storage_class_name(),
            names::dns1123_subdomain_errors,
        );
        if capacity.capacity().get().is_negative() {
            errors.invalid(capacity.capacity(), NOT_NEGATIVE_MESSAGE);
        }
        validate_label_selector(&mut errors, capacity.node_topology());
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(CSIStorageCapacity::of);
        errors.check_immutable_pointer(new.node_topology(), old.node_topology());
        errors.check_immutable(new.storage_class_name(), old.storage_class_name());
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let selector = CSIStorageCapacity::of(new).node_topology();
        let mut warnings = Vec::new();
        for expression in selector.match_expressions().iter() {
            add_node_label_warning(&mut warnings, expression.key());
        }
        let labels = selector.match_labels();
        warnings.extend(labels.keys().filter_map(|key| {
            Some(format!(
                "{}.{key}: {}",
                labels.error_path().as_str(),
                node_label_deprecation(key)?
            ))
        }));
        warnings
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_update_errors, assert_warnings};
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn the_storage_class_is_required_and_immutable() {
        let with_class =
            |class: &str, capacity: &str| json!({"storageClassName": class, "capacity": capacity});
        assert_eq!(
            error_paths(
                &CsiStorageCapacity.validate(&empty_cluster_context(), &with_class("", "-1"))
            ),
            ["storageClassName", "capacity"]
        );
        assert!(
            CsiStorageCapacity
                .validate(&empty_cluster_context(), &with_class("a", "1Gi"))
                .is_empty()
        );
        let e = CsiStorageCapacity.validate_update(
            &empty_cluster_context(),
            &with_class("a", "1Gi"),
            &with_class("b", "1Gi"),
        );
        assert_eq!(error_paths(&e), ["storageClassName"]);
    }

    #[test]
    fn deprecated_labels_cause_warnings() {
        let kind = &CsiStorageCapacity;
        let base = defaulted(kind, json!({"nodeTopology": {}}));
        let cases = r#"
            {"matchLabels": {"beta.kubernetes.io/os": "linux"}} => deprecated;
        "#;
        assert_warnings(kind, &base, "/nodeTopology", cases);
    }

    #[test]
    fn a_capacity_for_no_node_cannot_become_one_for_all() {
        let old = json!({"storageClassName": "a"});
        let case = r#"{"nodeTopology": {}} => nodeTopology Invalid"#;
        assert_update_errors(&CsiStorageCapacity, &old, "", case);
    }
}
