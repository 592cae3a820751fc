//! Decides whether an Ingress may use the server of its `auth-url`. No I/O.
//!
//! The gateway passes NetworkPolicies that pods do not, so the URL leads only to what its author
//! could name as a backend, to a Service that is shared with it, or to a route that every client
//! reaches.

use kontiki_api::host_claims::list_items;

use super::restrictions::{NGINX_PREFIX, REFUSED_REASON};
use super::settings::{AuthHost, ForwardAuthSettings};
use crate::backends::{BackendRef, PortRef, ProtocolChoice};
use crate::config::{AuthProtocol, AuthRoute, AuthServer, Filter, ForwardAuth};
use crate::problem::Problem;
use crate::views::{AUTH_NAMESPACE_ANNOTATION, IngressView, ServiceLookup};

/// On a Service: the other namespaces whose Ingresses may name it in `auth-url`, or `*`.
pub const SHARE_AUTH_ANNOTATION: &str = "kontiki.dev/share-auth-with";

/// The response when the server may not be used.
pub(super) fn refusal() -> Filter {
    let reason = format!("The gateway may not use the server of {NGINX_PREFIX}auth-url.");
    Filter::Refuse(reason)
}

/// The filter for these settings, with the backend that it needs.
///
/// # Errors
/// The Ingress may not use the server; the problem has the remedy.
pub(super) fn filter(
    settings: &ForwardAuthSettings,
    ingress: &IngressView,
    service: ServiceLookup<'_>,
    https_port: u16,
) -> Result<(Filter, Option<BackendRef>), Problem> {
    let own = &ingress.metadata.namespace;
    let refused = |why: String| {
        let message = format!("requests get the status 503: {NGINX_PREFIX}auth-url names {why}");
        Err(Problem::new(REFUSED_REASON, message))
    };
    let named = ingress.metadata.annotations.get(AUTH_NAMESPACE_ANNOTATION);
    let named = named.map(|namespace| namespace.trim().to_owned());
    let route = |hostname, namespace| {
        // The routes for HTTP may only redirect.
        AuthServer::Route(AuthRoute {
            port: https_port,
            hostname,
            namespace,
        })
    };
    let rules = &ingress.spec.rules;
    let mut backend = None;
    let server = match &settings.host {
        AuthHost::Service { name, port, is_tls } => {
            let is_shared = service(name).is_some_and(|service| {
                let shared = service.metadata.annotations.get(SHARE_AUTH_ANNOTATION);
                shared.is_some_and(|all| list_items(all).any(|item| item == "*" || item == own))
            });
            if name.namespace != *own && !is_shared {
                return refused(format!(
                    "the Service {name} of another namespace, which has to exist with the annotation {SHARE_AUTH_ANNOTATION}={own}"
                ));
            }
            let reference = backend.insert(BackendRef::http(name.clone(), PortRef::Number(*port)));
            if *is_tls {
                reference.protocol = ProtocolChoice::Https;
            }
            AuthServer::Backend(reference.name())
        }
        AuthHost::OfRequest => {
            // Every namespace can add a rule without a hostname.
            let has_no_owner = rules.is_empty() || rules.iter().any(|rule| rule.host.is_empty());
            route(None, named.or_else(|| has_no_owner.then(|| own.clone())))
        }
        // Every namespace can claim the name of a server outside of the cluster.
        AuthHost::Named(host) if named.is_none() && rules.iter().all(|r| r.host != *host) => {
            return refused(format!(
                "{host}, and the gateway resolves no names. If an Ingress of this cluster serves it, name its namespace in the annotation {AUTH_NAMESPACE_ANNOTATION}; otherwise name a Service, as in http://NAME.NAMESPACE.svc.cluster.local/PATH"
            ));
        }
        AuthHost::Named(host) => route(Some(host.clone()), named),
    };
    let auth = ForwardAuth {
        server,
        protocol: AuthProtocol::Nginx(settings.request.clone()),
        response_headers: settings.response_headers.clone(),
    };
    Ok((Filter::ForwardAuth(Box::new(auth)), backend))
}
