//! Forwards requests for the discovery and OpenAPI documents of an aggregated group version to its
//! extension API server.

use std::sync::Arc;

use http::Response;
use kontiki_api::{ApiError, Reason, UserInfo};
use kontiki_listener::HttpRequest;

use super::Router;
use crate::egress::aggregator::{DISCOVERY_TIME_MAX, openapi_reader_user};
use crate::kinds::api_services::ApiService;
use crate::server::body::Body;
use crate::server::respond;

const OPENAPI: &str = "/openapi/v3";

impl Router {
    /// The extension server that has the document at this path.
    pub(super) fn extension_for_discovery_or_openapi(&self, path: &str) -> Option<Arc<ApiService>> {
        let path = path.strip_prefix(OPENAPI).unwrap_or(path);
        let mut parts = path.trim_matches('/').split('/');
        let (Some("apis"), Some(group), Some(version), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return None;
        };
        let services = self.dispatcher.engine.kinds().api_services();
        services.served_by_extension_server(group, version)
    }

    /// Forwards an authorized request for such a document, with a short timeout because clients
    /// request them often.
    pub(super) async fn forward_to_extension(
        &self,
        service: &Arc<ApiService>,
        user: &UserInfo,
        req: HttpRequest,
    ) -> Response<Body> {
        let reader = openapi_reader_user();
        let is_openapi = req.uri().path().starts_with(OPENAPI);
        let user = if is_openapi { &reader } else { user };
        let response = self.dispatcher.aggregator.forward(service, user, req);
        let response = tokio::time::timeout(DISCOVERY_TIME_MAX, response).await;
        response.unwrap_or_else(|_| {
            let why = format!("the request to {} timed out", service.name);
            respond::api_error(&ApiError::new(Reason::ServiceUnavailable, why))
        })
    }
}
