//! [`FakePlugin`]: a device plugin for tests. It serves on a Unix socket, and its calls can be made
//! to fail or hang.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{BoxStream, unfold};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::plugin::serve;
use crate::grpc_server::KUBELET_SOCKET_NAME;
use crate::resources::device_manager::v1beta1::device_plugin_server::{
    DevicePlugin, DevicePluginServer,
};
use crate::resources::device_manager::v1beta1::registration_client::RegistrationClient;
use crate::resources::device_manager::{DEVICE_PLUGINS_DIR_NAME, v1beta1 as api};

/// The resource that tests use.
pub(crate) const GPU: &str = "example.com/gpu";
const ENDPOINT: &str = "fake.sock";

type Reply<T> = Result<Response<T>, Status>;

/// The fake plugin. It prefers the devices with the highest IDs. Clones share its state.
#[derive(Clone)]
pub(crate) struct FakePlugin {
    dir: PathBuf,
    /// The current device list. `None` ends the `ListAndWatch` streams.
    devices: watch::Sender<Option<Vec<api::Device>>>,
    calls: Arc<Mutex<Vec<String>>>,
    /// Calls that fail with a status, or never return.
    faults: Arc<Mutex<HashMap<&'static str, Option<Status>>>>,
    has_only_cdi: Arc<Mutex<bool>>,
}

impl FakePlugin {
    /// Serves healthy devices `d0`, `d1` and so on, on these NUMA nodes, until the test's async
    /// runtime stops.
    pub(crate) fn serve(root_dir: &Path, nodes: &[i64]) -> FakePlugin {
        let device = |(index, id): (usize, &i64)| api::Device {
            id: format!("d{index}"),
            health: "Healthy".to_owned(),
            topology: Some(api::TopologyInfo {
                nodes: vec![api::NumaNode { id: *id }],
            }),
        };
        let plugin = FakePlugin {
            dir: root_dir.join(DEVICE_PLUGINS_DIR_NAME),
            devices: watch::Sender::new(Some(nodes.iter().enumerate().map(device).collect())),
            calls: Arc::default(),
            faults: Arc::default(),
            has_only_cdi: Arc::default(),
        };
        if plugin.socket().exists() {
            std::fs::remove_file(plugin.socket()).expect("removed");
        }
        serve(&plugin.socket(), DevicePluginServer::new(plugin.clone()));
        plugin
    }

    /// Like [`FakePlugin::serve`], and also registers the devices as [`GPU`].
    pub(crate) async fn serve_and_register(root_dir: &Path, nodes: &[i64]) -> FakePlugin {
        let plugin = FakePlugin::serve(root_dir, nodes);
        plugin.register(|_| {}).await.expect("registered");
        plugin
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join(ENDPOINT)
    }

    /// Sends a registration request to the kubelet's socket. Tests can make the request invalid.
    pub(crate) async fn register(
        &self,
        change: impl FnOnce(&mut api::RegisterRequest),
    ) -> Result<(), Status> {
        let mut request = api::RegisterRequest {
            version: "v1beta1".to_owned(),
            endpoint: ENDPOINT.to_owned(),
            resource_name: GPU.to_owned(),
        };
        change(&mut request);
        let address = format!("unix:{}", self.dir.join(KUBELET_SOCKET_NAME).display());
        let mut client = RegistrationClient::connect(address).await.expect("served");
        client.register(request).await.map(drop)
    }

    pub(crate) fn return_only_cdi_devices(&self) {
        *self.has_only_cdi.lock() = true;
    }

    pub(crate) fn set_unhealthy(&self, id: &str) {
        self.devices.send_modify(|all| {
            for device in all.iter_mut().flatten().filter(|d| d.id == id) {
                device.health = "Unhealthy".to_owned();
            }
        });
    }

    /// Ends the `ListAndWatch` streams.
    pub(crate) fn stop(&self) {
        self.devices.send_replace(None);
    }

    /// Makes a call fail with a status, or hang without one.
    pub(crate) fn fail_with_status_or_hang(&self, call: &'static str, status: Option<Status>) {
        self.faults.lock().insert(call, status);
    }

    /// The calls so far with their devices, as in `Allocate d0,d1`.
    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }

    async fn reply<T>(&self, call: &'static str, ids: &[String], response: T) -> Reply<T> {
        self.calls.lock().push(format!("{call} {}", ids.join(",")));
        let fault = self.faults.lock().get(call).cloned();
        match fault {
            None => Ok(Response::new(response)),
            Some(Some(status)) => Err(status),
            Some(None) => std::future::pending().await,
        }
    }
}

#[tonic::async_trait]
impl DevicePlugin for FakePlugin {
    type ListAndWatchStream = BoxStream<'static, Result<api::ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(
        &self,
        _: Request<api::Empty>,
    ) -> Reply<api::DevicePluginOptions> {
        Ok(Response::new(api::DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<api::Empty>) -> Reply<Self::ListAndWatchStream> {
        let mut changes = self.devices.subscribe();
        changes.mark_changed();
        let lists = unfold(changes, |mut changes| async move {
            changes.changed().await.ok()?;
            let devices = changes.borrow_and_update().clone()?;
            Some((Ok(api::ListAndWatchResponse { devices }), changes))
        });
        Ok(Response::new(lists.boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<api::PreferredAllocationRequest>,
    ) -> Reply<api::PreferredAllocationResponse> {
        let r = request.into_inner().container_requests.remove(0);
        let mut ids = r.must_include_ids.clone();
        let others = r.available_ids.iter().rev();
        ids.extend(
            others
                .filter(|id| !r.must_include_ids.contains(id))
                .cloned(),
        );
        ids.truncate(r.allocation_size as usize);
        let response = api::PreferredAllocationResponse {
            container_responses: vec![api::DeviceIds { ids }],
        };
        self.reply("Prefer", &r.available_ids, response).await
    }

    async fn allocate(
        &self,
        request: Request<api::AllocateRequest>,
    ) -> Reply<api::AllocateResponse> {
        let ids = request.into_inner().container_requests.remove(0).ids;
        let node = |id: &String| api::DeviceSpec {
            container_path: format!("/dev/{id}"),
            host_path: format!("/dev/host/{id}"),
            permissions: "rw".to_owned(),
        };
        let cdi = |id: &String| api::CdiDevice {
            name: format!("{GPU}={id}"),
        };
        let container_responses = vec![api::ContainerAllocateResponse {
            envs: [("GPUS".to_owned(), ids.join(","))].into(),
            mounts: vec![api::Mount {
                container_path: "/driver".to_owned(),
                host_path: "/var/lib/kubelet/driver".to_owned(),
                read_only: true,
            }],
            devices: ids
                .iter()
                .filter(|_| !*self.has_only_cdi.lock())
                .map(node)
                .collect(),
            annotations: [(GPU.to_owned(), ids.join(","))].into(),
            cdi_devices: ids.iter().map(cdi).collect(),
        }];
        let response = api::AllocateResponse {
            container_responses,
        };
        self.reply("Allocate", &ids, response).await
    }

    async fn pre_start_container(
        &self,
        request: Request<api::PreStartContainerRequest>,
    ) -> Reply<api::Empty> {
        let ids = request.into_inner().ids;
        self.reply("PreStart", &ids, api::Empty {}).await
    }
}
