//! Waits until the cluster is up to date and healthy, and applies the documented remedy for each
//! block that it names.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kontiki_json::Value;

use super::changes::{self, UPGRADE_REFUSALS};
use super::cluster::{Cluster, SPARE_WORKER, condition, pause, text};
use super::deck::Operation;
use super::invariants::MACHINES;
use super::machines;

/// From the end of the operations, or from the last remedy.
const DEADLINE: Duration = Duration::from_mins(7);
const REMEDIES_MAX: usize = 6;
/// How long a state has to last: the status may be from before the last fault.
const STABLE_TIME: Duration = Duration::from_secs(6);
/// The same for a block that may end by itself, and for a worker that may be starting.
const BLOCKED_TIME: Duration = Duration::from_secs(30);
const LOCKED_OUT_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    CorrectUndoneSetting,
    /// The gate compares with the state before, in which a fault may have failed the same check.
    CorrectAppliedSetting,
    CancelHeldUpgrade,
    Resume,
    RepeatRotation,
    PushReleaseAndRetry,
    PushImage,
    JoinLockedOutWorker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Changing,
    Converged,
    Needs(Remedy),
}

fn assess(config: &Value, round: &[Operation]) -> Finding {
    let (state, message) = condition(config, "UpToDate");
    let (health, problems) = condition(config, "Healthy");
    let ca = &config["status"]["ca"];
    let is_harmful = changes::is_harmful(&config["spec"]);
    let may_retire = round.iter().any(|o| o.may_retire_ca());
    let is_silent = may_retire && health != "Healthy" && problems.contains(SPARE_WORKER);
    Finding::Needs(match state {
        "Progressing" if message.contains("staging") && message.contains('(') => {
            Remedy::PushReleaseAndRetry
        }
        "" | "Progressing" | "RollingBack" => return Finding::Changing,
        "RolledBack" if is_harmful => Remedy::CorrectUndoneSetting,
        "UpToDate" | "MachinesBehind" if is_harmful => Remedy::CorrectAppliedSetting,
        "Blocked" if message.contains("from before the restore") => Remedy::CancelHeldUpgrade,
        _ if is_silent && state != "UpToDate" => Remedy::JoinLockedOutWorker,
        _ if !ca["failure"].is_null() => Remedy::RepeatRotation,
        "RolledBack" => Remedy::Resume,
        "Blocked" | "MachinesBehind" => Remedy::PushReleaseAndRetry,
        _ if condition(config, "Restored").0 == "ImagesMissing" => Remedy::PushImage,
        "UpToDate" if health == "Healthy" && ca["isRotating"].as_bool() != Some(true) => {
            return Finding::Converged;
        }
        _ => return Finding::Changing,
    })
}

fn apply(cluster: &Cluster<'_>, remedy: Remedy, config: &Value) -> Result<()> {
    let asked = text(&config["spec"]["version"]);
    let resume = || {
        let mut expected = cluster.expected.lock();
        expected.version_max = asked.max(expected.version_max.as_str()).to_owned();
        drop(expected);
        cluster
            .follow("upgrade resume", &UPGRADE_REFUSALS)
            .map(drop)
    };
    match remedy {
        Remedy::CorrectUndoneSetting | Remedy::CorrectAppliedSetting => {
            changes::remove_harmful(cluster)
        }
        Remedy::CancelHeldUpgrade => cluster
            .follow("upgrade rollback", &UPGRADE_REFUSALS)
            .map(drop),
        Remedy::Resume => changes::push_release(cluster, asked).and_then(|()| resume()),
        Remedy::RepeatRotation => changes::advance_rotation(cluster).map(drop),
        Remedy::PushReleaseAndRetry => {
            changes::push_release(cluster, asked)?;
            let value = cluster.new_name("retry");
            let line = format!(
                "annotate machines.kontiki.dev --all --overwrite kontiki.dev/retry={value}"
            );
            cluster.kubectl(&line)?;
            if condition(config, "UpToDate").0 == "Blocked" {
                resume()?;
            }
            Ok(())
        }
        Remedy::PushImage => cluster.push_image(),
        Remedy::JoinLockedOutWorker => {
            cluster.expected.lock().uids.remove(MACHINES);
            machines::join(cluster, SPARE_WORKER, &[])
        }
    }
}

fn check_no_upgrade_unasked(cluster: &Cluster<'_>, config: &Value) -> Result<()> {
    let asked = cluster.expected.lock().version_max.clone();
    for field in ["version", "targetVersion"] {
        let found = text(&config["status"][field]);
        ensure!(
            found <= asked.as_str(),
            "status.{field} is {found}, and nothing after {asked} was asked for"
        );
    }
    Ok(())
}

pub(super) fn wait(cluster: &Cluster<'_>, round: &[Operation]) -> Result<()> {
    cluster.trace("the cluster has to converge");
    let has_faults = round.iter().any(|operation| operation.is_fault());
    for _ in 0..=REMEDIES_MAX {
        let (finding, config) = next_finding(cluster, round)?;
        let Finding::Needs(remedy) = finding else {
            text(&config["status"]["version"]).clone_into(&mut cluster.expected.lock().version_max);
            return Ok(());
        };
        let state = condition(&config, "UpToDate");
        // A restore in an earlier round may have lost the release of a rollback.
        let is_expected =
            remedy == Remedy::CorrectUndoneSetting || state.1.contains("have no release");
        ensure!(
            has_faults || is_expected,
            "a round without faults needs {remedy:?}: {state:?}"
        );
        cluster.record(&format!("remedy: {remedy:?}"));
        apply(cluster, remedy, &config)?;
    }
    bail!("{REMEDIES_MAX} remedies have not helped")
}

/// Waits for a lasting state other than [`Finding::Changing`].
fn next_finding(cluster: &Cluster<'_>, round: &[Operation]) -> Result<(Finding, Value)> {
    let started = Instant::now();
    let mut last = Finding::Changing;
    let mut since = started;
    while started.elapsed() < DEADLINE {
        pause(1);
        let Some(config) = cluster.trace_state() else {
            last = Finding::Changing;
            continue;
        };
        check_no_upgrade_unasked(cluster, &config)?;
        let finding = assess(&config, round);
        if finding != last {
            last = finding;
            since = Instant::now();
        }
        let time = match finding {
            Finding::Changing => continue,
            Finding::Needs(Remedy::JoinLockedOutWorker) => LOCKED_OUT_TIME,
            Finding::Needs(Remedy::PushReleaseAndRetry) => BLOCKED_TIME,
            _ => STABLE_TIME,
        };
        if since.elapsed() >= time {
            return Ok((finding, config));
        }
    }
    bail!("the cluster neither converges nor names a block within {DEADLINE:?}")
}
