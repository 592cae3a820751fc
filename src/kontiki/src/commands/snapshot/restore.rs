//! `kontiki snapshot restore`: creates the first master of a new cluster from a snapshot.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_client::RestClient;
use kontiki_membership::{MembershipRecord, MembershipStage};
use kontiki_pki::ClusterKeys;
use kontiki_raft::Member;
use kontiki_raft::backup::check_data_dir_is_empty;
use kontiki_snapshot::transfer::KeySource;
use kontiki_snapshot::{KeysAndSettingsSection, transfer};

use super::{key_file, open_snapshot, warn_unless_authenticated};
use crate::args;
use crate::config::{KontikiConfig, Options};

/// How long `/readyz` may take to answer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// Restores a snapshot. The caller holds the lock of the run directory.
///
/// # Errors
/// The cluster is running, the directories are not empty, or the snapshot is damaged. No store is
/// created then.
pub(crate) async fn restore(
    args: &args::SnapshotRestoreArgs,
    options: &Options,
    config: &KontikiConfig,
) -> Result<()> {
    let store = config.dirs().store();
    ensure_cluster_is_down(config).await?;
    check_data_dir_is_empty(&store)?;
    // The whole snapshot is verified before anything is written.
    let (location, chunks) = open_snapshot(&args.source.snapshot, config).await?;
    let key_file = key_file(&args.source, config);
    let keys = KeySource::File(key_file.clone());
    let verified = transfer::verify(chunks, keys.clone())
        .await
        .with_context(|| location.clone())?;
    warn_unless_authenticated(&verified, &location);
    let section = verified
        .section
        .map(|bytes| KeysAndSettingsSection::decode(&bytes, &key_file));
    let section = section.transpose().with_context(|| location.clone())?;
    let Some(section) = section else {
        bail!(
            "{location} does not hold the cluster's keys: it was not taken by `kontiki snapshot`"
        );
    };
    let requested = config.cluster_settings().explicitly_set(options);
    let conflicts = section.settings.conflicts(&requested);
    if !conflicts.is_empty() {
        bail!(
            "the options do not match the snapshot's cluster: {}; remove them",
            conflicts.join("; ")
        );
    }
    let dir = config.dirs().pki();
    match ClusterKeys::load(&dir)? {
        Some(keys) if keys != section.keys => bail!(
            "{} holds the keys of another cluster; move it away, or name another --config-dir",
            dir.display()
        ),
        _ => section.keys.install(&dir)?,
    }
    // The membership record is written before the store, so that the next start after an
    // interrupted restore reports a lost store.
    MembershipRecord::new(MembershipStage::Member, section.settings).write(&config.data_dir)?;
    let member = Member::new(
        config.node_name.clone(),
        config.peer_socket_address().to_string(),
    );
    let (_, chunks) = open_snapshot(&args.source.snapshot, config).await?;
    let restored = transfer::restore(chunks, (keys, verified.authenticated_by), store, member)
        .await
        .with_context(|| location.clone())?;
    let summary = &restored.summary;
    let mut out = crate::commands::output::stdout();
    writeln!(
        out,
        "restored {} keys of cluster {} at revision {} as the new cluster {}, which begins at revision {}",
        summary.records,
        summary.header.cluster,
        summary.header.revision,
        restored.cluster,
        restored.revision
    )?;
    writeln!(
        out,
        "start it with `kontiki server` or `kontiki up` and the same directories; other masters join it with empty disks and \
         `kontiki token create --role server --print-join-command`. Do not start masters of the old cluster again."
    )?;
    Ok(())
}

/// Refuses if the cluster of the admin kubeconfig is ready.
async fn ensure_cluster_is_down(config: &KontikiConfig) -> Result<()> {
    let path = config.config_dir.join("admin.kubeconfig");
    if !path.exists() {
        return Ok(());
    }
    let remote = RestClient::from_kubeconfig(&path)?;
    // The request has no content type and no body.
    let request = remote.request_raw(http::Method::GET, "/readyz", "", Bytes::new());
    if let Ok(Ok(answer)) = tokio::time::timeout(HEALTH_TIMEOUT, request).await
        && answer.status.is_success()
    {
        bail!(
            "the cluster of {} runs and is ready: a restore would make a second one beside it with the same keys. \
             To replace a lost master, join it with `kontiki join`; if the cluster really must be rolled back, stop all of its masters first",
            path.display()
        );
    }
    Ok(())
}
