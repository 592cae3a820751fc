//! Publishes the ports on which programs of this machine listen, so that a tenant's load balancer
//! does not take their traffic on the node's addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::reserved_ports::{self, LISTENING_PORTS_ANNOTATION};
use kontiki_base::Tasks;
use kontiki_host::Protocol;
use kontiki_host::conntrack::sockets;
use kontiki_installation::KontikiConfig;
use kontiki_reconcile::{Api, NodeField, NodePatcher};

const INTERVAL: Duration = Duration::from_secs(30);
const PORTS_MAX: usize = 512;
/// The UDP sockets of clients look like those of servers, and have ports from here on.
const EPHEMERAL_PORTS_START: u16 = 32768;

/// Keeps the annotation of the Node current.
pub(super) fn start(config: &KontikiConfig, api: &Arc<dyn Api>, tasks: &Tasks) {
    let field = NodeField::Annotation(LISTENING_PORTS_ANNOTATION);
    let annotation = NodePatcher::start(field, api, &config.node.name, tasks);
    let node_ips = Vec::from_iter(config.node.ip);
    tasks.spawn_until_cancelled("listening-ports", async move {
        loop {
            let node_ips = node_ips.clone();
            if let Ok(ports) = tokio::task::spawn_blocking(move || read(&node_ips)).await {
                let text = reserved_ports::format(ports.into_iter().take(PORTS_MAX));
                annotation.set(Some(text).filter(|text| !text.is_empty()));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    });
}

/// The ports of servers on all addresses, or on one of `node_ips`, except those of the cluster.
fn read(node_ips: &[IpAddr]) -> BTreeSet<u16> {
    let servers = sockets::listeners().into_iter();
    servers
        .filter(|(_, address)| address.ip().is_unspecified() || node_ips.contains(&address.ip()))
        .map(|(protocol, address)| match protocol {
            Protocol::Udp => ("UDP", address.port()),
            _ => ("TCP", address.port()),
        })
        .filter(|(protocol, port)| *protocol == "TCP" || *port < EPHEMERAL_PORTS_START)
        .filter(|(protocol, port)| reserved_ports::component(protocol, *port).is_none())
        .map(|(_, port)| port)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_servers_on_the_addresses_of_the_node_count() {
        let node_ip = IpAddr::from([127, 83, 0, 7]);
        let server = TcpListener::bind((node_ip, 0)).expect("a port");
        let port = server.local_addr().expect("it is bound").port();
        assert!(read(&[node_ip]).contains(&port));
        assert!(!read(&[[127, 83, 0, 8].into()]).contains(&port));
        let client = TcpStream::connect((node_ip, port)).expect("connected");
        let source = client.local_addr().expect("it is bound");
        assert!(!read(&[source.ip()]).contains(&source.port()));
    }
}
