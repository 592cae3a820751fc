//! The API server's strategy for CustomResourceDefinitions: defaults, validation, warnings and
//! table cells.

use jiff::Timestamp;
use kontiki_api::conditions;
use kontiki_api::field::Error;
use kontiki_apiextensions::{definition, names};
use kontiki_cost::Lazy;
use kontiki_json::{Value, json};
use kontiki_model::apiextensions_v1::CustomResourceDefinition as Definition;

use crate::printers::cells::joined;
use crate::printers::{self, Column};
use crate::strategy::{Context, KindOptions, Strategy};

pub(crate) struct CustomResourceDefinition;

/// Upstream has these outside of the printers from which `columns.tsv` is written.
static COLUMNS: Lazy<Vec<Column>> = Lazy::new(|| {
    let column = |name: &'static str, kind: &'static str, priority, about: &'static str| Column {
        name: name.into(),
        kind: kind.into(),
        format: "".into(),
        description: about.into(),
        priority,
    };
    let default = printers::columns("");
    vec![
        default[0].clone(),
        column("Scope", "string", 0, "Cluster/Namespaced"),
        column("Versions", "string", 0, "Served versions"),
        default[1].clone(),
        column("Group", "string", 1, "API group"),
        column("Kind", "string", 1, "CustomResource kind"),
        column("ShortNames", "string", 1, "Short names"),
        column("Established", "boolean", 1, "Established status"),
    ]
});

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

    fn columns(&self, _kind: &str) -> &[Column] {
        &COLUMNS
    }

    fn own_columns_since_minor(&self) -> u32 {
        37
    }

    fn row(&self, _kind: &str, object: &Value, _now: Timestamp) -> Vec<Value> {
        let (meta, spec) = (
            Definition::of(object).metadata(),
            Definition::of(object).spec(),
        );
        let served = spec.versions().iter().filter(|v| v.served().get());
        let mut versions = Vec::from_iter(served.map(|v| {
            let suffix = if v.storage().get() { "(storage)" } else { "" };
            format!("{}{suffix}", v.name().get())
        }));
        versions.sort();
        vec![
            meta.name().get().into(),
            spec.scope().get().into(),
            versions.join(",").into(),
            meta.creation_timestamp().to_json(),
            spec.group().get().into(),
            spec.names().kind().get().into(),
            joined(spec.names().short_names().texts()).into(),
            conditions::is_true(conditions::of(object), "Established").into(),
        ]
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
