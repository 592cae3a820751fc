//! A test interpreter that evaluates the generated nftables rules for a packet that is neither from
//! nor to the node itself.

use std::net::{IpAddr, Ipv4Addr};

use kontiki_host::nft::FakeTable;

use super::model::Packet;

enum Verdict {
    Accept,
    Drop,
    /// The end of the chain, or `return`.
    Return,
}

/// Whether the packet passes the hook.
pub(super) fn passes(table: &FakeTable, packet: &Packet) -> bool {
    let drops = |chain| matches!(evaluate_chain(table, chain, packet), Verdict::Drop);
    !drops("postrouting") && !drops("postrouting-ingress")
}

fn evaluate_chain(table: &FakeTable, name: &str, packet: &Packet) -> Verdict {
    for rule in &table.chains[name] {
        let mut rest = rule.as_str();
        loop {
            match evaluate_statement(table, &mut rest, packet) {
                StatementResult::Matches => {}
                StatementResult::DoesNotMatch => break,
                StatementResult::Jump(target) => match evaluate_chain(table, &target, packet) {
                    Verdict::Return => break,
                    verdict => return verdict,
                },
                // When a chain that was entered by `goto` returns, its caller returns too.
                StatementResult::Goto(target) => return evaluate_chain(table, &target, packet),
                StatementResult::Verdict(verdict) => return verdict,
            }
            if rest.is_empty() {
                break;
            }
        }
    }
    Verdict::Return
}

enum StatementResult {
    Matches,
    DoesNotMatch,
    Jump(String),
    Goto(String),
    Verdict(Verdict),
}

/// Matches that depend on kernel state, with their fixed result for the first packet of a forwarded
/// connection.
const FIXED_MATCHES: [(&str, bool); 4] = [
    ("ct direction reply ct state established", false),
    ("ct state related", false),
    ("fib saddr type local", false),
    ("counter", true),
];

fn matched(is_match: bool) -> StatementResult {
    if is_match {
        StatementResult::Matches
    } else {
        StatementResult::DoesNotMatch
    }
}

/// Removes the next statement from the rule and evaluates it.
fn evaluate_statement(table: &FakeTable, rest: &mut &str, packet: &Packet) -> StatementResult {
    let rule = *rest;
    let mut take = |text: &str| -> bool {
        let found = rule.strip_prefix(text);
        if let Some(after) = found {
            *rest = after.trim_start();
        }
        found.is_some()
    };
    for (text, result) in FIXED_MATCHES {
        if take(text) {
            return matched(result);
        }
    }
    // The addresses in these tests are never local to the node.
    for text in ["fib saddr type != local", "fib daddr type != local"] {
        if take(text) {
            return StatementResult::Matches;
        }
    }
    for (text, verdict) in [
        ("accept", Verdict::Accept),
        ("drop", Verdict::Drop),
        ("return", Verdict::Return),
    ] {
        if take(text) {
            return StatementResult::Verdict(verdict);
        }
    }
    let last_word = || rule.rsplit(' ').next().expect("a word").to_owned();
    if rule.starts_with("jump ") {
        return StatementResult::Jump(last_word());
    }
    if rule.starts_with("goto ") {
        return StatementResult::Goto(last_word());
    }
    if rule.starts_with("limit ") || rule.contains("update @") {
        *rest = "";
        return StatementResult::DoesNotMatch;
    }
    let keys = [
        ("ip saddr . ip daddr ", vec!["saddr", "daddr"]),
        (
            "ip daddr . meta l4proto . th dport ",
            vec!["daddr", "protocol", "port"],
        ),
        ("ct protocol . th dport ", vec!["protocol", "port"]),
        ("ct protocol ", vec!["protocol"]),
        ("th dport ", vec!["port"]),
        ("ip saddr ", vec!["saddr"]),
        ("ip daddr ", vec!["daddr"]),
    ];
    let (text, fields) = keys
        .into_iter()
        .find(|(text, _)| rule.starts_with(text))
        .unwrap_or_else(|| panic!("unknown statement: {rule}"));
    let values: Vec<String> = fields
        .iter()
        .map(|f| match *f {
            "saddr" => packet.source.to_string(),
            "daddr" => packet.destination.to_string(),
            "protocol" => packet.protocol.to_owned(),
            _ => packet.port.to_string(),
        })
        .collect();
    let operand = &rule[text.len()..];
    if let Some(map) = operand.strip_prefix("vmap @") {
        let target = table.maps[map].get(&values.join(" . "));
        *rest = "";
        return match target.and_then(|t| t.strip_prefix("goto ")) {
            Some(chain) => StatementResult::Goto(chain.to_owned()),
            None => StatementResult::DoesNotMatch,
        };
    }
    if let Some(elements) = operand.strip_prefix("{ ") {
        let (elements, after) = elements.split_once('}').expect("a closing brace");
        *rest = after.trim_start();
        return matched(elements.split(',').any(|e| contains(e.trim(), &values)));
    }
    let (word, after) = operand.split_once(' ').expect("a verdict");
    *rest = after;
    matched(match word.strip_prefix('@') {
        Some(set) => table.sets[set].contains(&values.join(" . ")),
        None if !word.contains('/') => contains(word, &values),
        None => {
            let range: ipnet::IpNet = word.parse().expect("a range");
            range.contains(&values[0].parse::<IpAddr>().expect("an address"))
        }
    })
}

/// Whether an element with ranges, as in `tcp . 80-81`, contains these values.
fn contains(element: &str, values: &[String]) -> bool {
    let number = |text: &str| -> Option<u32> {
        let ip = text.parse::<Ipv4Addr>().map(u32::from);
        ip.ok().or_else(|| text.parse().ok())
    };
    element.split(" . ").zip(values).all(|(part, value)| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (number(first), number(last), number(value)) {
            (Some(first), Some(last), Some(value)) => (first..=last).contains(&value),
            _ => part == value,
        }
    })
}
