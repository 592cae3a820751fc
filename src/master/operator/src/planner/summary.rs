//! The status of the ClusterConfig.

use std::fmt;
use std::time::Duration;

use kontiki_api::conditions;
use kontiki_cluster::rollout::Outcome;
use kontiki_cluster::{CaStatus, ClusterConfig, ClusterStatus, reason, some_of};
use kontiki_config::FieldErrors;

use super::plan::Inventory;
use crate::record::Record;
use crate::volume_coverage::VolumeCoverage;
use crate::{addon_status, backups, ca_rotation, status};

/// A new leader has this long to take the virtual IP.
const TAKEOVER_TIME: Duration = Duration::from_secs(5);

/// What keeps the cluster from its spec, apart from the machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    FixedField { error: FieldErrors },
    MissingSecret { name: String },
    UpgradeChecks { findings: String },
    NotPrepared { error: String },
    Unsettled { version: String },
    Preparing { version: String },
    StolenEncryptionKey { error: String },
    StolenTokenKey { error: String },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FixedField { error } => write!(f, "{error}"),
            Self::MissingSecret { name } => write!(
                f,
                "there is no Secret kube-system/{name} with the keys username and password"
            ),
            Self::UpgradeChecks { findings } => f.write_str(findings),
            Self::NotPrepared { error } => f.write_str(error),
            Self::Unsettled { version } => write!(
                f,
                "{version} follows when the machines have finished their last change"
            ),
            Self::Preparing { version } => {
                write!(f, "preparing {version}: the release, and a snapshot")
            }
            Self::StolenEncryptionKey { error } => {
                write!(f, "replacing the stolen key of Secrets: {error}")
            }
            Self::StolenTokenKey { error } => write!(
                f,
                "replacing the stolen key of tokens (`kontiki service-accounts rotate-key`): {error}"
            ),
        }
    }
}

impl Obstacle {
    /// The reason and the message of the condition `UpToDate`.
    pub(super) fn state(&self) -> (&'static str, String) {
        let reason = match self {
            Self::FixedField { .. }
            | Self::MissingSecret { .. }
            | Self::UpgradeChecks { .. }
            | Self::NotPrepared { .. } => reason::BLOCKED,
            Self::Unsettled { .. }
            | Self::Preparing { .. }
            | Self::StolenEncryptionKey { .. }
            | Self::StolenTokenKey { .. } => reason::PROGRESSING,
        };
        (reason, self.to_string())
    }
}

pub(super) fn cluster_status(
    inventory: &Inventory<'_>,
    state: (&str, String),
) -> Box<ClusterStatus> {
    let Inventory {
        record,
        config,
        ca,
        machines: known,
        time: now,
        ..
    } = *inventory;
    let target = record.rollout.as_ref().map(|r| r.target.version.clone());
    let rotation = record.rotation.as_ref();
    let mut new = ClusterStatus {
        observed_generation: config.metadata.generation,
        observed_retry: (config
            .metadata
            .annotations
            .get(kontiki_cluster::RETRY_ANNOTATION))
        .cloned(),
        version: record.current.version.clone(),
        target_version: target.filter(|version| *version != record.current.version),
        finalized_version: record.finalized.clone(),
        snapshot: record.snapshot.clone(),
        fixed: record.current.settings.fixed(),
        ca: CaStatus {
            generation: ca.generation,
            pin: ca.pin.clone(),
            not_after: ca.not_after,
            phase: record.current.keys.rotation_phase(),
            is_rotating: rotation.is_some() || record.stolen_keys.is_some(),
            failure: rotation.and_then(|r| r.failure.clone()).map(|(_, why)| why),
        },
        conditions: config.status.conditions.clone(),
    };
    let is_quiet = record.rollout.is_none() && inventory.now > TAKEOVER_TIME;
    let missing = inventory.missing_virtual_ip.filter(|_| is_quiet);
    let problem = inventory
        .store_problem
        .clone()
        .or_else(|| inventory.volumes.loss())
        .or_else(|| missing.map(|address| address.to_string()))
        .or_else(|| ca_rotation::expiry_problem(ca, now));
    let epoch = record.epoch.as_ref();
    let restored = epoch.map(|e| status::restored(&e.summary, &inventory.lost_images, now));
    let measured = Vec::from_iter(known.iter().filter_map(|m| {
        let state = inventory.health_of(&m.name)?;
        Some(status::health_of(m, Some(state), now))
    }));
    let ignored = &config.spec.rollout.ignored_checks;
    let healthy = status::cluster_health(known, &measured, ignored, problem, now);
    for mut condition in [healthy]
        .into_iter()
        .chain(status::of_cluster(known, now))
        .chain([backups::condition(
            known,
            &inventory.backups,
            &VolumeCoverage::of(&inventory.volumes, record, now),
            now,
        )])
        .chain([inventory.volumes.condition(now)])
        .chain(restored)
        .chain(
            inventory
                .addons
                .iter()
                .map(|all| addon_status::condition(all, known, now)),
        )
        .chain([status::up_to_date(state, now)])
    {
        // `kubectl wait` and GitOps tools ignore a condition of an earlier spec.
        condition.other.insert(
            "observedGeneration".into(),
            config.metadata.generation.into(),
        );
        conditions::set(&mut new.conditions, condition);
    }
    Box::new(new)
}

/// The reason and the message of the condition `UpToDate`.
pub(super) fn summarize(
    record: &Record,
    config: &ClusterConfig,
    outcome: &Outcome,
    obstacle: Option<&Obstacle>,
    behind: Vec<String>,
) -> (&'static str, String) {
    let version = &record.current.version;
    let is_idle = *outcome == Outcome::Reached && record.failure.is_none();
    let held = record.held_upgrade().filter(|_| is_idle).map(|held| {
        let why = format!(
            "the upgrade to {} is from before the restore or recovery: `kontiki upgrade resume` runs it, and `kontiki upgrade rollback` stays at {version}",
            held.version
        );
        (reason::BLOCKED, some_of([&why].into_iter().chain(&behind), "; "))
    });
    let failed = record.failed_upgrade.as_ref().filter(|_| is_idle).map(|failed| {
        let why = format!(
            "{}. The cluster runs {version} with the other settings of the spec: `kontiki upgrade resume` tries {} again, and `kontiki upgrade rollback` gives it up",
            failed.message, failed.request.version
        );
        (reason::ROLLED_BACK, some_of([&why].into_iter().chain(&behind), "; "))
    });
    match (
        outcome,
        &record.failure,
        obstacle.map(Obstacle::state).or(held).or(failed),
    ) {
        (Outcome::Waiting(step), _, _) if config.spec.rollout.paused => {
            (reason::PAUSED, step.to_string())
        }
        (Outcome::Waiting(step), Some(failure), _) if record.rollout.is_none() => {
            (reason::ROLLING_BACK, format!("{}; {step}", failure.message))
        }
        (Outcome::Waiting(step), _, None) => (reason::PROGRESSING, step.to_string()),
        (Outcome::Waiting(step), _, Some((reason, why))) => (reason, format!("{why}; {step}")),
        (_, _, Some(obstacle)) => obstacle,
        (_, Some(failure), _) => {
            let except = if behind.is_empty() {
                String::new()
            } else {
                format!(", except {}", some_of(behind, "; "))
            };
            (
                reason::ROLLED_BACK,
                format!(
                    "{}. The cluster runs {version} with the settings from before the change{except}",
                    failure.message
                ),
            )
        }
        _ if behind.is_empty() => (
            reason::UP_TO_DATE,
            format!("all machines run {version} with these settings"),
        ),
        _ => (reason::MACHINES_BEHIND, some_of(behind, "; ")),
    }
}
