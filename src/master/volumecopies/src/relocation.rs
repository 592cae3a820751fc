//! Moves the backups that a machine stores before it is removed. The files are copied as they are.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::local_volumes::HAS_BACKUPS_ANNOTATION;
use kontiki_reconcile::{Action, CallError, ObjectRef, Reconciler, WorkQueue};
use kontiki_restic::{Backend, Error, FileKind, Id, Progress};

use crate::cluster::{Cluster, Member};
use crate::error::Result;
use crate::locks::Lane;
use crate::nodes::is_up;
use crate::progress::Reporter;
use crate::repositories::{Site, parse_name};

const RETRY_DELAY: Duration = Duration::from_secs(10);

struct Relocation(Arc<Cluster>);

pub(crate) fn start(cluster: &Arc<Cluster>) {
    let queue = WorkQueue::default();
    let q = queue.clone();
    cluster.machines.add_event_handler(move |event| {
        if event.object().metadata.is_deleting() {
            q.add(event.object().metadata.name.clone());
        }
    });
    kontiki_reconcile::run(
        &cluster.tasks,
        &queue,
        1,
        Arc::new(Relocation(cluster.clone())),
    );
}

/// Snapshots are last, so that an interrupted copy has none without its data.
fn copy_files(
    from: &dyn Backend,
    to: &dyn Backend,
    progress: &Progress,
) -> kontiki_restic::Result<()> {
    let copy = |file| (from.read(file, None)).and_then(|content| to.write(file, content));
    for kind in [
        FileKind::Key,
        FileKind::Pack,
        FileKind::Index,
        FileKind::Snapshot,
    ] {
        let present: HashSet<_> = to.list(kind).map_err(Error::Storage)?.into_iter().collect();
        for file in from.list(kind).map_err(Error::Storage)? {
            progress.check()?;
            if !present.contains(&file) {
                copy(kind.file(file.0)).map_err(Error::Storage)?;
            }
        }
    }
    let config = copy(FileKind::Config.file(Id::default()));
    kontiki_base::files::ignore_not_found(config).map_err(Error::Storage)
}

impl Cluster {
    async fn relocation_site(&self, volume: &str, member: Option<&Member>) -> Result<Site> {
        if let Some(destination) = self.storage.remote_destination().await? {
            return Ok(Site::Destination(destination));
        }
        let mut candidates = self.storage_candidates();
        // On the volume's own node they still protect from mistakes.
        if let Some(own) = member.map(Member::node)
            && candidates.allowed().any(|node| node != own)
        {
            candidates.exclude(own, "node(s) have the volume");
        }
        let present = member.and_then(|member| member.copies().backup_node);
        let node = match present.filter(|node| candidates.allows(node)) {
            Some(node) => node,
            None => self.roomiest(&candidates, volume).await?,
        };
        Ok(Site::Node(self.yielding_node(&node)))
    }

    async fn relocate(&self, node: &str) -> Result<()> {
        let (source, token) = (self.yielding_node(node), self.tasks.token().child_token());
        let _cancel = token.drop_guard_ref();
        for name in source.repositories().await? {
            let volume = parse_name(&name).map_or("", |(.., volume)| volume);
            let _guard = self.locks.lock(Lane::Backup, &[volume.to_owned()]).await;
            let member = self.member_of_volume(volume);
            let site = self.relocation_site(volume, member.as_ref()).await?;
            let key = self.storage.keys.newest();
            let [from, to] = [&Site::Node(source.clone()), &site]
                .map(|site| self.storage.repository(site, name.clone(), &key, &token));
            let (backends, reporter) = ((from.backend, to.backend), Reporter::default());
            (reporter
                .run_blocking(move |progress| copy_files(&*backends.0, &*backends.1, progress)))
            .await?;
            let recorded = self.update_copies(member.as_slice(), |copies| {
                if let Some(last) = copies
                    .backup
                    .as_mut()
                    .filter(|b| b.repository == from.location)
                {
                    last.repository.clone_from(&to.location);
                    copies.backup_node = match &site {
                        Site::Node(node) => Some(node.name.clone()),
                        Site::Destination(_) => None,
                    };
                }
            });
            recorded.await?;
            source.remove_repository(name).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Reconciler<String> for Relocation {
    fn name(&self) -> &'static str {
        "volume-backup-relocation"
    }

    async fn reconcile(&self, name: &String) -> std::result::Result<Action, CallError> {
        let cluster = &self.0;
        if !cluster.is_leaving(name) {
            return Ok(Action::AwaitChange);
        }
        let node = cluster.node(name).filter(|node| is_up(node));
        if node.is_some_and(|node| {
            node.metadata
                .annotations
                .contains_key(HAS_BACKUPS_ANNOTATION)
        }) && let Err(error) = cluster.relocate(name).await
        {
            (cluster.events).warning(ObjectRef::node(name), "BackupsNotMoved", error.message());
        }
        Ok(Action::RequeueAfter(RETRY_DELAY))
    }
}
