//! The API server's strategy for NetworkPolicies: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::Protocol;
use kontiki_model::networking_v1::{
    IPBlock, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec, PolicyType,
};
use kontiki_model::{Enum, Field, FieldMut, List, Report, networking_v1};

use crate::printers::cells::selector_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::network::{
    cidr_warning, parse_legacy_cidr, validate_cidr, validate_port, validate_port_or_name,
};

pub(crate) struct NetworkPolicy;

impl Strategy for NetworkPolicy {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["netpol"],
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut policy = networking_v1::NetworkPolicy::of_mut(object);
        let mut spec = policy.spec();
        spec.pod_selector().default_to_json(json!({}));
        let default_ports = |ports: FieldMut<'_, List<NetworkPolicyPort>>| {
            for mut port in ports.items() {
                port.protocol().default_to(Protocol::TCP);
            }
        };
        spec.ingress()
            .items()
            .for_each(|mut rule| default_ports(rule.ports()));
        spec.egress()
            .items()
            .for_each(|mut rule| default_ports(rule.ports()));
        if spec.read().policy_types().is_empty() {
            spec.policy_types().push_json(PolicyType::Ingress.as_str());
            if !spec.read().egress().is_empty() {
                spec.policy_types().push_json(PolicyType::Egress.as_str());
            }
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = networking_v1::NetworkPolicy::of(object).spec();
        validate_label_selector(&mut errors, spec.pod_selector());
        for (ports, peers) in rules(spec) {
            ports
                .iter()
                .for_each(|port| validate_port_range(&mut errors, port));
            peers
                .iter()
                .for_each(|peer| validate_peer(&mut errors, peer));
        }
        if spec.policy_types().len() > 2 {
            errors.invalid(
                spec.policy_types(),
                "may not specify more than two policyTypes",
            );
            return errors;
        }
        for kind in spec.policy_types().iter() {
            errors.check_one_of(kind, PolicyType::ALL);
        }
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let peers =
            rules(networking_v1::NetworkPolicy::of(new).spec()).flat_map(|(_, peers)| peers.iter());
        let cidrs = peers.flat_map(|peer| {
            [peer.ip_block().cidr()]
                .into_iter()
                .chain(peer.ip_block().except().iter())
        });
        cidrs.filter_map(cidr_warning).collect()
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![selector_cell(
            networking_v1::NetworkPolicy::of(object)
                .spec()
                .pod_selector(),
        )]
    }
}

fn validate_peer(errors: &mut Errors, peer: Field<'_, NetworkPolicyPeer>) {
    validate_label_selector(errors, peer.pod_selector());
    validate_label_selector(errors, peer.namespace_selector());
    let has_selector = peer.pod_selector().is_set() || peer.namespace_selector().is_set();
    if peer.ip_block().is_set() {
        validate_ip_block(errors, peer.ip_block());
        if has_selector {
            errors.forbidden(peer, "may not specify both ipBlock and another peer");
        }
    } else if !has_selector {
        errors.required(peer, "must specify a peer");
    }
}

fn validate_ip_block(errors: &mut Errors, block: Field<'_, IPBlock>) {
    if errors.check_not_empty(block.cidr()) {
        validate_cidr(errors, block.cidr());
    }
    let Some(range) = parse_legacy_cidr(block.cidr().get()) else {
        return;
    };
    for except in block.except().iter() {
        validate_cidr(errors, except);
        if parse_legacy_cidr(except.get())
            .is_some_and(|e| !range.contains(&e) || range.prefix_len() >= e.prefix_len())
        {
            errors.invalid(except, "must be a strict subset of `cidr`");
        }
    }
}

/// The ports and the peers of each rule, in both directions.
fn rules(
    spec: Field<'_, NetworkPolicySpec>,
) -> impl Iterator<
    Item = (
        Field<'_, List<NetworkPolicyPort>>,
        Field<'_, List<NetworkPolicyPeer>>,
    ),
> {
    let ingress = spec
        .ingress()
        .iter()
        .map(|rule| (rule.ports(), rule.from()));
    ingress.chain(spec.egress().iter().map(|rule| (rule.ports(), rule.to())))
}

fn validate_port_range(errors: &mut Errors, range: Field<'_, NetworkPolicyPort>) {
    let (port, end) = (range.port(), range.end_port());
    errors.check_enum_if_set(range.protocol(), Protocol::ALL);
    if port.is_set() {
        validate_port_or_name(errors, port);
    }
    match port.as_int() {
        _ if !end.is_set() => {}
        None => errors.invalid(end, "may not be specified when `port` is non-numeric"),
        Some(_) if !port.is_set() => {
            errors.invalid(end, "may not be specified when `port` is not specified");
        }
        Some(start) => {
            if end.get() < start.get() {
                // Upstream shows `port` here, although the error is about `endPort`.
                errors.invalid(
                    start.reported_as(end),
                    "must be greater than or equal to `port`",
                );
            }
            validate_port(errors, end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_warnings};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn policy_types_default_to_the_rules() {
        let types = |spec: Value| {
            defaulted(&NetworkPolicy, json!({"spec": spec}))["spec"]["policyTypes"].clone()
        };
        assert_eq!(types(json!({})), json!(["Ingress"]));
        assert_eq!(types(json!({"egress": [{}]})), json!(["Ingress", "Egress"]));
    }

    #[test]
    fn peers_and_ports_are_validated() {
        let o = json!({"spec": {"policyTypes": ["x"], "egress": [{"to": [{}, {"ipBlock": {"cidr": "10.0.0.0/8",
            "except": ["11.0.0.0/8", "10.1.0.0/16"]}}], "ports": [{"port": 80, "endPort": 70}]}]}});
        assert_eq!(
            error_paths(
                &NetworkPolicy.validate(&empty_cluster_context(), &defaulted(&NetworkPolicy, o))
            ),
            [
                "spec.egress[0].ports[0].endPort",
                "spec.egress[0].to[0]",
                "spec.egress[0].to[1].ipBlock.except[0]",
                "spec.policyTypes[0]"
            ]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &NetworkPolicy;
        let base = defaulted(kind, json!({"spec": {"egress": [{}]}}));
        let cases = r#"
            {"ports": [{"endPort": 1}]} => ~.ports[0].endPort Invalid;
            {"ports": [{"protocol": ""}]} => ~.ports[0].protocol NotSupported;
            {"to": [{"ipBlock": {"cidr": "10.0.0.1/8"}}]} => ~.to[0].ipBlock.cidr Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec/egress/0", cases);
        let cases = r#"
            {"to": [{"ipBlock": {"cidr": "2001:DB8::/64"}}]} => RFC 5952;
        "#;
        assert_warnings(kind, &base, "/spec/egress/0", cases);
    }
}
