//! The API server's strategy for CustomResourceDefinitions: defaults, validation and warnings.

use kontiki_api::field::Error;
use kontiki_apiextensions::{definition, names};
use kontiki_json::{Value, json};
use kontiki_model::apiextensions_v1::CustomResourceDefinition as Definition;

use crate::strategy::{Context, KindOptions, Strategy};

pub(crate) struct CustomResourceDefinition;

impl Strategy for CustomResourceDefinition {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["crd", "crds"],
            categories: &["api-extensions"],
            has_generation: true,
            allow_unconditional_update: false,
            // The cleanup finalizer that a deletion adds has no domain prefix.
            allow_unqualified_finalizers: true,
            deletion_finalizer: Some(names::CLEANUP_FINALIZER),
            // Upstream stores this older version, so discovery's `storageVersionHash` is computed
            // from it.
            storage_version_for_hash: Some("v1beta1"),
            // The validation then runs as CPU-bound work that does not block other requests.
            has_costly_validation: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        definition::set_defaults(object);
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        let names = json!({"plural": "", "kind": ""});
        let status = json!({"acceptedNames": names, "conditions": null, "storedVersions": null});
        Definition::of_mut(object).status().set_json(status);
        definition::record_storage_version(object);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Vec<Error> {
        definition::validate(object)
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, _old: &Value) {
        definition::record_storage_version(new);
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Vec<Error> {
        definition::validate_update(new, old)
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Vec<Error> {
        definition::validate_status(new)
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        definition::warnings(new, old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    fn definition() -> Value {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object"}}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
        let names = json!({"plural": "xs", "kind": "X"});
        let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]});
        let object = json!({"metadata": {"name": "xs.example.com"}, "spec": spec});
        defaulted(&CustomResourceDefinition, object)
    }

    #[test]
    fn a_new_definition_has_no_accepted_names_yet() {
        let mut v = definition();
        v["status"]["acceptedNames"] = json!({"plural": "xs", "kind": "X"});
        CustomResourceDefinition.prepare_for_create(&empty_cluster_context(), &mut v);
        let names = json!({"plural": "", "kind": ""});
        let status = json!({"acceptedNames": names, "conditions": null, "storedVersions": ["v1"]});
        assert_eq!(v["status"], status);
        assert_eq!(
            CustomResourceDefinition.validate(&empty_cluster_context(), &v),
            []
        );
    }

    #[test]
    fn a_new_storage_version_is_recorded() {
        let mut old = definition();
        CustomResourceDefinition.prepare_for_create(&empty_cluster_context(), &mut old);
        let mut new = old.clone();
        new["spec"]["versions"][0]["name"] = "v2".into();
        CustomResourceDefinition.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
        let errors = CustomResourceDefinition.validate_update(&empty_cluster_context(), &new, &old);
        assert_eq!(error_paths(&errors), ["status.storedVersions[0]"]);
    }
}
