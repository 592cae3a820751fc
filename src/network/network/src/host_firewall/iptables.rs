//! Lets the packets of pods pass the chains of iptables that drop by default. The jump to Kontiki's
//! chain comes last, so that the administrator's own rules still apply.

use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::command::{CommandError, HostProgram};

use crate::config::NodeIpAndCidrs;
use crate::routing_state::TUNNEL_PORT;

/// The chains of the table `filter` that get exceptions.
pub(super) const CHAINS: [&str; 2] = ["FORWARD", "INPUT"];

/// The matches that are accepted in each of [`CHAINS`], as `iptables -S` prints them.
fn exceptions(network: &NodeIpAndCidrs) -> [Vec<String>; 2] {
    let (pods, services) = (network.cluster_cidr, network.service_cidr);
    [
        vec![format!("-s {pods}"), format!("-d {pods}")],
        vec![
            format!("-s {pods} -d {services}"),
            // Services whose endpoint is the node itself, such as the API.
            format!("-s {pods} -m conntrack --ctstate DNAT"),
            // Kontiki's own table limits the senders.
            format!("-p udp -m udp --dport {TUNNEL_PORT}"),
        ],
    ]
}

fn rules_of<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("-A {chain} ");
    listing
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix))
        .collect()
}

/// The input for `iptables-restore` that the output of `iptables -S` lacks.
fn plan(listing: &str, chain: &str, matches: &[String]) -> String {
    let rules = rules_of(listing, chain);
    let last = rules
        .iter()
        .position(|rule| *rule == "-j DROP" || rule.starts_with("-j REJECT"));
    let has_drop_policy = listing.contains(&format!("-P {chain} DROP"));
    let Some(end) = last.or(has_drop_policy.then_some(rules.len())) else {
        return String::new();
    };
    let own = format!("KONTIKI-{chain}");
    let desired: Vec<String> = matches.iter().map(|m| format!("{m} -j ACCEPT")).collect();
    let mut commands = String::new();
    if rules_of(listing, &own) != desired {
        commands += &format!(":{own} - [0:0]\n");
        commands.extend(desired.iter().map(|rule| format!("-A {own} {rule}\n")));
    }
    if !rules[..end].contains(&&*format!("-j {own}")) {
        commands += &format!("-I {chain} {} -j {own}\n", end + 1);
    }
    commands
}

/// Applies the commands that `plan` returns for the current rules. A machine on which iptables does
/// not work has none.
async fn update(family: IpFamily, plan: impl FnOnce(&str) -> String) -> Result<(), CommandError> {
    let names = match family {
        IpFamily::V4 => ["iptables", "iptables-restore"],
        IpFamily::V6 => ["ip6tables", "ip6tables-restore"],
    };
    let [list, restore] = names.map(|name| HostProgram {
        name,
        package: "iptables",
    });
    let listing = list.run(&["--wait", "-S"], b"").await.unwrap_or_default();
    let commands = plan(&String::from_utf8_lossy(&listing));
    if !commands.is_empty() {
        let input = format!("*filter\n{commands}COMMIT\n");
        restore
            .run(&["--wait", "--noflush"], input.as_bytes())
            .await?;
        tracing::info!(commands, "changed the exceptions for pods in iptables");
    }
    Ok(())
}

pub(super) async fn allow_pods(network: &NodeIpAndCidrs) -> Result<(), CommandError> {
    let chains = CHAINS.into_iter().zip(exceptions(network));
    update(network.family(), |listing| {
        chains
            .map(|(chain, matches)| plan(listing, chain, &matches))
            .collect()
    })
    .await
}

/// Removes Kontiki's chains from iptables.
///
/// # Errors
/// iptables refused.
pub async fn cleanup() -> Result<(), CommandError> {
    let remove = |listing: &str, chain| {
        let own = format!("KONTIKI-{chain}");
        let jump = format!("{chain} -j {own}\n");
        let mut commands = format!("-D {jump}").repeat(listing.matches(&jump).count());
        if listing.contains(&format!("-N {own}\n")) {
            commands += &format!("-F {own}\n-X {own}\n");
        }
        commands
    };
    for family in IpFamily::ALL {
        update(family, |listing| {
            CHAINS.map(|chain| remove(listing, chain)).concat()
        })
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_follow_the_hosts_rules_and_precede_its_final_drop() {
        let plan = |listing: &str| plan(listing, "FORWARD", &["-s 10.0.0.0/8".to_owned()]);
        let own = "-A KONTIKI-FORWARD -s 10.0.0.0/8 -j ACCEPT\n";
        let added = format!(":KONTIKI-FORWARD - [0:0]\n{own}-I FORWARD 2 -j KONTIKI-FORWARD\n");
        let open = "-P FORWARD ACCEPT\n-A FORWARD -s 192.0.2.1/32 -j DROP\n";
        let docker = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n";
        assert_eq!(plan(open), "");
        assert_eq!(plan(docker), added);
        assert_eq!(
            plan(&format!("{open}-A FORWARD -j REJECT --reject-with x\n")),
            added
        );
        assert_eq!(
            plan(&format!("{docker}-A FORWARD -j KONTIKI-FORWARD\n{own}")),
            ""
        );
    }
}
