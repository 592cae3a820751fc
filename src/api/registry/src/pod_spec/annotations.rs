//! Validation of the well-known annotations of pods and pod templates: mirror pod, tolerations,
//! deletion cost, seccomp and AppArmor.

use std::collections::HashMap;

use kontiki_api::well_known::{
    APP_ARMOR_ANNOTATION_PREFIX, CONTAINER_SECCOMP_ANNOTATION_PREFIX, MIRROR_POD_ANNOTATION,
    POD_DELETION_COST_ANNOTATION, POD_SECCOMP_ANNOTATION,
};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{
    AppArmorProfile, AppArmorProfileType as ProfileType, OSName, Pod, PodSpec,
};
use kontiki_model::{Enum, Field, FieldMut, Map, Report};

use super::scheduling::validate_tolerations;
use super::security::validate_app_armor_profile;
use crate::validation::Errors;
use crate::validation::seen::Seen;
use crate::validation::values::validate_local_descending_path;

const TOLERATIONS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/tolerations";
/// The former name of `runtime/default`, for seccomp only.
const DOCKER_DEFAULT: &str = "docker/default";

type Annotations<'a> = Field<'a, Map<str>>;

pub(crate) fn validate_annotations(
    errors: &mut Errors,
    annotations: Annotations<'_>,
    spec: Field<'_, PodSpec>,
) {
    let mut containers = None;
    for (key, field) in annotations.iter() {
        let value = field.get();
        if key == MIRROR_POD_ANNOTATION && spec.node_name().is_empty() {
            errors.invalid(
                field,
                "must set spec.nodeName if mirror pod annotation is set",
            );
        } else if key == TOLERATIONS_ANNOTATION && !value.is_empty() {
            validate_tolerations_annotation(errors, annotations, value);
        } else if key == POD_DELETION_COST_ANNOTATION && !is_valid_deletion_cost(value) {
            errors.invalid(field, "must be a 32bit integer");
        } else if key == POD_SECCOMP_ANNOTATION
            || key.starts_with(CONTAINER_SECCOMP_ANNOTATION_PREFIX)
        {
            let path = annotations.error_path().child(key);
            if let Some(file) = value.strip_prefix("localhost/") {
                validate_local_descending_path(
                    errors,
                    Field::root(&file.into()).reported_at(&path),
                );
            } else if value != DOCKER_DEFAULT && parse_profile(value).is_none() {
                errors.invalid(field.reported_at(&path), "must be a valid seccomp profile");
            }
        } else if let Some(container) = key.strip_prefix(APP_ARMOR_ANNOTATION_PREFIX) {
            let names = || Seen::from_iter(spec.all_containers().map(|c| c.name().get()));
            if !containers.get_or_insert_with(names).contains(container) {
                errors.invalid_showing(field, container, "container not found");
            }
            if !value.is_empty() && parse_profile(value).is_none() {
                errors.invalid(field, format!("invalid AppArmor profile name: {value:?}"));
            }
        }
    }
}

fn validate_tolerations_annotation(errors: &mut Errors, annotations: Annotations<'_>, text: &str) {
    match serde_json::from_str::<Option<Vec<Option<kontiki_json::Map>>>>(text) {
        Ok(tolerations) => {
            let path = annotations.error_path().child(TOLERATIONS_ANNOTATION);
            validate_tolerations(errors, Field::root(&json!(tolerations)).reported_at(&path));
        }
        Err(why) => errors.invalid_showing(annotations, TOLERATIONS_ANNOTATION, why.to_string()),
    }
}

fn is_valid_deletion_cost(value: &str) -> bool {
    value == "0" || (!value.starts_with(['+', '0']) && value.parse::<i32>().is_ok())
}

/// The type of a seccomp or AppArmor profile in an annotation, and the name of a local one.
fn parse_profile(annotation: &str) -> Option<(ProfileType, Option<&str>)> {
    match annotation {
        "unconfined" => Some((ProfileType::Unconfined, None)),
        "runtime/default" => Some((ProfileType::RuntimeDefault, None)),
        _ => Some((
            ProfileType::Localhost,
            Some(annotation.strip_prefix("localhost/")?),
        )),
    }
}

/// The field that an AppArmor annotation stands for.
pub(super) fn app_armor_field(annotation: &str) -> Option<Value> {
    Some(match parse_profile(annotation)? {
        (kind, None) => json!({"type": kind.as_str()}),
        (kind, Some(name)) => json!({"type": kind.as_str(), "localhostProfile": name}),
    })
}

/// Validates that profiles in annotations are the same as those in security contexts.
pub(crate) fn validate_profiles_agree(
    errors: &mut Errors,
    annotations: Annotations<'_>,
    spec: Field<'_, PodSpec>,
) {
    if !annotations.keys().any(|key| key.contains(".security.")) {
        return;
    }
    let mut compare = |noun: &str, key: &str, profile: Field<'_, AppArmorProfile>| {
        let (Some(kind), Some(annotation)) =
            (profile.type_().variant(), annotations.entry(key).opt())
        else {
            return;
        };
        let is_alias = noun == "seccomp" && annotation == DOCKER_DEFAULT;
        let annotated = parse_profile(if is_alias {
            "runtime/default"
        } else {
            annotation
        });
        let name = profile.localhost_profile();
        let (field, part) = match annotated.filter(|(annotated, _)| *annotated == kind) {
            None => (profile.type_().cast(), "type"),
            Some((_, Some(annotated))) if name.opt() != Some(annotated) => (name, "profile"),
            Some(_) => return,
        };
        errors.forbidden(
            field,
            format!("{noun} {part} in annotation and field must match"),
        );
    };
    let of_pod = spec.security_context();
    compare(
        "seccomp",
        POD_SECCOMP_ANNOTATION,
        of_pod.seccomp_profile().cast(),
    );
    for container in spec.all_containers() {
        let name = container.name().get();
        let context = container.security_context();
        let key = format!("{CONTAINER_SECCOMP_ANNOTATION_PREFIX}{name}");
        compare("seccomp", &key, context.seccomp_profile().cast());
        if !spec.os().name().is(OSName::Windows) {
            let own = context.app_armor_profile();
            let profile = own
                .present()
                .unwrap_or(of_pod.app_armor_profile().reported_as(own));
            compare(
                "apparmor",
                &format!("{APP_ARMOR_ANNOTATION_PREFIX}{name}"),
                profile,
            );
        }
    }
}

/// Gives the containers of a new pod the AppArmor profiles of their annotations.
pub(crate) fn apply_app_armor_annotations(pod: &mut FieldMut<'_, Pod>) {
    let annotations = pod.read().metadata().annotations().iter();
    let profiles = HashMap::<String, Value>::from_iter(annotations.filter_map(|(key, value)| {
        let container = key.strip_prefix(APP_ARMOR_ANNOTATION_PREFIX)?;
        let profile = app_armor_field(value.get())?;
        let mut errors = Errors::new();
        validate_app_armor_profile(&mut errors, Field::root(&profile));
        let of_pod = pod.read().spec().security_context().app_armor_profile();
        (errors.is_empty() && of_pod.json() != Some(&profile)).then(|| (container.into(), profile))
    }));
    if profiles.is_empty() {
        return;
    }
    pod.spec().change_all_containers(|mut container| {
        if let Some(profile) = profiles.get(container.read().name().get()) {
            container
                .security_context()
                .app_armor_profile()
                .default_to_json(profile.clone());
        }
    });
}

/// An update of a pod may not turn it into a mirror pod or back, nor change its AppArmor profiles.
pub(crate) fn validate_annotation_changes(
    errors: &mut Errors,
    new: Field<'_, Pod>,
    old: Field<'_, Pod>,
) {
    let noun_of = |key: &str| match key {
        MIRROR_POD_ANNOTATION => Some("mirror pod annotation"),
        _ => key
            .starts_with(APP_ARMOR_ANNOTATION_PREFIX)
            .then_some("AppArmor annotations"),
    };
    let new = new.metadata().annotations();
    let old = old.metadata().annotations();
    for (key, value) in old.iter() {
        if let Some(noun) = noun_of(key).filter(|_| new.entry(key).opt() != value.opt()) {
            errors.forbidden(value, format!("may not remove or update {noun}"));
        }
    }
    for (key, value) in new.iter() {
        if let Some(noun) = noun_of(key).filter(|_| !old.entry(key).is_set()) {
            errors.forbidden(value, format!("may not add {noun}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(key: &str, value: &str) -> Value {
        json!({"metadata": {"annotations": {key: value}}, "spec": {"containers": [{"name": "c"}]}})
    }

    #[test]
    fn well_known_annotations_are_validated() {
        for (key, value, is_valid) in [
            (MIRROR_POD_ANNOTATION, "x", false),
            (POD_DELETION_COST_ANNOTATION, "-5", true),
            (POD_DELETION_COST_ANNOTATION, "+5", false),
            (POD_SECCOMP_ANNOTATION, "unconfined", true),
            (POD_SECCOMP_ANNOTATION, "x", false),
            (POD_SECCOMP_ANNOTATION, "localhost/../x", false),
            (
                "container.apparmor.security.beta.kubernetes.io/c",
                "localhost/x",
                true,
            ),
            (
                "container.apparmor.security.beta.kubernetes.io/c",
                "x",
                false,
            ),
            (
                "container.apparmor.security.beta.kubernetes.io/d",
                "",
                false,
            ),
        ] {
            let mut errors = Errors::new();
            let pod = pod(key, value);
            let pod = Pod::of(&pod);
            validate_annotations(&mut errors, pod.metadata().annotations(), pod.spec());
            assert_eq!(errors.is_empty(), is_valid, "{key}={value}: {errors:?}");
        }
    }

    #[test]
    fn pods_do_not_become_mirror_pods() {
        let update_errors = |new: &Value, old: &Value| {
            let mut errors = Errors::new();
            validate_annotation_changes(&mut errors, Pod::of(new), Pod::of(old));
            let all = errors.iter().map(|e| e.detail.clone());
            all.collect::<Vec<String>>()
        };
        let (mirror, plain) = (pod(MIRROR_POD_ANNOTATION, "x"), pod("a", "b"));
        assert_eq!(
            update_errors(&mirror, &plain),
            ["may not add mirror pod annotation"]
        );
        assert_eq!(
            update_errors(&plain, &mirror),
            ["may not remove or update mirror pod annotation"]
        );
        assert_eq!(
            update_errors(&pod(MIRROR_POD_ANNOTATION, "y"), &mirror).len(),
            1
        );
        assert!(update_errors(&plain, &pod("c", "d")).is_empty());
    }
}
