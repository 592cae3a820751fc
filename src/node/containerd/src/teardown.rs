//! Removes everything that the node's containerd has created: containers, shims, mounts,
//! directories.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use kontiki_host::mounts::{KernelMounts, Mounts};
use rustix::process::{Pid, Signal};

use crate::config::ContainerdConfig;
use crate::supervisor;

const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A process in `/proc`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProcEntry {
    pid: i32,
    parent: i32,
    /// The command line, joined by spaces.
    command: String,
    /// Whether the process is in the caller's mount namespace. The nodes of a lab (a local test
    /// cluster) use the same socket paths in separate mount namespaces.
    same_mount_namespace: bool,
}

/// What a teardown does with containerd's images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageCleanup {
    /// They stay for the next start.
    Keep,
    /// They are removed with containerd's root directory.
    Remove,
}

/// Stops containerd and its containers, and removes its mounts and directories. Processes
/// and files of other containerds are not touched. Calls without anything to remove succeed.
pub async fn remove_all(config: &ContainerdConfig, images: ImageCleanup) {
    if config.is_externally_managed {
        return;
    }
    supervisor::stop(config).await;
    kill_containers(config).await;
    for dir in [&config.state_dir, &config.root_dir] {
        for mount in KernelMounts
            .mount_points_strictly_below(dir)
            .unwrap_or_default()
        {
            if let Err(e) = KernelMounts.unmount(&mount) {
                tracing::warn!(
                    error = kontiki_base::error_chain(&e),
                    "cannot remove a mount"
                );
            }
        }
    }
    remove_directory(&config.state_dir);
    for file in [
        config.socket.clone(),
        config.socket.with_extension("sock.ttrpc"),
        config.pid_file(),
        config.config_file.clone(),
    ] {
        // The file may not exist.
        let _ = fs::remove_file(file);
    }
    if images == ImageCleanup::Remove {
        remove_directory(&config.root_dir);
    }
}

/// Kills the shims and their containers, without containerd. Returns whether all have ended.
pub async fn kill_containers(config: &ContainerdConfig) -> bool {
    let deadline = tokio::time::Instant::now() + KILL_TIMEOUT;
    loop {
        let pids = shims_and_descendants(&list_processes(), &config.socket);
        if pids.is_empty() || tokio::time::Instant::now() > deadline {
            return pids.is_empty();
        }
        for pid in pids.into_iter().filter_map(Pid::from_raw) {
            // The process may have exited in the meantime.
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
        tokio::time::sleep(KILL_POLL_INTERVAL).await;
    }
}

fn remove_directory(dir: &Path) {
    if let Err(e) = ignore_not_found(kontiki_host::remove_tree(dir)) {
        tracing::warn!(directory = %dir.display(), error = %e, "cannot remove a directory");
    }
}

/// The shims of the containerd at this socket, and all their descendants.
fn shims_and_descendants(entries: &[ProcEntry], socket: &Path) -> Vec<i32> {
    let address = format!("-address {}", socket.display());
    let is_shim = |p: &ProcEntry| {
        p.same_mount_namespace
            && p.command.contains("containerd-shim")
            && p.command
                .split_once(&address)
                .is_some_and(|(_, rest)| rest.is_empty() || rest.starts_with(' '))
    };
    let mut found: Vec<i32> = entries
        .iter()
        .filter(|p| is_shim(p))
        .map(|p| p.pid)
        .collect();
    let mut next = 0;
    while let Some(parent) = found.get(next).copied() {
        found.extend(entries.iter().filter(|p| p.parent == parent).map(|p| p.pid));
        next += 1;
    }
    // Containers are killed before their shims: once a shim has exited, its containers are no
    // longer its descendants.
    found.reverse();
    found
}

fn list_processes() -> Vec<ProcEntry> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|e| read_process(e.file_name().to_str()?.parse().ok()?))
        .collect()
}

fn read_process(pid: i32) -> Option<ProcEntry> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may itself contain spaces and parentheses.
    let mut rest = stat.rsplit_once(')')?.1.split_whitespace();
    let (state, parent) = (rest.next()?, rest.next()?.parse().ok()?);
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let command = String::from_utf8_lossy(&command)
        .replace('\0', " ")
        .trim_end()
        .to_owned();
    let mount_namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    (state != "Z").then_some(ProcEntry {
        pid,
        parent,
        command,
        same_mount_namespace: mount_namespace(&pid.to_string()) == mount_namespace("self"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shims_of_the_socket_and_their_descendants_are_killed() {
        let p = |pid, parent, command: &str| ProcEntry {
            pid,
            parent,
            command: command.into(),
            same_mount_namespace: true,
        };
        let shim = "/usr/bin/containerd-shim-runc-v2 -namespace k8s.io -id a -address /run/x.sock";
        let other_namespace = ProcEntry {
            same_mount_namespace: false,
            ..p(40, 1, shim)
        };
        let all = [
            other_namespace,
            p(10, 1, shim),
            p(11, 10, "/pause"),
            p(12, 11, "sh"),
            p(
                20,
                1,
                "/usr/bin/containerd-shim-runc-v2 -namespace k8s.io -id b -address /run/x.sock.other",
            ),
            p(21, 20, "/pause"),
            p(30, 1, "vi containerd-shim-notes"),
        ];
        assert_eq!(
            shims_and_descendants(&all, Path::new("/run/x.sock")),
            [12, 11, 10]
        );
    }
}
