//! Finds the snapshot that has a namespace, and reads its objects.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_api::object;
use kontiki_backup::{BackupDestination, SnapshotName};
use kontiki_config::BackupSettings;
use kontiki_installation::KontikiConfig;
use kontiki_json::Value;
use kontiki_model::metadata;
use kontiki_snapshot::RecoveryKeys;
use kontiki_snapshot::export::{self, ExportOptions};
use kontiki_snapshot::location::SnapshotLocation;
use kontiki_snapshot::transfer::snapshot_name;

use super::RestoreArgs;
use crate::commands::host::snapshot::{locate_by_name, open_destination};
use crate::output;

/// What a snapshot has of a namespace.
#[derive(Debug)]
pub(super) struct SavedNamespace {
    pub(super) location: String,
    pub(super) time: jiff::Timestamp,
    /// The manifest of the Namespace.
    pub(super) namespace: Value,
    /// Its claims, as they were stored.
    pub(super) claims: Vec<Value>,
    /// All PersistentVolumes, as they were stored.
    pub(super) volumes: Vec<Value>,
    /// The manifests of its other objects, in the order of their creation.
    pub(super) others: Vec<Value>,
    /// The objects that are damaged.
    pub(super) unreadable: Vec<String>,
}

fn kind(object: &Value) -> &str {
    object::text(object, &["kind"])
}

/// Sorts snapshots, the newest first. Revisions compare only within one id of the cluster, and a
/// time can come from a clock that was wrong.
fn sort_newest_first<T>(snapshots: &mut [(SnapshotName, T)]) {
    let mut newest = BTreeMap::new();
    for (name, _) in &*snapshots {
        let time = newest.entry(name.cluster.clone()).or_insert(name.time);
        *time = name.time.max(*time);
    }
    snapshots.sort_by_key(|(name, _)| Reverse((newest[&name.cluster], name.revision, name.time)));
}

/// The snapshots to try, and the place that they are from.
async fn candidates(
    snapshot: Option<&str>,
    config: &KontikiConfig,
    keys: &RecoveryKeys,
) -> Result<(Vec<SnapshotLocation>, String)> {
    let snapshots = config.snapshots();
    let open = |place: &str| BackupDestination::open(place, &snapshots.bucket);
    let places = match snapshot {
        None => {
            let destination = open_destination(config, "name a file or a bucket with --snapshot")?;
            let all = std::iter::once(destination).chain(snapshots.fallback());
            Vec::from_iter(all.map(|destination| destination.to_string()))
        }
        Some(url) if url.contains("://") && !url.ends_with(".snapshot") => vec![url.to_owned()],
        Some(dir) if Path::new(dir).is_dir() => {
            vec![std::path::absolute(dir)?.display().to_string()]
        }
        Some(one) => {
            let location = match SnapshotLocation::is_name(one) {
                true => locate_by_name(one, config)?,
                false => {
                    SnapshotLocation::find(one, &snapshots.bucket, keys)
                        .await?
                        .0
                }
            };
            let place = location.to_string();
            return Ok((vec![location], place));
        }
    };
    let mut all = Vec::new();
    for place in &places {
        let entries = open(place)?.list().await?;
        all.extend(entries.into_iter().map(|entry| (entry.name, place)));
    }
    sort_newest_first(&mut all);
    let locate = |(name, place): (SnapshotName, &String)| {
        Ok(SnapshotLocation {
            destination: open(place)?,
            name: name.to_string(),
        })
    };
    Ok((
        all.into_iter().map(locate).collect::<Result<_>>()?,
        places[0].clone(),
    ))
}

/// `None` if the snapshot lacks the namespace, or has only what its deletion had left.
async fn read_one(
    location: &SnapshotLocation,
    keys: &RecoveryKeys,
    name: &str,
) -> Result<Option<SavedNamespace>> {
    let read = async |namespace: Option<&str>, selectors: &[&str], is_raw| {
        let options = ExportOptions {
            selectors: selectors.iter().map(|s| (*s).to_owned()).collect(),
            namespace: namespace.map(str::to_owned),
            is_raw,
        };
        export::export(location.read().await?, keys.clone(), options).await
    };
    let stored = read(
        Some(name),
        &["namespaces.core", "persistentvolumeclaims.core"],
        true,
    )
    .await?;
    let (namespace, mut claims): (Vec<_>, Vec<_>) = stored
        .objects
        .into_iter()
        .partition(|o| kind(o) == "Namespace");
    let Some(namespace) = namespace.into_iter().find(|n| !metadata(n).is_deleting()) else {
        return Ok(None);
    };
    if let Some(damaged) = stored.unreadable.first() {
        bail!("{damaged} cannot be read");
    }
    let time = snapshot_name(&location.verify(keys).await?.summary.header).time;
    let exported = read(Some(name), &[], false).await?;
    let (lasting, mut others): (Vec<_>, Vec<_>) = exported
        .objects
        .into_iter()
        .partition(|o| kind(o) == "PersistentVolumeClaim");
    claims.retain(|claim| {
        lasting
            .iter()
            .any(|c| object::name(c) == object::name(claim))
    });
    // A new VolumeSnapshot would show the present data under the name of the earlier.
    others.retain(|o| !matches!(kind(o), "Namespace" | "VolumeSnapshot"));
    let volumes = match claims.is_empty() {
        true => Vec::new(),
        false => read(None, &["persistentvolumes.core"], true).await?.objects,
    };
    Ok(Some(SavedNamespace {
        location: location.to_string(),
        time,
        namespace: export::manifest(namespace),
        claims,
        volumes,
        others,
        unreadable: exported.unreadable,
    }))
}

pub(super) async fn read(args: &RestoreArgs) -> Result<SavedNamespace> {
    let mut node = args.node.clone();
    if let Some(url) = args.snapshot.as_ref().filter(|s| s.contains("://")) {
        node.settings.set(BackupSettings::destination, url);
    }
    let config = node.offline_config().await?;
    let keys = match &args.recovery_file {
        Some(file) => RecoveryKeys::read_existing(file)?,
        None => RecoveryKeys::read(&config.dirs().recovery_file())?,
    };
    let (locations, place) = candidates(args.snapshot.as_deref(), &config, &keys).await?;
    let (name, mut failures) = (&args.namespace, 0);
    let progress = output::progress("reading the snapshots");
    for (count, location) in (1..).zip(&locations) {
        let read = read_one(location, &keys, name).await;
        match read.with_context(|| location.to_string()) {
            Ok(Some(saved)) => return Ok(saved),
            Ok(None) => {}
            Err(e) if count == locations.len() && failures + 1 == count => return Err(e),
            Err(e) => {
                failures += 1;
                progress.suspend(|| output::print_error(&format!("warning: skipped {e:#}")));
            }
        }
    }
    bail!(
        "no snapshot at {place} has the namespace {name}. Without a bucket each master has its own: see `kontiki snapshot list`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_order_the_snapshots_of_one_cluster_and_times_the_clusters() {
        let snapshot = |(cluster, second, revision)| {
            let time = jiff::Timestamp::from_second(second).expect("a time");
            (SnapshotName::new(cluster, time, revision), revision)
        };
        let mut all = [("old", 1, 90), ("new", 9, 1), ("new", 5, 2)].map(snapshot);
        sort_newest_first(&mut all);
        assert_eq!(all.map(|(_, revision)| revision), [2, 1, 90]);
    }
}
