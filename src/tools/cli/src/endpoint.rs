//! Client helpers for Kontiki's own HTTP endpoints below `/kontiki/v1`, which are not Kubernetes
//! resources.

use std::io::Write;

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_client::RestClient;
use serde::de::DeserializeOwned;

use crate::report::OutputFormat;

/// Sends a request without a body, and returns the body of the response.
///
/// # Errors
/// The server returns an error, or no master responds. `failure` describes the failed operation in
/// the message.
pub(crate) async fn request(
    client: &RestClient,
    method: http::Method,
    path: &str,
    failure: impl Into<String>,
) -> Result<Bytes> {
    let failure: String = failure.into();
    // Without a body, the content type is empty.
    let answer = client.request_raw(method, path, "", Bytes::new()).await;
    Ok(answer.context(failure)?.body)
}

/// Parses the body of a response.
///
/// # Errors
/// The body has an unexpected format.
pub(crate) fn parse_response<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body)
        .context("cannot parse the response; the master may run a different version")
}

/// Prints the body of a response: as `describe` renders it, or as data.
///
/// # Errors
/// The body has an unexpected format, or cannot be printed.
pub(crate) fn print_response<T: DeserializeOwned>(
    body: &[u8],
    format: OutputFormat,
    describe: impl FnOnce(&T) -> String,
    out: &mut dyn Write,
) -> Result<()> {
    let (data, parsed): (kontiki_json::Value, T) = (parse_response(body)?, parse_response(body)?);
    format.print(&data, || describe(&parsed), out)
}
