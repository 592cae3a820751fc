//! Tests of copying and removing local volumes (the PersistentVolumes of Kontiki's built-in
//! provisioner), with a fake API server, fake cgroups and a temporary directory. The control
//! plane's requests and the kubelet's results are annotations of the Node.

use std::fs;
use std::path::{Path, PathBuf};

use kontiki_host::cgroups::{CgroupLimits, FakeCgroups, Freezer};
use kontiki_host::project_quotas::FakeProjectQuotas;
use kontiki_host::reflink::ReflinkError;
use kontiki_json::Value;
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;

use super::directories::CopyTree;
use super::*;
use crate::volumes::size_limits::SizeLimits;

/// A node with the volume `pvc-1` of the claim `data`.
struct TestNode {
    dir: tempfile::TempDir,
    api: FakeApi,
    cgroups: Arc<FakeCgroups>,
    config: KubeletConfig,
    tasks: Tasks,
}

impl TestNode {
    fn new() -> TestNode {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("volumes/pvc-1")).expect("created");
        fs::write(dir.path().join("volumes/pvc-1/file"), "rows").expect("written");
        TestNode {
            dir,
            api: FakeApi::default(),
            cgroups: Arc::default(),
            config: crate::testing::config(),
            tasks: Tasks::default(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("volumes").join(name)
    }

    /// Stores a pod, and returns the path of its cgroup, which does not exist yet.
    fn put_pod(&self, name: &str, claim: &str) -> String {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
        let pod = json!({"metadata": {"namespace": "n", "name": name},
            "spec": {"nodeName": self.config.node_name, "volumes": [volume]}});
        let pod = kontiki_json::from_value(self.api.put(known::pods(), pod)).expect("a pod");
        resources::pod_cgroup(self.config.settings.cgroup_prefix(), &pod)
    }

    fn run_pod(&self, name: &str, claim: &str) -> String {
        let group = self.put_pod(name, claim);
        self.cgroups
            .apply(&group, &CgroupLimits::default())
            .expect("created");
        group
    }

    /// Starts the request handler on a node with these annotations, and returns the node's
    /// annotations after the response.
    async fn handle_requests(&self, annotations: Value, copy_tree: CopyTree) -> Value {
        let node = json!({"metadata": {"name": self.config.node_name, "annotations": annotations}});
        self.api.put(known::nodes(), node);
        let directories = Directories {
            root: self.path(""),
            limits: Arc::new(SizeLimits::new(Arc::new(FakeProjectQuotas::default()))),
            cgroups: self.cgroups.clone(),
            copy_tree,
            freezing: Mutex::default(),
        };
        watch_requests(
            &self.config,
            Arc::new(directories),
            Arc::default(),
            &self.api.informers(&self.tasks),
            &self.tasks,
        );
        // The kubelet writes this annotation, the directory of its volumes, together with the
        // results.
        let has_answer =
            |n: &[Value]| n[0]["metadata"]["annotations"][VOLUMES_ROOT_ANNOTATION].is_string();
        self.api
            .wait_for(known::nodes(), "answered", has_answer)
            .await;
        self.tasks.stop().await;
        self.api.objects(known::nodes())[0]["metadata"]["annotations"].clone()
    }
}

fn snapshot_request() -> String {
    json!({"snapshot-1": {"source": "pvc-1", "claim": ["n", "data"]}}).to_string()
}

fn copy_file(
    source: &Path,
    target: &Path,
    _: Option<std::time::Instant>,
) -> Result<(), ReflinkError> {
    fs::copy(source.join("file"), target.join("file"))?;
    Ok(())
}

#[tokio::test]
async fn only_directories_of_volumes_and_snapshots_are_removed() {
    let node = TestNode::new();
    // `..NAME` is the temporary directory of an unfinished copy.
    for path in ["snapshot-1/a", "..snapshot-1/b", "other", "../pvc-2"] {
        fs::create_dir_all(node.path(path)).expect("created");
    }
    let request =
        json!({DISCARD_REQUESTS: "pvc-1,pvc-gone,snapshot-1,other,../pvc-2,pvc-/../other"});
    let answer = node.handle_requests(request, Box::new(copy_file)).await;
    assert_eq!(answer[DISCARD_RESULTS], "pvc-1,pvc-gone,snapshot-1");
    assert_eq!(fs::read_dir(node.path("")).expect("there").count(), 3);
    for gone in ["pvc-1", "snapshot-1", "..snapshot-1"] {
        assert!(!node.path(gone).exists(), "{gone}");
    }
    assert!(node.path("other").exists() && node.path("../pvc-2").exists());
}

#[tokio::test]
async fn a_volume_is_copied_while_its_pods_are_frozen_and_before_it_is_removed() {
    let node = TestNode::new();
    let (user, other) = (node.run_pod("user", "data"), node.run_pod("other", "logs"));
    let (cgroups, groups) = (node.cgroups.clone(), [user.clone(), other]);
    let copy_tree: CopyTree = Box::new(move |source, target, deadline| {
        assert_eq!(
            groups
                .each_ref()
                .map(|g| cgroups.exists_and_is_not_frozen(g)),
            [false, true]
        );
        assert!(deadline.is_some());
        copy_file(source, target, deadline)
    });
    let request = json!({COPY_REQUESTS: snapshot_request(), DISCARD_REQUESTS: "pvc-1"});
    let answer = node.handle_requests(request, copy_tree).await;
    assert_eq!(answer[COPY_RESULTS], r#"{"snapshot-1":"done"}"#);
    assert_eq!(
        fs::read_to_string(node.path("snapshot-1/file")).expect("copied"),
        "rows"
    );
    assert!(node.cgroups.exists_and_is_not_frozen(&user) && !node.path("pvc-1").exists());
}

#[tokio::test]
async fn a_copy_that_fails_leaves_no_directory_and_no_frozen_pod() {
    let node = TestNode::new();
    let user = node.run_pod("user", "data");
    let refuse: CopyTree = Box::new(|_, _, _| Err(ReflinkError::Unsupported));
    let answer = node
        .handle_requests(json!({COPY_REQUESTS: snapshot_request()}), refuse)
        .await;
    assert!(
        answer[COPY_RESULTS]
            .to_string()
            .contains("does not support reflinks"),
        "{answer}"
    );
    assert_eq!(fs::read_dir(node.path("")).expect("there").count(), 1);
    assert!(node.cgroups.exists_and_is_not_frozen(&user));
}

#[tokio::test]
async fn a_copy_is_discarded_if_a_pod_starts_during_it() {
    let node = TestNode::new();
    let (cgroups, late) = (node.cgroups.clone(), node.put_pod("late", "data"));
    let copy_tree: CopyTree = Box::new(move |source, target, deadline| {
        cgroups
            .apply(&late, &CgroupLimits::default())
            .expect("created");
        copy_file(source, target, deadline)
    });
    let answer = node
        .handle_requests(json!({COPY_REQUESTS: snapshot_request()}), copy_tree)
        .await;
    assert!(
        answer[COPY_RESULTS].to_string().contains("has started"),
        "{answer}"
    );
    assert!(!node.path("snapshot-1").exists());
}

#[tokio::test]
async fn a_kubelet_that_starts_thaws_the_pods_of_an_interrupted_copy() {
    let node = TestNode::new();
    let user = node.run_pod("user", "data");
    node.cgroups.set_frozen(&user, true).expect("frozen");
    // During a copy, the kubelet lists the frozen cgroups in this file.
    fs::write(node.path("..frozen"), &user).expect("written");
    node.handle_requests(json!({}), Box::new(copy_file)).await;
    assert!(node.cgroups.exists_and_is_not_frozen(&user));
}
