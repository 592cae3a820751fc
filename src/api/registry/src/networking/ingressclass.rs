//! The API server's strategy for IngressClasses: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_api::well_known::DEFAULT_INGRESS_CLASS_ANNOTATION;
use kontiki_json::Value;
use kontiki_model::{Report, networking_v1};

use super::ingress::validate_reference;
use crate::printers::{self, text_or_none_cell};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::domain_prefixed_path_errors;

pub(crate) struct IngressClass;

const SCOPES: [&str; 2] = ["Cluster", "Namespace"];

const CONTROLLER_BYTES_MAX: usize = 250;

impl Strategy for IngressClass {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        if let Some(mut parameters) = networking_v1::IngressClass::of_mut(object)
            .spec()
            .parameters()
            .present()
        {
            parameters.scope().default_to("Cluster");
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = networking_v1::IngressClass::of(object).spec();
        errors.check_bytes(spec.controller(), CONTROLLER_BYTES_MAX);
        errors.check_required_text(spec.controller(), domain_prefixed_path_errors);
        let Some(parameters) = spec.parameters().present() else {
            return errors;
        };
        validate_reference(&mut errors, parameters.cast());
        let namespace = parameters.namespace();
        match (parameters.scope().get(), namespace.is_set()) {
            ("Namespace", true) => errors.check_text(namespace, names::dns1123_label_errors),
            ("Namespace", false) => {
                errors.required(namespace, "`parameters.scope` is set to 'Namespace'");
            }
            ("Cluster", true) => {
                errors.forbidden(namespace, "`parameters.scope` is set to 'Cluster'");
            }
            ("Cluster", false) => {}
            _ => errors.not_supported(parameters.scope(), &SCOPES),
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(networking_v1::IngressClass::of);
        errors.check_immutable(new.spec().controller(), old.spec().controller());
        errors
    }

    fn row(&self, kind: &str, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = networking_v1::IngressClass::of(object).spec();
        let parameters =
            spec.parameters()
                .present()
                .map_or(String::new(), |p| match p.api_group().get() {
                    "" => format!("{}/{}", p.kind().get(), p.name().get()),
                    group => format!("{}.{group}/{}", p.kind().get(), p.name().get()),
                });
        let cells = vec![
            spec.controller().get().into(),
            text_or_none_cell(&parameters),
        ];
        printers::row_of_class(
            kind,
            object,
            now,
            cells,
            &[DEFAULT_INGRESS_CLASS_ANNOTATION],
        )
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn the_controller_is_required_and_immutable() {
        assert_eq!(
            error_paths(&IngressClass.validate(&empty_cluster_context(), &json!({}))),
            ["spec.controller"]
        );
        let class_with = |c: &str| {
            defaulted(
                &IngressClass,
                json!({"spec": {"controller": c, "parameters": {"kind": "X", "name": "x"}}}),
            )
        };
        assert!(
            IngressClass
                .validate(&empty_cluster_context(), &class_with("a.com/b"))
                .is_empty()
        );
        assert_eq!(
            error_paths(&IngressClass.validate_update(
                &empty_cluster_context(),
                &class_with("a.com/c"),
                &class_with("a.com/b")
            )),
            ["spec.controller"]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &IngressClass;
        let base = defaulted(
            kind,
            json!({"spec": {"controller": "a.b/c", "parameters": {"kind":
            "K", "name": "n"}}}),
        );
        let cases = r#"
            {"controller": "a.b/LONG"} => ~.controller TooLong;
            {"controller": "a.b/c d"} => ~.controller Invalid;
            {"parameters": {"apiGroup": "", "kind": ".."}} => ~.parameters.apiGroup Invalid,
                ~.parameters.kind Invalid;
            {"parameters": {"scope": "Namespace", "namespace": "A"}} =>
                ~.parameters.namespace Invalid;
        "#
        .replace("LONG", &"a".repeat(250));
        assert_create_errors(kind, &base, "/spec", &cases);
    }
}
