//! [`LeaseProbe`]: renews a Lease as kubelets do, and measures how long the master takes to answer.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use http::Method;
use kontiki_base::CancellationToken;
use kontiki_json::json;
use tokio::task::JoinHandle;

use super::cluster::FakeNodeCluster;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const MERGE_PATCH: &str = "application/merge-patch+json";
/// The interval between renewals. One probe then renews as often as 100 kubelets together.
const INTERVAL: Duration = Duration::from_millis(100);

/// Renewals in the background.
pub(super) struct LeaseProbe<'a> {
    cluster: &'a FakeNodeCluster,
    stop: CancellationToken,
    /// Returns the times of all renewals, and how many have failed.
    task: JoinHandle<(Vec<Duration>, usize)>,
}

impl<'a> LeaseProbe<'a> {
    pub(super) fn start(cluster: &'a FakeNodeCluster) -> Result<LeaseProbe<'a>> {
        let name = format!("probe-{}", rand::random::<u32>());
        cluster.create(LEASES, &json!({"metadata": {"name": name}}))?;
        let (api, stop) = (cluster.connect()?, CancellationToken::new());
        let stopped = stop.clone();
        let task = cluster.runtime.spawn(async move {
            let (path, mut took, mut failed) = (format!("{LEASES}/{name}"), Vec::new(), 0);
            // This call opens the connection. If it fails, the first renewal opens it.
            let _ = api.request_raw(Method::GET, &path, "", "".into()).await;
            while !stopped.is_cancelled() {
                let patch = json!({"spec": {"leaseTransitions": took.len() + 1}}).to_string();
                let start = Instant::now();
                let renewal = api.request_raw(Method::PATCH, &path, MERGE_PATCH, patch.into());
                failed += usize::from(renewal.await.is_err());
                took.push(start.elapsed());
                tokio::time::sleep(INTERVAL).await;
            }
            (took, failed)
        });
        Ok(LeaseProbe {
            cluster,
            stop,
            task,
        })
    }

    /// Ends the renewals, and describes their times.
    pub(super) fn finish(self) -> Result<String> {
        self.stop.cancel();
        let (mut took, failed) = self.cluster.runtime.block_on(self.task)?;
        ensure!(!took.is_empty(), "no Lease was renewed");
        took.sort();
        let ms = |percent: usize| took[took.len() * percent / 100].as_secs_f64() * 1e3;
        Ok(format!(
            "p50 {:.1} ms, p99 {:.1} ms of {}, {failed} failed",
            ms(50),
            ms(99),
            took.len()
        ))
    }
}
