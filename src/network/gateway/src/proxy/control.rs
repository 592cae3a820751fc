//! The control connection from the node agent to the proxy process: JSON lines over a Unix socket,
//! with listener sockets passed as file descriptors.

use std::collections::VecDeque;
use std::io::{Error, ErrorKind, IoSlice, IoSliceMut, Result, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use super::changes::ProxyConfigChange;

/// The longest line: a virtual host with some 100,000 routes.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 64 << 10;
/// The maximum number of file descriptors in one read.
const SOCKETS_MAX: usize = 16;

/// A message from the agent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ControlMessage {
    /// A configuration change. A new listener is accompanied by its socket.
    Change(ProxyConfigChange),
    /// Activates all changes. The process confirms with a newline.
    Commit,
    /// Sets the idle timeout of clients.
    IdleTimeout(Duration),
    /// Serves metrics on the accompanying socket.
    ServeMetrics,
    /// Asks for the observations of a source of routes. The process answers with a line of JSON.
    Observe(String),
    /// Asks for the text of the metrics. The process answers with a line of JSON.
    Metrics,
}

/// Sends a message, and a socket with it.
pub(crate) fn send(
    connection: &UnixStream,
    message: &ControlMessage,
    socket: Option<&OwnedFd>,
) -> Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    if line.len() > LINE_BYTES_MAX {
        return Err(Error::new(
            ErrorKind::InvalidData,
            "a part of the configuration is too long",
        ));
    }
    let mut sent = 0;
    if let Some(socket) = socket {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        let sockets = [socket.as_fd()];
        ancillary.push(SendAncillaryMessage::ScmRights(&sockets));
        sent = sendmsg(
            connection,
            &[IoSlice::new(&line)],
            &mut ancillary,
            SendFlags::NOSIGNAL,
        )?;
    }
    let mut connection = connection;
    connection.write_all(&line[sent..])
}

/// Receives messages in the order in which they were sent.
#[derive(Debug)]
pub(crate) struct ControlReceiver {
    connection: UnixStream,
    buffer: BytesMut,
    /// The length of the prefix of `buffer` that is known to contain no newline.
    searched_bytes: usize,
    sockets: VecDeque<OwnedFd>,
}

impl ControlReceiver {
    pub(crate) fn new(connection: UnixStream) -> ControlReceiver {
        ControlReceiver {
            connection,
            buffer: BytesMut::new(),
            searched_bytes: 0,
            sockets: VecDeque::new(),
        }
    }

    /// The next message; `None` after the agent has closed the connection.
    pub(crate) fn next(&mut self) -> Result<Option<ControlMessage>> {
        loop {
            let end = self.buffer[self.searched_bytes..]
                .iter()
                .position(|b| *b == b'\n');
            if let Some(end) = end {
                let line = self.buffer.split_to(self.searched_bytes + end);
                self.buffer.advance(1);
                self.searched_bytes = 0;
                return Ok(Some(serde_json::from_slice(&line)?));
            }
            self.searched_bytes = self.buffer.len();
            if self.searched_bytes > LINE_BYTES_MAX {
                return Err(Error::new(ErrorKind::InvalidData, "a line is too long"));
            }
            if self.receive()? == 0 {
                return Ok(None);
            }
        }
    }

    /// The socket that came with the last message.
    pub(crate) fn take_socket(&mut self) -> Option<OwnedFd> {
        self.sockets.pop_front()
    }

    fn receive(&mut self) -> Result<usize> {
        let filled = self.buffer.len();
        self.buffer.resize(filled + READ_BYTES, 0);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let received = loop {
            let mut parts = [IoSliceMut::new(&mut self.buffer[filled..])];
            match recvmsg(
                &self.connection,
                &mut parts,
                &mut ancillary,
                RecvFlags::CMSG_CLOEXEC,
            ) {
                Err(rustix::io::Errno::INTR) => {}
                received => break received,
            }
        };
        let count = received.as_ref().map_or(0, |r| r.bytes);
        self.buffer.truncate(filled + count);
        received?;
        for message in ancillary.drain() {
            if let RecvAncillaryMessage::ScmRights(sockets) = message {
                self.sockets.extend(sockets);
            }
        }
        Ok(count)
    }

    /// Answers [`ControlMessage::Observe`] or [`ControlMessage::Metrics`].
    pub(crate) fn answer(&mut self, answer: &impl Serialize) -> Result<()> {
        let mut line = serde_json::to_vec(answer)?;
        line.push(b'\n');
        self.connection.write_all(&line)
    }

    /// Confirms that the changes are active.
    pub(crate) fn confirm_commit(&mut self) -> Result<()> {
        self.connection.write_all(b"\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_come_with_their_messages() {
        let (agent, process) = UnixStream::pair().expect("a connection");
        let mut receiver = ControlReceiver::new(process);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
        let address = listener.local_addr().expect("an address");
        let socket = OwnedFd::from(listener);
        send(&agent, &ControlMessage::Commit, None).expect("sent");
        send(&agent, &ControlMessage::ServeMetrics, Some(&socket)).expect("sent");
        drop(agent);
        assert!(matches!(receiver.next(), Ok(Some(ControlMessage::Commit))));
        assert!(matches!(
            receiver.next(),
            Ok(Some(ControlMessage::ServeMetrics))
        ));
        let received = std::net::TcpListener::from(receiver.take_socket().expect("a socket"));
        assert_eq!(received.local_addr().expect("an address"), address);
        assert!(matches!(receiver.next(), Ok(None)));
    }
}
