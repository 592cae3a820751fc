//! The usage of all nodes over the last hour. Each kubelet keeps its own, so it costs an idle
//! master nothing, and outlives it.

use std::collections::BTreeMap;

use futures::StreamExt;
use kontiki_json::{Value, json};
use tokio::time::Instant;

use super::kubelets::{self, KubeletConnections};
use super::{CONCURRENT_SCRAPES_MAX, RESOLUTION, ResourceMetrics};

/// The distance of the kubelets' samples, and their number.
const STEP_SECONDS: u64 = 30;
const SAMPLES_MAX: u64 = 120;

/// The age in seconds, the used cores and the used bytes of memory. Ages need no common clock.
type Sample = (u64, f64, u64);

impl ResourceMetrics {
    /// `{nodes, samples}`: the number of nodes that have answered, and their sums, oldest first.
    pub(crate) async fn history(&self) -> Value {
        let mut last = self.last_history.lock().await;
        if let Some((_, history)) = last.as_ref().filter(|(at, _)| at.elapsed() < RESOLUTION) {
            return history.clone();
        }
        let connections = KubeletConnections::new(self.kubelets.streams.clone());
        let histories = futures::stream::iter(kubelets::reachable_kubelets(&*self.engine)).map(
            |mut kubelet| {
                kubelet.path = "/stats/history".into();
                let scrape = connections.scrape(kubelet);
                async { serde_json::from_slice::<Vec<Sample>>(&scrape.await.ok()?).ok() }
            },
        );
        let mut histories = histories.buffer_unordered(CONCURRENT_SCRAPES_MAX);
        let (mut nodes, mut sums) = (0, BTreeMap::new());
        while let Some(history) = histories.next().await {
            nodes += usize::from(history.is_some());
            add(&mut sums, history.unwrap_or_default());
        }
        let samples = sums
            .into_iter()
            .rev()
            .map(|(step, (cores, bytes))| (step * STEP_SECONDS, cores, bytes));
        let history = json!({"nodes": nodes, "samples": Vec::from_iter(samples)});
        last.insert((Instant::now(), history)).1.clone()
    }
}

/// A node counts once in each step, whatever it sends.
fn add(sums: &mut BTreeMap<u64, (f64, u64)>, history: Vec<Sample>) {
    let steps = history
        .into_iter()
        .map(|(age, cores, bytes)| (age / STEP_SECONDS, (cores, bytes)));
    for (step, (cores, bytes)) in BTreeMap::from_iter(steps).range(..SAMPLES_MAX) {
        let sum = sums.entry(*step).or_default();
        *sum = (sum.0 + cores, sum.1.saturating_add(*bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_added_by_their_age() {
        let mut sums = BTreeMap::new();
        add(&mut sums, vec![(35, 1.0, 10), (5, 2.0, 20), (0, 4.0, 40)]);
        add(&mut sums, vec![(u64::MAX, 1.0, 1), (29, 0.5, u64::MAX)]);
        assert_eq!(Vec::from_iter(sums), [(0, (4.5, u64::MAX)), (1, (1.0, 10))]);
    }
}
