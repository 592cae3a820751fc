//! Writes objects to the store as transactions with preconditions.
//!
//! Several masters write at the same time, each from its own cache. Everything that a decision
//! depends on is therefore a precondition of the transaction: the revision of the object, the
//! objects that admission read, *claims* (keys that reserve a unique value, such as a cluster IP,
//! for one object) and, for the leader's controllers, the fencing key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_api::object::text;
use kontiki_api::own_kinds;
use kontiki_api::user::{CLUSTER_ADMINS, MASTERS};
use kontiki_api::well_known::NODES_GROUP;
use kontiki_api::{ApiError, Reason};
use kontiki_json::Value;
use kontiki_raft::StoreMetrics;
use kontiki_raft::{Op, Precondition, Revision, Txn, TxnOutcome};
use kontiki_storage::encryption;
use kontiki_storage::keys;
use kontiki_storage::stored;
use tokio::sync::OwnedMutexGuard;

use super::fence::{fence_conflict, fence_unchanged};
use super::options::WriteVerb;
use super::{Engine, OBJECT_BYTES_MAX, RequestContext, TargetObject, store_api_error};
use crate::kinds::kind::Kind;
use crate::storage::deleted_nodes;

/// The lifetime of Events (upstream's `--event-ttl`).
const EVENT_TTL: Duration = Duration::from_secs(3600);

/// The resources whose whole collection in a namespace can be a precondition. Each new object
/// changes a marker key ([`keys::creation_marker`]).
const RESOURCES_WITH_CREATION_MARKER: [(&str, &str); 1] = [("", "limitranges")];

/// How much an update may add to an object while the store is full. Deleting an object, scaling it
/// down and reporting its status all add a few fields.
const FULL_STORE_GROWTH_BYTES: usize = 2048;
/// The same for a kubelet's update of a pod. Its first report has all conditions and containers,
/// and may be the one that names the pod as the cause of a full disk.
const FULL_STORE_POD_STATUS_GROWTH_BYTES: usize = 32 << 10;

/// The source of the Events about the store, which are written even if it is full.
pub const STORE_EVENT_SOURCE: &str = "kontiki-store";

/// The expected revision of an object that is being created.
pub(super) const MUST_NOT_EXIST: u64 = 0;

/// The outcome of a write.
pub(super) enum WriteOutcome<T> {
    /// The object was written.
    Written(T),
    /// The object has another revision; nothing was written.
    Conflict,
    /// Another precondition failed; nothing was written.
    PreconditionFailed,
}

impl<T> WriteOutcome<T> {
    pub(super) fn into_written(self) -> Option<T> {
        match self {
            WriteOutcome::Written(t) => Some(t),
            WriteOutcome::Conflict | WriteOutcome::PreconditionFailed => None,
        }
    }
}

/// The preconditions and operations of a transaction in addition to those for its object.
#[derive(Default)]
pub(super) struct ExtraTxnParts {
    pub(super) preconditions: Vec<Precondition>,
    pub(super) ops: Vec<Op>,
    /// Held until the transaction is done.
    pub(super) locks: Vec<OwnedMutexGuard<()>>,
    /// Whether a mutating webhook or policy has changed the object.
    pub(super) is_mutated_by_admission: bool,
}

impl ExtraTxnParts {
    pub(super) fn merge(mut self, other: ExtraTxnParts) -> ExtraTxnParts {
        self.preconditions.extend(other.preconditions);
        self.ops.extend(other.ops);
        self.locks.extend(other.locks);
        self
    }
}

impl Engine {
    /// Writes an object if its revision is still `expected_revision` (or [`MUST_NOT_EXIST`]) and
    /// the other preconditions hold.
    pub(super) async fn put(
        &self,
        target: TargetObject<'_>,
        value: &Value,
        expected_revision: u64,
        extras: ExtraTxnParts,
        call: &RequestContext<'_>,
    ) -> Result<WriteOutcome<Bytes>, ApiError> {
        let kind = target.kind;
        let bytes = self.encode(kind, value, call).await?;
        let value = Some((value, bytes.clone()));
        let written = self
            .write(target, value, expected_revision, extras, call)
            .await?;
        Ok(match written {
            // The cached object would have to be decompressed.
            WriteOutcome::Written(revision) if kind.strategy.compression_dictionary().is_some() => {
                let served = stored::ServedJson::new(&bytes, revision);
                WriteOutcome::Written(served.expect("it was just encoded").bytes)
            }
            WriteOutcome::Written(revision) => {
                let entry = target.cached_entry();
                let entry = entry.filter(|e| e.revision == revision).unwrap_or_else(|| {
                    let object_key = keys::namespaced_name(target.namespace, target.name);
                    let written = kind.cache.decode_entry(&object_key, &bytes, revision);
                    Arc::new(written.expect("it was just encoded"))
                });
                let entry = self.converter.convert_one(kind, entry).await?;
                WriteOutcome::Written(entry.bytes()?)
            }
            WriteOutcome::Conflict => WriteOutcome::Conflict,
            WriteOutcome::PreconditionFailed => WriteOutcome::PreconditionFailed,
        })
    }

    /// Updates an object if its revision is still `expected_revision`, and returns the new
    /// revision.
    pub(super) async fn put_if_revision_matches(
        &self,
        target: TargetObject<'_>,
        value: &Value,
        expected_revision: u64,
        call: &RequestContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        let value = Some((value, self.encode(target.kind, value, call).await?));
        let extras = ExtraTxnParts::default();
        let written = self
            .write(target, value, expected_revision, extras, call)
            .await?;
        Ok(written.into_written())
    }

    /// The object as it is stored. One that is too large loses its managers, except in an apply.
    async fn encode(
        &self,
        kind: &Kind,
        value: &Value,
        call: &RequestContext<'_>,
    ) -> Result<Bytes, ApiError> {
        let object = self.converter.to_storage(kind, value).await?;
        kontiki_schema::check_storable(&object)
            .map_err(|e| ApiError::bad_request(format!("the object cannot be stored: {e}")))?;
        let bytes = stored::encode(&object);
        if bytes.len() <= OBJECT_BYTES_MAX {
            return Ok(bytes);
        }
        let mut object = object.into_owned();
        kontiki_model::metadata_mut(&mut object)
            .managed_fields()
            .remove();
        let bytes = stored::encode(&object);
        if call.options.verb == Some(WriteVerb::Apply) || bytes.len() > OBJECT_BYTES_MAX {
            return Err(too_large());
        }
        call.warn(vec![
            "metadata.managedFields: dropped, as the object is too large".into(),
        ]);
        Ok(bytes)
    }

    /// Whether an unchanged object would be stored with different bytes, as after a change of the
    /// storage version or the encryption key. It is then written anyway, which is how objects are
    /// migrated.
    pub(super) async fn needs_storage_migration(
        &self,
        target: TargetObject<'_>,
        value: &Value,
    ) -> Result<bool, ApiError> {
        let kind = target.kind;
        let entry = target.cached_entry();
        if let Some(entry) = &entry
            && encryption::is_resource_encrypted(kind.cache.prefix())
            && encryption::awaits_reencryption(&*self.store, entry.revision)
                .map_err(|e| store_api_error(&e))?
        {
            return Ok(true);
        }
        let Some(converter) = &kind.crd_converter else {
            return Ok(false);
        };
        // The *form* of a cached object is its API version and the revision of the CRD whose
        // defaults and pruning it has.
        let form = converter.form_id(kind.storage_resource.version);
        let Some(entry) = entry.filter(|e| !e.has_form(form)) else {
            return Ok(false);
        };
        let bytes = stored::encode(&*self.converter.to_storage(kind, value).await?);
        let (served, old) = (
            stored::ServedJson::new(&bytes, entry.revision),
            entry.bytes()?,
        );
        Ok(served.is_ok_and(|served| served.bytes != old))
    }

    /// Deletes an object if its revision is still `expected_revision`, and returns the revision of
    /// the deletion.
    pub(super) async fn remove_if_unchanged(
        &self,
        target: TargetObject<'_>,
        expected_revision: u64,
        call: &RequestContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        let mut extras = ExtraTxnParts::default();
        let resource = target.kind.storage_resource;
        if (resource.group, resource.plural) == ("", "nodes") {
            let deletion = deleted_nodes::record(target.name, self.clock.now());
            extras.ops.push(deletion);
        }
        let written = self
            .write(target, None, expected_revision, extras, call)
            .await?;
        let removed_at = written.into_written();
        if let (Some(_), Some(plural)) = (removed_at, target.kind.options.companion) {
            self.delete_companion(target, plural, call).await;
        }
        Ok(removed_at)
    }

    async fn write(
        &self,
        target: TargetObject<'_>,
        // The object and its encoding; `None` deletes it.
        value: Option<(&Value, Bytes)>,
        expected_revision: u64,
        extras: ExtraTxnParts,
        call: &RequestContext<'_>,
    ) -> Result<WriteOutcome<u64>, ApiError> {
        let kind = target.kind;
        if let Some((object, bytes)) = &value
            && let Some(reason) = self.store.growth_refusal()
            && !self.history.fills_store()
            && !is_allowed_in_full_store(target, (object, bytes.len()), call, &self.store.metrics())
        {
            return Err(insufficient_storage(&reason));
        }
        let key = keys::object(kind.cache.prefix(), target.namespace, target.name);
        // The index of the failed precondition identifies the cause.
        let mut preconditions = vec![Precondition::ModRevision {
            key: key.clone(),
            revision: Revision(expected_revision),
        }];
        preconditions.extend(call.fence.map(fence_unchanged));
        let extras_start = preconditions.len();
        preconditions.extend(extras.preconditions);
        if let (Some(converter), Some(_)) = (&kind.crd_converter, &value) {
            preconditions.push(converter.crd_unchanged_precondition()?);
        }
        let (ops, _locks) = (extras.ops, extras.locks);
        let mut txn = Txn { preconditions, ops };
        let new = value.as_ref().map(|(v, _)| *v);
        if kind.strategy.has_unique_allocations()
            && !self.update_claims(target, new, expected_revision, &mut txn)?
        {
            return Ok(WriteOutcome::Conflict);
        }
        txn.ops
            .extend(creation_marker_ops(target, new, expected_revision));
        // The history must not use up the budget of the request.
        kontiki_cost::renew();
        let recorded = self.history_op(target, value.as_ref(), expected_revision, call);
        txn.ops.extend(recorded.await);
        let operation = match (&value, expected_revision) {
            (None, _) => "delete",
            (Some(_), MUST_NOT_EXIST) => "create",
            (Some(_), _) => "update",
        };
        txn.ops.push(match value {
            Some((_, value)) => {
                let ttl = ttl_of(kind.cache.prefix());
                Op::Put { key, value, ttl }
            }
            None => Op::Delete { key },
        });
        let started = Instant::now();
        // What follows a write must not be refused, and a conflict is not the fault of the request.
        kontiki_cost::renew();
        let span = tracing::debug_span!("store", operation);
        let outcome = tracing::Instrument::instrument(self.store.txn(txn), span).await;
        self.metrics
            .record_transaction(operation, kind.storage_resource, started.elapsed());
        match outcome.map_err(|e| store_api_error(&e))? {
            TxnOutcome::Committed { revision } => Ok(WriteOutcome::Written(revision.0)),
            TxnOutcome::PreconditionFailed { index: 0, .. } => Ok(WriteOutcome::Conflict),
            TxnOutcome::PreconditionFailed { index, .. } if index < extras_start => {
                Err(fence_conflict())
            }
            TxnOutcome::PreconditionFailed { .. } => Ok(WriteOutcome::PreconditionFailed),
        }
    }

    /// Adds the creation and release of the object's claims (the strategy's `allocation_keys`) to
    /// the transaction. Returns false if the object no longer has `expected_revision`.
    fn update_claims(
        &self,
        target: TargetObject<'_>,
        new: Option<&Value>,
        expected_revision: u64,
        txn: &mut Txn,
    ) -> Result<bool, ApiError> {
        let kind = target.kind;
        let claims = |v: &Value| BTreeSet::from_iter(kind.strategy.allocation_keys(v));
        let old_claims = match target.cached_entry() {
            _ if expected_revision == MUST_NOT_EXIST => BTreeSet::new(),
            Some(e) if e.revision == expected_revision => claims(&e.decode()),
            _ => return Ok(false),
        };
        let new_claims = new.map_or_default(claims);
        let shared_prefix = kind.strategy.shares_allocations_with();
        let shared_prefix =
            shared_prefix.map(|(group, plural)| keys::resource_prefix(group, plural));
        let prefix = shared_prefix.as_deref().unwrap_or(kind.cache.prefix());
        let claim_key = |claim: &String| keys::claim(prefix, claim);
        let holder = Bytes::from(keys::namespaced_name(target.namespace, target.name));
        for key in old_claims.difference(&new_claims).map(claim_key) {
            // A Service and an IPAddress object can have the same address, so the claim may be held
            // by the other one.
            if self.claim_holder(&key)?.as_ref() == Some(&holder) {
                txn.ops.push(Op::Delete { key });
            }
        }
        for claim in &new_claims {
            let (key, is_new) = (claim_key(claim), !old_claims.contains(claim));
            // A claim that the object already had is restored if it is missing. An updated
            // IPAddress object leaves the claim on its address to the Service that holds it.
            let can_be_held_by_other =
                !is_new || (expected_revision != MUST_NOT_EXIST && shared_prefix.is_some());
            if can_be_held_by_other && self.claim_holder(&key)?.is_some() {
                continue;
            }
            let absent = Precondition::Absent { key: key.clone() };
            txn.preconditions.push(absent);
            let (value, ttl) = (holder.clone(), None);
            txn.ops.push(Op::Put { key, value, ttl });
        }
        Ok(true)
    }

    /// Returns the `NAMESPACE/NAME` (or `NAME`) of the object that holds a claim. A claim changes
    /// only together with that object.
    fn claim_holder(&self, claim: &[u8]) -> Result<Option<Bytes>, ApiError> {
        let found = self
            .store
            .get(claim, None)
            .map_err(|e| store_api_error(&e))?;
        Ok(found.map(|found| found.value))
    }
}

/// The operations on the marker keys for new objects in a namespace. The keys are deleted with the
/// namespace.
fn creation_marker_ops(
    target: TargetObject<'_>,
    new: Option<&Value>,
    expected_revision: u64,
) -> Vec<Op> {
    let kind = target.kind;
    let resource = (kind.storage_resource.group, kind.storage_resource.plural);
    if expected_revision == MUST_NOT_EXIST && RESOURCES_WITH_CREATION_MARKER.contains(&resource) {
        let key = keys::creation_marker(resource, target.namespace);
        let (value, ttl) = (Bytes::new(), None);
        return vec![Op::Put { key, value, ttl }];
    }
    if new.is_none() && resource == ("", "namespaces") {
        let keys = RESOURCES_WITH_CREATION_MARKER
            .iter()
            .map(|marked_resource| keys::creation_marker(*marked_resource, target.name));
        return keys.map(|key| Op::Delete { key }).collect();
    }
    Vec::new()
}

/// Whether the cluster needs a write to keep running, or to get room again.
fn is_allowed_in_full_store(
    target: TargetObject<'_>,
    (object, bytes): (&Value, usize),
    call: &RequestContext<'_>,
    store: &StoreMetrics,
) -> bool {
    let kind = target.kind;
    let is_admin = call.user.is_in_group(MASTERS) || call.user.is_in_group(CLUSTER_ADMINS);
    // Small writes add up, so beyond an eighth more than the quota only the cluster itself makes
    // them.
    let is_cluster = is_admin || call.user.is_in_group(NODES_GROUP);
    let is_near_quota = store.state_bytes / 9 * 8 < store.quota_bytes
        && store.memory_bytes / 9 * 8 < store.memory_quota_bytes;
    let may_grow = is_near_quota || is_cluster;
    if let Some(old) = target.cached_entry().and_then(|old| old.read().ok()) {
        let is_deleting =
            |object: &Value| !text(object, &["metadata", "deletionTimestamp"]).is_empty();
        let may_grow = may_grow || is_deleting(object) && !is_deleting(&old);
        // The quota itself is raised through these objects.
        if kind.storage_resource.group == own_kinds::GROUP && is_admin {
            return true;
        }
        let growth = match (kind.storage_resource.group, kind.storage_resource.plural) {
            // The kubelet of a master calls as an administrator.
            ("", "pods") if is_cluster => FULL_STORE_POD_STATUS_GROWTH_BYTES,
            _ => FULL_STORE_GROWTH_BYTES,
        };
        // The served bytes are longer than the stored ones, by the resourceVersion.
        return bytes <= stored::encode(&old).len() + usize::from(may_grow) * growth;
    }
    match (kind.storage_resource.group, kind.storage_resource.plural) {
        ("coordination.k8s.io", "leases") => may_grow && bytes <= FULL_STORE_GROWTH_BYTES,
        // A lost master has to be replaceable.
        ("", "secrets") => is_admin && text(object, &["type"]) == "bootstrap.kubernetes.io/token",
        ("certificates.k8s.io", "certificatesigningrequests") | (own_kinds::GROUP, "machines") => {
            is_admin || call.user.is_in_group(NODES_GROUP)
        }
        (own_kinds::GROUP, "revocations") => is_admin,
        ("", "events") => {
            call.user.is_in_group(MASTERS)
                && text(object, &["source", "component"]) == STORE_EVENT_SOURCE
        }
        _ => false,
    }
}

fn insufficient_storage(reason: &str) -> ApiError {
    let mut error = ApiError::new(
        Reason::Unknown,
        format!("there is no room for more data: {reason}"),
    );
    error.0.code = 507;
    error.0.other_reason = "InsufficientStorage".into();
    error
}

fn ttl_of(prefix: &str) -> Option<Duration> {
    (prefix == "/registry/core/events/").then_some(EVENT_TTL)
}

/// Upstream's error for requests that are too large for etcd.
fn too_large() -> ApiError {
    ApiError::new(Reason::Unknown, "etcdserver: request is too large")
}
