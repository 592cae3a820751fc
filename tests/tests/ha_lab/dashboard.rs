//! The dashboard in Chromium. The tests are in `src/master/dashboard/ui/test`.

use std::process::Command;

use anyhow::{Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;

/// Runs a file of tests in the network of a worker, which has no route out of the lab.
fn run_in_browser(file: &str, masters: usize) -> Result<()> {
    let lab = TestLab::start_with_masters(
        masters,
        &["--workers", "1", "--api-virtual-ip", "192.0.2.100"],
    )?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    let server = regex::Regex::new(r"https://[\d.:]+")?;
    let kubeconfig = std::fs::read_to_string(admin.kubeconfig())?;
    std::fs::write(
        admin.kubeconfig(),
        &*server.replace_all(&kubeconfig, "https://192.0.2.100:6443"),
    )?;
    let status = Command::new("nsenter")
        .args([
            "-t",
            &lab.lab().init_pid_on_host("worker-1")?.to_string(),
            "-n",
            "node",
            file,
        ])
        .current_dir(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../src/master/dashboard/ui/test"
        ))
        .env("KUBECONFIG", admin.kubeconfig())
        .env("KONTIKI", lab.program())
        .env("KONTIKI_LAB_DIR", lab.path())
        .env("no_proxy", "*")
        .env("NO_PROXY", "*")
        .status()?;
    ensure!(status.success(), "{file} has failed");
    Ok(())
}

#[test]
fn the_dashboard_works_in_a_browser() -> Result<()> {
    run_in_browser("dashboard.mjs", 3)
}

mod long {
    #[test]
    fn ten_thousand_pods_scroll_and_a_user_logs_in_at_an_issuer() -> anyhow::Result<()> {
        super::run_in_browser("long.mjs", 1)
    }
}
