//! The Pod Security Standards checks that containers do not run as root (`runAsNonRoot`,
//! `runAsUser`). No I/O.

use super::{CheckFn, PodSecurityViolation};
use crate::admission::pod_security_standards::pod::{PodMetadataAndSpec, noun_with_names};

/// Skips a check for pods with a user namespace, whose root is an unprivileged user of the node.
pub(super) fn skip_for_user_namespace_pods(
    pod: PodMetadataAndSpec<'_>,
    check: CheckFn,
) -> Option<PodSecurityViolation> {
    if pod.has_user_namespace() {
        None
    } else {
        check(pod)
    }
}

pub(super) fn run_as_non_root(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let violation = |detail| {
        Some(PodSecurityViolation {
            reason: "runAsNonRoot != true",
            detail,
        })
    };
    if let Some(violators) = pod.violators(|context| context.run_as_non_root().opt() == Some(false))
    {
        return violation(format!(
            "{violators} must not set securityContext.runAsNonRoot=false"
        ));
    }
    let pod_has_none = !pod.spec.security_context().run_as_non_root().is_set();
    let unset = pod.container_names_where(|c| {
        pod_has_none && !c.security_context().run_as_non_root().is_set()
    });
    if unset.is_empty() {
        return None;
    }
    let names = noun_with_names("container", &unset);
    violation(format!(
        "pod or {names} must set securityContext.runAsNonRoot=true"
    ))
}

pub(super) fn run_as_user(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let violators = pod.violators(|context| context.run_as_user().opt() == Some(0))?;
    Some(PodSecurityViolation {
        reason: "runAsUser=0",
        detail: format!("{violators} must not set runAsUser=0"),
    })
}
