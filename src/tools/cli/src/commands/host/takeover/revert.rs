//! `kontiki takeover revert`: says what the way back loses, and puts k3s or kubeadm back.

use std::path::Path;

use anyhow::{Result, ensure};
use kontiki_client::Kubeconfig;
use kontiki_config::KubeletSettings;
use kontiki_installation::certificates::ADMIN_KUBECONFIG;
use kontiki_installation::config;
use kontiki_os::api::ResetRequest;
use kontiki_reconcile::history::HistoryQuery;
use kontiki_takeover::{Distribution, Entry, Journal, OldInstallation, Root, Step, host, turn};

use super::{connect_to_kontiki, lock, run_own};
use crate::commands::cluster::history;
use crate::commands::host::down::{Teardown, down};
use crate::node::NodeArgs;
use crate::output::{self, Confirmation};
use crate::{cluster_access, raw};

/// The changes that are printed, and those that are counted.
const CHANGES_SHOWN: usize = 20;
const CHANGES_MAX: usize = 5000;

pub(super) async fn run(node: &NodeArgs, confirmation: Confirmation) -> Result<()> {
    let (_, dirs) = node.begin()?;
    let _only_one = lock(&dirs.run)?;
    let config_file = config::config_file_path(&node.settings, node.config.as_deref());
    let Some(journal) = Journal::read(&dirs.data)? else {
        return restart_unconverted(&dirs.config, confirmation).await;
    };
    let (old, entry) = (journal.old.distribution, journal.entry);
    if !journal.has(Step::BeginRevert) {
        for (volume, dir) in host::missing_volumes(&journal) {
            output::print(&format!(
                "The volume {volume} was deleted or moved since. Its pods will not start until you replace the link {} with its data; `kontiki volume list --host` shows what a machine has.",
                dir.display()
            ))?;
        }
        match entry {
            Entry::Worker => prepare_worker(&journal, node, &config_file, confirmation).await?,
            _ => prepare_master(&journal, &dirs.config, &config_file, confirmation).await?,
        }
        for copy in host::copy_edited_files(&journal, &dirs.config.with_added_extension("edited"))?
        {
            output::print(&format!("Kept an edited file as {}.", copy.display()))?;
        }
    }
    put_back(journal, node).await?;
    output::print(&format!("{old} is starting again."))?;
    if entry != Entry::Worker {
        output::print(
            "If the cluster has other machines, run `kontiki takeover revert` on all, also on those that were not converted: their kubelets and pods have to read the old store anew.",
        )?;
    }
    Ok(())
}

async fn restart_unconverted(config_dir: &Path, confirmation: Confirmation) -> Result<()> {
    let machine = OldInstallation::read(&Root("/".into()), config_dir)?.machine;
    ensure!(
        machine.control_plane.is_none(),
        "this machine runs {} already",
        machine.distribution
    );
    confirmation.ask("this machine is not converted; its kubelet and its pods restart")?;
    host::restart_old(&machine).await?;
    output::print("The kubelet and its pods are starting again.")
}

async fn prepare_worker(
    journal: &Journal,
    node: &NodeArgs,
    config_file: &Path,
    confirmation: Confirmation,
) -> Result<()> {
    let access = Kubeconfig::read(&config_file.with_file_name(host::NODE_KUBECONFIG));
    let kontiki = async { connect_to_kontiki(access?).await }.await.ok();
    let has_stopped = journal.has(Step::TakeTurn);
    ensure!(
        kontiki.is_none() || !has_stopped || journal.old.distribution != Distribution::K3s,
        "an agent of k3s starts only with a server of k3s; put the masters back first"
    );
    let api = kontiki.as_ref().map(raw::api_client);
    if let Some(api) = &api {
        ensure!(
            !turn::is_finished(api, journal).await?,
            "the takeover is finished, so the cluster lacks what the old kubelet needs; put the masters back first"
        );
    }
    confirmation.ask("the pods of this machine restart")?;
    if let Some(api) = &api {
        // A running node would write its annotations again.
        down(&node.teardown_config().await?, Teardown::Down).await?;
        turn::give_back(api, journal).await?;
    }
    Ok(())
}

/// Lists the changes that the old store lacks, asks, and keeps them in a snapshot.
async fn prepare_master(
    journal: &Journal,
    config_dir: &Path,
    config_file: &Path,
    confirmation: Confirmation,
) -> Result<()> {
    let since = kontiki_api::object::time_text(journal.started);
    let query = HistoryQuery {
        since: Some(journal.started),
        limit: Some(CHANGES_MAX),
        ..HistoryQuery::default()
    };
    let read = async {
        let client = cluster_access::client(&config_dir.join(ADMIN_KUBECONFIG))?;
        let displaced = turn::displaced_volumes(&raw::api_client(&client)).await?;
        anyhow::Ok((history::read(&client, &query).await?, displaced))
    };
    let page = read.await;
    let count = match &page {
        Ok((page, displaced)) => {
            // The takeover's own changes must not push the others out of the list.
            let (own, others): (Vec<_>, Vec<_>) =
                page.changes.iter().partition(|c| c.client == "kontiki");
            for change in others.iter().take(CHANGES_SHOWN) {
                let time = kontiki_api::object::time_text(change.time);
                output::print(&format!("{time}  {}", history::text::summary(change)))?;
            }
            if others.len() > CHANGES_SHOWN {
                output::print("`kontiki history` has the earlier ones.")?;
            }
            for (volume, node) in displaced {
                output::print(&format!(
                    "The volume {volume} was deleted or has left {node}, so its pods will not start. Recover it or move it back first."
                ))?;
            }
            let at_least = if page.next.is_some() { "at least " } else { "" };
            format!(
                "{at_least}{} by people and tools, and {} by the takeover and other kontiki commands",
                others.len(),
                own.len()
            )
        }
        Err(_) => "no master answers, so they cannot be listed".to_owned(),
    };
    confirmation.ask(&format!(
        "the cluster's objects return to {since}, and all later changes are lost ({count}). Volumes keep their present data; newer ones stay on the disk, without their claims"
    ))?;
    if page.is_ok() {
        let saved = run_own(&[&"snapshot", &"save"], config_file, None).await;
        let lost = |_| "No snapshot of the later changes could be taken.".to_owned();
        let saved = saved.unwrap_or_else(lost);
        saved.lines().try_for_each(output::print)?;
    }
    Ok(())
}

/// Removes Kontiki's node but for volumes, snapshots and the pods' logs, and starts the old
/// service.
pub(super) async fn put_back(mut journal: Journal, node: &NodeArgs) -> Result<()> {
    journal.complete(Step::BeginRevert)?;
    if !journal.has(Step::RemoveNode) {
        let config = node.teardown_config().await?;
        down(&config, Teardown::Down).await?;
        host::return_files(&journal, &config.data_dir).await?;
        // The old kubelet has its logs in the same directory, and its pods may never have stopped.
        let mut without_logs = node.clone();
        let no_logs = std::path::absolute(config.data_dir.join("no-logs/pods"))?;
        without_logs
            .settings
            .set(KubeletSettings::pod_logs_dir, &no_logs);
        let config = without_logs.teardown_config().await?;
        down(&config, Teardown::Reset(ResetRequest::default())).await?;
        journal.complete(Step::RemoveNode)?;
    }
    let config_file = config::config_file_path(&node.settings, node.config.as_deref());
    host::start_old(journal, &config_file).await
}
