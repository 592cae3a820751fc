//! [`FakeNodeCluster`]: a lab (a local cluster of `kontiki lab`) with one master and fake nodes, an
//! API client for it, and the CPU and memory usage of its processes.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::Method;
use kontiki_client::RestClient;
use kontiki_json::Value;
use kontiki_reconcile::CallError;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::lab::TestLab;
use crate::{process, wait};

/// The interval between two checks of the progress, which is the resolution of the measured time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Objects that are created at the same time.
const CREATIONS_MAX: usize = 32;
const ANSWER_DEADLINE: Duration = Duration::from_secs(60);
const JSON: &str = "application/json";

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

    pub(super) fn master_ms_each(&self) -> f64 {
        let cpu = self.end.master_cpu.saturating_sub(self.start.master_cpu);
        cpu.as_secs_f64() * 1e3 / self.done as f64
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.start, self.end);
        let seconds = (end.sampled_at - start.sampled_at).as_secs_f64();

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

/// One master with fake nodes.
pub(super) struct FakeNodeCluster {
    pub(super) nodes: u64,
    pub(super) runtime: Runtime,
    api: RestClient,
    master_pid: u32,
    node_pids: Vec<u32>,
    lab: TestLab,
}

impl FakeNodeCluster {
    /// Starts the lab, and waits until its nodes are ready and pods can be created.
    pub(super) fn start(kontiki: &Path, nodes: u64) -> Result<FakeNodeCluster> {
        let lab = TestLab::start_with_program(kontiki, 1, &["--fake-nodes", &nodes.to_string()])?;
        let (init, dir) = (
            lab.lab().init_pid_on_host("master-1")?,
            lab.path().display().to_string(),
        );
        let master_pid =
            process::find(|parent, _| parent == init).context("the master is not running")?;
        let node_pids = process::find_all(|_, command| {
            command.contains(" lab fake-nodes ") && command.contains(&dir)
        });
        let node_pids: Vec<u32> = node_pids.collect();
        ensure!(!node_pids.is_empty(), "the fake nodes do not run");
        let cluster = FakeNodeCluster {
            nodes,
            runtime: Runtime::new()?,
            api: RestClient::from_kubeconfig(&lab.lab().kubeconfig())?,
            master_pid,
            node_pids,
            lab,
        };
        cluster.get("/api/v1/namespaces/default/serviceaccounts/default")?;
        Ok(cluster)
    }

    pub(super) fn ready_after(&self) -> Duration {
        self.lab.ready_after
    }

    /// A client with a connection of its own.
    pub(super) fn connect(&self) -> Result<RestClient> {
        Ok(RestClient::from_kubeconfig(&self.lab.lab().kubeconfig())?)
    }

    async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Value> {
        let answer = self.api.request_raw(method, path, JSON, body).await;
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

    pub(super) fn nodes_not_ready(&self) -> Result<usize> {
        let list = self.get("/api/v1/nodes")?;
        let nodes = list["items"].as_array().into_iter().flatten();
        Ok(nodes
            .filter(|n| !crate::bench::worker_join::is_node_ready(n))
            .count())
    }

    pub(super) fn cpu_usage(&self) -> Result<CpuUsage> {
        let nodes = self.node_pids.iter().map(|pid| process::cpu_time(*pid));
        Ok(CpuUsage {
            sampled_at: Instant::now(),
            master_cpu: process::cpu_time_with_nanosecond_resolution(self.master_pid)?,
            nodes_cpu: nodes.sum::<Result<_>>()?,
        })
    }

    /// The resident memory of the master and of the fake nodes.
    pub(super) fn memory_mb(&self) -> Result<(u64, u64)> {
        let mb = |pid| process::rss_kib(pid).map(|kib| kib * 1024 / 1_000_000);
        let nodes = self.node_pids.iter().map(|pid| mb(*pid));
        Ok((mb(self.master_pid)?, nodes.sum::<Result<_>>()?))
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
                let end = self.cpu_usage()?;
                return Ok(Progress {
                    done,
                    target: wanted,
                    start,
                    end,
                });
            }
            std::thread::park_timeout(POLL_INTERVAL);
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
