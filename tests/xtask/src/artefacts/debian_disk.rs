//! A Debian system with systemd, for virtual machines.

use std::fs;

use anyhow::Result;
use tempfile::TempDir;

use super::debian::find_one;
use crate::cache_dir;
use crate::process::{Run, command};

/// The TCP port on which the system runs each connection's input in a shell of root.
pub const SHELL_PORT: u16 = 2323;
/// A base system with a runtime and network tools of its own, and what the package of Kontiki
/// depends on, as the machines reach no mirror.
const PACKAGES: &str = "systemd-sysv,udev,dbus,procps,linux-image-cloud-amd64,tiny-initramfs,containerd,runc,\
containernetworking-plugins,nftables,conntrack,iproute2,ca-certificates";
/// What other distributions run by default. Only AppArmor is on until a test starts the others.
const HOST_SERVICES: &str = "apparmor,firewalld,network-manager,systemd-resolved,selinux-policy-default,policycoreutils,dnf";
/// Runs in the new system. The network is configured by the kernel argument `ip=`.
const CUSTOMIZE: &str = r#"
set -e
mktirfs -o /boot/initrd -M no -m no --include-modules=virtio_pci,virtio_blk "$(ls /lib/modules)"
cd /etc/systemd/system
printf '[Socket]\nListenStream=PORT\nAccept=yes\n[Install]\nWantedBy=sockets.target\n' >shell.socket
printf '[Service]\nExecStart=-/bin/sh\nStandardInput=socket\n' >shell@.service
systemctl enable shell.socket systemd-networkd systemd-network-generator
systemctl disable firewalld NetworkManager systemd-resolved
rm -f /etc/hostname /etc/resolv.conf
echo 'nameserver 192.0.2.254' >/etc/resolv.conf
# The labels of SELinux take effect with the kernel argument `security=selinux`.
setfiles -e /proc -e /sys -e /dev /etc/selinux/default/contexts/files/file_contexts /
"#;

/// A directory with `vmlinuz`, `initrd` and the ext4 file system `root`. Building it requires root.
pub fn debian_disk() -> Result<String> {
    let cache = cache_dir("vm")?;
    let result = cache.join("debian-2");
    if !result.exists() {
        let work = TempDir::with_prefix_in("new.", &cache)?;
        let (tree, files) = (work.path().join("tree"), work.path().join("files"));
        command("mmdebstrap", "--quiet --variant=apt")
            .arg(format!("--include={PACKAGES},{HOST_SERVICES}"))
            .env("SCRIPT", CUSTOMIZE.replace("PORT", &SHELL_PORT.to_string()))
            .arg(r#"--customize-hook=chroot "$1" sh -c "$SCRIPT""#)
            .arg("bookworm")
            .arg(&tree)
            .run()?;
        fs::create_dir(&files)?;
        let kernel = find_one(&tree.join("boot"), "-name vmlinuz-*")?;
        fs::copy(kernel, files.join("vmlinuz"))?;
        fs::copy(tree.join("boot/initrd"), files.join("initrd"))?;
        let mut mkfs = command("/sbin/mkfs.ext4", "-q -d");
        mkfs.arg(&tree).arg(files.join("root")).arg("8G").run()?;
        fs::rename(files, &result)?;
    }
    Ok(result.display().to_string())
}
