//! Keeps the pod network working beside the host's firewall.
//!
//! A packet has to pass every table, so no rule of Kontiki's own tables overrules a drop in
//! another. [`iptables`] adds exceptions to the chains that Docker and ufw close. Other tables of
//! nftables stay as they are, and are reported in a condition of the Node. [`host_ports`] restores
//! what the reload of a firewall has taken from the CNI plugin.

mod host_ports;
mod iptables;
mod nftables;

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_api::object::{list, text};
use kontiki_base::{HasIpFamily, Tasks, error_chain};
use kontiki_host::nft::{self, ChainState, NFT};
use kontiki_host::{Nft, NftError};
use kontiki_json::Value;
use kontiki_reconcile::{Api, NodeField, NodePatcher};
use tokio::time::Instant;

use crate::config::NetworkConfig;
use crate::routing_state::TUNNEL_PORT;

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

/// What can be read of iptables without running it.
fn filter_chains(config: &NetworkConfig, nft: &dyn Nft) -> Vec<(bool, Vec<Option<ChainState>>)> {
    let own = iptables::CHAINS.map(|chain| format!("KONTIKI-{chain}"));
    let read = |family| {
        let chains = iptables::CHAINS
            .into_iter()
            .chain(own.iter().map(String::as_str));
        let state = |chain| {
            nft.chain_state(nft::family_name(family), "filter", chain)
                .ok()
        };
        (
            iptables::has_legacy_filter(family),
            chains.map(state).collect(),
        )
    };
    config.families.families().into_iter().map(read).collect()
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
        match blocking_problem(pods, &config.bridge).await {
            Ok(problem) => problem.map_or(Ok(()), Err)?,
            Err(e) => tracing::debug!(error = error_chain(&e), "cannot read the host's firewall"),
        }
    }
    Ok(())
}

/// Which table of nftables drops the packets of pods, and what to do about it.
///
/// # Errors
/// The tables cannot be listed.
pub async fn blocking_problem(pods: IpNet, bridge: &str) -> Result<Option<String>, NftError> {
    Ok(blocking_table(pods, bridge).await?.map(|(table, hook)| match hook {
        _ if table == "inet firewalld" => format!(
            "firewalld drops the packets of pods: run `firewall-cmd --permanent --zone=trusted --add-source={pods} && firewall-cmd --permanent --add-port={TUNNEL_PORT}/udp && firewall-cmd --reload`"
        ),
        "forward" => format!(
            "the nftables table `{table}` drops forwarded packets, and has no rule for pods: accept forwarded packets from and to {pods} there"
        ),
        _ => format!(
            "the nftables table `{table}` drops incoming packets, and has no rule for pods: accept packets from {pods}, which include DNS queries, and UDP port {TUNNEL_PORT} there"
        ),
    }))
}

/// A table that drops packets by default and has no rule for pods, with the hook at which it does.
async fn blocking_table(
    pods: IpNet,
    bridge: &str,
) -> Result<Option<(String, &'static str)>, NftError> {
    let listing: Value = serde_json::from_slice(&NFT.run(&["-j", "list", "chains"], b"").await?)?;
    for hook in ["forward", "input"] {
        for item in list(&listing, &["nftables"]) {
            let [family, table, chain, policy] =
                ["family", "table", "name", "policy"].map(|key| text(item, &["chain", key]));
            if text(item, &["chain", "hook"]) != hook
                || ![nft::family_name(pods.family()), "inet"].contains(&family)
                || table.starts_with("kontiki-")
            {
                continue;
            }
            // The chains of iptables have their exceptions, and can be long.
            if policy != "drop"
                && (iptables::CHAINS.contains(&chain) && table == "filter" && family != "inet"
                    || !ends_with_drop(&list_rules(&["chain", family, table, chain]).await?))
            {
                continue;
            }
            let rules = list_rules(&["table", family, table]).await?;
            if !nftables::accepts_pods(&rules, chain, pods, bridge) {
                return Ok(Some((format!("{family} {table}"), hook)));
            }
        }
    }
    Ok(None)
}

async fn list_rules(object: &[&str]) -> Result<String, NftError> {
    let rules = NFT
        .run(&[&["--stateless", "list"][..], object].concat(), b"")
        .await?;
    Ok(String::from_utf8_lossy(&rules).into_owned())
}

/// Whether the last rule in the listing of a chain drops every packet, as that of firewalld does.
fn ends_with_drop(listing: &str) -> bool {
    let mut lines = listing.lines().map(str::trim);
    let last = lines
        .rfind(|line| !["", "}"].contains(line))
        .unwrap_or_default();
    // Quoted text is a comment or the prefix of a log.
    let words = last.split('"').step_by(2).flat_map(str::split_whitespace);
    let mut words = words.filter(|word| !["counter", "log", "prefix"].contains(word));
    matches!(words.next(), Some("drop" | "reject"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_rule_without_a_match_closes_a_chain() {
        for (rule, closes) in [
            ("reject with icmpx admin-prohibited", true),
            (
                "counter log prefix \"denied: \" drop comment \"last\"",
                true,
            ),
            ("ip saddr 192.0.2.1 drop", false),
            ("log prefix \"drop\"", false),
            (
                "type filter hook forward priority filter; policy accept;",
                false,
            ),
        ] {
            let listing = format!("table inet t {{\n\tchain c {{\n\t\t{rule}\n\t}}\n}}\n");
            assert_eq!(ends_with_drop(&listing), closes, "{rule}");
        }
    }
}
