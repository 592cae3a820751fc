//! The public types that describe Raft members, the leadership, and errors of membership requests.
//! No I/O.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::StoreError;

/// A master (control plane node) in the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "EncodedMember", into = "EncodedMember")]
pub struct Member {
    /// The node name.
    pub name: String,
    /// The address for the other masters: `HOST:PORT`.
    pub address: String,
    /// The [pin](kontiki_pki::ca::public_key_pin) of the key in its peer certificate, which the
    /// store fills in. `None` until the member has recorded it.
    pub key_pin: Option<String>,
}

impl Member {
    /// A member whose key is not recorded yet.
    pub fn new(name: String, address: String) -> Member {
        Member {
            name,
            address,
            key_pin: None,
        }
    }

    /// Whether the key with this pin may act as this member.
    pub(crate) fn accepts_key(&self, pin: Option<&str>) -> bool {
        self.key_pin.is_none() || self.key_pin.as_deref() == pin
    }
}

/// The name and the address. The codec has no optional fields, so the pin follows the name after a
/// space.
#[derive(Serialize, Deserialize)]
struct EncodedMember(String, String);

impl From<Member> for EncodedMember {
    fn from(
        Member {
            name,
            address,
            key_pin,
        }: Member,
    ) -> EncodedMember {
        match key_pin {
            Some(pin) => EncodedMember([name, pin].join(" "), address),
            None => EncodedMember(name, address),
        }
    }
}

impl From<EncodedMember> for Member {
    fn from(EncodedMember(name, address): EncodedMember) -> Member {
        match name.split_once(' ') {
            Some((name, pin)) => Member {
                name: name.to_owned(),
                address,
                key_pin: Some(pin.to_owned()),
            },
            None => Member::new(name, address),
        }
    }
}

/// The role of a member in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberRole {
    /// A member that votes and counts for the quorum.
    Voter,
    /// A member that replicates the log and serves clients, but does not vote.
    Learner,
}

/// The status of a member, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's id. Ids are never reused.
    pub id: u64,
    /// Its name and address.
    pub member: Member,
    /// Its role.
    pub role: MemberRole,
    /// Whether the member is the leader.
    pub leader: bool,
    /// The number of log entries that the member has not confirmed; `None` if it has never
    /// responded to this leader.
    pub lag: Option<u64>,
    /// The time since the member's last response; zero for the leader.
    pub last_contact: Option<Duration>,
    /// Whether the member has responded recently.
    pub healthy: bool,
    /// What is wrong with a member that responds.
    pub problem: Option<MemberProblem>,
}

/// What the leader has found wrong with a member that responds. The text follows the member's name.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum MemberProblem {
    /// A read or a scrub has found damaged data. The member is repaired as soon as the others are a
    /// quorum without it.
    #[error("has a damaged database ({0})")]
    Damaged(String),
    /// Its state has another hash than that of the majority, or of the leader while there is no
    /// majority. It serves no requests, and is repaired as a damaged one.
    #[error("has a state that differs from that of the other masters")]
    StateDiffers,
    /// It does not apply the log.
    #[error("answers, but does not catch up")]
    Stalled,
    /// Its disk is full, and it uses its reserve.
    #[error("has a full disk")]
    DiskFull,
    /// Its clock differs from those of a quorum, so it misjudges certificates and tokens.
    #[error("has a clock that differs from the others by more than a minute: set it")]
    ClockSkew,
    /// It refuses this member. Only a probe finds that, and no message between members has it.
    #[error(
        "runs, but refuses this master. If it was restored or recovered and its cluster works, run `kontiki reset` on this master, and join it again ({0})"
    )]
    Refuses(String),
    /// A new member of this cluster has its address. Only a probe finds that.
    #[error("is joining again with a new store, which replaces its old one when it has caught up")]
    Rejoining,
}

/// The replacement of a damaged or outdated database by that of the other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// What was wrong with the database.
    pub reason: String,
    /// The directory that keeps it; `None` if it was lost.
    pub set_aside: Option<PathBuf>,
}

/// The leadership, as this master knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The term.
    pub term: u64,
    /// The id of the leader, if it is known.
    pub leader: Option<u64>,
    /// Whether this master leads, and has applied everything that was committed before its
    /// election.
    pub is_leader: bool,
}

/// Why a request about the membership failed.
#[derive(Debug, Clone, Error)]
pub enum ClusterError {
    /// The change is not possible, and nothing was changed. Retries do not help.
    #[error("{reason}")]
    Refused {
        /// The reason, and what to do about it.
        reason: String,
    },
    /// The member does not exist.
    #[error("there is no member {member:?}: `kontiki members` lists them")]
    NotFound {
        /// The requested member.
        member: String,
    },
    /// The store failed, or there is no leader.
    #[error(transparent)]
    Store(#[from] StoreError),
}
