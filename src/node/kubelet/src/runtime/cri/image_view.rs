//! Exposes the layers of an image as host directories, through read-only containerd snapshots
//! (views). Also reads the disk usage of writable layers. `v1` has the generated messages of CRI,
//! and `snapshots` has the messages of containerd's snapshot service.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use kontiki_api::object::{text, time_text};
use kontiki_host::DiskUsage;
use kontiki_json::Value;
use tonic::{Code, Request, Response, Status};

use super::{CALL_TIMEOUT, Runtime, RuntimeError, snapshots, v1, with_timeout};

/// The containerd namespace of CRI.
const NAMESPACE: &str = "k8s.io";
/// The label that protects a snapshot from garbage collection.
const ROOT_LABEL: &str = "containerd.io/gc.root";
/// The label with the directory that a view is mounted on.
const DIR_LABEL: &str = "kontiki.dev/volume-dir";
/// The default snapshotter in containerd's configuration.
const SNAPSHOTTER_DEFAULT: &str = "overlayfs";
const SNAPSHOTTER_DIR_PREFIX: &str = "/io.containerd.snapshotter.v1.";

impl Runtime {
    /// The directories of an image's layers, the uppermost first. They exist until
    /// [`Runtime::remove_image_view`] is called with this key, even if the image is removed. `dir`
    /// is recorded for [`Runtime::image_views`].
    ///
    /// # Errors
    /// The call fails: there is no such image, or the runtime is not containerd.
    pub async fn create_image_view(
        &self,
        image: &str,
        key: &str,
        dir: &Path,
    ) -> Result<Vec<PathBuf>, RuntimeError> {
        let snapshotter = self.snapshotter().await?;
        let request = snapshots::ViewSnapshotRequest {
            snapshotter: snapshotter.clone(),
            key: key.to_owned(),
            parent: self.chain_id(image).await?,
            labels: HashMap::from([
                (ROOT_LABEL.to_owned(), time_text(jiff::Timestamp::now())),
                (DIR_LABEL.to_owned(), dir.display().to_string()),
            ]),
        };
        let mut client = self.snapshots.clone();
        let call = "ViewSnapshotRequest";
        let viewed = with_timeout(call, CALL_TIMEOUT, client.view(in_namespace(request))).await;
        let mounts = match viewed {
            Ok(response) => response.mounts,
            Err(e) if e.has_code(Code::AlreadyExists) => {
                let request = snapshots::MountsRequest {
                    snapshotter,
                    key: key.to_owned(),
                };
                let response = client.mounts(in_namespace(request));
                with_timeout("MountsRequest", CALL_TIMEOUT, response)
                    .await?
                    .mounts
            }
            Err(e) => return Err(e),
        };
        let layers = mounts.iter().flat_map(layers).collect::<Vec<_>>();
        if layers.is_empty() {
            let part = "layers of the image";
            return Err(RuntimeError::Incomplete { call, part });
        }
        Ok(layers)
    }

    /// Removes the view of an image. A missing view is not an error.
    ///
    /// # Errors
    /// The call fails.
    pub async fn remove_image_view(&self, key: &str) -> Result<(), RuntimeError> {
        let request = snapshots::RemoveSnapshotRequest {
            snapshotter: self.snapshotter().await?,
            key: key.to_owned(),
        };
        let mut client = self.snapshots.clone();
        let response = client.remove(in_namespace(request));
        match with_timeout("RemoveSnapshotRequest", CALL_TIMEOUT, response).await {
            Err(e) if !e.is_not_found() => Err(e),
            _ => Ok(()),
        }
    }

    /// The keys of all views of images, each with the directory that it was created for.
    ///
    /// # Errors
    /// The call fails.
    pub async fn image_views(&self) -> Result<Vec<(String, PathBuf)>, RuntimeError> {
        let request = snapshots::ListSnapshotsRequest {
            snapshotter: self.snapshotter().await?,
            filters: vec![format!("labels.{DIR_LABEL:?}")],
        };
        let mut client = self.snapshots.clone();
        let response = Box::pin(async move {
            let mut batches = client.list(in_namespace(request)).await?.into_inner();
            let mut views = Vec::new();
            while let Some(batch) = batches.message().await? {
                for mut snapshot in batch.info {
                    if let Some(dir) = snapshot.labels.remove(DIR_LABEL) {
                        views.push((snapshot.name, PathBuf::from(dir)));
                    }
                }
            }
            Ok::<_, Status>(Response::new(views))
        });
        with_timeout("ListSnapshotsRequest", CALL_TIMEOUT, response).await
    }

    /// The chain id of an image: the digest of all its layers, which names their snapshot.
    async fn chain_id(&self, image: &str) -> Result<String, RuntimeError> {
        let request = v1::ImageStatusRequest {
            image: Some(v1::ImageSpec::named(image)),
            verbose: true,
        };
        let info = self.image_status(request).await?.info;
        let id = text(&parse_verbose_info(&info, "info"), &["chainID"]).to_owned();
        if id.is_empty() {
            return Err(RuntimeError::Incomplete {
                call: "ImageStatusRequest",
                part: "chain id",
            });
        }
        Ok(id)
    }

    /// Measures the current disk usage of a container's writable layer, which walks the whole
    /// layer. CRI's statistics, by contrast, are up to ten seconds old.
    ///
    /// # Errors
    /// The call fails: there is no such container, or the runtime is not containerd.
    pub async fn layer_usage(&self, container_id: &str) -> Result<DiskUsage, RuntimeError> {
        let request = snapshots::UsageRequest {
            snapshotter: self.snapshotter().await?,
            key: container_id.to_owned(),
        };
        let mut client = self.snapshots.clone();
        let response = client.usage(in_namespace(request));
        let usage = with_timeout("UsageRequest", CALL_TIMEOUT, response).await?;
        Ok(DiskUsage {
            bytes: u64::try_from(usage.size).unwrap_or(0),
            inodes: u64::try_from(usage.inodes).unwrap_or(0),
        })
    }

    /// Returns the snapshotter's name. The image directory is named after it; containerd 2 omits it
    /// from the configuration in its status.
    async fn snapshotter(&self) -> Result<String, RuntimeError> {
        let info = self.image_fs_info(v1::ImageFsInfoRequest {}).await?;
        let mut dirs = info.image_filesystems.iter().flat_map(|fs| &fs.fs_id);
        let named = dirs.find_map(|dir| dir.mountpoint.rsplit_once(SNAPSHOTTER_DIR_PREFIX));
        Ok(named
            .map_or(SNAPSHOTTER_DEFAULT, |(_, name)| name)
            .to_owned())
    }
}

/// A JSON document in a verbose response.
fn parse_verbose_info(info: &HashMap<String, String>, part: &str) -> Value {
    let read = |t: &String| serde_json::from_str(t).ok();
    info.get(part).and_then(read).unwrap_or_default()
}

pub(super) fn in_namespace<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let namespace = tonic::metadata::MetadataValue::from_static(NAMESPACE);
    request
        .metadata_mut()
        .insert("containerd-namespace", namespace);
    request
}

/// The source directories of a read-only mount.
fn layers(mount: &snapshots::Mount) -> Vec<PathBuf> {
    if mount.r#type != "overlay" {
        return vec![PathBuf::from(&mount.source)];
    }
    let mut options = mount.options.iter();
    let lower = options.find_map(|o| o.strip_prefix("lowerdir="));
    lower
        .unwrap_or_default()
        .split(':')
        .filter(|l| !l.is_empty())
        .map(PathBuf::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_the_sources_of_bind_and_overlay_mounts() {
        let mount = |kind: &str, source: &str, options: &[&str]| snapshots::Mount {
            r#type: kind.into(),
            source: source.into(),
            options: options.iter().map(|o| (*o).to_owned()).collect(),
        };
        let one = mount("bind", "/s/1/fs", &["ro", "rbind"]);
        assert_eq!(layers(&one), [PathBuf::from("/s/1/fs")]);
        let two = mount(
            "overlay",
            "overlay",
            &["index=off", "lowerdir=/s/2/fs:/s/1/fs"],
        );
        assert_eq!(layers(&two), ["/s/2/fs", "/s/1/fs"].map(PathBuf::from));
    }
}
