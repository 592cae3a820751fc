//! Sends netlink requests and reads their responses, one at a time. A library of typed messages
//! would be larger than the rest of the plugin.

use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::{Errno, Result, retry_on_intr};
use rustix::net::{self, AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

const REQUEST: u16 = 0x1;
const ACK: u16 = 0x4;
const DUMP: u16 = 0x300;
/// `NLM_F_CREATE | NLM_F_EXCL`
pub(crate) const CREATE: u16 = 0x600;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const HEADER_BYTES: usize = 16;
const NESTED: u16 = 0x8000;
/// The bits of an attribute's type that are not flags.
const TYPE_MASK: u16 = 0x3fff;
/// The kernel's limit for a part of a dump. A longer message is an error.
const DATAGRAM_BYTES_MAX: usize = 32 << 10;

/// The payload of a message: a header of fixed size, and attributes.
pub(crate) struct Message(Vec<u8>);

impl Message {
    pub(crate) fn new(header: &[u8]) -> Message {
        Message(header.to_vec())
    }

    pub(crate) fn bytes(mut self, kind: u16, value: &[u8]) -> Message {
        let length = u16::try_from(value.len() + 4).expect("attributes are short");
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub(crate) fn text(self, kind: u16, value: &str) -> Message {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub(crate) fn number(self, kind: u16, value: u32) -> Message {
        self.bytes(kind, &value.to_ne_bytes())
    }

    pub(crate) fn address(self, kind: u16, value: IpAddr) -> Message {
        match value {
            IpAddr::V4(ip) => self.bytes(kind, &ip.octets()),
            IpAddr::V6(ip) => self.bytes(kind, &ip.octets()),
        }
    }

    pub(crate) fn nested(self, kind: u16, value: &Message) -> Message {
        self.bytes(kind | NESTED, &value.0)
    }
}

/// The value of an attribute in a list of attributes.
pub(crate) fn attribute(mut list: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(list, 0)?));
        let value = list.get(4..length)?;
        if u16::from_ne_bytes(field(list, 2)?) & TYPE_MASK == kind {
            return Some(value);
        }
        list = list.get(length.next_multiple_of(4)..)?;
    }
}

/// The bytes at an offset.
pub(crate) fn field<const BYTES: usize>(bytes: &[u8], offset: usize) -> Option<[u8; BYTES]> {
    bytes.get(offset..)?.first_chunk().copied()
}

pub(crate) fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// `AF_INET` or `AF_INET6`.
pub(crate) fn family(address: IpAddr) -> u8 {
    if address.is_ipv4() { 2 } else { 10 }
}

/// It stays in the network namespace in which it was opened.
pub(crate) struct Socket(OwnedFd);

impl Socket {
    /// `None` is the protocol for links and routes.
    pub(crate) fn open(protocol: Option<Protocol>) -> Result<Socket> {
        let flags = SocketFlags::CLOEXEC;
        net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol).map(Socket)
    }

    /// Sends a request, and waits until the kernel has carried it out.
    pub(crate) fn change(&self, kind: u16, flags: u16, message: &Message) -> Result<()> {
        self.exchange(kind, flags | ACK, message, &mut |_| {})
    }

    /// The payload of the response.
    pub(crate) fn get(&self, kind: u16, message: &Message) -> Result<Vec<u8>> {
        let mut found = Vec::new();
        self.exchange(kind, ACK, message, &mut |payload| found = payload.to_vec())?;
        Ok(found)
    }

    /// The objects for which `parse` returns something.
    pub(crate) fn dump<T>(
        &self,
        kind: u16,
        message: &Message,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>> {
        let mut all = Vec::new();
        self.exchange(kind, DUMP, message, &mut |payload| {
            all.extend(parse(payload));
        })?;
        Ok(all)
    }

    fn exchange(
        &self,
        kind: u16,
        flags: u16,
        message: &Message,
        on_payload: &mut dyn FnMut(&[u8]),
    ) -> Result<()> {
        let length = u32::try_from(HEADER_BYTES + message.0.len()).expect("requests are short");
        let request = [
            &length.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &(flags | REQUEST).to_ne_bytes(),
            &[0; 8],
            &message.0,
        ];
        let request = request.concat();
        retry_on_intr(|| net::send(&self.0, &request, SendFlags::empty()))?;
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        loop {
            let (_, length) = retry_on_intr(|| net::recv(&self.0, &mut buffer, RecvFlags::TRUNC))?;
            let mut rest = buffer.get(..length).ok_or(Errno::MSGSIZE)?;
            while let Some((length, kind)) = field(rest, 0).zip(field(rest, 4)) {
                let length = u32::from_ne_bytes(length) as usize;
                let payload = rest.get(HEADER_BYTES..length).ok_or(Errno::BADMSG)?;
                if let NLMSG_ERROR | NLMSG_DONE = u16::from_ne_bytes(kind) {
                    return match field(payload, 0).map_or(0, i32::from_ne_bytes) {
                        code @ ..0 => Err(Errno::from_raw_os_error(-code)),
                        _ => Ok(()),
                    };
                }
                on_payload(payload);
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}
