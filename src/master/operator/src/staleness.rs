//! Marks the status of the ClusterConfig as unknown while its controller fails or hangs.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::{conditions, model};
use kontiki_cluster::health::STALE_TIME;
use kontiki_cluster::{CLUSTER_NAME, ClusterConfig, cluster_configs};
use kontiki_reconcile::{Client, Informer, PatchKind};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::metrics::ClusterMetrics;
use crate::status;

/// The controller notifies `refreshed` whenever it has brought the status up to date.
pub(crate) async fn run(
    client: Client,
    configs: Informer<ClusterConfig>,
    metrics: Arc<ClusterMetrics>,
    refreshed: Arc<Notify>,
) {
    loop {
        let is_stale = timeout(STALE_TIME, refreshed.notified()).await.is_err();
        let Some(config) = configs.get("", CLUSTER_NAME).filter(|_| is_stale) else {
            continue;
        };
        let mut new = config.status.clone();
        for condition in status::not_refreshed(Timestamp::now()) {
            conditions::set(&mut new.conditions, condition);
        }
        metrics.export(&new, &[]);
        if new != config.status {
            let patch = model!("ClusterConfig", {
                "metadata": {"resourceVersion": config.metadata.resource_version},
                "status": {"conditions": new.conditions},
            });
            let key = ("", CLUSTER_NAME);
            let patched = client.patch(cluster_configs(), key, "status", PatchKind::Merge, &patch);
            if let Err(error) = patched.await {
                tracing::warn!(%error, "the status of the ClusterConfig is outdated");
            }
        }
    }
}
