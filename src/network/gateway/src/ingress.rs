//! Translates Ingresses, without I/O: [`translate`] turns one Ingress into routes per hostname, and
//! [`virtual_hosts`] merges the routes that all Ingresses have for one hostname.
//!
//! Follows "Ingress" in the Kubernetes documentation, and the ingress-nginx documentation for
//! annotations.

mod auth_server;
mod canary;
pub mod class;
mod hosts;
mod paths;
mod refusal;
pub mod restrictions;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kontiki_api::host_claims::HostClaims;

pub use self::auth_server::SHARE_AUTH_ANNOTATION;
pub use self::canary::Canary;
use self::class::DEFAULT_CERTIFICATE_ANNOTATION;
pub use self::hosts::{IngressVirtualHosts, virtual_hosts};
use self::restrictions::{REFUSED_REASON, Restriction};
use self::settings::{AuthHost, AuthSettings, HttpsRedirect, Settings};
use crate::backends::{BackendRef, PortRef};
use crate::budget::{LENT_ROUTE_BYTES_MAX, text_bytes};
use crate::certificates::{NamedCertificate, names_cover, secret_text};
use crate::config::{
    Filter, HttpRoute, PathMatch, Redirect, RequestMatch, TlsCertificate, WeightedBackend,
};
use crate::precedence::{Precedence, RankedRoute, RouteOrigin};
use crate::problem::Problem;
use crate::regular_expression::literal_prefix;
use crate::views::{
    IngressBackend, IngressPath, IngressView, NGINX_PREFIX, ObjectName, ReferencedObjectState,
    ServiceBackend, ServiceLookup,
};

/// The problems that are reported for one Ingress.
const PROBLEMS_MAX: usize = 32;
/// The hostnames that an Ingress over its budget keeps closed, if it restricts access.
const SKIPPED_HOSTS_MAX: usize = 16;

/// A translated Ingress.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IngressPlan {
    /// The age of the Ingress and of its hostnames. In a conflict, the older one wins.
    pub claims: HostClaims,
    /// The Ingress's routes and certificate per hostname; the empty name stands for all hostnames.
    pub hosts: BTreeMap<String, IngressHost>,
    /// The backends that the routes refer to.
    pub backends: BTreeSet<BackendRef>,
    /// The Service of `auth-url`, also if the Ingress may not use it.
    pub auth_service: Option<ObjectName>,
    /// The Secrets that the Ingress refers to.
    pub secrets: BTreeSet<ObjectName>,
    /// Whether the default backend for all hostnames is small enough to be copied to those of other
    /// Ingresses.
    pub lends_default_route: bool,
    /// Whether the Ingress is over its budget, and has no routes.
    pub is_skipped: bool,
    /// The settings that are invalid or have no effect.
    pub problems: Vec<Problem>,
}

/// The routes and certificate that one Ingress defines for one hostname.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IngressHost {
    /// The routes for the hostname.
    pub routes: Vec<IngressRoute>,
    /// The certificate for the hostname.
    pub certificate: Option<TlsCertificate>,
    /// Whether `spec.tls` lists the hostname, even if the certificate is missing or expired.
    pub has_tls: bool,
    /// The route for requests that no other route matches.
    pub default_route: Option<IngressRoute>,
    /// Whether the routes of other Ingresses for the hostname are refused too.
    pub is_restricted: bool,
}

/// A route of an Ingress.
#[derive(Clone, Debug, PartialEq)]
pub struct IngressRoute {
    /// The route with its precedence.
    pub ranked: RankedRoute,
    /// Whether requests over HTTP are redirected.
    pub https_redirect: HttpsRedirect,
    /// The canary conditions, if this route receives a part of another route's requests.
    pub canary: Option<Canary>,
}

impl IngressPlan {
    /// The plan of an Ingress that is over its budget. The Secrets that have been read stay
    /// tracked: without their size, the Ingress might fit again. If it restricts access, no other
    /// Ingress gets the requests for its hostnames.
    pub fn skipped(
        ingress: &IngressView,
        secret: &dyn Fn(&ObjectName) -> ReferencedObjectState,
        problem: Problem,
    ) -> IngressPlan {
        let annotations = &ingress.metadata.annotations;
        let auth = annotations.get(&format!("{NGINX_PREFIX}auth-secret"));
        let certificates = ingress.spec.tls.iter().map(|tls| &tls.secret_name);
        let names = certificates.chain(auth);
        let names = names.map(|name| ObjectName::new(&ingress.metadata.namespace, name.trim()));
        let is_read = |name: &ObjectName| matches!(secret(name), ReferencedObjectState::Found(_));
        let (settings, _) = Settings::from_annotations(annotations);
        let rules = ingress
            .spec
            .rules
            .iter()
            .filter(|_| settings.restricts_access());
        let hostnames = BTreeSet::from_iter(rules.map(|rule| &rule.host));
        let closed = IngressHost {
            is_restricted: true,
            ..IngressHost::default()
        };
        let hostnames = hostnames.into_iter().take(SKIPPED_HOSTS_MAX);
        IngressPlan {
            claims: HostClaims::of(&ingress.metadata),
            hosts: hostnames
                .map(|name| (name.clone(), closed.clone()))
                .collect(),
            is_skipped: true,
            secrets: names.filter(is_read).collect(),
            problems: vec![problem],
            ..IngressPlan::default()
        }
    }

    /// Removes the certificate for all hostnames, with which the Ingress's namespace would have the
    /// key to the requests of others.
    pub fn refuse_default_certificate(&mut self, namespace: &str) {
        let host = self.hosts.get_mut("");
        let Some(host) = host.filter(|host| host.certificate.is_some()) else {
            return;
        };
        host.certificate = None;
        // Requests are still redirected to HTTPS.
        host.has_tls = true;
        let message = format!(
            "rules without a host use the default certificate. An administrator can let this Ingress supply it, with the annotation {DEFAULT_CERTIFICATE_ANNOTATION}={namespace} on its IngressClass"
        );
        self.problems
            .push(Problem::new("DefaultCertificateNotAllowed", message));
    }
}

/// Why requests for an Ingress are refused, as far as its annotations and those of its Services
/// tell.
pub fn refusals(ingress: &IngressView, service: ServiceLookup<'_>) -> Vec<Problem> {
    let (settings, mut problems) = Settings::from_annotations(&ingress.metadata.annotations);
    problems.retain(|problem| problem.reason == REFUSED_REASON);
    if let Some(auth) = &settings.forward_auth {
        // Only the filter depends on the port.
        problems.extend(auth_server::filter(auth, ingress, service, 0).err());
    }
    let of_services = service_restrictions(ingress, service).into_values();
    problems.extend(of_services.flatten().map(|r| r.problem()));
    problems
}

/// The restrictions of the Services of an Ingress, by their names.
fn service_restrictions<'a>(
    ingress: &'a IngressView,
    service: ServiceLookup<'_>,
) -> BTreeMap<&'a str, Vec<Restriction>> {
    let metadata = &ingress.metadata;
    let restrictions = |name| {
        let found = service(&ObjectName::new(&metadata.namespace, name))?;
        let annotations = &found.metadata.annotations;
        Some((
            name,
            restrictions::of_service(name, annotations, &metadata.annotations),
        ))
    };
    ingress
        .service_names()
        .into_iter()
        .filter_map(restrictions)
        .collect()
}

/// Translates an Ingress. `secret` and `service` look up the objects that it refers to, and `now`
/// is used to detect expired certificates.
pub fn translate(
    ingress: &IngressView,
    secret: &dyn Fn(&ObjectName) -> ReferencedObjectState,
    service: ServiceLookup<'_>,
    https_port: u16,
    now: Timestamp,
) -> IngressPlan {
    let (settings, problems) = Settings::from_annotations(&ingress.metadata.annotations);
    let mut translation = IngressTranslation {
        ingress,
        object: ObjectName::of(&ingress.metadata),
        filters: Vec::new(),
        service_refusals: BTreeMap::new(),
        settings,
        secret,
        now,
        plan: IngressPlan {
            claims: HostClaims::of(&ingress.metadata),
            problems,
            ..IngressPlan::default()
        },
        route_count: 0,
    };
    translation.filters = translation.access_filters(service, https_port);
    for (name, restrictions) in service_restrictions(ingress, service) {
        for restriction in restrictions {
            let refusals = &mut translation.service_refusals;
            refusals.entry(name).or_insert_with(|| restriction.filter());
            translation.add_problem(REFUSED_REASON, restriction.problem().message);
        }
    }
    translation.run();
    translation.plan
}

struct IngressTranslation<'a> {
    ingress: &'a IngressView,
    object: ObjectName,
    settings: Settings,
    /// The filters that all routes begin with.
    filters: Vec<Filter>,
    /// The responses for the Services with a restriction that is not enforced, by their names.
    service_refusals: BTreeMap<&'a str, Filter>,
    secret: &'a dyn Fn(&ObjectName) -> ReferencedObjectState,
    now: Timestamp,
    plan: IngressPlan,
    /// The number of routes so far.
    route_count: usize,
}

impl IngressTranslation<'_> {
    fn run(&mut self) {
        let spec = &self.ingress.spec;
        for rule in &spec.rules {
            let mut host = IngressHost::default();
            if rule.host.is_empty() && rule.http.is_none() {
                continue;
            }
            for path in rule.http.iter().flat_map(|h| &h.paths) {
                if self.refusal(&path.backend).is_none() || self.settings.canary.is_some() {
                    let route = self.path_route(path);
                    let partial = route
                        .as_ref()
                        .and_then(|r| self.partial_path_route(path, r));
                    host.routes.extend(route.into_iter().chain(partial));
                    continue;
                }
                for condition in refusal::path_matches(&path.path, path.path_type.variant()) {
                    host.routes.push(self.route(condition, None, &path.backend));
                }
            }
            if let Some(root) = self.settings.app_root.clone() {
                host.routes.extend(self.app_root_route(root));
            }
            if let Some(backend) = &spec.default_backend {
                host.default_route = Some(self.route(PathMatch::default(), None, backend));
            }
            self.add_host(&rule.host, &host);
        }
        if let (true, Some(backend)) = (spec.rules.is_empty(), &spec.default_backend) {
            let fallback = Some(self.route(PathMatch::default(), None, backend));
            let host = IngressHost {
                default_route: fallback,
                ..IngressHost::default()
            };
            self.add_host("", &host);
        }
        let catch_all = self.plan.hosts.get("");
        if let Some(route) = catch_all.and_then(|h| h.default_route.as_ref()) {
            self.plan.lends_default_route = text_bytes(&route.ranked.route.filters)
                + text_bytes(&route.ranked.route.backends)
                <= LENT_ROUTE_BYTES_MAX;
            if !self.plan.lends_default_route {
                let message = "the default backend has too many settings to serve the hosts of other Ingresses; give those their own";
                self.add_problem("DefaultBackendNotShared", message.into());
            }
        }
    }

    /// The route for a path of a rule.
    fn path_route(&mut self, path: &IngressPath) -> Option<IngressRoute> {
        let path_type = path.path_type.variant();
        let Some(condition) = paths::path_match(&path.path, path_type, &self.settings) else {
            let message = format!(
                "path {:?} is not a valid regular expression, or is too large",
                path.path
            );
            self.add_problem("InvalidPath", message);
            return self.settings.restricts_access().then(|| {
                let condition = PathMatch::Prefix(literal_prefix(&path.path));
                let mut route = self.route(condition, None, &path.backend);
                let reason = "A path with restricted access is not a valid regular expression.";
                route.refuse(&Filter::Refuse(reason.into()));
                route
            });
        };
        let hostname = self.settings.backend_hostname.clone();
        let rewrite = match (hostname, paths::rewrite(&path.path, &self.settings)) {
            (None, None) => None,
            (hostname, path) => Some(Filter::Rewrite { hostname, path }),
        };
        Some(self.route(condition, rewrite, &path.backend))
    }

    /// A copy of the route of a path, for the further requests that have to be authenticated.
    fn partial_path_route(&self, path: &IngressPath, of: &IngressRoute) -> Option<IngressRoute> {
        let path =
            paths::authenticated_match(&path.path, path.path_type.variant(), &self.settings)?;
        let mut route = of.clone();
        let ranked = &mut route.ranked;
        ranked.route.matches.path = path;
        ranked.precedence = ranked.precedence.with_request_match(&ranked.route.matches);
        Some(route)
    }

    fn add_problem(&mut self, reason: &'static str, message: String) {
        let problem = Problem::new(reason, message);
        if self.plan.problems.len() < PROBLEMS_MAX && !self.plan.problems.contains(&problem) {
            self.plan.problems.push(problem);
        }
    }

    /// Adds a hostname and its aliases. A name can be in several rules.
    fn add_host(&mut self, hostname: &str, host: &IngressHost) {
        let aliases = if hostname.is_empty() {
            Vec::new()
        } else {
            self.settings.aliases.clone()
        };
        for name in std::iter::once(hostname.to_owned()).chain(aliases) {
            let name = name.to_lowercase();
            if !is_hostname(&name) {
                self.add_problem("InvalidHostname", format!("{name:?} is no hostname"));
                continue;
            }
            let certificate = self.certificate(&name);
            let mut entries = self.ingress.spec.tls.iter();
            let has_tls = entries.any(|tls| names_cover(&tls.hosts, &name));
            let merged = self.plan.hosts.entry(name).or_default();
            merged.routes.extend(host.routes.iter().cloned());
            if merged.default_route.is_none() {
                merged.default_route.clone_from(&host.default_route);
            }
            merged.certificate = certificate;
            merged.has_tls = has_tls;
            merged.is_restricted = self.settings.restricts_hosts;
        }
    }

    /// The filters that restrict access.
    fn access_filters(&mut self, service: ServiceLookup<'_>, https_port: u16) -> Vec<Filter> {
        // As in nginx, the limits also protect the checks that follow.
        let limit = self.settings.rate_limit.clone();
        let mut out = Vec::from_iter(limit.map(|limit| Filter::RateLimit(Box::new(limit))));
        if let Some(ranges) = self.settings.allowed_source_ranges.clone() {
            out.push(Filter::AllowSources(ranges));
        }
        if let Some(auth) = self.settings.auth.clone() {
            match self.htpasswd_lines(&auth) {
                Ok(users) => out.push(Filter::BasicAuth {
                    realm: auth.realm,
                    users,
                }),
                Err(message) => {
                    self.add_problem("InvalidAuthSecret", message);
                    let reason = "The users of the basic authentication cannot be read.";
                    let refusal = &mut self.settings.refusal;
                    refusal.get_or_insert(Filter::Refuse(reason.into()));
                }
            }
        }
        if let Some(auth) = &self.settings.forward_auth {
            if let AuthHost::Service { name, .. } = &auth.host {
                self.plan.auth_service = Some(name.clone());
            }
            match auth_server::filter(auth, self.ingress, service, https_port) {
                Ok((filter, backend)) => {
                    out.push(filter);
                    self.plan.backends.extend(backend);
                }
                Err(problem) => {
                    self.add_problem(problem.reason, problem.message);
                    self.settings
                        .refusal
                        .get_or_insert_with(auth_server::refusal);
                }
            }
        }
        if let Some(bytes_max) = self.settings.body_bytes_max {
            out.push(Filter::MaxBodySize(bytes_max));
        }
        out
    }

    /// The lines of an htpasswd file.
    fn htpasswd_lines(&mut self, auth: &AuthSettings) -> Result<Vec<String>, String> {
        let name = ObjectName::new(&self.object.namespace, &auth.secret);
        let state = (self.secret)(&name);
        self.plan.secrets.insert(name.clone());
        let ReferencedObjectState::Found(secret) = state else {
            return Err(format!("Secret {name} does not exist"));
        };
        // With the Secret type `auth-map`, each key is a user and its value the password hash.
        if auth.is_auth_map {
            let users = secret.data.keys();
            let lines = users.filter_map(|u| Some(format!("{u}:{}", secret_text(&secret, u)?)));
            return Ok(lines.collect());
        }
        let file = secret_text(&secret, "auth");
        let file = file.ok_or_else(|| format!("Secret {name} has no text in its key auth"))?;
        let lines = file.lines().map(str::trim);
        let lines = lines.filter(|l| !l.is_empty() && !l.starts_with('#'));
        Ok(lines.map(str::to_owned).collect())
    }

    /// The certificate for a hostname: from the `spec.tls` entry that lists it, or from an entry
    /// without hosts whose certificate covers it.
    fn certificate(&mut self, hostname: &str) -> Option<TlsCertificate> {
        let entries = &self.ingress.spec.tls;
        let named = entries.iter().find(|tls| names_cover(&tls.hosts, hostname));
        let unnamed = || entries.iter().filter(|tls| tls.hosts.is_empty());
        let candidates = named.into_iter().chain(unnamed());
        for tls in candidates.filter(|tls| !tls.secret_name.is_empty()) {
            let name = ObjectName::new(&self.object.namespace, &tls.secret_name);
            let state = (self.secret)(&name);
            self.plan.secrets.insert(name.clone());
            if matches!(state, ReferencedObjectState::NotReadYet) {
                continue;
            }
            let usable = NamedCertificate::unexpired(&state, self.now).and_then(|certificate| {
                if !hostname.is_empty() && !certificate.covers(hostname) {
                    return Err(format!("has a certificate for other names than {hostname}"));
                }
                Ok(certificate.certificate)
            });
            match usable {
                Ok(certificate) => return Some(certificate),
                Err(why) => {
                    let message = format!("Secret {name} {why}; the default certificate is used");
                    self.add_problem("InvalidCertificate", message);
                }
            }
        }
        None
    }

    /// The route for a path.
    fn route(
        &mut self,
        path: PathMatch,
        rewrite: Option<Filter>,
        backend: &IngressBackend,
    ) -> IngressRoute {
        self.route_count += 1;
        let mut filters = self.filters.clone();
        filters.extend(self.settings.cors.clone().map(Filter::Cors));
        let matches = RequestMatch {
            path,
            ..RequestMatch::default()
        };
        let mut backends = Vec::new();
        if let Some(redirect) = self.settings.redirect.clone() {
            filters.push(Filter::Redirect(redirect));
        } else if let Some(service) = &backend.service {
            filters.extend(rewrite);
            backends.push(self.backend(service));
        } else {
            if let Some(resource) = &backend.resource {
                let (kind, name) = (&resource.kind, &resource.name);
                let message =
                    format!("{kind} {name} is not a supported backend; only Services are");
                self.add_problem("UnsupportedBackend", message);
            }
            filters.push(Filter::Respond(503));
        }
        let mut route = self.ranked_route(matches, filters, backends);
        if let Some(refusal) = self.refusal(backend) {
            route.refuse(refusal);
        } else if hosts::is_acme_challenge(&route.ranked.route) {
            // As with ingress-nginx, a solver's rule in the same Ingress needs no sign-in.
            let filters = &mut route.ranked.route.filters;
            filters.retain(|filter| !matches!(filter, Filter::ForwardAuth(_)));
        }
        route
    }

    /// The response to the requests for a backend, if they are refused.
    fn refusal(&self, backend: &IngressBackend) -> Option<&Filter> {
        let of_service = || self.service_refusals.get(&*backend.service.as_ref()?.name);
        self.settings.refusal.as_ref().or_else(of_service)
    }

    fn ranked_route(
        &self,
        matches: RequestMatch,
        filters: Vec<Filter>,
        backends: Vec<WeightedBackend>,
    ) -> IngressRoute {
        let created = &self.plan.claims.created_at;
        let precedence = Precedence::new(
            &matches,
            created,
            &self.object,
            self.route_count,
            RouteOrigin::Ingress,
        );
        let route = HttpRoute {
            source: format!("Ingress {}", self.object),
            matches,
            filters,
            backends,
            backend_timeout: self.settings.backend_timeout,
            // As in nginx, idempotent requests are retried on another endpoint if the first fails.
            retries: 1,
            ..HttpRoute::default()
        };
        IngressRoute {
            ranked: RankedRoute { precedence, route },
            https_redirect: self.settings.https_redirect,
            canary: self.settings.canary.clone(),
        }
    }

    fn backend(&mut self, service: &ServiceBackend) -> WeightedBackend {
        let port = match service.port.number {
            0 => PortRef::Name(service.port.name.clone()),
            number => PortRef::Number(number),
        };
        let name = ObjectName::new(&self.object.namespace, &service.name);
        let backend = BackendRef {
            protocol: self.settings.protocol,
            cookie: self.settings.affinity_cookie.clone(),
            ..BackendRef::http(name, port)
        };
        let name = backend.name();
        self.plan.backends.insert(backend);
        WeightedBackend {
            name,
            weight: 1,
            filters: Vec::new(),
        }
    }

    /// Redirects requests for `/`.
    fn app_root_route(&self, root: String) -> Option<IngressRoute> {
        if self.settings.canary.is_some() {
            return None;
        }
        let matches = RequestMatch {
            path: PathMatch::Exact("/".into()),
            ..RequestMatch::default()
        };
        let redirect = Filter::Redirect(Redirect {
            path: Some(crate::config::PathRewrite::Full(root)),
            status: 302,
            ..Redirect::default()
        });
        let mut route = self.ranked_route(matches, vec![redirect], Vec::new());
        if let Some(refusal) = &self.settings.refusal {
            route.refuse(refusal);
        }
        Some(route)
    }
}

/// Whether the name is a hostname, a wildcard, or empty for all.
fn is_hostname(name: &str) -> bool {
    let domain = name.strip_prefix("*.").unwrap_or(name);
    name.is_empty() || kontiki_api::names::dns1123_subdomain_errors(domain).is_empty()
}
