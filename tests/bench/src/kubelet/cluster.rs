//! [`BenchCluster`]: the API client of the kubelet benchmark. It creates pods, and records when a
//! watch first shows them ready.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_api::object::{list, name};
use kontiki_base::Tasks;
use kontiki_client::RestClient;
use kontiki_json::{Value, json};
use kontiki_reconcile::{Api, Client, Informer, Selection};
use kube::api::AttachParams;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde::Deserialize;
use tokio::sync::watch;

use super::IMAGE;
use kontiki_tests::master::TestMaster;

const DEADLINE: Duration = Duration::from_secs(180);

#[derive(Deserialize)]
struct PodProgress {
    metadata: ObjectMeta,
    status: Value,
}

kontiki_reconcile::impl_view!(PodProgress);

/// A pod whose container sleeps.
pub(super) fn pod(name: &str) -> Value {
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "3600"]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
}

/// Clients of a master.
pub(super) struct BenchCluster {
    pub(super) api: RestClient,
    pub(super) client: Client,
    pods: kube::Api<k8s_openapi::api::core::v1::Pod>,
    /// When each pod was first seen ready, or succeeded.
    ready_at: watch::Receiver<HashMap<String, Instant>>,
    tasks: Tasks,
}

impl BenchCluster {
    pub(super) async fn connect(master: &TestMaster) -> Result<BenchCluster> {
        let path = master.path("config/super-admin.kubeconfig");
        let rest = RestClient::from_kubeconfig(&path)?;
        let (api, tasks): (Arc<dyn Api>, _) = (Arc::new(rest.clone()), Tasks::default());
        let pods =
            Informer::<PodProgress>::start(&tasks, &api, known::pods(), Selection::default());
        let (sender, ready_at) = watch::channel(HashMap::new());
        pods.add_event_handler(move |e| {
            let PodProgress { metadata, status } = &**e.object();
            let is_ready = |c: &Value| c["type"] == "Ready" && c["status"] == "True";
            if status["phase"] == "Succeeded"
                || (list(status, &["conditions"]).iter().any(is_ready) && metadata.name != "logs")
            {
                sender.send_modify(|all| {
                    all.entry(metadata.name.clone())
                        .or_insert_with(Instant::now);
                });
            }
        });
        let options = KubeConfigOptions::default();
        let config =
            kube::Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &options).await?;
        Ok(BenchCluster {
            api: rest,
            client: Client::new(api, "bench"),
            pods: kube::Api::namespaced(kube::Client::try_from(config)?, "default"),
            ready_at,
            tasks,
        })
    }

    /// Creates pods at once, and returns how long each took to become ready. The pod named `logs`,
    /// whose log file the benchmark overwrites, has to reach the phase Succeeded instead.
    pub(super) async fn start_pods(&self, pods: &[Value]) -> Result<Vec<Duration>> {
        let begun = Instant::now();
        try_join_all(
            pods.iter()
                .map(|pod| self.client.create(known::pods(), "default", pod)),
        )
        .await?;
        let mut ready_at = self.ready_at.clone();
        let all = ready_at.wait_for(|all| pods.iter().all(|pod| all.contains_key(name(pod))));
        let all = tokio::time::timeout(DEADLINE, all)
            .await
            .context("the pods are not ready")??;
        Ok(pods.iter().map(|pod| all[name(pod)] - begun).collect())
    }

    /// Runs a program in a pod over a new connection, until its exit status has arrived.
    pub(super) async fn exec(&self, pod: &str, program: &str) -> Result<()> {
        let mut process = self
            .pods
            .exec(pod, [program], &AttachParams::default())
            .await?;
        let status = process
            .take_status()
            .context("the exec has no status channel")?
            .await;
        ensure!(
            status
                .as_ref()
                .is_some_and(|s| s.status.as_deref() == Some("Success")),
            "{status:?}"
        );
        Ok(())
    }
}

impl Drop for BenchCluster {
    fn drop(&mut self) {
        self.tasks.token().cancel();
    }
}
