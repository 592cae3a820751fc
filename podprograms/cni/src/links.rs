//! The links, addresses and routes of a network namespace. The constants are those of
//! `linux/rtnetlink.h`, `linux/if_link.h` and `linux/if_addr.h`.

use std::fmt;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use ipnet::IpNet;
use rustix::io::{Errno, Result};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::netlink::{self, CREATE, Message, Socket, attribute, field};

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const RTM_NEWROUTE: u16 = 24;
const IFF_UP: u32 = 0x1;
const IFF_RUNNING: u32 = 0x40;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_NUM_TX_QUEUES: u16 = 31;
const IFLA_NUM_RX_QUEUES: u16 = 32;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const IFLA_BRPORT_MODE: u16 = 4;
const VETH_INFO_PEER: u16 = 1;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_BROADCAST: u16 = 4;
const IFA_F_NODAD: u8 = 0x2;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RT_TABLE_MAIN: u8 = 254;
const RTPROT_BOOT: u8 = 3;
const RTN_UNICAST: u8 = 1;
const LINK_HEADER_BYTES: usize = 16;
const ADDRESS_HEADER_BYTES: usize = 8;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Mac([u8; 6]);

impl Mac {
    /// A locally administered unicast address.
    pub(crate) fn random() -> Result<Mac> {
        let mut bytes = [0; 6];
        getrandom(&mut bytes, GetRandomFlags::empty())?;
        bytes[0] = bytes[0] & 0xfe | 0x02;
        Ok(Mac(bytes))
    }

    pub(crate) fn parse(text: &str) -> Option<Mac> {
        let bytes = text
            .split([':', '-'])
            .map(|byte| u8::from_str_radix(byte, 16).ok());
        Some(Mac(bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()?))
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) mac: Mac,
    pub(crate) is_up: bool,
    /// Whether it is up, and the kernel has processed its carrier.
    pub(crate) is_running: bool,
    pub(crate) is_bridge: bool,
    pub(crate) has_alias: bool,
    pub(crate) master: Option<u32>,
}

impl Link {
    fn parse(payload: &[u8]) -> Option<Link> {
        let flags = u32::from_ne_bytes(field(payload, 8)?);
        let get = |kind| attribute(payload.get(LINK_HEADER_BYTES..)?, kind);
        let kind = get(IFLA_LINKINFO).and_then(|info| attribute(info, IFLA_INFO_KIND));
        Some(Link {
            index: u32::from_ne_bytes(field(payload, 4)?),
            mac: Mac(get(IFLA_ADDRESS)
                .and_then(|mac| field(mac, 0))
                .unwrap_or_default()),
            is_up: flags & IFF_UP != 0,
            is_running: flags & IFF_RUNNING != 0,
            is_bridge: kind == Some(b"bridge\0"),
            has_alias: get(IFLA_IFALIAS).is_some(),
            master: get(IFLA_MASTER)
                .and_then(|m| field(m, 0))
                .map(u32::from_ne_bytes),
        })
    }
}

/// One end of a veth pair.
pub(crate) struct VethEnd<'a> {
    pub(crate) name: &'a str,
    pub(crate) mac: Mac,
}

/// A request about a link, which also sets it up or down unless `is_up` is `None`.
fn link_message(name: &str, is_up: Option<bool>) -> Message {
    let flags = if is_up == Some(true) { IFF_UP } else { 0 };
    let changed = if is_up.is_some() { IFF_UP } else { 0 };
    let header = [[0; 4], [0; 4], flags.to_ne_bytes(), changed.to_ne_bytes()];
    Message::new(header.as_flattened()).text(IFLA_IFNAME, name)
}

fn address_message(index: u32, address: IpNet) -> Message {
    // The plugin allocates the addresses. Their detection would delay each pod by a second.
    let flags = if address.addr().is_ipv6() {
        IFA_F_NODAD
    } else {
        0
    };
    let start = [
        netlink::family(address.addr()),
        address.prefix_len(),
        flags,
        0,
    ];
    Message::new([start, index.to_ne_bytes()].as_flattened())
        .address(IFA_LOCAL, address.addr())
        .address(IFA_ADDRESS, address.addr())
}

/// Whether the request had an effect: false if it has failed with `expected`.
fn unless(expected: Errno, result: Result<()>) -> Result<bool> {
    match result {
        Err(e) if e == expected => Ok(false),
        other => other.map(|()| true),
    }
}

pub(crate) struct Links(Socket);

impl Links {
    /// The links of the current namespace.
    pub(crate) fn open() -> Result<Links> {
        Socket::open(None).map(Links)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Link> {
        let payload = self.0.get(RTM_GETLINK, &link_message(name, None))?;
        Link::parse(&payload).ok_or(Errno::BADMSG)
    }

    pub(crate) fn find(&self, name: &str) -> Result<Option<Link>> {
        match self.get(name) {
            Err(Errno::NODEV) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Returns whether the link existed.
    pub(crate) fn remove(&self, name: &str) -> Result<bool> {
        unless(
            Errno::NODEV,
            self.0.change(RTM_DELLINK, 0, &link_message(name, None)),
        )
    }

    pub(crate) fn set_up(&self, name: &str, is_up: bool) -> Result<()> {
        self.0
            .change(RTM_NEWLINK, 0, &link_message(name, Some(is_up)))
    }

    /// The kernel sets the alias after the address.
    pub(crate) fn set_mac(&self, name: &str, mac: Mac, alias: Option<&str>) -> Result<()> {
        let mut message = link_message(name, None).bytes(IFLA_ADDRESS, &mac.0);
        if let Some(alias) = alias {
            message = message.bytes(IFLA_IFALIAS, alias.as_bytes());
        }
        self.0.change(RTM_NEWLINK, 0, &message)
    }

    pub(crate) fn ensure_bridge(&self, name: &str) -> Result<()> {
        let info = Message::new(&[]).text(IFLA_INFO_KIND, "bridge");
        let message = link_message(name, None).nested(IFLA_LINKINFO, &info);
        unless(Errno::EXIST, self.0.change(RTM_NEWLINK, CREATE, &message)).map(drop)
    }

    /// Creates a port of a bridge with its peer in a namespace. Both are down. Moving a link there
    /// afterwards would wait for a grace period of RCU.
    pub(crate) fn add_veth(
        &self,
        (port, bridge_index): (&VethEnd<'_>, u32),
        (peer, namespace): (&VethEnd<'_>, BorrowedFd<'_>),
        mtu_bytes: u32,
    ) -> Result<()> {
        // By default the kernel allocates queues for every CPU, and uses one.
        let end = |end: &VethEnd<'_>| {
            link_message(end.name, None)
                .bytes(IFLA_ADDRESS, &end.mac.0)
                .number(IFLA_MTU, mtu_bytes)
                .number(IFLA_NUM_TX_QUEUES, 1)
                .number(IFLA_NUM_RX_QUEUES, 1)
        };
        let peer = end(peer).number(IFLA_NET_NS_FD, namespace.as_raw_fd().cast_unsigned());
        let info = Message::new(&[]).text(IFLA_INFO_KIND, "veth").nested(
            IFLA_INFO_DATA,
            &Message::new(&[]).nested(VETH_INFO_PEER, &peer),
        );
        let message = end(port)
            .number(IFLA_MASTER, bridge_index)
            .nested(IFLA_LINKINFO, &info);
        self.0.change(RTM_NEWLINK, CREATE, &message)
    }

    /// Sets a port up in hairpin mode, so that its pod reaches itself through a Service.
    pub(crate) fn enable_port(&self, name: &str) -> Result<()> {
        let info = Message::new(&[])
            .text(IFLA_INFO_SLAVE_KIND, "bridge")
            .nested(
                IFLA_INFO_SLAVE_DATA,
                &Message::new(&[]).bytes(IFLA_BRPORT_MODE, &[1]),
            );
        let message = link_message(name, Some(true)).nested(IFLA_LINKINFO, &info);
        self.0.change(RTM_NEWLINK, 0, &message)
    }

    /// Returns whether the address is new.
    pub(crate) fn ensure_address(&self, index: u32, address: IpNet) -> Result<bool> {
        let mut message = address_message(index, address);
        if address.addr().is_ipv4() {
            message = message.address(IFA_BROADCAST, address.broadcast());
        }
        unless(Errno::EXIST, self.0.change(RTM_NEWADDR, CREATE, &message))
    }

    pub(crate) fn remove_address(&self, index: u32, address: IpNet) -> Result<()> {
        let removed = self
            .0
            .change(RTM_DELADDR, 0, &address_message(index, address));
        unless(Errno::ADDRNOTAVAIL, removed).map(drop)
    }

    /// The addresses of a link, or of all links.
    pub(crate) fn addresses(&self, index: Option<u32>) -> Result<Vec<IpNet>> {
        self.0.dump(
            RTM_GETADDR,
            &Message::new(&[0; ADDRESS_HEADER_BYTES]),
            |payload| {
                let link = u32::from_ne_bytes(field(payload, 4)?);
                let list = payload.get(ADDRESS_HEADER_BYTES..)?;
                let ip = attribute(list, IFA_LOCAL).or_else(|| attribute(list, IFA_ADDRESS))?;
                let address = IpNet::new(netlink::parse_address(ip)?, payload[1]).ok();
                address.filter(|_| index.is_none_or(|index| index == link))
            },
        )
    }

    /// Adds the route beside any default route of another interface.
    pub(crate) fn add_default_route(&self, index: u32, gateway: IpAddr) -> Result<()> {
        const NLM_F_CREATE: u16 = 0x400;
        let family = netlink::family(gateway);
        let header = [
            [family, 0, 0, 0],
            [RT_TABLE_MAIN, RTPROT_BOOT, 0, RTN_UNICAST],
            [0; 4],
        ];
        let message = Message::new(header.as_flattened())
            .address(RTA_GATEWAY, gateway)
            .number(RTA_OIF, index);
        self.0.change(RTM_NEWROUTE, NLM_F_CREATE, &message)
    }
}

/// Sets `net.FAMILY.conf.LINK.NAME` in the current namespace. Failures are ignored: a kernel may
/// lack IPv6, and a setting that a later step needs makes that step fail.
pub(crate) fn set_sysctl(family: &str, link: &str, name: &str, value: &str) {
    drop(std::fs::write(
        format!("/proc/sys/net/{family}/conf/{link}/{name}"),
        value,
    ));
}
