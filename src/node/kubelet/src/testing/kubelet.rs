//! [`TestKubelet`]: pod workers with an API server and a container runtime in memory.

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_host::cgroups::FakeCgroups;
use kontiki_host::mounts::FakeMounts;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use crate::config::KubeletConfig;
use crate::pod::workers::{PodWorkers, WorkerContext};
use crate::runtime::fake::FakeRuntime;

/// Pod workers with their own API and runtime. They stop with the test's async runtime.
pub(crate) struct TestKubelet {
    pub(crate) api: FakeApi,
    pub(crate) runtime: FakeRuntime,
    pub(crate) workers: PodWorkers,
    pub(crate) cgroups: Arc<FakeCgroups>,
    pub(crate) metrics: Metrics,
    _dir: tempfile::TempDir,
}

impl TestKubelet {
    pub(crate) fn start() -> TestKubelet {
        TestKubelet::start_with(|_| {})
    }

    /// Starts with a configuration that differs from [`super::config`].
    pub(crate) fn start_with(configure: impl FnOnce(&mut KubeletConfig)) -> TestKubelet {
        TestKubelet::start_with_api(FakeApi::default(), configure)
    }

    /// Starts with a given fake API server, which can already have objects or be unreachable.
    pub(crate) fn start_with_api(
        api: FakeApi,
        configure: impl FnOnce(&mut KubeletConfig),
    ) -> TestKubelet {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = super::config();
        config.cri_socket = dir.path().join("cri.sock");
        config.root_dir = dir.path().join("kubelet");
        config.settings.pod_logs_dir = dir.path().join("logs");
        configure(&mut config);
        // The fake runtime gives pods addresses in 10.244.0.0/24.
        let runtime =
            FakeRuntime::serve(&config.cri_socket, [10, 244, 0, 0].into()).expect("a free socket");
        let cgroups = Arc::new(FakeCgroups::default());
        let (metrics, tasks) = (Metrics::default(), Tasks::default());
        let workers = PodWorkers::new(WorkerContext::new(
            config,
            &api.informers(&tasks),
            Arc::new(FakeMounts::default()),
            cgroups.clone(),
            &metrics,
            &tasks,
        ));
        workers.run(&api.api());
        TestKubelet {
            api,
            runtime,
            workers,
            cgroups,
            metrics,
            _dir: dir,
        }
    }

    /// Creates a pod on this node with one container `c`. Returns its uid.
    pub(crate) fn put_pod(&self, name: &str, mut spec: Value, container: &Value) -> String {
        let mut c = json!({"name": "c", "image": "example/i:1"});
        let fields = container.as_object().expect("an object").clone();
        c.as_object_mut().expect("an object").extend(fields);
        spec["nodeName"] = "node1".into();
        spec["containers"] = json!([c]);
        let meta = json!({"name": name, "namespace": "default"});
        let pod = json!({"metadata": meta, "spec": spec, "status": {"phase": "Pending"}});
        let stored = self.api.put(known::pods(), pod);
        stored["metadata"]["uid"]
            .as_str()
            .expect("a uid")
            .to_owned()
    }

    /// Changes a pod in the API.
    pub(crate) fn update_pod(&self, name: &str, change: impl FnOnce(&mut Value)) {
        let mut pod = self
            .api
            .object(known::pods(), "default", name)
            .expect("the pod exists");
        change(&mut pod);
        self.api.put(known::pods(), pod);
    }

    /// Waits until the status of a pod matches.
    pub(crate) async fn wait_for_status(
        &self,
        name: &str,
        description: &str,
        is_expected: impl Fn(&Value) -> bool,
    ) {
        let has_expected_status = |pods: &[Value]| {
            let has_name = |p: &&Value| p["metadata"]["name"] == name;
            pods.iter()
                .find(has_name)
                .is_some_and(|p| is_expected(&p["status"]))
        };
        self.api
            .wait_for(known::pods(), description, has_expected_status)
            .await;
    }
}
