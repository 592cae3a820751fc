//! Normalizes and validates `spec.dataSource` and `spec.dataSourceRef` of a PersistentVolumeClaim,
//! which must name the same object (upstream's `pkg/api/persistentvolumeclaim`).

use kontiki_api::local_volumes::SNAPSHOT_GROUP;
use kontiki_api::names::{dns1123_label_errors, dns1123_subdomain_errors};
use kontiki_model::core_v1::{
    PersistentVolumeClaimSpec, TypedLocalObjectReference, TypedObjectReference,
};
use kontiki_model::{Field, FieldMut, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;

const CLAIM_KIND: &str = "PersistentVolumeClaim";

fn identity(source: Field<'_, TypedLocalObjectReference>) -> (Option<&str>, &str, &str) {
    (
        source.api_group().opt(),
        source.kind().get(),
        source.name().get(),
    )
}

/// Drops data sources that have no effect, and sets both fields to the remaining source. `old` is
/// not set for a new claim.
pub(crate) fn normalize(
    mut spec: FieldMut<'_, PersistentVolumeClaimSpec>,
    old: Field<'_, PersistentVolumeClaimSpec>,
) {
    if !old.data_source_ref().is_set() && !spec.read().data_source_ref().namespace().is_empty() {
        spec.data_source_ref().remove();
    }
    let is_known = matches!(
        identity(spec.read().data_source()),
        (None | Some(""), CLAIM_KIND, _) | (Some(SNAPSHOT_GROUP), "VolumeSnapshot", _)
    );
    let was_used = old.data_source().is_set() || old.data_source_ref().is_set();
    if !is_known && !was_used && !spec.read().data_source_ref().is_set() {
        spec.data_source().remove();
    }
    fill_missing_source_field(spec);
}

/// Copies `dataSource` to `dataSourceRef`, or the reverse, if one of them is missing.
pub(crate) fn fill_missing_source_field(mut spec: FieldMut<'_, PersistentVolumeClaimSpec>) {
    let reference = spec.read().data_source_ref();
    match (
        spec.read().data_source().json().cloned(),
        reference.json().cloned(),
    ) {
        (Some(source), None) => spec.data_source_ref().set_json(source),
        (None, Some(mut source)) if reference.namespace().is_empty() => {
            TypedObjectReference::of_mut(&mut source)
                .namespace()
                .remove();
            spec.data_source().set_json(source);
        }
        _ => {}
    }
}

pub(super) fn validate(errors: &mut Errors, spec: Field<'_, PersistentVolumeClaimSpec>) {
    let sources = [spec.data_source(), spec.data_source_ref().cast()];
    for source in sources.into_iter().filter(Field::is_set) {
        errors.check_not_empty(source.name());
        errors.check_not_empty(source.kind());
        errors.check_text_unless_empty(source.api_group(), dns1123_subdomain_errors);
        if source.api_group().is_empty() && source.kind().get() != CLAIM_KIND {
            let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.invalid_showing(source, source.kind().get(), why);
        }
    }
    let namespace = spec.data_source_ref().namespace();
    errors.check_text_unless_empty(namespace, dns1123_label_errors);
    let why = match sources.iter().all(Field::is_set) {
        true if !namespace.is_empty() => {
            "may not be specified when dataSourceRef.namespace is specified"
        }
        true if identity(sources[0]) != identity(sources[1]) => "must match dataSourceRef",
        _ => return,
    };
    errors.invalid_showing(spec, sources[0].error_path().as_str(), why);
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use kontiki_json::Value;

    const DATA_SOURCE: &str = "dataSource";
    const DATA_SOURCE_REF: &str = "dataSourceRef";

    #[test]
    fn both_fields_name_the_same_source() {
        let clone = json!({"kind": CLAIM_KIND, "name": "a"});
        let custom = json!({"apiGroup": "example.com", "kind": "Backup", "name": "b"});
        let foreign = json!({"kind": CLAIM_KIND, "name": "a", "namespace": "other"});
        let both = |source: &Value| json!({DATA_SOURCE: source, DATA_SOURCE_REF: source});
        for (spec, want) in [
            (json!({DATA_SOURCE: clone}), both(&clone)),
            (json!({DATA_SOURCE_REF: custom}), both(&custom)),
            (json!({DATA_SOURCE: custom}), json!({})),
            (json!({DATA_SOURCE_REF: foreign}), json!({})),
        ] {
            let mut claim = json!({ "spec": spec });
            normalize(FieldMut::root(&mut claim["spec"]), Field::unset());
            assert_eq!(claim["spec"], want);
        }
        let error_count = |spec: Value| errors_at("spec", &spec, validate).len();
        assert_eq!(error_count(both(&custom)), 0);
        assert_eq!(
            error_count(json!({DATA_SOURCE: clone, DATA_SOURCE_REF: custom})),
            1
        );
        assert_eq!(error_count(json!({DATA_SOURCE_REF: {"kind": "Secret"}})), 2);
    }
}
