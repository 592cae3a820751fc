//! Starts the fake nodes of a lab (a local test cluster) and waits for them. They test a control plane at scale: real kubelets with an
//! in-memory container runtime, all in one child process.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use kontiki_client::RestClient;
use serde::Deserialize;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::Error;
use crate::cluster::NodeView;

use crate::lab_dir::{LabConfig, LabDir};
use crate::programs::current_exe;
use crate::topology::NodeRole;

/// The label of fake nodes.
pub const FAKE_NODE_LABEL: &str = "kontiki.dev/fake-node";
/// The maximum number of fake nodes. More would exceed the memory of a typical test machine.
pub(crate) const FAKE_NODES_MAX: u32 = 5000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The directory of the process, and the prefix of the names of its nodes.
pub(crate) const NAME: &str = "fake";

fn log(dir: &LabDir) -> PathBuf {
    dir.node_log(NAME)
}

/// Starts the fake nodes' process. It is killed when the returned handle is dropped.
pub(crate) fn start(dir: &LabDir, config: &LabConfig) -> Result<Child, Error> {
    let (own, log) = (dir.node_dir(NAME), log(dir));
    std::fs::create_dir_all(&own).map_err(Error::file("make", &own))?;
    let out = File::options()
        .create(true)
        .append(true)
        .open(&log)
        .map_err(Error::file("write", &log))?;
    let errors = out.try_clone().map_err(Error::file("write", &log))?;
    let masters = config.nodes.iter().filter(|n| n.role == NodeRole::Master);
    let masters: Vec<String> = masters
        .map(|n| format!("https://{}", n.api_address()))
        .collect();
    let mut command = Command::new(current_exe());
    command
        .arg0("kontiki")
        .args(["lab", "fake-nodes", &config.fake_nodes.to_string()])
        .args(["--masters", &masters.join(",")])
        .arg("--kubeconfig")
        .arg(dir.kubeconfig())
        .arg("--data-dir")
        .arg(own)
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(errors)
        .kill_on_drop(true);
    command
        .spawn()
        .map_err(Error::system("start the fake nodes"))
}

#[derive(Deserialize)]
struct NodeListView {
    items: Vec<NodeView>,
}

/// The number of fake nodes that are ready.
async fn count_ready(client: &RestClient) -> u32 {
    let path = format!("/api/v1/nodes?labelSelector={FAKE_NODE_LABEL}");
    let Ok(response) = client.raw(Method::GET, &path, "", Bytes::new()).await else {
        return 0;
    };
    let list: Option<NodeListView> = serde_json::from_slice(&response.body).ok();
    let ready = list.map_or(0, |l| l.items.iter().filter(|n| n.is_ready()).count());
    u32::try_from(ready).unwrap_or(u32::MAX)
}

/// Waits until all fake nodes are ready.
///
/// # Errors
/// The timeout has expired.
pub(crate) async fn wait_ready(
    client: &RestClient,
    dir: &LabDir,
    count: u32,
    timeout: Duration,
) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    loop {
        let ready = count_ready(client).await;
        if ready >= count {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Error::Supervisor(format!(
                "only {ready} of {count} fake nodes are ready after {} s; their log is {}",
                timeout.as_secs(),
                log(dir).display()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
