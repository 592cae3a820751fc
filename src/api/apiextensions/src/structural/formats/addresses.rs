//! Validates the string formats `email`, `hostname`, `ipv4`, `ipv6`, `cidr` and `mac` of
//! custom resources.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::{is_digits, is_hex};

/// An address as in `a@example.com` or `Name <a@example.com>`.
pub(super) fn is_email(s: &str) -> bool {
    let s = s.trim();
    let address = match s.split_once('<') {
        Some((_, rest)) => match rest.strip_suffix('>') {
            Some(address) => address,
            None => return false,
        },
        None => s,
    };
    let is_atom = |s: &str| {
        let is_special =
            |c: char| c.is_whitespace() || c.is_control() || "()<>[]:;@\\,\"".contains(c);
        !s.is_empty() && s.split('.').all(|part| !part.is_empty()) && !s.contains(is_special)
    };
    let Some((local, domain)) = address.rsplit_once('@') else {
        return false;
    };
    let is_quoted = local.len() >= 2 && local.starts_with('"') && local.ends_with('"');
    let is_literal = domain.starts_with('[') && domain.ends_with(']');
    (is_quoted || is_atom(local)) && (is_literal || is_atom(domain))
}

/// A host name of RFC 1034 that may have letters and symbols beyond ASCII.
pub(super) fn is_hostname(text: &str) -> bool {
    /// The maximum length of a label. The next constant is that of the whole name, with its dots.
    const LABEL_BYTES_MAX: usize = 63;
    const HOSTNAME_BYTES_MAX: usize = 255;
    let is_letter = |c: char| {
        c.is_ascii_alphanumeric() || (!c.is_ascii() && !c.is_whitespace() && !c.is_control())
    };
    let is_label = |label: &str| {
        let is_end = |c: Option<char>| c.is_some_and(is_letter);
        label.len() <= LABEL_BYTES_MAX
            && is_end(label.chars().next())
            && is_end(label.chars().next_back())
            && label.chars().all(|c| c == '-' || is_letter(c))
    };
    let is_top = |label: &str| {
        let is_alphabetic = label.chars().all(char::is_alphabetic);
        is_alphabetic && label.chars().count() >= 2
    };
    text.len() <= HOSTNAME_BYTES_MAX
        && text.split('.').all(is_label)
        && text.rsplit_once('.').is_none_or(|(_, top)| is_top(top))
}

/// Leading zeros are valid, as they were in older versions of Kubernetes.
fn ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut octets = [0; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        let part = parts.next().filter(|p| is_digits(p))?;
        *octet = part.parse::<u8>().ok()?;
    }
    parts.next().is_none().then(|| octets.into())
}

pub(super) fn is_ipv4(text: &str) -> bool {
    ipv4(text).is_some() || (text.contains('.') && is_ipv6(text))
}

pub(super) fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

pub(super) fn is_cidr(text: &str) -> bool {
    let Some((address, prefix)) = text.split_once('/') else {
        return false;
    };
    let bits_max = if ipv4(address).is_some() {
        32
    } else if is_ipv6(address) {
        128
    } else {
        return false;
    };
    is_digits(prefix) && prefix.parse::<u32>().is_ok_and(|bits| bits <= bits_max)
}

/// 6, 8 or 20 octets, separated by nothing, by colons or dashes, or pairs of them by dots.
pub(super) fn is_mac(text: &str) -> bool {
    let count_groups = |separator: char, digits: usize| {
        let is_group = |g: &str| g.len() == digits && is_hex(g);
        let is_valid = text.split(separator).all(is_group);
        if is_valid {
            text.split(separator).count()
        } else {
            0
        }
    };
    matches!(count_groups(':', 2), 6 | 8 | 20)
        || matches!(count_groups('-', 2), 6 | 8 | 20)
        || matches!(count_groups('.', 4), 3 | 4 | 10)
        || matches!(text.len(), 12 | 16 | 40) && is_hex(text)
}
