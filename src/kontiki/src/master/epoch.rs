//! The first start after a restore or a recovery: gives the store what this master remembers,
//! before the API server starts. Each step can be repeated after a crash.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_base::{SystemClock, Tasks};
use kontiki_endpoints::PushedImages;
use kontiki_operator::RecordStore;
use kontiki_operator::epoch::{self, MasterMemory};
use kontiki_pki::{ClusterKeys, EncryptionKey};
use kontiki_raft::Store;
use kontiki_storage::encryption::{EncryptedStore, EncryptionConfig};
use kontiki_storage::service_account_keys::{ServiceAccountKeys, ServiceAccountKeysConfig};

use super::check_cluster_version;
use super::store::OpenedStore;
use crate::declared_node::DeclaredNode;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn begin_if_pending(
    node: &DeclaredNode,
    opened: &OpenedStore,
    images: &PushedImages,
    tasks: &Tasks,
) -> Result<()> {
    let (dirs, store) = (&node.state.dirs, &opened.store);
    let Some(pending) = dirs.pending_epoch() else {
        return Ok(());
    };
    if opened.is_new {
        return Ok(dirs.remove_pending_epoch()?);
    }
    tracing::info!("completing a restore or recovery, as soon as the store has a leader");
    while store.read_index().await.is_err() {
        ensure!(
            !tasks.token().is_cancelled(),
            "stopped before the store had a leader; the next start continues"
        );
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
    }
    check_cluster_version(store)?;

    // The first key encrypts, and all decrypt.
    let keys = opened.certificates.pki.keys();
    let mut peer_ca_keys_pem = keys.peer_ca_keys_pem();
    peer_ca_keys_pem.extend(pending.keys.iter().flat_map(ClusterKeys::peer_ca_keys_pem));
    let token_keys = ServiceAccountKeysConfig {
        peer_ca_keys_pem: peer_ca_keys_pem.clone(),
        clock: Arc::new(SystemClock),
    };
    let token_keys = ServiceAccountKeys::new(store.clone(), token_keys)?;
    let others = pending.keys.iter().filter(|other| *other != keys);
    if let Some(oldest) = others.min_by_key(|other| epoch::rotation_step(other)) {
        let config = EncryptionConfig {
            peer_ca_keys_pem: peer_ca_keys_pem.clone(),
            // Until the first rotation, the key of snapshots is derived from the CA.
            first_recovery_key: EncryptionKey::first_recovery_key(oldest.ca()?.key_pem())?,
            recovery_file: node.config.dirs().recovery_file(),
            member_id: store.node_id(),
        };
        let group = tasks.child();
        let encrypted = EncryptedStore::open(store.clone(), config, &group)?;
        group.stop().await;
        encrypted.initialize_keys().await;
        let failed = "the snapshot's keys cannot be encrypted for the CAs of this master";
        encrypted.rewrap_keys().await.context(failed)?;
        token_keys.rewrap_keys().await.context(failed)?;
    }

    // These come from a disk that may be damaged, which must not prevent the restore.
    for record in &pending.token_key_records {
        if let Err(error) = token_keys.merge_record(record.as_bytes()).await {
            tracing::error!(%error, "the keys of tokens are those of the snapshot; repeat later rotations");
        }
    }
    if let Err(error) = images.adopt_saved_names().await {
        tracing::error!(%error, "images that were pushed after the snapshot are lost; push them again");
    }

    let revocations = node.revocations.changes().borrow().clone();
    let memory = MasterMemory {
        keys: keys.clone(),
        settings: node.state.running().profile.settings,
        revocations: dirs.revocations().exists().then_some(revocations),
    };
    let records = RecordStore::new(store.clone(), &peer_ca_keys_pem)?;
    let begun = epoch::begin(&records, &memory).await;
    begun.context("the restore or recovery cannot be completed")?;
    Ok(dirs.remove_pending_epoch()?)
}
