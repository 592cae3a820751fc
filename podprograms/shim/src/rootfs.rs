//! Mounts the root of a container. containerd unmounts it when it removes the bundle.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use containerd_shim_protos::api::Mount;
use rustix::fs::CWD;
use rustix::mount::{self, MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use tokio::sync::oneshot;

use crate::bundle::Bundle;
use crate::error::{Context, Error, Result};
use crate::sandbox;

/// The kernel silently cuts longer options.
const OPTIONS_BYTES_MAX: usize = 4095;
/// Where a bundle has the layers with the IDs of a user namespace, for a moment.
const MAPPED_LAYERS: &str = "layers";

/// The options of a mount, sorted by their use.
#[derive(Debug, PartialEq)]
struct Options {
    flags: MountFlags,
    /// The layers of an overlay.
    layers: Vec<PathBuf>,
    /// The IDs of a user namespace, as `CONTAINER:HOST:COUNT,...`.
    uid_map: Option<String>,
    gid_map: Option<String>,
    /// For the file system.
    others: Vec<String>,
}

impl Options {
    fn parse(all: &[String]) -> Options {
        let mut options = Options {
            flags: MountFlags::empty(),
            layers: Vec::new(),
            uid_map: None,
            gid_map: None,
            others: Vec::new(),
        };
        for option in all {
            match option.split_once('=').unwrap_or((option, "")) {
                ("lowerdir", dirs) => options.layers = dirs.split(':').map(Into::into).collect(),
                ("uidmap", map) => options.uid_map = Some(map.into()),
                ("gidmap", map) => options.gid_map = Some(map.into()),
                ("rw", _) => options.flags -= MountFlags::RDONLY,
                ("ro", _) => options.flags |= MountFlags::RDONLY,
                ("bind", _) => options.flags |= MountFlags::BIND,
                ("rbind", _) => options.flags |= MountFlags::BIND | MountFlags::REC,
                ("nodev", _) => options.flags |= MountFlags::NODEV,
                ("nosuid", _) => options.flags |= MountFlags::NOSUID,
                _ => options.others.push(option.clone()),
            }
        }
        options
    }

    /// The directory that contains all layers.
    fn layers_dir(&self) -> Option<&Path> {
        let mut dirs = self.layers.first()?.ancestors().skip(1);
        dirs.find(|dir| self.layers.iter().all(|layer| layer.starts_with(dir)))
    }

    /// The text for the kernel. With `dir`, the layers are relative to it.
    fn data(&self, dir: Option<&Path>) -> String {
        let relative = |layer: &PathBuf| {
            let rest = dir.and_then(|dir| layer.strip_prefix(dir).ok());
            rest.unwrap_or(layer).to_string_lossy().into_owned()
        };
        let layers = Vec::from_iter(self.layers.iter().map(relative)).join(":");
        let layers = (!layers.is_empty()).then(|| format!("lowerdir={layers}"));
        Vec::from_iter(self.others.iter().cloned().chain(layers)).join(",")
    }
}

/// A user namespace with these IDs. The reaper collects the process that has created it.
#[allow(unsafe_code, reason = "the namespace is for the child alone")]
fn user_namespace(uids: &str, gids: &str) -> io::Result<OwnedFd> {
    let mut command = Command::new(sandbox::root_dir().join(sandbox::PROGRAM));
    // SAFETY: this is one system call, which leaves the table of files as it is.
    unsafe { command.pre_exec(|| Ok(unshare_unsafe(UnshareFlags::NEWUSER)?)) };
    let mut child = command.stderr(Stdio::null()).spawn()?;
    let dir = PathBuf::from(format!("/proc/{}", child.id()));
    let open = || {
        for (file, map) in [("uid_map", uids), ("gid_map", gids)] {
            fs::write(dir.join(file), map.replace(':', " ").replace(',', "\n"))?;
        }
        File::open(dir.join("ns/user"))
    };
    let namespace = open();
    child.kill()?;
    Ok(namespace?.into())
}

/// Mounts a directory so that its files belong to the IDs of a user namespace.
#[allow(unsafe_code, reason = "only libc has mount_setattr")]
fn bind_mapped(from: &Path, to: &Path, users: &OwnedFd, is_read_only: bool) -> io::Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = mount::open_tree(CWD, from, flags)?;
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP | (libc::MOUNT_ATTR_RDONLY * u64::from(is_read_only)),
        attr_clr: 0,
        propagation: 0,
        userns_fd: users.as_raw_fd().cast_unsigned().into(),
    };
    let (call, fd, size) = (
        libc::SYS_mount_setattr,
        tree.as_raw_fd(),
        size_of_val(&attributes),
    );
    let (path, attributes) = (c"".as_ptr(), &raw const attributes);
    // SAFETY: the kernel reads an empty path, and attributes of the given size.
    if unsafe { libc::syscall(call, fd, path, libc::AT_EMPTY_PATH, attributes, size) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(mount::move_mount(tree, c"", CWD, to, flags)?)
}

/// The calling thread has a working directory of its own.
fn mount_one(source: &Mount, target: &Path, users: Option<&OwnedFd>) -> io::Result<()> {
    let options = Options::parse(&source.options);
    let is_read_only = options.flags.contains(MountFlags::RDONLY);
    let mount = |data: String| {
        if data.len() > OPTIONS_BYTES_MAX {
            return Err(io::Error::other("the image has too many layers"));
        }
        let (data, flags) = (CString::new(data)?, options.flags);
        mount::mount(&source.source, target, &source.type_, flags, &*data)?;
        if is_read_only && flags.contains(MountFlags::BIND) {
            mount::mount_remount(target, flags, "")?;
        }
        Ok(())
    };
    match (users, options.layers_dir()) {
        (Some(users), None) => bind_mapped(source.source.as_ref(), target, users, is_read_only),
        (Some(users), Some(dir)) => {
            // The overlay keeps its own copies of this mount.
            let mapped = target.with_file_name(MAPPED_LAYERS);
            fs::create_dir(&mapped)?;
            bind_mapped(dir, &mapped, users, true)?;
            let entered = std::env::set_current_dir(&mapped);
            let mounted = entered.and_then(|()| mount(options.data(Some(dir))));
            mount::unmount(&mapped, UnmountFlags::DETACH)?;
            fs::remove_dir(&mapped).and(mounted)
        }
        (None, Some(dir)) if options.data(None).len() > OPTIONS_BYTES_MAX => {
            std::env::set_current_dir(dir)?;
            mount(options.data(Some(dir)))
        }
        (None, _) => mount(options.data(None)),
    }
}

/// Removes what a shim has left that was killed in [`mount_all`].
pub(crate) fn unmount_layers(bundle: &Bundle) {
    let _not_mounted = mount::unmount(bundle.file(MAPPED_LAYERS), UnmountFlags::DETACH);
}

/// Mounts on a thread, as the disk may be busy.
#[allow(unsafe_code, reason = "the thread changes its working directory")]
pub(crate) async fn mount_all(mounts: &[Mount], bundle: &Bundle) -> Result<()> {
    for source in mounts.iter().cloned() {
        if !source.target.is_empty() {
            return Err(Error::Unsupported("a root of several parts"));
        }
        let options = Options::parse(&source.options);
        let maps = options.uid_map.zip(options.gid_map);
        let users = maps.map(|(uids, gids)| user_namespace(&uids, &gids));
        let users = users.transpose().to("map the owners of the image")?;
        let (target, (done, result)) = (bundle.file("rootfs"), oneshot::channel());
        let mount = move || {
            // SAFETY: the table of files stays shared.
            unsafe { unshare_unsafe(UnshareFlags::FS)? };
            fs::create_dir_all(&target)?;
            mount_one(&source, &target, users.as_ref())
        };
        let thread = std::thread::Builder::new().spawn(move || _ = done.send(mount()));
        thread.to("start a thread")?;
        let result = result.await.expect("a panic ends the process");
        result.to("mount the root of the container")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_shortened_and_other_options_pass() {
        let all = [
            "index=off",
            "lowerdir=/d/snapshots/12/fs:/d/snapshots/1/fs",
            "uidmap=0:65536:65536",
            "ro",
            "context=\"a:b:c:s0:c1,c2\"",
        ];
        let options = Options::parse(&all.map(String::from));
        assert_eq!(options.flags, MountFlags::RDONLY);
        assert_eq!(options.uid_map.as_deref(), Some("0:65536:65536"));
        assert_eq!(options.layers_dir(), Some(Path::new("/d/snapshots")));
        let short = "index=off,context=\"a:b:c:s0:c1,c2\",lowerdir=12/fs:1/fs";
        assert_eq!(options.data(options.layers_dir()), short);
        assert!(options.data(None).ends_with(all[1]));
    }
}
