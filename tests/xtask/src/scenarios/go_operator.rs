//! Runs two instances of the operator of `tests/go-operator` against a lab with three masters. The
//! first has to keep its Lease while each master in turn is killed; then it is killed, and the
//! second takes over.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use xtask::process::{Run, command};

use super::cluster::{Background, Lab, expect, retry};

const OBJECTS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn run(kontiki: &str, operator: &str) -> Result<()> {
    ensure!(
        Path::new(operator).is_file(),
        "OPERATOR=PATH must name the program that is built from tests/go-operator"
    );
    let lab = Lab::start(kontiki, "--masters 3")?;
    lose_leaders(&lab, operator).inspect_err(|_| {
        let mut logs = command("tail", "-n 20 first.log second.log");
        logs.current_dir(&lab.dir).run().ok();
    })
}

fn lose_leaders(lab: &Lab<'_>, operator: &str) -> Result<()> {
    let start = |instance: &str| {
        let log = File::create(lab.dir.path().join(format!("{instance}.log")))?;
        let mut command = command(operator, "");
        Background::start(command.args([&lab.kubeconfig(), instance]).stderr(log))
    };
    lab.kubectl("apply -f tests/go-operator/greetings.yaml")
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
            .command("kill")
            .arg(master)
            .stdout(Stdio::null())
            .spawn()?;
        let written = write_greetings(lab, change);
        ensure!(kill.wait()?.success(), "`kontiki lab kill` has failed");
        written?;
        wait_until_reconciled(lab, change, "first")?;
        lab.command("heal").stdout(Stdio::null()).run()?;
    }

    println!("killing the first instance");
    drop(first);
    write_greetings(lab, change + 1)?;
    wait_until_reconciled(lab, change + 1, "second")?;
    retry(TIMEOUT, || lab.kubectl("delete greetings --all").read())?;
    let config_maps = || lab.kubectl("get configmaps -l app=greeting -o name").read();
    expect(TIMEOUT, "", config_maps)?;
    println!("passed: every change was reconciled once, and the ConfigMaps were collected");
    Ok(())
}

/// The leader comes first. The others follow, as the operator's connection can be to any master.
fn masters(lab: &Lab<'_>) -> Result<Vec<String>> {
    let status = lab.command("status").read()?;
    let mut masters = Vec::new();
    for line in status.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [name, "leader", ..] => masters.insert(0, name.to_owned()),
            [name, "voter", ..] => masters.push(name.to_owned()),
            _ => {}
        }
    }
    ensure!(!masters.is_empty(), "the lab has no masters:\n{status}");
    Ok(masters)
}

fn write_greetings(lab: &Lab<'_>, change: u32) -> Result<()> {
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
        lab.kubectl("apply --server-side -f -")
            .read_with_input(&greetings)
    };
    retry(TIMEOUT, apply).map(drop)
}

/// Waits until this instance has reconciled the newest change, and has counted each change once.
fn wait_until_reconciled(lab: &Lab<'_>, change: u32, instance: &str) -> Result<()> {
    let expect_of_all = |resource: &str, template: &str, expected: String| {
        let objects = format!("{resource} -l app=greeting");
        let template = format!("{{range .items[*]}}{template};{{end}}");
        let expected = format!("{expected};").repeat(OBJECTS);
        expect(TIMEOUT, &expected, || lab.get(&objects, &template))
    };
    let status = "{.metadata.generation} {.status.reconciled} {.status.instance}";
    expect_of_all("greetings", status, format!("{change} {change} {instance}"))?;
    expect_of_all("configmaps", "{.data.text}", format!("change {change}"))?;
    println!("change {change} is reconciled by {instance}");
    Ok(())
}
