//! The programs that tests of network storage run in a virtual machine.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;

use super::archive::{ARCHIVE, cached};
use super::debian::{find_one, unpack, with_libraries};
use crate::process::{Run, command};

const PACKAGES: &str = "nfs-common nfs-kernel-server rpcbind open-iscsi tgt udev";
const PROGRAMS: &str =
    "mount.nfs exportfs rpc.mountd rpc.nfsd rpcbind iscsiadm iscsid tgtd tgtadm udevadm";
const LIBRARY_DIR: &str = "usr/lib/x86_64-linux-gnu";

/// An archive with the servers and clients of NFS and iSCSI, udev and their libraries, laid out as
/// the root of a virtual machine. If they were installed, their services would start at each boot.
pub fn storage_tools() -> Result<String> {
    cached("storage-tools", include_str!("storage_tools.rs"), build)
}

fn build(work: &Path) -> Result<()> {
    let (all, root) = (work.join("all"), work.join("root"));
    let packages = Vec::from_iter(PACKAGES.split(' '));
    unpack(&with_libraries(&packages, |name| name == "libc6")?, &all)?;
    let copy = |from: &Path, dir: &str| {
        fs::create_dir_all(root.join(dir))?;
        command("cp", "-L").arg(from).arg(root.join(dir)).run()
    };
    let library_path = [all.join("lib/x86_64-linux-gnu"), all.join(LIBRARY_DIR)];
    let library_path = std::env::join_paths(library_path)?;
    for name in PROGRAMS.split(' ') {
        let program = find_one(&all, &format!("-type f -path *bin/{name}"))?;
        copy(&program, "sbin")?;
        let mut ldd = command("ldd", "");
        let libraries = ldd.arg(program).env("LD_LIBRARY_PATH", &library_path);
        for line in libraries.read()?.lines() {
            if let [_, "=>", path, _] = line.split_whitespace().collect::<Vec<_>>()[..] {
                copy(Path::new(path), LIBRARY_DIR)?;
            }
        }
    }
    command("chmod", "-R 755 sbin").current_dir(&root).run()?;
    symlink("udevadm", root.join("sbin/systemd-udevd"))?;
    let rules = find_one(&all, "-name 60-persistent-storage.rules")?;
    copy(&rules, "etc/udev/rules.d")?;
    copy(&find_one(&all, "-path */etc/netconfig")?, "etc")?;
    let mut tar = command("tar", &format!("-C root -cf {ARCHIVE} ."));
    tar.current_dir(work).run()
}
