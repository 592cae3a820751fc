//! Long cluster tests: upgrades, rollbacks and CA rotations, with kills, bad releases and a worker
//! that is off.

mod addons;
mod fencing;
mod previous_release;

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_machine::release::program_version;
use kontiki_tests::faults::{self, Fault, FaultPlan};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::{Administrator, LATER_VERSION, Step, Traffic};
use kontiki_vm::print_line;

use crate::ha_lab::declared::{CONFIG, STATE, refused};
use crate::ha_lab::restore::{restore, save};

#[test]
fn no_write_is_lost_when_machines_are_killed_during_upgrades_and_a_rotation() -> Result<()> {
    let plan = FaultPlan {
        masters: 3,
        duration: Duration::ZERO,
        seed: u64::from(std::process::id()),
        faults: Fault::KILLS.into(),
        steps: Step::ALL.into(),
    };
    let report = faults::run(&plan, &mut print_line)?;
    ensure!(
        report.violations.is_empty() && !report.write_gaps.is_empty(),
        "{}",
        report.summary()
    );
    Ok(())
}

#[test]
fn an_upgrade_is_planned_and_followed_in_a_browser() -> Result<()> {
    let lab = kontiki_tests::browser::start_lab(&kontiki_tests::process::kontiki_path()?, 1)?;
    Administrator::new(&lab)?.push_release(LATER_VERSION)?;
    kontiki_tests::browser::run(&lab, "upgrade.mjs")
}

#[test]
fn bad_releases_and_options_are_undone() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.patch_spec(
        CONFIG,
        &json!({"version": "8.0.0", "rollout": {"trialSeconds": 10}}),
    )?;
    refused(
        admin.kontiki("upgrade status --wait"),
        "have no release 8.0.0",
    )?;
    admin.kontiki("upgrade rollback")?;
    let answers =
        |version: &str| format!("#!/bin/sh\n[ $1 = version ] && exec echo v1+kontiki{version}\n");
    for (version, script, why) in [
        ("8.1.0", "#!/no/such/program".to_owned(), "does not start"),
        ("8.2.0", answers("8.2.0") + "exit 1", "crashed or hung"),
        (
            "8.3.0",
            answers("8.3.0") + "exec sleep 1000",
            "crashed or hung",
        ),
    ] {
        admin.push(version, |to| Ok(std::fs::write(to, script)?))?;
        refused(admin.kontiki(&format!("upgrade apply {version}")), why)?;
        admin.wait_for_state("RolledBack")?;
        admin.check_version(program_version())?;
    }

    // The masters have confirmed this one when it fails on the worker.
    admin.push_release(LATER_VERSION)?;
    lab.run_subcommand("pause", &["master-3"])?;
    admin.until("a silent master blocks it", || {
        refused(admin.kontiki("upgrade plan 9.0.0"), "master-3")
    })?;
    lab.run_subcommand("resume", &["master-3"])?;
    admin.patch_spec(
        CONFIG,
        &json!({"version": LATER_VERSION, "rollout": {"paused": true}}),
    )?;
    admin.wait_for(
        "get machine worker-1 -o jsonpath={.status.observed.otherVersions}",
        LATER_VERSION,
    )?;
    let damage = "printf '#!/bin/sh\\nexit 1' > /var/lib/kontiki/releases/9.0.0/kontiki";
    lab.run_subcommand("exec", &["worker-1", "--", "sh", "-ec", damage])?;
    refused(admin.kontiki("upgrade resume"), "worker-1: Kontiki crashed")?;
    admin.check_version(program_version())?;
    admin.kontiki("upgrade rollback")?;

    // The other masters cannot reach one with this address.
    admin.patch_spec(
        "machine/master-2",
        &json!({"node": {"bindAddress": "127.0.0.1"}}),
    )?;
    admin.wait_for(&format!("get machine master-2 {STATE}"), "Failed")?;
    admin.wait_for(&format!("get {CONFIG} {STATE}"), "MachinesBehind")?;
    lab.wait_ready()?;
    lab.kubectl_in_context("master-2", &["get", "nodes"])
        .map(drop)
}

#[test]
fn a_worker_that_was_off_catches_up_and_a_stolen_ca_is_useless() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    let admin = Administrator::new(&lab)?;
    admin.push_release(LATER_VERSION)?;
    admin.kubectl("create secret generic till --from-literal=pin=1234")?;
    let old = lab.path().join("old");
    std::fs::write(&old, admin.kontiki("kubeconfig create viewer --role view")?)?;
    let as_old = || {
        kontiki_tests::process::run(
            "kubectl",
            &[
                "--cache-dir=",
                "--kubeconfig",
                &old.to_string_lossy(),
                "get",
                "pods",
            ],
        )
    };
    lab.run_subcommand("kill", &["worker-2"])?;
    admin.wait_for("get machine worker-2", "Unreachable")?;
    admin.kontiki("upgrade apply 9.0.0")?;
    admin.kontiki("upgrade finalize --yes")?;
    refused(admin.kontiki("upgrade rollback"), "finalized")?;
    admin.kontiki("certs rotate-ca")?;
    as_old()?;
    admin.until("the client is listed", || {
        refused(admin.kontiki("certs rotate-ca --retire"), "viewer")
    })?;
    refused(admin.kontiki("certs rotate-ca --retire"), "worker-2")?;

    lab.run_subcommand("heal", &[])?;
    admin.wait_for_state("UpToDate")?;
    admin.check_version(LATER_VERSION)?;
    let token = admin.pod_credentials()?.token.unwrap_or_default();
    let review = format!(
        r#"{{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {{"token": "{token}"}}}}"#
    );
    let path = lab.path().join("review");
    std::fs::write(&path, review)?;
    let is_valid = || {
        admin.kubectl(&format!(
            "create -f {} -o jsonpath={{.status.authenticated}}",
            path.display()
        ))
    };
    let recovery_file = admin.kontiki("snapshot recovery-file")?;
    ensure!(is_valid()? == "true");
    let token = admin.kontiki("token create --role server")?;
    admin.kontiki("certs rotate-ca --stolen --yes")?;
    // The masters have also had the CA of the rotation that had begun.
    admin.wait_for(
        &format!("get {CONFIG} -o jsonpath={{.status.ca.generation}}"),
        "3",
    )?;
    ensure!(!admin.kontiki("token list")?.contains(&token[..6]));
    ensure!(is_valid()? != "true" && admin.kontiki("snapshot recovery-file")? != recovery_file);
    admin.wait_for_state("UpToDate")?;
    refused(as_old(), "unknown authority")?;
    lab.run_subcommand("kill", &["master-1", "worker-1"])?;
    lab.run_subcommand("heal", &[])?;
    admin.wait_for("get secret till -o jsonpath={.data.pin}", "MTIzNA==")?;
    Traffic::start(&admin).map(drop)
}

#[test]
fn a_second_family_is_added_with_addresses_that_the_machines_have_just_got() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    for (node, number) in [("master-1", 11), ("worker-1", 51)] {
        let script = format!(
            "sysctl -qw net.ipv6.conf.all.disable_ipv6=0; ip address add 2001:db8::{number}/64 dev eth0 nodad"
        );
        lab.run_subcommand("exec", &[node, "--", "sh", "-ec", &script])?;
    }
    let network = json!({"podCIDR": "10.244.0.0/16,fd00:10:244::/56", "serviceCIDR": "10.96.0.0/12,fd00:10:96::/112"});
    let registries = json!({"example.com": {"mirrors": ["https://mirror.example.com"]}});
    admin.patch_spec(
        CONFIG,
        &json!({"network": network, "registries": registries}),
    )?;
    admin.wait_for_state("UpToDate")?;
    admin.wait_for("get servicecidr kubernetes", "fd00:10:96::/112")?;
    admin.wait_for(
        "get node worker-1 -o jsonpath={.spec.podCIDRs}",
        "fd00:10:244:",
    )?;
    let hosts = lab.run_subcommand(
        "exec",
        &[
            "worker-1",
            "--",
            "cat",
            "/etc/kontiki/registries/example.com/hosts.toml",
        ],
    )?;
    ensure!(hosts.contains("mirror.example.com"), "{hosts}");
    Ok(())
}

#[test]
fn a_change_that_cuts_the_only_master_off_is_undone() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    for (spec, why) in [
        (
            json!({"rollout": {"trialSeconds": 10}, "node": {"bindAddress": "127.0.0.1"}}),
            "does not answer at",
        ),
        // This is the address of the worker.
        (
            json!({"node": null, "api": {"virtualIP": "192.0.2.51"}}),
            "does not have the virtual IP",
        ),
    ] {
        admin.patch_spec(CONFIG, &spec)?;
        let message = admin.wait_for_state("RolledBack")?;
        ensure!(message.contains(why), "{message}");
    }
    Ok(())
}

#[test]
fn a_change_after_which_its_author_is_silent_is_undone() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &[])?;
    let admin = Administrator::new(&lab)?;
    admin.patch_spec(
        CONFIG,
        &json!({"rollout": {"trialSeconds": 10}, "api": {"names": ["old.example"]}}),
    )?;
    admin.wait_for_state("UpToDate")?;
    admin.patch_spec(CONFIG, &json!({"api": {"names": ["new.example"]}}))?;
    // The lab's kubeconfig has another user.
    let as_other = |line: &str| lab.kubectl(&Vec::from_iter(line.split(' ')));
    admin.until("the change is undone", || {
        let state = as_other(&format!("get {CONFIG} {STATE}"))?;
        ensure!(
            state.contains("RolledBack") && state.contains("no request of administrator"),
            "{state}"
        );
        Ok(())
    })?;
    admin.kubectl("get --raw /readyz --tls-server-name=old.example")?;
    refused(
        admin.kubectl("get --raw /readyz --tls-server-name=new.example"),
        "not new.example",
    )
}

#[test]
fn an_upgrade_a_rotation_and_a_setting_that_are_asked_for_at_once_all_arrive() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    let (first, second) = (Administrator::new(&lab)?, Administrator::new(&lab)?);
    first.push_release(LATER_VERSION)?;
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| first.take(Step::Upgrade));
        second.until("the setting is written", || {
            second.patch_spec(CONFIG, &json!({"kubelet": {"maxPods": 42}}))
        })?;
        second.take(Step::RotateCa)?;
        upgrade.join().expect("no panic")
    })?;
    first
        .wait_for(
            "get node worker-1 -o jsonpath={.status.capacity.pods}",
            "42",
        )
        .map(drop)
}

#[test]
fn the_snapshot_before_an_upgrade_is_a_way_back() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.push_release(LATER_VERSION)?;
    admin.take(Step::Upgrade)?;
    admin.take(Step::Finalize)?;
    let snapshot = admin.kubectl(&format!("get {CONFIG} -o jsonpath={{.status.snapshot}}"))?;
    restore(&lab, &admin, &snapshot)?;
    // Another change of the spec is no request to upgrade.
    admin.patch_spec(CONFIG, &json!({"kubelet": {"maxPods": 42}}))?;
    admin.wait_for(
        "get node worker-1 -o jsonpath={.status.capacity.pods}",
        "42",
    )?;
    let message = admin.wait_for_state("Blocked")?;
    ensure!(message.contains("kontiki upgrade resume"), "{message}");
    admin.until("all have returned", || {
        admin.check_version(program_version())
    })?;
    admin.kontiki("upgrade resume")?;
    admin.check_version(LATER_VERSION)
}

#[test]
fn a_restored_master_starts_with_the_finalized_release_on_its_disk() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &[])?;
    let admin = Administrator::new(&lab)?;
    admin.push_release(LATER_VERSION)?;
    admin.take(Step::Upgrade)?;
    admin.take(Step::Finalize)?;
    save(&lab, "/var/saved")?;
    restore(&lab, &admin, "/var/saved")?;
    admin.wait_for_state("UpToDate")?;
    admin.check_version(LATER_VERSION)
}
