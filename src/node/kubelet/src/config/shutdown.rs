//! The settings of graceful node shutdown: the order and the grace periods in which pods are
//! terminated. No I/O.

use std::time::Duration;

use kontiki_config::KubeletSettings;

/// The priority from which pods are critical (`system-cluster-critical`).
const CRITICAL_PRIORITY: i64 = 2_000_000_000;

/// Without a setting: the longest grace period of ordinary pods, and then of critical ones.
pub(crate) const DEFAULT_GROUPS: [ShutdownGroup; 2] = [
    ShutdownGroup {
        priority: 0,
        grace_period: Duration::from_mins(2),
    },
    ShutdownGroup {
        priority: CRITICAL_PRIORITY,
        grace_period: Duration::from_secs(30),
    },
];

/// The shutdown grace period of pods from one priority up to the priority of the next group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownGroup {
    /// The lowest priority of the group's pods. Pods with a priority below the first group belong
    /// to the first group.
    pub priority: i64,
    /// How long the pods have to terminate, capped by their own grace period.
    pub grace_period: Duration,
}

impl ShutdownGroup {
    /// Whether a shutdown fails the pods, so that they are replaced elsewhere, as upstream's does.
    /// Otherwise they stay on the node, and restart after the next boot.
    pub fn are_configured(settings: &KubeletSettings) -> bool {
        settings.shutdown_grace_period.is_some()
            || !settings.shutdown_grace_period_by_pod_priority.is_empty()
    }

    /// The groups in termination order. If there are none, pods are not terminated at shutdown:
    /// they are killed with the machine and restarted after the next boot.
    pub fn all(settings: &KubeletSettings) -> Vec<ShutdownGroup> {
        if !ShutdownGroup::are_configured(settings) {
            return DEFAULT_GROUPS.into();
        }
        let by_priority = settings.shutdown_grace_period_by_pod_priority.iter();
        let mut all = Vec::from_iter(by_priority.map(|(p, period)| (i64::from(*p), *period)));
        let total = settings.shutdown_grace_period.unwrap_or_default();
        if all.is_empty() && !total.is_zero() {
            let critical = settings.shutdown_grace_period_critical_pods;
            all = vec![
                (0, total.saturating_sub(critical)),
                (CRITICAL_PRIORITY, critical),
            ];
        }
        let group = |(priority, grace_period)| ShutdownGroup {
            priority,
            grace_period,
        };
        all.into_iter().map(group).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_pods_get_the_end_of_the_grace_period() {
        let mut settings = KubeletSettings::default();
        assert_eq!(ShutdownGroup::all(&settings), DEFAULT_GROUPS);
        settings.shutdown_grace_period = Some(Duration::ZERO);
        assert_eq!(ShutdownGroup::all(&settings), []);
        settings.shutdown_grace_period = Some(Duration::from_secs(30));
        settings.shutdown_grace_period_critical_pods = Duration::from_secs(10);
        let groups = ShutdownGroup::all(&settings).into_iter();
        let groups = Vec::from_iter(groups.map(|g| (g.priority, g.grace_period.as_secs())));
        assert_eq!(groups, [(0, 20), (CRITICAL_PRIORITY, 10)]);
    }
}
