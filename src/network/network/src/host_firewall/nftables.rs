//! Finds the rule for pods in a table of nftables that drops by default. Where a rule may accept
//! pods, it is taken to do so, because no administrator could clear a false alarm.

use std::collections::{HashMap, HashSet};

use ipnet::IpNet;

/// Stands for quoted text other than the bridge's name.
const QUOTED: &str = "\"\"";

/// The packets that reach a rule, or that it matches.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Selection {
    All,
    Pods,
    Others,
}

/// Whether a base chain, or one that it jumps to, accepts new connections of pods on all ports.
/// `listing` is the output of `nft --stateless list table`.
pub(super) fn accepts_pods(listing: &str, base_chain: &str, pods: IpNet, bridge: &str) -> bool {
    let has_pods = |range: IpNet| range.prefix_len() > 0 && range.contains(&pods);
    let names_pods = |words: &[&str]| {
        let is_name = |word: &&str| *word == bridge || word.parse::<IpNet>().is_ok_and(has_pods);
        words.iter().any(is_name)
    };
    let chains = parse_chains(listing, bridge);
    // Another rule may accept the packets by their mark.
    let sets_mark = |rule: &[&str]| rule.windows(2).any(|pair| pair == ["mark", "set"]);
    let mut rules = chains.values().flatten();
    if rules.any(|rule| sets_mark(rule) && names_pods(rule)) {
        return true;
    }
    let mut pending = vec![(base_chain, Selection::All)];
    let mut visited = HashSet::new();
    while let Some((chain, arriving)) = pending.pop() {
        if !visited.insert((chain, arriving)) {
            continue;
        }
        let rules = chains.get(chain).into_iter().flatten();
        for (matches, target) in rules.flat_map(|rule| passing_verdicts(rule)) {
            let selection = if excludes_connections(&matches) {
                continue;
            } else if arriving == Selection::Pods || names_pods(&matches) {
                Selection::Pods
            } else if matches.is_empty() {
                arriving
            } else {
                Selection::Others
            };
            match target {
                Some(target) => pending.push((target, selection)),
                None if selection != Selection::Others => return true,
                None => {}
            }
        }
    }
    false
}

/// The words of each rule by chain, with the elements of sets and maps in place of their names.
fn parse_chains<'a>(listing: &'a str, bridge: &str) -> HashMap<&'a str, Vec<Vec<&'a str>>> {
    let mut chains: HashMap<&str, Vec<Vec<&str>>> = HashMap::new();
    let mut sets: HashMap<&str, Vec<&str>> = HashMap::new();
    let mut object = ("", "");
    for line in listing.lines() {
        let words = split_words(line, bridge);
        if !line.starts_with("\t\t") {
            object = match words[..] {
                [kind, name, "{", ..] => (kind, name),
                _ => ("", ""),
            };
            continue;
        }
        match object {
            ("chain", name) => chains.entry(name).or_default().push(words),
            ("set" | "map", name) => sets.entry(name).or_default().extend(words),
            _ => {}
        }
    }
    for rule in chains.values_mut().flatten() {
        let mut expanded = Vec::new();
        for word in std::mem::take(rule) {
            match word.strip_prefix('@').and_then(|name| sets.get(name)) {
                Some(set) => expanded.extend(set.iter().copied().skip_while(|w| *w != "{")),
                None => expanded.push(word),
            }
        }
        *rule = without_negations(&expanded);
    }
    chains
}

fn split_words<'a>(line: &'a str, bridge: &str) -> Vec<&'a str> {
    let mut words = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        if index & 1 == 0 {
            words.extend(part.split([' ', '\t', ',']).filter(|word| !word.is_empty()));
        } else {
            words.push(if part == bridge { part } else { QUOTED });
        }
    }
    words
}

/// Leaves only the operator of a match such as `dport != 22`, which selects neither pods nor ports.
fn without_negations<'a>(rule: &[&'a str]) -> Vec<&'a str> {
    let mut kept = Vec::new();
    let mut words = rule.iter().copied();
    while let Some(word) = words.next() {
        if word == "!=" {
            kept.pop();
            if words.next() == Some("{") {
                let _end_of_set = words.find(|word| *word == "}");
            }
        }
        kept.push(word);
    }
    kept
}

/// The matches of each verdict that may let packets pass, with the chain that it jumps to. A
/// verdict map has several.
fn passing_verdicts<'a>(rule: &[&'a str]) -> Vec<(Vec<&'a str>, Option<&'a str>)> {
    let map_start = rule.iter().position(|word| *word == "vmap");
    let (common, rest) = rule.split_at(map_start.unwrap_or(0));
    let mut verdicts = Vec::new();
    let mut matches = common.to_vec();
    let mut words = rest.iter().copied();
    while let Some(word) = words.next() {
        match word {
            "accept" | "queue" => verdicts.push((matches, None)),
            "jump" | "goto" => verdicts.push((matches, words.next())),
            "drop" | "reject" | "return" | "continue" => {}
            "counter" | "log" | "prefix" | QUOTED => continue,
            _ => {
                matches.push(word);
                continue;
            }
        }
        matches = common.to_vec();
    }
    verdicts
}

/// Whether matches are only for some ports, for ICMP, or for existing connections.
fn excludes_connections(matches: &[&str]) -> bool {
    let has = |words: &[&str]| matches.iter().any(|word| words.contains(word));
    has(&["dport", "sport"])
        || has(&["icmp", "icmpv6", "ipv6-icmp"]) && !has(&["tcp"])
        || has(&["established", "related"]) && !has(&["new"])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the rules of the tests refer to, as `nft` lists it.
    const OBJECTS: &str = "\tset private {\n\t\ttype ipv4_addr\n\t\tflags interval
\t\telements = { 9.0.0.0/8,\n\t\t\t     10.0.0.0/8 }\n\t}\n
\tmap zones {\n\t\ttype ifname : verdict
\t\telements = { \"eth0\" : drop,\n\t\t\t     \"kontiki0\" : accept }\n\t}\n
\tchain trusted {\n\t\tjump public\n\t\taccept\n\t}\n
\tchain public {\n\t\ttcp dport 22 accept\n\t\tmeta l4proto { icmp, ipv6-icmp } accept\n\t}\n
\tchain KONTIKI-FORWARD {\n\t\tip saddr 10.244.0.0/16 counter accept\n\t}\n";

    fn accepts(rule: &str) -> bool {
        let hook = "type filter hook forward priority filter; policy drop;";
        let listing =
            format!("table inet t {{\n{OBJECTS}\tchain c {{\n\t\t{hook}\n\t\t{rule}\n\t}}\n}}\n");
        let pods = "10.244.0.0/16".parse().expect("valid");
        accepts_pods(&listing, "c", pods, "kontiki0")
    }

    #[test]
    fn a_range_around_the_pods_is_a_rule_for_them() {
        for rule in [
            "ip saddr { 10.0.0.0/8, 192.168.0.0/16 } accept",
            "iifname \"kontiki0\" counter accept comment \"tcp dport drop\"",
            "ip saddr 10.244.0.0/16 ip daddr 10.96.0.0/12 accept",
            "ip saddr 10.244.0.0/16 ct status dnat accept",
            "ip saddr 10.244.0.0/16 ct state established,new accept",
            "ip saddr 10.244.0.0/16 meta l4proto { icmp, tcp, udp } accept",
            "ip saddr 10.244.0.0/16 tcp dport != { 22, 25 } accept",
            "ip saddr 10.244.0.0/16 meta mark set 0x00000001",
            "ip saddr 10.244.0.0/16 goto trusted",
            "ip saddr @private accept",
            "iifname vmap { \"eth0\" : drop, \"kontiki0\" : jump trusted }",
            "iifname vmap @zones",
            "counter jump KONTIKI-FORWARD",
            "iifname \"eth0\" jump KONTIKI-FORWARD",
            "jump trusted",
        ] {
            assert!(accepts(rule), "{rule}");
        }
    }

    #[test]
    fn a_rule_that_only_names_the_pods_does_not_accept_them() {
        for rule in [
            "ip saddr 10.244.1.0/24 accept",
            "ip saddr 10.0.0.0/8 drop",
            "ip saddr 10.0.0.0/8 log prefix \"accept\"",
            "ip saddr 10.0.0.0/8 tcp dport 22 accept",
            "ip saddr 10.0.0.0/8 ct state established,related accept",
            "ip saddr 10.0.0.0/8 jump public",
            "ip saddr != 10.0.0.0/8 accept",
            "ip saddr != @private accept",
            "iifname vmap { \"kontiki0\" : drop, \"lo\" : accept }",
            "iifname \"eth0\" accept comment \"kontiki0\"",
            "iifname \"eth0\" jump trusted",
            "tcp dport 22 jump KONTIKI-FORWARD",
        ] {
            assert!(!accepts(rule), "{rule}");
        }
    }
}
