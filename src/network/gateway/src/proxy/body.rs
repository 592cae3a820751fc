//! The request bodies that the proxy streams from clients to backends, with their size limits and
//! timeouts, and the errors of all bodies.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use kontiki_listener::RequestBody;
use tokio::sync::oneshot;
use tokio::time::Sleep;

use super::limits::{BODY_IDLE_TIMEOUT, REPLAY_BYTES_MAX, SEND_TIMEOUT};
use super::send_timeout;
use super::uptime::uptime_ms;

/// Why a body ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the body is longer than the route allows")]
    TooLarge,
    #[error("the response takes longer than the route allows")]
    Timeout,
    #[error("the client has sent nothing for {} s", BODY_IDLE_TIMEOUT.as_secs())]
    ClientIdle,
    #[error("the client has not read the response for {} s", SEND_TIMEOUT.as_secs())]
    SendTimeout,
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

impl BodyError {
    /// Finds the client's body error among the causes of a backend connection error.
    pub(crate) fn find_in_causes<'e>(
        error: &'e (dyn std::error::Error + 'static),
    ) -> Option<&'e BodyError> {
        let mut causes = std::iter::successors(Some(error), |e| e.source());
        causes.find_map(|e| e.downcast_ref())
    }
}

/// The body of a client's request, before it is sent on.
#[derive(Debug)]
pub(crate) enum ClientBody {
    Unread(RequestBody),
    Buffered(Bytes),
}

impl ClientBody {
    /// Reads the whole body, and keeps it for the backend.
    pub(crate) async fn buffer(&mut self, bytes_max: u64) -> Result<Bytes, StatusCode> {
        let bytes = match std::mem::replace(self, ClientBody::Buffered(Bytes::new())) {
            ClientBody::Unread(body) => RequestStream::new(body, bytes_max, true).read().await?,
            ClientBody::Buffered(bytes) => checked_length(bytes, bytes_max)?,
        };
        *self = ClientBody::Buffered(bytes.clone());
        Ok(bytes)
    }

    /// Prepares the body for a backend. Short bodies are buffered if they may be sent more than
    /// once.
    pub(crate) async fn for_backend(
        self,
        bytes_max: u64,
        is_http2: bool,
        may_be_resent: bool,
    ) -> Result<BackendRequestBody, StatusCode> {
        let body = match self {
            ClientBody::Unread(body) => body,
            ClientBody::Buffered(bytes) => {
                return checked_length(bytes, bytes_max).map(BackendRequestBody::Buffered);
            }
        };
        if body.is_end_stream() {
            return Ok(BackendRequestBody::Buffered(Bytes::new()));
        }
        let length = body.size_hint().exact();
        let is_short = length.is_some_and(|length| length <= REPLAY_BYTES_MAX);
        // The last argument enables the idle timeout. An HTTP/2 body of unknown length has none, as
        // it can be a long-lived stream.
        let stream = RequestStream::new(body, bytes_max, !is_http2 || length.is_some());
        if !is_short || !may_be_resent {
            return Ok(BackendRequestBody::Stream(stream));
        }
        stream.read().await.map(BackendRequestBody::Buffered)
    }
}

fn checked_length(bytes: Bytes, bytes_max: u64) -> Result<Bytes, StatusCode> {
    let fits = bytes.len() as u64 <= bytes_max;
    fits.then_some(bytes).ok_or(StatusCode::PAYLOAD_TOO_LARGE)
}

/// The body of a request to a backend.
#[derive(Debug)]
pub(crate) enum BackendRequestBody {
    /// A buffered body, which can be sent again.
    Buffered(Bytes),
    Stream(RequestStream),
}

/// A body that the client is sending.
#[derive(Debug)]
pub(crate) struct RequestStream {
    incoming: RequestBody,
    /// How many more bytes the client may send.
    remaining_bytes: u64,
    /// Clients must keep sending, except in HTTP/2 bodies of unknown length, which can be
    /// long-lived streams.
    has_idle_timeout: bool,
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// Ends a body without an idle timeout when the client does not read the response. For an
    /// HTTP/2 backend another task sends the body, which would keep the streams of both sides open.
    send_timeout: Option<oneshot::Receiver<()>>,
    /// The process uptime when the last chunk arrived.
    last_chunk_ms: Arc<AtomicU64>,
}

impl RequestStream {
    fn new(incoming: RequestBody, bytes_max: u64, has_idle_timeout: bool) -> RequestStream {
        RequestStream {
            incoming,
            remaining_bytes: bytes_max,
            has_idle_timeout,
            idle_timer: None,
            send_timeout: if has_idle_timeout {
                None
            } else {
                send_timeout::subscribe_to_expiry()
            },
            last_chunk_ms: Arc::new(AtomicU64::new(uptime_ms())),
        }
    }

    /// The time when the last chunk arrived, in milliseconds of [`uptime_ms`].
    pub(crate) fn last_chunk_ms(&self) -> Arc<AtomicU64> {
        self.last_chunk_ms.clone()
    }

    /// Reads the whole body. An error is the status for the client.
    async fn read(self) -> Result<Bytes, StatusCode> {
        let read = self.collect().await.map_err(|e| match e {
            BodyError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            BodyError::ClientIdle | BodyError::SendTimeout => StatusCode::REQUEST_TIMEOUT,
            BodyError::Http(_) | BodyError::Timeout => StatusCode::BAD_REQUEST,
        })?;
        Ok(read.to_bytes())
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<BodyError> {
        if !self.has_idle_timeout {
            return Poll::Pending;
        }
        let idle = self
            .idle_timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(BODY_IDLE_TIMEOUT)));
        idle.as_mut().poll(cx).map(|()| BodyError::ClientIdle)
    }
}

impl Body for RequestStream {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        if let Some(receiver) = &mut this.send_timeout
            && let Poll::Ready(expired) = Pin::new(receiver).poll(cx)
        {
            this.send_timeout = None;
            if expired.is_ok() {
                return Poll::Ready(Some(Err(BodyError::SendTimeout)));
            }
        }
        let Poll::Ready(frame) = Pin::new(&mut this.incoming).poll_frame(cx) else {
            return this.poll_idle(cx).map(|e| Some(Err(e)));
        };
        this.idle_timer = None;
        this.last_chunk_ms.store(uptime_ms(), Ordering::Relaxed);
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            match this.remaining_bytes.checked_sub(data.len() as u64) {
                Some(remaining) => this.remaining_bytes = remaining,
                None => return Poll::Ready(Some(Err(BodyError::TooLarge))),
            }
        }
        Poll::Ready(frame.map(|f| f.map_err(BodyError::Http)))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl Body for BackendRequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            BackendRequestBody::Buffered(bytes) => Poll::Ready(take_frame(bytes).map(Ok)),
            BackendRequestBody::Stream(stream) => Pin::new(stream).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            BackendRequestBody::Buffered(bytes) => bytes.is_empty(),
            BackendRequestBody::Stream(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            BackendRequestBody::Buffered(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BackendRequestBody::Stream(stream) => stream.size_hint(),
        }
    }
}

pub(super) fn take_frame(bytes: &mut Bytes) -> Option<Frame<Bytes>> {
    (!bytes.is_empty()).then(|| Frame::data(std::mem::take(bytes)))
}
