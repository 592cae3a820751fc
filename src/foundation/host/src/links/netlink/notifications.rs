//! The kernel's notifications about links, addresses, routes and rules. Only their fixed headers
//! are read, because each pod and each route of another program causes some.

use std::io;

use netlink_packet_core::NetlinkBuffer;
use netlink_sys::{Socket, protocols::NETLINK_ROUTE};

/// `RTNLGRP_LINK`, and the groups of addresses, routes and rules of both families.
const GROUPS: [u32; 7] = [1, 5, 7, 8, 9, 11, 19];
const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_DELADDR: u16 = 21;
const RTM_DELROUTE: u16 = 25;
const RTM_DELRULE: u16 = 33;
/// What one call reads at most. The rest counts as a change.
const DATAGRAMS_MAX: usize = 10_000;

/// A subscription in the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct Notifications(Socket);

impl Notifications {
    pub(super) fn open() -> io::Result<Notifications> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.set_non_blocking(true)?;
        for group in GROUPS {
            socket.add_membership(group)?;
        }
        Ok(Notifications(socket))
    }

    /// Implements [`crate::Links::take_changes`].
    pub(super) fn take(&self, links: &[u32], route_protocol: u8) -> bool {
        let mut has_changed = false;
        for _ in 0..DATAGRAMS_MAX {
            match self.0.recv_from_full() {
                Ok((datagram, _)) => has_changed |= concerns(&datagram, links, route_protocol),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return has_changed,
                // The kernel has dropped notifications.
                Err(_) => has_changed = true,
            }
        }
        true
    }
}

/// A notification is a datagram of one message.
fn concerns(datagram: &[u8], links: &[u32], route_protocol: u8) -> bool {
    let Ok(message) = NetlinkBuffer::new_checked(datagram) else {
        return false;
    };
    // `ifinfomsg` and `ifaddrmsg` have the link's index here, and `rtmsg` its protocol.
    let [_, _, _, _, a, b, c, d, ..] = *message.payload() else {
        return false;
    };
    match message.message_type() {
        RTM_NEWLINK | RTM_DELLINK | RTM_DELADDR => {
            links.contains(&u32::from_ne_bytes([a, b, c, d]))
        }
        RTM_DELROUTE => b == route_protocol,
        RTM_DELRULE => true,
        _ => false,
    }
}
