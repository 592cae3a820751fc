//! Single requests to a generic netlink family of the kernel, each on a socket of its own.

use std::io;

use netlink_packet_core::{
    ErrorBuffer, NLA_ALIGNTO, NLA_F_NESTED, NLA_HEADER_SIZE, NLM_F_ACK, NLM_F_REQUEST, NLMSG_DONE,
    NLMSG_ERROR, NetlinkBuffer, NlasIterator,
};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_GENERIC};

/// The family that resolves the names of families (`GENL_ID_CTRL`), its command and its attributes (`linux/genetlink.h`).
const CONTROLLER: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
const NETLINK_HEADER_BYTES: usize = 16;
const GENERIC_HEADER_BYTES: usize = 4;
/// The version of all families that are used here.
const VERSION: u8 = 1;

/// Encodes an attribute with its padding.
pub(super) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(NLA_HEADER_SIZE + value.len()).expect("attributes are short");
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(NLA_ALIGNTO), 0);
    bytes
}

/// Encodes an attribute with a zero-terminated string.
pub(super) fn string(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, &[text.as_bytes(), &[0]].concat())
}

/// Encodes an attribute that contains these encoded attributes.
pub(super) fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, &attributes.concat())
}

/// The types and values of encoded attributes, up to the first malformed one.
pub(super) fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    NlasIterator::new(bytes)
        .map_while(Result::ok)
        .map(|attribute| {
            let (kind, end) = (attribute.kind(), usize::from(attribute.length()));
            (kind, &attribute.into_inner()[NLA_HEADER_SIZE..end])
        })
}

/// The value of the first attribute of this type.
pub(super) fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(found, value)| (found == kind).then_some(value))
}

/// Sends a request with these encoded attributes, and returns the attributes of each reply. `flags` is 0 or `NLM_F_DUMP`.
///
/// # Errors
/// The kernel's error; [`io::ErrorKind::Unsupported`] if the kernel lacks the family.
pub(super) async fn request(
    family: &'static str,
    command: u8,
    flags: u16,
    attributes: Vec<u8>,
) -> io::Result<Vec<Vec<u8>>> {
    // The socket belongs to the network namespace of the calling thread.
    let mut socket = Socket::new(NETLINK_GENERIC)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    // The kernel executes a request during the system call, which can include loading a module.
    let exchanged = tokio::task::spawn_blocking(move || {
        let id = resolve(&socket, family)?;
        exchange(&socket, id, command, flags, &attributes)
    });
    exchanged.await?
}

/// The number of a family.
fn resolve(socket: &Socket, family: &str) -> io::Result<u16> {
    let name = string(CTRL_ATTR_FAMILY_NAME, family);
    let replies = match exchange(socket, CONTROLLER, CTRL_CMD_GETFAMILY, 0, &name) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(io::ErrorKind::Unsupported.into()),
        other => other,
    }?;
    let id = replies.iter().find_map(|r| find(r, CTRL_ATTR_FAMILY_ID));
    let id = id.and_then(|id| id.try_into().ok());
    Ok(u16::from_ne_bytes(id.ok_or(io::ErrorKind::InvalidData)?))
}

fn exchange(
    socket: &Socket,
    family: u16,
    command: u8,
    flags: u16,
    attributes: &[u8],
) -> io::Result<Vec<Vec<u8>>> {
    let generic_header: [u8; GENERIC_HEADER_BYTES] = [command, VERSION, 0, 0];
    let mut message = [&[0; NETLINK_HEADER_BYTES][..], &generic_header, attributes].concat();
    let length = u32::try_from(message.len()).expect("requests are short");
    let mut header = NetlinkBuffer::new(&mut message[..]);
    header.set_length(length);
    header.set_message_type(family);
    header.set_flags(NLM_F_REQUEST | NLM_F_ACK | flags);
    socket.send(&message, 0)?;

    let mut replies = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let reply = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?;
            // Both the acknowledgement and the end of a dump begin with a negative errno or 0.
            if matches!(reply.message_type(), NLMSG_ERROR | NLMSG_DONE) {
                let end = ErrorBuffer::new_checked(reply.payload()).map_err(io::Error::other)?;
                return match end.code() {
                    Some(code) => Err(io::Error::from_raw_os_error(-code.get())),
                    None => Ok(replies),
                };
            }
            let attributes = reply.payload().get(GENERIC_HEADER_BYTES..);
            replies.push(attributes.unwrap_or_default().to_vec());
            let length = (reply.length() as usize).next_multiple_of(NLA_ALIGNTO);
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::NLM_F_DUMP;

    use super::*;

    #[tokio::test]
    async fn the_kernel_lists_its_families_and_refuses_an_unknown_one() {
        let list = |family| request(family, CTRL_CMD_GETFAMILY, NLM_F_DUMP, Vec::new());
        let families = list("nlctrl").await.expect("every kernel has it");
        let mut names = families.iter().map(|f| find(f, CTRL_ATTR_FAMILY_NAME));
        assert!(names.any(|name| name == Some(b"nlctrl\0")));
        let error = list("no-such-family").await.expect_err("it is unknown");
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    }
}
