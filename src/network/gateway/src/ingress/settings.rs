//! Parses the ingress-nginx annotations of an Ingress, and reports the invalid and unsupported ones
//! as problems. No I/O.

mod forward_auth;

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_api::host_claims::list_items;

pub use self::forward_auth::{AuthHost, ForwardAuthSettings};
use super::canary::Canary;
use crate::backends::ProtocolChoice;
use crate::config::{CorsPolicy, Filter, PathRewrite, RateLimit, Redirect};
use crate::ingress::restrictions::{self, NGINX_PREFIX as PREFIX, REFUSED_REASON, Restriction};
use crate::problem::Problem;
use crate::regular_expression::is_valid_regex;

/// How long a backend may take to send its response headers, as with nginx.
const BACKEND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// The default of `limit-burst-multiplier`.
const BURST_MULTIPLIER_DEFAULT: u32 = 5;

/// Annotations that tune nginx' buffers, connections and cookies. The proxy needs none of them.
const IGNORED_TUNING_ANNOTATIONS: [&str; 22] = [
    "affinity-mode",
    "auth-keepalive",
    "auth-keepalive-requests",
    "auth-keepalive-share-vars",
    "auth-keepalive-timeout",
    "client-body-buffer-size",
    "connection-proxy-header",
    "proxy-buffer-size",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-busy-buffers-size",
    "proxy-http-version",
    "proxy-max-temp-file-size",
    "proxy-request-buffering",
    "proxy-ssl-verify",
    "proxy-ssl-server-name",
    "session-cookie-change-on-failure",
    "session-cookie-conditional-samesite-none",
    "session-cookie-path",
    "session-cookie-samesite",
    "session-cookie-secure",
    "ssl-prefer-server-ciphers",
];

/// The one value among them that asks for more than the proxy does.
const BACKEND_VERIFICATION: (&str, &str) = ("proxy-ssl-verify", "on");

/// When requests over HTTP are redirected to HTTPS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpsRedirect {
    /// Never.
    Never,
    /// If the hostname has a certificate, or `spec.tls` names it.
    #[default]
    WithCertificate,
    /// Always.
    Always,
}

/// The settings for HTTP basic authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// The name of the Secret in the namespace of the Ingress.
    pub secret: String,
    /// Whether each key of the Secret is a user (`auth-map`). Else its key `auth` is an htpasswd
    /// file.
    pub is_auth_map: bool,
    /// The realm that clients show.
    pub realm: String,
}

/// The parsed annotations of an Ingress.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// `rewrite-target`.
    pub rewrite_target: Option<String>,
    /// `use-regex`.
    pub use_regex: bool,
    /// `ssl-redirect` and `force-ssl-redirect`.
    pub https_redirect: HttpsRedirect,
    /// `proxy-body-size` in bytes; `None` is unlimited.
    pub body_bytes_max: Option<u64>,
    /// `backend-protocol`.
    pub protocol: ProtocolChoice,
    /// `whitelist-source-range`.
    pub allowed_source_ranges: Option<Vec<IpNet>>,
    /// `canary` and its conditions.
    pub canary: Option<Canary>,
    /// `auth-type`, `auth-secret` and others.
    pub auth: Option<AuthSettings>,
    /// `auth-url` and others.
    pub forward_auth: Option<ForwardAuthSettings>,
    /// `limit-rps` and others.
    pub rate_limit: Option<RateLimit>,
    /// `enable-cors` and others.
    pub cors: Option<CorsPolicy>,
    /// The longest of the timeouts.
    pub backend_timeout: Option<Duration>,
    /// The cookie of `affinity: cookie`.
    pub affinity_cookie: Option<String>,
    /// `app-root`.
    pub app_root: Option<String>,
    /// `permanent-redirect` or `temporal-redirect`.
    pub redirect: Option<Redirect>,
    /// `server-alias`.
    pub aliases: Vec<String>,
    /// `upstream-vhost`.
    pub backend_hostname: Option<String>,
    /// The response to all requests, if an annotation that restricts access is invalid or is not
    /// enforced.
    pub refusal: Option<Filter>,
    /// Whether such an annotation applies to the other Ingresses of its hostnames too.
    pub restricts_hosts: bool,
}

/// Reads annotations, and records which of them were recognized.
struct AnnotationReader<'a> {
    /// The annotations that have not been read yet, by their names without the prefix.
    unread: BTreeMap<&'a str, &'a str>,
    problems: Vec<Problem>,
    refusal: Option<Filter>,
}

impl<'a> AnnotationReader<'a> {
    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(name).map(str::trim)
    }

    fn take_bool(&mut self, name: &str) -> Option<bool> {
        self.take_parsed(name, |text| text.to_lowercase().parse().ok())
    }

    fn take_parsed<T>(&mut self, name: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let text = self.take(name)?;
        let value = parse(text);
        if value.is_none() {
            self.report_invalid(name, text);
        }
        value
    }

    fn report_invalid(&mut self, name: &str, text: &str) {
        let message = format!("annotation {PREFIX}{name} has an invalid value: {text:?}");
        self.problems
            .push(Problem::new("InvalidAnnotation", message));
    }

    /// Refuses all requests, because a restriction cannot be read.
    fn refuse_invalid(&mut self, name: &str, text: &str) {
        self.refuse(name, &format!("has an invalid value: {text:?}"));
    }

    fn refuse(&mut self, name: &str, why: &str) {
        let message = format!("requests get the status 503: the annotation {PREFIX}{name} {why}");
        self.problems.push(Problem::new(REFUSED_REASON, message));
        let reason = format!("The annotation {PREFIX}{name} restricts access, and is invalid.");
        self.refusal.get_or_insert(Filter::Refuse(reason));
    }
}

impl Settings {
    /// Whether not everyone may send requests.
    pub fn restricts_access(&self) -> bool {
        self.refusal.is_some()
            || self.auth.is_some()
            || self.forward_auth.is_some()
            || self.allowed_source_ranges.is_some()
    }

    /// Parses the annotations of an Ingress. The problems list the annotations that have no effect.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> (Settings, Vec<Problem>) {
        let nginx_annotations = annotations.iter();
        let nginx_annotations =
            nginx_annotations.filter_map(|(k, v)| Some((k.strip_prefix(PREFIX)?, v.as_str())));
        let unenforced = restrictions::of_ingress(annotations);
        let mut reader = AnnotationReader {
            unread: nginx_annotations.collect(),
            problems: unenforced.iter().map(Restriction::problem).collect(),
            refusal: unenforced.first().map(Restriction::filter),
        };
        let sources = sources(&mut reader);
        let auth = auth(&mut reader);
        let settings = Settings {
            rewrite_target: reader
                .take("rewrite-target")
                .filter(|t| !t.is_empty())
                .map(Into::into),
            use_regex: reader.take_bool("use-regex").unwrap_or_default(),
            https_redirect: https_redirect(&mut reader, restrictions::forbids_http(annotations)),
            body_bytes_max: reader
                .take_parsed("proxy-body-size", size_bytes)
                .filter(|b| *b > 0),
            protocol: reader
                .take_parsed("backend-protocol", protocol)
                .unwrap_or_default(),
            allowed_source_ranges: sources,
            canary: canary(&mut reader),
            auth,
            forward_auth: forward_auth::read(&mut reader),
            rate_limit: rate_limit(&mut reader),
            cors: cors(&mut reader),
            backend_timeout: Some(timeout(&mut reader)),
            affinity_cookie: affinity_cookie(&mut reader),
            app_root: reader.take_parsed("app-root", |t| t.starts_with('/').then(|| t.to_owned())),
            redirect: redirect(&mut reader),
            aliases: reader.take("server-alias").map_or_default(comma_separated),
            backend_hostname: reader.take("upstream-vhost").map(Into::into),
            refusal: reader.refusal.take(),
            restricts_hosts: unenforced.iter().any(|r| r.covers_host),
        };
        let unread = reader.unread.iter();
        let unread = unread.filter(|(name, value)| {
            !IGNORED_TUNING_ANNOTATIONS.contains(name) || (**name, **value) == BACKEND_VERIFICATION
        });
        let foreign = annotations.iter();
        let foreign = foreign.filter(|(key, value)| restrictions::is_missed(key, value));
        let mut names = Vec::from_iter(unread.map(|(name, _)| format!("{PREFIX}{name}")));
        names.extend(foreign.map(|(key, _)| key.clone()));
        names.retain(|name| unenforced.iter().all(|r| r.annotation != *name));
        if !names.is_empty() {
            let message = format!("these annotations have no effect: {}", names.join(", "));
            reader
                .problems
                .push(Problem::new("UnsupportedAnnotation", message));
        }
        (settings, reader.problems)
    }
}

/// The items of a comma-separated list. The size limit of annotations, 256 KiB, bounds their
/// number.
fn comma_separated(text: &str) -> Vec<String> {
    list_items(text).map(str::to_owned).collect()
}

fn https_redirect(reader: &mut AnnotationReader<'_>, forbids_http: bool) -> HttpsRedirect {
    let (with_certificate, always) = (
        reader.take_bool("ssl-redirect"),
        reader.take_bool("force-ssl-redirect"),
    );
    match (always, with_certificate) {
        _ if forbids_http => HttpsRedirect::Always,
        (Some(true), _) => HttpsRedirect::Always,
        (_, Some(false)) => HttpsRedirect::Never,
        _ => HttpsRedirect::WithCertificate,
    }
}

/// A size in nginx' syntax, such as `8m`.
fn size_bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" => 1,
        "k" => 1 << 10,
        "m" => 1 << 20,
        "g" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

fn protocol(text: &str) -> Option<ProtocolChoice> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" | "AUTO_HTTP" => Some(ProtocolChoice::FromAppProtocol),
        "HTTPS" | "GRPCS" => Some(ProtocolChoice::Https),
        "GRPC" => Some(ProtocolChoice::H2c),
        _ => None,
    }
}

/// A list of ranges and addresses.
fn ranges(text: &str) -> Option<Vec<IpNet>> {
    let range = |t: &str| -> Option<IpNet> {
        let address = || t.parse().ok().map(|ip: std::net::IpAddr| ip.into());
        t.parse().ok().or_else(address)
    };
    list_items(text).map(range).collect()
}

fn rate_limit(reader: &mut AnnotationReader<'_>) -> Option<RateLimit> {
    let mut number = |name| reader.take_parsed(name, |text| text.parse::<u32>().ok());
    let limit = RateLimit {
        per_second: number("limit-rps").unwrap_or_default(),
        per_minute: number("limit-rpm").unwrap_or_default(),
        concurrent: number("limit-connections").unwrap_or_default(),
        burst_multiplier: number("limit-burst-multiplier").unwrap_or(BURST_MULTIPLIER_DEFAULT),
        exempt: {
            let alias = reader.take_parsed("limit-whitelist", ranges);
            let exempt = reader.take_parsed("limit-allowlist", ranges);
            exempt.or(alias).unwrap_or_default()
        },
    };
    (limit.per_second > 0 || limit.per_minute > 0 || limit.concurrent > 0).then_some(limit)
}

/// The allowed ranges.
fn sources(reader: &mut AnnotationReader<'_>) -> Option<Vec<IpNet>> {
    let mut allowed = None;
    for name in ["whitelist-source-range", "allowlist-source-range"] {
        let Some(text) = reader.take(name).filter(|t| !t.is_empty()) else {
            continue;
        };
        allowed = ranges(text);
        if allowed.is_none() {
            reader.refuse_invalid(name, text);
        }
    }
    allowed
}

/// The settings of basic authentication.
fn auth(reader: &mut AnnotationReader<'_>) -> Option<AuthSettings> {
    let kind = reader.take("auth-type").unwrap_or_default();
    let secret = reader.take("auth-secret").unwrap_or_default();
    let is_auth_map = reader.take("auth-secret-type") == Some("auth-map");
    let realm = reader.take("auth-realm").unwrap_or_default().to_owned();
    match kind {
        "" if secret.is_empty() => {}
        "basic" if secret.is_empty() || secret.contains('/') => {
            reader.refuse_invalid("auth-secret", secret);
        }
        "basic" => {
            return Some(AuthSettings {
                secret: secret.to_owned(),
                is_auth_map,
                realm,
            });
        }
        _ => reader.refuse_invalid("auth-type", kind),
    }
    None
}

fn canary(reader: &mut AnnotationReader<'_>) -> Option<Canary> {
    let is_canary = reader.take_bool("canary");
    let number = |text: &str| text.parse::<u32>().ok();
    let pattern = |text: &str| is_valid_regex(text).then(|| text.to_owned());
    let canary = Canary {
        weight: reader
            .take_parsed("canary-weight", number)
            .unwrap_or_default(),
        weight_total: reader
            .take_parsed("canary-weight-total", number)
            .unwrap_or(100),
        header: reader.take("canary-by-header").map(str::to_ascii_lowercase),
        header_value: reader.take("canary-by-header-value").map(Into::into),
        header_pattern: reader.take_parsed("canary-by-header-pattern", pattern),
        cookie: reader.take("canary-by-cookie").map(Into::into),
    };
    is_canary.unwrap_or_default().then_some(canary)
}

fn cors(reader: &mut AnnotationReader<'_>) -> Option<CorsPolicy> {
    let is_enabled = reader.take_bool("enable-cors").unwrap_or_default();
    let origins = reader.take("cors-allow-origin").unwrap_or("*");
    let methods = reader.take("cors-allow-methods");
    let headers = reader.take("cors-allow-headers");
    let exposed = reader.take("cors-expose-headers");
    let credentials = reader.take_bool("cors-allow-credentials").unwrap_or(true);
    let max_age = reader.take("cors-max-age").unwrap_or("1728000");
    if !is_enabled {
        return None;
    }
    if list_items(origins).any(|origin| origin != "*" && !origin.contains("://")) {
        reader.report_invalid("cors-allow-origin", origins);
        return None;
    }
    let Ok(max_age_seconds) = max_age.parse() else {
        reader.report_invalid("cors-max-age", max_age);
        return None;
    };
    let methods = methods.unwrap_or("GET, PUT, POST, DELETE, PATCH, OPTIONS");
    let headers = headers.unwrap_or(
        "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization",
    );
    Some(CorsPolicy {
        origins: list_items(origins).map(str::to_owned).collect(),
        // ingress-nginx answers `*`, with which browsers send no credentials.
        allows_credentials: credentials && list_items(origins).all(|origin| origin != "*"),
        methods: methods.to_owned(),
        headers: headers.to_owned(),
        exposed_headers: exposed.unwrap_or_default().to_owned(),
        max_age_seconds,
    })
}

/// The proxy has one limit until the response headers arrive, which includes connecting and
/// sending.
fn timeout(reader: &mut AnnotationReader<'_>) -> Duration {
    let seconds = |text: &str| {
        let number: Option<u64> = text.trim_end_matches('s').parse().ok();
        number.filter(|n| *n > 0).map(Duration::from_secs)
    };
    let read = reader.take_parsed("proxy-read-timeout", seconds);
    let connect = reader.take_parsed("proxy-connect-timeout", seconds);
    let send = reader.take_parsed("proxy-send-timeout", seconds);
    let read = read.unwrap_or(BACKEND_TIMEOUT_DEFAULT);
    [connect, send]
        .into_iter()
        .flatten()
        .fold(read, Duration::max)
}

fn affinity_cookie(reader: &mut AnnotationReader<'_>) -> Option<String> {
    let affinity = reader.take("affinity");
    let name = reader
        .take("session-cookie-name")
        .unwrap_or("INGRESSCOOKIE");
    // The cookie expires with the browser session.
    match affinity {
        Some("cookie") => Some(name.to_owned()),
        Some(other) => {
            reader.report_invalid("affinity", other);
            None
        }
        None => None,
    }
}

fn redirect(reader: &mut AnnotationReader<'_>) -> Option<Redirect> {
    let code = |text: &str| -> Option<u16> {
        text.parse()
            .ok()
            .filter(|c| [301, 302, 303, 307, 308].contains(c))
    };
    let mut take = |name: &str, default_status| {
        let target = reader.take_parsed(name, parse_redirect_url);
        let status = reader.take_parsed(&format!("{name}-code"), code);
        let status = status.unwrap_or(default_status);
        target.map(|target| Redirect { status, ..target })
    };
    let permanent = take("permanent-redirect", 301);
    take("temporal-redirect", 302).or(permanent)
}

/// Parses a redirect URL. If it ends with `$request_uri`, the path and query of the request are
/// appended to it.
fn parse_redirect_url(text: &str) -> Option<Redirect> {
    let before_request_uri = text.strip_suffix("$request_uri");
    let url = before_request_uri.unwrap_or(text);
    // Other variables of nginx are not supported.
    if url.contains('$') {
        return None;
    }
    let uri: http::Uri = url.parse().ok()?;
    let path = uri.path_and_query().map_or("/", |p| p.as_str());
    let path = if before_request_uri.is_some() {
        // The path of the request begins with a slash.
        let start = path.trim_end_matches('/');
        (!start.is_empty()).then(|| PathRewrite::Prepend(start.to_owned()))
    } else {
        Some(PathRewrite::Full(path.to_owned()))
    };
    Some(Redirect {
        scheme: uri.scheme_str().map(Into::into),
        hostname: uri.host().map(Into::into),
        port: uri.port_u16(),
        path,
        // A placeholder: `redirect` sets the status code.
        status: 0,
    })
}
