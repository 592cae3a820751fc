//! Benchmark of watch fan-out: many watches get one write at a time, or a steady stream of writes.
//! Measures CPU per delivered event.

use std::io::BufRead;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::{Buf, Bytes, BytesMut};
use futures::future::try_join_all;
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::objects::{self, Collection, WRITE_NAMESPACE};
use super::requests::{MEASUREMENT_DURATION, OperationStats};
use super::under_test::ServerUnderTest;
use crate::bench::http::{ApiClientConfig, Connection};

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
        let arrivals = try_join_all(
            watchers
                .iter_mut()
                .map(|(_, events)| read_events(events, 1)),
        );
        let arrivals = tokio::time::timeout(EVENT_DEADLINE, arrivals).await;
        arrivals.context("an event did not come in time")??;
        latencies.push(sent.elapsed());
    }
    let (elapsed, cpu) = (started.elapsed(), server.cpu_time()?.saturating_sub(cpu));
    drop(watchers);
    writer.call("DELETE", &path, Bytes::new()).await?;
    OperationStats::new(latencies, elapsed, cpu / WATCHERS)
}

/// Measures deliveries of writes that come at a fixed rate, as far as the server keeps up. The CPU
/// time is per delivery, including its share of the write. Rate and latency are those of the
/// writes.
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
    let mut watchers = start_watches(client, path, &objects::resource_version(&created)?).await?;
    let (cpu, started) = (server.cpu_time()?, Instant::now());
    let writes = (1..).zip(&mut writers).map(|(first, writer)| async move {
        let mut latencies = Vec::new();
        for n in (first..=STEADY_WRITES).step_by(WRITERS as usize) {
            let due = started + WRITE_INTERVAL * n;
            tokio::time::sleep_until(due.into()).await;
            writer
                .call("POST", path, collection.object(n as usize, ""))
                .await?;
            latencies.push(due.elapsed());
        }
        anyhow::Ok(latencies)
    });
    let arrivals = watchers
        .iter_mut()
        .map(|(_, events)| read_events(events, STEADY_WRITES));
    let both = futures::future::try_join(try_join_all(writes), try_join_all(arrivals));
    let (latencies, _) = tokio::time::timeout(EVENT_DEADLINE, both)
        .await
        .context("an event did not come in time")??;
    let (elapsed, cpu) = (started.elapsed(), server.cpu_time()?.saturating_sub(cpu));
    drop(watchers);
    writers[0].call("DELETE", path, Bytes::new()).await?;
    OperationStats::new(latencies.concat(), elapsed, cpu / WATCHERS)
}

/// Starts each watch on a connection of its own.
async fn start_watches(
    client: &ApiClientConfig,
    path: &str,
    revision: &str,
) -> Result<Vec<(Connection, Incoming)>> {
    let watch = &format!("{path}?watch=1&resourceVersion={revision}");
    let watchers = (0..WATCHERS).map(|_| async move {
        let mut connection = client.connect().await?;
        let events = connection
            .send_streaming("GET", watch, Bytes::new())
            .await?;
        Ok((connection, events.into_body()))
    });
    try_join_all(watchers).await
}

/// Reads all pending events: lines of JSON, or protobuf with a four-byte length prefix.
async fn read_events(events: &mut Incoming, count: u32) -> Result<()> {
    let mut unread = BytesMut::new();
    for _ in 0..count {
        let length = loop {
            if let Some(length) = first_event_length(&unread) {
                break length;
            }
            let frame = events.frame().await.context("the watch ended")??;
            unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        };
        unread.advance(length);
    }
    Ok(())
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
