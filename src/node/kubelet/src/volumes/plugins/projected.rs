//! `configMap`, `secret`, `downwardAPI` and `projected` volumes: writes files from API objects, and
//! replaces them atomically when the objects change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_host::mounts::Mounts;

use crate::blocking;
use crate::pod::config_cache::ConfigData;
use crate::pod::view::Pod;
use crate::pod::view::volume::{
    ClusterTrustBundleProjection, ConfigMapSource, DownwardApiSource, KeyToPath, ProjectedSource,
    SecretSource, ServiceAccountTokenProjection, VolumeProjection,
};
use crate::runtime::downward_api::{field_value, resource_value};
use crate::volumes::atomic_writer::{self, VolumeFile, VolumeFiles};
use crate::volumes::locks::PathLocks;
use crate::volumes::ownership::{common_run_as_user, fs_group};
use crate::volumes::pod_certificates::PodCertificates;
use crate::volumes::token::TokenCache;
use crate::volumes::{VolumeContext, VolumeError, VolumePlugin, dir_entry_names, ensure_mounted};

const CONFIG_MAP_DIR_NAME: &str = "kubernetes.io~configmap";
const SECRET_DIR_NAME: &str = "kubernetes.io~secret";
const DOWNWARD_API_DIR_NAME: &str = "kubernetes.io~downward-api";
/// The directories of the four sources below `volumes` of a pod.
pub(crate) const DIR_NAMES: [&str; 4] = [
    CONFIG_MAP_DIR_NAME,
    SECRET_DIR_NAME,
    DOWNWARD_API_DIR_NAME,
    ProjectedPlugin::DIR_NAME,
];
const MODE_DEFAULT: u32 = 0o644;
/// The files of all projected volumes of a pod; each volume has an equal share. One key can be
/// written to any number of paths.
const POD_BYTES_MAX: usize = 256 << 20;
/// What a file takes beyond its content.
const FILE_BYTES: usize = 512;
const TOKEN_EXPIRATION_SECONDS_DEFAULT: i64 = 3600;

/// The common form of the four sources.
#[derive(Clone, Debug)]
pub struct ProjectedVolume {
    projections: Vec<VolumeProjection>,
    mode: u32,
    /// Whether the volume is in memory. Secrets are never written to disk.
    in_memory: bool,
    /// One of [`DIR_NAMES`].
    dir_name: &'static str,
}

impl From<&ConfigMapSource> for ProjectedVolume {
    fn from(source: &ConfigMapSource) -> ProjectedVolume {
        let projection = VolumeProjection {
            config_map: Some(source.clone()),
            ..VolumeProjection::default()
        };
        ProjectedVolume {
            projections: vec![projection],
            mode: source.default_mode.unwrap_or(MODE_DEFAULT),
            in_memory: false,
            dir_name: CONFIG_MAP_DIR_NAME,
        }
    }
}

impl From<&SecretSource> for ProjectedVolume {
    fn from(source: &SecretSource) -> ProjectedVolume {
        let projection = VolumeProjection {
            secret: Some(source.clone()),
            ..VolumeProjection::default()
        };
        ProjectedVolume {
            projections: vec![projection],
            mode: source.default_mode.unwrap_or(MODE_DEFAULT),
            in_memory: true,
            dir_name: SECRET_DIR_NAME,
        }
    }
}

impl From<&DownwardApiSource> for ProjectedVolume {
    fn from(source: &DownwardApiSource) -> ProjectedVolume {
        let projection = VolumeProjection {
            downward_api: Some(source.clone()),
            ..VolumeProjection::default()
        };
        ProjectedVolume {
            projections: vec![projection],
            mode: source.default_mode.unwrap_or(MODE_DEFAULT),
            in_memory: false,
            dir_name: DOWNWARD_API_DIR_NAME,
        }
    }
}

impl From<&ProjectedSource> for ProjectedVolume {
    fn from(source: &ProjectedSource) -> ProjectedVolume {
        ProjectedVolume {
            projections: source.sources.clone(),
            mode: source.default_mode.unwrap_or(MODE_DEFAULT),
            in_memory: true,
            dir_name: ProjectedPlugin::DIR_NAME,
        }
    }
}

/// The paths within a volume at which the pod's containers mount other volumes.
fn nested_mount_points(pod: &Pod, volume: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for mounts in pod
        .all_containers()
        .map(|container| &container.volume_mounts)
    {
        for outer in mounts.iter().filter(|mount| mount.name == volume) {
            let inner = mounts.iter().map(|mount| Path::new(&mount.mount_path));
            let inner = inner.filter_map(|path| path.strip_prefix(&outer.mount_path).ok());
            let inner = inner.filter(|path| !path.as_os_str().is_empty());
            let root = Path::new(outer.sub_path.as_deref().unwrap_or_default());
            paths.extend(inner.map(|path| root.join(path).to_string_lossy().into_owned()));
        }
    }
    paths
}

/// The plugin.
pub struct ProjectedPlugin {
    mounts: Arc<dyn Mounts>,
    tokens: Arc<TokenCache>,
    certificates: PodCertificates,
    /// Held by the thread that writes a volume, which keeps running when its caller is cancelled.
    /// The keys are `POD_UID/VOLUME`.
    write_locks: PathLocks,
}

#[async_trait]
impl VolumePlugin for ProjectedPlugin {
    type Source = ProjectedVolume;
    type Output = PathBuf;

    const DIR_NAME: &'static str = "kubernetes.io~projected";

    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        source: &ProjectedVolume,
    ) -> Result<PathBuf, VolumeError> {
        let dir = context.volumes_dir.join(source.dir_name).join(name);
        let files = self.files(context, source, &dir).await?;
        if source.in_memory {
            let needs_tmpfs =
                || context.pod.has_user_namespace() || kontiki_host::selinux::labels_containers();
            ensure_mounted(&*self.mounts, &dir, || match needs_tmpfs() {
                true => self.mounts.tmpfs(&dir, None, None),
                false => self.mounts.unswappable_files(&dir),
            })?;
        }
        let group = fs_group(context.pod)?;
        let mount_points = nested_mount_points(context.pod, name);
        let key = Path::new(&context.pod.metadata.uid).join(name);
        let locked = self.write_locks.lock(&key).await;
        // A ConfigMap can have ten thousand keys, so this must not run on a thread of the async
        // runtime.
        let written = blocking::run(move || {
            let _locked = locked;
            atomic_writer::write(&dir, &files, group, &mount_points).map(|()| dir)
        });
        written.await
    }

    /// Only waits until the writes that are still running have ended.
    async fn tear_down(&self, pod_uid: &str, volumes_dir: &Path) -> Result<(), VolumeError> {
        let volumes = DIR_NAMES.map(|name| dir_entry_names(&volumes_dir.join(name)));
        for volume in volumes.concat() {
            let key = Path::new(pod_uid).join(volume);
            drop(self.write_locks.lock(&key).await);
        }
        Ok(())
    }
}

impl ProjectedPlugin {
    pub(in crate::volumes) fn new(
        mounts: Arc<dyn Mounts>,
        tokens: Arc<TokenCache>,
        certificates: PodCertificates,
    ) -> ProjectedPlugin {
        ProjectedPlugin {
            mounts,
            tokens,
            certificates,
            write_locks: PathLocks::default(),
        }
    }

    /// Drops the cached tokens and the keys of a pod.
    pub(in crate::volumes) fn forget_pod(&self, pod_uid: &str) {
        self.tokens.forget_pod(pod_uid);
        self.certificates.forget_pod(pod_uid);
    }

    async fn files(
        &self,
        context: &VolumeContext<'_>,
        volume: &ProjectedVolume,
        dir: &Path,
    ) -> Result<VolumeFiles, VolumeError> {
        let mode = volume.mode;
        let (pod, objects) = (context.pod, context.config_maps_and_secrets);
        let volumes = pod.spec.volumes.iter();
        let count = volumes.filter(|v| v.source.projects_api_objects()).count();
        let mut room = VolumeRoom(POD_BYTES_MAX / count.max(1));
        let mut out = VolumeFiles::new();
        for (index, projection) in volume.projections.iter().enumerate() {
            if let Some(m) = &projection.config_map {
                let selection = KeySelection {
                    kind: "configmap",
                    name: &m.name,
                    items: &m.items,
                    optional: m.optional == Some(true),
                    mode,
                };
                out.extend(selection.files(pod, objects.config_map(&m.name), &mut room)?);
            }
            if let Some(s) = &projection.secret {
                let selection = KeySelection {
                    kind: "secret",
                    name: &s.secret_name,
                    items: &s.items,
                    optional: s.optional == Some(true),
                    mode,
                };
                out.extend(selection.files(pod, objects.secret(&s.secret_name), &mut room)?);
            }
            if let Some(d) = &projection.downward_api {
                out.extend(downward_api_files(context, d, mode, &mut room)?);
            }
            if let Some(t) = &projection.service_account_token {
                out.insert(t.path.clone(), self.token_file(context, t, mode).await?);
            }
            if let Some(b) = &projection.cluster_trust_bundle {
                let pem = trust_anchors(b, objects.trust_anchors(b))?;
                room.charge(pem.len())?;
                out.insert(b.path.clone(), credential_file(pod, pem.to_vec(), mode)?);
            }
            if let Some(c) = &projection.pod_certificate {
                let files = self
                    .certificates
                    .files(pod, c, (dir, index), context.terminating);
                // Boxed, so that the futures of other volumes do not grow.
                for (path, content) in Box::pin(files).await? {
                    room.charge(content.len())?;
                    out.insert(path, credential_file(pod, content, mode)?);
                }
            }
        }
        Ok(out)
    }

    async fn token_file(
        &self,
        context: &VolumeContext<'_>,
        projection: &ServiceAccountTokenProjection,
        mode: u32,
    ) -> Result<VolumeFile, VolumeError> {
        let audience = projection.audience.as_deref().filter(|a| !a.is_empty());
        let seconds = projection
            .expiration_seconds
            .unwrap_or(TOKEN_EXPIRATION_SECONDS_DEFAULT);
        let token = self.tokens.get(context.pod, audience, seconds).await;
        let token = token.map_err(VolumeError::Token)?.token;
        credential_file(context.pod, token.into_bytes(), mode)
    }
}

/// Such a file is readable only by the containers' common `runAsUser` or the pod's `fsGroup`.
/// Without either, containers can run as any user, so the file has the volume's mode.
fn credential_file(pod: &Pod, content: Vec<u8>, mode: u32) -> Result<VolumeFile, VolumeError> {
    let user = common_run_as_user(pod)?;
    let is_private = user.is_some() || fs_group(pod)?.is_some();
    Ok(VolumeFile {
        content,
        mode: if is_private { 0o600 } else { mode },
        user,
    })
}

/// The content of a `clusterTrustBundle` file. `found` has the anchors of the matching bundles.
fn trust_anchors<'a>(
    source: &ClusterTrustBundleProjection,
    found: Option<&'a [u8]>,
) -> Result<&'a [u8], VolumeError> {
    match (found, &source.name) {
        (Some(pem), _) => Ok(pem),
        (None, _) if source.optional == Some(true) => Ok(&[]),
        (None, Some(name)) => Err(VolumeError::Missing(format!(
            "clustertrustbundle {name:?} not found"
        ))),
        (None, None) => Err(VolumeError::Missing(format!(
            "no ClusterTrustBundle of signer {:?} matches the labelSelector",
            source.signer_name
        ))),
    }
}

/// The bytes that a volume may still get.
struct VolumeRoom(usize);

impl VolumeRoom {
    fn charge(&mut self, content_bytes: usize) -> Result<(), VolumeError> {
        let too_large = || {
            VolumeError::Invalid(format!(
                "the volume has more than its share of the {} MiB for a pod's projected files",
                POD_BYTES_MAX >> 20
            ))
        };
        self.0 = self
            .0
            .checked_sub(FILE_BYTES + content_bytes)
            .ok_or_else(too_large)?;
        Ok(())
    }
}

/// The keys of a ConfigMap or Secret that become files.
struct KeySelection<'a> {
    kind: &'static str,
    name: &'a str,
    /// The selected keys; empty means all.
    items: &'a [KeyToPath],
    optional: bool,
    mode: u32,
}

impl KeySelection<'_> {
    fn files(
        &self,
        pod: &Pod,
        data: Option<&ConfigData>,
        room: &mut VolumeRoom,
    ) -> Result<VolumeFiles, VolumeError> {
        let (kind, name) = (self.kind, self.name);
        let data = match data {
            Some(data) => data,
            None if self.optional => return Ok(VolumeFiles::new()),
            None => return Err(VolumeError::Missing(format!("{kind} {name:?} not found"))),
        };
        if self.items.is_empty() {
            data.values().try_for_each(|v| room.charge(v.len()))?;
            let file = |v: &Vec<u8>| VolumeFile::new(v.clone(), self.mode);
            return Ok(data.iter().map(|(k, v)| (k.clone(), file(v))).collect());
        }
        let mut out = VolumeFiles::new();
        for item in self.items {
            match data.get(&item.key) {
                Some(v) => {
                    room.charge(v.len())?;
                    let file = VolumeFile::new(v.clone(), item.mode.unwrap_or(self.mode));
                    out.insert(item.path.clone(), file);
                }
                None if self.optional => {}
                None => {
                    let ns = &pod.metadata.namespace;
                    return Err(VolumeError::Missing(format!(
                        "{kind} {ns}/{name} references non-existent key: {}",
                        item.key
                    )));
                }
            }
        }
        Ok(out)
    }
}

fn downward_api_files(
    context: &VolumeContext<'_>,
    source: &DownwardApiSource,
    mode: u32,
    room: &mut VolumeRoom,
) -> Result<VolumeFiles, VolumeError> {
    let mut out = VolumeFiles::new();
    for item in &source.items {
        let value = if let Some(field) = &item.field_ref {
            field_value(context.pod, &field.field_path, context.downward_api)
        } else if let Some(r) = &item.resource_field_ref {
            let name = r.container_name.as_deref().unwrap_or_default();
            match context.pod.container(name) {
                Some(container) => resource_value(
                    context.pod,
                    container,
                    &r.resource,
                    r.divisor(),
                    context.downward_api,
                ),
                None => Err(format!("container {name:?} not found")),
            }
        } else {
            Ok(String::new())
        };
        let content = value.map_err(VolumeError::Invalid)?.into_bytes();
        room.charge(content.len())?;
        let file = VolumeFile::new(content, item.mode.unwrap_or(mode));
        out.insert(item.path.clone(), file);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_select_keys_and_missing_ones_are_errors_unless_optional() {
        let data: ConfigData = [
            ("a".to_owned(), b"1".to_vec()),
            ("b".to_owned(), b"2".to_vec()),
        ]
        .into();
        let item = |key: &str| {
            vec![KeyToPath {
                key: key.into(),
                path: "x/y".into(),
                mode: Some(0o400),
            }]
        };
        let files = |data: Option<&ConfigData>, items: &[KeyToPath], optional| {
            let selection = KeySelection {
                kind: "configmap",
                name: "m",
                items,
                optional,
                mode: 0o644,
            };
            selection.files(&Pod::default(), data, &mut VolumeRoom(4096))
        };
        let all = files(Some(&data), &[], false).expect("there");
        assert_eq!(all.len(), 2);
        let one = files(Some(&data), &item("a"), false).expect("there");
        assert_eq!(one["x/y"], VolumeFile::new(b"1".to_vec(), 0o400));
        assert!(files(Some(&data), &item("no"), false).is_err());
        let none = files(Some(&data), &item("no"), true).expect("optional");
        assert!(none.is_empty());
        assert!(files(None, &[], false).is_err());
    }
}
