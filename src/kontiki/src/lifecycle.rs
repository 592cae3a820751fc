//! Runs a master (`kontiki server`), a worker (`kontiki agent`) or both (`kontiki up`) until a
//! signal or a failed task stops the process.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Result, bail};
use futures::FutureExt;
use kontiki_base::{CancellationToken, Tasks};
use kontiki_installation::file_limit::raise_file_limit;
use kontiki_installation::service::notify;
use kontiki_installation::{
    HostRecord, RestartRequested, kubelet_dir, machine_stop, memory_protection,
};
use kontiki_kubelet::Kubelet;
use kontiki_kubelet::resources::eviction::ballast;
use kontiki_kubelet::runtime::teardown;
use kontiki_raft::Store;
use kontiki_updater::launcher;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::declared_node::{DeclaredNode, NodeParts};
use crate::master::{self, GracefulShutdown, Master, StoreFailed};
use crate::metrics::new_registry;
use crate::worker::{self, agent};

/// How long the store may take to close after a failure.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the exit after a failure waits for the stop of volumes that fill the disk.
const VOLUME_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The components that shut down gracefully, each set as soon as it runs.
#[derive(Clone, Default)]
struct RunningComponents {
    master: Arc<OnceLock<Arc<GracefulShutdown>>>,
    kubelet: Arc<OnceLock<Kubelet>>,
}

/// Runs a node until it stops. The caller holds the lock of the run directory.
///
/// # Errors
/// A component has failed, or the node has to start again: [`RestartRequested`].
pub(crate) async fn run(node: &Arc<DeclaredNode>) -> Result<()> {
    raise_file_limit();
    Box::pin(refuse_copy(node)).await?;
    let mut terminated = signal(SignalKind::terminate())?;
    let swap_guard = memory_protection::forbid_swap(&node.config).await;
    let (tasks, running) = tasks_until_signal(node);
    tasks.spawn_until_cancelled("swap-guard", swap_guard.run());
    let state = node.state.clone();
    tasks.spawn_transient_until_cancelled("trial", async move { state.supervise_trial().await });
    let started = Box::pin(start(node, &tasks, &running)).await;
    if started.is_err() {
        node.release_watchdog().await;
    }
    let started = cancel_on_error(&tasks, started);
    let stopped = match started {
        Ok(master) => wait_and_shut_down(&tasks, master).await,
        Err(e) => Err(e),
    };
    // A store that a volume has left no room would not open again, and so no kubelet would start.
    if let (Err(_), Some(kubelet)) = (&stopped, running.kubelet.get()) {
        let stop = kubelet.stop_volumes_that_fill_the_disk();
        let _timed_out = tokio::time::timeout(VOLUME_STOP_TIMEOUT, stop).await;
    }
    match (
        node.state.restart.is_cancelled(),
        terminated.recv().now_or_never(),
    ) {
        (true, None) => Err(RestartRequested.into()),
        _ => stopped,
    }
}

/// Fails, and stops the pods, if this machine is the copy of another.
async fn refuse_copy(node: &DeclaredNode) -> Result<()> {
    let config = &node.config;
    let Some(mut last) = HostRecord::read(config) else {
        return Ok(());
    };
    let current = node.host_record();
    // Once its store is open, a copy votes as the original, and announces its own address.
    if node.role.is_master()
        && last.duplicate_of.is_none()
        && (last.address, last.peer_address) != (current.address, current.peer_address)
        && master::duplicate::runs_at(config, last.peer_address).await
    {
        last.mark_as_duplicate(last.peer_address.ip(), config);
    }
    let checked = last.check(&current, config);
    let socket = kontiki_installation::runtime::containerd_config(config).socket;
    if checked.is_err()
        && node.role.runs_pods()
        && tokio::net::UnixStream::connect(&socket).await.is_ok()
        && let Err(error) = teardown::kill_pods(&socket).await
    {
        tracing::error!(%error, "pods may run twice; `kontiki down` stops those of this host");
    }
    checked
}

async fn start(
    node: &Arc<DeclaredNode>,
    tasks: &Tasks,
    running: &RunningComponents,
) -> Result<Option<Master>> {
    if !node.role.is_master() {
        node.config.persist_added_ip_family()?;
        let kubelet = agent::start(node, &new_registry(), tasks).await?;
        running.kubelet.set(kubelet).ok();
        return Ok(None);
    }
    ballast::release_if_disk_is_full(&kubelet_dir::in_data_dir(&node.config.data_dir));
    let master = master::start(node, &new_registry(), tasks).await?;
    running.master.set(master.shutdown.clone()).ok();
    // A start that was cut short may have marked the record.
    if !node.state.restart.is_cancelled() {
        node.host_record().save(&node.config);
    }
    let certificates = &master.certificates;
    let mut checks = None;
    if node.role.runs_pods() {
        let tls = worker::KubeletTls::for_master(certificates, &node.revocations);
        let masters = &certificates.all_masters_client;
        // The master answers for the diagnostics of this machine.
        let worker = worker::start(
            node,
            None,
            &master.api,
            masters,
            tls,
            &new_registry(),
            tasks,
        )
        .await?;
        running.kubelet.set(worker.kubelet).ok();
        checks = Some(worker.checks);
        // Other masters may not have a route to this node and its pods, so the node opens reverse
        // tunnels to them. The destinations are the addresses that masters may reach through one.
        certificates.node_client.maintain_tunnels(
            &master.api,
            node.config.location(),
            worker.tunnel_destinations,
            tasks,
        );
    }
    let parts = NodeParts {
        api: master.api.clone(),
        own_client: certificates.node_client.clone(),
        masters: certificates.all_masters_client.clone(),
        master: Some(master.parts.clone()),
        checks,
    };
    node.start_updater(parts, tasks);
    Ok(Some(master))
}

/// Cancels the tasks if a component has not started. Otherwise the exit of the process would count
/// as a failure of one of them, and their error would precede the real one in the log.
fn cancel_on_error<T>(tasks: &Tasks, started: Result<T>) -> Result<T> {
    started.inspect_err(|_| tasks.token().cancel())
}

/// Replaces this process by a new one with the same arguments, if it has stopped for a new
/// assignment, or for a damaged or outdated store that the next start repairs. It needs no service
/// manager for that.
pub(crate) fn restart_if_it_helps(error: &anyhow::Error) {
    if error
        .downcast_ref::<StoreFailed>()
        .is_some_and(|failure| failure.0.is_repaired_by_restart)
    {
        tracing::warn!(%error, "restarting to repair the store from the other masters");
    } else if !error.is::<RestartRequested>() {
        return;
    }
    tracing::error!(error = %launcher::restart(), "this node cannot restart itself");
}

/// A task group that SIGTERM, SIGINT and a restart cancel: after the graceful shutdown of the
/// components, or at once on a second signal. SIGPWR, which the node image sends before the machine
/// shuts down, only terminates the node's pods.
fn tasks_until_signal(node: &Arc<DeclaredNode>) -> (Tasks, RunningComponents) {
    let tasks = Tasks::new(CancellationToken::new());
    let (token, running) = (tasks.token().clone(), RunningComponents::default());
    notify::feed_watchdog(&tasks);
    let (components, run_dir) = (running.clone(), node.config.run_dir.clone());
    let (node, restart) = (node.clone(), node.state.restart.clone());
    tasks.spawn_transient("signals", async move {
        let (Ok(mut term), Ok(mut int), Ok(mut power)) = (
            signal(SignalKind::terminate()),
            signal(SignalKind::interrupt()),
            signal(SignalKind::from_raw(Signal::POWER.as_raw())),
        ) else {
            tracing::error!("signals cannot be caught; SIGTERM ends the process at once");
            return;
        };
        loop {
            tokio::select! {
                _ = term.recv() => break,
                _ = int.recv() => break,
                () = restart.cancelled() => break,
                _ = power.recv() => {
                    machine_stop::terminate_pods(&run_dir, components.kubelet.get(), &token).await;
                }
                () = token.cancelled() => return,
            }
        }
        let graceful = async {
            if let Some(kubelet) = components.kubelet.get()
                && !kubelet.node_shutdown_period().is_zero()
                && machine_stop::is_system_shutting_down().await
            {
                notify::terminating_pods(kubelet.node_shutdown_period());
                kubelet.shut_down_node(&token).await;
            }
            node.release_watchdog().await;
            tracing::info!("stopping; containers go on");
            if let Some(master) = components.master.get() {
                master.run().await;
            }
        };
        tokio::select! {
            () = graceful => {}
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        token.cancel();
    });
    (tasks, running)
}

/// Reports readiness, waits until the task group is cancelled, and closes the store last.
async fn wait_and_shut_down(tasks: &Tasks, master: Option<Master>) -> Result<()> {
    notify::ready();
    let idle = crate::idle_memory::release_after_bursts(tasks);
    tasks.token().run_until_cancelled(idle).await;
    if let (Some(master), Some(_)) = (&master, tasks.failure()) {
        // After a task failure, the signal handler has not run the graceful shutdown.
        master.shutdown.run().await;
    }
    tasks.stop().await;
    let failure = tasks.failure();
    let store_failure = master.as_ref().and_then(|master| master.store.failure());
    if let Some(master) = master {
        let closing = master.store.shutdown();
        if failure.is_none() {
            closing.await;
        } else if tokio::time::timeout(STORE_CLOSE_TIMEOUT, closing)
            .await
            .is_err()
        {
            // RocksDB can wait for a failed disk forever. Acknowledged writes are synced.
            tracing::error!("the store did not close in time; exiting anyway");
            std::process::exit(1);
        }
    }
    if let Some(failure) = store_failure {
        return Err(StoreFailed(failure).into());
    }
    match failure {
        Some(failure) => bail!("{failure}; its log lines above say why"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_start_is_not_blamed_on_a_task() {
        let tasks = Tasks::default();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime").block_on(async {
            tasks.spawn("innocent", std::future::pending());
            tokio::task::yield_now().await;
            let started: Result<()> = Err(anyhow::anyhow!("no WireGuard"));
            assert!(cancel_on_error(&tasks, started).is_err());
        });
        assert_eq!(tasks.failure(), None);
    }
}
