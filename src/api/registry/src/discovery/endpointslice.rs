//! The API server's strategy for EndpointSlices: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_json::Value;
use kontiki_model::core_v1::Protocol;
use kontiki_model::discovery_v1::{AddressType, Endpoint, EndpointPort};
use kontiki_model::{Enum, Field, List, Report, discovery_v1};

use crate::printers::cells::truncated_list_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::{Checks, Format};
use crate::validation::network::{
    validate_canonical, validate_endpoint_ip, validate_ip, validate_port,
};
use crate::validation::seen::Seen;

pub(crate) struct EndpointSlice;

const ENDPOINTS_MAX: usize = 1000;
const PORTS_MAX: usize = 20_000;
const ADDRESSES_MAX: usize = 100;

const HINTS_MAX: usize = 8;

impl Strategy for EndpointSlice {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn other_fields_change_generation(&self, new: &Value, old: &Value) -> bool {
        let [new, old] =
            [new, old].map(|slice| discovery_v1::EndpointSlice::of(slice).metadata().labels());
        !new.equals(old)
    }

    fn default(&self, object: &mut Value) {
        for mut port in discovery_v1::EndpointSlice::of_mut(object).ports().items() {
            port.name().default_to("");
            port.protocol().default_to(Protocol::TCP);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let slice = discovery_v1::EndpointSlice::of(object);
        let kind = slice.address_type();
        let supported = [
            AddressType::FQDN.as_str(),
            IpFamily::V4.name(),
            IpFamily::V6.name(),
        ];
        if errors.check_not_empty(kind) && !supported.contains(&kind.get()) {
            errors.not_supported(kind, &supported);
        }
        if errors.check_items(slice.endpoints(), ENDPOINTS_MAX) {
            for endpoint in slice.endpoints().iter() {
                validate_endpoint(&mut errors, endpoint, kind);
            }
        }
        if errors.check_items(slice.ports(), PORTS_MAX) {
            validate_ports(&mut errors, slice.ports());
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(discovery_v1::EndpointSlice::of);
        errors.check_immutable(new.address_type(), old.address_type());
        errors
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        for mut endpoint in discovery_v1::EndpointSlice::of_mut(object)
            .endpoints()
            .items()
        {
            endpoint.deprecated_topology().remove();
        }
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, _old: &Value) {
        self.prepare_for_create(cx, new);
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let slice = discovery_v1::EndpointSlice::of(new);
        let is_deprecated = old.is_none() && slice.address_type().is(AddressType::FQDN);
        Vec::from_iter(
            is_deprecated.then(|| "spec.addressType: FQDN endpoints are deprecated".to_owned()),
        )
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let slice = discovery_v1::EndpointSlice::of(object);
        let ports = slice.ports().iter().map(|p| match p.port().opt() {
            Some(number) => number.to_string(),
            None => p.name().opt().unwrap_or("*").to_owned(),
        });
        let addresses = slice.endpoints().iter().flat_map(|e| e.addresses().texts());
        vec![
            slice.address_type().get().into(),
            truncated_list_cell(ports, "<unset>"),
            truncated_list_cell(addresses, "<unset>"),
        ]
    }
}

fn validate_endpoint(
    errors: &mut Errors,
    endpoint: Field<'_, Endpoint>,
    kind: Field<'_, AddressType>,
) {
    let addresses = endpoint.addresses();
    errors.check_has_items(addresses, "must contain at least 1 address");
    errors.check_items(addresses, ADDRESSES_MAX);
    for address in addresses.iter() {
        if kind.is(AddressType::FQDN) {
            errors.check_required_text(address, domain_name_errors);
        } else if let Ok(family) = kind.get().parse::<IpFamily>()
            && let Some(ip) = validate_ip(errors, address)
        {
            if family == IpFamily::V6 {
                validate_canonical(errors, address, Some(ip));
            }
            if ip.family() != family {
                errors.invalid(
                    address.reported_as(addresses),
                    format!("must be an {family} address"),
                );
            }
            validate_endpoint_ip(errors, address);
        }
    }
    errors.check_text_if_set(endpoint.node_name(), names::dns1123_subdomain_errors);
    errors.check_text_if_set(endpoint.hostname(), names::dns1123_label_errors);
    let (zones, nodes) = (endpoint.hints().for_zones(), endpoint.hints().for_nodes());
    if errors.check_items(zones, HINTS_MAX) {
        let zones = zones.iter().map(|zone| zone.name());
        validate_hints(errors, zones, names::label_value_errors);
        if errors.check_items(nodes, HINTS_MAX) {
            let nodes = nodes.iter().map(|node| node.name());
            validate_hints(errors, nodes, names::dns1123_subdomain_errors);
        }
    }
}

fn validate_ports(errors: &mut Errors, ports: Field<'_, List<EndpointPort>>) {
    let mut seen = Seen::new();
    for port in ports.iter() {
        errors.check_text_unless_empty(port.name(), names::dns1123_label_errors);
        errors.check_unique(port.name(), &mut seen);
        errors.check_known(port.protocol());
        // Upstream accepts any number, but the nodes read ports as 16 bits.
        if port.port().is_set() {
            validate_port(errors, port.port());
        }
        errors.check_text_if_set(port.app_protocol(), names::qualified_name_errors);
    }
}

fn validate_hints<'a>(
    errors: &mut Errors,
    hints: impl Iterator<Item = Field<'a, str>>,
    format: Format,
) {
    let mut seen = Seen::new();
    for name in hints {
        errors.check_unique(name, &mut seen);
        errors.check_text(name, format);
    }
}

/// The errors of a fully qualified domain name, which may end with a dot.
fn domain_name_errors(name: &str) -> Vec<String> {
    let name = name.strip_suffix('.').unwrap_or(name);
    let mut messages = names::dns1123_subdomain_errors(name);
    if messages.is_empty() && !name.contains('.') {
        return vec!["should be a domain with at least two segments separated by dots".into()];
    }
    if messages.is_empty() {
        messages = name
            .split('.')
            .flat_map(names::dns1123_label_errors)
            .collect();
    }
    Vec::from_iter((!messages.is_empty()).then(|| messages.join(",")))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_warnings};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn addresses_match_the_address_type() {
        let address_errors = |kind: &str, a: &str| {
            let o = json!({"addressType": kind, "endpoints": [{"addresses": [a]}]});
            EndpointSlice.validate(&empty_cluster_context(), &o).len()
        };
        assert_eq!(address_errors("IPv4", "10.0.0.1"), 0);
        assert_eq!(address_errors("IPv4", "2001:db8::1"), 1);
        assert_eq!(address_errors("IPv4", "::1"), 2);
        assert_eq!(address_errors("FQDN", "a.example.com"), 0);
        assert_eq!(address_errors("", "10.0.0.1"), 1);
    }

    #[test]
    fn ports_are_unique_by_name() {
        let o = defaulted(
            &EndpointSlice,
            json!({"addressType": "IPv4", "ports": [
                // Port names of Services can be longer than port names of containers.
                {"name": "service-port-sctp-80", "port": 80}, {"port": 80}, {"port": 0}]}),
        );
        assert_eq!(
            error_paths(&EndpointSlice.validate(&empty_cluster_context(), &o)),
            ["ports[2].name", "ports[2].port"]
        );
    }

    #[test]
    fn a_slice_holds_the_ports_of_a_large_service() {
        let ports: Value = (1..=1000)
            .map(|n| json!({"name": format!("p{n}"), "port": n}))
            .collect();
        let slice = defaulted(
            &EndpointSlice,
            json!({"addressType": "IPv4", "ports": ports}),
        );
        assert_eq!(EndpointSlice.validate(&empty_cluster_context(), &slice), []);
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &EndpointSlice;
        let base = defaulted(
            kind,
            json!({"addressType": "IPv6", "endpoints": [{"addresses":
            ["2001:db8::1"]}]}),
        );
        let cases = r#"
            {"addresses": ["2001:DB8::1"]} => ~.addresses[0] Invalid;
            {"hints": {"forZones": [{"name": "a"}, {"name": "a"}]}} =>
                ~.hints.forZones[1].name Duplicate;
            {"hints": {"forNodes": [{"name": "A"}]}} => ~.hints.forNodes[0].name Invalid;
            {"hints": {"forNodes": [{}, {}, {}, {}, {}, {}, {}, {}, {}]}} =>
                ~.hints.forNodes TooMany;
        "#;
        assert_create_errors(kind, &base, "/endpoints/0", cases);
        let cases = r#"
            {"addressType": "FQDN", "endpoints": [{"addresses": ["a"]}]} =>
                endpoints[0].addresses[0] Invalid;
        "#;
        assert_create_errors(kind, &base, "", cases);
        let cases = r#"
            {"addressType": "FQDN"} => deprecated;
        "#;
        assert_warnings(kind, &base, "", cases);
    }
}
