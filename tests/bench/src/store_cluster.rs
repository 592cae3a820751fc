//! Runs a cluster of Raft stores for benchmarks: each in a child process, connected over loopback
//! by gRPC with mutual TLS, as masters are.
//!
//! Benchmarks have several kinds of child process. `store_child::KIND` selects the kind that runs a
//! store, and a `MemberRequest` is a request that is specific to this kind.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_pki::{Ca, CertificateProfile};

use super::child::{Child, ChildRequest};
use super::store_child::{self, MemberRequest, MemberStatus, OpenedStore, StoreSettings};
use kontiki_tests::wait;

/// Deadline for the members to form a cluster.
const VOTERS_DEADLINE: Duration = Duration::from_secs(60);
/// A member that lags by fewer entries counts as caught up; under load there is always some lag.
const CAUGHT_UP_ENTRIES: u64 = 100;

/// A running cluster. Dropping it ends the processes and removes their files.
#[derive(Debug)]
pub struct Members {
    processes: Vec<MemberProcess>,
    /// Removed after the processes have ended.
    dir: tempfile::TempDir,
}

#[derive(Debug)]
struct MemberProcess {
    settings: StoreSettings,
    child: Child,
}

impl Members {
    /// Starts `count` members with files below a directory, and waits until all vote.
    ///
    /// # Errors
    /// A member does not start, or they do not form a cluster.
    pub fn start(parent_dir: &Path, count: usize) -> Result<Members> {
        let dir = tempfile::Builder::new()
            .prefix("kontiki-bench-")
            .tempdir_in(parent_dir)?;
        let ca = Ca::create("peers of a benchmark")?;
        let mut members = Members {
            processes: Vec::new(),
            dir,
        };
        for n in 0..count {
            let settings = members.settings(&ca, n)?;
            if n > 0 {
                let invite = MemberRequest::Invite(settings.cert_pem.clone());
                let () = members.child(0).request(&ChildRequest::Specific(invite))?;
            }
            let (child, opened) = start_member(&settings)?;
            members.processes.push(MemberProcess { settings, child });
            // Members that start later join this cluster.
            for process in &mut members.processes {
                process.settings.cluster = Some(opened.cluster.clone());
            }
        }
        members.wait_for_voters(count)?;
        Ok(members)
    }

    fn settings(&self, ca: &Ca, n: usize) -> Result<StoreSettings> {
        let name = format!("m{n}");
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let identity = ca.issue(&CertificateProfile::peer(&name, &[loopback]))?;
        Ok(StoreSettings {
            data_dir: self.data_dir(n),
            name,
            listen: kontiki_base::testing::reserve_tcp_port()?,
            join: self.addresses(),
            cluster: self
                .processes
                .first()
                .and_then(|s| s.settings.cluster.clone()),
            ca_pem: ca.cert_pem().to_owned(),
            cert_pem: identity.cert_pem,
            key_pem: identity.key_pem,
        })
    }

    fn data_dir(&self, n: usize) -> PathBuf {
        self.dir.path().join(format!("m{n}"))
    }

    fn addresses(&self) -> Vec<String> {
        let address = |s: &MemberProcess| s.settings.listen.to_string();
        self.processes.iter().map(address).collect()
    }

    /// The processes' ids.
    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(|s| s.child.pid()).collect()
    }

    /// The processes.
    pub fn children(&mut self) -> impl Iterator<Item = &mut Child> {
        self.processes.iter_mut().map(|s| &mut s.child)
    }

    /// One process.
    pub fn child(&mut self, n: usize) -> &mut Child {
        &mut self.processes[n].child
    }

    /// The members, as member `n` gets them from the leader.
    ///
    /// # Errors
    /// There is no leader.
    pub fn list_members(&mut self, n: usize) -> Result<Vec<MemberStatus>> {
        self.child(n)
            .request(&ChildRequest::Specific(MemberRequest::Members))
    }

    /// The leader, as reported by member `queried`.
    ///
    /// # Errors
    /// There is no leader.
    pub fn leader_seen_by(&mut self, queried: usize) -> Result<usize> {
        let seen = self.list_members(queried)?;
        let leader = seen
            .iter()
            .find(|m| m.leader)
            .context("there is no leader")?;
        let process = |s: &MemberProcess| s.settings.name == leader.name;
        self.processes
            .iter()
            .position(process)
            .context("the leader is not one of the members")
    }

    /// Waits until `count` members vote and have caught up.
    ///
    /// # Errors
    /// The deadline passes.
    pub fn wait_for_voters(&mut self, count: usize) -> Result<()> {
        self.wait_for_voters_via(0, count)
    }

    /// Like [`Members::wait_for_voters`], but queries the member with the index `queried`.
    ///
    /// # Errors
    /// The deadline passes.
    pub fn wait_for_voters_via(&mut self, queried: usize, count: usize) -> Result<()> {
        wait::until("enough members vote", VOTERS_DEADLINE, || {
            let seen = self.list_members(queried)?;
            let is_caught_up_voter = |m: &&MemberStatus| {
                m.voter && m.healthy && m.lag.is_some_and(|l| l <= CAUGHT_UP_ENTRIES)
            };
            if seen.len() == count && seen.iter().filter(is_caught_up_voter).count() == count {
                return Ok(());
            }
            bail!("members: {seen:?}")
        })
    }

    /// Writes keys through member `at`.
    ///
    /// # Errors
    /// The member refuses the writes.
    pub fn fill_with_keys_via(&mut self, at: usize, keys: u64, value_bytes: usize) -> Result<()> {
        self.child(at)
            .request(&ChildRequest::Specific(MemberRequest::Fill {
                keys,
                value_bytes,
            }))
    }

    /// Kills a member's process with SIGKILL.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn kill(&mut self, n: usize) -> Result<()> {
        self.child(n).kill()
    }

    /// Shuts a member down.
    ///
    /// # Errors
    /// The process has already exited.
    pub fn shut_down(&mut self, n: usize) -> Result<()> {
        let () = self
            .child(n)
            .request(&ChildRequest::Specific(MemberRequest::Close))?;
        self.child(n).kill()
    }

    /// Removes the data directory of a stopped member.
    ///
    /// # Errors
    /// The directory cannot be removed.
    pub fn wipe(&mut self, n: usize) -> Result<()> {
        let dir = self.data_dir(n);
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))
    }

    /// Restarts a member and waits until it serves; returns the time from the start of its process.
    ///
    /// # Errors
    /// The member does not start.
    pub fn restart_and_wait(&mut self, n: usize) -> Result<Duration> {
        let begun = Instant::now();
        self.start_process(n)?;
        let _: OpenedStore = self.child(n).receive()?;
        Ok(begun.elapsed())
    }

    /// Starts all members at once and waits until all serve; returns the time from the start of the
    /// processes.
    ///
    /// # Errors
    /// A member does not start.
    pub fn restart_all(&mut self) -> Result<Duration> {
        let begun = Instant::now();
        for n in 0..self.processes.len() {
            self.start_process(n)?;
        }
        for n in 0..self.processes.len() {
            let _: OpenedStore = self.child(n).receive()?;
        }
        Ok(begun.elapsed())
    }

    /// Starts a member's process without waiting for its store.
    fn start_process(&mut self, n: usize) -> Result<()> {
        let mut settings = self.processes[n].settings.clone();
        settings.join = self.addresses();
        settings.join.remove(n);
        let mut child = Child::start(store_child::KIND, &settings.name)?;
        child.send(&ChildRequest::Specific(MemberRequest::Open(settings)))?;
        self.processes[n].child = child;
        Ok(())
    }
}

fn start_member(settings: &StoreSettings) -> Result<(Child, OpenedStore)> {
    let mut child = Child::start(store_child::KIND, &settings.name)?;
    let opened = child.request(&ChildRequest::Specific(MemberRequest::Open(
        settings.clone(),
    )))?;
    Ok((child, opened))
}
