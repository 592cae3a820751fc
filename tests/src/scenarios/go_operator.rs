//! Runs two instances of the operator of `tests/go-operator` against a lab with three masters. The
//! first has to keep its Lease while each master in turn is killed; then it is killed, and the
//! second takes over.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use xtask::process::Run;

use super::{expect, get};
use crate::lab::TestLab;
use crate::process::KillOnDrop;
use crate::process::log_tail;
use crate::wait;

const OBJECTS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(90);

/// `operator` is the path of the program.
///
/// # Errors
/// A change is lost, or reconciled twice.
pub fn run(operator: &str) -> Result<()> {
    ensure!(
        Path::new(operator).is_file(),
        "OPERATOR=PATH must name the program that is built from tests/go-operator"
    );
    let lab = TestLab::start_with_masters(3, &[])?;
    lose_leaders(&lab, operator).with_context(|| {
        let logs = ["first", "second"].map(|name| log_tail(&lab.path().join(name)));
        format!("the logs of the instances end with:\n{}", logs.join("\n\n"))
    })
}

fn lose_leaders(lab: &TestLab, operator: &str) -> Result<()> {
    let start = |instance: &str| {
        let log = File::create(lab.path().join(instance))?;
        let mut command = Command::new(operator);
        command.arg(lab.lab().kubeconfig()).arg(instance);
        command.stderr(log).spawn().map(KillOnDrop)
    };
    lab.kubectl_command("apply -f tests/go-operator/greetings.yaml")
        .run()?;
    let first = start("first")?;
    let mut change = 1;
    write_greetings(lab, change)?;
    wait_until_reconciled(lab, change, "first")?;
    let _second = start("second")?;

    for master in masters(lab)? {
        println!("killing {master}");
        change += 1;
        let mut kill = lab
            .subcommand("kill")
            .arg(master)
            .stdout(Stdio::null())
            .spawn()?;
        let written = write_greetings(lab, change);
        ensure!(kill.wait()?.success(), "`kontiki lab kill` has failed");
        written?;
        wait_until_reconciled(lab, change, "first")?;
        lab.run_subcommand("heal", &[])?;
    }

    println!("killing the first instance");
    drop(first);
    write_greetings(lab, change + 1)?;
    wait_until_reconciled(lab, change + 1, "second")?;
    wait::until("the deletion", TIMEOUT, || {
        lab.kubectl_command("delete greetings --all").read()
    })?;
    let config_maps = || {
        lab.kubectl_command("get configmaps -l app=greeting -o name")
            .read()
    };
    expect(TIMEOUT, "", config_maps)?;
    println!("passed: every change was reconciled once, and the ConfigMaps were collected");
    Ok(())
}

/// The leader comes first. The others follow, as the operator's connection can be to any master.
fn masters(lab: &TestLab) -> Result<Vec<String>> {
    let leader = lab.leader()?;
    let mut masters = Vec::from_iter(lab.masters()?.into_iter().map(|master| master.name));
    masters.sort_by_key(|name| *name != leader);
    Ok(masters)
}

fn write_greetings(lab: &TestLab, change: u32) -> Result<()> {
    let greeting = |number| {
        json!({
            "apiVersion": "example.com/v1",
            "kind": "Greeting",
            "metadata": {"name": format!("g{number}"), "labels": {"app": "greeting"}},
            "spec": {"text": format!("change {change}")},
        })
    };
    let greetings: String = (1..=OBJECTS).map(|n| greeting(n).to_string()).collect();
    let apply = || {
        lab.kubectl_command("apply --server-side -f -")
            .read_with_input(&greetings)
    };
    wait::until("the apply", TIMEOUT, apply).map(drop)
}

/// Waits until this instance has reconciled the newest change, and has counted each change once.
fn wait_until_reconciled(lab: &TestLab, change: u32, instance: &str) -> Result<()> {
    let expect_of_all = |resource: &str, template: &str, expected: String| {
        let objects = format!("{resource} -l app=greeting");
        let template = format!("{{range .items[*]}}{template};{{end}}");
        let expected = format!("{expected};").repeat(OBJECTS);
        expect(TIMEOUT, &expected, || get(lab, &objects, &template))
    };
    let status = "{.metadata.generation} {.status.reconciled} {.status.instance}";
    expect_of_all("greetings", status, format!("{change} {change} {instance}"))?;
    expect_of_all("configmaps", "{.data.text}", format!("change {change}"))?;
    println!("change {change} is reconciled by {instance}");
    Ok(())
}
