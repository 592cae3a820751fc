//! Routes HTTP requests: authenticates them, applies impersonation and flow control, passes
//! resource requests to the [`Dispatcher`], and encodes the replies.
//!
//! Non-resource paths (health, discovery, OpenAPI, metrics) are served in `router/non_resource.rs`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body::Body as _;
use jiff::Timestamp;
use kontiki_api::user::ANONYMOUS;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_api::{ApiError, CLUSTER_HEADER, Reason, UserInfo, go_duration};
use kontiki_auth::authenticator::{
    ClientCertificate, ClientCertificateVerifier, RecentClients, RequestAuthenticator,
};
use kontiki_auth::authorizer::ENDPOINTS_PATH;
use kontiki_auth::authorizer::node::node_identity;
use kontiki_auth::authorizer::{self, Attributes};
use kontiki_auth::impersonation::{self, impersonate};
use kontiki_base::BuildInfo;
use kontiki_base::clock::round_up_to_tick;
use kontiki_base::{Clock, Tasks};
use kontiki_customendpoints::CustomEndpoints;
use kontiki_flowcontrol::{RequestAttributes, RequestTarget};
use kontiki_listener::HttpRequest;
use kontiki_pki::RevocationList;
use kontiki_storage::store_error::store_api_error;

use crate::audit::RequestAudit;
use crate::config::{DashboardFiles, Explain};
use crate::dispatch::{
    ApiRequestBody, DispatchError, Dispatcher, Reply, ResourceRequest, ResourceResponse,
};
use crate::in_process::InProcessApi;
use crate::server::sessions::Sessions;
use crate::storage::deleted_nodes::DeletedNodes;

use crate::engine::request::{RequestQuery, ResourcePath};
use crate::metrics::{self, ApiRequestLabels, RequestObservation, ServerMetrics};
use crate::server::body::{Body, WatchBody};
use crate::server::cluster_id::ClusterId;
use crate::server::connection::{ClientConnection, is_certificate_request};
use crate::server::discovery::{Discovery, DiscoveryCache};
use crate::server::flowcontrol::{FlowControl, FlowControlRequest, estimated_seats};
use crate::server::health::Health;
use crate::server::negotiate::header_text;
use crate::server::openapi::OpenApi;
use crate::server::pretty;
use crate::server::respond::{self, ResponseFormat, TerminatedByServer};
use crate::server::watch_encoder::{WatchEncoder, error_event};
use crate::server::websocket::Handshake;
use audit::{AUDIT_ID, AuditedClient};

mod audit;
// Kontiki's own endpoints under `/kontiki/v1/`, which the program implements through the trait
// `CustomEndpoints`.
mod custom_endpoints;
mod dashboard;
mod dashboard_yaml;
// Forwards requests for the discovery and OpenAPI documents of aggregated APIs to their extension
// API servers.
mod extensions;
mod history;
mod non_resource;
mod statusz;

/// A response extension that marks requests with a valid credential other than the connection's
/// client certificate. The connection then counts as authenticated for the connection limits.
#[derive(Clone)]
pub(crate) struct Authenticated(pub(crate) String);

/// A response extension with the time spent waiting for webhooks and in flow control queues.
#[derive(Clone)]
struct WaitTime(Duration);

/// The flow control state and the audit record of a request.
#[derive(Clone, Copy)]
struct RequestGuards<'a> {
    flow_request: &'a FlowControlRequest,
    audit: Option<&'a RequestAudit>,
}

/// Serves HTTP requests.
pub(crate) struct Router {
    pub(crate) build: BuildInfo,
    pub(crate) authenticator: Arc<RequestAuthenticator>,
    pub(crate) revocations: RevocationList,
    pub(crate) deleted_nodes: Arc<DeletedNodes>,
    pub(crate) recent_clients: Arc<RecentClients>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) cluster_id: ClusterId,
    pub(crate) discovery: DiscoveryCache,
    pub(crate) openapi: Arc<OpenApi>,
    pub(crate) health: Arc<Health>,
    pub(crate) metrics: ServerMetrics,

    pub(crate) endpoints: Option<Arc<dyn CustomEndpoints>>,
    pub(crate) dashboard: Option<DashboardFiles>,
    pub(crate) sessions: Sessions,
    pub(crate) client_certificates: ClientCertificateVerifier,
    /// The URL of each OpenID Connect issuer, and the client ID with which a browser logs in there.
    pub(crate) oidc_clients: Vec<(String, String)>,
    pub(crate) explain: Option<Explain>,
    pub(crate) in_process: InProcessApi,
    pub(crate) flow_control: Arc<FlowControl>,
    pub(crate) tasks: Tasks,
    pub(crate) clock: Arc<dyn Clock>,
    /// When the server started.
    pub(crate) started_at: Timestamp,
    /// The address that discovery shows to clients.
    pub(crate) address: String,
}

impl Router {
    /// Serves a request.
    pub(crate) async fn serve(
        &self,
        connection: &ClientConnection,
        mut req: HttpRequest,
    ) -> Response<Body> {
        let started = Instant::now();
        let audit_id = audit::audit_id_or_new(req.headers());
        let client = AuditedClient {
            connection,
            audit_id: &audit_id,
        };
        let is_head = req.method() == Method::HEAD;
        let path = ResourcePath::parse(req.uri().path());
        let query = RequestQuery::parse(req.uri().query());
        let labels = self.metric_labels(path.as_ref().ok().and_then(Option::as_ref), &query, &req);
        let gauge_guard = labels.is_long_running().then(|| {
            let gauge_guard = Arc::new(self.metrics.long_running(&labels));
            // The request counts as long-running while `gauge_guard` exists. Upgraded streams keep
            // the extensions of their request until they end.
            req.extensions_mut().insert(gauge_guard.clone());
            gauge_guard
        });
        let is_watch = |p: &ResourcePath| {
            !p.is_streaming_subresource() && p.verb(req.method(), &query) == "watch"
        };
        let watch_socket =
            Handshake::of(&req).filter(|_| matches!(&path, Ok(Some(p)) if is_watch(p)));
        let cluster_id = self
            .cluster_id
            .check_requested_id(req.headers(), &self.dispatcher.engine);
        let timeout = query.get("timeout");
        let mut response = match (&path, &cluster_id) {
            // A proxied request has the parameters of its backend.
            _ if !timeout.is_empty()
                && !labels.is_long_running()
                && go_duration::parse_nanos(timeout, go_duration::GO_UNITS).is_none() =>
            {
                respond::api_error(&ApiError::bad_request(format!(
                    "invalid timeout specified in the request URL - time: invalid duration {timeout:?}"
                )))
            }
            (Err(e), _) | (_, Err(e)) => respond::api_error(e),
            (Ok(path), Ok(id)) => {
                let mut response = self
                    .authenticate_and_serve(&client, path.as_ref(), &query, req)
                    .await;
                if let Some(id) = id {
                    response.headers_mut().insert(CLUSTER_HEADER, id.clone());
                }
                response
            }
        };
        if is_head {
            *response.body_mut() = Body::empty();
        }
        if pretty::is_requested(&query) && !labels.is_long_running() {
            response = respond::indented(response);
        }
        let headers = response.headers_mut();
        headers
            .entry(CACHE_CONTROL)
            .or_insert(HeaderValue::from_static("no-cache, private"));
        headers.insert(AUDIT_ID, audit_id);
        let extensions = response.extensions();
        self.metrics.observe(&RequestObservation {
            labels,
            dry_run: metrics::dry_run_label(&query),
            code: response.status(),
            duration: started.elapsed(),
            wait_time: extensions.get().map_or(Duration::ZERO, |WaitTime(t)| *t),
            response_bytes: response.body().size_hint().exact(),
            is_terminated_by_server: extensions.get::<TerminatedByServer>().is_some(),
        });
        if let Some(gauge_guard) = gauge_guard {
            response = response.map(|body| body.keep_alive_until_sent(gauge_guard));
        }
        match watch_socket {
            Some(handshake) => handshake.accept_watch(&self.tasks, response),
            None => response,
        }
    }

    /// The discovery documents of the kinds that are served now.
    pub(crate) fn discovery(&self) -> Arc<Discovery> {
        self.discovery.get(self.dispatcher.engine.kinds())
    }

    /// The metric labels of a request. Unknown resources get no time series of their own, because
    /// clients choose those paths.
    fn metric_labels(
        &self,
        path: Option<&ResourcePath>,
        query: &RequestQuery,
        req: &HttpRequest,
    ) -> ApiRequestLabels {
        let kinds = self.dispatcher.engine.kinds();
        let kind = path.and_then(|p| kinds.get(&p.group, &p.version, &p.resource));
        let resource = kind.map(|k| k.resource);
        ApiRequestLabels::new(resource, path, (req.method(), query, req.headers()))
    }

    /// The answer to a client whose certificate has ended with its Node.
    async fn refusal_of_deleted_node(
        &self,
        connection: &ClientConnection,
        path: Option<&ResourcePath>,
        method: &Method,
    ) -> Option<ApiError> {
        let certificate = connection.node_certificate.as_ref()?;
        let outlasts_deletion =
            |p: &ResourcePath| matches!(&*p.resource, "nodes" | "certificatesigningrequests");
        // Another master may have just deleted the Node.
        if method == Method::POST
            && path.is_some_and(outlasts_deletion)
            && let Err(error) = self.dispatcher.engine.store().read_index().await
        {
            return Some(store_api_error(&error));
        }
        let has_ended = self.deleted_nodes.has_ended(certificate).await;
        has_ended.then(|| ApiError::node_deleted(&certificate.node))
    }

    async fn authenticate_and_serve(
        &self,
        client: &AuditedClient<'_>,
        path: Option<&ResourcePath>,
        query: &RequestQuery,
        mut req: HttpRequest,
    ) -> Response<Body> {
        if path.is_none()
            && let Some(response) = Box::pin(self.serve_dashboard_anonymously(&req)).await
        {
            return response;
        }
        let renewal =
            is_certificate_request(path, req.method()).then_some(&*self.dispatcher.engine as _);
        let certificate = client.connection.certificate_at(self.clock.now(), renewal);
        let refusal = self.refusal_of_deleted_node(client.connection, path, req.method());
        let decided = match refusal.await {
            Some(refusal) => Some(Err(refusal)),
            None => (self.authenticate_session(client.connection, req.headers())).await,
        };
        let user = match decided {
            Some(user) => user,
            None => {
                self.authenticator
                    .authenticate(&certificate, req.headers(), req.uri().path())
                    .await
            }
        };
        self.metrics.record_authentication(user.is_ok());
        if let Some(not_after) = client.connection.not_after() {
            self.metrics.record_client_certificate(not_after);
        }
        let audit = self.begin_audit(client, user.as_ref().ok(), path, query, &req);
        let user = match user {
            Ok(user) => {
                self.apply_impersonation(user, path, query, &req, audit.as_deref())
                    .await
            }
            Err(e) => Err(e),
        };
        let user = match user {
            Ok(user) => user,
            Err(e) => {
                if let Some(audit) = audit {
                    audit.record_error(&e);
                }
                return respond::negotiated_error(&e, req.headers());
            }
        };
        self.recent_clients.record_request(&user.name);
        let Some(audit) = audit else {
            return self
                .serve_with_flow_control(client, &user, path, query, req, None)
                .await;
        };
        // Upgraded streams keep the extensions of their request.
        req.extensions_mut().insert(audit.clone());
        let is_long_running = path.is_some_and(|p| {
            p.is_streaming_subresource() || p.verb(req.method(), query) == "watch"
        });
        let response = self.serve_with_flow_control(client, &user, path, query, req, Some(&*audit));
        let response = response.await;
        if is_long_running {
            audit.log_response_started(response.status());
            return response.map(|body| body.keep_alive_until_sent(audit));
        }
        audit.record_status_code(response.status());
        response
    }

    /// Serves a request under flow control.
    async fn serve_with_flow_control(
        &self,
        client: &AuditedClient<'_>,
        user: &UserInfo,
        path: Option<&ResourcePath>,
        query: &RequestQuery,
        req: HttpRequest,
        audit: Option<&RequestAudit>,
    ) -> Response<Body> {
        if req.uri().path() == kontiki_tunnel::PATH {
            // A node opens a tunnel here, through which this master can connect to its kubelet and
            // pods. The node's certificate is sufficient authorization.
            let expiry = crate::egress::tunnels::wait_for_expiry(
                client.connection.not_after(),
                self.clock.clone(),
            );
            return self
                .dispatcher
                .streams
                .tunnels
                .accept(user, expiry, req, &self.tasks);
        }
        let flow_request = self.classify_for_flow_control(user, path, query, &req);
        let guards = RequestGuards {
            flow_request: &flow_request,
            audit,
        };
        let mut response = match path {
            Some(path) => self.serve_resource(user, path, query, req, guards).await,
            None if self.dashboard.is_some() && req.uri().path() == dashboard_yaml::PATH => {
                with_deadline(
                    query,
                    Box::pin(dashboard_yaml::serve(user, req, &flow_request)),
                )
                .await
            }
            None if req.uri().path().starts_with(dashboard::API_PATH) => {
                match flow_request.wait_for_seats().await {
                    Ok(()) => {
                        with_deadline(
                            query,
                            self.serve_dashboard_api(client.connection, user, &req, audit),
                        )
                        .await
                    }
                    Err(e) => respond::api_error(&e),
                }
            }
            None => Box::pin(self.authorize_and_serve_non_resource(user, query, req, guards)).await,
        };
        if !path.is_some_and(ResourcePath::is_streaming_subresource) {
            let wait_time = flow_request.wait_time();
            // Adds the flow control headers. A body that is slow to send keeps the request's seats.
            response = flow_request.finish_response(response);
            if !wait_time.is_zero() {
                add_wait_time(&mut response, wait_time);
            }
        }
        let certificate = &client.connection.certificate;
        if !matches!(certificate, ClientCertificate::Valid(_)) && user.name != ANONYMOUS {
            response
                .extensions_mut()
                .insert(Authenticated(user.name.clone()));
        }
        response
    }

    fn classify_for_flow_control(
        &self,
        user: &UserInfo,
        path: Option<&ResourcePath>,
        query: &RequestQuery,
        req: &HttpRequest,
    ) -> FlowControlRequest {
        let url_path = req.uri().path();
        let Some(path) = path else {
            let attributes = RequestAttributes {
                user,
                verb: &authorizer::non_resource_verb(req.method()),
                target: RequestTarget::Path(url_path),
            };
            return self.flow_control.classify(&attributes, url_path, 1);
        };
        let verb = path.verb(req.method(), query);
        let kinds = self.dispatcher.engine.kinds();
        let kind = kinds.get(&path.group, &path.version, &path.resource);
        let seats = kind.map_or(1, |kind| estimated_seats(&kind, path, query, verb));
        let attributes = RequestAttributes {
            user,
            verb,
            target: RequestTarget::Resource {
                group: &path.group,
                resource: &path.resource,
                subresource: &path.subresource,
                namespace: path.authorization_namespace(),
            },
        };
        self.flow_control.classify(&attributes, url_path, seats)
    }

    /// The user that a request acts as: its own, or the one that it impersonates.
    async fn apply_impersonation(
        &self,
        user: UserInfo,
        path: Option<&ResourcePath>,
        query: &RequestQuery,
        req: &HttpRequest,
        audit: Option<&RequestAudit>,
    ) -> Result<UserInfo, ApiError> {
        let engine = &*self.dispatcher.engine;
        let (headers, url_path) = (req.headers(), req.uri().path());
        if !impersonation::is_requested(headers) {
            return Ok(user);
        }
        let verb = authorizer::non_resource_verb(req.method());
        let attributes = match path {
            // A selector does not narrow the permission that impersonation needs.
            Some(path) => Attributes {
                field_selector: "",
                ..path.attributes(path.verb(req.method(), query), query, None)
            },
            None => Attributes {
                verb: &verb,
                path: url_path,
                ..Attributes::default()
            },
        };
        let user = impersonate(user, headers, &attributes, engine.authorizer(), engine).await?;
        if let Some(audit) = audit {
            audit.record_impersonation(&user);
        }
        Ok(user)
    }

    async fn authorize_and_serve_non_resource(
        &self,
        user: &UserInfo,
        query: &RequestQuery,
        req: HttpRequest,
        guards: RequestGuards<'_>,
    ) -> Response<Body> {
        let RequestGuards {
            flow_request,
            audit,
        } = guards;
        let path = req.uri().path().to_owned();
        let attributes = Attributes {
            verb: &authorizer::non_resource_verb(req.method()),
            path: &path,
            ..Attributes::default()
        };
        let engine = &self.dispatcher.engine;
        if let Err(e) = engine.authorize(user, &attributes, audit).await {
            if let Some(audit) = audit {
                audit.record_error(&e);
            }
            return forbidden(&e, req.headers());
        }
        if let Some(explain) = self.explain.filter(|_| path == authorizer::WHY_PATH) {
            return with_deadline(query, async {
                if let Err(e) = flow_request.wait_for_seats().await {
                    return respond::api_error(&e);
                }
                let api = Arc::new(self.in_process.as_user(user.clone()));
                respond::json_or_error(explain(api, query.pairs().to_vec()).await)
            })
            .await;
        }
        if path == authorizer::HISTORY_PATH {
            let method = req.method().clone();
            let answer = async {
                flow_request.wait_for_seats().await?;
                history::serve(engine, user, &method, query).await
            };
            return with_deadline(query, async { respond::json_or_error(answer.await) }).await;
        }
        if let (Some(rest), Some(e)) = (path.strip_prefix(ENDPOINTS_PATH), &self.endpoints) {
            let response =
                custom_endpoints::serve(e.as_ref(), user.clone(), rest, query, req, flow_request);
            return with_deadline(query, response).await;
        }
        let extension = self.extension_for_discovery_or_openapi(&path);
        let seats = match &extension {
            Some(_) => flow_request.wait_for_seats_without_holding().await,
            None => flow_request.wait_for_seats().await,
        };
        if let Err(e) = seats {
            return respond::api_error(&e);
        }
        if let Some(service) = extension {
            return self.forward_to_extension(&service, user, req).await;
        }
        self.serve_non_resource(&path, query, &req).await
    }

    async fn serve_resource(
        &self,
        user: &UserInfo,
        path: &ResourcePath,
        query: &RequestQuery,
        req: HttpRequest,
        guards: RequestGuards<'_>,
    ) -> Response<Body> {
        let dispatched = |req| self.dispatch(user, path, query, req, guards);
        if path.is_streaming_subresource() {
            return Box::pin(dispatched(req)).await;
        }
        let is_mutating = !matches!(*req.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        // Mutating requests wait for their seats (their share of concurrency in API Priority and
        // Fairness) later, after their body has been read.
        if !is_mutating && let Err(e) = guards.flow_request.wait_for_seats().await {
            return respond::api_error(&e);
        }
        if path.verb(req.method(), query) == "watch" {
            return Box::pin(dispatched(req)).await;
        }
        if is_mutating && self.is_one_of_many_heartbeats(user, path) {
            tokio::time::sleep_until(round_up_to_tick(Instant::now()).into()).await;
        }
        let _gauge = self.metrics.track_inflight(is_mutating);
        with_deadline(query, dispatched(req)).await
    }

    /// Whether a write renews the Lease of a node in a large cluster. Those that wait for the same
    /// tick share a log entry, its replication and its fsync.
    fn is_one_of_many_heartbeats(&self, user: &UserInfo, path: &ResourcePath) -> bool {
        const NODES_MIN: usize = 200;
        let nodes = || self.dispatcher.engine.kinds().built_in_kind("", "nodes");
        path.namespace == NODE_LEASE_NAMESPACE
            && node_identity(user) == Some(&path.name)
            && nodes().cache.count() >= NODES_MIN
    }

    async fn dispatch(
        &self,
        user: &UserInfo,
        path: &ResourcePath,
        query: &RequestQuery,
        req: HttpRequest,
        guards: RequestGuards<'_>,
    ) -> Response<Body> {
        let (head, mut body) = req.into_parts();
        let header = |name: HeaderName| header_text(&head.headers, name).unwrap_or_default();
        let request = ResourceRequest {
            user,
            method: &head.method,
            path,
            query,
            accept: header(ACCEPT),
            content_type: header(CONTENT_TYPE),
            user_agent: header(USER_AGENT),
            body: ApiRequestBody::Incoming(&mut body, guards.flow_request),
            fence: None,
            audit: guards.audit,
        };
        let ResourceResponse {
            result,
            warnings,
            accepted_media_type: accepted,
            webhook_time,
        } = self.dispatcher.dispatch(request).await;
        let format = ResponseFormat {
            accepted,
            gzip: header(ACCEPT_ENCODING).contains("gzip") && !pretty::is_requested(query),
            now: self.clock.now(),
        };
        let is_watch = path.verb(&head.method, query) == "watch";
        let mut response = match result {
            Ok(Reply::Object(status, kind, object)) => {
                respond::object(status, &kind, object, &format)
            }
            Ok(Reply::List(kind, list)) => respond::list(kind, list, &format),
            Ok(Reply::Value(status, v)) => respond::encoded(status, &v, &format),
            Ok(Reply::Watch(kind, watch)) => {
                let metrics = self.metrics.track_watch(kind.resource);
                let encoder = WatchEncoder::new(kind, accepted, self.clock.clone());
                let server = self.tasks.token().clone();
                let body = WatchBody::new(*watch, encoder, metrics, server);
                let content_type = accepted.format.watch_content_type();
                respond::with_content_type(
                    StatusCode::OK,
                    content_type,
                    Body::Watch(Box::new(body)),
                )
            }
            Ok(Reply::Forward(upstream)) => {
                let req = Request::from_parts(head, body);
                Box::pin(self.dispatcher.streams.forward(upstream, path, req)).await
            }
            Ok(Reply::NoContent) => respond::empty(StatusCode::NO_CONTENT),
            Ok(Reply::Extension(service)) => {
                if let Err(e) = guards.flow_request.wait_for_seats_without_holding().await {
                    return respond::api_error(&e);
                }
                let req = Request::from_parts(head, body);
                let aggregator = &self.dispatcher.aggregator;
                return aggregator.forward(&service, user, req).await;
            }
            // Upstream has already sent the response headers at this point, so the error is the
            // watch's only event.
            Err(DispatchError::Other(e)) if is_watch && e.reason() == Reason::Expired => {
                let content_type = accepted.format.watch_content_type();
                let event = error_event(&e, accepted.format);
                respond::with_content_type(StatusCode::OK, content_type, event)
            }
            Err(DispatchError::Other(e)) => respond::negotiated_error(&e, &head.headers),
            Err(DispatchError::Forbidden(e)) => forbidden(&e, &head.headers),
            Err(DispatchError::UnknownGroup) => respond::page_not_found(),
        };
        respond::add_warnings(&mut response, &warnings);
        if !webhook_time.is_zero() {
            add_wait_time(&mut response, webhook_time);
        }
        response
    }
}

/// Adds to the response's [`WaitTime`].
fn add_wait_time(response: &mut Response<Body>, time: Duration) {
    let extensions = response.extensions_mut();
    let before = extensions.get().map_or(Duration::ZERO, |WaitTime(t)| *t);
    extensions.insert(WaitTime(before + time));
}

/// The response to a denied request.
fn forbidden(e: &ApiError, request: &HeaderMap) -> Response<Body> {
    let mut response = respond::negotiated_error(e, request);
    respond::set_header(&mut response, X_CONTENT_TYPE_OPTIONS, "nosniff");
    response
}

/// Returns the response, or a timeout error if it does not begin in the request's time.
///
/// As an `async fn` it would keep room for the unboxed future.
fn with_deadline(
    query: &RequestQuery,
    response: impl Future<Output = Response<Body>>,
) -> impl Future<Output = Response<Body>> {
    let response = tokio::time::timeout(query.timeout(), Box::pin(response));
    futures::TryFutureExt::unwrap_or_else(response, |_| {
        let message = "Timeout: request did not complete within requested timeout";
        terminated_response(&ApiError::new(Reason::Timeout, message))
    })
}

/// The response to a request that this server terminates to protect itself.
fn terminated_response(e: &ApiError) -> Response<Body> {
    let mut response = respond::api_error(e);
    response.extensions_mut().insert(TerminatedByServer);
    response
}
