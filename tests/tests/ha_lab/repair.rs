//! Masters with dead, damaged and full disks: what they do by themselves, and what they report.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::wait;

use super::create_config_map;

const DEADLINE: Duration = Duration::from_secs(60);

/// Runs `kontiki` in a node.
fn kontiki(lab: &TestLab, node: &str, args: &[&str]) -> Result<String> {
    lab.run_subcommand("exec", &[&[node, "--", "kontiki"], args].concat())
}

/// Waits until an action fails with a message that contains `expected`.
fn wait_for_error(expected: &str, action: impl Fn() -> Result<String>) -> Result<()> {
    wait::until(expected, DEADLINE, || {
        let error = action().err().context("it succeeds")?;
        ensure!(error.to_string().contains(expected), "{error}");
        Ok(())
    })
}

fn wait_for_output(lab: &TestLab, context: &str, args: &[&str], expected: &str) -> Result<()> {
    wait::until(expected, DEADLINE, || {
        let output = lab.kubectl_in_context(context, args)?;
        ensure!(output.contains(expected), "it is not in the output");
        Ok(())
    })
}

#[test]
fn a_dead_master_is_reported_and_repairs_its_damaged_disk() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &[])?;
    let status = || kontiki(&lab, "master-1", &["status", "--server-only"]);
    let events = ["get", "events", "-o", "jsonpath={.items[*].reason}"];
    lab.kubectl(&["create", "secret", "generic", "a", "--from-literal=k=v"])?;
    wait::until("the status is good", DEADLINE, status)?;

    lab.run_subcommand("damage-disk", &["master-3", "--kind", "wal"])?;
    wait_for_error("master master-3 does not answer", status)?;
    ensure!(kontiki(&lab, "master-2", &["members"]).is_err());
    let unhealthy = r#"kontiki_store_member_healthy{member="master-3"} 0"#;
    for master in ["master-1", "master-2"] {
        wait_for_output(&lab, master, &["get", "--raw", "/metrics"], unhealthy)?;
    }
    wait_for_output(&lab, "master-1", &events, "MasterUnhealthy")?;
    lab.run_subcommand("heal", &[])?;
    wait_for_output(&lab, "master-3", &events, "MasterRepaired")?;

    wait::until("the status is good again", DEADLINE, status)?;
    lab.run_subcommand("damage-disk", &["master-3", "--kind", "keys"])?;
    lab.run_subcommand("heal", &[])?;
    lab.kubectl_in_context("master-3", &["get", "secret", "a"])?;

    lab.run_subcommand("set-clock", &["master-3", "--offset", "2h"])?;
    wait_for_error("master master-3 has a clock that differs", status)?;
    wait::until("it leaves the Service", DEADLINE, || {
        let endpoints =
            lab.kubectl_in_context("master-1", &["get", "endpointslice", "kubernetes"])?;
        ensure!(
            endpoints.matches("192.0.2.").count() == 2 && !endpoints.contains("192.0.2.13"),
            "{endpoints}"
        );
        Ok(())
    })?;
    Ok(())
}

#[test]
fn a_sole_master_survives_a_full_disk_and_refuses_to_start_after_losing_writes() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &[])?;
    lab.kubectl(&["create", "secret", "generic", "a", "--from-literal=k=v"])?;
    create_config_map(&lab, "master-1", "doomed")?;
    kontiki(&lab, "master-1", &["snapshot", "save"])?;
    let create = || {
        lab.kubectl(&[
            "create",
            "configmap",
            &format!("c{}", rand::random::<u32>()),
        ])
    };

    let has_reserve = || {
        let test = "test $(stat -c %b /var/lib/kontiki/store/RESERVE) -gt 0";
        lab.run_subcommand("exec", &["master-1", "--", "sh", "-c", test])
    };
    wait::until("the store has a reserve", DEADLINE, has_reserve)?;
    lab.run_subcommand("fill-disk", &["master-1"])?;
    wait_for_error("there is no room for more data", create)?;
    ensure!(has_reserve().is_err(), "the reserve is not released");
    lab.kubectl(&["get", "secret", "a"])?;
    lab.kubectl(&["delete", "configmap", "doomed"])?;
    wait_for_error("disks of the masters are full", || {
        kontiki(&lab, "master-1", &["members"])
    })?;
    lab.run_subcommand("heal", &[])?;
    wait::until("there is room again", DEADLINE, create)?;

    for _ in 0..5 {
        create()?;
    }
    lab.run_subcommand("damage-disk", &["master-1", "--kind", "wal"])?;
    lab.lab().start("master-1")?;
    wait::until("the master refuses to start", DEADLINE, || {
        let log = lab.logs();
        ensure!(
            log.contains("--accept-data-loss") && log.contains("The newest whole snapshot"),
            "{log}"
        );
        Ok(())
    })?;
    wait::until("the loss is accepted between two starts", DEADLINE, || {
        kontiki(&lab, "master-1", &["recover", "--accept-data-loss"])
    })?;
    lab.wait_ready()
}

/// Creates or replaces a ConfigMap with 1 MB that does not compress.
fn write_megabyte(lab: &TestLab, verb: &str, name: &str) -> Result<String> {
    let mut random = vec![0_u8; 750_000];
    rand::fill(&mut random[..]);
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": STANDARD.encode(random)}});
    let file = lab.path().join("large.json").display().to_string();
    std::fs::write(&file, object.to_string())?;
    lab.kubectl(&[
        verb,
        "--validate=false",
        "--request-timeout=30s",
        "-f",
        &file,
    ])
}

#[test]
fn the_store_does_not_fill_a_small_disk_by_growth_or_by_updates() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "0", "--disk-size", "300"])?;
    let refusal = (0..300).find_map(|n| write_megabyte(&lab, "create", &format!("c{n}")).err());
    let refusal = refusal.context("growth is not refused")?.to_string();
    ensure!(
        refusal.contains("there is no room for more data"),
        "{refusal}"
    );
    // A full store accepts these, and each adds to the log and to the history.
    for n in 0..200 {
        write_megabyte(&lab, "replace", &format!("c{}", n % 10)).with_context(|| lab.logs())?;
    }
    lab.run_subcommand("kill", &["master-1"])?;
    lab.lab().start("master-1")?;
    wait_for_output(&lab, "master-1", &["get", "configmap", "c0"], "c0")?;
    lab.kubectl(&["delete", "configmap", "c0", "c1", "c2", "c3"])?;
    wait::until("there is room again", DEADLINE, || {
        write_megabyte(&lab, "create", "after").map(drop)
    })
}
