//! Logs in to and out of iSCSI targets by running the host's `iscsiadm`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_host::command::{CommandError, HostProgram};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::devices::ScsiDevices;
use crate::pod::view::volume::IscsiSource;
use crate::volumes::VolumeError;
use crate::volumes::host_tools::HostTools;

const ISCSIADM: HostProgram = HostProgram {
    name: "iscsiadm",
    package: "open-iscsi",
};
const PORT_DEFAULT: u16 = 3260;
/// The time for the device to appear after the login.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(30);
const DEVICE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The settings of discovery and of sessions that a Secret can have.
const CHAP_KEYS: [&str; 4] = ["username", "password", "username_in", "password_in"];

/// A disk of an iSCSI target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IscsiDisk {
    /// Address and port.
    pub(super) portal: String,
    pub(super) iqn: String,
    pub(super) lun: i32,
    pub(super) interface: String,
}

impl IscsiDisk {
    /// Returns the disk of a volume.
    ///
    /// # Errors
    /// The portal or the target's names are not valid in a path.
    pub(super) fn new(source: &IscsiSource) -> Result<IscsiDisk, VolumeError> {
        let names = [&source.target_portal, &source.iqn, &source.iscsi_interface];
        if let Some(name) = names.into_iter().find(|n| n.contains('/')) {
            let message = format!("iscsi: {name:?} is not a valid name");
            return Err(VolumeError::Invalid(message));
        }
        let portal = &source.target_portal;
        let has_port = match portal.rsplit_once(']') {
            Some((_, rest)) => rest.starts_with(':'),
            None => portal.contains(':'),
        };
        Ok(IscsiDisk {
            portal: if has_port {
                portal.clone()
            } else {
                format!("{portal}:{PORT_DEFAULT}")
            },
            iqn: source.iqn.clone(),
            lun: source.lun,
            interface: if source.iscsi_interface.is_empty() {
                "default".into()
            } else {
                source.iscsi_interface.clone()
            },
        })
    }

    /// The name of the disk's directory below the plugin's directory, as in upstream's kubelet.
    pub(super) fn dir_name(&self) -> PathBuf {
        let interface = format!("iface-{}", self.interface);
        Path::new(&interface).join(format!("{}-{}-lun-{}", self.portal, self.iqn, self.lun))
    }

    pub(super) fn is_same_target(&self, other: &IscsiDisk) -> bool {
        (&self.portal, &self.iqn, &self.interface) == (&other.portal, &other.iqn, &other.interface)
    }

    /// The arguments of `iscsiadm` that select the record of the target.
    fn node_record(&self) -> [&str; 8] {
        let (portal, iqn, interface) = (&*self.portal, &*self.iqn, &*self.interface);
        ["-m", "node", "-p", portal, "-T", iqn, "-I", interface]
    }

    /// The name of the link that udev creates for the disk.
    pub(super) fn link_name(&self) -> String {
        let portal = self.portal.replace(['[', ']'], "");
        format!("ip-{portal}-iscsi-{}-lun-{}", self.iqn, self.lun)
    }

    /// Logs in to the target unless the device exists, and returns the device's path. `secret` has
    /// the CHAP credentials.
    pub(super) async fn attach(
        &self,
        tools: &dyn HostTools,
        devices: &ScsiDevices,
        source: &IscsiSource,
        secret: &HashMap<String, String>,
    ) -> Result<PathBuf, VolumeError> {
        let name = self.link_name();
        if let Some(device) = devices.find(&name) {
            return Ok(device);
        }
        let portal = &self.portal;
        let discovery = [
            "-m",
            "discoverydb",
            "-t",
            "sendtargets",
            "-p",
            portal,
            "-I",
            &self.interface,
        ];
        let node = self.node_record();
        let run = async |record: &[&str], args: &[&str]| {
            tools.run(ISCSIADM, &[record, args].concat()).await
        };
        let set = async |record: &[&str], key: &str, value: &str| {
            run(record, &["-o", "update", "-n", key, "-v", value]).await
        };
        let failed = |operation: &str, e: &CommandError| {
            let output = match e {
                CommandError::Failed { stderr, .. } => stderr,
                CommandError::Missing { .. } => {
                    return VolumeError::Invalid(format!("iscsi: {e}"));
                }
                _ => "",
            };
            VolumeError::Invalid(format!(
                "failed to get any path for iscsi disk, last err seen:\niscsi: failed to {operation} output: {output}, err {e}"
            ))
        };
        let set_chap = async |record: &[&str], prefix: &str| -> Result<(), CommandError> {
            set(record, &format!("{prefix}.authmethod"), "CHAP").await?;
            for key in CHAP_KEYS.map(|key| format!("{prefix}.{key}")) {
                if let Some(value) = secret.get(&key).filter(|value| !value.is_empty()) {
                    set(record, &key, value).await?;
                }
            }
            Ok(())
        };
        let discover = async {
            if source.chap_auth_discovery {
                run(&discovery, &["-o", "new"]).await?;
                set_chap(&discovery, "discovery.sendtargets.auth").await?;
            }
            run(&discovery, &["--discover"]).await
        };
        let discovered = discover.await;
        discovered.map_err(|e| failed(&format!("sendtargets to portal {portal}"), &e))?;
        let login = async {
            if source.chap_auth_session {
                set_chap(&node, "node.session.auth").await?;
            }
            // No automatic login at boot: the kubelet logs in again if the volume is still needed.
            set(&node, "node.startup", "manual").await?;
            // Another disk of the target may have a session, which has not seen this disk. Without
            // a session the scan fails.
            match run(&node, &["--rescan"]).await {
                Err(CommandError::Failed { .. }) => run(&node, &["--login"]).await,
                scanned => scanned,
            }
        };
        let logged_in = login.await;
        logged_in.map_err(|e| failed("attach disk:", &e))?;
        let deadline = Instant::now() + DEVICE_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(device) = devices.find(&name) {
                return Ok(device);
            }
            tokio::time::sleep(DEVICE_POLL_INTERVAL).await;
        }
        Err(VolumeError::Invalid(format!(
            "Could not attach disk: Timeout after {DEVICE_TIMEOUT:?}: {name} is missing in /dev/disk/by-path"
        )))
    }

    /// Logs out of the target. A session that has already ended is not an error.
    pub(super) async fn detach(&self, tools: &dyn HostTools) -> Result<(), VolumeError> {
        let node = self.node_record();
        for args in [&["--logout"][..], &["-o", "delete"]] {
            match tools.run(ISCSIADM, &[&node, args].concat()).await {
                // `ISCSI_ERR_SESS_NOT_FOUND` and `ISCSI_ERR_NO_OBJS_FOUND`.
                Err(CommandError::Failed {
                    exit_code: Some(2 | 21),
                    ..
                }) => {}
                // A host without the program has never logged in.
                Err(CommandError::Missing { .. }) => break,
                Err(e) => {
                    let message = format!("iscsi: failed to detach disk: {e}");
                    return Err(VolumeError::Invalid(message));
                }
                Ok(_) => {}
            }
        }
        Ok(())
    }
}
