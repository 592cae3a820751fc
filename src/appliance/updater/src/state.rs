//! [`NodeState`]: the assignment that a node runs with, and its trial.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use kontiki_base::CancellationToken;
use kontiki_cluster::{Assignment, Profile};
use kontiki_config::HealthCheck;
use kontiki_config::{BackupSettings, Layers, Origin, Settings};
use kontiki_machine::release::program_version;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::dirs::{ACTIVE, FAILURE, PREVIOUS, TRIAL, UpdaterDirs};
use crate::planner::{Running, TrialProblem, UndoReason};
use crate::{launcher, profile_files};

/// An assignment with its profile, as it is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Applied {
    /// The assignment.
    pub assignment: Assignment,
    /// Its profile.
    pub profile: Profile,
    /// Whether the node was healthy before it, and so has to be healthy with it.
    pub(crate) was_healthy: bool,
    /// For a change of the machine's own options, which no gate of the leader undoes: the checks
    /// that failed before it or are ignored. All others have to pass.
    pub(crate) excused_checks: Option<BTreeSet<HealthCheck>>,
    /// The boot that has asked for a reboot into it.
    pub(crate) reboot_from: Option<String>,
}

impl Applied {
    /// A profile with this program, and without own options.
    pub fn of(profile: Profile) -> Applied {
        let assignment = Assignment {
            profile: profile.id.clone(),
            version: program_version().to_owned(),
            ..Assignment::default()
        };
        Applied {
            assignment,
            profile,
            ..Applied::default()
        }
    }

    /// What a start would run with; `None` until the machine has had an assignment.
    pub fn read(dirs: &UpdaterDirs) -> Option<Applied> {
        dirs.read(TRIAL).or_else(|| dirs.read(ACTIVE))
    }

    /// The settings of a machine that has these flags and this file, and runs with the assignment.
    pub fn layers(&self, local: &Layers, dirs: &UpdaterDirs) -> Layers {
        let cluster = &self.profile.settings;
        let mut files = Settings::default();
        if cluster
            .value(&BackupSettings::s3_credentials_secret)
            .is_some()
        {
            files.set(
                BackupSettings::s3_credentials_file,
                &Some(dirs.bucket_credentials()),
            );
        }
        let layers = local.in_cluster(cluster, &self.assignment.options);
        layers.overridden_by(Origin::Cluster, files)
    }

    /// Writes the files that the profile contains.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write_files(&self, dirs: &UpdaterDirs) -> io::Result<()> {
        profile_files::write(&self.profile, dirs)
    }
}

/// The state of a running node.
#[derive(Debug)]
pub struct NodeState {
    /// Its directories.
    pub dirs: UpdaterDirs,
    /// Cancelled when the node should stop in order and start again.
    pub restart: CancellationToken,
    running: Mutex<Applied>,
    /// While it is on trial: why it is not confirmed yet.
    trial: Mutex<Option<TrialProblem>>,
}

impl NodeState {
    /// The state of a node that starts with this assignment, or with a profile from its flags.
    pub fn new(dirs: UpdaterDirs, running: Applied) -> NodeState {
        let is_trial = dirs.read::<Applied>(TRIAL).is_some();
        NodeState {
            dirs,
            restart: CancellationToken::new(),
            running: Mutex::new(running),
            trial: Mutex::new(is_trial.then_some(TrialProblem::NotConnected)),
        }
    }

    /// What the node runs with.
    pub fn running(&self) -> Applied {
        self.running.lock().clone()
    }

    pub(crate) fn facts<'a>(&self, running: &'a Applied) -> Running<'a> {
        Running {
            program: program_version(),
            assignment: &running.assignment,
            is_on_trial: self.is_on_trial(),
            is_image: self.dirs.is_image,
        }
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.trial.lock().is_some()
    }

    pub(crate) fn note_trial_problem(&self, problem: TrialProblem) {
        if let Some(why) = &mut *self.trial.lock() {
            *why = problem;
        }
    }

    /// Undoes a trial that is not confirmed in time, and asks for a restart.
    pub async fn supervise_trial(&self) {
        let running = self.running();
        // The boot loader watches over the trial of a new node image.
        if self.is_on_trial() && running.reboot_from.is_none() {
            let seconds = running.assignment.trial_seconds;
            tokio::time::sleep(Duration::from_secs(seconds.into())).await;
            if let Some(why) = &*self.trial.lock()
                && launcher::undo(
                    &self.dirs,
                    TRIAL,
                    &UndoReason::TimedOut {
                        seconds,
                        problem: why.clone(),
                    },
                )
            {
                self.restart.cancel();
            }
        }
    }

    /// Ends the trial.
    pub(crate) fn confirm(&self) -> io::Result<()> {
        let running = self.running();
        let running = self.facts(&running);
        let (mut trial, dirs) = (self.trial.lock(), &self.dirs);
        let earlier = dirs.read::<Applied>(ACTIVE);
        dirs.remove(PREVIOUS)?;
        if earlier.is_some_and(|e| running.keeps_previous(&e.assignment)) {
            std::fs::hard_link(dirs.cluster().join(ACTIVE), dirs.cluster().join(PREVIOUS))?;
        }
        dirs.rename(TRIAL, ACTIVE)?;
        kontiki_host::exec::set_alarm(0);
        *trial = None;
        Ok(())
    }

    /// Stores an assignment without a trial: it needs no restart, or the machine has just joined.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn adopt(&self, applied: Applied) -> io::Result<()> {
        self.dirs.write(ACTIVE, &applied)?;
        *self.running.lock() = applied;
        self.dirs.remove(FAILURE)
    }
}
