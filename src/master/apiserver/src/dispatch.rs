//! The common path of all resource requests: routes, authorizes and decodes them, and runs them in
//! the engine with its admission plugins.
//!
//! Entry point: [`Dispatcher::dispatch`]. It has two callers: [`crate::server::router`] for HTTP
//! and [`crate::in_process`] for the components of this process. They only translate
//! requests and replies.
//!
//! Replies hold the bytes and entries of the watch cache; the caller encodes them.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, REDUCED_PARAMETER, Reason, UserInfo};
use kontiki_auth::authenticator::RequestAuthenticator;
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::reviews::{Reviewer, is_review};
use kontiki_auth::serviceaccount::ServiceAccountTokens;
use kontiki_cost::RequestBudget;
use kontiki_json::Value;
use kontiki_listener::RequestBody;
use tokio::sync::OwnedSemaphorePermit;

use crate::audit::{Auditor, RequestAudit, ResponseObject};
use crate::egress::aggregator::Aggregator;
use crate::egress::resource_metrics::ResourceMetrics;
use crate::egress::streams::{self, StreamUpstream};
use crate::engine::history::recorded_client;
use crate::engine::options::{DeleteOptions, WriteOptions, WriteVerb};
use crate::engine::patches::Patch;
use crate::engine::request::{RequestQuery, ResourcePath};
use crate::engine::{
    DeleteResponseBody, Engine, List, ListOptions, RequestContext, TargetObject, Watch,
    WatchOptions, WritablePart, WriteResult, parse_revision,
};
use crate::kinds::api_services::{ApiService, METRICS_GROUP};
use crate::kinds::kind::Kind;
use crate::server::flowcontrol::FlowControlRequest;
use crate::server::negotiate::{self, AcceptedMediaType, OfferedRepresentations, Transform};
use crate::storage::cache::Reduction;

mod connect;
mod decode;
mod subresources;

/// The maximum size of a request body (upstream's `MaxRequestBodyBytes`).
const BODY_BYTES_MAX: usize = 3 << 20;
/// With it, a list or watch of this process gets custom resources as they are stored.
pub(crate) const OWNERSHIP_ONLY_PARAMETER: &str = "ownershipOnly";
/// Subresources that run something in a pod.
const EXEC_SUBRESOURCES: [&str; 3] = ["exec", "attach", "portforward"];

/// Runs requests for resources.
pub(crate) struct Dispatcher {
    pub(crate) engine: Arc<Engine>,
    pub(crate) tokens: Arc<ServiceAccountTokens>,
    /// `None` without an audit log.
    pub(crate) auditor: Option<Arc<Auditor>>,
    pub(crate) aggregator: Arc<Aggregator>,
    /// Authenticates the tokens of TokenReviews.
    pub(crate) authenticator: Arc<RequestAuthenticator>,
    pub(crate) resource_metrics: ResourceMetrics,
    pub(crate) streams: Arc<streams::StreamProxy>,
    pub(crate) flow_control: Arc<crate::server::flowcontrol::FlowControl>,
}

/// A request for a resource by an authenticated user.
pub(crate) struct ResourceRequest<'a> {
    pub(crate) user: &'a UserInfo,
    pub(crate) method: &'a Method,
    pub(crate) path: &'a ResourcePath,
    pub(crate) query: &'a RequestQuery,
    /// The header `Accept`; empty accepts JSON.
    pub(crate) accept: &'a str,
    /// The header `Content-Type`; empty is JSON.
    pub(crate) content_type: &'a str,
    pub(crate) user_agent: &'a str,
    pub(crate) body: ApiRequestBody<'a>,
    /// Set for the scheduler and the controllers: the revision at which their master wrote the
    /// store key that names the leader (see `engine/fence.rs`). Their writes are rejected once
    /// another master has written that key.
    pub(crate) fence: Option<u64>,
    /// `None` if the request is not logged.
    pub(crate) audit: Option<&'a RequestAudit>,
}

impl ResourceRequest<'_> {
    /// `None` for reads, whose work grows with what is stored.
    fn budget(&self) -> Option<RequestBudget> {
        let factor = match self.body {
            _ if matches!(*self.method, Method::GET | Method::HEAD) => return None,
            ApiRequestBody::Incoming(..) => 1,
            // Controllers have to update and finalize whatever a client could create.
            ApiRequestBody::Full(_) => 4,
        };
        Some(RequestBudget {
            work_max: RequestBudget::DEFAULT.work_max * factor,
            memory_bytes_max: RequestBudget::DEFAULT.memory_bytes_max * factor,
            deadline: (factor == 1).then(|| Instant::now() + self.query.timeout()),
        })
    }
}

/// The body of a request. It is read after authorization only.
pub(crate) enum ApiRequestBody<'a> {
    Full(Bytes),
    /// An HTTP body. The request waits for its seats (its share of concurrency in API Priority and
    /// Fairness) only after the body has been read.
    Incoming(&'a mut RequestBody, &'a FlowControlRequest),
}

/// The outcome of a request.
pub(crate) struct ResourceResponse {
    pub(crate) result: Result<Reply, DispatchError>,
    /// Warnings for the client; error responses have them, too.
    pub(crate) warnings: Vec<String>,
    /// The representation that the client accepts.
    pub(crate) accepted_media_type: AcceptedMediaType,
    /// The time spent waiting for webhooks.
    pub(crate) webhook_time: Duration,
}

/// The reply to a successful request.
pub(crate) enum Reply {
    /// An object as it is stored. The client gets it in the version of the kind.
    Object(StatusCode, Arc<Kind>, Bytes),
    List(Arc<Kind>, List),
    Watch(Arc<Kind>, Box<Watch>),
    /// An object that is not stored, such as a `Status`, a `Scale` or a review.
    Value(StatusCode, Value),
    /// The request has to be forwarded, as those for logs and `exec` are.
    Forward(StreamUpstream),
    /// The log of a pod without a node is empty.
    NoContent,
    /// An extension server serves the group version.
    Extension(Arc<ApiService>),
}

/// The error of a failed request.
pub(crate) enum DispatchError {
    /// The path names an API group that is not served, or is no valid path of a custom resource.
    /// HTTP clients get a plain 404 page.
    UnknownGroup,
    /// The user is not authorized.
    Forbidden(ApiError),
    Other(ApiError),
}

impl From<ApiError> for DispatchError {
    fn from(e: ApiError) -> DispatchError {
        DispatchError::Other(e)
    }
}

impl From<DispatchError> for ApiError {
    fn from(error: DispatchError) -> ApiError {
        match error {
            DispatchError::UnknownGroup => resource_not_found(),
            DispatchError::Forbidden(e) | DispatchError::Other(e) => e,
        }
    }
}

/// The error for a verb that the resource does not support.
pub(crate) fn method_not_allowed() -> ApiError {
    let mut e = ApiError::new(
        Reason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    );
    e.0.writes_empty_details = true;
    e
}

/// The error for a resource that is not served.
pub(crate) fn resource_not_found() -> ApiError {
    let mut e = ApiError::new(
        Reason::NotFound,
        "the server could not find the requested resource",
    );
    e.0.writes_empty_details = true;
    e
}

impl ApiRequestBody<'_> {
    pub(crate) async fn read(self) -> Result<Bytes, ApiError> {
        let (incoming, flow_request) = match self {
            ApiRequestBody::Full(bytes) => return Ok(bytes),
            ApiRequestBody::Incoming(incoming, flow_request) => (incoming, flow_request),
        };
        flow_request.reserve_body_bytes(incoming.size_hint().exact())?;
        match Limited::new(incoming, BODY_BYTES_MAX).collect().await {
            Ok(all) => flow_request.wait_for_seats().await.map(|()| all.to_bytes()),
            Err(e) if e.is::<http_body_util::LengthLimitError>() => Err(ApiError::new(
                Reason::RequestEntityTooLarge,
                format!("Request entity too large: limit is {BODY_BYTES_MAX}"),
            )),
            Err(e) => Err(ApiError::bad_request(format!(
                "error reading the request's body: {e}"
            ))),
        }
    }
}

impl Dispatcher {
    /// Runs a request.
    pub(crate) async fn dispatch(&self, request: ResourceRequest<'_>) -> ResourceResponse {
        let mut response = ResourceResponse {
            result: Err(DispatchError::UnknownGroup),
            warnings: Vec::new(),
            accepted_media_type: AcceptedMediaType::JSON,
            webhook_time: Duration::ZERO,
        };
        let audit = request.audit;
        let budget = request.budget();
        response.result = {
            let run = pin!(self.run(request, &mut response));
            match budget {
                None => run.await,
                Some(budget) => budget
                    .run_async(run)
                    .await
                    .unwrap_or_else(|why| Err(ApiError::from(why).into())),
            }
        };
        if let Some(audit) = audit {
            record_result_in_audit(audit, &response.result);
        }
        response
    }

    async fn run(
        &self,
        request: ResourceRequest<'_>,
        response: &mut ResourceResponse,
    ) -> Result<Reply, DispatchError> {
        let (path, query) = (request.path, request.query);
        let verb = path.verb(request.method, query);
        self.authorize(&request, verb)
            .await
            .map_err(DispatchError::Forbidden)?;
        // Requests of this process itself are always served locally.
        let services = self.engine.kinds().api_services();
        let service = services.served_by_extension_server(&path.group, &path.version);
        if let Some(service) = service.filter(|_| !request.user.is_api_server()) {
            return Ok(Reply::Extension(service));
        }
        let metrics_versions = || services.built_in_metrics_versions(self.engine.kinds().version());
        if path.group == METRICS_GROUP && metrics_versions().contains(&&*path.version) {
            if !matches!(verb, "get" | "list" | "watch") {
                return Err(method_not_allowed().into());
            }
            let metrics = self
                .resource_metrics
                .serve(path, verb, query, request.accept);
            let (value, accepted) = metrics.await?.ok_or_else(resource_not_found)?;
            response.accepted_media_type = accepted;
            return Ok(Reply::Value(StatusCode::OK, value));
        }
        let reduction = requested_reduction(path, verb, query)?;
        let pods_path = (reduction == Some(Reduction::Pod)).then(|| ResourcePath {
            resource: known::pods().plural.into(),
            ..path.clone()
        });
        let path = pods_path.as_ref().unwrap_or(path);
        let kind = self.find_kind(&request, path)?;
        if path.is_streaming_subresource() {
            self.admit_connection(&kind, &request, &mut response.warnings)
                .await?;
            let upstream = streams::locate_upstream(&self.engine, &kind, path, query).await?;
            return Ok(upstream.map_or(Reply::NoContent, Reply::Forward));
        }
        check_verb(&kind, path, request.method, verb)?;
        response
            .warnings
            .extend(kind.options.deprecation_warning.map(str::to_owned));
        let is_stored = path.subresource.is_empty()
            || WritablePart::from_subresource(&path.subresource).is_some();
        let offered = OfferedRepresentations {
            has_tables: is_stored && kind.is_stored() || path.subresource == "scale",
            has_protobuf: kind.custom_resource().is_none(),
        };
        response.accepted_media_type = match reduction {
            None => negotiate::negotiate(request.accept, query, offered)?,
            Some(reduction) => AcceptedMediaType {
                transform: Transform::Reduced(reduction),
                ..AcceptedMediaType::JSON
            },
        };
        let operation = AuthorizedOperation {
            engine: &self.engine,
            tokens: &self.tokens,
            authenticator: &self.authenticator,
            kind: &kind,
            path,
            query,
            content_type: request.content_type,
            accepted_media_type: response.accepted_media_type,
            context: RequestContext::new(request.user, write_options(&request, verb)?)
                .with_timeout(query.timeout())
                .with_fence(request.fence)
                .with_client(recorded_client(path, query, request.user_agent))
                .with_audit(request.audit),
            large_write: OnceLock::new(),
        };
        let reply = operation.run(verb, request.method, request.body).await;
        response.webhook_time = operation.context.webhook_time();
        let mut warnings = operation.context.take_warnings();
        warnings.append(&mut response.warnings);
        response.warnings = warnings;
        Ok(reply?)
    }

    async fn authorize(&self, request: &ResourceRequest<'_>, verb: &str) -> Result<(), ApiError> {
        let (path, query, audit) = (request.path, request.query, request.audit);
        let selected_name = path.name_from_field_selector(verb, query.get("fieldSelector"));
        let attributes = path.attributes(verb, query, selected_name.as_deref());
        self.engine
            .authorize(request.user, &attributes, audit)
            .await?;
        // WebSocket handshakes are GET requests, but running a command in a pod requires more than
        // read permission.
        if request.method == Method::GET && EXEC_SUBRESOURCES.contains(&path.subresource.as_str()) {
            let attributes = Attributes {
                verb: "create",
                ..attributes
            };
            return self
                .engine
                .authorize(request.user, &attributes, audit)
                .await;
        }
        Ok(())
    }

    fn find_kind(
        &self,
        request: &ResourceRequest<'_>,
        path: &ResourcePath,
    ) -> Result<Arc<Kind>, DispatchError> {
        let kinds = self.engine.kinds();
        // Controllers read and clean up all kinds, whichever version is served.
        let sees_all = matches!(request.body, ApiRequestBody::Full(_))
            && matches!(*request.method, Method::GET | Method::DELETE);
        let kind = kinds.get(&path.group, &path.version, &path.resource);
        let Some(kind) = kind.filter(|kind| sees_all || kind.is_published()) else {
            return Err(if kinds.has_built_in_group(&path.group) {
                resource_not_found().into()
            } else {
                DispatchError::UnknownGroup
            });
        };
        let has_subresource =
            path.subresource.is_empty() || kind.resource.subresource(&path.subresource).is_some();
        // The path must have a namespace for a namespaced object, and none for a cluster-scoped
        // one.
        let has_wrong_scope = kind.resource.namespaced == path.namespace.is_empty()
            && (!path.name.is_empty() || !kind.resource.namespaced);
        let has_trailing_path =
            path.subresource != "proxy" && !matches!(&*path.trailing_path, "" | "/");
        if kind.custom_resource().is_some() && !has_subresource {
            return Err(ApiError::not_found(kind.resource, &path.name).into());
        }
        if !has_subresource || has_wrong_scope || has_trailing_path {
            return Err(match kind.custom_resource() {
                None => resource_not_found().into(),
                Some(_) => DispatchError::UnknownGroup,
            });
        }
        Ok(kind)
    }
}

/// The reduced form that a request asks for. That of pods is a resource of its own, because nodes
/// may not read all pods.
fn requested_reduction(
    path: &ResourcePath,
    verb: &str,
    query: &RequestQuery,
) -> Result<Option<Reduction>, ApiError> {
    let reduction = match (&*path.group, &*path.resource) {
        ("", resource) if resource == known::podaddresses().plural => Reduction::Pod,
        ("", "nodes") if query.flag(REDUCED_PARAMETER) => Reduction::Node,
        _ => return Ok(None),
    };
    if !matches!(verb, "list" | "watch") || !path.name.is_empty() {
        return Err(method_not_allowed());
    }
    // A selector would reveal the fields that are left out.
    if !query.get("fieldSelector").is_empty() {
        let message = format!("reduced {} have no field selectors", path.resource);
        return Err(ApiError::bad_request(message));
    }
    Ok(Some(reduction))
}

fn record_result_in_audit(audit: &RequestAudit, result: &Result<Reply, DispatchError>) {
    match result {
        Ok(Reply::Object(code, kind, object)) => {
            audit.record_response(*code, || ResponseObject::stored(kind, object));
        }
        Ok(Reply::List(kind, list)) => audit.record_response(StatusCode::OK, || {
            ResponseObject::list(kind, list.revision, &list.entries)
        }),
        Ok(Reply::Value(code, value)) => audit.record_json_response(*code, value),
        Ok(Reply::Watch(..) | Reply::Forward(_)) => audit.record_status_code(StatusCode::OK),
        Ok(Reply::NoContent) => audit.record_status_code(StatusCode::NO_CONTENT),
        Err(DispatchError::Forbidden(e) | DispatchError::Other(e)) => audit.record_error(e),
        // No `Status` to record: an unknown group gets only a status code, and an extension server
        // has not responded yet.
        Err(DispatchError::UnknownGroup) | Ok(Reply::Extension(_)) => {}
    }
}

/// Whether the resource or subresource has the verb at this path.
fn check_verb(
    kind: &Kind,
    path: &ResourcePath,
    method: &Method,
    verb: &str,
) -> Result<(), ApiError> {
    let is_collection = path.name.is_empty();
    let method_fits_path = match *method {
        Method::GET => true,
        Method::HEAD => kind.custom_resource().is_some(),
        Method::POST => is_collection == path.subresource.is_empty(),
        Method::PUT | Method::PATCH => !is_collection,
        Method::DELETE => true,
        _ => false,
    };
    let all_namespaces = kind.resource.namespaced && path.namespace.is_empty();
    let is_read = matches!(verb, "list" | "watch");
    let has_verb = match kind.resource.subresource(&path.subresource) {
        Some(s) => s.verbs.contains(&verb),
        None => kind.resource.has_verb(verb),
    };
    if !(method_fits_path && has_verb && (is_read || !all_namespaces)) {
        return Err(method_not_allowed());
    }
    if verb == "create"
        && kind
            .custom_resource()
            .is_some_and(|c| c.definition().is_terminating)
    {
        let message = "create not allowed while custom resource definition is terminating";
        return Err(ApiError::new(Reason::MethodNotAllowed, message));
    }
    Ok(())
}

/// Parses the options of a write. The options of a deletion may be in the body, and are parsed
/// later.
fn write_options(request: &ResourceRequest<'_>, verb: &str) -> Result<WriteOptions, ApiError> {
    let verb = match verb {
        "create" => WriteVerb::Create,
        "update" => WriteVerb::Update,
        "patch" => decode::patch_type(request.content_type)?.1,
        _ => return Ok(WriteOptions::default()),
    };
    WriteOptions::from_query(request.query, verb, request.user_agent)
}

/// An authorized request, ready to run.
struct AuthorizedOperation<'a> {
    engine: &'a Engine,
    tokens: &'a ServiceAccountTokens,
    authenticator: &'a RequestAuthenticator,
    kind: &'a Arc<Kind>,
    path: &'a ResourcePath,
    query: &'a RequestQuery,
    content_type: &'a str,
    accepted_media_type: AcceptedMediaType,
    context: RequestContext<'a>,
    /// Held until a write of a large object has ended.
    large_write: OnceLock<OwnedSemaphorePermit>,
}

impl AuthorizedOperation<'_> {
    async fn run(
        &self,
        verb: &str,
        method: &Method,
        body: ApiRequestBody<'_>,
    ) -> Result<Reply, ApiError> {
        self.check_read_options(verb)?;
        let Some(part) = WritablePart::from_subresource(&self.path.subresource) else {
            return Box::pin(self.run_subresource(method, body)).await;
        };
        match verb {
            "get" => self.get().await,
            "list" => self.list().await,
            "watch" => self.watch().await,
            // Boxed, so that the futures of reads are not as large as those of writes.
            _ => Box::pin(self.write(verb, part, body)).await,
        }
    }

    fn check_read_options(&self, verb: &str) -> Result<(), ApiError> {
        // A proxied request has the parameters of its backend.
        if verb == "get" && !self.path.is_streaming_subresource() && self.query.flag("export") {
            return Err(ApiError::bad_request(
                "the export parameter is no longer supported",
            ));
        }
        if verb == "watch" && self.accepted_media_type.format == negotiate::MediaFormat::Yaml {
            let why = "a watch is streamed as JSON or protobuf, not as YAML";
            return Err(ApiError::new(Reason::NotAcceptable, why));
        }
        let include = self.query.get("includeObject");
        if matches!(verb, "get" | "list" | "watch")
            && self.accepted_media_type.transform == Transform::Table
            && !matches!(include, "" | "None" | "Metadata" | "Object")
        {
            return Err(ApiError::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {include:?}: must be 'Metadata', 'Object', 'None', or empty"
            )));
        }
        Ok(())
    }

    async fn write(
        &self,
        verb: &str,
        part: WritablePart,
        body: ApiRequestBody<'_>,
    ) -> Result<Reply, ApiError> {
        match verb {
            "create" => self.create(body).await,
            "update" => {
                let object = self.read_object(body).await?;
                let target = self.target();
                self.write_reply(
                    self.engine
                        .update(target, part, object, &self.context)
                        .await,
                )
            }
            "patch" => {
                let patch = self.read_patch(body).await?;
                let target = self.target();
                self.write_reply(self.engine.patch(target, part, &patch, &self.context).await)
            }
            "delete" => self.delete(body).await,
            _ => self.delete_collection(body).await,
        }
    }

    fn target(&self) -> TargetObject<'_> {
        TargetObject {
            kind: self.kind,
            namespace: &self.path.namespace,
            name: &self.path.name,
        }
    }

    fn write_reply(&self, result: Result<WriteResult, ApiError>) -> Result<Reply, ApiError> {
        let written = result?;
        let status = if written.created {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        };
        Ok(Reply::Object(status, self.kind.clone(), written.object))
    }

    async fn read_body(&self, body: ApiRequestBody<'_>) -> Result<Bytes, ApiError> {
        let bytes = body.read().await?;
        let stored = self.target().cached_entry().map_or(0, |entry| entry.len());
        let permit = self.engine.large_requests.admit_write(bytes.len() + stored);
        if let Some(permit) = permit.await {
            // A request has one body.
            let _ = self.large_write.set(permit);
        }
        if let Some(audit) = self.context.audit() {
            audit.record_request_body(self.content_type, &bytes);
        }
        Ok(bytes)
    }

    /// The object in the body, checked, defaulted and in the version in which it is stored.
    async fn read_object(&self, body: ApiRequestBody<'_>) -> Result<Value, ApiError> {
        let bytes = self.read_body(body).await?;
        let validation = self.context.options.field_validation;
        let (object, warnings) = decode::object(self.kind, self.content_type, &bytes, validation)?;
        self.context.warn(warnings);
        if let Some(audit) = self.context.audit() {
            audit.record_object_name(&object);
        }
        Ok(object)
    }

    async fn read_patch(&self, body: ApiRequestBody<'_>) -> Result<Patch, ApiError> {
        let (patch_type, _) = decode::patch_type(self.content_type)?;
        decode::check_patch_type(self.kind, patch_type)?;
        let validation = self.context.options.field_validation;
        let body = self.read_body(body).await?;
        let (patch, warnings) = decode::patch(patch_type, body, validation)?;
        self.context.warn(warnings);
        Ok(patch)
    }

    async fn get(&self) -> Result<Reply, ApiError> {
        let revision = parse_revision(self.query.get("resourceVersion"))?;
        let entry = self.engine.get(self.target(), revision).await?;
        self.engine.large_requests.admit_read(entry.is_large())?;
        let object = entry.bytes()?;
        Ok(Reply::Object(StatusCode::OK, self.kind.clone(), object))
    }

    async fn list(&self) -> Result<Reply, ApiError> {
        let mut options = ListOptions::from_query(self.query, self.kind)?;
        options.is_ownership_only = self.is_ownership_only();
        let list = self
            .engine
            .list(self.kind, &self.path.namespace, &options)
            .await?;
        let reads_large = !options.is_ownership_only && list.entries.iter().any(|e| e.is_large());
        self.engine.large_requests.admit_read(reads_large)?;
        Ok(Reply::List(self.kind.clone(), list))
    }

    fn is_ownership_only(&self) -> bool {
        self.context.user.is_api_server() && self.query.flag(OWNERSHIP_ONLY_PARAMETER)
    }

    async fn watch(&self) -> Result<Reply, ApiError> {
        let mut options = WatchOptions::from_query(self.query, self.kind)?;
        options.reduction = self.accepted_media_type.transform.reduction();
        options.is_ownership_only = self.is_ownership_only();
        if !self.path.name.is_empty() {
            options
                .fields
                .terms
                .push(kontiki_api::field::selector::Term {
                    field: "metadata.name".into(),
                    value: self.path.name.clone(),
                    negated: false,
                });
        }
        let namespace = &self.path.namespace;
        let watch = self.engine.watch(self.kind, namespace, options).await?;
        Ok(Reply::Watch(self.kind.clone(), Box::new(watch)))
    }

    async fn create(&self, body: ApiRequestBody<'_>) -> Result<Reply, ApiError> {
        let mut object = self.read_object(body).await?;
        let (resource, namespace) = (self.kind.resource, &self.path.namespace);
        if is_review(resource.group, resource.plural) {
            let reviewer = Reviewer {
                authorizer: self.engine.authorizer(),
                objects: self.engine,
                tokens: self.tokens,
                authenticator: self.authenticator,
            };
            let user = self.context.user;
            let now = kontiki_api::object::time_text(self.engine.now());
            Engine::prepare_metadata(self.kind, namespace, &mut object, &self.context, &now)?;
            let admitted = self
                .engine
                .admit_review(self.target(), object, &self.context);
            let object = admitted.await?;
            let review = reviewer.review(resource, namespace, user, object, self.engine.now());
            let review = review.await?;
            return Ok(Reply::Value(StatusCode::CREATED, review));
        }
        if self.kind.options.binds_pod_on_create {
            let pod = kontiki_api::object::name(&object).to_owned();
            if pod.is_empty() {
                return Err(ApiError::bad_request("a Binding needs the name of its pod"));
            }
            crate::engine::ensure_request_namespace(&mut object, self.kind, namespace)?;
            return self.bind(&pod, &object).await;
        }
        let call = &self.context;
        self.write_reply(self.engine.create(self.kind, namespace, object, call).await)
    }

    /// The options of a deletion are in its body; without one, in the query.
    fn delete_options(&self, body: &Bytes) -> Result<DeleteOptions, ApiError> {
        if body.is_empty() {
            DeleteOptions::from_query(self.query)
        } else {
            decode::delete_options(self.content_type, body)
        }
    }

    async fn delete(&self, body: ApiRequestBody<'_>) -> Result<Reply, ApiError> {
        let options = self.delete_options(&self.read_body(body).await?)?;
        let deleted = self
            .engine
            .delete(self.target(), &options, &self.context)
            .await?;
        let status = if !deleted.is_removed && options.orphan_dependents == Some(false) {
            StatusCode::ACCEPTED
        } else {
            StatusCode::OK
        };
        Ok(match deleted.body {
            DeleteResponseBody::Object(object) => Reply::Object(status, self.kind.clone(), object),
            DeleteResponseBody::Status(v) => Reply::Value(status, v),
        })
    }

    async fn delete_collection(&self, body: ApiRequestBody<'_>) -> Result<Reply, ApiError> {
        let body = self.read_body(body).await?;
        let selection = ListOptions::from_query(self.query, self.kind)?;
        let options = self.delete_options(&body)?;
        let namespace = &self.path.namespace;
        let deleted = self
            .engine
            .delete_collection(self.kind, namespace, selection, &options, &self.context)
            .await?;
        Ok(Reply::List(self.kind.clone(), deleted))
    }
}
