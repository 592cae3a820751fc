//! A message of another master. What is decoded is the same after it was sent on.
//!
//! Messages are not given to a running member: Raft trusts its members, and the simulation covers
//! what they can send.

use kontiki_raft::MessageType;

pub(crate) fn run(input: &[u8]) {
    use MessageType::{Request, Response, SnapshotChunk};
    for message_type in [Request, Response, SnapshotChunk] {
        if let Some(message) = message_type.decode(input) {
            assert_eq!(message_type.decode(&message.bytes), Some(message));
        }
    }
}
