//! Makes a container look like a machine that has just booted.

use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;

use anyhow::{Context, Result};
use kontiki_host::mounts::MountEntry;
use kontiki_installation::CONTAINER_VOLUME as VOLUME;
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind_recursive, mount_change,
    mount_remount, unmount,
};
use rustix::thread::UnshareFlags;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The links of the image that lead into the volume.
const LINKS: [&str; 4] = [
    "/etc/cni",
    "/etc/kontiki",
    "/opt",
    "/usr/libexec/kubernetes",
];
/// How often processes are moved out of the root cgroup, which `docker exec` may enter meanwhile.
const EVACUATIONS_MAX: usize = 100;

pub(super) fn prepare(mounts: &[MountEntry]) -> Result<()> {
    // What follows must not reach the host through a shared volume.
    let propagate = |to| mount_change("/", to | MountPropagationFlags::REC);
    propagate(MountPropagationFlags::DOWNSTREAM).context("cannot separate the mounts")?;
    enter_cgroup_namespace(mounts).context("cannot give this container its own cgroups")?;
    delegate_controllers().context("cannot enable the cgroup controllers for pods")?;
    // A restart of the container keeps its files, among them sockets and process IDs.
    replace_with_tmpfs("/run", mounts).context("cannot mount /run")?;
    // Podman mounts volumes with nosuid and nodev, which the volumes of pods would inherit.
    mount_remount(VOLUME, MountFlags::BIND, "").context("cannot remount the volume")?;
    propagate(MountPropagationFlags::SHARED).context("cannot share the mounts with pods")?;
    for link in LINKS.map(Path::new) {
        if let Ok(target) = fs::read_link(link) {
            let dir = link.with_file_name(target);
            fs::create_dir_all(dir).with_context(|| format!("cannot create {}", link.display()))?;
        }
    }
    fs::create_dir_all(Path::new(VOLUME).join("lib"))?;
    // With the ID in the volume, a new container at a new address is not taken for a copy.
    kontiki_os::identity::set_machine_id().context("cannot write the machine ID")
}

/// Makes the container's cgroups the roots of all hierarchies, unless the engine has. Otherwise
/// pods would be outside of its limits, and beside those of other nodes.
fn enter_cgroup_namespace(mounts: &[MountEntry]) -> Result<()> {
    let own = fs::read_to_string("/proc/self/cgroup")?;
    if own.lines().all(|line| line.ends_with(":/")) {
        return Ok(());
    }
    #[allow(deprecated, reason = "it is unsound only with the flag FILES")]
    rustix::thread::unshare(UnshareFlags::NEWCGROUP)?;
    let is_hierarchy =
        |m: &&MountEntry| m.file_system.starts_with("cgroup") && m.path.starts_with(CGROUP_ROOT);
    for hierarchy in mounts.iter().filter(is_hierarchy) {
        // A hierarchy of v1 is identified by its controllers, as in `4:cpu,cpuacct:/`.
        let mut controllers = own.lines().filter_map(|line| line.split(':').nth(1));
        let options = controllers.find(|list| list.split(',').all(|c| hierarchy.has_option(c)));
        let options = CString::new(options.unwrap_or_default())?;
        let (path, kind) = (&hierarchy.path, hierarchy.file_system.as_str());
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        unmount(path, UnmountFlags::DETACH)
            .and_then(|()| mount(kind, path, kind, flags, options.as_c_str()))
            .with_context(|| format!("cannot mount {}", path.display()))?;
    }
    Ok(())
}

/// In cgroup v2, only a group without processes passes controllers on. The real root is exempt,
/// but not that of a namespace.
fn delegate_controllers() -> Result<()> {
    let root = Path::new(CGROUP_ROOT);
    let Ok(available) = fs::read_to_string(root.join("cgroup.controllers")) else {
        return Ok(());
    };
    let enable = Vec::from_iter(available.split_whitespace().map(|name| format!("+{name}")));
    let leaf = root.join("init");
    fs::create_dir_all(&leaf)?;
    let mut enabled = Ok(());
    for _ in 0..EVACUATIONS_MAX {
        for pid in fs::read_to_string(root.join("cgroup.procs"))?.lines() {
            let _exited = fs::write(leaf.join("cgroup.procs"), pid);
        }
        enabled = fs::write(root.join("cgroup.subtree_control"), enable.join(" "));
        if enabled.is_ok() {
            break;
        }
    }
    Ok(enabled?)
}

/// Mounts an empty tmpfs, and keeps the mounts below it, such as `/run/secrets`.
fn replace_with_tmpfs(dir: &str, mounts: &[MountEntry]) -> Result<()> {
    let is_below = |path: &&Path| path.starts_with(dir) && *path != Path::new(dir);
    let paths = mounts.iter().map(|m| m.path.as_path()).filter(is_below);
    let open = |path| {
        let flags = rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC;
        let opened = rustix::fs::open(path, flags, rustix::fs::Mode::empty())?;
        Ok((path, File::from(opened)))
    };
    let kept = paths.map(open).collect::<Result<Vec<(&Path, File)>>>()?;
    mount(
        "tmpfs",
        dir,
        "tmpfs",
        MountFlags::NOSUID | MountFlags::NODEV,
        c"mode=0755",
    )?;
    for (path, source) in kept {
        // It has come with a mount above it.
        if path.exists() {
            continue;
        }
        if source.metadata()?.is_dir() {
            fs::create_dir_all(path)?;
        } else {
            fs::create_dir_all(path.parent().unwrap_or(path))?;
            File::create(path)?;
        }
        mount_bind_recursive(format!("/proc/self/fd/{}", source.as_raw_fd()), path)?;
    }
    Ok(())
}
