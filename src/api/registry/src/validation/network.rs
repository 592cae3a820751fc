//! Validation of ports and addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_api::names;
use kontiki_model::core_v1::LoadBalancerStatus;
use kontiki_model::{Field, IntOrString, Report};

use super::{Errors, PORT_RANGE_MESSAGE, is_valid_port, port_name_errors};
use crate::validation::checks::Checks;
use crate::validation::warnings::warning;

pub(crate) fn validate_port(errors: &mut Errors, port: Field<'_, i64>) {
    if !is_valid_port(port.get()) {
        errors.invalid(port, PORT_RANGE_MESSAGE);
    }
}

pub(crate) fn validate_port_or_name(errors: &mut Errors, port: Field<'_, IntOrString>) {
    match port.as_text() {
        Some(name) => errors.invalid_each(name, port_name_errors(name.get())),
        None => validate_port(errors, port.cast()),
    }
}

/// Refuses the forms that programs read differently (KEP-4858). Returns the address if it is valid.
pub(crate) fn validate_ip(errors: &mut Errors, ip: Field<'_, str>) -> Option<IpAddr> {
    let why = match ip.get().parse::<IpAddr>() {
        Ok(parsed) if parsed == parsed.to_canonical() => return Some(parsed),
        Ok(_) => "must not be an IPv4-mapped IPv6 address",
        Err(_) if parse_legacy_ip(ip.get()).is_some() => "must not have leading 0s",
        Err(_) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
    };
    errors.invalid(ip, why);
    None
}

/// Like [`validate_ip`], for a range.
pub(crate) fn validate_cidr(errors: &mut Errors, cidr: Field<'_, str>) -> Option<IpNet> {
    let (ip, length) = cidr.get().split_once('/').unwrap_or_default();
    let has_zeros = ip.parse::<IpAddr>().is_err() || (length.len() > 1 && length.starts_with('0'));
    let why = match parse_legacy_cidr(cidr.get()) {
        None => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Some(_) if has_zeros => "must not have leading 0s in IP or prefix length",
        Some(net) if net.addr() != net.addr().to_canonical() => {
            "must not have an IPv4-mapped IPv6 address"
        }
        Some(net) if net != net.trunc() => "must not have bits set beyond the prefix length",
        valid => return valid,
    };
    errors.invalid(cidr, why);
    None
}

/// Parses an address as Go did before 1.17: the numbers of IPv4 may have leading zeros.
pub(crate) fn parse_legacy_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| {
        let (prefix, dotted) = text.split_at(text.rfind(':').map_or(0, |i| i + 1));
        let octets = dotted
            .split('.')
            .map(|n| Some(parse_digits(n)?.to_string()));
        let octets: Vec<String> = octets.collect::<Option<_>>()?;
        format!("{prefix}{}", octets.join(".")).parse().ok()
    })
}

fn parse_digits(text: &str) -> Option<u8> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

pub(crate) fn parse_legacy_cidr(text: &str) -> Option<IpNet> {
    let (ip, length) = text.split_once('/')?;
    IpNet::new(parse_legacy_ip(ip)?, parse_digits(length)?).ok()
}

/// Checks that a parsed address or range is written as it is printed.
pub(crate) fn validate_canonical(
    errors: &mut Errors,
    field: Field<'_, str>,
    parsed: Option<impl ToString>,
) {
    if let Some(canonical) = parsed.map(|p| p.to_string()).filter(|c| c != field.get()) {
        errors.invalid(field, format!("must be in canonical form ({canonical:?})"));
    }
}

/// Endpoints may not have loopback, link-local and unspecified addresses.
pub(crate) fn validate_endpoint_ip(errors: &mut Errors, field: Field<'_, str>) {
    // A connection to an IPv4-mapped address reaches the IPv4 address.
    let Some(ip) = parse_legacy_ip(field.get()).map(|ip| ip.to_canonical()) else {
        return errors.invalid(field, "must be a valid IP address");
    };
    let (is_link_local, is_link_local_multicast) = match ip {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (
            v6.is_unicast_link_local(),
            v6.segments()[0] & 0xff0f == 0xff02,
        ),
    };
    let why = if ip.is_unspecified() {
        &format!("may not be unspecified ({})", field.get())
    } else if ip.is_loopback() {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)"
    } else if is_link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)"
    } else if is_link_local_multicast {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"
    } else {
        return;
    };
    errors.invalid(field, why);
}

/// Validates an optional DNS name in a field beside one for an address.
pub(crate) fn validate_hostname(errors: &mut Errors, host: Field<'_, str>) {
    errors.check_text_unless_empty(host, names::dns1123_subdomain_errors);
    if parse_legacy_ip(host.get()).is_some() {
        errors.invalid(host, "must be a DNS name, not an IP address");
    }
}

/// The warning for an address that is not in its canonical form.
pub(crate) fn ip_warning(field: Field<'_, str>) -> Option<String> {
    let text = field.get();
    let ip = parse_legacy_ip(text)?.to_canonical();
    let canonical = Some(ip.to_string()).filter(|c| c != text)?;
    let why = if text.parse() == Ok(ip) {
        format!("IPv6 address {text:?} should be in RFC 5952 canonical format ({canonical:?})")
    } else {
        format!("non-standard IP address {text:?} is invalid: use {canonical:?}")
    };
    Some(warning(field, why))
}

/// The warnings for the addresses in the status of a Service or an Ingress.
pub(crate) fn load_balancer_warnings(status: Field<'_, LoadBalancerStatus>) -> Vec<String> {
    let ips = status.ingress().iter().map(|p| p.ip().reported_as(p));
    ips.filter_map(ip_warning).collect()
}

/// The warning for a valid IPv6 range that is not in its canonical form.
pub(crate) fn cidr_warning(field: Field<'_, str>) -> Option<String> {
    let text = field.get();
    let canonical = Some(parse_legacy_cidr(text)?.to_string()).filter(|c| c != text)?;
    let why =
        format!("IPv6 CIDR value {text:?} should be in RFC 5952 canonical format ({canonical:?})");
    Some(warning(field, why))
}

/// The errors of a name such as `acme.io/foo`.
pub(crate) fn domain_prefixed_path_errors(text: &str) -> Vec<String> {
    let Some((domain, path)) = text
        .split_once('/')
        .filter(|(d, p)| !d.is_empty() && !p.is_empty())
    else {
        return vec!["must be a domain-prefixed path (such as \"acme.io/foo\")".into()];
    };
    let mut messages = names::dns1123_subdomain_errors(domain);
    if !path
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c))
    {
        let pattern = "[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+";
        messages.push(format!(
            "Invalid path (regex used for validation is '{pattern}')"
        ));
    }
    messages
}

/// Validates the port, if it is set, of the Service of a webhook or of an extension server.
pub(crate) fn validate_service_reference_port(errors: &mut Errors, port: Field<'_, i64>) {
    if port.opt().is_some_and(|port| !is_valid_port(port)) {
        errors.invalid(port, format!("port is not valid: {PORT_RANGE_MESSAGE}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_endpoints_cannot_be_written_as_ipv6() {
        for address in ["::ffff:127.0.0.1", "::ffff:169.254.169.254"] {
            let mut errors = Errors::new();
            validate_endpoint_ip(&mut errors, Field::root(&address.into()));
            assert_eq!(errors.len(), 1, "{address}");
        }
    }
}
