//! Long cluster test: when the disk of a worker in a lab (a local cluster of `kontiki lab`) fills
//! up, the kubelet evicts the right pod and recovers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::wait::until;

use super::{IMAGE, build_busybox_image};

mod bad_input;
mod heavy_load;
mod parallel_pulls;

const DEADLINE: Duration = Duration::from_secs(120);

fn run_in_worker(lab: &TestLab, script: &str) -> Result<()> {
    let out = lab
        .exec_command("worker-1")
        .args(["sh", "-ec", script])
        .output()?;
    ensure!(out.status.success(), "{script}: {out:?}");
    Ok(())
}

fn import_image(lab: &TestLab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = build_busybox_image(dir.path())?;
    until("the image is imported", DEADLINE, || {
        let mut import = lab.exec_command("worker-1");
        let out = import
            .args(["kontiki", "image", "import"])
            .arg(&archive)
            .output()?;
        ensure!(out.status.success(), "{out:?}");
        Ok(())
    })
}

fn run_pod(lab: &TestLab, name: &str, script: &str) -> Result<()> {
    let image = format!("--image={IMAGE}");
    let run = ["run", name, &image, "--image-pull-policy=Never", "--"];
    lab.kubectl(&[&run[..], &["sh", "-c", script]].concat())?;
    Ok(())
}

fn wait_for_jsonpath(lab: &TestLab, object: &str, fields: &str, expected: &str) -> Result<()> {
    let output = format!("--output=jsonpath={fields}");
    let (api, args) = (lab.observer(), ["get", object, &output]);
    let waited = api.wait_for(&args, DEADLINE, |found| found == expected);
    let failure = || format!("{object} is not {expected}\n{}", lab.logs());
    waited.map(drop).with_context(failure)
}

#[test]
fn a_node_whose_disk_fills_evicts_the_right_pod_and_recovers() -> Result<()> {
    // One master and one worker, with disks of 256 MiB.
    let lab = TestLab::start_with_masters(1, &["--workers", "1", "--disk-size", "256"])?;
    let setting = "kubelet: {evictionPressureTransitionPeriod: 1s}";
    run_in_worker(&lab, &format!("echo {setting} > /etc/kontiki/config.yaml"))?;
    lab.run_subcommand("restart", &["worker-1"])?;
    lab.wait_ready()?;
    import_image(&lab)?;
    let state = "{.status.phase} {.status.containerStatuses[0].restartCount}";
    run_pod(&lab, "modest", "cat /bin/busybox > /copy; exec sleep 1000")?;
    wait_for_jsonpath(&lab, "pod/modest", state, "Running 0")?;

    // This pod writes until the disk is full.
    run_pod(&lab, "greedy", "cat /dev/zero > /zeros; exec sleep 1000")?;
    wait_for_jsonpath(
        &lab,
        "pod/greedy",
        "{.status.phase} {.status.reason}",
        "Failed Evicted",
    )?;
    let pressure = r#"{.status.conditions[?(@.type=="DiskPressure")].status}"#;
    wait_for_jsonpath(&lab, "node/worker-1", pressure, "False")?;
    run_in_worker(&lab, "! find /var/lib/kontiki -name zeros | grep .")?;
    run_pod(&lab, "later", "exec sleep 1000")?;
    wait_for_jsonpath(&lab, "pod/later", state, "Running 0")?;
    wait_for_jsonpath(&lab, "pod/modest", state, "Running 0")
}
