//! Test helpers: a fake API with Services and EndpointSlices, and a service proxy that runs against
//! it in a network namespace.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::{LocalVip, Protocol, Proxy, ProxyConfig, ProxyFamily};
use kontiki_api::catalogue::known;
use kontiki_base::logging::LogFormat;
use kontiki_base::{Metrics, Tasks};
use kontiki_config::ProxyMode;
use kontiki_host::HostNetwork;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use crate::tests::netns::node::{DEADLINE, NODE_IP, TestNode, pod_ip, start_server};

/// The address of the cluster's DNS, which is local to the node.
pub(crate) const DNS_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

pub(crate) fn config() -> ProxyConfig {
    let vip = |protocol| LocalVip {
        ip: DNS_IP.into(),
        protocol,
        port: 53,
        target_port: 10053,
    };
    ProxyConfig {
        local_vips: vec![vip(Protocol::Udp), vip(Protocol::Tcp)],
        node_component_ports: vec![10250],
        mode: std::env::var("KONTIKI_PROXY_MODE").map_or(ProxyMode::Nftables, |mode| {
            ProxyMode::from_name(&mode).expect("KONTIKI_PROXY_MODE is a mode")
        }),
        ..ProxyConfig::new("n1", ProxyFamily::ipv4(NODE_IP).into())
    }
}

/// A proxy on a thread in the node's namespace. It stops on drop; its rules stay.
pub(crate) struct TestProxy {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl TestProxy {
    /// Starts a proxy, and waits until all Services are programmed.
    pub(crate) fn start(node: &TestNode, api: &FakeApi) -> TestProxy {
        TestProxy::start_with(config(), node, api)
    }

    /// As [`TestProxy::start`], with another configuration.
    pub(crate) fn start_with(config: ProxyConfig, node: &TestNode, api: &FakeApi) -> TestProxy {
        let (stop, stopped) = mpsc::channel::<()>();
        let (ready, is_ready) = mpsc::channel();
        // The log is shown when a test fails.
        kontiki_base::logging::init("info", LogFormat::Text).expect("a valid filter");
        let api = api.api();
        let thread = node.node.spawn_thread(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(async {
                let tasks = Tasks::default();
                let host =
                    HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
                let proxy = Proxy::start(
                    config,
                    &kontiki_reconcile::SharedInformerFactory::new(api.clone(), tasks.clone()),
                    &host,
                    &tasks,
                    &Metrics::default(),
                )
                .await
                .expect("it starts");
                proxy.synced().await;
                ready.send(()).expect("the test waits");
                while stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                tasks.stop().await;
                assert_eq!(tasks.failure(), None);
            });
        });
        is_ready.recv_timeout(DEADLINE).expect("the proxy starts");
        TestProxy {
            stop,
            thread: Some(thread),
        }
    }

    /// Stops the proxy.
    pub(crate) fn stop(self) {
        drop(self);
    }
}

impl Drop for TestProxy {
    fn drop(&mut self) {
        // An error means that the thread has already exited; `join` returns its result.
        let _ = self.stop.send(());
        let ended = self.thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            assert!(
                matches!(ended, Some(Ok(()))),
                "the proxy's thread exits without a panic"
            );
        }
    }
}

/// A Service with a TCP and a UDP port, and the defaults of the API.
pub(crate) fn service_object(name: &str, ip: &str, extra_spec: &Value) -> Value {
    let mut spec = json!({"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip], "internalTrafficPolicy": "Cluster",
        "sessionAffinity": "None",
        "ports": [{"name": "t", "protocol": "TCP", "port": 80}, {"name": "u", "protocol": "UDP", "port": 80}]});
    for (k, v) in extra_spec.as_object().expect("fields") {
        spec[k] = v.clone();
    }
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

pub(crate) fn put_service_with_ip(api: &FakeApi, name: &str, ip: &str, extra_spec: &Value) {
    api.put(known::services(), service_object(name, ip, extra_spec));
}

/// A Service of type `LoadBalancer` with this address.
pub(crate) fn put_load_balancer(
    api: &FakeApi,
    name: &str,
    ip: &str,
    load_balancer_ip: &str,
    extra_spec: &Value,
) {
    let mut object = service_object(name, ip, extra_spec);
    object["spec"]["type"] = "LoadBalancer".into();
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": load_balancer_ip}]}});
    api.put(known::services(), object);
}

/// TCP and UDP port 80 with the same node port.
pub(crate) fn ports_with_node_port(number: u16) -> Value {
    json!([{"name": "t", "protocol": "TCP", "port": 80, "nodePort": number},
           {"name": "u", "protocol": "UDP", "port": 80, "nodePort": number}])
}

/// Sets the endpoints of a Service to these pods.
pub(crate) fn put_slice_of_pods(api: &FakeApi, service: &str, pod_indexes: &[usize]) {
    let ips: Vec<IpAddr> = pod_indexes.iter().map(|i| pod_ip(*i)).collect();
    let endpoints: Vec<Value> = ips.iter().map(|ip| endpoint(ip, "n1")).collect();
    put_slice(api, service, &endpoints);
}

/// A ready endpoint on the node with the given name. The proxy runs on `n1`.
pub(crate) fn endpoint(ip: impl std::fmt::Display, node: &str) -> Value {
    json!({"addresses": [ip.to_string()], "nodeName": node, "conditions": {"ready": true}})
}

/// A terminating endpoint that is still serving.
pub(crate) fn terminating_endpoint(ip: impl std::fmt::Display, node: &str) -> Value {
    let conditions = json!({"ready": false, "serving": true, "terminating": true});
    json!({"addresses": [ip.to_string()], "nodeName": node, "conditions": conditions})
}

pub(crate) fn put_slice(api: &FakeApi, service: &str, endpoints: &[Value]) {
    api.put(known::endpointslices(), json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": format!("{service}-1"), "namespace": "default",
                     "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "endpoints": endpoints,
        "ports": [{"name": "t", "protocol": "TCP", "port": 8080}, {"name": "u", "protocol": "UDP", "port": 8080},
                  {"name": "s", "protocol": "SCTP", "port": 8080}]}));
}

/// A node with two serving pods.
pub(crate) fn node_with_pods() -> (TestNode, FakeApi) {
    let test_node = TestNode::new();
    start_server(&test_node.pods[0], "a", Ipv4Addr::UNSPECIFIED, 8080);
    start_server(&test_node.pods[1], "b", Ipv4Addr::UNSPECIFIED, 8080);
    (test_node, FakeApi::default())
}

/// The address and port of the Service that [`node_with_service`] creates.
pub(crate) const SERVICE_ADDRESS: &str = "10.96.0.20:80";

/// A node with a proxy, and a Service `s` with these fields and endpoints.
pub(crate) fn node_with_service(
    extra_spec: &Value,
    pod_indexes: &[usize],
) -> (TestNode, FakeApi, TestProxy) {
    let (test_node, api) = node_with_pods();
    put_service_with_ip(&api, "s", "10.96.0.20", extra_spec);
    put_slice_of_pods(&api, "s", pod_indexes);
    let proxy = TestProxy::start(&test_node, &api);
    (test_node, api, proxy)
}
