//! One small volume on two workers without a bucket, through each use of a copy.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::scenarios::volumes::{
    Volume, apply, import_image, operate, volumes_root, with_state,
};
use kontiki_tests::wait;

use super::files;

const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
const CLAIM: &str = "data-counter-0";
const DEADLINE: Duration = Duration::from_secs(90);

/// Waits until the volume is on a node and the pod counts there. Returns the volume and its log.
fn counts_on(lab: &TestLab, node: Option<&str>) -> Result<(Volume, String)> {
    let api = lab.observer();
    wait::until(&format!("the pod counts on {node:?}"), DEADLINE, || {
        let volume = Volume::of(&api, CLAIM)?;
        ensure!(node.is_none_or(|node| node == volume.node), "{volume:?}");
        let log = fs::read_to_string(volume.directory(lab)?.join("log"))?;
        let last = log.lines().last().unwrap_or_default();
        ensure!(last.starts_with(&volume.node), "the last line is {last:?}");
        Ok((volume, log))
    })
}

/// Checks that a log is whole: each pod has counted from 1, and only after the one before it.
/// Returns the node of each pod, and whether its last write is there.
fn pods_in(log: &str) -> Result<Vec<(&str, bool)>> {
    let mut pods = Vec::new();
    let mut count = 0;
    for line in log.lines() {
        let (node, word) = line.split_once(' ').context("a line has two words")?;
        if word == "1" {
            pods.push((node, false));
            count = 0;
        }
        count += 1;
        let pod = pods.last_mut().filter(|pod| **pod == (node, false));
        let pod = pod.with_context(|| format!("{line:?} is of no running pod:\n{log}"))?;
        pod.1 = word == "stopped";
        ensure!(pod.1 || word == count.to_string(), "a gap:\n{log}");
    }
    Ok(pods)
}

/// A deleted directory is newer than any backup, and counts as soon as its volume exists again.
fn delete_and_create_again(lab: &TestLab, claim: &str) -> Result<()> {
    let api = lab.observer();
    let volume = Volume::of(&api, claim)?;
    let (pv, pvc) = (api.object("pv", &volume.name)?, api.object("pvc", claim)?);
    let file = volume.directory(lab)?.join("later");
    fs::write(&file, "")?;
    lab.kubectl(&["delete", "pvc", claim])?;
    api.wait_for(&["get", "pv", "-o", "name"], DEADLINE, |all| {
        !all.contains(&volume.name)
    })?;
    let mut spec = pv["spec"].clone();
    spec["claimRef"] = json!({"namespace": "default", "name": claim});
    let metadata = json!({"name": volume.name, "finalizers": ["kontiki.dev/local-volume"], "annotations": {
        "pv.kubernetes.io/provisioned-by": "kontiki.dev/local", "kontiki.dev/local-volume-node": volume.node,
    }});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec},
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": claim}, "spec": pvc["spec"]},
    ]});
    apply(lab, &objects.to_string())?;
    let phase = ["get", "pvc", claim, "-o", "jsonpath={.status.phase}"];
    api.wait_for(&phase, DEADLINE, |phase| phase == "Bound")?;
    operate(lab, "VolumeBackup", &json!({"claim": claim}), DEADLINE)?;
    ensure!(file.exists(), "another directory has taken its place");
    Ok(())
}

fn run(lab: &TestLab) -> Result<()> {
    let api = lab.observer();
    let (first, _) = counts_on(lab, None)?;
    let other = WORKERS[usize::from(first.node == WORKERS[0])];
    let wanted = files::create(&first.directory(lab)?)?;

    let (_, before) = counts_on(lab, None)?;
    let backup = operate(lab, "VolumeBackup", &json!({"claim": CLAIM}), DEADLINE)?;
    let repositories = volumes_root(lab, other)?.join("backups");
    ensure!(repositories.is_dir(), "{other} has no backups");
    let hook = first.directory(lab)?.join("hook");
    // A scheduled backup may be between its hooks.
    wait::until("the second hook has run", DEADLINE, || {
        ensure!(!hook.exists(), "the file of the first one exists");
        Ok(())
    })?;
    let condition = r#"{.status.conditions[?(@.type=="BackedUp")].status}"#;
    let get = ["get", "pvc", CLAIM, "-o", &format!("jsonpath={condition}")];
    api.wait_for(&get, DEADLINE, |status| status == "True")?;

    let spec = json!({"claim": "copy", "fromClaim": CLAIM, "backup": backup["backup"]});
    operate(lab, "VolumeRestore", &spec, DEADLINE)?;
    let copy = api.until("the new claim is bound", DEADLINE, |api| {
        Volume::of(api, "copy")?.directory(lab)
    })?;
    files::check(&copy, &wanted)?;
    let hook = fs::read_to_string(copy.join("hook")).context("the file of the first hook")?;
    ensure!(hook == "flushed\n");
    ensure!(fs::read_to_string(copy.join("log"))?.starts_with(&before));
    delete_and_create_again(lab, "copy")?;

    operate(lab, "VolumeMove", &json!({"claim": CLAIM}), DEADLINE)?;
    let (moved, log) = counts_on(lab, Some(other))?;
    files::check(&moved.directory(lab)?, &wanted)?;
    let pods = [(&*first.node, true), (other, false)];
    ensure!(pods_in(&log)? == pods, "{log}");

    let written = Timestamp::now();
    api.until("the standby has the log", DEADLINE, |api| {
        let standby = Volume::of(api, CLAIM)?.copies["standby"].take();
        let time: Timestamp = standby["time"].as_str().unwrap_or_default().parse()?;
        ensure!(time > written, "{standby}");
        Ok(())
    })?;
    lab.run_subcommand("kill", &[other])?;
    // The leader would take most of a minute to find that out.
    let dead = r#"{"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}"#;
    lab.kubectl(&["patch", "node", other, "--subresource=status", "-p", dead])?;
    let taint = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";
    lab.kubectl(&["taint", "node", other, taint])?;
    let (standby, after) = counts_on(lab, Some(&first.node))?;
    files::check(&standby.directory(lab)?, &wanted)?;
    ensure!(after.starts_with(&log), "the standby is too old:\n{after}");
    ensure!(pods_in(&after)?.len() == 3, "{after}");
    Ok(())
}

#[test]
fn a_volume_is_backed_up_restored_moved_and_taken_over() -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    for worker in WORKERS {
        import_image(&lab, worker, &image)?;
    }
    apply(&lab, include_str!("counter.yaml"))?;
    run(&lab).map_err(|error| with_state(&lab, &error))
}
