//! The table of all Pod Security Standards checks, with the Kubernetes versions that introduced or
//! changed them, and [`evaluate`], which runs them on a pod. No I/O.

use kontiki_json::Value;
use kontiki_model::core_v1::Pod;
use kontiki_model::metadata;

use super::pod::PodMetadataAndSpec;
use super::policy::{LevelVersion, PodSecurityLevel, PodSecurityVersion};

mod host;
mod privileges;
// The checks of AppArmor, SELinux and seccomp settings.
mod profiles;
mod sysctls;
mod users;
mod volumes;

/// A failed check.
pub(super) struct PodSecurityViolation {
    /// The forbidden feature, as in `host namespaces`.
    reason: &'static str,
    /// The offending containers or fields, and their values.
    detail: String,
}

/// The result of a check that the pod fails.
fn violation(reason: &'static str, detail: String) -> Option<PodSecurityViolation> {
    Some(PodSecurityViolation { reason, detail })
}

/// Returns the violation of a pod.
type CheckFn = fn(PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation>;

/// One check. A `baseline` check also applies to `restricted`, unless a `restricted` check replaces
/// it.
struct Check {
    id: &'static str,
    level: PodSecurityLevel,
    /// The check of `baseline` that this one replaces.
    replaced_baseline_id: Option<&'static str>,
    /// The minor releases that introduced or changed the check, in ascending order, each with its
    /// function: 19 stands for v1.19.
    by_minor_version: &'static [(u32, CheckFn)],
}

const fn baseline(id: &'static str, revisions: &'static [(u32, CheckFn)]) -> Check {
    Check {
        id,
        level: PodSecurityLevel::Baseline,
        replaced_baseline_id: None,
        by_minor_version: revisions,
    }
}

const fn restricted(
    id: &'static str,
    replaces: Option<&'static str>,
    revisions: &'static [(u32, CheckFn)],
) -> Check {
    Check {
        id,
        level: PodSecurityLevel::Restricted,
        replaced_baseline_id: replaces,
        by_minor_version: revisions,
    }
}

/// All checks, in the order in which their messages appear. The lists of safe sysctls and of
/// allowed SELinux types grow at their end with the releases, so a revision names how many of the
/// first entries it allows.
const CHECKS: [Check; 19] = [
    baseline("appArmorProfile", &[(0, profiles::app_armor)]),
    baseline(
        "capabilities_baseline",
        &[(0, privileges::baseline_capabilities)],
    ),
    baseline("hostNamespaces", &[(0, host::namespaces)]),
    baseline("hostPathVolumes", &[(0, volumes::host_path)]),
    baseline("hostPorts", &[(0, host::ports)]),
    baseline(
        "hostProbesAndHostLifecycle",
        &[(34, host::probes_and_lifecycle)],
    ),
    baseline("privileged", &[(0, privileges::privileged)]),
    baseline(
        "procMount",
        &[
            (0, privileges::proc_mount),
            (35, |pod| {
                users::skip_for_user_namespace_pods(pod, privileges::proc_mount)
            }),
        ],
    ),
    baseline(
        "seLinuxOptions",
        &[
            (0, |pod| {
                profiles::selinux(pod, &profiles::SELINUX_TYPES[..3])
            }),
            (31, |pod| profiles::selinux(pod, &profiles::SELINUX_TYPES)),
        ],
    ),
    baseline(
        "seccompProfile_baseline",
        &[(0, profiles::seccomp_annotations), (19, profiles::seccomp)],
    ),
    baseline(
        "sysctls",
        &[
            (0, |pod| sysctls::forbidden_in_minor_version(pod, 0)),
            (27, |pod| sysctls::forbidden_in_minor_version(pod, 27)),
            (29, |pod| sysctls::forbidden_in_minor_version(pod, 29)),
            (32, |pod| sysctls::forbidden_in_minor_version(pod, 32)),
            (37, |pod| sysctls::forbidden_in_minor_version(pod, 37)),
        ],
    ),
    baseline("windowsHostProcess", &[(0, host::windows_process)]),
    restricted(
        "allowPrivilegeEscalation",
        None,
        &[
            (8, privileges::escalation),
            (25, |pod| skip_for_windows_pods(pod, privileges::escalation)),
        ],
    ),
    restricted(
        "capabilities_restricted",
        Some("capabilities_baseline"),
        &[
            (22, privileges::restricted_capabilities),
            (25, |pod| {
                skip_for_windows_pods(pod, privileges::restricted_capabilities)
            }),
        ],
    ),
    restricted(
        "procMount_restricted",
        Some("procMount"),
        &[(35, privileges::proc_mount)],
    ),
    restricted(
        "restrictedVolumes",
        Some("hostPathVolumes"),
        &[(0, volumes::restricted)],
    ),
    restricted(
        "runAsNonRoot",
        None,
        &[
            (0, users::run_as_non_root),
            (35, |pod| {
                users::skip_for_user_namespace_pods(pod, users::run_as_non_root)
            }),
        ],
    ),
    restricted(
        "runAsUser",
        None,
        &[
            (23, users::run_as_user),
            (35, |pod| {
                users::skip_for_user_namespace_pods(pod, users::run_as_user)
            }),
        ],
    ),
    restricted(
        "seccompProfile_restricted",
        Some("seccompProfile_baseline"),
        &[
            (19, profiles::required_seccomp),
            (25, |pod| {
                skip_for_windows_pods(pod, profiles::required_seccomp)
            }),
        ],
    ),
];

/// Skips a check for Windows pods, for which validation forbids the checked field.
fn skip_for_windows_pods(
    pod: PodMetadataAndSpec<'_>,
    check: CheckFn,
) -> Option<PodSecurityViolation> {
    if pod.is_for_windows() {
        None
    } else {
        check(pod)
    }
}

impl Check {
    /// Returns the check's function for this version, or `None` if the check was introduced later.
    fn for_version(&self, version: PodSecurityVersion) -> Option<CheckFn> {
        let is_in_effect = |since: u32| match version {
            PodSecurityVersion::Minor(minor) => since <= minor,
            PodSecurityVersion::Latest => true,
        };
        let newest = self
            .by_minor_version
            .iter()
            .rev()
            .find(|(since, _)| is_in_effect(*since));
        newest.map(|(_, check)| *check)
    }
}

/// The failed checks of a pod; empty if it is allowed.
pub(crate) struct Violations(Vec<PodSecurityViolation>);

impl Violations {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Lists the forbidden features without container names, so that similar pods get the same
    /// text.
    pub(crate) fn reasons(&self) -> String {
        let all: Vec<&str> = self.0.iter().map(|v| v.reason).collect();
        all.join(", ")
    }

    /// Lists the forbidden features with the offending containers and values.
    pub(crate) fn details(&self) -> String {
        let all = self
            .0
            .iter()
            .map(|v| format!("{} ({})", v.reason, v.detail));
        all.collect::<Vec<_>>().join(", ")
    }
}

/// Checks a pod, or the template of a workload's pods.
pub(crate) fn evaluate(policy: LevelVersion, pod: &Value) -> Violations {
    let active = CHECKS.iter().filter(|c| c.level <= policy.level);
    let active: Vec<(&Check, CheckFn)> = active
        .filter_map(|c| Some((c, c.for_version(policy.version)?)))
        .collect();
    let is_replaced = |id: &str| {
        active
            .iter()
            .any(|(c, _)| c.replaced_baseline_id == Some(id))
    };
    let pod = PodMetadataAndSpec {
        annotations: metadata(pod).annotations(),
        spec: Pod::of(pod).spec(),
    };
    let checks = active.iter().filter(|(c, _)| !is_replaced(c.id));
    Violations(checks.filter_map(|(_, check)| check(pod)).collect())
}

#[cfg(test)]
mod tests;
