//! [`NetworkNamespaceHandle`]: enters the network namespace of a node or a pod, so that a test can
//! connect, listen and query DNS from there.

use std::fs::File;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use kontiki_base::{CancellationToken, HasIpFamily, IpFamily};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, UdpSocket as Datagrams};

use crate::dns::a_record_query;

/// The timeout for a response. It is longer than one second, after which the kernel retransmits a
/// lost SYN.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The receive buffer size, which exceeds the length of any host name.
const ANSWER_BYTES_MAX: usize = 512;

/// The transport protocol of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// A connection for each request.
    Tcp,
    /// One datagram for the request and one for the response.
    Udp,
}

/// A handle to another process's network namespace. It keeps the namespace alive, even after that
/// process has exited.
#[derive(Debug)]
pub struct NetworkNamespaceHandle {
    name: String,
    network: File,
}

impl NetworkNamespaceHandle {
    /// The network namespace of a process.
    ///
    /// # Errors
    /// The process has exited.
    pub fn for_process(name: &str, pid: u32) -> Result<NetworkNamespaceHandle> {
        NetworkNamespaceHandle::open(name, Path::new(&format!("/proc/{pid}/ns/net")))
    }

    /// The network of the pod with this address, on the node whose first process has this id.
    ///
    /// # Errors
    /// No process of the node has the address.
    pub fn for_pod(name: &str, node_pid: u32, ip: Ipv4Addr) -> Result<NetworkNamespaceHandle> {
        // Only processes of this node: another lab may use the same address.
        let processes = format!("/proc/{node_pid}/root/proc");
        for process in std::fs::read_dir(&processes)?.flatten() {
            // A process may end meanwhile, and not every entry of /proc is a process.
            let routes = std::fs::read_to_string(process.path().join("net/fib_trie"));
            if routes.is_ok_and(|r| has_address(&r, ip)) {
                return NetworkNamespaceHandle::open(name, &process.path().join("ns/net"));
            }
        }
        anyhow::bail!("no process of the node has the address {ip} of {name}")
    }

    /// The network namespace that a file refers to.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn open(name: &str, path: &Path) -> Result<NetworkNamespaceHandle> {
        let network = File::open(path).with_context(|| format!("{name} has no network"))?;
        let name = name.to_owned();
        Ok(NetworkNamespaceHandle { name, network })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Calls a function on a thread in this network namespace.
    pub fn inside<R: Send>(&self, f: impl FnOnce() -> R + Send) -> R {
        std::thread::scope(|s| {
            let thread = s.spawn(|| {
                enter(&self.network);
                f()
            });
            let ended = thread.join();
            ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Connects to a [`HostnameServer`] and returns the name that it sends.
    ///
    /// # Errors
    /// There is no answer in time.
    pub fn request_hostname(&self, protocol: Protocol, to: SocketAddr) -> Result<String> {
        let response = self.inside(|| match protocol {
            Protocol::Tcp => hostname_by_tcp(to),
            Protocol::Udp => hostname_by_udp(to),
        });
        response.with_context(|| format!("{} connects to {to} by {protocol:?}", self.name))
    }

    /// Queries the cluster's DNS for records, and returns their data as text.
    ///
    /// # Errors
    /// The server does not respond.
    pub fn lookup(&self, dns: SocketAddr, name: Name, kind: RecordType) -> Result<Vec<String>> {
        let mut query = Message::query();
        query.add_query(Query::query(name, kind));
        let query = query.to_vec()?;
        let answer = Message::from_vec(&self.inside(|| exchange(dns, &query))?)?;
        Ok(answer.answers.iter().map(|r| r.data.to_string()).collect())
    }

    /// Resolves a name with the cluster's DNS.
    ///
    /// # Errors
    /// The server does not respond, or the name has no addresses.
    pub fn resolve(&self, dns: Ipv4Addr, name: &str) -> Result<Vec<Ipv4Addr>> {
        let answer = self.inside(|| exchange(SocketAddr::from((dns, 53)), &a_record_query(name)));
        let answer = answer.with_context(|| format!("{} resolves {name}", self.name))?;
        let message = Message::from_vec(&answer)?;
        ensure!(
            message.metadata.response_code == ResponseCode::NoError,
            "{name}: {}",
            message.metadata.response_code
        );
        let address = |data: &RData| match data {
            RData::A(a) => Some(a.0),
            _ => None,
        };
        let all: Vec<Ipv4Addr> = message
            .answers
            .iter()
            .filter_map(|r| address(&r.data))
            .collect();
        ensure!(!all.is_empty(), "{name} has no address");
        Ok(all)
    }
}

/// Whether the kernel's `fib_trie` lists this address as one of the namespace's own.
fn has_address(routes: &str, ip: Ipv4Addr) -> bool {
    let leaf = format!("|-- {ip}");
    let mut lines = routes.lines().map(str::trim);
    std::iter::from_fn(|| {
        let found = lines.by_ref().any(|l| l == leaf);
        found.then(|| lines.next().unwrap_or_default())
    })
    .any(|next| next == "/32 host LOCAL")
}

fn enter(network: &File) {
    move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("tests run as root");
}

fn hostname_by_tcp(to: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&to, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let mut name = String::new();
    stream.read_to_string(&mut name)?;
    Ok(name)
}

fn hostname_by_udp(to: SocketAddr) -> Result<String> {
    Ok(String::from_utf8(exchange(to, b"name")?)?)
}

fn exchange(to: SocketAddr, message: &[u8]) -> Result<Vec<u8>> {
    let socket = UdpSocket::bind((to.ip().family().unspecified(), 0))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    socket.send(message)?;
    let mut answer = vec![0; ANSWER_BYTES_MAX];
    let length = socket.recv(&mut answer)?;
    answer.truncate(length);
    Ok(answer)
}

/// A server that sends its name to every client (as agnhost's `serve-hostname`), until the value is
/// dropped.
#[derive(Debug)]
pub struct HostnameServer {
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl HostnameServer {
    /// Listens in this network, at this port of TCP and UDP.
    ///
    /// # Errors
    /// The port is taken.
    pub fn start(network: &NetworkNamespaceHandle, port: u16) -> Result<HostnameServer> {
        HostnameServer::start_with_family(network, IpFamily::V4, port)
    }

    /// Like [`HostnameServer::start`], for this IP family. An IPv6 server also accepts IPv4.
    ///
    /// # Errors
    /// The port is in use.
    pub fn start_with_family(
        network: &NetworkNamespaceHandle,
        family: IpFamily,
        port: u16,
    ) -> Result<HostnameServer> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let any_address = (family.unspecified(), port);
        // A socket stays in the network namespace in which it was created.
        let (tcp, udp) = network.inside(|| {
            runtime.block_on(async {
                tokio::try_join!(TcpListener::bind(any_address), Datagrams::bind(any_address))
            })
        })?;
        let (end, name) = (CancellationToken::new(), network.name.clone());
        let stopped = end.clone();
        let thread = std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = stopped.cancelled() => {}
                    () = serve_hostname(&tcp, &udp, name.as_bytes()) => {}
                }
            });
        });
        let thread = Some(thread);
        Ok(HostnameServer { stop: end, thread })
    }
}

/// Serves until it is dropped; errors of single connections are ignored.
async fn serve_hostname(tcp: &TcpListener, udp: &Datagrams, name: &[u8]) {
    let mut request = [0; ANSWER_BYTES_MAX];
    loop {
        tokio::select! {
            incoming = tcp.accept() => if let Ok((mut stream, _)) = incoming {
                let _ = stream.write_all(name).await;
            },
            incoming = udp.recv_from(&mut request) => if let Ok((_, caller)) = incoming {
                let _ = udp.send_to(name, caller).await;
            },
        }
    }
}

impl Drop for HostnameServer {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_distinguished_from_routed_ones() {
        let routes = "Local:\n  +-- 0.0.0.0/0 2 0 2\n     |-- 10.244.1.0\n        /24 link UNICAST\n     |-- 10.244.1.5\n        /32 host LOCAL\n";
        assert!(has_address(routes, Ipv4Addr::new(10, 244, 1, 5)));
        for other in [Ipv4Addr::new(10, 244, 1, 0), Ipv4Addr::new(10, 244, 1, 50)] {
            assert!(!has_address(routes, other), "{other}");
        }
    }
}
