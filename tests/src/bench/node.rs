//! Benchmark of a single-node cluster (`kontiki up`): the time from start to Ready, the time from
//! applying a sample to its first response through a Service, and idle memory and CPU.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::host::TestHost;
use crate::node::{Role, TestNode};
use crate::{process, wait};

/// The wait between starting the sample and the idle measurement, so that startup work has
/// finished.
const DELAY_BEFORE_IDLE: Duration = Duration::from_secs(20);
/// How long the CPU time of the idle node is counted.
const IDLE_SPAN: Duration = Duration::from_secs(30);
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Longer than one second, after which the kernel retransmits a lost SYN.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The sample: the nginx Deployment with its Services.
pub const SAMPLE_MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/nginx.yaml");

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// The node does not start, or the sample does not answer.
pub fn run(kontiki: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let host = TestHost::enter_new_network_namespace()?;
    let node = TestNode::start(kontiki, Role::SingleNode)?;
    print(&format!(
        "start to node Ready, containerd included: {} ms (goal 3,000 ms)",
        node.ready_after.as_millis()
    ));
    import_image(&node, &image)?;
    let took = deploy_sample(&node)?;
    print(&format!(
        "kubectl apply to the first answer through the Service: {} ms (goal 2,000 ms)",
        took.as_millis()
    ));
    std::thread::park_timeout(DELAY_BEFORE_IDLE);
    let (cpu, start) = (process::cpu_time(node.pid())?, Instant::now());
    while let Some(left) = IDLE_SPAN.checked_sub(start.elapsed()) {
        std::thread::park_timeout(left);
    }
    let used = process::cpu_time(node.pid())?.saturating_sub(cpu);
    print(&format!(
        "idle with one node and one pod: RSS {:.0} MiB (goal 70), {:.2} % of a core (goal 1)",
        f64::from(u32::try_from(process::rss_kib(node.pid())?)?) / 1024.0,
        used.as_secs_f64() / start.elapsed().as_secs_f64() * 100.0
    ));
    drop(node);
    drop(host);
    Ok(())
}

/// Loads an archive of images into the node.
///
/// # Errors
/// containerd refuses it.
pub fn import_image(node: &TestNode, archive: &str) -> Result<()> {
    node.kontiki(&["image", "import", archive]).map(drop)
}

/// Applies the sample and waits for an answer through its ClusterIP; returns the time since before
/// the apply.
///
/// # Errors
/// There is no answer in time.
pub fn deploy_sample(node: &TestNode) -> Result<Duration> {
    let start = Instant::now();
    node.kubectl(&["apply", "-f", SAMPLE_MANIFEST])?;
    let ip = node.kubectl(&[
        "get",
        "service",
        "nginx",
        "-o",
        "jsonpath={.spec.clusterIP}",
    ])?;
    let address: SocketAddr = format!("{ip}:80")
        .parse()
        .context("the Service has no ClusterIP")?;
    wait::until("an answer through the Service", ANSWER_DEADLINE, || {
        let answer = http_get(address, "/")?;
        if answer.contains("nginx") {
            Ok(())
        } else {
            bail!("unexpected answer: {answer}")
        }
    })?;
    Ok(start.elapsed())
}

/// Sends a plain HTTP GET, and returns the response including its headers.
///
/// # Errors
/// The server does not respond within [`HTTP_TIMEOUT`], or closes the connection early.
pub fn http_get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, HTTP_TIMEOUT)?;
    stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
