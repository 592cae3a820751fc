//! Downloads files. Callers verify a hash or a signature, so plain HTTP is allowed.

use http_body_util::BodyExt;
use kontiki_base::error_chain;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::ExternalClient;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A failed download, with its URL.
#[derive(Debug, thiserror::Error)]
#[error("cannot download {url}: {}", error_chain(&**cause))]
pub struct DownloadError {
    url: String,
    cause: Cause,
}

/// Writes the content of a URL.
///
/// # Errors
/// The server fails, the content has more than `bytes_max`, or it cannot be written.
pub async fn download(
    url: &str,
    bytes_max: u64,
    to: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), DownloadError> {
    let copied = copy(url, bytes_max, to).await;
    copied.map_err(|cause| DownloadError {
        url: shown_url(url),
        cause,
    })
}

/// A URL without its login and its query, which can be secrets, for conditions and Events.
pub fn shown_url(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let authority = rest.split('/').next().unwrap_or_default();
    let host_and_path = &rest[authority.rfind('@').map_or(0, |at| at + 1)..];
    format!("{scheme}://{host_and_path}")
}

async fn copy(
    url: &str,
    bytes_max: u64,
    to: &mut (dyn AsyncWrite + Send + Unpin),
) -> Result<(), Cause> {
    let response = ExternalClient::new(None)
        .get(url.parse()?, |_| true)
        .await?;
    if !response.status().is_success() {
        return Err(format!("the server answers {}", response.status()).into());
    }
    let (mut body, mut bytes) = (response.into_body(), 0);
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        bytes += data.len() as u64;
        if bytes > bytes_max {
            return Err(format!("it has more than {bytes_max} bytes").into());
        }
        to.write_all(&data).await?;
    }
    Ok(to.flush().await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shown_url_has_no_secrets() {
        let url = "https://user:p@ss@example.com/a@1.yaml?token=secret";
        assert_eq!(shown_url(url), "https://example.com/a@1.yaml");
    }
}
