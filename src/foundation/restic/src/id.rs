//! [`Id`]: the SHA-256 that names a blob or a file.

use std::fmt;
use std::str::FromStr;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The SHA-256 of a blob, or of a file of a repository.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub(crate) [u8; 32]);

impl Id {
    /// The id of this content.
    pub fn of(content: &[u8]) -> Id {
        let mut id = Id::default();
        id.0.copy_from_slice(digest(&SHA256, content).as_ref());
        id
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
