//! The Pod Security Standards checks for AppArmor, SELinux and seccomp settings. No I/O.

use std::collections::BTreeSet;

use kontiki_api::well_known::{
    APP_ARMOR_ANNOTATION_PREFIX, CONTAINER_SECCOMP_ANNOTATION_PREFIX, POD_SECCOMP_ANNOTATION,
};

use super::{PodSecurityViolation, violation};
use crate::admission::pod_security_standards::pod::{
    PodMetadataAndSpec, SortedValues, noun_with_names, quoted, singular_or_plural,
};

/// The allowed SELinux types. The last one is allowed since v1.31.
pub(super) const SELINUX_TYPES: [&str; 4] = [
    "container_t",
    "container_init_t",
    "container_kvm_t",
    "container_engine_t",
];

/// Whether a profile of this type confines the container.
fn is_confined(kind: &str) -> bool {
    matches!(kind, "RuntimeDefault" | "Localhost")
}

pub(super) fn app_armor(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let mut values = SortedValues::new();
    let violators = pod.violators(|context| {
        let profile = context.app_armor_profile().present();
        let kind = profile
            .map(|p| p.type_().get())
            .filter(|kind| !is_confined(kind));
        values.extend(kind);
        kind.is_some()
    });
    let is_allowed =
        |v: &str| v.is_empty() || v == "runtime/default" || v.starts_with("localhost/");
    let annotated = pod
        .annotations
        .iter()
        .filter(|(key, _)| key.starts_with(APP_ARMOR_ANNOTATION_PREFIX));
    let annotated =
        annotated.filter_map(|(key, v)| Some((key, v.opt().filter(|v| !is_allowed(v))?)));
    let annotated: BTreeSet<String> = annotated.map(|(key, v)| format!("{key}={v:?}")).collect();
    let annotation_noun =
        (!annotated.is_empty()).then(|| singular_or_plural("annotation", annotated.len()));
    let violators: Vec<String> = violators.into_iter().chain(annotation_noun).collect();
    let bad_values: Vec<&str> = values
        .into_iter()
        .chain(annotated.iter().map(String::as_str))
        .collect();
    (!violators.is_empty()).then(|| PodSecurityViolation {
        reason: match bad_values.len() {
            1 => "forbidden AppArmor profile",
            _ => "forbidden AppArmor profiles",
        },
        detail: format!(
            "{} must not set AppArmor profile type to {}",
            violators.join(" and "),
            quoted(bad_values)
        ),
    })
}

pub(super) fn selinux(pod: PodMetadataAndSpec<'_>, types: &[&str]) -> Option<PodSecurityViolation> {
    let (mut forbidden, mut sets_user, mut sets_role) = (SortedValues::new(), false, false);
    let violators = pod.violators(|context| {
        let options = context.se_linux_options();
        let [kind, user, role] = [options.type_(), options.user(), options.role()].map(|f| f.get());
        let has_bad_type = !kind.is_empty() && !types.contains(&kind);
        forbidden.extend(has_bad_type.then_some(kind));
        sets_user |= !user.is_empty();
        sets_role |= !role.is_empty();
        has_bad_type || !user.is_empty() || !role.is_empty()
    })?;
    let kinds = noun_with_names("type", Vec::from_iter(forbidden));
    let user = sets_user.then(|| "user may not be set".to_owned());
    let role = sets_role.then(|| "role may not be set".to_owned());
    let forbidden_values: Vec<String> = kinds.into_iter().chain(user).chain(role).collect();
    let values = forbidden_values.join("; ");
    let detail = format!("{violators} set forbidden securityContext.seLinuxOptions: {values}");
    violation("seLinuxOptions", detail)
}

/// Checks the annotations that held seccomp profiles before v1.19.
pub(super) fn seccomp_annotations(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let is_allowed =
        |v: &str| matches!(v, "runtime/default" | "docker/default") || v.starts_with("localhost/");
    let containers = pod
        .spec
        .all_containers()
        .map(|c| format!("{CONTAINER_SECCOMP_ANNOTATION_PREFIX}{}", c.name().get()));
    let keys = std::iter::once(POD_SECCOMP_ANNOTATION.to_owned()).chain(containers);
    let forbidden: BTreeSet<String> = keys
        .filter_map(|key| {
            let value = pod.annotations.entry(&key).opt()?;
            (!is_allowed(value)).then(|| format!("{key}={value:?}"))
        })
        .collect();
    (!forbidden.is_empty()).then(|| PodSecurityViolation {
        reason: SECCOMP,
        detail: format!(
            "forbidden {} {}",
            singular_or_plural("annotation", forbidden.len()),
            forbidden.into_iter().collect::<Vec<_>>().join(", ")
        ),
    })
}

const SECCOMP: &str = "seccompProfile";

pub(super) fn seccomp(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let mut values = SortedValues::new();
    let violators = pod.violators(|context| {
        let profile = context.seccomp_profile().present();
        let kind = profile
            .map(|p| p.type_().get())
            .filter(|kind| !is_confined(kind));
        values.extend(kind);
        kind.is_some()
    })?;
    let values = quoted(values);
    let detail =
        format!("{violators} must not set securityContext.seccompProfile.type to {values}");
    violation(SECCOMP, detail)
}

/// Every container needs a profile: its own, or that of the pod.
pub(super) fn required_seccomp(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    if let Some(unconfined) = seccomp(pod) {
        return Some(unconfined);
    }
    let pod_has_none = !pod.spec.security_context().seccomp_profile().is_set();
    let containers =
        pod.containers_where(|c| pod_has_none && !c.security_context().seccomp_profile().is_set())?;
    let detail = format!(
        "pod or {containers} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\""
    );
    violation(SECCOMP, detail)
}
