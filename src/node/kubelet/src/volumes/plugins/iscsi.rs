//! `iscsi` volumes: attaches and mounts a disk of an iSCSI target with the tools of the host.
//!
//! The disk is mounted once for the node, and bind-mounted into the directory of each pod. A record
//! file in the pod's directory names the disk, so that even after a restart the kubelet detaches it
//! when the last pod has terminated.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_host::mounts::Mounts;

use crate::pod::events;
use crate::pod::view::Pod;
use crate::pod::view::volume::IscsiSource;
use crate::root_dir::KubeletRootDir;
use crate::volumes::disk_mount;
use crate::volumes::host_tools::HostTools;
use crate::volumes::locks::PathLocks;
use crate::volumes::{
    VolumeContext, VolumeError, VolumePlugin, Volumes, dir_entry_names, file_error, ownership,
};

mod devices;
mod session;

use devices::ScsiDevices;
use session::IscsiDisk;

/// An iSCSI volume of a pod or of a PersistentVolume.
pub(in crate::volumes) struct IscsiVolume {
    pub(in crate::volumes) source: IscsiSource,
    pub(in crate::volumes) options: Vec<String>,
    pub(in crate::volumes) read_only: bool,
    pub(in crate::volumes) is_block: bool,
    /// The credentials for CHAP.
    pub(in crate::volumes) secret: HashMap<String, String>,
}

impl Volumes {
    /// Warns of the fields of an iSCSI volume that have no effect.
    pub(in crate::volumes) fn report_ignored_iscsi_fields(
        &self,
        pod: &Pod,
        volume: &str,
        source: &IscsiSource,
    ) {
        let warn = |text: &str| {
            let text = format!("volume {volume:?}: {text}");
            self.recorder
                .warning(events::pod_ref(pod), "ISCSIFieldIgnored", text);
        };
        if source
            .portals
            .iter()
            .any(|portal| *portal != source.target_portal)
        {
            warn("portals has no effect, only targetPortal is used");
        }
        if !source.initiator_name.is_empty() {
            warn("initiatorName has no effect, the node's own initiator name is used");
        }
    }
}

/// The plugin.
pub(in crate::volumes) struct IscsiPlugin {
    root: KubeletRootDir,
    mounts: Arc<dyn Mounts>,
    tools: Arc<dyn HostTools>,
    devices: ScsiDevices,
    locks: PathLocks,
}

impl IscsiPlugin {
    pub(in crate::volumes) fn new(
        root: KubeletRootDir,
        mounts: Arc<dyn Mounts>,
        tools: Arc<dyn HostTools>,
    ) -> IscsiPlugin {
        IscsiPlugin {
            root,
            mounts,
            tools,
            devices: ScsiDevices::below(Path::new("/")),
            locks: PathLocks::default(),
        }
    }

    /// The directory that a disk is mounted on for the node.
    fn global_dir(&self, disk: &IscsiDisk) -> PathBuf {
        let plugin = self.root.join("plugins/kubernetes.io/iscsi");
        plugin.join(disk.dir_name())
    }

    /// The directory with the records of a pod.
    fn records_dir(&self, pod_uid: &str) -> PathBuf {
        let pod = self.root.join("pods").join(pod_uid);
        pod.join("plugins").join(Self::DIR_NAME)
    }

    /// The records of all pods, with their paths.
    fn disk_records_of_all_pods(&self) -> Vec<(PathBuf, IscsiDisk)> {
        let pods = dir_entry_names(&self.root.join("pods")).into_iter();
        let dirs = pods.map(|uid| self.records_dir(&uid));
        let paths = dirs.flat_map(|dir| {
            let names = dir_entry_names(&dir).into_iter();
            names.map(move |name| dir.join(name))
        });
        let records = paths.filter_map(|path| {
            let disk = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
            Some((path, disk))
        });
        records.collect()
    }
}

#[async_trait]
impl VolumePlugin for IscsiPlugin {
    type Source = IscsiVolume;
    type Output = PathBuf;

    const DIR_NAME: &'static str = "kubernetes.io~iscsi";

    /// Attaches a disk and mounts it for a pod. Returns the path of the file system or of the block
    /// device.
    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        volume: &IscsiVolume,
    ) -> Result<PathBuf, VolumeError> {
        let disk = IscsiDisk::new(&volume.source)?;
        let _locked = self.locks.lock(Path::new(&disk.iqn)).await;
        let uid = &context.pod.metadata.uid;
        let records = self.records_dir(uid);
        fs::create_dir_all(&records).map_err(file_error("create", &records))?;
        let record = records.join(name);
        let text = serde_json::to_vec(&disk).expect("strings are valid JSON");
        fs::write(&record, text).map_err(file_error("write", &record))?;
        let tools = &*self.tools;
        let device = disk
            .attach(tools, &self.devices, &volume.source, &volume.secret)
            .await?;
        let device = self.devices.usable(device);
        if volume.is_block {
            return Ok(device);
        }
        let global = self.global_dir(&disk);
        if !self.mounts.is_mounted(&global)? {
            fs::create_dir_all(&global).map_err(file_error("create", &global))?;
            let mut options = volume.options.clone();
            if volume.read_only {
                options.push("ro".into());
            }
            disk_mount::mount(tools, &device, &global, &volume.source.fs_type, &options).await?;
        }
        let dir = context.volume_dir::<Self>(name);
        if !self.mounts.is_mounted(&dir)? {
            fs::create_dir_all(&dir).map_err(file_error("create", &dir))?;
            self.mounts.bind(&global, &dir)?;
        }
        if !volume.read_only {
            // `dir` is both the directory to change and the mount point, beside which a marker
            // records the change.
            ownership::apply_fs_group_once(context.pod, &dir, &dir).await?;
        }
        Ok(dir)
    }

    /// Unmounts the disks of a pod, and detaches the disks that no other pod uses.
    async fn tear_down(&self, pod_uid: &str, volumes_dir: &Path) -> Result<(), VolumeError> {
        let dir = self.records_dir(pod_uid);
        if !dir.exists() {
            return Ok(());
        }
        let records = self.disk_records_of_all_pods().into_iter();
        for (record, disk) in records.filter(|(path, _)| path.starts_with(&dir)) {
            let _locked = self.locks.lock(Path::new(&disk.iqn)).await;
            let name = record.file_name().unwrap_or_default();
            self.mounts
                .unmount(&volumes_dir.join(Self::DIR_NAME).join(name))?;
            let others = self.disk_records_of_all_pods().into_iter();
            let others: Vec<IscsiDisk> = others
                .filter(|(path, _)| *path != record)
                .map(|(_, disk)| disk)
                .collect();
            if !others.contains(&disk) {
                let global = self.global_dir(&disk);
                if self.mounts.is_mounted(&global)? {
                    disk_mount::unmount(&*self.tools, &global).await?;
                }
                let _never_mounted = fs::remove_dir(&global);
                if let Some(link) = self.devices.find(&disk.link_name()) {
                    self.devices.remove(&*self.tools, &link).await?;
                }
                if !others.iter().any(|o| o.is_same_target(&disk)) {
                    disk.detach(&*self.tools).await?;
                }
            }
            fs::remove_file(&record).map_err(file_error("remove", &record))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
