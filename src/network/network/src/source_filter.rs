//! Ties each port of the pod bridge to the addresses of its pod.
//!
//! Containers have `NET_RAW` by default. Without these rules one could answer ARP and neighbour
//! discovery for its neighbours, and read their traffic whatever the NetworkPolicies are.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_api::object::{list, text};
use kontiki_base::{Tasks, error_chain};
use kontiki_host::{Nft, nft};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::cni;

const TABLE_NAME: &str = "kontiki-sources";
pub(crate) const TABLE: &str = "bridge kontiki-sources";

/// The rules of each port, by the name of its link.
type Ports = BTreeMap<String, Vec<String>>;

/// The filter of this node.
pub struct SourceFilter {
    ipam_dir: PathBuf,
    nft: Arc<dyn Nft>,
    /// What the kernel has; empty if that is unknown.
    programmed: Mutex<Ports>,
}

impl std::fmt::Debug for SourceFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceFilter").finish_non_exhaustive()
    }
}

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

    /// Adds the sandboxes that are new. It has to be called before their containers start. A
    /// failure is logged, so that pods also run on a kernel without bridge tables.
    pub async fn update(&self) {
        let mut programmed = self.programmed.lock().await;
        let dir = self.ipam_dir.clone();
        let read = move || {
            cni::attachments(&dir)
                .iter()
                .filter_map(port)
                .collect::<Ports>()
        };
        let Ok(desired) = tokio::task::spawn_blocking(read).await else {
            return;
        };
        if desired == *programmed {
            return;
        }
        let mut result = self
            .nft
            .run(&commands(&std::mem::take(&mut *programmed), &desired))
            .await;
        if result.is_err() {
            result = self.nft.run(&commands(&Ports::new(), &desired)).await;
        }
        match result {
            Ok(()) => *programmed = desired,
            Err(e) => tracing::error!(
                error = error_chain(&e),
                "pods can use the addresses of other pods on this node"
            ),
        }
    }

    async fn wait_until_flushed(&self) {
        loop {
            tokio::time::sleep(nft::CHECK_INTERVAL).await;
            let mut programmed = self.programmed.lock().await;
            let state = || self.nft.chain_state("bridge", TABLE_NAME, "prerouting");
            if !programmed.is_empty() && state().is_ok_and(|state| state.rules == 0) {
                return programmed.clear();
            }
        }
    }
}

/// The link and the rules of an attachment.
fn port(attachment: &Value) -> Option<(String, Vec<String>)> {
    let [_bridge, port, pod] = list(attachment, &["result", "interfaces"]) else {
        return None;
    };
    let mut rules = vec![
        format!("ether saddr != {} drop", text(pod, &["mac"])),
        "icmpv6 type { nd-router-advert, nd-redirect } drop".to_owned(),
    ];
    for address in list(attachment, &["result", "ips"]) {
        match text(address, &["address"]).parse().ok()? {
            IpNet::V4(net) => rules.extend([
                format!("ip saddr {} accept", net.addr()),
                format!("arp saddr ip {{ 0.0.0.0, {} }} accept", net.addr()),
            ]),
            // The target of an advertisement follows 64 bits of its header.
            IpNet::V6(net) => rules.extend([
                format!(
                    "icmpv6 type nd-neighbor-advert @th,64,16 != 0xfe80 @th,64,128 != {:#x} drop",
                    net.addr().to_bits()
                ),
                format!("ip6 saddr {{ ::, fe80::/64, {} }} accept", net.addr()),
            ]),
        }
    }
    rules.push("drop".to_owned());
    Some((text(port, &["name"]).to_owned(), rules))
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
