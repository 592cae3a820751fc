//! Validates CRDs on create, update and status update, with upstream's field paths and messages. No
//! I/O.
//!
//! Before it validates, upstream moves the fields that are equal in all versions to the top of the
//! spec. The error paths here match that: `spec.validation` for one shared schema,
//! `spec.versions[0].schema` for different ones.

use std::collections::BTreeSet;

use kontiki_api::field::{Error, ErrorKind, FieldPath};
use kontiki_api::names::{dns1035_label_errors, dns1123_subdomain_errors};
use kontiki_api::object::name;
use kontiki_json::{Value, json};
use kontiki_model::apiextensions_v1::{
    CustomResourceDefinition, CustomResourceDefinitionNames, CustomResourceDefinitionSpec,
    CustomResourceDefinitionVersion,
};
use kontiki_model::{Field, List};
use kontiki_schema::DEPTH_MAX;

use super::approval::{self, Approval};
use super::names::is_condition_true;
use super::node::{SchemaNode, is_deeper_than};
use super::version_rules::{PerVersionField, Versions};
use super::{ca_bundle, conversion_rules, version_rules};
use crate::errors::DefinitionErrors;

/// Validates a new CRD.
pub fn validate(definition: &Value) -> Vec<Error> {
    let mut errors = DefinitionErrors::default();
    let spec = CustomResourceDefinition::of(definition).spec();
    let expected_name = format!("{}.{}", spec.names().plural().get(), spec.group().get());
    if !name(definition).is_empty() && name(definition) != expected_name {
        let why = "must be spec.names.plural+\".\"+spec.group";
        errors.invalid(&FieldPath::new("metadata.name"), name(definition), why);
    }
    validate_object(&mut errors, definition, None);
    errors.into_list()
}

/// Validates an update of a CRD.
pub fn validate_update(new: &Value, old: &Value) -> Vec<Error> {
    let mut errors = DefinitionErrors::default();
    validate_object(&mut errors, new, Some(old));
    errors.into_list()
}

/// Validates an update of a CRD's status.
pub fn validate_status(new: &Value) -> Vec<Error> {
    let mut errors = DefinitionErrors::default();
    validate_accepted_names(&mut errors, new);
    errors.into_list()
}

fn validate_object(errors: &mut DefinitionErrors, definition: &Value, old: Option<&Value>) {
    let at = FieldPath::new("spec");
    if is_deeper_than(definition, DEPTH_MAX) {
        let why = format!("must not be nested more than {DEPTH_MAX} levels deep");
        errors.forbidden(&at, why);
        return;
    }
    validate_spec(errors, &at, definition, old);
    if let Some(old) = old {
        validate_immutable(errors, &at, definition, old);
    }
    validate_accepted_names(errors, definition);
    validate_stored_versions(errors, definition);
    validate_approval(errors, definition, old);
    let preserves = |v: &Value| {
        CustomResourceDefinition::of(v)
            .spec()
            .preserve_unknown_fields()
            .get()
    };
    if preserves(definition) && !old.is_some_and(preserves) {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&at.child("preserveUnknownFields"), true, why);
    }
}

fn validate_immutable(errors: &mut DefinitionErrors, at: &FieldPath<'_>, new: &Value, old: &Value) {
    let is_served = is_condition_true(old, "Established");
    let [new, old] = [new, old].map(|crd| CustomResourceDefinition::of(crd).spec());
    let mut validate = |at: &FieldPath<'_>, new: &str, old: &str| {
        if new != old {
            errors.invalid(at, new, "field is immutable");
        }
    };
    let names = at.child("names");
    if is_served {
        validate(&at.child("scope"), new.scope().get(), old.scope().get());
        validate(
            &names.child("kind"),
            new.names().kind().get(),
            old.names().kind().get(),
        );
    }
    validate(&at.child("group"), new.group().get(), old.group().get());
    validate(
        &names.child("plural"),
        new.names().plural().get(),
        old.names().plural().get(),
    );
}

fn validate_spec(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    definition: &Value,
    old: Option<&Value>,
) {
    let spec = CustomResourceDefinition::of(definition).spec();
    let versions = spec.versions();
    validate_group_and_scope(errors, at, spec);
    let versions_at = at.child("versions");
    let old_versions = Field::<CustomResourceDefinition>::or_unset(old)
        .spec()
        .versions();
    let compared_versions = Versions::new(versions.items(), old_versions.items());
    for (i, version) in versions.iter().enumerate() {
        if !version.schema().open_apiv3_schema().is_set() {
            let at = versions_at.index(i);
            errors.required(&at.child("schema").child("openAPIV3Schema"), "");
        }
    }
    for (i, version) in versions.iter().enumerate() {
        let at = versions_at.index(i);
        validate_label(errors, &at.child("name"), version.name().get());
        version_rules::validate_version(errors, &at, &compared_versions, &versions.items()[i]);
    }
    let names: BTreeSet<&str> = versions.iter().map(|v| v.name().get()).collect();
    let storage = versions.iter().filter(|v| v.storage().get());
    let mut invalid = |why: &str| {
        errors.add(&versions_at, |p| Error {
            value: Some(format_versions_for_error(spec, &compared_versions)),
            ..Error::new(ErrorKind::Invalid, p, None, why)
        });
    };
    if names.len() < versions.len() {
        invalid("must contain unique version names");
    }
    if storage.count() != 1 {
        invalid("must have exactly one version marked as storage version");
    }
    let first = versions.item(0).name();
    if !first.is_empty() {
        validate_label(errors, &at.child("version"), first.get());
    }
    let (names, names_at) = (spec.names(), at.child("names"));
    for (key, name) in [
        ("plural", names.plural()),
        ("singular", names.singular()),
        ("kind", names.kind()),
        ("listKind", names.list_kind()),
    ] {
        if name.is_empty() {
            errors.required(&names_at.child(key), "");
        }
    }
    validate_names(errors, &names_at, names);
    version_rules::validate_fields_equal_in_all_versions(errors, at, &compared_versions);
    if let Some(conversion) = spec.conversion().json().map(SchemaNode) {
        // An invalid CA bundle is tolerated until it has once been replaced by a valid one.
        let requires_ca_bundle = old.is_some_and(|old| {
            let bundle = ca_bundle::of(old);
            let was_valid = bundle.is_empty() || ca_bundle::check(bundle).is_ok();
            is_condition_true(old, "Established") && was_valid
        });
        let at = at.child("conversion");
        let strategy = spec.conversion().strategy().get();
        if strategy != "None" && spec.preserve_unknown_fields().get() {
            let why = "must be None while spec.preserveUnknownFields is true";
            errors.invalid(&at.child("strategy"), strategy, why);
        }
        conversion_rules::validate(errors, &at, conversion, requires_ca_bundle);
    }
}

fn validate_group_and_scope(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    spec: Field<'_, CustomResourceDefinitionSpec>,
) {
    let (group, group_at) = (spec.group().get(), at.child("group"));
    let problems = dns1123_subdomain_errors(group);
    if group.is_empty() {
        errors.required(&group_at, "");
    } else if !problems.is_empty() {
        errors.invalid(&group_at, group, problems.join(","));
    } else if !group.contains('.') {
        errors.invalid(&group_at, group, "should be a domain with at least one dot");
    }
    let scope_at = at.child("scope");
    match spec.scope().get() {
        "" => errors.required(&scope_at, ""),
        "Cluster" | "Namespaced" => {}
        other => errors.not_supported(&scope_at, other, &["Cluster", "Namespaced"]),
    }
}

/// Validates a name that has to be a DNS-1035 label.
fn validate_label(errors: &mut DefinitionErrors, at: &FieldPath<'_>, value: &str) {
    let problems = dns1035_label_errors(value);
    if !problems.is_empty() {
        errors.invalid(at, value, problems.join(","));
    }
}

fn validate_names(
    errors: &mut DefinitionErrors,
    at: &FieldPath<'_>,
    names: Field<'_, CustomResourceDefinitionNames>,
) {
    for (key, value) in [
        ("plural", names.plural().get()),
        ("singular", names.singular().get()),
    ] {
        if !value.is_empty() {
            validate_label(errors, &at.child(key), value);
        }
    }
    for (key, value) in [
        ("kind", names.kind().get()),
        ("listKind", names.list_kind().get()),
    ] {
        let problems = dns1035_label_errors(&value.to_lowercase());
        if !value.is_empty() && !problems.is_empty() {
            let why = "may have mixed case, but should otherwise match: ";
            errors.invalid(&at.child(key), value, why.to_owned() + &problems.join(","));
        }
    }
    let validate_list = |errors: &mut DefinitionErrors, key: &str, values: Field<'_, List<str>>| {
        let at = at.child(key);
        for (i, value) in values.texts().enumerate() {
            validate_label(errors, &at.index(i), value);
        }
    };
    validate_list(errors, "shortNames", names.short_names());
    let (kind, list_kind) = (names.kind().get(), names.list_kind().get());
    if !kind.is_empty() && kind == list_kind {
        let why = "kind and listKind may not be the same";
        errors.invalid(&at.child("listKind"), list_kind, why);
    }
    validate_list(errors, "categories", names.categories());
}

fn validate_accepted_names(errors: &mut DefinitionErrors, definition: &Value) {
    let status = CustomResourceDefinition::of(definition).status();
    let at = FieldPath::new("status.acceptedNames");
    validate_names(errors, &at, status.accepted_names());
}

/// Checks that every version in `status.storedVersions` is still in the spec.
fn validate_stored_versions(errors: &mut DefinitionErrors, definition: &Value) {
    let stored = CustomResourceDefinition::of(definition)
        .status()
        .stored_versions();
    let at = FieldPath::new("status.storedVersions");
    let stored_value = || stored.to_json();
    if stored.is_empty() {
        let why = "must have at least one stored version";
        errors.invalid(&at, Value::Null, why);
        return;
    }
    let versions = CustomResourceDefinition::of(definition).spec().versions();
    let stored_names: BTreeSet<&str> = stored.texts().collect();
    for version in versions.iter() {
        let name = version.name().get();
        if version.storage().get() && !stored_names.contains(name) {
            let why = format!("must have the storage version {name}");
            errors.add(&at, |p| Error::invalid(p, stored_value(), why));
        }
    }
    let existing: BTreeSet<&str> = versions.iter().map(|v| v.name().get()).collect();
    for (i, name) in stored.texts().enumerate() {
        if !existing.contains(name) {
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            errors.invalid(&at.index(i), name, why);
        }
    }
}

/// Validates the annotation `api-approved.kubernetes.io`, which CRDs in Kubernetes' own API groups
/// need: the URL of an approval, or a reason why there is none (`Bypassed`).
fn validate_approval(errors: &mut DefinitionErrors, definition: &Value, old: Option<&Value>) {
    let group = CustomResourceDefinition::of(definition).spec().group();
    if !approval::is_protected(group.get()) {
        return;
    }
    let annotation = approval::annotation(definition);
    let (state, why) = approval::classify(annotation);
    if old.is_some_and(|old| approval::classify(approval::annotation(old)).0 == state) {
        return;
    }
    let (at, key) = (FieldPath::new("metadata.annotations"), approval::ANNOTATION);
    match state {
        Approval::Approved | Approval::Bypassed => {}
        Approval::Missing => errors.required(&at.key(key), &why),
        Approval::Invalid => errors.invalid(&at.key(key), annotation, why),
    }
}

/// The versions as upstream prints them in errors, without the fields that are equal in all of
/// them.
fn format_versions_for_error(
    spec: Field<'_, CustomResourceDefinitionSpec>,
    compared_versions: &Versions<'_>,
) -> String {
    let Some(versions) = spec.versions().present().map(|all| all.items()) else {
        return "null".to_owned();
    };
    let shown = versions.iter().map(|version| {
        let typed = CustomResourceDefinitionVersion::of(version);
        let mut fields = vec![
            ("Name".to_owned(), json!(typed.name().get())),
            ("Served".to_owned(), json!(typed.served().get())),
            ("Storage".to_owned(), json!(typed.storage().get())),
            ("Deprecated".to_owned(), json!(typed.deprecated().get())),
            (
                "DeprecationWarning".to_owned(),
                typed.deprecation_warning().to_json(),
            ),
        ];
        for part in PerVersionField::ALL {
            let mut shown = part.key().to_owned();
            shown[..1].make_ascii_uppercase();
            let own_part = compared_versions.version_specific(version, part);
            fields.push((shown, own_part.cloned().unwrap_or_default()));
        }
        let fields = fields.iter().map(|(key, value)| format!("{key:?}:{value}"));
        format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
    });
    format!("[{}]", shown.collect::<Vec<_>>().join(","))
}
