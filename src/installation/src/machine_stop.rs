//! Terminates the node's pods before the machine shuts down. Stopping only the node process leaves
//! them running.
//!
//! On the node image, `kontiki init` sends SIGPWR to the node process and waits
//! ([`request_pod_termination`]). The node process replies in a file in the run directory: first
//! with the maximum number of seconds that it needs, then with 0. On other hosts, the node process
//! queries systemd to learn whether the machine is shutting down ([`is_system_shutting_down`]).

use std::path::Path;
use std::time::Duration;

use kontiki_base::CancellationToken;
use kontiki_kubelet::Kubelet;
use rustix::process::{Signal, kill_process};
use tokio::time::{Instant, sleep, timeout};

use crate::run_dir_lock::holder;

/// The file with the reply of the node process.
const ANSWER_FILE: &str = "node-shutdown";
/// The timeout for the first reply of the node process.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// systemd responds at once, unless it hangs.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether systemd is shutting the machine down.
pub async fn is_system_shutting_down() -> bool {
    let mut systemctl = tokio::process::Command::new("systemctl");
    systemctl.arg("is-system-running").kill_on_drop(true);
    match timeout(SYSTEMD_TIMEOUT, systemctl.output()).await {
        Ok(Ok(out)) => out.stdout.trim_ascii() == b"stopping",
        // This machine has no systemd.
        _ => false,
    }
}

/// Terminates the pods, and reports the progress in the run directory.
pub async fn terminate_pods(run_dir: &Path, kubelet: Option<&Kubelet>, token: &CancellationToken) {
    let answer = |seconds: u64| {
        if let Err(error) = std::fs::write(run_dir.join(ANSWER_FILE), seconds.to_string()) {
            tracing::error!(%error, "cannot report the progress of pod termination");
        }
    };
    if let Some(kubelet) = kubelet {
        answer(kubelet.node_shutdown_period().as_secs());
        kubelet.shut_down_node(token).await;
    }
    answer(0);
}

/// Signals the node process to terminate the pods, and waits until they have exited or their grace
/// period is over.
pub async fn request_pod_termination(run_dir: &Path) {
    let answer_file = run_dir.join(ANSWER_FILE);
    let _ = std::fs::remove_file(&answer_file);
    let pid = holder(run_dir).unwrap_or_default();
    if pid.is_none_or(|pid| kill_process(pid, Signal::POWER).is_err()) {
        return;
    }
    let mut deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut is_answered = false;
    while Instant::now() < deadline {
        let answer = std::fs::read_to_string(&answer_file).unwrap_or_default();
        match answer.parse() {
            Ok(0) => return,
            Ok(seconds) if !is_answered => {
                is_answered = true;
                deadline = Instant::now() + Duration::from_secs(seconds) + ANSWER_TIMEOUT;
            }
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::run_dir_lock::PID_FILE;

    #[tokio::test]
    async fn shutdown_waits_until_the_pods_are_terminated() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join(ANSWER_FILE);
        let ready = dir.path().join("ready");
        let script = format!(
            "trap 'echo -n 60 > {0}; sleep 0.1; echo -n 0 > {0}; exit' PWR; touch {1}; while :; do sleep 0.01; done",
            file.display(),
            ready.display()
        );
        let mut program = Command::new("sh")
            .args(["-c", &script])
            .spawn()
            .expect("there is a shell");
        while !ready.exists() {
            sleep(Duration::from_millis(5)).await;
        }
        let pid = program.id().to_string();
        std::fs::write(dir.path().join(PID_FILE), pid).expect("written");
        request_pod_termination(dir.path()).await;
        assert_eq!(std::fs::read_to_string(&file).expect("answered"), "0");
        program.wait().expect("ended");
        // Without a node process there is nothing to wait for.
        std::fs::remove_file(dir.path().join(PID_FILE)).expect("removed");
        request_pod_termination(dir.path()).await;
        assert!(!file.exists());
    }
}
