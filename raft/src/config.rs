//! The configuration of a replicated store, and its validation. No I/O. A *master* is a control
//! plane node; each runs one Raft member.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_cost::ProcessMemory;

use crate::limits::ELECTION_TIMEOUT_LIMIT;
use crate::{Member, OpenError};

/// The default maximum number of revisions in the history.
const HISTORY_REVISIONS_MAX: u64 = 500_000;
/// How often history is compacted. A change stays readable for one to two intervals.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The default heartbeat interval. It suits moderately loaded masters on one network.
const HEARTBEAT: Duration = Duration::from_millis(70);
/// Shorter heartbeat intervals would cause elections on busy machines.
const HEARTBEAT_MIN: Duration = Duration::from_millis(20);
const HEARTBEAT_MAX: Duration = Duration::from_secs(60);

/// The default of [`StoreConfig::election_timeout_max`]. It suffices for disks that need a second.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// The default quota: twice etcd's, which also counts the history.
const QUOTA_BYTES: u64 = 4 << 30;
const SCRUB_INTERVAL: Duration = Duration::from_secs(60);

/// How a store handles an empty data directory. A directory that holds a member always continues as
/// that member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// Create a cluster, as its first member.
    NewCluster,
    /// Join an existing cluster through these peers, each `HOST:PORT`. A member must have
    /// [invited](crate::RaftStore::invite) this one.
    Join(Vec<String>),
    /// Refuse the directory.
    RefuseEmptyDirectory,
}

/// How a store reaches the other masters.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerConfig {
    /// The address on which the store listens for the other masters.
    pub listen: SocketAddr,
    /// The CA of the masters' peer certificates. It must issue no other certificates.
    pub ca_pem: String,
    /// This master's client and server certificate. Its names include [`PEER_SERVER_NAME`].
    pub cert_pem: String,
    /// The certificate's key. It identifies the member, and must be the same at each start.
    pub key_pem: String,
}

impl PeerConfig {
    /// The pin of this master's key, for [`RaftStore::invite`](crate::RaftStore::invite).
    ///
    /// # Errors
    /// The certificate cannot be parsed.
    pub fn key_pin(&self) -> Result<String, OpenError> {
        kontiki_pki::ca::public_key_pin(&self.cert_pem).map_err(|error| OpenError::InvalidConfig {
            reason: error.to_string(),
        })
    }
}

/// The DNS name in every master's certificate, whatever the master's address.
pub const PEER_SERVER_NAME: &str = "peer.kontiki";

impl std::fmt::Debug for PeerConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerConfig")
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}

/// The configuration of a replicated store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The cluster's id: a data directory belongs to one cluster. `None` takes the id from the
    /// directory, and creates one for a new cluster.
    pub cluster: Option<String>,
    /// How to handle an empty data directory.
    pub bootstrap: Bootstrap,
    /// This master's name and the address at which peers reach it.
    pub member: Member,
    /// The connection to other masters. With `None` the cluster can have only this master.
    pub peers: Option<PeerConfig>,
    /// How often the leader sends heartbeats. A lost leader is replaced within six to eight
    /// intervals.
    pub heartbeat: Duration,
    /// On slow or busy machines a member waits longer for its leader, up to this time.
    pub election_timeout_max: Duration,
    /// Addresses, each `HOST:PORT`, at which other members may be found after they have moved.
    pub peer_hints: Vec<String>,
    /// A file outside the data directory, in which the store keeps the members. With it, a member
    /// whose directory is lost is repaired like a damaged one.
    pub peers_copy: Option<PathBuf>,
    /// The size of all keys and values above which [`Store::growth_refusal`](crate::Store) has a
    /// reason. A small disk lowers it.
    pub quota_bytes: u64,
    /// The memory in which the store's user keeps what it derives from the state. Its shortage is
    /// a reason too.
    pub memory: Arc<ProcessMemory>,
    /// The shortest time between two scrubs, each of which reads the whole database.
    pub scrub_interval: Duration,
    /// Whether a write is synced to disk before it is acknowledged. Only tests turn this off: a
    /// crash of the machine (not of the process) can then lose acknowledged writes.
    pub fsync: bool,
    /// How often history is compacted. A change stays readable for one to two intervals.
    pub compaction_interval: Duration,
    /// How many revisions of history are kept at most, whatever their age.
    pub history_revisions_max: u64,
}

impl StoreConfig {
    /// The defaults, for a data directory and a cluster.
    pub fn new(data_dir: impl Into<PathBuf>, cluster: impl Into<String>) -> StoreConfig {
        StoreConfig {
            data_dir: data_dir.into(),
            cluster: Some(cluster.into()),
            bootstrap: Bootstrap::NewCluster,
            member: Member::default(),
            peers: None,
            heartbeat: HEARTBEAT,
            election_timeout_max: ELECTION_TIMEOUT_MAX,
            peer_hints: Vec::new(),
            peers_copy: None,
            quota_bytes: QUOTA_BYTES,
            memory: Arc::default(),
            scrub_interval: SCRUB_INTERVAL,
            fsync: true,
            compaction_interval: COMPACTION_INTERVAL,
            history_revisions_max: HISTORY_REVISIONS_MAX,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let invalid = |reason: &str| {
            Err(OpenError::InvalidConfig {
                reason: reason.to_owned(),
            })
        };
        if self.heartbeat < HEARTBEAT_MIN || self.heartbeat > HEARTBEAT_MAX {
            return invalid("the heartbeat is not between 20 ms and 60 s");
        }
        if self.election_timeout_max > ELECTION_TIMEOUT_LIMIT {
            return invalid("the longest election timeout is above 30 s");
        }
        if self.compaction_interval < Duration::from_secs(1) {
            return invalid("the compaction interval is under a second");
        }
        if self.history_revisions_max < 100 {
            return invalid("history_revisions_max is under 100");
        }
        Ok(())
    }
}
