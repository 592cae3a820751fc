//! The generic engine: implements every verb for every kind (upstream's `registry.Store`). It reads
//! from the watch caches and the store, writes to the store, and has no HTTP code.
//!
//! Objects of built-in kinds have their storage version here, and custom resources the version of
//! the request. They are decoded for writes, and stay encoded for reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::{ApiError, Resource, object};
use kontiki_base::Clock;
use kontiki_cost::Mutex;
use kontiki_json::Value;
use kontiki_raft::{Store, StoreError};
use kontiki_storage::encryption;
use kontiki_storage::history::History;
use kontiki_storage::keys;
use kontiki_storage::stored;
use tokio::time::Instant;

use crate::admission::webhook::WebhookConfigurations;
use crate::admission::{AdmissionChain, AdmissionOperation, AdmissionPolicies, AdmissionRequest};
use crate::audit::RequestAudit;
use crate::config::ApiServerConfig;
use crate::egress::webhook_client::WebhookClient;
use crate::engine::options::WriteOptions;
use crate::kinds::conversion::Converter;
use crate::kinds::kind::Kind;
use crate::kinds::served_kinds::ServedKinds;
use crate::metrics::ServerMetrics;
use crate::storage::cache::{CacheMemory, Entry};
use crate::storage::cache_feed::CacheFeed;
pub(crate) use create::ensure_request_namespace;
use kontiki_api::user::UserInfo;
use kontiki_api::{ObjectReader, PodReferences};
use kontiki_auth::authorizer::Authorizer;
use kontiki_auth::authorizer::rbac::RbacAuthorizer;
use kontiki_registry::{Context, CustomResource, WarningRecorder, unsupported_feature_warnings};
pub(crate) use kontiki_storage::store_error::store_api_error;

mod admission;
mod authorization;
mod binding;
mod component_statuses;
mod create;
mod delete;
mod eviction;
pub(crate) mod fence;
pub(crate) mod history;
mod large_requests;
mod list;
pub(crate) mod managed_fields;
mod metadata;
mod namespaces;
pub(crate) mod options;
mod patch;
pub(crate) mod patches;
mod read;
pub(crate) mod request;
mod untouched_items;
mod update;
mod versions;
mod watch;
// The fields of an object that a write to a subresource may change.
mod writable_part;
pub(crate) mod write;

pub(crate) use delete::DeleteResponseBody;
pub(crate) use list::{List, ListOptions, parse_revision};
pub(crate) use update::scale::SCALE_KIND;
pub(crate) use watch::{Watch, WatchItem, WatchOptions};
pub(crate) use writable_part::WritablePart;

/// The largest object that is stored, in bytes; upstream's store refuses larger requests
/// (`--max-request-bytes`).
pub const OBJECT_BYTES_MAX: usize = 1_572_864;
/// The maximum total size of the warnings of one response.
const WARNINGS_BYTES_MAX: usize = 4096;
/// The maximum number of warnings of one response: some clients reject responses with over 100
/// headers.
const WARNINGS_MAX: usize = 80;
/// How often a write without a resourceVersion is repeated after a conflict.
pub(crate) const CONFLICT_RETRIES_MAX: usize = 16;
/// The work that a request is granted for each byte of the stored objects that admission reads.
const STORED_BYTE_WORK: usize = 64;

/// How long a read waits for a quorum to confirm it.
const READ_INDEX_TIME_MAX: Duration = Duration::from_secs(10);

/// The field manager of the server's own changes and of its controllers.
pub(crate) const SERVER_FIELD_MANAGER: &str = "kube-apiserver";

/// Upstream's message for a conflict.
pub(crate) const OBJECT_MODIFIED_MESSAGE: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// The user, options and collected results of a request to the engine.
pub(crate) struct RequestContext<'a> {
    /// The user of the request.
    pub(crate) user: &'a UserInfo,
    /// The options of a write.
    pub(crate) options: WriteOptions,
    /// Set for the scheduler and the controllers: the revision at which their master wrote the
    /// store key that names the leader (see `engine/fence.rs`). Their writes are rejected once
    /// another master has written that key.
    pub(crate) fence: Option<u64>,
    /// The client's name in the history; `None` if the writes are left out of it.
    client: Option<&'a str>,
    /// The deadline for webhook calls.
    deadline: Instant,
    /// The time spent waiting for webhooks, in nanoseconds.
    webhook_time_ns: AtomicU64,
    /// Whether a webhook has refused the write, which is then not tried again.
    is_refused_by_webhook: AtomicBool,
    /// Warnings for the client.
    warnings: Mutex<Vec<String>>,
    /// `None` if the request is not logged.
    audit: Option<&'a RequestAudit>,
}

impl WarningRecorder for RequestContext<'_> {
    fn warn(&self, warnings: Vec<String>) {
        RequestContext::warn(self, warnings);
    }
}

impl<'a> RequestContext<'a> {
    pub(crate) fn new(user: &'a UserInfo, options: WriteOptions) -> RequestContext<'a> {
        RequestContext {
            user,
            options,
            fence: None,
            client: None,
            deadline: Instant::now() + request::REQUEST_TIME_MAX,
            webhook_time_ns: AtomicU64::new(0),
            is_refused_by_webhook: AtomicBool::new(false),
            warnings: Mutex::default(),
            audit: None,
        }
    }

    /// The admission request of a write, without name and objects.
    fn admission_request<'b>(
        &'b self,
        operation: AdmissionOperation,
        kind: &Kind,
        namespace: &'b str,
    ) -> AdmissionRequest<'b> {
        AdmissionRequest::new(
            operation,
            kind.resource,
            namespace,
            self.user,
            &self.options,
        )
    }

    /// Makes the writes of this context conditional on the leader's fencing key.
    pub(crate) fn with_fence(mut self, fence: Option<u64>) -> RequestContext<'a> {
        self.fence = fence;
        self
    }

    /// Lets the history have the writes of this context.
    pub(crate) fn with_client(mut self, client: Option<&'a str>) -> RequestContext<'a> {
        self.client = client;
        self
    }

    /// The context of a further write that the request causes.
    fn follow_up(&self, user: &'a UserInfo, options: WriteOptions) -> RequestContext<'a> {
        let call = RequestContext::new(user, options);
        call.with_fence(self.fence).with_client(self.client)
    }

    /// Limits the time that webhooks may take in all.
    pub(crate) fn with_timeout(mut self, timeout: Duration) -> RequestContext<'a> {
        self.deadline = Instant::now() + timeout;
        self
    }

    /// The same context, with the audit of the request.
    pub(crate) fn with_audit(mut self, audit: Option<&'a RequestAudit>) -> RequestContext<'a> {
        self.audit = audit;
        self
    }

    /// The audit of the request; `None` if it is not logged.
    pub(crate) fn audit(&self) -> Option<&'a RequestAudit> {
        self.audit
    }

    /// Adds an annotation to the event in the audit log, if the request is logged. An existing
    /// value of the key is not overwritten.
    pub(crate) fn add_audit_annotation(&self, key: String, value: String) {
        if let Some(audit) = self.audit {
            audit.annotate(key, value);
        }
    }

    fn add_webhook_time(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.webhook_time_ns.fetch_add(time, Ordering::Relaxed);
    }

    /// The time spent waiting for webhooks.
    pub(crate) fn webhook_time(&self) -> Duration {
        Duration::from_nanos(self.webhook_time_ns.load(Ordering::Relaxed))
    }

    fn is_refused_by_webhook(&self) -> bool {
        self.is_refused_by_webhook.load(Ordering::Relaxed)
    }

    /// Adds warnings without duplicates. Those beyond [`WARNINGS_BYTES_MAX`] are left out, as
    /// upstream does it.
    pub(crate) fn warn(&self, warnings: Vec<String>) {
        let mut collected = self.warnings.lock();
        let mut bytes_remaining =
            WARNINGS_BYTES_MAX.saturating_sub(collected.iter().map(String::len).sum());
        for w in warnings {
            if (1..=bytes_remaining).contains(&w.len())
                && collected.len() < WARNINGS_MAX
                && !collected.contains(&w)
            {
                bytes_remaining -= w.len();
                collected.push(w);
            }
        }
    }

    /// Warns about the written object. Components of this process do not read warnings.
    fn add_object_warnings(
        &self,
        kind: &Kind,
        subresource: &str,
        new: &Value,
        old: Option<&Value>,
    ) {
        if self.user.is_api_server() {
            return;
        }
        self.warn(unsupported_feature_warnings(
            kind.resource,
            subresource,
            new,
        ));
        match subresource {
            "" => self.warn(kind.strategy.warnings(new, old)),
            "status" => self.warn(kind.strategy.status_warnings(new)),
            _ => {}
        }
    }

    /// The warnings so far.
    pub(crate) fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }
}

/// The object that a request names.
#[derive(Clone, Copy)]
pub(crate) struct TargetObject<'a> {
    /// The resource, in the version of the request.
    pub(crate) kind: &'a Arc<Kind>,
    /// The namespace; empty for cluster-scoped kinds.
    pub(crate) namespace: &'a str,
    /// The object's name.
    pub(crate) name: &'a str,
}

impl TargetObject<'_> {
    /// The object in the cache, as it is stored.
    pub(crate) fn cached_entry(self) -> Option<Arc<Entry>> {
        self.kind.cache.get(self.namespace, self.name)
    }
}

/// The outcome of a write.
pub(crate) struct WriteResult {
    /// The object as it is stored or, in a dry run, would be.
    pub(crate) object: Bytes,
    /// Whether it was created.
    pub(crate) created: bool,
}

/// Runs the verbs of all kinds on one master.
pub(crate) struct Engine {
    store: Arc<dyn Store>,
    pub(crate) history: Arc<History>,
    kinds: ServedKinds,
    authorizer: Authorizer,
    admission: AdmissionChain,
    converter: Arc<Converter>,
    webhooks: Arc<WebhookConfigurations>,
    clock: Arc<dyn Clock>,
    metrics: ServerMetrics,
    node_ports: (u16, u16),
    pub(crate) large_requests: large_requests::LargeRequests,
    /// Held while a Service is written, so that concurrent writes do not allocate the same
    /// addresses and ports.
    service_lock: tokio::sync::Mutex<()>,
    decoded_namespaces: namespaces::DecodedNamespaces,
    /// Starts watches with events from the store's history, which reaches further back than the
    /// watch cache.
    watch_replayer: watch::WatchReplayer,
    /// Counts the requests for bookmarks of the watches of this process.
    progress_requests: tokio::sync::watch::Sender<u64>,
}

impl Engine {
    /// An engine over a store; its caches are empty until [`Engine::cache_feed`] is registered.
    pub(crate) fn new(
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        metrics: ServerMetrics,
        config: &ApiServerConfig,
        webhook_client: WebhookClient,
    ) -> Engine {
        let rbac = Arc::new(RbacAuthorizer::default());
        let webhooks = Arc::new(WebhookConfigurations::default());
        let policies = Arc::new(AdmissionPolicies::default());
        let memory = CacheMemory::new(config.memory.clone(), &store);
        let kinds = ServedKinds::new(
            config.served_version.clone(),
            &rbac,
            &webhooks,
            &policies,
            &memory,
        );
        let cache = |group, plural| kinds.built_in_kind(group, plural).cache.clone();
        let converter = Converter::new(
            webhook_client.clone(),
            cache("", "services"),
            cache("discovery.k8s.io", "endpointslices"),
            config.memory.clone(),
        );
        Engine {
            watch_replayer: watch::WatchReplayer::new(store.clone()),
            history: History::new(
                store.clone(),
                clock.clone(),
                config.history_retention.clone(),
            ),
            store,
            kinds,
            converter: Arc::new(converter),
            authorizer: match config.has_node_authorizer {
                true => Authorizer::new(rbac),
                false => Authorizer::without_node_authorizer(rbac),
            },
            admission: AdmissionChain::new(
                config.admission.clone(),
                &webhooks,
                &policies,
                webhook_client,
            ),
            webhooks,
            clock,
            metrics,
            node_ports: config.node_ports,
            large_requests: large_requests::LargeRequests::new(config.memory.clone()),
            service_lock: tokio::sync::Mutex::default(),
            decoded_namespaces: namespaces::DecodedNamespaces::default(),
            progress_requests: tokio::sync::watch::Sender::new(0),
        }
    }

    /// Serializes the writes of Services on this master, so that they rarely allocate the same
    /// address or port. The lock is not held while webhooks are called.
    async fn lock_service_allocations(
        &self,
        kind: &Kind,
    ) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        // Unique allocations are values that only one object may hold, such as a cluster IP or a
        // node port.
        if kind.strategy.has_unique_allocations() && !self.webhooks.has_rule_for(kind.resource) {
            Some(self.service_lock.lock().await)
        } else {
            None
        }
    }

    /// The observer that fills the caches.
    pub(crate) fn cache_feed(&self) -> Arc<CacheFeed> {
        let custom = self.kinds.custom_kinds().clone();
        Arc::new(CacheFeed::new(self.kinds.built_in_caches(), custom))
    }

    /// The kinds that are served.
    pub(crate) fn kinds(&self) -> &ServedKinds {
        &self.kinds
    }

    /// The store.
    pub(crate) fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The current time.
    pub(crate) fn now(&self) -> jiff::Timestamp {
        self.clock.now()
    }

    /// Waits until the caches have all committed writes, and returns their revision.
    async fn wait_for_read_index(&self) -> Result<u64, ApiError> {
        match tokio::time::timeout(READ_INDEX_TIME_MAX, self.store.read_index()).await {
            Ok(r) => r.map(|r| r.0).map_err(|e| store_api_error(&e)),
            Err(_) => {
                let reason = format!("no quorum confirmed the read within {READ_INDEX_TIME_MAX:?}");
                Err(store_api_error(&StoreError::Unavailable { reason }))
            }
        }
    }

    /// Requests a bookmark from each in-process watch. Each bookmark will be at least at the
    /// returned revision.
    pub(crate) async fn request_progress(&self) -> Result<u64, ApiError> {
        let revision = self.wait_for_read_index().await?;
        self.progress_requests.send_modify(|n| *n += 1);
        Ok(revision)
    }

    /// The requests for bookmarks, for a new watch.
    pub(crate) fn progress_requests(&self) -> tokio::sync::watch::Receiver<u64> {
        let mut requests = self.progress_requests.subscribe();
        // A request may have come just before the watch began.
        requests.mark_changed();
        requests
    }

    /// Whether an entry is the newest revision of its object. Rejected and no-op writes need this
    /// check, because they never reach the store, which would detect a stale entry.
    async fn is_latest(&self, target: TargetObject<'_>, entry: &Entry) -> Result<bool, ApiError> {
        self.wait_for_read_index().await?;
        let cached = target.kind.cache.get(&entry.namespace, &entry.name);
        Ok(cached.is_some_and(|e| e.revision == entry.revision))
    }

    /// The object in the cache. A missing one is looked up again after the cache has applied all
    /// committed writes.
    pub(crate) async fn get_cached_syncing_on_miss(
        &self,
        target: TargetObject<'_>,
    ) -> Result<Arc<Entry>, ApiError> {
        if target.cached_entry().is_none() {
            self.wait_for_read_index().await?;
        }
        self.get_cached(target).await
    }

    /// The object in the cache, in the version of the request.
    async fn get_cached(&self, target: TargetObject<'_>) -> Result<Arc<Entry>, ApiError> {
        let entry = target.cached_entry();
        let entry = entry.ok_or_else(|| self.missing_object_error(target))?;
        self.converter.convert_one(target.kind, entry).await
    }

    /// The error for an object that is not in the cache: it does not exist, or it is stored and
    /// cannot be decrypted.
    fn missing_object_error(&self, target: TargetObject<'_>) -> ApiError {
        let prefix = target.kind.cache.prefix();
        if encryption::is_resource_encrypted(prefix) {
            let key = keys::object(prefix, target.namespace, target.name);
            let stored = self.store.get(&key, None).ok().flatten();
            if let Some(Err(e)) = stored.map(|kv| stored::json(&kv.value).map(drop)) {
                let key = String::from_utf8_lossy(&key);
                return ApiError::internal(format!("unable to transform key {key:?}: {e}"));
            }
        }
        ApiError::not_found(target.kind.resource, target.name)
    }

    fn strategy_context<'a>(
        &'a self,
        namespace: &'a str,
        subresource: &'a str,
        call: &'a RequestContext<'_>,
        now: &'a str,
    ) -> Context<'a> {
        Context {
            version: self.kinds.version(),
            namespace,
            user: call.user,
            subresource,
            now,
            dry_run: call.options.dry_run,
            objects: self,
            warnings: call,
        }
    }
}

/// Runs the validation of an object. Validation that can be slow runs so that it does not block
/// other requests.
fn validate_without_blocking_others<T>(kind: &Kind, validate: impl FnOnce() -> T) -> T {
    let has_rules = |c: &CustomResource| c.version().schema.has_cel_rules();
    if kind.options.has_costly_validation || kind.custom_resource().is_some_and(has_rules) {
        kontiki_base::run_cpu_bound(validate)
    } else {
        validate()
    }
}

/// Strategies, admission and authorization read other objects from this master's caches.
impl ObjectReader for Engine {
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        let kind = self.kinds.kind_in_storage_version(group, plural)?;
        let entry = kind.cache.get(namespace, name)?;
        Some(self.converter.decode_without_webhook(&kind, &entry))
    }

    fn for_each_in_namespace(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        visit: &mut dyn FnMut(&Value),
    ) {
        self.for_each_in_namespace_while(group, plural, namespace, &mut |object| {
            visit(object);
            true
        });
    }

    fn for_each_in_namespace_while(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        visit: &mut dyn FnMut(&Value) -> bool,
    ) -> usize {
        let filter = crate::storage::cache::CacheFilter::namespaced(namespace);
        let Some(kind) = self.kinds.kind_in_storage_version(group, plural) else {
            return 0;
        };
        let entries = kind.cache.snapshot(&filter).entries;
        for e in &entries {
            kontiki_cost::grant(e.len() * STORED_BYTE_WORK);
            if !visit(&self.converter.decode_without_webhook(&kind, e)) {
                break;
            }
        }
        entries.len()
    }

    fn any_pod_on_node(
        &self,
        node: &str,
        predicate: &mut dyn FnMut(&PodReferences<'_>) -> bool,
    ) -> bool {
        let pods = self.kinds.built_in_kind("", "pods");
        pods.cache.on_node(node).iter().any(|e| {
            predicate(&PodReferences {
                namespace: &e.namespace,
                name: &e.name,
                reference_lines: e.referenced_objects(&*pods.strategy),
            })
        })
    }

    fn node_with_pod_address(&self, address: std::net::IpAddr) -> Option<String> {
        self.kinds.pod_ranges.node_with(address)
    }

    fn is_allocated_to_other_service(
        &self,
        key: &str,
        own: (&str, &str),
        _: fn(&Value) -> Vec<String>,
    ) -> bool {
        self.kinds.service_allocations.is_held_by_other(key, own)
    }

    fn stored_bytes(&self) -> u64 {
        self.store.metrics().state_bytes
    }

    fn node_port_range(&self) -> std::ops::RangeInclusive<i64> {
        i64::from(self.node_ports.0)..=i64::from(self.node_ports.1)
    }

    fn for_each(&self, group: &str, plural: &str, visit: &mut dyn FnMut(&Value)) {
        self.for_each_in_namespace(group, plural, "", visit);
    }
}

/// The error for a write that is based on an earlier revision of its object.
fn object_modified(resource: &Resource, name: &str) -> ApiError {
    ApiError::conflict(resource, name, OBJECT_MODIFIED_MESSAGE)
}

/// The resourceVersion of an object; 0 if it has none.
fn parse_resource_version(value: &Value) -> Result<u64, ApiError> {
    match object::text(value, &["metadata", "resourceVersion"]) {
        "" | "0" => Ok(0),
        s => s.parse().map_err(|_| {
            let why = format!("strconv.ParseUint: parsing {s:?}: invalid syntax");
            let path = kontiki_api::field::Path::new("metadata").child("resourceVersion");
            let e = kontiki_api::field::Error::invalid(&path, s, why);
            ApiError::invalid(
                "",
                object::text(value, &["kind"]),
                object::name(value),
                &[e],
            )
        }),
    }
}
