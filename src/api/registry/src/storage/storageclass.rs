//! The API server's strategy for StorageClasses: defaults, validation and table cells.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use jiff::Timestamp;
use kontiki_api::field::Error;
use kontiki_api::names;
use kontiki_api::well_known::DEFAULT_STORAGE_CLASS_ANNOTATIONS;
use kontiki_json::Value;
use kontiki_model::core_v1::{
    PersistentVolumeReclaimPolicy as ReclaimPolicy, TopologySelectorTerm,
};
use kontiki_model::storage_v1::VolumeBindingMode;
use kontiki_model::{Field, List, Map, Report, storage_v1};

use crate::printers;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::node_labels::node_label_deprecation;
use crate::validation::seen::Seen;
use crate::validation::warnings::warning;

pub(crate) struct StorageClass;

const PARAMETERS_MAX: usize = 512;

const PARAMETERS_BYTES_MAX: usize = 256 * 1024;

impl Strategy for StorageClass {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["sc"],
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut class = storage_v1::StorageClass::of_mut(object);
        class.reclaim_policy().default_to(ReclaimPolicy::Delete);
        class
            .volume_binding_mode()
            .default_to(VolumeBindingMode::Immediate);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let class = storage_v1::StorageClass::of(object);
        validate_provisioner(&mut errors, class.provisioner(), class.parameters());
        if !class.reclaim_policy().is_empty() {
            errors.check_one_of(
                class.reclaim_policy(),
                &[ReclaimPolicy::Delete, ReclaimPolicy::Retain],
            );
        }
        errors.check_known(class.volume_binding_mode());
        validate_topologies(&mut errors, class.allowed_topologies());
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [class, old] = [new, old].map(storage_v1::StorageClass::of);
        errors.check_immutable(class.parameters(), old.parameters());
        errors.check_immutable(class.provisioner(), old.provisioner());
        errors.check_immutable(class.reclaim_policy(), old.reclaim_policy());
        errors.check_immutable(class.volume_binding_mode(), old.volume_binding_mode());
        errors.extend(self.validate(cx, new));
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let terms = storage_v1::StorageClass::of(new)
            .allowed_topologies()
            .iter();
        let keys = terms
            .flat_map(|term| term.match_label_expressions().iter())
            .map(|e| e.key());
        keys.filter_map(|key| Some(warning(key, node_label_deprecation(key.get())?)))
            .collect()
    }

    fn row(&self, kind: &str, object: &Value, now: Timestamp) -> Vec<Value> {
        let class = storage_v1::StorageClass::of(object);
        let cells = vec![
            class.provisioner().get().into(),
            class.reclaim_policy().get().into(),
            class.volume_binding_mode().get().into(),
            class.allow_volume_expansion().get().into(),
        ];
        printers::row_of_class(kind, object, now, cells, &DEFAULT_STORAGE_CLASS_ANNOTATIONS)
    }
}

/// Validates the name of a provisioner or driver, and the parameters for it.
pub(super) fn validate_provisioner(
    errors: &mut Errors,
    name: Field<'_, str>,
    parameters: Field<'_, Map<str>>,
) {
    errors.check_required_text(name, |name| {
        names::qualified_name_errors(&name.to_lowercase())
    });
    if parameters.len() > PARAMETERS_MAX {
        return errors.too_long(parameters, PARAMETERS_MAX);
    }
    if parameters.keys().any(str::is_empty) {
        errors.invalid_showing(parameters, "", "field can not be empty.");
    }
    errors.check_total_bytes(parameters, PARAMETERS_BYTES_MAX);
}

fn validate_topologies(errors: &mut Errors, terms: Field<'_, List<TopologySelectorTerm>>) {
    // As upstream, a term without expressions counts as a duplicate.
    let mut seen = HashSet::from([BTreeMap::new()]);
    for term in terms.iter() {
        let mut selected = BTreeMap::new();
        for expression in term.match_label_expressions().iter() {
            let (key, values) = (expression.key(), expression.values());
            errors.check_has_items(values, "");
            let mut seen_values = Seen::new();
            for value in values.iter() {
                errors.check_unique(value, &mut seen_values);
            }
            errors.check_text(key, names::qualified_name_errors);
            if selected
                .insert(key.get(), BTreeSet::from_iter(values.texts()))
                .is_some()
            {
                errors.duplicate(key);
            }
        }
        if !seen.insert(selected) {
            errors.push(Error::duplicate(
                &term.match_label_expressions().error_path(),
                "",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_warnings};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn defaults_validation_and_immutable_fields() {
        let old = defaulted(&StorageClass, json!({"provisioner": "p.example.com"}));
        assert!(
            StorageClass
                .validate(&empty_cluster_context(), &old)
                .is_empty()
        );
        let new = json!({"provisioner": "p.example.com", "reclaimPolicy": "x", "volumeBindingMode": "Immediate"});
        assert_eq!(
            error_paths(&StorageClass.validate_update(&empty_cluster_context(), &new, &old)),
            ["reclaimPolicy", "reclaimPolicy"]
        );
    }

    #[test]
    fn the_row_marks_the_default_class() {
        for group in ["storageclass", "storageclass.beta"] {
            let key = format!("{group}.kubernetes.io/is-default-class");
            let o = json!({"metadata": {"name": "a", "annotations": {key: "true"}}});
            let row = StorageClass.row("StorageClass", &o, Timestamp::UNIX_EPOCH);
            assert_eq!(row[0], "a (default)");
        }
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &StorageClass;
        let base = defaulted(
            kind,
            json!({"provisioner": "a", "allowedTopologies":
            [{"matchLabelExpressions": [{"key": "k", "values": ["v"]}]}]}),
        );
        let cases = r#"
            {"parameters": {"": ""}} => parameters Invalid;
            {"parameters": {"a": "LONG"}} => parameters TooLong;
            {"allowedTopologies": [{}]} => allowedTopologies[0].matchLabelExpressions Duplicate;
        "#
        .replace("LONG", &"a".repeat(256 << 10));
        assert_create_errors(kind, &base, "", &cases);
        let cases = r#"
            {"key": "", "values": []} => ~.key Invalid, ~.values Required;
            {"values": ["v", "v"]} => ~.values[1] Duplicate;
        "#;
        assert_create_errors(
            kind,
            &base,
            "/allowedTopologies/0/matchLabelExpressions/0",
            cases,
        );
        let cases = r#"
            {"key": "beta.kubernetes.io/os"} => deprecated;
        "#;
        assert_warnings(
            kind,
            &base,
            "/allowedTopologies/0/matchLabelExpressions/0",
            cases,
        );
    }
}
