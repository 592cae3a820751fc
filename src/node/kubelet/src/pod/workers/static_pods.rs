//! Watches the static pod manifest directory, and starts and terminates static pods to match it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use kontiki_base::error_chain;
use kontiki_reconcile::ObjectRef;
use rustix::fs::inotify::WatchFlags;

use super::PodWorkers;
use crate::dir_watcher::DirWatcher;
use crate::pod::static_pods::{ManifestFiles, PodKey};
use crate::pod::view::Pod;

/// Changes within this time are read together.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// How often the directory is read if it cannot be watched, for example because it does not exist.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

impl PodWorkers {
    /// Starts reading the manifests, and rereads them after each change.
    pub(super) fn spawn_manifest_watcher(&self) {
        let context = &self.context;
        let Some(dir) = context.config.settings.static_pod_path.clone() else {
            let start = &context.static_pods.start_progress;
            return start.send_modify(|s| s.has_read_manifests = true);
        };
        let workers = self.clone();
        context
            .tasks
            .spawn_until_cancelled("static-pods", async move {
                workers.watch_manifests(&dir).await;
            });
    }

    async fn watch_manifests(&self, dir: &Path) {
        let flags = WatchFlags::CREATE
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::ATTRIB
            | WatchFlags::MOVED_FROM
            | WatchFlags::MOVED_TO
            | WatchFlags::DELETE
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF;
        let mut files = ManifestFiles::default();
        loop {
            // The watch starts before the files are read, so that no later change is missed. It is
            // renewed because the directory can be replaced.
            let mut changes = DirWatcher::watch(dir, flags, POLL_INTERVAL);
            files = self.read_manifests(dir, files).await;
            changes.next().await;
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }

    async fn read_manifests(&self, dir: &Path, mut files: ManifestFiles) -> ManifestFiles {
        let context = &self.context;
        let (path, node, now) = (
            dir.to_owned(),
            context.config.node_name.clone(),
            context.clock.now(),
        );
        let read = tokio::task::spawn_blocking(move || {
            // Updates `files` from the directory, and returns the manifests that are invalid.
            let invalid = files.read(&path, &node, now);
            (files, invalid)
        });
        let (files, invalid) = match read.await {
            Ok(read) => read,
            Err(e) => {
                tracing::error!(dir = %dir.display(), error = error_chain(&e), "cannot read static pods");
                return ManifestFiles::default();
            }
        };
        context.metrics.config_error.set(files.has_errors().into());
        for manifest in invalid {
            let (path, error) = (manifest.path.display(), manifest.error);
            tracing::error!(manifest = %path, error, "a static pod has no valid manifest");
            let message = format!("Error validating the pod of {path}, ignoring: {error}");
            let node_ref = ObjectRef::node(&context.config.node_name);
            context
                .recorder
                .warning(node_ref, "FailedValidation", message);
        }
        self.update_static_pods(&files);
        files
    }

    /// Starts and terminates static pods to match the manifests.
    fn update_static_pods(&self, files: &ManifestFiles) {
        let static_pods = &self.context.static_pods;
        let new = files.pods();
        let has_static_pods = !new.is_empty();
        let mut keys: BTreeSet<PodKey> = new.keys().cloned().collect();
        let old = std::mem::replace(&mut *static_pods.desired_pods.lock(), new);
        keys.extend(old.into_keys());
        static_pods.start_progress.send_modify(|s| {
            s.has_read_manifests = true;
            s.has_static_pods |= has_static_pods;
        });
        for key in keys {
            self.update_static_pod(&key);
        }
    }

    /// Starts all static pods, once the pods from before the kubelet's restart are known.
    pub(super) fn start_static_pods(&self) {
        let static_pods = &self.context.static_pods;
        let is_first = static_pods.start_progress.send_if_modified(|s| {
            let is_first = !s.has_listed_runtime_pods;
            s.has_listed_runtime_pods = true;
            is_first
        });
        if !is_first {
            return;
        }
        let keys: Vec<PodKey> = static_pods.desired_pods.lock().keys().cloned().collect();
        for key in keys {
            self.update_static_pod(&key);
        }
    }

    /// Starts or terminates the static pod of this name to match its manifest. A changed pod starts
    /// only after the old pod has terminated, because both can use the same host ports and files.
    pub(super) fn update_static_pod(&self, key: &PodKey) {
        let context = &self.context;
        let (namespace, name) = (&*key.0, &*key.1);
        let desired = context.static_pods.desired_pods.lock();
        let manifest = desired.get(key);
        let running = context.pods.running_static_pods.get(namespace, name);
        match (&running, manifest) {
            (None, None) if context.pods.mirror_pod(namespace, name).is_none() => return,
            (Some(running), _) if manifest.is_none_or(|m| m.uid() != running.metadata.uid) => {
                context.pods.running_static_pods.remove(namespace, name);
            }
            (None, Some(manifest))
                if context.static_pods.has_listed_runtime_pods()
                    && !context.pod_states.is_terminating(key) =>
            {
                context
                    .pods
                    .running_static_pods
                    .insert(Pod::clone(&manifest.pod));
            }
            _ => {}
        }
        drop(desired);
        context.mirror_pod_queue.add(key.clone());
    }
}

#[cfg(test)]
mod tests;
