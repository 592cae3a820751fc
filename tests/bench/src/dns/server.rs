//! The child process of the DNS benchmark: runs a node's DNS server on one thread, with generated
//! Services instead of an API server.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, bail};
use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_dns::{Dns, DnsConfig};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use serde::{Deserialize, Serialize};

use crate::child::{ChildRequest, ServeRequests};

/// The name with which the parent starts this kind of child process.
pub const KIND: &str = "dns";
/// Number of Services in the cluster.
pub const SERVICES: usize = 1000;

/// Requests to the server.
#[derive(Debug, Serialize, Deserialize)]
pub enum DnsServerRequest {
    /// Start, and return the address.
    Start {
        /// The resolver of names outside of the cluster.
        upstream: SocketAddr,
    },
}

/// The request handler of the child process.
#[derive(Debug, Default)]
pub struct DnsServer;

impl ServeRequests for DnsServer {
    type Request = DnsServerRequest;

    async fn serve(&mut self, request: ChildRequest<DnsServerRequest>) -> Result<Value> {
        let ChildRequest::Specific(DnsServerRequest::Start { upstream }) = request else {
            bail!("the DNS server is not a load generator");
        };
        let (started, address) = tokio::sync::oneshot::channel();
        // A single thread limits the server to one core. It runs until the process exits.
        std::thread::spawn(move || serve(upstream, started));
        let address = address.await.context("the DNS server has ended")??;
        Ok(json!(address))
    }
}

fn serve(upstream: SocketAddr, started: tokio::sync::oneshot::Sender<Result<SocketAddr>>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(e) => return drop(started.send(Err(e.into()))),
    };
    runtime.block_on(async {
        let tasks = Tasks::default();
        let dns = start(upstream, &tasks).await;
        // If this fails the parent has exited, and this process exits too.
        let _ = started.send(dns.map(|d| d.addresses()[0]));
        tasks.token().cancelled().await;
    });
}

async fn start(upstream: SocketAddr, tasks: &Tasks) -> Result<Dns> {
    let mut config = DnsConfig::new(vec![(Ipv4Addr::LOCALHOST, 0).into()]);
    config.upstreams = vec![upstream];
    let dns = Dns::start(
        config,
        &fake_api_with_services().informers(tasks),
        tasks,
        &Metrics::default(),
    )
    .await?;
    dns.wait_for_sync().await;
    Ok(dns)
}

fn fake_api_with_services() -> FakeApi {
    let api = FakeApi::default();
    api.put(
        known::namespaces(),
        json!({"metadata": {"name": "default"}}),
    );
    for i in 0..SERVICES {
        let ip = format!("10.96.{}.{}", i / 250, i % 250 + 1);
        let metadata = json!({"name": format!("svc-{i}"), "namespace": "default"});
        let ports = json!([{"name": "http", "port": 80}]);
        let spec =
            json!({"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip], "ports": ports});
        api.put(
            known::services(),
            json!({"metadata": metadata, "spec": spec}),
        );
    }
    api
}
