//! Starts the sandbox of a pod without an OCI runtime: a process that only holds its namespaces.
//!
//! Containers that share its PID namespace can inspect it. So it has no files open, no
//! capabilities, hardly a system call, and a read-only root with nothing but its program.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use rustix::fs::{Gid, Uid};
use rustix::mount::{self, MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::{self, CapabilitySet, CapabilitySets, UnshareFlags};

use crate::bundle::{Namespace, Spec, User};
use crate::cgroup::Cgroup;
use crate::error::{Context, Error, Result};
use crate::runtime::runs_on_host_kernel;

/// The file in [`root_dir`], and in the image of sandboxes.
pub(crate) const PROGRAM: &str = "pause";
/// The sysctls of an IPC namespace, apart from those of message queues.
const IPC_SYSCTLS: [&str; 8] = [
    "msgmax",
    "msgmnb",
    "msgmni",
    "sem",
    "shm_rmid_forced",
    "shmall",
    "shmmax",
    "shmmni",
];
/// Those of the program, of its start, and of the report of a failed start.
const SYSTEM_CALLS: [libc::c_long; 6] = [
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigtimedwait,
    libc::SYS_wait4,
    libc::SYS_exit_group,
    libc::SYS_execve,
    libc::SYS_write,
];
#[cfg(target_arch = "x86_64")]
const AUDIT_ARCH: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const AUDIT_ARCH: u32 = 0xc000_00b7;

/// The root of all sandboxes, which the agent writes beside the shim.
pub(crate) fn root_dir() -> PathBuf {
    PathBuf::from(std::env::args_os().next().unwrap_or_default()).with_file_name("sandbox")
}

/// Whether this is a sandbox that asks for nothing but what [`spawn`] does.
pub(crate) fn is_plain(spec: &Spec, runtime: &str) -> bool {
    let is_plain_namespace = |namespace: &Namespace| match &*namespace.kind {
        "network" => namespace.path.is_some(),
        "ipc" | "mount" | "pid" | "uts" => namespace.path.is_none(),
        _ => false,
    };
    let process = &spec.process;
    spec.annotations.container_type == "sandbox"
        && runs_on_host_kernel(runtime)
        && process.args == [format!("/{PROGRAM}")]
        && process.selinux_label.is_empty()
        && process.apparmor_profile.is_empty()
        && spec.hooks.values().all(Vec::is_empty)
        && spec.linux.namespaces.iter().all(is_plain_namespace)
}

/// The file of a sysctl below `/proc/sys`, and the kind of namespace that has its own value.
fn locate_sysctl(name: &str) -> Option<(String, &'static str)> {
    // The first separator is that of all. The other one is a dot in the name of a link.
    let separator = name.chars().find(|c| matches!(c, '.' | '/'))?;
    let parts = Vec::from_iter(name.split(separator).map(|part| part.replace('/', ".")));
    let parts = Vec::from_iter(parts.iter().map(String::as_str));
    let namespace = match parts[..] {
        _ if parts.iter().any(|part| matches!(*part, "" | "." | "..")) => return None,
        ["net", _, ..] => "network",
        ["fs", "mqueue", _] => "ipc",
        ["kernel", name] if IPC_SYSCTLS.contains(&name) => "ipc",
        ["kernel", "domainname"] => "uts",
        _ => return None,
    };
    Some((parts.join("/"), namespace))
}

fn set_sysctl(spec: &Spec, name: &str, value: &str) -> io::Result<()> {
    let place = locate_sysctl(name).filter(|(_, kind)| spec.namespace(kind).is_some());
    let (file, _) = place.ok_or_else(|| io::Error::other("it would apply to the whole node"))?;
    let path = Path::new("/proc/sys").join(file);
    let mut file = File::options().write(true).open(path)?;
    file.write_all(value.as_bytes())
}

fn join_network(path: &Path) -> io::Result<()> {
    let (pod, host) = (File::open(path)?, fs::metadata("/proc/self/ns/net")?);
    if pod.metadata()?.ino() == host.ino() {
        return Err(io::Error::other("it is that of the node"));
    }
    let kind = Some(thread::LinkNameSpaceType::Network);
    Ok(thread::move_into_link_name_space(pod.as_fd(), kind)?)
}

#[allow(unsafe_code, reason = "only this call creates namespaces")]
fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    // SAFETY: the table of files is no namespace.
    Ok(unsafe { thread::unshare_unsafe(namespaces) }?)
}

fn enter_root(dir: &Path) -> io::Result<()> {
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount::mount_change("/", private)?;
    mount::mount_bind(dir, dir)?;
    let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    mount::mount_remount(dir, flags, "")?;
    std::env::set_current_dir(dir)?;
    rustix::process::pivot_root(".", ".")?;
    mount::unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")
}

fn become_user(user: &User) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    // Root regains no capability by starting a program.
    thread::set_capabilities_secure_bits(thread::CapabilitiesSecureBits::NO_ROOT)?;
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    let none = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, none)?;
    Ok(thread::set_no_new_privs(true)?)
}

#[allow(unsafe_code, reason = "only libc has seccomp")]
fn limit_system_calls() -> io::Result<()> {
    let step = |code: u32, k, jt| libc::sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    };
    let load = |offset| step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, 0);
    let skip_if = |value, steps| step(libc::BPF_JMP | libc::BPF_JEQ, value, steps);
    let end = |action| step(libc::BPF_RET, action, 0);
    let refuse = end(libc::SECCOMP_RET_ERRNO | libc::EPERM.cast_unsigned());
    // The input begins with the number of the call and its architecture.
    let mut steps = vec![load(4), skip_if(AUDIT_ARCH, 1), refuse, load(0)];
    let calls = SYSTEM_CALLS.iter().zip((1..=SYSTEM_CALLS.len()).rev());
    steps.extend(calls.map(|(call, rest)| skip_if(*call as u32, rest as u8)));
    steps.extend([refuse, end(libc::SECCOMP_RET_ALLOW)]);
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel copies the program, which has this length.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    // The allocator must make no call now.
    std::mem::forget(steps);
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Turns the child into the sandbox, up to the start of its program.
#[allow(unsafe_code, reason = "the standard streams have no owner")]
fn isolate(spec: &Spec, cgroup: &Cgroup) -> Result<()> {
    cgroup.enter()?;
    if let Some(score) = spec.process.oom_score_adj {
        fs::write("/proc/self/oom_score_adj", score.to_string()).to("set the OOM score")?;
    }
    if let Some(path) = spec.namespace("network").and_then(|n| n.path.as_ref()) {
        join_network(path).to("join the network namespace")?;
    }
    let mut new = UnshareFlags::NEWNS;
    new.set(UnshareFlags::NEWIPC, spec.creates_namespace("ipc"));
    new.set(UnshareFlags::NEWUTS, spec.creates_namespace("uts"));
    unshare(new).to("create namespaces")?;
    if new.contains(UnshareFlags::NEWUTS) && !spec.hostname.is_empty() {
        rustix::system::sethostname(spec.hostname.as_bytes()).to("set the host name")?;
    }
    for (name, value) in &spec.linux.sysctl {
        set_sysctl(spec, name, value).to(format_args!("set the sysctl {name}"))?;
    }
    rustix::process::setsid().to("start a session")?;
    enter_root(&root_dir()).to("enter the root of the sandbox")?;
    become_user(&spec.process.user).to("change the user")?;
    for stream in 0..=2 {
        // SAFETY: nothing uses them before the program starts.
        unsafe { rustix::io::close(stream) };
    }
    limit_system_calls().to("limit the system calls")
}

#[allow(unsafe_code, reason = "the namespaces are for the child alone")]
fn spawn_isolated(spec: Spec, cgroup: Cgroup, report: OwnedFd) -> io::Result<Child> {
    let mut command = Command::new(format!("/{PROGRAM}"));
    let own_pids = File::open("/proc/self/ns/pid")?;
    let has_own_pids = spec.creates_namespace("pid");
    let prepare = move || {
        isolate(&spec, &cgroup).map_err(|error| {
            let _ = rustix::io::write(&report, error.to_string().as_bytes());
            io::Error::from(rustix::io::Errno::INVAL)
        })
    };
    // SAFETY: the child allocates, which glibc allows after a fork, and takes no other lock.
    unsafe { command.env_clear().pre_exec(prepare) };
    if !has_own_pids {
        return command.spawn();
    }
    // This applies to the next children.
    unshare(UnshareFlags::NEWPID)?;
    let child = command.spawn();
    thread::move_into_link_name_space(own_pids.as_fd(), None)
        .expect("a process can return to its own PID namespace");
    child
}

/// Starts a sandbox for which [`is_plain`] holds.
pub(crate) fn spawn(spec: Spec, cgroup: &Cgroup) -> Result<Child> {
    let (mut reader, report) = io::pipe().to("create a pipe")?;
    let child = spawn_isolated(spec, cgroup.clone(), report.into());
    child.map_err(|cause| {
        let mut message = String::new();
        let _ = reader.read_to_string(&mut message);
        Error::Io {
            action: "start the sandbox".into(),
            cause: match message.is_empty() {
                true => cause,
                false => io::Error::other(message),
            },
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sysctls_of_namespaces_have_a_file() {
        let vlan = Some(("net/ipv4/conf/eth0.5/forwarding".to_owned(), "network"));
        assert_eq!(locate_sysctl("net.ipv4.conf.eth0/5.forwarding"), vlan);
        assert_eq!(locate_sysctl("net/ipv4/conf/eth0.5/forwarding"), vlan);
        let shared_memory = Some(("kernel/shmmax".to_owned(), "ipc"));
        assert_eq!(locate_sysctl("kernel.shmmax"), shared_memory);
        for name in [
            "kernel.panic",
            "net",
            "net/../kernel/panic",
            "net.//.kernel.panic",
            "vm.swappiness",
        ] {
            assert_eq!(locate_sysctl(name), None, "{name}");
        }
        let refused = set_sysctl(&Spec::default(), "kernel.shmmax", "");
        assert!(refused.is_err_and(|e| e.to_string().contains("whole node")));
    }

    #[test]
    fn what_the_shim_does_not_implement_goes_to_the_runtime() {
        let plain = r#"{"annotations": {"io.kubernetes.cri.container-type": "sandbox"},
            "hooks": {}, "process": {"args": ["/pause"], "selinuxLabel": ""},
            "linux": {"namespaces": [{"type": "pid"}, {"type": "network", "path": "/n"}]}}"#;
        let parse = |text: &str| serde_json::from_str::<Spec>(text).expect("valid");
        assert!(is_plain(&parse(plain), "/usr/bin/crun"));
        assert!(!is_plain(&parse(plain), "/usr/bin/runsc"));
        for (old, new) in [
            ("\"sandbox\"", "\"container\""),
            ("/pause", "/bin/sleep"),
            ("Label\": \"", "Label\": \"container_t"),
            ("\"pid\"", "\"user\""),
            ("{},", "{\"prestart\": [{}]},"),
        ] {
            assert!(!is_plain(&parse(&plain.replace(old, new)), "runc"), "{new}");
        }
    }
}
