//! Fixtures for tests of joins.

use std::time::Duration;

use kontiki_raft::{Member, MemberRole, MemberStatus};

use crate::join_request::JoinRequest;

/// The version of all masters.
pub const VERSION: &str = "v1.36.2+kontiki0.1.0";

/// The voter `mN`; `m1` leads.
pub fn member(n: u8, healthy: bool) -> MemberStatus {
    MemberStatus {
        id: u64::from(n),
        member: Member::new(format!("m{n}"), format!("192.0.2.{n}:2380")),
        role: MemberRole::Voter,
        leader: n == 1,
        lag: healthy.then_some(0),
        last_contact: Some(Duration::from_millis(20)),
        healthy,
        problem: None,
    }
}

/// The request of the machine `mN`.
pub fn request(n: u8) -> JoinRequest {
    JoinRequest {
        peer_key_pin: format!("sha256:{n:064x}"),
        name: format!("m{n}"),
        version: VERSION.into(),
        peer_address: format!("192.0.2.{n}:2380"),
        node_id: None,
        settings: Default::default(),
        features: Vec::new(),
    }
}
