//! A packet for a running DNS server: a pod's query or, with the response flag, the answer of an
//! upstream resolver. Each query gets an answer that can be read and that fits its size limit.
//!
//! An upstream's answer has no question. The target inserts one with a new name, which the cache
//! does not have, and with the record type that stands in place of the ID.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, Query};
use hickory_proto::rr::Name;
use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_dns::{Dns, DnsConfig};
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;
use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Runtime};

const LOOPBACK: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);
const HEADER_BYTES: usize = 12;
/// The flags in the third byte of the header.
const RESPONSE: u8 = 0x80;
const TRUNCATED: u8 = 0x02;
const TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    static SERVER: (Runtime, RefCell<Server>) = {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let server = runtime.block_on(Server::start());
        (runtime, RefCell::new(server))
    };
}

pub(crate) fn run(input: &[u8]) {
    if input.len() >= HEADER_BYTES {
        SERVER.with(|(runtime, server)| runtime.block_on(server.borrow_mut().run(input)));
    }
}

struct Server {
    client: UdpSocket,
    upstream: UdpSocket,
    names_used: u64,
    _tasks: Tasks,
}

impl Server {
    async fn start() -> Server {
        let upstream = UdpSocket::bind(LOOPBACK).await.expect("a socket");
        let mut config = DnsConfig::new(vec![LOOPBACK.into()]);
        config.upstreams = vec![upstream.local_addr().expect("an address")];
        let (api, tasks, metrics) = (cluster().api(), Tasks::default(), Metrics::default());
        let dns = Dns::start(
            config,
            &kontiki_reconcile::SharedInformerFactory::new(api.clone(), tasks.clone()),
            &tasks,
            &metrics,
        )
        .await;
        let address = dns.expect("it starts").addresses()[0];
        let client = UdpSocket::bind(LOOPBACK).await.expect("a socket");
        client.connect(address).await.expect("connected");
        Server {
            client,
            upstream,
            names_used: 0,
            _tasks: tasks,
        }
    }

    async fn run(&mut self, input: &[u8]) {
        let is_answer = input[2] & RESPONSE != 0;
        let query = if is_answer {
            self.new_query(u16::from_be_bytes([input[0], input[1]]))
        } else {
            input.to_vec()
        };
        self.client.send(&query).await.expect("sent");
        let mut buffer = [0; 2048];
        let length = tokio::select! {
            received = self.client.recv(&mut buffer) => received.expect("received"),
            () = self.serve_upstream(is_answer.then_some(input)) => unreachable!("it never ends"),
            () = tokio::time::sleep(TIMEOUT) => panic!("the query gets no answer"),
        };
        let answer = Message::from_vec(&buffer[..length]).expect("the answer can be read");
        assert_eq!(buffer[..2], query[..2], "the answer has another ID");
        assert_eq!(answer.metadata.message_type, MessageType::Response);
        let limit = Message::from_vec(&query).map_or(512, |query| query.max_payload());
        assert!(length <= limit.into(), "{length} bytes exceed {limit}");
    }

    fn new_query(&mut self, record_type: u16) -> Vec<u8> {
        self.names_used += 1;
        let name = Name::from_ascii(format!("{:016x}.test.", self.names_used)).expect("a name");
        let mut query = Message::query();
        query.add_query(Query::query(name, record_type.into()));
        query.to_vec().expect("it is encoded")
    }

    /// Responds to each query with the input, and then with an empty answer, because the server
    /// ignores a malformed one.
    async fn serve_upstream(&self, input: Option<&[u8]>) {
        let mut buffer = [0; 2048];
        loop {
            let (length, from) = self
                .upstream
                .recv_from(&mut buffer)
                .await
                .expect("received");
            let mut empty = buffer[..length].to_vec();
            empty[2] |= RESPONSE;
            if let Some(input) = input {
                self.respond(&with_question_of(&empty, input), from).await;
            }
            self.respond(&empty, from).await;
        }
    }

    async fn respond(&self, answer: &[u8], to: SocketAddr) {
        self.upstream.send_to(answer, to).await.expect("sent");
    }
}

/// The answer with the ID and the question of a query.
fn with_question_of(query: &[u8], answer: &[u8]) -> Vec<u8> {
    let (header, records) = answer.split_at(HEADER_BYTES);
    let mut root = HEADER_BYTES;
    while query[root] != 0 {
        root += 1 + usize::from(query[root]);
    }
    // The name is followed by type and class.
    let question = &query[HEADER_BYTES..root + 5];
    // The upstream has no TCP, to which a truncated answer would lead.
    let flags = [header[2] & !TRUNCATED, header[3]];
    [
        &query[..2],
        &flags,
        &query[4..6],
        &header[6..],
        question,
        records,
    ]
    .concat()
}

/// A Service with a cluster IP, a headless one with more endpoints than fit an answer, and an
/// alias.
fn cluster() -> FakeApi {
    let api = FakeApi::default();
    let metadata = |name| json!({"name": name, "namespace": "default"});
    let ports = json!([{"name": "http", "protocol": "TCP", "port": 80}]);
    api.put(
        known::namespaces(),
        json!({"metadata": {"name": "default"}}),
    );
    for (name, spec) in [
        (
            "web",
            json!({"clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "ports": ports}),
        ),
        ("db", json!({"clusterIP": "None", "ports": ports})),
        (
            "away",
            json!({"type": "ExternalName", "externalName": "away.test"}),
        ),
    ] {
        api.put(
            known::services(),
            json!({"metadata": metadata(name), "spec": spec}),
        );
    }
    let endpoint = |i| json!({"addresses": [format!("10.244.0.{i}")], "hostname": format!("h{i}")});
    let endpoints: Vec<_> = (0..40).map(endpoint).collect();
    let mut slice = json!({"metadata": metadata("db"), "ports": ports, "endpoints": endpoints});
    slice["metadata"]["labels"] = json!({"kubernetes.io/service-name": "db"});
    api.put(known::endpointslices(), slice);
    api
}
