//! The response bodies that the proxy streams from backends to clients, with their timeouts.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Sleep;

use super::activity::ActiveRequest;
use super::backends::InFlightGuard;
use super::body::{BodyError, take_frame};
use super::connections::Http1Connection;
use super::filters::rate_limit::CountedRequest;
use super::send_timeout;
use super::stats::RequestRecord;

/// The body of a response to a client. The request is complete when the body finishes or is
/// dropped; `record` counts and logs it on drop.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    content: ProxyBodyContent,
    record: RequestRecord,
    /// Keeps an HTTP/2 connection from counting as idle; `None` with HTTP/1.1.
    active_request: Option<ActiveRequest>,
}

#[derive(Debug)]
enum ProxyBodyContent {
    Bytes(Bytes),
    Forwarded(ForwardedBody),
}

/// A body that an endpoint is sending.
#[derive(Debug)]
pub(crate) struct ForwardedBody {
    pub(crate) body: Incoming,
    /// The HTTP/1.1 connection, which returns to the pool after the body is complete.
    pub(crate) connection: Option<Box<Http1Connection>>,
    /// Counts the request as active on its HTTP/2 connection.
    pub(crate) http2_stream_guard: Option<Arc<()>>,
    /// Counts the request as in flight at its endpoint, which also has the connection pool.
    pub(crate) in_flight: InFlightGuard,
    /// Counts the request for its client's limit of concurrent ones.
    pub(crate) counted: Option<Box<CountedRequest>>,
    /// The deadline for the complete response.
    pub(crate) deadline: Option<Pin<Box<Sleep>>>,
}

impl ForwardedBody {
    /// Polls the next frame of the body. Also drives the connection.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut frame = Pin::new(&mut self.body).poll_frame(cx);
        if let (Poll::Pending, Some(connection)) = (&frame, &mut self.connection) {
            connection.drive(cx);
            frame = Pin::new(&mut self.body).poll_frame(cx);
        }
        match &frame {
            Poll::Ready(Some(Ok(_))) => self.release_connection_if_complete(),
            Poll::Ready(None) => self.release_connection(),
            Poll::Ready(Some(Err(_))) => {}
            Poll::Pending => {
                if self
                    .deadline
                    .as_mut()
                    .is_some_and(|d| d.as_mut().poll(cx).is_ready())
                {
                    return Poll::Ready(Some(Err(BodyError::Timeout)));
                }
            }
        }
        frame.map_err(BodyError::Http)
    }

    fn release_connection_if_complete(&mut self) {
        if self.body.is_end_stream() {
            self.release_connection();
        }
    }

    fn release_connection(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.in_flight.endpoint.pool.return_to_pool(connection);
        }
        self.http2_stream_guard = None;
    }
}

impl ResponseBody {
    /// Counts the request as active until the body is dropped.
    pub(crate) fn keep_request_active_until_drop(&mut self, request: Option<ActiveRequest>) {
        self.active_request = request;
    }

    pub(crate) fn bytes(bytes: impl Into<Bytes>, record: RequestRecord) -> ResponseBody {
        ResponseBody {
            content: ProxyBodyContent::Bytes(bytes.into()),
            record,
            active_request: None,
        }
    }

    pub(crate) fn forwarded(mut forwarded: ForwardedBody, record: RequestRecord) -> ResponseBody {
        forwarded.release_connection_if_complete();
        ResponseBody {
            content: ProxyBodyContent::Forwarded(forwarded),
            record,
            active_request: None,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let frame = match &mut this.content {
            ProxyBodyContent::Bytes(bytes) => {
                this.record.add_bytes(bytes.len());
                Poll::Ready(take_frame(bytes).map(Ok))
            }
            ProxyBodyContent::Forwarded(forwarded) => {
                let frame = forwarded.poll_frame(cx);
                if let Poll::Ready(Some(Ok(frame))) = &frame {
                    this.record
                        .add_bytes(frame.data_ref().map_or(0, Bytes::len));
                }
                frame
            }
        };
        // On HTTP/2, a chunk that is handed over starts the timer for a client that does not read
        // it.
        if this.active_request.is_some() {
            send_timeout::observe_response_poll(frame.is_ready());
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            ProxyBodyContent::Bytes(bytes) => bytes.is_empty(),
            ProxyBodyContent::Forwarded(forwarded) => forwarded.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            ProxyBodyContent::Bytes(bytes) => SizeHint::with_exact(bytes.len() as u64),
            ProxyBodyContent::Forwarded(forwarded) => forwarded.body.size_hint(),
        }
    }
}
