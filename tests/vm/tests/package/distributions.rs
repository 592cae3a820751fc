//! The package on minimal systems of Debian 11, 12 and 13, which have no runtime, no nftables, no
//! iptables and no time zones. Debian 11 stands in for the tools of Ubuntu 22.04 and RHEL. Each
//! runs in namespaces on this machine's kernel, as 110 pods are too many for an emulated machine.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use kontiki_host::testing::NetworkNamespace;
use kontiki_image::command;
use kontiki_vm::{node_vm, print_line};

/// Makes `$1` the root, with the directory `$2` at `/mnt`, and runs the scenario `$3`.
const ENTER: &str = r#"set -e
mount --bind "$1" "$1"
cd "$1"
mount --bind "$2" mnt
mount --rbind /sys sys
mount --rbind /dev dev
mount -t proc proc proc
mount -t tmpfs tmpfs run
pivot_root . media
umount --lazy /media
mount --make-rshared /
exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin CGROUP="$CGROUP" timeout 900 bash /mnt/scenario.sh "$3" 2>&1"#;

fn run(scenario: &str, release: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (root, files) = (dir.path().join("root"), dir.path().join("files"));
    let system = xtask::artefacts::debian_tree(release)?;
    command::run(Command::new("cp").args(["-a", &system]).arg(&root))?;
    let program = kontiki_vm::find_workspace_program("kontiki")?;
    node_vm::write_test_release(&program, &files.join("release"))?;
    fs::copy(xtask::artefacts::web_image()?, files.join("web.tar"))?;
    let sample = include_str!("../../../manifests/nginx.yaml");
    fs::write(files.join("sample.yaml"), sample)?;
    fs::write(files.join("scenario.sh"), include_str!("scenario.sh"))?;

    let network = NetworkNamespace::new(release);
    network.ip_batch("link add eth0 type bridge\naddr add 192.0.2.1/24 dev eth0\nlink set eth0 up");
    let output = Command::new("nsenter")
        .arg(format!("--net={}", network.path()))
        .args(["unshare", "--mount", "--pid", "--uts", "--ipc"])
        .args(["--kill-child", "sh", "-c", ENTER, "sh"])
        .args([&root, &files])
        .arg(scenario)
        .env("CGROUP", format!("/{}", network.name()))
        .output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    print_line(&text);
    ensure!(output.status.success(), "{release}: {}", output.status);
    Ok(())
}

#[test]
fn the_package_runs_a_full_node_on_debian_11() -> Result<()> {
    run("full_node", "bullseye")
}

#[test]
fn the_package_runs_a_full_node_on_debian_12() -> Result<()> {
    run("full_node", "bookworm")
}

#[test]
fn the_package_runs_a_full_node_on_debian_13() -> Result<()> {
    run("full_node", "trixie")
}

#[test]
fn pods_on_the_runtime_of_the_host_go_on_under_that_of_the_package() -> Result<()> {
    run("leave_host_runtime", "bookworm")
}
