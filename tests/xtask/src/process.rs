//! Runs programs, with errors that name the command.

use std::ffi::OsStr;
use std::io::{Seek, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// A command with its first arguments, which are separated by white space.
///
/// It lacks the variables in which `cargo run` describes this package. Build scripts such as ring's
/// watch them, so a nested cargo would compile these crates and all their users again.
pub fn command(program: impl AsRef<OsStr>, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Looks for a program in the directories of `PATH`, and in those of administrators.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    directories.map(|dir| dir.join(name)).find(|p| p.is_file())
}

/// Runs a command to its end. Each method fails if it cannot start or its exit code is not 0.
pub trait Run {
    /// Passes its output on.
    fn run(&mut self) -> Result<()>;
    /// Returns its standard output without the last line breaks. An error has all its output.
    fn read(&mut self) -> Result<String>;
    /// Like [`Run::read`], with this text as its standard input.
    fn read_with_input(&mut self, input: &str) -> Result<String>;
}

impl Run for Command {
    fn run(&mut self) -> Result<()> {
        let status = self.status();
        let status = status.with_context(|| format!("cannot run `{}`", command_line(self)))?;
        ensure!(status.success(), "`{}`: {status}", command_line(self));
        Ok(())
    }

    fn read(&mut self) -> Result<String> {
        let output = self.output();
        let output = output.with_context(|| format!("cannot run `{}`", command_line(self)))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        ensure!(
            output.status.success(),
            "`{}`: {}\n{stdout}{}",
            command_line(self),
            output.status,
            String::from_utf8_lossy(&output.stderr).trim_end()
        );
        Ok(stdout.trim_end_matches('\n').to_owned())
    }

    fn read_with_input(&mut self, input: &str) -> Result<String> {
        let mut file = tempfile::tempfile()?;
        file.write_all(input.as_bytes())?;
        file.rewind()?;
        self.stdin(Stdio::from(file)).read()
    }
}

fn command_line(command: &Command) -> String {
    let words = [command.get_program()].into_iter();
    let words = words.chain(command.get_args()).map(OsStr::to_string_lossy);
    words.collect::<Vec<_>>().join(" ")
}
