//! Checks that the kernel has what pods need: modules and cgroup controllers. Changes nothing.

use std::io::Read;
use std::path::Path;

use kontiki_config::NetworkMode;

use super::{Found, failure, read, warning};

const KERNEL_MIN: (u32, u32) = (5, 10);
/// The files with the kernel's command line on Raspberry Pi OS and Ubuntu for it, the newer first.
const CMDLINE_FILES: [&str; 2] = ["/boot/firmware/cmdline.txt", "/boot/cmdline.txt"];

/// Checks the version and the modules. `mode` is that of the built-in pod network, if it is used.
pub(crate) fn modules(mode: Option<NetworkMode>) -> Found {
    let release = read("/proc/sys/kernel/osrelease").trim().to_owned();
    let lists =
        ["modules.builtin", "modules.dep"].map(|f| read(format!("/lib/modules/{release}/{f}")));
    let mut options = String::new();
    if let Ok(file) = std::fs::File::open("/proc/config.gz") {
        let _partly_known = flate2::read::GzDecoder::new(file).read_to_string(&mut options);
    }
    let is_loaded = |module: &str| Path::new("/sys/module").join(module).exists();
    check_modules(&release, mode, (&lists.concat(), &options), is_loaded)
}

/// `files` lists the files of modules, and `options` is the kernel's configuration. Either is empty
/// if it is not known.
fn check_modules(
    release: &str,
    mode: Option<NetworkMode>,
    (files, options): (&str, &str),
    is_loaded: impl Fn(&str) -> bool,
) -> Found {
    let mut needed = vec![
        ("overlay", "OVERLAY_FS"),
        ("nf_tables", "NF_TABLES"),
        ("nf_conntrack", "NF_CONNTRACK"),
        ("veth", "VETH"),
    ];
    if let Some(mode) = mode {
        needed.extend([("bridge", "BRIDGE"), ("br_netfilter", "BRIDGE_NETFILTER")]);
        needed.extend(match mode {
            NetworkMode::WireGuard => Some(("wireguard", "WIREGUARD")),
            NetworkMode::HostGw => None,
            _ => Some(("vxlan", "VXLAN")),
        });
    }
    needed.retain(|(module, option)| {
        let is_set_to = |value| options.contains(&format!("\nCONFIG_{option}={value}"));
        // A container does not see the files from which its host loads modules.
        let may_load = files.is_empty() && is_set_to('m');
        !(files.contains(&format!("/{module}.ko"))
            || is_set_to('y')
            || may_load
            || is_loaded(module))
    });
    let missing = Vec::from_iter(needed.iter().map(|(module, _)| *module)).join(", ");
    let mut numbers = release
        .split(['.', '-'])
        .map(|n| n.parse::<u32>().unwrap_or_default());
    let version = (
        numbers.next().unwrap_or_default(),
        numbers.next().unwrap_or_default(),
    );
    match (missing.is_empty(), files.is_empty() && options.is_empty()) {
        (false, false) => failure(format!(
            "the kernel {release} lacks {missing}; install its extra modules (Ubuntu: linux-modules-extra-{release}, RHEL: kernel-modules-extra), or a standard kernel"
        )),
        _ if version < KERNEL_MIN => warning(format!(
            "{release} is older than {}.{}; install a newer kernel",
            KERNEL_MIN.0, KERNEL_MIN.1
        )),
        (false, true) => warning(format!(
            "{release} has no list of its modules, so it may lack {missing}"
        )),
        (true, _) => Ok(format!("{release}, with all modules")),
    }
}

/// Checks the cgroup controllers.
pub(crate) fn cgroups() -> Found {
    let cmdline = CMDLINE_FILES
        .into_iter()
        .find(|file| Path::new(file).exists());
    check_cgroups(
        &read("/sys/fs/cgroup/cgroup.controllers"),
        &read("/proc/cgroups"),
        cmdline,
    )
}

/// `unified` has the controllers of cgroup v2, and `all` is `/proc/cgroups`.
fn check_cgroups(unified: &str, all: &str, cmdline_file: Option<&str>) -> Found {
    let is_enabled = |name: &&str| match unified.trim() {
        "" => all
            .lines()
            .any(|line| line.split('\t').next() == Some(name) && line.ends_with('1')),
        names => names.split(' ').any(|found| found == *name),
    };
    let mut missing = vec!["cpu", "memory", "pids"];
    missing.retain(|name| !is_enabled(name));
    if missing.is_empty() {
        return match unified.trim() {
            "" => warning(
                "v1, without swap and pressure metrics; systemd.unified_cgroup_hierarchy=1 turns v2 on",
            ),
            _ => Ok("v2".into()),
        };
    }
    let mut arguments = Vec::from_iter(missing.iter().map(|name| format!("cgroup_enable={name}")));
    if cmdline_file.is_some() && missing.contains(&"memory") {
        arguments.push("cgroup_memory=1".into());
    }
    let (missing, arguments) = (missing.join(" and "), arguments.join(" "));
    failure(match cmdline_file {
        Some(file) => format!(
            "the cgroup controller {missing} is off; append `{arguments}` to the one line of {file}, and reboot"
        ),
        // Only the kernels of boards know `cgroup_enable`.
        None => format!(
            "the cgroup controller {missing} is off; remove cgroup_disable from the kernel's command line, or on a board add `{arguments}` to it, and reboot"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::Severity::{Failed, Warning};

    #[test]
    fn a_missing_cgroup_controller_fails() {
        let severity = |unified, all| check_cgroups(unified, all, None).err().map(|(s, _)| s);
        assert_eq!(severity("cpuset cpu io memory pids\n", ""), None);
        assert_eq!(severity("cpuset io memory pids\n", ""), Some(Failed));
        assert_eq!(
            severity("", "cpu\t1\t1\t1\nmemory\t2\t1\t1\npids\t3\t1\t1\n"),
            Some(Warning)
        );
        assert_eq!(
            severity("", "cpu\t1\t1\t1\nmemory\t0\t1\t0\npids\t3\t1\t1\n"),
            Some(Failed)
        );
        let on_board = check_cgroups("cpuset cpu io pids\n", "", Some(CMDLINE_FILES[0]));
        let remedy =
            "`cgroup_enable=memory cgroup_memory=1` to the one line of /boot/firmware/cmdline.txt";
        assert!(
            on_board
                .expect_err("no memory controller")
                .1
                .contains(remedy)
        );
    }

    #[test]
    fn a_module_fails_only_if_it_is_known_to_be_missing() {
        let severity = |release, mode, known| {
            let found = check_modules(release, Some(mode), known, |module| module != "vxlan");
            found.err().map(|(severity, _)| severity)
        };
        let (vxlan, as_module) = (NetworkMode::Vxlan, "\nCONFIG_VXLAN=m");
        assert_eq!(severity("6.1.0", vxlan, ("net/vxlan.ko.xz", "")), None);
        assert_eq!(severity("6.1.0", vxlan, ("", "")), Some(Warning));
        assert_eq!(severity("6.1.0", vxlan, ("", as_module)), None);
        assert_eq!(
            severity("6.1.0", vxlan, ("net/tun.ko", as_module)),
            Some(Failed)
        );
        assert_eq!(severity("5.4.0", vxlan, ("net/tun.ko", "")), Some(Failed));
        assert_eq!(
            severity("6.1.0", NetworkMode::HostGw, ("net/tun.ko", "")),
            None
        );
    }
}
