//! The recipe of the image: Debian packages, and the files that are taken from each.
//!
//! Paths are those after the merge of `/bin`, `/sbin` and `/lib` into `/usr`.

/// The Debian release that the packages come from.
pub const RELEASE: &str = "bookworm";
/// The architecture in Debian's terms.
pub const ARCHITECTURE: &str = "amd64";
/// The library directory of the architecture.
pub const LIBRARY_DIR: &str = "/usr/lib/x86_64-linux-gnu";
/// The default metapackage, which depends on the newest kernel. This one has the drivers for clouds
/// and virtual machines; `linux-image-amd64` has all drivers.
pub const KERNEL_METAPACKAGE: &str = "linux-image-cloud-amd64";

/// The program that sets up dm-verity. It is in the initramfs only.
pub const DMSETUP_PATH: &str = "/usr/sbin/dmsetup";

/// A package with the files that are taken from it. A `/` at the end denotes a directory.
#[derive(Clone, Copy, Debug)]
pub struct Package {
    /// The name in Debian.
    pub name: &'static str,
    /// The files; empty for packages that only provide libraries.
    pub files: &'static [&'static str],
}

const fn package(name: &'static str, files: &'static [&'static str]) -> Package {
    Package { name, files }
}

/// All packages except the kernel.
pub const PACKAGES: [Package; 41] = [
    // Containers and their network.
    package(
        "containerd",
        &[
            "/usr/bin/containerd",
            "/usr/bin/containerd-shim-runc-v2",
            "/usr/bin/ctr",
        ],
    ),
    package("runc", &["/usr/sbin/runc"]),
    package(
        "containernetworking-plugins",
        &[
            "/usr/lib/cni/bandwidth",
            "/usr/lib/cni/bridge",
            "/usr/lib/cni/host-device",
            "/usr/lib/cni/host-local",
            "/usr/lib/cni/ipvlan",
            "/usr/lib/cni/loopback",
            "/usr/lib/cni/macvlan",
            "/usr/lib/cni/portmap",
            "/usr/lib/cni/static",
            "/usr/lib/cni/tuning",
        ],
    ),
    package("nftables", &["/usr/sbin/nft"]),
    package("conntrack", &["/usr/sbin/conntrack"]),
    // Used by the CNI plugin `portmap`.
    package(
        "iptables",
        &[
            "/usr/sbin/xtables-nft-multi",
            "/usr/lib/x86_64-linux-gnu/xtables/",
        ],
    ),
    // The machine.
    package("dmsetup", &[DMSETUP_PATH]),
    package("kmod", &["/usr/bin/kmod", "/usr/lib/modprobe.d/"]),
    package(
        "e2fsprogs",
        &[
            "/usr/sbin/e2fsck",
            "/usr/sbin/mke2fs",
            "/usr/sbin/mkfs.ext4",
            "/usr/sbin/resize2fs",
            "/etc/mke2fs.conf",
        ],
    ),
    package("ca-certificates", &["/usr/share/ca-certificates/"]),
    package("netbase", &["/etc/protocols", "/etc/services"]),
    // The boot loader and the stub of unified kernel images.
    package("systemd-boot-efi", &["/usr/lib/systemd/boot/efi/"]),
    // Libraries.
    package("libblkid1", &[]),
    package("libbsd0", &[]),
    package("libc6", &[]),
    package("libcom-err2", &[]),
    package("libdevmapper1.02.1", &[]),
    package("libedit2", &[]),
    package("libext2fs2", &[]),
    package("libgcc-s1", &[]),
    package("libgmp10", &[]),
    package("libip4tc2", &[]),
    package("libip6tc2", &[]),
    package("libjansson4", &[]),
    package("liblzma5", &[]),
    package("libmd0", &[]),
    package("libmnl0", &[]),
    package("libnetfilter-conntrack3", &[]),
    package("libnfnetlink0", &[]),
    package("libnftables1", &[]),
    package("libnftnl11", &[]),
    package("libpcre2-8-0", &[]),
    package("libseccomp2", &[]),
    package("libselinux1", &[]),
    package("libssl3", &[]),
    package("libstdc++6", &[]),
    package("libtinfo6", &[]),
    package("libudev1", &[]),
    package("libuuid1", &[]),
    package("libxtables12", &[]),
    package("libzstd1", &[]),
];

/// The kernel modules that the initramfs loads, in this order, to mount the root file system.
/// Modules that are built into the kernel, and those for absent hardware, are skipped.
pub const INITRAMFS_MODULES: [&str; 24] = [
    "virtio_pci",
    "virtio_mmio",
    "virtio_blk",
    "virtio_scsi",
    "xen-blkfront",
    "hv_storvsc",
    "vmw_pvscsi",
    "ata_piix",
    "ata_generic",
    "ahci",
    "nvme",
    "megaraid_sas",
    "mpt3sas",
    "xhci-pci",
    "ehci-pci",
    "usb_storage",
    "uas",
    "sd_mod",
    "sr_mod",
    "isofs",
    "loop",
    "dm-verity",
    "squashfs",
    "overlay",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_unique_and_paths_are_merged() {
        let mut names: Vec<&str> = PACKAGES.iter().map(|p| p.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), PACKAGES.len());
        for file in PACKAGES.iter().flat_map(|p| p.files) {
            let known = ["/usr/", "/etc/"].iter().any(|d| file.starts_with(d));
            assert!(known, "{file}");
        }
    }
}
