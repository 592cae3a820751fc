//! Kubelet test: a pod with `hostUsers: false` gets a user namespace with containerd 2, and does
//! not start with an older containerd. `tests/vm` has the first case on every host.

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_tests::wait::until;

use super::{KubeletFixture, WAIT_TIMEOUT, is_ready};

pub(super) fn root_of_a_pod_is_not_root_of_the_node(node: &KubeletFixture) -> Result<()> {
    // The caller has created the Secret `keys`, whose key `word` has the value `sesame`.
    let script = "cat /keys/word /proc/self/uid_map > /data/seen && exec sleep 1000";
    let container = json!({
        "name": "c", "command": ["sh", "-c", script],
        "readinessProbe": {"exec": {"command": ["test", "-s", "/data/seen"]}, "periodSeconds": 1},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "keys", "mountPath": "/keys"}],
    });
    let volumes = json!([{"name": "data", "emptyDir": {}}, {"name": "keys", "secret": {"secretName": "keys", "defaultMode": 256}}]);
    let spec = json!({"hostUsers": false, "terminationGracePeriodSeconds": 1, "volumes": volumes, "containers": [container]});
    node.put_pod("isolated", &spec);
    let object = node.api.object(known::nodes(), "", "node1");
    let status = &object.context("the node is registered")?["status"];
    if status["runtimeHandlers"][0]["features"]["userNamespaces"] == true {
        check_id_mapping(node)?;
    } else {
        until("the pod is refused", WAIT_TIMEOUT, || {
            let is_refusal = |e: &Value| {
                e["message"]
                    .to_string()
                    .contains("does not support user namespaces")
            };
            ensure!(node.api.objects(known::events()).iter().any(is_refusal));
            Ok(())
        })?;
        ensure!(node.pod("isolated")["status"]["phase"] == "Pending");
    }
    node.delete_pod_with_grace_seconds("isolated", 1)?;
    node.wait_for_pod_removal("isolated")
}

fn check_id_mapping(node: &KubeletFixture) -> Result<()> {
    let pod = node.wait_for_pod("isolated", "became ready", is_ready)?;
    let uid = pod["metadata"]["uid"]
        .as_str()
        .context("the pod has no uid")?;
    let path = format!("kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/data/seen");
    let path = node.dir.path().join(path);
    let seen = std::fs::read_to_string(&path)?;
    let words: Vec<&str> = seen.split_whitespace().collect();
    ensure!(
        matches!(words[..], ["sesame", "0", first, "65536"] if first != "0"),
        "{seen}"
    );
    // The mount is idmapped: files of the pod's root user belong to root on the disk.
    ensure!(std::fs::metadata(path)?.uid() == 0);
    Ok(())
}
