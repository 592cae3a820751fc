//! Generates containerd's configuration file from the node's paths and options and from the
//! detected restrictions of the host.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use kontiki_host::command::{self, find_program};

use crate::error::Error;
use crate::handlers::{self, Handlers, RUNC, toml_string};
use crate::shim;

/// Paths and options of the containerd that this node runs.
#[derive(Clone, Debug)]
pub struct ContainerdConfig {
    /// Images, snapshots and metadata; persistent.
    pub root_dir: PathBuf,
    /// Run-time state; need not survive a reboot.
    pub state_dir: PathBuf,
    /// The socket that serves CRI.
    pub socket: PathBuf,
    /// Containerd's own log file.
    pub log_file: PathBuf,
    /// The configuration file; rewritten at each start.
    pub config_file: PathBuf,
    /// The pause image.
    pub sandbox_image: String,
    /// The directory of CNI network configurations.
    pub cni_conf_dir: PathBuf,
    /// The directory of CNI plugins.
    pub cni_bin_dir: PathBuf,
    /// Registry mirrors and certificates as `NAME/hosts.toml`. Containerd reads the directory at
    /// every pull; it need not exist.
    pub registries_dir: PathBuf,
    /// The containerd binary.
    pub binary: PathBuf,
    /// The runtimes other than the runc in the `PATH`.
    pub handlers: Handlers,
    /// The runtime of pods without a RuntimeClass. Without one, it is chosen at the start.
    pub default_handler: Option<String>,
    /// The parent of containerd's own cgroup; empty to stay in the cgroup of the calling process.
    pub cgroup_parent: String,
    /// Whether the network namespaces of pods are in `/var/run/netns`, where add-ons such as Multus
    /// and Istio look for them, instead of the state directory.
    pub uses_host_netns_dir: bool,
    /// Whether another supervisor runs containerd; this crate then only waits for its socket.
    pub is_externally_managed: bool,
}

impl ContainerdConfig {
    /// The defaults for a data directory and a directory for run-time state.
    pub fn new(data_dir: &Path, run_dir: &Path) -> ContainerdConfig {
        ContainerdConfig {
            root_dir: data_dir.join("containerd"),
            state_dir: run_dir.join("containerd"),
            socket: run_dir.join("containerd.sock"),
            log_file: data_dir.join("containerd.log"),
            config_file: data_dir.join("containerd.toml"),
            sandbox_image: crate::pause::IMAGE.to_owned(),
            cni_conf_dir: data_dir.join("cni/net.d"),
            cni_bin_dir: PathBuf::from("/usr/lib/cni"),
            registries_dir: PathBuf::from("/etc/kontiki/registries"),
            binary: find_program("containerd", &command::search_path())
                .unwrap_or_else(|| PathBuf::from("/usr/bin/containerd")),
            handlers: Handlers::new(),
            default_handler: None,
            cgroup_parent: String::new(),
            uses_host_netns_dir: false,
            is_externally_managed: false,
        }
    }

    /// The file with the process ID of the containerd that this crate started.
    pub fn pid_file(&self) -> PathBuf {
        self.state_dir.with_extension("pid")
    }

    /// The directory of Kontiki's shim.
    pub fn shim_dir(&self) -> PathBuf {
        self.root_dir.join("kontiki-shim")
    }

    /// The directory that has a file for each imported name, with the image's name and digest.
    pub fn imports_dir(&self) -> PathBuf {
        self.root_dir.with_file_name("imported-images")
    }

    /// Checks that the runtimes exist.
    ///
    /// # Errors
    /// The message names the setting to change.
    pub fn check_handlers(&self) -> Result<(), Error> {
        if let Some((name, file)) = self
            .handlers
            .iter()
            .find(|(_, f)| !handlers::is_executable(f))
        {
            let (name, binary) = (name.clone(), file.clone());
            return Err(Error::HandlerMissing { name, binary });
        }
        let name = self.default_handler.as_deref().unwrap_or(RUNC);
        if name == RUNC || self.handlers.contains_key(name) {
            return Ok(());
        }
        let known = [RUNC.to_owned()].into_iter();
        Err(Error::DefaultHandlerUnknown {
            name: name.to_owned(),
            known: known.chain(self.handlers.keys().cloned()).collect(),
        })
    }

    /// The `PATH` for containerd. Its own directory comes first, so that it runs the shim and the
    /// runc that were installed with it.
    pub fn search_path(&self) -> OsString {
        let common = command::search_path();
        let binary_dir = self.binary.parent().map(Path::to_owned);
        // A system directory is not moved to the front, so that a runc in /usr/local keeps its
        // precedence. With the programs of the release, it has to be.
        let is_system = |dir: &PathBuf| ["/usr/sbin", "/usr/bin"].map(Path::new).contains(&&**dir);
        let binary_dir = binary_dir.filter(|dir| {
            dir.is_absolute() && (!is_system(dir) || command::bundled_dir().is_some())
        });
        let dirs = binary_dir.into_iter().chain(std::env::split_paths(&common));
        std::env::join_paths(dirs).unwrap_or(common)
    }
}

/// Restrictions of the host that containerd's configuration depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "the restrictions are independent"
)]
pub struct HostRestrictions {
    /// SELinux is enabled, so containers need labels.
    pub selinux_enabled: bool,
    /// AppArmor profiles cannot be loaded.
    pub apparmor_unavailable: bool,
    /// The process lacks the capability to lower `oom_score_adj`.
    pub oom_score_restricted: bool,
    /// The image store is on an overlay file system, on which overlayfs cannot create snapshots.
    pub root_is_overlay: bool,
}

const CAP_SYS_RESOURCE_BIT: u32 = 24;
const OVERLAYFS_MAGIC: u64 = 0x794c_7630;

impl HostRestrictions {
    /// Detects the restrictions of this host. `root` is containerd's root, which need not exist
    /// yet.
    pub fn detect(root: &Path) -> HostRestrictions {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let apparmor = Path::new("/sys/kernel/security/apparmor").is_dir()
            && Path::new("/sbin/apparmor_parser").exists();
        let existing = root
            .ancestors()
            .find(|p| p.exists())
            .unwrap_or(Path::new("/"));
        let root_is_overlay = rustix::fs::statfs(existing)
            .is_ok_and(|s| u64::try_from(s.f_type) == Ok(OVERLAYFS_MAGIC));
        HostRestrictions {
            selinux_enabled: kontiki_host::selinux::labels_containers(),
            apparmor_unavailable: !apparmor,
            oom_score_restricted: !has_cap_sys_resource(&status),
            root_is_overlay,
        }
    }
}

fn has_cap_sys_resource(status: &str) -> bool {
    let effective = status
        .lines()
        .find_map(|l| l.strip_prefix("CapEff:"))
        .map(str::trim);
    effective
        .and_then(|h| u64::from_str_radix(h, 16).ok())
        .is_some_and(|caps| caps >> CAP_SYS_RESOURCE_BIT & 1 == 1)
}

/// Each snapshotter costs a probe at start, and the restart monitor reads all containers every ten
/// seconds. The kubelet restarts containers itself.
const UNUSED_PLUGINS: [&str; 8] = [
    "io.containerd.snapshotter.v1.aufs",
    "io.containerd.snapshotter.v1.btrfs",
    "io.containerd.snapshotter.v1.devmapper",
    "io.containerd.snapshotter.v1.zfs",
    "io.containerd.internal.v1.tracing",
    "io.containerd.tracing.processor.v1.otlp",
    "io.containerd.internal.v1.restart",
    "io.containerd.monitor.container.v1.restart",
];

/// The text of containerd's configuration file.
pub fn containerd_toml(config: &ContainerdConfig, host: HostRestrictions) -> String {
    let snapshotter = if host.root_is_overlay {
        "native"
    } else {
        "overlayfs"
    };
    let mut toml =
        String::from("# Generated at each start; changes are overwritten.\nversion = 2\n");
    let mut line =
        |text: String| writeln!(toml, "{text}").expect("writing to a String does not fail");
    // Naming the binary makes the file change with it, which restarts containerd.
    line(format!("# For {}.", toml_string(&config.binary)));
    line(format!("root = {}", toml_string(&config.root_dir)));
    line(format!("state = {}", toml_string(&config.state_dir)));
    line(format!("disabled_plugins = {UNUSED_PLUGINS:?}"));
    line(format!(
        "\n[grpc]\naddress = {}",
        toml_string(&config.socket)
    ));
    line(format!(
        "\n[ttrpc]\naddress = {}",
        toml_string(config.socket.with_extension("sock.ttrpc"))
    ));
    if !config.cgroup_parent.is_empty() {
        line(format!(
            "\n[cgroup]\npath = {}",
            toml_string(Path::new(&config.cgroup_parent).join("containerd"))
        ));
    }
    line("\n[plugins.\"io.containerd.grpc.v1.cri\"]".into());
    line(format!(
        "sandbox_image = {}",
        toml_string(&config.sandbox_image)
    ));
    line(format!("disable_apparmor = {}", host.apparmor_unavailable));
    line(format!(
        "restrict_oom_score_adj = {}",
        host.oom_score_restricted
    ));
    if host.selinux_enabled {
        line("enable_selinux = true".into());
    }
    // By default containerd drops the limits of huge pages.
    line("disable_hugetlb_controller = false".into());
    // CDI provides the devices of DRA drivers. containerd 1.6 has no CDI and ignores the setting.
    line("enable_cdi = true".into());
    // The defaults of containerd 2, on which workloads rely: in a pod's own network namespace, any
    // user can bind ports below 1024, and ping.
    line("enable_unprivileged_ports = true\nenable_unprivileged_icmp = true".into());
    if !config.uses_host_netns_dir {
        // There `teardown::remove_all` finds and unmounts them.
        line("netns_mounts_under_state_dir = true".into());
    }
    line("stream_server_address = \"127.0.0.1\"\nstream_server_port = \"0\"".into());
    line(format!(
        "\n[plugins.\"io.containerd.grpc.v1.cri\".registry]\nconfig_path = {}",
        toml_string(&config.registries_dir)
    ));
    line("\n[plugins.\"io.containerd.grpc.v1.cri\".containerd]".into());
    line(format!("snapshotter = {}", toml_string(snapshotter)));
    line(format!(
        "default_runtime_name = {}",
        toml_string(config.default_handler.as_deref().unwrap_or(RUNC))
    ));
    let shim = shim::find(&config.shim_dir());
    if !config.handlers.contains_key(RUNC) {
        line(handlers::toml(RUNC, None, shim.as_deref()));
    }
    for (name, binary) in &config.handlers {
        line(handlers::toml(name, Some(binary), shim.as_deref()));
    }
    // containerd 2.4 has only `bin_dirs`, but converts `bin_dir` in a file of version 2.
    line("\n[plugins.\"io.containerd.grpc.v1.cri\".cni]".into());
    line(format!(
        "bin_dir = {}\nconf_dir = {}",
        toml_string(&config.cni_bin_dir),
        toml_string(&config.cni_conf_dir)
    ));
    // containerd 2 then runs no plugin `loopback`. Earlier versions ignore the setting.
    line("use_internal_loopback = true".into());
    // From 2.1 on the transfer service would pull, which by default unpacks only for the host's
    // platform, and not for the snapshotter `native`. Earlier versions ignore the section.
    line("\n[plugins.\"io.containerd.cri.v1.images\"]\nuse_local_image_pull = true".into());
    if !config.uses_host_netns_dir {
        // containerd 2 would replace the socket in /var/run/nri, which belongs to the host's
        // runtime.
        line(format!(
            "\n[plugins.\"io.containerd.nri.v1.nri\"]\nsocket_path = {}",
            toml_string(config.socket.with_file_name("nri.sock"))
        ));
    }
    toml
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_restrictions_are_reflected_in_the_configuration() {
        let config = ContainerdConfig::new(Path::new("/d"), Path::new("/r"));
        let unrestricted = containerd_toml(&config, HostRestrictions::default());
        assert!(
            unrestricted.contains("snapshotter = \"overlayfs\"")
                && unrestricted.contains("disable_apparmor = false")
        );
        assert!(!unrestricted.contains("selinux"), "{unrestricted}");
        assert!(!unrestricted.contains("[cgroup]"), "{unrestricted}");
        assert!(
            unrestricted.contains("config_path = \"/etc/kontiki/registries\""),
            "{unrestricted}"
        );
        let restrictions = HostRestrictions {
            selinux_enabled: true,
            apparmor_unavailable: true,
            oom_score_restricted: true,
            root_is_overlay: true,
        };
        let restricted = containerd_toml(
            &ContainerdConfig {
                cgroup_parent: "/k".into(),
                ..config
            },
            restrictions,
        );
        for want in [
            "enable_selinux = true",
            "disable_apparmor = true",
            "restrict_oom_score_adj = true",
            "snapshotter = \"native\"",
            "path = \"/k/containerd\"",
        ] {
            assert!(restricted.contains(want), "{want} in {restricted}");
        }
    }

    #[test]
    fn only_a_node_that_owns_the_paths_of_the_host_has_the_default_nri_socket() {
        let mut config = ContainerdConfig::new(Path::new("/d"), Path::new("/r"));
        let own = containerd_toml(&config, HostRestrictions::default());
        assert!(own.contains("socket_path = \"/r/nri.sock\""), "{own}");
        config.uses_host_netns_dir = true;
        let default = containerd_toml(&config, HostRestrictions::default());
        assert!(!default.contains("nri"), "{default}");
    }

    #[test]
    fn programs_beside_containerd_have_precedence() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = ContainerdConfig::new(Path::new("/d"), Path::new("/r"));
        config.binary = dir.path().join("containerd");
        std::fs::write(dir.path().join("sh"), "").expect("written");
        let found = find_program("sh", &config.search_path());
        assert_eq!(found, Some(dir.path().join("sh")));
        assert_eq!(find_program("no-such-program", &config.search_path()), None);
    }

    #[test]
    fn cap_sys_resource_is_read_from_the_process_status() {
        assert!(has_cap_sys_resource(
            "Name:\tx\nCapEff:\t000001ffffffffff\n"
        ));
        assert!(!has_cap_sys_resource("CapEff:\t000001fffeffffff\n"));
        assert!(!has_cap_sys_resource(""));
    }
}
