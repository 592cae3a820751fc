//! The API server's strategy for ServiceAccounts: references to Secrets, warnings and table
//! columns.

use kontiki_json::{Value, json};
use kontiki_model::core_v1::ObjectReference;
use kontiki_model::{core_v1, metadata};

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::labels::annotation;
use crate::validation::warnings::warning;

pub(crate) struct ServiceAccount;

const MOUNTABLE_SECRETS_ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

impl Strategy for ServiceAccount {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["sa"],
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        for mut secret in core_v1::ServiceAccount::of_mut(object).secrets().items() {
            let mut only_name = json!({});
            ObjectReference::of_mut(&mut only_name)
                .name()
                .copy_from(secret.read().name());
            secret.set_json(only_name);
        }
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, _old: &Value) {
        self.prepare_for_create(cx, new);
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let marker = |object| annotation(metadata(object), MOUNTABLE_SECRETS_ANNOTATION);
        let is_added = marker(new).is_set() && !old.is_some_and(|old| marker(old).is_set());
        let why = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted \
            secrets";
        Vec::from_iter(is_added.then(|| warning(marker(new), why)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_warnings;
    use crate::testing::defaulted;
    use crate::testing::empty_cluster_context;

    #[test]
    fn references_keep_only_names_and_the_annotation_is_deprecated() {
        let kind = &ServiceAccount;
        let base = defaulted(
            kind,
            json!({"metadata": {}, "secrets": [{"name": "a", "namespace":
            "other"}]}),
        );
        let cases = r#"
            {"annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}} => deprecated;
        "#;
        assert_warnings(kind, &base, "/metadata", cases);
        let mut account = base;
        kind.prepare_for_create(&empty_cluster_context(), &mut account);
        assert_eq!(account["secrets"], json!([{"name": "a"}]));
    }
}
