//! The values with which a restriction admits everyone. A value that cannot be read never does.

use kontiki_api::host_claims::list_items;
use serde::Deserialize;

use super::key::fits;

pub(super) fn is_off(value: &str) -> bool {
    let value = value.trim().to_ascii_lowercase();
    value.is_empty() || fits(&value, "false off no none disabled 0")
}

pub(super) fn is_on(value: &str) -> bool {
    fits(&value.to_ascii_lowercase(), "true on yes enabled 1")
}

/// Whether a list of admitted ranges has that of all IPv4 addresses.
pub(super) fn admits_all_addresses(ranges: &str) -> bool {
    let mut items = ranges.split(|c: char| c == ',' || c.is_whitespace());
    items.any(|range| range == "0.0.0.0/0") && !ranges.contains('!')
}

/// Whether Traefik serves the Ingress on port 80 or 443, if its entry points have the names from
/// its chart and its documentation.
pub(super) fn has_usual_entry_point(names: &str) -> bool {
    let usual = "web websecure web-secure http https";
    list_items(names).any(|name| fits(&name.to_ascii_lowercase(), usual))
}

/// Whether one of the numbers in the text is 80 or 443.
pub(super) fn has_usual_port(ports: &str) -> bool {
    let mut numbers = ports.split(|c: char| !c.is_ascii_digit());
    numbers.any(|number| number == "80" || number == "443")
}

/// Whether ALB's `mutual-authentication` is off on all ports.
pub(super) fn verifies_no_client(json: &str) -> bool {
    #[derive(Deserialize)]
    struct Listener {
        mode: String,
    }
    let listeners = serde_json::from_str::<Vec<Listener>>(json);
    listeners.is_ok_and(|all| all.iter().all(|listener| listener.mode == "off"))
}
