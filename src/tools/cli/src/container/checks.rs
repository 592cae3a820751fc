//! Checks that a container can run a node, before anything in it or in its volume is changed.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use kontiki_host::mounts::MountEntry;
use kontiki_installation::CONTAINER_VOLUME as VOLUME;
use rustix::thread::CapabilitySet;

/// The file systems on which overlayfs cannot keep the files of containers.
const UNSUITABLE_FILE_SYSTEMS: [&str; 7] = [
    "9p",
    "cifs",
    "fakeowner",
    "fuse",
    "nfs",
    "overlay",
    "virtiofs",
];

/// What the container was started with.
#[derive(Clone, Debug)]
pub(super) struct ContainerFacts<'a> {
    is_process_1: bool,
    has_capabilities: bool,
    has_user_namespace: bool,
    mounts: &'a [MountEntry],
}

impl ContainerFacts<'_> {
    pub(super) fn read(mounts: &[MountEntry]) -> Result<ContainerFacts<'_>> {
        let capabilities = rustix::thread::capabilities(None)?.effective;
        let needed = CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN;
        // A kernel without user namespaces does not have the file.
        let users = fs::read_to_string("/proc/self/uid_map");
        Ok(ContainerFacts {
            is_process_1: std::process::id() == 1,
            has_capabilities: capabilities.contains(needed),
            has_user_namespace: users.is_ok_and(|map| !map.trim_end().ends_with(" 4294967295")),
            mounts,
        })
    }

    /// # Errors
    /// One message with everything that the container lacks.
    pub(super) fn check(&self) -> Result<()> {
        let mount = |path| {
            self.mounts
                .iter()
                .find(|mount| mount.path == Path::new(path))
        };
        let is_read_only = |path| mount(path).is_some_and(|mount| mount.has_option("ro"));
        let mut problems = Vec::new();
        if !self.is_process_1 {
            problems.push(
                "the node is not its process 1: give this command to a new container, with --init=false and without --pid".to_owned(),
            );
        }
        if self.has_user_namespace {
            problems.push(
                "it is rootless, or has a user namespace: use `sudo podman`, or a Docker daemon that runs as root with --userns=host".to_owned(),
            );
        }
        if !self.has_capabilities || is_read_only("/proc/sys") || is_read_only("/sys") {
            problems.push("it is not privileged: add --privileged".to_owned());
        }
        let is_unsuitable =
            |name: &str| UNSUITABLE_FILE_SYSTEMS.iter().any(|u| name.starts_with(u));
        match mount(VOLUME) {
            None => problems.push(format!(
                "it has no volume for its state: add --volume kontiki:{VOLUME}"
            )),
            Some(volume) if volume.has_option("ro") => {
                problems.push(format!("{VOLUME} is read-only: remove :ro from its --volume"));
            }
            Some(volume) if is_unsuitable(&volume.file_system) => problems.push(format!(
                "{VOLUME} is on {}, which cannot hold containers: use a named volume, as in --volume kontiki:{VOLUME}",
                volume.file_system
            )),
            Some(_) => {}
        }
        ensure!(
            problems.is_empty(),
            "this container cannot run a node, and nothing was changed:\n- {}",
            problems.join("\n- ")
        );
        Ok(())
    }
}

/// What a user has to know if the container has the links of the host, which are devices.
pub(super) fn host_network_warning() -> Option<&'static str> {
    let mut links = fs::read_dir("/sys/class/net").ok()?.flatten();
    links.any(|link| link.path().join("device").exists()).then_some(
        "kontiki: warning: this container seems to use the host's network. The node's links, routes and firewall rules stay there when it is removed, unless you first run `kontiki down` in it",
    )
}

/// The kernel loads the other modules of a node on demand, from the files of the host.
pub(super) fn load_bridge_filter() -> Result<()> {
    let is_loaded = || Path::new("/proc/sys/net/bridge").exists();
    if !is_loaded() {
        let _judged_below = Command::new("modprobe").arg("br_netfilter").output();
    }
    ensure!(
        is_loaded(),
        "the kernel has not loaded br_netfilter, which Services need: add --volume /lib/modules:/lib/modules:ro, or run `sudo modprobe br_netfilter` on the host"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_has_all_remedies() {
        const VOLUME: &str = "/dev/vda /var ext4 rw,nodev 0 0\n";
        const MASKED: &str = "proc /proc/sys proc ro,nosuid 0 0\n";
        let remedies = |mounts: &str, change: fn(&mut ContainerFacts<'_>)| {
            let mut facts = ContainerFacts {
                is_process_1: true,
                has_capabilities: true,
                has_user_namespace: false,
                mounts: &MountEntry::topmost(MountEntry::parse_all(mounts.as_bytes())),
            };
            change(&mut facts);
            let message = facts.check().err().map_or_default(|e| e.to_string());
            let all = ["--init", "sudo podman", "--privileged", "--volume"];
            Vec::from_iter(all.into_iter().filter(|remedy| message.contains(remedy)))
        };
        assert!(remedies(VOLUME, |_| {}).is_empty());
        assert_eq!(
            remedies(MASKED, |f| f.has_capabilities = false),
            ["--privileged", "--volume"]
        );
        // `--cap-add ALL` is not enough.
        assert_eq!(
            remedies(&[VOLUME, MASKED].concat(), |_| {}),
            ["--privileged"]
        );
        assert_eq!(
            remedies(VOLUME, |f| f.has_user_namespace = true),
            ["sudo podman"]
        );
        assert_eq!(remedies(VOLUME, |f| f.is_process_1 = false), ["--init"]);
        for mount in ["h /var fuse.grpcfuse rw 0 0", "/dev/vda /var ext4 ro 0 0"] {
            assert_eq!(remedies(&[VOLUME, mount].concat(), |_| {}), ["--volume"]);
        }
    }
}
