//! Lists and deletes the kernel's conntrack entries for UDP flows whose endpoint no longer exists,
//! by running `conntrack`.
//!
//! A UDP client that keeps its port keeps its conntrack entry alive, and with it the translation to
//! a removed endpoint. TCP connections fail and reconnect instead, unless the endpoint is silent.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use kontiki_base::{HasIpFamily, IpFamily};
use parking_lot::Mutex;

use crate::command::{CommandError, HostProgram};

mod challenge;
pub mod sockets;

const CONNTRACK: HostProgram = HostProgram {
    name: "conntrack",
    package: "conntrack",
};
/// The maximum number of attempts of a deletion while entries expire concurrently.
const DELETE_ATTEMPTS_MAX: u32 = 10;

/// Selects UDP flows by destination and endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UdpFlow {
    /// The family of the addresses.
    pub family: IpFamily,
    /// The original destination address; `None` for any (node ports).
    pub address: Option<IpAddr>,
    /// The original destination port.
    pub port: u16,
    /// The endpoint after address translation; `None` for any, including untranslated flows.
    pub endpoint: Option<IpAddr>,
}

/// The connection tracking table of the host.
#[async_trait]
pub trait Conntrack: Send + Sync + 'static {
    /// Deletes all matching flows. It is no error if there are none.
    async fn delete_udp_flow(&self, flow: &UdpFlow) -> Result<(), CommandError>;

    /// Deletes the TCP connections to a Service address that are translated to an endpoint. Each
    /// client is made to send a packet, which goes to another endpoint, and that resets it.
    async fn delete_tcp_connections(
        &self,
        service: SocketAddr,
        endpoint: IpAddr,
    ) -> Result<(), CommandError>;

    /// The flows of a family with a translated destination, each with its address and endpoint.
    async fn udp_flows(&self, family: IpFamily) -> Result<BTreeSet<UdpFlow>, CommandError>;
}

/// The kernel's table, accessed with the `conntrack` program.
#[derive(Clone, Copy, Debug)]
pub struct ConntrackProgram;

#[async_trait]
impl Conntrack for ConntrackProgram {
    async fn delete_udp_flow(&self, flow: &UdpFlow) -> Result<(), CommandError> {
        delete("udp", flow).await.map(drop)
    }

    async fn delete_tcp_connections(
        &self,
        service: SocketAddr,
        endpoint: IpAddr,
    ) -> Result<(), CommandError> {
        let deleted = delete("tcp", &flow_between(service, endpoint)).await?;
        for client in String::from_utf8_lossy(&deleted)
            .lines()
            .filter_map(parse_client)
        {
            if let Err(error) = challenge::send(service, client) {
                tracing::warn!(%client, %error, "a connection is reset only when its client writes");
            }
        }
        Ok(())
    }

    async fn udp_flows(&self, family: IpFamily) -> Result<BTreeSet<UdpFlow>, CommandError> {
        let listing = CONNTRACK
            .run(
                &["-L", "-f", family_name(family), "-p", "udp", "--dst-nat"],
                b"",
            )
            .await?;
        Ok(String::from_utf8_lossy(&listing)
            .lines()
            .filter_map(parse_flow)
            .collect())
    }
}

/// Returns the deleted entries, one in each line.
async fn delete(protocol: &str, flow: &UdpFlow) -> Result<Vec<u8>, CommandError> {
    let port = flow.port.to_string();
    let (address, endpoint) = (
        flow.address.map(|a| a.to_string()),
        flow.endpoint.map(|e| e.to_string()),
    );
    let family = family_name(flow.family);
    let mut args = vec!["-D", "-f", family, "-p", protocol, "--orig-port-dst", &port];
    if let Some(e) = &endpoint {
        // `--dst-nat` would misread the colons of an IPv6 address as the start of a port.
        args.extend(["--reply-src", e]);
    }
    if let Some(a) = &address {
        args.extend(["--orig-dst", a]);
    }
    let mut attempts = 0;
    loop {
        attempts += 1;
        // The second argument is the standard input.
        return match CONNTRACK.run(&args, b"").await {
            // The program fails if no entry matches.
            Err(CommandError::Failed { stderr, .. }) if stderr.contains("0 flow entries") => {
                Ok(Vec::new())
            }
            // An entry expired after the program listed it. The program then skips the
            // remaining entries, so the call is repeated.
            Err(CommandError::Failed { stderr, .. })
                if stderr.contains("such conntrack doesn't exist")
                    && attempts < DELETE_ATTEMPTS_MAX =>
            {
                continue;
            }
            other => other,
        };
    }
}

fn flow_between(service: SocketAddr, endpoint: IpAddr) -> UdpFlow {
    UdpFlow {
        family: endpoint.family(),
        address: Some(service.ip()),
        port: service.port(),
        endpoint: Some(endpoint),
    }
}

fn family_name(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "ipv4",
        IpFamily::V6 => "ipv6",
    }
}

/// Parses a line such as `udp 17 29 src=A dst=B sport=1 dport=2 [UNREPLIED] src=C dst=D sport=3
/// dport=4 …`. The first half is the original direction, the second the expected reply.
fn parse_flow(line: &str) -> Option<UdpFlow> {
    let values = |key| values_of(line, key);
    let address: IpAddr = values("dst=").next()?.parse().ok()?;
    Some(UdpFlow {
        family: address.family(),
        address: Some(address),
        port: values("dport=").next()?.parse().ok()?,
        endpoint: Some(values("src=").nth(1)?.parse().ok()?),
    })
}

/// The source of the original direction.
fn parse_client(line: &str) -> Option<SocketAddr> {
    let first = |key| values_of(line, key).next();
    Some(SocketAddr::new(
        first("src=")?.parse().ok()?,
        first("sport=")?.parse().ok()?,
    ))
}

fn values_of<'a>(line: &'a str, key: &'static str) -> impl Iterator<Item = &'a str> {
    line.split_whitespace()
        .filter_map(move |word| word.strip_prefix(key))
}

/// A table in memory that records deletions.
#[derive(Debug, Default)]
pub struct FakeConntrack {
    flows: Mutex<BTreeSet<UdpFlow>>,
    deleted: Mutex<Vec<UdpFlow>>,
}

impl FakeConntrack {
    /// Adds a flow.
    pub fn add(&self, flow: UdpFlow) {
        self.flows.lock().insert(flow);
    }

    /// All deletions in order.
    pub fn deleted(&self) -> Vec<UdpFlow> {
        self.deleted.lock().clone()
    }
}

#[async_trait]
impl Conntrack for FakeConntrack {
    async fn delete_udp_flow(&self, flow: &UdpFlow) -> Result<(), CommandError> {
        self.flows.lock().remove(flow);
        self.deleted.lock().push(flow.clone());
        Ok(())
    }

    async fn delete_tcp_connections(
        &self,
        service: SocketAddr,
        endpoint: IpAddr,
    ) -> Result<(), CommandError> {
        self.deleted.lock().push(flow_between(service, endpoint));
        Ok(())
    }

    async fn udp_flows(&self, family: IpFamily) -> Result<BTreeSet<UdpFlow>, CommandError> {
        let flows = self.flows.lock();
        Ok(flows
            .iter()
            .filter(|f| f.family == family)
            .cloned()
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_parsed_as_a_flow() {
        let line = "udp      17 29 src=10.244.0.9 dst=10.96.0.20 sport=43986 dport=80 [UNREPLIED] \
                    src=10.244.0.5 dst=10.244.0.9 sport=8080 dport=43986 mark=0 use=1";
        let want = UdpFlow {
            family: IpFamily::V4,
            address: Some([10, 96, 0, 20].into()),
            port: 80,
            endpoint: Some([10, 244, 0, 5].into()),
        };
        assert_eq!(parse_flow(line), Some(want));
        assert_eq!(parse_flow("udp 17 29 src=fd00::1 dst=fd00::2"), None);
    }
}
