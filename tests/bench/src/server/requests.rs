//! Closed-loop clients for the API server benchmark: they send requests, and measure rate, latency
//! and the server's CPU time.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;

use super::objects::{self, Collection, READ_NAMESPACE, READ_OBJECT_COUNT, WRITE_NAMESPACE};
use super::under_test::ServerUnderTest;
use kontiki_tests::http::{ApiClientConfig, Connection};

pub(super) const CLIENTS: usize = 16;
/// Lists use fewer clients, so that a round of a slow server stays short.
const LISTING_CLIENTS: usize = 4;
/// How long new requests of one kind are sent. A fast server handles more of them than a slow one.
pub(super) const MEASUREMENT_DURATION: Duration = Duration::from_millis(200);

/// The result of measuring one operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct OperationStats {
    /// The server's CPU time for one operation.
    pub(super) cpu: Duration,
    /// Requests a second.
    pub(super) rate: f64,
    pub(super) p99: Duration,
    /// The watches that the server has ended before they had all events.
    pub(super) resumed_watches: usize,
}

impl OperationStats {
    /// Computes the figures from the requests' latencies, and the total `elapsed` and `cpu` times.
    pub(super) fn new(
        mut latencies: Vec<Duration>,
        elapsed: Duration,
        cpu: Duration,
    ) -> Result<OperationStats> {
        let count = u32::try_from(latencies.len())?;
        ensure!(count > 0, "no request was made in {elapsed:?}");
        latencies.sort();
        Ok(OperationStats {
            cpu: cpu / count,
            rate: f64::from(count) / elapsed.as_secs_f64(),
            p99: latencies[latencies.len() * 99 / 100],
            resumed_watches: 0,
        })
    }
}

/// When clients stop.
#[derive(Clone, Copy)]
enum StopCondition {
    /// After [`MEASUREMENT_DURATION`].
    Time,
    Count(usize),
}

/// Connected clients of one collection.
pub(super) struct LoadClients<'a> {
    server: &'a ServerUnderTest,
    collection: Collection,
    connections: Vec<Connection>,
}

impl<'a> LoadClients<'a> {
    pub(super) async fn connect(
        server: &'a ServerUnderTest,
        client: &ApiClientConfig,
        collection: Collection,
    ) -> Result<LoadClients<'a>> {
        let connected = (0..CLIENTS).map(|_| async move {
            let mut connection = client.connect().await?;
            // A first request ensures that the server has finished the handshake.
            connection
                .call(
                    "GET",
                    &collection.object_path(READ_NAMESPACE, 0),
                    Bytes::new(),
                )
                .await?;
            anyhow::Ok(connection)
        });
        let connections = try_join_all(connected).await?;
        Ok(LoadClients {
            server,
            collection,
            connections,
        })
    }

    pub(super) async fn get(&mut self) -> Result<OperationStats> {
        let collection = self.collection;
        let request = |n| {
            (
                "GET",
                collection.object_path(READ_NAMESPACE, n % READ_OBJECT_COUNT),
                Bytes::new(),
            )
        };
        self.run(CLIENTS, StopCondition::Time, request, |_, _| Ok(()))
            .await
    }

    pub(super) async fn list(&mut self) -> Result<OperationStats> {
        let path = self.collection.path(READ_NAMESPACE);
        let request = |_| ("GET", path.clone(), Bytes::new());
        self.run(LISTING_CLIENTS, StopCondition::Time, request, |_, _| Ok(()))
            .await
    }

    /// Creates objects for a while, updates each with its revision as precondition, and deletes
    /// them.
    pub(super) async fn create_update_delete(
        &mut self,
        clients: usize,
    ) -> Result<[(&'static str, OperationStats); 3]> {
        let collection = self.collection;
        // `collection.object(n, resource_version)` is the body of object number `n`. The version is
        // empty for a create.
        let created = RefCell::new(Vec::new());
        let request = |n| {
            (
                "POST",
                collection.path(WRITE_NAMESPACE),
                collection.object(n, ""),
            )
        };
        let record_created = |n: usize, answer: &[u8]| {
            created
                .borrow_mut()
                .push((n, objects::resource_version(answer)?));
            Ok(())
        };
        let create = self
            .run(clients, StopCondition::Time, request, record_created)
            .await?;
        let created: Vec<(usize, String)> = created.into_inner();
        let all = StopCondition::Count(created.len());
        let request = |i: usize| {
            let (n, revision) = &created[i];
            (
                "PUT",
                collection.object_path(WRITE_NAMESPACE, *n),
                collection.object(*n, revision),
            )
        };
        let update = self.run(clients, all, request, |_, _| Ok(())).await?;
        let request = |n| {
            (
                "DELETE",
                collection.object_path(WRITE_NAMESPACE, n),
                Bytes::new(),
            )
        };
        let delete = self.run(clients, all, request, |_, _| Ok(())).await?;
        Ok([("create", create), ("update", update), ("delete", delete)])
    }

    /// Sends requests numbered from 0, and passes their responses to `on_response`.
    async fn run(
        &mut self,
        clients: usize,
        until: StopCondition,
        request: impl Fn(usize) -> (&'static str, String, Bytes),
        on_response: impl Fn(usize, &[u8]) -> Result<()>,
    ) -> Result<OperationStats> {
        let (request, on_response, next) = (&request, &on_response, &Cell::new(0));
        let cpu = self.server.cpu_time()?;
        let started = Instant::now();
        let clients = self.connections[..clients]
            .iter_mut()
            .map(|connection| async move {
                let mut latencies = Vec::new();
                while match until {
                    StopCondition::Time => started.elapsed() < MEASUREMENT_DURATION,
                    StopCondition::Count(count) => next.get() < count,
                } {
                    let n = next.replace(next.get() + 1);
                    let (method, path, body) = request(n);
                    let sent = Instant::now();
                    let answer = connection.call(method, &path, body).await?;
                    latencies.push(sent.elapsed());
                    on_response(n, &answer)?;
                }
                anyhow::Ok(latencies)
            });
        let latencies = try_join_all(clients).await?.concat();
        let elapsed = started.elapsed();
        OperationStats::new(
            latencies,
            elapsed,
            self.server.cpu_time()?.saturating_sub(cpu),
        )
    }
}
