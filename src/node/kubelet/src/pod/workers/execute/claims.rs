//! Prepares and unprepares the ResourceClaims of a pod through DRA drivers, and passes their CDI
//! devices to its containers.

use std::time::Duration;

use kontiki_base::error_chain;
use parking_lot::Mutex;

use super::PodExecutor;
use crate::pod::state::{PodState, RetryDelay};
use crate::pod::view::{Container, ContainerStatusView, Pod};
use crate::resources::resource_manager::RunContainerOptions;
use crate::runtime::cri::v1 as cri;

const PREPARE_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_millis(500),
    max: Duration::from_secs(30),
};
/// The first version of containerd that reads CDI devices from the configuration of a container.
const CONTAINERD_WITH_CDI: [u64; 3] = [1, 7, 2];

impl PodExecutor {
    /// Prepares the claims before each sandbox creation, because prepared devices may not survive a
    /// reboot. Returns whether the sandbox can be created.
    pub(super) async fn prepare_resource_claims(&self, state: &Mutex<PodState>, pod: &Pod) -> bool {
        if pod.spec.resource_claims.is_empty()
            && pod.status.extended_resource_claim_status.is_none()
        {
            return true;
        }
        let terminating = state.lock().terminating.clone();
        let prepare = Box::pin(self.context.dra.prepare(pod));
        let Some(result) = terminating.run_until_cancelled(prepare).await else {
            return false;
        };
        if let Err(error) = &result {
            self.update_pod_operation_backoff(state, &result, PREPARE_RETRY);
            let message =
                format!("Failed to prepare dynamic resources: prepare dynamic resources: {error}");
            let reason = "FailedPrepareDynamicResources";
            self.context.record_warning(pod, reason, message);
        }
        result.is_ok()
    }

    pub(super) async fn unprepare_claims(&self, state: &Mutex<PodState>, pod: &Pod) {
        let result = Box::pin(self.context.dra.unprepare(&pod.metadata.uid)).await;
        self.update_pod_operation_backoff(state, &result, PREPARE_RETRY);
        if let Err(error) = result {
            tracing::warn!(error, "cannot unprepare the devices of a pod, will retry");
        }
    }

    /// Returns the CDI devices of the claims that a container uses. Fails if the runtime lacks CDI,
    /// because it would ignore the devices.
    pub(super) async fn cdi_devices_from_claims(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<Vec<cri::CdiDevice>, String> {
        let names = self.context.dra.cdi_devices(pod, container)?;
        if !names.is_empty()
            && let Some(lack) = self.lack_of_cdi().await?
        {
            return Err(lack);
        }
        Ok(names
            .into_iter()
            .map(|name| cri::CdiDevice { name })
            .collect())
    }

    /// Fails if the runtime would ignore the CDI devices of a device plugin. It only warns if the
    /// plugin provides device files too, or if the container has run without these devices before.
    pub(super) async fn check_cdi_of_plugins(
        &self,
        pod: &Pod,
        container: &Container,
        options: &RunContainerOptions,
    ) -> Result<(), String> {
        let devices = options.cdi_devices();
        if devices.is_empty() {
            return Ok(());
        }
        let Some(lack) = self.lack_of_cdi().await? else {
            return Ok(());
        };
        let names = Vec::from_iter(devices.iter().map(|device| device.name));
        let message = format!("the container cannot get {}: {lack}", names.join(", "));
        let status = pod.container_status(&container.name);
        let has_run = status.is_some_and(ContainerStatusView::was_created);
        if !has_run && devices.iter().any(|device| !device.has_device_files) {
            return Err(message);
        }
        self.context
            .record_warning(pod, "CDIDevicesIgnored", message);
        Ok(())
    }

    /// Why the runtime ignores CDI devices, if it does.
    async fn lack_of_cdi(&self) -> Result<Option<String>, String> {
        let runtime = &self.context.runtime;
        let request = cri::VersionRequest {
            version: "v1".into(),
        };
        let version = runtime.version(request).await;
        let version = version.map_err(|e| error_chain(&e))?;
        if let Err(lack) = check_cdi(&version.runtime_name, &version.runtime_version) {
            return Ok(Some(lack));
        }
        let status = runtime.status(cri::StatusRequest { verbose: true }).await;
        let status = status.map_err(|e| error_chain(&e))?;
        let is_off = status.info.get("config").is_some_and(|c| is_cdi_off(c));
        Ok(is_off.then(|| "containerd ignores CDI devices: it needs enable_cdi = true".to_owned()))
    }
}

/// Reads the configuration that containerd reports. CDI is off by default in 1.7.
fn is_cdi_off(config: &str) -> bool {
    #[derive(serde::Deserialize)]
    struct Config {
        #[serde(rename = "enableCDI")]
        enable_cdi: bool,
    }
    serde_json::from_str(config).is_ok_and(|config: Config| !config.enable_cdi)
}

fn check_cdi(runtime: &str, version: &str) -> Result<(), String> {
    let parts = version
        .trim_start_matches('v')
        .split(|c: char| !c.is_ascii_digit());
    let numbers: Vec<u64> = parts.map_while(|p| p.parse().ok()).take(3).collect();
    if runtime == "containerd" && numbers.len() == 3 && numbers[..] < CONTAINERD_WITH_CDI[..] {
        return Err(format!(
            "containerd {version} does not support CDI devices: the node needs containerd 1.7.2 or newer"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_of_containerd_are_refused() {
        for (version, has_cdi) in [
            ("1.6.20~ds1", false),
            ("v1.7.1", false),
            ("1.7.24~ds1", true),
            ("v2.0.0-rc.1", true),
            ("unknown", true),
        ] {
            assert_eq!(
                check_cdi("containerd", version).is_ok(),
                has_cdi,
                "{version}"
            );
        }
        assert_eq!(check_cdi("other", "0.1.0"), Ok(()));
        let configs = [r#"{"enableCDI":false}"#, r#"{"enableCDI":true}"#, "{}"];
        assert_eq!(configs.map(is_cdi_off), [true, false, false]);
    }
}
