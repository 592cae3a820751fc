//! Runs programs of the host with input, a timeout, and errors that name the package of a missing
//! program.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The timeout of all programs. The slowest call is nft with a rule set of ten thousand Services,
/// which takes about a second. The first call of nft also waits until the kernel has loaded its
/// modules: an overloaded or emulated machine needs more than half a minute for that.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Longer error output is truncated.
const ERROR_TEXT_CHARS_MAX: usize = 2000;

/// A program could not be run, or failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The program is not installed.
    #[error("{program} is not installed; on Debian: apt-get install {package}")]
    Missing {
        /// The program.
        program: &'static str,
        /// The Debian package that contains it.
        package: &'static str,
    },
    /// The program could not be started, or its pipes failed.
    #[error("cannot run {program}")]
    Io {
        /// The program.
        program: &'static str,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The program did not exit in time and was killed.
    #[error("{program} did not exit within {} s", TIMEOUT.as_secs())]
    Timeout {
        /// The program.
        program: &'static str,
    },
    /// The program exited with an error.
    #[error("{program} failed: {stderr}")]
    Failed {
        /// The program.
        program: &'static str,
        /// `None` if a signal has ended it.
        exit_code: Option<i32>,
        /// The beginning of the program's standard error.
        stderr: String,
    },
}

/// A program of the host.
#[derive(Clone, Copy, Debug)]
pub struct HostProgram {
    /// The name, which is looked up in PATH, `/usr/sbin` and `/sbin`.
    pub name: &'static str,
    /// The Debian package that contains the program.
    pub package: &'static str,
}

impl HostProgram {
    /// Runs the program and returns its standard output.
    ///
    /// # Errors
    /// The program is missing, cannot be run, exceeds the timeout, or fails.
    pub async fn run(self, args: &[&str], input: &[u8]) -> Result<Vec<u8>, CommandError> {
        let program = self.name;
        let io_error = |source| CommandError::Io { program, source };
        let mut child = Command::new(self.path())
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|e| match e.kind() {
                std::io::ErrorKind::NotFound => CommandError::Missing {
                    program,
                    package: self.package,
                },
                _ => io_error(e),
            })?;
        let mut stdin = child.stdin.take().expect("standard input is piped");
        let write_input = async move {
            // A program that exits without reading its input reports the reason on standard error,
            // which is the better message.
            let _ = stdin.write_all(input).await;
        };
        let finished = async { tokio::join!(write_input, child.wait_with_output()).1 };
        let output = tokio::time::timeout(TIMEOUT, finished)
            .await
            .map_err(|_| CommandError::Timeout { program })?
            .map_err(io_error)?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let text = String::from_utf8_lossy(&output.stderr);
        let stderr = text.trim().chars().take(ERROR_TEXT_CHARS_MAX).collect();
        Err(CommandError::Failed {
            program,
            exit_code: output.status.code(),
            stderr,
        })
    }

    /// Finds the program, also in the `sbin` directories, which are often missing from the PATH of
    /// services.
    fn path(self) -> std::path::PathBuf {
        let in_path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&in_path)
            .chain(["/usr/sbin", "/sbin"].map(Into::into))
            .map(|dir| dir.join(self.name))
            .find(|p| p.is_file())
            .unwrap_or_else(|| self.name.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_about_a_missing_program_names_its_package() {
        let program = HostProgram {
            name: "kontiki-no-such-program",
            package: "no-such-package",
        };
        let e = program.run(&[], b"").await.expect_err("it does not exist");
        assert!(
            e.to_string().contains("apt-get install no-such-package"),
            "{e}"
        );
    }

    #[tokio::test]
    async fn input_output_and_failure_are_passed_on() {
        let sh = HostProgram {
            name: "sh",
            package: "dash",
        };
        assert_eq!(
            sh.run(&["-c", "cat"], b"hello").await.expect("cat works"),
            b"hello"
        );
        let e = sh
            .run(&["-c", "echo bad >&2; exit 3"], b"")
            .await
            .expect_err("it exits with 3");
        assert_eq!(e.to_string(), "sh failed: bad");
    }
}
