//! Runs a cluster of masters for benchmarks: each is a `kontiki` process with its own address in
//! the calling thread's network namespace.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use serde::Deserialize;
use tokio::runtime::Runtime;

use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::{host, process};

const API_PORT: u16 = 6443;
/// Deadline for masters to become ready.
const DEADLINE: Duration = Duration::from_secs(90);
/// The interval between two checks of a condition, which is the resolution of the measured time.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time limit of one check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that lags by fewer entries counts as caught up; under load there is always some lag.
const CAUGHT_UP_ENTRIES: u64 = 100;

/// A member, as `kontiki members` shows it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// `voter` or `learner`.
    pub role: String,
    /// Whether the member leads.
    pub leader: bool,
    /// Log entries that it has not acknowledged.
    pub lag_entries: Option<u64>,
    /// Whether the member has answered the leader lately.
    pub healthy: bool,
}

impl MemberStatus {
    /// Whether its log is up to date with the leader's.
    pub fn is_caught_up(&self) -> bool {
        self.healthy && self.lag_entries.is_some_and(|l| l <= CAUGHT_UP_ENTRIES)
    }

    /// Whether the member votes, and has caught up.
    pub fn is_caught_up_voter(&self) -> bool {
        self.role == "voter" && self.is_caught_up()
    }
}

#[derive(Deserialize)]
struct MemberList {
    members: Vec<MemberStatus>,
}

/// The masters. Dropping them ends the processes and removes their files.
pub struct Masters {
    processes: Vec<MasterProcess>,
    runtime: Runtime,
    program: PathBuf,
    /// Removed after the processes have ended.
    dir: tempfile::TempDir,
}

struct MasterProcess {
    name: String,
    process: Child,
}

impl Drop for MasterProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Masters {
    /// Starts the first master, with files below a directory, and waits until it is ready.
    ///
    /// # Errors
    /// The master does not become ready; the message has the end of its log.
    pub fn start(program: &Path, parent_dir: &Path) -> Result<Masters> {
        let dir = tempfile::Builder::new()
            .prefix("kontiki-bench-")
            .tempdir_in(parent_dir)?;
        let mut masters = Masters {
            processes: Vec::new(),
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            program: program.to_owned(),
            dir,
        };
        let process = masters.spawn(0, &["server".to_owned()])?;
        masters.processes.push(MasterProcess {
            name: name(0),
            process,
        });
        masters.wait_ready(0)?;
        Ok(masters)
    }

    /// The async runtime for clients.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// A master's process id.
    pub fn pid(&self, n: usize) -> u32 {
        self.processes[n].process.id()
    }

    /// The administrator's access to master `n`.
    ///
    /// # Errors
    /// The first master has not written its kubeconfig yet.
    pub fn client_config(&self, n: usize) -> Result<ApiClientConfig> {
        let path = self.path(0, "config").join("super-admin.kubeconfig");
        Ok(ApiClientConfig::from_kubeconfig(&path)?
            .with_address(SocketAddr::new(address(n).into(), API_PORT)))
    }

    /// Starts a joining master without waiting, and returns its number.
    ///
    /// # Errors
    /// There is no token, or the process cannot be started.
    pub fn join(&mut self, token: &str) -> Result<usize> {
        let n = self.processes.len();
        let ip = format!("{}/24", address(n));
        if n > 0 {
            // `uplink` is the bridge in the test host's network namespace.
            process::run("ip", &["addr", "replace", &ip, "dev", "uplink"])?;
        }
        let args = [
            "join",
            &format!("{}:{API_PORT}", address(0)),
            "--server",
            "--token",
            token,
            "--discovery-token-ca-cert-hash",
            &kontiki_pki::ca::public_key_pin(&self.client_config(0)?.ca_pem)?,
        ]
        .map(str::to_owned);
        let process = self.spawn(n, &args)?;
        self.processes.push(MasterProcess {
            name: name(n),
            process,
        });
        Ok(n)
    }

    /// Creates a join token for a master, which the command line calls a server.
    ///
    /// # Errors
    /// The first master fails to create it.
    pub fn create_join_token(&self) -> Result<String> {
        let config = self.path(0, "config").display().to_string();
        let args = [
            "token",
            "create",
            "--role",
            "server",
            "--config-dir",
            &config,
        ];
        let text = process::run(&self.program.display().to_string(), &args)?;
        let line = text.lines().find(|l| l.contains('.')).context("a token")?;
        Ok(line.trim().to_owned())
    }

    /// Joins masters until there are `count`, and all vote.
    ///
    /// # Errors
    /// The masters do not form a cluster.
    pub fn grow_to(&mut self, count: usize) -> Result<()> {
        while self.processes.len() < count {
            let n = self.join(&self.create_join_token()?)?;
            self.wait_ready(n)?;
        }
        self.wait_for_members_seen_by(0, "all vote", |seen| {
            seen.len() == count && seen.iter().all(MemberStatus::is_caught_up_voter)
        })
    }

    /// Restarts a master's process with its disk, without waiting.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn restart(&mut self, n: usize) -> Result<()> {
        self.processes[n].process = self.spawn(n, &["server".to_owned()])?;
        Ok(())
    }

    /// Sends a signal to a master.
    ///
    /// # Errors
    /// The process has exited.
    pub fn signal(&self, n: usize, signal: rustix::process::Signal) -> Result<()> {
        process::signal(self.pid(n), signal)
    }

    /// Whether a master's process has ended.
    ///
    /// # Errors
    /// The status of the process cannot be read.
    pub fn has_exited(&mut self, n: usize) -> Result<bool> {
        Ok(self.processes[n].process.try_wait()?.is_some())
    }

    /// The leader, as reported by master `queried`.
    ///
    /// # Errors
    /// That master knows no leader.
    pub fn leader_seen_by(&self, queried: usize) -> Result<usize> {
        let seen = self
            .runtime
            .block_on(members(&self.client_config(queried)?))?;
        let leader = seen
            .iter()
            .find(|m| m.leader)
            .context("there is no leader")?;
        let position = self.processes.iter().position(|s| s.name == leader.name);
        position.context("the leader is not one of the masters")
    }

    /// Waits until the member list that one master reports satisfies a condition.
    ///
    /// # Errors
    /// The deadline passes.
    pub fn wait_for_members_seen_by(
        &mut self,
        queried: usize,
        what: &str,
        condition: impl Fn(&[MemberStatus]) -> bool,
    ) -> Result<()> {
        let access = self.client_config(queried)?;
        let begun = Instant::now();
        loop {
            let seen = self.runtime.block_on(members(&access));
            if seen.as_ref().is_ok_and(|seen| condition(seen)) {
                return Ok(());
            }
            self.check_running()?;
            if begun.elapsed() > DEADLINE {
                bail!("not within {DEADLINE:?}: {what}; members: {seen:?}");
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    /// Waits until a master reports that it is ready.
    ///
    /// # Errors
    /// The deadline passes; the message has the end of the master's log.
    pub fn wait_ready(&mut self, n: usize) -> Result<()> {
        let begun = Instant::now();
        loop {
            // A new master writes its kubeconfig when it starts to serve.
            let ready = match self.client_config(n) {
                Ok(access) => self.runtime.block_on(get(&access, "/readyz")).map(drop),
                Err(e) => Err(e),
            };
            let Err(why) = ready else { return Ok(()) };
            self.check_running()?;
            if begun.elapsed() > DEADLINE {
                bail!("{} is not ready: {why:#}\n{}", name(n), self.log_tail(n));
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    fn check_running(&mut self) -> Result<()> {
        for n in 0..self.processes.len() {
            if let Some(status) = self.processes[n].process.try_wait()? {
                bail!("{} ended with {status}:\n{}", name(n), self.log_tail(n));
            }
        }
        Ok(())
    }

    fn path(&self, n: usize, what: &str) -> PathBuf {
        self.dir.path().join(name(n)).join(what)
    }

    fn log_tail(&self, n: usize) -> String {
        process::log_tail(&self.path(n, "log"))
    }

    fn spawn(&self, n: usize, args: &[String]) -> Result<Child> {
        let log = self.path(n, "log");
        std::fs::create_dir_all(self.dir.path().join(name(n)))?;
        let log = File::options().create(true).append(true).open(log)?;
        let mut command = Command::new(&self.program);
        command.args(args);
        // Each option such as `--data-dir`, with the name of its subdirectory.
        for (flag, what) in process::DIRECTORY_OPTIONS {
            command.arg(flag).arg(self.path(n, what));
        }
        let ip = address(n).to_string();
        command
            .args(["--node-ip", &ip, "--node-bind-address", &ip])
            .args(["--node-name", &name(n)])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot run {}", self.program.display()))
    }
}

fn name(n: usize) -> String {
    format!("master-{}", n + 1)
}

/// The address of master `n`: the test host's address for the first, and consecutive addresses for
/// the others.
fn address(n: usize) -> Ipv4Addr {
    let first = u32::from(host::TEST_HOST_IP);
    Ipv4Addr::from(first + u32::try_from(n).unwrap_or(0))
}

/// The members, as a master reports them.
///
/// # Errors
/// The request fails.
pub async fn members(access: &ApiClientConfig) -> Result<Vec<MemberStatus>> {
    let body = get(access, "/kontiki/v1/members").await?;
    Ok(serde_json::from_slice::<MemberList>(&body)?.members)
}

/// A GET over a new connection.
async fn get(access: &ApiClientConfig, path: &str) -> Result<Bytes> {
    let answer = async {
        access
            .connect()
            .await?
            .call("GET", path, Bytes::new())
            .await
    };
    tokio::time::timeout(REQUEST_TIMEOUT, answer)
        .await
        .context("no answer in time")?
}
