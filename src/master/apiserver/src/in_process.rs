//! The API client for components in the same process, such as controllers: it calls the
//! [`Dispatcher`] directly, without HTTP.
//!
//! Lists and watches share the bytes of the watch cache.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use http::{Method, StatusCode};
use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, Reason, Resource, UserInfo};
use kontiki_base::logging::clipped;
use kontiki_raft::ObserverRegistration;
use kontiki_reconcile::history::{HistoryPage, HistoryQuery};
use kontiki_reconcile::{
    Api, CallError, ExtensionResources, ListPage, ListParams, Request, Verb, WatchEvent,
    WatchParams, WatchStream,
};
use tracing::{Instrument, Span};

use crate::audit::{ObjectReference, RequestAudit, RequestMetadata};
use crate::dispatch::{
    ApiRequestBody, Dispatcher, OWNERSHIP_ONLY_PARAMETER, Reply, ResourceRequest,
    method_not_allowed,
};
use crate::egress::resource_metrics::kubelets::KubeletConnections;
use crate::egress::streams::StreamUpstream;
use crate::engine::WatchItem;
use crate::engine::request::{RequestQuery, ResourcePath};
use crate::kinds::kind::Kind;
use crate::storage::cache::EventKind;

// Sends requests for aggregated APIs to their extension API servers.
mod extensions;

/// The field manager of components that name none.
const USER_AGENT: &str = "kontiki";

/// The API for the components of this process, which are members of `system:masters`.
#[derive(Clone)]
pub(crate) struct InProcessApi {
    dispatcher: Arc<Dispatcher>,
    user: UserInfo,
    /// Set for the scheduler and the controllers: the revision at which this master wrote the store
    /// key that names the leader (see `engine/fence.rs`). Their writes are rejected once another
    /// master has written that key.
    fence: Option<u64>,
    /// Feeds the watch cache for as long as it is held.
    _observer_registration: Arc<ObserverRegistration>,
}

impl InProcessApi {
    pub(crate) fn new(
        dispatcher: Arc<Dispatcher>,
        observation: Arc<ObserverRegistration>,
    ) -> InProcessApi {
        InProcessApi {
            dispatcher,
            user: UserInfo::api_server(),
            fence: None,
            _observer_registration: observation,
        }
    }

    /// The API for the scheduler and the controllers of the leader that has written this fence.
    pub(crate) fn with_fence(&self, fence: u64) -> InProcessApi {
        InProcessApi {
            fence: Some(fence),
            ..self.clone()
        }
    }

    /// The API with the rights of a user.
    pub(crate) fn as_user(&self, user: UserInfo) -> InProcessApi {
        InProcessApi {
            user,
            ..self.clone()
        }
    }

    /// The audit of a request; `None` if it is not logged.
    fn begin_audit(
        &self,
        method: &Method,
        path: &ResourcePath,
        query: &RequestQuery,
    ) -> Option<Arc<RequestAudit>> {
        let auditor = self.dispatcher.auditor.as_ref()?;
        let verb = path.verb(method, query);
        let selected_name = path.name_from_field_selector(verb, query.get("fieldSelector"));
        let attributes = path.attributes(verb, query, selected_name.as_deref());
        auditor.begin(Some(&self.user), &attributes, || RequestMetadata {
            id: kontiki_storage::uid::random(),
            uri: path.uri(query),
            verb: verb.into(),
            user: Some(self.user.clone()),
            source_ips: vec![Ipv4Addr::LOCALHOST.into()],
            user_agent: USER_AGENT.to_owned(),
            object: Some(ObjectReference::new(&attributes, &path.version)),
            received_at: auditor.now(),
        })
    }

    /// Runs a request. Its audit ends when it is dropped.
    async fn dispatch(
        &self,
        method: &Method,
        path: &ResourcePath,
        query: &RequestQuery,
        content_type: &str,
        body: Bytes,
    ) -> Result<(Reply, Option<Arc<RequestAudit>>), CallError> {
        let audit = self.begin_audit(method, path, query);
        let request = ResourceRequest {
            user: &self.user,
            method,
            path,
            query,
            accept: "",
            content_type,
            user_agent: USER_AGENT,
            body: ApiRequestBody::Full(body),
            fence: self.fence,
            audit: audit.as_deref(),
        };
        let started = Instant::now();
        let response = self.dispatcher.dispatch(request).await;
        let result = response.result.map_err(ApiError::from);
        let code = match &result {
            Ok(Reply::Object(code, ..) | Reply::Value(code, _)) => Some(*code),
            Ok(_) => Some(StatusCode::OK),
            Err(error) => StatusCode::from_u16(error.code()).ok(),
        };
        kontiki_client::observe_in_process_request(method, code, started.elapsed());
        Ok((result.map_err(call_error)?, audit))
    }

    /// Authorizes a request that a node answers, and returns the server there.
    async fn locate(
        &self,
        path: &ResourcePath,
        query: Vec<(&'static str, String)>,
    ) -> Result<StreamUpstream, CallError> {
        match self.read(path, &RequestQuery::from_pairs(query)).await? {
            (Reply::Forward(upstream), _) => Ok(upstream),
            _ => Err(call_error(method_not_allowed())),
        }
    }

    async fn scrape(&self, kubelet: StreamUpstream) -> Result<Bytes, CallError> {
        let connections = KubeletConnections::new(self.dispatcher.streams.clone());
        let body = connections.scrape(kubelet).await;
        body.map_err(|e| call_error(ApiError::new(Reason::ServiceUnavailable, e)))
    }

    /// Reads a collection.
    async fn read(
        &self,
        path: &ResourcePath,
        query: &RequestQuery,
    ) -> Result<(Reply, Option<Arc<RequestAudit>>), CallError> {
        self.dispatch(&Method::GET, path, query, "", Bytes::new())
            .await
    }
}

fn request_span(method: &Method, path: &ResourcePath) -> Span {
    let path = path.uri(&RequestQuery::default());
    tracing::info_span!("request", method = method.as_str(), path = clipped(&path))
}

fn collection_path(resource: &Resource, namespace: String) -> ResourcePath {
    ResourcePath::new(resource, namespace, String::new(), "")
}

/// Converts an API error. An unavailable store becomes a transient error, which components retry.
pub(crate) fn call_error(e: ApiError) -> CallError {
    let unavailable = |maybe_done| CallError::Unavailable {
        reason: e.to_string(),
        maybe_executed: maybe_done,
    };
    match e.reason() {
        Reason::ServiceUnavailable => unavailable(false),
        Reason::Timeout => unavailable(true),
        _ => CallError::Refused(e),
    }
}

fn watch_event(kind: &Kind, item: WatchItem, is_ownership_only: bool) -> WatchEvent {
    match item {
        WatchItem::Error(e) => WatchEvent::Error(e),
        WatchItem::Bookmark { revision, .. } => WatchEvent::Bookmark(revision.to_string()),
        WatchItem::Event(delivery) => {
            let object = match is_ownership_only {
                true => delivery.resident_object(),
                false => delivery.object(),
            };
            let object = match object {
                Ok(object) => kind.encode_in_served_version(object),
                Err(e) => return WatchEvent::Error(e.into()),
            };
            match delivery.event_type {
                EventKind::Added => WatchEvent::Added(object),
                EventKind::Modified => WatchEvent::Modified(object),
                EventKind::Deleted => WatchEvent::Deleted(object),
            }
        }
    }
}

fn selectors(label_selector: String, field_selector: String) -> Vec<(&'static str, String)> {
    vec![
        ("labelSelector", label_selector),
        ("fieldSelector", field_selector),
    ]
}

#[async_trait]
impl Api for InProcessApi {
    fn kubernetes_version(&self) -> kontiki_api::KubernetesVersion {
        self.dispatcher.engine.kinds().version()
    }

    async fn history(&self, query: HistoryQuery) -> Result<HistoryPage, CallError> {
        let page = self.dispatcher.engine.read_history(&self.user, &query);
        page.await.map_err(call_error)
    }

    async fn tail_log(
        &self,
        (namespace, pod): (&str, &str),
        container: &str,
        is_previous: bool,
        lines: usize,
    ) -> Result<String, CallError> {
        const BYTES_MAX: usize = 4096;
        let query = vec![
            ("container", container.to_owned()),
            ("previous", is_previous.to_string()),
            ("tailLines", lines.to_string()),
            ("limitBytes", BYTES_MAX.to_string()),
        ];
        let path = ResourcePath::new(known::pods(), namespace.into(), pod.into(), "log");
        let log = self.scrape(self.locate(&path, query).await?).await?;
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    async fn pod_load(
        &self,
        (namespace, pod): (&str, &str),
        container: &str,
    ) -> Result<Bytes, CallError> {
        let path = ResourcePath::new(known::pods(), namespace.into(), pod.into(), "log");
        let query = vec![("container", container.to_owned())];
        let mut kubelet = self.locate(&path, query).await?;
        kubelet.path = format!("/stats/load/{namespace}/{pod}");
        self.scrape(kubelet).await
    }

    async fn get_from_kubelet(&self, node: &str, path: &str) -> Result<Bytes, CallError> {
        let path = ResourcePath {
            trailing_path: path.into(),
            ..ResourcePath::new(known::nodes(), String::new(), node.into(), "proxy")
        };
        self.scrape(self.locate(&path, Vec::new()).await?).await
    }

    async fn accepts_connections(
        &self,
        (namespace, pod): (&str, &str),
        port: u16,
    ) -> Result<bool, CallError> {
        const TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);
        let name = format!("{pod}:{port}");
        let path = ResourcePath::new(known::pods(), namespace.into(), name, "proxy");
        let upstream = self.locate(&path, Vec::new()).await?;
        match tokio::time::timeout(TIME_MAX, self.dispatcher.streams.connect(&upstream)).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(e)) if e.is_port_closed() => Ok(false),
            _ => Err(call_error(ApiError::new(
                Reason::ServiceUnavailable,
                "the pod cannot be reached",
            ))),
        }
    }

    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        let (method, content_type) = match request.verb {
            Verb::Get => (Method::GET, ""),
            Verb::Create => (Method::POST, ""),
            Verb::Update => (Method::PUT, ""),
            Verb::Patch(kind) => (Method::PATCH, kind.content_type()),
            Verb::Delete => (Method::DELETE, ""),
        };
        if self.fence.is_some()
            && std::ptr::eq(request.resource, known::pods())
            && matches!(request.verb, Verb::Create | Verb::Delete)
        {
            self.dispatcher
                .flow_control
                .pace_pod_write(&request.namespace, request.subresource == "binding")
                .await;
        }
        let mut query = request.query;
        // No component reads warnings.
        query.push(("fieldValidation", "Ignore".into()));
        let query = RequestQuery::from_pairs(query);
        let path = ResourcePath::new(
            request.resource,
            request.namespace,
            request.name,
            request.subresource,
        );
        if let Some(service) = self.extension_service(request.resource) {
            let uri = path.uri(&query);
            let response =
                self.send_to_extension(&service, (method, &uri), content_type, request.body);
            return response.await;
        }
        let path = Arc::new(path);
        let span = request_span(&method, &path);
        let dispatch =
            std::pin::pin!(self.dispatch(&method, &path, &query, content_type, request.body));
        let (reply, _) = dispatch.instrument(span).await?;
        match reply {
            Reply::Object(_, kind, object) => Ok(kind.encode_in_served_version(object)),
            Reply::Value(_, v) => Ok(v.to_string().into()),
            Reply::List(..)
            | Reply::Watch(..)
            | Reply::Forward(_)
            | Reply::NoContent
            | Reply::Extension(_) => Err(call_error(method_not_allowed())),
        }
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        let mut query = selectors(params.label_selector, params.field_selector);
        query.push(("limit", params.limit.to_string()));
        query.push(("continue", params.continue_token));
        let path = collection_path(resource, params.namespace);
        if let Some(service) = self.extension_service(resource) {
            let uri = path.uri(&RequestQuery::from_pairs(query));
            return self.list_from_extension(&service, &uri).await;
        }
        if params.is_ownership_only {
            // All that it needs is in memory, and further pages would be read from the store.
            query.retain(|(name, _)| *name != "limit");
            query.push((OWNERSHIP_ONLY_PARAMETER, "true".into()));
        }
        let query = RequestQuery::from_pairs(query);
        let (Reply::List(kind, list), _) = self.read(&path, &query).await? else {
            return Err(call_error(method_not_allowed()));
        };
        let items = list.entries.iter().map(|entry| {
            Ok(
                kind.encode_in_served_version(match params.is_ownership_only {
                    true => entry.resident_json().into_owned().bytes,
                    false => entry.bytes()?,
                }),
            )
        });
        Ok(ListPage {
            items: items.collect::<Result<_, _>>().map_err(call_error)?,
            resource_version: list.revision.to_string(),
            continue_token: list.continue_token,
        })
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        let mut query = selectors(params.label_selector, params.field_selector);
        query.push(("watch", "true".into()));
        query.push(("allowWatchBookmarks", "true".into()));
        query.push(("resourceVersion", params.resource_version));
        let path = collection_path(resource, params.namespace);
        if let Some(service) = self.extension_service(resource) {
            let uri = path.uri(&RequestQuery::from_pairs(query));
            return self.watch_extension(&service, &uri).await;
        }
        let is_ownership_only = params.is_ownership_only;
        query.push((OWNERSHIP_ONLY_PARAMETER, is_ownership_only.to_string()));
        let query = RequestQuery::from_pairs(query);
        let (Reply::Watch(kind, watch), audit) = self.read(&path, &query).await? else {
            return Err(call_error(method_not_allowed()));
        };
        if let Some(audit) = &audit {
            audit.log_response_started(StatusCode::OK);
        }
        let start = (kind, watch, self.dispatcher.engine.progress_requests());
        let stream =
            futures::stream::unfold(start, move |(kind, mut watch, mut requests)| async move {
                let mut is_bookmark_due = requests.has_changed().unwrap_or(false);
                let item = loop {
                    if is_bookmark_due {
                        // `request_watch_progress` asks every watch for a bookmark. The request is
                        // marked as seen before the bookmark's revision is read, so that a later
                        // request gets another bookmark.
                        requests.mark_unchanged();
                        let item = watch.next_or_bookmark().await?;
                        if !matches!(item, WatchItem::Bookmark { .. }) {
                            requests.mark_changed();
                        }
                        break item;
                    }
                    tokio::select! {
                        item = watch.next() => break item?,
                        changed = requests.changed() => {
                            changed.ok()?;
                            // `changed` has marked the progress request as seen, but only the next
                            // bookmark satisfies it.
                            requests.mark_changed();
                            is_bookmark_due = true;
                        }
                    }
                };
                let event = watch_event(&kind, item, is_ownership_only);
                if matches!(event, WatchEvent::Error(_)) {
                    watch.fail();
                }
                Some((event, (kind, watch, requests)))
            });
        // The audit ends with the watch.
        Ok(stream.inspect(move |_| _ = &audit).boxed())
    }

    async fn request_watch_progress(&self) -> Result<u64, CallError> {
        let progress = self.dispatcher.engine.request_progress().await;
        progress.map_err(call_error)
    }

    fn extension_resources(&self) -> ExtensionResources {
        let services = self.dispatcher.engine.kinds().api_services();
        let (resources, unknown) = services.extension_resources();
        ExtensionResources {
            resources,
            undiscovered_group_versions: unknown,
        }
    }
}
