//! Tests of preparing and unpreparing ResourceClaims, with a fake API server and a fake DRA driver
//! on a Unix socket.

use std::time::Duration;

use kontiki_api::object::text;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use self::fake_driver::{DRIVER_NAME, FakeDriver, UnhealthyDriver};
use super::*;
use crate::plugin_watcher::{self, v1::RegistrationStatus};
use crate::testing::kubelet::TestKubelet;
use crate::testing::plugin::WAIT;

mod fake_driver;

/// Stores a claim with one device of the driver, reserved for the pods with these UIDs.
fn put_claim(api: &FakeApi, name: &str, device: &str, pods: &[&str]) {
    let result = json!({"request": "a", "driver": DRIVER_NAME, "pool": "p", "device": device});
    let consumers: Vec<Value> = pods.iter().map(|uid| json!({"uid": uid})).collect();
    let status =
        json!({"allocation": {"devices": {"results": [result]}}, "reservedFor": consumers});
    let claim = json!({"metadata": {"namespace": "default", "name": name}, "status": status});
    api.put(known::resourceclaims(), claim);
}

fn spec_with_claim(claim: &str) -> Value {
    json!({"restartPolicy": "Never", "resourceClaims": [{"name": "gpu", "resourceClaimName": claim}]})
}

/// Starts a plugin watcher, and waits for the registration status that it sends to the driver.
async fn register(
    driver: &FakeDriver,
    root: &Path,
    drivers: &Arc<DraDrivers>,
    tasks: &Tasks,
) -> RegistrationStatus {
    driver.state.lock().registration_status = None;
    plugin_watcher::start(root, vec![drivers.clone()], tasks);
    WAIT.until(
        "the driver has received its registration status",
        async || driver.state.lock().registration_status.is_some(),
    )
    .await;
    driver
        .state
        .lock()
        .registration_status
        .clone()
        .expect("it is there")
}

struct Fixture {
    api: FakeApi,
    driver: FakeDriver,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new(service: &'static str) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        Fixture {
            api: FakeApi::default(),
            driver: FakeDriver::serve(dir.path(), service),
            dir,
        }
    }

    /// The manager of a kubelet that has just started.
    async fn start_manager(&self) -> DraManager {
        let mut config = crate::testing::config();
        config.root_dir = self.dir.path().to_owned();
        let manager = DraManager::open(&config, Client::new(self.api.api(), "kubelet"));
        let status = register(
            &self.driver,
            self.dir.path(),
            &manager.drivers,
            &Tasks::default(),
        )
        .await;
        assert!(status.plugin_registered, "{}", status.error);
        manager
    }

    fn pod(&self, uid: &str, claim: &str) -> Pod {
        std::fs::create_dir_all(self.dir.path().join("pods").join(uid)).expect("created");
        let mut spec = spec_with_claim(claim);
        spec["containers"] = json!([{"name": "c", "resources": {"claims": [{"name": "gpu"}]}}]);
        let pod =
            json!({"metadata": {"namespace": "default", "name": uid, "uid": uid}, "spec": spec});
        kontiki_json::from_value(pod).expect("a pod")
    }
}

#[tokio::test]
async fn a_shared_claim_is_unprepared_after_its_last_pod_also_by_the_next_kubelet() {
    let fixture = Fixture::new("v1beta1.DRAPlugin");
    put_claim(&fixture.api, "shared", "x", &["a", "b"]);
    let (a, b, other) = (
        fixture.pod("a", "shared"),
        fixture.pod("b", "shared"),
        fixture.pod("c", "shared"),
    );
    let manager = fixture.start_manager().await;
    assert_eq!(
        tokio::join!(manager.prepare(&a), manager.prepare(&b)),
        (Ok(()), Ok(()))
    );
    let refused = manager
        .prepare(&other)
        .await
        .expect_err("it is not reserved");
    assert!(
        refused.contains("is not allowed to use ResourceClaim shared"),
        "{refused}"
    );
    assert_eq!(fixture.driver.take_calls(), ["prepare shared"]);

    let manager = fixture.start_manager().await;
    // The fake driver returns two CDI devices for each claim: `CLAIM-0` for the request `a`, and
    // `CLAIM-1` for `b`.
    let devices = ["0", "1"].map(|id| format!("{DRIVER_NAME}/gpu=shared-{id}"));
    assert_eq!(
        manager.cdi_devices(&b, &b.spec.containers[0]),
        Ok(devices.into())
    );
    // Prepares the pod again, as for a new sandbox after a reboot.
    manager.prepare(&b).await.expect("prepared");
    manager.unprepare("a").await.expect("released");
    assert_eq!(fixture.driver.take_calls(), ["prepare shared"]);
    manager.unprepare("b").await.expect("unprepared");
    assert_eq!(fixture.driver.take_calls(), ["unprepare shared"]);
    assert!(!fixture.start_manager().await.pod_has_claims("b"));
}

#[tokio::test]
async fn a_device_is_unprepared_after_a_failure_and_before_another_claim_gets_it() {
    let fixture = Fixture::new("v1.DRAPlugin");
    put_claim(&fixture.api, "old", "x", &["a"]);
    put_claim(&fixture.api, "new", "x", &["b"]);
    let (a, b) = (fixture.pod("a", "old"), fixture.pod("b", "new"));
    fixture.driver.state.lock().error = "on fire".into();
    let failure = "NodePrepareResources failed for ResourceClaim old: on fire";
    assert_eq!(
        fixture.start_manager().await.prepare(&a).await,
        Err(failure.into())
    );
    let manager = fixture.start_manager().await;
    assert!(manager.cdi_devices(&a, &a.spec.containers[0]).is_err());
    assert!(manager.unprepare("a").await.is_err());
    fixture.driver.state.lock().error.clear();
    let refused = manager.prepare(&b).await.expect_err("the device is in use");
    assert!(
        refused.ends_with("/p/x is still prepared for another ResourceClaim"),
        "{refused}"
    );
    manager.unprepare("a").await.expect("unprepared");
    manager.prepare(&b).await.expect("prepared");
    assert_eq!(
        fixture.driver.take_calls(),
        [
            "prepare old",
            "unprepare old",
            "unprepare old",
            "prepare new"
        ]
    );
}

#[tokio::test]
async fn resource_slices_are_deleted_when_their_driver_stays_absent() {
    let fixture = Fixture::new("v1.DRAPlugin");
    for (name, driver, node) in [
        ("own", DRIVER_NAME, "node1"),
        ("gone", "gone.io", "node1"),
        ("far", "gone.io", "node2"),
    ] {
        let slice =
            json!({"metadata": {"name": name}, "spec": {"driver": driver, "nodeName": node}});
        fixture.api.put(known::resourceslices(), slice);
    }
    let (client, tasks) = (Client::new(fixture.api.api(), "kubelet"), Tasks::default());
    // The ResourceSlices of a driver are deleted when it has been absent for 30 ms.
    let drivers = Arc::new(DraDrivers::new("node1", client, Duration::from_millis(30)));
    register(&fixture.driver, fixture.dir.path(), &drivers, &tasks).await;
    drivers.start(&tasks);
    let wait_for = async |names: &[&str]| {
        let are_left = |all: &[Value]| {
            all.iter()
                .map(kontiki_api::object::name)
                .eq(names.iter().copied())
        };
        fixture
            .api
            .wait_for(known::resourceslices(), "delete slices", are_left)
            .await;
    };
    wait_for(&["far", "own"]).await;
    // The socket in `plugins_registry` stays, as it does when a driver is killed.
    std::fs::remove_file(&fixture.driver.socket).expect("removed");
    wait_for(&["far"]).await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_driver_of_another_version_is_refused() {
    let fixture = Fixture::new("v1alpha4.Node");
    let drivers = Arc::new(DraDrivers::new(
        "node1",
        Client::new(fixture.api.api(), "kubelet"),
        Duration::ZERO,
    ));
    let status = register(
        &fixture.driver,
        fixture.dir.path(),
        &drivers,
        &Tasks::default(),
    )
    .await;
    assert!(
        !status.plugin_registered && status.error.contains("none of services"),
        "{status:?}"
    );
    assert!(drivers.get(DRIVER_NAME).await.is_err());
}

#[tokio::test]
async fn a_pod_starts_with_its_devices_and_ends_when_they_are_unprepared() {
    let kubelet = TestKubelet::start();
    let context = &kubelet.workers.context;
    let container = json!({"resources": {"claims": [{"name": "gpu", "request": "b"}]}});
    let uid = kubelet.put_pod("p", spec_with_claim("claim"), &container);
    put_claim(&kubelet.api, "claim", "x", &[&uid]);
    let missing = format!("DRA driver {DRIVER_NAME} is not registered");
    let is_reported = |e: &Value| {
        e["reason"] == "FailedPrepareDynamicResources" && text(e, &["message"]).ends_with(&missing)
    };
    kubelet
        .api
        .wait_for(known::events(), "miss the driver", |e| {
            e.iter().any(is_reported)
        })
        .await;
    let driver = FakeDriver::serve(&context.config.root_dir, "v1.DRAPlugin");
    register(
        &driver,
        &context.config.root_dir,
        &context.dra.drivers,
        &Tasks::default(),
    )
    .await;
    kubelet
        .wait_for_status("p", "running", |s| s["phase"] == "Running")
        .await;
    let devices = kubelet.runtime.container_configs().remove(0).cdi_devices;
    let names: Vec<String> = devices.into_iter().map(|d| d.name).collect();
    assert_eq!(names, [format!("{DRIVER_NAME}/gpu=claim-1")]);
    let health = json!([{"name": "claim:gpu/b", "resources": [{"resourceID": names[0], "health": "Unknown"}]}]);
    let has_health = |s: &Value| s["containerStatuses"][0]["allocatedResourcesStatus"] == health;
    kubelet
        .wait_for_status("p", "show its device", has_health)
        .await;

    driver.state.lock().error = "busy".into();
    let options = kontiki_reconcile::DeleteOptions::default();
    context
        .client
        .delete(known::pods(), "default", "p", &options)
        .await
        .expect("deleted");
    let attempts = || {
        driver
            .state
            .lock()
            .calls
            .iter()
            .filter(|c| *c == "unprepare claim")
            .count()
    };
    WAIT.until("the kubelet has tried twice", async || attempts() >= 2)
        .await;
    let has_exited = |s: &Value| s["containerStatuses"][0]["state"]["terminated"].is_object();
    kubelet.wait_for_status("p", "exited", has_exited).await;
    assert_eq!(
        kubelet.api.objects(known::pods())[0]["status"]["phase"],
        "Running"
    );
    driver.state.lock().error.clear();
    kubelet
        .api
        .wait_for(known::pods(), "remove the pod", <[Value]>::is_empty)
        .await;
}

#[tokio::test]
async fn the_health_of_a_device_is_unknown_when_its_report_has_expired() {
    tokio::join!(
        follow_an_unhealthy_device(UnhealthyDriver::serve_v1),
        follow_an_unhealthy_device(UnhealthyDriver::serve_v1alpha1),
    );
}

async fn follow_an_unhealthy_device(serve: fn(&Path)) {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("dra.sock");
    serve(&socket);
    let device = json!({"driver": DRIVER_NAME, "pool": "", "device": "", "requests": [], "cdiDevices": ["a.io/b=c"]});
    let device: PreparedDevice = kontiki_json::from_value(device).expect("a device");
    let health = Arc::new(health::DeviceHealth::default());
    let mut changes = health.subscribe();
    let tasks = Tasks::default();
    health.watch(DRIVER_NAME, socket, &tasks);
    for expected in [
        json!({"resourceID": "a.io/b=c", "health": "Unhealthy", "message": "too hot"}),
        json!({"resourceID": "a.io/b=c", "health": "Unknown"}),
    ] {
        let changed = tokio::time::timeout(Duration::from_secs(60), changes.changed()).await;
        changed.expect("in time").expect("the sender exists");
        assert_eq!(health.status(&device), expected);
    }
}
