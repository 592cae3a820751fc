//! Finds the programs of the release and of the host, and runs them with input, a timeout, and
//! errors that name the package of a missing program.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The timeout of programs whose work does not grow with a disk. The slowest call is nft with a
/// rule set of ten thousand Services, which takes about a second. The first call of nft also waits
/// until the kernel has loaded its modules: an overloaded or emulated machine needs more than half
/// a minute for that.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Longer error output is truncated.
const ERROR_TEXT_CHARS_MAX: usize = 2000;
/// The subdirectory of the bundled programs that count only where the host lacks them. iptables
/// shares its tables with the host's, which may not read the rules of another version.
pub const FALLBACK_DIR: &str = "fallback";

/// Like `PATH`, it belongs to the process.
static BUNDLED_DIR: RwLock<Option<PathBuf>> = RwLock::new(None);

/// Sets the directory with the programs of the release; `None` to use only the host's.
pub fn set_bundled_dir(dir: Option<PathBuf>) {
    *BUNDLED_DIR.write().unwrap_or_else(PoisonError::into_inner) = dir;
}

/// The directory of [`set_bundled_dir`].
pub fn bundled_dir() -> Option<PathBuf> {
    let dir = BUNDLED_DIR.read().unwrap_or_else(PoisonError::into_inner);
    dir.clone()
}

/// The `PATH` of a node's programs. It has the system's directories, which that of a service often
/// lacks.
pub fn search_path() -> OsString {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    search_path_with(bundled_dir().as_deref(), inherited)
}

fn search_path_with(bundled: Option<&Path>, inherited: OsString) -> OsString {
    let dirs = (bundled.map(Path::to_owned).into_iter())
        .chain(std::env::split_paths(&inherited))
        .chain(["/usr/sbin", "/usr/bin", "/sbin"].map(PathBuf::from))
        .chain(bundled.map(|dir| dir.join(FALLBACK_DIR)));
    std::env::join_paths(dirs.filter(|dir| dir.is_absolute())).unwrap_or(inherited)
}

/// Finds the first program of this name in a `PATH`.
pub fn find_program(name: &str, path: &std::ffi::OsStr) -> Option<PathBuf> {
    let mut candidates = std::env::split_paths(path).map(|dir| dir.join(name));
    candidates.find(|file| file.is_absolute() && file.is_file())
}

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
    /// The name, which is looked up in [`search_path`].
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
        let timeout = CommandError::Timeout { program: self.name };
        let finished = tokio::time::timeout(TIMEOUT, self.run_to_end(args, input)).await;
        finished.unwrap_or(Err(timeout))
    }

    /// As [`HostProgram::run`] without a timeout, for work that grows with a disk, such as
    /// formatting it or writing its cache back. Killed programs would start over for ever.
    ///
    /// # Errors
    /// The program is missing, cannot be run, or fails.
    pub async fn run_to_end(self, args: &[&str], input: &[u8]) -> Result<Vec<u8>, CommandError> {
        let program = self.name;
        let io_error = |source| CommandError::Io { program, source };
        let path = find_program(program, &search_path());
        let mut child = Command::new(path.unwrap_or_else(|| program.into()))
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
        let ((), output) = tokio::join!(write_input, child.wait_with_output());
        let output = output.map_err(io_error)?;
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_programs_of_the_release_come_first_and_its_fallbacks_last() {
        let path = |bundled| search_path_with(bundled, "/usr/local/bin:.".into());
        assert_eq!(path(None), "/usr/local/bin:/usr/sbin:/usr/bin:/sbin");
        assert_eq!(
            path(Some(Path::new("/k"))),
            "/k:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/k/fallback"
        );
    }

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
