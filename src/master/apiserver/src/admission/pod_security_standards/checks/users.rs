//! The Pod Security Standards checks that containers do not run as root (`runAsNonRoot`,
//! `runAsUser`). No I/O.

use super::{CheckFn, PodSecurityViolation, violation};
use crate::admission::pod_security_standards::pod::PodMetadataAndSpec;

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
    let violators = pod.violators(|context| context.run_as_non_root().opt() == Some(false));
    let detail = if let Some(violators) = violators {
        format!("{violators} must not set securityContext.runAsNonRoot=false")
    } else {
        let pod_has_none = !pod.spec.security_context().run_as_non_root().is_set();
        let containers = pod.containers_where(|c| {
            pod_has_none && !c.security_context().run_as_non_root().is_set()
        })?;
        format!("pod or {containers} must set securityContext.runAsNonRoot=true")
    };
    violation("runAsNonRoot != true", detail)
}

pub(super) fn run_as_user(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let violators = pod.violators(|context| context.run_as_user().opt() == Some(0))?;
    let detail = format!("{violators} must not set runAsUser=0");
    violation("runAsUser=0", detail)
}
