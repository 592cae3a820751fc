//! Runs a cluster of Debian's etcd on loopback, with temporary data directories, for comparison in
//! benchmarks.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_base::testing::reserve_tcp_port;

use super::child::{Child, ChildRequest};
use super::etcd_client::{self, EtcdClientRequest, MemberState};
use crate::wait;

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

/// One etcd process. Dropping it ends the process.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) process: std::process::Child,
    pub(crate) client_address: SocketAddr,
}

impl Member {
    /// Starts a cluster of one member with its files in a directory. It is not ready yet.
    pub(crate) fn start_alone(dir: &Path) -> Result<Member> {
        let client_address = reserve_tcp_port()?;
        let peer = reserve_tcp_port()?;
        let cluster = format!("m0=http://{peer}");
        Ok(Member {
            process: spawn_member(dir, 0, client_address, peer, &cluster)?,
            client_address,
        })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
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
        let addresses = (0..count)
            .map(|_| Ok((reserve_tcp_port()?, reserve_tcp_port()?)))
            .collect::<Result<Vec<_>>>()?;
        let named = addresses.iter().enumerate();
        let cluster: Vec<String> = named
            .map(|(n, (_, peer))| format!("m{n}=http://{peer}"))
            .collect();
        let mut members = Vec::new();
        for (n, (client, peer)) in addresses.iter().enumerate() {
            members.push(Member {
                process: spawn_member(dir.path(), n, *client, *peer, &cluster.join(","))?,
                client_address: *client,
            });
        }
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

fn spawn_member(
    dir: &Path,
    n: usize,
    client: SocketAddr,
    peer: SocketAddr,
    cluster: &str,
) -> Result<std::process::Child> {
    let log = File::create(dir.join(format!("m{n}.log")))?;
    Command::new("etcd")
        .args(["--name", &format!("m{n}")])
        .arg("--data-dir")
        .arg(dir.join(format!("m{n}")))
        .args(["--listen-client-urls", &format!("http://{client}")])
        .args(["--advertise-client-urls", &format!("http://{client}")])
        .args(["--listen-peer-urls", &format!("http://{peer}")])
        .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
        .args(["--initial-cluster", cluster])
        .args(["--initial-cluster-state", "new", "--log-level", "error"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .context(
            "cannot run etcd; `make bench-ha` installs it, as does Debian's package etcd-server",
        )
}
