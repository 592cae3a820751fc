//! [`Connection`]: the bytes between a client and a server, on any route and with or without TLS.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::client::legacy::connect::{self, Connected};
use hyper_util::rt::TokioIo;
use kontiki_base::{Tasks, error_chain};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_rustls::TlsConnector;

trait ByteStream: AsyncRead + AsyncWrite + Send {}
impl<S: AsyncRead + AsyncWrite + Send> ByteStream for S {}

/// An open connection to a server.
pub struct Connection {
    stream: Pin<Box<dyn ByteStream>>,
    is_http2: bool,
    /// Whether the peer is a proxy that forwards plain requests, which then have the whole URL.
    pub(crate) is_forwarded: bool,
}

impl Connection {
    /// A connection on a stream that is open, such as one of a tunnel.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Connection {
        Connection {
            stream: Box::pin(stream),
            is_http2: false,
            is_forwarded: false,
        }
    }

    /// Connects by TCP, without a proxy.
    ///
    /// # Errors
    /// The name is unknown, or no address accepts the connection.
    pub async fn direct(address: impl ToSocketAddrs) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Connection::new(stream))
    }

    /// Starts TLS with the server that has this name, or this address without brackets.
    ///
    /// # Errors
    /// The name is invalid, or the handshake fails; then the error may wrap a [`rustls::Error`].
    pub async fn start_tls(self, config: Arc<ClientConfig>, host: &str) -> io::Result<Connection> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(name, self).await?;
        Ok(Connection {
            is_http2: stream.get_ref().1.alpn_protocol() == Some(b"h2"),
            ..Connection::new(stream)
        })
    }

    /// Whether the server has chosen HTTP/2 in the TLS handshake.
    pub fn is_http2(&self) -> bool {
        self.is_http2
    }

    /// Starts HTTP/1.1. A task with this name runs the connection until it is closed or upgraded.
    ///
    /// # Errors
    /// hyper cannot use the connection.
    pub async fn start_http1<B>(
        self,
        tasks: &Tasks,
        task: &'static str,
    ) -> hyper::Result<SendRequest<B>>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let (sender, connection) = http1::handshake(TokioIo::new(self)).await?;
        tasks.spawn_transient(task, async move {
            if let Err(e) = connection.with_upgrades().await {
                tracing::debug!(task, error = error_chain(&e), "a connection has failed");
            }
        });
        Ok(sender)
    }
}

impl connect::Connection for Connection {
    fn connected(&self) -> Connected {
        let connected = Connected::new().proxy(self.is_forwarded);
        match self.is_http2 {
            true => connected.negotiated_h2(),
            false => connected,
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }
}
