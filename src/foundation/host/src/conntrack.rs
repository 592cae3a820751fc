//! Lists and deletes the kernel's conntrack entries for UDP flows whose endpoint no longer exists.
//!
//! A UDP client that keeps its port keeps its conntrack entry alive, and with it the translation to
//! a removed endpoint. TCP connections fail and reconnect instead, unless the endpoint is silent.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use kontiki_base::{HasIpFamily, IpFamily};
use parking_lot::Mutex;

use table::{Entry, TCP, UDP};

mod challenge;
pub mod sockets;
mod table;

/// Selects UDP flows by destination and endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UdpFlow {
    /// The family of the addresses.
    pub family: IpFamily,
    /// The original destination address; `None` for any (node ports).
    pub address: Option<IpAddr>,
    /// The original destination port.
    pub port: u16,
    /// The endpoint after address translation; `None` for any, including untranslated flows.
    pub endpoint: Option<IpAddr>,
}

/// The connection tracking table of the host.
#[async_trait]
pub trait Conntrack: Send + Sync + 'static {
    /// Deletes all matching flows. It is no error if there are none.
    async fn delete_udp_flow(&self, flow: &UdpFlow) -> io::Result<()>;

    /// Deletes the TCP connections to a Service address that are translated to an endpoint. Each
    /// client is made to send a packet, which goes to another endpoint, and that resets it.
    async fn delete_tcp_connections(&self, service: SocketAddr, endpoint: IpAddr)
    -> io::Result<()>;

    /// The flows of a family with a translated destination, each with its address and endpoint.
    async fn udp_flows(&self, family: IpFamily) -> io::Result<BTreeSet<UdpFlow>>;
}

/// The kernel's table, in the network namespace of the calling thread.
#[derive(Clone, Copy, Debug)]
pub struct NetlinkConntrack;

#[async_trait]
impl Conntrack for NetlinkConntrack {
    async fn delete_udp_flow(&self, flow: &UdpFlow) -> io::Result<()> {
        let flow = flow.clone();
        let deleted = table::delete(flow.family, move |e| e.protocol == UDP && flow.selects(e));
        deleted.await.map(drop)
    }

    async fn delete_tcp_connections(
        &self,
        service: SocketAddr,
        endpoint: IpAddr,
    ) -> io::Result<()> {
        let flow = flow_between(service, endpoint);
        let deleted = table::delete(flow.family, move |e| e.protocol == TCP && flow.selects(e));
        for Entry { client, .. } in deleted.await? {
            if let Err(error) = challenge::send(service, client) {
                tracing::warn!(%client, %error, "a connection is reset only when its client writes");
            }
        }
        Ok(())
    }

    async fn udp_flows(&self, family: IpFamily) -> io::Result<BTreeSet<UdpFlow>> {
        let translated = table::list(family, |e| e.protocol == UDP && e.server != e.destination);
        let flow = |entry: &Entry| flow_between(entry.destination, entry.server.ip());
        Ok(translated.await?.iter().map(flow).collect())
    }
}

impl UdpFlow {
    fn selects(&self, entry: &Entry) -> bool {
        entry.destination.port() == self.port
            && self.address.is_none_or(|ip| ip == entry.destination.ip())
            && self.endpoint.is_none_or(|ip| ip == entry.server.ip())
    }
}

fn flow_between(service: SocketAddr, endpoint: IpAddr) -> UdpFlow {
    UdpFlow {
        family: endpoint.family(),
        address: Some(service.ip()),
        port: service.port(),
        endpoint: Some(endpoint),
    }
}

/// A table in memory that records deletions.
#[derive(Debug, Default)]
pub struct FakeConntrack {
    flows: Mutex<BTreeSet<UdpFlow>>,
    deleted: Mutex<Vec<UdpFlow>>,
}

impl FakeConntrack {
    /// Adds a flow.
    pub fn add(&self, flow: UdpFlow) {
        self.flows.lock().insert(flow);
    }

    /// All deletions in order.
    pub fn deleted(&self) -> Vec<UdpFlow> {
        self.deleted.lock().clone()
    }
}

#[async_trait]
impl Conntrack for FakeConntrack {
    async fn delete_udp_flow(&self, flow: &UdpFlow) -> io::Result<()> {
        self.flows.lock().remove(flow);
        self.deleted.lock().push(flow.clone());
        Ok(())
    }

    async fn delete_tcp_connections(
        &self,
        service: SocketAddr,
        endpoint: IpAddr,
    ) -> io::Result<()> {
        self.deleted.lock().push(flow_between(service, endpoint));
        Ok(())
    }

    async fn udp_flows(&self, family: IpFamily) -> io::Result<BTreeSet<UdpFlow>> {
        let flows = self.flows.lock();
        Ok(flows
            .iter()
            .filter(|f| f.family == family)
            .cloned()
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a datagram to 192.0.2.1, on a port whose destination is translated or on another one.
    fn send(port: u16) -> UdpFlow {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").expect("a socket");
        socket.send_to(b"x", ("192.0.2.1", port)).expect("sent");
        flow_between(([192, 0, 2, 1], port).into(), [127, 0, 0, 9].into())
    }

    #[test]
    #[ignore = "needs root"]
    fn translated_flows_of_the_kernel_are_listed_and_only_the_selected_ones_deleted() {
        let ns = crate::testing::NetworkNamespace::new("conntrack");
        ns.ip("addr add 192.0.2.1/32 dev lo");
        ns.nft(
            "table ip t { chain c { type nat hook output priority 0 ; \
                udp dport { 80 , 81 } dnat to 127.0.0.9:8080 ; } ; }",
        );
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let test = async {
            let [first, _, second, _untranslated] = [80, 80, 81, 82].map(send);
            let listed = async || {
                NetlinkConntrack
                    .udp_flows(IpFamily::V4)
                    .await
                    .expect("listed")
            };
            assert_eq!(listed().await, [first.clone(), second.clone()].into());
            let of_other_endpoint = UdpFlow {
                endpoint: Some([127, 0, 0, 8].into()),
                ..second.clone()
            };
            for flow in [&first, &first, &of_other_endpoint] {
                NetlinkConntrack
                    .delete_udp_flow(flow)
                    .await
                    .expect("deleted");
            }
            assert_eq!(listed().await, [second].into());
        };
        ns.run_inside(|| runtime.expect("a runtime").block_on(test));
    }
}
