//! `kontiki image push`: pods run from images that only the masters have.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::{process, wait};

const DEADLINE: Duration = Duration::from_secs(60);
const NAME: &str = "example.com/team/app";

/// Runs `kontiki image` outside of the lab.
fn image(lab: &TestLab, args: &[&str]) -> Result<String> {
    let kubeconfig = format!("--kubeconfig={}", lab.lab().kubeconfig().display());
    let args = [&["image"], args, &[&kubeconfig]].concat();
    process::run(&process::kontiki_path()?.to_string_lossy(), &args)
}

/// Pushes the web server with this version in its environment.
fn push_version(lab: &TestLab, dir: &Path, version: &str) -> Result<String> {
    let script = r#"cd "$0"; tar xf "$1"
        sed -i "s/\"Env\": *\[/&\"VERSION=$2\",/" "$(sed 's/.*"Config": *"\([^"]*\)".*/\1/' manifest.json)"
        rm -f app.tar; tar cf app.tar *"#;
    let (dir, web) = (dir.to_string_lossy(), xtask::artefacts::web_image()?);
    process::run("sh", &["-ec", script, &dir, &web, version])?;
    image(lab, &["push", &format!("{dir}/app.tar"), "--name", NAME])
}

/// Runs a pod that prints its version, and waits for a text in its log or its events.
fn expect(lab: &TestLab, pod: &str, image: &str, text: &str) -> Result<()> {
    let image = format!("--image={image}");
    let run = ["run", pod, &image, "--restart=Never", "--command", "env"];
    wait::until("the pod is accepted", DEADLINE, || lab.kubectl(&run))?;
    lab.observer().until(text, DEADLINE, |api| {
        let log = api.read(&["logs", pod]).unwrap_or_default();
        let events = format!("--field-selector=involvedObject.name={pod}");
        let seen = log + &api.read(&["get", "events", &events])?;
        ensure!(seen.contains(text), "{seen}");
        Ok(())
    })
}

#[test]
fn pods_run_from_a_pushed_image_after_masters_have_lost_it() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    let dir = tempfile::tempdir()?;
    let pushed = push_version(&lab, dir.path(), "1")?;
    let digest = pushed.split(['(', ')']).nth(1).unwrap_or_default();
    let on_all_masters = || {
        let list = image(&lab, &["list-pushed"])?;
        // The columns MASTERS and MISSING ON.
        let cells = list.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(cells.contains(" master-1,master-2,master-3 - "), "{list}");
        Ok(())
    };
    on_all_masters()?;
    let on = |node, script| lab.run_subcommand("exec", &[node, "--", "sh", "-ec", script]);
    let lose = "rm /var/lib/kontiki/pushed-images/*";
    on("master-1", lose)?;
    on("master-2", lose)?;
    expect(&lab, "by-digest", &format!("{NAME}@{digest}"), "VERSION=1")?;
    expect(&lab, "first", NAME, "VERSION=1")?;

    // The masters copy what they lack, and `latest` is pulled at each start.
    push_version(&lab, dir.path(), "2")?;
    on_all_masters()?;
    let pushed = push_version(&lab, dir.path(), "3")?;
    ensure!(pushed.contains("0.1 MiB were new"), "{pushed}");
    expect(&lab, "second", NAME, "VERSION=3")?;

    push_version(&lab, dir.path(), "4")?;
    for master in ["master-1", "master-2", "master-3"] {
        on(master, lose)?;
    }
    expect(&lab, "lost", NAME, "push it again")?;
    image(&lab, &["remove-pushed", NAME])?;
    expect(&lab, "removed", NAME, "https://example.com/v2/")?;
    ensure!(image(&lab, &["remove-pushed", NAME]).is_err());
    Ok(())
}
