//! Tests of setting up and tearing down a pod's volumes, with a fake API server, fake mounts and a
//! temporary directory.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::mpsc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_base::SystemClock;
use kontiki_host::mounts::{BindOptions, FakeMounts, KernelMounts};
use kontiki_json::{Value, json};
use kontiki_reconcile::Client;
use kontiki_reconcile::fake::FakeApi;

use super::*;
use crate::pod::view::volume::ClaimSource;

mod certificates;
mod csi;
mod fs_group;
// Tests of the read-only containerd snapshots that image volumes use.
mod image_views;
// Tests with real servers, tools and kernel drivers, which only `tests/vm` runs, in a virtual
// machine.
mod in_vm;
mod sub_paths;

const POD_UID: &str = "u";
/// The socket of the runtime in the root directory. Only tests of image volumes serve it.
const RUNTIME_SOCKET: &str = "cri.sock";

#[allow(
    clippy::needless_pass_by_value,
    reason = "a json! reads better at the calls"
)]
fn pod(spec: Value) -> Pod {
    kontiki_json::from_value(
        json!({"metadata": {"name": "p", "namespace": "n", "uid": POD_UID}, "spec": spec}),
    )
    .expect("a pod")
}

fn new_volumes(root: &Path, mounts: Arc<dyn Mounts>) -> Volumes {
    new_volumes_with_api(&FakeApi::default(), root, mounts)
}

fn new_volumes_with_api(api: &FakeApi, root: &Path, mounts: Arc<dyn Mounts>) -> Volumes {
    let client = Client::new(api.api(), "kubelet");
    let runtime = Runtime::new(&root.join(RUNTIME_SOCKET));
    let mut config = crate::testing::config();
    config.root_dir = root.to_owned();
    let clock = Arc::new(SystemClock);
    let tasks = Tasks::default();
    let recorder = EventRecorder::start(&tasks, client.clone(), "kubelet", "node1", clock);
    let metrics = Metrics::default();
    Volumes::new(&config, mounts, runtime, client, recorder, &metrics)
}

/// Sets up all volumes of a pod. An error is returned as the text of its event.
async fn set_up(
    volumes: &Volumes,
    pod: &Pod,
    objects: &ConfigObjects,
) -> Result<VolumePaths, String> {
    let inputs = VolumeInputs {
        objects,
        downward_api: &DownwardContext::default(),
        terminating: &CancellationToken::new(),
    };
    let set_up = volumes.set_up(pod, inputs).await;
    set_up.map_err(|e| kontiki_base::error_chain(&e))
}

fn objects_with_secret() -> ConfigObjects {
    let mut objects = ConfigObjects::default();
    objects.insert_secret("keys", Some([("k".to_owned(), b"v".to_vec())].into()));
    objects
}

#[tokio::test]
async fn volumes_are_completed_after_a_missing_secret_and_after_a_reboot() {
    let dir = tempfile::tempdir().expect("a directory");
    let group = fs::metadata(dir.path()).expect("there").gid();
    let pod = pod(json!({
        "securityContext": {"fsGroup": group},
        "volumes": [
            {"name": "keys", "secret": {"secretName": "keys", "defaultMode": 0o400}},
            {"name": "fast", "emptyDir": {"medium": "Memory"}},
            {"name": "disk", "emptyDir": {}},
        ],
        "containers": [{"name": "c"}],
    }));
    let before_boot = Arc::new(FakeMounts::default());
    let pod_volumes = new_volumes(dir.path(), before_boot.clone());
    let mut without_secret = ConfigObjects::default();
    without_secret.insert_secret("keys", None);
    let error = set_up(&pod_volumes, &pod, &without_secret)
        .await
        .expect_err("it is missing");
    let text = "MountVolume.SetUp failed for volume \"keys\" : secret \"keys\" not found";
    assert_eq!(error, text);
    let paths = set_up(&pod_volumes, &pod, &objects_with_secret())
        .await
        .expect("set up");
    let mode = |p: &Path| fs::metadata(p).expect("there").mode() & 0o7777;
    assert_eq!(mode(&paths["keys"].join("k")), 0o440);
    assert_eq!(mode(&paths["disk"]), 0o2777);

    // Changes by containers are kept, and tmpfs volumes are mounted again.
    fs::set_permissions(&paths["disk"], fs::Permissions::from_mode(0o700)).expect("changed");
    let after_boot = Arc::new(FakeMounts::default());
    let pod_volumes = new_volumes(dir.path(), after_boot.clone());
    set_up(&pod_volumes, &pod, &objects_with_secret())
        .await
        .expect("set up");
    assert_eq!(mode(&paths["disk"]), 0o700);
    for mounts in [before_boot, after_boot] {
        let mut mounted = mounts.mount_points_at_or_below(dir.path()).expect("listed");
        mounted.sort();
        assert_eq!(mounted, [paths["fast"].clone(), paths["keys"].clone()]);
    }
}

/// Fake mounts whose listing blocks until a task on the async runtime has run.
struct SlowMounts(parking_lot::Mutex<mpsc::Receiver<()>>);

impl Mounts for SlowMounts {
    fn overlay(&self, _: &[PathBuf], _: &Path) -> Result<(), MountError> {
        Ok(())
    }

    fn tmpfs(&self, _: &Path, _: Option<u64>, _: Option<u32>) -> Result<(), MountError> {
        Ok(())
    }

    fn hugetlbfs(&self, _: &Path, _: u64, _: Option<u32>) -> Result<(), MountError> {
        Ok(())
    }

    fn remount(&self, _: &Path, _: BindOptions) -> Result<(), MountError> {
        Ok(())
    }

    fn bind(&self, _: &Path, _: &Path) -> Result<(), MountError> {
        Ok(())
    }

    fn unmount(&self, _: &Path) -> Result<(), MountError> {
        Ok(())
    }

    fn mount_points_at_or_below(&self, _: &Path) -> Result<Vec<PathBuf>, MountError> {
        let ran = self.0.lock().recv_timeout(Duration::from_secs(10));
        ran.expect("the async runtime is not blocked");
        Ok(Vec::new())
    }
}

#[tokio::test]
async fn removing_volumes_does_not_block_the_async_runtime() {
    let dir = tempfile::tempdir().expect("a directory");
    let (sender, receiver) = mpsc::channel();
    let pod_volumes = new_volumes(dir.path(), Arc::new(SlowMounts(receiver.into())));
    let file = pod_volumes.pod_dir(POD_UID).join("volumes/x");
    fs::create_dir_all(&file).expect("made");
    let other = async {
        // The mounts are listed before and after they are unmounted.
        for () in [(), ()] {
            sender.send(()).expect("awaited");
        }
    };
    let (removed, ()) = tokio::join!(
        pod_volumes.tear_down(POD_UID, vec![pod_volumes.pod_dir(POD_UID)]),
        other
    );
    removed.expect("removed");
    assert!(!pod_volumes.pod_dir(POD_UID).exists());
}

#[tokio::test]
async fn a_claim_is_mounted_when_it_is_bound_and_belongs_to_the_group_of_the_pod() {
    let dir = tempfile::tempdir().expect("a directory");
    let api = FakeApi::default();
    let pod_volumes = new_volumes_with_api(&api, dir.path(), Arc::new(FakeMounts::default()));
    let group = fs::metadata(dir.path()).expect("there").gid();
    let pod = pod(json!({
        "securityContext": {"fsGroup": group},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data", "readOnly": true}}],
        "containers": [{"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
    }));
    let no_objects = ConfigObjects::default();
    let set_up = async || set_up(&pod_volumes, &pod, &no_objects).await;
    let message = |e: Result<VolumePaths, String>| {
        let text = e.expect_err("not yet");
        let (_, cause) = text.split_once(" : ").expect("it names the step");
        cause.to_owned()
    };
    assert_eq!(
        message(set_up().await),
        "persistentvolumeclaim \"data\" not found"
    );
    let claims = known::persistentvolumeclaims();
    let mut claim = api.put(
        claims,
        json!({"metadata": {"namespace": "n", "name": "data"}, "spec": {"volumeName": "pvc-1"}}),
    );
    assert_eq!(message(set_up().await), "PVC \"data\" is not bound");
    claim["status"] = json!({"phase": "Bound"});
    let claim = api.put(claims, claim);
    let path = dir.path().join("local-volumes/pvc-1");
    let mut volume = json!({
        "metadata": {"name": "pvc-1", "annotations": {
            "pv.kubernetes.io/provisioned-by": "kontiki.dev/local", "kontiki.dev/local-volume-state": "Unused",
        }},
        "spec": {"local": {"path": path}, "claimRef": {"uid": "another"}},
    });
    let volumes = known::persistentvolumes();
    api.put(volumes, volume.clone());
    assert_eq!(
        message(set_up().await),
        "PV \"pvc-1\" is not bound to PVC \"data\""
    );
    volume["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone();
    let mut forged = volume.clone();
    forged["spec"]["local"]["path"] = json!(dir.path().join("pods/other"));
    api.put(volumes, forged);
    assert!(message(set_up().await).contains("the directory of this node's volumes"));
    api.put(volumes, volume);
    let paths = set_up().await.expect("it is bound");
    let in_pod = dir
        .path()
        .join("pods/u/volumes/kubernetes.io~local-volume/pvc-1");
    assert_eq!(paths["data"], in_pod);
    assert!(pod_volumes.mounts.is_mounted(&in_pod).expect("listed"));
    let found = fs::metadata(&path).expect("it was created");
    assert_eq!((found.gid(), found.mode() & 0o7777), (group, 0o2777));
    let mounts = pod_volumes
        .mounts(&pod, &pod.spec.containers[0], &paths, &[])
        .await
        .expect("mounts");
    assert!(mounts[0].readonly);

    // The control plane has expanded the volume.
    let volumes = known::persistentvolumes();
    let mut volume = api.object(volumes, "", "pvc-1").expect("there");
    volume["spec"]["capacity"] = json!({"storage": "2Gi"});
    api.put(volumes, volume);
    let mut claim = api.object(claims, "n", "data").expect("there");
    claim["status"]["capacity"] = json!({"storage": "1Gi"});
    claim["status"]["conditions"] = json!([{"type": "FileSystemResizePending", "status": "True"}]);
    api.put(claims, claim);
    let mut writable = pod.clone();
    writable.spec.volumes[0].source = VolumeSource::Claim(ClaimSource {
        claim_name: "data".into(),
        read_only: false,
    });
    let inputs = VolumeInputs {
        objects: &no_objects,
        downward_api: &DownwardContext::default(),
        terminating: &CancellationToken::new(),
    };
    pod_volumes
        .refresh(&writable, inputs)
        .await
        .expect("refreshed");
    let status = &api.object(claims, "n", "data").expect("there")["status"];
    assert_eq!(status["capacity"]["storage"], "2Gi");
    assert_eq!(status["conditions"], json!([]));

    fs::write(path.join("file"), vec![1; 1 << 20]).expect("written");
    pod_volumes.used_claims.measure(&pod_volumes.csi).await;
    let stats = json!(pod_volumes.used_claims.volume_stats(POD_UID)[0]);
    assert_eq!(stats["pvcRef"], json!({"namespace": "n", "name": "data"}));
    assert_eq!(stats["capacityBytes"], 2_u64 << 30);
    assert_eq!(
        stats["usedBytes"].as_u64().map(|bytes| bytes >> 20),
        Some(1)
    );
    assert!(pod_volumes.used_claims.volume_stats("another").is_empty());

    pod_volumes
        .tear_down(POD_UID, pod_volumes.volume_dirs(POD_UID).into())
        .await
        .expect("torn down");
    assert!(path.exists(), "the volume outlives the pod");

    // Only a pod may empty it.
    fs::remove_file(path.join("file")).expect("removed");
    assert!(message(set_up().await).contains("has vanished"));
    fs::write(path.join("restored"), "").expect("written");
    let paths = set_up().await.expect("the files are back");
    fs::remove_file(path.join("restored")).expect("removed");
    set_up().await.expect("its pod has emptied it");

    let identities = MountIdentities::read(&pod, &paths).await;
    assert_eq!(identities.clone().find_changed().await, None);
    fs::remove_dir(&in_pod).expect("removed");
    assert_eq!(identities.find_changed().await.as_deref(), Some("data"));

    fs::remove_dir_all(dir.path().join("local-volumes")).expect("removed");
    assert!(message(set_up().await).contains("has vanished"));
    assert!(!path.exists());
    // The whole disk is new, and only the store knows of the use.
    fs::remove_dir_all(dir.path().join("local-volumes.used")).expect("removed");
    let set_state = |state: &str| {
        let mut volume = api.object(volumes, "", "pvc-1").expect("there");
        volume["metadata"]["annotations"]["kontiki.dev/local-volume-state"] = state.into();
        api.put(volumes, volume);
    };
    set_state("Used");
    assert!(message(set_up().await).ends_with("`kontiki volume confirm-loss data -n n`"));
    assert!(!path.exists());
    set_state("LossConfirmed");
    set_up().await.expect("it starts empty");
    let listed = stored::list(&dir.path().join("local-volumes"));
    assert_eq!(listed[0].claim.as_deref(), Some("n/data"));
    set_state("Used");
    fs::remove_dir(&path).expect("removed");
    fs::create_dir_all(&path).expect("restored");
    set_up().await.expect("the directory is back");

    // The volume is from before a move of the data directory.
    let mut volume = api.object(volumes, "", "pvc-1").expect("there");
    let former = dir.path().join("former/local-volumes/pvc-1");
    volume["spec"]["local"]["path"] = json!(former);
    api.put(volumes, volume);
    set_up().await.expect("it is found by its name");
    assert!(!former.exists());

    // A restore has brought it back after its deletion.
    fs::rename(&path, path.with_file_name("deleted-1-pvc-1")).expect("renamed");
    set_up().await.expect("it is recovered");
    assert!(path.is_dir());
}

#[tokio::test]
async fn the_directory_of_a_local_volume_that_was_created_by_hand_has_to_exist() {
    let dir = tempfile::tempdir().expect("a directory");
    let api = FakeApi::default();
    let pod_volumes = new_volumes_with_api(&api, dir.path(), Arc::new(FakeMounts::default()));
    let pod =
        pod(json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}));
    let claim = json!({"metadata": {"namespace": "n", "name": "data"}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    let claim = api.put(known::persistentvolumeclaims(), claim);
    let path = dir.path().join("disk");
    let spec = json!({"local": {"path": path}, "claimRef": {"uid": claim["metadata"]["uid"]}});
    api.put(
        known::persistentvolumes(),
        json!({"metadata": {"name": "v"}, "spec": spec}),
    );
    let no_objects = ConfigObjects::default();
    let text = set_up(&pod_volumes, &pod, &no_objects)
        .await
        .expect_err("it is missing");
    assert!(text.contains("cannot find"), "{text}");
    fs::create_dir(&path).expect("created");
    set_up(&pod_volumes, &pod, &no_objects)
        .await
        .expect("it exists");
}

#[tokio::test]
async fn a_second_pod_waits_for_a_read_write_once_pod_volume_also_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let api = FakeApi::default();
    let start = || new_volumes_with_api(&api, dir.path(), Arc::new(FakeMounts::default()));
    let [first, second] = ["a", "b"].map(|uid| {
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
        let mut pod = pod(json!({"volumes": [volume]}));
        pod.metadata.uid = uid.into();
        pod
    });
    let claim = json!({"metadata": {"namespace": "n", "name": "data"}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    let claim = api.put(known::persistentvolumeclaims(), claim);
    let spec = json!({"hostPath": {"path": dir.path()}, "accessModes": ["ReadWriteOncePod"],
        "claimRef": {"uid": claim["metadata"]["uid"]}});
    let volume = json!({"metadata": {"name": "v"}, "spec": spec});
    api.put(known::persistentvolumes(), volume);
    let objects = ConfigObjects::default();
    set_up(&start(), &first, &objects).await.expect("set up");

    let volumes = start();
    let text = set_up(&volumes, &second, &objects).await.unwrap_err();
    assert!(text.ends_with("in use by another pod"), "{text}");
    set_up(&volumes, &first, &objects).await.expect("its own");
    volumes.tear_down("a", Vec::new()).await.expect("torn down");
    set_up(&volumes, &second, &objects).await.expect("free");
}

#[tokio::test]
async fn a_secret_has_upstreams_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let pod_volumes = new_volumes(dir.path(), Arc::new(FakeMounts::default()));
    let pod = pod(json!({"volumes": [{"name": "keys", "secret": {"secretName": "keys"}}]}));
    let volumes = dir.path().join("pods/u/volumes");
    let paths = set_up(&pod_volumes, &pod, &objects_with_secret()).await;
    let paths = paths.expect("set up");
    assert_eq!(paths["keys"], volumes.join("kubernetes.io~secret/keys"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_local_directory_has_its_mount_options_and_a_tmpfs_the_limit_of_its_pod() {
    use rustix::fs::{StatVfsMountFlags, statvfs};
    let dir = tempfile::tempdir().expect("a directory");
    let api = FakeApi::default();
    let pod_volumes = new_volumes_with_api(&api, dir.path(), Arc::new(KernelMounts));
    let pod = pod(json!({
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "fast", "emptyDir": {"medium": "Memory"}}],
        "containers": [{"name": "c", "resources": {"limits": {"memory": "8Mi"}}}],
    }));
    let claim = json!({"metadata": {"namespace": "n", "name": "data"}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    let claim = api.put(known::persistentvolumeclaims(), claim);
    let disk = dir.path().join("disk");
    fs::create_dir(&disk).expect("created");
    let spec = json!({"local": {"path": disk}, "mountOptions": ["noexec", "discard"], "claimRef": {"uid": claim["metadata"]["uid"]}});
    api.put(
        known::persistentvolumes(),
        json!({"metadata": {"name": "v"}, "spec": spec}),
    );
    let paths = set_up(&pod_volumes, &pod, &ConfigObjects::default()).await;
    let paths = paths.expect("set up");
    let [data, fast] = ["data", "fast"].map(|name| statvfs(&paths[name]).expect("mounted"));
    fs::write(paths["data"].join("file"), "kept").expect("written");
    let torn_down = pod_volumes
        .tear_down(POD_UID, vec![pod_volumes.pod_dir(POD_UID)])
        .await;
    torn_down.expect("torn down");
    assert!(data.f_flag.contains(StatVfsMountFlags::NOEXEC));
    assert_eq!(fast.f_blocks * fast.f_frsize, 8 << 20);
    assert!(disk.join("file").exists(), "the data outlives the pod");
}

#[tokio::test]
async fn the_claim_of_an_ephemeral_volume_has_to_be_owned_by_its_pod() {
    let dir = tempfile::tempdir().expect("a directory");
    let api = FakeApi::default();
    let pod_volumes = new_volumes_with_api(&api, dir.path(), Arc::new(FakeMounts::default()));
    let pod = pod(json!({
        "volumes": [{"name": "data", "ephemeral": {"volumeClaimTemplate": {}}}],
        "containers": [{"name": "c"}],
    }));
    let claim =
        json!({"metadata": {"namespace": "n", "name": "p-data"}, "spec": {"volumeName": "v"}});
    api.put(known::persistentvolumeclaims(), claim);
    let refused = set_up(&pod_volumes, &pod, &ConfigObjects::default()).await;
    let text = refused.expect_err("the claim has no owner");
    let cause = "PVC n/p-data was not created for pod n/p (pod is not owner)";
    assert!(text.ends_with(cause), "{text}");
}
