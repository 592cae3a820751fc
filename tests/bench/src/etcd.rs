//! Runs a cluster of Debian's etcd on loopback, with temporary data directories, for comparison in
//! benchmarks.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::child::{Child, ChildRequest};
use super::etcd_client::{self, EtcdClientRequest, MemberState};
use kontiki_tests::etcd::Member;
use kontiki_tests::wait;

const START_DEADLINE: Duration = Duration::from_secs(60);

/// A running cluster and its load generator. Dropping it ends the processes and removes their
/// files.
#[derive(Debug)]
pub struct Etcd {
    members: Vec<Member>,
    client: Child,
    version: String,
    leader: usize,
    /// Removed after the processes have ended.
    _dir: tempfile::TempDir,
}

impl Etcd {
    /// Starts `count` members with files below a directory, with etcd's defaults and without TLS.
    ///
    /// # Errors
    /// etcd is not installed, or its members do not form a cluster.
    pub fn start(parent_dir: &Path, count: usize) -> Result<Etcd> {
        let dir = tempfile::Builder::new()
            .prefix("kontiki-bench-etcd-")
            .tempdir_in(parent_dir)?;
        let members = Member::start_cluster(dir.path(), count)?;
        // The load generator is a child process. `KIND` selects what it runs;
        // `ChildRequest::Specific` wraps the requests of only that kind.
        let client = Child::start(etcd_client::KIND, "etcd's client")?;
        let mut etcd = Etcd {
            members,
            client,
            version: String::new(),
            leader: 0,
            _dir: dir,
        };
        let states = wait::until("etcd has a leader", START_DEADLINE, || etcd.states())?;
        etcd.leader = states
            .iter()
            .position(|s| s.leader)
            .context("etcd has no leader")?;
        etcd.version.clone_from(&states[0].version);
        Ok(etcd)
    }

    fn states(&mut self) -> Result<Vec<MemberState>> {
        let endpoints = self.endpoints();
        self.client
            .request(&ChildRequest::Specific(EtcdClientRequest::Status {
                endpoints,
            }))
    }

    /// The addresses for clients.
    pub fn endpoints(&self) -> Vec<String> {
        let address = |m: &Member| m.client_address.to_string();
        self.members.iter().map(address).collect()
    }

    /// The version of its members.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// The members' process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|m| m.process.id()).collect()
    }

    /// Connects the client to all members or to the leader only, writes the key that readers read,
    /// and returns the client.
    ///
    /// # Errors
    /// A member cannot be reached.
    pub fn connect(&mut self, connections: usize, leader_only: bool) -> Result<&mut Child> {
        let mut endpoints = self.endpoints();
        if leader_only {
            endpoints = vec![endpoints.swap_remove(self.leader)];
        }
        let () = self
            .client
            .request(&ChildRequest::Specific(EtcdClientRequest::Connect {
                endpoints,
                connections,
            }))?;
        let () = self
            .client
            .request(&ChildRequest::Specific(EtcdClientRequest::Prepare))?;
        Ok(&mut self.client)
    }
}
