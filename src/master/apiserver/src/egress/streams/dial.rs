//! Opens TCP and TLS connections to a kubelet or a pod, directly or through the tunnel that its
//! node has opened to this master.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_base::metadata_services;
use kontiki_http::Connection;
use kontiki_tunnel::DialError;

use super::{ForwardError, StreamBackend, StreamProxy, StreamUpstream};
use crate::egress::service_endpoints::{EndpointDialer, ServiceEndpoint};
use crate::egress::tunnels::{Tunnel, Tunnels};

/// The timeout for connecting, including the TLS handshake.
const DIAL_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the first route is tried before the second one starts as well.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// The route of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DialRoute {
    Direct,
    Tunnel,
}

/// Connects to the server that a request is forwarded to.
pub(super) async fn dial(
    proxy: &StreamProxy,
    upstream: &StreamUpstream,
) -> Result<Connection, ForwardError> {
    let failed = |source| ForwardError::Dial {
        authority: upstream.authority(),
        source,
    };
    let connect = async {
        let connection = dial_best_route(&proxy.tunnels, proxy.tunnels_only, upstream).await;
        let connection = connection.map_err(failed)?;
        if !upstream.tls {
            return Ok(connection);
        }
        // A kubelet's certificate is checked against the node name, because the node itself reports
        // its address.
        let (tls, name) = match upstream.backend {
            StreamBackend::Kubelet(former) => {
                let kubelets = proxy.tls.kubelets.as_ref();
                (kubelets.map(|tls| tls.select(former)), &upstream.node)
            }
            StreamBackend::OtherNodePort | StreamBackend::Pod => {
                (Some(&proxy.tls.unverified), &upstream.host)
            }
        };
        let tls = tls.ok_or(ForwardError::NoCredentials)?;
        connection
            .start_tls(tls.clone(), name)
            .await
            .map_err(failed)
    };
    tokio::time::timeout(DIAL_TIME_MAX, connect)
        .await
        .unwrap_or_else(|_| Err(failed(io::Error::other("i/o timeout"))))
}

/// Opens plain connections to pods, for the clients of webhooks and extension servers.
pub(crate) struct PodDialer {
    pub(crate) tunnels: Tunnels,
    pub(crate) tunnels_only: bool,
}

#[async_trait]
impl EndpointDialer for PodDialer {
    async fn dial(&self, endpoint: &ServiceEndpoint) -> io::Result<Connection> {
        let pod = StreamUpstream {
            node: endpoint.node.clone(),
            backend: StreamBackend::Pod,
            host: endpoint.host.clone(),
            port: endpoint.port,
            path: String::new(),
            forwards_query: false,
            tls: false,
        };
        dial_best_route(&self.tunnels, self.tunnels_only, &pod).await
    }
}

async fn dial_best_route(
    tunnels: &Tunnels,
    tunnels_only: bool,
    upstream: &StreamUpstream,
) -> io::Result<Connection> {
    let Some(tunnel) = tunnels.newest_for_node(&upstream.node) else {
        return dial_direct(upstream).await;
    };
    // A master may have no route to pods, and its default route would lead elsewhere.
    if upstream.backend == StreamBackend::Pod || tunnels_only {
        return dial_via_tunnel(&tunnel, upstream).await;
    }
    // Once the tunnel has connected before the direct route, it is tried first for this node.
    if tunnel.is_preferred() {
        let routes = (DialRoute::Tunnel, dial_via_tunnel(&tunnel, upstream));
        return race_routes(routes, (DialRoute::Direct, dial_direct(upstream)))
            .await
            .1;
    }
    let (route, result) = race_routes(
        (DialRoute::Direct, dial_direct(upstream)),
        (DialRoute::Tunnel, dial_via_tunnel(&tunnel, upstream)),
    )
    .await;
    if route == DialRoute::Tunnel && result.is_ok() {
        tunnel.set_preferred();
    }
    result
}

async fn dial_direct(upstream: &StreamUpstream) -> io::Result<Connection> {
    let found = tokio::net::lookup_host((upstream.host.as_str(), upstream.port)).await;
    let mut addresses: Vec<SocketAddr> = found?.collect();
    if !matches!(upstream.backend, StreamBackend::Kubelet(_)) {
        addresses.retain(|a| is_remote(a.ip()));
        if addresses.is_empty() {
            return Err(io::Error::other("address not allowed"));
        }
    }
    Connection::direct(&addresses[..]).await
}

/// Whether an address can belong to a pod or another machine. Addresses of this machine or of the
/// cloud's metadata service would expose machine-local services to users.
fn is_remote(ip: IpAddr) -> bool {
    let is_local = match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let ip = ip.to_canonical();
    let is_local = is_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast();
    !is_local && !metadata_services::contains(ip)
}

async fn dial_via_tunnel(
    tunnel: &Arc<Tunnel>,
    upstream: &StreamUpstream,
) -> io::Result<Connection> {
    let stream = tunnel.dial(&upstream.host, upstream.port).await;
    stream.map(Connection::new).map_err(|e| match e {
        DialError::PortClosed(_) => io::Error::new(io::ErrorKind::ConnectionRefused, e),
        _ => io::Error::other(kontiki_base::error_chain(&e)),
    })
}

/// Tries the first route, and the second one if the first fails or takes long. The first connection
/// wins; if both fail, the error is that of the first route.
async fn race_routes<T, E>(
    preferred: (DialRoute, impl Future<Output = Result<T, E>>),
    fallback: (DialRoute, impl Future<Output = Result<T, E>>),
) -> (DialRoute, Result<T, E>) {
    let (mut preferred_dial, mut fallback_dial) =
        (std::pin::pin!(preferred.1), std::pin::pin!(fallback.1));
    // `.0` of each parameter is its route, which is returned with the result.
    let early = tokio::time::timeout(FALLBACK_DELAY, preferred_dial.as_mut()).await;
    match early {
        Ok(Ok(stream)) => (preferred.0, Ok(stream)),
        Ok(Err(e)) => match fallback_dial.await {
            Ok(stream) => (fallback.0, Ok(stream)),
            Err(_) => (preferred.0, Err(e)),
        },
        Err(_) => tokio::select! {
            result = preferred_dial.as_mut() => match result {
                Ok(stream) => (preferred.0, Ok(stream)),
                Err(e) => (fallback.0, fallback_dial.await.map_err(|_| e)),
            },
            result = fallback_dial.as_mut() => match result {
                Ok(stream) => (fallback.0, Ok(stream)),
                Err(_) => (preferred.0, preferred_dial.await),
            },
        },
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn local_addresses_are_not_dialled() {
        for (ip, expected) in [
            ("10.1.2.3", true),
            ("2001:db8::1", true),
            ("127.0.0.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("169.254.169.254", false),
            ("fe80::1", false),
            ("0.0.0.0", false),
        ] {
            let address = ip.parse().expect("an address");
            assert_eq!(is_remote(address), expected, "{ip}");
        }
    }

    type FakeDialResult = Result<&'static str, String>;

    async fn delayed(result: FakeDialResult) -> FakeDialResult {
        tokio::time::sleep(FALLBACK_DELAY * 2).await;
        result
    }

    #[tokio::test]
    async fn the_first_connection_wins() {
        let fails = || Err("no route".to_owned());
        let (a, b) = (|f| (DialRoute::Direct, f), |f| (DialRoute::Tunnel, f));
        let route = race_routes(a(ready(Ok("a"))), b(ready(FakeDialResult::Ok("b")))).await;
        assert_eq!(route, (DialRoute::Direct, Ok("a")));
        let route = race_routes(a(ready(fails())), b(ready(FakeDialResult::Ok("b")))).await;
        assert_eq!(route, (DialRoute::Tunnel, Ok("b")));
        let route = race_routes(
            (DialRoute::Direct, pending()),
            (DialRoute::Tunnel, ready(FakeDialResult::Ok("b"))),
        )
        .await;
        assert_eq!(route, (DialRoute::Tunnel, Ok("b")));
        let route = race_routes(
            (DialRoute::Direct, delayed(Ok("a"))),
            (DialRoute::Tunnel, ready(fails())),
        )
        .await;
        assert_eq!(route, (DialRoute::Direct, Ok("a")));
        let route = race_routes(
            (DialRoute::Direct, delayed(fails())),
            (DialRoute::Tunnel, pending::<FakeDialResult>()),
        );
        let never = tokio::time::timeout(FALLBACK_DELAY * 3, route).await;
        assert!(never.is_err(), "the other route may still succeed");
    }
}
