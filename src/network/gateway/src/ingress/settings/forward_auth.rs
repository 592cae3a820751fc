//! Parses `auth-url` and the annotations that go with it. One that cannot be honoured refuses all
//! requests.

use kontiki_api::host_claims::list_items;
use kontiki_api::names::dns1123_subdomain_errors;

use super::AnnotationReader;
use crate::config::{ForwardAuth, NginxAuth, Template, TemplatePart};
use crate::ingress::restrictions::nginx_directives;
use crate::views::ObjectName;

/// The parts of one template.
const TEMPLATE_PARTS_MAX: usize = 32;
/// The headers of `auth-response-headers`, and those of `auth-snippet`.
const HEADERS_MAX: usize = 64;
const METHODS: &str = "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE";
/// What ingress-nginx tells the server about the client's request.
const DESCRIBING_HEADERS: [(&str, &str); 4] = [
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-original-uri", "$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-sent-from", "nginx-ingress-controller"),
];

/// The settings for forward authentication.
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardAuthSettings {
    /// The host of `auth-url`.
    pub host: AuthHost,
    /// The request to the server.
    pub request: NginxAuth,
    /// `auth-response-headers`.
    pub response_headers: Vec<String>,
}

/// What the host of `auth-url` stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthHost {
    /// `NAME.NAMESPACE.svc`, with or without the cluster's domain.
    Service {
        /// The Service.
        name: ObjectName,
        /// Its port.
        port: u16,
        /// Whether the scheme is `https`.
        is_tls: bool,
    },
    /// The hostname of the client's request.
    OfRequest,
    /// Another hostname.
    Named(String),
}

/// Parses a text with variables of nginx; `None` if one of them is not supported.
fn template(text: &str) -> Option<Template> {
    let mut pieces = text.split('$');
    let mut parts = vec![TemplatePart::Text(pieces.next()?.to_owned())];
    for piece in pieces.take(TEMPLATE_PARTS_MAX) {
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let (name, rest) = match piece.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => piece.split_at(piece.find(is_end).unwrap_or(piece.len())),
        };
        parts.push(match name {
            "scheme" | "pass_access_scheme" => TemplatePart::Scheme,
            "host" => TemplatePart::Hostname,
            "http_host" | "best_http_host" => TemplatePart::Host,
            "request_method" => TemplatePart::Method,
            "request_uri" => TemplatePart::Uri,
            "escaped_request_uri" => TemplatePart::EscapedUri,
            "remote_addr" | "proxy_add_x_forwarded_for" => TemplatePart::ClientAddress,
            "req_id" | "request_id" => TemplatePart::RequestId,
            _ => return None,
        });
        parts.push(TemplatePart::Text(rest.to_owned()));
    }
    parts.retain(|part| !matches!(part, TemplatePart::Text(text) if text.is_empty()));
    let is_printable = text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
    (is_printable && parts.len() < TEMPLATE_PARTS_MAX).then_some(parts)
}

/// Returns the host of a URL, the header `Host` for it, and its path and query.
fn parse_url(url: &str) -> Option<(AuthHost, Template, Template)> {
    let (scheme, rest) = url.split_once("://").filter(|_| !url.contains(' '))?;
    let is_tls = match scheme {
        "http" => false,
        "https" => true,
        _ => return None,
    };
    let ends = [rest.find(['/', '?']), rest.find("$request_uri")];
    let end = ends.into_iter().flatten().min().unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    let path = match path.starts_with(['/', '$']) {
        true => template(path)?,
        false => template(&format!("/{path}"))?,
    };
    let default_port = if is_tls { 443 } else { 80 };
    let (name, port) = match authority.split_once(':') {
        Some((name, port)) => (name.to_ascii_lowercase(), port.parse().ok()?),
        None => (authority.to_ascii_lowercase(), default_port),
    };
    let name = name.strip_suffix('.').unwrap_or(&name);
    let header = template(name)?;
    let host = match (&header[..], &Vec::from_iter(name.split('.'))[..]) {
        ([TemplatePart::Hostname | TemplatePart::Host], _) if port == default_port => {
            AuthHost::OfRequest
        }
        _ if !dns1123_subdomain_errors(name).is_empty() => return None,
        (_, [service, namespace, "svc", ..]) => AuthHost::Service {
            name: ObjectName::new(namespace, service),
            port,
            is_tls,
        },
        _ if port == default_port => AuthHost::Named(name.to_owned()),
        _ => return None,
    };
    Some((host, header, path))
}

/// The URL of the sign-in page, with the client's URL in this parameter unless it has a value.
fn sign_in_template(url: &str, parameter: &str) -> Option<Template> {
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    if pairs.any(|(name, value)| name == parameter && !value.is_empty()) {
        return template(url);
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    template(&format!(
        "{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"
    ))
}

fn header_name(name: &str) -> Option<String> {
    let is_valid = name.parse::<http::HeaderName>().is_ok();
    (is_valid && !ForwardAuth::is_control_header(name)).then(|| name.to_ascii_lowercase())
}

/// The headers that a snippet sets; `None` if it does anything else.
fn snippet_headers(snippet: &str) -> Option<Vec<(String, Template)>> {
    let mut headers = Vec::new();
    for words in nginx_directives(snippet)? {
        match Vec::from_iter(words.iter().map(String::as_str))[..] {
            // The proxy does this anyway.
            ["proxy_pass_request_body", "off"] => {}
            ["proxy_set_header", name, ""] if ForwardAuth::is_control_header(name) => {}
            ["proxy_set_header", name, value] if !value.contains('\\') => {
                headers.push((header_name(name)?, template(value)?));
            }
            _ => return None,
        }
    }
    (headers.len() <= HEADERS_MAX).then_some(headers)
}

impl AnnotationReader<'_> {
    /// Parses an annotation, or `default` if it is missing or empty. An invalid one refuses all
    /// requests, with what it has to be.
    fn take_required<T>(
        &mut self,
        (name, default): (&str, &str),
        parse: impl Fn(&str) -> Option<T>,
        expected: &str,
    ) -> Option<T> {
        let text = self.take(name).filter(|text| !text.is_empty());
        let value = parse(text.unwrap_or(default));
        if value.is_none() {
            self.refuse(name, &format!("cannot be honoured: {expected}"));
        }
        value
    }
}

pub(super) fn read(reader: &mut AnnotationReader<'_>) -> Option<ForwardAuthSettings> {
    if reader.unread.get("auth-url")?.trim().is_empty() {
        reader.take("auth-url");
        return None;
    }
    let variables = "the supported variables are $scheme, $host, $http_host, $request_method, $request_uri, $escaped_request_uri, $remote_addr and $req_id";
    let url = reader.take_required(
        ("auth-url", ""),
        parse_url,
        &format!("name a Service, as in http://NAME.NAMESPACE.svc.cluster.local:PORT/PATH, or the hostname of an Ingress without a port; {variables}"),
    );
    let method = reader.take_required(
        ("auth-method", "GET"),
        |text| METHODS.split(' ').find(|method| *method == text),
        &format!("use one of {METHODS}"),
    );
    let parameter = reader.take("auth-signin-redirect-param");
    let parameter = parameter.filter(|name| !name.is_empty()).unwrap_or("rd");
    let sign_in = |url: &str| match url {
        "" => Some(None),
        _ => sign_in_template(url, parameter).map(Some),
    };
    let sign_in = reader.take_required(("auth-signin", ""), sign_in, variables);
    let redirect = ("auth-request-redirect", "$request_uri");
    let redirect = reader.take_required(redirect, template, variables);
    let of_snippet = reader.take_required(
        ("auth-snippet", ""),
        snippet_headers,
        &format!("it may only have proxy_set_header; {variables}"),
    );
    let names = |text: &str| {
        let names: Vec<String> = list_items(text).map(header_name).collect::<Option<_>>()?;
        (names.len() <= HEADERS_MAX).then_some(names)
    };
    let response_headers = reader.take_required(
        ("auth-response-headers", ""),
        names,
        &format!("list at most {HEADERS_MAX} headers, and none such as Host or Content-Length"),
    );
    reader.take_required(
        ("auth-proxy-set-headers", ""),
        |text| text.is_empty().then_some(()),
        "set the headers with proxy_set_header in auth-snippet",
    );
    // The URL replaces that of the controller's settings.
    reader.take("enable-global-auth");
    let always_sets_cookies = reader.take_bool("auth-always-set-cookie");

    let (host, host_header, path) = url?;
    let describing = DESCRIBING_HEADERS.iter();
    let describing = describing.filter_map(|(name, text)| Some(((*name).into(), template(text)?)));
    let mut headers = Vec::from_iter(describing);
    headers.push(("x-auth-request-redirect".to_owned(), redirect?));
    headers.extend(of_snippet?);
    Some(ForwardAuthSettings {
        host,
        request: NginxAuth {
            method: method?.to_owned(),
            host: host_header,
            path,
            headers,
            sign_in: sign_in?,
            always_sets_cookies: always_sets_cookies.unwrap_or_default(),
        },
        response_headers: response_headers?,
    })
}
