//! Tests of CSI volumes, with a fake API server and a fake driver whose calls can fail or hang.

use kontiki_api::{Resource, catalogue};
use tonic::Status;

use super::*;
use crate::testing::csi_driver::{DRIVER_NAME, FakeDriver, Fault};
use crate::testing::kubelet::TestKubelet;
use crate::testing::plugin::WAIT;

// Tests of the expansion of a volume that several nodes have mounted.
mod shared_expansion;

fn storage_resource(plural: &str) -> &'static Resource {
    catalogue::by_name("storage.k8s.io", "v1", plural).expect("the resource is in the catalogue")
}

struct Fixture {
    api: FakeApi,
    volumes: Volumes,
    driver: FakeDriver,
    dir: tempfile::TempDir,
    tasks: Tasks,
}

impl Fixture {
    /// Starts a node with a registered driver whose volumes need no attachment.
    async fn start() -> Fixture {
        let api = FakeApi::default();
        api.put(known::nodes(), json!({"metadata": {"name": "node1"}}));
        let driver = json!({"metadata": {"name": DRIVER_NAME},
            "spec": {"attachRequired": false, "podInfoOnMount": true, "volumeLifecycleModes": ["Persistent", "Ephemeral"]}});
        api.put(storage_resource("csidrivers"), driver);
        let dir = tempfile::tempdir().expect("a directory");
        let driver = FakeDriver::serve(dir.path());
        let volumes = new_volumes_with_api(&api, dir.path(), Arc::new(FakeMounts::default()));
        let fixture = Fixture {
            api,
            volumes,
            driver,
            dir,
            tasks: Tasks::default(),
        };
        fixture.start_volumes().await;
        fixture
    }

    async fn start_volumes(&self) {
        self.volumes.start(&Metrics::default(), &self.tasks);
        let handlers = vec![self.volumes.csi_handler()];
        crate::plugin_watcher::start(self.dir.path(), handlers, &self.tasks);
        WAIT.until("the driver is registered", async || {
            self.driver.registration_status().is_some()
        })
        .await;
        let status = self.driver.registration_status().expect("there");
        assert!(status.plugin_registered, "{}", status.error);
    }

    /// A bound claim `data` for the volume `pv` of the driver, and a pod that uses it.
    fn pod_with_bound_claim(&self, uid: &str) -> Pod {
        let claims = known::persistentvolumeclaims();
        let claim = self.api.put(claims, json!({"metadata": {"namespace": "n", "name": "data"},
            "spec": {"volumeName": "pv"}, "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}}));
        self.api.put(known::persistentvolumes(), json!({"metadata": {"name": "pv"}, "spec": {
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "mountOptions": ["noatime"],
            "csi": {"driver": DRIVER_NAME, "volumeHandle": "h", "fsType": "ext4"}, "claimRef": {"uid": claim["metadata"]["uid"]},
        }}));
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
        let mut pod = pod(json!({"volumes": [volume], "containers": [{"name": "c"}]}));
        pod.metadata.uid = uid.to_owned();
        pod
    }

    /// Does what the resizer does after it has expanded the volume `pv`.
    fn simulate_external_resizer(&self) {
        let (volumes, claims) = (known::persistentvolumes(), known::persistentvolumeclaims());
        let mut volume = self.api.object(volumes, "", "pv").expect("there");
        volume["spec"]["capacity"]["storage"] = "2Gi".into();
        self.api.put(volumes, volume);
        let mut claim = self.api.object(claims, "n", "data").expect("there");
        claim["status"]["allocatedResourceStatuses"] = json!({"storage": "NodeResizePending"});
        self.api.put(claims, claim);
    }

    fn claim_status(&self) -> Value {
        let claim = self
            .api
            .object(known::persistentvolumeclaims(), "n", "data");
        claim.expect("there")["status"].clone()
    }

    async fn set_up(&self, pod: &Pod) -> Result<VolumePaths, String> {
        set_up(&self.volumes, pod, &ConfigObjects::default()).await
    }

    async fn tear_down(&self, pod: &Pod) -> Result<(), VolumeError> {
        let uid = &pod.metadata.uid;
        let dirs = vec![self.volumes.pod_dir(uid)];
        self.volumes.tear_down(uid, dirs).await
    }
}

#[tokio::test]
async fn a_volume_is_attached_staged_and_published_then_unpublished_and_unstaged() {
    let fixture = Fixture::start().await;
    let csi_nodes = fixture.api.objects(storage_resource("csinodes"));
    assert_eq!(
        csi_nodes[0]["spec"]["drivers"],
        json!([{"name": DRIVER_NAME, "nodeID": "id-1", "topologyKeys": ["topology.fake/zone"], "allocatable": {"count": 3}}])
    );
    let node = fixture
        .api
        .object(known::nodes(), "", "node1")
        .expect("there");
    assert_eq!(node["metadata"]["labels"]["topology.fake/zone"], "z1");

    let drivers = storage_resource("csidrivers");
    let mut driver = fixture.api.object(drivers, "", DRIVER_NAME).expect("there");
    driver["spec"]["attachRequired"] = true.into();
    fixture.api.put(drivers, driver);
    let pod = &fixture.pod_with_bound_claim("u1");
    let attach = async {
        // The test attaches the volume as the control plane does, once the node reports it as in
        // use.
        let in_use = json!([format!("kubernetes.io/csi/{DRIVER_NAME}^h")]);
        fixture
            .api
            .wait_for(known::nodes(), "use the volume", |n| {
                n[0]["status"]["volumesInUse"] == in_use
            })
            .await;
        assert!(!fixture.driver.has_call("stage"), "it is not attached");
        let name = "csi-".to_owned() + &sha2_hex(&format!("h{DRIVER_NAME}node1"));
        let status = json!({"attached": true, "attachmentMetadata": {"device": "sdx"}});
        let attachment = json!({"metadata": {"name": name}, "status": status});
        fixture
            .api
            .put(storage_resource("volumeattachments"), attachment);
        let mut node = fixture
            .api
            .object(known::nodes(), "", "node1")
            .expect("there");
        node["status"]["volumesAttached"] = json!([{"name": in_use[0], "devicePath": ""}]);
        fixture.api.put(known::nodes(), node);
    };
    let (paths, ()) = tokio::join!(fixture.set_up(pod), attach);
    let target = fixture
        .dir
        .path()
        .join("pods/u1/volumes/kubernetes.io~csi/pv/mount");
    assert_eq!(paths.expect("set up")["data"], target);
    assert_eq!(fixture.driver.take_calls(), ["stage h", "publish h"]);
    let request = fixture.driver.last_publish_request();
    assert_eq!(request.publish_context["device"], "sdx");
    assert_eq!(request.volume_context["csi.storage.k8s.io/pod.uid"], "u1");
    assert!(
        request
            .staging_target_path
            .starts_with("/var/lib/kubelet/plugins/kubernetes.io/csi/")
    );

    fixture.tear_down(pod).await.expect("torn down");
    fixture
        .api
        .wait_for(known::nodes(), "use no volume", |n| {
            n[0]["status"]["volumesInUse"] == json!([])
        })
        .await;
    assert_eq!(fixture.driver.take_calls(), ["unpublish h", "unstage h"]);
    assert!(!fixture.volumes.pod_dir("u1").exists());
    fixture.tasks.stop().await;
}

fn sha2_hex(text: &str) -> String {
    use sha2::Digest;
    let digest = sha2::Sha256::digest(text);
    hex::encode(digest)
}

#[tokio::test]
async fn a_driver_that_hangs_delays_neither_other_volumes_nor_pod_termination() {
    let fixture = Fixture::start().await;
    let stuck = fixture.pod_with_bound_claim("stuck");
    fixture.driver.set_fault("stage", Some(Fault::Hang));
    let terminating = CancellationToken::new();
    let empty_inputs = (ConfigObjects::default(), DownwardContext::default());
    let inputs = VolumeInputs {
        objects: &empty_inputs.0,
        downward_api: &empty_inputs.1,
        terminating: &terminating,
    };
    let others = async {
        WAIT.until("the driver hangs", async || {
            fixture.driver.has_call("stage")
        })
        .await;
        let inline = pod(json!({"volumes": [{"name": "v", "csi": {"driver": DRIVER_NAME}}]}));
        fixture
            .set_up(&inline)
            .await
            .expect("the inline volume is set up");
        assert_eq!(
            fixture.driver.last_publish_request().volume_context["csi.storage.k8s.io/ephemeral"],
            "true"
        );
        fixture.tear_down(&inline).await.expect("torn down");
        terminating.cancel();
    };
    let (set_up, ()) = tokio::join!(fixture.volumes.set_up(&stuck, inputs), others);
    set_up.expect_err("the pod is terminated");
    fixture.driver.set_fault("stage", None);
    fixture.driver.take_calls();
    fixture.tear_down(&stuck).await.expect("torn down");
    // The driver may have staged the volume, but it was not called to publish it.
    WAIT.until("it is unstaged", async || {
        fixture.driver.has_call("unstage")
    })
    .await;
    assert_eq!(fixture.driver.take_calls(), ["unstage h"]);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn volumes_are_unpublished_and_unstaged_after_a_kubelet_restart() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.pod_with_bound_claim("u1");
    let refused = Status::invalid_argument("no such volume");
    fixture
        .driver
        .set_fault("publish", Some(Fault::Fail(refused)));
    let text = fixture.set_up(&pod).await.expect_err("the driver refuses");
    let expected = "MountVolume.SetUp failed for volume \"pv\" : rpc error: code = InvalidArgument desc = no such volume";
    assert_eq!(text, expected);
    let lost = Status::unavailable("the driver has crashed");
    fixture.driver.set_fault("publish", Some(Fault::Fail(lost)));
    fixture.set_up(&pod).await.expect_err("the driver crashes");
    fixture.tasks.stop().await;

    fixture.volumes = new_volumes_with_api(
        &fixture.api,
        fixture.dir.path(),
        Arc::new(FakeMounts::default()),
    );
    let early = fixture
        .tear_down(&pod)
        .await
        .expect_err("there is no driver yet");
    assert!(
        early
            .to_string()
            .contains("not found in the list of registered CSI drivers")
    );
    assert!(
        fixture.volumes.pod_dir("u1").exists(),
        "nothing is removed before the volume is unpublished"
    );
    fixture.tasks = Tasks::default();
    fixture.start_volumes().await;
    fixture.driver.take_calls();
    WAIT.until("it is torn down", async || {
        fixture.tear_down(&pod).await.is_ok()
    })
    .await;
    WAIT.until("it is unstaged", async || {
        fixture.driver.has_call("unstage")
    })
    .await;
    assert_eq!(fixture.driver.take_calls(), ["unpublish h", "unstage h"]);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn the_driver_grows_the_file_system_of_an_expanded_volume() {
    let fixture = Fixture::start().await;
    let pod = fixture.pod_with_bound_claim("u1");
    fixture.set_up(&pod).await.expect("set up");
    assert!(!fixture.driver.has_call("expand"));
    fixture.simulate_external_resizer();
    fixture.set_up(&pod).await.expect("set up again");
    assert!(fixture.driver.has_call("expand h"));
    assert_eq!(fixture.claim_status()["capacity"]["storage"], "2Gi");
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn a_refused_expansion_shows_in_the_claim_and_does_not_block_pods_for_ever() {
    let fixture = Fixture::start().await;
    let pod = fixture.pod_with_bound_claim("u1");
    fixture.simulate_external_resizer();
    for (error, is_mounted, state, conditions) in [
        (Status::aborted("busy"), false, "NodeResizeInProgress", 0),
        (Status::internal("broken"), false, "NodeResizeInProgress", 1),
        (
            Status::failed_precondition("in use"),
            true,
            "NodeResizeInProgress",
            1,
        ),
        (
            Status::out_of_range("too large"),
            true,
            "NodeResizeInfeasible",
            1,
        ),
        // The driver is not called again, so the condition keeps its message.
        (Status::out_of_range(""), true, "NodeResizeInfeasible", 1),
    ] {
        let message = error.message().to_owned();
        fixture.driver.set_fault("expand", Some(Fault::Fail(error)));
        assert_eq!(fixture.set_up(&pod).await.is_ok(), is_mounted, "{message}");
        let status = fixture.claim_status();
        assert_eq!(status["allocatedResourceStatuses"]["storage"], state);
        assert_eq!(status["capacity"]["storage"], "1Gi");
        let all = kontiki_api::object::list(&status, &["conditions"]);
        assert_eq!(all.len(), conditions, "{status}");
        assert!(
            all.iter().all(|c| c.to_string().contains(&message)),
            "{status}"
        );
    }
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn a_volume_is_staged_again_after_a_failed_call_to_unstage_it() {
    let fixture = Fixture::start().await;
    let (first, driver) = (fixture.pod_with_bound_claim("u1"), &fixture.driver);
    fixture.set_up(&first).await.expect("set up");
    driver.set_fault("unstage", Some(Fault::Fail(Status::unavailable("lost"))));
    fixture.tear_down(&first).await.expect("torn down");
    WAIT.until("it is unstaged", async || driver.has_call("unstage"))
        .await;
    driver.take_calls();
    fixture
        .set_up(&fixture.pod_with_bound_claim("u2"))
        .await
        .expect("set up");
    assert!(driver.has_call("stage"));
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn sub_paths_are_unmounted_before_the_driver_is_called() {
    let fixture = Fixture::start().await;
    let pod = fixture.pod_with_bound_claim("u1");
    fixture.set_up(&pod).await.expect("set up");
    let (mounts, target) = (
        &*fixture.volumes.mounts,
        fixture
            .volumes
            .pod_dir("u1")
            .join(SUBPATH_DIR_NAME)
            .join("0"),
    );
    subpath::bind(fixture.dir.path(), "sub", &target, true, mounts).expect("bound");
    let busy = Fault::Fail(Status::internal("busy"));
    fixture.driver.set_fault("unpublish", Some(busy));
    fixture.tear_down(&pod).await.expect_err("the driver fails");
    assert!(!mounts.is_mounted(&target).expect("listed"));
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn a_published_volume_stays_staged_when_the_driver_fails_after_a_kubelet_restart() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.pod_with_bound_claim("u1");
    fixture.set_up(&pod).await.expect("set up");
    fixture.tasks.stop().await;
    fixture.volumes = new_volumes_with_api(
        &fixture.api,
        fixture.dir.path(),
        Arc::new(FakeMounts::default()),
    );
    fixture.tasks = Tasks::default();
    fixture
        .driver
        .set_fault("stage", Some(Fault::Fail(Status::internal("busy"))));
    fixture.start_volumes().await;
    let is_busy = async || {
        fixture
            .set_up(&pod)
            .await
            .expect_err("it fails")
            .contains("busy")
    };
    WAIT.until("the driver is busy", is_busy).await;
    fixture.tear_down(&pod).await.expect("torn down");
    WAIT.until("it is unstaged", async || {
        fixture.driver.has_call("unstage")
    })
    .await;
    fixture.tasks.stop().await;
}

/// Fails the attachment of the volume `h` for lack of slots, and lets the wait for it time out.
async fn refuse_attachment(api: &FakeApi) {
    let name = "csi-".to_owned() + &sha2_hex(&format!("h{DRIVER_NAME}node1"));
    let status = json!({"attachError": {"message": "no slot", "errorCode": 8}});
    let attachment = json!({"metadata": {"name": name}, "status": status});
    api.put(storage_resource("volumeattachments"), attachment);
    let is_read = |r: &kontiki_reconcile::Request| format!("{r:?}").contains(&name);
    WAIT.until("the attachment is read", async || {
        api.requests().iter().any(is_read)
    })
    .await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(61)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_changing_attach_limit_is_published_and_rejects_pods_that_exceed_it() {
    let fixture = Fixture::start().await;
    let (drivers, csi_nodes) = (storage_resource("csidrivers"), storage_resource("csinodes"));
    let limit = |nodes: &[Value]| nodes[0]["spec"]["drivers"][0]["allocatable"]["count"].clone();
    let mut driver = fixture.api.object(drivers, "", DRIVER_NAME).expect("there");
    driver["spec"]["attachRequired"] = true.into();
    driver["spec"]["nodeAllocatableUpdatePeriodSeconds"] = 3600.into();
    fixture.driver.lose_slot();
    fixture.api.put(drivers, driver);
    fixture
        .api
        .wait_for(csi_nodes, "have the new limit", |n| limit(n) == 2)
        .await;

    fixture.driver.lose_slot();
    let pod = fixture.pod_with_bound_claim("u1");
    let (set_up, ()) = tokio::join!(fixture.set_up(&pod), refuse_attachment(&fixture.api));
    assert_eq!(
        set_up.expect_err("there is no slot"),
        "Node has reached its volume attachment limit, rejecting pod: no slot"
    );
    assert_eq!(limit(&fixture.api.objects(csi_nodes)), 1);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn a_pod_that_exceeds_the_attach_limit_fails() {
    let api = FakeApi::default();
    api.put(known::nodes(), json!({"metadata": {"name": "node1"}}));
    let spec = json!({"attachRequired": true, "volumeLifecycleModes": ["Persistent"], "nodeAllocatableUpdatePeriodSeconds": 3600});
    let driver = json!({"metadata": {"name": DRIVER_NAME}, "spec": spec});
    api.put(storage_resource("csidrivers"), driver);
    let claim = json!({"metadata": {"namespace": "default", "name": "data"}, "spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}});
    let claim = api.put(known::persistentvolumeclaims(), claim);
    let spec = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": DRIVER_NAME, "volumeHandle": "h"}, "claimRef": {"uid": claim["metadata"]["uid"]}});
    let volume = json!({"metadata": {"name": "pv"}, "spec": spec});
    api.put(known::persistentvolumes(), volume);
    let kubelet = TestKubelet::start_with_api(api, |_| {});
    let (context, tasks) = (&kubelet.workers.context, Tasks::default());
    let driver = FakeDriver::serve(&context.config.root_dir);
    context.volumes.start(&Metrics::default(), &tasks);
    let handlers = vec![context.volumes.csi_handler()];
    crate::plugin_watcher::start(&context.config.root_dir, handlers, &tasks);
    WAIT.until("the driver is registered", async || {
        driver.registration_status().is_some()
    })
    .await;

    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let mounts = json!({"volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    kubelet.put_pod("p", json!({"volumes": volumes}), &mounts);
    refuse_attachment(&kubelet.api).await;
    kubelet
        .wait_for_status("p", "was rejected", |s| {
            s["phase"] == "Failed" && s["reason"] == "VolumeAttachmentLimitExceeded"
        })
        .await;
    tasks.stop().await;
}
