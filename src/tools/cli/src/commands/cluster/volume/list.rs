//! `kontiki volume list`: compares the directories on the nodes with the PersistentVolumes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{NODE_ANNOTATION, VOLUME_NAME_PREFIX, VolumeState};
use kontiki_client::RestClient;
use kontiki_cluster::Machine;
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;
use kontiki_installation::volumes_dir;
use kontiki_kubelet::volumes::stored::StoredVolume;
use kontiki_reconcile::volumes::PersistentVolume;
use serde::Serialize;

use crate::cluster_access::KubeconfigArgs;
use crate::commands::host::doctor::ask_machines;
use crate::node::{self, NodeArgs};
use crate::report::{OutputFormat, ProblemFound, render_table};
use crate::{output, raw};

/// The limit of one node's answer, which is enough for 30,000 directories.
const ANSWER_BYTES_MAX: usize = 8 << 20;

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

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    namespace: String,
    claim: String,
    deleted_at: Option<Timestamp>,
    volume: String,
    state: String,
    node: String,
    path: Option<PathBuf>,
}

impl Row {
    fn of_directory(node: &str, stored: StoredVolume, state: &str) -> Row {
        let claim = stored.claim.unwrap_or_default();
        let (namespace, claim) = claim.split_once('/').unwrap_or_default();
        let state = match stored.deleted_at {
            Some(_) => "Deleted",
            None if !stored.name.starts_with(VOLUME_NAME_PREFIX) => "Snapshot",
            None => state,
        };
        Row {
            namespace: namespace.to_owned(),
            claim: claim.to_owned(),
            deleted_at: stored.deleted_at,
            volume: stored.name,
            state: state.to_owned(),
            node: node.to_owned(),
            path: Some(stored.path),
        }
    }
}

/// The directories by node; `None` for one that has not answered.
type Directories = BTreeMap<String, Option<Vec<StoredVolume>>>;

fn combine(volumes: &[PersistentVolume], directories: Directories, now: Timestamp) -> Vec<Row> {
    let mut rows = BTreeMap::new();
    for volume in volumes {
        let metadata = &volume.metadata;
        let Some(node) = metadata.annotations.get(NODE_ANNOTATION) else {
            continue;
        };
        let claim = volume.spec.claim_ref.clone().unwrap_or_default();
        let state = match directories.get(node) {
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
            ..Row::default()
        };
        rows.insert(
            (node.clone(), metadata.name.clone()),
            (row, &volume.status.phase),
        );
    }
    let mut others = Vec::new();
    for (node, all) in directories {
        for stored in all.unwrap_or_default() {
            let known = rows.get_mut(&(node.clone(), stored.name.clone()));
            match known.filter(|_| stored.deleted_at.is_none()) {
                Some((row, phase)) => {
                    (row.state, row.path) = (phase.to_string(), Some(stored.path));
                }
                None => others.push(Row::of_directory(&node, stored, "Orphaned")),
            }
        }
    }
    rows.into_values()
        .map(|(row, _)| row)
        .chain(others)
        .collect()
}

/// The rows, and the nodes that have failed.
async fn read_cluster(client: &RestClient) -> Result<(Vec<Row>, Vec<String>)> {
    let volumes = raw::list_cached(client, known::persistentvolumes()).await;
    let volumes = volumes.context("cannot list the PersistentVolumes")?;
    let runs_pods = |machine: &Machine| {
        let role = machine.status.observed.as_ref().and_then(|o| o.role);
        role.is_some_and(MachineRole::runs_pods)
    };
    let (mut directories, mut problems) = (Directories::new(), Vec::new());
    for (node, answer) in ask_machines(client, runs_pods, "volumes", ANSWER_BYTES_MAX).await? {
        let answer = answer.inspect_err(|e| problems.push(format!("{node}: {e:#}")));
        directories.insert(node, answer.ok());
    }
    Ok((combine(&volumes, directories, Timestamp::now()), problems))
}

pub(super) async fn run(args: &ListArgs) -> Result<()> {
    let access = args.kubeconfig.for_node(&args.node);
    let (mut rows, mut problems) = if args.host || !access.has_kubeconfig() {
        let config = args.node.teardown_config().await?;
        let stored = volumes_dir::list(&config.data_dir).into_iter();
        let rows = stored.map(|stored| Row::of_directory(&config.node.name, stored, "Stored"));
        (rows.collect(), Vec::new())
    } else {
        read_cluster(&access.connect()?).await?
    };
    rows.retain(|row| args.namespace.as_ref().is_none_or(|n| *n == row.namespace));
    rows.sort();
    let lost = rows.iter().filter(|row| row.state == "Lost");
    problems.extend(lost.map(|row| format!("the data of {}/{} is lost", row.namespace, row.claim)));
    let cells = rows.iter().map(|row| {
        let state = match row.deleted_at {
            Some(time) => format!("{} {time}", row.state),
            None => row.state.clone(),
        };
        [&row.namespace, &row.claim, &state, &row.node, &row.volume].map(Clone::clone)
    });
    let text = || match rows.is_empty() {
        true => "there are no local volumes\n".to_owned(),
        false => render_table(["NAMESPACE", "CLAIM", "STATE", "NODE", "VOLUME"], cells),
    };
    args.format.print(&rows, text, &mut output::stdout())?;
    ProblemFound::check(&problems)
}

#[cfg(test)]
mod tests {
    use kontiki_api::local_volumes::STATE_ANNOTATION;
    use kontiki_json::json;

    use super::*;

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
        rows.sort();
        let want = [
            "Bound", "Lost", "Empty", "Unknown", "Lost", "Orphaned", "Deleted",
        ];
        assert_eq!(Vec::from_iter(rows.iter().map(|row| &row.state)), want);
    }
}
