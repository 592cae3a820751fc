//! Serves DNS over TCP: accepts connections up to a limit, and answers the requests of each
//! connection in order.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::error_chain;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{DnsListener, IncomingRequest};
use crate::message::{self, ParsedPacket, TCP_BYTES_MAX};
use crate::metrics::DnsTransport;

/// The maximum number of connections, in total and per client address. Further connections are
/// closed at once.
const CONNECTIONS_MAX: usize = 512;
const CONNECTIONS_PER_CLIENT_MAX: usize = 64;
/// How long a connection may be idle, and how long sending or receiving a message may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait after a failed `accept`, which is most likely a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl DnsListener {
    /// Serves a listener until the task group stops.
    pub(crate) async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        let token = self.tasks.token().clone();
        while let Some(accepted) = token.run_until_cancelled(listener.accept()).await {
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(e) => {
                    tracing::warn!(error = error_chain(&e), "accepting a DNS connection failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(connection) = self.connections.admit(peer.ip(), |of_client, total| {
                of_client < CONNECTIONS_PER_CLIENT_MAX && total < CONNECTIONS_MAX
            }) else {
                continue;
            };
            let (server, token) = (self.clone(), token.clone());
            self.tasks.spawn_transient("dns-connection", async move {
                let served = token.run_until_cancelled(server.serve(stream, peer)).await;
                if let Some(Err(e)) = served {
                    tracing::debug!(error = error_chain(&e), %peer, "a DNS connection ended");
                }
                drop(connection);
            });
        }
    }

    async fn serve(&self, mut stream: TcpStream, peer: SocketAddr) -> std::io::Result<()> {
        while let Some(request) = timeout(TIMEOUT, read_message(&mut stream)).await?? {
            let incoming = IncomingRequest::now(peer, DnsTransport::Tcp, &request);
            let answer = match message::parse(&request) {
                ParsedPacket::Ignored => return Ok(()),
                ParsedPacket::ErrorResponse(m) => {
                    self.encode_and_record_metrics(&incoming, None, &m, TCP_BYTES_MAX)
                }
                ParsedPacket::Request(request) => {
                    let m = match self
                        .resolver
                        .answer_without_waiting(&request, TCP_BYTES_MAX)
                    {
                        Some(m) => m,
                        None => self.resolver.answer(&request, TCP_BYTES_MAX).await,
                    };
                    self.encode_and_record_metrics(&incoming, Some(&request), &m, TCP_BYTES_MAX)
                }
            };
            let Some(answer) = answer else { return Ok(()) };
            let length = u16::try_from(answer.len()).map_err(std::io::Error::other)?;
            // Length and message are sent in one write, because many clients cannot handle a length
            // that arrives alone.
            let framed = [&length.to_be_bytes()[..], &answer].concat();
            timeout(TIMEOUT, stream.write_all(&framed)).await??;
        }
        Ok(())
    }
}

/// Reads the next message; `None` if the client has closed the connection.
async fn read_message(stream: &mut TcpStream) -> std::io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(n) => n,
        Err(e) if e.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        Err(e) => return Err(e),
    };
    let mut bytes = vec![0; length.into()];
    stream.read_exact(&mut bytes).await?;
    Ok(Some(bytes))
}
