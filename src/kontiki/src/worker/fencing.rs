//! Starts the node's side of fencing, and asks other nodes at their kubelets.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use kontiki_api::catalogue::known;
use kontiki_api::view;
use kontiki_base::{HasIpFamily, Tasks};
use kontiki_fencing::{Answer, Guard, GuardConfig, Peers, WITNESS_PATH};
use kontiki_host::watchdog::{KernelWatchdog, Watchdog};
use kontiki_http::Connection;
use kontiki_join::node_agent_rbac::KUBELET_CA_CONFIG_MAP;
use kontiki_reconcile::sites::Location;
use kontiki_reconcile::views::PeerNodeView;
use kontiki_reconcile::{Client, Informer, SharedInformerFactory};
use parking_lot::Mutex;
use tokio_rustls::rustls::ClientConfig;

use crate::declared_node::DeclaredNode;

const ANSWER_BYTES_MAX: usize = 1024;

#[view(of = core_v1::ConfigMap)]
struct CaConfigMap {
    data: BTreeMap<String, String>,
}

struct Kubelets {
    nodes: Informer<PeerNodeView>,
    location: Location,
    port: u16,
    client: Client,
    /// `None` until the CAs have been read.
    tls: Mutex<Option<Arc<ClientConfig>>>,
    tasks: Tasks,
}

impl Kubelets {
    async fn read_cas(&self) -> Result<()> {
        let (maps, name) = (known::configmaps(), KUBELET_CA_CONFIG_MAP);
        let map: CaConfigMap = self.client.get(maps, "kube-system", name).await?;
        let pem = map.data.get("ca.crt").context("it has no ca.crt")?;
        let tls = kontiki_pki::tls::client(pem, None, &["http/1.1"])?;
        *self.tls.lock() = Some(Arc::new(tls));
        Ok(())
    }

    async fn request(&self, name: &str) -> Result<Answer> {
        let node = self.nodes.get("", name).context("it has no Node")?;
        let address = node.addresses(self.location.address.family()).next();
        let location = address.map(|ip| Location::annotated(ip, &node.metadata.annotations));
        let address = location.and_then(|location| location.address_from(&self.location));
        let address = address.context("it has no address that this node reaches")?;
        let tls = self.tls.lock().clone().context("the CAs are not known")?;
        let connection = Connection::direct((address, self.port)).await?;
        let connection = connection.start_tls(tls, name).await?;
        let mut sender = connection.start_http1(&self.tasks, "witness").await?;
        let request = http::Request::get(WITNESS_PATH).header(http::header::HOST, name);
        let request = request.body(Empty::<Bytes>::new())?;
        let body = sender.send_request(request).await?.into_body();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
        Ok(serde_json::from_slice(&body)?)
    }
}

#[async_trait]
impl Peers for Kubelets {
    async fn names(&self) -> Vec<String> {
        if let Err(error) = self.read_cas().await {
            tracing::debug!(%error, "cannot read the CAs of the kubelets");
        }
        let nodes = self.nodes.list();
        let reachable = nodes.iter().filter(|node| !node.is_unreachable());
        reachable.map(|node| node.metadata.name.clone()).collect()
    }

    async fn ask(&self, node: &str) -> Option<Answer> {
        let answer = self.request(node).await;
        let log = |error: &_| tracing::debug!(node, %error, "a witness does not answer");
        answer.inspect_err(log).ok()
    }
}

/// Starts the guard with the node's settings.
pub(super) async fn start(
    guard: &mut Guard,
    node: &DeclaredNode,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) {
    let config = &node.config;
    if !config.fencing.enabled {
        return guard.start(None);
    }
    KernelWatchdog::load_module().await;
    let watchdog: Arc<dyn Watchdog> = Arc::new(KernelWatchdog::new(&config.run_dir));
    guard.start(Some(GuardConfig {
        is_master: node.role.is_master(),
        timeout: config.fencing.timeout,
        watchdog,
        peers: Arc::new(Kubelets {
            nodes: informers.peer_nodes(tasks),
            location: config.location(),
            port: config.kubelet.port,
            client: Client::new(informers.api().clone(), "kontiki"),
            tls: Mutex::default(),
            tasks: tasks.clone(),
        }),
    }));
}
