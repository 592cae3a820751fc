//! Benchmarks the gateway's proxy against nginx and Traefik: HTTPS with keep-alive, responses of
//! 1 KB, one core for each proxy.
//!
//! The clients and the backend use the other cores. The metric is the proxy's CPU time per request,
//! because on a machine with few cores the clients limit the request rate. A peer that is not
//! installed is left out.

#![allow(clippy::print_stdout, reason = "it prints its results")]

// Measures the time from a change of a route to the first response that shows it.
#[path = "gateway_bench/route_changes.rs"]
mod route_changes;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_base::Tasks;
use kontiki_base::testing::reserve_tcp_port;
use kontiki_gateway::config::{
    GatewayBackend, HostKey, HttpRoute, ListenerProtocol, TlsCertificate, TlsMode, VirtualHost,
    WeightedBackend,
};
use kontiki_gateway::proxy::TrustedProxies;
use kontiki_gateway::proxy::process::{ProcessOptions, run};
use kontiki_gateway::{GatewayConfig, GatewayProxy, GatewayProxyOptions};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

/// The allocator of the program `kontiki`, which runs the proxy on nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Error = Box<dyn std::error::Error + Send + Sync>;

const HOSTNAME: &str = "bench.example.com";
const REQUEST: &[u8] =
    b"GET /1k HTTP/1.1\r\nhost: bench.example.com\r\nuser-agent: bench\r\naccept: */*\r\n\r\n";
const BODY_BYTES: usize = 1024;
const CONNECTIONS: usize = 32;
const WARM_UP: Duration = Duration::from_secs(1);
const ROUNDS: usize = 21;
const ROUND_DURATION: Duration = Duration::from_millis(500);
const LATENCY_DURATION: Duration = Duration::from_secs(2);
/// It listens before it has read its routes.
const TRAEFIK_START_TIME: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<(), Error> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let [command, _, root] = &*arguments
        && command == "gateway-proxy"
    {
        return Ok(run(&ProcessOptions {
            chroot_dir: root.into(),
            access_log: false,
            trusted_proxies: TrustedProxies::default(),
        })?);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    runtime.block_on(measure())
}

async fn measure() -> Result<(), Error> {
    let dir = std::env::temp_dir().join(format!("gateway-bench-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let self_signed = rcgen::generate_simple_self_signed([HOSTNAME.to_owned()])?;
    let certificate = TlsCertificate {
        chain_pem: self_signed.cert.pem(),
        key_pem: self_signed.signing_key.serialize_pem(),
    };
    let mut roots = RootCertStore::empty();
    roots.add(self_signed.cert.der().clone())?;
    let provider = kontiki_pki::tls::provider();
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let tls = TlsConnector::from(Arc::new(
        builder.with_root_certificates(roots).with_no_client_auth(),
    ));
    let backend = start_backend().await?;

    let (gateway_port, nginx_port) = (reserve_tcp_port()?.port(), reserve_tcp_port()?.port());
    let tasks = Tasks::default();
    let program = std::env::current_exe()?;
    let root = GatewayProxyOptions::chroot_dir(&dir);
    let pinned = ["taskset", "-c", "0"].map(OsString::from);
    let command = pinned.into_iter().chain([
        program.into(),
        "gateway-proxy".into(),
        "--root".into(),
        root.into(),
    ]);
    // The proxy runs without a metrics address and without an access log.
    let options = GatewayProxyOptions {
        command: command.collect(),
        ..GatewayProxyOptions::new(&dir)
    };
    let gateway = GatewayProxy::start(options, &tasks);
    let unbound_ports = gateway
        .apply(config(gateway_port, backend, certificate.clone()))
        .await;
    assert!(
        unbound_ports.is_empty(),
        "the reserved port cannot be bound"
    );
    let pid = std::fs::read_to_string(dir.join("gateway.pid"))?;
    let pid = pid.split(' ').next().unwrap_or_default().parse()?;
    let mut proxies = vec![("gateway", gateway_port, vec![pid])];
    std::fs::write(dir.join("tls.crt"), &certificate.chain_pem)?;
    std::fs::write(dir.join("tls.key"), &certificate.key_pem)?;
    let traefik_port = reserve_tcp_port()?.port();
    let mut nginx = start_nginx(&dir, nginx_port, backend)?;
    let mut traefik = start_traefik(&dir, traefik_port, backend)?;
    let measured = async {
        if let Some(nginx) = &nginx {
            proxies.push((
                "nginx",
                nginx_port,
                workers_of(nginx.id(), nginx_port).await?,
            ));
        }
        if let Some(traefik) = &traefik {
            tokio::time::sleep(TRAEFIK_START_TIME).await;
            proxies.push(("traefik", traefik_port, vec![traefik.id()]));
        }
        report(&tls, &proxies).await
    };
    let measured = measured.await;
    for peer in nginx.iter_mut().chain(&mut traefik) {
        // After SIGKILL the workers of nginx would stay.
        Command::new("kill").arg(peer.id().to_string()).status()?;
        peer.wait()?;
    }
    measured?;
    report_added_latency(&tls, gateway_port, backend).await?;
    for kind in [
        route_changes::RouteObjectKind::Ingress,
        route_changes::RouteObjectKind::HttpRoute,
    ] {
        route_changes::measure(kind, &gateway, backend).await?;
    }
    tasks.stop().await;
    GatewayProxy::kill_process(&dir);
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

fn config(port: u16, backend: SocketAddr, certificate: TlsCertificate) -> GatewayConfig {
    let mut config = GatewayConfig::default();
    config
        .listeners
        .extend([ListenerProtocol::Tls.listener(port)]);
    let endpoints = GatewayBackend {
        endpoints: vec![backend],
        ..GatewayBackend::default()
    };
    config.backends.insert("web".into(), endpoints);
    let route = HttpRoute {
        source: "Ingress default/web".into(),
        backends: vec![WeightedBackend {
            name: "web".into(),
            weight: 1,
            filters: Vec::new(),
        }],
        ..HttpRoute::default()
    };
    let key = HostKey {
        port,
        hostname: HOSTNAME.into(),
    };
    let host = VirtualHost {
        fallbacks: Vec::new(),
        listener_hostname: None,
        tls: Some(TlsMode::from(certificate)),
        routes: vec![route],
    };
    config.hosts.insert(key, host);
    config
}

/// Starts a minimal backend, which only scans each request for its end.
async fn start_backend() -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let response = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {BODY_BYTES}\r\n\r\n{}",
        "x".repeat(BODY_BYTES)
    );
    let response: Arc<[u8]> = response.into_bytes().into();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response = response.clone();
            tokio::spawn(async move {
                let mut buffer = vec![0; 8192];
                let mut length = 0;
                while let Ok(count @ 1..) = stream.read(&mut buffer[length..]).await {
                    length += count;
                    if buffer[..length].ends_with(b"\r\n\r\n") {
                        length = 0;
                        if stream.write_all(&response).await.is_err() {
                            return;
                        }
                    }
                }
            });
        }
    });
    Ok(address)
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_found = std::env::split_paths(&path).any(|dir| dir.join(program).exists());
    if !is_found {
        println!("LEFT OUT: {program}, which is not in the PATH");
    }
    is_found
}

fn start_traefik(dir: &Path, port: u16, backend: SocketAddr) -> Result<Option<Child>, Error> {
    if !is_installed("traefik") {
        return Ok(None);
    }
    let routes = format!(
        "http:
  routers: {{web: {{rule: 'Host(`{HOSTNAME}`)', service: web, tls: {{}}}}}}
  services: {{web: {{loadBalancer: {{servers: [{{url: 'http://{backend}'}}]}}}}}}
tls: {{certificates: [{{certFile: tls.crt, keyFile: tls.key}}]}}"
    );
    std::fs::write(dir.join("routes.yaml"), routes)?;
    let mut command = Command::new("taskset");
    command.args(["-c", "0", "traefik", "--global.checknewversion=false"]);
    command.arg(format!("--entrypoints.web.address=127.0.0.1:{port}"));
    command.arg("--providers.file.filename=routes.yaml");
    Ok(Some(command.current_dir(dir).spawn()?))
}

fn start_nginx(dir: &Path, port: u16, backend: SocketAddr) -> Result<Option<Child>, Error> {
    if !is_installed("nginx") {
        return Ok(None);
    }
    // The configuration follows what ingress-nginx generates.
    let config = format!(
        "daemon off; worker_processes 1; pid {dir}/nginx.pid; error_log stderr crit;
        events {{ worker_connections 4096; multi_accept on; }}
        http {{
            access_log off; client_body_temp_path {dir}/body; proxy_temp_path {dir}/proxy; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
            keepalive_requests 10000000; keepalive_timeout 75s;
            upstream web {{ server {backend}; keepalive 320; keepalive_requests 10000000; }}
            server {{
                listen {port} ssl; server_name {HOSTNAME}; ssl_certificate {dir}/tls.crt; ssl_certificate_key {dir}/tls.key; ssl_protocols TLSv1.3;
                location / {{
                    proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection \"\"; proxy_set_header Host $host;
                    proxy_set_header X-Request-ID $request_id; proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
                    proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Port $server_port; proxy_set_header X-Forwarded-Proto $scheme;
                }}
            }}
        }}",
        dir = dir.display()
    );
    let path = dir.join("nginx.conf");
    std::fs::write(&path, config)?;
    let mut command = Command::new("taskset");
    command.args(["-c", "0", "nginx", "-c"]).arg(path);
    Ok(Some(command.spawn()?))
}

/// Waits until nginx serves the port, and returns the PIDs of its worker processes.
async fn workers_of(master: u32, port: u16) -> Result<Vec<u32>, Error> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let children = std::fs::read_to_string(format!("/proc/{master}/task/{master}/children"))
            .unwrap_or_default();
        let children: Vec<u32> = children
            .split_whitespace()
            .filter_map(|c| c.parse().ok())
            .collect();
        if !children.is_empty() && TcpStream::connect(("127.0.0.1", port)).await.is_ok() {
            return Ok(children);
        }
        if Instant::now() > deadline {
            return Err("nginx does not start".into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Measures proxies, given by name, port and processes. They take turns, because the speed of a
/// machine varies by more than they differ.
async fn report(tls: &TlsConnector, proxies: &[(&str, u16, Vec<u32>)]) -> Result<(), Error> {
    for (_, port, _) in proxies {
        generate_load(tls, *port, WARM_UP).await?;
    }
    let mut results = vec![(Vec::new(), Vec::new()); proxies.len()];
    for round in 0..ROUNDS {
        for i in (0..proxies.len()).map(|i| (i + round) % proxies.len()) {
            let (_, port, ref processes) = proxies[i];
            let before = cpu_seconds(processes);
            let latencies = generate_load(tls, port, ROUND_DURATION).await?;
            results[i]
                .0
                .push(latencies.len() as f64 / (cpu_seconds(processes) - before));
            results[i].1.extend(latencies);
        }
    }
    let quartiles = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        [1, 2, 3].map(|n| values[values.len() * n / 4])
    };
    println!("proxy     requests/core-second   p50 µs   p99 µs");
    for ((name, ..), (rates, latencies)) in proxies.iter().zip(&mut results) {
        latencies.sort_unstable();
        let [p50, p99] = [50, 99].map(|percent| latencies[(latencies.len() - 1) * percent / 100]);
        let [_, rate, _] = quartiles(rates.clone());
        println!("{name:<9} {rate:>20.0} {p50:>8} {p99:>8}");
    }
    for ((name, ..), (other, _)) in proxies.iter().zip(&results).skip(1) {
        let own = &results[0].0;
        let [low, median, high] = quartiles(own.iter().zip(other).map(|(a, b)| a / b).collect());
        println!(
            "ratio to {name} in {ROUNDS} rounds: median {median:.2}, quartiles {low:.2} and {high:.2} (goal 1)"
        );
    }
    Ok(())
}

/// Sends requests on all connections, each after the previous response. Returns the latencies in
/// microseconds.
async fn generate_load(
    tls: &TlsConnector,
    port: u16,
    duration: Duration,
) -> Result<Vec<u32>, Error> {
    let end = Instant::now() + duration;
    let clients = (0..CONNECTIONS).map(|_| tokio::spawn(client(tls.clone(), port, end)));
    let mut latencies = Vec::new();
    for client in clients.collect::<Vec<_>>() {
        latencies.append(&mut client.await??);
    }
    Ok(latencies)
}

async fn client(tls: TlsConnector, port: u16, end: Instant) -> Result<Vec<u32>, Error> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    request_until(
        tls.connect(ServerName::try_from(HOSTNAME)?, stream).await?,
        end,
    )
    .await
}

/// Compares the latency of one connection through the gateway with that of a connection to the
/// backend.
async fn report_added_latency(
    tls: &TlsConnector,
    port: u16,
    backend: SocketAddr,
) -> Result<(), Error> {
    let p99 = |mut latencies: Vec<u32>| {
        latencies.sort_unstable();
        latencies[(latencies.len() - 1) * 99 / 100]
    };
    let direct = TcpStream::connect(backend).await?;
    let direct = p99(request_until(direct, Instant::now() + LATENCY_DURATION).await?);
    let proxied = p99(client(tls.clone(), port, Instant::now() + LATENCY_DURATION).await?);
    println!(
        "p99 of one connection: {proxied} µs through the gateway with TLS, {direct} µs directly (goal: at most 1000 µs more)"
    );
    Ok(())
}

/// Sends one request after the other. Returns the latencies in microseconds.
async fn request_until(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    end: Instant,
) -> Result<Vec<u32>, Error> {
    let (mut latencies, mut buffer) = (Vec::new(), vec![0; 8192]);
    while Instant::now() < end {
        let started = Instant::now();
        stream.write_all(REQUEST).await?;
        let mut length = 0;
        loop {
            let count = stream.read(&mut buffer[length..]).await?;
            length += count;
            let head = buffer[..length].windows(4).position(|w| w == b"\r\n\r\n");
            if head.is_some_and(|head| length == head + 4 + BODY_BYTES) {
                break;
            }
            if count == 0 || length == buffer.len() {
                return Err("the response is not the one of the backend".into());
            }
        }
        latencies.push(u32::try_from(started.elapsed().as_micros())?);
    }
    Ok(latencies)
}

/// The total CPU time of these processes.
fn cpu_seconds(processes: &[u32]) -> f64 {
    let threads = processes
        .iter()
        .filter_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
    let nanoseconds = threads.flatten().flatten().filter_map(|thread| {
        let times = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        times.split(' ').next()?.parse::<f64>().ok()
    });
    nanoseconds.sum::<f64>() / 1e9
}
