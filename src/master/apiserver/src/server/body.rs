//! The HTTP response bodies: complete bytes, lists that are assembled while they are sent, watches,
//! and proxied streams. A body can hold the request's seats (its share of concurrency in API
//! Priority and Fairness) until it has been sent.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use http_body_util::combinators::BoxBody;
use kontiki_base::CancellationToken;

use crate::engine::Watch;
use crate::metrics::WatchMetrics;
use crate::server::list_body::{FRAME_BYTES, ListBody};
use crate::server::pretty::JsonIndenter;
use crate::server::watch_encoder::WatchEncoder;

/// The seats of a request; see [`Body::hold_seats`].
type HeldSeats = Box<dyn Send + Sync>;

/// An error that aborts a body.
pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a response.
pub(crate) enum Body {
    /// Complete bytes.
    Full(Option<Bytes>),
    /// Complete bytes that are sent in pieces, so that a client that does not read them holds its
    /// seats.
    Large(Box<(Bytes, HeldSeats)>),
    /// A list of stored objects.
    List(Box<ListBody>),
    /// One of the bodies above, as indented JSON.
    Indented(Box<IndentedBody>),
    /// The events of a watch.
    Watch(Box<WatchBody>),
    /// The body of a forwarded response.
    Stream(BoxBody<Bytes, BodyError>),
}

impl Body {
    pub(crate) fn empty() -> Body {
        Body::Full(None)
    }

    /// Indents a body of JSON, unless it is a watch or is forwarded.
    pub(super) fn indented(self) -> Body {
        match self {
            Body::Full(Some(_)) | Body::Large(_) | Body::List(_) => {
                Body::Indented(Box::new(IndentedBody {
                    compact: self,
                    unread: Bytes::new(),
                    indenter: JsonIndenter::default(),
                }))
            }
            Body::Full(None) | Body::Indented(_) | Body::Watch(_) | Body::Stream(_) => self,
        }
    }

    /// The bytes that the body keeps in memory, if it is sent in several parts and has a known end,
    /// so that the client is expected to read it without pausing.
    pub(crate) fn memory_if_finite_in_parts(&self) -> Option<usize> {
        match self {
            Body::Large(large) => Some(large.0.len()),
            Body::List(list) => Some(list.memory_bytes()),
            Body::Indented(body) => {
                Some(FRAME_BYTES + body.compact.memory_if_finite_in_parts().unwrap_or(0))
            }
            Body::Full(_) | Body::Watch(_) | Body::Stream(_) => None,
        }
    }

    /// Keeps the request's seats until the body is sent, if the body is large or slow to assemble.
    /// Otherwise releases them now.
    pub(crate) fn hold_seats(&mut self, seats: impl Send + Sync + 'static) {
        match self {
            Body::Full(Some(bytes)) if bytes.len() > FRAME_BYTES => {
                *self = Body::Large(Box::new((std::mem::take(bytes), Box::new(seats))));
            }
            Body::List(list) => list.seats = Some(Box::new(seats)),
            Body::Indented(body) => body.compact.hold_seats(seats),
            Body::Watch(watch) => watch.seats = Some(Box::new(seats)),
            Body::Full(_) | Body::Large(_) | Body::Stream(_) => {}
        }
    }

    /// Keeps `guard` alive until the body of a long-running request has been sent.
    pub(crate) fn keep_alive_until_sent(self, guard: Arc<dyn Send + Sync>) -> Body {
        match self {
            Body::Watch(mut watch) => {
                watch.guards.push(guard);
                Body::Watch(watch)
            }
            Body::Stream(stream) => {
                let keep = move |e| {
                    _ = &guard;
                    e
                };
                Body::Stream(stream.map_err(keep).boxed())
            }
            finite @ (Body::Full(_) | Body::Large(_) | Body::List(_) | Body::Indented(_)) => finite,
        }
    }
}

impl<B: Into<Bytes>> From<B> for Body {
    fn from(b: B) -> Body {
        let b = b.into();
        Body::Full((!b.is_empty()).then_some(b))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = |b: Option<Bytes>| b.map(|b| Ok(Frame::data(b)));
        match self.get_mut() {
            Body::Full(b) => Poll::Ready(frame(b.take())),
            Body::Large(large) => {
                let bytes = &mut large.0;
                let piece = bytes.split_to(bytes.len().min(FRAME_BYTES));
                Poll::Ready(frame((!piece.is_empty()).then_some(piece)))
            }
            Body::List(l) => (l.poll_chunk(cx).map_ok(Frame::data)).map_err(BodyError::from),
            Body::Indented(body) => body.poll_frame(cx),
            Body::Watch(w) => w.poll_chunk(cx).map(frame),
            Body::Stream(s) => Pin::new(s).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Full(b) => b.is_none(),
            Body::Large(large) => large.0.is_empty(),
            Body::List(l) => l.is_complete(),
            Body::Indented(body) => body.unread.is_empty() && body.compact.is_end_stream(),
            Body::Watch(_) => false,
            Body::Stream(s) => s.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(b) => SizeHint::with_exact(b.as_ref().map_or(0, Bytes::len) as u64),
            Body::Large(large) => SizeHint::with_exact(large.0.len() as u64),
            Body::List(l) => l.size_hint(),
            Body::Indented(_) | Body::Watch(_) => SizeHint::default(),
            Body::Stream(s) => s.size_hint(),
        }
    }
}

/// JSON that is indented while it is sent.
pub(crate) struct IndentedBody {
    compact: Body,
    /// The rest of the last frame of `compact`.
    unread: Bytes,
    indenter: JsonIndenter,
}

impl IndentedBody {
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.unread.is_empty() {
            match ready!(http_body::Body::poll_frame(Pin::new(&mut self.compact), cx)) {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let indented = self.indenter.next_frame(&mut self.unread);
        Poll::Ready(Some(Ok(Frame::data(indented))))
    }
}

/// The encoded events of a watch.
pub(crate) struct WatchBody {
    watch: Watch,
    encoder: WatchEncoder,
    ended: bool,
    /// Resolves when the server stops; clients resume at another master.
    stopped: Pin<Box<dyn Future<Output = ()> + Send>>,
    metrics: WatchMetrics,
    guards: Vec<Arc<dyn Send + Sync>>,
    /// The seats of the request, until the initial events are sent.
    seats: Option<HeldSeats>,
}

impl WatchBody {
    /// A watch that ends when the server stops.
    pub(crate) fn new(
        watch: Watch,
        encoder: WatchEncoder,
        metrics: WatchMetrics,
        server: CancellationToken,
    ) -> WatchBody {
        WatchBody {
            watch,
            encoder,
            ended: false,
            stopped: Box::pin(async move { server.cancelled().await }),
            metrics,
            guards: Vec::new(),
            seats: None,
        }
    }

    /// Queued events are sent in one chunk. A single one is not copied.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut first: Option<Bytes> = None;
        let mut joined = BytesMut::new();
        while !self.ended && joined.len().max(first.as_ref().map_or(0, Bytes::len)) < FRAME_BYTES {
            match self.watch.poll_next(cx) {
                Poll::Pending => {
                    self.seats = None;
                    // Queued events are sent before the watch ends.
                    self.ended = first.is_none() && self.stopped.as_mut().poll(cx).is_ready();
                    break;
                }
                Poll::Ready(None) => self.ended = true,
                Poll::Ready(Some(item)) => {
                    let encoded = self.encoder.encode(&item).unwrap_or_else(|error| {
                        self.watch.fail();
                        error
                    });
                    self.metrics.record_event(encoded.len());
                    match &first {
                        None => first = Some(encoded),
                        Some(first_event) => {
                            if joined.is_empty() {
                                joined.extend_from_slice(first_event);
                            }
                            joined.extend_from_slice(&encoded);
                        }
                    }
                }
            }
        }
        match first {
            Some(_) if !joined.is_empty() => Poll::Ready(Some(joined.freeze())),
            Some(encoded) => Poll::Ready(Some(encoded)),
            None if self.ended => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}
