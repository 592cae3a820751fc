//! Opens the store of a master, with the keys and certificates that it needs.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures::TryFutureExt;
use kontiki_base::{CancellationToken, error_chain};
use kontiki_installation::certificates::{MasterCertificates, peer_config};
use kontiki_installation::{KontikiConfig, config};
use kontiki_membership::{
    ClusterSettings, DiskState, MembershipError, MembershipRecord, MembershipStage, OpenMode,
};
use kontiki_pki::{ClusterKeys, Pki, RevocationList};
use kontiki_raft::{Bootstrap, Member, OpenError, RaftStore, StoreConfig};
use kontiki_snapshot::location::SnapshotLocation;
use kontiki_snapshot::transfer::VerifiedSnapshot;
use kontiki_snapshot::{RecoveryKeys, SnapshotError};

/// How long the search for a snapshot may delay the report of a damaged store.
const SNAPSHOT_SEARCH_TIME_MAX: Duration = Duration::from_secs(60);
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The open store of a master, with its certificates.
pub(crate) struct OpenedStore {
    pub(crate) store: Arc<RaftStore>,
    pub(crate) certificates: MasterCertificates,
    pub(crate) memory: Arc<kontiki_cost::ProcessMemory>,
    /// Whether this start has created the cluster.
    pub(crate) is_new: bool,
}

/// Opens the store. The caller holds the lock of the run directory. This can wait for other masters
/// until `stop` is cancelled.
///
/// # Errors
/// The files on the disk are inconsistent, or the cluster refuses this master; the message has the
/// remedy.
pub(crate) async fn open(
    config: &KontikiConfig,
    revocations: &RevocationList,
    stop: &CancellationToken,
) -> Result<OpenedStore> {
    open_undiagnosed(config, revocations, stop)
        .or_else(async |e| Err(with_snapshot_advice(e, config).await))
        .await
}

/// Names the snapshot to restore, if the error is damage or loss that no other master can repair.
async fn with_snapshot_advice(error: anyhow::Error, config: &KontikiConfig) -> anyhow::Error {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<OpenError>());
    let is_lost = matches!(
        error.downcast_ref::<MembershipError>(),
        Some(MembershipError::StoreLost(_))
    );
    if !is_lost && !causes.any(|cause| cause.damage().is_some()) {
        return error;
    }
    let search = tokio::time::timeout(SNAPSHOT_SEARCH_TIME_MAX, newest_whole_snapshot(config));
    match search.await.map_err(Into::into).flatten() {
        Ok(Some(name)) => anyhow!(
            "{error:#}. The newest whole snapshot is restored by {}",
            if config::is_node_image() {
                format!("`kontiki machine restore {name} --replace-store --node ADDRESS`")
            } else {
                format!("`systemctl stop kontiki; kontiki snapshot restore {name} --replace-store`")
            }
        ),
        Ok(None) => anyhow!(
            "{error:#}. There is no whole snapshot of this cluster in {}",
            config.backups.destination
        ),
        Err(e) => anyhow!("{error:#}. No snapshot was chosen: {e:#}"),
    }
}

/// The newest snapshot that is whole and has this cluster's keys. A bucket may be shared, and a
/// reset keeps the snapshots of the former cluster. The cluster's id only decides between
/// several: a restore changes it.
async fn newest_whole_snapshot(config: &KontikiConfig) -> Result<Option<String>> {
    let keys = ClusterKeys::load(&config.dirs().pki())?;
    let destination = config.snapshots().open_destination()?;
    let recovery_keys = RecoveryKeys::read(&config.dirs().recovery_file())?;
    let is_own = |snapshot: &VerifiedSnapshot| {
        keys.as_ref()
            .is_some_and(|keys| keys.is_same_cluster(&snapshot.section.keys))
    };
    let owner = kontiki_raft::directory_owner(&config.dirs().store())
        .ok()
        .flatten();
    let found = SnapshotLocation::newest_whole(destination, &recovery_keys, is_own).await;
    if let (Err(SnapshotError::SeveralClusters { newest, .. }), Some(owner)) = (&found, owner)
        && let Some(own) = newest.iter().find(|name| name.cluster == owner.cluster)
    {
        return Ok(Some(own.to_string()));
    }
    Ok(found?.map(|(location, _)| location.name))
}

/// The setting `store.peers` as `HOST:PORT`.
fn peer_addresses(config: &KontikiConfig) -> Vec<String> {
    let port = config.store.peer_port;
    let with_port = |peer: &String| match peer.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) if peer.contains(':') => peer.clone(),
        Err(_) => format!("{peer}:{port}"),
    };
    config.store.peers.iter().map(with_port).collect()
}

/// A master that has lost its disk must not found a second cluster. Masters open their peer port
/// only once they belong to one.
async fn check_peers_have_no_cluster(config: &KontikiConfig) -> Result<()> {
    let attempts = peer_addresses(config).into_iter().map(async |peer| {
        let connected =
            tokio::time::timeout(PEER_CONNECT_TIMEOUT, tokio::net::TcpStream::connect(&peer)).await;
        matches!(connected, Ok(Ok(_))).then_some(peer)
    });
    match futures::future::join_all(attempts)
        .await
        .into_iter()
        .flatten()
        .next()
    {
        Some(peer) => bail!(
            "this master has no state and would create a cluster, but its peer {peer} already has one. Remove this master there with `kontiki members remove {}`, and start it with `kontiki join --server`",
            config.node.name
        ),
        None => Ok(()),
    }
}

async fn open_undiagnosed(
    config: &KontikiConfig,
    revocations: &RevocationList,
    stop: &CancellationToken,
) -> Result<OpenedStore> {
    if ClusterKeys::repair(&config.dirs().pki())?.is_some() {
        tracing::error!(
            "the cluster's keys were damaged, and were restored from their copy; the old files are kept as NAME.damaged"
        );
    }
    let disk = DiskState::read(&config.dirs())?;
    let (pki_dir, mode) = (config.dirs().pki(), disk.open_mode(&config.dirs())?);
    let settings = disk
        .membership
        .as_ref()
        .and_then(MembershipRecord::immutable_settings);
    config.check_cidrs_of_new_families(settings.map(ClusterSettings::families))?;
    let is_new = mode == OpenMode::NewCluster;
    if is_new {
        check_peers_have_no_cluster(config).await?;
        let record = MembershipRecord::new(MembershipStage::New, config.cluster_settings());
        record.write(&config.data_dir)?;
    }
    let pki = match disk.pki {
        Some(pki) => pki,
        None => Pki::load_or_create(&pki_dir)?,
    };
    let certificates =
        MasterCertificates::load_or_issue(config, pki.with_revocations(revocations.clone()))?;
    let (cluster, bootstrap) = match mode {
        OpenMode::NewCluster => (None, Bootstrap::NewCluster),
        OpenMode::Join { cluster, seeds } => (Some(cluster), Bootstrap::Join(seeds)),
        OpenMode::Existing => (None, Bootstrap::RefuseEmptyDirectory),
    };
    let memory = Arc::new(kontiki_monitoring::master_memory());
    let opening = RaftStore::open(StoreConfig {
        cluster,
        bootstrap,
        member: Member::new(
            config.node.name.clone(),
            config.peer_socket_address().to_string(),
        ),
        peers: (config.store.peer_port != 0).then_some(peer_config(config, &certificates.pki)?),
        peers_copy: Some(config.dirs().store_peers()),
        heartbeat: config.store.heartbeat_interval,
        election_timeout_max: config.store.election_timeout_max,
        quota_bytes: config.store.quota.0.unsigned_abs(),
        memory: memory.clone(),
        peer_hints: peer_addresses(config),
        // The empty cluster id is a placeholder, which the field `cluster` above replaces.
        ..StoreConfig::new(config.dirs().store(), "")
    });
    let store = tokio::select! {
        opened = opening => opened.context("cannot open the store")?,
        () = stop.cancelled() => bail!("stopped before the store was open; the next start continues"),
    };
    let member = MembershipRecord::new(MembershipStage::Member, config.cluster_settings());
    match member.write(&config.data_dir) {
        // One of its files is whole, so a full disk does not prevent the start.
        Err(e) if disk.membership.as_ref() == Some(&member) => {
            tracing::warn!(error = error_chain(&e), "cluster.json has no second copy");
        }
        written => written?,
    }
    // A full disk must not prevent the start: both are written again at the next one.
    let copied = certificates.pki.keys().save_copy(&pki_dir);
    if let Err(e) = copied.and(kontiki_membership::save_master_name(
        &config.data_dir,
        &config.node.name,
    )) {
        tracing::warn!(
            error = error_chain(&e),
            "the name and the copy of the keys are not saved"
        );
    }
    Ok(OpenedStore {
        store: Arc::new(store),
        certificates,
        memory,
        is_new,
    })
}
