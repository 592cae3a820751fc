//! [`FaultyNode`]: the fixture of the fault injection test. It has a kubelet that can be killed,
//! and fakes that outlive the kubelet: API server, container runtime, CSI driver, mounts and
//! cgroups. Its files are in a temporary directory.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_host::cgroups::{Cgroups, FakeCgroups};
use kontiki_host::mounts::{FakeMounts, Mounts};
use kontiki_reconcile::client::DeleteOptions;
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, Client};

use super::pods;
use crate::node::host_stats::FakeStats;
use crate::runtime::fake::FakeRuntime;
use crate::testing::csi_driver::FakeDriver;
use crate::testing::faults::{FaultyService, SeededFaults};
use crate::{Host, Kubelet, KubeletConfig, testing};

/// A kubelet with its own async runtime (the executor). Dropping the runtime simulates SIGKILL:
/// each task ends where it waits, and cannot clean up.
struct KubeletProcess {
    _executor: tokio::runtime::Runtime,
    _tasks: Tasks,
}

/// A node whose runtime, CSI driver and API have faults.
pub(super) struct FaultyNode {
    kubelet: Option<KubeletProcess>,
    /// Runs the fakes.
    executor: tokio::runtime::Runtime,
    pub(super) config: KubeletConfig,
    pub(super) faults: SeededFaults,
    pub(super) api: FakeApi,
    pub(super) runtime: FakeRuntime,
    pub(super) driver: FakeDriver,
    pub(super) mounts: Arc<FakeMounts>,
    pub(super) cgroups: Arc<FakeCgroups>,
    _dir: tempfile::TempDir,
}

fn executor() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let executor = builder.worker_threads(1).enable_all().build();
    executor.expect("threads can be started")
}

impl FaultyNode {
    /// A node without a kubelet, and with its faults switched off.
    pub(super) fn new(seed: u64) -> FaultyNode {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = testing::config();
        config.cri_socket = dir.path().join("cri.sock");
        config.root_dir = dir.path().join("kubelet");
        config.settings.pod_logs_dir = dir.path().join("logs");
        let (api, faults) = (FakeApi::default(), SeededFaults::new(seed));
        pods::create_volume_sources(&api);
        let api_faults = faults.clone();
        api.fail_when(move |_| {
            api_faults
                .should_inject_fault()
                .then(|| CallError::Unavailable {
                    reason: "injected error".into(),
                    maybe_executed: false,
                })
        });
        let (executor, mounts) = (executor(), Arc::new(FakeMounts::default()));
        // The argument is the subnet of the pods' addresses.
        let runtime = FakeRuntime::new([10, 244, 0, 0].into());
        let driver = {
            let _entered = executor.enter();
            let service = FaultyService {
                service: runtime.services(),
                faults: faults.clone(),
            };
            testing::plugin::serve(&config.cri_socket, service);
            FakeDriver::serve_with_mounts_and_faults(
                &config.root_dir,
                mounts.clone(),
                faults.clone(),
            )
        };
        FaultyNode {
            kubelet: None,
            executor,
            config,
            faults,
            api,
            runtime,
            driver,
            mounts,
            cgroups: Arc::default(),
            _dir: dir,
        }
    }

    /// Starts a kubelet. Returns `false` if one runs already.
    pub(super) fn start_kubelet(&mut self) -> bool {
        if self.kubelet.is_some() {
            return false;
        }
        let host = Host {
            mounts: self.mounts.clone(),
            cgroups: self.cgroups.clone(),
            stats: Arc::new(FakeStats::without_pressure()),
        };
        let (executor, tasks, metrics) = (executor(), Tasks::default(), Metrics::default());
        let informers = self.api.informers(&tasks);
        let start = Kubelet::start(self.config.clone(), &informers, host, &metrics, &tasks);
        let started = executor.block_on(Box::pin(start));
        started.expect("the kubelet starts");
        self.kubelet = Some(KubeletProcess {
            _executor: executor,
            _tasks: tasks,
        });
        true
    }

    pub(super) fn kill_kubelet(&mut self) {
        self.kubelet = None;
    }

    /// Ends all processes, mounts and control groups. Files stay.
    pub(super) fn cut_power(&mut self) {
        self.kill_kubelet();
        self.runtime.cut_power();
        for mount in self
            .mounts
            .mount_points_at_or_below(Path::new("/"))
            .expect("it is a fake")
        {
            self.mounts.unmount(&mount).expect("it is a fake");
        }
        self.cgroups.remove("/").expect("it is a fake");
    }

    /// Deletes a pod gracefully.
    pub(super) fn delete_pod(&self, name: &str) {
        let (client, options) = (
            Client::new(self.api.api(), "test"),
            DeleteOptions::default(),
        );
        let delete = || client.delete(known::pods(), pods::NAMESPACE, name, &options);
        while self
            .executor
            .block_on(delete())
            .is_err_and(|e| !e.is_not_found())
        {}
    }

    /// Sleeps. The fake runtime lists a container as exited only some relists after its exit event;
    /// each pause counts as one relist.
    pub(super) fn pause(&self, duration: Duration) {
        self.runtime.advance_delayed_exits();
        self.executor
            .block_on(async { tokio::time::sleep(duration).await });
    }
}
