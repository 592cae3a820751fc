//! Ties each port of the pod bridge to the addresses of its pod.
//!
//! Containers have `NET_RAW` by default. Without these rules one could answer ARP and neighbour
//! discovery for its neighbours, and read their traffic whatever the NetworkPolicies are.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;

use kontiki_base::{Tasks, error_chain};
use kontiki_host::{Nft, nft};

use tokio::sync::Mutex;

use crate::cni;

const TABLE_NAME: &str = "kontiki-sources";
pub(crate) const TABLE: &str = "bridge kontiki-sources";

/// The rules of each port, by the name of its link.
type Ports = BTreeMap<String, Vec<String>>;

#[derive(Default)]
struct Programmed {
    ports: Ports,
    table: Option<nft::WrittenTable>,
}

/// The filter of this node.
pub struct SourceFilter {
    ipam_dir: PathBuf,
    nft: Arc<dyn Nft>,
    /// What the kernel has; empty if that is unknown.
    programmed: Mutex<Programmed>,
}

impl std::fmt::Debug for SourceFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceFilter").finish_non_exhaustive()
    }
}

/// The bridge port of the sandbox with this address is not known.
#[derive(Debug, thiserror::Error)]
#[error(
    "the result of the CNI plugins for the address {0} cannot be read in {dir}, so the pod's \
     packets cannot be checked",
    dir = cni::CACHE_DIR
)]
pub struct UnknownPort(IpAddr);

impl SourceFilter {
    /// Filters the running pods, also after the reload of a firewall.
    pub fn start(ipam_dir: PathBuf, nft: Arc<dyn Nft>, tasks: &Tasks) -> Arc<SourceFilter> {
        let filter = Arc::new(SourceFilter {
            ipam_dir,
            nft,
            programmed: Mutex::default(),
        });
        let own = filter.clone();
        tasks.spawn_until_cancelled("source-filter", async move {
            loop {
                own.update().await;
                own.wait_until_flushed().await;
            }
        });
        filter
    }

    /// Ties the port of the sandbox with these addresses to them. It has to be called before the
    /// sandbox's containers start.
    ///
    /// # Errors
    /// The port is not known, and so cannot be filtered. A kernel without bridge tables is only
    /// logged, so that pods run there too.
    pub async fn admit(&self, addresses: &[IpAddr]) -> Result<(), UnknownPort> {
        let filtered = self.update().await;
        // A runtime that is managed externally may attach pods to another network.
        let allocated = self.ipam_dir.join(cni::NETWORK_NAME);
        let is_open =
            |ip: &&IpAddr| !filtered.contains(ip) && allocated.join(ip.to_string()).exists();
        match addresses.iter().find(is_open) {
            Some(ip) => Err(UnknownPort(*ip)),
            None => Ok(()),
        }
    }

    /// Programs the ports of all sandboxes, and returns their addresses.
    async fn update(&self) -> Vec<IpAddr> {
        let mut programmed = self.programmed.lock().await;
        let dir = self.ipam_dir.clone();
        let attachments = tokio::task::spawn_blocking(move || cni::attachments(&dir)).await;
        let (mut desired, mut addresses) = (Ports::new(), Vec::new());
        for port in attachments.iter().flatten().filter_map(Port::parse) {
            desired.insert(port.link.to_owned(), port.rules());
            addresses.extend(port.addresses);
        }
        if self.is_lost(&programmed) {
            *programmed = Programmed::default();
        } else if desired == programmed.ports {
            return addresses;
        }
        let old = std::mem::take(&mut *programmed).ports;
        let mut result = self.nft.run(&commands(&old, &desired)).await;
        if result.is_err() {
            result = self.nft.run(&commands(&Ports::new(), &desired)).await;
        }
        match result {
            Ok(()) if desired.is_empty() => {}
            Ok(()) => {
                let table =
                    nft::WrittenTable::record(&*self.nft, "bridge", TABLE_NAME, "prerouting");
                *programmed = Programmed {
                    ports: desired,
                    table: Some(table),
                };
            }
            Err(e) => tracing::error!(
                error = error_chain(&e),
                "pods can use the addresses of other pods on this node"
            ),
        }
        addresses
    }

    async fn wait_until_flushed(&self) {
        loop {
            tokio::time::sleep(nft::CHECK_INTERVAL).await;
            if self.is_lost(&*self.programmed.lock().await) {
                return;
            }
        }
    }

    fn is_lost(&self, programmed: &Programmed) -> bool {
        programmed
            .table
            .is_some_and(|table| table.is_lost(&*self.nft))
    }
}

/// The port of the bridge to which a sandbox is attached.
struct Port<'a> {
    link: &'a str,
    pod_mac: &'a str,
    addresses: Vec<IpAddr>,
}

impl Port<'_> {
    fn parse(attachment: &cni::Attachment) -> Option<Port<'_>> {
        // Chained plugins, such as `bandwidth`, append their interfaces.
        let [_bridge, port, pod, ..] = &attachment.result.interfaces[..] else {
            return None;
        };
        let addresses = attachment.result.ips.iter();
        let address = |ip: &cni::IpConfig| Some(ip.address.parse::<IpNet>().ok()?.addr());
        Some(Port {
            link: Some(&port.name).filter(|name| !name.is_empty())?,
            pod_mac: Some(&pod.mac).filter(|mac| !mac.is_empty())?,
            addresses: addresses.map(address).collect::<Option<_>>()?,
        })
    }

    fn rules(&self) -> Vec<String> {
        let mut rules = vec![
            format!("ether saddr != {} drop", self.pod_mac),
            "icmpv6 type { nd-router-advert, nd-redirect } drop".to_owned(),
        ];
        for address in &self.addresses {
            rules.extend(match address {
                IpAddr::V4(ip) => [
                    format!("ip saddr {ip} accept"),
                    format!("arp saddr ip {{ 0.0.0.0, {ip} }} accept"),
                ],
                // The target of an advertisement follows 64 bits of its header.
                IpAddr::V6(ip) => [
                    format!(
                        "icmpv6 type nd-neighbor-advert @th,64,16 != 0xfe80 @th,64,128 != {:#x} drop",
                        ip.to_bits()
                    ),
                    format!("ip6 saddr {{ ::, fe80::/64, {ip} }} accept"),
                ],
            });
        }
        rules.push("drop".to_owned());
        rules
    }
}

/// The transaction from one state to another. Without an old state it replaces the table.
fn commands(old: &Ports, new: &Ports) -> String {
    let mut out = String::new();
    if old.is_empty() {
        out = nft::delete_table_commands(TABLE);
        out += &format!(
            "add table {TABLE}\n\
             add map {TABLE} ports {{ type ifname : verdict; }}\n\
             add chain {TABLE} prerouting {{ type filter hook prerouting priority -300; }}\n\
             add rule {TABLE} prerouting iifname vmap @ports\n"
        );
    }
    for link in old.keys().filter(|link| !new.contains_key(*link)) {
        out += &format!("delete element {TABLE} ports {{ {link} }}\ndelete chain {TABLE} {link}\n");
    }
    for (link, rules) in new.iter().filter(|(link, _)| !old.contains_key(*link)) {
        out += &format!("add chain {TABLE} {link}\n");
        out.extend(
            rules
                .iter()
                .map(|rule| format!("add rule {TABLE} {link} {rule}\n")),
        );
        out += &format!("add element {TABLE} ports {{ {link} : goto {link} }}\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use kontiki_host::FakeNft;

    use super::*;

    #[tokio::test]
    async fn a_pod_whose_port_is_unknown_is_not_admitted() {
        let (dir, tasks) = (tempfile::tempdir().expect("a directory"), Tasks::default());
        let filter = SourceFilter::start(dir.path().into(), Arc::new(FakeNft::default()), &tasks);
        let allocated = dir.path().join(cni::NETWORK_NAME);
        std::fs::create_dir(&allocated).expect("a directory");
        std::fs::write(allocated.join("10.244.0.5"), "unknown\r\neth0").expect("a file");
        let refused = filter.admit(&[[10, 244, 0, 5].into()]).await;
        assert!(
            refused
                .expect_err("it has no result")
                .to_string()
                .contains("10.244.0.5")
        );
        tasks.stop().await;
    }
}
