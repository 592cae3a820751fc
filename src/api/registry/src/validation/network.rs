//! Validation of ports and addresses.

use std::net::IpAddr;

use kontiki_model::{Field, IntOrString, Report};

use super::{Errors, PORT_RANGE_MESSAGE, is_valid_port, port_name_errors};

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

pub(crate) fn validate_ip(errors: &mut Errors, ip: Field<'_, str>) -> Option<IpAddr> {
    let parsed = ip.get().parse().ok();
    if parsed.is_none() {
        errors.invalid(
            ip,
            "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        );
    }
    parsed
}

pub(crate) fn validate_cidr(errors: &mut Errors, cidr: Field<'_, str>) -> Option<ipnet::IpNet> {
    let parsed = cidr.get().parse().ok();
    if parsed.is_none() {
        errors.invalid(
            cidr,
            "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        );
    }
    parsed
}
