//! Gives the copies of volumes their settings, their keys and the connections to kubelets.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use http::Method;
use kontiki_api::catalogue::known;
use kontiki_apiserver::{KubeletConnection, RunningApiServer};
use kontiki_base::Tasks;
use kontiki_installation::KontikiConfig;
use kontiki_pki::EncryptionKey;
use kontiki_reconcile::{Selection, SharedInformerFactory};
use kontiki_storage::encryption::EncryptedStore;
use kontiki_volumecopies::{
    BackupConfig, BackupStorage, KubeletChannel, Kubelets, RecoveryKeySource,
};
use kontiki_volumejobs::protocol;
use tokio::sync::watch;

use crate::declared_node::DeclaredNode;

struct ApiServerKubelets(Arc<RunningApiServer>);

#[async_trait]
impl Kubelets for ApiServerKubelets {
    async fn connect(&self, node: &str) -> io::Result<Box<dyn KubeletChannel>> {
        Ok(Box::new(Channel(self.0.connect_to_kubelet(node).await?)))
    }
}

struct Channel(KubeletConnection);

#[async_trait]
impl KubeletChannel for Channel {
    async fn post(&mut self, message: Bytes) -> io::Result<Bytes> {
        let (path, bytes_max) = (protocol::PATH, protocol::MESSAGE_BYTES_MAX);
        self.0.request(Method::POST, path, message, bytes_max).await
    }
}

struct RecoveryKeys {
    store: Arc<EncryptedStore>,
    /// It also has the keys that were replaced.
    file: PathBuf,
}

impl RecoveryKeySource for RecoveryKeys {
    fn newest(&self) -> EncryptionKey {
        self.store.recovery_key()
    }

    fn all(&self) -> Vec<EncryptionKey> {
        let mut keys = kontiki_pki::encryption::read_file(&self.file).unwrap_or_default();
        keys.push(self.newest());
        keys
    }
}

fn backup_config(config: &KontikiConfig) -> BackupConfig {
    let snapshots = config.snapshots();
    BackupConfig {
        interval: snapshots.interval,
        retention: snapshots.retention,
        destination: snapshots.destination,
        bucket: snapshots.bucket,
        disk_percent: config.backups.volume_disk_percent,
        bandwidth: config.backups.volume_bandwidth.0.unsigned_abs(),
        deleted_retention: config.backups.deleted_volume_retention,
    }
}

pub(super) fn storage(
    node: &DeclaredNode,
    (cluster, store): (&str, &Arc<EncryptedStore>),
    apiserver: &Arc<RunningApiServer>,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) -> Arc<BackupStorage> {
    let mut live = node.live_config.subscribe();
    let (sender, config) = watch::channel(backup_config(&live.borrow_and_update()));
    tasks.spawn_until_cancelled("settings of volume backups", async move {
        while live.changed().await.is_ok() {
            sender.send_replace(backup_config(&live.borrow_and_update()));
        }
        std::future::pending::<()>().await;
    });
    Arc::new(BackupStorage {
        cluster: cluster.to_owned(),
        config,
        keys: Box::new(RecoveryKeys {
            store: store.clone(),
            file: node.config.dirs().recovery_file(),
        }),
        kubelets: Arc::new(ApiServerKubelets(apiserver.clone())),
        nodes: informers.get(known::nodes(), Selection::default(), tasks.token()),
    })
}
