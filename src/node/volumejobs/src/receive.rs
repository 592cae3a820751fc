//! [`Receiver`]: keeps the second copy of a volume, restores one, and makes either the volume.
//!
//! A difference is applied only once all of it has arrived, and is recorded before. So a second
//! copy is at one moment, or can be brought to the next without its source.

use std::iter::zip;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_base::files;
use kontiki_restic::{
    ApplyOptions, DirectoryBackend, Error, Id, Manifest, Priority, Progress, Repository, apply,
    ensure_room, verify,
};
use serde::{Deserialize, Serialize};

use crate::error::{JobError, file_error};
use crate::host::{Standing, VolumeHost, await_release};
use crate::layout::{Layout, VolumePaths, entry_names, remove_file, remove_tree};
use crate::protocol::{ClaimName, Difference, SecondCopy};

const STATE_FILE: &str = "state.json";
/// What the second copy has.
const RECEIVED_MANIFEST: &str = "received";
const FORMAT: u32 = 1;

#[derive(Debug, Default, Serialize, Deserialize)]
struct CopyState {
    format: u32,
    standby: Option<SecondCopy>,
    /// It is due once another volume of its copy has accepted its own.
    offered: Option<Difference>,
    /// The second copy may be between `standby` and this.
    pending: Option<Difference>,
    restored: Option<Id>,
    /// The last copy that was to become the volume.
    installed: Option<Id>,
}

pub(crate) struct Receiver<'a> {
    host: &'a dyn VolumeHost,
    volume: &'a str,
    paths: VolumePaths,
    progress: &'a Progress,
    state: CopyState,
}

impl<'a> Receiver<'a> {
    pub(crate) fn open(
        (host, layout): (&'a dyn VolumeHost, &Layout),
        volume: &'a str,
        progress: &'a Progress,
    ) -> Result<Receiver<'a>, JobError> {
        let paths = layout.of(volume)?;
        let file = paths.state.join(STATE_FILE);
        let text = files::if_exists(std::fs::read(&file)).map_err(file_error("read", &file))?;
        let state = text.and_then(|text| serde_json::from_slice::<CopyState>(&text).ok());
        Ok(Receiver {
            host,
            volume,
            paths,
            progress,
            state: state.filter(|s| s.format == FORMAT).unwrap_or_default(),
        })
    }

    fn record(&mut self, change: impl FnOnce(&mut CopyState)) -> Result<(), JobError> {
        change(&mut self.state);
        self.state.format = FORMAT;
        self.paths.create_state()?;
        let file = self.paths.state.join(STATE_FILE);
        let text = serde_json::to_vec(&self.state).expect("the keys are strings");
        files::replace(&file, text, 0o600).map_err(file_error("write", &file))
    }

    fn manifest_path(&self) -> PathBuf {
        self.paths.state.join(RECEIVED_MANIFEST)
    }

    fn recreate(&self, directory: &Path) -> Result<(), JobError> {
        remove_tree(directory)?;
        self.host.create_directory(directory)?;
        self.host.directories_changed();
        Ok(())
    }

    /// Applies the differences of one copy. If that is interrupted, [`Receiver::prepare_all`]
    /// applies all of them or none.
    pub(crate) fn receive_all(
        all: &mut [Receiver<'_>],
        differences: &[Difference],
        priority: Priority,
    ) -> Result<(), JobError> {
        zip(&*all, differences).try_for_each(|(to, difference)| to.check(difference))?;
        Receiver::accept_all(all, differences).try_for_each(|written| written)?;
        (all.iter_mut()).try_for_each(|to| to.apply_pending(priority))
    }

    /// The writes with which all accept their differences. The first acceptance decides for all.
    fn accept_all(
        all: &mut [Receiver<'_>],
        differences: &[Difference],
    ) -> impl Iterator<Item = Result<(), JobError>> {
        let offers = (1..all.len()).map(|index| (index, true));
        let writes = offers.chain((0..all.len()).map(|index| (index, false)));
        writes.map(move |(index, is_offer)| {
            let (to, difference) = (&mut all[index], &differences[index]);
            match is_offer {
                true => to.record(|state| state.offered = Some(difference.clone())),
                false => to.accept(difference),
            }
        })
    }

    /// Completes the second copies, and returns them.
    pub(crate) fn prepare_all(
        all: &mut [Receiver<'_>],
    ) -> Result<Vec<Option<SecondCopy>>, JobError> {
        // Each copy has its own key.
        let accepted = all.iter().filter_map(|to| to.state.pending.as_ref());
        let accepted = Vec::from_iter(accepted.map(|difference| difference.key.clone()));
        for to in &mut *all {
            match to.state.offered.clone() {
                Some(offered) if accepted.contains(&offered.key) => to.accept(&offered)?,
                Some(_) => to.record(|state| state.offered = None)?,
                None => {}
            }
        }
        all.iter_mut().map(Receiver::prepare).collect()
    }

    fn prepare(&mut self) -> Result<Option<SecondCopy>, JobError> {
        match self.apply_pending(Priority::Normal) {
            Err(error) if self.state.pending.is_some() => return Err(error),
            _ => remove_tree(&self.paths.incoming)?,
        }
        Ok(self.state.standby.filter(|_| self.paths.standby.is_dir()))
    }

    fn incoming(&self, difference: &Difference) -> Repository {
        let backend = DirectoryBackend(self.paths.incoming.clone());
        Repository::new(Arc::new(backend), difference.key.clone())
    }

    /// Checks that a difference can be applied.
    fn check(&self, difference: &Difference) -> Result<(), JobError> {
        let base = difference.summary.base;
        if base.is_some() && base != self.state.standby.map(|copy| copy.tree) {
            return Err(JobError::OtherCopy(self.volume.into()));
        }
        // A complete copy takes the room of its packs, and a difference may be all new data.
        if base.is_some() {
            let bytes = self.incoming(difference).index()?.content_bytes();
            ensure_room(&self.paths.standby, bytes, self.host.reserved_bytes())?;
        }
        Ok(())
    }

    /// From now on, the second copy is usable only once the difference is applied.
    fn accept(&mut self, difference: &Difference) -> Result<(), JobError> {
        self.record(|state| (state.offered, state.pending) = (None, Some(difference.clone())))
    }

    fn apply_pending(&mut self, priority: Priority) -> Result<(), JobError> {
        let Some(difference) = self.state.pending.clone() else {
            return Ok(());
        };
        let applied = self.apply_difference(&difference, priority);
        let can_continue = difference.summary.base.is_some()
            && self.paths.standby.is_dir()
            && matches!(
                applied,
                Err(JobError::Copy(Error::File { .. } | Error::Cancelled))
            );
        if can_continue {
            return applied;
        }
        let copy = applied.is_ok().then_some(SecondCopy {
            tree: difference.summary.tree,
            time: difference.time,
        });
        if copy.is_none() {
            // The disk may have no room for the record before.
            remove_tree(&self.paths.standby)?;
        }
        self.record(|state| (state.standby, state.pending) = (copy, None))?;
        remove_tree(&self.paths.incoming).and(applied)
    }

    fn apply_difference(
        &self,
        difference: &Difference,
        priority: Priority,
    ) -> Result<(), JobError> {
        let (summary, directory) = (&difference.summary, &self.paths.standby);
        if summary.base == Some(summary.tree) {
            return Ok(());
        }
        let known = Manifest::load(&self.manifest_path());
        let base = match (summary.base, known) {
            (Some(_), Some(known)) if known.tree() == summary.tree => return Ok(()),
            (Some(base), Some(known)) if known.tree() == base => Some(known),
            (Some(_), _) => return Err(JobError::OtherCopy(self.volume.into())),
            (None, _) => self.recreate(directory).map(|()| None)?,
        };
        let repository = self.incoming(difference);
        let source = (&repository, &repository.index()?);
        let base = base.as_ref();
        let mut manifest = Manifest::fetch(source, summary.tree, summary.block_bytes, base)?;
        let options = ApplyOptions {
            base,
            consumes_packs: base.is_none(),
            reserved_bytes: self.host.reserved_bytes(),
            priority,
            progress: self.progress,
        };
        apply(directory, source, &manifest, options)?;
        verify(directory, &mut manifest, base, priority, self.progress)?;
        Ok(manifest.save(&self.manifest_path())?)
    }

    pub(crate) fn restore(
        &mut self,
        repository: &Repository,
        tree: Id,
        block_bytes: u64,
    ) -> Result<(), JobError> {
        let directory = self.paths.restored.clone();
        if self.state.restored == Some(tree) && directory.is_dir() {
            return Ok(());
        }
        self.record(|state| state.restored = None)?;
        let fill = || -> Result<(), JobError> {
            let source = (repository, &repository.index()?);
            let mut manifest = Manifest::fetch(source, tree, block_bytes, None)?;
            self.recreate(&directory)?;
            let options = ApplyOptions {
                base: None,
                consumes_packs: false,
                reserved_bytes: self.host.reserved_bytes(),
                priority: Priority::Normal,
                progress: self.progress,
            };
            apply(&directory, source, &manifest, options)?;
            Ok(verify(
                &directory,
                &mut manifest,
                None,
                options.priority,
                self.progress,
            )?)
        };
        match fill() {
            Ok(()) => self.record(|state| state.restored = Some(tree)),
            Err(error) => remove_tree(&directory).and(Err(error)),
        }
    }

    /// Can be repeated, also after it has succeeded.
    pub(crate) fn install(
        &mut self,
        claim: &ClaimName,
        tree: Id,
        is_restored: bool,
    ) -> Result<(), JobError> {
        let volume = self.volume;
        await_release(self.host, volume, self.progress)?;
        let standby = self.state.standby.filter(|_| self.state.pending.is_none());
        let (copy, found) = match is_restored {
            true => (self.paths.restored.clone(), self.state.restored),
            false => (self.paths.standby.clone(), standby.map(|copy| copy.tree)),
        };
        if copy.is_dir() && found == Some(tree) {
            self.record(|state| state.installed = Some(tree))?;
            self.host.retire(&self.paths.directory, volume)?;
            self.host.install(&copy, volume, claim)?;
        } else if self.state.installed != Some(tree) || !self.paths.directory.is_dir() {
            return Err(JobError::OtherCopy(volume.into()));
        }
        // The manifests are of other directories.
        for name in entry_names(&self.paths.state).filter(|name| name != STATE_FILE) {
            remove_file(&self.paths.state.join(name))?;
        }
        self.record(|state| (state.standby, state.pending, state.restored) = (None, None, None))
    }

    pub(crate) fn clean(
        &mut self,
        keeps_standby: bool,
        retires_directory: bool,
    ) -> Result<(), JobError> {
        let volume = self.volume;
        let standing = self.host.standing(volume)?;
        // The request is outdated: one of the copies is about to become the volume.
        if standing == Standing::Held {
            return Err(JobError::OtherCopy(volume.into()));
        }
        if retires_directory && standing == Standing::Foreign {
            if self.host.is_mounted(volume) {
                return Err(JobError::Mounted(volume.into()));
            }
            self.host.retire(&self.paths.directory, volume)?;
        }
        remove_tree(&self.paths.restored)?;
        if keeps_standby {
            return Ok(());
        }
        remove_tree(&self.paths.incoming)?;
        let is_usable = self.state.standby.is_some_and(|copy| copy.time.is_some());
        match is_usable && self.state.pending.is_none() {
            true => self.host.retire(&self.paths.standby, volume)?,
            false => remove_tree(&self.paths.standby)?,
        }
        match self.paths.directory.is_dir() {
            true => self.record(|state| *state = CopyState::default()),
            false => remove_tree(&self.paths.state),
        }
    }
}

#[cfg(test)]
mod tests;
