//! Tests DNS forwarding against fake upstream resolvers that are slow, broken, without EDNS, or
//! looping. `TestServer`, from `tests.rs`, runs the cluster DNS on loopback; its sample Service
//! `away` is an ExternalName for `example.test`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use hickory_proto::op::Edns;
use hickory_proto::rr::RData;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::listen::ListenSockets;
use crate::message;

/// A resolver on loopback.
pub(super) struct FakeUpstream {
    pub(super) address: SocketAddr,
    /// The names that were queried, without the server's health checks, whose names end in
    /// `kontiki-dns-check`.
    queries: Arc<Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for FakeUpstream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeUpstream {
    /// A resolver that sends the answer of the function, if any.
    pub(super) async fn start(
        answer: impl Fn(&Message) -> Option<Message> + Send + 'static,
    ) -> FakeUpstream {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        let address = socket.local_addr().expect("bound");
        let queries = Arc::new(Mutex::new(Vec::new()));
        let log = queries.clone();
        let task = tokio::spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (n, peer) = socket.recv_from(&mut buffer).await.expect("received");
                let message = Message::from_vec(&buffer[..n]).expect("a request");
                let name = message.queries[0].name().to_ascii();
                assert!(!name.ends_with("cluster.local."), "{name} was forwarded");
                if !name.contains("check") {
                    log.lock().push(name);
                }
                if let Some(answer) = answer(&message) {
                    let bytes = answer.to_vec().expect("encodes");
                    socket.send_to(&bytes, peer).await.expect("sent");
                }
            }
        });
        FakeUpstream {
            address,
            queries,
            task,
        }
    }

    /// A resolver that gives every name the same address.
    pub(super) async fn with_fixed_address(ip: [u8; 4]) -> FakeUpstream {
        FakeUpstream::start(move |m| Some(address_response(m, ip))).await
    }

    async fn unresponsive() -> FakeUpstream {
        FakeUpstream::start(|_| None).await
    }

    pub(super) fn queries(&self) -> Vec<String> {
        self.queries.lock().clone()
    }
}

fn address_response(message: &Message, ip: [u8; 4]) -> Message {
    let mut answer = message::empty_response(message, ResponseCode::NoError);
    let record = |last| {
        let ip = IpAddr::from([ip[0], ip[1], ip[2], last]);
        Record::from_rdata(message.queries[0].name().clone(), 1, RData::from(ip))
    };
    answer.answers = vec![record(ip[3])];
    answer
}

fn refusal(message: &Message) -> Message {
    message::empty_response(message, ResponseCode::Refused)
}

#[tokio::test]
async fn concurrent_requests_share_a_query_and_keep_their_letter_case() {
    let peer = FakeUpstream::with_fixed_address([192, 0, 2, 7]).await;
    let server = TestServer::start(vec![peer.address]).await;
    let spellings = ["Example.test.", "example.TEST.", "eXample.test."];
    let all = spellings.iter().cycle().take(12);
    let all = all.map(|s| async { (*s, server.query(s, RecordType::A).await) });
    for (spelling, m) in futures::future::join_all(all).await {
        assert_eq!(record_texts(&m.answers), [format!("{spelling} 192.0.2.7")]);
        assert_eq!(m.queries[0].name().to_ascii(), spelling);
        assert!(!m.metadata.authoritative);
    }
    let aliased = server
        .lookup_a_records("away.default.svc.cluster.local.")
        .await;
    assert_eq!(
        aliased,
        [
            "away.default.svc.cluster.local. example.test.",
            "example.test. 192.0.2.7"
        ]
    );
    assert_eq!(peer.queries(), ["example.test."]);
    server.stop().await;
}

#[tokio::test]
async fn a_silent_resolver_is_skipped_and_later_tried_last() {
    let (silent, good) = (
        FakeUpstream::unresponsive().await,
        FakeUpstream::with_fixed_address([192, 0, 2, 7]).await,
    );
    let server = TestServer::start(vec![silent.address, good.address]).await;
    let started = std::time::Instant::now();
    assert_eq!(
        server.lookup_a_records("a.test.").await,
        ["a.test. 192.0.2.7"]
    );
    assert!(
        started.elapsed() < Duration::from_secs(4), // clients time out after five seconds
        "{:?}",
        started.elapsed()
    );
    let count = std::cell::Cell::new(0);
    WAIT.until("the silent resolver is not tried first", async || {
        count.set(count.get() + 1);
        let name = format!("b{}.test.", count.get());
        server.lookup_a_records(&name).await;
        !silent.queries().contains(&name)
    })
    .await;
    server.stop().await;
}

#[tokio::test]
async fn an_expired_answer_is_used_while_no_resolver_answers() {
    let is_up = Arc::new(AtomicBool::new(true));
    let is_up_in_upstream = is_up.clone();
    let peer = FakeUpstream::start(move |m| {
        is_up_in_upstream
            .load(Ordering::SeqCst)
            .then(|| address_response(m, [192, 0, 2, 7]))
    })
    .await;
    let server = TestServer::start(vec![peer.address]).await;
    server.lookup_a_records("a.test.").await;
    is_up.store(false, Ordering::SeqCst);
    WAIT.until("the answer expires and is still used", async || {
        assert_eq!(
            server.lookup_a_records("a.test.").await,
            ["a.test. 192.0.2.7"]
        );
        let stale = "coredns_cache_served_stale_total{server=\"dns://:53\"}";
        server.metrics.encode().contains(stale)
    })
    .await;
    server.stop().await;
}

#[tokio::test]
async fn a_refusal_is_forwarded_and_cached_if_no_resolver_answers() {
    let refuses = FakeUpstream::start(|m| Some(refusal(m))).await;
    let good = FakeUpstream::with_fixed_address([192, 0, 2, 7]).await;
    let server = TestServer::start(vec![refuses.address, good.address]).await;
    assert_eq!(
        server.lookup_a_records("a.test.").await,
        ["a.test. 192.0.2.7"]
    );
    server.stop().await;

    let server = TestServer::start(vec![refuses.address]).await;
    for _ in 0..3 {
        let m = server.query("b.test.", RecordType::A).await;
        assert_eq!(response_code(&m), ResponseCode::Refused);
    }
    assert_eq!(refuses.queries(), ["a.test.", "b.test."]);
    server.stop().await;

    let server = TestServer::start(Vec::new()).await;
    let m = server.query("a.test.", RecordType::A).await;
    assert_eq!(
        response_code(&m),
        ResponseCode::ServFail,
        "no resolver is configured"
    );
    server.stop().await;
}

#[tokio::test]
async fn a_resolver_that_forwards_to_this_server_is_not_used() {
    let (address_sender, address_receiver) = tokio::sync::oneshot::channel();
    let (query_sender, mut queries) =
        tokio::sync::mpsc::unbounded_channel::<(Vec<u8>, SocketAddr)>();
    let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.expect("a socket"));
    let (reply_socket, listener) = (socket.clone(), socket.clone());
    // The resolver forwards every query to the server, and returns its answer.
    let receive = tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (n, peer) = listener.recv_from(&mut buffer).await.expect("received");
            query_sender
                .send((buffer[..n].to_vec(), peer))
                .expect("open");
        }
    });
    let forward = tokio::spawn(async move {
        let server: SocketAddr = address_receiver.await.expect("it runs");
        while let Some((bytes, peer)) = queries.recv().await {
            let reply_socket = reply_socket.clone();
            tokio::spawn(async move {
                let answer = exchange_bytes(server, &bytes)
                    .await
                    .to_vec()
                    .expect("encodes");
                reply_socket.send_to(&answer, peer).await.expect("sent");
            });
        }
    });
    let good = FakeUpstream::with_fixed_address([192, 0, 2, 7]).await;
    let looping = socket.local_addr().expect("bound");
    let server = TestServer::start(vec![looping, good.address]).await;
    address_sender.send(server.address()).expect("it waits");
    let count = std::cell::Cell::new(0);
    WAIT.until("the looping resolver is not used any more", async || {
        count.set(count.get() + 1);
        let started = std::time::Instant::now();
        let found = server
            .lookup_a_records(&format!("a{}.test.", count.get()))
            .await;
        !found.is_empty() && started.elapsed() < Duration::from_millis(500)
    })
    .await;
    receive.abort();
    forward.abort();
    server.stop().await;
}

#[tokio::test]
async fn truncated_answers_are_fetched_over_tcp_and_old_resolvers_queried_without_edns() {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let ListenSockets { address, tcp, udp } = ListenSockets::bind(any_port).await.expect("a port");
    let over_tcp = tokio::spawn(async move {
        let (mut stream, _) = tcp.accept().await.expect("a connection");
        let mut request = vec![0; stream.read_u16().await.expect("a length").into()];
        stream.read_exact(&mut request).await.expect("a request");
        let request = Message::from_vec(&request).expect("a request");
        let answer = address_response(&request, [192, 0, 2, 8])
            .to_vec()
            .expect("encodes");
        stream
            .write_u16(u16::try_from(answer.len()).expect("short"))
            .await
            .expect("sent");
        stream.write_all(&answer).await.expect("sent");
    });
    let over_udp = tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (n, peer) = udp.recv_from(&mut buffer).await.expect("received");
            let message = Message::from_vec(&buffer[..n]).expect("a request");
            let is_check = message.queries[0].name().to_ascii().contains("check");
            let answer = if message.edns.is_some() && !is_check {
                // Resolvers without EDNS answer with only the header, without the question.
                let id = message.metadata.id;
                Message::error_msg(id, hickory_proto::op::OpCode::Query, ResponseCode::FormErr)
            } else {
                let mut truncated = message::empty_response(&message, ResponseCode::NoError);
                truncated.metadata.truncation = !is_check;
                truncated
            };
            let bytes = answer.to_vec().expect("encodes");
            udp.send_to(&bytes, peer).await.expect("sent");
        }
    });
    let server = TestServer::start(vec![address]).await;
    assert_eq!(
        server.lookup_a_records("a.test.").await,
        ["a.test. 192.0.2.8"]
    );
    over_tcp.await.expect("the resolver was queried");
    over_udp.abort();
    server.stop().await;
}

#[tokio::test]
async fn unknown_record_types_are_forwarded() {
    let peer = FakeUpstream::start(|m| {
        let mut answer = message::empty_response(m, ResponseCode::NoError);
        let data = RData::Unknown {
            code: RecordType::Unknown(65280),
            rdata: hickory_proto::rr::rdata::NULL::with(vec![1, 2, 3]),
        };
        let owner = m.queries[0].name().clone();
        answer.answers = vec![Record::from_rdata(owner, 60, data)];
        Some(answer)
    })
    .await;
    let server = TestServer::start(vec![peer.address]).await;
    let mut query = request("a.test.", RecordType::Unknown(65280));
    query.set_edns(Edns::new());
    for _ in 0..2 {
        let m = query_over_udp(server.address(), &query).await;
        assert_eq!(m.answers.len(), 1, "{m:?}");
    }
    assert_eq!(peer.queries().len(), 1);
    server.stop().await;
}

#[tokio::test]
async fn a_server_that_stops_still_answers_a_forwarded_query() {
    let stop = Arc::new(OnceLock::<kontiki_base::CancellationToken>::new());
    let stop_of_peer = stop.clone();
    let peer = FakeUpstream::start(move |m| {
        if !m.queries[0].name().to_ascii().contains("check") {
            stop_of_peer.get().expect("the server runs").cancel();
        }
        Some(address_response(m, [192, 0, 2, 7]))
    })
    .await;
    let server = TestServer::start(vec![peer.address]).await;
    stop.get_or_init(|| server.tasks.token().clone());
    let records = server.lookup_a_records("example.test.").await;
    assert_eq!(records, ["example.test. 192.0.2.7"]);
    assert!(server.tasks.token().is_cancelled());
    server.stop().await;
}
