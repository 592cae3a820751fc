//! Tests both ends of a tunnel over an in-memory pipe, with echo servers on the loopback interface.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use crate::{DialError, Dialer, serve};
use kontiki_base::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(10);
/// More than the window of a connection.
const MESSAGE_BYTES: usize = 8 << 20;
/// More than all windows and the kernel's buffers together.
const BLOCKING_BYTES: usize = 64 << 20;

const CHUNK: [u8; 16 << 10] = [7; 16 << 10];

/// The master's end of a tunnel to a node that allows only 127.0.0.1.
async fn start_tunnel(tasks: &Tasks) -> Dialer {
    let (master, node) = tokio::io::duplex(64 << 10);
    let node_tasks = tasks.clone();
    tasks.spawn_transient("node", async move {
        let filter = Arc::new(|ip| ip == IpAddr::from(Ipv4Addr::LOCALHOST));
        let _ended = serve(node, filter, &node_tasks).await;
    });
    let (dialer, run) = Dialer::start(master, tasks)
        .await
        .expect("the node answers");
    tasks.spawn_transient("master", run);
    dialer
}

/// Starts an echo server and returns its port.
async fn start_echo_server(tasks: &Tasks) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let connection_tasks = tasks.clone();
    tasks.spawn_transient("echo", async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            connection_tasks.spawn_transient("echo", async move {
                let (mut read, mut write) = stream.split();
                let _ended = tokio::io::copy(&mut read, &mut write).await;
            });
        }
    });
    port
}

#[tokio::test]
async fn connections_are_independent() {
    let tasks = Tasks::default();
    let (dialer, port) = (start_tunnel(&tasks).await, start_echo_server(&tasks).await);
    // A connection that is not read blocks only itself.
    let mut idle = dialer.dial("127.0.0.1", port).await.expect("connects");
    let fill = async {
        for _ in 0..BLOCKING_BYTES / CHUNK.len() {
            idle.write_all(&CHUNK)
                .await
                .expect("the connection stays open");
        }
    };
    let stuck = tokio::time::timeout(Duration::from_millis(500), fill).await;
    assert!(stuck.is_err(), "flow control blocks the sender");
    let round_trip = async |n: u8| {
        let stream = dialer.dial("127.0.0.1", port).await.expect("connects");
        let (mut read, mut write) = tokio::io::split(stream);
        let send = async {
            write
                .write_all(&vec![n; MESSAGE_BYTES])
                .await
                .expect("sends");
            write.shutdown().await.expect("ends");
        };
        let mut echoed = Vec::new();
        let (_, read) = tokio::join!(send, read.read_to_end(&mut echoed));
        assert_eq!(read.expect("reads to the end"), MESSAGE_BYTES);
        assert!(echoed.iter().all(|b| *b == n));
    };
    let all = futures::future::join_all((1..=4).map(round_trip));
    tokio::time::timeout(TIMEOUT, all).await.expect("in time");
}

#[tokio::test]
async fn the_node_refuses_other_addresses() {
    let tasks = Tasks::default();
    let dialer = start_tunnel(&tasks).await;
    let refused = async |host: &str, port| match dialer.dial(host, port).await {
        Err(DialError::Refused(why)) => why,
        other => panic!("{host}: {other:?}"),
    };
    let why = refused("127.0.0.2", 80).await;
    assert_eq!(why, "127.0.0.2 does not belong to this node");
    let why = refused("localhost", 80).await;
    assert!(why.contains("with an address"), "{why}");
    // A reserved port is bound, but nothing listens on it.
    let port = kontiki_base::testing::reserve_tcp_port()
        .expect("a port")
        .port();
    let closed = dialer.dial("127.0.0.1", port).await;
    assert!(matches!(closed, Err(DialError::PortClosed(_))));
}

#[tokio::test]
async fn closed_tunnels_are_reported() {
    let tasks = Tasks::default();
    let (master, node) = tokio::io::duplex(64 << 10);
    let node_tasks = Tasks::default();
    let serve_tasks = node_tasks.clone();
    node_tasks.spawn_transient("node", async move {
        let stop = serve_tasks.token().clone();
        tokio::select! {
            () = stop.cancelled() => {}
            _ended = serve(node, Arc::new(|_| true), &serve_tasks) => {}
        }
    });
    let (dialer, run) = Dialer::start(master, &tasks)
        .await
        .expect("the node answers");
    let port = start_echo_server(&tasks).await;
    let run = tokio::spawn(run);
    dialer.dial("127.0.0.1", port).await.expect("connects");
    node_tasks.stop().await;
    tokio::time::timeout(TIMEOUT, run)
        .await
        .expect("the tunnel ends")
        .expect("no panic");
    assert!(dialer.is_closed());
    assert!(matches!(
        dialer.dial("127.0.0.1", port).await,
        Err(DialError::Closed(_))
    ));
}

#[tokio::test]
async fn many_small_unread_messages_do_not_close_the_tunnel() {
    const LINES: usize = 15_000;
    let tasks = Tasks::default();
    let dialer = start_tunnel(&tasks).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let mut reader = dialer.dial("127.0.0.1", port).await.expect("connects");
    let (mut writer, _) = listener.accept().await.expect("a connection");
    writer.set_nodelay(true).expect("an option of TCP");
    // As with `kubectl logs --follow | less`, each line becomes an HTTP/2 frame that waits for its
    // reader.
    for _ in 0..LINES {
        writer.write_all(b"a line\n").await.expect("sends");
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }
    }
    drop(writer);
    let read = reader.read_to_end(&mut Vec::new()).await;
    assert_eq!(read.expect("the tunnel stays open"), LINES * 7);
}
