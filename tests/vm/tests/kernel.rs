//! Runs tests that need kernel features which the host may lack in a virtual machine: the tests of
//! `ipvs-rs`, the service proxy's network tests with IPVS, and the tests of WireGuard and of
//! project quotas.

use std::time::Duration;

use anyhow::Result;
use kontiki_vm::{Vm, find_test_binary};

/// The suites take a tenth of this on an idle host.
const TIMEOUT: Duration = Duration::from_secs(1150);
const IPVS: &str = "src/foundation/ipvs/src/lib.rs";
const PROXY: &str = "src/network/proxy/src/lib.rs";

fn ipvs_vm() -> Vm {
    Vm::new(TIMEOUT)
        .with_programs(&["ip", "nft", "nsenter", "bird"])
        .with_env("KONTIKI_PROXY_MODE", "ipvs")
        // The proxy's large tests run at a tenth of their size, because the virtual machine is
        // slow.
        .with_env("KONTIKI_TEST_SIZE_DIVISOR", "10")
}

#[test]
fn tests_of_ipvs_pass() -> Result<()> {
    ipvs_vm().run_suites(&[(find_test_binary(IPVS)?, &["::in_vm::"])])
}

#[test]
fn all_tests_of_the_proxy_pass_with_ipvs() -> Result<()> {
    ipvs_vm().run_suites(&[(find_test_binary(PROXY)?, &["tests::netns::"])])
}

fn run_pod_network_tests(vm: Vm, name: &str) -> Result<()> {
    let plugins =
        ["bridge", "host-local", "loopback", "portmap"].map(|name| format!("/usr/lib/cni/{name}"));
    let vm = plugins.iter().fold(vm, |vm, path| vm.with_file(path, path));
    vm.with_programs(&["ip", "nft", "nsenter"])
        .run_suites(&[(find_test_binary("src/network/network/src/lib.rs")?, &[name])])
}

#[test]
fn the_pod_network_works_with_wireguard() -> Result<()> {
    run_pod_network_tests(Vm::new(TIMEOUT), "::in_vm::with_wireguard")
}

#[test]
fn the_pod_network_refuses_a_kernel_without_wireguard() -> Result<()> {
    let config = tempfile::NamedTempFile::new()?;
    std::fs::write(&config, "blacklist wireguard\n")?;
    let vm = Vm::new(TIMEOUT).with_file(config.path(), "/etc/modprobe.d/wireguard.conf");
    run_pod_network_tests(vm, "::in_vm::without_wireguard")
}

#[test]
fn project_quotas_limit_directories_on_xfs_and_ext4() -> Result<()> {
    let tests = ["project_quotas::", "reflink::", "freezer::"];
    Vm::new(TIMEOUT)
        .with_programs(&["mount", "umount", "mkfs.ext4", "mkfs.xfs"])
        .with_file("/etc/mke2fs.conf", "/etc/mke2fs.conf")
        .with_modules(&["kernel/fs/xfs", "kernel/fs/quota"])
        .run_suites(&[(find_test_binary("src/foundation/host/src/lib.rs")?, &tests)])
}

#[test]
fn secrets_are_not_swapped() -> Result<()> {
    let tests = ["cgroups::swap_guard::in_vm::"];
    Vm::new(TIMEOUT).run_suites(&[(find_test_binary("src/foundation/host/src/lib.rs")?, &tests)])
}

#[test]
fn the_software_watchdog_works() -> Result<()> {
    let tests = ["watchdog::in_vm::"];
    Vm::new(TIMEOUT)
        .with_modules(&["kernel/drivers/watchdog"])
        .run_suites(&[(find_test_binary("src/foundation/host/src/lib.rs")?, &tests)])
}

#[test]
fn volumes_work_with_nfs_and_iscsi_servers_and_huge_pages() -> Result<()> {
    let tools = tempfile::tempdir()?;
    // The script `storage-tools` returns the path of an archive with the servers and clients of
    // NFS and iSCSI.
    let mut unpack = std::process::Command::new("tar");
    unpack.arg("-xf").arg(xtask::artefacts::storage_tools()?);
    anyhow::ensure!(unpack.current_dir(&tools).status()?.success());
    Vm::new(TIMEOUT)
        .with_programs(&["mount", "umount", "blkid", "mkfs.ext4", "fallocate"])
        .with_file("/etc/mke2fs.conf", "/etc/mke2fs.conf")
        .with_file(tools.path(), "/")
        .with_modules(&[
            "kernel/drivers/scsi",
            "kernel/fs/fscache",
            "kernel/fs/lockd",
            "kernel/fs/netfs",
            "kernel/fs/nfs",
            "kernel/fs/nfs_common",
            "kernel/fs/nfsd",
        ])
        .with_env("KONTIKI_TEST_IN_VM", "1")
        .run_suites(&[(
            find_test_binary("src/node/kubelet/src/lib.rs")?,
            &["::in_vm::"],
        )])
}
