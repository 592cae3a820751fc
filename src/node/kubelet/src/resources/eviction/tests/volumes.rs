//! Local volumes that fill the disk. The fake disk has 100 GiB, and pods are evicted below 15.

use std::path::PathBuf;

use kontiki_host::DiskUsage;
use kontiki_json::Value;

use super::*;
use crate::volumes::claimed_directories::ClaimedDirectories;

struct Node {
    kubelet: TestKubelet,
    manager: EvictionManager,
    host: Arc<FakeStats>,
    /// A deleted volume of another team.
    deleted: PathBuf,
}

impl Node {
    /// Runs the pods `db` and `hog`, with claims of these names of 1 GiB and a database's logs.
    async fn start() -> Node {
        let kubelet = TestKubelet::start();
        let (manager, host) = manager(&kubelet);
        let volumes = kubelet.workers.context.config.local_volumes_dir();
        let deleted = volumes.join("deleted-1-pvc-old");
        std::fs::create_dir_all(&deleted).expect("created");
        let mut node = Node {
            kubelet,
            manager,
            host,
            deleted,
        };
        for name in ["db", "hog"] {
            node.put_claim(name, "1Gi");
            node.put_pod(name, name, true);
            node.wait_until_running(name).await;
        }
        node.set_used("c", 1 << 20, 1);
        node.set_free(50, 900_000);
        node.manager.volume_guard.check().await;
        assert!(node.manager.synchronize().await.is_empty());
        node
    }

    fn put_claim(&self, name: &str, size: &str) {
        let (api, volume) = (&self.kubelet.api, format!("pvc-{name}"));
        let metadata = json!({"namespace": "default", "name": name, "uid": name});
        let claim = json!({"metadata": metadata, "spec": {"volumeName": volume}, "status": {"phase": "Bound"}});
        api.put(known::persistentvolumeclaims(), claim);
        let annotations = json!({"pv.kubernetes.io/provisioned-by": "kontiki.dev/local"});
        let path = self.deleted.with_file_name(&volume);
        let spec = json!({"claimRef": {"uid": name}, "capacity": {"storage": size}, "local": {"path": path}});
        let volume =
            json!({"metadata": {"name": volume, "annotations": annotations}, "spec": spec});
        api.put(known::persistentvolumes(), volume);
    }

    fn put_pod(&self, name: &str, claim: &str, has_controller: bool) {
        let owners =
            json!([{"kind": "StatefulSet", "name": "s", "uid": "s", "controller": has_controller}]);
        let spec = json!({
            "nodeName": "node1",
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}],
            "containers": [{"name": "c", "image": "example/i:1", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
        });
        let metadata = json!({"namespace": "default", "name": name, "ownerReferences": owners});
        let pod = json!({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}});
        self.kubelet.api.put(known::pods(), pod);
    }

    fn set_used(&self, directory: &str, bytes: u64, inodes: u64) {
        let usage = &mut self.host.node.lock().usage_by_directory_name;
        usage.insert(directory.into(), DiskUsage { bytes, inodes });
    }

    fn set_free(&self, gib: u64, inodes: u64) {
        for disk in self.host.node.lock().file_systems.values_mut() {
            (disk.available_bytes, disk.inodes, disk.inodes_free) = (gib * GIB, 1_000_000, inodes);
        }
    }

    async fn wait_until_running(&self, name: &str) {
        let is_running = |s: &Value| s["phase"] == "Running";
        self.kubelet.wait_for_status(name, "ran", is_running).await;
    }

    async fn wait_until_evicted(&self, name: &str, text: &str) {
        let is_evicted =
            |s: &Value| s["reason"] == "Evicted" && s["message"].to_string().contains(text);
        self.kubelet
            .wait_for_status(name, "was evicted", is_evicted)
            .await;
    }

    async fn wait_for_event(&self, kind: &str, reason: &str) {
        let is_it = |e: &Value| e["involvedObject"]["kind"] == kind && e["reason"] == reason;
        let api = &self.kubelet.api;
        api.wait_for(known::events(), reason, |all| all.iter().any(is_it))
            .await;
    }

    /// Runs some passes, and returns the names of the active pods and whether there is pressure.
    async fn settle(&mut self) -> (Vec<String>, bool) {
        for _ in 0..3 {
            self.manager.volume_guard.check().await;
            self.manager.synchronize().await;
        }
        let active = self.kubelet.workers.active_pods().into_iter();
        let mut names = Vec::from_iter(active.map(|p| p.pod.metadata.name.clone()));
        names.sort();
        let health = self.kubelet.workers.context.node_health.borrow();
        (names, !health.pressure.is_empty())
    }
}

#[tokio::test]
async fn the_offender_goes_alone_and_returns_when_its_owner_has_cleaned_up() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 42 * GIB, 2);
    node.set_free(8, 900_000);
    assert_eq!(node.settle().await, (vec!["db".into()], true));
    node.wait_until_evicted("hog", "default/hog was filling the disk")
        .await;
    for kind in ["PersistentVolumeClaim", "Node"] {
        node.wait_for_event(kind, "VolumeFillsDisk").await;
    }
    assert!(node.deleted.exists());
    let context = node.kubelet.workers.context.clone();
    assert_eq!(context.node_health.borrow().stopped_claims, ["default/hog"]);
    let after_restart = ClaimedDirectories::open(&context.config.root_dir);
    assert_eq!(after_restart.stopped().len(), 1);

    node.put_pod("replacement", "hog", true);
    node.wait_for_event("Pod", "FailedMount").await;
    node.put_pod("cleaner", "hog", false);
    node.wait_until_running("cleaner").await;
    node.settle().await;
    assert_eq!(node.kubelet.runtime.container_configs().len(), 2);

    node.set_used("pvc-hog", 0, 1);
    node.set_free(50, 900_000);
    assert!(!node.settle().await.1);
    node.wait_until_running("replacement").await;
}

#[tokio::test]
async fn an_eviction_that_a_restart_has_interrupted_is_completed() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 42 * GIB, 2);
    node.set_free(8, 900_000);
    node.settle().await;
    // The state after the restart: the stop names a pod that has neither a sandbox nor failed.
    node.put_pod("interrupted", "hog", true);
    node.wait_for_event("Pod", "FailedMount").await;
    let context = node.kubelet.workers.context.clone();
    let mut stop = context.volumes.claimed.stopped().remove(0).stop.unwrap();
    let pods = context.pods.list().into_iter();
    stop.pods.extend(pods.map(|pod| pod.metadata.uid.clone()));
    context.volumes.claimed.set_stop("pvc-hog", Some(stop));
    assert_eq!(node.settle().await, (vec!["db".into()], true));
    node.wait_until_evicted("interrupted", "default/hog was filling the disk")
        .await;
}

#[tokio::test]
async fn a_pod_that_writes_instead_of_cleaning_up_is_evicted_too() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 42 * GIB, 2);
    node.set_free(8, 900_000);
    node.settle().await;
    node.put_pod("cleaner", "hog", false);
    node.wait_until_running("cleaner").await;
    node.set_used("pvc-hog", 43 * GIB, 2);
    node.set_free(7, 900_000);
    assert_eq!(node.settle().await, (vec!["db".into()], true));
}

#[tokio::test]
async fn a_little_free_space_resumes_only_a_claim_that_was_enlarged() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 42 * GIB, 2);
    node.set_free(8, 900_000);
    node.settle().await;
    let context = node.kubelet.workers.context.clone();
    node.set_free(17, 900_000);
    assert!(!node.settle().await.1);
    assert_eq!(context.volumes.claimed.stopped().len(), 1);
    node.put_claim("hog", "45Gi");
    node.put_pod("replacement", "hog", true);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    node.settle().await;
    node.wait_until_running("replacement").await;
}

#[tokio::test]
async fn a_volume_that_takes_the_inodes_is_stopped() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 1 << 20, 860_000);
    node.set_free(50, 40_000);
    assert_eq!(node.settle().await, (vec!["db".into()], true));
    node.wait_until_evicted("hog", "has 860000 files").await;
}

#[tokio::test]
async fn a_deleted_offender_is_purged_before_the_deleted_volumes_of_others() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 42 * GIB, 2);
    node.set_free(8, 900_000);
    node.settle().await;
    let [dir, kept] = ["pvc-hog", "deleted-2-pvc-hog"].map(|n| node.deleted.with_file_name(n));
    node.kubelet
        .api
        .remove(known::persistentvolumes(), "", "pvc-hog");
    std::fs::rename(dir, &kept).expect("renamed");
    node.set_free(7, 900_000);
    node.manager.volume_guard.check().await;
    assert!(!kept.exists() && node.deleted.exists());
}

#[tokio::test]
async fn nobody_is_evicted_for_the_files_of_the_host() {
    let mut node = Node::start().await;
    node.set_free(3, 900_000);
    assert_eq!(node.settle().await, (vec!["db".into(), "hog".into()], true));
    node.set_free(50, 900_000);
    assert!(!node.settle().await.1);
}

#[tokio::test]
async fn a_claim_that_is_exceeded_on_a_disk_with_room_gets_only_a_warning() {
    let mut node = Node::start().await;
    node.set_used("pvc-hog", 20 * GIB, 2);
    node.set_free(30, 900_000);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    assert_eq!(
        node.settle().await,
        (vec!["db".into(), "hog".into()], false)
    );
    node.wait_for_event("PersistentVolumeClaim", "VolumeExceedsClaim")
        .await;
}

#[tokio::test]
async fn page_cache_at_the_limit_of_all_pods_evicts_nobody() {
    let mut node = Node::start().await;
    let memory_bytes = node
        .kubelet
        .workers
        .context
        .machine
        .memory_bytes
        .unsigned_abs();
    for (active_file_bytes, evictions) in [(memory_bytes / 2, 0), (0, 1)] {
        let usage = kontiki_host::cgroups::CgroupUsage {
            memory_bytes,
            active_file_bytes,
            ..Default::default()
        };
        node.kubelet.cgroups.set_usage("/kubepods", usage);
        assert_eq!(node.manager.synchronize().await.len(), evictions);
    }
}
