//! [`RequestBody`]: lets a server discard what a handler has left of an HTTP/1.1 request.
//!
//! hyper closes a connection with an unread body after the response, without announcing it. A
//! client then fails to send the body and misses the refusal, or loses its next request.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body::{Body, Frame, SizeHint};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, EXPECT, HeaderValue};
use hyper::{Request, Response, StatusCode, Version};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The size of the largest request to the API.
const DISCARDED_BYTES_MAX: u64 = 3 << 20;
/// How long a response waits for the rest of its request.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(1);

/// The body of a request. A handler may drop it without reading it.
#[derive(Debug)]
pub struct RequestBody {
    /// `None` after its end.
    incoming: Option<Incoming>,
    unread: Option<oneshot::Sender<Incoming>>,
}

/// Receives the rest of a dropped [`RequestBody`].
#[derive(Debug)]
pub struct UnreadBody {
    rest: oneshot::Receiver<Incoming>,
    /// Reading would tell such a client to send a body that is not wanted.
    expects_continue: bool,
}

impl UnreadBody {
    /// Wraps the body of a request. Only HTTP/1 requests with a body have an [`UnreadBody`].
    pub fn track(request: Request<Incoming>) -> (Request<RequestBody>, Option<UnreadBody>) {
        let is_tracked = request.version() < Version::HTTP_2 && !request.body().is_end_stream();
        let (sender, rest) = is_tracked.then(oneshot::channel).unzip();
        let unread = rest.map(|rest| UnreadBody {
            rest,
            expects_continue: request.headers().contains_key(EXPECT),
        });
        let request = request.map(|incoming| RequestBody {
            incoming: Some(incoming),
            unread: sender,
        });
        (request, unread)
    }

    /// Discards the rest of the body, or else announces the end of the connection in the response,
    /// as Go's `net/http` does. A body that is still in use, as by a proxy, is left alone.
    pub async fn finish<B>(mut self, response: &mut Response<B>) {
        let Ok(rest) = self.rest.try_recv() else {
            return;
        };
        let is_discarded =
            !self.expects_continue && timeout(DISCARD_TIME_MAX, discard(rest)).await == Ok(true);
        if !is_discarded && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
    }
}

/// Returns whether the body has ended within [`DISCARDED_BYTES_MAX`].
async fn discard(mut body: Incoming) -> bool {
    let mut discarded = 0;
    while body.size_hint().lower().saturating_add(discarded) <= DISCARDED_BYTES_MAX {
        match poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            None => return true,
            Some(Ok(frame)) => discarded += frame.data_ref().map_or(0, Bytes::len) as u64,
            Some(Err(_)) => break,
        }
    }
    false
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(incoming) = &mut self.incoming else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(incoming).poll_frame(cx));
        if frame.is_none() {
            self.incoming = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming
            .as_ref()
            .map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let rest = self.incoming.take().filter(|rest| !rest.is_end_stream());
        if let Some((sender, rest)) = self.unread.take().zip(rest) {
            drop(sender.send(rest));
        }
    }
}
