//! Applies the requests of the WAL as etcd does. It knows those that API servers and k3s send, and
//! refuses a write of another form.

use std::ops::Bound;
use std::time::Duration;

use prost::Message;

use super::messages::{Compare, DeleteRange, InternalRaftRequest, Put, RaftEntry, RequestOp, Txn};
use crate::contents::{Contents, KeyMetadata};
use crate::error::{ReadError, SourceProblem};

type Result<T> = std::result::Result<T, ReadError>;

pub(super) fn apply(
    entries: Vec<RaftEntry>,
    mut may_refuse_writes: bool,
    contents: &mut Contents,
) -> Result<()> {
    for entry in entries.into_iter().filter(|entry| entry.entry_type == 0) {
        // Like etcd, this takes everything else for a request to the store of version 2.
        let Ok(request) = InternalRaftRequest::decode(entry.data) else {
            continue;
        };
        may_refuse_writes |= request.auth_enable.is_some();
        may_refuse_writes |= request.alarm.as_ref().is_some_and(|a| a.action != 0);
        if !apply_request(request, contents)? {
            continue;
        }
        if may_refuse_writes {
            let why = "has writes that an alarm or etcd's authorization may have refused";
            return Err(SourceProblem::NotReplayable(why).into());
        }
        contents.facts.revision += 1;
        contents.facts.replayed_writes += 1;
    }
    Ok(())
}

/// Returns whether a key has changed.
fn apply_request(request: InternalRaftRequest, contents: &mut Contents) -> Result<bool> {
    if let Some(grant) = request.lease_grant {
        let ttl = Duration::from_secs(grant.ttl_seconds.unsigned_abs());
        contents.leases.entry(grant.id).or_insert(ttl);
        return Ok(false);
    }
    if let Some(lease) = request.lease_revoke {
        let count = contents.records.len();
        if contents.leases.remove(&lease.id).is_some() {
            (contents.records).retain(|_, record| record.metadata.lease != lease.id);
        }
        return Ok(contents.records.len() < count);
    }
    let txn = request.txn.unwrap_or_else(|| Txn {
        success: vec![RequestOp {
            put: request.put,
            delete_range: request.delete_range,
            ..RequestOp::default()
        }],
        ..Txn::default()
    });
    apply_txn(&txn, contents)
}

fn apply_txn(txn: &Txn, contents: &mut Contents) -> Result<bool> {
    let mut succeeds = true;
    for compare in &txn.compare {
        succeeds &= holds(compare, contents).ok_or_else(unknown_request)?;
    }
    let ops = if succeeds { &txn.success } else { &txn.failure };
    for op in ops {
        // A read of an earlier revision can make the transaction fail.
        if op.txn.is_some()
            || op.range.as_ref().is_some_and(|range| range.revision != 0)
            || (op.put.as_ref()).is_some_and(|put| put.ignore_value || put.ignore_lease)
        {
            return Err(unknown_request());
        }
    }
    let mut leases = ops.iter().filter_map(|op| Some(op.put.as_ref()?.lease));
    if leases.any(|lease| lease != 0 && !contents.leases.contains_key(&lease)) {
        return Ok(false);
    }
    let mut has_changed = false;
    for op in ops {
        if let Some(request) = &op.put {
            put(request, contents)?;
            has_changed = true;
        }
        if let Some(request) = &op.delete_range {
            has_changed |= delete(request, contents);
        }
    }
    Ok(has_changed)
}

fn holds(compare: &Compare, contents: &Contents) -> Option<bool> {
    let key = metadata_of(&compare.key, contents).unwrap_or_default();
    let order = match compare.target {
        _ if !compare.range_end.is_empty() => return None,
        0 => key.version.cmp(&compare.version),
        1 => key.create_revision.cmp(&compare.create_revision),
        2 => key.mod_revision.cmp(&compare.mod_revision),
        _ => return None,
    };
    match compare.result {
        0 => Some(order.is_eq()),
        1 => Some(order.is_gt()),
        2 => Some(order.is_lt()),
        3 => Some(order.is_ne()),
        _ => None,
    }
}

fn metadata_of(key: &[u8], contents: &Contents) -> Option<KeyMetadata> {
    contents.records.get(key).map(|record| record.metadata)
}

fn put(request: &Put, contents: &mut Contents) -> Result<()> {
    let revision = (contents.facts.revision + 1).cast_signed();
    let old = metadata_of(&request.key, contents);
    let metadata = KeyMetadata {
        create_revision: old.map_or(revision, |old| old.create_revision),
        mod_revision: revision,
        version: old.map_or(1, |old| old.version.saturating_add(1)),
        lease: request.lease,
    };
    Ok(contents.put(&request.key, &request.value, metadata)?)
}

fn delete(request: &DeleteRange, contents: &mut Contents) -> bool {
    let end = match request.range_end.as_slice() {
        [] => Bound::Included(&request.key),
        [0] => Bound::Unbounded,
        _ if request.range_end <= request.key => return false,
        _ => Bound::Excluded(&request.range_end),
    };
    let range = (Bound::Included(request.key.clone()), end.cloned());
    contents.records.extract_if(range, |_, _| true).count() > 0
}

fn unknown_request() -> ReadError {
    SourceProblem::NotReplayable("has a transaction that Kubernetes does not send").into()
}
