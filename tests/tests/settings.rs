//! How settings reach a running master.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

/// Waits until `kontiki config show` has a row, given as `SETTING ORIGIN VALUE`.
pub(crate) fn wait_for_setting(master: &TestMaster, row: &str) -> Result<()> {
    let data = master.path("data").display().to_string();
    wait::until(row, Duration::from_secs(60), || {
        let table = master.run_kontiki(&["config", "show", "--data-dir", &data])?;
        let is_row = |line: &str| line.split_whitespace().eq(row.split(' '));
        ensure!(table.lines().any(is_row), "{table}");
        Ok(())
    })
}

#[test]
fn the_log_level_changes_without_a_restart() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    wait_for_setting(&master, "log.level default info")?;
    let log = || std::fs::read_to_string(master.path("log"));
    ensure!(!log()?.contains(" DEBUG "));

    let set_level = |level: &str| {
        let patch = format!(r#"{{"spec": {{"log": {{"level": "{level}"}}}}}}"#);
        master.kubectl(&[
            "patch",
            "clusterconfig/cluster",
            "--type=merge",
            "-p",
            &patch,
        ])
    };
    wait::until("the ClusterConfig", Duration::from_secs(60), || {
        set_level("debug").map(drop)
    })?;
    wait_for_setting(&master, "log.level ClusterConfig debug")?;
    wait::until("a line of the new level", Duration::from_secs(60), || {
        ensure!(log()?.contains(" DEBUG "), "{}", master.log_tail());
        Ok(())
    })?;
    ensure!(!log()?.contains("restarting"), "{}", master.log_tail());
    Ok(())
}
