//! Where the backups of a volume are, and their keys.
//!
//! Each volume has a repository `CLUSTER-KEYID/VOLUME`. A restored cluster has another id, so it
//! never changes the backups of the original. The key of a repository follows from its name and a
//! recovery key, which is also restic's password.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use kontiki_api::local_volumes::VOLUMES_ROOT_ANNOTATION;
use kontiki_backup::BackupDestination;
use kontiki_base::CancellationToken;
use kontiki_pki::EncryptionKey;
use kontiki_reconcile::Informer;
use kontiki_reconcile::views::NodeView;
use kontiki_restic::{Backend, MasterKey, Repository};
use kontiki_volumejobs::BACKUPS_DIR;
use kontiki_volumejobs::protocol::Area;
use ring::hmac;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::config::BackupConfig;
use crate::error::{CopyError, Result};
use crate::nodes::{Kubelets, NodeClient};

/// The keys of the recovery file.
pub trait RecoveryKeySource: Send + Sync + 'static {
    /// The key of new backups.
    fn newest(&self) -> EncryptionKey;
    /// All that this master knows. The call may block.
    fn all(&self) -> Vec<EncryptionKey>;
}

/// What every master needs to reach the backups.
pub struct BackupStorage {
    /// The id of the cluster.
    pub cluster: String,
    /// The settings.
    pub config: watch::Receiver<BackupConfig>,
    /// The keys.
    pub keys: Box<dyn RecoveryKeySource>,
    /// The connections to nodes.
    pub kubelets: Arc<dyn Kubelets>,
    /// The nodes.
    pub nodes: Informer<NodeView>,
}

/// What has repositories.
#[derive(Clone)]
pub(crate) enum Site {
    Destination(Arc<BackupDestination>),
    Node(Arc<NodeClient>),
}

/// The backups of one volume at one site.
#[derive(Clone)]
pub(crate) struct VolumeRepository {
    pub(crate) name: String,
    /// For users.
    pub(crate) location: String,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) key: MasterKey,
    pub(crate) password: String,
}

impl VolumeRepository {
    pub(crate) fn open(&self) -> Repository {
        Repository::new(self.backend.clone(), self.key.clone())
    }
}

/// The cluster, the id of the key, and the volume in the name of a repository.
pub(crate) fn parse_name(name: &str) -> Option<(&str, &str, &str)> {
    let (group, volume) = name.split_once('/')?;
    let (cluster, key) = group.rsplit_once('-')?;
    Some((cluster, key, volume))
}

pub(crate) fn master_key(repository: &str, key: &EncryptionKey) -> MasterKey {
    let secret = hmac::Key::new(hmac::HMAC_SHA512, key.expose());
    let derived = hmac::sign(
        &secret,
        format!("kontiki volume backups {repository}").as_bytes(),
    );
    std::array::from_fn(|i| derived.as_ref()[i]).into()
}

impl BackupStorage {
    pub(crate) fn config(&self) -> BackupConfig {
        self.config.borrow().clone()
    }

    pub(crate) fn node(&self, name: &str) -> Arc<NodeClient> {
        NodeClient::new(name, &self.kubelets, &self.nodes, None)
    }

    /// The destination, if it is a bucket or on a network file system.
    pub(crate) async fn remote_destination(&self) -> Result<Option<Arc<BackupDestination>>> {
        let config = self.config();
        let opened = spawn_blocking(move || {
            let destination = BackupDestination::open(&config.destination, &config.bucket)?;
            Ok(destination.is_remote().then(|| Arc::new(destination)))
        });
        (opened.await).map_err(|e| CopyError::Waiting(e.to_string()))?
    }

    /// The name of the repository for new backups of a volume.
    pub(crate) fn repository_name(&self, volume: &str, key: &EncryptionKey) -> String {
        format!("{}-{}/{volume}", self.cluster, key.id())
    }

    /// Its calls fail once the token is cancelled.
    pub(crate) fn repository(
        &self,
        site: &Site,
        name: String,
        key: &EncryptionKey,
        token: &CancellationToken,
    ) -> VolumeRepository {
        let (location, backend) = match site {
            Site::Destination(to) => (to.repository_location(&name), to.repository(&name, token)),
            Site::Node(node) => {
                let object = self.nodes.get("", &node.name);
                let annotations = object.as_ref().map(|node| &node.metadata.annotations);
                let root = annotations.and_then(|all| all.get(VOLUMES_ROOT_ANNOTATION));
                let root = root.map_or("", |root| root);
                let area = Area::Backups {
                    repository: name.clone(),
                    disk_percent: self.config().disk_percent,
                };
                let location = format!("{}:{root}/{BACKUPS_DIR}/{name}", node.name);
                (location, node.storage(area, token))
            }
        };
        VolumeRepository {
            key: master_key(&name, key),
            name,
            location,
            backend,

            password: BASE64_STANDARD.encode(key.expose()),
        }
    }
}
