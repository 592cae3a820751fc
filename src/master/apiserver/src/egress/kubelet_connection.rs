//! [`KubeletConnection`]: requests of the master's own components to a kubelet.

use std::io;

use bytes::Bytes;
use http::header::HOST;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use kontiki_api::ApiError;
use kontiki_json::Value;

use crate::egress::streams::{self, StreamProxy, StreamUpstream, UpstreamConnection};

/// A connection to a kubelet, directly or through its tunnel.
#[derive(Debug)]
pub struct KubeletConnection {
    node: String,
    connection: UpstreamConnection,
}

impl KubeletConnection {
    pub(crate) async fn open(streams: &StreamProxy, node: &Value) -> io::Result<KubeletConnection> {
        let kubelet = streams::kubelet_upstream(node, "/").map_err(io::Error::other)?;
        KubeletConnection::to(streams, &kubelet).await
    }

    pub(crate) async fn to(
        streams: &StreamProxy,
        kubelet: &StreamUpstream,
    ) -> io::Result<KubeletConnection> {
        let connection = streams.connect(kubelet).await;
        Ok(KubeletConnection {
            connection: connection.map_err(|e| io::Error::other(ApiError::from(e).to_string()))?,
            node: kubelet.node.clone(),
        })
    }

    /// Sends a request, and returns the body of the response, which has at most `bytes_max`.
    ///
    /// # Errors
    /// The connection fails, or the kubelet refuses. The kind is `Unsupported` if it does not know
    /// the path.
    pub async fn request(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        bytes_max: usize,
    ) -> io::Result<Bytes> {
        self.connection.ready().await.map_err(io::Error::other)?;
        let body = Full::new(body).map_err(|never| match never {}).boxed();
        let request = Request::builder().method(method).uri(path);
        let request = request.header(HOST, &self.node).body(body);
        let response = self
            .connection
            .send_request(request.map_err(io::Error::other)?);
        let (head, body) = response.await.map_err(io::Error::other)?.into_parts();
        let kind = match head.status {
            StatusCode::OK => {
                let body = Limited::new(body, bytes_max).collect().await;
                return Ok(body.map_err(io::Error::other)?.to_bytes());
            }
            StatusCode::NOT_FOUND => io::ErrorKind::Unsupported,
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(kind, format!("it answers {}", head.status)))
    }
}
