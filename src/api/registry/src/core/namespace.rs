//! The API server's strategy for Namespaces: defaults, validation, field selectors and table
//! columns.

use jiff::Timestamp;
use kontiki_api::field::{Error, Path};
use kontiki_api::names;
use kontiki_api::object::name;
use kontiki_json::Value;
use kontiki_model::core_v1::{FinalizerName, NamespacePhase};
use kontiki_model::{Field, Report, core_v1};

use crate::strategy::{Context, KindOptions, SelectableFields, Strategy};
use crate::validation::checks::Checks;
use crate::validation::{Errors, name_to_check};

pub(crate) struct Namespace;

/// The label with the namespace's name, for selectors.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The finalizer that the namespace controller removes once the namespace is empty.
const FINALIZER: &str = "kubernetes";

impl Strategy for Namespace {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["ns"],
            has_spec_finalizers: true,
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, is_generate_name: bool) -> Vec<String> {
        names::dns1123_label_errors(name_to_check(name, is_generate_name))
    }

    fn default(&self, object: &mut Value) {
        let name = name(object).to_owned();
        if !name.is_empty() {
            core_v1::Namespace::of_mut(object)
                .metadata()
                .labels()
                .insert(NAME_LABEL, name);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        // The name label is set again, because a generated name is only known now.
        self.default(object);
        let mut namespace = core_v1::Namespace::of_mut(object);
        if !namespace.read().spec().finalizers().contains(FINALIZER) {
            namespace.spec().finalizers().push_json(FINALIZER);
        }
        namespace.status().remove();
        namespace.status().phase().set(NamespacePhase::Active);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let finalizers = core_v1::Namespace::of(object).spec().finalizers();
        // On creation, upstream reports no index.
        finalizer_errors(finalizers.iter().map(|f| f.reported_as(finalizers)))
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        let mut namespace = core_v1::Namespace::of_mut(new);
        let old = core_v1::Namespace::of(old);
        namespace.spec().copy_from(old.spec());
    }

    fn validate_update(&self, _cx: &Context<'_>, _new: &Value, _old: &Value) -> Errors {
        Errors::new()
    }

    fn validate_finalize(&self, _cx: &Context<'_>, new: &Value) -> Errors {
        finalizer_errors(core_v1::Namespace::of(new).spec().finalizers().iter())
    }

    fn prepare_for_status_update(&self, _cx: &Context<'_>, new: &mut Value, _old: &Value) {
        core_v1::Namespace::of_mut(new)
            .status()
            .phase()
            .default_zero_to(NamespacePhase::Active);
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let namespace = core_v1::Namespace::of(new);
        let phase = namespace.status().phase();
        let why = match (
            namespace.metadata().deletion_timestamp().is_empty(),
            phase.variant(),
        ) {
            (true, Some(NamespacePhase::Active)) | (false, Some(NamespacePhase::Terminating)) => {
                return Errors::new();
            }
            (true, _) => "may only be 'Active' if `deletionTimestamp` is empty",
            (false, _) => "may only be 'Terminating' if `deletionTimestamp` is not empty",
        };
        vec![Error::invalid(&Path::new("status.Phase"), phase.get(), why)]
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let phase = core_v1::Namespace::of(object).status().phase();
        vec![("status.phase", phase.get().into())]
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![core_v1::Namespace::of(object).status().phase().get().into()]
    }
}

fn finalizer_errors<'a>(finalizers: impl Iterator<Item = Field<'a, FinalizerName>>) -> Errors {
    let mut errors = Errors::new();
    for finalizer in finalizers {
        errors.check_text(finalizer, names::qualified_name_errors);
        if !finalizer.get().contains('/')
            && ![FINALIZER, "orphan", "foregroundDeletion"].contains(&finalizer.get())
        {
            errors.invalid(
                finalizer,
                "name is neither a standard finalizer name nor is it fully qualified",
            );
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::{defaulted, empty_cluster_context};
    use kontiki_json::json;

    #[test]
    fn new_namespaces_are_active_and_have_label_and_finalizer() {
        let mut o = defaulted(&Namespace, json!({"metadata": {"name": "a"}}));
        Namespace.prepare_for_create(&empty_cluster_context(), &mut o);
        Namespace.prepare_for_create(&empty_cluster_context(), &mut o);
        assert_eq!(
            o,
            json!({"metadata": {"name": "a", "labels": {NAME_LABEL: "a"}}, "spec": {"finalizers": ["kubernetes"]},
                "status": {"phase": "Active"}})
        );
        assert!(Namespace.validate(&empty_cluster_context(), &o).is_empty());
    }

    #[test]
    fn the_phase_depends_on_the_deletion_timestamp() {
        let error_count = |o: Value| {
            Namespace
                .validate_status_update(&empty_cluster_context(), &o, &o)
                .len()
        };
        assert_eq!(error_count(json!({"status": {"phase": "Active"}})), 0);
        assert_eq!(error_count(json!({"status": {"phase": "Terminating"}})), 1);
        assert_eq!(
            error_count(
                json!({"metadata": {"deletionTimestamp": "x"}, "status": {"phase": "Active"}})
            ),
            1
        );
    }

    #[test]
    fn updates_keep_finalizers() {
        let old = json!({"spec": {"finalizers": ["kubernetes"]}});
        let mut new = json!({"spec": {}});
        Namespace.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        assert_eq!(new, old);
    }

    #[test]
    fn standard_finalizers_need_no_domain() {
        let kind = &Namespace;
        let base = defaulted(kind, json!({"spec": {}}));
        let cases = r#"
            {"finalizers": ["orphan"]} =>;
            {"finalizers": ["other"]} => ~.finalizers Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec", cases);
    }
}
