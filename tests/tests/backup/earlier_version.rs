//! The data directory and the snapshot in `tests/fixtures`, which an earlier program has written.

use anyhow::{Result, ensure};
use kontiki_machine::release::program_version;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::{address, run_admin_command};
use crate::settings::wait_for_setting;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

fn wait_for_field(master: &TestMaster, object: &str, field: &str, value: &str) -> Result<()> {
    let format = format!("jsonpath={{.{field}}}");
    wait::until(object, std::time::Duration::from_secs(60), || {
        let found = master.kubectl(&["-n", "shop", "get", object, "-o", &format])?;
        ensure!(found == value, "{found}");
        Ok(())
    })
}

/// The cluster stays at the release of its data until it is upgraded to that of the program.
fn check_upgrade(master: &TestMaster) -> Result<()> {
    let (config, state) = ("clusterconfig/cluster", "status.conditions[-1].reason");
    wait_for_field(master, config, state, "MachinesBehind")?;
    let version = master.kubectl(&["get", "--raw", "/version"])?;
    ensure!(version.contains("v1.36."), "{version}");
    master.run_kontiki(&["upgrade", "apply", program_version()])?;
    master.run_kontiki(&["upgrade", "finalize", "--yes"])?;
    wait_for_field(master, config, state, "UpToDate")
}

fn check_objects(master: &TestMaster) -> Result<()> {
    for (object, field, value) in [
        ("configmap/prices", "data.apple", "1"),
        ("secret/till", "data.pin", "MTIzNA=="),
        ("deployment/web", "status.replicas", "2"),
        ("service/web", "spec.ports[0].port", "80"),
        ("order/first", "apples", "3"),
    ] {
        wait_for_field(master, object, field, value)?;
    }
    // The ClusterConfig has this as `machineDefaults.evictionHard`, a list.
    wait_for_setting(
        master,
        r#"kubelet.evictionHard ClusterConfig {"memory.available":"200Mi"}"#,
    )?;
    wait_for_setting(master, "backups.interval ClusterConfig 6h")?;
    master
        .kubectl(&["-n", "shop", "create", "secret", "generic", "later"])
        .map(drop)
}

#[test]
fn the_data_directory_and_the_snapshot_of_an_earlier_version_are_read() -> Result<()> {
    let (program, _host) = (
        process::kontiki_path()?,
        TestHost::enter_new_network_namespace()?,
    );
    let mut old = TestMaster::new(&program, 1)?;
    let dir = old.path("").display().to_string();
    process::run(
        "tar",
        &["xf", &format!("{FIXTURES}/de2cc55b.tar.gz"), "-C", &dir],
    )?;
    process::run(
        &format!("{FIXTURES}/generate-keys"),
        &[&format!("{dir}/config/pki")],
    )?;
    old.start(&["server", "--controllers", "*"])?;
    check_objects(&old)?;
    wait_for_setting(&old, "log.level Machine warn")?;
    check_upgrade(&old)?;
    old.stop()?;

    let mut new = TestMaster::new(&program, 2)?;
    let (snapshot, key) = (
        format!("{dir}/saved.snapshot"),
        format!("{dir}/config/pki/recovery.key"),
    );
    run_admin_command(
        &new,
        &address(2),
        &["snapshot", "restore", &snapshot, "--recovery-file", &key],
    )?;
    new.start(&["server", "--controllers", "*"])?;
    check_objects(&new)?;
    check_upgrade(&new)
}
