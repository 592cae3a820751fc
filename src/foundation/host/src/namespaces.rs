//! Runs code in new Linux namespaces, so that several cluster nodes can run on one host.

use std::io;

use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::UnshareFlags;

/// Calls a function on a thread with new mount, network, UTS and IPC namespaces. The first child
/// process of the thread becomes process 1 of a new PID namespace: when it exits, the kernel kills
/// all processes in it. Mounts do not propagate to or from the host. Needs root.
///
/// # Errors
/// The kernel refuses, usually because the process is not root.
pub fn run_in_new_namespaces<R: Send>(f: impl FnOnce() -> R + Send) -> io::Result<R> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            unshare()?;
            Ok(f())
        });
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[allow(unsafe_code, reason = "unshare is unsafe only with the flag FILES")]
fn unshare() -> io::Result<()> {
    let kinds = UnshareFlags::NEWPID
        | UnshareFlags::NEWNS
        | UnshareFlags::NEWNET
        | UnshareFlags::NEWUTS
        | UnshareFlags::NEWIPC;
    // SAFETY: the table of file descriptors stays shared, as `kinds` lacks FILES; the other flags
    // do not affect memory safety.
    unsafe { rustix::thread::unshare_unsafe(kinds) }?;
    // Mounts do not propagate to or from the host, but they are shared within the new namespace,
    // because containers can request propagation.
    for propagation in [
        MountPropagationFlags::PRIVATE,
        MountPropagationFlags::SHARED,
    ] {
        mount_change("/", propagation | MountPropagationFlags::REC)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_child_is_process_1_with_its_own_network_and_mounts() {
        let dir = tempfile::tempdir().expect("a directory");
        let script = format!(
            "echo $$; tail -n +3 /proc/thread-self/net/dev | wc -l; mount -t tmpfs x {0} && touch {0}/inside && ls {0}",
            dir.path().display()
        );
        let out = run_in_new_namespaces(|| {
            std::process::Command::new("sh")
                .args(["-c", &script])
                .output()
        });
        let out = out.expect("tests run as root").expect("sh runs");
        assert_eq!(
            String::from_utf8_lossy(&out.stdout),
            "1\n1\ninside\n",
            "{}",
            String::from_utf8_lossy(&out.stderr)
        );
        let outside = std::fs::read_dir(dir.path()).expect("readable").count();
        assert_eq!(outside, 0, "the mount has propagated to the host");
    }
}
