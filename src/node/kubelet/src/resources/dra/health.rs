//! [`DeviceHealth`]: watches the device health that DRA drivers report over gRPC, for
//! `allocatedResourcesStatus` of containers.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::model;
use kontiki_base::Tasks;
use kontiki_json::Value;
use kontiki_model::core_v1::{ResourceHealth, ResourceHealthStatus};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::checkpoint::PreparedDevice;
use crate::plugin_watcher::connect;

crate::generated::generated_module! {
    /// The generated messages and client.
    pub(crate) mod v1alpha1 = "v1alpha1";
}

crate::generated::generated_module! {
    /// The generated client of `v1`.
    mod v1 = "dra_health/v1";
}

use v1alpha1::HealthStatus;

/// How long a report without a timeout is valid (upstream's `DefaultHealthTimeout`).
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The maximum number of tracked devices for each driver. The health of further devices is unknown.
const DEVICES_MAX: usize = 4096;
const MESSAGE_BYTES_MAX: usize = 1024;

struct Report {
    health: HealthStatus,
    message: String,
    expires_at: Instant,
}

/// The reports of a driver, by pool and device.
type Reports = HashMap<(String, String), Report>;

/// The reports of the drivers that are being watched.
#[derive(Default)]
pub(crate) struct DeviceHealth {
    drivers: Mutex<HashMap<String, Reports>>,
    changed: watch::Sender<()>,
}

impl DeviceHealth {
    /// Notifies when the health of a device changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The entry of a device in the status of a container.
    pub(super) fn status(&self, device: &PreparedDevice) -> Value {
        let name = || format!("{}/{}/{}", device.driver, device.pool, device.device);
        let id = device.cdi_devices.first().cloned().unwrap_or_else(name);
        let drivers = self.drivers.lock();
        let key = (device.pool.clone(), device.device.clone());
        let report = drivers.get(&device.driver).and_then(|all| all.get(&key));
        let health = match report.map(|r| r.health) {
            Some(HealthStatus::Healthy) => ResourceHealthStatus::Healthy,
            Some(HealthStatus::Unhealthy) => ResourceHealthStatus::Unhealthy,
            Some(HealthStatus::Unknown) | None => ResourceHealthStatus::Unknown,
        };
        let mut status = model!(core_v1::ResourceHealth, {"resourceID": id, "health": health});
        if let Some(r) = report.filter(|r| !r.message.is_empty()) {
            ResourceHealth::of_mut(&mut status)
                .message()
                .set(&r.message);
        }
        status
    }

    /// Watches the reports of a driver until its stream ends. Does nothing if the driver is already
    /// watched.
    pub(super) fn watch(self: &Arc<Self>, driver: &str, socket: PathBuf, tasks: &Tasks) {
        let mut drivers = self.drivers.lock();
        if drivers.contains_key(driver) {
            return;
        }
        drivers.insert(driver.to_owned(), Reports::new());
        let (health, driver, token) = (self.clone(), driver.to_owned(), tasks.token().clone());
        tasks.spawn_transient("dra-health", async move {
            let follow = Box::pin(health.receive_reports(&driver, socket));
            if let Some(Err(error)) = token.run_until_cancelled(follow).await {
                tracing::debug!(driver, %error, "a DRA driver does not report the health of its devices");
            }
            let reports = health.drivers.lock().remove(&driver);
            if reports.is_some_and(|r| !r.is_empty()) {
                health.changed.send_replace(());
            }
        });
    }

    async fn receive_reports(&self, driver: &str, socket: PathBuf) -> Result<(), Status> {
        let channel = connect(&socket).await?;
        let request = v1alpha1::NodeWatchResourcesRequest {};
        let mut client =
            v1::dra_resource_health_client::DraResourceHealthClient::new(channel.clone());
        let stream = match client.node_watch_resources(request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                let mut client =
                    v1alpha1::dra_resource_health_client::DraResourceHealthClient::new(channel);
                client.node_watch_resources(request).await
            }
            stream => stream,
        };
        let mut stream = stream?.into_inner();
        let mut devices = Vec::new();
        loop {
            let expiry = self.update(driver, devices);
            devices = match timeout_at(expiry, stream.message()).await {
                Err(_) => Vec::new(),
                Ok(message) => match message? {
                    Some(response) => response.devices,
                    None => return Ok(()),
                },
            };
        }
    }

    /// Stores new reports and drops expired reports. Returns the time at which the next report
    /// expires.
    fn update(&self, driver: &str, devices: Vec<v1alpha1::DeviceHealth>) -> Instant {
        let (now, mut drivers) = (Instant::now(), self.drivers.lock());
        let reports = drivers.entry(driver.to_owned()).or_default();
        let mut is_changed = reports.extract_if(|_, r| r.expires_at <= now).count() > 0;
        for d in devices {
            let seconds = u64::try_from(d.health_check_timeout_seconds)
                .ok()
                .filter(|s| *s > 0);
            let timeout = seconds.map_or(TIMEOUT_DEFAULT, Duration::from_secs);
            let new = Report {
                health: d.health(),
                message: d.message[..d.message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned(),
                expires_at: now + timeout.min(TIMEOUT_MAX),
            };
            let id = d.device.unwrap_or_default();
            let key = (id.pool_name, id.device_name);
            let old = reports.get(&key);
            if old.is_some() || reports.len() < DEVICES_MAX {
                is_changed |=
                    old.is_none_or(|o| o.health != new.health || o.message != new.message);
                reports.insert(key, new);
            }
        }
        if is_changed {
            self.changed.send_replace(());
        }
        reports
            .values()
            .map(|r| r.expires_at)
            .min()
            .unwrap_or(now + TIMEOUT_MAX)
    }
}
