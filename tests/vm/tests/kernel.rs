//! Runs tests that need kernel features which the host may lack in a virtual machine: the tests of
//! `ipvs-rs`, the service proxy's network tests with IPVS, and the tests of WireGuard and of
//! project quotas.

use std::time::Duration;

use anyhow::Result;
use kontiki_vm::{Vm, find_test_binary};

/// The suites take a tenth of this on an idle host.
const TIMEOUT: Duration = Duration::from_secs(1150);
const IPVS: &str = "src/foundation/ipvs/tests/kernel/main.rs";
const PROXY: &str = "src/network/proxy/tests/netns/main.rs";

fn ipvs_vm() -> Vm {
    Vm::new(TIMEOUT)
        .with_programs(&["ip", "nft", "nsenter", "conntrack", "bird"])
        .with_env("KONTIKI_PROXY_MODE", "ipvs")
        // The proxy's large tests run at a tenth of their size, because the virtual machine is
        // slow.
        .with_env("KONTIKI_TEST_SIZE_DIVISOR", "10")
}

/// The proxy's other tests take minutes under emulation, and are in [`long`].
#[test]
fn tests_of_ipvs_pass() -> Result<()> {
    ipvs_vm().run_suites(&[
        (find_test_binary(IPVS)?, &[]),
        (find_test_binary(PROXY)?, &["services::"]),
    ])
}

mod long {
    use super::{PROXY, TIMEOUT, Vm, find_test_binary, ipvs_vm};

    #[test]
    fn all_tests_of_the_proxy_pass_with_ipvs() -> anyhow::Result<()> {
        ipvs_vm().run_suites(&[(find_test_binary(PROXY)?, &[])])
    }

    #[test]
    fn the_pod_network_works_with_wireguard() -> anyhow::Result<()> {
        let plugins = ["bridge", "host-local", "loopback", "portmap"]
            .map(|name| format!("/usr/lib/cni/{name}"));
        let vm = plugins
            .iter()
            .fold(Vm::new(TIMEOUT), |vm, path| vm.with_file(path, path));
        vm.with_programs(&["ip", "nft", "nsenter"])
            .with_env("KONTIKI_TEST_HAS_WIREGUARD", "1")
            .run_suites(&[(
                find_test_binary("src/network/network/tests/pod_network/main.rs")?,
                &["wireguard::"],
            )])
    }

    #[test]
    fn project_quotas_limit_directories_on_xfs_and_ext4() -> anyhow::Result<()> {
        let tests = ["project_quotas::", "reflink::", "freezer::"];
        Vm::new(TIMEOUT)
            .with_programs(&["mount", "umount", "mkfs.ext4", "mkfs.xfs"])
            .with_file("/etc/mke2fs.conf", "/etc/mke2fs.conf")
            .with_modules(&["kernel/fs/xfs", "kernel/fs/quota"])
            .with_env("KONTIKI_TEST_HAS_QUOTAS", "1")
            .run_suites(&[(find_test_binary("src/foundation/host/src/lib.rs")?, &tests)])
    }

    #[test]
    fn volumes_work_with_nfs_and_iscsi_servers_and_huge_pages() -> anyhow::Result<()> {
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
}
