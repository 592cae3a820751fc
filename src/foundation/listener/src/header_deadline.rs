//! [`HeaderDeadline`]: closes connections whose client does not begin its request in time.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::connections::{HEADER_TIME_MAX, ServedConnection};

/// The length of an HTTP/2 preface, which has to arrive within [`HEADER_TIME_MAX`].
const PREFACE_BYTES: usize = 24;

/// A connection with or without TLS. One type keeps hyper from being compiled for each.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Transport for S {}

/// A stream with a deadline for its first bytes, as hyper has none for the HTTP/2 preface. Later
/// headers of HTTP/1.1 have the deadline of their [`ServedConnection`].
pub(crate) struct HeaderDeadline {
    inner: Box<dyn Transport>,
    connection: Arc<ServedConnection>,
    is_http2: bool,
    /// Whether the next read yields first. hyper decodes all headers that have arrived before it
    /// passes one request on, and only then do they count against their address.
    yields: bool,
    /// How many of the first [`PREFACE_BYTES`] bytes have not arrived yet.
    preface_bytes_missing: usize,
    deadline: Pin<Box<tokio::time::Sleep>>,
    /// Its receiver learns when the stream is dropped. Without the receiver, reads fail: that ends
    /// an upgraded stream, which another task has.
    alive: oneshot::Sender<()>,
}

impl HeaderDeadline {
    pub(crate) fn new(
        inner: Box<dyn Transport>,
        connection: Arc<ServedConnection>,
        is_http2: bool,
        alive: oneshot::Sender<()>,
    ) -> HeaderDeadline {
        HeaderDeadline {
            inner,
            connection,
            is_http2,
            yields: false,
            preface_bytes_missing: PREFACE_BYTES,
            deadline: Box::pin(tokio::time::sleep(HEADER_TIME_MAX)),
            alive,
        }
    }
}

impl AsyncRead for HeaderDeadline {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.yields) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if !this.is_http2 && this.alive.poll_closed(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buf.filled().len();
        let r = Pin::new(&mut this.inner).poll_read(cx, buf);
        let received = buf.filled().len() - before;
        this.preface_bytes_missing = this.preface_bytes_missing.saturating_sub(received);
        this.yields = received > 0 && this.is_http2 && !this.connection.is_authenticated();
        if received > 0 && !this.is_http2 {
            this.connection.record_bytes_received();
        }
        if r.is_pending()
            && this.preface_bytes_missing > 0
            && this.deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        r
    }
}

impl AsyncWrite for HeaderDeadline {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.inner).poll_flush(cx));
        self.connection.record_flush();
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}
