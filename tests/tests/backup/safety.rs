//! What counts as a backup, and which snapshot counts as the newest.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::{address, expect_refusal, run_admin_command};

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn the_disk_of_the_only_master_is_no_backup_and_a_rehearsal_is_not_the_newest() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let shared = tempfile::tempdir()?;
    let destination = shared.path().display().to_string();
    let server = [
        "server",
        "--backups-interval=10s",
        "--backups-destination",
        &destination,
    ];
    let mut production = TestMaster::new(&program, 1)?;
    production.start(&[&server[..], &["--controllers", "*"]].concat())?;
    let state = r#"jsonpath={.status.conditions[?(@.type=="BackedUp")]['status','reason']}"#;
    production.observer().until("a snapshot", DEADLINE, |api| {
        let found = api.read(&["get", "clusterconfig", "cluster", "-o", state])?;
        ensure!(found == "False LocalOnly", "{found}");
        Ok(())
    })?;
    production.stop()?;

    let key = production
        .path("config/pki/recovery.key")
        .display()
        .to_string();
    let newest = |verb| ["snapshot", verb, &destination, "--recovery-file", &key];
    let mut rehearsal = TestMaster::new(&program, 2)?;
    let verified = run_admin_command(&rehearsal, &address(2), &newest("verify"))?;
    let (of_production, _) = verified.split_once(" is whole").context("no location")?;
    run_admin_command(&rehearsal, &address(2), &newest("restore"))?;
    rehearsal.start(&server)?;
    let replacement = TestMaster::new(&program, 3)?;
    let refusal = wait::until("a snapshot of the rehearsal", DEADLINE, || {
        expect_refusal(&replacement, &address(3), &newest("verify"))
    })?;
    ensure!(
        refusal.contains("several clusters") && refusal.contains(of_production),
        "{refusal}"
    );
    rehearsal.stop()?;
    expect_refusal(&replacement, &address(3), &newest("restore"))?;
    let by_name = [
        "snapshot",
        "restore",
        of_production,
        "--recovery-file",
        &key,
    ];
    run_admin_command(&replacement, &address(3), &by_name).map(drop)
}
