//! Lists the sockets on which programs of this network namespace wait for clients.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

use crate::Protocol;

/// The states of sockets in `/proc/net`.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

/// The listening TCP sockets and the unconnected UDP sockets, among which are those of clients.
pub fn listeners() -> Vec<(Protocol, SocketAddr)> {
    let sockets = |file: &str| {
        // A kernel without IPv6 lacks its files.
        let file = File::open(format!("/proc/thread-self/net/{file}")).into_iter();
        let lines = file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
        lines.filter_map(|line| parse_socket(&line))
    };
    // Listeners come first, so the connections of a busy node are not read.
    let tcp = ["tcp", "tcp6"].map(|file| sockets(file).take_while(|s| s.1 == TCP_LISTEN));
    let udp = ["udp", "udp6"].map(sockets).into_iter().flatten();
    let udp = udp.filter(|s| s.1 == UDP_UNCONNECTED);
    let tcp = tcp.into_iter().flatten().map(|s| (Protocol::Tcp, s.0));
    tcp.chain(udp.map(|s| (Protocol::Udp, s.0))).collect()
}

/// The local address and the state. Addresses are printed as words of 32 bits in the machine's byte
/// order.
fn parse_socket(line: &str) -> Option<(SocketAddr, String)> {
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
    let address = SocketAddr::new(ip.ok()?.to_canonical(), port);
    Some((address, fields.nth(1)?.to_owned()))
}
