//! The resource metrics API, `metrics.k8s.io`: a built-in replacement for metrics-server that
//! scrapes the kubelets over HTTPS.
//!
//! Entry point: [`ResourceMetrics::serve`]. Each master scrapes the kubelets itself, and only while
//! clients request metrics: a request gets the measurement of the last [`RESOLUTION`], or waits for
//! a new one. The first request after a pause waits for two scrapes, because CPU usage is the
//! difference of two counters. An APIService that names a server replaces this implementation
//! ([`crate::kinds::api_services::ApiServices::served_by_extension_server`]).

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kontiki_api::ApiError;
use kontiki_base::Tasks;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::egress::streams::StreamProxy;
use crate::engine::Engine;

mod history;
pub(crate) mod kubelets;
// Builds the responses: NodeMetrics, PodMetrics, and their lists and tables.
mod objects;
mod samples;
mod usage;

use kubelets::KubeletConnections;
use samples::NodeSample;
use usage::{ClusterUsage, Samples};

/// How long a measurement is served.
const RESOLUTION: Duration = Duration::from_secs(10);
/// How far apart the first two measurements are.
const FIRST_WINDOW: Duration = Duration::from_secs(1);
/// The longest time between two measurements whose difference is served. Without requests for so
/// long, all of them are dropped.
const WINDOW_MAX: Duration = Duration::from_secs(60);
/// The maximum number of kubelets that are scraped concurrently.
const CONCURRENT_SCRAPES_MAX: usize = 64;

/// Serves the resource metrics API.
pub(crate) struct ResourceMetrics {
    engine: Arc<Engine>,
    kubelets: Arc<KubeletConnections>,
    tasks: Tasks,
    /// Requests that arrive during a measurement wait for it.
    last_measurement: Arc<Mutex<LastMeasurement>>,
    last_history: Mutex<Option<(Instant, kontiki_json::Value)>>,
}

/// The last measurement.
#[derive(Default)]
struct LastMeasurement {
    measured_at: Option<Instant>,
    requested_at: Option<Instant>,
    samples: Samples,
    usage: Arc<ClusterUsage>,
    /// Whether the task that drops unused samples is running.
    has_cleanup_task: bool,
}

impl ResourceMetrics {
    pub(crate) fn new(
        engine: Arc<Engine>,
        streams: Arc<StreamProxy>,
        tasks: &Tasks,
    ) -> ResourceMetrics {
        ResourceMetrics {
            engine,
            kubelets: Arc::new(KubeletConnections::new(streams)),
            tasks: tasks.clone(),
            last_measurement: Arc::default(),
            last_history: Mutex::default(),
        }
    }

    /// The current usage of all nodes and pods.
    async fn usage(&self) -> Arc<ClusterUsage> {
        let mut last = self.last_measurement.lock().await;
        let now = Instant::now();
        last.requested_at = Some(now);
        let age = last.measured_at.map(|at| now.duration_since(at));
        if age.is_some_and(|age| age < RESOLUTION) {
            return last.usage.clone();
        }
        if age.is_none_or(|age| age > WINDOW_MAX) {
            last.samples = self.scrape_kubelets().await;
            if !last.samples.is_empty() {
                tokio::time::sleep(FIRST_WINDOW).await;
            }
        }
        let samples = self.scrape_kubelets().await;
        last.usage = Arc::new(ClusterUsage::between(&last.samples, &samples));
        last.samples = samples;
        last.measured_at = Some(Instant::now());
        if !std::mem::replace(&mut last.has_cleanup_task, true) {
            self.start_cleanup_task();
        }
        last.usage.clone()
    }

    /// Scrapes all kubelets. Kubelets that do not respond in time are omitted.
    async fn scrape_kubelets(&self) -> Samples {
        let nodes = kubelets::reachable_kubelets(&*self.engine);
        let samples = futures::stream::iter(nodes).map(|kubelet| async {
            let node: Box<str> = kubelet.node.as_str().into();
            match self.kubelets.scrape(kubelet).await {
                Ok(text) => {
                    let now_ms = jiff::Timestamp::now().as_millisecond();
                    Some((
                        node,
                        NodeSample::parse(&String::from_utf8_lossy(&text), now_ms),
                    ))
                }
                Err(error) => {
                    tracing::debug!(%node, error, "the statistics of a kubelet cannot be read");
                    None
                }
            }
        });
        let samples = samples.buffer_unordered(CONCURRENT_SCRAPES_MAX);
        samples.filter_map(std::future::ready).collect().await
    }

    /// Drops samples and connections when no client has requested metrics for [`WINDOW_MAX`].
    fn start_cleanup_task(&self) {
        let (last, kubelets) = (self.last_measurement.clone(), self.kubelets.clone());
        // A transient task may end without stopping its task group.
        self.tasks
            .spawn_transient_until_cancelled("resource metrics", async move {
                loop {
                    tokio::time::sleep(WINDOW_MAX).await;
                    let mut last = last.lock().await;
                    let is_used = |at: Instant| at.elapsed() < WINDOW_MAX;
                    if !last.requested_at.is_some_and(is_used) {
                        *last = LastMeasurement::default();
                        kubelets.close();
                        return;
                    }
                }
            });
    }
}

/// The error for the verb `watch`, which metrics do not support.
fn watch_not_supported(resource: &str) -> ApiError {
    let message = format!(
        "watch is not supported on resources of kind \"{resource}.{}\"",
        crate::kinds::api_services::METRICS_GROUP
    );
    let mut e = ApiError::new(kontiki_api::Reason::MethodNotAllowed, message);
    e.0.group = crate::kinds::api_services::METRICS_GROUP.into();
    e.0.kind = resource.into();
    e
}
