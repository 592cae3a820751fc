//! Test helpers that build network namespaces for a node, its pods and an external host, and run
//! TCP and UDP clients and servers in them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use kontiki_base::testing::Wait;
pub(crate) use kontiki_host::testing::bridge_member_ip as pod_ip;
use kontiki_host::testing::{BridgedHost, NetworkNamespace};
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{self, AddressFamily, SocketType};

/// The timeout for responses that are expected.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for changes to take effect. It is long enough for an emulated processor on a busy
/// machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);
/// The timeout for responses that are not expected, and for each attempt of a request that is
/// retried.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_millis(400);

/// The response of a TCP server at this address.
pub(crate) fn tcp_request(
    from: &NetworkNamespace,
    to: &str,
    timeout: Duration,
) -> std::io::Result<String> {
    let to: SocketAddr = to.parse().expect("an address");
    from.run_inside(move || {
        let mut stream = TcpStream::connect_timeout(&to, timeout)?;
        send_byte_and_read_line(&mut stream, timeout)
    })
}

/// The response of a UDP server at this address.
pub(crate) fn udp_request(
    from: &NetworkNamespace,
    to: &str,
    timeout: Duration,
) -> std::io::Result<String> {
    let socket = if to.starts_with('[') {
        udp_client_at(from, Ipv6Addr::UNSPECIFIED.into())
    } else {
        udp_client(from)
    };
    udp_request_from(&socket, to, timeout)
}

/// A connection that stays open.
pub(crate) fn connect(from: &NetworkNamespace, to: &str) -> TcpStream {
    let to: SocketAddr = to.parse().expect("an address");
    from.run_inside(|| TcpStream::connect_timeout(&to, TIMEOUT).expect("connects"))
}

/// A UDP socket, to send several requests from the same port. The port is one that no earlier
/// client has used, because conntrack would treat the packets as part of the earlier flow.
pub(crate) fn udp_client(namespace: &NetworkNamespace) -> UdpSocket {
    udp_client_at(namespace, Ipv4Addr::UNSPECIFIED.into())
}

/// As [`udp_client`], on this address.
pub(crate) fn udp_client_at(namespace: &NetworkNamespace, ip: IpAddr) -> UdpSocket {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(20_000);
    let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
    namespace.run_inside(|| UdpSocket::bind((ip, port)).expect("a free port"))
}

/// Sends a byte and reads the line that comes back.
pub(crate) fn send_byte_and_read_line(
    stream: &mut TcpStream,
    timeout: Duration,
) -> std::io::Result<String> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"x")?;
    let (mut line, mut byte) = (Vec::new(), [0]);
    loop {
        stream.read_exact(&mut byte)?;
        if byte[0] == b'\n' {
            return Ok(String::from_utf8(line).expect("text"));
        }
        line.push(byte[0]);
    }
}

/// Sends a byte from this socket and reads the answer.
pub(crate) fn udp_request_from(
    socket: &UdpSocket,
    to: &str,
    timeout: Duration,
) -> std::io::Result<String> {
    socket.set_read_timeout(Some(timeout))?;
    socket.connect(to)?;
    socket.send(b"x")?;
    let mut buffer = [0; 64];
    let n = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..n]).trim().to_owned())
}

/// Serves TCP and UDP until the test exits. Each response contains this name and the client's
/// address.
pub(crate) fn start_server(
    namespace: &NetworkNamespace,
    name: &'static str,
    ip: impl Into<IpAddr>,
    port: u16,
) {
    let ip: IpAddr = ip.into();
    let (listener, socket) = namespace.run_inside(|| {
        (
            TcpListener::bind((ip, port)).expect("a free port"),
            UdpSocket::bind((ip, port)).expect("a free port"),
        )
    });
    namespace.spawn_thread(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("accepts");
            let peer = stream.peer_addr().expect("connected");
            std::thread::spawn(move || {
                let mut byte = [0];
                while stream.read_exact(&mut byte).is_ok() {
                    let _client_may_have_closed = stream
                        .write_all(format!("{name} {}\n", peer.ip().to_canonical()).as_bytes());
                }
            });
        }
    });
    namespace.spawn_thread(move || {
        let mut buffer = [0; 16];
        loop {
            let (_, peer) = socket.recv_from(&mut buffer).expect("receives");
            let _client_may_have_closed = socket.send_to(
                format!("{name} {}\n", peer.ip().to_canonical()).as_bytes(),
                peer,
            );
        }
    });
}

/// A node, two pods on its bridge, and an external host.
pub(crate) struct TestNode {
    pub(crate) node: NetworkNamespace,
    pub(crate) pods: Vec<NetworkNamespace>,
    pub(crate) external_host: NetworkNamespace,
}

pub(crate) const NODE_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub(crate) const EXTERNAL_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

impl TestNode {
    /// Creates the namespaces and links. `a` and `b` become part of the names of the pods'
    /// namespaces. There are no Services yet.
    pub(crate) fn new() -> TestNode {
        TestNode::from_host(BridgedHost::new(&["a", "b"]))
    }

    /// As [`TestNode::new`], with both families.
    pub(crate) fn dual_stack() -> TestNode {
        let host = BridgedHost::new(&["a", "b"]);
        host.add_ipv6();
        let test_node = TestNode::from_host(host);
        test_node.node.ip("route add default via 2001:db8::2");
        test_node.node.run_inside(|| {
            std::fs::write("/proc/sys/net/ipv6/icmp/ratelimit", "0").expect("a setting");
        });
        test_node.external_host.nft(
            "add table ip6 t; \
             add chain ip6 t seen { type filter hook prerouting priority -300; }; \
             add rule ip6 t seen ip6 daddr fd00:10:96::/112 counter",
        );
        test_node
    }

    fn from_host(host: BridgedHost) -> TestNode {
        let BridgedHost {
            host: node,
            members: pods,
            external,
        } = host;
        node.ip(&format!("route add default via {EXTERNAL_IP}"));
        node.run_inside(|| {
            // By default the kernel sends one ICMP error a second to each client.
            std::fs::write("/proc/sys/net/ipv4/icmp_ratelimit", "0").expect("a setting");
        });
        external.nft(
            "add table ip t; \
             add chain ip t seen { type filter hook prerouting priority -300; }; \
             add rule ip t seen ip daddr 10.96.0.0/12 counter",
        );
        TestNode {
            node,
            pods,
            external_host: external,
        }
    }

    /// The nftables rules and IPVS services of the node.
    pub(crate) fn dump_rules(&self) -> String {
        // The file exists only with IPVS. Only this thread is in the namespace.
        let ipvs = || std::fs::read_to_string("/proc/thread-self/net/ip_vs").unwrap_or_default();
        self.node.nft("list ruleset") + &self.node.run_inside(ipvs)
    }

    /// Whether rules or IPVS services have this address, unless only for closed TCP connections.
    pub(crate) fn rules_contain_ip(&self, ip: &str) -> bool {
        let address: Ipv4Addr = ip.parse().expect("an address");
        let as_ipvs_shows_it = format!("{:08X}:", u32::from(address));
        let (text, end) = (self.dump_rules(), |c: char| !c.is_ascii_digit());
        let found = text.match_indices(ip);
        let mut found = found.filter(|(at, _)| text[at + ip.len()..].starts_with(end));
        found.next().is_some() || without_drained(&text).contains(&as_ipvs_shows_it)
    }

    /// The number of packets to Service addresses that have left the node.
    pub(crate) fn leaked_packet_count(&self) -> u64 {
        self.external_host.packet_count("ip t seen")
    }
}

/// Scales the size of a test down on slow machines, where `KONTIKI_TEST_SIZE_DIVISOR` is larger
/// than 1.
pub(crate) fn scaled_count(count: usize) -> usize {
    let divisor = std::env::var("KONTIKI_TEST_SIZE_DIVISOR").ok();
    count / divisor.map_or(1, |d| d.parse().expect("a number"))
}

/// The number of SYN packets that were sent again from this namespace.
fn retransmitted_syns(namespace: &NetworkNamespace) -> u64 {
    let read = || std::fs::read_to_string("/proc/thread-self/net/netstat").expect("readable");
    let text = namespace.run_inside(read);
    // A line with the names of the counters, and one with their values.
    let mut lines = text.lines().filter(|l| l.starts_with("TcpExt:"));
    let mut words = || lines.next().expect("two lines").split_whitespace();
    let (names, values) = (words(), words());
    let mut counters = names.zip(values);
    let (_, count) = counters
        .find(|(name, _)| *name == "TCPSynRetrans")
        .expect("the kernel has this counter");
    count.parse().expect("a number")
}

/// Repeats a TCP request from `client` to this address while `act` runs ([`repeat_while_running`]),
/// and asserts that every request succeeds without a retransmitted SYN. Latency cannot show a lost
/// SYN: the kernel retransmits after a second, and a busy machine can be as slow.
pub(crate) fn assert_no_connection_fails(
    client: &NetworkNamespace,
    to: &str,
    act: impl FnOnce() + Send,
) {
    let before = retransmitted_syns(client);
    repeat_while_running(act, || {
        drop(tcp_request(client, to, TIMEOUT).expect("an answer"));
    });
    let lost = retransmitted_syns(client) - before;
    assert_eq!(lost, 0, "SYN packets were lost");
}

/// Repeats `request` while `act` is running.
pub(crate) fn repeat_while_running(act: impl FnOnce() + Send, mut request: impl FnMut()) {
    std::thread::scope(|s| {
        let acting = s.spawn(act);
        while !acting.is_finished() {
            request();
            std::thread::park_timeout(Duration::from_millis(10));
        }
    });
}

pub(crate) const WAIT: Wait = Wait::at_most(DEADLINE).every(Duration::from_millis(20));

/// Whether the packet was rejected. For UDP clients on the node itself `send` fails.
pub(crate) fn is_refused(result: std::io::Result<String>) -> bool {
    matches!(result, Err(e) if matches!(e.kind(), ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied))
}

/// The servers that respond to many requests, and the client addresses that they see.
pub(crate) fn sample_servers_and_client_ips(
    mut request: impl FnMut() -> std::io::Result<String>,
) -> (BTreeSet<String>, BTreeSet<String>) {
    let (mut servers, mut clients) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..24 {
        let line = request().expect("an answer");
        let (server, client) = line.split_once(' ').expect("two words");
        servers.insert(server.to_owned());
        clients.insert(client.to_owned());
    }
    (servers, clients)
}

pub(crate) fn string_set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|&n| n.to_owned()).collect()
}

/// Connects from this port, even if its last connection has just closed.
pub(crate) fn connect_from_port(port: u16, to: &str) -> std::io::Result<TcpStream> {
    let to: SocketAddr = to.parse().expect("an address");
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_timeout(&socket, Timeout::Send, Some(TIMEOUT))?;
    // Closing sends RST instead of FIN, so that the port is free at once.
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))?;
    net::connect(&socket, &to)?;
    Ok(TcpStream::from(socket))
}

/// Leaves out the TCP destinations of `/proc/net/ip_vs` that wait for inactive connections, which
/// IPVS keeps for two minutes, and the services that have only those.
fn without_drained(rules: &str) -> String {
    let is_drained = |line: &&str| {
        let words = Vec::from_iter(line.split_whitespace());
        matches!(words[..], ["->", _, _, "0", "0", inactive] if inactive != "0")
    };
    let lines = Vec::from_iter(rules.lines());
    let services = lines.chunk_by(|_, next| next.trim_start().starts_with("->"));
    let kept = services.flat_map(|service| {
        let mut lines = service.to_vec();
        if service[0].starts_with("TCP") && service.iter().any(is_drained) {
            lines.retain(|line| !is_drained(line));
            if lines.len() == 1 {
                lines.clear();
            }
        }
        lines
    });
    Vec::from_iter(kept).join("\n")
}
