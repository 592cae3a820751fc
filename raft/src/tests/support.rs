//! Test support: runs several Raft members in one process, with temporary data directories and
//! loopback ports.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::{
    Bootstrap, Member, MemberRole, Op, OpenError, PEER_SERVER_NAME, PeerConfig, RaftStore, Store,
    StoreConfig, Txn, TxnOutcome,
};
use bytes::Bytes;
use kontiki_base::testing::Wait;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

/// How long a cluster may take to reach an expected state on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A certificate authority for the members.
pub(crate) struct TestAuthority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestAuthority {
    pub(crate) fn new() -> TestAuthority {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        TestAuthority {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    fn peer_config(&self, listen: SocketAddr) -> PeerConfig {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::new(vec![PEER_SERVER_NAME.to_owned()]).unwrap();
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        PeerConfig {
            listen,
            ca_pem: self.pem.clone(),
            cert_pem: params.signed_by(&key, &self.issuer).unwrap().pem(),
            key_pem: key.serialize_pem(),
        }
    }
}

/// Pseudorandom bytes, which do not compress.
pub(crate) fn incompressible_bytes(seed: usize, bytes: usize) -> Bytes {
    let mut state = seed as u64 + 1;
    let mut value = Vec::with_capacity(bytes + 8);
    while value.len() < bytes {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        value.extend_from_slice(&(state >> 16).to_le_bytes());
    }
    value.truncate(bytes);
    value.into()
}

/// The configuration of a member.
pub(crate) fn numbered_member_config(
    authority: &TestAuthority,
    directory: &Path,
    number: usize,
) -> StoreConfig {
    let listen = kontiki_base::testing::reserve_tcp_port().unwrap();
    let mut config = StoreConfig::new(directory.join("store"), "unused");
    // Discards the cluster id "unused": the id is read from the data directory, or generated for a
    // new cluster.
    config.cluster = None;
    config.member = Member::new(format!("m{number}"), listen.to_string());
    config.peers = Some(authority.peer_config(listen));
    config
}

/// A transaction that writes one key.
pub(crate) fn put(key: &str, value: &str) -> Txn {
    Txn {
        preconditions: vec![],
        ops: vec![Op::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ttl: None,
        }],
    }
}

/// The wait for a state of the cluster.
pub(crate) const WAIT: Wait = Wait::at_most(WAIT_MAX).every(Duration::from_millis(20));

struct TestMember {
    directory: TempDir,
    config: StoreConfig,
    store: Option<Arc<RaftStore>>,
}

/// A cluster in one process.
pub(crate) struct TestCluster {
    pub(crate) authority: TestAuthority,
    members: Vec<TestMember>,
}

impl TestCluster {
    pub(crate) fn new() -> TestCluster {
        // Logs the events that RUST_LOG selects. Another test may have set this up already.
        drop(
            tracing_subscriber::fmt()
                .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
                .with_test_writer()
                .try_init(),
        );
        TestCluster {
            authority: TestAuthority::new(),
            members: Vec::new(),
        }
    }

    /// A cluster with this number of voters.
    pub(crate) async fn with_voters(count: usize) -> TestCluster {
        let mut cluster = TestCluster::new();
        cluster.start_member(Bootstrap::NewCluster).await;
        for _ in 1..count {
            cluster.join_new_member().await;
        }
        cluster.wait_for_voters(count).await;
        cluster
    }

    pub(crate) async fn start_member(&mut self, bootstrap: Bootstrap) {
        self.start_member_with(bootstrap, |_| {}).await;
    }

    pub(crate) async fn start_member_with(
        &mut self,
        bootstrap: Bootstrap,
        adjust: impl FnOnce(&mut StoreConfig),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let mut config =
            numbered_member_config(&self.authority, directory.path(), self.members.len());
        if bootstrap != Bootstrap::NewCluster {
            config.cluster = Some(self.store(0).cluster_id().to_owned());
        }
        config.bootstrap = bootstrap;
        adjust(&mut config);
        if config.bootstrap != Bootstrap::NewCluster {
            self.invite(&config).await;
        }
        let store = RaftStore::open(config.clone()).await.unwrap();
        self.members.push(TestMember {
            directory,
            config,
            store: Some(Arc::new(store)),
        });
    }

    /// Lets the member with this configuration join.
    pub(crate) async fn invite(&self, config: &StoreConfig) {
        let pin = config.peers.as_ref().unwrap().key_pin().unwrap();
        WAIT.until("the invitation is written", async || {
            self.running_stores().next()?.invite(&pin).await.ok()
        })
        .await;
    }

    pub(crate) async fn join_new_member(&mut self) {
        let seeds = self.addresses();
        self.start_member(Bootstrap::Join(seeds)).await;
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|member| member.config.member.address.clone())
            .collect()
    }

    pub(crate) fn address(&self, index: usize) -> String {
        self.members[index].config.member.address.clone()
    }

    pub(crate) fn data_dir(&self, index: usize) -> PathBuf {
        self.members[index].config.data_dir.clone()
    }

    pub(crate) fn store(&self, index: usize) -> Arc<RaftStore> {
        Arc::clone(self.members[index].store.as_ref().expect("the member runs"))
    }

    pub(crate) fn running_stores(&self) -> impl Iterator<Item = Arc<RaftStore>> {
        self.members
            .iter()
            .filter_map(|member| member.store.clone())
    }

    pub(crate) async fn stop(&mut self, index: usize) {
        let store = self.members[index].store.take().expect("the member runs");
        store.shutdown().await;
        assert_eq!(
            Arc::strong_count(&store),
            1,
            "the test has no other reference"
        );
    }

    pub(crate) async fn restart(&mut self, index: usize) {
        let store = RaftStore::open(self.members[index].config.clone())
            .await
            .unwrap();
        self.members[index].store = Some(Arc::new(store));
    }

    /// Starts a stopped member, and returns the error with which it refuses.
    pub(crate) async fn refused_restart(&self, index: usize) -> OpenError {
        RaftStore::open(self.members[index].config.clone())
            .await
            .map(drop)
            .unwrap_err()
    }

    /// The configuration for the next start of a member.
    pub(crate) fn config_mut(&mut self, index: usize) -> &mut StoreConfig {
        &mut self.members[index].config
    }

    /// Gives a stopped member another address.
    pub(crate) fn change_address(&mut self, index: usize) {
        let member = &mut self.members[index];
        let moved = numbered_member_config(&self.authority, member.directory.path(), index);
        member.config.member = moved.member;
        member.config.peers.as_mut().unwrap().listen = moved.peers.unwrap().listen;
    }

    pub(crate) fn remove_data_dir(&mut self, index: usize) {
        std::fs::remove_dir_all(&self.members[index].config.data_dir).unwrap();
    }

    /// Joins a new member with the name and address of an old one, and retries until it is
    /// admitted.
    pub(crate) async fn rejoin(&mut self, index: usize) {
        let mut config = self.members[index].config.clone();
        let others = || self.members.iter().enumerate().filter(|(n, _)| *n != index);
        let (_, other) = others()
            .find(|(_, member)| member.store.is_some())
            .expect("another member runs");
        let cluster = other.store.as_ref().unwrap().cluster_id().to_owned();
        config.cluster = Some(cluster);
        config.bootstrap = Bootstrap::Join(
            others()
                .map(|(_, s)| s.config.member.address.clone())
                .collect(),
        );
        self.invite(&config).await;
        let store = WAIT
            .until(
                "the new member is admitted",
                async || match RaftStore::open(config.clone()).await {
                    Ok(store) => Some(store),
                    Err(error) => {
                        assert!(error.to_string().contains("belongs to master"), "{error}");
                        None
                    }
                },
            )
            .await;
        self.members[index].config = config;
        self.members[index].store = Some(Arc::new(store));
    }

    pub(crate) async fn put(&self, index: usize, key: &str, value: &str) {
        let outcome = self.store(index).txn(put(key, value)).await.unwrap();
        assert!(matches!(outcome, TxnOutcome::Committed { .. }));
        // A member can read the writes that it has acknowledged.
        let read = self
            .store(index)
            .get(key.as_bytes(), None)
            .unwrap()
            .unwrap();
        assert_eq!(&read.value[..], value.as_bytes());
    }

    pub(crate) async fn read(&self, index: usize, key: &str) -> Option<String> {
        let store = self.store(index);
        store.read_index().await.unwrap();
        let read = store.get(key.as_bytes(), None).unwrap();
        read.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
    }

    /// The roles of all members, voters first.
    pub(crate) async fn roles(&self, index: usize) -> Vec<MemberRole> {
        let members = self.store(index).members().await.unwrap();
        let mut roles: Vec<MemberRole> = members.iter().map(|member| member.role).collect();
        roles.sort_unstable();
        roles
    }

    pub(crate) async fn wait_for_voters(&self, count: usize) {
        WAIT.until("enough members vote", async || {
            let members = self.running_stores().next()?.members().await.ok()?;
            let voters = members
                .iter()
                .filter(|m| m.role == MemberRole::Voter)
                .count();
            (voters == count).then_some(())
        })
        .await;
    }

    /// The index of the leader.
    pub(crate) async fn wait_for_leader(&self) -> usize {
        WAIT.until("a member leads", async || {
            self.members.iter().position(|member| {
                member
                    .store
                    .as_ref()
                    .is_some_and(|store| store.leadership().borrow().is_leader)
            })
        })
        .await
    }
}
