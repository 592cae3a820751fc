//! Normalizes request paths for matching, and applies path rewrites. No I/O.

use std::borrow::Cow;
use std::fmt::Write;

use regex::bytes::Captures;

use crate::config::PathRewrite;

/// Normalizes a path: resolves `.` and `..`, merges slashes, and decodes unnecessary escapes
/// (`%61`). Otherwise `/public/../admin` would bypass the filters of `/admin`. An escaped slash is
/// kept, because rewritten paths need it.
fn normalize(path: &str) -> Cow<'_, str> {
    let bytes = path.as_bytes();
    let is_normal = bytes.iter().enumerate().all(|(i, b)| match b {
        b'/' => !matches!(bytes.get(i + 1), Some(b'/' | b'.')),
        b => is_literal(*b),
    });
    if is_normal && path.starts_with('/') {
        return Cow::Borrowed(path);
    }
    let escaped = normalize_escapes(bytes);
    let mut elements: Vec<&str> = Vec::new();
    let mut is_directory = true;
    for element in escaped.split('/') {
        is_directory = matches!(element, "" | "." | "..");
        match element {
            "" | "." => {}
            ".." => drop(elements.pop()),
            name => elements.push(name),
        }
    }
    let mut clean = String::with_capacity(escaped.len() + 1);
    for element in &elements {
        clean.push('/');
        clean.push_str(element);
    }
    if is_directory {
        clean.push('/');
    }
    Cow::Owned(clean)
}

/// The normalized path that selects the route. As in nginx, an escaped slash counts as a slash:
/// many backends decode it, so `/admin%2Fusers` would otherwise bypass the filters of `/admin`.
pub(crate) fn normalize_for_match(path: &str) -> Cow<'_, str> {
    if !path.contains("%2") {
        return normalize(path);
    }
    let decoded = path.replace("%2F", "/").replace("%2f", "/");
    Cow::Owned(normalize(&decoded).into_owned())
}

/// The normalized path that rewrites start from; `matches_route` tests the path condition of the
/// selected route. Escaped slashes are kept, unless the route has matched one, or they hide a `..`
/// that would lead a backend out of the rewritten prefix.
pub(crate) fn normalize_for_rewrite(
    path: &str,
    matches_route: impl Fn(&str) -> bool,
) -> Cow<'_, str> {
    let escaped = normalize(path);
    if !path.contains("%2") {
        return escaped;
    }
    let mut elements = escaped.split('/').flat_map(|element| element.split("%2F"));
    if elements.any(|element| element == "..") || !matches_route(&escaped) {
        return normalize_for_match(path);
    }
    escaped
}

/// Whether this byte may appear unescaped in a path.
fn is_literal(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"%?#\"<>\\^`{|}".contains(&byte)
}

fn normalize_escapes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let mut rest = bytes;
    while let [byte, after @ ..] = rest {
        rest = after;
        let mut decoded = *byte;
        let mut is_escape = false;
        if let (b'%', [high, low, after @ ..]) = (*byte, after)
            && let (Some(high), Some(low)) =
                ((*high as char).to_digit(16), (*low as char).to_digit(16))
        {
            decoded = u8::try_from(high * 16 + low).unwrap_or_default();
            is_escape = true;
            rest = after;
        }
        let is_unescaped = matches!(decoded, b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~')
            || (!is_escape && is_literal(decoded));
        if is_unescaped {
            text.push(decoded as char);
        } else {
            // Writing to a String does not fail.
            let _ = write!(text, "%{decoded:02X}");
        }
    }
    text
}

/// Applies a rewrite to a path. `prefix` is the route's path if it is a prefix match; `groups` are
/// the captures of its regular expression.
pub(crate) fn rewrite(
    rewrite: &PathRewrite,
    path: &str,
    prefix: Option<&str>,
    groups: Option<&Captures<'_>>,
) -> String {
    match rewrite {
        PathRewrite::Full(full) => with_leading_slash(full.clone()),
        PathRewrite::Prefix(replacement) => {
            let prefix = prefix.unwrap_or_default().trim_end_matches('/');
            let rest = path.get(prefix.len()..).unwrap_or_default();
            with_leading_slash(format!("{}{rest}", replacement.trim_end_matches('/')))
        }
        PathRewrite::Prepend(start) => with_leading_slash(format!("{start}{path}")),
        PathRewrite::Template(template) => {
            let mut text = String::with_capacity(template.len() + path.len());
            let mut parts = template.split('$');
            text.push_str(parts.next().unwrap_or_default());
            for part in parts {
                // No URI is longer, so the request fails.
                if text.len() > usize::from(u16::MAX) {
                    break;
                }
                // Groups have one digit, as in the templates of ingress-nginx.
                match part.chars().next().and_then(|c| c.to_digit(10)) {
                    Some(group) => {
                        let group = groups.and_then(|g| g.get(group as usize));
                        text.push_str(&String::from_utf8_lossy(
                            group.map_or(&[], |g| g.as_bytes()),
                        ));
                        text.push_str(&part[1..]);
                    }
                    None => {
                        text.push('$');
                        text.push_str(part);
                    }
                }
            }
            with_leading_slash(text)
        }
    }
}

fn with_leading_slash(mut path: String) -> String {
    if !path.starts_with('/') {
        path.insert(0, '/');
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_normalize_to_the_same_text() {
        for (path, expected) in [
            ("/", "/"),
            ("/a/b", "/a/b"),
            ("/a/b/", "/a/b/"),
            ("/public/../admin", "/admin"),
            ("/public/%2e%2E/admin", "/admin"),
            ("/../../etc", "/etc"),
            ("//admin", "/admin"),
            ("/a/./b/.", "/a/b/"),
            ("/%61dmin", "/admin"),
            ("/a%2fb", "/a%2Fb"),
            ("/caf\u{e9}", "/caf%C3%A9"),
            ("/100%", "/100%25"),
            ("/a%2", "/a%252"),
            ("/.well-known/acme", "/.well-known/acme"),
            ("*", "/*"),
        ] {
            assert_eq!(normalize(path), expected, "{path}");
        }
    }

    #[test]
    fn escaped_slashes_do_not_bypass_a_route() {
        for (path, expected) in [
            ("/admin%2fusers", "/admin/users"),
            ("/public%2F..%2Fadmin", "/admin"),
            ("/a%252Fb", "/a%252Fb"),
        ] {
            assert_eq!(normalize_for_match(path), expected, "{path}");
        }
    }

    #[test]
    fn escaped_slashes_do_not_escape_a_rewritten_prefix() {
        for (path, expected) in [
            ("/app/a%2fb", "/app/a%2Fb"),
            ("/app%2Fa", "/app/a"),
            ("/app/..%2F..%2Fapp/x", "/app/x"),
            ("/app/%2e%2e%2fapp/x", "/app/x"),
            ("/app%2Fb/../xxxadmin", "/app/xxxadmin"),
        ] {
            let normalized = normalize_for_rewrite(path, |path| path.starts_with("/app/"));
            assert_eq!(normalized, expected, "{path}");
        }
    }

    #[test]
    fn prefixes_are_replaced_as_the_gateway_api_says() {
        for (path, prefix, replacement, expected) in [
            ("/foo/bar", "/foo", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
            ("/foo/bar", "/foo/", "/xyz", "/xyz/bar"),
            ("/foo", "/foo", "/xyz", "/xyz"),
            ("/foo/", "/foo", "/xyz", "/xyz/"),
            ("/foo/bar", "/foo", "", "/bar"),
            ("/foo/", "/foo", "", "/"),
            ("/foo", "/foo", "/", "/"),
            ("/bar", "/", "/xyz", "/xyz/bar"),
        ] {
            let rewritten = rewrite(
                &PathRewrite::Prefix(replacement.into()),
                path,
                Some(prefix),
                None,
            );
            assert_eq!(rewritten, expected, "{path} {prefix} {replacement}");
        }
    }

    #[test]
    fn templates_have_the_groups_of_the_regular_expression() {
        let regex = regex::bytes::Regex::new("^/something(/|$)(.*)").expect("valid");
        for (template, path, expected) in [
            ("/$2", "/something/new", "/new"),
            ("/$2", "/something", "/"),
            ("/a/$2/$9$x", "/something/b", "/a/b/$x"),
        ] {
            let rewritten = rewrite(
                &PathRewrite::Template(template.into()),
                path,
                None,
                regex.captures(path.as_bytes()).as_ref(),
            );
            assert_eq!(rewritten, expected, "{template} {path}");
        }
    }
}
