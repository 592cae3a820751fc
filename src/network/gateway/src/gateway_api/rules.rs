//! Translates the rules of Gateway API routes (matches, filters and backends) into the proxy's
//! configuration. No I/O.

mod filters;

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_api::go_duration::{self, HOUR, MILLISECOND, MINUTE, SECOND};

use super::condition::Condition;
use super::references::{is_reference_permitted, unresolved};
use super::restrictions::of_backend;
use crate::backends::{BackendRef, PortRef, ProtocolChoice};
use crate::config::{Filter, HttpRoute, PathMatch, RequestMatch, ValueMatch, WeightedBackend};
use crate::ingress::restrictions::{self, REFUSED_REASON};
use crate::objects::GatewayObjects;
use crate::precedence::{Precedence, RankedRoute, RouteOrigin};
use crate::regular_expression::{is_valid_regex, literal_prefix};
use crate::views::ObjectName;
use crate::views::gateway_api::{
    MatchView, MethodView, Reference, RouteKind, RouteView, RuleView, ValueView,
};

/// The default cookie name for session persistence.
const SESSION_COOKIE: &str = "session";
/// Stands for a timeout of zero, which disables the timeout.
const NO_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// The translated rules of a route.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteRules {
    /// The routes for HTTP.
    pub http_routes: Vec<RankedRoute>,
    /// The backends for TLS, TCP and UDP.
    pub stream_backends: Vec<WeightedBackend>,
}

/// Translates the rules of one route, and collects their errors as conditions.
pub(super) struct RuleTranslator<'a> {
    kind: RouteKind,
    name: ObjectName,
    objects: &'a dyn GatewayObjects,
    /// The Gateway whose certificate the backends of the current translation get.
    tls_client: Option<ObjectName>,
    pub(super) backends: BTreeSet<BackendRef>,
    pub(super) services: BTreeSet<ObjectName>,
    /// The `ResolvedRefs` condition.
    pub(super) resolved_refs: Condition,
    /// Why the route is not accepted.
    pub(super) rejection: Option<Condition>,
}

impl<'a> RuleTranslator<'a> {
    pub(super) fn new(
        kind: RouteKind,
        name: &ObjectName,
        objects: &'a dyn GatewayObjects,
    ) -> RuleTranslator<'a> {
        RuleTranslator {
            kind,
            name: name.clone(),
            objects,
            tls_client: None,
            backends: BTreeSet::new(),
            services: BTreeSet::new(),
            resolved_refs: Condition::new_true("ResolvedRefs", "ResolvedRefs"),
            rejection: None,
        }
    }

    fn reject_route(&mut self, message: String) {
        let refused = Condition::new_false("Accepted", "UnsupportedValue", message);
        self.rejection.get_or_insert(refused);
    }

    /// Translates the rules for a Gateway that presents a certificate to backends, or for all
    /// others.
    pub(super) fn translate(
        &mut self,
        view: &RouteView,
        tls_client: Option<ObjectName>,
    ) -> RouteRules {
        self.tls_client = tls_client;
        let restrictions = restrictions::of_route(&view.metadata.annotations);
        let refusal = restrictions.first().map(|first| {
            let refused = Condition::new_false("Accepted", REFUSED_REASON, first.problem().message);
            self.rejection.get_or_insert(refused);
            first.filter()
        });
        let mut out = RouteRules::default();
        match self.kind {
            RouteKind::Http | RouteKind::Grpc => {
                out.http_routes = self.http_routes(view, refusal.as_ref());
            }
            RouteKind::Tls | RouteKind::Tcp | RouteKind::Udp => {
                out.stream_backends = self.stream_backends(view);
            }
        }
        if self.rejection.is_some() {
            // The rules that restrict access keep their requests from other routes.
            let routes = out.http_routes.iter_mut().map(|ranked| &mut ranked.route);
            for route in routes.filter(|route| route.has_forward_auth()) {
                let reason = "The route restricts access, and is not accepted.";
                route.filters = vec![Filter::Refuse(reason.into())];
            }
            out.http_routes
                .retain(|ranked| ranked.route.refusal().is_some());
        }
        out
    }

    /// The response to the requests for a Service with a restriction that is not enforced.
    fn service_refusal(&mut self, view: &RouteView, reference: &Reference) -> Option<Filter> {
        let found = of_backend(view, reference, &|name| self.objects.service(name));
        let first = found.first()?;
        self.record_unresolved_ref(unresolved(REFUSED_REASON, first.problem().message));
        Some(first.filter())
    }

    /// The routes of an HTTPRoute or a GRPCRoute; with a `refusal`, all respond with it.
    fn http_routes(&mut self, view: &RouteView, refusal: Option<&Filter>) -> Vec<RankedRoute> {
        let created = view.metadata.creation_timestamp.as_deref();
        let mut out = Vec::new();
        for (i, rule) in view.spec.rules.iter().enumerate() {
            let mut route = self.translate_rule(view, rule);
            // A rejected route has no backends, so the refusal of one is that of its rule.
            let of_backends = route.backends.iter().flat_map(|backend| &backend.filters);
            let mut of_backends = of_backends.filter(|_| self.rejection.is_some());
            let of_backend = of_backends.find(|filter| matches!(filter, Filter::Refuse(_)));
            if let Some(refusal) = refusal.or(of_backend) {
                route.filters = vec![refusal.clone()];
            }
            let match_all = [MatchView::default()];
            let matches: &[MatchView] = if rule.matches.is_empty() {
                &match_all
            } else {
                rule.matches.as_slice()
            };
            for match_view in matches {
                let is_restricted = route.refusal().is_some() || route.has_forward_auth();
                let widened = || is_restricted.then(|| widened_match(match_view));
                let Some(matches) = self.request_match(match_view).or_else(widened) else {
                    continue;
                };
                let mut precedence = Precedence::new(
                    &matches,
                    created.unwrap_or_default(),
                    &self.name,
                    i,
                    RouteOrigin::GatewayApi(self.kind),
                );
                if let Some(MethodView::Grpc {
                    service: None,
                    method: Some(_),
                    ..
                }) = match_view.method
                {
                    precedence = precedence.of_grpc_method_without_service();
                }
                let route = HttpRoute {
                    matches,
                    ..route.clone()
                };
                out.push(RankedRoute { precedence, route });
            }
        }
        out
    }

    /// The backends of a TLSRoute, a TCPRoute or a UDPRoute.
    fn stream_backends(&mut self, view: &RouteView) -> Vec<WeightedBackend> {
        // These rules have no matches, so each connection is for all of them.
        let references = view.spec.rules.iter().flat_map(|rule| &rule.backend_refs);
        let mut out = Vec::new();
        for reference in references {
            // The empty name has no endpoints, so the connections for this backend are closed.
            let name = match self.resolve_backend(&reference.reference, None) {
                Ok(name) if self.service_refusal(view, &reference.reference).is_none() => name,
                Ok(_) => String::new(),
                Err(condition) => {
                    self.record_unresolved_ref(condition);
                    String::new()
                }
            };
            out.push(WeightedBackend {
                name,
                weight: reference.weight.unwrap_or(1),
                filters: Vec::new(),
            });
        }
        out
    }

    fn translate_rule(&mut self, view: &RouteView, rule: &RuleView) -> HttpRoute {
        let session = rule.session_persistence.as_ref().map(|s| {
            if s.type_.as_deref() == Some("Header") || s.absolute_timeout.is_some() {
                let message = "sessionPersistence supports only a cookie without absoluteTimeout";
                self.reject_route(message.to_owned());
            }
            let cookie = s.cookie.as_ref().and_then(|c| c.name.clone());
            let name = s.session_name.clone().or(cookie);
            name.unwrap_or_else(|| SESSION_COOKIE.to_owned())
        });
        let mut backends = Vec::new();
        for reference in &rule.backend_refs {
            let mut filters = self.translate_filters(&reference.filters);
            let name = self.resolve_backend(&reference.reference, session.as_deref());
            if name.is_ok()
                && let Some(refusal) = self.service_refusal(view, &reference.reference)
            {
                filters = vec![refusal];
            }
            let name = name.unwrap_or_else(|condition| {
                self.record_unresolved_ref(condition);
                // gRPC clients have to get UNAVAILABLE, which is how they read a 503.
                let is_grpc = self.kind == RouteKind::Grpc;
                filters = vec![Filter::Respond(if is_grpc { 503 } else { 500 })];
                String::new()
            });
            backends.push(WeightedBackend {
                name,
                weight: reference.weight.unwrap_or(1),
                filters,
            });
        }
        let mut timeout = |text: &Option<String>| {
            let text = text.as_deref()?;
            let parsed = parse_duration(text);
            if parsed.is_none() {
                self.reject_route(format!("{text:?} is no duration"));
            }
            parsed.map(|d| if d.is_zero() { NO_TIMEOUT } else { d })
        };
        let timeouts = rule.timeouts.clone().unwrap_or_default();
        let (request_timeout, backend_timeout) = (
            timeout(&timeouts.request),
            timeout(&timeouts.backend_request),
        );
        let retry = rule.retry.clone().unwrap_or_default();
        let retry_backoff = timeout(&retry.backoff).filter(|time| *time != NO_TIMEOUT);
        HttpRoute {
            // Names the route's object in logs and metrics.
            source: format!("{} {}", self.kind.name(), self.name),
            matches: RequestMatch::default(),
            filters: self.translate_filters(&rule.filters),
            backends,
            request_timeout: request_timeout.filter(|timeout| *timeout != NO_TIMEOUT),
            // Without a value the proxy would apply its default, which can be shorter than the
            // timeout of the request.
            backend_timeout: backend_timeout.or(request_timeout),
            retries: retry.attempts.unwrap_or(rule.retry.is_some().into()),
            retry_backoff,
            retry_on: retry.codes,
        }
    }

    fn record_unresolved_ref(&mut self, condition: Condition) {
        if self.resolved_refs.is_true {
            self.resolved_refs = condition;
        }
    }

    /// Resolves a backend reference, and returns the backend's name.
    fn resolve_backend(
        &mut self,
        reference: &Reference,
        cookie: Option<&str>,
    ) -> Result<String, Condition> {
        if !reference.is("", "Service") {
            let kind = reference.kind.as_deref().unwrap_or("Service");
            let message = format!(
                "{kind} {} is not a supported backend; only Services are",
                reference.name
            );
            return Err(unresolved("InvalidKind", message));
        }
        let service = reference.object_name(&self.name.namespace);
        self.services.insert(service.clone());
        let from = (self.kind.name(), self.name.namespace.as_str());
        if !is_reference_permitted(from, ("Service", &service), self.objects) {
            let message = format!("no ReferenceGrant allows Service {service}");
            return Err(unresolved("RefNotPermitted", message));
        }
        let Some(port) = reference.port else {
            let message = format!("the reference to Service {service} has no port");
            return Err(unresolved("BackendNotFound", message));
        };
        let is_grpc = self.kind == RouteKind::Grpc;
        let backend = BackendRef {
            service,
            port: PortRef::Number(port),
            is_udp: self.kind == RouteKind::Udp,
            protocol: if is_grpc {
                ProtocolChoice::H2c
            } else {
                ProtocolChoice::FromAppProtocol
            },
            cookie: cookie.map(Into::into),
            tls_client: self.tls_client.clone(),
        };
        // The backend is tracked even if its Service is missing, so that the route works as soon as
        // the Service exists.
        self.backends.insert(backend.clone());
        let service = self.objects.service(&backend.service);
        match backend.find_service_port(service.as_deref()) {
            Ok(_) => Ok(backend.name()),
            Err(problem) => Err(unresolved("BackendNotFound", problem.message)),
        }
    }

    fn value_match(&mut self, view: &ValueView) -> Option<ValueMatch> {
        let value = view.value.clone().unwrap_or_default();
        if view.type_.as_deref() != Some("RegularExpression") {
            return Some(ValueMatch::Exact(value));
        }
        self.checked_regex(value).map(ValueMatch::Regex)
    }

    fn checked_regex(&mut self, pattern: String) -> Option<String> {
        if is_valid_regex(&pattern) {
            return Some(pattern);
        }
        self.reject_route(format!("{pattern:?} is not a valid regular expression"));
        None
    }

    /// Translates conditions on headers or query parameters. `normalize_name` returns the form in
    /// which names are compared.
    fn value_matches(
        &mut self,
        views: &[ValueView],
        normalize_name: fn(&str) -> String,
    ) -> Option<Vec<(String, ValueMatch)>> {
        let mut out: Vec<(String, ValueMatch)> = Vec::new();
        for view in views {
            let name = normalize_name(&view.name);
            let value = self.value_match(view)?;
            // If several conditions have the same name, only the first applies.
            if !out.iter().any(|(known, _)| *known == name) {
                out.push((name, value));
            }
        }
        Some(out)
    }

    /// Translates the match conditions; `None` if they are not valid.
    fn request_match(&mut self, view: &MatchView) -> Option<RequestMatch> {
        let (path, method) = match &view.method {
            Some(MethodView::Grpc {
                type_,
                service,
                method,
            }) => {
                let is_regex = type_.as_deref() == Some("RegularExpression");
                let path = self.grpc_path(is_regex, service.as_deref(), method.as_deref())?;
                (path, None)
            }
            Some(MethodView::Http(method)) => (self.path_match(view)?, Some(method.clone())),
            None => (self.path_match(view)?, None),
        };
        Some(RequestMatch {
            path,
            method,
            // The names of headers are case-insensitive.
            headers: self.value_matches(&view.headers, str::to_lowercase)?,
            query: self.value_matches(&view.query_params, str::to_owned)?,
        })
    }

    fn path_match(&mut self, view: &MatchView) -> Option<PathMatch> {
        let Some(path) = &view.path else {
            return Some(PathMatch::default());
        };
        let value = path.value.clone().unwrap_or_else(|| "/".to_owned());
        match path.type_.as_deref() {
            Some("Exact") => Some(PathMatch::Exact(value)),
            Some("RegularExpression") => self.checked_regex(value).map(PathMatch::Regex),
            _ => {
                let prefix = value.trim_end_matches('/');
                let prefix = if prefix.is_empty() { "/" } else { prefix };
                Some(PathMatch::Prefix(prefix.to_owned()))
            }
        }
    }

    /// gRPC has the path `/SERVICE/METHOD`.
    fn grpc_path(
        &mut self,
        is_regex: bool,
        service: Option<&str>,
        method: Option<&str>,
    ) -> Option<PathMatch> {
        let any = "[^/]+";
        if is_regex {
            let (service, method) = (service.unwrap_or(any), method.unwrap_or(any));
            let pattern = self.checked_regex(format!("/(?:{service})/(?:{method})$"));
            return pattern.map(PathMatch::Regex);
        }
        Some(match (service, method) {
            (Some(service), Some(method)) => PathMatch::Exact(format!("/{service}/{method}")),
            (Some(service), None) => PathMatch::Prefix(format!("/{service}")),
            (None, Some(method)) => PathMatch::Regex(format!("/{any}/{}$", regex::escape(method))),
            (None, None) => PathMatch::default(),
        })
    }
}

/// Conditions that all requests meet which invalid ones were meant for.
fn widened_match(view: &MatchView) -> RequestMatch {
    let path = view.path.as_ref().and_then(|path| path.value.as_deref());
    RequestMatch {
        path: PathMatch::Prefix(literal_prefix(path.unwrap_or_default())),
        ..RequestMatch::default()
    }
}

/// Parses a duration such as `1h30m` or `500ms`: Go's syntax without signs and fractions
/// (GEP-2257).
fn parse_duration(text: &str) -> Option<Duration> {
    let is_plain = !text.contains(['+', '-', '.']);
    go_duration::parse(text, &[HOUR, MINUTE, SECOND, MILLISECOND]).filter(|_| is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_format_of_the_gateway_api() {
        for (text, expected) in [
            ("10s", Some(10_000)),
            ("1h30m", Some(5_400_000)),
            ("1s500ms", Some(1_500)),
            ("0s", Some(0)),
            ("10", None),
            ("s", None),
            ("1d", None),
            ("", None),
        ] {
            assert_eq!(
                parse_duration(text),
                expected.map(Duration::from_millis),
                "{text:?}"
            );
        }
    }
}
