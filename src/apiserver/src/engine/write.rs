//! Writes objects to the store as transactions with preconditions.
//!
//! Several masters write at the same time, each from its own cache. Everything that a decision depends on is therefore a precondition of
//! the transaction: the revision of the object, the objects that admission read, *claims* (keys that reserve a unique value, such as a
//! cluster IP, for one object) and, for the leader's controllers, the fencing key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_api::{ApiError, Reason};
use kontiki_raft::{Op, Precondition, Revision, Txn, TxnOutcome};
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;

use super::fence::{fence_conflict, fence_unchanged};
use super::{Engine, OBJECT_BYTES_MAX, RequestContext, unavailable};
use crate::keys;
use crate::kind::Kind;
use crate::stored;

/// The lifetime of Events (upstream's `--event-ttl`).
const EVENT_TTL: Duration = Duration::from_secs(3600);

/// The resources whose whole collection in a namespace can be a precondition. Each new object changes a marker key ([`keys::creation_marker`]).
const COUNTED: [(&str, &str); 1] = [("", "limitranges")];

/// Namespace and name.
pub(super) type ObjectName<'a> = (&'a str, &'a str);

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
    pub(super) fn done(self) -> Option<T> {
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
    /// Whether a webhook has changed the object.
    pub(super) is_mutated_by_admission: bool,
}

impl ExtraTxnParts {
    pub(super) fn and(mut self, other: ExtraTxnParts) -> ExtraTxnParts {
        self.preconditions.extend(other.preconditions);
        self.ops.extend(other.ops);
        self.locks.extend(other.locks);
        self
    }
}

impl Engine {
    /// Writes an object if its revision is still `expected_revision` (0: it does not exist) and the other preconditions hold.
    pub(super) async fn put(
        &self,
        kind: &Kind,
        object_key: ObjectName<'_>,
        value: &Value,
        before: u64,
        extras: ExtraTxnParts,
        call: &RequestContext<'_>,
    ) -> Result<WriteOutcome<Bytes>, ApiError> {
        let bytes = self.encode(kind, value).await?;
        let written = self
            .write(
                kind,
                object_key,
                Some((value, bytes.clone())),
                before,
                extras,
                call,
            )
            .await?;
        Ok(match written {
            WriteOutcome::Written(revision) => {
                let entry = kind.cache.get(object_key.0, object_key.1);
                let entry = entry.filter(|e| e.revision == revision).unwrap_or_else(|| {
                    let object_key = keys::namespaced_name(object_key.0, object_key.1);
                    let written = kind.cache.entry(&object_key, &bytes, revision);
                    Arc::new(written.expect("it was just encoded"))
                });
                let entry = self.converter.convert_one(kind, entry).await?;
                WriteOutcome::Written(entry.bytes().clone())
            }
            WriteOutcome::Conflict => WriteOutcome::Conflict,
            WriteOutcome::PreconditionFailed => WriteOutcome::PreconditionFailed,
        })
    }

    /// Updates an object if its revision is still `expected_revision`, and returns the new revision.
    pub(super) async fn put_existing(
        &self,
        kind: &Kind,
        object_key: ObjectName<'_>,
        value: &Value,
        before: u64,
        call: &RequestContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        let bytes = self.encode(kind, value).await?;
        let written = self
            .write(
                kind,
                object_key,
                Some((value, bytes)),
                before,
                ExtraTxnParts::default(),
                call,
            )
            .await?;
        Ok(written.done())
    }

    /// The object as it is stored.
    async fn encode(&self, kind: &Kind, value: &Value) -> Result<Bytes, ApiError> {
        let bytes = stored::encode(&*self.converter.to_storage(kind, value).await?);
        if bytes.len() > OBJECT_BYTES_MAX {
            return Err(too_large());
        }
        Ok(bytes)
    }

    /// Whether an unchanged object would be stored with different bytes, as after a change of the storage version. It is then written
    /// anyway, which is how objects are migrated.
    pub(super) async fn needs_storage_migration(
        &self,
        kind: &Kind,
        object_key: ObjectName<'_>,
        value: &Value,
    ) -> Result<bool, ApiError> {
        let Some(form) = &kind.form else {
            return Ok(false);
        };
        let entry = kind.cache.get(object_key.0, object_key.1);
        let form = form.form_id(kind.storage.version);
        let Some(entry) = entry.filter(|e| !e.has_form(form)) else {
            return Ok(false);
        };
        let bytes = self.encode(kind, value).await?;
        let served = stored::ServedJson::new(&bytes, entry.revision);
        Ok(served.is_ok_and(|served| served.bytes != entry.served.bytes))
    }

    /// Deletes an object if its revision is still `expected_revision`, and returns whether it was deleted.
    pub(super) async fn remove(
        &self,
        kind: &Kind,
        object_key: ObjectName<'_>,
        before: u64,
        call: &RequestContext<'_>,
    ) -> Result<bool, ApiError> {
        let written = self
            .write(
                kind,
                object_key,
                None,
                before,
                ExtraTxnParts::default(),
                call,
            )
            .await?;
        Ok(written.done().is_some())
    }

    async fn write(
        &self,
        kind: &Kind,
        object_key: ObjectName<'_>,
        // The object and its encoding; `None` deletes it.
        value: Option<(&Value, Bytes)>,
        before: u64,
        extras: ExtraTxnParts,
        call: &RequestContext<'_>,
    ) -> Result<WriteOutcome<u64>, ApiError> {
        let key = keys::object(kind.cache.prefix(), object_key.0, object_key.1);
        // The index of the failed precondition identifies the cause.
        let mut preconditions = vec![Precondition::ModRevision {
            key: key.clone(),
            revision: Revision(before),
        }];
        preconditions.extend(call.fence.map(fence_unchanged));
        let extras_start = preconditions.len();
        preconditions.extend(extras.preconditions);
        if let (Some(form), Some(_)) = (&kind.form, &value) {
            preconditions.push(form.unchanged()?);
        }
        let (ops, _locks) = (extras.ops, extras.locks);
        let mut txn = Txn { preconditions, ops };
        let new = value.as_ref().map(|(v, _)| *v);
        if kind.strategy.has_unique_allocations()
            && !self.update_claims(kind, object_key, new, before, &mut txn)?
        {
            return Ok(WriteOutcome::Conflict);
        }
        txn.ops.extend(additions(kind, object_key, new, before));
        let operation = match (&value, before) {
            (None, _) => "delete",
            (Some(_), 0) => "create",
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
        let outcome = self.store.txn(txn).await;
        self.metrics
            .stored(operation, kind.storage, started.elapsed());
        match outcome.map_err(|e| unavailable(&e))? {
            TxnOutcome::Committed { revision } => Ok(WriteOutcome::Written(revision.0)),
            TxnOutcome::PreconditionFailed { index: 0, .. } => Ok(WriteOutcome::Conflict),
            TxnOutcome::PreconditionFailed { index, .. } if index < extras_start => {
                Err(fence_conflict())
            }
            TxnOutcome::PreconditionFailed { .. } => Ok(WriteOutcome::PreconditionFailed),
        }
    }

    /// Adds the creation and release of the object's claims (the strategy's `allocation_keys`) to the transaction. Returns false if the
    /// object no longer has `expected_revision`.
    fn update_claims(
        &self,
        kind: &Kind,
        object_key: ObjectName<'_>,
        new: Option<&Value>,
        before: u64,
        txn: &mut Txn,
    ) -> Result<bool, ApiError> {
        let claims = |v: &Value| {
            kind.strategy
                .allocation_keys(v)
                .into_iter()
                .collect::<BTreeSet<_>>()
        };
        let old_claims = match kind.cache.get(object_key.0, object_key.1) {
            _ if before == 0 => BTreeSet::new(),
            Some(e) if e.revision == before => claims(&e.decode()),
            _ => return Ok(false),
        };
        let new_claims = new.map(claims).unwrap_or_default();
        let shared_prefix = kind.strategy.shares_allocations_with();
        let shared_prefix = shared_prefix.map(|(group, plural)| keys::resource(group, plural));
        let prefix = shared_prefix.as_deref().unwrap_or(kind.cache.prefix());
        let claim_key = |claim: &String| keys::claim(prefix, claim);
        let holder = Bytes::from(keys::namespaced_name(object_key.0, object_key.1));
        for key in old_claims.difference(&new_claims).map(claim_key) {
            // A Service and an IPAddress object can have the same address, so the claim may be held by the other one.
            if self.holder_of(&key)?.as_ref() == Some(&holder) {
                txn.ops.push(Op::Delete { key });
            }
        }
        for claim in &new_claims {
            let (key, is_new) = (claim_key(claim), !old_claims.contains(claim));
            // A claim that the object already had is restored if it is missing: earlier releases could lose claims. An updated IPAddress
            // object leaves the claim on its address to the Service that holds it.
            let can_be_held_by_other = !is_new || (before > 0 && shared_prefix.is_some());
            if can_be_held_by_other && self.holder_of(&key)?.is_some() {
                continue;
            }
            let absent = Precondition::Absent { key: key.clone() };
            txn.preconditions.push(absent);
            let (value, ttl) = (holder.clone(), None);
            txn.ops.push(Op::Put { key, value, ttl });
        }
        Ok(true)
    }

    /// Returns the `NAMESPACE/NAME` (or `NAME`) of the object that holds a claim. A claim changes only together with that object.
    fn holder_of(&self, claim: &[u8]) -> Result<Option<Bytes>, ApiError> {
        let found = self.store.get(claim, None).map_err(|e| unavailable(&e))?;
        Ok(found.map(|found| found.value))
    }
}

/// The operations on the marker keys for new objects in a namespace. The keys are deleted with the namespace.
fn additions(
    kind: &Kind,
    (namespace, name): ObjectName<'_>,
    new: Option<&Value>,
    before: u64,
) -> Vec<Op> {
    let resource = (kind.storage.group, kind.storage.plural);
    if before == 0 && COUNTED.contains(&resource) {
        let key = keys::creation_marker(resource, namespace);
        let (value, ttl) = (Bytes::new(), None);
        return vec![Op::Put { key, value, ttl }];
    }
    if new.is_none() && resource == ("", "namespaces") {
        let keys = COUNTED
            .iter()
            .map(|counted| keys::creation_marker(*counted, name));
        return keys.map(|key| Op::Delete { key }).collect();
    }
    Vec::new()
}

fn ttl_of(prefix: &str) -> Option<Duration> {
    (prefix == "/registry/core/events/").then_some(EVENT_TTL)
}

/// Upstream's error for requests that are too large for etcd.
fn too_large() -> ApiError {
    ApiError::new(Reason::Unknown, "etcdserver: request is too large")
}
