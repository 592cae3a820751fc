//! Generates the random pods of the kubelet's fault injection test, and stores the objects that
//! their volumes need in the fake API server.

use kontiki_api::catalogue::{self, known};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::testing::csi_driver::DRIVER_NAME;

pub(super) const NAMESPACE: &str = "default";
/// The volumes below this path in containers are mount points on the node.
pub(super) const MOUNT_POINTS_DIR: &str = "/mounted/";
/// The claims that pods share. Each is bound to the CSI volume of the same name.
const CLAIMS: [&str; 3] = ["first", "second", "third"];

/// Creates the objects that the volumes of pods refer to.
pub(super) fn create_volume_sources(api: &FakeApi) {
    let drivers = catalogue::by_name("storage.k8s.io", "v1", "csidrivers");
    let spec =
        json!({"attachRequired": false, "volumeLifecycleModes": ["Persistent", "Ephemeral"]});
    api.put(
        drivers.expect("the resource is in the catalogue"),
        json!({"metadata": {"name": DRIVER_NAME}, "spec": spec}),
    );
    let metadata = |name: &str| json!({"namespace": NAMESPACE, "name": name});
    api.put(
        known::secrets(),
        json!({"metadata": metadata("settings"), "data": {"key": "dmFsdWU="}}),
    );
    for name in CLAIMS {
        let claim = json!({"metadata": metadata(name), "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
        let claim = api.put(known::persistentvolumeclaims(), claim);
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "csi": {"driver": DRIVER_NAME, "volumeHandle": name}, "claimRef": {"uid": claim["metadata"]["uid"]},
        });
        api.put(
            known::persistentvolumes(),
            json!({"metadata": {"name": name}, "spec": spec}),
        );
    }
}

/// A random pod with some volumes, perhaps with an init container and a sidecar. It has two
/// long-running containers, or one container that runs once.
pub(super) fn random_pod(name: &str, random: &mut StdRng) -> Value {
    let claim = CLAIMS[random.random_range(0..CLAIMS.len())];
    let mounted =
        |name: &str| json!({"name": name, "mountPath": format!("{MOUNT_POINTS_DIR}{name}")});
    let choices = [
        (
            json!({"name": "claim", "persistentVolumeClaim": {"claimName": claim}}),
            mounted("claim"),
        ),
        (
            json!({"name": "inline", "csi": {"driver": DRIVER_NAME}}),
            mounted("inline"),
        ),
        (
            json!({"name": "memory", "emptyDir": {"medium": "Memory"}}),
            mounted("memory"),
        ),
        (
            json!({"name": "config", "secret": {"secretName": "settings"}}),
            mounted("config"),
        ),
        (
            json!({"name": "disk", "emptyDir": {}}),
            json!({"name": "disk", "mountPath": format!("{MOUNT_POINTS_DIR}part"), "subPath": "part"}),
        ),
        (
            json!({"name": "image", "image": {"reference": "example/data:1"}}),
            json!({"name": "image", "mountPath": "/image"}),
        ),
    ];
    let chosen = choices.into_iter().filter(|_| random.random_bool(0.5));
    let (volumes, mounts): (Vec<Value>, Vec<Value>) = chosen.unzip();
    let container = |name: &str, command: &[&str]| json!({"name": name, "image": "example/i:1", "command": command, "volumeMounts": mounts});
    // In the fake runtime, a container without a command runs until it is stopped, and `exit 0`
    // ends it with that code.
    let mut sidecar = container("sidecar", &[]);
    sidecar["restartPolicy"] = "Always".into();
    let init = [container("init", &["exit", "0"]), sidecar].into_iter();
    let init: Vec<Value> = init.filter(|_| random.random_bool(0.4)).collect();
    let (policy, containers) = if random.random_bool(0.25) {
        ("Never", json!([container("once", &["exit", "0"])]))
    } else {
        ("Always", json!([container("a", &[]), container("b", &[])]))
    };
    json!({
        "metadata": {"namespace": NAMESPACE, "name": name},
        "spec": {"nodeName": "node1", "restartPolicy": policy, "volumes": volumes, "initContainers": init, "containers": containers},
        "status": {"phase": "Pending"},
    })
}
