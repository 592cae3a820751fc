//! Decodes what members send each other, for tests outside this crate.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::consensus::transport::{PeerRequest, PeerResponse};
use crate::snapshot::SnapshotChunk;

/// What a message between members is expected to hold.
#[derive(Clone, Copy, Debug)]
pub enum MessageType {
    /// A request, which can have log entries.
    Request,
    /// The response to a request.
    Response,
    /// A part of a snapshot.
    SnapshotChunk,
}

/// A message that was decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedMessage {
    /// Its fields, as `Debug` prints them.
    pub text: String,
    /// Its encoding, as a member would send it.
    pub bytes: Vec<u8>,
}

impl MessageType {
    /// Decodes a message of this type; `None` if a member would refuse it as malformed.
    pub fn decode(self, bytes: &[u8]) -> Option<DecodedMessage> {
        match self {
            MessageType::Request => decode::<PeerRequest>(bytes),
            MessageType::Response => decode::<PeerResponse>(bytes),
            MessageType::SnapshotChunk => decode::<SnapshotChunk>(bytes),
        }
    }
}

fn decode<T: Debug + DeserializeOwned + Serialize>(bytes: &[u8]) -> Option<DecodedMessage> {
    let message: T = codec::decode(bytes).ok()?;
    Some(DecodedMessage {
        text: format!("{message:?}"),
        bytes: codec::encode(&message),
    })
}
