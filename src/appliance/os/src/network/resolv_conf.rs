//! Writes `/run/resolv.conf` from the machine config and from the DHCP leases of the links.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use kontiki_base::Tasks;
use kontiki_config::machine::NetworkConfig;
use tokio::sync::watch;

use super::LinkStatuses;

/// The target of the symbolic link `/etc/resolv.conf`.
const RESOLV_CONF: &str = "/run/resolv.conf";

/// Rewrites `resolv.conf` whenever the status of the links changes.
pub(super) fn keep_updated(
    config: NetworkConfig,
    mut status: watch::Receiver<LinkStatuses>,
    tasks: &Tasks,
) {
    let token = tasks.token().clone();
    tasks.spawn("resolv.conf", async move {
        loop {
            let text = render(&config, &status.borrow_and_update());
            if let Err(e) = fs::write(RESOLV_CONF, text) {
                tracing::error!(error = %e, "cannot write {RESOLV_CONF}");
            }
            tokio::select! {
                () = token.cancelled() => return,
                changed = status.changed() => if changed.is_err() {
                    return token.cancelled().await;
                },
            }
        }
    });
}

fn render(config: &NetworkConfig, links: &LinkStatuses) -> String {
    let mut seen = BTreeSet::new();
    let dhcp_servers = links.values().flat_map(|link| &link.dns);
    let servers: Vec<&IpAddr> = if config.nameservers.is_empty() {
        dhcp_servers.filter(|a| seen.insert(**a)).collect()
    } else {
        config.nameservers.iter().collect()
    };
    let domains: Vec<&str> = if config.search_domains.is_empty() {
        let all = links.values().flat_map(|link| &link.domains);
        all.map(String::as_str).collect()
    } else {
        config.search_domains.iter().map(String::as_str).collect()
    };
    let servers: String = servers
        .iter()
        .map(|s| format!("nameserver {s}\n"))
        .collect();
    if domains.is_empty() {
        return servers;
    }
    format!("{servers}search {}\n", domains.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::LinkStatus;

    #[test]
    fn name_servers_of_the_config_replace_those_of_dhcp() {
        let mut config = NetworkConfig::default();
        let status = LinkStatus {
            dns: vec!["192.0.2.53".parse().expect("an address")],
            domains: vec!["example.com".into()],
            ..LinkStatus::default()
        };
        let links = LinkStatuses::from([("eth0".into(), status.clone()), ("eth1".into(), status)]);
        let text = render(&config, &links);
        assert!(text.starts_with("nameserver 192.0.2.53\nsearch"), "{text}");
        config.nameservers = vec!["198.51.100.53".parse().expect("an address")];
        let text = render(&config, &links);
        assert!(
            text.starts_with("nameserver 198.51.100.53\nsearch"),
            "{text}"
        );
    }
}
