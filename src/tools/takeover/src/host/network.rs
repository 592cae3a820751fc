//! Removes the rules of kube-proxy, and the pod network that k3s has brought. Those of a CNI plugin
//! that keeps running stay.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use ipvs_rs::{Ipvs, IpvsCommand, ServiceKey};
use kontiki_base::{IpFamily, Tasks};
use kontiki_host::HostNetwork;
use kontiki_host::command::{find_program, search_path};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::journal::Journal;

const IPVS_LINK: &str = "kube-ipvs0";
const FLANNEL_LINKS: [&str; 5] = [
    "cni0",
    "flannel.1",
    "flannel-v6.1",
    "flannel-wg",
    "flannel-wg-v6",
];
const VARIANTS: [&str; 4] = [
    "iptables-nft",
    "iptables-legacy",
    "ip6tables-nft",
    "ip6tables-legacy",
];

/// The output of `iptables-save` without the chains that have these prefixes, and without the jumps
/// to them. `None` if it has none.
fn without_chains(saved: &str, prefixes: &[&str]) -> Option<String> {
    let is_removed = |line: &&str| {
        let mut words = line.split(' ');
        let chain = line.strip_prefix(':').or(line.strip_prefix("-A "));
        let target = words
            .find(|word| matches!(*word, "-j" | "-g"))
            .and(words.next());
        let mut names = chain.into_iter().chain(target);
        names.any(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
    };
    // A restore replaces whole tables, so those that do not change are left out.
    let tables = saved.split_inclusive("COMMIT\n");
    let changed = tables.filter(|table| table.lines().any(|line| is_removed(&line)));
    let kept = changed
        .flat_map(str::lines)
        .filter(|line| !is_removed(line));
    Some(String::from_iter(kept.flat_map(|line| [line, "\n"]))).filter(|text| !text.is_empty())
}

async fn remove_chains(save: &Path, restore: &Path, prefixes: &[&str]) -> Result<()> {
    let saved = Command::new(save).stdin(Stdio::null()).output().await?;
    // It fails for a variant that the kernel lacks.
    let Some(rules) = without_chains(&String::from_utf8_lossy(&saved.stdout), prefixes) else {
        return Ok(());
    };
    let mut command = Command::new(restore);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut input = child.stdin.take().expect("it is piped");
    input.write_all(rules.as_bytes()).await?;
    drop(input);
    let output = child.wait_with_output().await?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

pub(super) async fn remove(journal: &Journal) -> Result<()> {
    let tasks = Tasks::default();
    let host = HostNetwork::open_in_current_namespace(&tasks)?;
    let removed = remove_with(journal, &host).await;
    tasks.stop().await;
    removed
}

async fn remove_with(journal: &Journal, host: &HostNetwork) -> Result<()> {
    // kube-proxy has set it. Without its rules, neighbours would reach the host's 127.0.0.1.
    host.sysctls.set("net/ipv4/conf/all/route_localnet", "0")?;
    let old = &journal.old;
    let has_own_flannel = old.has_embedded_network;
    let prefixes: &[&str] = match has_own_flannel {
        true => &["KUBE-", "CNI-", "FLANNEL-"],
        false => &["KUBE-"],
    };
    let of_host = search_path();
    let dirs = std::env::split_paths(&of_host).chain(old.runtime.program_dirs.iter().cloned());
    let path = std::env::join_paths(dirs)?;
    for variant in VARIANTS {
        let find = |suffix| find_program(&format!("{variant}-{suffix}"), &path);
        if let (Some(save), Some(restore)) = (find("save"), find("restore")) {
            let removed = remove_chains(&save, &restore, prefixes).await;
            removed.with_context(|| format!("cannot remove the old rules with {variant}"))?;
        }
    }
    ensure!(
        !host.nft.has_chain("ip", "nat", "KUBE-SERVICES").await?,
        "the rules of kube-proxy cannot be removed without iptables; install it"
    );
    host.nft
        .delete_tables(&["ip kube-proxy", "ip6 kube-proxy"])
        .await?;
    if host.links.link(IPVS_LINK).await?.is_some() {
        let ipvs = Ipvs::connect().await?;
        let keys = ipvs
            .services()
            .await?
            .into_iter()
            .map(|entry| entry.service.key);
        let by_address = keys.filter(|key| matches!(key, ServiceKey::Address { .. }));
        ipvs.run_all(&Vec::from_iter(by_address.map(IpvsCommand::RemoveService)))
            .await?;
        host.links.remove_link(IPVS_LINK).await?;
    }
    if has_own_flannel {
        for link in FLANNEL_LINKS {
            host.links.remove_link(link).await?;
        }
        // Those of the backend host-gw are on the host's own link.
        for family in [IpFamily::V4, IpFamily::V6] {
            let mut routes = host.links.routes(family).await?;
            routes.retain(|route| journal.pod_ranges.contains(&route.destination));
            for route in &routes {
                host.links.remove_route(route).await?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_old_chains_and_the_jumps_to_them_go() {
        let own = "-A INPUT -m comment --comment \"before KUBE-SERVICES\" -j ACCEPT\n";
        let saved = format!(
            "*raw\n:PREROUTING ACCEPT [0:0]\nCOMMIT\n*filter\n:INPUT DROP [0:0]\n:KUBE-SERVICES - [0:0]\n\
             {own}-A INPUT -j KUBE-SERVICES\n-A KUBE-SERVICES -j REJECT\nCOMMIT\n"
        );
        let kept = format!("*filter\n:INPUT DROP [0:0]\n{own}COMMIT\n");
        assert_eq!(without_chains(&saved, &["KUBE-"]), Some(kept.clone()));
        assert_eq!(without_chains(&kept, &["KUBE-"]), None);
    }
}
