//! Keeps the pod network working beside the host's firewall.
//!
//! A packet has to pass every table, so no rule of Kontiki's own tables overrules a drop in
//! another. [`iptables`] adds exceptions to the chains that Docker and ufw close. Other tables of
//! nftables stay as they are, and are reported in a condition of the Node. [`host_ports`] restores
//! what the reload of a firewall has taken from the CNI plugin `portmap`.

mod host_ports;
mod iptables;

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::object::{list, text};
use kontiki_base::{HasIpFamily, Tasks, error_chain};
use kontiki_host::nft::{self, ChainState, NFT};
use kontiki_host::{Nft, NftError};
use kontiki_reconcile::{Api, NodeField, NodePatcher};
use serde_json::Value;
use tokio::time::Instant;

use crate::config::NetworkConfig;

pub use iptables::cleanup;

const CONDITION: NodeField = NodeField::Condition {
    kind: "FirewallBlocksPods",
    reason: "ForwardingDenied",
};
/// Changes of legacy iptables, and of other tables than `filter`, are found at this interval.
const RESYNC_INTERVAL: Duration = Duration::from_secs(15);

/// Follows the firewall of this machine until the tasks stop.
pub fn start(config: NetworkConfig, api: &Arc<dyn Api>, nft: Arc<dyn Nft>, tasks: &Tasks) {
    tasks.spawn_until_cancelled(
        "host-ports",
        host_ports::restore_after_flushes(config.clone(), nft.clone()),
    );
    let problem = NodePatcher::start(CONDITION, api, &config.node_name, tasks);
    tasks.spawn_until_cancelled("host-firewall", async move {
        loop {
            let (seen, started) = (filter_chains(&config, &*nft), Instant::now());
            let found = reconcile(&config).await.err();
            if problem.set(found.clone())
                && let Some(found) = found
            {
                tracing::warn!("{found}");
            }
            while started.elapsed() < RESYNC_INTERVAL {
                tokio::time::sleep(nft::CHECK_INTERVAL).await;
                if filter_chains(&config, &*nft) != seen {
                    break;
                }
            }
        }
    });
}

fn filter_chains(config: &NetworkConfig, nft: &dyn Nft) -> Vec<Option<ChainState>> {
    let families = config.families.families().into_iter();
    families
        .flat_map(|family| {
            iptables::CHAINS.map(|chain| {
                nft.chain_state(nft::family_name(family), "filter", chain)
                    .ok()
            })
        })
        .collect()
}

/// # Errors
/// The message of the condition.
async fn reconcile(config: &NetworkConfig) -> Result<(), String> {
    for family in config.families {
        let pods = family.cluster_cidr;
        let remedy = format!("accept forwarded packets from and to {pods}");
        let allowed = iptables::allow_pods(&family).await;
        allowed.map_err(|e| {
            format!(
                "iptables drops the packets of pods, and cannot be changed ({}): {remedy}",
                error_chain(&e)
            )
        })?;
        let mentions = [pods.to_string(), config.bridge.clone()];
        match blocking_table(nft::family_name(family.family()), &mentions).await {
            Ok(None) => {}
            Ok(Some(table)) => {
                return Err(format!(
                    "the nftables table `{table}` drops forwarded packets, and has no rule for pods: {remedy} there"
                ));
            }
            Err(e) => tracing::debug!(error = error_chain(&e), "cannot read the host's firewall"),
        }
    }
    Ok(())
}

/// A table that drops forwarded packets by default, and has none of these texts in its rules.
async fn blocking_table(ip: &str, mentions: &[String]) -> Result<Option<String>, NftError> {
    let listing: Value = serde_json::from_slice(&NFT.run(&["-j", "list", "chains"], b"").await?)?;
    for item in list(&listing, &["nftables"]) {
        let [family, table, hook, policy] =
            ["family", "table", "hook", "policy"].map(|key| text(item, &["chain", key]));
        // firewalld ends its chain with a rule that rejects.
        if hook == "forward"
            && [ip, "inet"].contains(&family)
            && (policy == "drop" || table == "firewalld")
        {
            let rules = NFT.run(&["list", "table", family, table], b"").await?;
            let rules = String::from_utf8_lossy(&rules);
            if !mentions.iter().any(|text| rules.contains(text)) {
                return Ok(Some(format!("{family} {table}")));
            }
        }
    }
    Ok(None)
}
