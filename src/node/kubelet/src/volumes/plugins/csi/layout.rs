//! [`Layout`]: the directories of CSI volumes, which are those of upstream's kubelet, and the files
//! that describe them.
//!
//! ```text
//! pods/UID/volumes/kubernetes.io~csi/NAME/{mount,vol_data.json}
//! pods/UID/volumeDevices/kubernetes.io~csi/NAME/vol_data.json
//! plugins/kubernetes.io/csi/DRIVER/SHA256/{globalmount,vol_data.json}
//! plugins/kubernetes.io/csi/volumeDevices/{staging/NAME,publish/NAME/UID,NAME/data/vol_data.json}
//! ```
//!
//! The `vol_data.json` files are the state of the plugin: after a restart, the kubelet finds the
//! mounted volumes through them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kontiki_api::view;
use kontiki_base::files::{self, ignore_not_found};
use serde::Serialize;

use super::volume::{CsiVolume, sha256};
use crate::root_dir::KubeletRootDir;
use crate::volumes::{VolumeError, dir_entry_names, file_error};

const DATA_FILE: &str = "vol_data.json";
/// The directory of the plugin's volumes in the directory of a pod.
pub(super) const POD_PLUGIN_DIR: &str = "kubernetes.io~csi";
const DEVICES_DIR: &str = "volumeDevices";

/// Describes a volume on disk: one that is staged for the node, or published to a pod.
#[view(unchecked, PartialEq, Eq, Serialize)]
pub(super) struct VolumeData {
    #[serde(rename = "specVolID")]
    pub(super) name: String,
    pub(super) volume_handle: String,
    pub(super) driver_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) node_name: String,
    #[serde(rename = "attachmentID", skip_serializing_if = "String::is_empty")]
    pub(super) attachment: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) volume_lifecycle_mode: String,
    /// `true` once the driver has been called to publish the volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) published: String,
}

impl VolumeData {
    /// The fields that identify a volume.
    pub(super) fn of(volume: &CsiVolume) -> VolumeData {
        VolumeData {
            name: volume.name.clone(),
            volume_handle: volume.source.volume_handle.clone(),
            driver_name: volume.source.driver.clone(),
            ..VolumeData::default()
        }
    }

    /// The data in a directory, if there is any.
    pub(super) fn read(dir: &Path) -> Result<Option<VolumeData>, VolumeError> {
        let path = dir.join(DATA_FILE);
        match fs::read(&path) {
            // A file truncated by a power failure is treated as missing, because the driver is
            // called only after a complete write.
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(file_error("read", &path)(e)),
        }
    }

    /// Writes the data before the driver is called.
    pub(super) fn write(&self, dir: &Path) -> Result<(), VolumeError> {
        let path = dir.join(DATA_FILE);
        let text = serde_json::to_vec(self).expect("strings are valid JSON");
        let written = fs::create_dir_all(dir).and_then(|()| files::replace(&path, text, 0o644));
        written.map_err(file_error("write", &path))
    }

    pub(super) fn remove(dir: &Path) -> Result<(), VolumeError> {
        let data = dir.join(DATA_FILE);
        for path in [files::temporary_path(&data), data] {
            let removed = ignore_not_found(fs::remove_file(&path));
            removed.map_err(file_error("remove", &path))?;
        }
        ignore_not_found(fs::remove_dir(dir)).map_err(file_error("remove", dir))
    }

    pub(super) fn is_published(&self) -> bool {
        self.published == "true"
    }

    /// The name of the volume in the status of its node.
    pub(super) fn unique_name(&self) -> String {
        format!(
            "kubernetes.io/csi/{}^{}",
            self.driver_name, self.volume_handle
        )
    }

    fn is_same_volume(&self, other: &VolumeData) -> bool {
        (&self.driver_name, &self.volume_handle) == (&other.driver_name, &other.volume_handle)
    }
}

/// The paths at which a volume is staged for the node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct StagedPaths {
    /// The directory of the volume's [`VolumeData`].
    pub(super) data_dir: PathBuf,
    /// The path on which the driver stages the volume.
    pub(super) staging: PathBuf,
}

/// The paths at which a volume is published to a pod.
#[derive(Clone, Debug)]
pub(super) struct PublishedPaths {
    /// The directory of the volume's [`VolumeData`].
    pub(super) data_dir: PathBuf,
    /// The path on which the driver publishes the volume.
    pub(super) target: PathBuf,
}

/// The directories below the kubelet's root directory.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) root: KubeletRootDir,
}

impl Layout {
    fn plugin_dir(&self) -> PathBuf {
        self.root.join("plugins/kubernetes.io/csi")
    }

    pub(super) fn staged_paths(&self, volume: &CsiVolume) -> StagedPaths {
        if volume.is_block {
            return self.staged_device(&volume.name);
        }
        let driver_dir = self.plugin_dir().join(&volume.source.driver);
        staged_mount(driver_dir.join(sha256(&volume.source.volume_handle)))
    }

    fn staged_device(&self, name: &str) -> StagedPaths {
        let devices = self.plugin_dir().join(DEVICES_DIR);
        StagedPaths {
            data_dir: devices.join(name).join("data"),
            staging: devices.join("staging").join(name),
        }
    }

    pub(super) fn published_paths(
        &self,
        pod_uid: &str,
        name: &str,
        is_block: bool,
    ) -> PublishedPaths {
        let data_dir = self.pod_plugin_dir(pod_uid, is_block).join(name);
        let target = if is_block {
            let devices = self.plugin_dir().join(DEVICES_DIR);
            devices.join("publish").join(name).join(pod_uid)
        } else {
            data_dir.join("mount")
        };
        PublishedPaths { data_dir, target }
    }

    fn pod_plugin_dir(&self, pod_uid: &str, is_block: bool) -> PathBuf {
        let volumes = if is_block { DEVICES_DIR } else { "volumes" };
        let pod_dir = self.root.join("pods").join(pod_uid);
        pod_dir.join(volumes).join(POD_PLUGIN_DIR)
    }

    /// The names of the volumes of a pod.
    pub(super) fn pod_volume_names(&self, pod_uid: &str, is_block: bool) -> Vec<String> {
        dir_entry_names(&self.pod_plugin_dir(pod_uid, is_block))
    }

    /// All volumes that are staged for the node, or may be.
    pub(super) fn all_staged_volumes(&self) -> Vec<(StagedPaths, VolumeData)> {
        let plugin_dir = self.plugin_dir();
        let mut found = Vec::new();
        for driver in dir_entry_names(&plugin_dir)
            .iter()
            .filter(|d| *d != DEVICES_DIR)
        {
            let driver_dir = plugin_dir.join(driver);
            let volumes = dir_entry_names(&driver_dir).into_iter();
            found.extend(volumes.map(|v| staged_mount(driver_dir.join(v))));
        }
        let devices = dir_entry_names(&plugin_dir.join(DEVICES_DIR)).into_iter();
        let names = devices.filter(|name| !["staging", "publish"].contains(&name.as_str()));
        found.extend(names.map(|name| self.staged_device(&name)));
        let with_data = found.into_iter().filter_map(|paths| {
            let data = VolumeData::read(&paths.data_dir).ok()??;
            Some((paths, data))
        });
        with_data.collect()
    }

    /// Whether a pod of the node uses a staged volume.
    pub(super) fn is_used_by_any_pod(&self, staged: &VolumeData) -> bool {
        self.has_pod_volume(|data| data.is_same_volume(staged))
    }

    /// Whether a staged volume is published to a pod of the node, or may be.
    pub(super) fn is_published(&self, staged: &VolumeData) -> bool {
        self.has_pod_volume(|data| data.is_same_volume(staged) && data.is_published())
    }

    fn has_pod_volume(&self, matches: impl Fn(&VolumeData) -> bool) -> bool {
        dir_entry_names(&self.root.join("pods")).iter().any(|uid| {
            [false, true].into_iter().any(|is_block| {
                self.pod_volume_names(uid, is_block).iter().any(|name| {
                    let dir = self.published_paths(uid, name, is_block).data_dir;
                    // Unreadable data counts as a use, because it may belong to this volume.
                    VolumeData::read(&dir).map_or(true, |d| d.is_some_and(|d| matches(&d)))
                })
            })
        })
    }
}

fn staged_mount(data_dir: PathBuf) -> StagedPaths {
    StagedPaths {
        staging: data_dir.join("globalmount"),
        data_dir,
    }
}
