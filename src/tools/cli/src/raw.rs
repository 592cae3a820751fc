//! `kontiki get --raw PATH`: prints the response to a GET.

use std::io::Write;

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_client::{RawResponse, RestClient};
use kontiki_reconcile::CallError;

/// Sends a GET to an escaped path.
///
/// # Errors
/// The server refuses, or no master answers.
pub async fn get(client: &RestClient, path: &str) -> Result<RawResponse, CallError> {
    // The content type and the body are empty.
    client
        .request_raw(http::Method::GET, path, "", Bytes::new())
        .await
}

/// Prints the response to a GET of this path.
///
/// # Errors
/// The server does not answer, or refuses with its own message.
pub async fn run(client: &RestClient, path: &str, out: &mut dyn Write) -> Result<()> {
    if !path.starts_with('/') {
        bail!("{path:?} is not a path; write it as /api/v1/nodes");
    }
    let answer = get(client, path).await?;
    out.write_all(&answer.body)?;
    if !answer.body.ends_with(b"\n") {
        out.write_all(b"\n")?;
    }
    Ok(())
}
