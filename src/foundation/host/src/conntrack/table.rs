//! Lists and deletes entries of the connection tracking table over netlink.

use std::io;
use std::net::SocketAddr;

use kontiki_base::IpFamily;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NetlinkMessage, NetlinkPayload, Nla};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner};
use netlink_sys::Socket;

use crate::nft::netfilter;

pub(super) const TCP: Protocol = Protocol::Tcp;
pub(super) const UDP: Protocol = Protocol::Udp;
/// `CTA_ID` and `CTA_ZONE`. With them a deletion spares a later entry with the same addresses.
const IDENTITY_ATTRIBUTES: [u16; 2] = [12, 18];

/// A tracked connection of a protocol with ports.
pub(super) struct Entry {
    pub(super) protocol: Protocol,
    pub(super) client: SocketAddr,
    /// Where the client sends to.
    pub(super) destination: SocketAddr,
    /// Where replies come from: the destination after its translation.
    pub(super) server: SocketAddr,
    /// It always has the original tuple: a deletion without one would empty the table.
    identity: Vec<ConntrackAttribute>,
}

/// The protocol, the source and the destination.
fn parse_tuple(tuple: &[Tuple]) -> Option<(Protocol, SocketAddr, SocketAddr)> {
    let mut protocol = None;
    let (mut ips, mut ports) = ([None; 2], [None; 2]);
    for part in tuple {
        match part {
            Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                IPTuple::SourceAddress(ip) => ips[0] = Some(*ip),
                IPTuple::DestinationAddress(ip) => ips[1] = Some(*ip),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::Protocol(found) => protocol = Some(*found),
                ProtoTuple::SourcePort(port) => ports[0] = Some(*port),
                ProtoTuple::DestinationPort(port) => ports[1] = Some(*port),
                _ => {}
            }),
            _ => {}
        }
    }
    let address = |side: usize| Some(SocketAddr::new(ips[side]?, ports[side]?));
    Some((protocol?, address(0)?, address(1)?))
}

fn parse_entry(attributes: Vec<ConntrackAttribute>) -> Option<Entry> {
    let (mut original, mut reply, mut identity) = (None, None, Vec::new());
    for attribute in attributes {
        match &attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => {
                original = parse_tuple(tuple);
                identity.push(attribute);
            }
            ConntrackAttribute::CtaTupleReply(tuple) => reply = parse_tuple(tuple),
            _ if IDENTITY_ATTRIBUTES.contains(&attribute.kind()) => identity.push(attribute),
            _ => {}
        }
    }
    let (protocol, client, destination) = original?;
    Some(Entry {
        protocol,
        client,
        destination,
        server: reply?.1,
        identity,
    })
}

/// Sends a request, and passes on the entries of its response.
fn exchange(
    socket: &Socket,
    (family, flags): (IpFamily, u16),
    message: ConntrackMessage,
    mut on_entry: impl FnMut(Entry),
) -> io::Result<()> {
    let header = NetfilterHeader::new(netfilter::family(family), 0, 0);
    let mut request = Vec::new();
    netfilter::append_request(&mut request, flags, NetfilterMessage::new(header, message));
    socket.send(&request, 0)?;
    loop {
        for bytes in netfilter::messages(&socket.recv_from_full()?.0) {
            let message = NetlinkMessage::<NetfilterMessage>::deserialize(bytes);
            match message.map_err(io::Error::other)?.payload {
                NetlinkPayload::InnerMessage(NetfilterMessage {
                    inner: NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)),
                    ..
                }) => parse_entry(attributes).into_iter().for_each(&mut on_entry),
                NetlinkPayload::Error(e) if e.code.is_some() => return Err(e.to_io()),
                NetlinkPayload::Done(done) if done.code < 0 => {
                    return Err(io::Error::from_raw_os_error(-done.code));
                }
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(()),
                _ => {}
            }
        }
    }
}

/// The entries that `is_selected` is true for.
pub(super) async fn list(
    family: IpFamily,
    is_selected: impl Fn(&Entry) -> bool + Send + 'static,
) -> io::Result<Vec<Entry>> {
    let socket = netfilter::open()?;
    let read = move || {
        let (request, mut entries) = (ConntrackMessage::Get(Vec::new()), Vec::new());
        let keep = |entry| entries.extend(Some(entry).filter(&is_selected));
        exchange(&socket, (family, NLM_F_DUMP), request, keep)?;
        Ok(entries)
    };
    tokio::task::spawn_blocking(read).await?
}

/// Deletes the entries that `is_selected` is true for, and returns them.
pub(super) async fn delete(
    family: IpFamily,
    is_selected: impl Fn(&Entry) -> bool + Send + 'static,
) -> io::Result<Vec<Entry>> {
    let socket = netfilter::open()?;
    let entries = list(family, is_selected).await?;
    let delete = move || {
        for entry in &entries {
            let request = ConntrackMessage::Delete(entry.identity.clone());
            match exchange(&socket, (family, NLM_F_ACK), request, drop) {
                // It has expired since it was listed.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                other => other?,
            }
        }
        Ok(entries)
    };
    tokio::task::spawn_blocking(delete).await?
}
