//! A client of PostgreSQL outside of the cluster. It speaks the
//! [protocol](https://www.postgresql.org/docs/current/protocol-message-formats.html) itself, so
//! that no start of a program adds to the pauses that it measures.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kontiki_host::testing::NetworkNamespace;
use kontiki_tests::wait;
use parking_lot::Mutex;

/// The NodePort of the Service.
const PORT: u16 = 30432;
const WORKER_ADDRESSES: [[u8; 4]; 3] = [[192, 0, 2, 51], [192, 0, 2, 52], [192, 0, 2, 53]];
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// A node that loses its power closes no connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The limit of the load: nearly three hours.
const ROWS_MAX: u64 = 500_000;

struct Connection(TcpStream);

impl Connection {
    fn open(address: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut connection = Connection(stream);
        connection.request(b"", b"\0\x03\0\0user\0postgres\0")?;
        Ok(connection)
    }

    /// Sends a message, and reads until the server is ready for the next.
    fn request(&mut self, kind: &[u8], body: &[u8]) -> Result<()> {
        let length = u32::try_from(body.len() + 5)?.to_be_bytes();
        self.0.write_all(&[kind, &length, body, b"\0"].concat())?;
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; (u32::from_be_bytes(length) as usize).saturating_sub(4)];
            self.0.read_exact(&mut body)?;
            ensure!(kind != b'E', "{}", body.escape_ascii());
            if kind == b'Z' {
                return Ok(());
            }
        }
    }
}

/// Commits until it is dropped. Each transaction adds a row, and changes one anywhere in the
/// large table.
pub(crate) struct Client {
    /// The rows, with the times at which their commits were acknowledged.
    acknowledged: Arc<Mutex<Vec<(u64, Timestamp)>>>,
}

impl Client {
    pub(crate) fn start(machine: &NetworkNamespace, document_count: u64) -> Client {
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let record = Arc::downgrade(&acknowledged);
        machine.spawn_thread(move || {
            let mut addresses = WORKER_ADDRESSES.into_iter().cycle();
            let mut connection = None;
            for row in 0..ROWS_MAX {
                std::thread::park_timeout(WRITE_INTERVAL);
                let Some(record) = record.upgrade() else {
                    break;
                };
                let open = || Connection::open((addresses.next()?, PORT).into()).ok();
                let document = rand::random_range(1..=document_count);
                let statement = format!(
                    "insert into writes values ({row}); \
                    update documents set version = version + 1 where id = {document}"
                );
                connection = connection.or_else(open).and_then(|mut connection| {
                    connection.request(b"Q", statement.as_bytes()).ok()?;
                    record.lock().push((row, Timestamp::now()));
                    Some(connection)
                });
            }
        });
        Client { acknowledged }
    }

    /// Waits for the first acknowledgement after a time, and returns its time.
    pub(crate) fn first_after(&self, time: Timestamp, deadline: Duration) -> Result<Timestamp> {
        wait::until("PostgreSQL commits", deadline, || {
            let acknowledged = self.acknowledged.lock();
            let first = acknowledged.get(acknowledged.partition_point(|row| row.1 <= time));
            first.map(|row| row.1).context("it acknowledges nothing")
        })
    }

    /// The longest time between two acknowledgements, of which the second is after `time`.
    pub(crate) fn longest_pause_since(&self, time: Timestamp) -> Duration {
        let acknowledged = self.acknowledged.lock();
        let pairs = acknowledged.windows(2).filter(|pair| pair[1].1 > time);
        let pauses = pairs.map(|pair| pair[1].1.duration_since(pair[0].1).unsigned_abs());
        pauses.max().unwrap_or_default()
    }

    /// Checks that the database has all acknowledged rows, except for the last ones of the period
    /// `at_risk`, which are then forgotten. Returns the numbers of kept and of lost rows.
    pub(crate) fn check_rows(
        &self,
        read_rows: impl FnOnce() -> Result<HashSet<u64>>,
        at_risk: &Range<Timestamp>,
    ) -> Result<(usize, usize)> {
        let count = self.acknowledged.lock().len();
        let stored = read_rows()?;
        let mut acknowledged = self.acknowledged.lock();
        let is_lost = |row: &(u64, Timestamp)| !stored.contains(&row.0);
        let first = acknowledged[..count].iter().position(is_lost);
        let first = first.unwrap_or(count);
        let lost = acknowledged[first..count].iter();
        let lost = lost.take_while(|row| at_risk.contains(&row.1)).count();
        let gap = acknowledged.drain(first..first + lost).all(|r| is_lost(&r));
        ensure!(gap, "the rows show no single point in time");
        let other = acknowledged[..count - lost].iter().find(|row| is_lost(row));
        ensure!(other.is_none(), "{other:?} is lost, outside of {at_risk:?}");
        Ok((count - lost, lost))
    }
}
