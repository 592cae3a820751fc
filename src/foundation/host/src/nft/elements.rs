//! The elements of nftables sets and maps, and a fast way to change them in the kernel over
//! netlink.
//!
//! Starting `nft` takes some milliseconds for each change, and more with each chain, because it
//! reads the existing rule set. A netlink message takes a tenth of a millisecond.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::IpFamily;
use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, ListAttribute, NfTablesMessage,
    SetElementAttribute, SetElementList, SetElementMessage, TableAttribute, TableMessage,
    Verdict as VerdictCode, VerdictAttribute,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::Socket;
use parking_lot::Mutex;

use super::ChainState;
use super::netfilter::{self, append_request};

/// `NF_DROP`.
const POLICY_DROP: u32 = 0;
/// The netfilter subsystem of nftables in batch messages (`NFNL_SUBSYS_NFTABLES`).
const SUBSYSTEM: u16 = 10;
/// The attribute type of plain data (`NFTA_DATA_VALUE`).
const DATA_VALUE: u16 = 1;
/// The maximum number of elements in one netlink message. It follows from the 16-bit length of the
/// attribute that contains them.
const ELEMENTS_PER_MESSAGE: usize = 250;
/// The largest batch that a socket accepts. Larger changes use the `nft` program.
pub(super) const BATCH_BYTES_MAX: usize = 150_000;

/// A field of a key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ElementField {
    /// An address of the table's family.
    Ip(IpAddr),
    /// The number of a transport protocol.
    Protocol(u8),
    /// A port.
    Port(u16),
    /// An address range, for interval sets.
    Range(IpNet),
    /// An integer, as returned by `numgen` and `jhash`.
    Number(u32),
}

impl ElementField {
    /// Appends the representation in the kernel's registers, padded to four bytes. For a range it
    /// is the first address.
    fn write(self, out: &mut Vec<u8>) {
        match self {
            ElementField::Ip(IpAddr::V4(ip)) => out.extend(ip.octets()),
            ElementField::Ip(IpAddr::V6(ip)) => out.extend(ip.octets()),
            ElementField::Range(range) => ElementField::Ip(range.network()).write(out),
            ElementField::Protocol(p) => out.extend([p, 0, 0, 0]),
            ElementField::Port(p) => out.extend(p.to_be_bytes().into_iter().chain([0, 0])),
            ElementField::Number(n) => out.extend(n.to_ne_bytes()),
        }
    }
}

fn bytes(fields: impl Iterator<Item = ElementField>) -> Vec<u8> {
    let mut out = Vec::new();
    fields.for_each(|field| field.write(&mut out));
    out
}

impl fmt::Display for ElementField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ElementField::Ip(ip) => ip.fmt(f),
            ElementField::Range(range) => range.fmt(f),
            ElementField::Protocol(6) => f.write_str("tcp"),
            ElementField::Protocol(17) => f.write_str("udp"),
            ElementField::Protocol(132) => f.write_str("sctp"),
            ElementField::Protocol(p) => p.fmt(f),
            ElementField::Port(p) => p.fmt(f),
            ElementField::Number(n) => n.fmt(f),
        }
    }
}

/// The value of an element.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElementValue {
    /// No value: an element of a set.
    None,
    /// The fields of a map value.
    Fields(Vec<ElementField>),
    /// A goto verdict to this chain.
    Goto(String),
    /// A drop verdict.
    Drop,
}

/// An element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    /// The name of the set or map.
    pub set: Cow<'static, str>,
    /// The key.
    pub key: Vec<ElementField>,
    /// The value.
    pub value: ElementValue,
}

struct Joined<'a>(&'a [ElementField]);

impl fmt::Display for Joined<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, field) in self.0.iter().enumerate() {
            if i > 0 {
                f.write_str(" . ")?;
            }
            field.fmt(f)?;
        }
        Ok(())
    }
}

impl Element {
    /// The key in nft syntax, as in `10.96.0.1 . tcp . 443`.
    pub fn key_text(&self) -> String {
        Joined(&self.key).to_string()
    }
}

/// Key and value in nft syntax, as in `10.96.0.1 . tcp . 443 : goto x`.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Joined(&self.key).fmt(f)?;
        match &self.value {
            ElementValue::None => Ok(()),
            ElementValue::Fields(fields) => write!(f, " : {}", Joined(fields)),
            ElementValue::Goto(chain) => write!(f, " : goto {chain}"),
            ElementValue::Drop => f.write_str(" : drop"),
        }
    }
}

/// The nft commands that delete and then add these elements.
pub fn to_commands(table: &str, delete: &[Element], add: &[Element]) -> String {
    let mut out = String::new();
    let mut append = |verb: &str, elements: &[Element], text: fn(&Element) -> String| {
        for chunk in elements
            .chunk_by(|a, b| a.set == b.set)
            .flat_map(|same| same.chunks(ELEMENTS_PER_MESSAGE))
        {
            let list: Vec<String> = chunk.iter().map(text).collect();
            let (set, list) = (&chunk[0].set, list.join(", "));
            out.push_str(&format!("{verb} element {table} {set} {{ {list} }}\n"));
        }
    };
    append("delete", delete, Element::key_text);
    append("add", add, Element::to_string);
    out
}

fn data(fields: &[ElementField]) -> DataAttribute {
    DataAttribute::Value(bytes(fields.iter().copied()))
}

/// The end of the interval, if the key contains a range.
fn interval_end(key: &[ElementField]) -> Option<SetElementAttribute> {
    key.iter().find(|f| matches!(f, ElementField::Range(_)))?;
    let last = key.iter().map(|f| match f {
        ElementField::Range(range) => ElementField::Ip(range.broadcast()),
        other => *other,
    });
    let value = DefaultNla::new(DATA_VALUE, bytes(last));
    Some(SetElementAttribute::KeyEnd(vec![value]))
}

fn attributes(element: &Element, with_value: bool) -> ListAttribute<SetElementAttribute> {
    let mut list = vec![SetElementAttribute::Key(data(&element.key))];
    list.extend(interval_end(&element.key));
    let verdict = |v| SetElementAttribute::Data(DataAttribute::Verdict(v));
    match &element.value {
        ElementValue::Fields(fields) if with_value => {
            list.push(SetElementAttribute::Data(data(fields)));
        }
        ElementValue::Goto(chain) if with_value => list.push(verdict(vec![
            VerdictAttribute::Code(VerdictCode::Goto),
            VerdictAttribute::Chain(chain.clone()),
        ])),
        ElementValue::Drop if with_value => {
            // 0 is `NF_DROP`.
            list.push(verdict(vec![VerdictAttribute::Code(VerdictCode::Other(0))]));
        }
        _ => {}
    }
    ListAttribute::Element(list)
}

/// The netlink batch that deletes and then adds these elements of a table atomically.
fn batch(family: IpFamily, table: &str, delete: &[Element], add: &[Element]) -> Vec<u8> {
    let family = netfilter::family(family);
    let mut out = Vec::new();
    let mut append = |flags, message| append_request(&mut out, flags, message);
    let batch_message = |inner: ControlMessage| {
        let family = NetfilterProtoFamily::Unspec;
        NetfilterMessage::new(NetfilterHeader::new(family, 0, SUBSYSTEM), inner)
    };
    append(0, batch_message(ControlMessage::BatchBegin));
    let changes = [(delete, false), (add, true)];
    let parts: Vec<(&[Element], bool)> = changes
        .iter()
        .flat_map(|(elements, is_add)| {
            elements
                .chunk_by(|a, b| a.set == b.set)
                .flat_map(|same| same.chunks(ELEMENTS_PER_MESSAGE))
                .map(|chunk| (chunk, *is_add))
        })
        .collect();
    for (i, (chunk, is_add)) in parts.iter().enumerate() {
        let list = SetElementMessage {
            attributes: vec![
                SetElementList::Table(table.to_owned()),
                SetElementList::Set(chunk[0].set.to_string()),
                SetElementList::Elements(chunk.iter().map(|e| attributes(e, *is_add)).collect()),
            ],
        };
        let message = if *is_add {
            NfTablesMessage::NewSetElement(list)
        } else {
            NfTablesMessage::DeleteSetElement(list)
        };
        let create = if *is_add { NLM_F_CREATE } else { 0 };
        // The kernel acknowledges only messages with this flag. The last message is acknowledged
        // for the whole batch.
        let ack = if i + 1 == parts.len() { NLM_F_ACK } else { 0 };
        let header = NetfilterHeader::new(family, 0, 0);
        append(create | ack, NetfilterMessage::new(header, message));
    }
    append(0, batch_message(ControlMessage::BatchEnd));
    out
}

/// A netfilter socket in the network namespace in which it was opened.
pub(super) struct ElementSocket(Mutex<Socket>);

impl ElementSocket {
    pub(super) fn open() -> std::io::Result<ElementSocket> {
        let socket = netfilter::open()?;
        // The kernel queues all responses before `send` returns. A blocking read after the last one
        // would never end.
        socket.set_non_blocking(true)?;
        Ok(ElementSocket(Mutex::new(socket)))
    }

    pub(super) fn chain_state(
        &self,
        family: &str,
        table: &str,
        chain: &str,
    ) -> std::io::Result<ChainState> {
        let attributes = vec![
            ChainAttribute::Table(table.to_owned()),
            ChainAttribute::Name(chain.to_owned()),
        ];
        let mut state = ChainState::default();
        let request = NfTablesMessage::GetChain(ChainMessage { attributes });
        let Some(NfTablesMessage::NewChain(chain)) = self.get(family, request)? else {
            return Ok(state);
        };
        for attribute in chain.attributes {
            match attribute {
                ChainAttribute::Use(rules) => state.rules = rules,
                ChainAttribute::Policy(policy) => state.drops = policy == POLICY_DROP,
                _ => {}
            }
        }
        let attributes = vec![TableAttribute::Name(table.to_owned())];
        let request = NfTablesMessage::GetTable(TableMessage { attributes });
        if let Some(NfTablesMessage::NewTable(table)) = self.get(family, request)? {
            for attribute in table.attributes {
                if let TableAttribute::Handle(handle) = attribute {
                    state.table_handle = handle;
                }
            }
        }
        Ok(state)
    }

    /// Requests one object; `None` if it does not exist.
    fn get(
        &self,
        family: &str,
        message: NfTablesMessage,
    ) -> std::io::Result<Option<NfTablesMessage>> {
        let family = match family {
            "ip" => NetfilterProtoFamily::IPv4,
            "ip6" => NetfilterProtoFamily::IPv6,
            "inet" => NetfilterProtoFamily::Inet,
            "bridge" => NetfilterProtoFamily::Bridge,
            "arp" => NetfilterProtoFamily::ARP,
            _ => return Err(std::io::ErrorKind::Unsupported.into()),
        };
        let header = NetfilterHeader::new(family, 0, 0);
        let mut request = Vec::new();
        append_request(&mut request, 0, NetfilterMessage::new(header, message));
        let socket = self.0.lock();
        socket.send(&request, 0)?;
        let response = NetlinkMessage::<NetfilterMessage>::deserialize(&socket.recv_from_full()?.0);
        match response.map_err(std::io::Error::other)?.payload {
            NetlinkPayload::InnerMessage(NetfilterMessage {
                inner: NetfilterMessageInner::NfTables(object),
                ..
            }) => Ok(Some(object)),
            NetlinkPayload::Error(e) if e.to_io().kind() == std::io::ErrorKind::NotFound => {
                Ok(None)
            }
            NetlinkPayload::Error(e) => Err(e.to_io()),
            _ => Err(std::io::ErrorKind::InvalidData.into()),
        }
    }

    /// Applies the change; `None` if it is too large for a netlink batch.
    pub(super) fn change(
        &self,
        family: IpFamily,
        table: &str,
        delete: &[Element],
        add: &[Element],
    ) -> Option<std::io::Result<()>> {
        let bytes = batch(family, table, delete, add);
        (bytes.len() <= BATCH_BYTES_MAX).then(|| {
            let socket = self.0.lock();
            socket.send(&bytes, 0)?;
            read_responses(&socket)
        })
    }
}

/// Reads all responses to a batch and returns the first error.
fn read_responses(socket: &Socket) -> std::io::Result<()> {
    let (mut result, mut has_response) = (Ok(()), false);
    loop {
        let bytes = match socket.recv_from_full() {
            Ok((bytes, _)) => bytes,
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock && has_response => return result,
            Err(e) => return Err(e),
        };
        for message in netfilter::messages(&bytes) {
            let message = NetlinkMessage::<NetfilterMessage>::deserialize(message);
            if let Ok(NetlinkPayload::Error(e)) = message.map(|m| m.payload) {
                has_response = true;
                if e.code.is_some() && result.is_ok() {
                    result = Err(e.to_io());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn element(set: &'static str, last: u8, value: ElementValue) -> Element {
        let key = vec![
            ElementField::Ip([10, 96, 0, last].into()),
            ElementField::Protocol(6),
            ElementField::Port(80),
        ];
        let set = set.into();
        Element { set, key, value }
    }

    #[test]
    fn elements_are_formatted_as_nft_commands() {
        let target = ElementValue::Fields(vec![
            ElementField::Ip([10, 0, 0, 1].into()),
            ElementField::Port(8080),
        ]);
        let text = to_commands(
            "ip t",
            &[element("a", 1, ElementValue::Drop)],
            &[
                element("a", 1, ElementValue::Goto("c".into())),
                element("a", 2, ElementValue::Drop),
                element("b", 1, target),
                element("s", 1, ElementValue::None),
            ],
        );
        let want = "delete element ip t a { 10.96.0.1 . tcp . 80 }\n\
                    add element ip t a { 10.96.0.1 . tcp . 80 : goto c, 10.96.0.2 . tcp . 80 : drop }\n\
                    add element ip t b { 10.96.0.1 . tcp . 80 : 10.0.0.1 . 8080 }\n\
                    add element ip t s { 10.96.0.1 . tcp . 80 }\n";
        assert_eq!(text, want);
    }
}
