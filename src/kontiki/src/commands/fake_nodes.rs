//! `kontiki lab fake-nodes`: many kubelets in one process, each over a container runtime in memory.
//! They test the masters of a lab (a local test cluster) at scale.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use kontiki_base::{CancellationToken, Metrics, Tasks, logging};
use kontiki_client::{ConnectionTimeouts, Kubeconfig, RestClient, RestClientConfig};
use kontiki_host::mounts::{KernelMounts, Mounts};
use kontiki_kubelet::runtime::fake::FakeRuntime;
use kontiki_kubelet::{Host, Kubelet};
use kontiki_lab::FAKE_NODE_LABEL;
use kontiki_pki::tls::{self, ReloadableCertificate};
use kontiki_reconcile::Api;
use kontiki_reconcile::SharedInformerFactory;

use crate::version::VERSION;

/// The number of nodes that share one connection, because masters limit the connections from one
/// address.
const NODES_PER_CONNECTION: u32 = 20;
/// The first pod address. It is in the carrier-grade NAT range (RFC 6598), of which each node gets
/// 256 addresses.
const POD_ADDRESSES: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 0);

/// The options of `lab fake-nodes`.
#[derive(Debug, clap::Args)]
pub(crate) struct FakeNodesArgs {
    /// The number in the name of the first node
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    first: u32,
    /// The number in the name of the last node
    last: u32,
    /// The masters, as https://192.0.2.11:6443
    #[arg(long, value_delimiter = ',', required = true)]
    masters: Vec<String>,
    /// The administrator's credentials
    #[arg(long)]
    kubeconfig: PathBuf,
    /// The directory of these nodes; the files are kept in memory
    #[arg(long)]
    data_dir: PathBuf,
}

/// Runs the nodes until the process is killed.
///
/// # Errors
/// The credentials are not usable, or a kubelet does not start.
pub(crate) async fn run(args: &FakeNodesArgs) -> Result<()> {
    logging::init("warn", logging::LogFormat::Text)?;
    crate::file_limit::raise_file_limit();
    let tasks = Tasks::new(CancellationToken::new());
    let credentials = Kubeconfig::read(&args.kubeconfig)?;
    let config = RestClientConfig {
        masters: args.masters.clone(),
        timeouts: ConnectionTimeouts::FAILOVER,
        ..RestClientConfig::from(credentials)
    };
    let data_dir = args.data_dir.join("data");
    std::fs::create_dir_all(&data_dir)
        .with_context(|| format!("cannot create {}", data_dir.display()))?;
    // Mounts a tmpfs with the kernel's default size limit and no owning group.
    KernelMounts.tmpfs(&data_dir, None, None)?;
    // Masters do not connect to these kubelets, which need no certificate.
    let certificate = ReloadableCertificate::default();
    let server = Arc::new(tls::server_with_reloadable_cert(
        &certificate,
        &config.ca_pem,
        &["h2"],
    )?);
    let mut connection = RestClient::new(&config)?;
    for index in args.first - 1..args.last {
        if index >= args.first && index.is_multiple_of(NODES_PER_CONNECTION) {
            connection = RestClient::new(&config)?;
        }
        let name = format!("fake-{}", index + 1);
        // With the identity of a node, requests pass the node authorizer and the priority levels of
        // real kubelets.
        let user = format!("system:node:{name}");
        let api: Arc<dyn Api> = Arc::new(connection.impersonating(&user, "system:nodes")?);
        let root = data_dir.join(&name);
        std::fs::create_dir_all(&root)
            .with_context(|| format!("cannot create {}", root.display()))?;
        let socket = root.join("cri.sock");
        let pods = Ipv4Addr::from_bits(POD_ADDRESSES.to_bits() + index * 256);
        FakeRuntime::serve(&socket, pods).context("the container runtime does not start")?;
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        let kubelet = kontiki_kubelet::KubeletConfig {
            node_labels: vec![(FAKE_NODE_LABEL.to_owned(), "true".to_owned())],
            root_dir: root.join("kubelet"),
            pod_logs_dir: root.join("logs"),
            cri_socket: socket,
            listen: SocketAddr::new(loopback, 0),
            version: (*VERSION).to_owned(),
            ..kontiki_kubelet::KubeletConfig::new(&name, loopback, server.clone())
        };
        let metrics = Metrics::default();
        let informers = SharedInformerFactory::new(api, tasks.clone());
        Kubelet::start(kubelet, &informers, Host::fake(), &metrics, &tasks)
            .await
            .with_context(|| format!("the kubelet of {name} does not start"))?;
    }
    std::future::pending().await
}
