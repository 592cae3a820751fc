//! What a hostile worker reports. `step` grows by one with each report.

use std::sync::LazyLock;

use super::world::OWN_OPTION;
use kontiki_cluster::checks::CheckFailure;
use kontiki_cluster::{AssignmentFailure, MachineStatus, Observed, StageFailure};
use kontiki_config::HealthCheck;
use kontiki_json::{from_value, json};

use super::world::Lie;

/// As the leader decodes them.
static HUGE_OPTIONS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let status = json!({"observed": {"ignoredOptions": ["\x1b[2J".repeat(225_000)]}});
    let status: MachineStatus = from_value(status).unwrap();
    status.observed.unwrap().ignored_options
});

impl Lie {
    pub(super) const ALL: [Lie; 11] = [
        Lie::FlappingOptions,
        Lie::FlappingTrial,
        Lie::FlappingCheck,
        Lie::Failure,
        Lie::StageFailure,
        Lie::FailedCheck,
        Lie::InventedCheck,
        Lie::HugeReport,
        Lie::InventedArchitecture,
        Lie::OtherArchitecture,
        Lie::LaterVersion,
    ];

    pub(super) fn falsify_report(self, report: &mut Observed, status: &MachineStatus, step: u64) {
        let message = "it lies".to_owned();
        match self {
            Lie::FlappingOptions => {
                report
                    .options
                    .set_value(&OWN_OPTION, Some((step % 2 * 10).into()));
                report.profile = "other".into();
            }
            Lie::FlappingTrial => report.is_on_trial = step.is_multiple_of(2),
            Lie::Failure => {
                report.profile = "other".into();
                report.failure = status.assigned.clone().map(|assignment| AssignmentFailure {
                    assignment,
                    message,
                });
            }
            Lie::StageFailure => {
                report.version = "1.0.0".into();
                report.other_versions.clear();
                report.stage_failure = status.stage.clone().map(|request| StageFailure {
                    request,
                    message,
                    is_retried: false,
                });
            }
            Lie::HugeReport => report.ignored_options.clone_from(&HUGE_OPTIONS),
            Lie::InventedArchitecture => report.architecture = "../vax".into(),
            Lie::OtherArchitecture => report.architecture = "arm64".into(),
            Lie::LaterVersion => {
                report.other_versions.push(report.version.clone());
                report.version = format!("99.{}.0", step % 2);
            }
            Lie::FlappingCheck | Lie::FailedCheck | Lie::InventedCheck => {}
        }
    }

    /// It passes while the baseline is measured.
    pub(super) fn failed_check(self, has_baseline: bool, step: u64) -> Option<CheckFailure> {
        let check = match self {
            Lie::FlappingCheck if step.is_multiple_of(2) => HealthCheck::Gateway,
            Lie::FlappingCheck | Lie::FailedCheck => HealthCheck::Dns,
            Lie::InventedCheck => HealthCheck::Unknown,
            _ => return None,
        };
        has_baseline.then(|| CheckFailure {
            check,
            message: "it lies\x1b[2J".into(),
        })
    }
}
