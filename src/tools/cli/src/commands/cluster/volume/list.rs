//! `kontiki volume list`: compares the directories on the nodes with the PersistentVolumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    NODE_ANNOTATION, REPLACED_SUFFIX, VOLUME_NAME_PREFIX, VolumeState,
};
use kontiki_client::RestClient;
use kontiki_cluster::Machine;
use kontiki_cluster::volume_copies::{LastBackup, Standby, VolumeCopies};
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;
use kontiki_installation::volumes_dir;
use kontiki_kubelet::volumes::stored::StoredVolume;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};
use serde::Serialize;

use crate::cluster_access::KubeconfigArgs;
use crate::commands::host::doctor::ask_machines;
use crate::commands::host::snapshot::list::format_age;
use crate::node::{self, NodeArgs};
use crate::report::{OutputFormat, ProblemFound, render_table};
use crate::{output, raw};

/// The limit of one node's answer, which is enough for 30,000 directories.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The prefixes of the directories that receive a copy of a volume, with their states.
const COPY_PREFIXES: [(&str, &str); 2] = [("standby-", "Standby"), ("restored-", "Restoring")];

/// Options of `volume list`.
#[derive(Debug, clap::Args)]
#[command(mut_args = show(node::is_directory))]
pub(crate) struct ListArgs {
    /// Only the volumes of this namespace
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Reads the disk of this machine, and asks no cluster [default without a kubeconfig]
    #[arg(long, conflicts_with = "KubeconfigArgs")]
    host: bool,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: OutputFormat,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    namespace: String,
    claim: String,
    deleted_at: Option<Timestamp>,
    volume: String,
    state: String,
    node: String,
    path: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<LastBackup>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<Standby>,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby_problem: Option<String>,
}

impl Row {
    /// `state` is that of a directory with the name of a volume.
    fn of_directory(node: &str, stored: StoredVolume, state: &str) -> Row {
        let claim = stored.claim.unwrap_or_default();
        let (namespace, claim) = claim.split_once('/').unwrap_or_default();
        let name = &*stored.name;
        let (volume, state) = match (stored.deleted_at, copy_of(name)) {
            (Some(_), _) => match name.strip_suffix(REPLACED_SUFFIX) {
                Some(volume) => (volume, "Replaced"),
                None => (name, "Deleted"),
            },
            (None, Some(copy)) => copy,
            (None, None) if name.starts_with(VOLUME_NAME_PREFIX) => (name, state),
            (None, None) => (name, "Snapshot"),
        };
        Row {
            namespace: namespace.to_owned(),
            claim: claim.to_owned(),
            deleted_at: stored.deleted_at,
            volume: volume.to_owned(),
            state: state.to_owned(),
            node: node.to_owned(),
            path: Some(stored.path),
            ..Row::default()
        }
    }

    fn sort_key(&self) -> impl Ord + use<> {
        let claim = (self.namespace.clone(), self.claim.clone());
        (
            claim,
            self.deleted_at,
            self.volume.clone(),
            self.state.clone(),
        )
    }

    fn cells(&self, now: Timestamp) -> [String; 7] {
        let age = |time: Timestamp| format_age(now.as_second() - time.as_second());
        let state = match self.deleted_at {
            Some(time) => format!("{} {time}", self.state),
            None => self.state.clone(),
        };
        let backup = self.backup.as_ref().map(|b| format!("{} ago", age(b.time)));
        let standby = self.standby.as_ref().map(|standby| match standby.time {
            Some(time) => format!("{}, {} behind", standby.node, age(time)),
            None => format!("{}, incomplete", standby.node),
        });
        let cell = |text: Option<String>, problem: &Option<String>| match (text, problem) {
            (Some(text), None) => text,
            (Some(text), Some(_)) => format!("{text}, failing"),
            (None, Some(_)) => "failed".to_owned(),
            (None, None) => "-".to_owned(),
        };
        [
            self.namespace.clone(),
            self.claim.clone(),
            state,
            self.node.clone(),
            cell(backup, &self.backup_problem),
            cell(standby, &self.standby_problem),
            self.volume.clone(),
        ]
    }
}

/// The volume and the state of a directory that receives a copy.
fn copy_of(entry: &str) -> Option<(&str, &'static str)> {
    COPY_PREFIXES.iter().find_map(|(prefix, state)| {
        let volume = entry.strip_prefix(prefix)?;
        volume
            .starts_with(VOLUME_NAME_PREFIX)
            .then_some((volume, *state))
    })
}

/// The provisioned local volumes, each with the lasting claim to which it is bound.
pub(super) fn bound_local_volumes<'a>(
    volumes: &'a [PersistentVolume],
    claims: &'a [PersistentVolumeClaim],
) -> impl Iterator<Item = (&'a PersistentVolume, &'a PersistentVolumeClaim)> {
    let local = volumes.iter().filter(|v| v.provisioned_node().is_some());
    let by_name = BTreeMap::from_iter(local.map(|v| (&*v.metadata.name, v)));
    claims.iter().filter_map(move |claim| {
        let volume = *by_name.get(claim.bound_volume()?)?;
        (claim.is_lasting() && volume.is_reserved_for(claim)).then_some((volume, claim))
    })
}

/// The directories by node; `None` for one that has not answered.
pub(crate) type Directories = BTreeMap<String, Option<Vec<StoredVolume>>>;

fn combine(volumes: &[PersistentVolume], directories: Directories, now: Timestamp) -> Vec<Row> {
    let mut rows = BTreeMap::new();
    for volume in volumes {
        let metadata = &volume.metadata;
        let Some(node) = metadata.annotations.get(NODE_ANNOTATION) else {
            continue;
        };
        let claim = volume.spec.claim_ref.clone().unwrap_or_default();
        let copies = VolumeCopies::of(metadata);
        let is_held = volume.hold().is_some() || copies.arrival.is_some();
        let state = match directories.get(node) {
            _ if is_held => "Changing",
            Some(None) => "Unknown",
            Some(_) if VolumeState::of(metadata, &claim.uid, now) != VolumeState::Used => "Empty",
            _ => "Lost",
        };
        let row = Row {
            namespace: claim.namespace,
            claim: claim.name,
            volume: metadata.name.clone(),
            state: state.to_owned(),
            node: node.clone(),
            backup: copies.backup,
            backup_problem: copies.backup_problem.map(|problem| problem.message),
            standby: copies.standby,
            standby_problem: copies.standby_problem.map(|problem| problem.message),
            ..Row::default()
        };
        let phase = (!is_held).then(|| volume.status.phase.to_string());
        rows.insert(metadata.name.clone(), (row, phase, copies.former_nodes));
    }
    let names = BTreeSet::from_iter(volumes.iter().map(|volume| &volume.metadata.name));
    let mut others = Vec::new();
    for (node, all) in directories {
        for stored in all.unwrap_or_default() {
            let mut other = Row::of_directory(&node, stored, "Orphaned");
            if let Some((row, phase, former_nodes)) = rows.get_mut(&other.volume) {
                let has_standby = row.standby.as_ref().is_some_and(|s| s.node == node);
                match &*other.state {
                    "Orphaned" if row.node == node => {
                        row.state = phase.clone().unwrap_or_else(|| row.state.clone());
                        row.path = other.path;
                        continue;
                    }
                    "Orphaned" if former_nodes.contains(&node) => {
                        "Replaced".clone_into(&mut other.state);
                    }
                    // The node moves it back within a minute.
                    "Deleted" if row.node == node && row.state == "Lost" => {
                        let is_bound = phase.as_deref() == Some("Bound");
                        row.state = if is_bound { "Recovering" } else { "Released" }.to_owned();
                    }
                    // The row of the volume has it.
                    "Standby" if has_standby => continue,
                    _ => {}
                }
                if other.claim.is_empty() {
                    (other.namespace, other.claim) = (row.namespace.clone(), row.claim.clone());
                }
            } else if other.state == "Orphaned" && names.contains(&other.volume) {
                "Adopting".clone_into(&mut other.state);
            }
            others.push(other);
        }
    }
    let rows = rows.into_values().map(|(row, ..)| row);
    rows.chain(others).collect()
}

/// The directories of all nodes, and the errors of those that have not answered.
///
/// # Errors
/// The Machines cannot be listed.
pub(crate) async fn read_directories(client: &RestClient) -> Result<(Directories, Vec<String>)> {
    let runs_pods = |machine: &Machine| {
        let role = machine.status.observed.as_ref().and_then(|o| o.role);
        role.is_some_and(MachineRole::runs_pods)
    };
    let (mut directories, mut problems) = (Directories::new(), Vec::new());
    for (node, answer) in ask_machines(client, runs_pods, "volumes", ANSWER_BYTES_MAX).await? {
        let answer = answer.inspect_err(|e| problems.push(format!("{node}: {e:#}")));
        directories.insert(node, answer.ok());
    }
    Ok((directories, problems))
}

/// The rows, and the nodes that have failed.
async fn read_cluster(client: &RestClient) -> Result<(Vec<Row>, Vec<String>)> {
    let volumes = raw::list_cached(client, known::persistentvolumes()).await;
    let volumes = volumes.context("cannot list the PersistentVolumes")?;
    let (directories, problems) = read_directories(client).await?;
    Ok((combine(&volumes, directories, Timestamp::now()), problems))
}

/// The volumes on this machine's disk, and the copies of those of other nodes.
fn read_host(data_dir: &Path) -> Vec<StoredVolume> {
    let mut all = volumes_dir::list(data_dir);
    let roots = volumes_dir::all(data_dir).into_iter();
    for entry in roots.flat_map(std::fs::read_dir).flatten().flatten() {
        let (name, path) = (entry.file_name().display().to_string(), entry.path());
        if copy_of(&name).is_some() && !all.iter().any(|stored| stored.path == path) {
            all.push(StoredVolume {
                name,
                claim: None,
                deleted_at: None,
                path,
            });
        }
    }
    all
}

pub(super) async fn run(args: &ListArgs) -> Result<()> {
    let access = args.kubeconfig.for_node(&args.node);
    let (mut rows, mut problems) = if args.host || !access.has_kubeconfig() {
        let config = args.node.teardown_config().await?;
        let stored = read_host(&config.data_dir).into_iter();
        let rows = stored.map(|stored| Row::of_directory(&config.node.name, stored, "Stored"));
        (rows.collect(), Vec::new())
    } else {
        read_cluster(&access.connect()?).await?
    };
    rows.retain(|row| args.namespace.as_ref().is_none_or(|n| *n == row.namespace));
    rows.sort_by_cached_key(Row::sort_key);
    let lost = rows.iter().filter(|row| row.state == "Lost");
    problems.extend(lost.map(|row| format!("the data of {}/{} is lost", row.namespace, row.claim)));
    let now = Timestamp::now();
    let titles = [
        "NAMESPACE",
        "CLAIM",
        "STATE",
        "NODE",
        "BACKUP",
        "STANDBY",
        "VOLUME",
    ];
    let text = || match rows.is_empty() {
        true => "there are no local volumes\n".to_owned(),
        false => render_table(titles, rows.iter().map(|row| row.cells(now))),
    };
    args.format.print(&rows, text, &mut output::stdout())?;
    ProblemFound::check(&problems)
}

#[cfg(test)]
pub(super) mod tests {
    use kontiki_api::local_volumes::{FINALIZER, HOLD_ANNOTATION, STATE_ANNOTATION};
    use kontiki_cluster::volume_copies::COPIES_ANNOTATION;
    use kontiki_json::json;
    use kontiki_reconcile::volumes::BIND_COMPLETED;

    use super::*;

    /// The claim `shop/NAME`, and its volume `pvc-NAME` on a node.
    pub(crate) fn bound_pair(name: &str, node: &str) -> (PersistentVolume, PersistentVolumeClaim) {
        let (uid, volume_name) = (format!("uid-{name}"), format!("pvc-{name}"));
        let volume = json!({
            "metadata": {
                "name": volume_name, "annotations": {NODE_ANNOTATION: node}, "finalizers": [FINALIZER],
            },
            "spec": {"claimRef": {"namespace": "shop", "name": name, "uid": uid}},
            "status": {"phase": "Bound"},
        });
        let claim = json!({
            "metadata": {
                "namespace": "shop", "name": name, "uid": uid, "annotations": {BIND_COMPLETED: "yes"},
            },
            "spec": {"volumeName": volume_name},
        });
        (
            kontiki_json::from_value(volume).expect("a volume"),
            kontiki_json::from_value(claim).expect("a claim"),
        )
    }

    #[test]
    fn copies_and_held_volumes_are_neither_lost_nor_orphaned() {
        let time = |second| Timestamp::from_second(second).expect("a time");
        let copies = json!({
            "backup": {"id": "1", "time": time(0), "repository": "r"},
            "backupProblem": {"time": time(500), "message": "full", "attempts": 1},
            "standby": {"node": "c", "time": time(570)}, "formerNodes": ["a"],
        });
        let mut volumes = ["moved", "held"].map(|name| bound_pair(name, "b").0);
        let notes = [
            (COPIES_ANNOTATION, copies.to_string()),
            (HOLD_ANNOTATION, "x".to_owned()),
        ];
        for (volume, (key, value)) in volumes.iter_mut().zip(notes) {
            volume.metadata.annotations.insert(key.to_owned(), value);
        }
        let stored = |(name, deleted_at): (&str, _)| StoredVolume {
            name: name.to_owned(),
            claim: None,
            deleted_at,
            path: name.into(),
        };
        let directories = [
            (
                "a",
                [("pvc-moved", None), ("pvc-held-replaced", Some(time(0)))],
            ),
            ("b", [("pvc-moved", None), ("restored-pvc-held", None)]),
            (
                "c",
                [("standby-pvc-moved", None), ("standby-pvc-gone", None)],
            ),
        ];
        let directories =
            directories.map(|(node, all)| (node.to_owned(), Some(all.map(stored).into())));
        let mut rows = combine(&volumes, directories.into(), time(600));
        rows.sort_by_key(Row::sort_key);
        let want = [
            "|Standby|c|-|-|pvc-gone",
            "held|Changing|b|-|-|pvc-held",
            "held|Restoring|b|-|-|pvc-held",
            "held|Replaced 1970-01-01T00:00:00Z|a|-|-|pvc-held",
            "moved|Bound|b|10m ago, failing|c, 30s behind|pvc-moved",
            "moved|Replaced|a|-|-|pvc-moved",
        ];
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| row.cells(time(600))[1..].join("|"))),
            want
        );
    }

    #[test]
    fn directories_and_volumes_are_listed_also_without_each_other() {
        let volume = |(name, node, state): (&str, &str, &str)| {
            let annotations = json!({NODE_ANNOTATION: node, STATE_ANNOTATION: state});
            kontiki_json::from_value(json!({
                "metadata": {"name": name, "annotations": annotations},
                "spec": {"claimRef": {"namespace": "shop", "name": name}}, "status": {"phase": "Bound"},
            }))
            .expect("a volume")
        };
        let volumes = [
            ("pvc-1", "a", "Used"),
            ("pvc-2", "a", "Used"),
            ("pvc-3", "a", "Unused"),
            ("pvc-4", "silent", "Used"),
            ("pvc-5", "gone", "Used"),
            ("pvc-7", "a", "Used"),
        ];
        let stored = |(name, deleted_at): (&str, _)| StoredVolume {
            name: name.to_owned(),
            claim: Some(format!("shop/{name}")),
            deleted_at,
            path: name.into(),
        };
        let time = Timestamp::UNIX_EPOCH;
        let on_a = [("pvc-1", None), ("pvc-6", None), ("pvc-7", Some(time))].map(stored);
        let directories = [("a".into(), Some(on_a.into())), ("silent".into(), None)];
        let mut rows = combine(&volumes.map(volume), directories.into(), time);
        rows.sort_by_key(Row::sort_key);
        let want = [
            "Bound",
            "Lost",
            "Empty",
            "Unknown",
            "Lost",
            "Orphaned",
            "Recovering",
            "Deleted",
        ];
        assert_eq!(Vec::from_iter(rows.iter().map(|row| &row.state)), want);
    }
}
