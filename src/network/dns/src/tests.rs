//! Shared helpers for the tests of the cluster DNS server: sample Services and EndpointSlices, and
//! a server on loopback with a fake API.

mod forwarding;
mod names;
mod packets;
// Changes of the ConfigMap `kube-dns`.
mod settings;
// The examples of the Kubernetes DNS specification.
mod specification;
mod start;
mod transport;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, Record, RecordType};
use kontiki_api::catalogue::known;
use kontiki_base::testing::Wait;
use kontiki_base::{Metrics, Tasks};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use tokio::net::UdpSocket;

use crate::cluster_cache::ClusterCache;
use crate::records::{DnsZone, LookupResult, RecordQuery, ZoneAnswer};
use crate::{Dns, DnsConfig};

const TIMEOUT: Duration = Duration::from_secs(10);

fn name(text: &str) -> Name {
    Name::from_ascii(text).expect("valid")
}

fn service(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

/// A slice of a service's endpoints; one for each address.
fn slice(service: &str, ports: &Value, endpoints: &Value) -> Value {
    let labels = json!({"kubernetes.io/service-name": service});
    json!({"metadata": {"name": format!("{service}-1"), "namespace": "default", "labels": labels},
           "ports": ports, "endpoints": endpoints})
}

/// Services and slices in the namespace `default`.
struct TestObjects {
    services: Vec<Value>,
    slices: Vec<Value>,
}

impl TestObjects {
    fn to_cache(&self) -> ClusterCache {
        fn insert<V: kontiki_reconcile::View>(
            into: &kontiki_reconcile::Informer<V>,
            all: &[Value],
        ) {
            for o in all {
                into.insert(kontiki_json::from_value(o.clone()).expect("an object"));
            }
        }
        let c = ClusterCache::default();
        insert(&c.namespaces, &[json!({"metadata": {"name": "default"}})]);
        insert(&c.services, &self.services);
        insert(&c.slices, &self.slices);
        c
    }

    fn to_fake_api(&self) -> FakeApi {
        let api = FakeApi::default();
        api.put(
            known::namespaces(),
            json!({"metadata": {"name": "default"}}),
        );
        for s in &self.services {
            api.put(known::services(), s.clone());
        }
        for s in &self.slices {
            api.put(known::endpointslices(), s.clone());
        }
        api
    }
}

/// Four Services: `nginx` with a cluster IP, the headless `db` with two ready endpoints and one
/// unready endpoint, the headless `empty` without endpoints, and the ExternalName `away`.
fn sample_objects() -> TestObjects {
    let port = json!([{"name": "sql", "protocol": "TCP", "port": 5432}]);
    TestObjects {
        services: vec![
            service(
                "nginx",
                &json!({"type": "ClusterIP", "clusterIP": "10.96.5.5", "clusterIPs": ["10.96.5.5"],
                        "ports": [{"name": "http", "protocol": "TCP", "port": 80}, {"port": 443}]}),
            ),
            service("db", &json!({"clusterIP": "None", "ports": port})),
            service("empty", &json!({"clusterIP": "None"})),
            service(
                "away",
                &json!({"type": "ExternalName", "externalName": "example.test"}),
            ),
        ],
        slices: vec![slice(
            "db",
            &port,
            &json!([
                {"addresses": ["10.244.0.5"], "hostname": "db-0", "conditions": {"ready": true}},
                {"addresses": ["10.244.0.6"], "conditions": {}},
                {"addresses": ["10.244.0.7"], "conditions": {"ready": false}}]),
        )],
    }
}

fn zone() -> DnsZone {
    DnsZone {
        domain: name("cluster.local."),
        ttl_seconds: 30,
        server_ips: vec![IpAddr::from([10, 96, 0, 10])],
        cluster_cidrs: ["10.96.0.0/12", "10.244.0.0/16"]
            .map(|r| r.parse().expect("valid"))
            .into(),
    }
}

fn lookup(cluster: &ClusterCache, name: &Name, kind: RecordType) -> LookupResult {
    let query = RecordQuery {
        name,
        record_type: kind,
        round_robin_offset: 0,
        records_max: 100,
    };
    zone().answer(cluster, &query)
}

fn look_up_in_cluster_zone(cluster: &ClusterCache, text: &str, kind: RecordType) -> ZoneAnswer {
    match lookup(cluster, &name(text), kind) {
        LookupResult::Authoritative(a) => a,
        LookupResult::NotInZone => panic!("{text} is in the zone"),
    }
}

/// Records as text: name and data.
fn record_texts(records: &[Record]) -> Vec<String> {
    let text = |r: &Record| format!("{} {}", r.name, r.data);
    records.iter().map(text).collect()
}

fn request(text: &str, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name(text), kind));
    message
}

/// A server on loopback, and its fake API.
struct TestServer {
    dns: Dns,
    api: FakeApi,
    tasks: Tasks,
    metrics: Metrics,
}

impl TestServer {
    /// Starts a server for the objects above, which forwards other names to these resolvers.
    async fn start(upstreams: Vec<SocketAddr>) -> TestServer {
        let mut config = config();
        config.upstreams = upstreams;
        TestServer::start_with(config, sample_objects().to_fake_api()).await
    }

    async fn start_with(config: DnsConfig, api: FakeApi) -> TestServer {
        let (tasks, metrics) = (Tasks::default(), Metrics::default());
        let dns = Dns::start(config, &api.informers(&tasks), &tasks, &metrics)
            .await
            .expect("it starts");
        TestServer {
            dns,
            api,
            tasks,
            metrics,
        }
    }

    fn address(&self) -> SocketAddr {
        self.dns.addresses()[0]
    }

    async fn query(&self, name: &str, kind: RecordType) -> Message {
        query_over_udp(self.address(), &request(name, kind)).await
    }

    /// The A records of a name, as text.
    async fn lookup_a_records(&self, name: &str) -> Vec<String> {
        record_texts(&self.query(name, RecordType::A).await.answers)
    }

    async fn stop(self) {
        self.tasks.stop().await;
        assert_eq!(self.tasks.failure(), None);
    }
}

fn config() -> DnsConfig {
    let mut config = DnsConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))]);
    config.resolv_conf = "/nonexistent".into();
    config
}

async fn exchange_bytes(server: SocketAddr, bytes: &[u8]) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
    socket.send_to(bytes, server).await.expect("sent");
    let mut buffer = vec![0; 65535];
    let received = tokio::time::timeout(TIMEOUT, socket.recv(&mut buffer)).await;
    let n = received.expect("an answer in time").expect("received");
    Message::from_vec(&buffer[..n]).expect("an answer")
}

async fn query_over_udp(server: SocketAddr, message: &Message) -> Message {
    let answer = exchange_bytes(server, &message.to_vec().expect("encodes")).await;
    assert_eq!(answer.metadata.id, message.metadata.id);
    answer
}

const WAIT: Wait = Wait::at_most(TIMEOUT);

fn response_code(message: &Message) -> ResponseCode {
    message.metadata.response_code
}
