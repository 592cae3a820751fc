//! How settings reach a running master.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until `kontiki config show` has a row, given as `SETTING ORIGIN VALUE`.
pub(crate) fn wait_for_setting(master: &TestMaster, row: &str) -> Result<()> {
    let [data, run] = ["data", "run"].map(|name| master.path(name).display().to_string());
    wait::until(row, DEADLINE, || {
        let table =
            master.run_kontiki(&["config", "show", "--data-dir", &data, "--run-dir", &run])?;
        let is_row = |line: &str| line.split_whitespace().eq(row.split(' '));
        ensure!(table.lines().any(is_row), "{table}");
        Ok(())
    })
}

fn patch_spec(master: &TestMaster, spec: &Value) -> Result<()> {
    let patch = json!({"spec": spec}).to_string();
    let args = [
        "patch",
        "clusterconfig/cluster",
        "--type=merge",
        "-p",
        &patch,
    ];
    wait::until("the ClusterConfig", DEADLINE, || {
        master.kubectl(&args).map(drop)
    })
}

#[test]
fn a_master_restarts_only_if_it_has_to_and_can() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    wait_for_setting(&master, "log.level default info")?;
    wait_for_setting(&master, "node.ip flag 192.0.2.101")?;
    let log = || std::fs::read_to_string(master.path("log"));
    ensure!(!log()?.contains(" DEBUG "));

    // It has no kubelet.
    patch_spec(
        &master,
        &json!({"log": {"level": "debug"}, "kubelet": {"maxPods": 60}}),
    )?;
    wait_for_setting(&master, "log.level ClusterConfig debug")?;
    wait::until("a line of the new level", DEADLINE, || {
        ensure!(log()?.contains(" DEBUG "), "{}", master.log_tail());
        Ok(())
    })?;

    let live = json!({"backups": {"interval": "1s", "retention": 2}, "store": {"quota": "9Mi"}});
    patch_spec(&master, &live)?;
    wait::until("a snapshot and the new quota", DEADLINE, || {
        ensure!(
            log()?.contains("a snapshot was taken"),
            "{}",
            master.log_tail()
        );
        let metrics = master.kubectl(&["get", "--raw", "/metrics"])?;
        ensure!(metrics.contains("kontiki_store_quota_bytes 9437184"));
        Ok(())
    })?;

    // It would not start with this file.
    std::fs::write(master.path("config/config.yaml"), "kubelet: {maxPodz: 33}")?;
    patch_spec(&master, &json!({"store": {"electionTimeoutMax": "6s"}}))?;
    master.observer().until("the refusal", DEADLINE, |api| {
        let config = api.read(&["get", "clusterconfig/cluster", "-o", "json"])?;
        ensure!(
            config.contains("kubelet.maxPodz: unknown field"),
            "{config}"
        );
        Ok(())
    })?;
    ensure!(!log()?.contains("restarting"), "{}", master.log_tail());
    Ok(())
}
