//! What a process keeps when it replaces its program: its alarm and its children.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{fs, io};

use rustix::process::{Pid, WaitOptions, waitpid};

/// Replaces the program of this process. If that fails, the process goes on as before.
#[allow(unsafe_code, reason = "only libc has signal")]
pub fn replace_program(command: &mut Command) -> io::Error {
    let error = command.exec();
    // `exec` has made SIGPIPE fatal for the new program, and a server would die of a closed socket.
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    error
}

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

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_process_survives_a_closed_pipe_after_a_missing_program() {
        let error = replace_program(&mut Command::new("/nonexistent/kontiki"));
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        let (reader, mut writer) = io::pipe().unwrap();
        drop(reader);
        // More than the pipe holds: a child of another test can have the reader for a moment.
        let error = writer.write_all(&vec![0; 1 << 20]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
