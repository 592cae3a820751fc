//! Tests of static pods and their mirror pods, with a test kubelet and a temporary manifest
//! directory.

use std::fs;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::well_known::MIRROR_POD_ANNOTATION;
use kontiki_base::testing::Wait;
use kontiki_json::{Value, json};
use kontiki_reconcile::client::DeleteOptions;
use kontiki_reconcile::fake::FakeApi;

use crate::testing::kubelet::TestKubelet;

/// A kubelet with a manifest directory. Manifests are renamed into it, so that they appear
/// atomically.
struct StaticPodTest {
    dir: tempfile::TempDir,
    kubelet: TestKubelet,
}

impl StaticPodTest {
    fn start(api: FakeApi) -> StaticPodTest {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("pods")).expect("created");
        write_manifest(&dir, "web.yaml", &manifest("example/i:1"));
        let pods = dir.path().join("pods");
        let kubelet = TestKubelet::start_with_api(api, |c| c.settings.static_pod_path = Some(pods));
        StaticPodTest { dir, kubelet }
    }

    /// Waits until the runtime's containers, oldest first, have the expected images.
    async fn wait_for_images(&self, expected: &[&str]) {
        let images = || -> Vec<String> {
            let configs = self.kubelet.runtime.container_configs().into_iter();
            configs
                .map(|c| c.image.unwrap_or_default().user_specified_image)
                .collect()
        };
        let found = Wait::at_most(Duration::from_secs(10))
            .try_until("images", async || images() == expected)
            .await;
        assert!(found.is_ok(), "expected {expected:?}, not {:?}", images());
    }
}

fn write_manifest(dir: &tempfile::TempDir, name: &str, text: &str) {
    let new = dir.path().join("new");
    fs::write(&new, text).expect("written");
    fs::rename(new, dir.path().join("pods").join(name)).expect("moved");
}

fn manifest(image: &str) -> String {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": image}]},
    })
    .to_string()
}

#[tokio::test]
async fn static_pods_run_while_the_api_cannot_list_pods() {
    let api = FakeApi::default();
    api.stop_serving(known::pods());
    api.stop_serving(known::services());
    let test = StaticPodTest::start(api);
    test.wait_for_images(&["example/i:1"]).await;
    write_manifest(&test.dir, "web.yaml", &manifest("example/i:2"));
    test.wait_for_images(&["example/i:2"]).await;
    fs::remove_file(test.dir.path().join("pods/web.yaml")).expect("removed");
    test.wait_for_images(&[]).await;
}

#[tokio::test]
async fn a_mirror_pod_follows_its_static_pod() {
    let api = FakeApi::default();
    api.put(known::nodes(), json!({"metadata": {"name": "node1"}}));
    // A mirror pod whose manifest was removed while the kubelet was down.
    let annotations = json!({MIRROR_POD_ANNOTATION: "old"});
    let old = json!({"name": "old-node1", "namespace": "default", "annotations": annotations});
    api.put(
        known::pods(),
        json!({"metadata": old, "spec": {"nodeName": "node1"}}),
    );
    let test = StaticPodTest::start(api);
    let api = &test.kubelet.api;
    let is_running = |p: &Value| p["status"]["phase"] == "Running";
    api.wait_for(
        known::pods(),
        "showed the static pod",
        |pods| matches!(pods, [web] if is_running(web)),
    )
    .await;
    let mirror = || api.object(known::pods(), "default", "web-node1");
    let first = mirror().expect("there");
    assert_eq!(first["metadata"]["ownerReferences"][0]["kind"], "Node");

    // Deleting the mirror pod does not affect the container.
    let client = &test.kubelet.workers.context.client;
    client
        .delete(
            known::pods(),
            "default",
            "web-node1",
            &DeleteOptions::default(),
        )
        .await
        .expect("deleted");
    let uid = |p: &Value| p["metadata"]["uid"].clone();
    api.wait_for(
        known::pods(),
        "were created again",
        |pods| matches!(pods, [web] if is_running(web) && uid(web) != uid(&first)),
    )
    .await;
    test.wait_for_images(&["example/i:1"]).await;

    write_manifest(&test.dir, "web.yaml", &manifest("example/i:2"));
    api.wait_for(known::pods(), "showed the changed pod", |pods| {
        matches!(pods, [web] if is_running(web) && web["spec"]["containers"][0]["image"] == "example/i:2")
    })
    .await;
    test.wait_for_images(&["example/i:2"]).await;
    fs::remove_file(test.dir.path().join("pods/web.yaml")).expect("removed");
    api.wait_for(known::pods(), "were removed", <[Value]>::is_empty)
        .await;
}
