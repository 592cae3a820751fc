//! The compiled match conditions of routes, and a prefix index over their paths, which keeps the
//! cost of a request independent of the number of routes. No I/O.

use std::sync::OnceLock;

use http::HeaderMap;
use http::header::{COOKIE, HeaderName};
use regex::bytes::{Captures, Regex};

use super::path::normalize_for_match;
use crate::config::{PathMatch, RequestMatch, ValueMatch};
use crate::regular_expression;

/// A regular expression that is compiled on first use, because compiling thousands would take
/// seconds and hundreds of megabytes.
#[derive(Debug)]
pub(crate) struct LazyRegex {
    pattern: String,
    compiled: OnceLock<Option<Regex>>,
}

impl LazyRegex {
    fn new(pattern: String) -> LazyRegex {
        LazyRegex {
            pattern,
            compiled: OnceLock::new(),
        }
    }

    /// Returns `None` if the expression is invalid; it then matches nothing.
    fn get(&self) -> Option<&Regex> {
        let compile = || {
            regular_expression::compile(&self.pattern)
                .inspect_err(|e| tracing::warn!(pattern = self.pattern, error = %e, "a route has an invalid regular expression and matches no requests"))
                .ok()
        };
        self.compiled.get_or_init(compile).as_ref()
    }
}

#[derive(Debug)]
pub(crate) enum PathPattern {
    Exact(String),
    /// A prefix without a trailing slash.
    Prefix(String),
    Regex(LazyRegex),
}

impl PathPattern {
    pub(crate) fn new(path: &PathMatch) -> PathPattern {
        match path {
            PathMatch::Exact(p) => PathPattern::Exact(normalize_for_match(p).into_owned()),
            PathMatch::Prefix(p) => {
                PathPattern::Prefix(normalize_for_match(p).trim_end_matches('/').to_owned())
            }
            PathMatch::Regex(p) => PathPattern::Regex(LazyRegex::new(format!("^(?:{p})"))),
        }
    }

    /// Whether the pattern matches a normalized path.
    pub(crate) fn matches(&self, path: &str) -> bool {
        match self {
            PathPattern::Exact(p) => p == path,
            PathPattern::Prefix(p) => path
                .strip_prefix(p.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            PathPattern::Regex(r) => r.get().is_some_and(|r| r.is_match(path.as_bytes())),
        }
    }

    /// The prefix that a rewrite replaces.
    pub(crate) fn prefix(&self) -> Option<&str> {
        match self {
            PathPattern::Exact(p) | PathPattern::Prefix(p) => Some(p),
            PathPattern::Regex(_) => None,
        }
    }

    /// The groups of the regular expression, which a path rewrite inserts into its template.
    pub(crate) fn captures<'p>(&self, path: &'p str) -> Option<Captures<'p>> {
        match self {
            PathPattern::Regex(r) => r.get()?.captures(path.as_bytes()),
            _ => None,
        }
    }
}

#[derive(Debug)]
enum ValuePattern {
    Exact(String),
    Regex(LazyRegex),
}

impl ValuePattern {
    fn new(value: &ValueMatch) -> ValuePattern {
        match value {
            ValueMatch::Exact(v) => ValuePattern::Exact(v.clone()),
            ValueMatch::Regex(v) => ValuePattern::Regex(LazyRegex::new(format!("^(?:{v})$"))),
        }
    }

    fn matches(&self, value: &str) -> bool {
        match self {
            ValuePattern::Exact(v) => v == value,
            ValuePattern::Regex(r) => r.get().is_some_and(|r| r.is_match(value.as_bytes())),
        }
    }
}

/// The conditions of a route.
#[derive(Debug)]
pub(crate) struct RequestPattern {
    pub(crate) path: PathPattern,
    method: Option<String>,
    headers: Vec<(Option<HeaderName>, ValuePattern)>,
    query: Vec<(String, ValuePattern)>,
}

impl RequestPattern {
    pub(crate) fn new(matches: &RequestMatch) -> RequestPattern {
        let header = |(name, value): &(String, ValueMatch)| {
            (
                HeaderName::from_bytes(name.as_bytes()).ok(),
                ValuePattern::new(value),
            )
        };
        let query = |(name, value): &(String, ValueMatch)| (name.clone(), ValuePattern::new(value));
        RequestPattern {
            path: PathPattern::new(&matches.path),
            method: matches.method.clone(),
            headers: matches.headers.iter().map(header).collect(),
            query: matches.query.iter().map(query).collect(),
        }
    }

    /// Whether the pattern matches a request with this normalized path.
    pub(crate) fn matches(&self, path: &str, request: &http::request::Parts) -> bool {
        self.path.matches(path)
            && self
                .method
                .as_ref()
                .is_none_or(|m| m == request.method.as_str())
            && self.headers.iter().all(|(name, pattern)| {
                name.as_ref()
                    .is_some_and(|name| header_matches(&request.headers, name, pattern))
            })
            && (self.query.is_empty()
                || self.query_matches(request.uri.query().unwrap_or_default()))
    }

    fn query_matches(&self, query: &str) -> bool {
        self.query.iter().all(|(name, pattern)| {
            // Only the first value of a parameter is compared.
            let value = form_urlencoded::parse(query.as_bytes()).find(|(n, _)| n == name);
            value.is_some_and(|(_, value)| pattern.matches(&value))
        })
    }
}

fn header_matches(headers: &HeaderMap, name: &HeaderName, pattern: &ValuePattern) -> bool {
    let mut values = headers.get_all(name).iter().filter_map(|v| v.to_str().ok());
    let Some(first) = values.next() else {
        return false;
    };
    match values.next() {
        None => pattern.matches(first),
        // Repeated headers are equivalent to one header with all their values.
        Some(second) => {
            let all: Vec<&str> = [first, second].into_iter().chain(values).collect();
            // HTTP/2 clients may send each cookie in its own field (RFC 9113, section 8.2.3).
            let separator = if *name == COOKIE { "; " } else { "," };
            pattern.matches(&all.join(separator))
        }
    }
}

/// Finds the first of many patterns that matches a path, using the literal prefix of each pattern.
#[derive(Debug, Default)]
pub(crate) struct PathIndex {
    /// The prefixes, sorted by text.
    nodes: Vec<PrefixNode>,
}

#[derive(Debug)]
struct PrefixNode {
    /// The prefix in lower case, because regular expressions may be case-insensitive.
    text: String,
    /// The node whose text is the longest prefix of this node's text.
    parent: Option<usize>,
    /// The patterns, in their order of precedence.
    patterns: Vec<usize>,
}

impl PathIndex {
    /// An index over patterns in their order of precedence.
    pub(crate) fn new<'p>(patterns: impl Iterator<Item = &'p PathMatch>) -> PathIndex {
        let mut sorted: Vec<(String, usize)> = patterns
            .enumerate()
            .map(|(i, p)| (index_prefix(p), i))
            .collect();
        sorted.sort_unstable();
        let mut nodes: Vec<PrefixNode> = Vec::new();
        let mut ancestors: Vec<usize> = Vec::new();
        for (text, pattern) in sorted {
            if let Some(last) = nodes.last_mut().filter(|n| n.text == text) {
                last.patterns.push(pattern);
                continue;
            }
            while ancestors
                .last()
                .is_some_and(|i| !text.starts_with(&nodes[*i].text))
            {
                ancestors.pop();
            }
            let parent = ancestors.last().copied();
            ancestors.push(nodes.len());
            nodes.push(PrefixNode {
                text,
                parent,
                patterns: vec![pattern],
            });
        }
        PathIndex { nodes }
    }

    /// The first pattern for which `matches` is true, among the patterns whose prefix fits this
    /// normalized path.
    pub(crate) fn find(&self, path: &str, matches: impl Fn(usize) -> bool) -> Option<usize> {
        let lower;
        let path = if path.bytes().any(|b| b.is_ascii_uppercase()) {
            lower = path.to_ascii_lowercase();
            &lower
        } else {
            path
        };
        let mut first = None;
        // Every prefix of the path is either the last node that does not sort after the path, or an
        // ancestor of that node.
        let mut node_index = self
            .nodes
            .partition_point(|n| n.text.as_str() <= path)
            .checked_sub(1);
        while let Some(node) = node_index.map(|i| &self.nodes[i]) {
            if path.starts_with(&node.text) {
                let found = first;
                let mut earlier = node
                    .patterns
                    .iter()
                    .copied()
                    .take_while(move |p| found.is_none_or(|f| *p < f));
                first = earlier.find(|p| matches(*p)).or(found);
            }
            node_index = node.parent;
        }
        first
    }
}

/// The literal prefix of all paths that a pattern matches, in lower case.
fn index_prefix(path: &PathMatch) -> String {
    let mut text = match path {
        PathMatch::Exact(p) => normalize_for_match(p).into_owned(),
        PathMatch::Prefix(p) => normalize_for_match(p).trim_end_matches('/').to_owned(),
        PathMatch::Regex(p) => literal_prefix(p).to_owned(),
    };
    text.make_ascii_lowercase();
    text
}

/// The literal text that a regular expression begins with; empty where this is not obvious.
fn literal_prefix(pattern: &str) -> &str {
    let pattern = pattern.strip_prefix("(?i)").unwrap_or(pattern);
    let pattern = pattern.strip_prefix('^').unwrap_or(pattern);
    let is_literal = |b: &u8| b.is_ascii_alphanumeric() || b"/-_~%,;:=@!&'".contains(b);
    let end = pattern.bytes().take_while(|b| is_literal(b)).count();
    if has_alternatives(pattern) {
        return "";
    }
    match pattern.as_bytes().get(end) {
        // The quantifier makes the last character optional.
        Some(b'?' | b'*' | b'{') => &pattern[..end.saturating_sub(1)],
        _ => &pattern[..end],
    }
}

/// Whether there is a `|` outside of groups. False positives are possible, and harmless.
fn has_alternatives(pattern: &str) -> bool {
    let mut depth = 0_usize;
    let mut bytes = pattern.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            // Parentheses are literal inside a character class.
            b'[' => return pattern.contains('|'),
            b'(' => depth += 1,
            b')' => depth = depth.saturating_sub(1),
            b'|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_cookies_are_joined_with_semicolons_and_other_headers_with_commas() {
        for (name, joined) in [
            ("cookie", "a=1; canary=always"),
            ("x-list", "a=1,canary=always"),
        ] {
            let name = HeaderName::from_static(name);
            let mut headers = HeaderMap::new();
            for value in ["a=1", "canary=always"] {
                headers.append(name.clone(), http::HeaderValue::from_static(value));
            }
            let pattern = ValuePattern::Exact(joined.into());
            assert!(header_matches(&headers, &name, &pattern), "{name}");
        }
    }

    #[test]
    fn the_index_finds_what_a_scan_finds() {
        let prefix = |p: &str| PathMatch::Prefix(p.into());
        let exact = |p: &str| PathMatch::Exact(p.into());
        let regex = |p: &str| PathMatch::Regex(p.into());
        let all = [
            regex("/a/b(/|$)(.*)"),
            regex("(?i)/API/v[0-9]+"),
            regex("/x?y"),
            regex("/one|/two"),
            regex("/[(]|/three"),
            exact("/a/b"),
            exact("/a/c/"),
            prefix("/a/bc"),
            prefix("/a/b"),
            prefix("/a/"),
            prefix("/Ab"),
            regex("/invalid("),
            prefix("/"),
        ];
        let patterns: Vec<PathPattern> = all.iter().map(PathPattern::new).collect();
        let index = PathIndex::new(all.iter());
        for path in [
            "/", "/a", "/a/", "/a/b", "/a/b/c", "/a/bc", "/a/bc/d", "/a/bcd", "/a/c", "/a/c/",
            "/Ab/c", "/ab/c", "/api/V2", "/API/v2", "/y", "/xy", "/one", "/two", "/three", "/(",
            "/invalid", "/zzz",
        ] {
            let scanned = patterns.iter().position(|p| p.matches(path));
            assert_eq!(
                index.find(path, |i| patterns[i].matches(path)),
                scanned,
                "{path}"
            );
        }
    }
}
