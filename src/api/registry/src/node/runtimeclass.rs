//! The strategy for RuntimeClasses: validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::names::dns1123_label_errors;
use kontiki_json::Value;
use kontiki_model::object_meta::validate_labels;
use kontiki_model::{Report, node_v1};

use crate::pod_spec::resources::validate_overhead;
use crate::pod_spec::scheduling::{toleration_identity, validate_tolerations};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::node_labels::node_label_deprecation;
use crate::validation::seen::Seen;
use crate::validation::warnings::warning;

pub(crate) struct RuntimeClass;

impl Strategy for RuntimeClass {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unqualified_finalizers: true,
            allow_create_on_update: true,
            allow_unconditional_update: false,
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let class = node_v1::RuntimeClass::of(object);
        errors.check_required_text(class.handler(), dns1123_label_errors);
        validate_overhead(
            &mut errors,
            class.overhead().pod_fixed().reported_as(class.overhead()),
        );
        validate_labels(&mut errors, class.scheduling().node_selector());
        let tolerations = class.scheduling().tolerations();
        validate_tolerations(&mut errors, tolerations);
        let mut seen = Seen::new();
        for toleration in tolerations
            .iter()
            .filter(|t| !seen.insert(toleration_identity(*t)))
        {
            errors.duplicate(toleration);
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(node_v1::RuntimeClass::of);
        errors.check_immutable(new.handler(), old.handler());
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let selector = node_v1::RuntimeClass::of(new).scheduling().node_selector();
        let reasons = selector.keys().filter_map(node_label_deprecation);
        reasons.map(|why| warning(selector, why)).collect()
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let handler = node_v1::RuntimeClass::of(object).handler();
        vec![handler.get().into()]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn the_handler_is_a_dns_label_and_immutable() {
        assert_eq!(
            error_paths(&RuntimeClass.validate(&empty_cluster_context(), &json!({}))),
            ["handler"]
        );
        assert_eq!(
            error_paths(
                &RuntimeClass.validate(&empty_cluster_context(), &json!({"handler": "A b"}))
            ),
            ["handler"]
        );
        let with_handler = |h: &str| json!({"handler": h});
        assert_eq!(
            error_paths(&RuntimeClass.validate_update(
                &empty_cluster_context(),
                &with_handler("i"),
                &with_handler("h")
            )),
            ["handler"]
        );
    }

    #[test]
    fn overhead_and_tolerations_are_validated() {
        let cases = r#"
            {"overhead": {"podFixed": {"pods": "1"}}} => overhead.limits[pods] Invalid;
            {"scheduling": {"tolerations": [{"key": "a"}, {"key": "a"}]}}
                => scheduling.tolerations[1] Duplicate;
        "#;
        assert_create_errors(&RuntimeClass, &json!({"handler": "h"}), "", cases);
    }
}
