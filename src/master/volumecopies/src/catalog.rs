//! Finds the backups in the repositories, which outlast the cluster's objects. The tags of a backup
//! describe its claim.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use kontiki_api::local_volumes::HAS_BACKUPS_ANNOTATION;
use kontiki_api::{ApiError, Reason};
use kontiki_base::CancellationToken;
use kontiki_cluster::volume_copies::{BackupList, ListedBackup};
use kontiki_customendpoints::{CustomEndpoints, EndpointRequest, EndpointResponse};
use kontiki_json::Value;
use kontiki_restic::{Error, FileKind, Id, Repository, Snapshot};

use crate::error::CopyError;
use crate::progress::Reporter;
use crate::repositories::{BackupStorage, Site, VolumeRepository, parse_name};

/// The repositories that are read at the same time.
const CONCURRENT_READS: usize = 16;

/// The names of the tags, which are `NAME=VALUE`.
pub(crate) mod tag {
    pub(crate) const NAMESPACE: &str = "namespace";
    pub(crate) const CLAIM: &str = "claim";
    pub(crate) const CLASS: &str = "class";
    pub(crate) const CAPACITY: &str = "capacity";
    pub(crate) const ACCESS_MODE: &str = "accessMode";
    pub(crate) const BYTES: &str = "bytes";
    pub(crate) const BLOCK_BYTES: &str = "blockBytes";
    /// The uid of its VolumeBackup.
    pub(crate) const REQUEST: &str = "request";
}

/// The value of a tag, or an empty text.
pub(crate) fn tag_of<'a>(snapshot: &'a Snapshot, name: &str) -> &'a str {
    let mut tags = snapshot.tags.iter();
    let value = tags.find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_default()
}

#[derive(Clone)]
pub(crate) struct FoundBackup {
    pub(crate) id: Id,
    pub(crate) snapshot: Snapshot,
    pub(crate) site: Site,
    pub(crate) repository: VolumeRepository,
}

impl FoundBackup {
    pub(crate) fn tag(&self, name: &str) -> &str {
        tag_of(&self.snapshot, name)
    }

    pub(crate) fn cluster(&self) -> &str {
        parse_name(&self.repository.name).map_or("", |(cluster, ..)| cluster)
    }

    pub(crate) fn volume(&self) -> &str {
        parse_name(&self.repository.name).map_or("", |(.., volume)| volume)
    }
}

#[derive(Default)]
pub(crate) struct Catalog {
    /// The oldest first.
    pub(crate) backups: Vec<FoundBackup>,
    /// The repositories without a readable backup.
    pub(crate) empty: Vec<(Site, VolumeRepository)>,
    /// What could not be read, with the volume if it is about one.
    pub(crate) problems: Vec<(Option<String>, String)>,
    /// Whether a node with backups has not answered.
    pub(crate) is_incomplete_for_now: bool,
}

impl Catalog {
    fn record(&mut self, volume: Option<String>, error: &CopyError) {
        self.is_incomplete_for_now |= error.is_transient();
        self.problems.push((volume, error.message()));
    }
}

/// The readable snapshots of a repository, the oldest first, and the damaged ones.
pub(crate) type Snapshots = (Vec<(Id, Snapshot)>, Vec<Id>);

pub(crate) fn read_snapshots(repository: &Repository) -> kontiki_restic::Result<Snapshots> {
    let (mut whole, mut damaged) = (Vec::new(), Vec::new());
    for (id, _) in repository.list(FileKind::Snapshot)? {
        match repository.snapshot(id) {
            Ok(snapshot) => whole.push((id, snapshot)),
            Err(Error::Damaged(_)) => damaged.push(id),
            Err(e) => return Err(e),
        }
    }
    whole.sort_by_key(|(_, snapshot)| snapshot.time);
    Ok((whole, damaged))
}

impl BackupStorage {
    async fn all_repositories(&self, catalog: &mut Catalog) -> Vec<(Site, String)> {
        let mut sites = Vec::new();
        match self.remote_destination().await {
            Ok(destination) => sites.extend(destination.map(Site::Destination)),
            Err(e) => catalog.record(None, &e),
        }
        self.nodes.wait_for_sync().await;
        let mut nodes = self.nodes.list();
        nodes.retain(|node| {
            node.metadata
                .annotations
                .contains_key(HAS_BACKUPS_ANNOTATION)
        });
        sites.extend(
            nodes
                .iter()
                .map(|n| Site::Node(self.node(&n.metadata.name))),
        );
        let mut all = Vec::new();
        for site in sites {
            let names = match &site {
                Site::Destination(destination) => {
                    destination.repositories().await.map_err(Into::into)
                }
                Site::Node(node) => node.repositories().await,
            };
            match names {
                Ok(names) => all.extend(names.into_iter().map(|name| (site.clone(), name))),
                Err(e) => catalog.record(None, &e),
            }
        }
        all
    }

    /// Reads all backups that the recovery keys open.
    pub(crate) async fn catalog(&self, token: &CancellationToken) -> Catalog {
        let (mut catalog, keys) = (Catalog::default(), self.keys.all());
        let mut reads = Vec::new();
        for (site, name) in self.all_repositories(&mut catalog).await {
            let Some((_, id, volume)) = parse_name(&name) else {
                continue;
            };
            let volume = Some(volume.to_owned());
            let Some(key) = keys.iter().find(|key| key.id().to_string() == id) else {
                let why = format!(
                    "the backups {name} have the key {id}, which is not in the recovery file"
                );
                catalog.problems.push((volume, why));
                continue;
            };
            let repository = self.repository(&site, name, key, token);
            reads.push(async move {
                let (opened, reporter) = (repository.open(), Reporter::default());
                let read = reporter.run_blocking(move |_| read_snapshots(&opened));
                (read.await, site, repository, volume)
            });
        }
        let mut reads = stream::iter(reads).buffer_unordered(CONCURRENT_READS);
        while let Some((read, site, repository, volume)) = reads.next().await {
            let (snapshots, damaged) = match read {
                Ok(read) => read,
                Err(e) => {
                    catalog.record(volume, &e);
                    continue;
                }
            };
            if let Some(id) = damaged.first() {
                let why = format!(
                    "the backup {} in {} is damaged",
                    id.short(),
                    repository.location
                );
                catalog.problems.push((volume, why));
            } else if snapshots.is_empty() {
                catalog.empty.push((site.clone(), repository.clone()));
            }
            catalog
                .backups
                .extend(snapshots.into_iter().map(|(id, snapshot)| FoundBackup {
                    id,
                    snapshot,
                    site: site.clone(),
                    repository: repository.clone(),
                }));
        }
        catalog.backups.sort_by_key(|backup| backup.snapshot.time);
        catalog
    }
}

/// Serves [`kontiki_cluster::volume_copies::BACKUPS_PATH`]. It has its storage once the master
/// runs.
#[derive(Default)]
pub struct BackupsEndpoint(pub std::sync::OnceLock<std::sync::Weak<BackupStorage>>);

#[async_trait]
impl CustomEndpoints for BackupsEndpoint {
    async fn handle(&self, call: EndpointRequest) -> Result<EndpointResponse, ApiError> {
        let storage: Option<Arc<BackupStorage>> = self.0.get().and_then(std::sync::Weak::upgrade);
        let starting = || ApiError::new(Reason::ServiceUnavailable, "this master is starting");
        let token = CancellationToken::new();
        let _cancel = token.drop_guard_ref();
        let catalog = storage.ok_or_else(starting)?.catalog(&token).await;
        let is_wanted = |backup: &&FoundBackup| {
            let mut filters = call.query.iter();
            filters.all(|(name, value)| {
                ![tag::NAMESPACE, tag::CLAIM].contains(&&**name) || backup.tag(name) == value
            })
        };
        let backups = catalog.backups.iter().filter(is_wanted);
        let backups = backups.map(|backup| ListedBackup {
            id: backup.id.to_string(),
            time: backup.snapshot.time,
            namespace: backup.tag(tag::NAMESPACE).to_owned(),
            claim: backup.tag(tag::CLAIM).to_owned(),
            volume: backup.volume().to_owned(),
            bytes: backup.tag(tag::BYTES).parse().unwrap_or_default(),
            repository: backup.repository.location.clone(),
        });
        Ok(EndpointResponse::json(&Value::serialized(&BackupList {
            backups: backups.collect(),
            problems: catalog.problems.into_iter().map(|(_, why)| why).collect(),
        })))
    }
}
