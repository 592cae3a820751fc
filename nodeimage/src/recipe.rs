//! The recipe of the image: Debian packages, and the files that are taken from each.
//!
//! Paths are those after the merge of `/bin`, `/sbin` and `/lib` into `/usr`.

use kontiki_base::Architecture;

/// The Debian release that the packages come from.
pub const STABLE: &str = "trixie";
/// The release for the container runtime, of which the stable one has only version 1.
pub const TESTING: &str = "forky";

/// The program that sets up dm-verity. It is in the initramfs only.
pub const DMSETUP_PATH: &str = "/usr/sbin/dmsetup";
/// The program that links GRUB. It runs during the build only.
pub const GRUB_MKIMAGE_PATH: &str = "/usr/bin/grub-mkimage";

/// The package with the static library that the runc for hosts is linked with.
pub const SECCOMP_PACKAGE: &str = "libseccomp-dev";

/// The library directory of an architecture.
pub fn library_dir(architecture: Architecture) -> String {
    format!("/usr/lib/{}-linux-gnu", architecture.machine())
}

/// The name of a program of the GNU toolchain for an architecture, on a machine of any.
pub fn tool(architecture: Architecture, name: &str) -> String {
    format!("{}-linux-gnu-{name}", architecture.machine())
}

/// An architecture in the names of programs for UEFI.
pub fn efi_suffix(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::Amd64 => "x64",
        Architecture::Arm64 => "aa64",
    }
}

/// A package with the files that are taken from it. A `/` at the end denotes a directory, and
/// `LIB` at the start the [`library_dir`].
#[derive(Clone, Copy, Debug)]
pub struct Package {
    /// The name in Debian.
    pub name: &'static str,
    /// The release.
    pub release: &'static str,
    /// The files; empty for packages that only provide libraries.
    pub files: &'static [&'static str],
}

const fn package(name: &'static str, files: &'static [&'static str]) -> Package {
    Package {
        name,
        release: STABLE,
        files,
    }
}

const fn newer_package(name: &'static str, files: &'static [&'static str]) -> Package {
    Package {
        release: TESTING,
        ..package(name, files)
    }
}

/// All packages except the kernel.
pub fn packages(architecture: Architecture) -> impl Iterator<Item = Package> {
    let libraries = LIBRARY_PACKAGES.split_whitespace().chain([SECCOMP_PACKAGE]);
    let own = AMD64
        .into_iter()
        .filter(move |_| architecture == Architecture::Amd64);
    let with_files = RUNTIME.into_iter().chain(SYSTEM).chain(own);
    with_files.chain(libraries.map(|name| package(name, &[])))
}

/// The container runtime. A release has the same versions for hosts.
pub const RUNTIME: [Package; 3] = [
    newer_package(
        "containerd",
        &[
            "/usr/bin/containerd",
            "/usr/bin/containerd-shim-runc-v2",
            "/usr/bin/ctr",
        ],
    ),
    newer_package("runc", &["/usr/sbin/runc"]),
    newer_package(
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
];

const SYSTEM: [Package; 23] = [
    package("crun", &["/usr/bin/crun"]),
    package("nftables", &["/usr/sbin/nft"]),
    // Used by the CNI plugin `portmap`.
    package("iptables", &["/usr/sbin/xtables-nft-multi", "LIB/xtables/"]),
    package("kmod", &["/usr/bin/kmod", "/usr/lib/modprobe.d/"]),
    package("ca-certificates", &["/usr/share/ca-certificates/"]),
    package("netbase", &["/etc/protocols", "/etc/services"]),
    // Disks. udev has no rules that rename network links.
    package("dmsetup", &[DMSETUP_PATH]),
    package(
        "udev",
        &[
            "/usr/bin/udevadm",
            "/usr/lib/systemd/systemd-udevd",
            "/usr/lib/udev/ata_id",
            "/usr/lib/udev/scsi_id",
            "/usr/lib/udev/rules.d/60-persistent-storage.rules",
            "/usr/lib/udev/rules.d/80-drivers.rules",
        ],
    ),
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
    package(
        "xfsprogs",
        &[
            "/usr/sbin/mkfs.xfs",
            "/usr/sbin/xfs_growfs",
            "/usr/sbin/xfs_repair",
        ],
    ),
    package("mount", &["/usr/bin/mount", "/usr/bin/umount"]),
    // Longhorn runs the host's `fstrim`.
    package("util-linux", &["/usr/sbin/blkid", "/usr/sbin/fstrim"]),
    package(
        "open-iscsi",
        &[
            "/usr/sbin/iscsiadm",
            "/usr/sbin/iscsid",
            "/etc/iscsi/iscsid.conf",
        ],
    ),
    package("cryptsetup-bin", &["/usr/sbin/cryptsetup"]),
    package(
        "systemd-cryptsetup",
        &[
            "/usr/bin/systemd-cryptenroll",
            "LIB/cryptsetup/libcryptsetup-token-systemd-tpm2.so",
        ],
    ),
    // The boot loader, and the stub of unified kernel images.
    package("systemd-boot-efi", &["/usr/lib/systemd/boot/efi/"]),
    // The firmware of network cards and storage adapters.
    package("firmware-bnx2", &["/usr/lib/firmware/"]),
    package("firmware-bnx2x", &["/usr/lib/firmware/"]),
    package("firmware-qlogic", &["/usr/lib/firmware/qed/"]),
    package("firmware-realtek", &["/usr/lib/firmware/rtl_nic/"]),
    package("firmware-intel-misc", &["/usr/lib/firmware/intel/ice/ddp/"]),
    package(
        "firmware-misc-nonfree",
        &["/usr/lib/firmware/tigon/", "/usr/lib/firmware/cxgb4/"],
    ),
    package("firmware-linux-free", &["/usr/lib/firmware/isci/"]),
];

const AMD64: [Package; 4] = [
    // The boot loader for a BIOS.
    package("grub-pc-bin", &["/usr/lib/grub/i386-pc/"]),
    package("grub-common", &[GRUB_MKIMAGE_PATH]),
    // The firmware of the graphics drivers.
    package("firmware-amd-graphics", &["/usr/lib/firmware/amdgpu/"]),
    package(
        "firmware-intel-graphics",
        &["/usr/lib/firmware/i915/", "/usr/lib/firmware/xe/"],
    ),
];

/// The packages of the libraries that the programs need.
const LIBRARY_PACKAGES: &str = "libacl1 libaudit1 libblkid1 libbsd0 libc6 libcap-ng0 libcap2 libcom-err2 libcrypt1 \
    libcryptsetup12 libdevmapper1.02.1 libedit2 libext2fs2t64 libgcc-s1 libgmp10 libinih1 libisns0t64 libjansson4 \
    libjson-c5 libkmod2 liblzma5 libmd0 libmnl0 libmount1 libnetfilter-conntrack3 libnfnetlink0 libnftables1 libnftnl11 \
    libopeniscsiusr libpam0g libpcre2-8-0 libpopt0 libseccomp2 libselinux1 libssl3t64 libstdc++6 libsystemd-shared \
    libsystemd0 libtinfo6 libtss2-esys-3.0.2-0t64 libtss2-mu-4.0.1-0t64 libtss2-rc0t64 libtss2-sys1t64 \
    libtss2-tcti-device0t64 libudev1 liburcu8t64 libuuid1 libxtables12 libyajl2 libzstd1 zlib1g";

/// Libraries that systemd's programs load at run time, so that no ELF header names them.
pub const LOADED_LIBRARIES: [&str; 5] = [
    "libkmod.so.2",
    "libtss2-esys.so.0",
    "libtss2-mu.so.0",
    "libtss2-rc.so.0",
    "libtss2-tcti-device.so.0",
];

/// The directories of kernel modules that a node has no use for. They are half of the size.
const OMITTED_MODULES: &str = "drivers/accel drivers/accessibility drivers/android drivers/atm drivers/bluetooth \
    drivers/comedi drivers/firewire drivers/gpu drivers/hid/amd-sfh-hid drivers/hid/i2c-hid \
    drivers/hid/intel-ish-hid drivers/hid/surface-hid drivers/hwtracing drivers/iio drivers/infiniband \
    drivers/input/gameport drivers/input/joystick drivers/input/misc drivers/input/mouse drivers/input/tablet \
    drivers/input/touchscreen drivers/isdn drivers/media drivers/memstick drivers/mtd/chips drivers/mtd/devices \
    drivers/mtd/lpddr drivers/mtd/maps drivers/mtd/nand drivers/mtd/spi-nor drivers/mtd/ubi drivers/net/arcnet \
    drivers/net/can drivers/net/fddi drivers/net/hamradio drivers/net/hippi drivers/net/ieee802154 drivers/net/plip \
    drivers/net/wan drivers/net/wireless drivers/net/wwan drivers/nfc drivers/platform drivers/slimbus \
    drivers/soundwire drivers/staging drivers/usb/atm drivers/usb/gadget drivers/usb/image drivers/video drivers/w1 \
    fs/adfs fs/affs fs/afs fs/bcachefs fs/befs fs/bfs fs/coda fs/ecryptfs fs/efs fs/f2fs fs/freevxfs fs/gfs2 fs/hfs \
    fs/hfsplus fs/hpfs fs/jffs2 fs/jfs fs/minix fs/nilfs2 fs/ocfs2 fs/omfs fs/orangefs fs/qnx4 fs/qnx6 fs/reiserfs \
    fs/romfs fs/sysv fs/ubifs fs/ufs net/6lowpan net/appletalk net/atm net/ax25 net/batman-adv net/bluetooth net/can \
    net/dccp net/ieee802154 net/lapb net/mac80211 net/mac802154 net/netrom net/nfc net/phonet net/rds net/rose \
    net/rxrpc net/smc net/tipc net/wireless sound";
/// Those that only the chips of boards need.
const BOARD_MODULES: &str = "drivers/input/keyboard drivers/power drivers/usb/dwc3";

/// The kernel modules of an architecture. Each list is separated by spaces.
#[derive(Clone, Debug)]
pub struct Modules {
    /// The directories that are left out.
    pub omitted: String,
    /// Modules in those that are taken nevertheless, with the modules that they need.
    pub kept: &'static str,
    /// What the initramfs loads if the machine has a device for it: names, and directories.
    pub for_disks: String,
}

/// The kernel modules of an architecture.
pub fn modules(architecture: Architecture) -> Modules {
    match architecture {
        Architecture::Amd64 => Modules {
            omitted: format!("{OMITTED_MODULES} {BOARD_MODULES}"),
            kept: "amdgpu i915 xe",
            for_disks: format!(
                "{DISK_MODULES} arcmsr fnic isci mmc_block sdhci-acpi sdhci-pci sha256-ssse3 vmd vmw_pvscsi ehci-pci xhci-pci"
            ),
        },
        // The disk of a board can depend on a clock, a regulator and a PHY, which can be on I2C.
        Architecture::Arm64 => Modules {
            omitted: OMITTED_MODULES.to_owned(),
            kept: "",
            for_disks: format!(
                "{DISK_MODULES} ahci_dwc ahci_platform hisi_sas_v3_hw sha2-ce drivers/gpio drivers/i2c/busses drivers/mfd \
                 drivers/mmc/host drivers/nvmem drivers/pci/controller drivers/phy drivers/regulator drivers/reset \
                 drivers/usb/dwc2 drivers/usb/dwc3 drivers/usb/host"
            ),
        },
    }
}

/// The kernel modules that the initramfs always loads. Those that are built in are skipped.
pub const INITRAMFS_MODULES: &str = "dm-verity squashfs overlay efivarfs";
/// The modules that it loads for the ISO.
pub const ISO_MODULES: &str = "loop isofs";
/// The drivers of disks on both architectures.
const DISK_MODULES: &str = "virtio_mmio virtio_blk virtio_scsi xen-blkfront hv_vmbus hv_storvsc ata_piix ata_generic \
    ahci nvme megaraid_sas mpt3sas mpi3mr mptsas mptspi hpsa smartpqi aacraid mvsas pm80xx lpfc qla2xxx usb-storage uas \
    sd_mod sr_mod";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_unique_and_paths_are_merged() {
        for architecture in Architecture::ALL {
            let mut names: Vec<&str> = packages(architecture).map(|p| p.name).collect();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), packages(architecture).count());
            for file in packages(architecture).flat_map(|p| p.files) {
                let known = ["/usr/", "/etc/", "LIB/"]
                    .iter()
                    .any(|d| file.starts_with(d));
                assert!(known, "{file}");
            }
        }
    }
}
