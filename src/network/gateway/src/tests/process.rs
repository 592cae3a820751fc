//! Tests the proxy as a supervised child process: it is replaced and restarted without failed
//! requests.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::config::{HostKey, HttpRoute, ListenerProtocol, VirtualHost};
use crate::proxy::TrustedProxies;
use crate::proxy::process::{ProcessOptions, run};
use crate::{GatewayConfig, GatewayProxy, GatewayProxyOptions};
use kontiki_base::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::tests::{
    backend_with_endpoints, echo_server, exchange, refs_to_web_backend, status_code,
};

const GET: &str = "GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n";
/// The environment variable that makes the test binary run the proxy. Its value is the proxy's
/// chroot directory.
const ROOT_VARIABLE: &str = "KONTIKI_TEST_GATEWAY_ROOT";
const DEADLINE: Duration = Duration::from_secs(30);

/// Not a test: the process that [`the_process_is_replaced_without_a_failed_request`] starts.
#[test]
fn proxy_process() {
    if let Some(root) = std::env::var_os(ROOT_VARIABLE) {
        let options = ProcessOptions {
            chroot_dir: root.into(),
            access_log: false,
            trusted_proxies: TrustedProxies::default(),
        };
        run(&options).expect("it starts");
    }
}

fn options(run_dir: &Path) -> GatewayProxyOptions {
    let program = std::env::current_exe().expect("this program");
    let mut root = std::ffi::OsString::from(format!("{ROOT_VARIABLE}="));
    root.push(GatewayProxyOptions::chroot_dir(run_dir));
    GatewayProxyOptions {
        command: vec![
            "/usr/bin/env".into(),
            root,
            program.into(),
            "--exact".into(),
            "tests::process::proxy_process".into(),
        ],
        ..GatewayProxyOptions::new(run_dir)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn the_process_is_replaced_without_a_failed_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let port = kontiki_base::testing::reserve_tcp_port()
        .expect("a port")
        .port();
    let mut config = GatewayConfig::default();
    config
        .listeners
        .extend([ListenerProtocol::Http.listener(port)]);
    config.backends.insert(
        "web".into(),
        backend_with_endpoints(&[echo_server().await.0]),
    );
    let route = HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    };
    let host = VirtualHost {
        fallbacks: Vec::new(),
        listener_hostname: None,
        tls: None,
        routes: vec![route],
    };
    let hostname = String::new();
    config.hosts.insert(HostKey { port, hostname }, host);
    let taken = std::net::TcpListener::bind("[::]:0").expect("bound");
    let taken_port = taken.local_addr().expect("an address").port();
    config
        .listeners
        .extend([ListenerProtocol::Http.listener(taken_port)]);

    let address = ([127, 0, 0, 1], port).into();
    let pid = || std::fs::read_to_string(dir.path().join("gateway.pid")).unwrap_or_default();
    let tasks = Tasks::default();
    let proxy = GatewayProxy::start(options(dir.path()), &tasks);
    let unbound_ports = proxy.apply(config.clone()).await;
    assert_eq!(
        unbound_ports,
        [ListenerProtocol::Http.port(taken_port)].into()
    );
    assert_eq!(status_code(&exchange(address, GET).await), "200");

    let metrics = proxy.metrics().await;
    let latencies = "kontiki_gateway_backend_duration_seconds_count{source=\"\"} 1\n";
    assert!(metrics.contains(latencies), "{metrics}");

    let mut idle = TcpStream::connect(address).await.expect("connected");
    let request = GET.replace("connection: close\r\n", "");
    idle.write_all(request.as_bytes()).await.expect("sent");
    assert_ne!(idle.read(&mut [0; 4096]).await.expect("a response"), 0);

    // Simulates a restart of the supervisor, which then starts a new proxy process. The previous
    // process serves until then.
    tasks.stop().await;
    assert_eq!(status_code(&exchange(address, GET).await), "200");
    let first_pid = pid();
    drop(taken);
    let tasks = Tasks::default();
    let proxy = GatewayProxy::start(options(dir.path()), &tasks);
    let load = async {
        for _ in 0..100 {
            assert_eq!(status_code(&exchange(address, GET).await), "200");
        }
    };
    let (unbound_ports, ()) = tokio::join!(proxy.apply(config), load);
    assert!(unbound_ports.is_empty(), "{unbound_ports:?}");
    assert_ne!(pid(), first_pid);
    // An idle connection to the previous process serves one more request.
    idle.write_all(request.as_bytes()).await.expect("sent");
    let mut last = String::new();
    idle.read_to_string(&mut last).await.expect("a response");
    assert!(
        last.contains("HTTP/1.1 200") && last.contains("connection: close"),
        "{last}"
    );

    // A process that is killed is started again, and connections wait for it.
    GatewayProxy::kill_process(dir.path());
    let deadline = Instant::now() + DEADLINE;
    while status_code(&exchange(address, GET).await) != "200" {
        assert!(
            Instant::now() < deadline,
            "the proxy process is not restarted"
        );
    }
    tasks.stop().await;
    GatewayProxy::kill_process(dir.path());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn the_process_gets_the_idle_timeout() {
    let dir = tempfile::tempdir().expect("a directory");
    let address = kontiki_base::testing::reserve_tcp_port().expect("a port");
    let mut config = GatewayConfig::default();
    let listener = ListenerProtocol::Http.listener(address.port());
    config.listeners.extend([listener]);
    let options = GatewayProxyOptions {
        idle_timeout: Some(Duration::from_secs(1)),
        ..options(dir.path())
    };
    let tasks = Tasks::default();
    GatewayProxy::start(options, &tasks).apply(config).await;
    let mut idle = TcpStream::connect(address).await.expect("connected");
    idle.write_all(b"GET ").await.expect("sent");
    let closed = tokio::time::timeout(Duration::from_secs(40), idle.read(&mut [0; 1]))
        .await
        .is_ok();
    tasks.stop().await;
    GatewayProxy::kill_process(dir.path());
    assert!(closed, "the connection has the default timeout");
}
