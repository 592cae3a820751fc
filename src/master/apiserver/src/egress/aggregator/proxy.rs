//! Proxies client requests to extension API servers. Bodies are streamed in both directions, and
//! upgraded connections are relayed.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use kontiki_api::{ApiError, UserInfo};
use kontiki_listener::HttpRequest;
use percent_encoding::percent_decode_str;

use super::{Aggregator, identity};
use crate::egress::streams;
use crate::kinds::api_services::ApiService;
use crate::server::body::Body;
use crate::server::respond;

/// The timeout of a discovery request. It is short because clients send these often and block on
/// them.
pub(crate) const DISCOVERY_TIME_MAX: Duration = Duration::from_secs(5);

impl Aggregator {
    /// Forwards an authorized request to the extension server of this APIService, and returns the
    /// response.
    pub(crate) async fn forward(
        &self,
        service: &Arc<ApiService>,
        user: &UserInfo,
        mut req: HttpRequest,
    ) -> Response<Body> {
        // The extension server could normalize such a path, and serve a request that was not
        // authorized.
        let path = percent_decode_str(req.uri().path()).decode_utf8_lossy();
        if path.split('/').any(|part| matches!(part, "." | "..")) {
            let why = format!("the path {path:?} is ambiguous: a segment is \".\" or \"..\"");
            return respond::api_error(&ApiError::bad_request(why));
        }
        let Some(server) = service
            .extension_server
            .as_ref()
            .filter(|_| service.is_available)
        else {
            return respond::text(StatusCode::SERVICE_UNAVAILABLE, "service unavailable\n");
        };
        let client = match self.client(service, server) {
            Ok(client) => client,
            Err(why) => {
                return respond::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{why}\n"));
            }
        };
        let exchange = async {
            identity::remove_connection_headers(req.headers_mut());
            let (request, upgrade) = streams::forwarded_request(req);
            let (mut head, body) = request.into_parts();
            identity::set_user_headers(&mut head.headers, user)?;
            // The extensions contain the request's audit record, which is kept until an upgraded
            // stream ends.
            let extensions = std::mem::take(&mut head.extensions);
            let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
            head.uri = client.uri(path)?;
            let response = client.send(Request::from_parts(head, body)).await?;
            let response = streams::relay_response(&self.tasks, upgrade, extensions, response);
            Ok(streams::restrict_redirect(response, |_| false))
        };
        let response: Result<_, String> = exchange.await;
        response.unwrap_or_else(|why| {
            let why = format!("error trying to reach service: {why}\n");
            respond::text(StatusCode::SERVICE_UNAVAILABLE, why)
        })
    }
}
