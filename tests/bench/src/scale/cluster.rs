//! [`FakeNodeCluster`]: a lab (a local cluster of `kontiki lab`), one master or upstream's control
//! plane, with fake nodes, an API client for it, and the CPU and memory usage of its processes.

use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::Method;
use kontiki_client::RestClient;
use kontiki_json::Value;
use kontiki_reconcile::CallError;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::server::wait_until_served;
use kontiki_tests::lab::TestLab;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process::KillOnDrop;
use kontiki_tests::reference::UpstreamServer;
use kontiki_tests::{process, wait};

/// The interval between two checks of the progress, which is the resolution of the measured time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the CPU time is still counted after the end of a step.
const TRAILING_WRITES_TIME: Duration = Duration::from_millis(400);
/// Objects that are created at the same time.
const CREATIONS_MAX: usize = 32;
const ANSWER_DEADLINE: Duration = Duration::from_secs(60);
const JSON: &str = "application/json";
/// Starts a master without a lab.
pub(super) const SERVER_COMMAND: [&str; 4] = [
    "server",
    "--controllers",
    "*",
    "--network-pod-cidr=10.224.0.0/11",
];

/// The CPU time that the processes have used up to a moment.
#[derive(Clone, Copy)]
pub(super) struct CpuUsage {
    pub(super) sampled_at: Instant,
    pub(super) master_cpu: Duration,
    nodes_cpu: Duration,
}

/// The progress of a step, and its cost.
pub(super) struct Progress {
    done: u64,
    target: u64,
    start: CpuUsage,
    end: CpuUsage,
}

impl Progress {
    pub(super) fn is_complete(&self) -> bool {
        self.done >= self.target
    }

    pub(super) fn seconds(&self) -> f64 {
        (self.end.sampled_at - self.start.sampled_at).as_secs_f64()
    }

    pub(super) fn master_ms_each(&self) -> f64 {
        let cpu = self.end.master_cpu.saturating_sub(self.start.master_cpu);
        cpu.as_secs_f64() * 1e3 / self.done as f64
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.start, self.end);
        let seconds = self.seconds();
        let (done, target, rate) = (self.done, self.target, self.done as f64 / seconds);
        write!(f, "{done} of {target} in {seconds:.1} s, {rate:.0}/s; ")?;
        if !self.is_complete() {
            return f.write_str("the time ran out, so the CPU for each is not known");
        }
        let nodes = end.nodes_cpu.saturating_sub(start.nodes_cpu);
        let (master, nodes) = (
            self.master_ms_each(),
            nodes.as_secs_f64() * 1e3 / done as f64,
        );
        write!(
            f,
            "CPU for each: master {master:.2} ms, fake nodes {nodes:.2} ms"
        )
    }
}

/// A control plane with fake nodes.
pub(super) struct FakeNodeCluster {
    pub(super) nodes: u64,
    pub(super) ready_after: Duration,
    pub(super) runtime: Runtime,
    pub(super) api: RestClient,
    pub(super) master_pids: Vec<u32>,
    node_pids: Vec<u32>,
    /// The process of the fake nodes; a lab runs its own.
    fake_nodes: Option<KillOnDrop>,
    pub(super) control_plane: ControlPlane,
}

pub(super) enum ControlPlane {
    Lab(TestLab),
    Master(Box<TestMaster>),
    Upstream(Box<UpstreamServer>),
}

impl ControlPlane {
    pub(super) fn kubeconfig(&self) -> PathBuf {
        match self {
            ControlPlane::Lab(lab) => lab.lab().kubeconfig(),
            ControlPlane::Master(master) => master.path("config/super-admin.kubeconfig"),
            ControlPlane::Upstream(server) => server.kubeconfig(),
        }
    }
}

/// A control plane that is compared with others.
#[derive(Clone, Copy)]
pub(super) enum Candidate<'a> {
    Kontiki(&'a Path),
    /// The path of `kube-apiserver`, with the other programs in its directory.
    Upstream(&'a Path),
}

impl FakeNodeCluster {
    /// Starts a lab, and waits until its nodes are ready and pods can be created.
    pub(super) fn start(kontiki: &Path, masters: usize, nodes: u64) -> Result<FakeNodeCluster> {
        FakeNodeCluster::start_with(kontiki, masters, nodes, &[])
    }

    /// As [`FakeNodeCluster::start`], with further options of `kontiki lab up`.
    pub(super) fn start_with(
        kontiki: &Path,
        masters: usize,
        nodes: u64,
        options: &[&str],
    ) -> Result<FakeNodeCluster> {
        let (started, count) = (Instant::now(), nodes.to_string());
        let options = [&["--fake-nodes", &count, "--disk-size=16384"], options].concat();
        let lab = TestLab::start_with_program(kontiki, masters, &options)?;
        let mut master_pids = Vec::new();
        for master in lab.masters()? {
            let init = lab.lab().init_pid_on_host(&master.name)?;
            master_pids.push(
                process::find(|parent, _| parent == init).context("a master is not running")?,
            );
        }
        let dir = lab.path().display().to_string();
        let node_pids = process::find_all(|_, command| {
            command.contains(" lab fake-nodes ") && command.contains(&dir)
        });
        let node_pids: Vec<u32> = node_pids.collect();
        ensure!(!node_pids.is_empty(), "the fake nodes do not run");
        FakeNodeCluster::new(
            ControlPlane::Lab(lab),
            (master_pids, node_pids),
            nodes,
            started,
        )
    }

    /// Starts a control plane without nodes, in the network namespace of the calling thread.
    pub(super) fn start_without_nodes(candidate: Candidate<'_>) -> Result<FakeNodeCluster> {
        let (control_plane, pids, started) = match candidate {
            Candidate::Kontiki(program) => {
                let (mut master, started) = (TestMaster::new(program, 1)?, Instant::now());
                master.start(&SERVER_COMMAND)?;
                let pids = vec![master.pid()?];
                (ControlPlane::Master(Box::new(master)), pids, started)
            }
            Candidate::Upstream(program) => {
                let started = Instant::now();
                let (mut server, admin) = UpstreamServer::start(program)?;
                let ready = Runtime::new()?.block_on(wait_until_served(&admin, "/readyz"));
                ready.with_context(|| server.log_tail())?;
                server.start_controllers()?;
                let pids = server.pids();
                (ControlPlane::Upstream(Box::new(server)), pids, started)
            }
        };
        FakeNodeCluster::new(control_plane, (pids, Vec::new()), 0, started)
    }

    /// Starts the fake nodes of this build with further options, and waits until they are ready.
    pub(super) fn add_fake_nodes(
        &mut self,
        kontiki: &Path,
        nodes: u64,
        options: &[&str],
    ) -> Result<()> {
        let (url, ca_file) = match &self.control_plane {
            ControlPlane::Lab(_) => bail!("a lab has its own fake nodes"),
            ControlPlane::Master(m) => (format!("https://{}", m.endpoint()), m.write_ca_file()?),
            ControlPlane::Upstream(server) => (UpstreamServer::url(), server.ca_file()),
        };
        let addresses = (1..=nodes.div_ceil(200)).map(|n| format!("--address=127.0.0.{n}"));
        let child = Command::new(kontiki)
            .args(["lab", "fake-nodes", &nodes.to_string(), "--master", &url])
            .args(addresses)
            .args(options)
            .arg("--ca")
            .arg(&ca_file)
            // Upstream refuses a pod's token until its own caches have the pod; each retry warns.
            .stderr(File::create(ca_file.with_file_name("fake-nodes.log"))?)
            .spawn()?;
        (self.nodes, self.node_pids) = (nodes, vec![child.id()]);
        self.fake_nodes = Some(KillOnDrop(child));
        self.wait_for_count("nodes are ready", nodes, || self.count_ready_nodes())
    }

    /// Waits for something that each node does when it starts.
    pub(super) fn wait_for_count(
        &self,
        what: &str,
        wanted: u64,
        count: impl Fn() -> Result<u64>,
    ) -> Result<()> {
        let thousands = u32::try_from(self.nodes.div_ceil(1000))?;
        let slow_count = || {
            std::thread::park_timeout(5 * POLL_INTERVAL * thousands);
            count()
        };
        let limit = ANSWER_DEADLINE * thousands;
        let progress = self.wait_for_progress(self.cpu_usage()?, wanted, limit, slow_count)?;
        ensure!(progress.is_complete(), "not all {what}: {progress}");
        Ok(())
    }

    /// The number of open watches of a resource.
    pub(super) fn count_watches(&self, resource: &str) -> Result<u64> {
        let call = self
            .api
            .request_raw(Method::GET, "/metrics", "", Bytes::new());
        let metrics = self.runtime.block_on(call)?.body;
        let label = format!("resource=\"{resource}\"");
        let is_counted = |line: &&str| {
            line.starts_with("apiserver_longrunning_requests{") && line.contains(&label)
        };
        let lines = std::str::from_utf8(&metrics)?.lines().filter(is_counted);
        Ok(lines
            .filter_map(|l| l.rsplit(' ').next()?.parse::<u64>().ok())
            .sum())
    }

    fn new(
        control_plane: ControlPlane,
        (master_pids, node_pids): (Vec<u32>, Vec<u32>),
        nodes: u64,
        started: Instant,
    ) -> Result<FakeNodeCluster> {
        let cluster = FakeNodeCluster {
            nodes,
            ready_after: started.elapsed(),
            runtime: Runtime::new()?,
            api: RestClient::from_kubeconfig(&control_plane.kubeconfig())?,
            master_pids,
            node_pids,
            fake_nodes: None,
            control_plane,
        };
        cluster.get("/api/v1/namespaces/default/serviceaccounts/default")?;
        Ok(cluster)
    }

    pub(super) fn lab(&self) -> Result<&TestLab> {
        match &self.control_plane {
            ControlPlane::Lab(lab) => Ok(lab),
            _ => bail!("this step needs a lab"),
        }
    }

    /// A client with a connection of its own.
    pub(super) fn connect(&self) -> Result<RestClient> {
        Ok(RestClient::from_kubeconfig(
            &self.control_plane.kubeconfig(),
        )?)
    }

    pub(super) async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Value> {
        let media_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => JSON,
        };
        let answer = self.api.request_raw(method, path, media_type, body).await;
        let answer = answer.with_context(|| path.to_owned())?;
        Ok(serde_json::from_slice(&answer.body)?)
    }

    /// Gets a path with retries: an overloaded master drops connections, which should show in the
    /// figures but not end the step.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        wait::until("an answer", ANSWER_DEADLINE, || {
            let call = self.call(Method::GET, path, Bytes::new());
            self.runtime.block_on(call)
        })
    }

    pub(super) fn delete(&self, path: &str) -> Result<Value> {
        self.runtime
            .block_on(self.call(Method::DELETE, path, Bytes::new()))
    }

    pub(super) fn create(&self, path: &str, object: &Value) -> Result<()> {
        let exists = |e: &anyhow::Error| {
            let error = e.downcast_ref::<CallError>();
            error.is_some_and(CallError::is_already_exists)
        };
        wait::until("an answer", ANSWER_DEADLINE, || {
            match self.create_all(path, std::iter::once(object.clone())) {
                // The answer to an earlier attempt was lost.
                Err(e) if exists(&e) => Ok(()),
                result => result,
            }
        })
    }

    pub(super) fn create_all(
        &self,
        path: &str,
        objects: impl Iterator<Item = Value>,
    ) -> Result<()> {
        let calls = objects.map(|o| self.call(Method::POST, path, o.to_string().into()));
        let answers = futures::stream::iter(calls).buffer_unordered(CREATIONS_MAX);
        self.runtime
            .block_on(answers.try_for_each(|_| async { Ok(()) }))
    }

    pub(super) fn count_ready_nodes(&self) -> Result<u64> {
        let list = self.get("/api/v1/nodes")?;
        let nodes = list["items"].as_array().into_iter().flatten();
        Ok(nodes
            .filter(|n| crate::worker_join::is_node_ready(n))
            .count() as u64)
    }

    /// The number of times that a node was declared lost.
    pub(super) fn nodes_ever_lost(&self) -> Result<usize> {
        let list = self
            .get("/api/v1/events?fieldSelector=reason%3DNodeNotReady,involvedObject.kind%3DNode")?;
        Ok(list["items"].as_array().into_iter().flatten().count())
    }

    /// The number of Events about pods and their owners, and about nodes.
    pub(super) fn count_events(&self) -> Result<u64> {
        let page = self.get("/api/v1/namespaces/default/events?limit=1")?;
        Ok(page["metadata"]["remainingItemCount"]
            .as_u64()
            .map_or(0, |rest| rest + 1))
    }

    /// The disk space of the first master's data directory.
    pub(super) fn disk_mb(&self) -> Result<u64> {
        let dir = format!("/proc/{}/root/var/lib/kontiki/store/", self.master_pids[0]);
        // `du` fails if a compaction removes a file meanwhile, but still prints the sum.
        let out = process::output("du", &["--summarize", "--block-size=MB", &dir])?;
        let text = String::from_utf8_lossy(&out.stdout);
        Ok(text.split("MB").next().unwrap_or_default().parse()?)
    }

    pub(super) fn cpu_usage(&self) -> Result<CpuUsage> {
        let sum = |pids: &[u32]| -> Result<Duration> {
            pids.iter().map(|pid| process::cpu_time(*pid)).sum()
        };
        Ok(CpuUsage {
            sampled_at: Instant::now(),
            master_cpu: sum(&self.master_pids)?,
            nodes_cpu: sum(&self.node_pids)?,
        })
    }

    /// The resident memory of the master and of the fake nodes.
    pub(super) fn memory_mb(&self) -> Result<(u64, u64)> {
        let mb = |pids: &[u32]| -> Result<u64> {
            pids.iter()
                .map(|pid| Ok(process::rss_kib(*pid)? * 1024 / 1_000_000))
                .sum()
        };
        Ok((mb(&self.master_pids)?, mb(&self.node_pids)?))
    }

    /// Waits until `count` has reached `wanted`, or the time since `start` has reached `limit`.
    pub(super) fn wait_for_progress(
        &self,
        start: CpuUsage,
        wanted: u64,
        limit: Duration,
        count: impl Fn() -> Result<u64>,
    ) -> Result<Progress> {
        loop {
            let done = count()?;
            if done >= wanted || start.sampled_at.elapsed() > limit {
                let sampled_at = Instant::now();
                // The Events of the last pods are part of the cost.
                std::thread::park_timeout(TRAILING_WRITES_TIME);
                let end = CpuUsage {
                    sampled_at,
                    ..self.cpu_usage()?
                };
                return Ok(Progress {
                    done,
                    target: wanted,
                    start,
                    end,
                });
            }
            // In a large cluster a poll lists many Deployments.
            std::thread::park_timeout(POLL_INTERVAL * u32::try_from(self.nodes.div_ceil(1000))?);
        }
    }

    /// Measures something while the processes of the fake nodes are stopped.
    pub(super) fn with_paused_nodes<T>(&self, measure: impl FnOnce() -> Result<T>) -> Result<T> {
        let send = |signal| {
            self.node_pids
                .iter()
                .try_for_each(|pid| process::signal(*pid, signal))
        };
        send(Signal::STOP)?;
        let measured = measure();
        send(Signal::CONT)?;
        measured
    }
}
