//! The Addons from files, in an upgrade from the previous release and in its rollback.

use anyhow::{Result, ensure};
use kontiki_machine::release::program_version;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::process::kontiki_path;

use crate::ha_lab::addon_files::FILES;

#[test]
fn an_upgrade_and_a_rollback_change_no_addon() -> Result<()> {
    let lab = TestLab::start_with_program(&xtask::artefacts::previous_release()?, 1, &[])?;
    let admin = Administrator::new(&lab)?;
    let in_master =
        |script: &str| lab.run_subcommand("exec", &["master-1", "--", "sh", "-ec", script]);
    let addons = "get addons -o jsonpath={.items[*].metadata.uid}/{.items[*].metadata.generation}";
    let copy = |to: &std::path::Path| Ok(std::fs::copy(kontiki_path()?, to).map(drop)?);
    admin.push(program_version(), copy)?;
    in_master(&format!("{FILES} rm large.yaml"))?;
    admin.wait_for("get addons", "twin")?;
    let before = admin.kubectl(addons)?;
    admin.kontiki(&format!("upgrade apply {}", program_version()))?;
    let report = "get machine master-1 -o jsonpath={.status.observed}";
    admin.wait_for(report, "team/b.yml (it was not applied before the upgrade")?;
    ensure!(admin.kubectl(addons)? == before);

    in_master("touch /etc/kontiki/addons/team/b.yml")?;
    admin.wait_for("get addons", "team-b-")?;
    let before = admin.kubectl(addons)?;
    admin.kontiki("upgrade rollback")?;
    // The earlier release deletes the Addons of all missing files at once.
    in_master("cd /etc/kontiki/addons; sed s/name:.a/name:\\ z/ My_App.yaml > zz.yaml")?;
    admin.wait_for("get addons", "zz")?;
    in_master("rm /etc/kontiki/addons/zz.yaml")?;
    admin.watch_until("only that Addon is deleted", |api| {
        ensure!(api.read_line(addons)? == before);
        Ok(())
    })
}
