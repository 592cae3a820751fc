//! Deploys the sample on a node, and calls it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::node::TestNode;
use crate::wait;

const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Longer than one second, after which the kernel retransmits a lost SYN.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The sample: the nginx Deployment with its Services.
pub const SAMPLE_MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/nginx.yaml");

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
