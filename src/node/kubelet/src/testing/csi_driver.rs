//! [`FakeDriver`]: an in-memory CSI driver for tests, with the sidecar that registers it. Its calls
//! can be made to fail or hang.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_host::mounts::{FakeMounts, Mounts};
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use crate::plugin_watcher::v1 as registration;
use crate::testing::faults::SeededFaults;
use crate::testing::plugin::registration_server::{Registration, RegistrationServer};
use crate::testing::plugin::serve;
use crate::volumes::plugins::csi::v1;

/// The generated servers.
mod servers {
    crate::generated::generated_module! { pub(super) mod csi = "servers/csi.v1"; }
}

use servers::csi::node_server::{Node, NodeServer};

pub(crate) const DRIVER_NAME: &str = "fake.csi.example.com";

/// A fault that is injected into a call.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// The call never returns.
    Hang,
    /// The call fails with this status.
    Fail(Status),
}

#[derive(Default)]
struct FakeDriverState {
    calls: Vec<String>,
    /// How many of the node's three slots for volumes are taken by other devices.
    lost_slots: i64,
    faults: HashMap<&'static str, Fault>,
    last_publish_request: Option<v1::NodePublishVolumeRequest>,
    /// The ids of the published volumes, by target path.
    targets: BTreeMap<PathBuf, String>,
    /// The lock of each volume, which a call holds until it has had its effect.
    locks: HashMap<String, Arc<tokio::sync::Mutex<()>>>,
    /// The calls that CSI forbids.
    violations: Vec<String>,
    /// The registration status that the kubelet has sent.
    registration_status: Option<registration::RegistrationStatus>,
}

/// The fake driver. Clones share its state.
#[derive(Clone)]
pub(crate) struct FakeDriver {
    /// The kubelet's directory, which the driver knows as `/var/lib/kubelet`.
    root: PathBuf,
    mounts: Arc<FakeMounts>,
    seeded_faults: SeededFaults,
    state: Arc<Mutex<FakeDriverState>>,
}

impl FakeDriver {
    /// Serves a driver below the kubelet's directory until the test's async runtime stops.
    pub(crate) fn serve(root: &Path) -> FakeDriver {
        FakeDriver::serve_with_mounts_and_faults(root, Arc::default(), SeededFaults::new(0))
    }

    /// Like [`FakeDriver::serve`], with the mounts of a node, and with faults in the calls that
    /// change something.
    pub(crate) fn serve_with_mounts_and_faults(
        root: &Path,
        mounts: Arc<FakeMounts>,
        seeded: SeededFaults,
    ) -> FakeDriver {
        let driver = FakeDriver {
            mounts,
            seeded_faults: seeded,
            root: root.to_owned(),
            state: Arc::default(),
        };
        serve(
            &root.join("plugins/fake/csi.sock"),
            NodeServer::new(driver.clone()),
        );
        serve(
            &root.join("plugins_registry/fake-reg.sock"),
            RegistrationServer::new(driver.clone()),
        );
        driver
    }

    /// Injects a fault into a call, or clears it with `None`.
    pub(crate) fn set_fault(&self, call: &'static str, fault: Option<Fault>) {
        let mut state = self.state.lock();
        match fault {
            Some(fault) => state.faults.insert(call, fault),
            None => state.faults.remove(call),
        };
    }

    /// Lowers the number of volumes that the node can attach by one.
    pub(crate) fn lose_slot(&self) {
        self.state.lock().lost_slots += 1;
    }

    /// Returns and clears the recorded mutating calls, in order.
    pub(crate) fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().calls)
    }

    pub(crate) fn has_call(&self, name: &str) -> bool {
        self.state.lock().calls.iter().any(|c| c.starts_with(name))
    }

    /// The last request to publish a volume.
    pub(crate) fn last_publish_request(&self) -> v1::NodePublishVolumeRequest {
        self.state
            .lock()
            .last_publish_request
            .clone()
            .expect("there was one")
    }

    pub(crate) fn registration_status(&self) -> Option<registration::RegistrationStatus> {
        self.state.lock().registration_status.clone()
    }

    /// The paths that volumes are published at.
    pub(crate) fn published_targets(&self) -> Vec<PathBuf> {
        self.state.lock().targets.keys().cloned().collect()
    }

    /// The calls so far that CSI forbids.
    pub(crate) fn violations(&self) -> Vec<String> {
        self.state.lock().violations.clone()
    }

    /// Records a call, and runs `effect` unless a fault prevents that.
    async fn call(
        &self,
        name: &'static str,
        volume: &str,
        effect: impl FnOnce(&FakeDriver) -> Result<(), Status> + Send + 'static,
    ) -> Result<(), Status> {
        let (fault, lock) = {
            let mut state = self.state.lock();
            state.calls.push(format!("{name} {volume}"));
            let lock = state.locks.entry(volume.to_owned()).or_default().clone();
            (state.faults.get(name).cloned(), lock)
        };
        match fault {
            None => {}
            Some(Fault::Hang) => return std::future::pending().await,
            Some(Fault::Fail(status)) => return Err(status),
        }
        let pending = |_| Status::aborted("an operation is pending for the volume");
        let (locked, driver) = (lock.try_lock_owned().map_err(pending)?, self.clone());
        let call = async move {
            let _locked = locked;
            effect(&driver)
        };
        self.seeded_faults.apply(call).await
    }

    fn is_mounted(&self, path: &Path) -> bool {
        self.mounts.is_mounted(path).expect("it is a fake")
    }

    fn mount(&self, path: &Path) {
        if !self.is_mounted(path) {
            self.mounts.bind(&self.root, path).expect("it is a fake");
        }
    }

    fn unstage(&self, request: &v1::NodeUnstageVolumeRequest) {
        let (mut state, volume) = (self.state.lock(), &request.volume_id);
        if state.targets.values().any(|id| id == volume) {
            state
                .violations
                .push(format!("{volume} was unstaged while it was published"));
        }
        let staging = self.host_path(&request.staging_target_path);
        self.mounts.unmount(&staging).expect("it is a fake");
    }

    fn publish(&self, request: v1::NodePublishVolumeRequest) -> Result<(), Status> {
        let staging = &request.staging_target_path;
        if !staging.is_empty() && !self.is_mounted(&self.host_path(staging)) {
            return Err(Status::failed_precondition("the volume is not staged"));
        }
        let target = self.host_path(&request.target_path);
        std::fs::create_dir_all(&target)?;
        self.mount(&target);
        let mut state = self.state.lock();
        state.targets.insert(target, request.volume_id.clone());
        state.last_publish_request = Some(request);
        Ok(())
    }

    fn unpublish(&self, target: &Path) {
        self.mounts.unmount(target).expect("it is a fake");
        self.state.lock().targets.remove(target);
        let _never_published = std::fs::remove_dir(target);
    }

    /// Translates a path from a request to the path in the test's directory.
    fn host_path(&self, request_path: &str) -> PathBuf {
        let path = Path::new(request_path).strip_prefix("/var/lib/kubelet");
        self.root
            .join(path.expect("it is in the kubelet's directory"))
    }
}

#[tonic::async_trait]
impl Registration for FakeDriver {
    async fn get_info(
        &self,
        _: Request<registration::InfoRequest>,
    ) -> Result<Response<registration::PluginInfo>, Status> {
        Ok(Response::new(registration::PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER_NAME.into(),
            endpoint: "/var/lib/kubelet/plugins/fake/csi.sock".into(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<registration::RegistrationStatus>,
    ) -> Result<Response<registration::RegistrationStatusResponse>, Status> {
        self.state.lock().registration_status = Some(request.into_inner());
        Ok(Response::new(registration::RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl Node for FakeDriver {
    async fn node_get_info(
        &self,
        _: Request<v1::NodeGetInfoRequest>,
    ) -> Result<Response<v1::NodeGetInfoResponse>, Status> {
        let segments = HashMap::from([("topology.fake/zone".to_owned(), "z1".to_owned())]);
        Ok(Response::new(v1::NodeGetInfoResponse {
            node_id: "id-1".into(),
            max_volumes_per_node: 3 - self.state.lock().lost_slots,
            accessible_topology: Some(v1::Topology { segments }),
        }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<v1::NodeGetCapabilitiesRequest>,
    ) -> Result<Response<v1::NodeGetCapabilitiesResponse>, Status> {
        use v1::node_service_capability::{Rpc, Type, rpc};
        let types = [rpc::Type::StageUnstageVolume, rpc::Type::ExpandVolume];
        let capabilities = types.map(|t| v1::NodeServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: t.into() })),
        });
        Ok(Response::new(v1::NodeGetCapabilitiesResponse {
            capabilities: capabilities.into(),
        }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<v1::NodeStageVolumeRequest>,
    ) -> Result<Response<v1::NodeStageVolumeResponse>, Status> {
        let staging = self.host_path(&request.get_ref().staging_target_path);
        let stage = move |driver: &FakeDriver| {
            driver.mount(&staging);
            Ok(())
        };
        self.call("stage", &request.get_ref().volume_id, stage)
            .await?;
        Ok(Response::new(v1::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<v1::NodeUnstageVolumeRequest>,
    ) -> Result<Response<v1::NodeUnstageVolumeResponse>, Status> {
        let volume = request.get_ref().volume_id.clone();
        let unstage = move |driver: &FakeDriver| {
            driver.unstage(request.get_ref());
            Ok(())
        };
        self.call("unstage", &volume, unstage).await?;
        Ok(Response::new(v1::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<v1::NodePublishVolumeRequest>,
    ) -> Result<Response<v1::NodePublishVolumeResponse>, Status> {
        let volume = request.get_ref().volume_id.clone();
        let publish = |driver: &FakeDriver| driver.publish(request.into_inner());
        self.call("publish", &volume, publish).await?;
        Ok(Response::new(v1::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<v1::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<v1::NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let target = self.host_path(&request.target_path);
        let unpublish = move |driver: &FakeDriver| {
            driver.unpublish(&target);
            Ok(())
        };
        self.call("unpublish", &request.volume_id, unpublish)
            .await?;
        Ok(Response::new(v1::NodeUnpublishVolumeResponse {}))
    }

    async fn node_expand_volume(
        &self,
        request: Request<v1::NodeExpandVolumeRequest>,
    ) -> Result<Response<v1::NodeExpandVolumeResponse>, Status> {
        self.call("expand", &request.get_ref().volume_id, |_| Ok(()))
            .await?;
        Ok(Response::new(v1::NodeExpandVolumeResponse::default()))
    }
}
