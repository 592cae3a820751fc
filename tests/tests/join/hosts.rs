//! Cluster tests: what administrators do to the hosts of a cluster.

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_tests::host::TestHost;
use kontiki_tests::machine::TestMachine;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;
use kontiki_tests::worker::TestWorker;

use super::{as_strs, join_args, start_master};

/// Runs a pod with a local volume, adds a letter to a file in the pod's mount, and deletes the pod.
/// Returns the content of the file.
pub(super) fn append_to_volume(master: &TestMaster, data_dir: &std::path::Path) -> Result<String> {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    let image = kontiki_containerd::pause::IMAGE;
    let mount = json!({"name": "data", "mountPath": "/data"});
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "image": image, "imagePullPolicy": "Never", "volumeMounts": [mount]}],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        },
    });
    let manifest = master.path("db.json").display().to_string();
    std::fs::write(&manifest, format!("{claim}\n{pod}"))?;
    master.kubectl(&["apply", "-f", &manifest])?;
    master.kubectl(&["wait", "--for=condition=Ready", "--timeout=40s", "pod/db"])?;
    let uid = master.kubectl(&["get", "pod/db", "-o", "jsonpath={.metadata.uid}"])?;
    let volume = master.kubectl(&["get", "pvc/data", "-o", "jsonpath={.spec.volumeName}"])?;
    let file = data_dir.join(format!(
        "kubelet/pods/{uid}/volumes/kubernetes.io~local-volume/{volume}/file"
    ));
    let content = std::fs::read_to_string(&file).unwrap_or_default() + "x";
    std::fs::write(file, &content)?;
    master.kubectl(&["delete", "pod/db"])?;
    Ok(content)
}

#[test]
fn local_volumes_move_with_the_data_directory() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &[])?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    let former = worker.path("former").display().to_string();
    let mut line = join_args(&server, "worker")?;
    line.extend(["--data-dir".to_owned(), former.clone()]);
    worker.start(&as_strs(&line), &server)?;
    append_to_volume(&server, &worker.path("former"))?;
    worker.stop()?;
    worker.run(&["down", "--data-dir", &former])?;
    std::fs::rename(former, worker.path("data"))?;
    worker.start(&["agent"], &server)?;
    ensure!(append_to_volume(&server, &worker.path("data"))? == "xx");
    Ok(())
}

#[test]
fn a_worker_that_has_missed_a_ca_rotation_joins_again_with_its_volumes() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &[])?;
    let line = join_args(&server, "worker")?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    worker.start(&as_strs(&line), &server)?;
    append_to_volume(&server, &worker.path("data"))?;
    worker.stop()?;
    // The worker knows only a CA that the cluster does not have.
    let former = kontiki_pki::Ca::create("kubernetes")?;
    std::fs::write(worker.path("config/pki/ca.crt"), former.cert_pem())?;
    server.kubectl(&["delete", "node", "w1"])?;
    worker.start(&as_strs(&line), &server)?;
    ensure!(append_to_volume(&server, &worker.path("data"))? == "xx");
    Ok(())
}

/// Copies the disk of a stopped machine.
fn copy_disk(from: &TestMachine, to: &TestMachine) -> Result<()> {
    let paths = [from.path("config"), from.path("data"), to.path("")];
    let [config, data, target] = paths.map(|path| path.display().to_string());
    process::run("cp", &["-a", &config, &data, &target]).map(drop)
}

#[test]
fn the_copy_of_a_worker_does_not_take_over_its_node() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &[])?;
    let mut original = TestWorker::new(&program, 1)?;
    original.start(&as_strs(&join_args(&server, "worker")?), &server)?;
    original.stop()?;
    let copy = TestWorker::new(&program, 2)?;
    copy_disk(&original, &copy)?;
    original.start(&["agent"], &server)?;
    let is_refused = |command: &[&str]| -> Result<()> {
        let text = copy.run_failing(&[command, &["--node-name", "w1"]].concat())?;
        ensure!(text.contains("a copy of w1"), "{text}");
        Ok(())
    };
    is_refused(&["agent"])?;
    is_refused(&["leave", "--yes"])?;
    // Nor does it take over while the original reboots.
    original.stop()?;
    is_refused(&["agent"])?;
    let node = server.kubectl(&["get", "node", "w1", "-o", "wide"])?;
    ensure!(node.contains(&original.address().to_string()), "{node}");
    Ok(())
}

#[test]
fn only_one_of_a_master_and_its_copies_runs() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &[])?;
    let mut original = TestMaster::new(&program, 2)?;
    original.start(&as_strs(&join_args(&m1, "server")?))?;
    m1.wait_members(&["m1 voter", "m2 learner"])?;
    original.stop()?;
    let copy = TestMaster::new(&program, 3)?;
    copy_disk(&original, &copy)?;
    let as_m2 = ["server", "--node-name", "m2"];
    original.start(&as_m2)?;
    let text = copy.run_failing(&as_m2)?;
    ensure!(text.contains("a copy of m2"), "{text}");
    original.kubectl(&["create", "configmap", "before"])?;

    // The disk moves to another host, and the former one is switched on again.
    original.stop()?;
    let mut moved = TestMaster::new(&program, 4)?;
    copy_disk(&original, &moved)?;
    moved.start(&as_m2)?;
    let text = original.run_failing(&as_m2)?;
    ensure!(text.contains("found running at 192.0.2.104"), "{text}");
    moved.kubectl(&["create", "configmap", "after"]).map(drop)
}
