//! Process 1 of the container image. A command that starts a node first [`checks`] the container
//! and completes its [`setup`], and then runs itself again as a child.
//!
//! The child is restarted after a crash, so that its pods go on as on a host.

mod checks;
mod setup;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use kontiki_base::Backoff;
use kontiki_config::machine::MachineRole;
use kontiki_host::cgroups::KernelCgroups;
use kontiki_host::mounts::MountEntry;
use kontiki_installation::config::CONTAINER_VARIABLE;
use kontiki_installation::{VOLUME_OWNER_FILE, lock_container_volume, machine_stop};
use kontiki_kubelet::runtime::teardown::has_pod_processes;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep, timeout};

use crate::output::print_error;

const RESTART_DELAY_INITIAL: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// An error within this time of the first start ends the container, as the node has not worked.
const START_TIME: Duration = Duration::from_secs(60);
/// Together these are less than the 10 seconds after which Docker and Podman kill a container by
/// default. The grace periods of pods come before them.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(6);
const PODS_STOP_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether this process is in the container image, and is not the child of its process 1.
pub(crate) fn needs_init() -> bool {
    std::env::var_os(CONTAINER_VARIABLE).is_some_and(|value| value == "init")
}

/// Whether this process is the node in the container image.
pub(crate) fn is_node() -> bool {
    std::env::var_os(CONTAINER_VARIABLE).is_some_and(|value| value == "node")
}

/// Runs as process 1 until the container is stopped. `run_dir` and `cgroup_root` are the node's.
///
/// # Errors
/// The container is not suitable, or the node does not start.
pub(crate) fn run_init(role: MachineRole, run_dir: &Path, cgroup_root: &str) -> Result<()> {
    let mounts = MountEntry::topmost(MountEntry::read_all().context("cannot read the mounts")?);
    checks::ContainerFacts::read(&mounts)?.check()?;
    let _volume = lock_container_volume()?;
    if role.runs_pods() {
        checks::load_bridge_filter()?;
        if let Some(warning) = checks::host_network_warning() {
            print_error(warning);
        }
    }
    // The namespace of cgroups is that of a thread, so there is only this one.
    setup::prepare(&mounts)?;
    std::fs::write(VOLUME_OWNER_FILE, "")
        .with_context(|| format!("cannot write {VOLUME_OWNER_FILE}"))?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let mut terminate = unix::signal(SignalKind::terminate())?;
        let mut interrupt = unix::signal(SignalKind::interrupt())?;
        let mut children = Children {
            exits: unix::signal(SignalKind::child())?,
            node: None,
        };
        let result = tokio::select! {
            error = children.supervise_node() => Err(error),
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        };
        children.stop(run_dir, cgroup_root).await;
        result
    })
}

/// What process 1 does when the node has exited.
#[derive(Debug, PartialEq, Eq)]
enum ExitAction {
    Restart,
    /// The node has printed why it does not start.
    EndContainer,
    /// A command such as `kontiki leave` has stopped the node, and would end with the container.
    Idle,
}

/// `code` is `None` after a signal.
fn plan(code: Option<i32>, since_first_start: Duration) -> ExitAction {
    match code {
        Some(0) => ExitAction::Idle,
        Some(1) if since_first_start < START_TIME => ExitAction::EndContainer,
        _ => ExitAction::Restart,
    }
}

/// The node, and the orphans that process 1 inherits.
struct Children {
    exits: unix::Signal,
    node: Option<Pid>,
}

impl Children {
    /// Reaps processes until the node exits; for ever if it does not run.
    async fn wait_for_node(&mut self) -> WaitStatus {
        loop {
            while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
                if self.node.take_if(|node| *node == pid).is_some() {
                    return status;
                }
            }
            self.exits.recv().await;
        }
    }

    fn start_node(&mut self) -> Result<()> {
        let mut arguments = std::env::args_os();
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0(arguments.next().unwrap_or_default());
        // Ctrl-C in a terminal is for process 1 alone.
        command
            .args(arguments)
            .env(CONTAINER_VARIABLE, "node")
            .process_group(0);
        let child = command.spawn().context("cannot start the node")?;
        self.node = Some(Pid::from_child(&child));
        Ok(())
    }

    /// Returns only if the node does not start.
    async fn supervise_node(&mut self) -> anyhow::Error {
        let mut backoff = Backoff::new(RESTART_DELAY_INITIAL, RESTART_DELAY_MAX);
        let first_start = Instant::now();
        loop {
            let started_at = Instant::now();
            if let Err(error) = self.start_node() {
                return error;
            }
            let status = self.wait_for_node().await;
            if started_at.elapsed() > START_TIME {
                backoff.reset();
            }
            let delay = match plan(status.exit_status(), first_start.elapsed()) {
                ExitAction::EndContainer => return anyhow!(""),
                ExitAction::Idle => {
                    print_error(
                        "kontiki: the node has stopped; a restart of the container starts it",
                    );
                    Duration::MAX
                }
                ExitAction::Restart => {
                    print_error("kontiki: the node has failed, and is restarted; its pods go on");
                    backoff.next_delay()
                }
            };
            let _elapsed = timeout(delay, self.wait_for_node()).await;
        }
    }

    /// Stops as a machine does. The kernel kills what remains when process 1 exits.
    async fn stop(&mut self, run_dir: &Path, cgroup_root: &str) {
        if let Some(node) = self.node {
            machine_stop::request_pod_termination(run_dir).await;
            let _exited = kill_process(node, Signal::TERM);
            if timeout(NODE_STOP_TIMEOUT, self.wait_for_node())
                .await
                .is_err()
            {
                print_error("kontiki: the node has not stopped in time, and is killed");
            }
        }
        // Process group 1 stands for all other processes of this PID namespace.
        let _none_left = rustix::process::kill_process_group(Pid::INIT, Signal::TERM);
        let (cgroups, deadline) = (KernelCgroups::default(), Instant::now() + PODS_STOP_TIMEOUT);
        while has_pod_processes(&cgroups, cgroup_root) && Instant::now() < deadline {
            while let Ok(Some(_)) = rustix::process::wait(WaitOptions::NOHANG) {}
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_at_the_start_ends_the_container() {
        let (early, late) = (Duration::ZERO, Duration::from_hours(1));
        for (code, time, action) in [
            (Some(1), early, ExitAction::EndContainer),
            (Some(1), late, ExitAction::Restart),
            (None, early, ExitAction::Restart),
            (Some(0), late, ExitAction::Idle),
        ] {
            assert_eq!(plan(code, time), action, "{code:?} after {time:?}");
        }
    }
}
