//! Registers device plugins, through the kubelet's gRPC socket or through a socket in
//! `plugins_registry`, and watches their device lists.

use std::convert::Infallible;
use std::path::{Component, Path};
use std::sync::Arc;

use kontiki_api::names::qualified_name_errors;
use kontiki_base::CancellationToken;
use kontiki_reconcile::CallError;
use tonic::{Request, Response, Status};

use super::v1beta1::registration_server::{Registration, RegistrationServer};
use super::{
    DeviceManager, DevicePlugin, DeviceResource, PLUGIN_RESOURCES_MAX, PluginDevice, PluginState,
    v1beta1 as api,
};
use crate::grpc_server;
use crate::plugin_watcher::{PluginHandler, PluginInfo, RegistrationError};
use crate::resources::topology_manager::NumaMask;

/// The version of the API.
const VERSION: &str = "v1beta1";
/// The health value of a device that can be allocated.
const HEALTHY: &str = "Healthy";

/// Whether `name` is a valid extended resource name, which quotas can limit.
pub(crate) fn is_extended_resource(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with("requests.")
        && qualified_name_errors(&format!("requests.{name}")).is_empty()
}

fn validate(name: &str, versions: &[String]) -> Result<(), String> {
    if !versions.iter().any(|v| v == VERSION) {
        let requested = versions.join(", ");
        return Err(format!(
            "requested API version {requested:?} is not supported by kubelet. Supported version is [{VERSION:?}]"
        ));
    }
    if !is_extended_resource(name) {
        return Err(format!("the ResourceName {name:?} is invalid"));
    }
    Ok(())
}

fn device(listed: api::Device) -> (String, PluginDevice) {
    let nodes = listed.topology.unwrap_or_default().nodes;
    let device = PluginDevice {
        is_healthy: listed.health == HEALTHY,
        numa_nodes: NumaMask::of(nodes.iter().filter_map(|n| u32::try_from(n.id).ok())),
    };
    (listed.id, device)
}

impl DeviceResource {
    fn disconnect(&mut self) {
        self.registration.cancel();
        if let PluginState::Connected(_) = self.plugin {
            self.plugin = PluginState::missing_since_now();
        }
    }
}

impl DeviceManager {
    /// Starts accepting registrations. The sockets of running plugins are removed, which makes them
    /// register again.
    pub(crate) fn serve_plugin_registration(self: &Arc<Self>) {
        let service = RegistrationServer::new(Registrar(self.clone()));
        grpc_server::serve(&self.dir, service, &self.tasks);
    }

    /// Returns the plugin watcher's handler for device plugins in `plugins_registry`.
    pub(crate) fn plugin_handler(self: &Arc<Self>) -> Arc<dyn PluginHandler> {
        Arc::new(Registrar(self.clone()))
    }

    /// Connects to the plugin of a resource, replacing any earlier plugin, and watches its devices.
    /// `registration_socket` is the plugin's socket in `plugins_registry`, if it has one.
    async fn register(
        self: &Arc<Self>,
        name: &str,
        socket: &Path,
        registration_socket: Option<&Path>,
    ) -> Result<(), String> {
        let plugin = DevicePlugin::connect(socket).await?;
        let registration = self.tasks.token().child_token();
        self.replace_registration(name, &registration, registration_socket)?;
        tracing::info!(resource = name, "a device plugin has registered");
        let (manager, name) = (self.clone(), name.to_owned());
        self.tasks.spawn_transient("device-plugin", async move {
            let followed = Box::pin(manager.watch_devices(&name, plugin, &registration));
            if let Some(Err(status)) = registration.run_until_cancelled(followed).await {
                let error = status.message();
                tracing::warn!(resource = name, error, "a device plugin has stopped");
                manager.update(&name, &registration, DeviceResource::disconnect);
            }
        });
        Ok(())
    }

    fn replace_registration(
        &self,
        name: &str,
        registration: &CancellationToken,
        registration_socket: Option<&Path>,
    ) -> Result<(), String> {
        let mut resources = self.resources.lock();
        if resources.len() >= PLUGIN_RESOURCES_MAX && !resources.contains_key(name) {
            resources.retain(|_, r| !r.is_missing_beyond_grace_period());
            if resources.len() >= PLUGIN_RESOURCES_MAX {
                return Err(format!(
                    "the node already has the maximum of {PLUGIN_RESOURCES_MAX} device plugin resources"
                ));
            }
        }
        let resource = resources
            .entry(name.to_owned())
            .or_insert_with(DeviceResource::unregistered);
        resource.registration.cancel();
        resource.registration = registration.clone();
        resource.registration_socket = registration_socket.map(Path::to_owned);
        // Pods wait until the new plugin has listed its devices.
        resource.plugin = PluginState::missing_since_now();
        self.changes.send_replace(());
        Ok(())
    }

    /// Stores each device list from the plugin's `ListAndWatch` stream until the stream ends.
    async fn watch_devices(
        &self,
        name: &str,
        plugin: DevicePlugin,
        registration: &CancellationToken,
    ) -> Result<Infallible, Status> {
        let mut lists = plugin.clone().list_and_watch().await?;
        while let Some(list) = lists.message().await? {
            let devices = Arc::new(list.devices.into_iter().map(device).collect());
            self.update(name, registration, |resource| {
                resource.plugin = PluginState::Connected(plugin.clone());
                resource.devices = devices;
            });
        }
        Err(Status::unavailable("ListAndWatch has returned"))
    }
}

/// The service of the kubelet's socket, and the handler for the plugin watcher.
struct Registrar(Arc<DeviceManager>);

#[tonic::async_trait]
impl Registration for Registrar {
    async fn register(
        &self,
        request: Request<api::RegisterRequest>,
    ) -> Result<Response<api::Empty>, Status> {
        let params = request.into_inner();
        let (manager, name) = (&self.0, &params.resource_name);
        let endpoint = Path::new(params.endpoint.trim_start_matches('/'));
        let registered = match validate(name, &[params.version]) {
            Ok(()) if endpoint.components().any(|c| c == Component::ParentDir) => Err(format!(
                "the endpoint {endpoint:?} is not in the directory of the kubelet's socket"
            )),
            Ok(()) => {
                manager
                    .register(name, &manager.dir.join(endpoint), None)
                    .await
            }
            invalid => invalid,
        };
        if let Err(error) = registered {
            tracing::warn!(
                resource = name,
                error,
                "rejected the registration of a device plugin"
            );
            return Err(Status::unknown(error));
        }
        Ok(Response::new(api::Empty {}))
    }
}

#[tonic::async_trait]
impl PluginHandler for Registrar {
    fn plugin_type(&self) -> &'static str {
        "DevicePlugin"
    }

    async fn register(&self, plugin: PluginInfo) -> Result<(), RegistrationError> {
        let (name, via_socket) = (&plugin.name, Some(&*plugin.registration_socket));
        validate(name, &plugin.supported_versions).map_err(RegistrationError::Invalid)?;
        let registered = self.0.register(name, &plugin.endpoint, via_socket).await;
        registered.map_err(RegistrationError::Failed)
    }

    async fn unregister(&self, registration_socket: &Path) -> Result<(), CallError> {
        for resource in self.0.resources.lock().values_mut() {
            if resource.registration_socket.as_deref() == Some(registration_socket) {
                resource.disconnect();
                self.0.changes.send_replace(());
            }
        }
        Ok(())
    }
}
