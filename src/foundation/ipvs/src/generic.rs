//! Single requests to other generic netlink families, such as `wireguard` or `ethtool`, each on a
//! socket of its own.

use std::io;

use netlink_packet_core::NlaBuffer;
use rustix::io::Errno;

use crate::connection::{BatchPosition, ExchangeError, NetlinkConnection};
use crate::socket::Socket;
use crate::wire::{AttributeValue, NetlinkWriter};

/// The family version that is sent in every request.
const VERSION: u8 = 1;

/// Encodes an attribute with its padding.
///
/// # Panics
/// The attribute has 64 KiB or more.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut writer = NetlinkWriter::default();
    writer.attribute(kind, value);
    writer.bytes().to_vec()
}

/// Encodes an attribute with a zero-terminated string.
pub fn string(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, &[text.as_bytes(), &[0]].concat())
}

/// Encodes an attribute that contains these encoded attributes, with the flag `NLA_F_NESTED` that
/// newer families require.
pub fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = attribute(kind, &attributes.concat());
    NlaBuffer::new(&mut bytes[..]).set_nested_flag();
    bytes
}

/// Executes a command with these encoded attributes, in the network namespace of the calling
/// thread.
///
/// # Errors
/// The kernel's error; [`io::ErrorKind::Unsupported`] if the kernel lacks the family.
pub async fn run(family: &str, command: u8, attributes: &[u8]) -> io::Result<()> {
    let (mut connection, id) = connect(family).await?;
    let mut requests = connection.new_batch(id, VERSION);
    requests.push(command, BatchPosition::Last, |writer| {
        writer.raw(attributes);
    });
    let mut result = Ok(());
    let on_refusal = |_, errno| result = Err(io::Error::from_raw_os_error(errno));
    let exchanged = connection.exchange(requests, on_refusal).await;
    exchanged.map_err(to_io_error).and(result)
}

/// Requests a list (`NLM_F_DUMP`) with these encoded attributes, and returns the attributes of each
/// reply.
///
/// # Errors
/// As [`run`].
pub async fn dump(family: &str, command: u8, attributes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let (mut connection, id) = connect(family).await?;
    let mut replies = Vec::new();
    let read = |reply: AttributeValue<'_>| {
        replies.push(reply.0.to_vec());
        Ok(())
    };
    let listed = connection.list(
        (id, VERSION),
        command,
        |writer| writer.raw(attributes),
        read,
    );
    listed.await.map_err(to_io_error)?;
    Ok(replies)
}

/// Opens a connection in the network namespace of the calling thread (`None`), and looks up the ID
/// of the family.
async fn connect(family: &str) -> io::Result<(NetlinkConnection, u16)> {
    let mut connection = NetlinkConnection::new(Socket::open(None)?);
    match connection.family_id(family).await {
        Ok(id) => Ok((connection, id)),
        Err(ExchangeError::Refused(errno)) if errno == Errno::NOENT.raw_os_error() => {
            Err(io::ErrorKind::Unsupported.into())
        }
        Err(error) => Err(to_io_error(error)),
    }
}

/// The failure of an exchange as an I/O error, which keeps the errno of a refusal.
pub(crate) fn to_io_error(error: ExchangeError) -> io::Error {
    match error {
        ExchangeError::Io(error) => error,
        ExchangeError::Refused(errno) => io::Error::from_raw_os_error(errno),
        ExchangeError::Malformed(what) => io::Error::other(what),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::control::{ATTR_FAMILY_NAME, GET_FAMILY};

    #[tokio::test]
    async fn the_kernel_lists_its_families_and_refuses_an_unknown_one() {
        let families = dump("nlctrl", GET_FAMILY, &[]).await;
        let families = families.expect("every kernel has it");
        let mut all = families
            .iter()
            .flat_map(|f| AttributeValue(f).attributes().flatten());
        assert!(all.any(|(kind, name)| kind == ATTR_FAMILY_NAME && name.0 == b"nlctrl\0"));
        let error = dump("no-such-family", GET_FAMILY, &[]).await;
        assert_eq!(
            error.expect_err("unknown").kind(),
            io::ErrorKind::Unsupported
        );
    }

    #[tokio::test]
    async fn a_command_returns_the_error_of_the_kernel() {
        let name = |text| string(ATTR_FAMILY_NAME, text);
        let known = run("nlctrl", GET_FAMILY, &name("nlctrl")).await;
        known.expect("every kernel has it");
        let error = run("nlctrl", GET_FAMILY, &name("no-such-family")).await;
        assert_eq!(error.expect_err("unknown").kind(), io::ErrorKind::NotFound);
    }
}
