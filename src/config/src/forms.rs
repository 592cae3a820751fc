//! The forms that settings of type `String` can have. Each function returns the text as it is
//! stored, or else what is wrong with it.

use kontiki_api::names;

/// `IFNAMSIZ` without the terminating zero.
const LINK_NAME_BYTES_MAX: usize = 15;

fn require(is_valid: bool, text: &str, form: &str) -> Result<String, String> {
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err(format!("{text:?} is not {form}"))
    }
}

/// The first message of one of upstream's checks of names.
pub(crate) fn upstream(text: &str, check: fn(&str) -> Vec<String>) -> Result<String, String> {
    match check(text).first() {
        Some(why) => Err(format!("{text:?} is not valid: {why}")),
        None => Ok(text.to_owned()),
    }
}

/// The name of an object.
pub(crate) fn object_name(text: &str) -> Result<String, String> {
    upstream(text, names::dns1123_subdomain_errors)
}

/// A DNS name, in lower case and without a final dot.
pub(crate) fn dns_name(text: &str) -> Result<String, String> {
    object_name(&text.trim_end_matches('.').to_lowercase())
}

/// A name or an address in a certificate.
pub(crate) fn certificate_name(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.*:".contains(c);
    let is_valid = !text.is_empty() && text.chars().all(is_plain);
    require(is_valid, text, "a DNS name or an address")
}

/// The name of a network interface.
pub(crate) fn link_name(text: &str) -> Result<String, String> {
    let is_valid = (1..=LINK_NAME_BYTES_MAX).contains(&text.len());
    require(
        is_valid && !text.contains(['/', ' ', ':']),
        text,
        "the name of a link, which has 1 to 15 characters as in eth0",
    )
}

/// The form that OpenID Connect Discovery demands.
pub(crate) fn issuer_url(text: &str) -> Result<String, String> {
    let is_https = text.parse::<http::Uri>().is_ok_and(|uri| {
        uri.scheme_str() == Some("https") && uri.host().is_some_and(|host| !host.is_empty())
    });
    require(
        is_https && !text.contains(['?', '#']),
        text,
        "an https URL without a query, such as https://oidc.example.com/production",
    )
}

/// The URL of a server. Logs and conditions show it, so it has no login, which the message leaves
/// out.
pub(crate) fn url(text: &str) -> Result<String, String> {
    if text.contains('@') {
        return Err("a URL must not have a login, as logs would show it; use a Secret".to_owned());
    }
    let rest = (text.strip_prefix("https://")).or_else(|| text.strip_prefix("http://"));
    let is_valid = rest.is_some_and(|r| !r.is_empty() && !r.contains(['"', ' ', '\\']));
    require(is_valid, text, "a URL; write it as https://HOST[:PORT]")
}

/// Where snapshots go.
pub(crate) fn destination(text: &str) -> Result<String, String> {
    let is_valid = text.starts_with('/') || text.starts_with("s3://");
    require(is_valid, text, "an absolute path or s3://BUCKET/PREFIX")
}

/// A filter of log lines.
pub(crate) fn log_level(text: &str) -> Result<String, String> {
    let checked = kontiki_base::logging::check_level(text);
    checked.map(|()| text.to_owned()).map_err(|e| e.to_string())
}

/// A bootstrap token, which the message leaves out.
pub(crate) fn token(text: &str) -> Result<String, String> {
    let token = kontiki_pki::BootstrapToken::parse(text).map(|_| text.to_owned());
    token.ok_or_else(|| "not a token: the format is [a-z0-9]{6}.[a-z0-9]{16}".to_owned())
}

/// The name of a sysctl, or a prefix and `*`, that a namespace isolates.
pub(crate) fn sysctl_pattern(text: &str) -> Result<String, String> {
    let name = dotted_sysctl(text);
    let is_namespaced = sysctl_namespace(&name).is_some();
    require(is_namespaced, &name, "known to be namespaced")
}

/// Converts the name of a sysctl to the dotted form. If slashes separate the parts, dots belong to
/// a part, as in `net/ipv4/conf/eth0.7/rp_filter`.
pub fn dotted_sysctl(name: &str) -> String {
    if name.chars().find(|c| matches!(c, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    let swap = |c| match c {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}

/// The kind of namespace that isolates a sysctl, as upstream's messages name it.
pub fn sysctl_namespace(dotted_name: &str) -> Option<&'static str> {
    let ipc_prefixes = ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];
    let is_ipc = ipc_prefixes.iter().any(|p| dotted_name.starts_with(p));
    let network = dotted_name.starts_with("net.").then_some("Net");
    network.or(is_ipc.then_some("IPC"))
}

/// The host of `HOST:PORT`; `None` if the text has another format.
pub fn host_of(endpoint: &str) -> Option<&str> {
    let (host, port) = endpoint.rsplit_once(':')?;
    let is_number = port.bytes().all(|b| b.is_ascii_digit());
    port.parse::<u16>().ok().filter(|p| is_number && *p > 0)?;
    // An IPv6 address has brackets, and nothing else has.
    match host.strip_prefix('[') {
        Some(v6) => (v6.strip_suffix(']')).filter(|v6| v6.parse::<std::net::Ipv6Addr>().is_ok()),
        None => Some(host).filter(|host| !host.contains(':') && is_host(host)),
    }
}

pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    match host_of(text) {
        Some(_) => Ok(text.to_owned()),
        None => {
            Err("must be HOST:PORT, such as collector.example.com:4317 or [fd00::7]:4317".into())
        }
    }
}

/// Whether the text is a DNS name or an IP address.
pub(crate) fn is_host(text: &str) -> bool {
    text.parse::<std::net::IpAddr>().is_ok() || names::dns1123_subdomain_errors(text).is_empty()
}

/// The text of a PEM file with a certificate.
pub(crate) fn certificate(text: &str) -> Result<String, String> {
    let pem = is_pem(text, "CERTIFICATE").then(|| text.to_owned());
    pem.ok_or_else(|| "not a certificate; paste the text of a PEM file".to_owned())
}

pub(crate) fn is_pem(text: &str, label: &str) -> bool {
    let text = text.trim();
    text.starts_with("-----BEGIN ") && text.contains(&format!("{label}-----"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_what_a_url_can_have() {
        for valid in ["collector:4317", "192.0.2.7:4317", "[fd00::7]:4317"] {
            assert!(endpoint(valid).is_ok(), "{valid}");
        }
        for invalid in [
            "::1:4317",
            "[a]:4317",
            "[192.0.2.7]:1",
            "a:+1",
            "a:0",
            "a",
            "http://a:1",
        ] {
            assert!(endpoint(invalid).is_err(), "{invalid}");
        }
    }
}
