//! The API server's strategy for Endpoints: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_api::well_known::ENDPOINTS_MANAGED_BY_LABEL;
use kontiki_json::Value;
use kontiki_model::core_v1::{EndpointAddress, EndpointSubset, Protocol};
use kontiki_model::{Field, List, Report, core_v1};

use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::{ip_warning, validate_endpoint_ip, validate_ip, validate_port};

pub(crate) struct Endpoints;

/// The number of endpoints in a table row.
const SHOWN_MAX: usize = 3;

impl Strategy for Endpoints {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["ep"],
            allow_create_on_update: true,
            deprecation_warning: Some(
                "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice",
            ),
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        for mut subset in core_v1::Endpoints::of_mut(object).subsets().items() {
            for mut port in subset.ports().items() {
                port.protocol().default_zero_to(Protocol::TCP);
            }
        }
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Errors {
        self.validate_update(cx, object, &Value::Null)
    }

    fn validate_update(&self, _cx: &Context<'_>, object: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let (subsets, stored) = (
            core_v1::Endpoints::of(object).subsets(),
            core_v1::Endpoints::of(old).subsets(),
        );
        for (index, subset) in subsets.iter().enumerate() {
            let stored = stored.item(index);
            if all_addresses(subset).next().is_none() {
                errors.required(subset, "must specify `addresses` or `notReadyAddresses`");
            }
            let ready = new_addresses(subset.addresses(), stored.addresses());
            let others = new_addresses(subset.not_ready_addresses(), stored.not_ready_addresses());
            for address in ready.chain(others) {
                validate_ip(&mut errors, address.ip());
                validate_endpoint_ip(&mut errors, address.ip());
                errors.check_text_unless_empty(address.hostname(), names::dns1123_label_errors);
                errors.check_text_if_set(address.node_name(), names::dns1123_subdomain_errors);
            }
            for port in subset.ports().iter() {
                if subset.ports().len() > 1 {
                    errors.check_not_empty(port.name());
                }
                errors.check_text_unless_empty(port.name(), names::dns1123_label_errors);
                validate_port(&mut errors, port.port());
                errors.check_required_known(port.protocol());
                errors.check_text_if_set(port.app_protocol(), names::qualified_name_errors);
            }
        }
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        // As in upstream: the controller writes only canonical addresses.
        let labels = kontiki_model::metadata(new).labels();
        if labels.entry(ENDPOINTS_MANAGED_BY_LABEL).get() == "endpoint-controller" {
            return Vec::new();
        }
        let addresses = core_v1::Endpoints::of(new)
            .subsets()
            .iter()
            .flat_map(all_addresses);
        addresses
            .filter_map(|address| ip_warning(address.ip()))
            .collect()
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![endpoints_cell(object)]
    }
}

/// The first endpoints and the number of the others.
fn endpoints_cell(object: &Value) -> Value {
    let mut shown = Vec::new();
    let mut count = 0;
    for subset in core_v1::Endpoints::of(object).subsets().iter() {
        let ports = subset.ports().len().max(1);
        count += ports * subset.addresses().len();
        let endpoints = (0..ports).flat_map(|i| {
            subset.addresses().iter().map(move |address| {
                match (address.ip().get(), subset.ports().item(i).present()) {
                    (ip, None) => ip.to_owned(),
                    (ip, Some(port)) if ip.contains(':') => format!("[{ip}]:{}", port.port().get()),
                    (ip, Some(port)) => format!("{ip}:{}", port.port().get()),
                }
            })
        });
        shown.extend(endpoints.take(SHOWN_MAX - shown.len()));
    }
    match count - shown.len() {
        0 if core_v1::Endpoints::of(object).subsets().is_empty() => text_or_none_cell(""),
        0 => shown.join(",").into(),
        more => format!("{} + {more} more...", shown.join(",")).into(),
    }
}

/// The addresses that the stored list does not have at the same distance from its start or its end.
/// An update tolerates the errors of the others anyway.
fn new_addresses<'a>(
    list: Field<'a, List<EndpointAddress>>,
    stored: Field<'a, List<EndpointAddress>>,
) -> impl Iterator<Item = Field<'a, EndpointAddress>> {
    let (items, stored) = (list.items(), stored.items());
    let is_stored = move |index: usize| {
        let from_end = (index + stored.len()).checked_sub(items.len());
        let mut others = [Some(index), from_end].into_iter().flatten();
        let same = |other| {
            Some(
                items[index]
                    .as_object()?
                    .is_same_as(Value::as_object(stored.get(other)?)?),
            )
        };
        others.any(|other| same(other) == Some(true))
    };
    let all = list.iter().enumerate();
    all.filter(move |(index, _)| !is_stored(*index))
        .map(|(_, address)| address)
}

fn all_addresses(
    subset: Field<'_, EndpointSubset>,
) -> impl Iterator<Item = Field<'_, EndpointAddress>> {
    subset
        .addresses()
        .iter()
        .chain(subset.not_ready_addresses().iter())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_warnings};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn addresses_and_ports_are_validated() {
        let o = json!({"subsets": [{"addresses": [{"ip": "127.0.0.1"}, {"ip": "x"}],
            "ports": [{"port": 0, "protocol": "TCP"}, {"name": "a", "port": 1, "protocol": "x"}]}, {}]});
        assert_eq!(
            error_paths(&Endpoints.validate(&empty_cluster_context(), &o)),
            [
                "subsets[0].addresses[0].ip",
                "subsets[0].addresses[1].ip",
                "subsets[0].addresses[1].ip",
                "subsets[0].ports[0].name",
                "subsets[0].ports[0].port",
                "subsets[0].ports[1].protocol",
                "subsets[1]"
            ]
        );
    }

    #[test]
    fn the_row_shows_three_endpoints() {
        let ips: Vec<Value> = (1..=5)
            .map(|i| json!({"ip": format!("10.0.0.{i}")}))
            .collect();
        let o = defaulted(
            &Endpoints,
            json!({"subsets": [{"addresses": ips, "ports": [{"port": 80}]}]}),
        );
        assert_eq!(
            endpoints_cell(&o),
            "10.0.0.1:80,10.0.0.2:80,10.0.0.3:80 + 2 more..."
        );
        assert_eq!(endpoints_cell(&json!({})), "<none>");
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &Endpoints;
        let base = defaulted(
            kind,
            json!({"subsets": [{"addresses": [{"ip": "10.0.0.1"}], "ports":
            [{"port": 80}]}]}),
        );
        let cases = r#"
            {"nodeName": ""} => ~.nodeName Invalid;
            {"ip": "10.0.0.01"} => ~.ip Invalid;
        "#;
        assert_create_errors(kind, &base, "/subsets/0/addresses/0", cases);
        let cases = r#"
            {"ip": "2001:DB8::1"} => RFC 5952;
        "#;
        assert_warnings(kind, &base, "/subsets/0/addresses/0", cases);
    }
}
