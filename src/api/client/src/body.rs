//! Reads the whole body of a response.

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kontiki_base::error_chain;
use kontiki_http::StallLimited;
use kontiki_reconcile::CallError;

use crate::response;

/// What a request has done to the server's state if its response is incomplete.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestEffect {
    Unchanged,
    MaybeChanged,
}

/// Reads a body for as long as it makes progress: a large list takes long on a slow link.
///
/// # Errors
/// The server's error, or the response is incomplete.
pub(crate) async fn read(
    response: http::Response<Incoming>,
    bytes_max: usize,
    effect: RequestEffect,
) -> Result<Bytes, CallError> {
    let (status, retry_after) = (response.status(), response::retry_after_seconds(&response));
    let body = Limited::new(StallLimited::from(response.into_body()), bytes_max);
    let body = body.collect().await.map_err(|e| CallError::Unavailable {
        reason: format!("the response is incomplete: {}", error_chain(&*e)),
        maybe_executed: effect == RequestEffect::MaybeChanged,
    })?;
    let body = body.to_bytes();
    if status.is_success() {
        return Ok(body);
    }
    let mut error = response::api_error(status.as_u16(), &body);
    // Flow control answers with plain text, and has the delay only in the header.
    if let Some(seconds) = retry_after {
        error.0.retry_after_seconds = seconds;
    }
    Err(CallError::Refused(error))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::Empty;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Reads a body of ten bytes, each of which follows a pause.
    async fn read_with_pauses(pause: Duration) -> Result<Bytes, CallError> {
        let (client, mut server) = tokio::io::duplex(1024);
        let connected = hyper::client::conn::http1::handshake(TokioIo::new(client)).await;
        let (mut sender, connection) = connected.expect("connected");
        tokio::spawn(connection);
        tokio::spawn(async move {
            server.read_u8().await?;
            let head = b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n";
            server.write_all(head).await?;
            for byte in b"0123456789" {
                tokio::time::sleep(pause).await;
                server.write_u8(*byte).await?;
            }
            server.flush().await
        });
        let response = sender.send_request(http::Request::new(Empty::<Bytes>::new()));
        read(
            response.await.expect("a response"),
            10,
            RequestEffect::Unchanged,
        )
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_may_be_slow_but_not_silent() {
        let slow = read_with_pauses(Duration::from_secs(50)).await;
        assert_eq!(slow.expect("it makes progress"), "0123456789");
        let silent = read_with_pauses(Duration::from_secs(70)).await;
        assert!(matches!(silent, Err(CallError::Unavailable { .. })));
    }
}
