//! [`StallLimited`]: the body of a response, which may be slow but not silent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::time::{Sleep, sleep};

/// How long a server outside of the cluster may be silent.
pub(crate) const SILENCE_MAX: Duration = Duration::from_mins(1);

/// A body that fails when its reader has waited for a minute.
#[derive(Debug)]
pub struct StallLimited {
    body: Incoming,
    waiting: Option<Pin<Box<Sleep>>>,
}

impl From<Incoming> for StallLimited {
    fn from(body: Incoming) -> StallLimited {
        StallLimited {
            body,
            waiting: None,
        }
    }
}

impl Body for StallLimited {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.waiting = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)));
        }
        let waiting = self
            .waiting
            .get_or_insert_with(|| Box::pin(sleep(SILENCE_MAX)));
        ready!(waiting.as_mut().poll(context));
        Poll::Ready(Some(Err(silence())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

pub(crate) fn silence() -> io::Error {
    let why = format!("the server has sent nothing for {SILENCE_MAX:?}");
    io::Error::new(io::ErrorKind::TimedOut, why)
}
