//! [`HeldConnections`]: connections to the runtime that stay open when the kubelet dies.
//!
//! containerd cancels a call when its connection closes. A cancelled `StartContainer` kills the
//! container, and nothing shows afterwards whether its command has run. So while containers start,
//! a sleeping process, the *holder*, has a copy of the socket, and the starts finish in any case.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{Ready, ready};
use hyper_util::rt::TokioIo;
use kontiki_host::command::{find_program, search_path};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::Instant;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

use super::CALL_TIMEOUT;

/// The name under which the program of the kubelet has to call [`hold`].
pub const HOLDER_NAME: &str = "kontiki-hold-connection";
/// How long further calls join a connection that is in use.
const SHARED_FOR: Duration = Duration::from_secs(10);
/// A holder exits once the last call on its connection has timed out.
const HOLDER_LIFETIME: Duration = CALL_TIMEOUT.saturating_add(SHARED_FOR);

/// The whole work of a holder, on a host without `sleep`.
pub fn hold() {
    let deadline = std::time::Instant::now() + HOLDER_LIFETIME;
    while let Some(remaining) = deadline.checked_duration_since(std::time::Instant::now()) {
        std::thread::park_timeout(remaining);
    }
}

/// A connection and its holder, which both end when this is dropped.
#[derive(Debug)]
pub(super) struct HeldConnection {
    pub(super) channel: Channel,
    opened_at: Instant,
}

/// Opens held connections. Concurrent calls share one, and an idle node has none.
#[derive(Debug)]
pub(super) struct HeldConnections {
    socket: PathBuf,
    newest: Mutex<Weak<HeldConnection>>,
}

impl HeldConnections {
    pub(super) fn new(socket: &Path) -> HeldConnections {
        HeldConnections {
            socket: socket.to_owned(),
            newest: Mutex::default(),
        }
    }

    /// A connection for one call.
    pub(super) fn get(&self) -> Arc<HeldConnection> {
        let mut newest = self.newest.lock();
        let shared = newest.upgrade();
        if let Some(shared) = shared.filter(|c| c.opened_at.elapsed() < SHARED_FOR) {
            return shared;
        }
        let connector = HoldingConnector {
            socket: self.socket.clone(),
            holder: None,
        };
        let endpoint = Endpoint::from_static("http://localhost");
        let connection = Arc::new(HeldConnection {
            channel: endpoint.connect_with_connector_lazy(connector),
            opened_at: Instant::now(),
        });
        *newest = Arc::downgrade(&connection);
        connection
    }
}

struct HoldingConnector {
    socket: PathBuf,
    /// Killed when it is dropped.
    holder: Option<Child>,
}

impl HoldingConnector {
    fn connect(&mut self) -> io::Result<UnixStream> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        // The connect of a Unix socket succeeds or fails at once.
        rustix::net::connect(&socket, &SocketAddrUnix::new(&self.socket)?)?;
        self.holder = spawn_holder(&socket)
            .inspect_err(|error| {
                tracing::warn!(%error, "cannot start a process that lets starts outlive the kubelet");
            })
            .ok();
        UnixStream::from_std(socket.into())
    }
}

impl Service<http::Uri> for HoldingConnector {
    type Response = TokioIo<UnixStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        ready(self.connect().map(TokioIo::new))
    }
}

fn spawn_holder(socket: &impl AsFd) -> io::Result<Child> {
    // `sleep` is cheaper to start than this program, but the node image has none.
    let mut command = if let Some(sleep) = find_program("sleep", &search_path()) {
        Command::new(sleep)
    } else {
        let mut own = Command::new("/proc/self/exe");
        own.arg0(HOLDER_NAME);
        own
    };
    command
        .arg(HOLDER_LIFETIME.as_secs().to_string())
        .stdin(socket.as_fd().try_clone_to_owned()?)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .current_dir("/")
        // A signal to the kubelet's process group must not reach it.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[tokio::test]
    async fn a_connection_is_open_until_its_holder_ends() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut connector = HoldingConnector {
            socket: dir.path().join("cri.sock"),
            holder: None,
        };
        let listener = std::os::unix::net::UnixListener::bind(&connector.socket)?;
        drop(connector.connect()?);
        let (mut server, _) = listener.accept()?;
        server.set_nonblocking(true)?;
        let open = server.read(&mut [0]).map_err(|e| e.kind());
        assert_eq!(open, Err(io::ErrorKind::WouldBlock));
        drop(connector);
        server.set_nonblocking(false)?;
        server.set_read_timeout(Some(Duration::from_secs(30)))?;
        assert_eq!(server.read(&mut [0])?, 0);
        Ok(())
    }
}
