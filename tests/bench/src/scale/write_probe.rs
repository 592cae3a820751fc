//! [`WriteProbe`]: renews a Lease and creates Events as a node, and measures how long the master
//! takes to answer. The Events wait in the same queues as the statuses of pods.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use http::Method;
use kontiki_base::CancellationToken;
use kontiki_client::RestClient;
use kontiki_json::{Value, json};
use tokio::task::JoinHandle;

use super::cluster::FakeNodeCluster;

pub(super) const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const EVENTS: &str = "/api/v1/namespaces/kube-node-lease/events";
const NODE: &str = "probe";
/// The interval between requests. One probe then renews as often as 100 kubelets together.
const INTERVAL: Duration = Duration::from_millis(100);

/// Returns the times of all requests, and how many have failed.
type ProbeTask = JoinHandle<(Vec<Duration>, usize)>;

/// Requests in the background.
pub(super) struct WriteProbe<'a> {
    cluster: &'a FakeNodeCluster,
    stop: CancellationToken,
    tasks: [(&'static str, ProbeTask); 2],
}

impl<'a> WriteProbe<'a> {
    pub(super) fn start(cluster: &'a FakeNodeCluster) -> Result<WriteProbe<'a>> {
        cluster.create(LEASES, &json!({"metadata": {"name": NODE}}))?;
        let user = format!("system:node:{NODE}");
        let api = cluster.connect()?.impersonating(&user, "system:nodes")?;
        let (lease, stop) = (format!("{LEASES}/{NODE}"), CancellationToken::new());
        // Opens the connection.
        let first = api.request_raw(Method::GET, &lease, "", "".into());
        cluster.runtime.block_on(first)?;
        let spawn = |request, body| {
            let probe = repeat(api.clone(), request, body, stop.clone());
            cluster.runtime.spawn(probe)
        };
        let renewals = spawn(
            (Method::PATCH, lease, "application/merge-patch+json"),
            |n| json!({"spec": {"leaseTransitions": n + 1}}),
        );
        let events = spawn(
            (Method::POST, EVENTS.to_owned(), "application/json"),
            |_| json!({"metadata": {"generateName": NODE}, "involvedObject": {"namespace": "kube-node-lease"}}),
        );
        Ok(WriteProbe {
            cluster,
            stop,
            tasks: [("Lease renewals", renewals), ("other writes", events)],
        })
    }

    /// Ends the requests, and describes their times.
    pub(super) fn finish(self) -> Result<String> {
        self.stop.cancel();
        let mut parts = Vec::new();
        for (what, task) in self.tasks {
            let (mut took, failed) = self.cluster.runtime.block_on(task)?;
            ensure!(failed < took.len(), "all {what} have failed");
            took.sort();
            let ms = |percent: usize| took[took.len() * percent / 100].as_secs_f64() * 1e3;
            let (p50, p99, count) = (ms(50), ms(99), took.len());
            parts.push(format!(
                "{what} p50 {p50:.1} ms, p99 {p99:.1} ms of {count}, {failed} failed"
            ));
        }
        Ok(parts.join("; "))
    }
}

async fn repeat(
    api: RestClient,
    (method, path, content_type): (Method, String, &'static str),
    body: fn(usize) -> Value,
    stop: CancellationToken,
) -> (Vec<Duration>, usize) {
    let (mut took, mut failed) = (Vec::new(), 0);
    while took.is_empty() || !stop.is_cancelled() {
        let (body, start) = (body(took.len()).to_string(), Instant::now());
        let request = api.request_raw(method.clone(), &path, content_type, body.into());
        failed += usize::from(request.await.is_err());
        took.push(start.elapsed());
        tokio::time::sleep(INTERVAL).await;
    }
    (took, failed)
}
