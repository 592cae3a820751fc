//! Reads etcd's buckets: the history of the keys, the leases, the members and the version.

use std::ops::RangeInclusive;
use std::time::Duration;

use prost::Message;
use serde::Deserialize;

use super::messages::{AlarmMember, KeyValue, Lease};
use crate::contents::{Contents, KeyMetadata};
use crate::error::{ReadError, SourceProblem};
use crate::source::bolt::Database;

type Result<T> = std::result::Result<T, ReadError>;

/// The minor versions of etcd 3 that are read.
const MINOR_VERSIONS: RangeInclusive<u32> = 4..=7;
/// A key of the history is a revision, `_`, and the write's number in its transaction. That of a
/// deletion has a further `t`.
const REVISION_KEY_BYTES: usize = 17;
const CORRUPT_ALARM: i32 = 2;

/// What the replay of the WAL needs to know of the database.
pub(super) struct BackendState {
    /// The last entry of the WAL that it contains.
    pub(super) consistent_index: u64,
    /// Whether an alarm or authorization may refuse writes that are in the WAL.
    pub(super) may_refuse_writes: bool,
}

pub(super) fn read(database: &Database<'_>, contents: &mut Contents) -> Result<BackendState> {
    contents.facts.etcd_version = read_version(database)?;
    let has_alarm = read_alarms(database)?;
    let has_history = database.for_each_backwards("key", |revision_key, value| {
        let revision = revision_of(revision_key)?;
        contents.facts.revision = contents.facts.revision.max(revision);
        let write: KeyValue = decode(value)?;
        if &revision_key[REVISION_KEY_BYTES..] == b"t" {
            return Ok(contents.add_earlier_write(&write.key, None)?);
        }
        if write.mod_revision.cast_unsigned() != revision {
            return Err(bad_record());
        }
        let metadata = KeyMetadata {
            create_revision: write.create_revision,
            mod_revision: write.mod_revision,
            version: write.version,
            lease: write.lease,
        };
        Ok(contents.add_earlier_write(&write.key, Some((&write.value, metadata)))?)
    })?;
    if !has_history {
        return Err(SourceProblem::Foreign.into());
    }
    // A compaction removes the last write if that is a deletion.
    for key in ["scheduledCompactRev", "finishedCompactRev"] {
        if let Some(compacted) = database.get("meta", key)? {
            contents.facts.revision = contents.facts.revision.max(revision_of(&compacted)?);
        }
    }
    database.for_each_backwards("lease", |_, value| {
        let lease: Lease = decode(value)?;
        let seconds = match lease.remaining_seconds {
            0 => lease.ttl_seconds,
            remaining => remaining,
        };
        let ttl = Duration::from_secs(seconds.unsigned_abs());
        contents.leases.insert(lease.id, ttl);
        Ok(())
    })?;
    contents.facts.etcd_members = read_members(database)?;
    let index = database.get("meta", "consistent_index")?;
    let index = index.map_or(Ok([0; 8]), TryInto::try_into);
    let has_authorization = database.get("auth", "authEnabled")? == Some(vec![1]);
    Ok(BackendState {
        consistent_index: u64::from_be_bytes(index.map_err(|_| bad_record())?),
        may_refuse_writes: has_alarm || has_authorization,
    })
}

fn read_version(database: &Database<'_>) -> Result<Option<String>> {
    let version = match database.get("meta", "storageVersion")? {
        None => database.get("cluster", "clusterVersion")?,
        since_3_6 => since_3_6,
    };
    let Some(version) = version.map(|text| text.escape_ascii().to_string()) else {
        return Ok(None);
    };
    let minor = version.strip_prefix("3.").and_then(|v| v.split('.').next());
    match minor.and_then(|minor| minor.parse().ok()) {
        Some(minor) if MINOR_VERSIONS.contains(&minor) => Ok(Some(version)),
        _ => Err(SourceProblem::EtcdVersion(version).into()),
    }
}

fn read_alarms(database: &Database<'_>) -> Result<bool> {
    let mut has_alarm = false;
    database.for_each_backwards("alarm", |key, _| {
        has_alarm = true;
        match decode::<AlarmMember>(key)?.alarm {
            CORRUPT_ALARM => Err(ReadError::damaged("etcd has raised its alarm CORRUPT")),
            _ => Ok(()),
        }
    })?;
    Ok(has_alarm)
}

fn read_members(database: &Database<'_>) -> Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Member {
        /// A member that has never started has none.
        name: Option<String>,
    }
    let mut names = Vec::new();
    database.for_each_backwards("members", |id, value| {
        let member: Member = serde_json::from_slice(value).map_err(|_| bad_record())?;
        names.push(member.name.unwrap_or_else(|| id.escape_ascii().to_string()));
        Ok(())
    })?;
    names.sort();
    Ok(names)
}

fn revision_of(revision_key: &[u8]) -> Result<u64> {
    let is_valid = matches!(revision_key.get(REVISION_KEY_BYTES..), Some(b"" | b"t"));
    let revision = revision_key.first_chunk().filter(|_| is_valid);
    let revision = revision.and_then(|bytes| u64::try_from(i64::from_be_bytes(*bytes)).ok());
    revision.ok_or_else(bad_record)
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M> {
    M::decode(bytes).map_err(|_| bad_record())
}

fn bad_record() -> ReadError {
    ReadError::damaged("a record of its database is invalid")
}
