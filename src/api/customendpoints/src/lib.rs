//! The interface for Kontiki's own endpoints under `/kontiki/v1/`. The API server authenticates and
//! authorizes the requests; the `kontiki` binary implements [`CustomEndpoints`] to handle them.
//!
//! A bootstrap token for masters may add a master, and a node may pull pushed images. Everything
//! else is for administrators only, not for components of the cluster.

use std::pin::Pin;

use async_trait::async_trait;
use bytes::Bytes;
use futures::Stream;
use http::{Method, StatusCode};
use kontiki_api::ApiError;

/// Handles requests under `/kontiki/v1/`.
#[async_trait]
pub trait CustomEndpoints: Send + Sync + 'static {
    /// Handles an authorized request.
    ///
    /// # Errors
    /// The error that the client receives as a `Status`.
    async fn handle(&self, call: EndpointRequest) -> Result<EndpointResponse, ApiError>;
}

/// A request to an endpoint.
#[derive(Clone, Debug)]
pub struct EndpointRequest {
    /// The method.
    pub method: Method,
    /// The decoded path after `/kontiki/v1/`, as in `members/m1`.
    pub path: String,
    /// The decoded query.
    pub query: Vec<(String, String)>,
    /// The name of the user.
    pub user: String,
    /// The groups of the user.
    pub groups: Vec<String>,
    /// The body.
    pub body: Bytes,
}

/// A streamed body. An error aborts the connection, so that clients notice that the body is
/// incomplete.
pub type BodyStream = Pin<
    Box<dyn Stream<Item = Result<Bytes, Box<dyn std::error::Error + Send + Sync>>> + Send + Sync>,
>;

/// The response of an endpoint.
pub struct EndpointResponse {
    /// The status.
    pub status: StatusCode,
    /// The media type of the content.
    pub content_type: &'static str,
    /// The body.
    pub content: EndpointContent,
}

/// The body of a response.
pub enum EndpointContent {
    /// All bytes.
    Full(Bytes),
    /// A stream.
    Stream(BodyStream),
}

impl std::fmt::Debug for EndpointResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EndpointResponse")
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

impl EndpointResponse {
    /// A JSON response.
    pub fn json(value: &kontiki_json::Value) -> EndpointResponse {
        EndpointResponse {
            status: StatusCode::OK,
            content_type: "application/json",
            content: EndpointContent::Full(format!("{value}\n").into()),
        }
    }

    /// A streamed response.
    pub fn stream(content_type: &'static str, body: BodyStream) -> EndpointResponse {
        EndpointResponse {
            status: StatusCode::OK,
            content_type,
            content: EndpointContent::Stream(body),
        }
    }
}
