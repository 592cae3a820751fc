//! Runs `nft` and `iptables`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::io::Errno;

use crate::error::{Context, Error};

/// The `PATH` of a service often lacks these.
const SYSTEM_DIRS: [&str; 3] = ["/usr/sbin", "/usr/bin", "/sbin"];
/// Longer error output is truncated.
const ERROR_TEXT_CHARS_MAX: usize = 1000;

pub(super) struct Program<'a> {
    pub(super) name: &'static str,
    /// Where to look first.
    pub(super) path: Option<&'a Path>,
}

impl Program<'_> {
    pub(super) fn find(&self) -> Option<PathBuf> {
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::env::split_paths(&inherited).chain(SYSTEM_DIRS.map(PathBuf::from));
        let preferred = self.path.map(Path::to_owned).into_iter();
        let mut candidates = preferred.chain(dirs.map(|dir| dir.join(self.name)));
        candidates.find(|file| file.is_absolute() && file.is_file())
    }

    /// Runs it to its end. The runtime has the timeout.
    pub(super) fn output(&self, args: &[&str], input: &str) -> Result<Output, Error> {
        let run = || {
            let mut child = Command::new(self.find().ok_or(Errno::NOENT)?)
                .args(args)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()?;
            let mut stdin = child.stdin.take().expect("it is piped");
            std::thread::scope(|scope| -> io::Result<Output> {
                // A program that exits without reading its input reports the reason itself.
                scope.spawn(move || drop(stdin.write_all(input.as_bytes())));
                child.wait_with_output()
            })
        };
        run().context(format_args!("run {}", self.name))
    }

    /// The standard output of a successful run.
    pub(super) fn run(&self, args: &[&str], input: &str) -> Result<String, Error> {
        self.stdout(&self.output(args, input)?)
    }

    pub(super) fn stdout(&self, output: &Output) -> Result<String, Error> {
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(Error::Program {
            program: self.name,
            stderr: stderr.trim().chars().take(ERROR_TEXT_CHARS_MAX).collect(),
        })
    }
}
