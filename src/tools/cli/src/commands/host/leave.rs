//! `kontiki leave`: removes a worker from its cluster, and its files from the machine.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_base::error_chain;
use kontiki_client::ConnectionTimeouts;
use kontiki_config::flags::show;
use kontiki_installation::{HostRecord, JoinedWorker, KontikiConfig, RunDirLock, host_facts};
use kontiki_join::drain::{self, DrainOptions};
use kontiki_membership::DiskState;

use crate::commands::host::down::{self, KeptFiles};
use crate::node::{self, NodeArgs};
use crate::output::Confirmation;
use crate::program::{Command, Program, block_on, require_root};

/// How long the masters have to delete the Node.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);

/// Removes this worker from its cluster: drains and deletes its node, then resets the machine
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(node::locates_runtime))]
pub(crate) struct LeaveCommand {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    node: NodeArgs,
    /// How long draining the node may take, as in 2m
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    timeout: String,
    /// Leaves even if pods take longer, or are lost because no controller replaces them
    #[arg(long)]
    force: bool,
}

impl Command for LeaveCommand {
    const EXAMPLES: &str = "
        kontiki leave --timeout 10m  # Gives slow pods time";

    fn run(self, _: &Program) -> Result<()> {
        require_root("leave")?;
        block_on(async { leave(&self, &self.node.config_with_cluster_defaults().await?.1).await })
    }
}

/// Drains the node, stops the worker, deletes the Node and resets the machine.
///
/// # Errors
/// This machine is not a worker, the cluster does not respond, or the drain fails. The worker then
/// keeps running, and stays cordoned.
async fn leave(args: &LeaveCommand, config: &KontikiConfig) -> Result<()> {
    let timeout = drain_timeout(&args.timeout)?;
    let Some(joined) = JoinedWorker::read(config)? else {
        if DiskState::read(&config.dirs())?.is_joined_master() {
            bail!(
                "this machine is a master: `kontiki members remove {}` on another master removes it from the cluster, and `kontiki reset` deletes its state",
                config.node.name
            );
        }
        bail!(
            "{} holds no worker; `kontiki reset` removes what is left of one",
            config.data_dir.display()
        );
    };
    let host = host_facts::read(&config.network.bridge).await;
    if HostRecord::read(config)
        .is_some_and(|last| last.duplicate_of.is_some() || !host.has_address(last.address))
    {
        bail!(
            "this machine may be a copy of {}, and would remove the original from the cluster: `kontiki reset` empties only this one. If just its address has changed, restart it first",
            config.node.name
        );
    }
    args.confirmation
        .ask("this worker's pods are evicted, and its data is deleted")?;
    let remote = joined.rest_client(ConnectionTimeouts::default())?;
    let client = crate::raw::api_client(&remote);
    let options = DrainOptions {
        timeout,
        force: args.force,
    };
    drain::drain(&client, &config.node.name, options)
        .await
        .with_context(|| format!("node {} stays", config.node.name))?;
    // A running kubelet would register the Node again.
    let lock = RunDirLock::stop_holder_and_acquire(config).await?;
    let deleted = drain::request_deletion(&client, &config.node.name, DELETION_TIMEOUT).await;
    if !matches!(deleted, Ok(true)) {
        tracing::warn!(
            reason = deleted.err().map_or(
                "it has an administrator's taints or restrictions".into(),
                |e| error_chain(&e)
            ),
            "the Node is still there: delete it with `kubectl delete node {}`",
            config.node.name
        );
    }
    down::clean_up_stopped_node(config, KeptFiles::Nothing, lock).await
}

/// Parses `--timeout`.
fn drain_timeout(text: &str) -> Result<Duration> {
    kontiki_config::parse_duration(text)
        .with_context(|| format!("--timeout {text:?} is not a duration; write it as 90s, 2m or 1h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_invalid_timeout_names_the_flag() {
        assert_eq!(drain_timeout("2m").ok(), Some(Duration::from_secs(120)));
        let error = drain_timeout("soon").expect_err("invalid").to_string();
        assert!(
            error.contains("--timeout") && !error.contains("token"),
            "{error}"
        );
    }
}
