//! Chooses the proxy for a URL, as Go's `httpproxy` does. containerd reads the same variables, so
//! both have to agree on their meaning.

use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderValue, Uri};
use ipnet::IpNet;
use kontiki_base::metadata_services;
use percent_encoding::percent_decode_str;

/// The variable with this name has no usable URL. Its value may have a password, and is not shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not the URL of an HTTP proxy; write it as http://[USER:PASSWORD@]HOST:PORT")]
pub struct InvalidProxy(&'static str);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proxy {
    /// Without the login.
    pub(crate) uri: Uri,
    /// The value of `Proxy-Authorization`.
    pub(crate) authorization: Option<HeaderValue>,
}

/// The proxies of a process; by default there are none.
#[derive(Debug, Default)]
pub(crate) struct Proxies {
    http: Option<Result<Proxy, InvalidProxy>>,
    https: Option<Result<Proxy, InvalidProxy>>,
    /// `NO_PROXY` in lower case.
    exceptions: String,
}

impl Proxies {
    pub(crate) fn from_variables(read: impl Fn(&str) -> Option<String>) -> Proxies {
        let variable = |name: &str| {
            let values = [read(name), read(&name.to_lowercase())];
            values.into_iter().flatten().find(|value| !value.is_empty())
        };
        let proxy = |name| variable(name).map(|url| parse(&url).ok_or(InvalidProxy(name)));
        Proxies {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            exceptions: variable("NO_PROXY").unwrap_or_default().to_lowercase(),
        }
    }

    /// `None` for a direct connection. An invalid proxy is not bypassed.
    pub(crate) fn for_uri(&self, uri: &Uri) -> Result<Option<&Proxy>, InvalidProxy> {
        let (proxy, default_port) = match is_https(uri) {
            true => (&self.https, 443),
            false => (&self.http, 80),
        };
        let (host, port) = (host_of(uri), uri.port_u16().unwrap_or(default_port));
        match proxy {
            Some(proxy) if !self.is_direct(&host.to_lowercase(), port) => {
                proxy.as_ref().map(Some).map_err(|invalid| *invalid)
            }
            _ => Ok(None),
        }
    }

    fn is_direct(&self, host: &str, port: u16) -> bool {
        let mut exceptions = self.exceptions.split(',').map(str::trim);
        is_loopback(host)
            || host.parse().is_ok_and(metadata_services::contains)
            || exceptions.any(|exception| matches(exception, host, port))
    }
}

pub(crate) fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// The host, without the brackets of an IPv6 address.
pub(crate) fn host_of(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Whether a name, or an address without brackets, is that of this machine's loopback interface.
pub fn is_loopback(host: &str) -> bool {
    let address = host.parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|a| a.to_canonical().is_loopback())
}

fn parse(url: &str) -> Option<Proxy> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let uri: Uri = format!("{scheme}://{address}").parse().ok()?;
    let authorization = (!login.is_empty()).then(|| {
        let mut decoded = Vec::from_iter(percent_decode_str(login));
        decoded.extend((!login.contains(':')).then_some(b':'));
        let value = format!("Basic {}", BASE64_STANDARD.encode(decoded));
        let mut value = HeaderValue::try_from(value).expect("base64 is valid in a header");
        value.set_sensitive(true);
        value
    });
    matches!(uri.scheme_str()?, "http" | "https").then_some(Proxy { uri, authorization })
}

/// Whether an item of `NO_PROXY` covers a destination. Names are not resolved.
fn matches(exception: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Ok(range) = exception.parse::<IpNet>() {
        return address.is_some_and(|address| range.contains(&address));
    }
    let with_port = exception.rsplit_once(':');
    let name = match with_port.filter(|_| exception.parse::<IpAddr>().is_err()) {
        Some((name, wanted)) if wanted == port.to_string() => name,
        Some(_) => return false,
        None => exception,
    };
    if let Some(address) = address {
        return exception == "*" || name.trim_matches(['[', ']']).parse() == Ok(address);
    }
    // A leading dot leaves out the domain itself.
    let domain = name.strip_prefix("*.").or_else(|| name.strip_prefix('.'));
    let subdomain = host.strip_suffix(domain.unwrap_or(name));
    exception == "*"
        || !name.is_empty() && (host == name || subdomain.is_some_and(|s| s.ends_with('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_for(variables: &[(&str, &str)], url: &str) -> Result<Option<Proxy>, InvalidProxy> {
        let proxies = Proxies::from_variables(|name| {
            let found = variables.iter().find(|(n, _)| *n == name);
            found.map(|(_, value)| (*value).to_owned())
        });
        let proxy = proxies.for_uri(&url.parse().expect("a URL"))?;
        Ok(proxy.cloned())
    }

    #[test]
    fn exceptions_are_those_of_go() {
        for (exceptions, host, is_direct) in [
            ("", "example.com", false),
            ("", "example.com.", false),
            ("", "LocalHost:8", true),
            ("", "127.0.0.2", true),
            ("", "[::1]", true),
            ("", "169.254.169.254", true),
            ("", "[fd00:ec2::254]", true),
            ("*", "example.com", true),
            ("*", "192.0.2.1", true),
            ("a.test, Example.com", "example.COM", true),
            ("example.com", "s3.example.com", true),
            ("example.com", "badexample.com", false),
            (".example.com", "s3.example.com", true),
            (".example.com", "example.com", false),
            ("*.example.com", "s3.example.com", true),
            ("*.example.com", "example.com", false),
            ("example.com:443", "example.com", true),
            ("example.com:443", "example.com:8443", false),
            ("192.0.2.0/24", "192.0.2.7:9000", true),
            ("192.0.2.0/24", "192.0.3.7", false),
            ("192.0.2.7:9000", "192.0.2.7:9000", true),
            ("2.7", "192.0.2.7", false),
            ("2001:db8::/32", "[2001:db8::1]", true),
            ("2001:db8::1", "[2001:db8:0::1]", true),
            ("[2001:db8::1]:80", "[2001:db8::1]", false),
        ] {
            let variables = [("HTTPS_PROXY", "proxy:3128"), ("no_proxy", exceptions)];
            let proxy = proxy_for(&variables, &format!("https://{host}/")).expect("valid");
            assert_eq!(proxy.is_none(), is_direct, "{host} with {exceptions:?}");
        }
    }

    #[test]
    fn each_scheme_has_its_variable() {
        let variables = [
            ("HTTP_PROXY", ""),
            ("http_proxy", "https://%61:p%40@proxy/"),
        ];
        assert_eq!(proxy_for(&variables, "https://example.com"), Ok(None));
        let proxy = Proxy {
            uri: Uri::from_static("https://proxy/"),
            authorization: Some(HeaderValue::from_static("Basic YTpwQA==")),
        };
        assert_eq!(proxy_for(&variables, "http://example.com"), Ok(Some(proxy)));
    }

    #[test]
    fn an_unusable_proxy_is_not_bypassed() {
        for url in ["socks5://proxy:1080", "http://a:secret@pro xy"] {
            let found = proxy_for(&[("HTTP_PROXY", url)], "http://example.com");
            assert_eq!(found, Err(InvalidProxy("HTTP_PROXY")));
            assert_eq!(proxy_for(&[("HTTP_PROXY", url)], "http://[::1]"), Ok(None));
        }
    }
}
