//! Runs the scripts of `src/master/dashboard/ui/test`, which drive a browser, against a lab.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use kontiki_host::testing::NetworkNamespace;

use crate::lab::TestLab;
use crate::lifecycle::Administrator;

const VIRTUAL_IP: &str = "192.0.2.100";

/// A lab with one worker and a virtual IP.
///
/// # Errors
/// It does not start.
pub fn start_lab(program: &Path, masters: usize) -> Result<TestLab> {
    TestLab::start_with_program(
        program,
        masters,
        &["--workers", "1", "--api-virtual-ip", VIRTUAL_IP],
    )
}

/// Runs a script on a machine beside the nodes. On a node, pods change the links and addresses, and
/// Chromium then aborts its requests with `ERR_NETWORK_CHANGED`.
///
/// # Errors
/// It fails; it has printed why.
pub fn run(lab: &TestLab, file: &str) -> Result<()> {
    run_on(lab, &lab.connect_outside_machine()?, file, &[])
}

/// As [`run`], on a machine that is connected already, and with further environment variables.
///
/// # Errors
/// It fails; it has printed why.
pub fn run_on(
    lab: &TestLab,
    machine: &NetworkNamespace,
    file: &str,
    environment: &[(&str, &str)],
) -> Result<()> {
    let admin = Administrator::new(lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    let server = regex::Regex::new(r"https://[\d.:]+")?;
    let kubeconfig = std::fs::read_to_string(admin.kubeconfig())?;
    std::fs::write(
        admin.kubeconfig(),
        &*server.replace_all(&kubeconfig, format!("https://{VIRTUAL_IP}:6443")),
    )?;
    let status = Command::new("nsenter")
        .args([&format!("--net={}", machine.path()), "node", file])
        .current_dir(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../src/master/dashboard/ui/test"
        ))
        .env("KUBECONFIG", admin.kubeconfig())
        .env("KONTIKI", lab.program())
        .env("KONTIKI_LAB_DIR", lab.path())
        .envs([("no_proxy", "*"), ("NO_PROXY", "*")])
        .envs(environment.iter().copied())
        .status()?;
    ensure!(status.success(), "{file} has failed");
    Ok(())
}
