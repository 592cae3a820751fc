//! [`FakeApi`]: an in-memory implementation of the API, for tests of controllers.
//!
//! It implements the behaviour that controllers depend on: resourceVersions and conflicts, watches
//! from a revision, selectors, generation, finalizers, graceful deletion of pods, and the
//! subresources `status`, `binding` and `finalize`. It does not validate or default, and refuses
//! operations that need schemas: server-side apply, and strategic merge patches of lists other than
//! conditions.

#![allow(clippy::disallowed_macros, reason = "it handles objects of any kind")]

mod object;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use kontiki_api::field::selector;
use kontiki_api::{ApiError, Reason, Resource, labels, object as read};
use kontiki_base::{Clock, SystemClock};
use kontiki_json::Value;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::api::{
    Api, CallError, ListPage, ListParams, PatchKind, Request, Verb, WatchEvent, WatchParams,
    WatchStream,
};
use crate::history::{Change, HistoryPage, HistoryQuery};
use crate::shared_informer_factory::SharedInformerFactory;

/// Group, plural name, namespace, name.
type FakeObjectKey = (&'static str, &'static str, String, String);
/// Decides whether a request fails, like a reactor of the fake client in client-go.
type Reactor = Box<dyn Fn(&Request) -> Option<CallError> + Send>;
/// Decides whether a list fails.
type ListReactor = Box<dyn Fn(&Resource, &ListParams) -> Option<CallError> + Send>;
/// Decides whether a watch fails.
type WatchReactor = Box<dyn Fn(&WatchParams) -> Option<CallError> + Send>;

struct FakeObjectChange {
    revision: u64,
    group: &'static str,
    plural: &'static str,
    old: Option<Value>,
    new: Option<Value>,
}

struct FakeState {
    revision: u64,
    /// Events up to this revision are compacted.
    compacted_revision: u64,
    uid_counter: u64,
    objects: BTreeMap<FakeObjectKey, Value>,
    history: VecDeque<FakeObjectChange>,
    /// The answers of [`Api::history`], the oldest first.
    user_changes: Vec<Change>,
    requests: Vec<Request>,
    reactor: Option<Reactor>,
    list_reactor: Option<ListReactor>,
    watch_reactor: Option<WatchReactor>,
    /// Versions that are no longer served.
    unserved: Vec<&'static Resource>,
    /// The delay before each call takes effect.
    latency: Duration,
}

/// An API in memory. Clones share the same objects.
#[derive(Clone)]
pub struct FakeApi {
    state: Arc<Mutex<FakeState>>,
    revision: watch::Sender<u64>,
    /// Counts the requests for bookmarks.
    bookmark_requests: watch::Sender<u64>,
    clock: Arc<dyn Clock>,
}

impl Default for FakeApi {
    fn default() -> Self {
        FakeApi::new(Arc::new(SystemClock))
    }
}

impl std::fmt::Debug for FakeApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FakeApi")
            .field("revision", &*self.revision.borrow())
            .finish_non_exhaustive()
    }
}

impl FakeApi {
    /// Adds the newest change to [`Api::history`], which has no other ones and no pages.
    pub fn record(&self, change: Change) {
        self.state.lock().user_changes.push(change);
    }

    /// An empty API whose timestamps come from this clock.
    pub fn new(clock: Arc<dyn Clock>) -> FakeApi {
        let state = FakeState {
            revision: 1,
            compacted_revision: 0,
            uid_counter: 0,
            objects: BTreeMap::new(),
            history: VecDeque::new(),
            user_changes: Vec::new(),
            requests: Vec::new(),
            reactor: None,
            list_reactor: None,
            watch_reactor: None,
            unserved: Vec::new(),
            latency: Duration::ZERO,
        };
        FakeApi {
            state: Arc::new(Mutex::new(state)),
            revision: watch::Sender::new(1),
            bookmark_requests: watch::Sender::new(0),
            clock,
        }
    }

    /// The API as the trait object that components take.
    pub fn api(&self) -> Arc<dyn Api> {
        Arc::new(self.clone())
    }

    /// New informers of this API.
    pub fn informers(&self, tasks: &kontiki_base::Tasks) -> SharedInformerFactory {
        SharedInformerFactory::new(self.api(), tasks.clone())
    }

    /// Calls `reactor` before each call. If it returns an error, the call fails with it.
    pub fn fail_when(&self, reactor: impl Fn(&Request) -> Option<CallError> + Send + 'static) {
        self.state.lock().reactor = Some(Box::new(reactor));
    }

    /// Calls `reactor` before each list. If it returns an error, the list fails with it.
    pub fn fail_list_when(
        &self,
        reactor: impl Fn(&Resource, &ListParams) -> Option<CallError> + Send + 'static,
    ) {
        self.state.lock().list_reactor = Some(Box::new(reactor));
    }

    /// Calls `reactor` before each watch. If it returns an error, the watch fails with it.
    pub fn fail_watch_when(
        &self,
        reactor: impl Fn(&WatchParams) -> Option<CallError> + Send + 'static,
    ) {
        self.state.lock().watch_reactor = Some(Box::new(reactor));
    }

    /// Delays each call, so that the calls of concurrent workers overlap.
    pub fn set_latency(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// All calls so far, in order.
    pub fn requests(&self) -> Vec<Request> {
        self.state.lock().requests.clone()
    }

    /// Compacts the history: watches from earlier revisions fail with `Expired`.
    pub fn compact(&self) {
        let mut s = self.state.lock();
        s.compacted_revision = s.revision;
        s.history.clear();
    }

    /// Stops serving a resource in this version: requests for it fail, and its watches are closed.
    /// Other versions have the same objects.
    pub fn stop_serving(&self, r: &'static Resource) {
        let mut s = self.state.lock();
        s.unserved.push(r);
        self.revision.send_replace(s.revision);
    }

    /// Serves all resources again after [`FakeApi::stop_serving`].
    pub fn resume_serving(&self) {
        self.state.lock().unserved.clear();
    }

    /// Stores an object, with a uid, a creation time and a generation if it has none, and returns
    /// it. An existing object is replaced with its status.
    pub fn put(&self, resource: &'static Resource, mut object: Value) -> Value {
        let mut state = self.state.lock();
        let key = key_of(resource, read::namespace(&object), read::name(&object));
        let old = state.objects.get(&key).cloned();
        state.set_system_fields(resource, &mut object, &*self.clock, old.as_ref());
        state.store(resource, key, old, Some(object.clone()));
        self.revision.send_replace(state.revision);
        let stored = state.objects.get(&key_of(
            resource,
            read::namespace(&object),
            read::name(&object),
        ));
        stored.cloned().expect("it was just stored")
    }

    /// The object, if it exists.
    pub fn object(&self, r: &'static Resource, namespace: &str, name: &str) -> Option<Value> {
        self.state
            .lock()
            .objects
            .get(&key_of(r, namespace, name))
            .cloned()
    }

    /// All objects of a resource.
    pub fn objects(&self, r: &'static Resource) -> Vec<Value> {
        let s = self.state.lock();
        s.objects
            .iter()
            .filter(|(k, _)| (k.0, k.1) == (r.group, r.plural))
            .map(|(_, v)| v.clone())
            .collect()
    }

    /// Removes an object at once, regardless of its finalizers.
    pub fn remove(&self, r: &'static Resource, namespace: &str, name: &str) {
        let mut s = self.state.lock();
        let key = key_of(r, namespace, name);
        if let Some(old) = s.objects.get(&key).cloned() {
            s.store(r, key, Some(old), None);
            self.revision.send_replace(s.revision);
        }
    }

    /// Waits until `done` returns true for the objects of a resource.
    ///
    /// # Panics
    /// The condition does not hold within ten seconds.
    pub async fn wait_for(
        &self,
        resource: &'static Resource,
        description: &str,
        done: impl Fn(&[Value]) -> bool,
    ) {
        let mut changes = self.revision.subscribe();
        let waited = tokio::time::timeout(Duration::from_secs(10), async {
            while !done(&self.objects(resource)) {
                changes.changed().await.expect("the sender lives in self");
            }
        });
        if waited.await.is_err() {
            let objects: Vec<String> = self
                .objects(resource)
                .iter()
                .map(Value::to_string)
                .collect();
            panic!(
                "{} never {description}; there are:\n{}",
                resource.plural,
                objects.join("\n")
            );
        }
    }

    fn execute(&self, request: &Request) -> Result<Value, CallError> {
        let mut state = self.state.lock();
        state.requests.push(request.clone());
        if let Some(e) = state.reactor.as_ref().and_then(|reactor| reactor(request)) {
            return Err(e);
        }
        state.check_served(request.resource)?;
        let response = state
            .call(request, &*self.clock)
            .map_err(CallError::Refused);
        self.revision.send_replace(state.revision);
        response
    }
}

fn key_of(r: &'static Resource, namespace: &str, name: &str) -> FakeObjectKey {
    let namespace = if r.namespaced { namespace } else { "" };
    (r.group, r.plural, namespace.to_owned(), name.to_owned())
}

impl FakeState {
    fn check_served(&self, r: &Resource) -> Result<(), CallError> {
        let is_same =
            |u: &&Resource| (u.group, u.plural, u.version) == (r.group, r.plural, r.version);
        if self.unserved.iter().any(is_same) {
            let why = "the server could not find the requested resource";
            return Err(CallError::Refused(ApiError::new(Reason::NotFound, why)));
        }
        Ok(())
    }

    /// Stores a change for watches, and sets the resourceVersion of the new object.
    fn store(
        &mut self,
        r: &'static Resource,
        key: FakeObjectKey,
        old: Option<Value>,
        new: Option<Value>,
    ) {
        self.revision += 1;
        let new = new.map(|mut v| {
            v["metadata"]["resourceVersion"] = self.revision.to_string().into();
            v
        });
        match &new {
            Some(v) => self.objects.insert(key, v.clone()),
            None => self.objects.remove(&key),
        };
        let (revision, group, plural) = (self.revision, r.group, r.plural);
        self.history.push_back(FakeObjectChange {
            revision,
            group,
            plural,
            old,
            new,
        });
    }

    fn call(&mut self, request: &Request, clock: &dyn Clock) -> Result<Value, ApiError> {
        let resource = request.resource;
        let body: Value = if request.body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&request.body)
                .map_err(|e| ApiError::bad_request(e.to_string()))?
        };
        let key = key_of(resource, &request.namespace, &request.name);
        let creates = match request.verb {
            Verb::Create => true,
            Verb::Patch(PatchKind::Apply) => !self.objects.contains_key(&key),
            _ => false,
        };
        if creates && request.subresource.is_empty() {
            return self.create(resource, &request.namespace, body, clock);
        }
        let old = self
            .objects
            .get(&key)
            .cloned()
            .ok_or_else(|| ApiError::not_found(resource, &request.name))?;
        let changed = match request.verb {
            Verb::Get => return Ok(old),
            Verb::Delete => return self.delete(resource, &key, old, &body, clock),
            Verb::Create => object::bind(resource, request.subresource, &old, &body)?,
            Verb::Update => {
                object::check_preconditions(resource, &old, &body)?;
                object::merge_subresource_update(request.subresource, &old, body)
            }
            Verb::Patch(kind) => {
                if kind == PatchKind::Merge {
                    object::check_preconditions(resource, &old, &body)?;
                }
                let patched = object::patch(kind, &old, &request.body)?;
                object::merge_subresource_update(request.subresource, &old, patched)
            }
        };
        let changed = object::keep_system_fields(&old, changed);
        if changed == old {
            return Ok(old);
        }
        let is_removed = object::is_ready_for_removal(resource, &changed);
        self.store(
            resource,
            key.clone(),
            Some(old),
            (!is_removed).then(|| changed.clone()),
        );
        Ok(self.objects.get(&key).cloned().unwrap_or(changed))
    }

    fn create(
        &mut self,
        resource: &'static Resource,
        namespace: &str,
        mut object: Value,
        clock: &dyn Clock,
    ) -> Result<Value, ApiError> {
        // Reviews are not stored. Without a status they allow nothing.
        if resource.plural.ends_with("reviews") {
            return Ok(object);
        }
        if read::name(&object).is_empty() {
            let base = read::text(&object, &["metadata", "generateName"]);
            if base.is_empty() {
                return Err(ApiError::bad_request("name or generateName is required"));
            }
            object["metadata"]["name"] = kontiki_api::names::generate(base).into();
        }
        if resource.namespaced {
            object["metadata"]["namespace"] = namespace.into();
        }
        let key = key_of(resource, namespace, read::name(&object));
        if self.objects.contains_key(&key) {
            return Err(ApiError::already_exists(resource, read::name(&object)));
        }
        self.set_system_fields(resource, &mut object, clock, None);
        self.store(resource, key.clone(), None, Some(object));
        Ok(self.objects[&key].clone())
    }

    fn set_system_fields(
        &mut self,
        resource: &'static Resource,
        object: &mut Value,
        clock: &dyn Clock,
        old: Option<&Value>,
    ) {
        self.uid_counter += 1;
        let serial = self.uid_counter;
        object["apiVersion"] = resource.api_version().into();
        object["kind"] = resource.kind.into();
        let now = read::time_text(clock.now());
        let metadata = read::map_mut(object, &["metadata"]);
        let old_meta = old.map(|o| &o["metadata"]);
        let mut keep_or_set = |field: &str, fresh: Value| {
            let kept = old_meta
                .map(|o| o[field].clone())
                .filter(|v| !v.is_null())
                .unwrap_or(fresh);
            metadata.entry(field).or_insert(kept);
        };
        keep_or_set(
            "uid",
            format!("00000000-0000-0000-0000-{serial:012}").into(),
        );
        keep_or_set("creationTimestamp", now.into());
        keep_or_set("generation", 1.into());
        if (resource.group, resource.plural) == ("", "namespaces")
            && object["spec"]["finalizers"].is_null()
        {
            object["spec"]["finalizers"] = kontiki_json::json!(["kubernetes"]);
            object["status"]["phase"] = "Active".into();
        }
    }

    fn delete(
        &mut self,
        resource: &'static Resource,
        key: &FakeObjectKey,
        old: Value,
        options: &Value,
        clock: &dyn Clock,
    ) -> Result<Value, ApiError> {
        object::check_preconditions(
            resource,
            &old,
            &kontiki_json::json!({ "metadata": options["preconditions"] }),
        )?;
        let marked = object::mark_deleted(resource, &old, options, clock.now());
        let is_removed = object::is_ready_for_removal(resource, &marked);
        if is_removed || marked != old {
            self.store(
                resource,
                key.clone(),
                Some(old),
                (!is_removed).then(|| marked.clone()),
            );
        }
        Ok(self.objects.get(key).cloned().unwrap_or(marked))
    }

    /// The events of a watch after this revision, and the revision that they reach.
    fn events_after(
        &self,
        r: &Resource,
        filter: &FakeSelectors,
        after: u64,
    ) -> (Vec<WatchEvent>, u64) {
        let changes = self
            .history
            .iter()
            .filter(|c| c.revision > after && (c.group, c.plural) == (r.group, r.plural));
        let events = changes.filter_map(|c| {
            let matched = |v: &Option<Value>| v.as_ref().is_some_and(|v| filter.matches(v));
            let bytes = |v: &Option<Value>| {
                let mut v = v.clone().unwrap_or_default();
                v["metadata"]["resourceVersion"] = c.revision.to_string().into();
                Bytes::from(v.to_string())
            };
            match (matched(&c.old), matched(&c.new)) {
                (false, true) => Some(WatchEvent::Added(bytes(&c.new))),
                (true, true) => Some(WatchEvent::Modified(bytes(&c.new))),
                (true, false) => Some(WatchEvent::Deleted(bytes(&c.old))),
                (false, false) => None,
            }
        });
        (events.collect(), self.revision)
    }
}

/// The selectors of a list or watch.
struct FakeSelectors {
    namespace: String,
    labels: labels::Selector,
    fields: selector::Selector,
}

impl FakeSelectors {
    fn new(
        namespace: &str,
        label_text: &str,
        field_text: &str,
    ) -> Result<FakeSelectors, CallError> {
        Ok(FakeSelectors {
            namespace: namespace.to_owned(),
            labels: labels::Selector::parse(label_text)
                .map_err(|e| CallError::Refused(e.into()))?,
            fields: selector::Selector::parse(field_text)
                .map_err(|e| CallError::Refused(e.into()))?,
        })
    }

    fn matches(&self, v: &Value) -> bool {
        (self.namespace.is_empty() || read::namespace(v) == self.namespace)
            && self.labels.matches(&v["metadata"]["labels"])
            && self.fields.matches(|f| {
                read::get(v, &f.split('.').collect::<Vec<_>>()).and_then(Value::as_str)
            })
    }
}

#[async_trait]
impl Api for FakeApi {
    async fn history(&self, query: HistoryQuery) -> Result<HistoryPage, CallError> {
        let selects = |wanted: &str, found: &str| wanted.is_empty() || wanted == found;
        let kind = query.kind.split('.').next().unwrap_or_default();
        let mut changes = self.state.lock().user_changes.clone();
        changes.retain(|c| {
            (selects(kind, &c.resource) || kind.eq_ignore_ascii_case(&c.kind))
                && (selects(&query.namespace, &c.namespace) || c.namespace.is_empty())
                && selects(&query.name, &c.name)
                && query.since.is_none_or(|since| c.time > since)
        });
        changes.reverse();
        Ok(HistoryPage {
            changes,
            next: None,
            complete_since: Some(jiff::Timestamp::UNIX_EPOCH),
        })
    }

    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        let latency = self.state.lock().latency;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        self.execute(&request).map(|v| Bytes::from(v.to_string()))
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        let filter = FakeSelectors::new(
            &params.namespace,
            &params.label_selector,
            &params.field_selector,
        )?;
        let state = self.state.lock();
        if let Some(e) = state
            .list_reactor
            .as_ref()
            .and_then(|reactor| reactor(resource, &params))
        {
            return Err(e);
        }
        state.check_served(resource)?;
        let start: usize = if params.continue_token.is_empty() {
            0
        } else {
            let bad = |_| CallError::Refused(ApiError::bad_request("continue key is not valid"));
            params.continue_token.parse().map_err(bad)?
        };
        let found: Vec<&Value> = state
            .objects
            .iter()
            .filter(|(k, v)| (k.0, k.1) == (resource.group, resource.plural) && filter.matches(v))
            .map(|(_, v)| v)
            .collect();
        let end = if params.limit == 0 {
            found.len()
        } else {
            found.len().min(start + params.limit)
        };
        let items = found[start.min(end)..end]
            .iter()
            .map(|v| Bytes::from(v.to_string()))
            .collect();
        let continue_token = if end < found.len() {
            end.to_string()
        } else {
            String::new()
        };
        Ok(ListPage {
            items,
            resource_version: state.revision.to_string(),
            continue_token,
        })
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        {
            let state = self.state.lock();
            state.check_served(resource)?;
            if let Some(error) = state.watch_reactor.as_ref().and_then(|r| r(&params)) {
                return Err(error);
            }
        }
        let filter = FakeSelectors::new(
            &params.namespace,
            &params.label_selector,
            &params.field_selector,
        )?;
        let after: u64 = params.resource_version.parse().map_err(|_| {
            CallError::Refused(ApiError::new(
                Reason::BadRequest,
                "invalid resource version",
            ))
        })?;
        let receivers = (
            self.revision.subscribe(),
            self.bookmark_requests.subscribe(),
        );
        // A bookmark that was requested between a list and this watch is sent, too.
        let answered_requests = 0;
        let start = (
            self.state.clone(),
            receivers,
            filter,
            after,
            answered_requests,
        );
        let batches = stream::unfold(Some(start), move |position| async move {
            let (state, (mut changes, mut bookmark_requests), filter, after, answered) = position?;
            loop {
                // Read before the revision, so that the bookmark is not older than the request.
                let requested = *bookmark_requests.borrow_and_update();
                let (mut events, revision) = {
                    let s = state.lock();
                    s.check_served(resource).ok()?;
                    if after < s.compacted_revision {
                        let e = WatchEvent::Error(ApiError::expired("too old resource version"));
                        return Some((stream::iter(vec![e]), None));
                    }
                    s.events_after(resource, &filter, after)
                };
                if requested > answered {
                    events.push(WatchEvent::Bookmark(revision.to_string()));
                }
                if !events.is_empty() {
                    return Some((
                        stream::iter(events),
                        Some((
                            state,
                            (changes, bookmark_requests),
                            filter,
                            revision,
                            requested,
                        )),
                    ));
                }
                // The senders are dropped with the API. Then the watch ends.
                tokio::select! {
                    changed = changes.changed() => changed.ok()?,
                    changed = bookmark_requests.changed() => changed.ok()?,
                }
            }
        });
        Ok(batches.flatten().boxed())
    }

    async fn request_watch_progress(&self) -> Result<u64, CallError> {
        let revision = self.state.lock().revision;
        self.bookmark_requests.send_modify(|n| *n += 1);
        Ok(revision)
    }
}

#[cfg(test)]
mod tests;
