//! The standard output of commands. If the reader of the pipe closes it, as `head` does, the
//! command exits without an error message.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use indicatif::{ProgressBar, ProgressStyle};

/// Standard output with errors that [`is_broken_pipe`] recognizes.
pub(crate) struct Output(io::Stdout);

/// The cause of write errors after the reader has closed the pipe.
#[derive(Debug, thiserror::Error)]
#[error("the output is closed")]
struct Closed;

pub(crate) fn stdout() -> Output {
    Output(io::stdout())
}

/// Prints a line that may quote the cluster.
///
/// # Errors
/// The output is closed.
pub(crate) fn print(line: &str) -> Result<()> {
    Ok(writeln!(stdout(), "{}", crate::report::printable(line))?)
}

/// Lets only its owner read the file to which the standard output is redirected, if there is one.
///
/// # Errors
/// The file's mode cannot be changed.
pub(crate) fn make_private() -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if file.metadata()?.is_file() {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// The option of commands that destroy something.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Confirmation {
    /// Does not ask before it does what cannot be undone
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl Confirmation {
    /// Prints a warning, and asks whether to go on.
    ///
    /// # Errors
    /// The answer is not yes, or there is no terminal.
    pub(crate) fn ask(self, warning: &str) -> Result<()> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            bail!("{warning}. Confirm with --yes");
        }
        write!(io::stderr(), "Warning: {warning}.\nGo on? [y/N] ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if !matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
            bail!("nothing was changed");
        }
        Ok(())
    }
}

#[allow(clippy::print_stderr, reason = "errors of commands")]
pub(crate) fn print_error(text: &str) {
    // Errors quote the cluster, and so its nodes.
    text.lines()
        .for_each(|line| eprintln!("{}", crate::report::printable(line)));
}

/// Shows on a terminal that work goes on until it is dropped.
pub(crate) fn progress(message: &str) -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {msg} {elapsed}").expect("a template");
    let bar = ProgressBar::new_spinner()
        .with_style(style)
        .with_message(message.to_owned());
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// Says on the standard error what a command waits for, also in a log or under terraform.
pub(crate) struct WaitNotice {
    subject: String,
    last_at: Instant,
    last_state: Option<String>,
}

impl WaitNotice {
    /// The time before the first line, and between lines that differ.
    const INTERVAL_MIN: Duration = Duration::from_secs(10);
    /// The time after which the same line is repeated.
    const INTERVAL_MAX: Duration = Duration::from_mins(1);

    /// `subject` completes "waiting for".
    pub(crate) fn new(subject: impl Into<String>) -> WaitNotice {
        WaitNotice {
            subject: subject.into(),
            last_at: Instant::now(),
            last_state: None,
        }
    }

    /// Prints why the wait goes on, if a line is due.
    pub(crate) fn report(&mut self, state: &str) {
        if let Some(line) = self.line_at(Instant::now(), state) {
            print_error(&line);
        }
    }

    fn line_at(&mut self, now: Instant, state: &str) -> Option<String> {
        let interval = if self.last_state.as_deref() == Some(state) {
            Self::INTERVAL_MAX
        } else {
            Self::INTERVAL_MIN
        };
        if now < self.last_at + interval {
            return None;
        }
        (self.last_at, self.last_state) = (now, Some(state.to_owned()));
        Some(format!("waiting for {}: {state}", self.subject))
    }
}

fn tag_broken_pipe(e: io::Error) -> io::Error {
    match e.kind() {
        ErrorKind::BrokenPipe => io::Error::new(ErrorKind::BrokenPipe, Closed),
        _ => e,
    }
}

impl Write for Output {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.write(buf).map_err(tag_broken_pipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(tag_broken_pipe)
    }
}

/// Whether a command failed only because its output was closed.
pub(crate) fn is_broken_pipe(e: &anyhow::Error) -> bool {
    e.chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref())
        .any(<dyn std::error::Error + Send + Sync>::is::<Closed>)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_reports_changes_soon_and_repeats_itself_rarely() {
        let mut notice = WaitNotice::new("a master");
        let start = notice.last_at;
        let lines = (0..=100).filter_map(|second| {
            let state = if second < 25 { "no route" } else { "refused" };
            let line = notice.line_at(start + Duration::from_secs(second), state)?;
            Some(format!("{second} {line}"))
        });
        let want = [
            "10 waiting for a master: no route",
            "25 waiting for a master: refused",
            "85 waiting for a master: refused",
        ];
        assert_eq!(Vec::from_iter(lines), want);
    }
}
