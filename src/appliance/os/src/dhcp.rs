//! A DHCP client for one link (RFC 2131). It obtains leases, and does not apply them.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use dhcproto::v4::{DhcpOption, Flags, Message, MessageType, OptionCode};
use dhcproto::{Decodable, Decoder, Encodable};
use ipnet::Ipv4Net;
use kontiki_base::Backoff;
use kontiki_host::Mac;
use kontiki_host::neighbours::broadcast::BroadcastSocket;
use tokio::time::{Instant, sleep_until, timeout_at};

const CLIENT_PORT: u16 = 68;
const SERVER_PORT: u16 = 67;
/// The first request may be lost while the link comes up.
const RESPONSE_TIMEOUT_INITIAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(16);
/// The requests for an extension, before the client asks for an offer.
const RENEWAL_ATTEMPTS: usize = 5;
/// Some relays drop shorter messages (RFC 1542).
const MESSAGE_BYTES_MIN: usize = 300;
/// The duration of a lease without option 51.
const LEASE_DURATION_DEFAULT: Duration = Duration::from_secs(3600);
/// The lower limit for renewals of short leases.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(30);
const REQUESTED_OPTIONS: [OptionCode; 9] = [
    OptionCode::SubnetMask,
    OptionCode::Router,
    OptionCode::DomainNameServer,
    OptionCode::Hostname,
    OptionCode::DomainName,
    OptionCode::DomainSearch,
    OptionCode::InterfaceMtu,
    OptionCode::NtpServers,
    OptionCode::ClasslessStaticRoute,
];

/// The options that a server sends without being asked.
const PROTOCOL_OPTIONS: [OptionCode; 3] = [
    OptionCode::MessageType,
    OptionCode::AddressLeaseTime,
    OptionCode::ServerIdentifier,
];
/// The fixed fields of a message and the magic cookie, after which the options begin.
const HEADER_BYTES: usize = 240;

/// A lease with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Default))]
pub struct DhcpLease {
    /// The address with its prefix.
    pub address: Ipv4Net,
    /// Destinations with their gateways, including the default route.
    pub routes: Vec<(Ipv4Net, Ipv4Addr)>,
    /// DNS servers.
    pub dns: Vec<Ipv4Addr>,
    /// NTP servers.
    pub ntp: Vec<Ipv4Addr>,
    /// The host name.
    pub hostname: Option<String>,
    /// The search domains.
    pub domains: Vec<String>,
    /// The MTU of the link.
    pub mtu_bytes: Option<u32>,
    /// The duration of the lease.
    pub duration: Duration,
    server: Option<Ipv4Addr>,
}

impl DhcpLease {
    /// The time after which the client renews the lease.
    pub fn renewal_interval(&self) -> Duration {
        (self.duration / 2).max(RENEWAL_INTERVAL_MIN)
    }

    fn from_message(message: &Message) -> Option<DhcpLease> {
        let option = |code| message.opts().get(code);
        let addresses = |code| match option(code) {
            Some(
                DhcpOption::DomainNameServer(a) | DhcpOption::NtpServers(a) | DhcpOption::Router(a),
            ) => a.clone(),
            _ => Vec::new(),
        };
        let mask = match option(OptionCode::SubnetMask) {
            Some(DhcpOption::SubnetMask(mask)) => *mask,
            _ => Ipv4Addr::new(255, 255, 255, 0),
        };
        // Classless static routes replace the router option (RFC 3442).
        let routes = match option(OptionCode::ClasslessStaticRoute) {
            Some(DhcpOption::ClasslessStaticRoute(routes)) => routes.clone(),
            _ => {
                let routers = addresses(OptionCode::Router).into_iter().take(1);
                routers.map(|r| (Ipv4Net::default(), r)).collect()
            }
        };
        Some(DhcpLease {
            address: Ipv4Net::with_netmask(message.yiaddr(), mask).ok()?,
            routes,
            dns: addresses(OptionCode::DomainNameServer),
            ntp: addresses(OptionCode::NtpServers),
            hostname: match option(OptionCode::Hostname) {
                Some(DhcpOption::Hostname(text)) => name(text),
                _ => None,
            },
            domains: match [OptionCode::DomainSearch, OptionCode::DomainName].map(option) {
                [Some(DhcpOption::DomainSearch(list)), _] => {
                    list.iter().filter_map(|d| name(&d.to_ascii())).collect()
                }
                // Servers without a search list put several into this option.
                [_, Some(DhcpOption::DomainName(text))] => {
                    text.split(' ').filter_map(name).collect()
                }
                _ => Vec::new(),
            },
            mtu_bytes: match option(OptionCode::InterfaceMtu) {
                Some(DhcpOption::InterfaceMtu(mtu)) => Some(u32::from(*mtu)),
                _ => None,
            },
            duration: match option(OptionCode::AddressLeaseTime) {
                Some(DhcpOption::AddressLeaseTime(s)) => Duration::from_secs(u64::from(*s)),
                _ => LEASE_DURATION_DEFAULT,
            },
            server: match option(OptionCode::ServerIdentifier) {
                Some(DhcpOption::ServerIdentifier(server)) => Some(*server),
                _ => None,
            },
        })
    }
}

/// A name of an option. Some servers end it with a NUL; what is no name would break `resolv.conf`.
fn name(text: &str) -> Option<String> {
    let name = text.trim_end_matches(['\0', '.']);
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (!name.is_empty() && name.chars().all(is_valid)).then(|| name.to_owned())
}

/// The DHCP client of one link.
#[derive(Debug)]
pub struct DhcpClient {
    link_index: u32,
    mac: Mac,
    hostname: Option<String>,
}

impl DhcpClient {
    /// A client for a link that is up. The host name, if any, is sent to servers.
    pub fn new(link_index: u32, mac: Mac, hostname: Option<String>) -> DhcpClient {
        DhcpClient {
            link_index,
            mac,
            hostname,
        }
    }

    /// Requests a lease until a server grants one. The previous lease is requested first.
    ///
    /// # Errors
    /// The link was removed, or does not accept packets.
    pub async fn request_lease(&self, previous: Option<&DhcpLease>) -> io::Result<DhcpLease> {
        let socket = BroadcastSocket::open(self.link_index, CLIENT_PORT)?;
        let previous = previous.map(|lease| lease.address.addr());
        if let Some(address) = previous
            && let Some(lease) = self.renew(&socket, address).await?
        {
            return Ok(lease);
        }
        let mut backoff = Backoff::new(RESPONSE_TIMEOUT_INITIAL, RESPONSE_TIMEOUT_MAX);
        loop {
            let deadline = Instant::now() + backoff.next_delay();
            let mut discover = self.message(MessageType::Discover);
            if let Some(address) = previous {
                discover
                    .opts_mut()
                    .insert(DhcpOption::RequestedIpAddress(address));
            }
            if let Some((MessageType::Offer, offer)) =
                exchange(&socket, &discover, deadline).await?
            {
                let mut request = self.message(MessageType::Request);
                let options = request.set_xid(discover.xid()).opts_mut();
                options.insert(DhcpOption::RequestedIpAddress(offer.address.addr()));
                if let Some(server) = offer.server {
                    options.insert(DhcpOption::ServerIdentifier(server));
                }
                let deadline = Instant::now() + backoff.next_delay();
                if let Some((MessageType::Ack, lease)) =
                    exchange(&socket, &request, deadline).await?
                {
                    return Ok(lease);
                }
            }
            // A server that refuses at once is not asked at once.
            sleep_until(deadline).await;
        }
    }

    /// Asks all servers to extend the lease of an address. `None` if one refuses, or none answers.
    async fn renew(
        &self,
        socket: &BroadcastSocket,
        address: Ipv4Addr,
    ) -> io::Result<Option<DhcpLease>> {
        let mut request = self.message(MessageType::Request);
        request.set_ciaddr(address);
        let mut backoff = Backoff::new(RESPONSE_TIMEOUT_INITIAL, RESPONSE_TIMEOUT_MAX);
        for _ in 0..RENEWAL_ATTEMPTS {
            let deadline = Instant::now() + backoff.next_delay();
            if let Some((kind, lease)) = exchange(socket, &request, deadline).await? {
                return Ok((kind == MessageType::Ack).then_some(lease));
            }
        }
        Ok(None)
    }

    fn message(&self, kind: MessageType) -> Message {
        let mut message = Message::default();
        message
            .set_xid(rand::random())
            // A switch may drop what is sent to an address before it is leased.
            .set_flags(Flags::default().set_broadcast())
            .set_chaddr(&self.mac.0);
        let options = message.opts_mut();
        options.insert(DhcpOption::MessageType(kind));
        options.insert(DhcpOption::ParameterRequestList(REQUESTED_OPTIONS.into()));
        if let Some(name) = &self.hostname {
            options.insert(DhcpOption::Hostname(name.clone()));
        }
        message
    }
}

/// Sends a message and waits for the response; `None` after the deadline.
async fn exchange(
    socket: &BroadcastSocket,
    message: &Message,
    deadline: Instant,
) -> io::Result<Option<(MessageType, DhcpLease)>> {
    let mut bytes = message.to_vec().map_err(io::Error::other)?;
    bytes.resize(bytes.len().max(MESSAGE_BYTES_MIN), 0);
    socket.send(message.ciaddr(), SERVER_PORT, &bytes)?;
    let wants_offer = message.opts().msg_type() == Some(MessageType::Discover);
    let response = async {
        loop {
            let response = parse_response(&socket.receive().await?, message);
            // The offer of a second server can arrive after the request to the first.
            if let Some(response) = response.filter(|r| (r.0 == MessageType::Offer) == wants_offer)
            {
                return Ok(response);
            }
        }
    };
    timeout_at(deadline, response).await.ok().transpose()
}

/// The type and the lease of a packet that responds to this request.
pub fn parse_response(packet: &[u8], request: &Message) -> Option<(MessageType, DhcpLease)> {
    let message = Message::decode(&mut Decoder::new(&without_unused_options(packet)?)).ok()?;
    // `chaddr` panics if the packet claims an address longer than the field, so the lengths are
    // compared first.
    let matches_request = message.xid() == request.xid()
        && message.hlen() == request.hlen()
        && message.chaddr() == request.chaddr();
    let Some(DhcpOption::MessageType(kind)) = message.opts().get(OptionCode::MessageType) else {
        return None;
    };
    matches_request.then_some((*kind, DhcpLease::from_message(&message)?))
}

/// The packet with only the options that the client uses. The decoder drops all options after one
/// that it cannot read, and has debug assertions on the lengths of some.
fn without_unused_options(packet: &[u8]) -> Option<Vec<u8>> {
    let (header, mut options) = packet.split_at_checked(HEADER_BYTES)?;
    let (mut kept, mut search_list) = (header.to_vec(), Vec::<u8>::new());
    while let [code, length, ..] = *options {
        let code = OptionCode::from(code);
        let option_bytes = match code {
            OptionCode::End => break,
            OptionCode::Pad => 1,
            _ => 2 + usize::from(length),
        };
        let option;
        (option, options) = options.split_at_checked(option_bytes)?;
        if code == OptionCode::DomainSearch {
            search_list.extend(option);
        } else if REQUESTED_OPTIONS.contains(&code) || PROTOCOL_OPTIONS.contains(&code) {
            kept.extend(option);
        }
    }
    // It comes last, as administrators often encode it wrongly.
    kept.extend(search_list);
    kept.push(OptionCode::End.into());
    Some(kept)
}

#[cfg(test)]
mod tests {
    use dhcproto::Encoder;

    use super::*;

    fn client() -> DhcpClient {
        DhcpClient::new(1, Mac([2, 0, 0, 0, 0, 1]), None)
    }

    fn respond(request: &Message, options: Vec<DhcpOption>) -> Option<(MessageType, DhcpLease)> {
        let mut message = Message::default();
        message
            .set_xid(request.xid())
            .set_chaddr(request.chaddr())
            .set_yiaddr([192, 0, 2, 7]);
        for o in options {
            message.opts_mut().insert(o);
        }
        let mut bytes = Vec::new();
        message
            .encode(&mut Encoder::new(&mut bytes))
            .expect("encoded");
        parse_response(&bytes, request)
    }

    #[test]
    fn a_lease_has_the_options_of_the_response() {
        let request = client().message(MessageType::Discover);
        let router = Ipv4Addr::new(192, 0, 2, 1);
        let options = vec![
            DhcpOption::MessageType(MessageType::Offer),
            DhcpOption::SubnetMask(Ipv4Addr::new(255, 255, 255, 128)),
            DhcpOption::Router(vec![router]),
            DhcpOption::AddressLeaseTime(600),
            DhcpOption::InterfaceMtu(9000),
        ];
        let (kind, lease) = respond(&request, options.clone()).expect("a response");
        assert_eq!(kind, MessageType::Offer);
        assert_eq!(lease.address.to_string(), "192.0.2.7/25");
        assert_eq!(lease.routes, [(Ipv4Net::default(), router)]);
        assert_eq!(lease.renewal_interval(), Duration::from_secs(300));
        assert_eq!(lease.mtu_bytes, Some(9000));
        // Classless static routes replace the router option.
        let net: Ipv4Net = "198.51.100.0/24".parse().expect("a network");
        let mut options = options;
        options.push(DhcpOption::ClasslessStaticRoute(vec![(net, router)]));
        let (_, lease) = respond(&request, options).expect("a response");
        assert_eq!(lease.routes, [(net, router)]);
    }

    #[test]
    fn a_malformed_option_that_is_not_used_does_not_hide_later_ones() {
        const CLIENT_FQDN: u8 = 81;
        let request = client().message(MessageType::Discover);
        let mut bytes = Vec::new();
        request
            .encode(&mut Encoder::new(&mut bytes))
            .expect("encoded");
        bytes.splice(HEADER_BYTES..HEADER_BYTES, [CLIENT_FQDN, 4, 0, 0, 0, b'a']);
        assert!(parse_response(&bytes, &request).is_some());
    }

    #[test]
    fn a_response_with_an_overlong_hardware_address_is_ignored() {
        const HLEN_OFFSET: usize = 2;
        let request = client().message(MessageType::Discover);
        let mut bytes = Vec::new();
        request
            .encode(&mut Encoder::new(&mut bytes))
            .expect("encoded");
        bytes[HLEN_OFFSET] = 17;
        assert!(parse_response(&bytes, &request).is_none());
    }

    #[test]
    fn responses_to_other_requests_and_malformed_packets_are_ignored() {
        let (this_client, other_client) = (client(), client());
        let request = this_client.message(MessageType::Discover);
        let mut other = other_client.message(MessageType::Discover);
        other.set_xid(request.xid().wrapping_add(1));
        let offer = DhcpOption::MessageType(MessageType::Offer);
        assert!(respond(&request, vec![offer]).is_some());
        let mut bytes = Vec::new();
        other
            .encode(&mut Encoder::new(&mut bytes))
            .expect("encoded");
        assert!(parse_response(&bytes, &request).is_none());
        assert!(parse_response(b"noise", &request).is_none());
        assert!(respond(&request, Vec::new()).is_none(), "no message type");
    }
}
