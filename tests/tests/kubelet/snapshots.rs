//! Single-node test: takes a snapshot and a clone of a local volume on XFS while a pod writes to
//! it, and checks that each is a point-in-time copy. Then deletes the volume, and recovers it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::node::{Role, TestNode};
use kontiki_tests::{process, wait};

use super::{IMAGE, build_busybox_image};

const DEADLINE: Duration = Duration::from_secs(90);
/// Appends a line to each of 100 files in turn, for ever.
const WRITER_SCRIPT: &str = "while true; do i=100; while [ $i -lt 200 ]; do echo >>/data/$i; i=$((i+1)); done; sleep 0.001; done";

/// An XFS file system mounted on the node's directory for local volumes.
struct XfsMount(PathBuf);

impl XfsMount {
    fn new(node: &TestNode) -> Result<XfsMount> {
        let (image, mount_point) = (node.path("xfs"), node.path("data/local-volumes"));
        std::fs::File::create(&image)?.set_len(300 << 20)?;
        let image = image.display().to_string();
        process::run("/usr/sbin/mkfs.xfs", &["-q", &image])?;
        process::run(
            "mount",
            &["-o", "loop", &image, &mount_point.display().to_string()],
        )?;
        Ok(XfsMount(mount_point))
    }
}

impl Drop for XfsMount {
    fn drop(&mut self) {
        // If the file system is not mounted, the test has failed already.
        let _ = process::run("umount", &["--lazy", &self.0.display().to_string()]);
    }
}

fn apply(node: &TestNode, objects: &[Value]) -> Result<()> {
    let path = node.path("objects.json");
    std::fs::write(
        &path,
        json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
    )?;
    // The CRDs and the service account are created shortly after the start.
    wait::until("applied", DEADLINE, || {
        node.kubectl(&["apply", "-f", &path.display().to_string()])
    })
    .map(drop)
}

/// A claim and its pod.
fn claim_and_pod(name: &str, source: &Value, script: &str) -> [Value; 2] {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}, "dataSource": source});
    let container = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", script], "volumeMounts": [{"name": "v", "mountPath": "/data"}]});
    let pod = json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]});
    [("PersistentVolumeClaim", spec), ("Pod", pod)]
        .map(|(kind, spec)| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}))
}

/// The sizes of the files of a claim, in the order in which they are written.
fn file_sizes(node: &TestNode, claim: &str) -> Result<Vec<u64>> {
    let volume = node.kubectl(&["get", "pvc", claim, "-o", "jsonpath={.spec.volumeName}"])?;
    let dir = node.path("data/local-volumes").join(volume);
    (100..200)
        .map(|n| Ok(std::fs::metadata(dir.join(n.to_string()))?.len()))
        .collect()
}

#[test]
fn snapshots_and_clones_are_point_in_time_copies() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let node = TestNode::start(&process::kontiki_path()?, Role::SingleNode)?;
    let disk = XfsMount::new(&node)?;
    let image = build_busybox_image(&node.path(""))?;
    node.kontiki(&["image", "import", &image.display().to_string()])?;
    apply(&node, &claim_and_pod("source", &Value::Null, WRITER_SCRIPT))?;
    wait::until("the pod writes", DEADLINE, || file_sizes(&node, "source"))?;

    let snapshot = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": {"name": "s"},
        "spec": {"source": {"persistentVolumeClaimName": "source"}}});
    let from_snapshot =
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    let from_claim = json!({"kind": "PersistentVolumeClaim", "name": "source"});
    let copies = [("restored", from_snapshot), ("clone", from_claim)];
    let workloads = copies
        .iter()
        .flat_map(|(name, source)| claim_and_pod(name, source, "test -e /data/199"));
    apply(
        &node,
        &Vec::from_iter([snapshot].into_iter().chain(workloads)),
    )?;
    for (name, _) in copies {
        let phase = ["get", "pod", name, "-o", "jsonpath={.status.phase}"];
        let succeeded = node
            .observer()
            .wait_for(&phase, DEADLINE, |phase| phase == "Succeeded");
        succeeded.with_context(|| {
            node.kubectl(&["get", "events,vs,vsc,pv"])
                .unwrap_or_default()
        })?;
        let copied = file_sizes(&node, name)?;
        ensure!(
            copied.is_sorted_by(|a, b| a >= b) && copied[0] - copied[99] <= 1,
            "{name}: {copied:?}"
        );
        wait::until("the pod keeps writing", DEADLINE, || {
            ensure!(
                file_sizes(&node, "source")?[99] > copied[0],
                "the source volume is still frozen"
            );
            Ok(())
        })?;
    }
    let change = r#"{"spec": {"source": {"persistentVolumeClaimName": "clone"}}}"#;
    let refused = node.kubectl(&["patch", "vs", "s", "--type=merge", "-p", change]);
    ensure!(refused.is_err_and(|e| e.to_string().contains("source is immutable")));

    let volume = node.kubectl(&["get", "pvc", "source", "-o", "jsonpath={.spec.volumeName}"])?;
    let volume: Value =
        serde_json::from_str(&node.kubectl(&["get", "pv", &volume, "-o", "json"])?)?;
    node.kubectl(&["delete", "pods,pvc,vs", "--all", "--wait=false"])?;
    node.observer().wait_for(
        &["get", "pv,pvc,vs,vsc", "-o", "name"],
        DEADLINE,
        str::is_empty,
    )?;
    recover(&node, &volume)?;

    // The other directories go when the disk is needed. `dd` fails once it is full.
    let filler = format!("of={}/filler", disk.0.display());
    ensure!(process::run("dd", &["if=/dev/zero", "bs=1M", &filler]).is_err());
    wait::until("only the volume and the filler are left", DEADLINE, || {
        ensure!(std::fs::read_dir(&disk.0)?.count() == 2);
        Ok(())
    })
}

/// Gives a new claim the data of a deleted volume, as docs/storage/recover.md describes.
fn recover(node: &TestNode, deleted: &Value) -> Result<()> {
    let mut spec = deleted["spec"].clone();
    spec["claimRef"] = json!({"namespace": "default", "name": "recovered"});
    let name = &deleted["metadata"]["name"];
    let metadata = json!({"name": name, "finalizers": ["kontiki.dev/local-volume"],
        "annotations": {"pv.kubernetes.io/provisioned-by": "kontiki.dev/local"}});
    let volume =
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec});
    let [mut claim, pod] = claim_and_pod("recovered", &Value::Null, "test -s /data/199");
    claim["spec"]["volumeName"] = name.clone();
    apply(node, &[volume, claim, pod])?;
    let phase = ["get", "pod", "recovered", "-o", "jsonpath={.status.phase}"];
    node.observer()
        .wait_for(&phase, DEADLINE, |p| p == "Succeeded" || p == "Failed")?;
    ensure!(node.kubectl(&phase)? == "Succeeded", "the data is lost");
    Ok(())
}
