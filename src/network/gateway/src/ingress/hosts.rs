//! Merges the routes and certificates that several Ingresses define for one hostname, and adds the
//! redirects to HTTPS. No I/O.

use std::collections::HashMap;

use super::settings::HttpsRedirect;
use super::{IngressHost, IngressRoute};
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
    /// The canaries that have no matching main route, with their Ingress. A canary (`canary.rs`)
    /// takes a part of the requests of another Ingress's route, its main route.
    pub problems: Vec<(ObjectName, Problem)>,
}

/// Merges the Ingresses' entries for a hostname, which are ordered oldest first.
/// `lent_default` gets the requests that no path matches, unless an entry has a default backend.
pub fn virtual_hosts(
    entries: &[(&ObjectName, &IngressHost)],
    lent_default: Option<&IngressRoute>,
    https_port: u16,
) -> IngressVirtualHosts {
    let mut out = IngressVirtualHosts {
        certificate: entries.iter().find_map(|(_, h)| h.certificate.clone()),
        has_tls: entries.iter().any(|(_, h)| h.has_tls),
        ..IngressVirtualHosts::default()
    };
    let routes = entries.iter().flat_map(|(_, h)| &h.routes);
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
        .chain(default_route(&mains, entries, lent_default))
    {
        let Some((i, canary)) = unused.remove(&main.ranked.route.matches) else {
            out.add(main, main.ranked.route.clone(), https_port);
            continue;
        };
        is_used[i] = true;
        let backends = &canary.ranked.route.backends;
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
    entries: &[(&ObjectName, &'a IngressHost)],
    lent_default: Option<&'a IngressRoute>,
) -> Option<&'a IngressRoute> {
    let matches_all = |r: &&IngressRoute| r.ranked.route.matches == RequestMatch::default();
    if mains.iter().any(matches_all) {
        return None;
    }
    let own = entries
        .iter()
        .find_map(|(_, host)| host.default_route.as_ref());
    own.or(lent_default)
}

impl IngressVirtualHosts {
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
        let (PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Regex(path)) =
            &route.matches.path;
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
        if is_redirected && !path.starts_with(ACME_CHALLENGE) {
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
