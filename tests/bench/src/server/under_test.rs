//! [`ServerUnderTest`]: a common interface for benchmarking Kontiki's API server, or upstream's
//! with etcd.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use tokio::runtime::Runtime;

use super::{Print, Programs};
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::node::{Launch, Role, TestNode};
use kontiki_tests::process;
use kontiki_tests::reference::UpstreamServer;

const ANSWER_DEADLINE: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The name of an earlier build of Kontiki.
pub(super) const BASELINE: &str = "baseline";

/// A running API server without controllers.
pub(super) struct ServerUnderTest {
    pub(super) name: &'static str,
    /// Access with a certificate of `system:masters`.
    pub(super) admin: ApiClientConfig,
    processes: Processes,
}

enum Processes {
    Kontiki(Box<TestNode>),
    Reference(Box<UpstreamServer>),
}

/// Starts Kontiki, its baseline and upstream's server, in this order; returns when they are ready.
pub(super) fn start(
    programs: Programs<'_>,
    runtime: &Runtime,
    print: Print<'_>,
) -> Result<Vec<ServerUnderTest>> {
    let mut servers = Vec::new();
    for (name, program, port) in [
        ("Kontiki", Some(programs.kontiki), 6443),
        (BASELINE, programs.baseline, 6444),
    ] {
        let Some(program) = program else { continue };
        servers.push(ServerUnderTest::kontiki(name, program, port, &[])?);
    }
    let Some(program) = programs.reference else {
        print("LEFT OUT: upstream's figures (make bench REFERENCE=PATH/TO/kube-apiserver)");
        return Ok(servers);
    };
    let started = Instant::now();
    let (reference, admin) = UpstreamServer::start(program)?;
    let ready = runtime.block_on(wait_until_served(&admin, "/readyz"));
    let ready_after_ms = started.elapsed().as_millis();
    ready.map_err(|e| e.context(reference.log_tail()))?;
    print(&format!(
        "upstream: {}; ready after {ready_after_ms} ms; its figures include etcd's",
        reference.versions()?
    ));
    let processes = Processes::Reference(Box::new(reference));
    servers.push(ServerUnderTest {
        name: "upstream",
        admin,
        processes,
    });
    Ok(servers)
}

/// Repeats a GET until it succeeds.
pub(crate) async fn wait_until_served(access: &ApiClientConfig, path: &str) -> Result<()> {
    let started = Instant::now();
    loop {
        let answer = async {
            access
                .connect()
                .await?
                .call("GET", path, Bytes::new())
                .await
        };
        match answer.await {
            Ok(_) => return Ok(()),
            Err(e) if started.elapsed() > ANSWER_DEADLINE => return Err(e),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

impl ServerUnderTest {
    /// Starts a build of Kontiki with further options.
    pub(super) fn kontiki(
        name: &'static str,
        program: &Path,
        port: u16,
        options: &[&str],
    ) -> Result<ServerUnderTest> {
        let port = format!("--api-port={port}");
        let options = [&[&port, "--store-peer-port=0"], options].concat();
        let launch = Launch {
            options: options.into_iter().map(str::to_owned).collect(),
            ..Launch::default()
        };
        let node = TestNode::start_with(program, Role::Server, launch)?;
        Ok(ServerUnderTest {
            name,
            admin: ApiClientConfig::from_kubeconfig(&node.kubeconfig())?,
            processes: Processes::Kontiki(Box::new(node)),
        })
    }

    /// For the commands of Kontiki.
    pub(super) fn kubeconfig_option(&self) -> String {
        let Processes::Kontiki(node) = &self.processes else {
            unreachable!("upstream's server has no commands of Kontiki");
        };
        format!("--kubeconfig={}", node.kubeconfig().display())
    }

    fn pids(&self) -> Vec<u32> {
        match &self.processes {
            Processes::Kontiki(node) => vec![node.pid()],
            Processes::Reference(reference) => reference.pids(),
        }
    }

    /// The CPU time of its processes so far.
    pub(super) fn cpu_time(&self) -> Result<Duration> {
        self.pids().into_iter().map(process::cpu_time).sum()
    }

    /// The resident memory of its processes.
    pub(super) fn memory_mib(&self) -> Result<f64> {
        let kib: Result<u64> = self.pids().into_iter().map(process::rss_kib).sum();
        Ok(kib? as f64 / 1024.0)
    }

    /// Kills the API server and starts it again; etcd keeps running. Returns the time until it is
    /// ready and serves the path.
    pub(super) async fn restart(&mut self, path: &str) -> Result<Duration> {
        match &mut self.processes {
            Processes::Kontiki(node) => node.kill()?,
            Processes::Reference(reference) => reference.kill()?,
        }
        let started = Instant::now();
        match &mut self.processes {
            Processes::Kontiki(node) => node.restart()?,
            Processes::Reference(reference) => reference.restart()?,
        }
        wait_until_served(&self.admin, "/readyz").await?;
        wait_until_served(&self.admin, path).await?;
        Ok(started.elapsed())
    }
}
