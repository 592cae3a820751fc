//! The child process of the Services benchmark: runs a node's service proxy, which programs the
//! kernel. Services and EndpointSlices are generated on demand, so they take no memory.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use bytes::Bytes;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{StreamExt, stream};
use kontiki_api::Resource;
use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_host::HostNetwork;
use kontiki_json::{Value, json};
use kontiki_proxy::{Proxy, ProxyConfig, ProxyFamily};
use kontiki_reconcile::{
    Api, CallError, ListPage, ListParams, Request as Call, WatchEvent, WatchParams, WatchStream,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::child::{ChildRequest, ServeRequests};

/// The name with which the parent starts this kind of child process.
pub const KIND: &str = "service-proxy";
/// Number of Services in the cluster, each with two endpoints.
pub const SERVICES: usize = 10_000;
/// The port of every Service.
pub const PORT: u16 = 80;
/// The port of every endpoint.
pub const ENDPOINT_PORT: u16 = 8080;
/// Number of pods on each node.
const PODS_PER_NODE: usize = 100;
/// The revision of the first list.
const FIRST_REVISION: u64 = 1;

/// Requests to the proxy.
#[derive(Debug, Serialize, Deserialize)]
pub enum ServiceProxyRequest {
    /// Start, and return the time until all Services were programmed.
    Start {
        /// The node's address.
        node_ip: Ipv4Addr,
        /// The value of `--proxy-mode`.
        mode: String,
    },
    /// Change the endpoints of a Service.
    Set {
        /// The Service's number.
        service: usize,
        /// The addresses of ready pods.
        ready: Vec<Ipv4Addr>,
        /// The addresses of terminating pods.
        terminating: Vec<Ipv4Addr>,
    },
}

/// The request handler of the child process. `ChildRequest::Specific` wraps the requests that only
/// this kind of child supports.
#[derive(Debug, Default)]
pub struct ServiceProxy {
    tasks: Tasks,
    changes: Option<UnboundedSender<WatchEvent>>,
    revision: u64,
}

impl ServeRequests for ServiceProxy {
    type Request = ServiceProxyRequest;

    async fn serve(&mut self, request: ChildRequest<ServiceProxyRequest>) -> Result<Value> {
        match request {
            ChildRequest::Specific(ServiceProxyRequest::Start { node_ip, mode }) => {
                let took = self.start(node_ip, &mode).await?;
                Ok(json!(took))
            }
            ChildRequest::Specific(ServiceProxyRequest::Set {
                service,
                ready,
                terminating,
            }) => {
                self.revision += 1;
                let ready = ready.into_iter().map(|ip| endpoint(ip, true));
                let terminating = terminating.into_iter().map(|ip| endpoint(ip, false));
                let endpoints: Vec<Value> = ready.chain(terminating).collect();
                let slice = slice(service, &endpoints, FIRST_REVISION + self.revision);
                let changes = self.changes.as_ref().context("the proxy has not started")?;
                changes.unbounded_send(WatchEvent::Modified(slice.to_string().into()))?;
                Ok(Value::Null)
            }
            ChildRequest::Load(_) => bail!("the service proxy is not a load generator"),
        }
    }
}

impl ServiceProxy {
    async fn start(&mut self, node_ip: Ipv4Addr, mode: &str) -> Result<Duration> {
        let (changes, watched) = unbounded();
        self.changes = Some(changes);
        let api: Arc<dyn Api> = Arc::new(GeneratedApi {
            changes: Mutex::new(Some(watched)),
        });
        let host = HostNetwork::open_in_current_namespace(&self.tasks)?;
        let config = ProxyConfig {
            mode: kontiki_config::ProxyMode::from_name(mode).context("no mode")?,
            ..ProxyConfig::new(node_name(0), ProxyFamily::ipv4(node_ip).into())
        };
        let begun = Instant::now();
        let proxy = Proxy::start(
            config,
            &kontiki_reconcile::SharedInformerFactory::new(api.clone(), self.tasks.clone()),
            &host,
            &self.tasks,
            &Metrics::default(),
        )
        .await?;
        proxy.synced().await;
        Ok(begun.elapsed())
    }
}

/// The cluster address of a Service.
pub fn service_ip(service: usize) -> Ipv4Addr {
    address([10, 100], service)
}

/// The initial endpoints of a Service.
pub fn initial_endpoints(service: usize) -> [Ipv4Addr; 2] {
    [2 * service, 2 * service + 1].map(|pod| address([10, 244], pod))
}

fn address([a, b]: [u8; 2], number: usize) -> Ipv4Addr {
    let part = |n: usize| u8::try_from(n).expect("the number is below 64,000");
    Ipv4Addr::new(a, b, part(number / 250), part(number % 250 + 1))
}

fn node_name(number: usize) -> String {
    format!("node-{number}")
}

fn metadata(service: usize, revision: u64) -> Value {
    let name = format!("service-{service}");
    json!({"name": name, "namespace": "default", "uid": format!("00000000-0000-0000-0000-{service:012}"),
        "resourceVersion": revision.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z",
        "labels": {"app.kubernetes.io/name": name}})
}

fn service(number: usize) -> Value {
    let ip = service_ip(number);
    let ports =
        json!([{"name": "http", "protocol": "TCP", "port": PORT, "targetPort": ENDPOINT_PORT}]);
    json!({"metadata": metadata(number, FIRST_REVISION),
        "spec": {"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip], "ports": ports, "sessionAffinity": "None",
                 "internalTrafficPolicy": "Cluster", "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"},
        "status": {"loadBalancer": {}}})
}

/// An endpoint; one that is not ready is serving and terminating.
fn endpoint(ip: Ipv4Addr, is_ready: bool) -> Value {
    let [.., high, low] = ip.octets();
    let pod = usize::from(high) * 250 + usize::from(low) - 1;
    json!({"addresses": [ip], "nodeName": node_name(pod / PODS_PER_NODE),
        "conditions": {"ready": is_ready, "serving": true, "terminating": !is_ready}})
}

fn slice(service: usize, endpoints: &[Value], revision: u64) -> Value {
    let mut metadata = metadata(service, revision);
    metadata["labels"]["kubernetes.io/service-name"] = metadata["name"].clone();
    let ports = json!([{"name": "http", "protocol": "TCP", "port": ENDPOINT_PORT}]);
    json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints, "ports": ports})
}

fn first_slice(service: usize) -> Value {
    let endpoints = initial_endpoints(service).map(|ip| endpoint(ip, true));
    slice(service, &endpoints, FIRST_REVISION)
}

/// A fake API that lists and watches the generated objects.
struct GeneratedApi {
    /// Changes of the slices after the first list, for watches.
    changes: Mutex<Option<UnboundedReceiver<WatchEvent>>>,
}

#[async_trait]
impl Api for GeneratedApi {
    async fn call(&self, _: Call) -> Result<Bytes, CallError> {
        let reason = "this cluster can only be read".to_owned();
        Err(CallError::Unavailable {
            reason,
            maybe_executed: false,
        })
    }

    async fn list(&self, r: &'static Resource, p: ListParams) -> Result<ListPage, CallError> {
        let (make, count): (fn(usize) -> Value, usize) = match r.plural {
            "services" => (service, SERVICES),
            "endpointslices" => (first_slice, SERVICES),
            _ => (service, 0),
        };
        let start = p.continue_token.parse().unwrap_or(0);
        let end = count.min(start + p.limit);
        let items = (start..end).map(|i| make(i).to_string().into());
        Ok(ListPage {
            items: items.collect(),
            resource_version: FIRST_REVISION.to_string(),
            continue_token: if end < count {
                end.to_string()
            } else {
                String::new()
            },
        })
    }

    async fn watch(&self, r: &'static Resource, _: WatchParams) -> Result<WatchStream, CallError> {
        let is_changed = r.plural == known::endpointslices().plural;
        let changes = is_changed.then(|| self.changes.lock().take()).flatten();
        Ok(changes.map_or_else(|| stream::pending().boxed(), StreamExt::boxed))
    }
}
