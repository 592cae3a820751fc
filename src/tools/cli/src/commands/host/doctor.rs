//! `kontiki doctor`: runs the checks of this host, or lets all machines of a cluster run theirs.

mod acceptance;
mod backup;
mod environment;
mod requests;
mod sandbox;
mod volume;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use kontiki_client::{RestClient, percent_encode};
use kontiki_cluster::{ClusterConfig, Machine, cluster_configs, machines, some_of};
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;
use kontiki_config::{NetworkSettings, NodeSettings, Setting};
use kontiki_installation::checks::{Check, Severity, failure, host, warning};
use kontiki_membership::MembershipRecord;
use serde::de::DeserializeOwned;

use crate::cluster_access::KubeconfigArgs;
use crate::commands::cluster::members;
use crate::node::{self, NodeArgs};
use crate::program::{Command, Program, block_on};
use crate::report::{OutputFormat, ProblemFound};
use crate::{output, raw};

pub(crate) const CONCURRENT_MACHINES_MAX: usize = 16;
const CHECKS_BYTES_MAX: usize = 256 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks all machines of a cluster, or this host before the installation
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(is_shown))]
pub(crate) struct DoctorCommand {
    /// Checks this host for a role, and no cluster [default without a kubeconfig: server,worker]
    #[arg(long, value_name = "ROLE", value_parser = ["server", "worker", "server,worker"], num_args = 0..=1, default_missing_value = "server,worker", conflicts_with = "KubeconfigArgs")]
    host: Option<String>,
    #[command(flatten)]
    acceptance: acceptance::AcceptanceArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    node: NodeArgs,
}

impl Command for DoctorCommand {
    const EXAMPLES: &str = "
        kontiki doctor --host worker  # Before this machine joins
        kontiki doctor  # All machines, and the traffic between them
        kontiki doctor --acceptance  # Also runs a test application, and prints a report for a bug";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(self))
    }
}

fn is_shown(setting: &Setting) -> bool {
    node::is_directory(setting)
        || *setting == NodeSettings::ip
        || *setting == NetworkSettings::pod_cidr
        || *setting == NetworkSettings::cni
        || *setting == NetworkSettings::mode
        || *setting == NetworkSettings::mtu
}

/// The checks by the name of their machine.
pub(crate) type Checks = BTreeMap<String, Vec<Check>>;

/// Sends a GET whose answer a node chooses.
///
/// # Errors
/// The request fails, or the answer is too long or too slow.
pub(crate) async fn get_bounded(
    client: &RestClient,
    path: &str,
    bytes_max: usize,
) -> Result<Vec<u8>> {
    read_bounded(client.get_stream(path).await?, bytes_max).await
}

async fn read_bounded(
    mut chunks: impl Stream<Item = std::io::Result<Bytes>> + Unpin,
    bytes_max: usize,
) -> Result<Vec<u8>> {
    let deadline = tokio::time::Instant::now() + ANSWER_TIMEOUT;
    let mut body = Vec::new();
    loop {
        let next = tokio::time::timeout_at(deadline, chunks.next()).await;
        let Some(chunk) = next.context("the answer does not end")?.transpose()? else {
            return Ok(body);
        };
        anyhow::ensure!(
            body.len() + chunk.len() <= bytes_max,
            "the answer has more than {} KiB",
            bytes_max >> 10
        );
        body.extend_from_slice(&chunk);
    }
}

/// Asks each selected machine for a part of its diagnostics.
///
/// # Errors
/// The Machines cannot be listed.
pub(crate) async fn ask_machines<T: DeserializeOwned>(
    client: &RestClient,
    is_selected: fn(&Machine) -> bool,
    part: &str,
    bytes_max: usize,
) -> Result<BTreeMap<String, Result<T>>> {
    let all = raw::list_cached::<Machine>(client, machines()).await;
    let mut all = all.context("cannot list the machines")?;
    all.retain(is_selected);
    let progress = output::progress(&format!("asking {} machines for their {part}", all.len()));
    let answers = futures::stream::iter(all).map(async |machine| {
        let name = percent_encode(&machine.metadata.name);
        let path = match machine.status.raft {
            Some(_) => format!("/kontiki/v1/machines/{name}/{part}"),
            None => format!("/api/v1/nodes/{name}/proxy/diagnostics/{part}"),
        };
        let answer = async {
            let answer = get_bounded(client, &path, bytes_max).await?;
            Ok(serde_json::from_slice(&answer)?)
        };
        (machine.metadata.name, answer.await)
    });
    let answers = answers
        .buffer_unordered(CONCURRENT_MACHINES_MAX)
        .collect()
        .await;
    drop(progress);
    Ok(answers)
}

/// The checks of all machines, and under the name `cluster` those of the masters together and the
/// conditions of the ClusterConfig.
///
/// # Errors
/// The Machines cannot be listed.
pub(crate) async fn check_cluster(client: &RestClient) -> Result<Checks> {
    let silent = |e| vec![Check::new("answer", failure(format!("{e:#}")))];
    let answers = ask_machines(client, |_| true, "checks", CHECKS_BYTES_MAX).await?;
    let mut checks: Checks = answers
        .into_iter()
        .map(|(name, answer)| (name, answer.unwrap_or_else(silent)))
        .collect();
    let of_cluster = checks.entry("cluster".into()).or_default();
    let (masters, is_current) = match members::summarize(client).await {
        Ok(found) if found.problems.is_empty() => (Ok(found.state), true),
        Ok(found) => (failure(found.problems.join("; ")), !found.has_lost_quorum),
        Err(e) => (failure(format!("{e:#}")), false),
    };
    of_cluster.push(Check::new("masters", masters));
    if !is_current {
        let unknown = warning("not known: only a leader refreshes the conditions of objects");
        of_cluster.push(Check::new("conditions", unknown));
        return Ok(checks);
    }
    let configs = raw::list_cached::<ClusterConfig>(client, cluster_configs()).await;
    let configs = configs.context("cannot read the ClusterConfig")?;
    for condition in configs.into_iter().flat_map(|c| c.status.conditions) {
        let found = match (condition.status.as_str(), &*condition.kind) {
            ("True", _) => Ok(condition.message),
            ("False", "Healthy") => failure(condition.message),
            _ => warning(condition.message),
        };
        of_cluster.push(Check::new(&condition.kind, found));
    }
    Ok(checks)
}

/// One row for each check that has passed, and one for each problem, with their machines.
pub(crate) fn table(checks: &Checks) -> String {
    let mut rows: BTreeMap<_, Vec<(&String, &String)>> = BTreeMap::new();
    for (machine, check) in checks
        .iter()
        .flat_map(|(machine, all)| all.iter().map(move |check| (machine, check)))
    {
        let problem = (check.result != Severity::Ok).then_some(&check.details);
        rows.entry((check.result, &check.name, problem))
            .or_default()
            .push((machine, &check.details));
    }
    let rows = rows.into_iter().map(|((result, name, _), found)| {
        let (first, details) = found[0];
        let details = if found.iter().all(|(_, other)| *other == details) {
            details.clone()
        } else {
            format!("{first}: {details}")
        };
        let machines = if result == Severity::Ok && found.len() > 2 {
            format!("{} machines", found.len())
        } else {
            some_of(found.iter().map(|(machine, _)| machine), ",")
        };
        [
            format!("{result:?}").to_lowercase(),
            name.clone(),
            machines,
            details,
        ]
    });
    crate::report::render_table(["RESULT", "CHECK", "MACHINES", "DETAILS"], rows)
}

async fn run(args: DoctorCommand) -> Result<()> {
    let access = args.kubeconfig.for_node(&args.node);
    if args.acceptance.is_enabled {
        let destination = backup::Destination::find(&access, &args.node).await?;
        let client = access.connect_to_one_master().await?;
        let report = Box::pin(acceptance::run(&client, &args.acceptance, destination)).await?;
        args.format
            .print(&report, || report.text(), &mut output::stdout())?;
        return ensure_passed(report.checks());
    }
    let connection = if args.host.is_none() && access.has_kubeconfig() {
        match access.connect_to_one_master().await {
            Err(e) if !access.is_on_node() => return Err(e),
            connection => Some(connection),
        }
    } else {
        None
    };
    let checks = if let Some(Ok(client)) = &connection {
        Box::pin(check_cluster(client)).await?
    } else {
        let role = match args.host.as_deref() {
            Some("server") => MachineRole::Master,
            Some("worker") => MachineRole::Worker,
            // Only masters have a kubeconfig, and they need not run pods.
            None if connection.is_some() => MachineRole::Master,
            _ => MachineRole::MasterWorker,
        };
        let (_, config) = args.node.config_with_cluster_defaults().await?;
        let is_installed = MembershipRecord::read(&config.data_dir)?.is_some();
        if is_installed && connection.is_none() && args.host.is_none() {
            tracing::warn!(
                "only this host is checked; on a master, the command checks the cluster"
            );
        }
        let found = host::check(role, &config, is_installed).await;
        Checks::from([(config.node.name.clone(), found)])
    };
    args.format
        .print(&checks, || table(&checks), &mut output::stdout())?;
    connection
        .transpose()
        .context("only this host was checked")?;
    ensure_passed(checks.values().flatten())
}

fn ensure_passed<'a>(checks: impl Iterator<Item = &'a Check>) -> Result<()> {
    let failed = checks
        .filter(|check| check.result == Severity::Failed)
        .count();
    anyhow::ensure!(
        failed == 0,
        ProblemFound(format!("failed checks: {failed}"))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_endless_answer_of_a_node_is_refused() {
        let chunks = futures::stream::repeat_with(|| Ok(Bytes::from_static(b"[[[[")));
        let error = read_bounded(chunks, 1024).await.expect_err("too long");
        assert_eq!(error.to_string(), "the answer has more than 1 KiB");
    }
}
