//! `kontiki snapshot list`: reads a destination, or asks the masters for theirs.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use jiff::Timestamp;
use kontiki_backup::BackupDestination;
use kontiki_client::RestClient;
use kontiki_config::BackupSettings;
use kontiki_snapshot::SnapshotConfig;
use kontiki_snapshot::transfer::format_size;
use serde::{Deserialize, Serialize};

use crate::cluster_access::KubeconfigArgs;
use crate::commands::host::doctor::ask_machines;
use crate::node::NodeArgs;
use crate::output;
use crate::report::{OutputFormat, ProblemFound, render_table};

/// The limit of one master's answer, which is enough for 20,000 snapshots.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Options of `snapshot list`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotListArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: OutputFormat,
}

/// A snapshot in a destination, as `kontiki snapshot list -o json` prints it.
#[derive(Debug, Deserialize, Serialize)]
pub struct ListedSnapshot {
    name: String,
    bytes: u64,
    time: Timestamp,
    revision: u64,
    /// Whether the retention deletes it.
    #[serde(default)]
    scheduled: bool,
    /// The directory or bucket. The directory of another machine is `MASTER:DIR`.
    location: String,
}

impl ListedSnapshot {
    /// The snapshots in a master's destination, and those that it has taken on its disk instead.
    ///
    /// # Errors
    /// The destination cannot be read. The message names the newest snapshot on the disk.
    pub async fn of_master(config: &SnapshotConfig) -> Result<Vec<ListedSnapshot>> {
        let mut all = Vec::new();
        if let Some(local) = config.fallback() {
            all = ListedSnapshot::read_all(&local).await.unwrap_or_default();
        }
        let read = async { ListedSnapshot::read_all(&config.open_destination()?).await };
        match (read.await, all.last()) {
            (Err(e), Some(ListedSnapshot { location, name, .. })) => {
                bail!("{e:#}; the newest snapshot on the master's disk is {location}/{name}")
            }
            (listed, _) => all.extend(listed?),
        }
        all.sort_by_key(|snapshot| snapshot.time);
        Ok(all)
    }

    async fn read_all(destination: &BackupDestination) -> Result<Vec<ListedSnapshot>> {
        let entries = destination.list().await?.into_iter();
        Ok(Vec::from_iter(entries.map(|entry| ListedSnapshot {
            name: entry.name.to_string(),
            bytes: entry.bytes,
            time: entry.name.time,
            revision: entry.name.revision,
            scheduled: entry.is_scheduled,
            location: destination.to_string(),
        })))
    }
}

/// Prints the snapshots. On a master it needs no running cluster.
///
/// # Errors
/// A destination cannot be read, or a master does not answer; those of the others are printed.
pub(super) async fn list(args: &SnapshotListArgs) -> Result<()> {
    let access = args.kubeconfig.for_node(&args.node);
    let has_destination = (args.node.settings.get(BackupSettings::destination)).is_some();
    let is_own = !args.kubeconfig.is_given() && (access.is_on_node() || !access.has_kubeconfig());
    let (snapshots, problems, place) = if has_destination || is_own {
        let remedy =
            "name a cluster with --kubeconfig, or a directory or bucket with --backups-destination";
        let config = args.node.offline_config().await?;
        let destination = super::open_destination(&config, remedy)?;
        let admin_kubeconfig = config.config_dir.join("admin.kubeconfig");
        let snapshots = match has_destination {
            true => ListedSnapshot::read_all(&destination).await?,
            false => ListedSnapshot::of_master(&config.snapshots()).await?,
        };
        if !has_destination && !destination.to_string().contains("://") {
            output::print_error(&format!(
                "other masters keep their own; list all with --kubeconfig {}",
                admin_kubeconfig.display()
            ));
        }
        (snapshots, Vec::new(), format!("in {destination}"))
    } else {
        let (snapshots, problems) = ask_masters(&access.connect()?).await?;
        (snapshots, problems, "on the masters".to_owned())
    };
    let now = Timestamp::now();
    let rows = snapshots.iter().map(|s| {
        let age = format_age(now.as_second() - s.time.as_second());
        [
            s.name.clone(),
            format_size(s.bytes),
            age,
            s.revision.to_string(),
            if s.scheduled { "scheduled" } else { "kept" }.to_owned(),
            s.location.clone(),
        ]
    });
    let text = || match (snapshots.is_empty(), problems.is_empty()) {
        (true, true) => format!("there are no snapshots {place}\n"),
        (true, false) => String::new(),
        (false, _) => render_table(
            ["NAME", "SIZE", "AGE", "REVISION", "KIND", "LOCATION"],
            rows,
        ),
    };
    args.format.print(&snapshots, text, &mut output::stdout())?;
    ProblemFound::check(&problems)
}

async fn ask_masters(client: &RestClient) -> Result<(Vec<ListedSnapshot>, Vec<String>)> {
    let answers = ask_machines(
        client,
        |m| m.status.raft.is_some(),
        "snapshots",
        ANSWER_BYTES_MAX,
    );
    Ok(merge(answers.await?))
}

/// The snapshots of all masters, the oldest first, and the masters that have failed. Those in a
/// bucket are listed once.
fn merge(
    answers: BTreeMap<String, Result<Vec<ListedSnapshot>>>,
) -> (Vec<ListedSnapshot>, Vec<String>) {
    let (mut all, mut problems) = (BTreeMap::new(), Vec::new());
    for (master, answer) in answers {
        let problem = |e: &anyhow::Error| problems.push(format!("{master}: {e:#}"));
        for mut snapshot in answer.inspect_err(problem).unwrap_or_default() {
            if !snapshot.location.contains("://") {
                snapshot.location = format!("{master}:{}", snapshot.location);
            }
            let key = (
                snapshot.time,
                snapshot.name.clone(),
                snapshot.location.clone(),
            );
            all.insert(key, snapshot);
        }
    }
    (all.into_values().collect(), problems)
}

/// Formats an age as kubectl does.
pub(crate) fn format_age(seconds: i64) -> String {
    match seconds {
        s if s < 120 => format!("{}s", s.max(0)),
        s if s < 120 * 60 => format!("{}m", s / 60),
        s if s < 48 * 3600 => format!("{}h", s / 3600),
        s => format!("{}d", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_listed_once_and_a_directory_for_each_master() {
        let listed = |location: &str, second| ListedSnapshot {
            name: format!("s{second}"),
            bytes: 1,
            time: Timestamp::from_second(second).expect("a time"),
            revision: 1,
            scheduled: true,
            location: location.to_owned(),
        };
        let (snapshots, problems) = merge(BTreeMap::from([
            ("m1".into(), Ok(vec![listed("s3://b", 1), listed("/d", 3)])),
            ("m2".into(), Ok(vec![listed("s3://b", 1), listed("/d", 2)])),
            ("m3".into(), Err(anyhow::anyhow!("no answer"))),
        ]));
        let locations = Vec::from_iter(snapshots.iter().map(|s| &s.location));
        assert_eq!(locations, ["s3://b", "m2:/d", "m1:/d"]);
        assert_eq!(problems, ["m3: no answer"]);
    }

    #[test]
    fn sizes_and_ages_are_formatted() {
        assert_eq!(
            (
                format_size(1023).as_str(),
                format_size(1536).as_str(),
                format_size(3 << 30).as_str()
            ),
            ("1023 B", "1.5 KiB", "3.0 GiB")
        );
        assert_eq!(
            (
                format_age(-5).as_str(),
                format_age(119).as_str(),
                format_age(7200).as_str()
            ),
            ("0s", "119s", "2h")
        );
    }
}
