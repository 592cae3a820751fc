//! Image garbage collection: removes unused images through CRI when the image file system fills up.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{Tasks, error_chain};
use kontiki_reconcile::events::ObjectRef;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::metrics::ReasonLabel;
use crate::node::host_stats::{FileSystemStats, HostStats};
use crate::pod::view::volume::VolumeSource;
use crate::pod::view::{Pod, PodLister};
use crate::pod::workers::WorkerContext;
use crate::runtime::cri::{RuntimeError, v1 as cri};
use kontiki_config::KubeletSettings;

/// How often the file system of the images is checked.
const INTERVAL: Duration = Duration::from_secs(300);
/// The retry delay after a check in which the runtime did not respond, as happens while the node
/// starts.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The times at which an image was first detected and last used on this node.
#[derive(Clone, Copy, Debug)]
struct ImageRecord {
    first_seen: Instant,
    last_used: Option<Instant>,
}

/// Images by id.
type ImageRecords = HashMap<String, ImageRecord>;

/// An image that no pod uses.
#[derive(Clone, Debug, PartialEq, Eq)]
struct UnusedImage {
    id: String,
    size_bytes: u64,
}

/// Whether a name in a pod's spec, such as `nginx:1`, can mean this image, such as
/// `docker.io/library/nginx:1`.
fn matches_image_name(image: &cri::Image, name: &str) -> bool {
    let last = name.rsplit('/').next().unwrap_or(name);
    let with_tag = if last.contains([':', '@']) {
        name.to_owned()
    } else {
        format!("{name}:latest")
    };
    // A digest identifies an image whatever its tag is.
    let (repository, digest) = with_tag.split_once('@').unwrap_or((&with_tag, ""));
    if !digest.is_empty() {
        return image.repo_digests.iter().any(|d| d.ends_with(digest));
    }
    image.repo_tags.iter().any(|tag| {
        let rest = tag.strip_suffix(repository);
        rest.is_some_and(|r| r.is_empty() || r.ends_with('/'))
    })
}

/// The names of all images that a pod's containers and volumes need.
fn images_of(pod: &Pod) -> impl Iterator<Item = &str> {
    let containers = pod.containers_with_ephemeral();
    let volumes = pod.spec.volumes.iter().filter_map(|v| match &v.source {
        VolumeSource::Image(s) => Some(s.reference.as_str()),
        _ => None,
    });
    containers.map(|c| c.image.as_str()).chain(volumes)
}

/// The image that each file of the directory names.
fn read_pinned_names(dir: &Path) -> Vec<String> {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files
        .filter_map(|file| std::fs::read_to_string(file.path()).ok())
        .collect()
}

/// Updates the records, and returns the images that can be removed, least recently used first.
fn unused_images(
    records: &mut ImageRecords,
    images: &[cri::Image],
    used_ids: &HashSet<String>,
    used_names: &HashSet<&str>,
    min_age: Duration,
    now: Instant,
) -> Vec<UnusedImage> {
    records.retain(|id, _| images.iter().any(|i| i.id == *id));
    let mut unused = Vec::new();
    for image in images {
        let record = records.entry(image.id.clone()).or_insert(ImageRecord {
            first_seen: now,
            last_used: None,
        });
        // An image without a digest was imported with `ctr`, and could not be had again.
        let is_imported = image.repo_digests.is_empty() && !image.repo_tags.is_empty();
        let is_used = image.pinned
            || is_imported
            || used_ids.contains(&image.id)
            || used_names
                .iter()
                .any(|name| matches_image_name(image, name));
        if is_used {
            record.last_used = Some(now);
        } else if now.duration_since(record.first_seen) >= min_age {
            unused.push((record.last_used, record.first_seen, image));
        }
    }
    unused.sort_by_key(|(last_used, first_seen, _)| (*last_used, *first_seen));
    let image = |(_, _, i): (_, _, &cri::Image)| UnusedImage {
        id: i.id.clone(),
        size_bytes: i.size,
    };
    unused.into_iter().map(image).collect()
}

/// Returns the number of bytes to free if the usage of the image file system exceeds the high
/// threshold.
fn excess_bytes(config: &KubeletSettings, fs: &FileSystemStats) -> Option<u64> {
    let available = fs.available_bytes.min(fs.capacity_bytes);
    let share = |percent: u64| fs.capacity_bytes / 100 * percent;
    let is_full = fs.capacity_bytes > 0
        && available <= share(100 - u64::from(config.image_gc_high_threshold_percent.min(100)));
    let target_available_bytes =
        share(100 - u64::from(config.image_gc_low_threshold_percent.min(100)));
    is_full.then(|| target_available_bytes.saturating_sub(available))
}

/// The collector.
pub(crate) struct ImageGc {
    context: Arc<WorkerContext>,
    host: Arc<dyn HostStats>,
    records: Mutex<ImageRecords>,
    directory: Mutex<Option<PathBuf>>,
}

impl ImageGc {
    pub(crate) fn new(context: Arc<WorkerContext>, host: Arc<dyn HostStats>) -> ImageGc {
        ImageGc {
            context,
            host,
            records: Mutex::default(),
            directory: Mutex::default(),
        }
    }

    /// Starts to check the file system of the images periodically.
    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks) {
        if self.context.config.settings.image_gc_high_threshold_percent >= 100 {
            return;
        }
        let gc = self.clone();
        tasks.spawn_until_cancelled("image-gc", async move {
            gc.collect_periodically().await;
        });
    }

    async fn collect_periodically(&self) {
        let mut failures = 0_u32;
        loop {
            let delay = match self.collect().await {
                Ok(()) => {
                    failures = 0;
                    INTERVAL
                }
                Err(error) => {
                    tracing::debug!(error, "cannot collect unused images");
                    failures += 1;
                    if failures > 1 {
                        self.record_warning("ImageGCFailed", error);
                        INTERVAL
                    } else {
                        RETRY_DELAY
                    }
                }
            };
            tokio::time::sleep(delay).await;
        }
    }

    fn record_warning(&self, reason: &str, message: String) {
        let node = ObjectRef::node(&self.context.config.node_name);
        self.context.recorder.warning(node, reason, message);
    }

    /// The directory of the images, once the runtime has reported it.
    pub(crate) async fn directory(&self) -> Option<PathBuf> {
        if let Some(known) = self.directory.lock().clone() {
            return Some(known);
        }
        let path = self.context.runtime.images_dir().await?;
        *self.directory.lock() = Some(path.clone());
        Some(path)
    }

    /// Removes images if their file system is too full.
    async fn collect(&self) -> Result<(), String> {
        // The records have to be current when space is needed, so images are listed each time.
        let unused = self
            .list_unused_images()
            .await
            .map_err(|e| error_chain(&e))?;
        let directory = self.directory().await;
        let directory = directory.ok_or("the runtime does not report its file system")?;
        let fs = self.host.file_system(&directory).unwrap_or_default();
        let Some(excess) = excess_bytes(&self.context.config.settings, &fs) else {
            return Ok(());
        };
        let freed = self.remove(unused, excess).await;
        if freed >= excess {
            return Ok(());
        }
        let message = format!(
            "Insufficient free disk space on the node's image filesystem ({}% of {} used). \
             Failed to free sufficient space by deleting unused images (freed {freed} bytes). \
             Investigate disk usage, as it could be used by active images, logs, volumes, or other data.",
            100 - (fs.available_bytes.min(fs.capacity_bytes) / (fs.capacity_bytes / 100).max(1))
                .min(100),
            size_text(fs.capacity_bytes),
        );
        self.record_warning("FreeDiskSpaceFailed", message.clone());
        Err(message)
    }

    /// Removes all images that no pod uses.
    ///
    /// # Errors
    /// The runtime does not list its images.
    pub(crate) async fn remove_unused(&self) -> Result<(), RuntimeError> {
        let unused = self.list_unused_images().await?;
        self.remove(unused, u64::MAX).await;
        Ok(())
    }

    async fn list_unused_images(&self) -> Result<Vec<UnusedImage>, RuntimeError> {
        let (runtime, config) = (&self.context.runtime, &self.context.config);
        let (images, containers) = tokio::try_join!(runtime.images(), runtime.containers())?;
        let mut ids = HashSet::new();
        for c in containers {
            ids.insert(c.image_ref);
            ids.extend(c.image.map(|i| i.image));
        }
        // Until the pods have been listed once, any image may be needed.
        let Some(pods) = PodLister::list(&self.context.pods) else {
            return Ok(Vec::new());
        };
        let pods = pods.iter().filter(|p| !p.is_terminal());
        let mut names: HashSet<&str> = pods.flat_map(|p| images_of(p)).collect();
        let recorded = config.pinned_images_dir.as_deref().map(read_pinned_names);
        let pinned = config.pinned_images.iter().chain(recorded.iter().flatten());
        names.extend(pinned.map(String::as_str));
        let (min_age, now) = (config.settings.image_minimum_gc_age, Instant::now());
        let records = &mut self.records.lock();
        Ok(unused_images(records, &images, &ids, &names, min_age, now))
    }

    /// Removes images until `bytes` are freed. Returns the total size of the removed images.
    async fn remove(&self, unused: Vec<UnusedImage>, bytes: u64) -> u64 {
        let mut freed = 0_u64;
        for image in unused {
            if freed >= bytes {
                break;
            }
            let spec = cri::ImageSpec::named(&image.id);
            let request = cri::RemoveImageRequest { image: Some(spec) };
            match self.context.runtime.remove_image(request).await {
                Ok(_) => {
                    tracing::info!(
                        image = image.id,
                        bytes = image.size_bytes,
                        "an unused image was removed"
                    );
                    let reason = ReasonLabel { reason: "space" };
                    let removed_images = &self.context.metrics.removed_images;
                    removed_images.get_or_create(&reason).inc();
                    freed = freed.saturating_add(image.size_bytes);
                }
                Err(e) => {
                    tracing::warn!(
                        image = image.id,
                        error = error_chain(&e),
                        "cannot remove an unused image"
                    );
                }
            }
        }
        freed
    }
}

/// Formats a size as in upstream's message.
#[expect(clippy::cast_precision_loss, reason = "one digit after the point")]
fn size_text(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let (mut size, mut unit) = (bytes as f64 / 1024.0, 0);
    if size < 1.0 {
        return format!("{bytes} B");
    }
    while size >= 1024.0 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{size:.1} {}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::host_stats::FakeStats;
    use crate::testing::kubelet::TestKubelet;

    fn image(id: &str, tag: &str) -> cri::Image {
        cri::Image {
            id: id.into(),
            repo_tags: vec![tag.into()],
            repo_digests: vec![format!("example.com/x@sha256:{id}")],
            size: 10,
            ..cri::Image::default()
        }
    }

    #[test]
    fn images_are_removed_that_no_pod_has_used_for_the_longest_time() {
        let images = [
            image("a", "docker.io/library/a:1"),
            image("b", "docker.io/library/b:1"),
            image("c", "example.com/c:latest"),
            image("d", "docker.io/library/d:1"),
            cri::Image {
                repo_digests: Vec::new(),
                ..image("imported", "docker.io/library/e:1")
            },
        ];
        let min_age = Duration::from_secs(120);
        let start = Instant::now();
        let mut records = ImageRecords::new();
        let mut unused_at = |seconds, ids: &[&str], names: &[&str]| -> Vec<String> {
            let ids = ids.iter().map(|i| (*i).to_owned()).collect();
            let names = names.iter().copied().collect();
            let now = start + Duration::from_secs(seconds);
            let all = unused_images(&mut records, &images, &ids, &names, min_age, now);
            all.into_iter().map(|i| i.id).collect()
        };
        assert!(unused_at(0, &["b"], &["a:1"]).is_empty(), "all are new");
        assert_eq!(unused_at(130, &["b"], &["example.com/c"]), ["d", "a"]);
        assert_eq!(unused_at(140, &[], &["x@sha256:a"]), ["d", "b", "c"]);
    }

    #[test]
    fn a_name_without_a_registry_matches_any_registry() {
        let i = image("a", "docker.io/library/busybox:latest");
        assert!(
            matches_image_name(&i, "busybox")
                && matches_image_name(&i, "docker.io/library/busybox:latest")
        );
        assert!(!matches_image_name(&i, "box") && !matches_image_name(&i, "busybox:1"));
    }

    #[test]
    fn images_are_removed_between_two_thresholds() {
        let fs = |available_bytes| FileSystemStats {
            capacity_bytes: 1000,
            available_bytes,
            ..FileSystemStats::default()
        };
        let config = KubeletSettings::default();
        assert_eq!(excess_bytes(&config, &fs(151)), None);
        assert_eq!(excess_bytes(&config, &fs(150)), Some(50));
        assert_eq!(excess_bytes(&config, &FileSystemStats::default()), None);
        assert_eq!(size_text(1536 << 20), "1.5 GiB");
    }

    #[tokio::test]
    async fn an_image_that_a_file_pins_by_its_digest_is_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("record"), "web:1@sha256:a").expect("written");
        let kubelet = TestKubelet::start_with(|config| {
            config.pinned_images_dir = Some(dir.path().into());
            config.settings.image_minimum_gc_age = Duration::ZERO;
        });
        let images = vec![image("a", "example.com/a:1"), image("b", "example.com/b:1")];
        kubelet.runtime.set_images(images);
        let context = &kubelet.workers.context;
        context.pods.assigned_in_api.wait_for_sync().await;
        let gc = ImageGc::new(context.clone(), Arc::new(FakeStats::default()));
        let unused = gc.list_unused_images().await.expect("listed");
        assert_eq!(unused.iter().map(|i| &*i.id).collect::<Vec<_>>(), ["b"]);
    }
}
