//! Long cluster test in a lab (a local cluster of `kontiki lab`): a gigabyte of logs, many
//! concurrent execs and volume directories that are removed on the node affect neither the node nor
//! another pod.

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::wait::until;

use super::{DEADLINE, import_image, run_in_worker, run_pod, wait_for_jsonpath};
use crate::kubelet::IMAGE;

const PHASE_AND_RESTARTS: &str = "{.status.phase} {.status.containerStatuses[0].restartCount}";
const EXECS_AT_ONCE: usize = 40;

/// Writes a gigabyte in bursts of 50 MB, at up to 100 MB/s.
fn logs_are_rotated(lab: &TestLab) -> Result<()> {
    let burst = "busybox yes $(busybox seq -s '' 370) | busybox head -c 50000000";
    let script = format!(
        "for i in $(busybox seq 20); do {burst} & sleep 0.5; wait; done; echo; echo end; exec sleep 1000"
    );
    run_pod(lab, "flood", &script)?;
    wait_for_jsonpath(lab, "pod/flood", PHASE_AND_RESTARTS, "Running 0")?;
    until(
        "the flood has ended, and its log is rotated",
        DEADLINE,
        || {
            lab.kubectl(&["logs", "flood", "--tail=1"])?;
            run_in_worker(
                lab,
                "cd /var/log/pods/default_flood_*/flood; test $(ls | wc -l) -ge 2; test $(ls | wc -l) -le 5; \
             test $(stat -c %s 0.log) -lt 10485760; tail -qn1 * | grep -q ' end$'",
            )
        },
    )?;
    lab.kubectl(&["delete", "pod", "flood", "--grace-period=1"])?;
    until("the logs are removed", DEADLINE, || {
        run_in_worker(lab, "! ls /var/log/pods | grep flood")
    })
}

fn each_exec_gets_its_own_output(lab: &TestLab) -> Result<()> {
    std::thread::scope(|scope| {
        let exec = |n: usize| {
            scope.spawn(move || {
                let text = n.to_string();
                let output = lab.kubectl(&[
                    "exec",
                    "--request-timeout=100s",
                    "neighbour",
                    "--",
                    "echo",
                    &text,
                ])?;
                ensure!(output.trim() == text, "exec {n} printed {output:?}");
                Ok(())
            })
        };
        let execs: Vec<_> = (0..EXECS_AT_ONCE).map(exec).collect();
        execs
            .into_iter()
            .try_for_each(|e| e.join().expect("no panic"))
    })
}

fn a_pod_whose_volume_directories_were_removed_can_be_deleted(lab: &TestLab) -> Result<()> {
    let spec = json!({"spec": {
        "containers": [{
            "name": "c", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "1000"],
            "volumeMounts": [{"name": "host", "mountPath": "/host"}, {"name": "lost", "mountPath": "/lost", "subPath": "part"}],
        }],
        "volumes": [
            {"name": "host", "hostPath": {"path": "/run/vanishing", "type": "DirectoryOrCreate"}},
            {"name": "lost", "emptyDir": {}},
        ],
    }});
    let overrides = format!("--overrides={spec}");
    lab.kubectl(&["run", "bereft", "--image=none", &overrides])?;
    wait_for_jsonpath(lab, "pod/bereft", PHASE_AND_RESTARTS, "Running 0")?;
    let uid = lab.kubectl(&["get", "pod/bereft", "--output=jsonpath={.metadata.uid}"])?;
    let dir = format!("/var/lib/kubelet/pods/{uid}");
    run_in_worker(
        lab,
        &format!("rm -r /run/vanishing {dir}/volumes/*empty-dir/lost"),
    )?;
    lab.kubectl(&[
        "delete",
        "pod",
        "bereft",
        "--grace-period=1",
        "--timeout=100s",
    ])?;
    until("no directory or mount is left", DEADLINE, || {
        run_in_worker(
            lab,
            &format!("test ! -e {dir}; ! grep {uid} /proc/self/mountinfo"),
        )
    })
}

#[test]
fn heavy_logging_execs_and_removed_volumes_do_not_affect_another_pod() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1", "--disk-size", "4096"])?;
    lab.wait_ready()?;
    import_image(&lab)?;
    run_pod(&lab, "neighbour", "exec sleep 1000")?;
    wait_for_jsonpath(&lab, "pod/neighbour", PHASE_AND_RESTARTS, "Running 0")?;
    logs_are_rotated(&lab)?;
    each_exec_gets_its_own_output(&lab)?;
    a_pod_whose_volume_directories_were_removed_can_be_deleted(&lab)?;
    wait_for_jsonpath(&lab, "pod/neighbour", PHASE_AND_RESTARTS, "Running 0")
}
