//! [`Error`].

use std::path::PathBuf;
use std::time::Duration;

pub(crate) const SOCKET_TIMEOUT: Duration = Duration::from_secs(60);

/// An error of starting or reaching containerd.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A binary is not installed.
    #[error("{} is missing; on Debian: apt-get install -y {package}", binary.display())]
    BinaryMissing {
        /// The binary.
        binary: PathBuf,
        /// The Debian package that contains it.
        package: &'static str,
    },
    /// A runtime of the settings is not installed.
    #[error("the runtime {name} is missing, as {} is not an executable file; install it, or remove it from runtime.handlers", binary.display())]
    HandlerMissing {
        /// The runtime.
        name: String,
        /// Its binary.
        binary: PathBuf,
    },
    /// The default runtime is none of the machine's.
    #[error("runtime.defaultHandler is {name}, and this machine has only {}; install it, or name its binary in runtime.handlers", known.join(", "))]
    DefaultHandlerUnknown {
        /// The default runtime.
        name: String,
        /// The machine's runtimes.
        known: Vec<String>,
    },
    /// A file or directory could not be created or written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A program could not be started.
    #[error("cannot run {program}")]
    Spawn {
        /// The program with its subcommand.
        program: String,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A program exited with an error.
    #[error("{program} failed: {message}")]
    CommandFailed {
        /// The program with its subcommand.
        program: String,
        /// The program's standard error.
        message: String,
    },
    /// No process listens on the socket, or the connection was refused.
    #[error("containerd cannot be reached at {}; is the node running, and does it run pods (a master alone does not)?", socket.display())]
    Unreachable {
        /// The socket.
        socket: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The socket does not accept connections in time.
    #[error("containerd did not respond at {} within {} s; see its log {}", socket.display(), SOCKET_TIMEOUT.as_secs(), log.display())]
    SocketTimeout {
        /// The socket.
        socket: PathBuf,
        /// Containerd's log.
        log: PathBuf,
    },
}
