//! Lets the packets of pods pass the chains of iptables that drop by default. The jump to Kontiki's
//! chain comes last, so that the administrator's own rules still apply.

use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::command::{CommandError, HostProgram};
use kontiki_host::nft::family_name;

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

/// Whether a rule drops every packet, or jumps to a chain that drops all that it does not accept.
/// The kernel allows no loops.
fn drops_the_rest(listing: &str, rule: &str) -> bool {
    let rule = match rule.strip_prefix("-m comment --comment ") {
        Some(quoted) if quoted.starts_with('"') => quoted.split_once("\" ").unwrap_or_default().1,
        Some(word) => word.split_once(' ').unwrap_or_default().1,
        None => rule,
    };
    let mut words = rule.split(' ');
    match (words.next(), words.next()) {
        (Some("-j"), Some("DROP" | "REJECT")) => true,
        (Some("-j" | "-g"), Some(chain)) => rules_of(listing, chain)
            .into_iter()
            // Chains such as `DOCKER-USER` return what is not meant for them.
            .take_while(|rule| !rule.ends_with("-j RETURN"))
            .any(|rule| drops_the_rest(listing, rule)),
        _ => false,
    }
}

/// The input for `iptables-restore` that the output of `iptables -S` lacks.
fn plan(listing: &str, chain: &str, matches: &[String]) -> String {
    let rules = rules_of(listing, chain);
    let last = rules.iter().position(|rule| drops_the_rest(listing, rule));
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

/// Whether the kernel has a table `filter` of legacy iptables, which packets pass in addition to
/// the tables of nftables.
pub(super) fn has_legacy_filter(family: IpFamily) -> bool {
    let path = format!("/proc/thread-self/net/{}_tables_names", family_name(family));
    std::fs::read_to_string(path).is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

/// Applies the commands that `plan` returns for the current rules of each variant of iptables. One
/// that does not work has none.
async fn update(family: IpFamily, plan: impl Fn(&str) -> String) -> Result<(), CommandError> {
    let variants = match family {
        IpFamily::V4 => [
            ["iptables", "iptables-restore"],
            ["iptables-legacy", "iptables-legacy-restore"],
            ["iptables-nft", "iptables-nft-restore"],
        ],
        IpFamily::V6 => [
            ["ip6tables", "ip6tables-restore"],
            ["ip6tables-legacy", "ip6tables-legacy-restore"],
            ["ip6tables-nft", "ip6tables-nft-restore"],
        ],
    };
    // The first is one of the two others. Listing the legacy table would create it.
    let used = if has_legacy_filter(family) { 3 } else { 1 };
    for names in variants.into_iter().take(used) {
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
            tracing::info!(
                commands,
                program = list.name,
                "changed the exceptions for pods in iptables"
            );
        }
    }
    Ok(())
}

pub(super) async fn allow_pods(network: &NodeIpAndCidrs) -> Result<(), CommandError> {
    let chains = CHAINS.into_iter().zip(exceptions(network));
    update(network.family(), |listing| {
        chains
            .clone()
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
        for end in [
            "-m comment --comment last -j DROP",
            "-m comment --comment \"999 drop all\" -j DROP",
            "-j logdrop\n-A logdrop -j LOG\n-A logdrop -j DROP",
        ] {
            assert_eq!(plan(&format!("{open}-A FORWARD {end}\n")), added, "{end}");
        }
        let returns = "-A FORWARD -j own\n-A own -i eth0 -j RETURN\n-A own -j DROP\n";
        assert_eq!(plan(&format!("{open}{returns}")), "");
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
