//! [`TrustedProxies`]: the load balancers in front of the gateway, which may report the addresses
//! of their clients. No I/O.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

use super::headers::FORWARDED_FOR;

/// The load balancers in front of the gateway. By default there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies {
    /// Their source addresses.
    pub ranges: Vec<IpNet>,
    /// Whether they begin each TCP connection with a header of the PROXY protocol. Otherwise they
    /// set `X-Forwarded-For`.
    pub use_proxy_protocol: bool,
}

impl TrustedProxies {
    /// Whether this is the address of a trusted proxy.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(&address))
    }

    /// The client of a request from the trusted proxy `peer`: the last address in `X-Forwarded-For`
    /// that is not that of a trusted proxy. Earlier entries are ignored, because the client can
    /// have written them.
    pub(crate) fn client_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let lines = headers.get_all(FORWARDED_FOR).iter().rev();
        let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = peer;
        for address in entries.map_while(parse_entry) {
            client = address;
            if !self.contains(address) {
                break;
            }
        }
        client
    }
}

/// Parses an entry of `X-Forwarded-For`. Some load balancers add the port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let with_port = || text.parse().map(|address: SocketAddr| address.ip());
    let address = text.parse::<IpAddr>().or_else(|_| with_port());
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_untrusted_address() {
        let proxies = TrustedProxies {
            ranges: vec!["10.0.0.0/8".parse().expect("valid")],
            use_proxy_protocol: false,
        };
        let cases: [(&[&str], &str); 6] = [
            (&[], "10.0.0.1"),
            (&["192.0.2.66, 203.0.113.9, 10.0.0.2"], "203.0.113.9"),
            (&["192.0.2.66", "[2001:db8::9]:1024"], "2001:db8::9"),
            (&["\u{e4}, 203.0.113.9"], "203.0.113.9"),
            (&["192.0.2.66, unknown, 10.0.0.2"], "10.0.0.2"),
            (&["10.0.0.3,10.0.0.2"], "10.0.0.3"),
        ];
        for (lines, expected) in cases {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(FORWARDED_FOR, line.as_bytes().try_into().expect("valid"));
            }
            let client = proxies.client_address([10, 0, 0, 1].into(), &headers);
            assert_eq!(client.to_string(), expected, "{lines:?}");
        }
    }
}
