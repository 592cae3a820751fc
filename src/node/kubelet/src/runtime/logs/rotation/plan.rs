//! Decides which container log files are rotated and removed. No I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The minimum age of an orphaned directory before it is removed: the pod of a younger directory
/// may be about to start.
const ORPHAN_AGE_MIN: Duration = Duration::from_secs(60);

/// Sizes in bytes of the files of one container, by file name.
pub(super) type ContainerFiles = BTreeMap<String, u64>;

/// The directory of a pod's logs.
#[derive(Debug, Default)]
pub(super) struct PodLogDir {
    /// `<namespace>_<name>_<uid>`.
    pub(super) name: String,
    pub(super) age: Duration,
    /// The log files, by container name.
    pub(super) containers: BTreeMap<String, ContainerFiles>,
}

/// A container of the runtime.
#[derive(Clone, Debug)]
pub(super) struct RuntimeContainer {
    pub(super) id: String,
    pub(super) attempt: u32,
    pub(super) is_running: bool,
}

/// Containers, keyed by the name of the pod's log directory and the container name.
pub(super) type RuntimeContainers = HashMap<(String, String), Vec<RuntimeContainer>>;

/// A command of the plan. Paths are relative to the directory of all logs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogCommand {
    /// Renames the file and makes the runtime open a new one.
    Rotate {
        path: PathBuf,
        container_id: String,
    },
    Remove {
        file: PathBuf,
    },
    RemoveDir {
        dir: PathBuf,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LogLimits {
    pub(super) bytes_max: u64,
    pub(super) files_max: usize,
}

impl LogLimits {
    /// How many rotated files are removed, given their sizes from the oldest to the newest. The
    /// files of a fast writer are too large, so fewer of them are kept.
    fn excess(self, sizes: &[u64]) -> usize {
        // The limit includes the current file.
        let kept_max = self.files_max.saturating_sub(1);
        let bytes_max = self.bytes_max.saturating_mul(kept_max as u64);
        let mut newer_bytes = 0;
        let kept = sizes.iter().rev().take(kept_max).take_while(|bytes| {
            let is_needed = newer_bytes < bytes_max;
            newer_bytes += **bytes;
            is_needed
        });
        sizes.len() - kept.count()
    }
}

/// Parses a log file name (`2.log`, `2.log.20261120-100000`) into the container's attempt and
/// whether the file is rotated.
pub(super) fn parse_file_name(file: &str) -> Option<(u32, bool)> {
    let (attempt, rest) = file.split_once(".log")?;
    Some((attempt.parse().ok()?, rest.starts_with('.')))
}

/// Whether [`plan`] can have commands, judged without the runtime's lists, which are costly on a
/// full node.
pub(super) fn may_have_commands(
    dirs: &[PodLogDir],
    pods: Option<&HashSet<String>>,
    limits: LogLimits,
) -> bool {
    dirs.iter().any(|dir| {
        let uid = dir.name.rsplit_once('_').map(|(_, uid)| uid);
        let is_orphan = uid.zip(pods).is_some_and(|(uid, pods)| !pods.contains(uid));
        is_orphan
            || dir
                .containers
                .values()
                .any(|files| exceeds_limits_or_has_restarted(files, limits))
    })
}

fn exceeds_limits_or_has_restarted(files: &ContainerFiles, limits: LogLimits) -> bool {
    let current = files
        .iter()
        .filter(|(name, _)| matches!(parse_file_name(name), Some((_, false))));
    let mut attempts = files
        .keys()
        .filter_map(|name| Some(parse_file_name(name)?.0));
    let first = attempts.next();
    let rotated = files
        .iter()
        .filter(|(name, _)| matches!(parse_file_name(name), Some((_, true))));
    limits.excess(&Vec::from_iter(rotated.map(|(_, bytes)| *bytes))) > 0
        || current
            .map(|(_, bytes)| *bytes)
            .any(|bytes| bytes >= limits.bytes_max)
        || attempts.any(|attempt| Some(attempt) != first)
}

/// Plans rotations and removals. `pods` are the uids of the pods that the API has assigned to the
/// node; `None` if they are not known yet, so that no pod counts as deleted.
pub(super) fn plan(
    dirs: &[PodLogDir],
    all_containers: &RuntimeContainers,
    pod_uids_with_sandbox: &HashSet<String>,
    pods: Option<&HashSet<String>>,
    limits: LogLimits,
) -> Vec<LogCommand> {
    let mut commands = Vec::new();
    for dir in dirs {
        let path = Path::new(&dir.name);
        // The kubelet did not create directories whose name has no UID.
        let Some((_, uid)) = dir.name.rsplit_once('_') else {
            continue;
        };
        let exists = pods.is_none_or(|p| p.contains(uid)) || pod_uids_with_sandbox.contains(uid);
        if !exists && dir.age >= ORPHAN_AGE_MIN {
            commands.push(LogCommand::RemoveDir {
                dir: path.to_owned(),
            });
            continue;
        }
        for (container, files) in &dir.containers {
            let containers = all_containers
                .get(&(dir.name.clone(), container.clone()))
                .map_or(&[][..], Vec::as_slice);
            plan_container(
                &path.join(container),
                files,
                containers,
                limits,
                &mut commands,
            );
        }
    }
    commands
}

fn plan_container(
    dir: &Path,
    files: &ContainerFiles,
    containers: &[RuntimeContainer],
    limits: LogLimits,
    commands: &mut Vec<LogCommand>,
) {
    let newest = containers.iter().map(|k| k.attempt).max();
    let mut rotated: BTreeMap<u32, Vec<&String>> = BTreeMap::new();
    let mut rotating = HashMap::new();
    for (file, bytes) in files {
        let Some((attempt, is_rotated)) = parse_file_name(file) else {
            continue;
        };
        let container = containers.iter().find(|k| k.attempt == attempt);
        if container.is_none() && newest.is_some_and(|n| n > attempt) {
            // A newer container has replaced the container of this file.
            commands.push(LogCommand::Remove {
                file: dir.join(file),
            });
        } else if is_rotated {
            rotated.entry(attempt).or_default().push(file);
        } else if let Some(c) = container.filter(|c| c.is_running && *bytes >= limits.bytes_max) {
            rotating.insert(attempt, *bytes);
            commands.push(LogCommand::Rotate {
                path: dir.join(file),
                container_id: c.id.clone(),
            });
        }
    }
    for (attempt, names) in rotated {
        let sizes = names.iter().map(|name| &files[*name]);
        // The file that is being rotated now is the newest one.
        let sizes = Vec::from_iter(sizes.chain(rotating.get(&attempt)).copied());
        let excess = limits.excess(&sizes).min(names.len());
        commands.extend(
            names[..excess]
                .iter()
                .map(|f| LogCommand::Remove { file: dir.join(f) }),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: LogLimits = LogLimits {
        bytes_max: 100,
        files_max: 3,
    };

    fn dir(name: &str, age_seconds: u64, files: &[(&str, u64)]) -> PodLogDir {
        let files = files.iter().map(|(n, s)| ((*n).to_owned(), *s)).collect();
        PodLogDir {
            name: name.into(),
            age: Duration::from_secs(age_seconds),
            containers: BTreeMap::from([("c".to_owned(), files)]),
        }
    }

    fn runtime_containers(dir: &str, containers: &[(u32, bool)]) -> RuntimeContainers {
        let list = containers
            .iter()
            .map(|(attempt, is_running)| RuntimeContainer {
                id: format!("id{attempt}"),
                attempt: *attempt,
                is_running: *is_running,
            });
        HashMap::from([((dir.to_owned(), "c".to_owned()), list.collect())])
    }

    fn uids(list: &[&str]) -> HashSet<String> {
        list.iter().map(|u| (*u).to_owned()).collect()
    }

    fn remove(path: &str) -> LogCommand {
        LogCommand::Remove { file: path.into() }
    }

    #[test]
    fn a_large_log_of_a_running_container_is_rotated_and_the_oldest_files_removed() {
        let files = [
            ("1.log", 100),
            ("1.log.20260101-000000", 9),
            ("1.log.20260102-000000", 9),
            ("1.log.20260103-000000", 9),
        ];
        let d = [dir("n_p_u", 1, &files)];
        let rotate = LogCommand::Rotate {
            path: "n_p_u/c/1.log".into(),
            container_id: "id1".into(),
        };
        let commands = plan(
            &d,
            &runtime_containers("n_p_u", &[(1, true)]),
            &uids(&["u"]),
            None,
            LIMITS,
        );
        assert_eq!(
            commands,
            [
                rotate,
                remove("n_p_u/c/1.log.20260101-000000"),
                remove("n_p_u/c/1.log.20260102-000000")
            ]
        );
        let commands = plan(
            &d,
            &runtime_containers("n_p_u", &[(1, false)]),
            &uids(&["u"]),
            None,
            LIMITS,
        );
        assert_eq!(
            commands,
            [remove("n_p_u/c/1.log.20260101-000000")],
            "an exited container writes no more"
        );
        let small = [dir("n_p_u", 1, &[("1.log", 99)])];
        assert_eq!(
            plan(
                &small,
                &runtime_containers("n_p_u", &[(1, true)]),
                &uids(&["u"]),
                None,
                LIMITS
            ),
            []
        );
    }

    #[test]
    fn logs_of_replaced_containers_are_removed() {
        let d = [dir(
            "n_p_u",
            1,
            &[
                ("0.log", 1),
                ("0.log.20260101-000000", 1),
                ("1.log", 1),
                ("2.log", 1),
                ("notes", 1),
            ],
        )];
        let commands = plan(
            &d,
            &runtime_containers("n_p_u", &[(1, false), (2, true)]),
            &uids(&["u"]),
            None,
            LIMITS,
        );
        assert_eq!(
            commands,
            [
                remove("n_p_u/c/0.log"),
                remove("n_p_u/c/0.log.20260101-000000")
            ]
        );
        assert_eq!(
            plan(&d, &RuntimeContainers::new(), &uids(&["u"]), None, LIMITS),
            []
        );
    }

    #[test]
    fn logs_of_deleted_pods_are_removed() {
        let d = [
            dir("n_p_gone", 60, &[]),
            dir("n_q_gone2", 59, &[]),
            dir("n_r_api", 99, &[]),
            dir("n_s_run", 99, &[]),
            dir("other", 99, &[]),
        ];
        let (sandbox_uids, api) = (uids(&["run"]), uids(&["api"]));
        let commands = plan(
            &d,
            &RuntimeContainers::new(),
            &sandbox_uids,
            Some(&api),
            LIMITS,
        );
        assert_eq!(
            commands,
            [LogCommand::RemoveDir {
                dir: "n_p_gone".into()
            }]
        );
        assert_eq!(
            plan(&d, &RuntimeContainers::new(), &sandbox_uids, None, LIMITS),
            [],
            "the pods of the API are not known yet"
        );
    }

    #[test]
    fn the_runtime_is_needed_only_for_large_logs_restarts_and_orphans() {
        let pods = uids(&["u"]);
        let is_needed = |name, files: &[(&str, u64)]| {
            may_have_commands(&[dir(name, 90, files)], Some(&pods), LIMITS)
        };
        let rotated = [
            ("0.log", 99),
            ("0.log.1", 100),
            ("0.log.2", 100),
            ("0.log.3", 100),
        ];
        assert!(!is_needed("n_p_u", &rotated[..3]));
        assert!(is_needed("n_p_u", &rotated));
        assert!(is_needed("n_p_u", &[("0.log", 100)]));
        assert!(is_needed("n_p_u", &[("0.log", 1), ("1.log", 1)]));
        assert!(is_needed("n_p_gone", &[]));
    }

    #[test]
    fn files_beyond_the_size_of_all_are_removed() {
        let files = [
            ("1.log", 5),
            ("1.log.20260101-000000", 900),
            ("1.log.20260102-000000", 900),
        ];
        let dirs = [dir("n_p_u", 1, &files)];
        assert!(may_have_commands(&dirs, None, LIMITS));
        let containers = runtime_containers("n_p_u", &[(1, true)]);
        assert_eq!(
            plan(&dirs, &containers, &uids(&[]), None, LIMITS),
            [remove("n_p_u/c/1.log.20260101-000000")]
        );
    }
}
