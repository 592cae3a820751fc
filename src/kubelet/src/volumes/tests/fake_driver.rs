//! [`FakeDriver`]: an in-memory CSI driver for tests, with the sidecar that registers it. Its calls can be made to fail or hang.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use crate::plugin_watcher::v1 as registration;
use crate::testing::plugin::registration_server::{Registration, RegistrationServer};
use crate::testing::plugin::serve;
use crate::volumes::csi::v1;

/// The generated servers.
mod servers {
    crate::generated::generated_module! { pub(super) mod csi = "servers/csi.v1"; }
}

use servers::csi::node_server::{Node, NodeServer};

pub(super) const NAME: &str = "fake.csi.example.com";

/// A fault that is injected into a call.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// The call never returns.
    Hang,
    /// The call fails with this status.
    Fail(Status),
}

#[derive(Default)]
struct State {
    calls: Vec<String>,
    faults: HashMap<&'static str, Fault>,
    published: Option<v1::NodePublishVolumeRequest>,
    /// The registration status that the kubelet has sent.
    registered: Option<registration::RegistrationStatus>,
}

/// The fake driver. Clones share its state.
#[derive(Clone)]
pub(super) struct FakeDriver {
    /// The kubelet's directory, which the driver knows as `/var/lib/kubelet`.
    root: PathBuf,
    state: Arc<Mutex<State>>,
}

impl FakeDriver {
    /// Serves a driver below the kubelet's directory until the test's async runtime stops.
    pub(super) fn serve(root: &Path) -> FakeDriver {
        let driver = FakeDriver {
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
    pub(super) fn set_fault(&self, call: &'static str, fault: Option<Fault>) {
        let mut s = self.state.lock();
        match fault {
            Some(fault) => s.faults.insert(call, fault),
            None => s.faults.remove(call),
        };
    }

    /// Returns and clears the recorded mutating calls, in order.
    pub(super) fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().calls)
    }

    pub(super) fn has_call(&self, name: &str) -> bool {
        self.state.lock().calls.iter().any(|c| c.starts_with(name))
    }

    /// The last request to publish a volume.
    pub(super) fn published(&self) -> v1::NodePublishVolumeRequest {
        self.state.lock().published.clone().expect("there was one")
    }

    pub(super) fn registered(&self) -> Option<registration::RegistrationStatus> {
        self.state.lock().registered.clone()
    }

    async fn call(&self, name: &'static str, volume: &str) -> Result<(), Status> {
        let fault = {
            let mut s = self.state.lock();
            s.calls.push(format!("{name} {volume}"));
            s.faults.get(name).cloned()
        };
        match fault {
            None => Ok(()),
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::Fail(status)) => Err(status),
        }
    }

    /// Translates a path from a request to the path in the test's directory.
    fn path(&self, of_driver: &str) -> PathBuf {
        let path = Path::new(of_driver).strip_prefix("/var/lib/kubelet");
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
            name: NAME.into(),
            endpoint: "/var/lib/kubelet/plugins/fake/csi.sock".into(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<registration::RegistrationStatus>,
    ) -> Result<Response<registration::RegistrationStatusResponse>, Status> {
        self.state.lock().registered = Some(request.into_inner());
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
            max_volumes_per_node: 3,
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
        self.call("stage", &request.get_ref().volume_id).await?;
        Ok(Response::new(v1::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<v1::NodeUnstageVolumeRequest>,
    ) -> Result<Response<v1::NodeUnstageVolumeResponse>, Status> {
        self.call("unstage", &request.get_ref().volume_id).await?;
        Ok(Response::new(v1::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<v1::NodePublishVolumeRequest>,
    ) -> Result<Response<v1::NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.call("publish", &request.volume_id).await?;
        std::fs::create_dir_all(self.path(&request.target_path))?;
        self.state.lock().published = Some(request);
        Ok(Response::new(v1::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<v1::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<v1::NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.call("unpublish", &request.volume_id).await?;
        let _never_published = std::fs::remove_dir(self.path(&request.target_path));
        Ok(Response::new(v1::NodeUnpublishVolumeResponse {}))
    }

    async fn node_expand_volume(
        &self,
        request: Request<v1::NodeExpandVolumeRequest>,
    ) -> Result<Response<v1::NodeExpandVolumeResponse>, Status> {
        self.call("expand", &request.get_ref().volume_id).await?;
        Ok(Response::new(v1::NodeExpandVolumeResponse::default()))
    }
}
