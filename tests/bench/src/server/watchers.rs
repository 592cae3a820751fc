//! Benchmark of watch fan-out: many watches get one write at a time, or a steady stream of writes.
//! Measures CPU per delivered event.

use std::io::BufRead;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes, BytesMut};
use futures::future::{try_join, try_join_all};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::objects::{self, Collection, WRITE_NAMESPACE};
use super::requests::{MEASUREMENT_DURATION, OperationStats};
use super::under_test::ServerUnderTest;
use kontiki_tests::http::{ApiClientConfig, Connection};

const WATCHERS: u32 = 200;
/// The writes of a round under load, their interval, and the connections that they use in turn.
const STEADY_WRITES: u32 = 100;
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
const WRITERS: u32 = 20;
const EVENT_DEADLINE: Duration = Duration::from_secs(10);

/// Measures deliveries. The CPU time is per delivery, including its share of the write. Rate and
/// latency are per write, until all watches have received it.
pub(super) async fn measure_deliveries(
    server: &ServerUnderTest,
    client: &ApiClientConfig,
    collection: Collection,
) -> Result<OperationStats> {
    let path = collection.path(WRITE_NAMESPACE);
    // The administrator creates object number 0 (with an empty resourceVersion), and then updates
    // it. `client` only watches.
    let mut writer = server.admin.connect().await?;
    let mut revision =
        objects::resource_version(&writer.call("POST", &path, collection.object(0, "")).await?)?;
    let mut watchers = start_watches(client, &path, &revision).await?;
    let path = collection.object_path(WRITE_NAMESPACE, 0);
    let mut latencies = Vec::new();
    let cpu = server.cpu_time()?;
    let started = Instant::now();
    while started.elapsed() < MEASUREMENT_DURATION {
        let sent = Instant::now();
        revision = objects::resource_version(
            &writer
                .call("PUT", &path, collection.object(0, &revision))
                .await?,
        )?;
        let arrivals = try_join_all(watchers.iter_mut().map(|w| read_events(&mut w.events, 1)));
        let arrivals = tokio::time::timeout(EVENT_DEADLINE, arrivals).await;
        let counts = arrivals.context("an event did not come in time")??;
        ensure!(!counts.contains(&0), "a watch has ended");
        latencies.push(sent.elapsed());
    }
    let (elapsed, cpu) = (started.elapsed(), server.cpu_time()?.saturating_sub(cpu));
    drop(watchers);
    writer.call("DELETE", &path, Bytes::new()).await?;
    OperationStats::new(latencies, elapsed, cpu / WATCHERS)
}

/// Measures deliveries of writes that come at a fixed rate, as far as the server keeps up. The CPU
/// time is per delivery, including its share of the write. Rate and latency are those of the
/// writes. kube-apiserver ends a watch that falls behind; it is resumed, as an informer would do.
pub(super) async fn measure_deliveries_under_load(
    server: &ServerUnderTest,
    client: &ApiClientConfig,
    collection: Collection,
) -> Result<OperationStats> {
    let path = &collection.path(WRITE_NAMESPACE);
    let mut writers = try_join_all((0..WRITERS).map(|_| server.admin.connect())).await?;
    let created = writers[0]
        .call("POST", path, collection.object(0, ""))
        .await?;
    let first_revision = objects::resource_version(&created)?;
    let mut watchers = start_watches(client, path, &first_revision).await?;
    let (cpu, started) = (server.cpu_time()?, Instant::now());
    let writes = (1..).zip(&mut writers).map(|(first, writer)| async move {
        let mut written = Vec::new();
        for n in (first..=STEADY_WRITES).step_by(WRITERS as usize) {
            let due = started + WRITE_INTERVAL * n;
            tokio::time::sleep_until(due.into()).await;
            let created = writer
                .call("POST", path, collection.object(n as usize, ""))
                .await?;
            let revision: u64 = objects::resource_version(&created)?.parse()?;
            written.push((due.elapsed(), revision));
        }
        anyhow::Ok(written)
    });
    let deliveries = async {
        let arrivals = watchers
            .iter_mut()
            .map(|w| read_events(&mut w.events, STEADY_WRITES as usize));
        let (written, counts) = try_join(try_join_all(writes), try_join_all(arrivals)).await?;
        let (latencies, mut revisions): (Vec<_>, Vec<_>) = written.into_iter().flatten().unzip();
        revisions.push(first_revision.parse()?);
        revisions.sort_unstable();
        let resumed = counts.iter().filter(|&&n| n < latencies.len()).count();
        let rests = watchers.iter_mut().zip(counts);
        try_join_all(rests.map(|(w, count)| w.resume(path, &revisions[count..]))).await?;
        anyhow::Ok((latencies, resumed))
    };
    let (latencies, resumed_watches) = tokio::time::timeout(EVENT_DEADLINE, deliveries)
        .await
        .context("an event did not come in time")??;
    let (elapsed, cpu) = (started.elapsed(), server.cpu_time()?.saturating_sub(cpu));
    drop(watchers);
    writers[0].call("DELETE", path, Bytes::new()).await?;
    Ok(OperationStats {
        resumed_watches,
        ..OperationStats::new(latencies, elapsed, cpu / WATCHERS)?
    })
}

struct Watcher {
    connection: Connection,
    events: Incoming,
}

impl Watcher {
    /// Reads the events that are missing. `revisions` has that of the last event that was read,
    /// and then theirs.
    async fn resume(&mut self, path: &str, mut revisions: &[u64]) -> Result<()> {
        while let [last, missing @ ..] = revisions
            && !missing.is_empty()
        {
            self.events = watch(&mut self.connection, path, &last.to_string()).await?;
            revisions = &revisions[read_events(&mut self.events, missing.len()).await?..];
        }
        Ok(())
    }
}

async fn watch(connection: &mut Connection, path: &str, revision: &str) -> Result<Incoming> {
    let path = format!("{path}?watch=1&resourceVersion={revision}");
    let response = connection.send_streaming("GET", &path, Bytes::new());
    Ok(response.await?.into_body())
}

/// Starts each watch on a connection of its own.
async fn start_watches(
    client: &ApiClientConfig,
    path: &str,
    revision: &str,
) -> Result<Vec<Watcher>> {
    let watchers = (0..WATCHERS).map(|_| async move {
        let mut connection = client.connect().await?;
        let events = watch(&mut connection, path, revision).await?;
        Ok(Watcher { connection, events })
    });
    try_join_all(watchers).await
}

/// Reads all pending events: lines of JSON, or protobuf with a four-byte length prefix. Returns
/// their number, which is below `count` if the watch has ended.
async fn read_events(events: &mut Incoming, count: usize) -> Result<usize> {
    let mut unread = BytesMut::new();
    for read in 0..count {
        let length = loop {
            if let Some(length) = first_event_length(&unread) {
                break length;
            }
            let Some(frame) = events.frame().await else {
                return Ok(read);
            };
            unread.extend_from_slice(&frame?.into_data().unwrap_or_default());
        };
        // Both encodings begin with the event's type.
        let mut start = unread[..length].windows(5).take(10);
        ensure!(
            !start.any(|w| w == b"ERROR"),
            "a watch has reported an error"
        );
        unread.advance(length);
    }
    Ok(count)
}

/// `None` if the event is incomplete.
fn first_event_length(bytes: &[u8]) -> Option<usize> {
    match bytes.first_chunk::<4>()? {
        [b'{', ..] => (&mut &*bytes)
            .skip_until(b'\n')
            .ok()
            .filter(|length| bytes[length - 1] == b'\n'),
        length => {
            Some(4 + u32::from_be_bytes(*length) as usize).filter(|length| *length <= bytes.len())
        }
    }
}
