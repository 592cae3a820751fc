//! Parses URLs by the rules of Go's `net/url`, which decide what the API accepts. The `url` crate
//! follows the rules of browsers, which repair most of what Go refuses.

use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

/// The parts of a URL. All but the host keep their escapes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Url {
    /// In lower case; empty for a relative URL.
    pub scheme: String,
    /// The name and password before an `@`.
    pub user: Option<String>,
    /// With the port, if there is one.
    pub host: String,
    /// Empty if no slash follows the scheme, as in `mailto:a`.
    pub path: String,
    /// Without the `?`.
    pub query: String,
    /// Without the `#`.
    pub fragment: String,
}

/// The part of a URL that is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum UrlError {
    #[error("invalid control character in URL")]
    ControlCharacter,
    #[error("invalid URI for request")]
    Relative,
    #[error("invalid scheme")]
    Scheme,
    #[error("invalid user information")]
    User,
    #[error("missing ']' in host")]
    Bracket,
    #[error("invalid IPv6 address")]
    Ipv6Address,
    #[error("invalid port after host")]
    Port,
    #[error("invalid character in host name")]
    Host,
    #[error("invalid URL escape")]
    Escape,
}

impl Url {
    /// Parses an absolute or a relative URL (`url.Parse`).
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
        let mut url = parse(text, true)?;
        url.fragment = with_valid_escapes(fragment)?;
        Ok(url)
    }

    /// Parses an absolute URL, an absolute path or `*` (`url.ParseRequestURI`). A `#` has no
    /// meaning in these.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse_request_uri(text: &str) -> Result<Url, UrlError> {
        parse(text, false)
    }

    /// The host without brackets, and the port, which may be empty.
    pub fn hostname_and_port(&self) -> (&str, &str) {
        let parts = self.host.rsplit_once(':').filter(|(_, port)| is_port(port));
        let (name, port) = parts.unwrap_or((&self.host, ""));
        let address = name.strip_prefix('[').and_then(|a| a.strip_suffix(']'));
        (address.unwrap_or(name), port)
    }

    /// The path as it was given if that needs no further escapes, or else encoded anew.
    pub fn escaped_path(&self) -> String {
        if consists_of(&self.path, b"-_.~$&+,/:;=@!'()*[]%") {
            return self.path.clone();
        }
        let mut text = String::new();
        for byte in percent_decode_str(&self.path) {
            if is_alphanumeric_or(byte, b"-_.~$&+,/:;=@") {
                text.push(byte.into());
            } else {
                text.push_str(percent_encoding::percent_encode_byte(byte));
            }
        }
        text
    }
}

fn parse(text: &str, may_be_relative: bool) -> Result<Url, UrlError> {
    if text.contains(|c: char| c.is_ascii_control()) {
        return Err(UrlError::ControlCharacter);
    }
    let is_scheme =
        |s: &str| s.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(s, b"+-.");
    let parts = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme));
    let (scheme, rest) = parts.unwrap_or(("", text));
    let (mut path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut url = Url {
        scheme: scheme.to_ascii_lowercase(),
        query: query.into(),
        ..Url::default()
    };
    if !path.starts_with('/') && text != "*" {
        if !scheme.is_empty() {
            return Ok(url);
        } else if !may_be_relative {
            return Err(UrlError::Relative);
        } else if path.split('/').next().is_some_and(|s| s.contains(':')) {
            return Err(UrlError::Scheme);
        }
    }
    if let Some(rest) = path.strip_prefix("//")
        && (!scheme.is_empty() || may_be_relative && !rest.starts_with('/'))
    {
        let mut host;
        (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if let Some((user, rest)) = host.rsplit_once('@') {
            if !consists_of(user, b"-._:~!$&'()*+,;=%@") {
                return Err(UrlError::User);
            }
            url.user = Some(with_valid_escapes(user)?);
            host = rest;
        }
        url.host = parse_host(&url.scheme, host)?;
    }
    url.path = with_valid_escapes(path)?;
    Ok(url)
}

fn parse_host(scheme: &str, host: &str) -> Result<String, UrlError> {
    let is_plain = |byte| is_alphanumeric_or(byte, b"-_.~!$&'()*+,;=:]<>\"%");
    let bracketed = host.strip_prefix('[');
    let port = match bracketed {
        Some(rest) => {
            let (address, port) = rest.rsplit_once(']').ok_or(UrlError::Bracket)?;
            let zoned = address.split_once("%25").filter(|(_, z)| !z.is_empty());
            let address = zoned.map_or(address, |(address, _)| address);
            address.parse::<Ipv6Addr>().or(Err(UrlError::Ipv6Address))?;
            port
        }
        None if matches!(scheme, "http" | "https") => &host[host.find(':').unwrap_or(host.len())..],
        // The URLs of databases list several hosts with their ports.
        None => &host[host.rfind(':').unwrap_or(host.len())..],
    };
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
        return Err(UrlError::Port);
    }
    let may_be_escaped = |byte: u8| match bracketed {
        Some(_) => is_plain(byte) || b" [".contains(&byte),
        None => byte == b'%' || !byte.is_ascii(),
    };
    let mut bytes = bracketed.unwrap_or(host).bytes();
    if !bytes.all(|byte| is_plain(byte) || !byte.is_ascii())
        || !escapes(host).all(|byte| byte.is_some_and(may_be_escaped))
    {
        return Err(UrlError::Host);
    }
    Ok(percent_decode_str(host).decode_utf8_lossy().into_owned())
}

/// The byte of each `%`; `None` if no two hexadecimal digits follow.
fn escapes(text: &str) -> impl Iterator<Item = Option<u8>> {
    text.split('%').skip(1).map(|rest| {
        let digits = rest.get(..2).filter(|digits| !digits.starts_with('+'))?;
        u8::from_str_radix(digits, 16).ok()
    })
}

fn with_valid_escapes(text: &str) -> Result<String, UrlError> {
    let is_valid = escapes(text).all(|byte| byte.is_some());
    is_valid.then(|| text.into()).ok_or(UrlError::Escape)
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn consists_of(text: &str, signs: &[u8]) -> bool {
    text.bytes().all(|byte| is_alphanumeric_or(byte, signs))
}

fn is_alphanumeric_or(byte: u8, signs: &[u8]) -> bool {
    byte.is_ascii_alphanumeric() || signs.contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_request_uris_are_those_of_go() {
        for (text, is_url, is_request_uri) in [
            ("", true, false),
            ("*", true, true),
            ("a/b:c", true, false),
            ("1a:b", false, false),
            ("mailto:%zz", true, true),
            ("http://a#b", true, false),
            ("http://a?b#%", false, true),
            ("http://a:1:2", false, false),
            ("postgres://a:1,b:2/c", true, true),
            ("http://[zz]", false, false),
            ("http://[fe80::1%25eth0]:80", true, true),
            ("http://a%41", false, false),
            ("http://a b@c", false, false),
            ("//a b", false, true),
            ("/%+1", false, false),
        ] {
            let found = [Url::parse, Url::parse_request_uri].map(|parse| parse(text).is_ok());
            assert_eq!(found, [is_url, is_request_uri], "{text}");
        }
    }
}
