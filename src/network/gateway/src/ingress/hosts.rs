//! Merges the routes and certificates that several Ingresses define for one hostname, and adds the
//! redirects to HTTPS. No I/O.

use std::borrow::Cow;
use std::collections::HashMap;

use super::canary::canary_backends;
use super::settings::HttpsRedirect;
use super::{IngressHost, IngressRoute, refusal};
use crate::config::{
    Filter, HttpRoute, PathMatch, Redirect, RequestMatch, TlsCertificate, ValueMatch,
};
use crate::precedence::RankedRoute;
use crate::problem::Problem;
use crate::views::ObjectName;

/// The path prefix of ACME challenges, with which certificate authorities validate a hostname over
/// HTTP.
const ACME_CHALLENGE: &str = "/.well-known/acme-challenge";

/// The header in which a proxy in front of the nodes reports the scheme that its client used.
const FORWARDED_SCHEME_HEADER: &str = "x-forwarded-proto";

/// The routes and certificate of a hostname for the HTTP and HTTPS ports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IngressVirtualHosts {
    /// Routes for HTTP.
    pub http: Vec<RankedRoute>,
    /// Routes for HTTPS.
    pub https: Vec<RankedRoute>,
    /// The certificate; `None` selects the default certificate.
    pub certificate: Option<TlsCertificate>,
    /// Whether the `spec.tls` of an Ingress lists the hostname, even if its certificate is missing
    /// or expired.
    has_tls: bool,
    /// The Ingresses that are refused for the restriction of another, and the canaries that have no
    /// matching main route. A canary (`canary.rs`) takes a part of the requests of another
    /// Ingress's route, its main route.
    pub problems: Vec<(ObjectName, Problem)>,
}

/// Merges the Ingresses' entries for a hostname, which are ordered oldest first.
/// `lent_default` gets the requests that no path matches, unless an entry has a default backend.
pub fn virtual_hosts(
    hostname: &str,
    entries: &[(&ObjectName, &IngressHost)],
    lent_default: Option<&IngressRoute>,
    https_port: u16,
) -> IngressVirtualHosts {
    let mut out = IngressVirtualHosts {
        certificate: entries.iter().find_map(|(_, h)| h.certificate.clone()),
        has_tls: entries.iter().any(|(_, h)| h.has_tls),
        ..IngressVirtualHosts::default()
    };
    let entries = out.refuse_restricted_host(hostname, entries);
    let lent_default = lent_default.filter(|_| entries.iter().all(|h| !h.is_restricted));
    let routes = entries.iter().flat_map(|h| &h.routes);
    let (canaries, mains): (Vec<&IngressRoute>, Vec<_>) = routes.partition(|r| r.canary.is_some());
    let mut is_used = vec![false; canaries.len()];
    // Only the first main route with the same conditions gets requests, and so a canary.
    let numbered = canaries.iter().enumerate().rev();
    let mut unused: HashMap<_, _> = numbered
        .map(|(i, c)| (&c.ranked.route.matches, (i, c)))
        .collect();
    for main in mains
        .iter()
        .copied()
        .chain(default_route(&mains, &entries, lent_default))
    {
        let Some((i, canary)) = unused.remove(&main.ranked.route.matches) else {
            out.add(main, main.ranked.route.clone(), https_port);
            continue;
        };
        is_used[i] = true;
        let backends = &canary_backends(&canary.ranked.route, &main.ranked.route);
        let conditions = canary.canary.iter();
        for route in conditions.flat_map(|c| c.split_route(&main.ranked.route, backends)) {
            out.add(main, route, https_port);
        }
    }
    for (canary, _) in canaries.iter().zip(is_used).filter(|(_, is_used)| !is_used) {
        let message = "the canary has no effect: no other Ingress has its hostname and path";
        let problem = Problem::new("CanaryWithoutRoute", message);
        let object = canary.ranked.precedence.object().clone();
        out.problems.push((object, problem));
    }
    out
}

/// The route to the default backend, unless another route already matches all paths.
fn default_route<'a>(
    mains: &[&IngressRoute],
    entries: &'a [Cow<'_, IngressHost>],
    lent_default: Option<&'a IngressRoute>,
) -> Option<&'a IngressRoute> {
    let matches_all = |r: &&IngressRoute| r.ranked.route.matches == RequestMatch::default();
    if mains.iter().any(matches_all) {
        return None;
    }
    let mut own = entries
        .iter()
        .filter_map(|host| host.default_route.as_ref());
    let Some(oldest) = own.next() else {
        return lent_default;
    };
    let guard = own.find(|newer| newer.ranked.route.guards_backend_of(&oldest.ranked.route));
    guard.or(Some(oldest))
}

pub(super) fn is_acme_challenge(route: &HttpRoute) -> bool {
    let (PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Regex(path)) =
        &route.matches.path;
    path.starts_with(ACME_CHALLENGE)
}

impl IngressVirtualHosts {
    /// The entries, with all routes refused if one of them restricts the whole hostname. Rules
    /// without a hostname have no owner, so there it affects only its own namespace.
    fn refuse_restricted_host<'a>(
        &mut self,
        hostname: &str,
        entries: &[(&ObjectName, &'a IngressHost)],
    ) -> Vec<Cow<'a, IngressHost>> {
        let scope = |name: &ObjectName| hostname.is_empty().then(|| name.namespace.clone());
        let restricting = entries.iter().rev().filter(|(_, host)| host.is_restricted);
        let restricting: HashMap<_, _> = restricting.map(|(n, _)| (scope(n), *n)).collect();
        let mut out = Vec::new();
        for (name, host) in entries {
            let mut host = Cow::Borrowed(*host);
            if let Some(other) = restricting
                .get(&scope(name))
                .filter(|_| !host.is_restricted)
            {
                let IngressHost {
                    routes,
                    default_route,
                    ..
                } = host.to_mut();
                // The hostname's certificate is still renewed.
                let is_open = |r: &HttpRoute| r.refusal().is_none() && !is_acme_challenge(r);
                let all = routes.iter_mut().chain(default_route);
                let open = Vec::from_iter(all.filter(|route| is_open(&route.ranked.route)));
                if !open.is_empty() {
                    self.problems
                        .push(((*name).clone(), refusal::host_problem(other)));
                }
                for route in open {
                    route.refuse(&refusal::host_filter());
                }
            }
            out.push(host);
        }
        out
    }

    fn add(&mut self, ingress_route: &IngressRoute, route: HttpRoute, https_port: u16) {
        let of_rule = &ingress_route.ranked.precedence;
        let precedence = of_rule.with_request_match(&route.matches);
        let is_redirected = match ingress_route.https_redirect {
            HttpsRedirect::Never => false,
            // The redirect stays when the certificate expires, so that passwords are never sent in
            // plain text.
            HttpsRedirect::WithCertificate => self.has_tls || self.certificate.is_some(),
            HttpsRedirect::Always => true,
        };
        let mut http = route.clone();
        if ingress_route.https_redirect == HttpsRedirect::Always {
            // The client of a proxy that terminates TLS already uses HTTPS, so a redirect would
            // loop.
            let mut forwarded = route.clone();
            let scheme = ValueMatch::Exact("https".into());
            let headers = &mut forwarded.matches.headers;
            headers.push((FORWARDED_SCHEME_HEADER.into(), scheme));
            self.http.push(RankedRoute {
                precedence: of_rule.with_request_match(&forwarded.matches),
                route: forwarded,
            });
        }
        if is_redirected && !is_acme_challenge(&route) {
            http.filters = vec![Filter::Redirect(Redirect {
                scheme: Some("https".into()),
                port: (https_port != 443).then_some(https_port),
                status: 308,
                ..Redirect::default()
            })];
            http.backends.clear();
        }
        self.http.push(RankedRoute {
            precedence: precedence.clone(),
            route: http,
        });
        self.https.push(RankedRoute { precedence, route });
    }
}
