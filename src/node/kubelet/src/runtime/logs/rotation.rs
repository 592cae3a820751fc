//! Rotates large container log files, and removes the logs of deleted containers and pods. Executes
//! the commands of `rotation/plan.rs`.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use kontiki_base::{Tasks, error_chain};
use tokio::time::Instant;

use crate::config::KubeletConfig;
use crate::pod::view::PodLister;
use crate::runtime::cri::{Runtime, RuntimeError, v1 as cri};
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, POD_NAME_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL,
};
use crate::runtime::logs::{links, pod_log_dir_name};

mod pace;
mod plan;

use pace::{INTERVAL_MAX, Pace};
use plan::{
    LogCommand, LogLimits, PodLogDir, RuntimeContainer, RuntimeContainers, may_have_commands, plan,
};

/// Scans the root directory of all logs. Entries that disappear during the scan are skipped.
fn scan(root: &Path, now: SystemTime) -> io::Result<Vec<PodLogDir>> {
    let mut dirs = Vec::new();
    let entries = match std::fs::read_dir(root) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(dirs),
        other => other?,
    };
    for entry in entries.flatten() {
        let (Ok(name), Ok(meta)) = (entry.file_name().into_string(), entry.metadata()) else {
            continue;
        };
        if !meta.is_dir() || !super::is_pod_log_dir_name(&name) {
            continue;
        }
        let age = meta
            .modified()
            .ok()
            .and_then(|m| now.duration_since(m).ok())
            .unwrap_or_default();
        let mut dir = PodLogDir {
            name,
            age,
            ..PodLogDir::default()
        };
        for container in std::fs::read_dir(entry.path())
            .into_iter()
            .flatten()
            .flatten()
        {
            let Ok(name) = container.file_name().into_string() else {
                continue;
            };
            let files = std::fs::read_dir(container.path())
                .into_iter()
                .flatten()
                .flatten();
            let sizes = files.filter_map(|f| {
                Some((f.file_name().into_string().ok()?, f.metadata().ok()?.len()))
            });
            dir.containers.insert(name, sizes.collect());
        }
        dirs.push(dir);
    }
    Ok(dirs)
}

fn dir_name_of(labels: &HashMap<String, String>) -> Option<String> {
    let get = |k: &str| labels.get(k);
    Some(pod_log_dir_name(
        get(POD_NAMESPACE_LABEL)?,
        get(POD_NAME_LABEL)?,
        get(POD_UID_LABEL)?,
    ))
}

/// The runtime's containers, and the uids of pods with a sandbox.
async fn list_runtime(
    runtime: &Runtime,
) -> Result<(RuntimeContainers, HashSet<String>), RuntimeError> {
    let containers = runtime.containers().await?;
    let sandboxes = runtime.sandboxes().await?;
    let mut by_log_dir = RuntimeContainers::new();
    for c in containers {
        let (Some(dir), Some(name)) = (dir_name_of(&c.labels), c.labels.get(CONTAINER_NAME_LABEL))
        else {
            continue;
        };
        let is_running = c.state() == cri::ContainerState::ContainerRunning;
        let attempt = c.metadata.as_ref().map_or(0, |m| m.attempt);
        by_log_dir
            .entry((dir, name.clone()))
            .or_default()
            .push(RuntimeContainer {
                id: c.id,
                attempt,
                is_running,
            });
    }
    let pod_uids = sandboxes.into_iter().filter_map(|s| Some(s.metadata?.uid));
    Ok((by_log_dir, pod_uids.collect()))
}

/// The uids of the node's pods; `None` until they have been listed from the API server once.
fn uids(pods: &dyn PodLister) -> Option<HashSet<String>> {
    Some(
        pods.list()?
            .iter()
            .map(|p| p.metadata.uid.clone())
            .collect(),
    )
}

/// Returns the name for a file that is rotated at `now`. The names sort by time.
fn rotated_name(path: &Path, now: Timestamp) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(
        now.to_zoned_datetime(TimeZone::UTC)
            .strftime(".%Y%m%d-%H%M%S")
            .to_string(),
    );
    PathBuf::from(name)
}

async fn rotate(runtime: &Runtime, path: &Path, container_id: String) -> io::Result<()> {
    let rotated = rotated_name(path, Timestamp::now());
    tokio::fs::rename(path, &rotated).await?;
    let reopened = runtime
        .reopen_container_log(cri::ReopenContainerLogRequest { container_id })
        .await;
    if let Err(e) = reopened {
        // The runtime still writes to the old file, which readers find under its old name.
        tokio::fs::rename(&rotated, path).await?;
        return Err(io::Error::other(e));
    }
    Ok(())
}

async fn execute(runtime: &Runtime, root: &Path, command: LogCommand, pace: &mut Pace) {
    let (path, result) = match command {
        LogCommand::Rotate { path, container_id } => {
            let result = rotate(runtime, &root.join(&path), container_id).await;
            if result.is_ok() {
                pace.record_rotation(&path);
            }
            (root.join(path), result)
        }
        LogCommand::Remove { file } => {
            let path = root.join(file);
            let result = tokio::fs::remove_file(&path).await;
            (path, result)
        }
        LogCommand::RemoveDir { dir } => {
            let path = root.join(dir);
            let result = tokio::fs::remove_dir_all(&path).await;
            (path, result)
        }
    };
    if let Err(e) = &result
        && e.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), error = error_chain(e), "cannot rotate or remove a log");
    }
}

/// Runs one pass. Returns the time until the next one.
async fn rotate_all(
    root: &Path,
    limits: LogLimits,
    runtime: &Runtime,
    pods: &dyn PodLister,
    pace: &mut Pace,
) -> Result<Duration, RuntimeError> {
    let scan_root = root.to_owned();
    let scanned = tokio::task::spawn_blocking(move || {
        // No log is being rotated now, which would leave its link dangling for a moment.
        links::remove_dangling(&scan_root);
        scan(&scan_root, SystemTime::now())
    });
    let dirs = match scanned.await {
        Ok(Ok(dirs)) => dirs,
        Ok(Err(e)) => {
            tracing::warn!(dir = %root.display(), error = %e, "cannot list the logs");
            return Ok(INTERVAL_MAX);
        }
        Err(_) => return Ok(INTERVAL_MAX),
    };
    let interval = pace.observe(&dirs, limits.bytes_max, Instant::now());
    // The pods are listed after the directories, so that the directories of new pods are not
    // mistaken for orphans.
    let uids = uids(pods);
    if !may_have_commands(&dirs, uids.as_ref(), limits) {
        return Ok(interval);
    }
    let (containers, sandboxes) = list_runtime(runtime).await?;
    for command in plan(&dirs, &containers, &sandboxes, uids.as_ref(), limits) {
        execute(runtime, root, command, pace).await;
    }
    Ok(interval)
}

/// Links the logs of containers that an earlier kubelet has started.
async fn link_all(root: &Path, runtime: &Runtime) -> Result<(), RuntimeError> {
    for ((dir, name), containers) in list_runtime(runtime).await?.0 {
        for container in containers {
            links::create(&root.join(&dir), &name, container.attempt, &container.id);
        }
    }
    Ok(())
}

/// Rotates and removes logs periodically until the tasks are stopped.
pub fn start_rotation(
    config: &KubeletConfig,
    runtime: &Runtime,
    pods: Arc<dyn PodLister>,
    tasks: &Tasks,
) {
    let (root, runtime, token) = (
        config.settings.pod_logs_dir.clone(),
        runtime.clone(),
        tasks.token().clone(),
    );
    let limits = LogLimits {
        bytes_max: config.settings.container_log_max_size.0.unsigned_abs(),
        files_max: config.settings.container_log_max_files.into(),
    };
    tasks.spawn_restarting("container logs", move || {
        let (root, runtime, pods, token) =
            (root.clone(), runtime.clone(), pods.clone(), token.clone());
        async move {
            let mut interval = INTERVAL_MAX;
            let mut pace = Pace::default();
            let mut is_linked = false;
            loop {
                tokio::select! {
                    () = token.cancelled() => return,
                    () = tokio::time::sleep(interval) => {}
                }
                is_linked = is_linked || link_all(&root, &runtime).await.is_ok();
                let rotated = rotate_all(&root, limits, &runtime, &*pods, &mut pace).await;
                interval = rotated.unwrap_or_else(|e| {
                    tracing::debug!(error = error_chain(&e), "cannot rotate logs, will retry");
                    INTERVAL_MAX
                });
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::plan::parse_file_name;
    use super::*;
    use crate::pod::view::NodePods;

    #[test]
    fn directories_of_other_programs_are_not_taken_for_those_of_pods() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let of_pod = "shop_web_0b1f3c52-7d5e-4f0a-9a51-3f6c1d2e8b47";
        for name in [of_pod, "audit_archive", "app_logs_2026", "nginx"] {
            std::fs::create_dir(root.path().join(name))?;
        }
        let found = scan(root.path(), SystemTime::now())?;
        assert_eq!(Vec::from_iter(found.iter().map(|dir| &dir.name)), [of_pod]);
        Ok(())
    }

    #[test]
    fn names_of_rotated_files_sort_by_time() {
        let name = rotated_name(
            Path::new("/l/0.log"),
            "2026-01-02T03:04:05Z".parse().expect("a time"),
        );
        assert_eq!(name, Path::new("/l/0.log.20260102-030405"));
        assert_eq!(
            (
                parse_file_name("12.log"),
                parse_file_name("0.log.20260102-030405")
            ),
            (Some((12, false)), Some((0, true)))
        );
        assert_eq!(
            (parse_file_name("x.log"), parse_file_name("1.txt")),
            (None, None)
        );
    }

    #[test]
    fn the_directory_of_logs_is_read() {
        let root = tempfile::tempdir().expect("a directory");
        assert!(
            scan(&root.path().join("none"), SystemTime::now())
                .expect("read")
                .is_empty()
        );
        let name = "n_p_0a1b2c3d-0a1b-4c3d-8e5f-0a1b2c3d4e5f";
        for dir in [name, "my_app_logs"].map(|dir| root.path().join(dir).join("c")) {
            std::fs::create_dir_all(&dir).expect("made");
            std::fs::write(dir.join("0.log"), "12345").expect("written");
        }
        std::fs::write(root.path().join("stray"), "").expect("written");
        let dirs = scan(root.path(), SystemTime::now() + Duration::from_secs(90)).expect("read");
        assert_eq!(
            (
                dirs.len(),
                dirs[0].name.as_str(),
                dirs[0].containers["c"]["0.log"]
            ),
            (1, name, 5)
        );
        assert!(dirs[0].age >= Duration::from_secs(80));
    }

    #[tokio::test]
    async fn a_pass_removes_the_links_of_removed_logs() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("pods");
        links::create(&root.join("n_p_u"), "c", 0, "id");
        let link = links::dir(&root).join("p_n_c-id.log");
        assert!(link.is_symlink());
        let limits = LogLimits {
            bytes_max: 1,
            files_max: 2,
        };
        let runtime = Runtime::new(Path::new("/nonexistent.sock"));
        rotate_all(
            &root,
            limits,
            &runtime,
            &NodePods::default(),
            &mut Pace::default(),
        )
        .await
        .expect("without logs the runtime is not needed");
        assert!(!link.is_symlink());
    }
}
