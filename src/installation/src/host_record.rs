//! [`HostRecord`]: the file `host.json`, which says on which host the data directory was last used.
//! With it, the copy of a machine does not start in the place of the original.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Result, bail};
use kontiki_base::error_chain;
use kontiki_config::HostFacts;
use kontiki_pki::files::{self, ReadableBy};
use serde::{Deserialize, Serialize};

use crate::config::KontikiConfig;

const VERSION: u32 = 1;

/// The host of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostRecord {
    version: u32,
    /// An address that the host has. `--node-ip` need not be one, as it is copied with the disk.
    pub address: IpAddr,
    /// Where the store listens, if the node is a master.
    pub peer_address: SocketAddr,
    machine_id: Option<String>,
    /// The address of another host that was found running as this node.
    pub duplicate_of: Option<IpAddr>,
    /// The parent cgroup of its pods, for commands that do not get the node's flags.
    pub cgroup_root: Option<String>,
}

fn path(config: &KontikiConfig) -> PathBuf {
    config.data_dir.join("host.json")
}

impl HostRecord {
    /// The host as it is now.
    pub fn current(config: &KontikiConfig, host: &HostFacts) -> HostRecord {
        let id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
        HostRecord {
            version: VERSION,
            address: match host.addresses.first() {
                Some(address) if !host.has_address(config.node.ip.primary()) => *address,
                _ => config.node.ip.primary(),
            },
            peer_address: config.peer_socket_address(),
            machine_id: Some(id.trim().to_owned()).filter(|id| !id.is_empty()),
            duplicate_of: None,
            cgroup_root: Some(config.kubelet.cgroup_root.clone()),
        }
    }

    /// The host of the last start; `None` if it is not known.
    pub fn read(config: &KontikiConfig) -> Option<HostRecord> {
        let path = path(config);
        serde_json::from_slice::<HostRecord>(&std::fs::read(&path).ok()?)
            .inspect_err(
                |error| tracing::warn!(%error, "{} is damaged, and is ignored", path.display()),
            )
            .ok()
    }

    /// A failure is only logged, because a full disk must not prevent a start.
    pub fn save(&self, config: &KontikiConfig) {
        let text = serde_json::to_string_pretty(self).expect("plain data");
        if let Err(e) = files::write(&path(config), &text, ReadableBy::Everyone) {
            tracing::warn!(
                error = error_chain(&e),
                "a copy of this machine may go unnoticed"
            );
        }
    }

    /// Lets the node start on any host.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove(config: &KontikiConfig) -> std::io::Result<()> {
        kontiki_base::files::ignore_not_found(std::fs::remove_file(path(config)))
    }

    /// Makes all later starts fail. Otherwise this host would take over, with outdated data, as
    /// soon as the other one reboots.
    pub fn mark_as_duplicate(&mut self, other: IpAddr, config: &KontikiConfig) {
        tracing::error!(%other, "another host runs as this node");
        self.duplicate_of = Some(other);
        self.save(config);
    }

    /// Checks that the data directory with this record may be used on the `current` host.
    ///
    /// # Errors
    /// It may be a copy; the message has the remedies.
    pub fn check(&self, current: &HostRecord, config: &KontikiConfig) -> Result<()> {
        let ids = self.machine_id.as_ref().zip(current.machine_id.as_ref());
        let has_new_id = ids.is_some_and(|(last, new)| last != new);
        let evidence = match self.duplicate_of {
            Some(other) => format!("was found running at {other}"),
            // Either change alone is ordinary: DHCP, or a system that was installed again.
            None if has_new_id && self.address != current.address => {
                format!("last ran at {} with another machine ID", self.address)
            }
            None => return Ok(()),
        };
        bail!(
            "this machine is a copy of {}, which {evidence}. To make it a further machine, run `kontiki reset` here and join it under a name of its own; \
             remove no Node and no member. If it replaces the other one, which stays off for good, remove {} and start it again",
            config.node.name,
            path(config).display()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_address_together_with_a_new_machine_id_is_a_copy() {
        let facts = HostFacts::fake();
        let config = KontikiConfig::resolve(&Default::default(), &facts).expect("valid");
        // All hosts have the `--node-ip` of the first.
        let host = |n: u8, id: Option<&str>| {
            let facts = HostFacts {
                addresses: vec![[192, 0, 2, n].into()],
                ..HostFacts::fake()
            };
            HostRecord {
                machine_id: id.map(str::to_owned),
                ..HostRecord::current(&config, &facts)
            }
        };
        for (current, is_copy) in [
            (host(1, Some("a")), false),
            (host(1, Some("b")), false),
            (host(2, Some("a")), false),
            (host(2, None), false),
            (host(2, Some("b")), true),
        ] {
            let checked = host(1, Some("a")).check(&current, &config);
            assert_eq!(checked.is_err(), is_copy, "{current:?}");
        }
    }
}
