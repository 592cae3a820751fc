//! Benchmark of a node's DNS server on one core: queries per second and latencies, over loopback.

mod coredns;
pub mod server;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::net::sockopt::set_socket_recv_buffer_size_force;

use super::child::{Child, ChildRequest};
use kontiki_tests::dns::a_record_query;
use kontiki_tests::host::TestHost;
use kontiki_tests::{process, wait};
use server::{DnsServerRequest, SERVICES};

/// Queries in flight when the server is saturated.
const QUERIES_IN_FLIGHT: usize = 32;
/// The rate at which latencies are measured, in queries per second.
const RATE: u32 = 50_000;
/// Time after which an answer counts as lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Warm-up before the measurement, in which the answers of other resolvers are cached.
const WARM_UP: Duration = Duration::from_millis(500);
const START_DEADLINE: Duration = Duration::from_secs(20);
const DOMAINS: [(&str, &str); 2] = [
    ("names of the cluster", "default.svc.cluster.local"),
    ("other names, cached", "example.test"),
];
const HEADER_BYTES: usize = 12;

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// The server does not start, or does not answer.
pub fn run(span: Duration, print: &mut dyn FnMut(&str)) -> Result<()> {
    let host = TestHost::enter_new_network_namespace()?;
    let upstream = FixedResolver::start()?;
    // The server runs in a child process. `KIND` selects what that process runs, and `Specific`
    // wraps a request that only this kind supports.
    let mut child = Child::start(server::KIND, "the DNS server")?;
    let start = ChildRequest::Specific(DnsServerRequest::Start {
        upstream: upstream.address,
    });
    let server: SocketAddr = child.request(&start)?;
    print(&format!(
        "DNS of a node on one core, {SERVICES} Services (goal 50,000/s, p99 1 ms):"
    ));
    measure(server, child.pid(), span, print)?;
    drop(child);
    match coredns::start(upstream.address)? {
        Some(coredns) => {
            print("CoreDNS on one core, with these names in a file and its usual cache:");
            let ready = || {
                DnsClient::new(coredns::ADDRESS, questions(DOMAINS[0].1))?
                    .measure_throughput(WARM_UP)
            };
            wait::until("CoreDNS answers", START_DEADLINE, ready)?;
            measure(coredns::ADDRESS, coredns.pid(), span, print)?;
        }
        None => print("LEFT OUT: CoreDNS, as coredns is not in the PATH"),
    }
    drop(upstream);
    drop(host);
    Ok(())
}

fn questions(domain: &str) -> Vec<Vec<u8>> {
    Vec::from_iter((0..SERVICES).map(|i| a_record_query(&format!("svc-{i}.{domain}"))))
}

fn measure(
    server: SocketAddr,
    pid: u32,
    span: Duration,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    for (what, domain) in DOMAINS {
        let mut load = DnsClient::new(server, questions(domain))?;
        load.measure_throughput(WARM_UP)?;
        let cpu = process::cpu_time(pid)?;
        let rate = load.measure_throughput(span)?;
        let used = process::cpu_time(pid)? - cpu;
        let (mut took, lost) = load.measure_latencies(RATE, span)?;
        took.sort_unstable();
        let permille_ms =
            |permille: usize| took[(took.len() - 1) * permille / 1000].as_secs_f64() * 1e3;
        print(&format!(
            "  {what:<22} {:>7.0}/s, {:.1} us CPU; at {RATE}/s p50 {:.3} ms, p99 {:.3} ms, p99.9 {:.3} ms, {lost} lost",
            rate.count as f64 / rate.took.as_secs_f64(),
            used.as_secs_f64() * 1e6 / rate.count as f64,
            permille_ms(500),
            permille_ms(990),
            permille_ms(999),
        ));
    }
    Ok(())
}

/// Size of the client's receive buffer.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

struct Throughput {
    count: usize,
    took: Duration,
}

/// One client with many queries in flight.
struct DnsClient {
    socket: UdpSocket,
    questions: Vec<Vec<u8>>,
    sent: usize,
    /// When the query with this id was sent.
    sent_at: Vec<Instant>,
}

impl DnsClient {
    fn new(server: SocketAddr, questions: Vec<Vec<u8>>) -> Result<DnsClient> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        // Answers wait in the socket while this client is busy.
        set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES)?;
        Ok(DnsClient {
            socket,
            questions,
            sent: 0,
            sent_at: vec![Instant::now(); 1 << 16],
        })
    }

    fn send_question(&mut self) -> Result<()> {
        let count = self.questions.len();
        let question = &mut self.questions[self.sent % count];
        let [.., high, low] = self.sent.to_be_bytes();
        question[..2].copy_from_slice(&[high, low]);
        self.sent_at[usize::from(u16::from_be_bytes([high, low]))] = Instant::now();
        self.sent += 1;
        self.socket.send(question)?;
        Ok(())
    }

    /// Receives an answer and returns its latency.
    fn receive_answer(&self) -> std::io::Result<Duration> {
        let mut answer = [0; 512];
        let n = self.socket.recv(&mut answer)?;
        // Response code NOERROR, and one record.
        if n < HEADER_BYTES || answer[3] & 0xf != 0 || answer[7] != 1 {
            return Err(std::io::Error::other("a question was not answered"));
        }
        let number = u16::from_be_bytes([answer[0], answer[1]]);
        Ok(self.sent_at[usize::from(number)].elapsed())
    }

    /// Sends the next query whenever one is answered.
    fn measure_throughput(&mut self, span: Duration) -> Result<Throughput> {
        let begun = Instant::now();
        for _ in 0..QUERIES_IN_FLIGHT {
            self.send_question()?;
        }
        let mut count = 0;
        while begun.elapsed() < span {
            self.receive_answer().context("no answer in time")?;
            count += 1;
            self.send_question()?;
        }
        for _ in 0..QUERIES_IN_FLIGHT {
            self.receive_answer().context("no answer in time")?;
        }
        Ok(Throughput {
            count: count + QUERIES_IN_FLIGHT,
            took: begun.elapsed(),
        })
    }

    /// Sends this many queries per second, however long the answers take, and returns the
    /// latencies and the number of queries without an answer.
    fn measure_latencies(&mut self, rate: u32, span: Duration) -> Result<(Vec<Duration>, usize)> {
        self.socket.set_nonblocking(true)?;
        let (begun, mut sent, mut took) = (Instant::now(), 0, Vec::new());
        loop {
            let elapsed = begun.elapsed();
            if elapsed < span && f64::from(sent) < elapsed.as_secs_f64() * f64::from(rate) {
                self.send_question()?;
                sent += 1;
            }
            match self.receive_answer() {
                Ok(t) => took.push(t),
                Err(e) if e.kind() == ErrorKind::WouldBlock => std::hint::spin_loop(),
                Err(e) => return Err(e.into()),
            }
            let lost = (sent as usize).saturating_sub(took.len());
            if (elapsed >= span && lost == 0) || elapsed > span + ANSWER_TIMEOUT {
                ensure!(!took.is_empty(), "no question was answered");
                self.socket.set_nonblocking(false)?;
                return Ok((took, lost));
            }
        }
    }
}

/// A resolver that answers with the same address for every name.
struct FixedResolver {
    address: SocketAddr,
    should_stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl FixedResolver {
    fn start() -> Result<FixedResolver> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let address = socket.local_addr()?;
        let ended = Arc::new(AtomicBool::new(false));
        let thread_should_stop = ended.clone();
        let thread = std::thread::spawn(move || {
            let mut buffer = [0; 512];
            while !thread_should_stop.load(Ordering::Relaxed) {
                // A read timeout, to check whether to stop.
                let Ok((n, peer)) = socket.recv_from(&mut buffer) else {
                    continue;
                };
                // The client may have closed its socket.
                let _ = socket.send_to(&fixed_response(&buffer[..n]), peer);
            }
        });
        Ok(FixedResolver {
            address,
            should_stop: ended,
            thread: Some(thread),
        })
    }
}

impl Drop for FixedResolver {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the resolver thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// The answer to a query with one question.
fn fixed_response(request: &[u8]) -> Vec<u8> {
    let name = request[HEADER_BYTES..].iter().position(|b| *b == 0);
    let end = name.map_or(request.len(), |at| HEADER_BYTES + at + 5);
    let mut bytes = request[..end.min(request.len())].to_vec();
    // An answer, recursion available; one question, one answer, nothing else.
    bytes[2..HEADER_BYTES].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);
    // Pointer to the name in the question, type A, class IN, TTL of a minute, four bytes.
    bytes.extend([0xc0, 0x0c, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 7]);
    bytes
}
