//! What a process keeps when it replaces its program: its alarm and its children.

use std::fs;

use rustix::process::{Pid, WaitOptions, waitpid};

/// Has the kernel end this process after a number of seconds, whatever program it runs by then.
/// 0 cancels that.
#[allow(unsafe_code, reason = "only libc has alarm")]
pub fn set_alarm(seconds: u32) {
    // SAFETY: `alarm` takes no pointers, and cannot fail.
    unsafe { libc::alarm(seconds) };
}

/// Reaps the children of this process's earlier program when they exit. It has to be called before
/// this program starts any.
pub fn reap_inherited_children() {
    let own = std::process::id();
    let is_child = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains(&format!("\nPPid:\t{own}\n"))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    for child in pids.filter(is_child).filter_map(Pid::from_raw) {
        let wait = move || {
            while waitpid(Some(child), WaitOptions::empty())
                .is_err_and(|e| e == rustix::io::Errno::INTR)
            {}
        };
        if let Err(error) = std::thread::Builder::new()
            .name("reaper".into())
            .spawn(wait)
        {
            tracing::warn!(%error, "a child of the earlier program will stay a zombie");
        }
    }
}
