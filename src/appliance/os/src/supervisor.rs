//! Runs the node's program (the `kontiki` process), restarts it when it exits, and writes its
//! output to a rotated log file.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{Backoff, CancellationToken};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// The log file of the node's program.
pub const LOG_FILE: &str = "/var/log/kontiki.log";
const RESTART_DELAY_INITIAL: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// A program that has run for this long resets the restart backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// How long the program has to exit after SIGTERM: a master transfers its leadership and closes its
/// store. This is shorter than the shutdown timeout of a task group.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// How long output is still read after the program has exited.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The log is rotated at this size; one old file is kept.
const LOG_BYTES_MAX: u64 = 16 << 20;
/// The number of lines kept in memory.
const LINES_MAX: usize = 1000;

/// The log of a program: a rotated file, and its last lines in memory. Clones share it.
#[derive(Clone, Debug)]
pub struct ProgramLog {
    path: PathBuf,
    lines: Arc<Mutex<VecDeque<String>>>,
}

impl ProgramLog {
    /// A log that appends to this file.
    pub fn new(path: impl Into<PathBuf>) -> ProgramLog {
        ProgramLog {
            path: path.into(),
            lines: Arc::default(),
        }
    }

    /// The last lines.
    pub fn tail(&self, count: usize) -> Vec<String> {
        let lines = self.lines.lock();
        lines.iter().rev().take(count).rev().cloned().collect()
    }

    /// Logs the output of the program until its end.
    async fn record(&self, output: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut output = BufReader::new(output);
        let mut file = self.open().await.ok();
        let (mut line, mut is_failing) = (Vec::new(), false);
        while output.read_until(b'\n', &mut line).await? > 0 {
            // A full disk must not stop the reading, or the program's writes to its output would
            // fail.
            let result = self.append(&mut file, &line).await;
            if !is_failing && let Err(e) = &result {
                tracing::error!(log = %self.path.display(), error = %e, "cannot write the log");
            }
            is_failing = result.is_err();
            let text = String::from_utf8_lossy(&line).trim_end().to_owned();
            let mut lines = self.lines.lock();
            if lines.len() == LINES_MAX {
                lines.pop_front();
            }
            lines.push_back(text);
            line.clear();
        }
        Ok(())
    }

    /// Appends a line to the open file, which is given with its size. After an error the file is
    /// closed, and the next call opens it again.
    async fn append(&self, opened: &mut Option<(File, u64)>, line: &[u8]) -> io::Result<()> {
        let (mut file, mut size) = match opened.take() {
            Some(opened) => opened,
            None => self.open().await?,
        };
        if size > LOG_BYTES_MAX {
            tokio::fs::rename(&self.path, self.path.with_extension("old.log")).await?;
            (file, size) = self.open().await?;
        }
        file.write_all(line).await?;
        file.flush().await?;
        *opened = Some((file, size + line.len() as u64));
        Ok(())
    }

    async fn open(&self) -> io::Result<(File, u64)> {
        let mut options = File::options();
        let file = options.append(true).create(true).open(&self.path).await?;
        let size = file.metadata().await?.len();
        Ok((file, size))
    }
}

/// Runs a program until the token is cancelled, and then terminates it. It is restarted when it
/// exits; `on_exit` receives the reason. Its standard error is logged.
pub async fn supervise(
    command: impl Fn() -> Command,
    log: &ProgramLog,
    token: &CancellationToken,
    on_exit: impl Fn(String),
) {
    let mut backoff = Backoff::new(RESTART_DELAY_INITIAL, RESTART_DELAY_MAX);
    while !token.is_cancelled() {
        let started_at = Instant::now();
        match run(command(), log, token).await {
            Ok(_) if token.is_cancelled() => return,
            // The last line is usually the error with which the program exited.
            Ok(status) => on_exit(log.tail(1).pop().unwrap_or_else(|| status.to_string())),
            Err(e) => on_exit(format!("cannot run the binary: {e}")),
        }
        if started_at.elapsed() > BACKOFF_RESET_AFTER {
            backoff.reset();
        }
        token.run_until_cancelled(sleep(backoff.next_delay())).await;
    }
}

async fn run(
    mut command: Command,
    log: &ProgramLog,
    token: &CancellationToken,
) -> io::Result<ExitStatus> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = child.stderr.take().expect("standard error is piped");
    let recording = log.record(output);
    let kill_timer = sleep(STOP_TIMEOUT);
    tokio::pin!(recording, kill_timer);
    let (mut is_recorded, mut is_terminating) = (false, false);
    loop {
        tokio::select! {
            () = token.cancelled(), if !is_terminating => {
                is_terminating = true;
                kill_timer.as_mut().reset(Instant::now() + STOP_TIMEOUT);
                terminate(&child);
            }
            () = &mut kill_timer, if is_terminating => child.kill().await?,
            // Child processes may keep the pipe open after the program has exited.
            status = child.wait() => {
                if !is_recorded {
                    let _rest = timeout(OUTPUT_DRAIN_TIMEOUT, &mut recording).await;
                }
                return status;
            }
            result = &mut recording, if !is_recorded => {
                is_recorded = true;
                if let Err(e) = result {
                    tracing::error!(error = %e, "cannot read the output of the process");
                }
            }
        }
    }
}

fn terminate(child: &Child) {
    let id = child.id().and_then(|id| id.try_into().ok());
    if let Some(pid) = id.and_then(Pid::from_raw) {
        // The process may have exited in the meantime.
        let _exited = kill_process(pid, Signal::TERM);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &'static str) -> impl Fn() -> Command {
        move || {
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", script]);
            shell
        }
    }

    async fn exit_reasons(
        script: &'static str,
        log: &ProgramLog,
        exit_count: usize,
    ) -> Vec<String> {
        let (token, reasons) = (CancellationToken::new(), Mutex::new(Vec::new()));
        let on_exit = |why| {
            reasons.lock().push(why);
            if reasons.lock().len() == exit_count {
                token.cancel();
            }
        };
        supervise(shell(script), log, &token, on_exit).await;
        reasons.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn a_program_that_exits_is_restarted_and_its_last_line_is_the_reason() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = ProgramLog::new(dir.path().join("node.log"));
        let reasons = exit_reasons("echo hello >&2; echo no disk >&2; exit 1", &log, 2).await;
        assert_eq!(reasons, ["no disk", "no disk"]);
        assert_eq!(log.tail(2), ["hello", "no disk"]);
        let file = std::fs::read_to_string(&log.path).expect("a log");
        assert_eq!(file, "hello\nno disk\n".repeat(2));
    }

    #[tokio::test]
    async fn a_cancelled_program_is_terminated_gracefully() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = ProgramLog::new(dir.path().join("node.log"));
        let token = CancellationToken::new();
        let script = "trap 'echo bye >&2; exit' TERM; echo up >&2; while :; do sleep 0.01; done";
        let running = supervise(shell(script), &log, &token, |why| panic!("{why}"));
        let stopping = async {
            while log.tail(1).is_empty() {
                sleep(Duration::from_millis(5)).await;
            }
            token.cancel();
        };
        tokio::join!(running, stopping);
        assert_eq!(log.tail(2), ["up", "bye"]);
    }

    #[tokio::test]
    async fn output_is_read_although_the_log_cannot_be_opened_or_rotated() {
        let dir = tempfile::tempdir().expect("a directory");
        let full = std::fs::File::create(dir.path().join("full.log")).expect("a file");
        full.set_len(LOG_BYTES_MAX + 1).expect("a sparse file");
        std::fs::create_dir(dir.path().join("full.old.log")).expect("a directory");
        for name in ["missing/node.log", "full.log"] {
            let log = ProgramLog::new(dir.path().join(name));
            log.record("one\ntwo\n".as_bytes()).await.expect("read");
            assert_eq!(log.tail(2), ["one", "two"], "{name}");
        }
    }
}
