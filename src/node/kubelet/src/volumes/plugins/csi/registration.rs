//! Registration of CSI drivers, whose sidecars the [plugin watcher](crate::plugin_watcher) finds.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use kontiki_base::error_chain;
use kontiki_reconcile::{Action, CallError, Reconciler};
use parking_lot::Mutex;

use super::client::{CsiDriverClient, DriverError};
use super::{CsiPlugin, v1};
use crate::plugin_watcher::{PluginHandler, PluginInfo, RegistrationError};

/// The retry delay for creating the CSINode while the Node does not exist.
const NODE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A driver and the socket that registered it.
struct RegisteredDriver {
    driver: CsiDriverClient,
    registration_socket: PathBuf,
}

/// The registered drivers, by name.
#[derive(Default)]
pub(super) struct RegisteredDrivers(Mutex<HashMap<String, RegisteredDriver>>);

impl RegisteredDrivers {
    /// The driver of this name.
    ///
    /// # Errors
    /// It is not registered.
    pub(super) fn get(&self, name: &str) -> Result<CsiDriverClient, DriverError> {
        let drivers = self.0.lock();
        let found = drivers.get(name).map(|r| r.driver.clone());
        found.ok_or_else(|| DriverError::NotRegistered(name.to_owned()))
    }

    /// Removes the driver that registered through this socket. Returns its name.
    fn remove(&self, registration_socket: &Path) -> Option<String> {
        let mut drivers = self.0.lock();
        let found = drivers
            .iter()
            .find(|(_, r)| r.registration_socket == registration_socket);
        let name = found.map(|(name, _)| name.clone())?;
        drivers.remove(&name);
        Some(name)
    }
}

/// Updates the CSINode and the Node's `volumesInUse` once after startup.
#[async_trait]
impl Reconciler<()> for CsiPlugin {
    fn name(&self) -> &'static str {
        "csi-node"
    }

    async fn reconcile(&self, (): &()) -> Result<Action, CallError> {
        match self.ensure_csi_node().await {
            // The kubelet creates the Node concurrently, so it may not exist yet.
            Err(e) if e.is_not_found() => return Ok(Action::RequeueAfter(NODE_RETRY_DELAY)),
            ensured => ensured?,
        };
        // The kubelet may have stopped before it could report the last change.
        self.report_volumes_in_use().await?;
        Ok(Action::AwaitChange)
    }
}

#[async_trait]
impl PluginHandler for CsiPlugin {
    fn plugin_type(&self) -> &'static str {
        "CSIPlugin"
    }

    async fn register(&self, plugin: PluginInfo) -> Result<(), RegistrationError> {
        let (name, versions) = (&plugin.name, &plugin.supported_versions);
        // Directories are named after drivers.
        if name.is_empty() || name.contains('/') || name.starts_with('.') {
            let why = format!("{name:?} is not the name of a CSI driver");
            return Err(RegistrationError::Invalid(why));
        }
        let is_version_1 = |v: &String| v.trim_start_matches('v').split('.').next() == Some("1");
        if !versions.iter().any(is_version_1) {
            return Err(RegistrationError::Invalid(format!(
                "validation failed for CSI Driver {name} at endpoint {}: None of the versions specified {versions:?} are supported",
                plugin.endpoint.display()
            )));
        }
        let driver = CsiDriverClient {
            socket: plugin.endpoint,
        };
        let node = driver.node_get_info(v1::NodeGetInfoRequest {}).await;
        let node = node.map_err(|e| RegistrationError::Failed(error_chain(&e)))?;
        let installed = self.publish_driver_node_info(name, &node).await;
        installed.map_err(|e| RegistrationError::Failed(error_chain(&e)))?;
        let registered = RegisteredDriver {
            driver,
            registration_socket: plugin.registration_socket,
        };
        self.drivers.0.lock().insert(name.clone(), registered);
        self.attach_limit_queue.add(name.clone());
        // Unused volumes may have waited for the driver in order to be unstaged.
        for (paths, _) in self.layout.all_staged_volumes() {
            self.unstage_queue.add(paths);
        }
        Ok(())
    }

    async fn unregister(&self, registration_socket: &Path) -> Result<(), CallError> {
        if let Some(driver) = self.drivers.remove(registration_socket) {
            tracing::info!(driver, "a CSI driver has unregistered");
            self.remove_driver_node_info(&driver).await?;
        }
        Ok(())
    }
}
