//! Copies and removes the directories of local volumes (the PersistentVolumes that Kontiki's
//! built-in provisioner creates on this node) and their snapshots. The control plane's requests and
//! the results are annotations of the Node object, following the protocol of
//! [`kontiki_api::local_volumes`]. So is the list of the directories that exist.
//!
//! A copy is made file by file. The pods that use its source are frozen meanwhile with the cgroup
//! freezer, so that the copy is crash-consistent.

mod directories;
mod hooks;
mod job_host;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    COPY_REQUESTS, COPY_RESULTS, CopyRequest, CopyResult, DIRECTORIES_ANNOTATION, DISCARD_REQUESTS,
    DISCARD_RESULTS, HAS_BACKUPS_ANNOTATION, STANDBYS_ANNOTATION, VOLUMES_ROOT_ANNOTATION,
    encode_by_directory_name, parse_by_directory_name, parse_directory_names,
};
use kontiki_api::model;
use kontiki_base::{Tasks, error_chain};
use kontiki_host::cgroups::Cgroups;
use kontiki_host::reflink::reflink_tree;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::PersistentVolume;
use kontiki_reconcile::{
    Action, CallError, Client, Informer, ListParams, PatchKind, Reconciler, WorkQueue, run,
};
use kontiki_volumejobs::{Layout, VolumeJobs};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::blocking;
use crate::config::KubeletConfig;
use crate::pod::view::{Pod, resources};
use crate::runtime::cri::Runtime;
use crate::volumes::{Volumes, existence_marker};
use directories::{CopyError, Directories};

/// The retry delay after a failed removal, or after a transient failure of a copy.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The delay after other failures of a copy. Each attempt can freeze pods.
const COPY_RETRY_DELAY: Duration = Duration::from_secs(600);
/// How often the directories are listed, which finds those that vanish.
const LIST_INTERVAL: Duration = Duration::from_secs(20);

struct LocalVolumeRequests {
    directories: Arc<Directories>,
    cgroup_root: String,
    node: Informer<NodeView>,
    client: Client,
    /// The message of each requested copy that has failed, and the time of its next attempt.
    failures: Mutex<HashMap<String, (String, Instant)>>,
    /// The volumes for which [`LocalVolumeRequests::record_claim`] is done.
    recorded: Mutex<HashSet<String>>,
}

/// Starts watching the node's annotations. Returns the jobs that the leader requests directly.
pub(crate) fn start(
    config: &KubeletConfig,
    volumes: &Volumes,
    (cgroups, runtime): (Arc<dyn Cgroups>, &Runtime),
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) -> Arc<VolumeJobs> {
    let directories = Arc::new(Directories {
        root: config.local_volumes_dir(),
        limits: volumes.size_limits(),
        cgroups,
        copy_tree: Box::new(reflink_tree),
        freezing: Mutex::default(),
    });
    let changed = volumes.directories_changed.clone();
    let host = job_host::JobHost {
        directories: directories.clone(),
        pods_dir: volumes.pods_dir.clone(),
        node_name: config.node_name.clone(),
        settings: config.settings.clone(),
        client: volumes.client.clone(),
        runtime: runtime.clone(),
        changed: changed.clone(),
        stopping: tasks.token().clone(),
    };
    watch_requests(config, directories, changed, informers, tasks);
    VolumeJobs::new(Layout(config.local_volumes_dir()), Arc::new(host), tasks)
}

/// The node's pods that use a claim. They are listed from the API server, because a kubelet that
/// has just started does not know them yet.
async fn pods_using_claim(
    client: &Client,
    node: &str,
    (namespace, claim): &(String, String),
) -> Result<Vec<Pod>, CallError> {
    let selection = ListParams {
        namespace: namespace.clone(),
        field_selector: format!("spec.nodeName={node}"),
        ..ListParams::default()
    };
    let mut pods: Vec<Pod> = client.list(known::pods(), selection).await?;
    pods.retain(|pod| crate::volumes::uses_claim(pod, claim));
    Ok(pods)
}

fn watch_requests(
    config: &KubeletConfig,
    directories: Arc<Directories>,
    changed: Arc<Notify>,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) {
    // Pods are still frozen if the kubelet was killed during a copy.
    directories.thaw_pods();
    let node = informers.own_node(&config.node_name, tasks);
    let client = Client::new(informers.api().clone(), "kubelet");
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    node.add_event_handler(move |e| q.add(e.object().metadata.name.clone()));
    let (q, name) = (queue.clone(), config.node_name.clone());
    tasks.spawn_until_cancelled("local-volume-changes", async move {
        loop {
            changed.notified().await;
            q.add(name.clone());
        }
    });

    let requests = LocalVolumeRequests {
        directories,
        cgroup_root: config.settings.cgroup_prefix().to_owned(),
        node,
        client,
        failures: Mutex::default(),
        recorded: Mutex::default(),
    };
    // One worker is enough: the only key is the name of this node.
    run(tasks, &queue, 1, Arc::new(requests));
}

#[async_trait]
impl Reconciler<String> for LocalVolumeRequests {
    fn name(&self) -> &'static str {
        "local-volumes"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let Some(node) = self.node.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        let annotations = &node.metadata.annotations;
        // Copies are handled first, because their sources may be among the directories to delete.
        let copies: BTreeMap<String, CopyRequest> =
            parse_by_directory_name(annotations.get(COPY_REQUESTS));
        self.failures
            .lock()
            .retain(|target, _| copies.contains_key(target));
        let mut copied = BTreeMap::new();
        for (target, request) in copies {
            let result = self.ensure_copy(name, &target, request).await;
            copied.insert(target, result);
        }
        let mut is_complete = copied.values().all(|r| *r == CopyResult::Done);
        let list = || self.run_blocking("", |directories, _| directories.volume_names());
        let mut names = list().await;
        self.record_claims(&names).await;
        let mut removed = Vec::new();
        for directory in parse_directory_names(annotations.get(DISCARD_REQUESTS)) {
            match self.run_blocking(directory, Directories::remove).await {
                Ok(()) => removed.push(directory),
                Err(e) => {
                    let error = error_chain(&e);
                    tracing::warn!(
                        directory,
                        error,
                        "cannot remove a deleted volume or snapshot"
                    );
                    is_complete = false;
                }
            }
        }
        if !removed.is_empty() {
            names = list().await;
        }
        let list_copies = |directories: &Directories, _: &str| {
            let layout = Layout(directories.root.clone());
            let standbys = Vec::from_iter(layout.second_copies()).join(",");
            (standbys, layout.repositories().next().is_some())
        };
        let (standbys, has_backups) = self.run_blocking("", list_copies).await;
        let result_annotations = BTreeMap::from([
            (
                STANDBYS_ANNOTATION,
                Some(standbys).filter(|s| !s.is_empty()),
            ),
            (
                HAS_BACKUPS_ANNOTATION,
                has_backups.then(|| "true".to_owned()),
            ),
            (DIRECTORIES_ANNOTATION, Some(names.join(","))),
            (
                VOLUMES_ROOT_ANNOTATION,
                Some(self.directories.root.to_string_lossy().into_owned()),
            ),
            (
                DISCARD_RESULTS,
                (!removed.is_empty()).then(|| removed.join(",")),
            ),
            (COPY_RESULTS, encode_by_directory_name(&copied)),
        ]);
        if result_annotations
            .iter()
            .any(|(key, value)| annotations.get(*key) != value.as_ref())
        {
            let patch = model!(core_v1::Node, {
                "metadata": {"uid": node.metadata.uid, "annotations": result_annotations},
            });
            let node_key = ("", name.as_str());
            let written = self
                .client
                .patch(known::nodes(), node_key, "", PatchKind::Merge, &patch);
            self.node.cache_write_response(&written.await?);
        }
        let delay = if is_complete {
            LIST_INTERVAL
        } else {
            RETRY_DELAY
        };
        Ok(Action::RequeueAfter(delay))
    }
}

impl LocalVolumeRequests {
    /// Runs blocking file work outside the async runtime.
    async fn run_blocking<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Directories, &str) -> T + Send + 'static,
    ) -> T {
        let (directories, name) = (self.directories.clone(), name.to_owned());
        blocking::run(move || work(&directories, &name)).await
    }

    /// Records the claims of volumes that no pod has mounted since release 0.2 or their copy.
    async fn record_claims(&self, names: &[String]) {
        let known = std::mem::take(&mut *self.recorded.lock());
        for name in names {
            if known.contains(name) || self.record_claim(name).await.is_ok() {
                self.recorded.lock().insert(name.clone());
            }
        }
    }

    async fn record_claim(&self, name: &str) -> Result<(), CallError> {
        let read = |d: &Directories, name: &str| existence_marker::claim(&d.root.join(name));
        if self.run_blocking(name, read).await.is_some() {
            return Ok(());
        }
        let volume = self
            .client
            .get_opt::<PersistentVolume>(known::persistentvolumes(), "", name);
        if let Some(claim) = volume.await?.and_then(|volume| volume.spec.claim_ref) {
            let claim = format!("{}/{}", claim.namespace, claim.name);
            let write = move |d: &Directories, name: &str| {
                existence_marker::write(&d.root.join(name), Some(&claim));
            };
            self.run_blocking(name, write).await;
        }
        Ok(())
    }

    /// Creates a copy unless it exists, or has failed recently.
    async fn ensure_copy(&self, node: &str, target: &str, request: CopyRequest) -> CopyResult {
        if self.run_blocking(target, Directories::exists).await {
            return CopyResult::Done;
        }
        let failure = self.failures.lock().get(target).cloned();
        if let Some((message, _)) = failure.filter(|(_, retry_at)| Instant::now() < *retry_at) {
            return CopyResult::Failed(message);
        }
        let Err(e) = self.copy(node, target, request).await else {
            tracing::info!(directory = target, "copied a local volume or snapshot");
            return CopyResult::Done;
        };
        if let Err(e) = self
            .run_blocking(target, Directories::remove_unfinished)
            .await
        {
            tracing::warn!(
                directory = target,
                error = error_chain(&e),
                "cannot remove an unfinished copy"
            );
        }
        let delay = match e {
            CopyError::NoSource(_) | CopyError::ListPods(_) | CopyError::PodStarted => RETRY_DELAY,
            _ => COPY_RETRY_DELAY,
        };
        let message = error_chain(&e);
        let failure = (message.clone(), Instant::now() + delay);
        self.failures.lock().insert(target.to_owned(), failure);
        CopyResult::Failed(message)
    }

    async fn copy(&self, node: &str, target: &str, request: CopyRequest) -> Result<(), CopyError> {
        let (claim, source) = (request.claim.clone(), request.source.clone());
        let users = self.cgroups_using_claim(node, claim.as_ref()).await?;
        let copy = move |d: &Directories, name: &str| d.copy(name, &request, &users);
        let frozen = self.run_blocking(target, copy).await?;
        let users = self.cgroups_using_claim(node, claim.as_ref()).await?;
        self.directories.check_no_new_pod(&frozen, &users)?;
        let finish = move |d: &Directories, name: &str| d.finish_copy(name, &source);
        self.run_blocking(target, finish).await
    }

    async fn cgroups_using_claim(
        &self,
        node: &str,
        claim: Option<&(String, String)>,
    ) -> Result<Vec<String>, CallError> {
        let Some(claim) = claim else {
            return Ok(Vec::new());
        };
        let users = pods_using_claim(&self.client, node, claim).await?;
        Ok(users
            .iter()
            .map(|pod| resources::pod_cgroup(&self.cgroup_root, pod))
            .collect())
    }
}

#[cfg(test)]
mod tests;
