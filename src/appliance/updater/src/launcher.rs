//! Chooses the program of a node, and undoes an assignment whose program has crashed or hung.
//!
//! This code runs in the installed program, which may be years older than the staged one. It reads
//! only the fields of [`Head`], which all releases keep.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_api::model;
use kontiki_host::exec;
use kontiki_json::Value;
use kontiki_machine::release::program_version;
use serde::Deserialize;

use crate::dirs::{ACTIVE, FAILURE, PREVIOUS, RESTORED_RELEASE, SLOTS, TRIAL, UpdaterDirs};
use crate::planner::{StartAction, StartFacts, UndoReason, staged_release};

/// The variables with which the installed program starts a staged one. The first has the process
/// ID, as children inherit it.
const LAUNCHED_PID: &str = "KONTIKI_LAUNCHED_PID";
const INSTALLED_PROGRAM: &str = "KONTIKI_INSTALLED_PROGRAM";
const INSTALLED_VERSION: &str = "KONTIKI_INSTALLED_VERSION";
/// The file in the run directory with the number of starts that have not ended in order.
const STARTS_FILE: &str = "starts";
/// The time in which a program has to stop itself after its trial has run out.
const STOP_SECONDS: u64 = 15;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    assignment: Value,
    /// The boot that has asked for a reboot into this assignment.
    reboot_from: Option<String>,
}

impl Head {
    fn version(&self) -> &str {
        self.assignment["version"].as_str().unwrap_or_default()
    }
}

fn is_launched() -> bool {
    std::env::var(LAUNCHED_PID) == Ok(std::process::id().to_string())
}

/// The program that the package or the administrator has installed.
///
/// # Errors
/// The path of this program is not known.
pub fn installed_program() -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os(INSTALLED_PROGRAM).filter(|_| is_launched()) {
        return Ok(path.into());
    }
    // The kernel marks the path of a file that a package has replaced.
    let own = std::env::current_exe()?;
    Ok(own
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"))
        .map_or(own.clone(), PathBuf::from))
}

/// The version of the installed program, if a staged one runs.
pub(crate) fn installed_version() -> Option<String> {
    std::env::var(INSTALLED_VERSION)
        .ok()
        .filter(|_| is_launched())
}

pub(crate) fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// The names of the running and of the other slot of the node image.
pub(crate) fn slot_names() -> Option<[&'static str; 2]> {
    let slot = kontiki_os::bootloader::running_slot()?;
    Some([slot.partition_name(), slot.other().partition_name()])
}

/// Records the release in a slot; `None` while it is overwritten.
pub(crate) fn record_slot(dirs: &UpdaterDirs, slot: &str, version: Option<&str>) -> io::Result<()> {
    let mut slots: BTreeMap<String, Option<String>> = dirs.read(SLOTS).unwrap_or_default();
    slots.insert(slot.to_owned(), version.map(str::to_owned));
    dirs.write(SLOTS, &slots)
}

/// Counts this start, and replaces the process with the program of its assignment if that is
/// another one. The caller holds the lock of the run directory.
pub fn begin_start(dirs: &UpdaterDirs) {
    if !is_launched() {
        undo_if_failed(dirs, count_start(dirs));
        loop {
            let trial = dirs.read::<Head>(TRIAL);
            let seconds = trial
                .as_ref()
                .filter(|t| t.reboot_from.is_none())
                .map(|t| t.assignment["trialSeconds"].as_u64().unwrap_or_default() + STOP_SECONDS);
            exec::set_alarm(seconds.and_then(|s| s.try_into().ok()).unwrap_or(0));
            let Some(head) = trial.filter(|t| t.version() != program_version()) else {
                if seconds.is_none() && !dirs.cluster().join(TRIAL).exists() {
                    run_active_program(dirs);
                }
                break;
            };
            let error = exec_staged(dirs, head.version());
            if !undo(
                dirs,
                TRIAL,
                &UndoReason::NotStarted {
                    version: head.version().to_owned(),
                    error: error.to_string(),
                },
            ) {
                break;
            }
        }
    }
    exec::reap_inherited_children();
}

/// Replaces the process with the program of the confirmed assignment, if that is a staged one.
/// Commands that read the node's disk call it too.
pub fn run_active_program(dirs: &UpdaterDirs) {
    if is_launched() || dirs.is_image {
        return;
    }
    let heads = [ACTIVE, RESTORED_RELEASE].map(|file| dirs.read::<Head>(file));
    let [active, restored] = heads.each_ref().map(|h| h.as_ref().map(Head::version));
    let is_staged = |v: &str| v != program_version() && dirs.staged_program(v).exists();
    if let Some(version) = staged_release(active, restored, is_staged) {
        let error = exec_staged(dirs, version);
        tracing::error!(%error, "{version} does not start; going on with {}", program_version());
    }
}

/// Returns the number of earlier starts since the boot that have not ended in order.
fn count_start(dirs: &UpdaterDirs) -> u32 {
    let path = dirs.run.join(STARTS_FILE);
    let crashes = std::fs::read_to_string(&path)
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(0u32);
    if let Err(error) = std::fs::write(&path, crashes.saturating_add(1).to_string()) {
        tracing::warn!(%error, "a crash of this process would not be noticed");
    }
    crashes
}

/// Records that the node has stopped in order.
pub fn end_start(dirs: &UpdaterDirs) {
    let _not_counted = std::fs::remove_file(dirs.run.join(STARTS_FILE));
}

fn undo_if_failed(dirs: &UpdaterDirs, crashes: u32) {
    if let Some([running, _]) = slot_names().filter(|_| dirs.is_image)
        && let Err(error) = record_slot(dirs, running, Some(program_version()))
    {
        tracing::warn!(%error, "a rollback would need this release again");
    }
    let trial = dirs.read::<Head>(TRIAL);
    let facts = StartFacts {
        program: program_version(),
        boot_id: &boot_id(),
        trial: trial
            .as_ref()
            .map(|t| (t.version(), t.reboot_from.as_deref())),
        has_previous: dirs.cluster().join(PREVIOUS).exists(),
        crashes,
    };
    match facts.plan() {
        Some(StartAction::ForgetTrial) => drop(dirs.remove(TRIAL)),
        Some(StartAction::UndoTrial(why)) => {
            undo(dirs, TRIAL, &why);
            // The next attempt writes the slot again.
            if let (UndoReason::NotBooted { .. }, Some([_, other])) = (why, slot_names()) {
                let _stays_as_it_is = record_slot(dirs, other, None);
            }
        }
        Some(StartAction::ReturnToPrevious(why)) => _ = undo(dirs, ACTIVE, &why),
        None => {}
    }
}

/// Undoes the trial of a node that has stopped with an error. Returns whether it should start
/// again.
pub fn undo_trial(dirs: &UpdaterDirs, error: &str) -> bool {
    let is_own_trial = dirs
        .read::<Head>(TRIAL)
        .is_some_and(|trial| trial.reboot_from.is_none());
    let error = error.to_owned();
    is_own_trial && undo(dirs, TRIAL, &UndoReason::Stopped { error })
}

/// Undoes the assignment in [`TRIAL`] or [`ACTIVE`], and keeps the reason for the report. Returns
/// whether it did.
pub(crate) fn undo(dirs: &UpdaterDirs, file: &str, why: &UndoReason) -> bool {
    let Some(head) = dirs.read::<Head>(file) else {
        return false;
    };
    tracing::error!("this machine undoes its last change: {why}");
    if let Err(error) = dirs.write(
        FAILURE,
        &model!("Machine.status.observed.failure", {
            "assignment": head.assignment, "message": why.to_string(),
        }),
    ) {
        tracing::warn!(%error, "the reason is not saved");
    }
    let undone = if file == ACTIVE {
        dirs.rename(PREVIOUS, ACTIVE)
    } else {
        dirs.remove(file)
    };
    undone
        .inspect_err(|error| tracing::error!(%error, "the change cannot be undone"))
        .is_ok()
}

fn with_same_arguments(program: &Path) -> Command {
    let (mut arguments, mut command) = (std::env::args_os(), Command::new(program));
    command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments);
    command
}

fn exec_staged(dirs: &UpdaterDirs, version: &str) -> io::Error {
    let mut command = with_same_arguments(&dirs.staged_program(version));
    command.env(LAUNCHED_PID, std::process::id().to_string());
    command.env(INSTALLED_VERSION, program_version());
    installed_program().map_or_else(
        |error| error,
        |own| exec::replace_program(command.env(INSTALLED_PROGRAM, own)),
    )
}

/// Replaces the process with the installed program, which starts the node again. Returns only if
/// that fails.
pub fn restart() -> io::Error {
    installed_program().map_or_else(
        |error| error,
        |program| exec::replace_program(with_same_arguments(&program).env_remove(LAUNCHED_PID)),
    )
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    /// The files that exist after a start, and the reason for the failure.
    fn start(files: &[(&str, Value)], crashes: u32) -> (Option<Value>, bool, String) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().to_owned();
        let dirs = UpdaterDirs {
            config: path.clone(),
            data: path.clone(),
            run: path,
            is_image: false,
        };
        for (name, content) in files {
            dirs.write(name, content).expect("written");
        }
        undo_if_failed(&dirs, crashes);
        let why = dirs
            .read::<Value>(FAILURE)
            .map(|f| f["message"].to_string());
        (
            dirs.read(ACTIVE),
            dirs.read::<Value>(TRIAL).is_some(),
            why.unwrap_or_default(),
        )
    }

    #[test]
    fn crashes_undo_a_trial_at_once_and_a_new_release_after_three() {
        let of = |version: &str| json!({"assignment": {"version": version}, "ofALaterRelease": 1});
        let on_trial = [(ACTIVE, of("1.0.0")), (TRIAL, of("2.0.0"))];
        assert_eq!(
            start(&on_trial, 0),
            (Some(of("1.0.0")), true, String::new())
        );
        let (_, is_on_trial, why) = start(&on_trial, 1);
        assert!(!is_on_trial && why.contains("crashed or hung"), "{why}");
        let confirmed = [(PREVIOUS, of("1.0.0")), (ACTIVE, of("2.0.0"))];
        assert_eq!(start(&confirmed, 2).0, Some(of("2.0.0")));
        assert_eq!(start(&confirmed, 3).0, Some(of("1.0.0")));
        assert_eq!(
            start(&confirmed[1..], 3),
            (Some(of("2.0.0")), false, String::new())
        );
    }

    #[test]
    fn a_reboot_into_the_earlier_release_is_a_failure() {
        let trial = |version: &str, boot: &str| {
            [(
                TRIAL,
                json!({"assignment": {"version": version}, "rebootFrom": boot}),
            )]
        };
        assert_eq!(
            start(&trial(program_version(), "earlier"), 1),
            (None, true, String::new())
        );
        assert_eq!(
            start(&trial("99.0.0", &boot_id()), 0),
            (None, false, String::new())
        );
        assert!(
            start(&trial("99.0.0", "earlier"), 0)
                .2
                .contains("did not boot")
        );
    }
}
