//! Volumes of pods: a plugin for each kind of source, which creates a directory or uses a path of
//! the node.
//!
//! Entry points: [`Volumes::set_up`], [`Volumes::refresh`], [`Volumes::mounts`],
//! [`Volumes::tear_down`]. A new kind of volume is a variant of [`VolumeSource`] and a
//! [`VolumePlugin`]. A claim has no plugin of its own: it resolves to the plugin of its
//! PersistentVolume (CSI, `hostPath`, local, NFS or iSCSI).

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use kontiki_base::files::ignore_not_found;
use kontiki_base::{CancellationToken, Metrics, SystemClock, Tasks};
use kontiki_host::mounts::{MountError, Mounts};
use kontiki_host::project_quotas::KernelProjectQuotas;
use kontiki_reconcile::events::EventRecorder;
use kontiki_reconcile::{CallError, Client};

use crate::blocking;
use crate::config::KubeletConfig;
use crate::pod::config_cache::ConfigObjects;
use crate::pod::view::volume::{IscsiSource, Volume, VolumeSource};
use crate::pod::view::{Container, Pod};
use crate::root_dir::KubeletRootDir;
use crate::runtime::cri::{Runtime, RuntimeError, v1 as cri};
use crate::runtime::downward_api::DownwardContext;

pub mod atomic_writer;
// Sets up and expands the volumes behind PersistentVolumeClaims.
mod claim_volumes;
pub(crate) mod claimed_directories;
// Reads claims and their bound PersistentVolumes from the API server.
mod claims;
mod container_mounts;
pub(crate) mod deleted;
mod disk_mount;
// Records that the directory of a provisioned local volume has existed, so that a lost one is not
// replaced by an empty one.
pub(crate) mod existence_marker;
// The size of each mounted PersistentVolume on this node.
mod expanded_sizes;
// Runs the host's programs that attach and mount volumes.
mod host_tools;
pub(crate) mod local_volumes;
mod locks;
mod metrics;
mod mount_identities;
mod mount_options;
mod ownership;
pub mod plugins;
mod pod_certificates;
mod selinux;
pub(crate) mod size_limits;
pub mod stored;
pub mod subpath;
pub mod token;
mod usage;

pub(crate) use claim_volumes::uses_claim;
pub use container_mounts::devices;
pub use mount_identities::MountIdentities;
pub use plugins::csi::DriverError;

use expanded_sizes::ExpandedSizes;
use host_tools::InstalledTools;
pub(crate) use locks::PathLocks;
use metrics::VolumeMetrics;
use plugins::csi::{CsiPlugin, CsiVolume};
use plugins::empty_dir::EmptyDirPlugin;
use plugins::host_path::HostPathPlugin;
use plugins::image::ImagePlugin;
use plugins::iscsi::{IscsiPlugin, IscsiVolume};
use plugins::local::LocalVolumes;
use plugins::nfs::{NfsPlugin, NfsVolume};
use plugins::projected::{ProjectedPlugin, ProjectedVolume};
use pod_certificates::PodCertificates;
use size_limits::SizeLimits;
use token::TokenCache;
pub use usage::UsedClaims;

/// The paths of a pod's volumes on the node, by volume name.
pub type VolumePaths = std::collections::HashMap<String, PathBuf>;

/// A volume that cannot be set up, mounted or torn down.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// A file operation failed.
    #[error("cannot {operation} {}", path.display())]
    File {
        /// What was tried, as in `create`.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// A mount failed.
    #[error(transparent)]
    Mount(#[from] MountError),
    /// A call to the container runtime failed.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// An API object that the volume projects does not exist.
    #[error("{0}")]
    Missing(String),
    /// The API server did not issue a service-account token.
    #[error("failed to fetch token")]
    Token(#[source] CallError),
    /// The API server did not return the claim or its volume.
    #[error("failed to fetch the claim or its volume")]
    FetchClaimOrVolume(#[source] CallError),
    /// Another object could not be read or written.
    #[error("cannot read or write {0}")]
    Api(&'static str, #[source] CallError),
    /// A call to a CSI driver failed.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// The node cannot attach a further volume, so that the pod has to run elsewhere.
    #[error("Node has reached its volume attachment limit, rejecting pod: {0}")]
    AttachLimitExceeded(String),
    /// The node has stopped a volume that was filling its disk. The text has the remedy.
    #[error("{0}")]
    FillsDisk(String),
    /// The pod's spec cannot be fulfilled.
    #[error("{0}")]
    Invalid(String),
    /// A step failed. The message has the format of upstream's events.
    #[error("{step} failed for volume {volume:?} ")]
    Step {
        /// The step, as in `MountVolume.SetUp`.
        step: &'static str,
        /// The PersistentVolume, or the volume of the pod.
        volume: String,
        /// The cause.
        #[source]
        source: Box<VolumeError>,
    },
}

impl VolumeError {
    /// Wraps the error with the step that failed, unless it already names a step or is about the
    /// whole pod.
    fn with_step(self, step: &'static str, volume: &str) -> VolumeError {
        match self {
            VolumeError::Step { .. } | VolumeError::AttachLimitExceeded(_) => self,
            cause => VolumeError::Step {
                step,
                volume: volume.to_owned(),
                source: Box::new(cause),
            },
        }
    }
}

pub(crate) fn file_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> VolumeError {
    let path = path.to_owned();
    move |source| VolumeError::File {
        operation,
        path,
        source,
    }
}

impl<'a> VolumeInputs<'a> {
    fn context(self, pod: &'a Pod, volumes_dir: PathBuf) -> VolumeContext<'a> {
        VolumeContext {
            pod,
            volumes_dir,
            config_maps_and_secrets: self.objects,
            downward_api: self.downward_api,
            terminating: self.terminating,
        }
    }
}

/// The inputs for setting up a volume, in addition to its name and source. They are the same for
/// all volumes of a pod.
pub struct VolumeContext<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// The directory `volumes` of the pod.
    pub volumes_dir: PathBuf,
    /// The ConfigMaps and Secrets that the pod refers to.
    pub config_maps_and_secrets: &'a ConfigObjects,
    /// Values of the downward API that the pod object does not have.
    pub downward_api: &'a DownwardContext,
    /// Cancelled when the pod terminates.
    pub terminating: &'a CancellationToken,
}

impl VolumeContext<'_> {
    /// The directory of a volume of the plugin `P`. The plugin creates it if it needs one.
    fn volume_dir<P: VolumePlugin>(&self, name: &str) -> PathBuf {
        self.volumes_dir.join(P::DIR_NAME).join(name)
    }
}

/// A kind of volume.
#[async_trait]
pub trait VolumePlugin: Send + Sync + 'static {
    /// The description of a volume, from the pod's spec or from a PersistentVolume.
    type Source: Send + Sync;

    /// The path that containers mount, with anything else that the caller has to report.
    type Output;

    /// The directory of the plugin's volumes below `volumes` of each pod, as
    /// `kubernetes.io~empty-dir`. It must not change: volumes are found by it after a restart.
    const DIR_NAME: &'static str;

    /// Sets a volume up, owned by the pod's `fsGroup` if the kind supports it. `name` is that of
    /// the PersistentVolume, or of an inline volume in the pod. Must be idempotent: it is called
    /// again after failures, kubelet restarts and reboots, and when API objects change.
    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        source: &Self::Source,
    ) -> Result<Self::Output, VolumeError>;

    /// Releases what the plugin's volumes of one pod hold outside the pod's directory, such as
    /// snapshots or attachments. Mounts and files in that directory are removed afterwards for all
    /// volume types. The pod object may no longer exist, so the plugin finds its volumes on disk:
    /// below the pod's `volumes_dir`, or in its own records.
    async fn tear_down(&self, _pod_uid: &str, _volumes_dir: &Path) -> Result<(), VolumeError> {
        Ok(())
    }
}

/// The volumes of all pods of the node.
pub struct Volumes {
    pods_dir: PathBuf,
    local_volumes_dir: PathBuf,
    /// Notified when a local volume has got its directory, or lacks it.
    directories_changed: Arc<tokio::sync::Notify>,
    node_name: String,
    mounts: Arc<dyn Mounts>,
    client: Client,
    recorder: EventRecorder,
    empty_dir: EmptyDirPlugin,
    host_path: HostPathPlugin,
    projected: ProjectedPlugin,
    image: Arc<ImagePlugin>,
    nfs: NfsPlugin,
    iscsi: IscsiPlugin,
    local: LocalVolumes,
    csi: Arc<CsiPlugin>,
    used_claims: Arc<UsedClaims>,
    expanded_sizes: ExpandedSizes,
    /// Held while a `ReadWriteOncePod` volume is reserved.
    reservations: tokio::sync::Mutex<()>,
    selinux_relabel_rules: selinux::ClaimRelabelling,
    pub(crate) mount_options: mount_options::MountOptions,
    pub(crate) claimed: claimed_directories::ClaimedDirectories,
    metrics: VolumeMetrics,
}

/// The data that a pod's volumes project, and the token that cancels their set-up.
#[derive(Clone, Copy)]
pub struct VolumeInputs<'a> {
    /// The ConfigMaps and Secrets that the pod refers to.
    pub objects: &'a ConfigObjects,
    /// Values of the downward API that the pod object does not have.
    pub downward_api: &'a DownwardContext,
    /// Cancelled when the pod terminates.
    pub terminating: &'a CancellationToken,
}

impl Volumes {
    /// Creates the manager for volumes below the kubelet's root directory, which has a subdirectory
    /// for each pod.
    pub fn new(
        config: &KubeletConfig,
        mounts: Arc<dyn Mounts>,
        runtime: Runtime,
        client: Client,
        recorder: EventRecorder,
        metrics: &Metrics,
    ) -> Volumes {
        let root = KubeletRootDir::new(&config.root_dir);
        let node_name = config.node_name.clone();
        let tokens = Arc::new(TokenCache::new(client.clone()));
        let csi = CsiPlugin::new(
            root.clone(),
            node_name.clone(),
            mounts.clone(),
            client.clone(),
            tokens.clone(),
        );
        let clock = Arc::new(SystemClock);
        let certificates =
            PodCertificates::new(client.clone(), recorder.clone(), clock, node_name.clone());
        Volumes {
            pods_dir: root.join("pods"),
            local_volumes_dir: config.local_volumes_dir(),
            directories_changed: Arc::default(),
            node_name,
            empty_dir: EmptyDirPlugin::new(mounts.clone()),
            iscsi: IscsiPlugin::new(root.clone(), mounts.clone(), Arc::new(InstalledTools)),
            host_path: HostPathPlugin {
                root,
                cri_socket: config.cri_socket.clone(),
            },
            projected: ProjectedPlugin::new(mounts.clone(), tokens, certificates),
            image: Arc::new(ImagePlugin::new(mounts.clone(), runtime)),
            nfs: NfsPlugin::new(mounts.clone()),
            local: LocalVolumes::new(
                SizeLimits::new(Arc::new(KernelProjectQuotas)),
                mounts.clone(),
                Arc::new(InstalledTools),
            ),
            csi: Arc::new(csi),
            used_claims: Arc::default(),
            expanded_sizes: ExpandedSizes::default(),
            reservations: tokio::sync::Mutex::default(),
            selinux_relabel_rules: selinux::ClaimRelabelling::default(),
            mount_options: mount_options::MountOptions::default(),
            claimed: claimed_directories::ClaimedDirectories::open(&config.root_dir),
            metrics: VolumeMetrics::new(metrics),
            mounts,
            client,
            recorder,
        }
    }

    /// Returns the plugin watcher's handler for CSI drivers.
    pub(crate) fn csi_handler(&self) -> Arc<dyn crate::plugin_watcher::PluginHandler> {
        self.csi.clone()
    }

    /// Starts to serve the volumes of CSI drivers, to remove orphaned snapshots of image volumes
    /// and to measure the usage of volumes.
    pub(crate) fn start(&self, metrics: &Metrics, tasks: &Tasks) {
        self.csi.start(tasks);
        self.image.start(tasks);
        self.used_claims.start(&self.csi, metrics, tasks);
    }

    /// The claims that pods use, with their last measured usage.
    pub(crate) fn used_claims(&self) -> Arc<UsedClaims> {
        self.used_claims.clone()
    }

    /// The project quotas of local volumes.
    pub(crate) fn size_limits(&self) -> Arc<SizeLimits> {
        self.local.size_limits.clone()
    }

    /// The directory of a pod.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir.join(uid)
    }

    /// The uids of the pods that have a directory.
    pub fn pod_uids(&self) -> Vec<String> {
        dir_entry_names(&self.pods_dir)
    }

    /// The directory of a pod's volumes.
    fn volumes_dir(&self, uid: &str) -> PathBuf {
        self.pod_dir(uid).join("volumes")
    }

    fn plugin_dir<P: VolumePlugin>(&self, uid: &str) -> PathBuf {
        self.volumes_dir(uid).join(P::DIR_NAME)
    }

    /// Sets up all volumes of a pod, completing partly set-up volumes.
    ///
    /// # Errors
    /// Returns the error of the first volume that cannot be set up.
    pub async fn set_up(
        &self,
        pod: &Pod,
        inputs: VolumeInputs<'_>,
    ) -> Result<VolumePaths, VolumeError> {
        let mut paths = VolumePaths::new();
        let context = inputs.context(pod, self.volumes_dir(&pod.metadata.uid));
        self.metrics.add_pod(pod);
        for v in &pod.spec.volumes {
            let started = Instant::now();
            let path = self.set_up_volume(&context, v).await;
            self.metrics
                .observe_mount(&pod.metadata.uid, &v.name, started.elapsed(), path.is_ok());
            let path = path.map_err(|e| e.with_step("MountVolume.SetUp", &v.name))?;
            paths.insert(v.name.clone(), path);
        }
        Ok(paths)
    }

    /// Updates the volumes of a pod that can change while it runs.
    ///
    /// # Errors
    /// Returns the error of the first volume that cannot be updated. That volume keeps its
    /// contents, and the others are updated.
    pub async fn refresh(&self, pod: &Pod, inputs: VolumeInputs<'_>) -> Result<(), VolumeError> {
        let context = inputs.context(pod, self.volumes_dir(&pod.metadata.uid));
        let mut result = Ok(());
        let volumes = pod.spec.volumes.iter();
        for v in volumes.filter(|v| v.source.needs_periodic_refresh()) {
            let refreshed = self.refresh_volume(&context, v).await;
            result = result.and(refreshed.map_err(|e| e.with_step("MountVolume.SetUp", &v.name)));
        }
        result
    }

    async fn refresh_volume(
        &self,
        context: &VolumeContext<'_>,
        pod_volume: &Volume,
    ) -> Result<(), VolumeError> {
        if pod_volume.source.projects_api_objects() {
            return self.set_up_volume(context, pod_volume).await.map(drop);
        }
        match &pod_volume.source {
            VolumeSource::Csi(s) => {
                let volume = CsiVolume::inline(&context.pod.metadata.uid, &pod_volume.name, s);
                self.csi.refresh(context, &volume).await
            }
            _ => self.refresh_claim(context, pod_volume).await,
        }
    }

    async fn set_up_volume(
        &self,
        context: &VolumeContext<'_>,
        pod_volume: &Volume,
    ) -> Result<PathBuf, VolumeError> {
        let (pod, name) = (context.pod, &pod_volume.name);
        let projected = match &pod_volume.source {
            VolumeSource::EmptyDir(s) => return self.empty_dir.set_up(context, name, s).await,
            VolumeSource::HostPath(s) => {
                let path = self.host_path.set_up(context, name, s).await?;
                self.mount_options.insert_host_path(pod, name, &path);
                return Ok(path);
            }
            VolumeSource::Image(s) => return self.image.set_up(context, name, s).await,
            VolumeSource::Nfs(s) => {
                let volume = NfsVolume {
                    source: s.clone(),
                    options: Vec::new(),
                };
                return self.nfs.set_up(context, name, &volume).await;
            }
            VolumeSource::Iscsi(s) => {
                self.report_ignored_iscsi_fields(pod, name, s);
                let namespace = &pod.metadata.namespace;
                let secret = self
                    .csi
                    .read_secret(s.secret_ref.as_ref(), namespace)
                    .await?;
                let volume = IscsiVolume {
                    source: IscsiSource::clone(s),
                    options: Vec::new(),
                    read_only: s.read_only,
                    is_block: false,
                    secret,
                };
                return self.iscsi.set_up(context, name, &volume).await;
            }
            VolumeSource::Csi(s) => {
                let volume = CsiVolume::inline(&pod.metadata.uid, name, s);
                return self.csi.set_up(context, name, &volume).await;
            }
            VolumeSource::Claim(_) | VolumeSource::Ephemeral => {
                return self.set_up_claim(context, pod_volume).await;
            }
            VolumeSource::Unsupported(kind) => {
                return Err(VolumeError::Invalid(format!(
                    "volume {:?} is of a kind that this node cannot mount: {kind}",
                    pod_volume.name
                )));
            }
            VolumeSource::ConfigMap(s) => ProjectedVolume::from(s),
            VolumeSource::Secret(s) => ProjectedVolume::from(s),
            VolumeSource::DownwardApi(s) => ProjectedVolume::from(s),
            VolumeSource::Projected(s) => ProjectedVolume::from(s),
        };
        self.projected.set_up(context, name, &projected).await
    }

    /// Mounts the image of an image volume before a container that uses it starts; see [`image`].
    ///
    /// # Errors
    /// The runtime does not have the image, or it cannot be mounted.
    pub async fn mount_image(
        &self,
        pod_uid: &str,
        volume: &str,
        image_id: &str,
    ) -> Result<(), VolumeError> {
        let dir = self.plugin_dir::<ImagePlugin>(pod_uid).join(volume);
        self.image.mount(pod_uid, volume, image_id, &dir).await
    }

    /// The mounts of a container for the runtime. `env` has the values for `subPathExpr`.
    ///
    /// # Errors
    /// A volume does not exist, or a sub-path leads out of it.
    pub async fn mounts(
        &self,
        pod: &Pod,
        container: &Container,
        paths: &VolumePaths,
        env: &[(String, String)],
    ) -> Result<Vec<cri::Mount>, VolumeError> {
        let subpath_dir = self.pod_dir(&pod.metadata.uid).join(SUBPATH_DIR_NAME);
        if container
            .volume_mounts
            .iter()
            .all(|m| m.sub_path.is_none() && m.sub_path_expr.is_none())
        {
            return container_mounts::mounts(
                pod,
                container,
                paths,
                env,
                &subpath_dir,
                &*self.mounts,
            );
        }
        // A sub-path is opened in its volume, which blocks for as long as the server of a network
        // file system does not respond.
        let (pod, container, paths) = (pod.clone(), container.clone(), paths.clone());
        let (env, mounts) = (env.to_vec(), self.mounts.clone());
        let bound = blocking::run(move || {
            container_mounts::mounts(&pod, &container, &paths, &env, &subpath_dir, &*mounts)
        });
        bound.await
    }

    /// The directories of a pod that only its containers need.
    pub fn volume_dirs(&self, uid: &str) -> [PathBuf; 3] {
        ["volumes", "volumeDevices", SUBPATH_DIR_NAME].map(|d| self.pod_dir(uid).join(d))
    }

    /// Tears down all volumes of a pod and removes `dirs`.
    ///
    /// # Errors
    /// A plugin fails, or a path cannot be unmounted or removed.
    pub async fn tear_down(&self, uid: &str, dirs: Vec<PathBuf>) -> Result<(), VolumeError> {
        let started = Instant::now();
        let result = self.try_tear_down(uid, dirs).await;
        self.metrics
            .observe_unmount(uid, started.elapsed(), result.is_ok());
        result
    }

    async fn try_tear_down(&self, uid: &str, dirs: Vec<PathBuf>) -> Result<(), VolumeError> {
        // The mount of a sub-path keeps the file system of its volume active, so that a disk would
        // be detached with unwritten data.
        let subpath_dir = self.pod_dir(uid).join(SUBPATH_DIR_NAME);
        if subpath_dir.exists() {
            let mounts = self.mounts.clone();
            blocking::run(move || unmount_all(&*mounts, &subpath_dir)).await?;
        }
        let volumes_dir = self.volumes_dir(uid);
        self.empty_dir.tear_down(uid, &volumes_dir).await?;
        self.host_path.tear_down(uid, &volumes_dir).await?;
        self.projected.tear_down(uid, &volumes_dir).await?;
        self.image.tear_down(uid, &volumes_dir).await?;
        self.csi.tear_down(uid, &volumes_dir).await?;
        self.iscsi.tear_down(uid, &volumes_dir).await?;
        self.nfs.tear_down(uid, &volumes_dir).await?;
        self.local
            .record_release(&self.local_volumes_dir, &self.pods_dir, uid)
            .await;
        self.used_claims.remove(uid);
        self.expanded_sizes.remove_pod(uid);
        let (mounts, pod_dir) = (self.mounts.clone(), self.pod_dir(uid));
        // A volume can have millions of files, so this must not run on a thread of the async
        // runtime.
        let removal = blocking::run(move || {
            unmount_all(&*mounts, &pod_dir)?;
            // Files of a volume that was mounted meanwhile must not be removed.
            if let Some(mount) = mounts.mount_points_at_or_below(&pod_dir)?.first() {
                let mount = mount.display();
                return Err(VolumeError::Invalid(format!("{mount} is still mounted")));
            }
            dirs.iter().try_for_each(|dir| remove_if_present(dir))?;
            remove_if_present(&pod_dir.join(RESERVATIONS_DIR_NAME))
        });
        removal.await
    }

    /// Drops the cached tokens, the keys and the SELinux relabelling rules of a finished pod.
    pub fn forget_pod(&self, uid: &str) {
        self.projected.forget_pod(uid);
        self.selinux_relabel_rules.forget_pod(uid);
        self.mount_options.forget_pod(uid);
    }
}

/// The directory below a pod's own in which sub-paths of volumes are mounted.
const SUBPATH_DIR_NAME: &str = "volume-subpaths";
/// The directory below a pod's own with an entry for each volume that no other pod may use.
const RESERVATIONS_DIR_NAME: &str = "reserved-volumes";

fn unmount_all(mounts: &dyn Mounts, dir: &Path) -> Result<(), MountError> {
    let found = mounts.mount_points_at_or_below(dir)?;
    found.iter().try_for_each(|mount| mounts.unmount(mount))
}

fn remove_if_present(dir: &Path) -> Result<(), VolumeError> {
    ignore_not_found(kontiki_host::remove_tree(dir)).map_err(file_error("remove", dir))
}

/// The names in a directory; none if it does not exist.
fn dir_entry_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|e| e.file_name().into_string().ok())
        .collect()
}

/// Creates the directory of a volume and calls `mount`, unless something is mounted on it. After a
/// reboot only the directory is left.
fn ensure_mounted(
    mounts: &dyn Mounts,
    dir: &Path,
    mount: impl FnOnce() -> Result<(), MountError>,
) -> Result<(), VolumeError> {
    fs::create_dir_all(dir).map_err(file_error("create", dir))?;
    // Devices are compared instead of listing mounts, because this runs at each refresh and the
    // list grows with the number of pods.
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
    let is_other_device = matches!((device(dir), device(&dir.join(".."))), (Ok(device_id), Ok(parent)) if device_id != parent);
    if !is_other_device && !mounts.is_mounted(dir)? {
        mount()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
