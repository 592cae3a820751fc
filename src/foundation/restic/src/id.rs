//! [`Id`]: the name of a blob or a file.

use std::fmt;
use std::str::FromStr;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash3_128;

/// The start of an id that is no SHA-256.
const FINGERPRINT_MARK: [u8; 8] = *b"kontiki1";

/// The SHA-256 of a blob, or of a file of a repository. Only the blocks of a difference, which
/// restic never reads, have cheaper names.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub(crate) [u8; 32]);

impl Id {
    /// The id of this content.
    pub fn of(content: &[u8]) -> Id {
        let mut id = Id::default();
        id.0.copy_from_slice(digest(&SHA256, content).as_ref());
        id
    }

    /// A new name for a block with this XXH3 hash. Its random part keeps blocks apart whose hashes
    /// were made to collide.
    pub(crate) fn with_fingerprint(fingerprint: u128) -> Id {
        let mut id = Id(rand::random());
        id.0[..8].copy_from_slice(&FINGERPRINT_MARK);
        id.0[16..].copy_from_slice(&fingerprint.to_le_bytes());
        id
    }

    pub(crate) fn fingerprint(&self) -> Option<u128> {
        let bytes = self.0.strip_prefix(&FINGERPRINT_MARK)?.last_chunk()?;
        Some(u128::from_le_bytes(*bytes))
    }

    pub(crate) fn is_name_of(&self, content: &[u8]) -> bool {
        match self.fingerprint() {
            Some(fingerprint) => XxHash3_128::oneshot(content) == fingerprint,
            None => Id::of(content) == *self,
        }
    }

    /// The first eight digits, as restic prints them.
    pub fn short(&self) -> String {
        hex::encode(&self.0[..4])
    }

    fn with_text<T>(&self, read: impl FnOnce(&str) -> T) -> T {
        let mut text = [0; 64];
        hex::encode_to_slice(self.0, &mut text).expect("two digits for each byte");
        read(str::from_utf8(&text).expect("digits are ASCII"))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with_text(|text| f.write_str(text))
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

impl FromStr for Id {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<Id, Self::Err> {
        let mut id = Id::default();
        hex::decode_to_slice(text, &mut id.0).map(|()| id)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.with_text(|text| serializer.serialize_str(text))
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Id, D::Error> {
        let text = <&str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
