//! Ends the pods of the old runtime, and shares its images.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_installation::service::systemctl;
use kontiki_kubelet::runtime::teardown;
use rustix::process::{Pid, Signal};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::Instant;

use super::files::{copy_if_exists, is_same_mount, link_tree};
use crate::marks::SYSTEM_NAMESPACE;
use crate::old::{CONTAINERD_UNIT, OldRuntime};

/// An API server stops accepting requests at once, and would wait a minute for its watches.
const CONTROL_PLANE_GRACE: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// What containerd needs for its images. Only the databases among these files ever change.
const IMAGE_DIRS: [&str; 4] = [
    "io.containerd.content.v1.content",
    "io.containerd.metadata.v1.bolt",
    "io.containerd.snapshotter.v1.native",
    "io.containerd.snapshotter.v1.overlayfs",
];

pub(super) async fn stop_system_pods(runtime: &OldRuntime, names: &[String]) -> Result<()> {
    let stopped = teardown::stop_named_pods(
        &runtime.socket,
        SYSTEM_NAMESPACE,
        names,
        CONTROL_PLANE_GRACE,
    );
    stopped
        .await
        .with_context(|| format!("cannot stop {}", names.join(", ")))
}

/// The process of the containerd that k3s has brought, if one runs.
async fn embedded_process(runtime: &OldRuntime) -> Option<Pid> {
    runtime.command.first()?;
    let peer = UnixStream::connect(&runtime.socket).await.ok()?.peer_cred();
    Pid::from_raw(peer.ok()?.pid()?)
}

/// Starts the containerd that has ended with k3s, unless an interrupted attempt has left one. Its
/// shims have kept the pods running.
async fn start_embedded(runtime: &OldRuntime) -> Result<()> {
    let command = runtime.command.split_first();
    let (Some((program, arguments)), None) = (command, embedded_process(runtime).await) else {
        return Ok(());
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = runtime
        .program_dirs
        .iter()
        .cloned()
        .chain(std::env::split_paths(&path));
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("PATH", std::env::join_paths(dirs)?);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    Ok(())
}

/// Ends the containerd of [`start_embedded`]. The service of k3s has to be stopped.
pub(super) async fn stop_embedded(runtime: &OldRuntime) -> Result<()> {
    let Some(pid) = embedded_process(runtime).await else {
        return Ok(());
    };
    rustix::process::kill_process(pid, Signal::TERM)?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    // A process that has ended has no binary, even before it is reaped.
    while Path::new(&format!("/proc/{pid}/exe")).read_link().is_ok() {
        ensure!(
            Instant::now() < deadline,
            "the containerd of k3s does not stop"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) async fn remove_pods(runtime: &OldRuntime) -> Result<()> {
    start_embedded(runtime).await?;
    let socket = &runtime.socket;
    let removed = async {
        teardown::remove_pods(socket).await?;
        teardown::count_pods(socket).await
    };
    let left = removed.await;
    stop_embedded(runtime).await?;
    let left =
        left.with_context(|| format!("the runtime at {} does not answer", socket.display()))?;
    ensure!(
        left == 0,
        "{left} pods cannot be removed; see `crictl -r unix://{} pods`",
        socket.display()
    );
    Ok(())
}

fn is_service(runtime: &OldRuntime) -> bool {
    runtime.command.is_empty() && runtime.root_dir.is_some()
}

/// Starts a containerd that is a service of its own. Docker may use it too.
pub(super) async fn start_service(runtime: &OldRuntime) -> Result<()> {
    if is_service(runtime) {
        systemctl(&["start", CONTAINERD_UNIT]).await?;
    }
    Ok(())
}

/// Creates the directory of Kontiki's containerd from that of the old one, which stays as it is.
pub(super) async fn share_images(runtime: &OldRuntime, own_dir: &Path) -> Result<()> {
    let Some(old_dir) = runtime.root_dir.as_ref().filter(|_| !own_dir.exists()) else {
        return start_service(runtime).await;
    };
    if is_service(runtime) {
        systemctl(&["stop", CONTAINERD_UNIT]).await?;
    }
    let staged = own_dir.with_extension("importing");
    kontiki_base::files::ignore_not_found(kontiki_host::remove_tree(&staged))?;
    std::fs::create_dir(&staged).with_context(|| format!("cannot create {}", staged.display()))?;
    std::fs::set_permissions(&staged, std::fs::metadata(old_dir)?.permissions())?;
    for name in IMAGE_DIRS.iter().filter(|name| old_dir.join(name).exists()) {
        let (from, to) = (old_dir.join(name), staged.join(name));
        if !is_same_mount(&from, &staged)? {
            copy_if_exists(&from, &to).await?;
            continue;
        }
        link_tree(&from, &to).await?;
        for changing in ["meta.db", "metadata.db", "ingest"] {
            let linked = to.join(changing);
            kontiki_base::files::ignore_not_found(match linked.is_dir() {
                true => std::fs::remove_dir_all(&linked),
                false => std::fs::remove_file(&linked),
            })?;
            copy_if_exists(&from.join(changing), &linked).await?;
        }
    }
    super::files::rename_after_sync(&staged, own_dir)?;
    start_service(runtime).await
}
