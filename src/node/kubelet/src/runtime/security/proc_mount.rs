//! Paths of `/proc` and `/sys` that are masked or read-only in containers: they affect the whole
//! machine, and root in a container could use them.

use kontiki_api::core_v1::ProcMountType;

use crate::pod::view::SecurityContext;

/// Masked in containers, in addition to the files of [`MachineInfo::thermal_throttle_paths`].
/// Upstream and Docker have the same list.
///
/// [`MachineInfo::thermal_throttle_paths`]: crate::node::machine_info::MachineInfo::thermal_throttle_paths
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// Returns the masked and the read-only paths of a container. Both are empty if it is privileged or
/// has `procMount: Unmasked`.
pub(super) fn protected_paths(
    context: &SecurityContext,
    thermal_throttle_paths: &[String],
) -> (Vec<String>, Vec<String>) {
    if context.privileged == Some(true) || context.proc_mount == ProcMountType::Unmasked {
        return (Vec::new(), Vec::new());
    }
    let masked = MASKED.map(str::to_owned).into_iter();
    (
        masked
            .chain(thermal_throttle_paths.iter().cloned())
            .collect(),
        READ_ONLY.map(str::to_owned).into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_privileged_and_unmasked_containers_have_no_protected_paths() {
        let paths = |proc_mount: Option<&str>, privileged| {
            let context = SecurityContext {
                proc_mount: proc_mount.unwrap_or_default().into(),
                privileged,
                ..SecurityContext::default()
            };
            protected_paths(&context, &["/sys/throttle".to_owned()])
        };
        for (proc_mount, privileged) in [(None, None), (Some("Default"), Some(false))] {
            let (masked, read_only) = paths(proc_mount, privileged);
            let has = |list: &[String], path: &str| list.iter().any(|p| p == path);
            assert!(has(&masked, "/proc/kcore") && has(&masked, "/sys/throttle"));
            assert!(has(&read_only, "/proc/sys") && has(&read_only, "/proc/sysrq-trigger"));
        }
        let neither = (Vec::new(), Vec::new());
        assert_eq!(paths(Some("Unmasked"), None), neither);
        assert_eq!(paths(None, Some(true)), neither);
    }
}
