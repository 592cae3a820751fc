//! Cluster test: a node's DNS keeps answering while its agent (the worker's `kontiki` process)
//! restarts, and while no master runs.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::dns::a_record_query;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
const NAME: &str = "kubernetes.default.svc.cluster.local";
const DEADLINE: Duration = Duration::from_secs(30);
/// The C library's defaults.
const TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 2;
/// Interval between two look-ups.
const INTERVAL: Duration = Duration::from_millis(20);

/// Resolves a name as the C library does: with two attempts, where a refused connection uses up
/// one. Returns the number of queries that got no answer.
fn look_up(name: &str, timeout: Duration) -> Result<usize> {
    let mut last = String::new();
    let mut lost = 0;
    for _ in 0..ATTEMPTS {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(SocketAddr::from((DNS, 53)))?;
        socket.set_read_timeout(Some(timeout))?;
        let mut answer = [0; 512];
        let received = socket
            .send(&a_record_query(name))
            .and_then(|_| socket.recv(&mut answer));
        lost += usize::from(received.is_err());
        last = match received {
            // Response code NOERROR, and at least one record.
            Ok(_) if answer[3] & 0xf == 0 && answer[7] > 0 => return Ok(lost),
            Ok(_) => format!("code {} and {} answers", answer[3] & 0xf, answer[7]),
            Err(e) if e.kind() == ErrorKind::WouldBlock => "no answer".to_owned(),
            Err(e) => e.to_string(),
        };
    }
    anyhow::bail!("{name}: {last}")
}

/// Clients that look a name up at a fixed interval.
struct Clients {
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<usize>>,
}

impl Clients {
    fn start(timeout: Duration) -> Clients {
        let ended = Arc::new(AtomicBool::new(false));
        let thread_should_stop = ended.clone();
        let thread = std::thread::spawn(move || {
            let mut all = Vec::new();
            while !thread_should_stop.load(Ordering::Relaxed) {
                all.push(std::thread::spawn(move || look_up(NAME, timeout)));
                std::thread::park_timeout(INTERVAL);
            }
            let mut lost = 0;
            for client in all {
                lost += client.join().ok().context("a client panicked")??;
            }
            Ok(lost)
        });
        Clients {
            should_stop: ended,
            thread,
        }
    }

    /// Stops the clients and returns the number of lost queries. Fails if any lookup failed.
    fn finish(self) -> Result<usize> {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().ok().context("the clients panicked")?
    }
}

#[test]
fn no_look_up_fails_while_the_agent_restarts_and_without_masters() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let program = process::kontiki_path()?;
    // A resolver of the host, such as dnsmasq.
    let _resolver = (
        UdpSocket::bind("0.0.0.0:53")?,
        std::net::TcpListener::bind("0.0.0.0:53")?,
    );
    // The 1 is the machine's number, from which its name and address are derived.
    let mut master = TestMaster::new(&program, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
    let mut worker = TestWorker::new(&program, 1)?;
    let line: Vec<&str> = line.split_whitespace().skip(1).collect();
    worker.start(&line, &master)?;
    wait::until("the node's DNS answers", DEADLINE, || {
        look_up(NAME, TIMEOUT)
    })?;

    // With this timeout, a slow answer is not mistaken for a lost one. SIGKILL would lose the query
    // that the agent has just read.
    let clients = Clients::start(DEADLINE);
    worker.stop()?;
    worker.start(&["agent"], &master)?;
    let lost = clients.finish()?;
    ensure!(lost == 0, "{lost} queries were lost");

    // A request that is sent while no agent runs is answered without a second attempt.
    worker.kill()?;
    let client = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    client.connect((DNS, 53))?;
    client.set_read_timeout(Some(DEADLINE))?;
    client.send(&a_record_query(NAME))?;
    worker.start(&["agent"], &master)?;
    client.recv(&mut [0; 512]).context("the request was lost")?;

    let state = worker.path("data/dns/cluster.json");
    wait::until("the node has saved its DNS state", DEADLINE, || {
        Ok(std::fs::metadata(&state)?)
    })?;
    let clients = Clients::start(TIMEOUT);
    master.kill()?;
    worker.kill()?;
    // Unlike `start`, `spawn` does not wait until the node is Ready, which needs a master.
    worker.spawn(&["agent"])?;
    wait::until("the node's DNS answers without a master", DEADLINE, || {
        look_up(NAME, TIMEOUT)
    })?;
    clients.finish()?;
    Ok(())
}
