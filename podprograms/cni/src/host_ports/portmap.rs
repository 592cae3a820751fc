//! Removes the rules that the standard plugin `portmap` has written for a pod, as in 0.2.0. The
//! plugin itself need not be installed any more.

use std::collections::BTreeSet;

use super::program::Program;
use crate::error::Error;

/// Its rules name a pod in their comment, and jump to the pod's chain.
const CHAIN: &str = "CNI-HOSTPORT-DNAT";
/// The exit code of iptables for a problem that may pass. With others, it has no such chain.
const RESOURCE_PROBLEM: i32 = 4;

pub(super) fn remove_rules(network: &str, container_id: &str) -> Result<(), Error> {
    for names in [
        ["iptables", "iptables-restore"],
        ["ip6tables", "ip6tables-restore"],
    ] {
        let [iptables, restore] = names.map(|name| Program { name, path: None });
        if iptables.find().is_none() {
            continue;
        }
        let output = iptables.output(&["--wait", "-t", "nat", "-S", CHAIN], "")?;
        let listing = match iptables.stdout(&output) {
            Err(_) if output.status.code() != Some(RESOURCE_PROBLEM) => continue,
            listing => listing?,
        };
        let commands = removal(&listing, network, container_id);
        if !commands.is_empty() {
            restore.run(
                &["--wait", "--noflush"],
                &format!("*nat\n{commands}COMMIT\n"),
            )?;
        }
    }
    Ok(())
}

/// The input for `iptables-restore`, from the output of `iptables -S`.
fn removal(listing: &str, network: &str, container_id: &str) -> String {
    let comment = format!(r#"name: \"{network}\" id: \"{container_id}\""#);
    let rules = listing.lines().filter_map(|line| line.strip_prefix("-A "));
    let mut commands = String::new();
    let mut chains = BTreeSet::new();
    for rule in rules.filter(|rule| rule.contains(&comment)) {
        commands += &format!("-D {rule}\n");
        chains.extend(rule.rsplit_once(" -j ").map(|(_, chain)| chain));
    }
    commands.extend(
        chains
            .iter()
            .map(|chain| format!("-F {chain}\n-X {chain}\n")),
    );
    commands
}
