//! A claim of 10Mi fills the disk that it shares with the store and with another team's database.

use anyhow::ensure;

use super::*;

const PRESSURE: &str = r#"{.status.conditions[?(@.type=="DiskPressure")]['status', 'message']}"#;

/// Runs a database, and a Deployment that repeats a script unless its volume has the file `done`.
/// Returns the database's container.
fn fill_disk(node: &TestNode, script: &str) -> Result<String> {
    apply(node, &claim("db", "100Mi"))?;
    let database = format!("echo orders > /data/rows; seq 100000; {IDLE}");
    apply(node, &with_claim(pod("db", &database), "db"))?;
    let container = wait_until_ready(node, "db")?;
    apply(node, &claim("hog", "10Mi"))?;
    let script = format!("[ -e /data/done ] || while :; do {script}; done 2>/dev/null; {IDLE}");
    apply(node, &deployment(&with_claim(pod("hog", &script), "hog")))?;
    Ok(container)
}

fn start() -> Result<(TestHost, TestNode)> {
    start_node(Launch {
        data_disk_mib: Some(4096),
        ..Launch::default()
    })
}

fn wait_until_named(node: &TestNode) -> Result<()> {
    let text = "default/hog was filling the disk";
    wait_for(node, "pods -l app=hog", "{.items[*].status.message}", text)?;
    let pressure = wait_for(node, "node node-1", PRESSURE, "default/hog")?;
    ensure!(pressure.starts_with("True"), "{pressure}");
    Ok(())
}

#[test]
fn the_offender_goes_alone_and_is_named_and_its_owner_cleans_up() -> Result<()> {
    let (_host, node) = start()?;
    let write = "n=$((n+1)); fallocate -l 20M /data/f$n; sleep 0.05";
    let database = fill_disk(&node, write)?;
    wait_until_named(&node)?;
    for kind in ["Node", "PersistentVolumeClaim"] {
        let events = format!("events -A --field-selector=involvedObject.kind={kind}");
        wait_for(&node, &events, "{.items[*].reason}", "VolumeFillsDisk")?;
    }
    let kubeconfig = format!("--kubeconfig={}", node.kubeconfig().display());
    let program = process::kontiki_path()?.display().to_string();
    for object in ["pvc/hog", "deployment/hog", "node/node-1"] {
        let why = process::output(&program, &["why", object, &kubeconfig])?;
        let why = String::from_utf8_lossy(&why.stdout);
        ensure!(why.contains("default/hog"), "{object}: {why}");
    }

    let mut cleaner = with_claim(pod("cleaner", "rm /data/f*; touch /data/done"), "hog");
    cleaner["spec"]["restartPolicy"] = "Never".into();
    cleaner["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/disk-pressure", "operator": "Exists"}]);
    apply(&node, &cleaner)?;
    wait_for(&node, "node node-1", PRESSURE, "False")?;
    wait_for(&node, "deployment hog", "{.status.readyReplicas}", "1")?;
    ensure!(wait_until_ready(&node, "db")? == database);
    Ok(())
}

#[test]
fn the_store_outlasts_a_volume_that_takes_the_whole_disk_at_once() -> Result<()> {
    let (_host, mut node) = start()?;
    let database = fill_disk(
        &node,
        "n=$((n+1)); fallocate -l 8G /data/f$n; dd if=/dev/zero of=/data/g$n bs=1M",
    )?;
    // A store that has failed is restarted by the service manager.
    let is_stopped = || Ok(node.path("data/kubelet/stopped-volumes.json").metadata()?);
    wait::until("the volume is stopped", DEADLINE, is_stopped)?;
    node.kill()?;
    node.spawn_again()?;
    wait_until_named(&node)?;
    node.kubectl(&["delete", "deployment/hog", "pvc/hog", "--timeout=90s"])?;
    wait_for(&node, "node node-1", PRESSURE, "False")?;
    node.kubectl(&["create", "configmap", "new"])?;
    ensure!(wait_until_ready(&node, "db")? == database);
    Ok(())
}

#[test]
fn a_master_starts_on_a_disk_that_a_volume_has_filled_while_it_was_stopped() -> Result<()> {
    let (_host, mut node) = start()?;
    let script = "until [ -e /data/go ]; do sleep 1; done; fallocate -l 8G /data/f; dd if=/dev/zero of=/data/g bs=4k; sleep 999";
    let database = fill_disk(&node, script)?;
    wait_for(&node, "deployment hog", "{.status.readyReplicas}", "1")?;
    let volume = wait_for(&node, "pvc hog", "{.spec.volumeName}", "pvc-")?;
    let dir = wait_for(&node, &format!("pv {volume}"), "{.spec.local.path}", "/")?;
    node.kill()?;
    std::fs::write(format!("{dir}/go"), "")?;
    wait::until("the disk is full", DEADLINE, || {
        ensure!(rustix::fs::statvfs(&dir)?.f_bavail == 0);
        let writers = process::find(|_, command| {
            command.contains("of=/data/g bs=4k") && command.starts_with("dd")
        });
        ensure!(writers.is_none() && std::fs::exists(format!("{dir}/g"))?);
        Ok(())
    })?;
    node.spawn_again()?;
    wait_until_named(&node)?;
    ensure!(wait_until_ready(&node, "db")? == database);
    Ok(())
}
