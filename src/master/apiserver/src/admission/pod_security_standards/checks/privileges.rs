//! The Pod Security Standards checks for privileged containers, privilege escalation, capabilities
//! and `procMount`. No I/O.

use super::{PodSecurityViolation, violation};
use crate::admission::pod_security_standards::pod::{PodMetadataAndSpec, SortedValues, quoted};

/// The capabilities that `baseline` allows containers to add.
const BASELINE_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    NET_BIND_SERVICE,
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// The only capability that `restricted` allows containers to add.
const NET_BIND_SERVICE: &str = "NET_BIND_SERVICE";

pub(super) fn privileged(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let containers = pod.containers_where(|c| c.security_context().privileged().get())?;
    let detail = format!("{containers} must not set securityContext.privileged=true");
    violation("privileged", detail)
}

pub(super) fn escalation(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let containers = pod.containers_where(|c| {
        c.security_context().allow_privilege_escalation().opt() != Some(false)
    })?;
    let detail = format!("{containers} must set securityContext.allowPrivilegeEscalation=false");
    violation("allowPrivilegeEscalation != false", detail)
}

/// The containers that add capabilities beyond those allowed, as text.
fn forbidden_additions(pod: PodMetadataAndSpec<'_>, allowed: &[&str]) -> Option<String> {
    let mut forbidden = SortedValues::new();
    let containers = pod.containers_where(|c| {
        let added = c.security_context().capabilities().add().texts();
        let others: Vec<&str> = added.filter(|name| !allowed.contains(name)).collect();
        forbidden.extend(&others);
        !others.is_empty()
    })?;
    Some(format!(
        "{containers} must not include {} in securityContext.capabilities.add",
        quoted(forbidden)
    ))
}

pub(super) fn baseline_capabilities(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let detail = forbidden_additions(pod, &BASELINE_CAPABILITIES)?;
    violation("non-default capabilities", detail)
}

/// Checks that containers drop all capabilities, and add none but `NET_BIND_SERVICE`.
pub(super) fn restricted_capabilities(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let not_dropped = pod
        .containers_where(|c| !c.security_context().capabilities().drop().contains("ALL"))
        .map(|names| format!("{names} must set securityContext.capabilities.drop=[\"ALL\"]"));
    let added = forbidden_additions(pod, &[NET_BIND_SERVICE]);
    let details: Vec<String> = not_dropped.into_iter().chain(added).collect();
    (!details.is_empty()).then(|| PodSecurityViolation {
        reason: "unrestricted capabilities",
        detail: details.join("; "),
    })
}

pub(super) fn proc_mount(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let mut forbidden = SortedValues::new();
    let containers = pod.containers_where(|c| {
        let mount = c.security_context().proc_mount().opt();
        let mount = mount.filter(|m| *m != "Default");
        forbidden.extend(mount);
        mount.is_some()
    })?;
    let mounts = quoted(forbidden);
    let detail = format!("{containers} must not set securityContext.procMount to {mounts}");
    violation("procMount", detail)
}
