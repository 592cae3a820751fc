//! Publishes the ports on which programs of this machine listen, so that a tenant's load balancer
//! does not take their traffic on the node's addresses.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::reserved_ports::{self, LISTENING_PORTS_ANNOTATION};
use kontiki_base::Tasks;
use kontiki_installation::KontikiConfig;
use kontiki_reconcile::{Api, NodeField, NodePatcher};

const INTERVAL: Duration = Duration::from_secs(30);
const PORTS_MAX: usize = 512;
/// The UDP sockets of clients look like those of servers, and have ports from here on.
const EPHEMERAL_PORTS_START: u16 = 32768;
/// The states of sockets in `/proc/net`.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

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
    let sockets = |file: &str| {
        // A kernel without IPv6 lacks its files.
        let file = File::open(format!("/proc/thread-self/net/{file}")).into_iter();
        let lines = file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
        lines.filter_map(|line| parse_socket(&line))
    };
    // Listeners come first, so the connections of a busy node are not read.
    let tcp = ["tcp", "tcp6"].map(|file| sockets(file).take_while(|s| s.2 == TCP_LISTEN));
    let udp = ["udp", "udp6"].map(sockets).into_iter().flatten();
    let udp = udp.filter(|s| s.2 == UDP_UNCONNECTED && s.1 < EPHEMERAL_PORTS_START);
    let tcp = tcp.into_iter().flatten().map(|socket| ("TCP", socket));
    tcp.chain(udp.map(|socket| ("UDP", socket)))
        .filter(|(_, (ip, ..))| ip.is_unspecified() || node_ips.contains(ip))
        .filter(|(protocol, (_, port, _))| reserved_ports::component(protocol, *port).is_none())
        .map(|(_, (_, port, _))| port)
        .collect()
}

/// The local address, the local port and the state. Addresses are printed as words of 32 bits in
/// the machine's byte order.
fn parse_socket(line: &str) -> Option<(IpAddr, u16, String)> {
    let mut fields = line.split_whitespace();
    let (address, port) = fields.nth(1)?.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = ip.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    let port = u16::from_str_radix(port, 16).ok()?;
    Some((ip.ok()?.to_canonical(), port, fields.nth(1)?.to_owned()))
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
