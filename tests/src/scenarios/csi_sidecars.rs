//! Runs Kubernetes' CSI sidecars, its snapshot controller and its hostpath driver as pods in a lab.
//! Each sidecar has a pod and a service account of its own, so that it has only the permissions of
//! its manifest.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use xtask::artefacts::web_image;
use xtask::process::Run;

use super::{expect, get};
use crate::lab::TestLab;
use crate::wait;

const PROGRAMS: &str = "hostpathplugin csi-node-driver-registrar csi-provisioner csi-attacher \
    csi-resizer csi-snapshotter snapshot-controller";
const STORAGE: &str = "pvc,pv,volumeattachments,volumesnapshots,volumesnapshotcontents";
const TIMEOUT: Duration = Duration::from_secs(180);

/// `dir` has the static programs, and the RBAC manifests of their releases in `rbac`.
///
/// # Errors
/// A file is missing, or an operation on a volume fails.
pub fn run(dir: &str) -> Result<()> {
    let dir = Path::new(dir);
    for file in PROGRAMS.split(' ').chain(["rbac"]) {
        ensure!(
            dir.join(file).exists(),
            "SIDECARS=DIR must name a directory with {PROGRAMS} and rbac/*.yaml; {file} is missing"
        );
    }
    let image = web_image()?;
    // Nodes of a lab have a /var of their own, so `dir` may not be visible there.
    let programs = tempfile::tempdir()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    let result = prepare_nodes(&lab, &image)
        .and_then(|()| deploy(&lab, dir, programs.path()))
        .and_then(|()| use_volumes(&lab))
        .and_then(|()| delete_volumes(&lab));
    result.inspect_err(|_| {
        let objects = format!("get -A pods,{STORAGE}");
        for arguments in [
            &objects,
            "events --types Warning",
            "logs -l app --prefix --tail 10",
        ] {
            lab.kubectl_command(arguments).run().ok();
        }
    })
}

fn prepare_nodes(lab: &TestLab, image: &str) -> Result<()> {
    for node in ["worker-1", "worker-2"] {
        let import = || {
            lab.exec_command(node)
                .args(["kontiki", "image", "import", image])
                .read()
        };
        wait::until("the import of the image", TIMEOUT, import)?;
    }
    // Snapshots of local volumes need reflinks.
    let mount = "cd /var/lib/kontiki; truncate -s 300M xfs; /usr/sbin/mkfs.xfs -q xfs; \
        mount -o loop xfs local-volumes";
    lab.exec_command("worker-1")
        .args(["sh", "-ec", mount])
        .run()
}

fn deploy(lab: &TestLab, dir: &Path, programs: &Path) -> Result<()> {
    lab.kubectl_command("apply -f")
        .arg(dir.join("rbac"))
        .read()?;
    wait::until("the snapshot class", TIMEOUT, || {
        lab.kubectl_command("get volumesnapshotclass local").read()
    })?;
    apply(lab, include_str!("csi_sidecars/classes.yaml"))?;
    for program in PROGRAMS.split(' ') {
        fs::copy(dir.join(program), programs.join(program))?;
        let (namespace, account, arguments) = invocation(program);
        let deployment = include_str!("csi_sidecars/sidecar.yaml")
            .replace("$PROGRAM", program)
            .replace("$NAMESPACE", namespace)
            .replace("$ACCOUNT", account)
            .replace("$ARGUMENTS", arguments)
            .replace("$DIRECTORY", &programs.to_string_lossy());
        apply(lab, &deployment)?;
    }
    expect_field(
        lab,
        "csinode/worker-1",
        "{.spec.drivers[*].name}",
        "hostpath.csi.k8s.io",
    )?;
    expect_field(lab, "csistoragecapacities", "{.items[*].capacity}", "100Mi")?;
    println!("the driver is registered, and its capacity is published");
    Ok(())
}

/// The namespace, the service account and the arguments of a program.
fn invocation(program: &str) -> (&str, &str, &str) {
    match program {
        // Nodes refuse to expand a volume past 25 MiB.
        "hostpathplugin" => (
            "default",
            "default",
            "--endpoint unix:///run/csi/socket --nodeid worker-1 --enable-attach \
             --check-volume-lifecycle --enable-controller-modify-volume --capacity fast=100Mi \
             --max-volume-size-node 26214400",
        ),
        "csi-node-driver-registrar" => (
            "default",
            "default",
            "--csi-address /run/csi/socket \
             --kubelet-registration-path /var/lib/kubelet/plugins/hostpath/socket",
        ),
        "csi-provisioner" => (
            "default",
            program,
            "--csi-address /run/csi/socket --leader-election --enable-capacity \
             --capacity-ownerref-level 2 --capacity-poll-interval 5s",
        ),
        "snapshot-controller" => ("kube-system", program, "--leader-election"),
        _ => (
            "default",
            program,
            "--csi-address /run/csi/socket --leader-election",
        ),
    }
}

fn use_volumes(lab: &TestLab) -> Result<()> {
    copy_volume(lab, "csi")?;
    expect_field(
        lab,
        "volumeattachments",
        "{.items[*].status.attached}",
        "true true true",
    )?;
    copy_volume(lab, "local")?;

    let patch = |claim: &str, spec: Value| {
        let patch = json!({"spec": spec}).to_string();
        lab.kubectl_command("patch pvc")
            .args([claim, "-p", &patch])
            .read()
    };
    patch(
        "csi",
        json!({"resources": {"requests": {"storage": "20Mi"}}}),
    )?;
    let size = "{.status.capacity.storage}{.status.conditions}{.status.allocatedResourceStatuses}";
    expect_field(lab, "pvc/csi", size, "20Mi")?;
    patch("csi", json!({"volumeAttributesClassName": "gold"}))?;
    let class = "{.status.currentVolumeAttributesClassName}{.status.modifyVolumeStatus}";
    expect_field(lab, "pvc/csi", class, "gold")?;
    println!("a mounted volume is expanded and modified");

    patch(
        "csi-clone",
        json!({"resources": {"requests": {"storage": "30Mi"}}}),
    )?;
    let resizing = "get pvc/csi-clone -o jsonpath={.status.allocatedResourceStatuses}";
    expect_part(lab, resizing, "NodeResize")?;
    lab.kubectl_command("delete pod csi-clone").read()?;
    start_pod(lab, "csi-clone")?;
    expect_file(lab, "csi-clone", "second")?;
    expect_part(lab, "events --for pvc/csi-clone", "exceeds maximum allowed")?;
    println!("a pod starts although the driver refuses to expand its volume on the node");
    Ok(())
}

fn delete_volumes(lab: &TestLab) -> Result<()> {
    expect_field(lab, "csistoragecapacities", "{.items[*].capacity}", "40Mi")?;
    start_workload(lab, "large", "csi", "90Mi", &Value::Null)?;
    let messages = "get pod/large -o jsonpath={.status.conditions[*].message}";
    expect_part(lab, messages, "did not have enough free storage")?;
    lab.kubectl_command("delete pods,pvc,volumesnapshots -l test=workload --wait=false")
        .arg("--field-selector=metadata.name!=large")
        .read()?;
    expect_field(lab, "pod/large", "{.status.phase}", "Running")?;
    println!("a pod waits for capacity, and starts when there is enough");

    lab.kubectl_command("delete pod/large pvc/large --wait=false")
        .read()?;
    expect(TIMEOUT, "", || {
        lab.kubectl_command("get -o name").arg(STORAGE).read()
    })?;
    let on_node = |line: &str| lab.exec_command("worker-1").args(line.split(' ')).read();
    expect(TIMEOUT, "state.json", || on_node("ls /var/lib/hostpath"))?;
    let local_files = "find /var/lib/kontiki/local-volumes -name file -not -path */deleted-*";
    expect(TIMEOUT, "", || on_node(local_files))?;
    let volumes = "{.status.volumesAttached}{.status.volumesInUse}";
    expect_field(lab, "node/worker-1", volumes, "")?;
    let restarts = "{.items[*].status.containerStatuses[*].restartCount}";
    expect_field(lab, "pods -A", restarts, "0 0 0 0 0 0 0")?;
    println!("passed: all volumes and snapshots are deleted, and no sidecar has restarted");
    Ok(())
}

/// Writes to a new volume of a class, and checks a snapshot of it, a volume from that snapshot, and
/// a clone. The claim, its pod and its snapshot have the name of the class.
fn copy_volume(lab: &TestLab, class: &str) -> Result<()> {
    let write = |text| {
        let mut shell = lab.kubectl_command(&format!("exec {class} -- sh -c"));
        shell.arg(format!("echo {text} >/data/file")).read()
    };
    start_workload(lab, class, class, "10Mi", &Value::Null)?;
    wait::until("the first write", TIMEOUT, || write("first"))?;
    let spec = json!({"source": {"persistentVolumeClaimName": class}});
    create(
        lab,
        "snapshot.storage.k8s.io/v1",
        "VolumeSnapshot",
        class,
        &spec,
    )?;
    let status = "{.status.readyToUse} {.status.restoreSize}{.status.error}";
    expect_field(lab, &format!("volumesnapshot/{class}"), status, "true 10Mi")?;
    let finalizers = r#"["kubernetes.io/pvc-protection"]"#;
    expect_field(
        lab,
        &format!("pvc/{class}"),
        "{.metadata.finalizers}",
        finalizers,
    )?;
    write("second")?;
    let (restored, clone) = (format!("{class}-restored"), format!("{class}-clone"));
    let snapshot =
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": class});
    start_workload(lab, &restored, class, "10Mi", &snapshot)?;
    let claim = json!({"kind": "PersistentVolumeClaim", "name": class});
    start_workload(lab, &clone, class, "10Mi", &claim)?;
    expect_file(lab, &restored, "first")?;
    expect_file(lab, &clone, "second")?;
    println!("{class}: a volume is provisioned, mounted, snapshotted, restored and cloned");
    Ok(())
}

/// Creates a claim, and a pod that has it at `/data`.
fn start_workload(
    lab: &TestLab,
    name: &str,
    class: &str,
    size: &str,
    source: &Value,
) -> Result<()> {
    let spec = json!({
        "storageClassName": class,
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
        "dataSource": source,
    });
    create(lab, "v1", "PersistentVolumeClaim", name, &spec)?;
    start_pod(lab, name)
}

fn start_pod(lab: &TestLab, claim: &str) -> Result<()> {
    // Only worker-1 has reflinks for local volumes; the other pods get there by their topology.
    let selector = (claim == "local").then(|| json!({"kubernetes.io/hostname": "worker-1"}));
    let spec = json!({
        "nodeSelector": selector,
        "terminationGracePeriodSeconds": 0,
        "containers": [{
            "name": "main",
            "image": "nginx:stable",
            "command": ["sleep", "3600"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
    });
    create(lab, "v1", "Pod", claim, &spec)
}

fn create(lab: &TestLab, api_version: &str, kind: &str, name: &str, spec: &Value) -> Result<()> {
    let metadata = json!({"name": name, "labels": {"test": "workload"}});
    let object =
        json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec});
    apply(lab, &object.to_string())
}

fn apply(lab: &TestLab, manifest: &str) -> Result<()> {
    lab.kubectl_command("apply -f -")
        .read_with_input(manifest)
        .map(drop)
}

#[track_caller]
fn expect_field(lab: &TestLab, objects: &str, template: &str, expected: &str) -> Result<()> {
    expect(TIMEOUT, expected, || get(lab, objects, template))
}

#[track_caller]
fn expect_file(lab: &TestLab, pod: &str, expected: &str) -> Result<()> {
    let cat = format!("exec {pod} -- cat /data/file");
    expect(TIMEOUT, expected, || lab.kubectl_command(&cat).read())
}

/// Waits until the output of kubectl contains a text.
fn expect_part(lab: &TestLab, arguments: &str, part: &str) -> Result<()> {
    wait::until(part, TIMEOUT, || {
        let text = lab.kubectl_command(arguments).read()?;
        ensure!(
            text.contains(part),
            "`kubectl {arguments}` lacks {part:?}: {text}"
        );
        Ok(())
    })
}
