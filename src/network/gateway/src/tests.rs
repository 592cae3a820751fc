//! Integration tests of the proxy over real sockets, and their shared helpers. Clients and backends
//! write raw HTTP where the exact bytes matter.

mod backends;
mod bad_input;
mod client_addresses;
mod forward_auth;
mod process;
mod protocols;
mod rate_limits;
mod routes;
mod slow_clients;
mod tls;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::GatewayConfig;
use crate::config::{
    GatewayBackend, HostKey, HttpRoute, ListenerProtocol, VirtualHost, WeightedBackend,
};
use crate::proxy::changes::{ProxyConfigChange, difference};
use crate::proxy::{Proxy, TrustedProxies};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_base::Tasks;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A proxy with one listener.
struct ProxyUnderTest {
    proxy: Proxy,
    port: u16,
    config: Mutex<GatewayConfig>,
}

impl ProxyUnderTest {
    fn start(protocol: ListenerProtocol) -> ProxyUnderTest {
        ProxyUnderTest::start_with_trusted_proxies(TrustedProxies::default(), protocol)
    }

    fn start_with_trusted_proxies(
        proxies: TrustedProxies,
        protocol: ListenerProtocol,
    ) -> ProxyUnderTest {
        // `None`: no access log.
        let proxy = Proxy::new(None, proxies, &Tasks::default());
        let (socket, port) = if protocol == ListenerProtocol::Udp {
            let socket = std::net::UdpSocket::bind("0.0.0.0:0").expect("bound");
            let port = socket.local_addr().expect("an address").port();
            (OwnedFd::from(socket), port)
        } else {
            let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
            let port = socket.local_addr().expect("an address").port();
            (OwnedFd::from(socket), port)
        };
        let listen = ProxyConfigChange::Listen {
            port: protocol.port(port),
            listener: protocol.listener(port).1,
        };
        proxy.apply(listen, Some(socket)).expect("it listens");
        ProxyUnderTest {
            proxy,
            port,
            config: Mutex::default(),
        }
    }

    /// Changes the configuration.
    fn update(&self, change: impl FnOnce(&mut GatewayConfig)) {
        let mut config = self.config.lock();
        let old = config.clone();
        change(&mut config);
        for change in difference(&old, &config) {
            self.proxy.apply(change, None).expect("valid");
        }
        self.proxy.commit_host_changes();
    }

    fn host_key(&self, hostname: &str) -> HostKey {
        HostKey {
            port: self.port,
            hostname: hostname.into(),
        }
    }

    /// Serves routes for all hostnames, and one backend.
    fn set_routes_and_web_backend(&self, routes: Vec<HttpRoute>, backend: GatewayBackend) {
        self.update(|config| {
            let host = VirtualHost {
                fallbacks: Vec::new(),
                listener_hostname: None,
                tls: None,
                routes,
            };
            config.hosts.insert(self.host_key(""), host);
            config.backends.insert("web".into(), backend);
        });
    }

    /// Sends raw bytes, and returns everything received until the connection closes.
    async fn exchange(&self, request: &str) -> String {
        exchange(([127, 0, 0, 1], self.port).into(), request).await
    }
}

async fn exchange(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connected");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut response = Vec::new();
    // The proxy may reset the connection after its response.
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

fn status_code(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or("none")
}

/// The backend `web`.
fn refs_to_web_backend() -> Vec<WeightedBackend> {
    vec![WeightedBackend {
        name: "web".into(),
        weight: 1,
        filters: Vec::new(),
    }]
}

fn backend_with_endpoints(addresses: &[SocketAddr]) -> GatewayBackend {
    GatewayBackend {
        endpoints: addresses.to_vec(),
        ..GatewayBackend::default()
    }
}

/// Starts a server that echoes each request in its response, and counts the requests.
async fn echo_server() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let counter = counter.clone();
            let service = service_fn(move |request| echo(request, counter.clone()));
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    (address, requests)
}

async fn echo(
    request: Request<Incoming>,
    requests: Arc<AtomicUsize>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    requests.fetch_add(1, Ordering::SeqCst);
    let mut text = format!("{} {}\n", request.method(), request.uri());
    for (name, value) in request.headers() {
        text += &format!("{name}: {}\n", value.to_str().unwrap_or("?"));
    }
    let body = request.into_body().collect().await;
    let body = body.map_or_default(http_body_util::Collected::to_bytes);
    text += &format!("\n{}", String::from_utf8_lossy(&body));
    Ok(Response::new(text.into()))
}
