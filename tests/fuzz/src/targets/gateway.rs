//! What a client sends to a running gateway, and what its backend responds. The first bytes select
//! the listener: TLS, the PROXY protocol, or plain HTTP/1.1 and HTTP/2.
//!
//! No request for the forbidden `/admin` or with a hop-by-hop header reaches the backend, and the
//! connection ends when the client closes it.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use kontiki_base::Tasks;
use kontiki_gateway::GatewayConfig;
use kontiki_gateway::config::{HostKey, ListenerProtocol};
use kontiki_gateway::proxy::changes::{ProxyConfigChange, difference};
use kontiki_gateway::proxy::{Proxy, TrustedProxies};
use kontiki_json::json;
use percent_encoding::percent_decode;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use crate::input::split;

const LOOPBACK: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);
const DEFAULT_RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
/// The turns of the runtime in which a request is forwarded and answered. Loopback has no latency,
/// so no time has to pass.
const TURNS: usize = 24;
const TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    static GATEWAY: (Runtime, Gateway) = {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let gateway = runtime.block_on(Gateway::start());
        (runtime, gateway)
    };
}

pub(crate) fn run(input: &[u8]) {
    let (request, response) = split(input);
    let response = if response.is_empty() {
        DEFAULT_RESPONSE
    } else {
        response
    };
    GATEWAY.with(|(runtime, gateway)| {
        runtime.block_on(async {
            tokio::select! {
                () = gateway.send(request) => {}
                () = gateway.serve_backend(response) => {}
                () = tokio::time::sleep(TIMEOUT) => panic!("the connection stays open"),
            }
        });
    });
}

struct Gateway {
    plain: Listener,
    tls: Listener,
    behind_proxy_protocol: Listener,
    backend: TcpListener,
}

struct Listener {
    address: SocketAddr,
    _proxy: Proxy,
}

impl Gateway {
    async fn start() -> Gateway {
        let backend = TcpListener::bind(LOOPBACK).await.expect("a socket");
        let address = backend.local_addr().expect("an address");
        Gateway {
            plain: Listener::start(ListenerProtocol::Http, false, address),
            tls: Listener::start(ListenerProtocol::Tls, false, address),
            behind_proxy_protocol: Listener::start(ListenerProtocol::Http, true, address),
            backend,
        }
    }

    async fn send(&self, request: &[u8]) {
        let listener = match request {
            [0x16, ..] => &self.tls,
            [b'P', b'R', b'O', b'X', ..] | [b'\r', ..] => &self.behind_proxy_protocol,
            _ => &self.plain,
        };
        let mut stream = connect(listener.address).await;
        // Here and in the backend, errors are ignored: the gateway may close at any time.
        drop(stream.write_all(request).await);
        for _ in 0..TURNS {
            tokio::task::yield_now().await;
        }
        drop(stream.shutdown().await);
        drop(copy(&mut stream, &mut sink()).await);
    }

    /// Answers one request on each connection.
    async fn serve_backend(&self, response: &[u8]) {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = self.backend.accept().await.expect("a connection");
            let mut head = Vec::new();
            while find_end_of_head(&head).is_none() {
                if !matches!(stream.read_buf(&mut head).await, Ok(1..)) {
                    break;
                }
            }
            if let Some(end) = find_end_of_head(&head) {
                check_forwarded(&String::from_utf8_lossy(&head[..end]));
            }
            drop(stream.write_all(response).await);
            drop(stream.shutdown().await);
            stream.set_zero_linger().expect("an option");
            open.push(stream);
        }
    }
}

async fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).await.expect("connected");
    stream.set_zero_linger().expect("an option");
    stream
}

fn find_end_of_head(bytes: &[u8]) -> Option<usize> {
    bytes.windows(4).position(|window| window == b"\r\n\r\n")
}

/// Reads the path as a lenient backend does: decoded, and with `..` resolved.
fn check_forwarded(head: &str) {
    let target = head.split(' ').nth(1).expect("a request line");
    let path = target.split('?').next().unwrap_or_default();
    let path = percent_decode(path.as_bytes()).decode_utf8_lossy();
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    assert_ne!(segments.first(), Some(&"admin"), "forwarded: {head}");
    let head = head.to_ascii_lowercase();
    let has_header = |name| head.contains(&format!("\r\n{name}:"));
    assert!(has_header("x-forwarded-for"), "forwarded: {head}");
    assert!(!has_header("proxy-connection"), "forwarded: {head}");
    let is_ambiguous = has_header("content-length") && has_header("transfer-encoding");
    assert!(!is_ambiguous, "forwarded: {head}");
}

impl Listener {
    fn start(
        protocol: ListenerProtocol,
        use_proxy_protocol: bool,
        backend: SocketAddr,
    ) -> Listener {
        let trusted = TrustedProxies {
            ranges: vec!["127.0.0.0/8".parse().expect("a range")],
            use_proxy_protocol,
        };
        let proxy = Proxy::new(Some(Box::new(std::io::sink())), trusted, &Tasks::default());
        let socket = std::net::TcpListener::bind(LOOPBACK).expect("a socket");
        let address = socket.local_addr().expect("an address");
        let (port, listener) = protocol.listener(address.port());
        let listen = ProxyConfigChange::Listen { port, listener };
        proxy
            .apply(listen, Some(socket.into()))
            .expect("it listens");
        for change in difference(&GatewayConfig::default(), &config(port.number, backend)) {
            proxy.apply(change, None).expect("a valid change");
        }
        proxy.commit_host_changes();
        Listener {
            address,
            _proxy: proxy,
        }
    }
}

/// A route for each kind of match and of filter.
fn config(port: u16, backend: SocketAddr) -> GatewayConfig {
    let route = |path, filters| {
        json!({
            "source": "Ingress default/web",
            "matches": {"path": path, "headers": [], "query": []},
            "filters": filters,
            "backends": [{"name": "web", "weight": 1, "filters": []}],
            "retries": 1,
            "retry_on": [503],
        })
    };
    let prefix = |prefix, filter| route(json!({"Prefix": prefix}), json!([filter]));
    let rewrite = |path| json!({"Rewrite": {"hostname": "inner.test", "path": path}});
    let mut conditional = prefix("/if", json!({"MaxBodySize": 10}));
    conditional["matches"]["headers"] = json!([["x-a", {"Regex": "a+"}]]);
    conditional["matches"]["query"] = json!([["q", {"Exact": "a b"}]]);
    let users = ["user:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="];
    let routes = json!([
        prefix("/admin", json!({"Respond": 403})),
        prefix(
            "/old",
            json!({"Redirect": {"scheme": "https", "status": 308}})
        ),
        prefix(
            "/moved",
            json!({"Redirect": {"path": {"Prefix": "/"}, "status": 302}})
        ),
        prefix("/api", rewrite(json!({"Prefix": "/v1"}))),
        route(
            json!({"Regex": "/r(/|$)(.*)"}),
            json!([rewrite(json!({"Template": "/t/$2"}))])
        ),
        prefix(
            "/private",
            json!({"BasicAuth": {"realm": "web", "users": users}})
        ),
        prefix("/inside", json!({"AllowSources": ["10.0.0.0/8"]})),
        conditional,
        route(json!({"Prefix": "/"}), json!([])),
    ]);
    let key = |hostname: &str| {
        let hostname = hostname.into();
        String::from(HostKey { port, hostname })
    };
    let config = json!({
        "listeners": {},
        "hosts": {key(""): {"routes": routes}, key("*.test"): {"routes": routes}},
        "streams": {},
        "backends": {
            "web": {"endpoints": [backend], "protocol": "Http1", "affinity": {"Cookie": "route"}},
        },
    });
    kontiki_json::from_value(config).expect("a valid configuration")
}
