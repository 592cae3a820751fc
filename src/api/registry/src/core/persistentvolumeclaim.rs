//! The strategy for PersistentVolumeClaims: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::names::qualified_name_errors;
use kontiki_api::well_known::STORAGE_CLASS_ANNOTATION;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{
    self, PersistentVolumeAccessMode as AccessMode, PersistentVolumeClaimPhase as Phase,
    PersistentVolumeClaimSpec, ResourceName,
};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::{Enum, Field, FieldMut, List, Quantity, Report};

use crate::pod_spec::resources::{is_native_resource, round_to_millis};
use crate::printers::cells::joined;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::pvc_spec::{
    add_claim_warnings, data_source, default_claim_spec, storage, validate_claim_spec,
};
use crate::validation::warnings::warning;

type Claim<'a> = Field<'a, core_v1::PersistentVolumeClaim>;

pub(crate) struct PersistentVolumeClaim;

/// Sets the defaults of a claim, or of a claim template.
pub(crate) fn default_claim(mut claim: FieldMut<'_, core_v1::PersistentVolumeClaim>) {
    default_claim_spec(claim.spec());
    claim.status().phase().default_zero_to(Phase::Pending);
    round_to_millis(claim.status().capacity());
    round_to_millis(claim.status().allocated_resources());
}

/// The warning for claims and volumes that set their StorageClass by the deprecated annotation.
pub(super) fn class_annotation_warning(metadata: Field<'_, ObjectMeta>) -> Option<String> {
    let annotation = metadata
        .annotations()
        .entry(STORAGE_CLASS_ANNOTATION)
        .present()?;
    Some(warning(
        annotation,
        "deprecated since v1.8; use \"storageClassName\" attribute instead",
    ))
}

impl Strategy for PersistentVolumeClaim {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["pvc"],
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        default_claim(core_v1::PersistentVolumeClaim::of_mut(object));
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        let mut claim = core_v1::PersistentVolumeClaim::of_mut(object);
        claim.status().remove();
        claim.status().phase().set(Phase::Pending);
        data_source::normalize(claim.spec(), Field::unset());
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        validate_claim_spec(&mut errors, Claim::root(object).spec());
        errors
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        let mut new = core_v1::PersistentVolumeClaim::of_mut(new);
        data_source::normalize(new.spec(), Claim::root(old).spec());
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        validate_changes(&mut errors, Claim::root(new), Claim::root(old));
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let status = Claim::root(new).status();
        for (_, amount) in status.capacity().iter() {
            validate_amount(&mut errors, amount);
        }
        let statuses = status.allocated_resource_statuses();
        for (key, value) in statuses.iter() {
            validate_resource_key(&mut errors, statuses, key);
            errors.check_known(value.reported_as(statuses));
        }
        for (key, amount) in status.allocated_resources().iter() {
            if validate_resource_key(&mut errors, status.allocated_resources(), key) {
                validate_amount(&mut errors, amount);
            }
        }
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let claim = Claim::root(new);
        let mut out = Vec::from_iter(class_annotation_warning(claim.metadata()));
        add_claim_warnings(&mut out, claim.spec());
        out
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let claim = Claim::root(object);
        let spec = claim.spec();
        let (bound, no_capacity) = if spec.volume_name().is_empty() {
            (Field::unset(), "")
        } else {
            (claim.status(), "0")
        };
        vec![
            phase_cell(claim.metadata(), claim.status().phase().get()),
            spec.volume_name().get().into(),
            storage(bound.capacity())
                .cast::<str>()
                .opt()
                .unwrap_or(no_capacity)
                .into(),
            short_access_modes(bound.access_modes()).into(),
            claim.class().into(),
            spec.volume_attributes_class_name()
                .opt()
                .unwrap_or("<unset>")
                .into(),
            spec.volume_mode().opt().unwrap_or("<unset>").into(),
        ]
    }
}

fn validate_changes(errors: &mut Errors, new: Claim<'_>, old: Claim<'_>) {
    let class = new.spec().storage_class_name();
    let annotation = new.metadata().annotations().entry(STORAGE_CLASS_ANNOTATION);
    let old_annotation = old.metadata().annotations().entry(STORAGE_CLASS_ANNOTATION);
    // A claim without a class can get one, but only that of its annotation if it has that.
    let gets_class = class.is_set()
        && !old.spec().storage_class_name().is_set()
        && old_annotation.opt().is_none_or(|name| name == class.get());
    let replaces_annotation = gets_class && !annotation.is_set();
    if !replaces_annotation && !annotation.equals(old_annotation) {
        let path = new
            .metadata()
            .annotations()
            .error_path()
            .child(STORAGE_CLASS_ANNOTATION);
        errors.invalid(annotation.reported_at(&path), "field is immutable");
    }
    if immutable_part(new, old, gets_class) != immutable_part(old, old, gets_class) {
        let why = "spec is immutable after creation except resources.requests and \
                   volumeAttributesClassName for bound claims";
        errors.forbidden(new.spec(), why);
    }
    // A claim whose expansion failed can lower its request again, but only to more than its
    // current capacity.
    let requests = new.spec().resources().requests();
    let size = storage(requests).get();
    if size < storage(old.spec().resources().requests()).get()
        && size <= storage(old.status().capacity()).get()
    {
        let path = requests.error_path().child(ResourceName::Storage.as_str());
        errors.forbidden(
            requests.reported_at(&path),
            "field can not be less than status.capacity",
        );
    }
    errors.check_immutable(
        new.spec().reported_as(new).volume_mode(),
        old.spec().volume_mode(),
    );
    let attributes = new.spec().volume_attributes_class_name();
    let is_changed = attributes.opt() != old.spec().volume_attributes_class_name().opt();
    if is_changed
        && attributes.is_empty()
        && old.status().current_volume_attributes_class_name().is_set()
    {
        let to = if attributes.is_set() {
            "empty string"
        } else {
            "nil"
        };
        let why = "is forbidden when status.currentVolumeAttributesClassName is not nil";
        errors.forbidden(attributes, format!("update to {to} {why}"));
    }
}

/// The spec of a claim without the fields that an update of `old` may change.
fn immutable_part(claim: Claim<'_>, old: Claim<'_>, gets_class: bool) -> Value {
    let mut copy = json!(claim.spec().json());
    let mut spec = PersistentVolumeClaimSpec::of_mut(&mut copy);
    data_source::fill_missing_source_field(spec.cast());
    if old.status().phase().is(Phase::Bound) {
        spec.volume_attributes_class_name().remove();
        spec.resources()
            .requests()
            .remove_key(ResourceName::Storage.as_str());
    }
    if old.spec().volume_name().is_empty() {
        spec.volume_name().remove();
    }
    if gets_class {
        spec.storage_class_name().remove();
    }
    copy
}

fn validate_amount(errors: &mut Errors, amount: Field<'_, Quantity>) {
    if amount.get().is_negative() {
        errors.invalid(amount, "must be a valid resource quantity");
    }
}

/// Validates a key of a map of resources in the status, and returns whether it is valid.
fn validate_resource_key<T>(errors: &mut Errors, map: Field<'_, T>, key: &str) -> bool {
    let earlier_errors = errors.len();
    let key = Value::from(key);
    let key = Field::<ResourceName>::root(&key).reported_as(map);
    errors.check_text(key, qualified_name_errors);
    if errors.len() == earlier_errors && is_native_resource(key.get()) {
        errors.check_one_of(key, &[ResourceName::Storage]);
    }
    errors.len() == earlier_errors
}

/// The phase of a claim or volume, or `Terminating`.
pub(super) fn phase_cell(metadata: Field<'_, ObjectMeta>, phase: &str) -> Value {
    if metadata.deletion_timestamp().is_empty() {
        phase
    } else {
        "Terminating"
    }
    .into()
}

/// Access modes in their short form, as in `RWO,RWX`.
pub(super) fn short_access_modes(modes: Field<'_, List<AccessMode>>) -> String {
    let known = [
        (AccessMode::ReadWriteOnce, "RWO"),
        (AccessMode::ReadOnlyMany, "ROX"),
        (AccessMode::ReadWriteMany, "RWX"),
        (AccessMode::ReadWriteOncePod, "RWOP"),
    ];
    let present = known
        .into_iter()
        .filter(|(mode, _)| modes.contains(mode.as_str()));
    joined(present.map(|(_, short)| short))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_status_errors, assert_update_errors};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    fn claim() -> Value {
        defaulted(
            &PersistentVolumeClaim,
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}),
        )
    }

    #[test]
    fn invalid_fields_are_reported() {
        let o = json!({"spec": {"accessModes": ["x"], "volumeMode": "y", "storageClassName": "A B",
            "resources": {"requests": {"storage": "0"}}}});
        assert_eq!(
            error_paths(&PersistentVolumeClaim.validate(&empty_cluster_context(), &o)),
            [
                "spec.accessModes",
                "spec.resources[storage]",
                "spec.storageClassName",
                "spec.volumeMode"
            ]
        );
        assert!(
            PersistentVolumeClaim
                .validate(&empty_cluster_context(), &claim())
                .is_empty()
        );
    }

    #[test]
    fn only_bound_claims_can_grow() {
        let (old, mut new) = (claim(), claim());
        new["spec"]["resources"]["requests"]["storage"] = "2Gi".into();
        assert_eq!(
            error_paths(&PersistentVolumeClaim.validate_update(
                &empty_cluster_context(),
                &new,
                &old
            )),
            ["spec"]
        );
        let mut bound = old;
        bound["status"]["phase"] = "Bound".into();
        assert!(
            PersistentVolumeClaim
                .validate_update(&empty_cluster_context(), &new, &bound)
                .is_empty()
        );
        // The expansion to 2Gi failed.
        bound["status"]["capacity"] = json!({"storage": "1Gi"});
        let mut smaller = new.clone();
        for (size, refused) in [
            ("1500Mi", vec![]),
            ("1Gi", vec!["spec.resources.requests.storage"]),
        ] {
            smaller["spec"]["resources"]["requests"]["storage"] = size.into();
            let mut expanding = bound.clone();
            expanding["spec"] = new["spec"].clone();
            let errors = PersistentVolumeClaim.validate_update(
                &empty_cluster_context(),
                &smaller,
                &expanding,
            );
            assert_eq!(error_paths(&errors), refused, "{size}");
        }
        smaller["spec"]["resources"]["limits"] = json!({"storage": "5Gi"});
        let errors =
            PersistentVolumeClaim.validate_update(&empty_cluster_context(), &smaller, &bound);
        assert_eq!(error_paths(&errors), ["spec"], "limits cannot change");
        let mut named = new.clone();
        named["spec"]["resources"]["requests"]["storage"] = "1Gi".into();
        named["spec"]["volumeName"] = "v".into();
        assert!(
            PersistentVolumeClaim
                .validate_update(&empty_cluster_context(), &named, &claim())
                .is_empty()
        );
    }

    #[test]
    fn classes_and_statuses_are_validated() {
        let cases = r#"{"volumeAttributesClassName": "A"} => ~.volumeAttributesClassName Invalid;
        "#;
        assert_create_errors(&PersistentVolumeClaim, &claim(), "/spec", cases);
        let mut old = claim();
        old["metadata"] = json!({"annotations": {STORAGE_CLASS_ANNOTATION: "a"}});
        let cases = r#"
            {"metadata": null, "spec": {"storageClassName": "a"}} => ;
            {"spec": {"storageClassName": "b"}} => spec Forbidden;
            {"spec": {"volumeMode": "Block"}} => spec Forbidden, volumeMode Invalid;
            {"metadata": null}
                => metadata.annotations.volume.beta.kubernetes.io/storage-class Invalid;
        "#;
        assert_update_errors(&PersistentVolumeClaim, &old, "", cases);
        let cases = r#"
            {"capacity": {"storage": "-1"}} => ~.capacity[storage] Invalid;
            {"allocatedResources": {"cpu": "1"}} => ~.allocatedResources NotSupported;
            {"allocatedResourceStatuses": {"storage": "x"}}
                => ~.allocatedResourceStatuses NotSupported;
        "#;
        assert_status_errors(&PersistentVolumeClaim, &old, cases);
    }
}
