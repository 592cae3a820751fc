//! The byte stream types for connections to clients and backends, with or without TLS.

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// What a connection to an endpoint carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    Http1,
    Http2,
    /// The content of a client's TLS connection.
    Decrypted,
    /// The bytes of a client's connection, around which the proxy puts no TLS.
    Unchanged,
}

/// A TCP connection that first replays the bytes that were already read from it.
#[derive(Debug)]
pub(crate) struct PeekedTcpStream {
    read_ahead: Bytes,
    stream: TcpStream,
}

impl PeekedTcpStream {
    pub(crate) fn new(read_ahead: Bytes, stream: TcpStream) -> PeekedTcpStream {
        PeekedTcpStream { read_ahead, stream }
    }
}

/// One type for all connections, so that HTTP is compiled once.
#[derive(Debug)]
pub(crate) enum ProxyTransport {
    Tcp(PeekedTcpStream),
    Tls(Box<tokio_rustls::TlsStream<PeekedTcpStream>>),
}

impl AsyncRead for PeekedTcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        if self.read_ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let count = self.read_ahead.len().min(buf.remaining());
        buf.put_slice(&self.read_ahead[..count]);
        self.read_ahead.advance(count);
        if self.read_ahead.is_empty() {
            // Frees the memory.
            self.read_ahead = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PeekedTcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let stream = Pin::new(&mut self.stream);
        match bufs {
            // One buffer is written with `send`, which is faster than `writev` because it bypasses
            // the kernel's file layer.
            [only] => stream.poll_write(cx, only),
            _ => stream.poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl AsyncRead for ProxyTransport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        match self.get_mut() {
            ProxyTransport::Tcp(s) => Pin::new(s).poll_read(cx, buf),
            ProxyTransport::Tls(s) => Pin::new(s).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for ProxyTransport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<Result<usize>> {
        match self.get_mut() {
            ProxyTransport::Tcp(s) => Pin::new(s).poll_write(cx, buf),
            ProxyTransport::Tls(s) => Pin::new(s).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        match self.get_mut() {
            ProxyTransport::Tcp(s) => Pin::new(s).poll_write_vectored(cx, bufs),
            ProxyTransport::Tls(s) => Pin::new(s).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        match self.get_mut() {
            ProxyTransport::Tcp(s) => Pin::new(s).poll_flush(cx),
            ProxyTransport::Tls(s) => Pin::new(s).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        match self.get_mut() {
            ProxyTransport::Tcp(s) => Pin::new(s).poll_shutdown(cx),
            ProxyTransport::Tls(s) => Pin::new(s).poll_shutdown(cx),
        }
    }
}
