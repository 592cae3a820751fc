//! Unit tests of connection limits, eviction and idle timeouts. They open no sockets.

use super::*;

fn limits() -> ConnectionLimits {
    ConnectionLimits {
        total: 10,
        per_address: 6,
        unauthenticated_per_address: 3,
        ..ConnectionLimits::default()
    }
}

/// The connections of a server, and the server's shutdown token.
struct TestConnections(Arc<ServedConnections>, CancellationToken);

impl TestConnections {
    fn new() -> TestConnections {
        TestConnections(
            ServedConnections::new(limits(), Counter::default()),
            CancellationToken::new(),
        )
    }

    fn open(&self, address: &str) -> Option<ConnectionGuard> {
        self.0.open(address.parse().expect("an address"), &self.1)
    }

    fn open_authenticated(&self, address: &str) -> ConnectionGuard {
        let opened = self.open(address).expect("there is room");
        opened.connection().set_authenticated("user");
        opened
    }
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_connections_are_evicted_for_others_of_their_address() {
    let connections = TestConnections::new();
    let first = connections.open("10.0.0.1").expect("there is room");
    let _others: Vec<_> = (0..2).map(|_| connections.open("10.0.0.1")).collect();
    assert!(
        connections.open("10.0.0.1").is_none(),
        "each has some time to authenticate"
    );
    assert!(connections.open("10.0.0.2").is_some());
    tokio::time::advance(Duration::from_secs(4)).await;
    let late = connections
        .open("10.0.0.1")
        .expect("the oldest connection is evicted");
    assert!(first.close_token().is_cancelled() && !late.close_token().is_cancelled());
    drop(first);
    late.connection().set_authenticated("user");
    assert!(
        connections.open("10.0.0.1").is_some(),
        "authenticated ones do not count"
    );
}

#[tokio::test(start_paused = true)]
async fn one_address_cannot_take_all_connections() {
    let connections = TestConnections::new();
    let greedy: Vec<_> = (0..6)
        .map(|_| connections.open_authenticated("10.0.0.1"))
        .collect();
    let requests: Vec<_> = greedy
        .iter()
        .map(|c| c.connection().begin_request())
        .collect();
    assert!(connections.open("10.0.0.1").is_none(), "all are in use");
    drop(requests);
    let seventh = connections.open_authenticated("10.0.0.1");
    assert_eq!(
        greedy
            .iter()
            .filter(|c| c.close_token().is_cancelled())
            .count(),
        1
    );
    let kubelets: Vec<_> = (2..8)
        .map(|n| connections.open_authenticated(&format!("10.0.0.{n}")))
        .collect();
    let closed = greedy
        .iter()
        .filter(|c| c.close_token().is_cancelled())
        .count();
    assert_eq!(
        closed, 3,
        "connections of the largest client are evicted for the other clients"
    );
    assert!(!kubelets.iter().any(|c| c.close_token().is_cancelled()));
    drop((greedy, seventh, kubelets));
    assert!(connections.0.by_address.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_ipv6_subnet_counts_as_one_client() {
    let connections = TestConnections::new();
    let _three: Vec<_> = (1..4)
        .map(|n| connections.open(&format!("2001:db8::{n}")))
        .collect();
    assert!(connections.open("2001:db8::9:9:9:9").is_none());
    assert!(connections.open("2001:db8:0:1::1").is_some());
    assert_eq!(
        client_key("::ffff:10.0.0.1".parse().expect("an address")).to_string(),
        "10.0.0.1"
    );
}

#[tokio::test(start_paused = true)]
async fn unused_connections_close() {
    let connections = TestConnections::new();
    let (idle, busy, unread) = (
        connections.open_authenticated("10.0.0.1"),
        connections.open_authenticated("10.0.0.1"),
        connections.open_authenticated("10.0.0.1"),
    );
    let _request = busy.connection().begin_request();
    let _response = unread.connection().begin_request();
    let last_send_time_ms = unread.connection().track_response();
    last_send_time_ms.store(now_ms(connections.0.started), Ordering::Relaxed);
    let closed = || [&idle, &busy, &unread].map(|c| c.close_token().is_cancelled());
    tokio::time::advance(Duration::from_secs(59)).await;
    connections.0.close_idle_or_stalled();
    assert_eq!(closed(), [false, false, false]);
    tokio::time::advance(Duration::from_secs(40)).await;
    connections.0.close_idle_or_stalled();
    assert_eq!(closed(), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn unfinished_headers_close_a_connection_earlier_than_idleness() {
    let connections = TestConnections::new();
    let (idle, stalled) = (
        connections.open_authenticated("10.0.0.1"),
        connections.open_authenticated("10.0.0.1"),
    );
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
    connections.0.close_idle_or_stalled();
    assert!(stalled.close_token().is_cancelled() && !idle.close_token().is_cancelled());
}

/// Opens a connection of a user.
fn open_as(connections: &Arc<ServedConnections>, user: &str) -> ConnectionGuard {
    let open = connections.open([192, 0, 2, 1].into(), &CancellationToken::new());
    let open = open.expect("below the limits");
    open.connection().set_authenticated(user);
    open
}

#[tokio::test]
async fn the_unsent_parts_of_a_user_stop_its_bodies_until_the_stalled_connections_close() {
    let connections = ServedConnections::new(ConnectionLimits::default(), Counter::default());
    let cx = Context::from_waker(std::task::Waker::noop());
    let stalled = Vec::from_iter((0..64).map(|_| open_as(&connections, "a")));
    let part = hyper::body::Bytes::from(vec![0; 1 << 20]);
    let hold = |open: &ConnectionGuard| open.connection().unsent.hold_part(part.clone());
    let parts = Vec::from_iter(stalled.iter().map(hold));
    let (own, other) = (open_as(&connections, "a"), open_as(&connections, "b"));
    assert!(own.connection().unsent.poll_room(&cx).is_pending());
    assert!(other.connection().unsent.poll_room(&cx).is_ready());
    connections.close_idle_or_stalled();
    connections.close_idle_or_stalled();
    assert!(stalled.iter().all(|open| open.close_token().is_cancelled()));
    assert!(!own.close_token().is_cancelled());
    drop(parts);
    assert!(own.connection().unsent.poll_room(&cx).is_ready());
}

#[tokio::test]
async fn large_heads_count_until_their_responses_are_written() {
    let connections = ServedConnections::new(ConnectionLimits::default(), Counter::default());
    let open = open_as(&connections, "a");
    let is_refused = |bytes: usize| {
        let mut request = hyper::Request::new(());
        let value = "a".repeat(bytes).try_into().expect("a value");
        request.headers_mut().insert("audit-id", value);
        let mut open_request = open.connection().begin_request();
        open_request.track_head(&mut request);
        open_request.is_refused()
    };
    assert!(!(0..10_000).any(|_| is_refused(3000)));
    assert!((0..1000).any(|_| is_refused(60_000)));
    open.connection().record_flush();
    assert!(!is_refused(60_000));
}
