//! The rpm, installed by dnf on a host that has no container runtime.

use std::process::Command;

use anyhow::Result;
use kontiki_image::command;
use kontiki_vm::DebianVm;
use kontiki_vm::node_vm::{self, Lan};

use super::{CONTAINERS, HOST_STATE, POD, POD_ANSWERS, show};

/// Stands for the packages of the distribution, which rpm's database on Debian does not know.
const BASE_SPEC: &str =
    "Name: base\nVersion: 1\nRelease: 1\nSummary: base\nLicense: none\nBuildArch: noarch
Provides: glibc = 2.36, /bin/sh, iproute, kmod, ca-certificates\n%description\n%files\n";
const PREPARE: &str = "dpkg --purge --force-depends containerd runc containernetworking-plugins
rm /usr/bin/apt-get
dnf install -y /mnt/base.rpm";
const INSTALL: &str = "sh /mnt/release/install.sh /mnt/release";

#[test]
fn the_rpm_runs_pods_with_its_own_runtime_keeps_them_and_leaves_the_host_clean() -> Result<()> {
    let (lan, files) = (Lan::new(), tempfile::tempdir()?);
    let program = kontiki_vm::find_workspace_program("kontiki")?;
    node_vm::write_test_release(&program, &files.path().join("release"))?;
    std::fs::copy(xtask::artefacts::web_image()?, files.path().join("web.tar"))?;
    std::fs::write(files.path().join("base.spec"), BASE_SPEC)?;
    let script = r#"rpmbuild -bb --quiet -D "_topdir $PWD/.top" -D "_dbpath $PWD/.db" -D "_rpmdir $PWD" -D '_rpmfilename base.rpm' base.spec"#;
    command::run(Command::new("sh").args(["-c", script]).current_dir(&files))?;

    let machine = DebianVm::start(&lan, 1, files.path())?;
    machine.wait_for_boot()?;
    machine.run(PREPARE)?;
    let clean_host = machine.run(HOST_STATE)?;
    assert!(show(&machine, INSTALL)?.contains("Kontiki is installed"));
    show(&machine, "kontiki up")?;
    machine.run("kontiki image import /mnt/web.tar")?;
    machine.run(POD)?;
    machine.run_until(POD_ANSWERS)?;
    // The static runc has seccomp, and the kubelet sees the version of containerd.
    show(
        &machine,
        "/usr/lib/kontiki/runc --version | grep libseccomp",
    )?;
    machine.run("kontiki get --raw /api/v1/nodes/debian-1 | grep -q containerd://2")?;

    let containers = machine.run(CONTAINERS)?;
    let main_pid = "systemctl show --value -p MainPID kontiki";
    let before = machine.run(main_pid)?;
    show(&machine, INSTALL)?;
    machine.run_until(&format!(
        "test $({main_pid}) != {before}systemctl is-active kontiki"
    ))?;
    assert_eq!(machine.run(CONTAINERS)?, containers);

    show(&machine, "dnf remove -y kontiki")?;
    assert_eq!(machine.run(HOST_STATE)?, clean_host);
    machine.run("test -e /var/lib/kontiki/cluster.json -a ! -e /usr/lib/kontiki")?;
    Ok(())
}
