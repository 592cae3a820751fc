//! Long cluster test: when the disk of a worker in a lab (a local cluster of `kontiki lab`) fills up, the kubelet evicts the right pod and
//! recovers.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::wait::until;

use super::{IMAGE, busybox_image};

mod bad_input;
mod floods;
mod parallel_pulls;

const DEADLINE: Duration = Duration::from_secs(120);

fn in_worker(lab: &TestLab, script: &str) -> Result<()> {
    let out = lab.exec("worker-1").args(["sh", "-ec", script]).output()?;
    ensure!(out.status.success(), "{script}: {out:?}");
    Ok(())
}

fn import_image(lab: &TestLab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = busybox_image(dir.path())?;
    until("the image is imported", DEADLINE, || {
        let mut import = lab.exec("worker-1");
        let out = import
            .args(["kontiki", "image", "import"])
            .arg(&archive)
            .output()?;
        ensure!(out.status.success(), "{out:?}");
        Ok(())
    })
}

fn run(lab: &TestLab, name: &str, script: &str) -> Result<()> {
    let image = format!("--image={IMAGE}");
    let run = ["run", name, &image, "--image-pull-policy=Never", "--"];
    lab.kubectl("lab", &[&run[..], &["sh", "-c", script]].concat())?;
    Ok(())
}

fn wait(lab: &TestLab, object: &str, fields: &str, expected: &str) -> Result<()> {
    let output = format!("--output=jsonpath={fields}");
    until(&format!("{object} is {expected}"), DEADLINE, || {
        let found = lab.kubectl("lab", &["get", object, &output])?;
        ensure!(found == expected, "the value is {found}\n{}", lab.logs());
        Ok(())
    })
}

#[test]
fn a_node_whose_disk_fills_evicts_the_right_pod_cleans_up_and_goes_on() -> Result<()> {
    let lab = TestLab::up(1, &["--workers", "1", "--disk-size", "256"])?;
    let setting = "evictionPressureTransitionPeriod: 1s";
    in_worker(&lab, &format!("echo {setting} > /etc/kontiki/config.yaml"))?;
    lab.run("restart", &["worker-1"])?;
    lab.wait_ready()?;
    import_image(&lab)?;
    let state = "{.status.phase} {.status.containerStatuses[0].restartCount}";
    run(&lab, "modest", "cat /bin/busybox > /copy; exec sleep 1000")?;
    wait(&lab, "pod/modest", state, "Running 0")?;

    // This pod writes until the disk is full.
    run(&lab, "greedy", "cat /dev/zero > /zeros; exec sleep 1000")?;
    wait(
        &lab,
        "pod/greedy",
        "{.status.phase} {.status.reason}",
        "Failed Evicted",
    )?;
    let pressure = r#"{.status.conditions[?(@.type=="DiskPressure")].status}"#;
    wait(&lab, "node/worker-1", pressure, "False")?;
    in_worker(&lab, "! find /var/lib/kontiki -name zeros | grep .")?;
    run(&lab, "later", "exec sleep 1000")?;
    wait(&lab, "pod/later", state, "Running 0")?;
    wait(&lab, "pod/modest", state, "Running 0")
}
