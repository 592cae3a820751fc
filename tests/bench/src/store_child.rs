//! A child process of the store benchmarks: runs one Raft member, with writers and readers in the
//! same process, as in the API server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_json::{Value, json};
use kontiki_raft::{
    Bootstrap, Member, MemberRole, Op, OpenError, PeerConfig, RaftStore, Revision, Store,
    StoreConfig, Txn, TxnOutcome,
};
use serde::{Deserialize, Serialize};

use super::child::{ChildRequest, LoadOperation, ServeRequests};
use super::load::{VALUE_BYTES, WRITTEN_KEY_COUNT, Workers, incompressible_value};

/// The name with which the parent starts this kind of child process.
pub const KIND: &str = "member";
/// Writes of [`MemberRequest::Fill`] in one transaction.
const FILL_OPS: u64 = 128;
/// Transactions of [`MemberRequest::Fill`] in flight.
const FILL_TXNS_AT_ONCE: u64 = 4;
/// How long a member with a wiped disk retries its join. It replaces the old member of the same
/// name, and is refused until the cluster considers that one lost.
const REPLACE_WAIT: Duration = Duration::from_secs(30);
const REPLACE_RETRY: Duration = Duration::from_millis(50);
/// Deadline for an opened store to find a leader.
const READ_WAIT: Duration = Duration::from_secs(30);
const READ_RETRY: Duration = Duration::from_millis(5);

/// The requests that only this kind of child supports.
#[derive(Debug, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Open the store.
    Open(StoreSettings),
    /// Let the member with this certificate join.
    Invite(String),
    /// Write keys.
    Fill {
        /// How many keys.
        keys: u64,
        /// Bytes of each value.
        value_bytes: usize,
    },
    /// List the members, as the leader reports them.
    Members,
    /// Shut the store down.
    Close,
}

/// The configuration of a store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoreSettings {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The member's name.
    pub name: String,
    /// The address of the peer port.
    pub listen: SocketAddr,
    /// The members that it joins if its disk is empty; without any it creates a cluster.
    pub join: Vec<String>,
    /// The cluster that it joins.
    pub cluster: Option<String>,
    /// The CA of the peer certificates.
    pub ca_pem: String,
    /// The member's certificate.
    pub cert_pem: String,
    /// The certificate's private key.
    pub key_pem: String,
}

/// The response to [`MemberRequest::Open`].
#[derive(Debug, Serialize, Deserialize)]
pub struct OpenedStore {
    /// The cluster's id.
    pub cluster: String,
    /// The newest revision that can be read.
    pub revision: u64,
}

/// The status of a member, as the leader reports it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// Whether the member votes.
    pub voter: bool,
    /// Whether the member leads.
    pub leader: bool,
    /// Log entries that it has not acknowledged.
    pub lag: Option<u64>,
    /// Whether the member has answered the leader lately.
    pub healthy: bool,
}

/// The request handler of the child process.
#[derive(Default)]
pub struct StoreChild {
    store: Option<Arc<RaftStore>>,
    workers: Option<Workers>,
}

impl ServeRequests for StoreChild {
    type Request = MemberRequest;

    async fn serve(&mut self, request: ChildRequest<MemberRequest>) -> Result<Value> {
        match request {
            ChildRequest::Specific(MemberRequest::Open(settings)) => {
                let store = open_store(&settings).await?;
                // A store is open when a read succeeds.
                let revision = read_index(&store).await?;
                store.get(&key(0), None)?;
                let opened = OpenedStore {
                    cluster: store.cluster_id().to_owned(),
                    revision: revision.0,
                };
                self.store = Some(Arc::new(store));
                Ok(json!(opened))
            }
            ChildRequest::Specific(MemberRequest::Invite(cert_pem)) => {
                self.store()?
                    .invite(&kontiki_pki::ca::public_key_pin(&cert_pem)?)
                    .await?;
                Ok(Value::Null)
            }
            ChildRequest::Specific(MemberRequest::Fill { keys, value_bytes }) => {
                fill(self.store()?, keys, value_bytes).await?;
                Ok(Value::Null)
            }
            ChildRequest::Specific(MemberRequest::Members) => {
                let members = self.store()?.members().await?;
                let seen = members.into_iter().map(|m| MemberStatus {
                    name: m.member.name,
                    voter: m.role == MemberRole::Voter,
                    leader: m.leader,
                    lag: m.lag,
                    healthy: m.healthy,
                });
                Ok(json!(seen.collect::<Vec<MemberStatus>>()))
            }
            ChildRequest::Specific(MemberRequest::Close) => {
                self.store()?.shutdown().await;
                self.store = None;
                Ok(Value::Null)
            }
            ChildRequest::Load(load) => {
                let store = Arc::clone(self.store()?);
                Workers::handle_load_request(&mut self.workers, load, |work, count| {
                    Ok(start_workers(&store, work, count))
                })
                .await
            }
        }
    }
}

impl StoreChild {
    fn store(&self) -> Result<&Arc<RaftStore>> {
        self.store.as_ref().context("the store is not open")
    }
}

/// Opens the store. A member with a wiped disk retries until the cluster considers its predecessor
/// lost (see [`REPLACE_WAIT`]).
async fn open_store(settings: &StoreSettings) -> Result<RaftStore> {
    // The empty cluster id is replaced in the next line.
    let mut config = StoreConfig::new(&settings.data_dir, "");
    config.cluster.clone_from(&settings.cluster);
    config.member = Member::new(settings.name.clone(), settings.listen.to_string());
    config.bootstrap = if settings.join.is_empty() {
        Bootstrap::NewCluster
    } else {
        Bootstrap::Join(settings.join.clone())
    };
    config.peers = Some(PeerConfig {
        listen: settings.listen,
        ca_pem: settings.ca_pem.clone(),
        cert_pem: settings.cert_pem.clone(),
        key_pem: settings.key_pem.clone(),
    });
    let begun = tokio::time::Instant::now();
    loop {
        match RaftStore::open(config.clone()).await {
            Ok(store) => return Ok(store),
            Err(e) if is_predecessor_still_healthy(&e) && begun.elapsed() < REPLACE_WAIT => {
                tokio::time::sleep(REPLACE_RETRY).await;
            }
            Err(e) => return Err(e.into()),
        }
    }
}

/// Does a linearizable read, retrying until there is a leader. There is none at first when all
/// stores are opened at once.
async fn read_index(store: &RaftStore) -> Result<Revision> {
    let begun = tokio::time::Instant::now();
    loop {
        match store.read_index().await {
            Ok(revision) => return Ok(revision),
            Err(e) if begun.elapsed() > READ_WAIT => return Err(e.into()),
            Err(_) => tokio::time::sleep(READ_RETRY).await,
        }
    }
}

/// Whether the join was refused because the member with the same name and address is still
/// considered healthy.
fn is_predecessor_still_healthy(e: &OpenError) -> bool {
    e.to_string().contains("belongs to master")
}

/// The key of a number: eight bytes, as in etcd's published benchmarks.
fn key(n: u64) -> [u8; 8] {
    n.to_be_bytes()
}

fn start_workers(store: &Arc<RaftStore>, work: LoadOperation, count: usize) -> Workers {
    // Each process starts at another key.
    let next = Arc::new(AtomicU64::new(u64::from(std::process::id()) << 10));
    Workers::start(count, |worker| {
        let (store, next) = (Arc::clone(store), Arc::clone(&next));
        let value = incompressible_value(worker as u64, VALUE_BYTES);
        move || {
            let (store, value) = (Arc::clone(&store), value.clone());
            let n = next.fetch_add(1, Ordering::Relaxed) % WRITTEN_KEY_COUNT;
            async move {
                match work {
                    LoadOperation::Put => put(&store, vec![(key(n).to_vec(), value)]).await,
                    LoadOperation::Get => {
                        store.read_index().await?;
                        store
                            .get(&key(0), None)?
                            .context("the key does not exist")?;
                        Ok(())
                    }
                }
            }
        }
    })
}

async fn put(store: &RaftStore, pairs: Vec<(Vec<u8>, bytes::Bytes)>) -> Result<()> {
    let put = |(key, value): (Vec<u8>, bytes::Bytes)| Op::Put {
        key: key.into(),
        value,
        ttl: None,
    };
    let txn = Txn {
        preconditions: Vec::new(),
        ops: pairs.into_iter().map(put).collect(),
    };
    match store.txn(txn).await? {
        TxnOutcome::Committed { .. } => Ok(()),
        TxnOutcome::PreconditionFailed { .. } => {
            bail!("a write without preconditions failed a precondition")
        }
    }
}

/// Writes keys beyond the workers' key range, and the key that readers read.
async fn fill(store: &Arc<RaftStore>, keys: u64, value_bytes: usize) -> Result<()> {
    put(
        store,
        vec![(key(0).to_vec(), incompressible_value(0, VALUE_BYTES))],
    )
    .await?;
    let lanes = (0..FILL_TXNS_AT_ONCE).map(|lane| async move {
        let mut first = lane * FILL_OPS;
        while first < keys {
            let batch = first..keys.min(first + FILL_OPS);
            let pair = |n| {
                (
                    key((1 << 32) + n).to_vec(),
                    incompressible_value(n, value_bytes),
                )
            };
            put(store, batch.map(pair).collect()).await?;
            first += FILL_OPS * FILL_TXNS_AT_ONCE;
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(lanes).await.map(drop)
}
