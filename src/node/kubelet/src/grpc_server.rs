//! Serves gRPC on a Unix socket, for plugins and agents of the node.

use std::convert::Infallible;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::Path;
use std::{fs, io};

use kontiki_base::Tasks;
use kontiki_base::files::ignore_not_found;
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport, ListeningSocket, call_grpc};
use tokio::net::UnixListener;
use tonic::body::Body;
use tonic::codegen::Service;

// Overwrites the HTTP/2 `:authority` of clients that send the socket path in it, which hyper would
// refuse as malformed.
mod authority;

use authority::AuthorityRewritingStream;

/// The maximum number of connections to a socket. A further one replaces an idle one, or is
/// refused.
const CONNECTIONS_MAX: usize = 256;
/// The maximum number of concurrent calls on a connection. Further calls wait.
const CALLS_MAX: u32 = 32;
/// The name of the kubelet's socket in each directory.
pub(crate) const KUBELET_SOCKET_NAME: &str = "kubelet.sock";

/// Creates the kubelet's socket after removing all sockets in the directory, which signals device
/// plugins to register again.
fn listen(dir: &Path) -> io::Result<UnixListener> {
    let mut private = fs::DirBuilder::new();
    private.recursive(true).mode(0o750).create(dir)?;
    for entry in fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|t| t.is_socket()) {
            ignore_not_found(fs::remove_file(entry.path()))?;
        }
    }
    UnixListener::bind(dir.join(KUBELET_SOCKET_NAME))
}

/// Serves on [`KUBELET_SOCKET_NAME`] in a directory. A failure to create the socket is only logged,
/// so that pods that do not need it still run.
pub(crate) fn serve<S>(dir: &Path, service: S, tasks: &Tasks)
where
    S: Service<HttpRequest, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
{
    let name = dir.join(KUBELET_SOCKET_NAME).display().to_string();
    let listener = match listen(dir) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, socket = name, "cannot listen"),
    };
    let mut server = HttpListener::new(HttpTransport::Http2);
    server.streams_max = CALLS_MAX;
    // All clients have the same address, and the mode of the directory has authenticated them.
    server.limits.per_address = CONNECTIONS_MAX;
    server.limits.unauthenticated_per_address = CONNECTIONS_MAX;
    let served = server.serve(PluginSocket(listener), tasks.token().clone(), move |peer| {
        peer.set_authenticated();
        let service = service.clone();
        move |request| call_grpc(&service, request)
    });
    tasks.spawn(name, served);
}

/// A socket whose clients may send its path as `:authority`.
struct PluginSocket(UnixListener);

impl ListeningSocket for PluginSocket {
    type Stream = AuthorityRewritingStream;

    async fn accept(&self) -> io::Result<(AuthorityRewritingStream, IpAddr)> {
        let (stream, address) = ListeningSocket::accept(&self.0).await?;
        Ok((AuthorityRewritingStream::new(stream), address))
    }
}
