//! Backs up volumes, reads the backups back, and removes old ones.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use jiff::Timestamp;
use kontiki_backup::retention;
use kontiki_base::CancellationToken;
use kontiki_cluster::volume_copies::{LastBackup, VolumeCopies};
use kontiki_restic::{CopySummary, FileKind, Id, Snapshot, check, prune};
use kontiki_volumejobs::protocol::{Job, Moment, Outcome, SentVolume};

use crate::catalog::{read_snapshots, tag, tag_of};
use crate::cluster::{Cluster, Member};
use crate::error::{CopyError, Result};
use crate::locks::Lane;
use crate::nodes::Access;
use crate::planner::NodeState;
use crate::progress::Reporter;
use crate::repositories::{Site, VolumeRepository, parse_name};

/// After so many failures, another node gets the backups of one that is down.
const ATTEMPTS_BEFORE_CHANGE: u32 = 4;

/// A node cannot date a copy back further.
const COPY_TIME_MAX: Duration = Duration::from_hours(24);

/// The moment of a copy that is this old.
pub(crate) fn moment(now: Timestamp, age: Duration) -> Timestamp {
    now.checked_sub(age.min(COPY_TIME_MAX)).unwrap_or(now)
}

fn snapshot(
    member: &Member,
    copy: &CopySummary,
    time: Timestamp,
    request: Option<&str>,
) -> Snapshot {
    let (claim, volume) = (&member.claim, &member.volume);
    let mode = claim.spec.access_modes.first();
    let tags = [
        (tag::NAMESPACE, Some(claim.metadata.namespace.clone())),
        (tag::CLAIM, Some(claim.metadata.name.clone())),
        (tag::CLASS, Some(claim.class().to_owned())),
        (tag::CAPACITY, volume.spec.capacity.get("storage").cloned()),
        (tag::ACCESS_MODE, mode.map(ToString::to_string)),
        (tag::BYTES, Some(copy.bytes.to_string())),
        (tag::BLOCK_BYTES, Some(copy.block_bytes.to_string())),
        (tag::REQUEST, request.map(str::to_owned)),
    ];
    let tags = tags.into_iter();
    Snapshot {
        time,
        tree: copy.tree,
        paths: vec!["/data".into()],
        hostname: member.node().to_owned(),
        tags: Vec::from_iter(tags.filter_map(|(name, value)| Some(format!("{name}={}", value?)))),
    }
}

/// Whether a backup is at a site. The directory of a node may have moved since.
fn is_at(site: &Site, last: &LastBackup) -> bool {
    match site {
        Site::Destination(destination) => last.repository.starts_with(&destination.to_string()),
        Site::Node(node) => last.repository.starts_with(&format!("{}:", node.name)),
    }
}

impl Cluster {
    async fn backup_site(&self, members: &[Member], is_requested: bool) -> Result<Site> {
        if let Some(destination) = self.storage.remote_destination().await? {
            return Ok(Site::Destination(destination));
        }
        let (copies, own) = (members[0].copies(), members[0].node());
        let attempts = copies.backup_problem.map_or(0, |problem| problem.attempts);
        let kept = copies
            .backup_node
            .filter(|node| match self.node_state(node) {
                NodeState::Up => node != own && !self.is_leaving(node),
                NodeState::Down => attempts < ATTEMPTS_BEFORE_CHANGE,
                NodeState::Fenced | NodeState::Gone => false,
            });
        let mut candidates = self.storage_candidates();
        candidates.exclude(own, "node(s) have the volume");
        let is_alone = kept.is_none() && candidates.allowed().next().is_none();
        let has_room = self.storage.config().disk_percent > 0;
        // It protects from mistakes, and the conditions go on saying that the volume has none.
        if is_requested && has_room && self.storage.nodes.list().len() == 1 {
            return Ok(Site::Node(self.yielding_node(own)));
        }
        if is_alone || !has_room {
            return Err(CopyError::Refused(
                "no other machine can store the backup: set spec.backups.destination to a bucket, or add a worker".into(),
            ));
        }
        let node = match kept {
            Some(node) => node,
            None => self.roomiest(&candidates, members[0].name()).await?,
        };
        (self.update_copies(members, |copies| copies.backup_node = Some(node.clone()))).await?;
        Ok(Site::Node(self.yielding_node(&node)))
    }

    /// Backs up volumes of one node at one moment, and records the result. The caller has their
    /// [`Lane::Backup`]. `request` is the uid of a VolumeBackup.
    pub(crate) async fn back_up(
        &self,
        members: &[Member],
        request: Option<&str>,
        reporter: &Reporter,
    ) -> Result<()> {
        reporter.step("waiting for other backups");
        let _turn = self.transfers.acquire().await;
        let token = self.tasks.token().child_token();
        let _cancel = token.drop_guard_ref();
        let mut repositories = Vec::new();
        let stored = self.store(members, request, &mut repositories, (reporter, &token));
        let mut result = stored.await;
        reporter.step("removing old backups");
        for repository in repositories {
            result = result.and(self.expire(&repository, reporter).await);
        }
        if let Err(error) = &result {
            // Only the failures of the schedule delay it.
            let last = members[0]
                .copies()
                .backup_problem
                .filter(|_| request.is_none());
            let problem = self.problem(last.as_ref(), error);
            // A cluster that has nowhere to store backups says so in its conditions.
            for member in members
                .iter()
                .filter(|_| !matches!(error, CopyError::Refused(_)))
            {
                (self.events).warning(member.reference(), "BackupFailed", problem.message.clone());
            }
            (self.update_copies(members, |c| c.backup_problem = Some(problem.clone()))).await?;
        }
        result
    }

    async fn store(
        &self,
        members: &[Member],
        request: Option<&str>,
        repositories: &mut Vec<VolumeRepository>,
        (reporter, token): (&Reporter, &CancellationToken),
    ) -> Result<()> {
        let site = self.backup_site(members, request.is_some()).await?;
        let key = self.storage.keys.newest();
        let (mut volumes, mut proven) = (Vec::new(), Vec::new());
        for member in members {
            let name = self.storage.repository_name(member.name(), &key);
            let repository = self.storage.repository(&site, name, &key, token);
            let (opened, password) = (repository.open(), repository.password.clone());
            let packs = reporter.run_blocking(move |_| {
                opened.initialize(&password)?;
                opened.list(FileKind::Pack)
            });
            let packs = packs.await?.into_iter().map(|(id, _)| id);
            // After a failure, everything is read back.
            let copies = member.copies();
            let is_proven = copies.backup_problem.is_none()
                && (copies.backup).is_some_and(|last| last.repository == repository.location);
            proven.push(HashSet::<Id>::from_iter(packs.filter(|_| is_proven)));
            volumes.push(SentVolume {
                volume: member.name().to_owned(),
                claim: member.claim_name(),
                key: repository.key.clone(),
                base: None,
            });
            repositories.push(repository);
        }
        reporter.step("copying");
        let node = self.yielding_node(members[0].node());
        let backends = Vec::from_iter(repositories.iter().map(|r| r.backend.clone()));
        let job = Job::Send {
            volumes,
            moment: Moment::Backup,
        };
        let (copies, time) = match node
            .run_with(job, (&backends, Access::Append), reporter)
            .await?
        {
            Outcome::Sent(copies, age) if copies.len() == members.len() => {
                (copies, moment(self.clock.now(), age))
            }
            _ => return Err(node.unexpected()),
        };
        let belongs = |other: &Member| self.wants_backups(other) && self.is_readable(other);
        self.require_whole_pods(members, belongs).await?;
        reporter.step("reading the backup back");
        for ((repository, copy), proven) in repositories.iter().zip(&copies).zip(proven) {
            let (opened, tree) = (repository.open(), copy.tree);
            (reporter.run_blocking(move |progress| check(&opened, tree, &proven, progress)))
                .await?;
        }
        for ((member, repository), copy) in members.iter().zip(&*repositories).zip(&copies) {
            let (opened, snapshot) = (repository.open(), snapshot(member, copy, time, request));
            let id = reporter.run_blocking(move |_| opened.add_snapshot(&snapshot));
            let last = LastBackup {
                id: id.await?.short(),
                time: Timestamp::from_second(time.as_second()).unwrap_or(time),
                repository: repository.location.clone(),
            };
            let recorded = self.update_copies(std::slice::from_ref(member), |copies| {
                (copies.backup, copies.backup_problem) = (Some(last.clone()), None);
            });
            recorded.await?;
        }
        Ok(())
    }

    fn requested_backups(&self) -> HashSet<String> {
        let requests = self.backups.list().into_iter();
        requests.map(|backup| backup.metadata.uid.clone()).collect()
    }

    /// Applies the retention. The packs of an interrupted backup stay unless room is made anyway.
    async fn expire(&self, repository: &VolumeRepository, reporter: &Reporter) -> Result<()> {
        let (opened, keep) = (repository.open(), self.storage.config().retention);
        let requests = self.requested_backups();
        let expired = reporter.run_blocking(move |progress| {
            let (mut snapshots, mut old) = read_snapshots(&opened)?;
            snapshots.retain(|(_, snapshot)| !requests.contains(tag_of(snapshot, tag::REQUEST)));
            let times = Vec::from_iter(snapshots.iter().map(|(_, snapshot)| snapshot.time));
            // A damaged one is of no use, and would keep all blobs for ever.
            old.retain(|_| snapshots.len() > keep);
            old.extend(retention::expired(&times, keep).map(|index| snapshots[index].0));
            for id in &old {
                opened.remove(FileKind::Snapshot.file(*id))?;
            }
            match old.is_empty() {
                true => Ok(()),
                false => prune(&opened, progress),
            }
        });
        match expired.await {
            // The new backup is whole, and the damaged one expires in its turn.
            Err(CopyError::Repository(error @ kontiki_restic::Error::Damaged(_))) => {
                tracing::warn!(repository = repository.location, %error, "an earlier backup is damaged");
                Ok(())
            }
            result => result,
        }
    }

    /// Removes this cluster's repositories that have had no backup for the time of the setting,
    /// unless one is requested, or is the last of a volume that exists.
    pub(crate) async fn remove_abandoned_repositories(&self) -> Result<()> {
        let token = self.tasks.token().child_token();
        let _cancel = token.drop_guard_ref();
        let (catalog, requests) = (self.storage.catalog(&token).await, self.requested_backups());
        let retention = self.storage.config().deleted_retention;
        let mut all = BTreeMap::new();
        for (site, repository) in &catalog.empty {
            all.insert(&repository.location, (site, repository, false));
        }
        for backup in &catalog.backups {
            let age = self.now().duration_since(backup.snapshot.time);
            let is_kept = age.is_negative()
                || age.unsigned_abs() < retention
                || requests.contains(backup.tag(tag::REQUEST));
            let entry = all.entry(&backup.repository.location);
            entry.or_insert((&backup.site, &backup.repository, false)).2 |= is_kept;
        }
        for (site, repository, _) in all.into_values().filter(|(.., is_kept)| !is_kept) {
            let Some((cluster, _, name)) = parse_name(&repository.name) else {
                continue;
            };
            let Some(_guard) = self.locks.try_lock(Lane::Backup, &[name.to_owned()]) else {
                continue;
            };
            let is_needed = self.volumes.get("", name).is_some_and(|volume| {
                let last = VolumeCopies::of(&volume.metadata).backup;
                last.is_none_or(|last| {
                    last.repository.ends_with(&repository.name) && is_at(site, &last)
                })
            });
            // The cluster from which this one was restored may still use the bucket.
            let is_own = cluster == self.storage.cluster || matches!(site, Site::Node(_));
            if is_own && !is_needed {
                tracing::info!(repository = repository.location, "removing expired backups");
                self.remove_repository(site, repository).await?;
            }
        }
        Ok(())
    }

    async fn remove_repository(&self, site: &Site, repository: &VolumeRepository) -> Result<()> {
        if let Site::Node(node) = site {
            return node.remove_repository(repository.name.clone()).await;
        }
        let (opened, reporter) = (repository.open(), Reporter::default());
        let removed = reporter.run_blocking(move |_| {
            for kind in [
                FileKind::Snapshot,
                FileKind::Index,
                FileKind::Pack,
                FileKind::Key,
            ] {
                for (id, _) in opened.list(kind)? {
                    opened.remove(kind.file(id))?;
                }
            }
            opened.remove(FileKind::Config.file(Id::default()))
        });
        removed.await
    }
}
