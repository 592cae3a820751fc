//! Deletes tracked UDP flows that no longer lead to the pod of their host port. A client that keeps
//! sending would otherwise never meet the new rules. The constants are those of
//! `linux/netfilter/nfnetlink_conntrack.h`.

use std::net::{IpAddr, SocketAddr};

use rustix::io::{Errno, Result};
use rustix::net::netlink::NETFILTER;

use super::rules::Forward;
use crate::links::Links;
use crate::netlink::{self, Message, Socket, attribute, field};
use crate::request::Protocol;

const IPCTNL_MSG_CT_GET: u16 = 0x101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
/// The attributes of one side of a tuple: its address in IPv4 and in IPv6, and its port.
const SOURCE: [u16; 3] = [1, 3, 2];
const DESTINATION: [u16; 3] = [2, 4, 3];
const UDP: u8 = 17;
const HEADER_BYTES: usize = 4;

/// Deletes the flows to the ports of `changed` that `current` would send elsewhere. A failure is
/// only logged, as the flows also expire.
pub(super) fn forget_stale_flows(host: &Links, changed: &[Forward], current: &[Forward]) {
    if changed
        .iter()
        .any(|forward| forward.protocol == Protocol::Udp)
        && let Err(e) = delete_flows(host, changed, current)
    {
        eprintln!("cannot delete the UDP flows of host ports: {e}");
    }
}

fn delete_flows(host: &Links, changed: &[Forward], current: &[Forward]) -> Result<()> {
    let local = host.addresses(None)?;
    let is_local =
        |ip: IpAddr| ip.is_loopback() || local.iter().any(|address| address.addr() == ip);
    let socket = Socket::open(Some(NETFILTER))?;
    let deletions = socket.dump(
        IPCTNL_MSG_CT_GET,
        &Message::new(&[0; HEADER_BYTES]),
        |payload| {
            let (header, flow) = payload.split_at_checked(HEADER_BYTES)?;
            let original = attribute(flow, CTA_TUPLE_ORIG)?;
            let destination = udp_address(original, DESTINATION)?;
            let server = udp_address(attribute(flow, CTA_TUPLE_REPLY)?, SOURCE)?;
            let is_stale = pod_for(changed, destination).is_some()
                && is_local(destination.ip())
                && pod_for(current, destination) != Some(server);
            if !is_stale {
                return None;
            }
            // Without a tuple, the request would empty the table.
            let mut message = Message::new(header).nested(CTA_TUPLE_ORIG, &Message::new(original));
            for kind in [CTA_ID, CTA_ZONE] {
                if let Some(value) = attribute(flow, kind) {
                    message = message.bytes(kind, value);
                }
            }
            Some(message)
        },
    )?;
    for message in deletions {
        match socket.change(IPCTNL_MSG_CT_DELETE, 0, &message) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

fn pod_for(forwards: &[Forward], destination: SocketAddr) -> Option<SocketAddr> {
    let found = forwards.iter().find(|forward| {
        forward.protocol == Protocol::Udp
            && forward.host_port == destination.port()
            && forward.pod.is_ipv4() == destination.is_ipv4()
            && forward.host_ip.is_none_or(|ip| ip == destination.ip())
    });
    found.map(|forward| forward.pod)
}

/// One side of a tuple; `None` for other protocols.
fn udp_address(tuple: &[u8], [v4, v6, port]: [u16; 3]) -> Option<SocketAddr> {
    let ports = attribute(tuple, CTA_TUPLE_PROTO)?;
    attribute(ports, CTA_PROTO_NUM).filter(|number| *number == [UDP])?;
    let addresses = attribute(tuple, CTA_TUPLE_IP)?;
    let address = attribute(addresses, v4).or_else(|| attribute(addresses, v6))?;
    let port = u16::from_be_bytes(field(attribute(ports, port)?, 0)?);
    Some(SocketAddr::new(netlink::parse_address(address)?, port))
}
