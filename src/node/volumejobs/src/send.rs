//! Copies volumes of this node to the repositories that the leader provides.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use kontiki_restic::{Copier, Id, Manifest, Priority, Progress, Repository};

use crate::error::JobError;
use crate::host::{HookPhase, VolumeHost, await_release};
use crate::layout::{Layout, VolumePaths, entry_names, remove_file};
use crate::protocol::{Moment, Outcome, SentVolume};

/// What the last backup had.
const BACKUP_MANIFEST: &str = "backup";
/// With the id of a tree: what another node has, or is about to have.
const SENT_PREFIX: &str = "sent-";
/// After a longer pass so much may have changed that another one shortens the freeze.
const SHORT_PASS: Duration = Duration::from_secs(10);
const PASSES_MAX: usize = 4;

pub(crate) struct Sender<'a> {
    pub(crate) host: &'a dyn VolumeHost,
    pub(crate) layout: &'a Layout,
    pub(crate) progress: &'a Progress,
    pub(crate) volumes: &'a [SentVolume],
    pub(crate) moment: Moment,
}

fn sent_manifest(paths: &VolumePaths, tree: Id) -> PathBuf {
    paths.state.join(format!("{SENT_PREFIX}{tree}"))
}

fn pass(copiers: &mut [Copier<'_>], priority: Priority, is_still: bool) -> Result<(), JobError> {
    Ok((copiers.iter_mut()).try_for_each(|copier| copier.pass(priority, is_still))?)
}

impl<'a> Sender<'a> {
    pub(crate) fn run(&self, repositories: &[Repository]) -> Result<Outcome, JobError> {
        let copiers = self.volumes.iter().zip(repositories);
        let copiers = copiers.map(|(volume, repository)| self.open(volume, repository));
        let mut copiers = copiers.collect::<Result<Vec<_>, _>>()?;
        let mut moment = Instant::now();
        let mut captured = Vec::new();
        match self.moment {
            Moment::Any => pass(&mut copiers, Priority::Background, false)?,
            Moment::Stopped => {
                self.await_release()?;
                pass(&mut copiers, Priority::Normal, true)?;
                if let Some(sent) = self
                    .volumes
                    .iter()
                    .find(|v| self.host.is_mounted(&v.volume))
                {
                    return Err(JobError::Mounted(sent.volume.clone()));
                }
            }
            Moment::Backup | Moment::Frozen => (captured, moment) = self.capture(&mut copiers)?,
        }
        let (mut captured, mut summaries) = (captured.into_iter(), Vec::new());
        for (copier, sent) in copiers.into_iter().zip(self.volumes) {
            // A directory that was removed meanwhile has been copied as an empty one.
            self.check_data(sent)?;
            let (manifest, summary) = copier.finish(captured.next())?;
            let paths = self.layout.of(&sent.volume)?;
            let saved = manifest.save(&match self.moment {
                Moment::Backup => paths.state.join(BACKUP_MANIFEST),
                _ => sent_manifest(&paths, summary.tree),
            });
            if let Err(error) = saved {
                let error = kontiki_base::error_chain(&error);
                tracing::warn!(error, "the next copy has to read the whole volume");
            }
            summaries.push(summary);
        }
        Ok(Outcome::Sent(summaries, moment.elapsed()))
    }

    fn check_data(&self, sent: &SentVolume) -> Result<(), JobError> {
        let missing = || JobError::NoData(sent.volume.clone());
        self.host.has_data(&sent.volume).ok_or_else(missing)
    }

    fn open(&self, sent: &SentVolume, repository: &Repository) -> Result<Copier<'a>, JobError> {
        let paths = self.layout.of(&sent.volume)?;
        self.check_data(sent)?;
        paths.create_state()?;
        let directory = &paths.directory;
        if self.moment == Moment::Backup {
            let previous = Manifest::load(&paths.state.join(BACKUP_MANIFEST));
            let target = (repository, &repository.index()?);
            return Ok(Copier::complete(
                directory,
                target,
                previous,
                self.progress,
            )?);
        }
        let base = sent.base.map(|tree| sent_manifest(&paths, tree));
        for name in entry_names(&paths.state).filter(|name| name.starts_with(SENT_PREFIX)) {
            let path = paths.state.join(name);
            if Some(&path) != base.as_ref() {
                remove_file(&path)?;
            }
        }
        let base = base.and_then(|path| Manifest::load(&path));
        Ok(Copier::difference(
            directory,
            repository,
            base,
            self.progress,
        )?)
    }

    /// Waits until no pod has the volumes, and checks that none can get them.
    fn await_release(&self) -> Result<(), JobError> {
        (self.volumes.iter())
            .try_for_each(|sent| await_release(self.host, &sent.volume, self.progress))
    }

    /// Copies most of the data while the pods run, and the rest of one moment.
    fn capture(&self, copiers: &mut [Copier<'a>]) -> Result<(Vec<Manifest>, Instant), JobError> {
        let mut last = Duration::MAX;
        for _ in 0..PASSES_MAX {
            let start = Instant::now();
            pass(copiers, Priority::Background, false)?;
            let before = std::mem::replace(&mut last, start.elapsed());
            if last < SHORT_PASS || last > before / 2 {
                break;
            }
        }
        let claims = Vec::from_iter(self.volumes.iter().map(|sent| sent.claim.clone()));
        let hooks = |phase| match self.moment {
            Moment::Backup => self.host.run_hooks(&claims, phase),
            _ => Ok(false),
        };
        // A hook may have written much, such as a dump.
        let prepared = hooks(HookPhase::Pre).and_then(|has_run| match has_run {
            true => pass(copiers, Priority::Normal, false),
            false => Ok(()),
        });
        let (copiers, mut captures, mut moment) = (&*copiers, Vec::new(), Instant::now());
        let frozen = prepared.and_then(|()| {
            self.host.while_frozen(&claims, &mut |deadline| {
                moment = Instant::now();
                let all = copiers.iter().map(|c| c.capture(&self.layout.0, deadline));
                captures = all.collect::<Result<_, _>>()?;
                Ok(())
            })
        });
        // They also run after a failure, as they may release a lock.
        frozen.and(hooks(HookPhase::Post))?;
        let stored = captures.into_iter().map(kontiki_restic::Capture::store);
        Ok((stored.collect::<Result<_, _>>()?, moment))
    }
}
