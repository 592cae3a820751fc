//! [`Journal`]: the file in which a machine records its conversion.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use ipnet::IpNet;
use jiff::Timestamp;
use kontiki_base::files;
use kontiki_installation::own_files::TAKEOVER_JOURNAL;
use serde::{Deserialize, Serialize};

use crate::marks::FormerVolumes;
use crate::old::OldMachine;

const VERSION: u32 = 1;

/// How a machine enters the new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// It imports the old store.
    FirstMaster,
    /// It joins as a master.
    Master,
    /// It joins as a worker.
    Worker,
}

/// The steps of a conversion, in their order. Not every machine has all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Step {
    /// The settings and the other files of the plan are written.
    Configure,
    /// The old control plane and its kubelet are stopped.
    StopControlPlane,
    /// The new store exists.
    Import,
    /// A master serves the API, while the old pods still run.
    StartMaster,
    /// No other machine is being converted.
    TakeTurn,
    /// The old kubelet and its pods are stopped, and their rules are gone.
    StopPods,
    /// Images, volumes and the pods' directories are where Kontiki has them.
    AdoptFiles,
    /// Kontiki runs the node.
    StartNode,
    /// The node and its pods are ready.
    Verify,
    /// The machine is being put back, and can no longer be converted.
    BeginRevert,
    /// Kontiki's node is gone.
    RemoveNode,
    /// The files that the conversion has written are gone.
    RestoreSettings,
}

/// The record of a conversion.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Journal {
    version: u32,
    #[serde(skip)]
    path: PathBuf,
    /// When the conversion began.
    pub started: Timestamp,
    /// How the machine enters the new cluster.
    pub entry: Entry,
    /// What ran before.
    pub old: OldMachine,
    /// The URLs at which a master of the new cluster may answer.
    pub masters: Vec<String>,
    /// The files that the conversion creates, and the way back removes.
    pub(crate) files: BTreeSet<PathBuf>,
    /// When they were complete.
    pub(crate) files_written: Option<Timestamp>,
    pub(crate) volumes: FormerVolumes,
    /// The ranges of the pods of all Nodes.
    pub(crate) pod_ranges: BTreeSet<IpNet>,
    /// The first container of each pod that was ready, by the pod's UID.
    pub(crate) ready_pods: BTreeMap<String, String>,
    done: BTreeSet<Step>,
}

impl Journal {
    /// Creates the file.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn begin(
        data_dir: &Path,
        entry: Entry,
        old: OldMachine,
        masters: Vec<String>,
    ) -> Result<Journal> {
        let journal = Journal {
            version: VERSION,
            path: data_dir.join(TAKEOVER_JOURNAL),
            started: Timestamp::now(),
            entry,
            old,
            masters,
            files: BTreeSet::new(),
            files_written: None,
            volumes: FormerVolumes::new(),
            pod_ranges: BTreeSet::new(),
            ready_pods: BTreeMap::new(),
            done: BTreeSet::new(),
        };
        journal.save()?;
        Ok(journal)
    }

    /// `None` if no conversion has begun.
    ///
    /// # Errors
    /// The file is damaged, or of a later release.
    pub fn read(data_dir: &Path) -> Result<Option<Journal>> {
        let path = data_dir.join(TAKEOVER_JOURNAL);
        let name = || format!("cannot read {}", path.display());
        let Some(bytes) = files::if_exists(std::fs::read(&path)).with_context(name)? else {
            return Ok(None);
        };
        let journal: Journal = serde_json::from_slice(&bytes).with_context(name)?;
        ensure!(
            journal.version == VERSION,
            "{} is of a later release; use the binary that wrote it",
            path.display()
        );
        Ok(Some(Journal { path, ..journal }))
    }

    /// Whether a step is complete.
    pub fn has(&self, step: Step) -> bool {
        self.done.contains(&step)
    }

    /// Records that a step is complete.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn complete(&mut self, step: Step) -> Result<()> {
        self.done.insert(step);
        self.save()
    }

    pub(crate) fn save(&self) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        std::fs::create_dir_all(self.path.parent().unwrap_or(&self.path))
            .and_then(|()| files::replace(&self.path, text, 0o600))
            .with_context(|| format!("cannot write {}", self.path.display()))
    }

    pub(crate) fn remove(self) -> Result<()> {
        std::fs::remove_file(&self.path)
            .and_then(|()| files::sync_parent(&self.path))
            .with_context(|| format!("cannot remove {}", self.path.display()))
    }
}
