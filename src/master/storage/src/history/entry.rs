//! The key and the stored format of an entry.
//!
//! A value is `[format][length of the header, u32 little endian][header][before][middle]`. The
//! header and the object before are JSON. The object after an update shares its start and its end
//! with that, so only its middle is stored.

use std::borrow::Cow;

use bytes::Bytes;
use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_reconcile::history::ChangeVerb;
use serde::{Deserialize, Serialize};

use crate::{keys, stored};

/// It differs from the formats of objects.
const FORMAT: u8 = 3;
const PREAMBLE_BYTES: usize = 5;

/// Names an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    time_us: i64,
    /// Tells apart the entries of one microsecond.
    nonce: u32,
    is_encrypted: bool,
}

impl EntryId {
    pub(super) fn new(time: Timestamp, is_encrypted: bool) -> EntryId {
        EntryId {
            time_us: time.as_microsecond().max(0),
            nonce: rand::random(),
            is_encrypted,
        }
    }

    pub(super) fn parse(key: &[u8]) -> Option<EntryId> {
        let key = std::str::from_utf8(key).ok()?;
        let (time, nonce) = key.rsplit('/').next()?.split_at_checked(16)?;
        Some(EntryId {
            time_us: i64::from_str_radix(time, 16).ok()?,
            nonce: u32::from_str_radix(nonce, 16).ok()?,
            is_encrypted: key.starts_with(keys::ENCRYPTED_HISTORY),
        })
    }

    pub(super) fn key(self) -> Bytes {
        let prefix = match self.is_encrypted {
            true => keys::ENCRYPTED_HISTORY,
            false => keys::HISTORY,
        };
        format!("{prefix}{:016x}{:08x}", self.time_us, self.nonce).into()
    }

    /// The time of the change.
    pub fn time(self) -> Timestamp {
        Timestamp::from_microsecond(self.time_us).unwrap_or(Timestamp::MAX)
    }

    /// Whether its object is one of those that are encrypted at rest.
    pub fn is_encrypted(self) -> bool {
        self.is_encrypted
    }
}

/// The user and the object of a change, as in [`kontiki_reconcile::history::Change`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[allow(missing_docs, reason = "`Change` explains them")]
pub struct Header<'a> {
    #[serde(borrow)]
    pub user: Cow<'a, str>,
    #[serde(borrow)]
    pub client: Cow<'a, str>,
    pub verb: ChangeVerb,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<u64>,
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    pub resource: &'a str,
    pub namespace: &'a str,
    /// The UID that its namespace had; for a Namespace, its own.
    #[serde(borrow)]
    pub namespace_uid: Cow<'a, str>,
    #[serde(borrow)]
    pub name: Cow<'a, str>,
    #[serde(borrow)]
    pub uid: Cow<'a, str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_erased: bool,
    /// The bytes of the object before, and of the start and the end that the one after shares.
    pub lengths: [usize; 3],
}

impl Header<'_> {
    /// A Namespace counts as one of its own objects.
    pub fn scope_namespace(&self) -> &str {
        match (self.group, self.resource) {
            ("", "namespaces") => &self.name,
            _ => self.namespace,
        }
    }

    /// The header of a value, and what follows it.
    pub(super) fn parse(value: &[u8]) -> Option<(Header<'_>, &[u8])> {
        let (length, rest) = value.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let (header, objects) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some((serde_json::from_slice(header).ok()?, objects))
    }
}

/// The bytes of the equal chunks at the start. Whole chunks compare much faster than bytes.
fn shared_bytes<'a>(a: impl Iterator<Item = &'a [u8]>, b: impl Iterator<Item = &'a [u8]>) -> usize {
    let equal = a.zip(b).take_while(|(a, b)| a == b);
    equal.map(|(chunk, _)| chunk.len()).sum()
}

pub(super) fn encode(mut header: Header<'_>, before: &[&[u8]], after: &[u8]) -> Bytes {
    const CHUNK: usize = 32;
    const HEADER_BYTES: usize = 384;
    let before = before.concat();
    let start = shared_bytes(before.chunks(CHUNK), after.chunks(CHUNK));
    let end = shared_bytes(
        before[start..].rchunks(CHUNK),
        after[start..].rchunks(CHUNK),
    );
    header.lengths = [before.len(), start, end];
    let middle = &after[start..after.len() - end];
    let mut value = Vec::with_capacity(HEADER_BYTES + before.len() + middle.len());
    value.extend_from_slice(&[FORMAT, 0, 0, 0, 0]);
    serde_json::to_writer(&mut value, &header).expect("it is written to memory");
    let length = u32::try_from(value.len() - PREAMBLE_BYTES).expect("names are short");
    value[1..PREAMBLE_BYTES].copy_from_slice(&length.to_le_bytes());
    value.extend_from_slice(&before);
    value.extend_from_slice(middle);
    value.into()
}

/// A stored change.
#[derive(Clone, Debug)]
pub struct Entry(Bytes);

impl Entry {
    pub(super) fn decode(value: &Bytes) -> Option<Entry> {
        Header::parse(value).map(|_| Entry(value.clone()))
    }

    fn parts(&self) -> (Header<'_>, &[u8]) {
        Header::parse(&self.0).expect("it was parsed before")
    }

    /// The user and the object of the change.
    pub fn header(&self) -> Header<'_> {
        self.parts().0
    }

    /// The bytes in the store.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The object before an update or a deletion, without its resourceVersion.
    pub fn before(&self) -> Option<Value> {
        let (header, objects) = self.parts();
        let before = objects.get(..header.lengths[0])?;
        let before = (!before.is_empty()).then(|| self.0.slice_ref(before))?;
        stored::try_parse(&before).ok()
    }

    /// The object after an update.
    pub fn after(&self) -> Option<Value> {
        let (header, objects) = self.parts();
        let [length, start, end] = header.lengths;
        let (before, middle) = objects.split_at_checked(length)?;
        let parts = [
            before.get(..start)?,
            middle,
            before.get(length.checked_sub(end)?..)?,
        ];
        let after = Some(parts.concat()).filter(|after| !after.is_empty())?;
        stored::try_parse(&after.into()).ok()
    }

    pub(super) fn erased(&self) -> Bytes {
        let mut header = self.header();
        header.is_erased = true;
        encode(header, &[], &[])
    }
}
