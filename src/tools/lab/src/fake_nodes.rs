//! Fake nodes, which test a control plane at scale. Each has its own certificate and connection,
//! and sends the requests of an agent, but runs nothing. One process has all fake nodes of a lab.

mod agent;
mod node;
mod pods;

use std::fs::File;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Method;
use kontiki_api::catalogue;
use kontiki_api::well_known::{NODE_USER_PREFIX, NODES_GROUP};
use kontiki_base::{SystemClock, Tasks};
use kontiki_client::{ConnectionTimeouts, RestClient, RestClientConfig};
use kontiki_pki::files::ReadableBy;
use kontiki_pki::{Ca, CertificateProfile, Identity};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{
    Api, Client, EventRecorder, Informer, OwnershipView, Selection, SharedInformerFactory,
};
use serde::Deserialize;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use self::node::{FAKE_NODE_LABEL, FakeNode};
use crate::Error;
use crate::cluster::pki_error;
use crate::lab_dir::{LabConfig, LabDir};
use crate::programs::current_exe;
use crate::topology::{FAKE_NODE_HOST_NUMBERS, NodeRole, address_with_prefix};

/// The maximum number of fake nodes, which is the largest cluster that Kubernetes supports.
pub(crate) const FAKE_NODES_MAX: u32 = 5000;
/// The time limit of the start, and the interval of polls, count once for this many nodes.
const NODES_PER_INTERVAL: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the thread of mere kubelets sleeps when it has nothing to do, so that their messages
/// share a wake-up. That spares the master too, which real nodes would not.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The nodes that list all Nodes at the same time.
const AGENT_STARTS_MAX: usize = 8;
/// What every kubelet watches beside its own Node and pods, by group and resource.
const WATCHED: [(&str, &str); 2] = [("", "services"), ("node.k8s.io", "runtimeclasses")];

/// The directory of the process, and the prefix of the names of its nodes.
pub(crate) const NAME: &str = "fake";

/// The settings of a process with fake nodes.
#[derive(Debug)]
pub struct FakeNodesConfig {
    /// The number of nodes.
    pub count: u32,
    /// The masters, as in `https://192.0.2.11:6443`.
    pub masters: Vec<String>,
    /// A file with the certificate and the key of the cluster's CA, as PEM.
    pub ca_file: PathBuf,
    /// The local addresses that the nodes connect from, in turn. There has to be one for every 250
    /// nodes, because masters limit the connections from one address.
    pub addresses: Vec<IpAddr>,
    /// Leaves out what only Kontiki's masters allow a node: tunnels, and further watches.
    pub is_kubelet_only: bool,
}

/// Starts fake nodes, all at once, and runs them on the calling thread until the process ends.
///
/// # Errors
/// The CA cannot be read, or a master's address is not valid.
#[allow(
    clippy::disallowed_methods,
    reason = "the sleep has to hold up all tasks"
)]
pub fn run_fake_nodes(config: &FakeNodesConfig) -> Result<(), Error> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    if config.is_kubelet_only {
        builder.on_thread_park(|| std::thread::sleep(BATCH_DELAY));
    }
    let runtime = builder
        .enable_all()
        .build()
        .map_err(Error::system("start the runtime of the fake nodes"))?;
    runtime.block_on(async {
        let tasks = Tasks::default();
        start_nodes(config, &tasks).await?;
        std::future::pending().await
    })
}

async fn start_nodes(config: &FakeNodesConfig, tasks: &Tasks) -> Result<(), Error> {
    let path = &config.ca_file;
    let text = std::fs::read_to_string(path).map_err(Error::file("read", path))?;
    let keys = Identity::from_pem(&text).ok_or_else(|| {
        Error::Refused(format!("{} lacks a certificate or a key", path.display()))
    })?;
    let ca = Ca::from_pem(&keys.cert_pem, &keys.key_pem).map_err(|e| pki_error("use the CA", e))?;
    let mut masters = config.masters.clone();
    let mut clients = Vec::new();
    for (index, &address) in (0..config.count).zip(config.addresses.iter().cycle()) {
        let name = format!("{NAME}-{}", index + 1);
        let profile = CertificateProfile::client(&format!("{NODE_USER_PREFIX}{name}"), NODES_GROUP);
        let identity = ca.issue(&profile);
        let client = RestClient::new(&RestClientConfig {
            masters: masters.clone(),
            ca_pem: keys.cert_pem.clone(),
            identity: Some(identity.map_err(|e| pki_error("issue a certificate", e))?),
            timeouts: ConnectionTimeouts::FAILOVER,
            local_address: Some(address),
            ..RestClientConfig::default()
        });
        let client = client.map_err(|e| pki_error("prepare calls", e))?;
        clients.push((name, address, client));
        // The next node prefers the next master.
        masters.rotate_left(1);
    }
    let mut started = Vec::new();
    for (name, address, client) in clients {
        let (api, tasks) = (Arc::new(client.clone()), tasks.child());
        let own_node = start_fake_node(name.clone(), address, api, &tasks);
        started.push((name, address, client, own_node, tasks));
    }
    if config.is_kubelet_only {
        return Ok(());
    }
    // Each node would otherwise receive the registration of every other, all on this thread.
    for (name, _, _, own_node, _) in &started {
        while !own_node.get("", name).is_some_and(|node| node.is_ready()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let start = async |(name, address, client, _, tasks): (String, _, _, _, Tasks)| {
        agent::start(&name, address, client, &tasks).await;
    };
    stream::iter(started)
        .for_each_concurrent(AGENT_STARTS_MAX, start)
        .await;
    Ok(())
}

/// Starts the kubelet of one fake node, which registers itself through this API. Returns the
/// informer of its Node.
pub fn start_fake_node(
    name: String,
    address: IpAddr,
    api: Arc<dyn Api>,
    tasks: &Tasks,
) -> Informer<NodeView> {
    let client = Client::new(api.clone(), "kubelet");
    let discarding: Arc<dyn Api> = Arc::new(agent::Discarding(api.clone()));
    for (group, plural) in WATCHED {
        let resource = catalogue::by_name(group, "v1", plural).expect("it is in the catalogue");
        Informer::<OwnershipView>::start(tasks, &discarding, resource, Selection::default());
    }
    let informers = SharedInformerFactory::new(api, tasks.clone());
    let own_node = informers.own_node(&name, tasks);
    let clock = Arc::new(SystemClock);
    let node = Arc::new(FakeNode {
        recorder: EventRecorder::start(tasks, client.clone(), "kubelet", &name, clock),
        name,
        address,
        client,
    });
    pods::start(node.clone(), informers, tasks);
    let watched = own_node.clone();
    tasks.spawn_until_cancelled("heartbeats", async move {
        node.send_heartbeats(watched).await;
    });
    own_node
}

fn log_path(dir: &LabDir) -> PathBuf {
    dir.node_log(NAME)
}

/// Starts the process of a lab's fake nodes. It is killed when the returned handle is dropped.
pub(crate) fn start(dir: &LabDir, config: &LabConfig, ca: &Identity) -> Result<Child, Error> {
    let (own_dir, log) = (dir.node_dir(NAME), log_path(dir));
    std::fs::create_dir_all(&own_dir).map_err(Error::file("make", &own_dir))?;
    let ca_file = own_dir.join("ca.pem");
    kontiki_pki::files::write(&ca_file, &ca.to_pem(), ReadableBy::Owner)
        .map_err(|e| pki_error("copy the CA", e))?;
    let out = File::options()
        .create(true)
        .append(true)
        .open(&log)
        .map_err(Error::file("write", &log))?;
    let errors = out.try_clone().map_err(Error::file("write", &log))?;
    let masters = config.nodes.iter().filter(|n| n.role == NodeRole::Master);
    let family = config.families().primary();
    let addresses = FAKE_NODE_HOST_NUMBERS.map(|host| address_with_prefix(family, host).addr());
    let mut command = Command::new(current_exe());
    command
        .arg0("kontiki")
        .args(["lab", "fake-nodes", &config.fake_nodes.to_string()])
        .args(masters.map(|n| format!("--master=https://{}", n.api_address())))
        .args(addresses.map(|address| format!("--address={address}")))
        .arg("--ca")
        .arg(ca_file)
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
    // The request has no content type and no body.
    let Ok(response) = client
        .request_raw(Method::GET, &path, "", Bytes::new())
        .await
    else {
        return 0;
    };
    let list: Option<NodeListView> = serde_json::from_slice(&response.body).ok();
    let ready = list.map_or(0, |l| l.items.iter().filter(|n| n.is_ready()).count());
    u32::try_from(ready).unwrap_or(u32::MAX)
}

/// Waits until all fake nodes are ready. `has_exited` reports whether their process has exited.
///
/// # Errors
/// The process has exited, or `timeout_per_1000` has passed for each 1,000 nodes.
pub(crate) async fn wait_ready<F: Future<Output = bool>>(
    client: &RestClient,
    dir: &LabDir,
    count: u32,
    timeout_per_1000: Duration,
    has_exited: impl Fn() -> F,
) -> Result<(), Error> {
    let timeout = timeout_per_1000 * count.div_ceil(NODES_PER_INTERVAL);
    let deadline = Instant::now() + timeout;
    loop {
        let ready = count_ready(client).await;
        if ready >= count {
            return Ok(());
        }
        if has_exited().await {
            return Err(Error::Supervisor(format!(
                "the process of the fake nodes has exited; its log is {}",
                log_path(dir).display()
            )));
        }
        if Instant::now() > deadline {
            return Err(Error::Supervisor(format!(
                "only {ready} of {count} fake nodes are ready after {} s; their log is {}",
                timeout.as_secs(),
                log_path(dir).display()
            )));
        }
        // Listing thousands of nodes costs CPU time that they need to start, so more nodes are
        // polled less often.
        tokio::time::sleep(POLL_INTERVAL * count.div_ceil(NODES_PER_INTERVAL)).await;
    }
}
