//! Test helpers that build an isolated network of namespaces: a director (the host that runs IPVS)
//! between a client and two servers.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use crate::Ipvs;
use kontiki_base::testing::Wait;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

static NUMBER: AtomicU32 = AtomicU32::new(0);
/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a program that must succeed; the arguments are separated by spaces.
fn run(program: &str, arguments: &str) {
    let out = Command::new(program).args(arguments.split(' ')).output();
    let out = out.unwrap_or_else(|e| panic!("{program}: {e}"));
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{program} {arguments}: {errors}");
}

/// A network namespace with a loopback link, deleted on drop.
#[derive(Debug)]
pub(crate) struct Namespace(String);

impl Namespace {
    pub(crate) fn new() -> Namespace {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let namespace = Namespace(format!("ipvs-{}-{number}", std::process::id()));
        run("ip", &format!("netns add {}", namespace.0));
        namespace.ip("link set lo up");
        namespace
    }

    pub(crate) fn file(&self) -> File {
        File::open(format!("/run/netns/{}", self.0)).expect("the namespace file exists")
    }

    pub(crate) fn ip(&self, arguments: &str) {
        run("ip", &format!("-n {} {arguments}", self.0));
    }

    pub(crate) fn nft(&self, arguments: &str) {
        self.run_inside(|| run("nft", arguments));
    }

    /// Calls a function on a thread that is in this namespace.
    pub(crate) fn run_inside<R: Send>(&self, f: impl FnOnce() -> R + Send) -> R {
        let file = self.file();
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
                    .expect("tests run as root");
                f()
            });
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _gone = Command::new("ip")
            .args(["netns", "delete", &self.0])
            .output();
    }
}

/// A server that sends its name to each TCP connection and counts UDP datagrams.
#[derive(Debug)]
pub(crate) struct Server {
    _namespace: Namespace,
    pub(crate) address: SocketAddr,
    pub(crate) datagrams: Arc<AtomicUsize>,
}

/// The virtual IP address.
pub(crate) const VIP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 20);

/// A client, a director with the address [`VIP`], and two servers with the names `1` and `2`.
#[derive(Debug)]
pub(crate) struct TestNetwork {
    pub(crate) director: Namespace,
    pub(crate) client: Namespace,
    pub(crate) servers: [Server; 2],
    pub(crate) ipvs: Ipvs,
}

impl TestNetwork {
    pub(crate) async fn new() -> TestNetwork {
        let director = Namespace::new();
        director.run_inside(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("a setting");
        });
        director.ip("link add vip type dummy");
        director.ip(&format!("addr add {VIP}/32 dev vip"));
        director.ip("link set vip up");
        let client = attached_namespace(&director, 0);
        let servers = [1, 2].map(|n| {
            let namespace = attached_namespace(&director, n);
            let datagrams = Arc::default();
            let address = SocketAddr::from((address_of(n), 8080));
            serve(&namespace, n, address, Arc::clone(&datagrams));
            Server {
                _namespace: namespace,
                address,
                datagrams,
            }
        });
        let ipvs = Ipvs::connect_in(director.file()).await;
        TestNetwork {
            director,
            client,
            servers,
            ipvs: ipvs.expect("a kernel with IPVS"),
        }
    }

    /// The names of the servers that answer `count` consecutive connections of the client, such as
    /// `1212`.
    pub(crate) fn responding_servers(&self, port: u16, count: usize) -> String {
        let request = || {
            let mut answer = String::new();
            let mut stream = TcpStream::connect_timeout(&(VIP, port).into(), TIMEOUT)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.read_to_string(&mut answer)?;
            Ok::<_, std::io::Error>(answer)
        };
        self.client
            .run_inside(|| (0..count).map(|_| request().expect("an answer")).collect())
    }

    /// Sends datagrams from one socket of the client.
    pub(crate) fn send_datagrams(&self, port: u16, count: usize) {
        self.client.run_inside(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a port");
            for _ in 0..count {
                socket.send_to(b"x", (VIP, port)).expect("sent");
            }
        });
    }

    /// The datagrams that each server has received, once there are `expected` in all.
    pub(crate) async fn datagram_counts_once_total_is(&self, expected: usize) -> [usize; 2] {
        let counts = || {
            let count = |s: &Server| s.datagrams.load(Ordering::Relaxed);
            [count(&self.servers[0]), count(&self.servers[1])]
        };
        WAIT.until("all datagrams arrive", async || {
            counts().iter().sum::<usize>() >= expected
        })
        .await;
        counts()
    }
}

fn address_of(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 244, n, 2)
}

/// A namespace with a link to the director, which is its default gateway.
fn attached_namespace(director: &Namespace, n: u8) -> Namespace {
    let namespace = Namespace::new();
    let (peer, gateway) = (&namespace.0, format!("10.244.{n}.1"));
    director.ip(&format!(
        "link add to{n} type veth peer name eth0 netns {peer}"
    ));
    director.ip(&format!("addr add {gateway}/24 dev to{n}"));
    director.ip(&format!("link set to{n} up"));
    namespace.ip(&format!("addr add {}/24 dev eth0", address_of(n)));
    namespace.ip("link set eth0 up");
    namespace.ip(&format!("route add default via {gateway}"));
    namespace
}

/// Serves for as long as the test runs.
fn serve(namespace: &Namespace, n: u8, address: SocketAddr, datagrams: Arc<AtomicUsize>) {
    let (listener, socket) = namespace.run_inside(|| {
        let listener = TcpListener::bind(address).expect("a free port");
        (listener, UdpSocket::bind(address).expect("a free port"))
    });
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("accepts");
            let _gone_client = write!(stream, "{n}");
        }
    });
    std::thread::spawn(move || {
        let mut buffer = [0; 16];
        while socket.recv_from(&mut buffer).is_ok() {
            datagrams.fetch_add(1, Ordering::Relaxed);
        }
    });
}

pub(crate) const WAIT: Wait =
    Wait::at_most(Duration::from_secs(30)).every(Duration::from_millis(20));
