//! `nfs` volumes: mounts an export of an NFS server with the host's `mount`, or with the kernel
//! alone if the host has no `mount.nfs`.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_host::command::CommandError;
use kontiki_host::mounts::{BindOptions, Mounts};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::pod::view::volume::NfsSource;
use crate::volumes::disk_mount::MOUNT;
use crate::volumes::locks::PathLocks;
use crate::volumes::{VolumeContext, VolumeError, VolumePlugin, file_error};

// Mounts without `mount.nfs`. A `MountPlan` has the NFS versions to try, and the options for the
// kernel.
mod kernel;

use kernel::MountPlan;

/// The program that `mount` runs for NFS. It reads the host's NFS configuration, and starts the
/// daemon for locks.
const MOUNT_HELPER: &str = "/sbin/mount.nfs";
/// The time for a mount without the helper. After it the attempt counts as failed, and its result
/// is discarded.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(120);

/// An NFS volume of a pod or of a PersistentVolume.
pub(in crate::volumes) struct NfsVolume {
    pub(in crate::volumes) source: NfsSource,
    /// The mount options. An inline volume has none.
    pub(in crate::volumes) options: Vec<String>,
}

/// The plugin.
pub(in crate::volumes) struct NfsPlugin {
    mounts: Arc<dyn Mounts>,
    /// Limits the threads that wait for servers to one for each volume.
    attempt_locks: PathLocks,
}

#[async_trait]
impl VolumePlugin for NfsPlugin {
    type Source = NfsVolume;
    type Output = PathBuf;

    const DIR_NAME: &'static str = "kubernetes.io~nfs";

    /// Mounts a volume on its directory, unless it is mounted. It is unmounted with all other
    /// mounts of its pod.
    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        volume: &NfsVolume,
    ) -> Result<PathBuf, VolumeError> {
        let NfsVolume { source, options } = volume;
        let dir = context.volume_dir::<Self>(name);
        if self.mounts.is_mounted(&dir)? {
            return Ok(dir);
        }
        fs::create_dir_all(&dir).map_err(file_error("create", &dir))?;
        let mounted = if Path::new(MOUNT_HELPER).exists() {
            let args = arguments(source, options, &dir);
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            // The standard input is empty.
            let output = MOUNT.run(&args, &[]).await;
            output.map(drop).map_err(|e| failure_message(&e, &args))
        } else {
            let mounted = self.mount_without_helper(&dir, source, options).await;
            mounted.map_err(|why| format!("mount failed: {}: {why}", export(source)))
        };
        if let Err(message) = mounted {
            // The mount point is removed so that containers cannot write to it in place of the
            // share.
            let _kept = fs::remove_dir(&dir);
            return Err(VolumeError::Invalid(message));
        }
        Ok(dir)
    }
}

impl NfsPlugin {
    pub(in crate::volumes) fn new(mounts: Arc<dyn Mounts>) -> NfsPlugin {
        NfsPlugin {
            mounts,
            attempt_locks: PathLocks::default(),
        }
    }

    async fn mount_without_helper(
        &self,
        dir: &Path,
        source: &NfsSource,
        options: &[String],
    ) -> Result<(), String> {
        let options = with_read_only(source, options);
        // Separates the generic mount flags, such as `noexec`, from the options of NFS.
        let (flags, mut nfs_options) = BindOptions::parse(&options);
        let mut each_option = options.iter().flat_map(|o| o.split(','));
        // `ro` is also set on the file system itself, which then stays read-only in every bind
        // mount of the container runtime.
        nfs_options.extend(each_option.rfind(|o| matches!(*o, "ro" | "rw")));
        let plan = MountPlan::new(&nfs_options)?;
        let (server, export) = (source.server.clone(), export(source));
        let create = async {
            let attempt = self.attempt_locks.lock(dir).await;
            let (sender, receiver) = oneshot::channel();
            // Not `spawn_blocking`: the async runtime would wait for such a thread when the process
            // exits.
            let thread = std::thread::Builder::new().spawn(move || {
                let _attempt = attempt;
                let created = resolve(&server)
                    .and_then(|addresses| plan.create_detached_mount(&export, &addresses));
                let _abandoned = sender.send(created);
            });
            thread.map_err(|e| format!("cannot start a thread: {e}"))?;
            receiver.await.map_err(|e| e.to_string())?
        };
        let mount = tokio::time::timeout(KERNEL_TIMEOUT, create)
            .await
            .map_err(|_| format!("no response within {} s", KERNEL_TIMEOUT.as_secs()))??;
        kernel::attach(&mount, dir).map_err(|e| format!("cannot attach the mount: {e}"))?;
        if flags.is_empty() {
            return Ok(());
        }
        // A remount reads the current flags with statvfs, which waits for the server.
        let (mounts, dir) = (self.mounts.clone(), dir.to_owned());
        let remount = move || {
            let result = mounts.remount(&dir, flags);
            result.or_else(|e| mounts.unmount(&dir).and(Err(e)))
        };
        let remounted = spawn_blocking(remount).await.map_err(|e| e.to_string())?;
        remounted.map_err(|e| kontiki_base::error_chain(&e))
    }
}

/// Looks up the addresses of a server with the host's resolver. Blocks.
fn resolve(server: &str) -> Result<Vec<IpAddr>, String> {
    let found = (server.trim_matches(['[', ']']), 0).to_socket_addrs();
    let found = found.map_err(|e| format!("cannot resolve the server: {e}"))?;
    Ok(found.map(|address| address.ip()).collect())
}

fn with_read_only(source: &NfsSource, options: &[String]) -> Vec<String> {
    let mut options = options.to_vec();
    if source.read_only && options.last().is_none_or(|o| o != "ro") {
        options.push("ro".into());
    }
    options
}

/// The export as `SERVER:PATH`.
fn export(source: &NfsSource) -> String {
    let (server, path) = (&source.server, &source.path);
    if server.parse::<Ipv6Addr>().is_ok() {
        format!("[{server}]:{path}")
    } else {
        format!("{server}:{path}")
    }
}

fn arguments(source: &NfsSource, options: &[String], dir: &Path) -> Vec<String> {
    let options = with_read_only(source, options);
    let mut args = vec!["-t".to_owned(), "nfs".to_owned()];
    if !options.is_empty() {
        args.extend(["-o".to_owned(), options.join(",")]);
    }
    // Neither the export nor the directory can be mistaken for an option.
    args.extend([
        "--".to_owned(),
        export(source),
        dir.to_string_lossy().into_owned(),
    ]);
    args
}

/// Formats a failure like upstream's `mount` package.
fn failure_message(e: &CommandError, args: &[&str]) -> String {
    let (why, output) = match e {
        CommandError::Failed { stderr, .. } => ("exit status 32".to_owned(), &**stderr),
        other => (kontiki_base::error_chain(other), ""),
    };
    let args = args.join(" ");
    format!(
        "mount failed: {why}\nMounting command: mount\nMounting arguments: {args}\nOutput: {output}\n"
    )
}

#[cfg(test)]
mod tests {
    use kontiki_base::CancellationToken;
    use kontiki_host::mounts::FakeMounts;

    use super::*;
    use crate::pod::config_cache::ConfigObjects;
    use crate::pod::view::Pod;
    use crate::runtime::downward_api::DownwardContext;

    #[test]
    fn mount_gets_the_options_of_the_volume() {
        let source = NfsSource {
            server: "-o".into(),
            path: "/data".into(),
            read_only: true,
        };
        let args = arguments(&source, &["nfsvers=4.2".to_owned()], Path::new("/v"));
        let expected = ["-t", "nfs", "-o", "nfsvers=4.2,ro", "--", "-o:/data", "/v"];
        assert_eq!(args, expected);
        let server = "fd00::1".to_owned();
        let args = arguments(&NfsSource { server, ..source }, &[], Path::new("/v"));
        assert_eq!(args[5], "[fd00::1]:/data");
    }

    #[tokio::test]
    async fn a_failed_mount_removes_its_directory_and_reports_the_cause() {
        let dir = tempfile::tempdir().expect("a directory");
        let context = VolumeContext {
            pod: &Pod::default(),
            volumes_dir: dir.path().to_owned(),
            config_maps_and_secrets: &ConfigObjects::default(),
            downward_api: &DownwardContext::default(),
            terminating: &CancellationToken::new(),
        };
        let target = context.volume_dir::<NfsPlugin>("volume");
        let plugin = NfsPlugin::new(Arc::new(FakeMounts::default()));
        let source = NfsSource {
            // The resolver refuses this name without a query.
            server: "no..server".into(),
            path: "/".into(),
            read_only: false,
        };
        let volume = NfsVolume {
            source,
            options: Vec::new(),
        };
        let refused = plugin.set_up(&context, "volume", &volume).await;
        let message = refused.expect_err("there is no such server").to_string();
        assert!(message.contains("resolve"), "{message}");
        assert!(!target.exists());
    }
}
