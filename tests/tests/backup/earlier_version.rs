//! The data directory and the snapshot in `tests/fixtures`, which an earlier program has written.

use anyhow::{Result, ensure};
use kontiki_machine::release::program_version;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::{address, expect_refusal, run_admin_command};
use crate::settings::wait_for_setting;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

fn wait_for_field(master: &TestMaster, object: &str, field: &str, value: &str) -> Result<()> {
    let format = format!("jsonpath={{.{field}}}");
    master
        .observer()
        .until(object, std::time::Duration::from_secs(60), |api| {
            let found = api.read(&["-n", "shop", "get", object, "-o", &format])?;
            ensure!(found == value, "{found}");
            Ok(())
        })
}

/// The cluster stays at the release of its data until it is upgraded to that of the program.
fn check_upgrade(master: &TestMaster) -> Result<()> {
    let config = "clusterconfig/cluster";
    let state = r#"status.conditions[?(@.type=="UpToDate")].reason"#;
    wait_for_field(master, config, state, "MachinesBehind")?;
    let version = master.kubectl(&["get", "--raw", "/version"])?;
    ensure!(version.contains("v1.36."), "{version}");
    master.run_kontiki(&["upgrade", "apply", program_version()])?;
    master.run_kontiki(&["upgrade", "finalize", "--yes"])?;
    wait_for_field(master, config, state, "UpToDate")
}

fn check_shop(master: &TestMaster) -> Result<()> {
    for (object, field, value) in [
        ("configmap/prices", "data.apple", "1"),
        ("secret/till", "data.pin", "MTIzNA=="),
        ("deployment/web", "status.replicas", "2"),
        ("service/web", "spec.ports[0].port", "80"),
        ("order/first", "apples", "3"),
    ] {
        wait_for_field(master, object, field, value)?;
    }
    Ok(())
}

fn check_objects(master: &TestMaster) -> Result<()> {
    check_shop(master)?;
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

#[test]
fn the_snapshots_of_every_format_are_restored() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    for (n, (commit, key, is_encrypted)) in (1..).zip([
        ("d9b86f05", None, false),
        ("ed9b1446", Some("encryption.key"), false),
        ("de2cc55b", Some("recovery.key"), true),
        ("34124078", Some("recovery.key"), true),
        ("0.3.0", Some("recovery.key"), true),
    ]) {
        let (mut master, fixture) = (TestMaster::new(&program, n)?, tempfile::tempdir()?);
        let dir = fixture.path().display().to_string();
        process::run(&format!("{FIXTURES}/unpack"), &[commit, &dir])?;
        let snapshot = format!("{dir}/saved.snapshot");
        let key = key.map(|key| format!("--recovery-file={dir}/master-1/etc/kontiki/pki/{key}"));
        let mut source = Vec::from_iter(key.as_deref());
        if !is_encrypted {
            let restore = [&["snapshot", "restore", &snapshot][..], &source].concat();
            let e = expect_refusal(&master, &address(n), &restore)?;
            ensure!(e.contains("add --trust-unencrypted"), "{e}");
            source.push("--trust-unencrypted");
            // Whoever can write to a directory or a bucket would choose its newest snapshot.
            let listed = format!("{dir}/kontiki-0000000000000000-20260101T000000Z-r1.snapshot");
            std::fs::copy(&snapshot, listed)?;
            let restore = [&["snapshot", "restore", &dir][..], &source].concat();
            let e = expect_refusal(&master, &address(n), &restore)?;
            ensure!(e.contains("name this file"), "{e}");
        }
        let run = |verb, more: &[&str]| {
            let line = [&["snapshot", verb, &snapshot][..], &source, more].concat();
            run_admin_command(&master, &address(n), &line)
        };
        let exported = run("export", &["-n", "shop", "secrets/till"])?;
        ensure!(exported.contains("MTIzNA=="), "{exported}");
        run("restore", &[])?;
        let machines = format!("--dir={dir}/machines");
        let init = [
            "machine",
            "init",
            "--terraform",
            &machines,
            "--from-snapshot",
            &snapshot,
        ];
        process::run(
            &program.display().to_string(),
            &[&init[..], &source].concat(),
        )?;

        master.start(&["server", "--controllers", "*"])?;
        // The first program has stored the definition, but served no custom resources.
        if key.is_none() {
            let apply = [
                "-n",
                "shop",
                "apply",
                "-f",
                &format!("{FIXTURES}/order.yaml"),
            ];
            wait::until("orders", std::time::Duration::from_secs(60), || {
                master.kubectl(&apply)
            })?;
        }
        check_shop(&master)?;
        if is_encrypted {
            master.kubectl(&["delete", "node", "worker-1"])?;
            master.run_kontiki(&["upgrade", "apply", program_version()])?;
            master.run_kontiki(&["upgrade", "finalize", "--yes"])?;
        }
        let (config, version) = ("clusterconfig/cluster", "status.finalizedVersion");
        wait_for_field(&master, config, version, program_version())?;
        // The recovery file of new machines opens the snapshots that their cluster takes.
        let later = format!("{dir}/later.snapshot");
        run_admin_command(&master, &address(n), &["snapshot", "save", &later])?;
        let key = format!("--recovery-file={dir}/machines/recovery.key");
        run_admin_command(&master, &address(n), &["snapshot", "verify", &later, &key])?;
    }
    Ok(())
}
