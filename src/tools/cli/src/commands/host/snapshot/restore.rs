//! `kontiki snapshot restore`: creates the first master of a new cluster from a snapshot.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_base::files;
use kontiki_client::{RestClient, RestClientConfig};
use kontiki_config::Layers;
use kontiki_installation::{HostRecord, KontikiConfig, config};
use kontiki_membership::{DiskState, MembershipRecord, MembershipStage};
use kontiki_model::discovery_v1::EndpointSlice;
use kontiki_operator::epoch::{NOTHING_KEPT, keys_to_keep, may_be_stolen};
use kontiki_pki::{ClusterKeys, encryption};
use kontiki_raft::backup::{StoppedStore, check_data_dir_is_empty};
use kontiki_raft::recover::{PeerQuorumStatus, Recovery};
use kontiki_raft::{Member, Revision};
use kontiki_snapshot::export::{self, ExportOptions};
use kontiki_snapshot::location::SnapshotLocation;
use kontiki_snapshot::{RecoveryKeys, transfer};
use kontiki_storage::service_account_keys::ServiceAccountKeys;
use kontiki_updater::epoch::{PendingEpoch, choose_release};

use super::{SnapshotRestoreArgs, find_snapshot};

/// How long `/readyz` may take to answer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// Restores a snapshot. The caller holds the lock of the run directory.
///
/// # Errors
/// The cluster is running, the directories are not empty, or the snapshot is damaged. No store is
/// created then.
pub(crate) async fn restore(
    args: &SnapshotRestoreArgs,
    options: &Layers,
    config: &KontikiConfig,
) -> Result<()> {
    let store = config.dirs().store();
    ensure_cluster_is_down(config).await?;
    if !args.replace_store {
        check_data_dir_is_empty(&store)?;
    }
    // The whole snapshot is verified before anything is written.
    let (location, verified, keys) = find_snapshot(&args.source, config).await?;
    let section = verified.section;
    let requested = options.merged();
    let conflicts = section.settings.conflicts(&requested);
    if !conflicts.is_empty() {
        bail!(
            "the options do not match the snapshot's cluster: {}; remove them",
            conflicts.join("; ")
        );
    }
    let updater = config.updater_dirs();
    let available = updater.startable_releases();
    let program = &verified.summary.header.program;
    let taken_by = program.rsplit("+kontiki").next().unwrap_or_default();
    let needed = verified.cluster_version.unwrap_or_default();
    let Some(release) = choose_release(&available, taken_by, &needed) else {
        bail!(
            "the snapshot is in the formats of Kontiki {needed}, and this machine has only {}: install {taken_by} or a later release first",
            available.join(" and ")
        );
    };
    let dir = config.dirs().pki();
    let own_keys = ClusterKeys::load(&dir)?;
    match &own_keys {
        Some(keys) if !keys.is_same_cluster(&section.keys) => bail!(
            "{} holds the keys of another cluster; move it away, or name another --config-dir",
            dir.display()
        ),
        _ => {}
    }
    let replaces_store = args.replace_store && store.exists();
    let replaced = if replaces_store {
        check_former_store(config).await?
    } else {
        Revision::ZERO
    };
    ensure_former_masters_are_down(&location, &keys, &section.keys.ca_cert_pem).await?;
    let mut pending = PendingEpoch {
        keys: vec![section.keys.clone()],
        ..PendingEpoch::default()
    };
    if let Some(own) = &own_keys {
        pending.keys.push(own.clone());
        if replaces_store {
            let path = store.clone();
            let record = tokio::task::spawn_blocking(move || read_token_keys(&path)).await?;
            pending.token_key_records.extend(record);
        }
    } else {
        updater.begin_membership()?;
    }
    updater.add_pending_epoch(pending)?;
    let kept_keys = keys_to_keep(own_keys.as_ref(), &section.keys);
    kept_keys.install(&dir)?;
    encryption::add_to_file(&config.dirs().recovery_file(), keys.keys())?;
    // The membership record is written before the store, so that the next start after an
    // interrupted restore reports a lost store. It must not wait for a repair by former masters.
    files::ignore_not_found(std::fs::remove_file(config.dirs().store_peers()))?;
    MembershipRecord::new(MembershipStage::Member, section.settings).write(&config.data_dir)?;
    let member = Member::new(
        config.node.name.clone(),
        config.peer_socket_address().to_string(),
    );
    let chunks = location.read().await?;
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let kept = store.with_extension(format!("before-restore-{time}"));
    if replaces_store {
        std::fs::rename(&store, &kept)
            .with_context(|| format!("cannot move {} aside", store.display()))?;
    }
    let newest_key = keys.keys().first().map(kontiki_pki::EncryptionKey::id);
    let keys = (keys, verified.authenticated_by);
    let restored = transfer::restore(chunks, keys, store.clone(), member, replaced).await;
    if replaces_store && restored.is_err() {
        std::fs::rename(&kept, &store).with_context(|| {
            format!(
                "the restore has failed, and the former store is in {}",
                kept.display()
            )
        })?;
    }
    let restored = restored.with_context(|| location.to_string())?;
    updater.discard_assignments(release)?;
    // The only master of a new cluster is no copy, wherever its disk was before.
    HostRecord::remove(config)?;
    let mut out = crate::output::stdout();
    if replaces_store {
        writeln!(out, "the former store is kept in {}", kept.display())?;
    }
    if verified.authenticated_by.is_none() {
        writeln!(
            out,
            "later snapshots are encrypted: once the cluster runs, save the output of `kontiki snapshot recovery-file`"
        )?;
    } else if verified.authenticated_by != newest_key {
        writeln!(
            out,
            "the snapshot is older than the newest key of the recovery file, which the cluster no longer uses: run `kontiki snapshot recovery-file --replace` again"
        )?;
    }
    let summary = &restored.summary;
    writeln!(
        out,
        "restored {} keys of cluster {} at revision {} of {} as the new cluster {}, which begins at revision {}",
        summary.records,
        summary.header.cluster,
        summary.header.revision,
        transfer::snapshot_name(&summary.header).time,
        restored.cluster,
        restored.revision
    )?;
    writeln!(
        out,
        "this master starts with Kontiki {release}, and all machines return to the release and the settings of the snapshot"
    )?;
    if updater.revocations().exists() {
        writeln!(
            out,
            "the CAs, revocations and pushed images that this master has got since the snapshot are kept"
        )?;
    } else if own_keys.is_some() {
        writeln!(
            out,
            "warning: this master has no copy of the revocations: repeat those since the snapshot"
        )?;
    } else {
        writeln!(
            out,
            "warning: {NOTHING_KEPT}. Pushed images are not in a snapshot: push them again"
        )?;
    }
    if may_be_stolen(&section.keys, kept_keys) {
        writeln!(
            out,
            "warning: the snapshot has keys and bootstrap tokens that may be stolen. The master replaces them in its first minutes: let only your own machines reach it meanwhile, and then save the new recovery file"
        )?;
    }
    if config::is_node_image() {
        return Ok(());
    }
    writeln!(
        out,
        "start it with `systemctl start kontiki`, or on a new machine with `kontiki server` or `kontiki up` and the same directories; other masters join it with empty disks and \
         `kontiki token create --role server --print-join-command`. Do not start masters of the old cluster again."
    )?;
    Ok(())
}

/// The record of the keys of service account tokens in a store, if they were ever rotated.
fn read_token_keys(store: &Path) -> Option<String> {
    let mut record = None;
    let is_read = StoppedStore::open(store).is_ok_and(|store| {
        let read = store.for_each(|key, value| {
            if key == ServiceAccountKeys::STORAGE_KEY {
                record = String::from_utf8(value.to_vec()).ok();
            }
        });
        read.is_ok()
    });
    if !is_read {
        tracing::warn!(
            "the former store cannot be read: if the key of service accounts was rotated since the snapshot, repeat that"
        );
    }
    record
}

/// Refuses if the other members of this master's store have a quorum, and returns its revision. A
/// damaged store has neither.
async fn check_former_store(config: &KontikiConfig) -> Result<Revision> {
    let store = config.dirs().store();
    let opened = tokio::task::spawn_blocking(move || Recovery::open(&store)).await?;
    let pki = DiskState::read(&config.dirs())
        .ok()
        .and_then(|disk| disk.pki);
    let (Ok(store), Some(pki)) = (opened, pki) else {
        return Ok(Revision::ZERO);
    };
    let peers = kontiki_installation::certificates::peer_config(config, &pki)?;
    for (member, answer) in store.query_peer_quorum(&peers).await {
        if let PeerQuorumStatus::Refuses(why) = answer {
            bail!(
                "{} runs as a master of another cluster, and a restore would make a second one beside it; stop it first ({why})",
                member.name
            );
        }
        if matches!(
            answer,
            PeerQuorumStatus::HasQuorum | PeerQuorumStatus::Removed
        ) {
            bail!(
                "the cluster works: {} at {} answers with a quorum, and a restore would make a second one beside it. To roll it back, \
                 stop all of its masters first",
                member.name,
                member.address
            );
        }
    }
    Ok(store.revision())
}

/// Refuses if one of the snapshot's masters is ready, which an empty disk knows nothing of.
async fn ensure_former_masters_are_down(
    location: &SnapshotLocation,
    keys: &RecoveryKeys,
    ca_pem: &str,
) -> Result<()> {
    let options = ExportOptions {
        selectors: vec!["endpointslices/kubernetes".to_owned()],
        namespace: Some("default".to_owned()),
        is_raw: true,
    };
    let slices = export::export(location.read().await?, keys.clone(), options).await?;
    let slices = slices.objects.iter().map(EndpointSlice::of);
    let masters = slices.flat_map(|slice| slice.socket_addresses());
    for master in masters.collect::<Vec<_>>() {
        let remote = RestClient::new(&RestClientConfig {
            masters: vec![format!("https://{master}")],
            ca_pem: ca_pem.to_owned(),
            ..RestClientConfig::default()
        })?;
        ensure_is_down(&remote, &format!("the snapshot, at {master},")).await?;
    }
    Ok(())
}

/// Refuses if the cluster of the admin kubeconfig is ready.
async fn ensure_cluster_is_down(config: &KontikiConfig) -> Result<()> {
    let path = config.config_dir.join("admin.kubeconfig");
    if !path.exists() {
        return Ok(());
    }
    let remote = RestClient::from_kubeconfig(&path)?;
    ensure_is_down(&remote, &path.display().to_string()).await
}

async fn ensure_is_down(remote: &RestClient, cluster: &str) -> Result<()> {
    let request = crate::raw::get(remote, "/readyz");
    if let Ok(Ok(answer)) = tokio::time::timeout(HEALTH_TIMEOUT, request).await
        && answer.status.is_success()
    {
        bail!(
            "the cluster of {cluster} runs and is ready: a restore would make a second one beside it with the same keys. \
             To replace a lost master, join it; if the cluster really must be rolled back, stop all of its masters first"
        );
    }
    Ok(())
}
