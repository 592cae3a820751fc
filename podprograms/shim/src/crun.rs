//! Makes containers of crun behave as those of runc do.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::fs::{Mode, OFlags, ResolveFlags, StatVfsMountFlags, openat2, statvfs};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::Value;

/// The part of a container's list of users that is searched.
const PASSWD_BYTES_MAX: u64 = 4 << 20;

/// crun refuses cgroup v1 if the kernel has left a controller to v2. Containers do not use that
/// one, so crun runs in a mount namespace without it.
#[allow(unsafe_code, reason = "the namespace is for the child alone")]
pub(crate) fn hide_cgroup_v2(command: &mut Command) {
    let controllers = fs::read("/sys/fs/cgroup/unified/cgroup.controllers");
    if controllers.is_ok_and(|list| !list.is_empty()) {
        let hide = || -> io::Result<()> {
            // SAFETY: the table of files stays as it is.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS)? };
            mount_change(c"/sys/fs/cgroup", MountPropagationFlags::PRIVATE)?;
            Ok(unmount(c"/sys/fs/cgroup/unified", UnmountFlags::DETACH)?)
        };
        // SAFETY: `hide` only makes system calls.
        unsafe { command.pre_exec(hide) };
    }
}

/// crun leaves a further process of a container the OOM score that it has itself, and with the
/// shim's the kernel would kill the application first.
#[allow(unsafe_code, reason = "the score is for the child alone")]
pub(crate) fn pass_on_oom_score(command: &mut Command, score: i64) {
    let text = score.to_string();
    let set = move || {
        let file = rustix::fs::open(
            c"/proc/self/oom_score_adj",
            OFlags::WRONLY | OFlags::CLOEXEC,
            Mode::empty(),
        );
        // Only a lower score can be refused.
        let _ = file.and_then(|file| rustix::io::write(file, text.as_bytes()));
        Ok(())
    };
    // SAFETY: `set` only makes system calls.
    unsafe { command.pre_exec(set) };
}

/// crun mounts a writable directory again with only the flags that the specification names, and so
/// would drop the `noexec` of `/dev/shm`.
fn keep_mount_restrictions(mount: &mut Value) {
    let source = mount["source"].as_str().map(statvfs);
    let Some(options) = mount.get_mut("options").and_then(Value::as_array_mut) else {
        return;
    };
    let has = |options: &[Value], name: &str| options.iter().any(|option| option == name);
    let is_writable_bind = (has(options, "bind") || has(options, "rbind")) && !has(options, "ro");
    let Some(Ok(source)) = source.filter(|_| is_writable_bind) else {
        return;
    };
    for (flag, name) in [
        (StatVfsMountFlags::NOSUID, "nosuid"),
        (StatVfsMountFlags::NODEV, "nodev"),
        (StatVfsMountFlags::NOEXEC, "noexec"),
    ] {
        if source.f_flag.contains(flag) && !has(options, name) && !has(options, &name[2..]) {
            options.push(name.into());
        }
    }
}

/// Whether a container's `/etc/passwd` lacks a user.
fn is_unknown_user(root: &Path, uid: u64) -> io::Result<bool> {
    let (flags, resolve) = (
        OFlags::CLOEXEC,
        ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
    );
    let path = match openat2(
        File::open(root)?,
        "etc/passwd",
        flags | OFlags::PATH,
        Mode::empty(),
        resolve,
    ) {
        Err(rustix::io::Errno::NOENT) => return Ok(true),
        path => File::from(path?),
    };
    // To open a device or a FIFO may block.
    if !path.metadata()?.is_file() {
        return Ok(true);
    }
    let file = File::open(format!("/proc/self/fd/{}", path.as_raw_fd()))?;
    let uid = uid.to_string();
    for line in BufReader::new(file.take(PASSWD_BYTES_MAX)).split(b'\n') {
        if line?.split(|byte| *byte == b':').nth(2) == Some(uid.as_bytes()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Older versions of crun leave `HOME` empty for a user that the image does not know.
pub(crate) fn set_default_home(process: &mut Value, root: &Path) {
    let uid = process["user"]["uid"].as_u64().unwrap_or_default();
    let Some(variables) = process.get_mut("env").and_then(Value::as_array_mut) else {
        return;
    };
    let is_home = |variable: &Value| variable.as_str().is_some_and(|v| v.starts_with("HOME="));
    if uid != 0 && !variables.iter().any(is_home) && is_unknown_user(root, uid).unwrap_or(false) {
        variables.push("HOME=/".into());
    }
}

/// Adapts the specification of a container whose root is mounted.
pub(crate) fn adapt_spec(spec: &mut Value, bundle: &Path) {
    let mut has_own_users = false;
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        keep_mount_restrictions(mount);
        let destination = mount["destination"].as_str().unwrap_or_default();
        has_own_users |= Path::new("/etc/passwd").starts_with(destination);
    }
    let root = bundle.join(spec["root"]["path"].as_str().unwrap_or_default());
    if !has_own_users {
        set_default_home(&mut spec["process"], &root);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_user_without_an_entry_gets_the_root_as_home() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("users"), "web:x:7:7::/srv:/bin/sh\n").unwrap();
        std::os::unix::fs::symlink("/users", root.path().join("etc/passwd")).unwrap();
        let variables = |uid: u32, given: &[&str]| {
            let mut process = json!({"user": {"uid": uid}, "env": given});
            set_default_home(&mut process, root.path());
            process["env"].take()
        };
        assert_eq!(variables(7, &[]), json!([]));
        assert_eq!(variables(8, &[]), json!(["HOME=/"]));
        assert_eq!(variables(8, &["HOME=/a"]), json!(["HOME=/a"]));
    }
}
