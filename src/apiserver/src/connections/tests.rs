//! Unit tests of connection limits, eviction and idle timeouts. They open no sockets.

use super::*;

fn limits() -> ConnectionLimits {
    ConnectionLimits {
        total: 10,
        by_address: 6,
        unauthenticated_by_address: 3,
        ..ConnectionLimits::default()
    }
}

struct Opened(Arc<Connections>, CancellationToken);

impl Opened {
    fn new() -> Opened {
        Opened(
            Connections::new(limits(), &Metrics::default()),
            CancellationToken::new(),
        )
    }

    fn open(&self, address: &str) -> Option<OpenConnection> {
        self.0.open(address.parse().expect("an address"), &self.1)
    }

    fn authenticated(&self, address: &str) -> OpenConnection {
        let opened = self.open(address).expect("there is room");
        opened.connection().set_authenticated();
        opened
    }
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_connections_are_evicted_for_others_of_their_address() {
    let all = Opened::new();
    let first = all.open("10.0.0.1").expect("there is room");
    let _others: Vec<_> = (0..2).map(|_| all.open("10.0.0.1")).collect();
    assert!(
        all.open("10.0.0.1").is_none(),
        "each has some time to authenticate"
    );
    assert!(all.open("10.0.0.2").is_some());
    tokio::time::advance(Duration::from_secs(4)).await;
    let late = all
        .open("10.0.0.1")
        .expect("the oldest connection is evicted");
    assert!(first.closed().is_cancelled() && !late.closed().is_cancelled());
    drop(first);
    late.connection().set_authenticated();
    assert!(
        all.open("10.0.0.1").is_some(),
        "authenticated ones do not count"
    );
}

#[tokio::test(start_paused = true)]
async fn one_address_cannot_take_all_connections() {
    let all = Opened::new();
    let greedy: Vec<_> = (0..6).map(|_| all.authenticated("10.0.0.1")).collect();
    let requests: Vec<_> = greedy
        .iter()
        .map(|c| c.connection().begin_request())
        .collect();
    assert!(all.open("10.0.0.1").is_none(), "all are in use");
    drop(requests);
    let seventh = all.authenticated("10.0.0.1");
    assert_eq!(
        greedy.iter().filter(|c| c.closed().is_cancelled()).count(),
        1
    );
    let kubelets: Vec<_> = (2..8)
        .map(|n| all.authenticated(&format!("10.0.0.{n}")))
        .collect();
    let closed = greedy.iter().filter(|c| c.closed().is_cancelled()).count();
    assert_eq!(
        closed, 3,
        "connections of the largest client are evicted for the other clients"
    );
    assert!(!kubelets.iter().any(|c| c.closed().is_cancelled()));
    drop((greedy, seventh, kubelets));
    assert!(all.0.by_address.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_subnet_is_one_client() {
    let all = Opened::new();
    let _three: Vec<_> = (1..4)
        .map(|n| all.open(&format!("2001:db8::{n}")))
        .collect();
    assert!(all.open("2001:db8::9:9:9:9").is_none());
    assert!(all.open("2001:db8:0:1::1").is_some());
    assert_eq!(
        client_of("::ffff:10.0.0.1".parse().expect("an address")).to_string(),
        "10.0.0.1"
    );
}

#[tokio::test(start_paused = true)]
async fn unused_connections_close() {
    let all = Opened::new();
    let (idle, busy, unread) = (
        all.authenticated("10.0.0.1"),
        all.authenticated("10.0.0.1"),
        all.authenticated("10.0.0.1"),
    );
    let _request = busy.connection().begin_request();
    let _response = unread.connection().begin_request();
    let sent = unread.connection().begin_sending();
    sent.store(now_ms(all.0.started), Ordering::Relaxed);
    let closed = || [&idle, &busy, &unread].map(|c| c.closed().is_cancelled());
    tokio::time::advance(Duration::from_secs(59)).await;
    all.0.close_unused();
    assert_eq!(closed(), [false, false, false]);
    tokio::time::advance(Duration::from_secs(40)).await;
    all.0.close_unused();
    assert_eq!(closed(), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn unfinished_headers_close_a_connection_earlier_than_idleness() {
    let all = Opened::new();
    let (idle, stalled) = (all.authenticated("10.0.0.1"), all.authenticated("10.0.0.1"));
    for opened in [&idle, &stalled] {
        opened.connection().record_bytes_received();
        let _request = opened.connection().begin_request();
        // These bytes belong to the request body, so they do not start new headers.
        opened.connection().record_bytes_received();
    }
    for _ in 0..4 {
        stalled.connection().record_bytes_received();
        tokio::time::advance(Duration::from_secs(10)).await;
    }
    all.0.close_unused();
    assert!(stalled.closed().is_cancelled() && !idle.closed().is_cancelled());
}
