//! The annotations of controllers whose words do not tell whether they restrict access.
//!
//! Follows the references of annotations of ingress-nginx, F5's NGINX Ingress Controller, Traefik 1
//! to 3, both HAProxy controllers, Kong, Contour, APISIX, the AWS Load Balancer Controller, GKE,
//! AGIC, Skipper, Pomerium, Cilium and Higress.

use kontiki_api::host_claims::list_items;

use super::key::{Key, fits};
use super::{snippets, values};

/// How an annotation with a value is judged.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// It keeps no client out.
    Harmless,
    /// It restricts, unless the function says that its value admits everyone.
    Unless(fn(&str) -> bool),
    /// It restricts, unless the annotation with this name is off.
    SwitchedBy(&'static str),
    /// It configures one of the annotations with these names, which decides. Alone, it configures a
    /// restriction in the controller's own settings.
    ParameterOf(&'static [&'static str]),
}

/// A part of the prefix, the patterns of names, and their rule. The first row that fits counts.
const RULES: &[(&str, &str, Rule)] = &[
    // Code.
    (
        "nginx",
        "modsecurity-snippet",
        Rule::Unless(snippets::is_passive_modsecurity),
    ),
    (
        "nginx",
        "auth-snippet",
        Rule::ParameterOf(&["auth-url", "enable-global-auth"]),
    ),
    (
        "",
        "backend-config-snippet frontend-config-snippet config-backend* config-frontend*",
        Rule::Unless(snippets::is_harmless_haproxy),
    ),
    (
        "",
        "configuration-snippet server-snippet location-snippet* server-snippets",
        Rule::Unless(snippets::is_harmless_nginx),
    ),
    (
        "zalando",
        "skipper-filter",
        Rule::Unless(snippets::is_harmless_skipper),
    ),
    // References to objects and routes that may have anything.
    ("traefik", "router.tls.options", ALWAYS),
    (
        "konghq",
        "override configuration.konghq.com headers.* snis",
        ALWAYS,
    ),
    ("google", "backend-config", ALWAYS),
    ("appgw", "appgw-ssl-profile", ALWAYS),
    ("haproxy", "cr-backend", ALWAYS),
    ("zalando", "skipper-routes", ALWAYS),
    ("getambassador", "config", ALWAYS),
    ("ngrok", "traffic-policy", ALWAYS),
    ("tyk", "template", ALWAYS),
    // Listeners that not every client reaches.
    (
        "",
        "router.entrypoints *frontend-entry-points *frontend.entrypoints",
        Rule::Unless(values::has_usual_entry_point),
    ),
    (
        "",
        "listen-ports listen-ports-ssl override-frontend-port tcp-service-port",
        Rule::Unless(values::has_usual_port),
    ),
    (
        "",
        "http-frontend bind-http bind-https bind-ip-addr-http",
        ALWAYS,
    ),
    (
        "alb",
        "scheme frontend-nlb-scheme",
        Rule::Unless(|scheme| scheme == "internet-facing"),
    ),
    // Paths that the controller matches exactly, and the gateway as prefixes.
    (
        "",
        "router.pathmatcher rule-type *frontend.rule.type path-type path-regex",
        Rule::Unless(|kind| !fits(&kind.to_ascii_lowercase(), "path pathstrip exact")),
    ),
    (
        "alb",
        "actions.*",
        Rule::Unless(|action| !action.contains("fixed-response")),
    ),
    // TLS. The gateway accepts the versions 1.2 and 1.3.
    (
        "",
        "mutual-authentication",
        Rule::Unless(values::verifies_no_client),
    ),
    (
        "",
        "auth-tls-secret",
        Rule::SwitchedBy("auth-tls-verify-client"),
    ),
    (
        "",
        "tls-minimum-protocol-version tls-min-protocol-version",
        Rule::Unless(|version| !version.ends_with("1.3")),
    ),
    // Parameters, so that their restriction is reported, and accepted, once.
    (
        "",
        "auth-tls-*",
        Rule::ParameterOf(&["auth-tls-secret", "auth-url"]),
    ),
    (
        "",
        "auth-always-set-cookie auth-cache-* auth-external-placement auth-header-field \
         auth-headers-* auth-keepalive* auth-method auth-remove-header auth-request-redirect \
         auth-signin* auth-ssl-verify auth-client-headers auth-proxy-set-headers \
         auth-request-headers auth-response-headers auth-trust-headers auth-upstream-headers",
        Rule::ParameterOf(&[
            "auth-url",
            "auth-uri",
            "auth-type",
            "oauth",
            "enable-global-auth",
        ]),
    ),
    (
        "alb",
        "auth-idp-* auth-on-unauthenticated-request auth-scope auth-session-*",
        Rule::ParameterOf(&["auth-type"]),
    ),
    (
        "",
        "oauth-headers oauth-uri-prefix",
        Rule::ParameterOf(&["oauth"]),
    ),
    (
        "",
        "jwt-login-url jwt-token",
        Rule::ParameterOf(&["jwt-key"]),
    ),
    (
        "",
        "app-protect-policy",
        Rule::ParameterOf(&["app-protect-enable"]),
    ),
    (
        "",
        "enable-owasp-core-rules",
        Rule::ParameterOf(&["enable-modsecurity"]),
    ),
    ("", "waf-mode", Rule::ParameterOf(&["waf"])),
    ("", "csrf-key", Rule::ParameterOf(&["enable-csrf"])),
    (
        "",
        "allowlist-source-header whitelist-ipstrategy* whitelist-x-forwarded-for",
        Rule::ParameterOf(&["allowlist-source-range", "whitelist-source-range"]),
    ),
    (
        "pomerium",
        "pass-identity-headers",
        Rule::Unless(values::is_off),
    ),
    // Rate limits slow clients down, and keep none out.
    (
        "",
        "limit-* rate-limit* *ratelimit* route-limit-*",
        Rule::Harmless,
    ),
    // Names with a restricting word in another sense.
    (
        "",
        "cors-* *access-log* *accesslog* *-realm *security-log* *content-security-policy \
         *contentsecuritypolicy *referrer-policy *referrerpolicy *frame-deny *framedeny \
         *public-key *publickey *xss-filter *xssfilter *-traffic-policy \
         *load-balancing-policy ssl-policy \
         allow-snippet-annotations allow-spdy allow-upgrades allow-websockets auth-secret-type \
         bearer-token-format enable-global-access manage-backend-security-group-rules \
         mcp-server-match-* modsecurity-transaction-id use-regex-path-match",
        Rule::Harmless,
    ),
    // Kong presents this certificate to the backend.
    ("konghq", "client-cert", Rule::Harmless),
    // A redirect to HTTPS enforces it.
    ("", "ingress.allow-http allow-http", Rule::Harmless),
];

const ALWAYS: Rule = Rule::Unless(|_| false);

/// The rule for an annotation of a controller, if it has one.
pub(super) fn find(key: &Key<'_>) -> Option<Rule> {
    let mut rows = RULES.iter().filter(|_| key.is_of_controller());
    let row = rows.find(|(prefix, names, _)| key.prefix.contains(prefix) && fits(&key.name, names));
    row.map(|(_, _, rule)| *rule)
}

/// Whether the controller applies the annotation to the whole hostname: it configures nginx'
/// `server` block, the TLS handshake, or the load balancer.
pub(super) fn covers_host(key: &Key<'_>) -> bool {
    let names = "server-snippet server-snippets auth-tls-secret router.tls.options \
        appgw-ssl-profile mutual-authentication inbound-cidrs security-group* waf-acl-id wafv2-*";
    fits(&key.name, names)
}

/// Whether a controller reads this annotation from the Service of a backend. Charts put the
/// annotations of their Ingress on all objects, where they have no effect.
pub(super) fn is_read_from_services(key: &Key<'_>) -> bool {
    match key.prefix {
        "traefik.ingress.kubernetes.io" => key.name.starts_with("service."),
        "konghq.com" => fits(&key.name, "plugins override"),
        "cloud.google.com" | "beta.cloud.google.com" => key.name == "backend-config",
        prefix => fits(
            prefix,
            "haproxy.org haproxy.com haproxy-ingress.github.io ingress.kubernetes.io \
             plugins.konghq.com configuration.konghq.com getambassador.io k8s.ngrok.com",
        ),
    }
}

/// Whether a controller serves no plain HTTP with this annotation.
pub(super) fn forbids_http(key: &Key<'_>, value: &str) -> bool {
    let has_only = |names| {
        !value.is_empty() && list_items(value).all(|item| fits(&item.to_ascii_lowercase(), names))
    };
    match (key.prefix, &*key.name) {
        (_, "ingress.allow-http") => value.eq_ignore_ascii_case("false"),
        ("konghq.com", "protocols") => has_only("https grpcs wss"),
        (_, "router.entrypoints" | "frontend-entry-points") => {
            has_only("websecure web-secure https")
        }
        ("alb.ingress.kubernetes.io", "listen-ports") => {
            value.contains("\"HTTPS\"") && !value.contains("\"HTTP\"")
        }
        ("alb.ingress.kubernetes.io", "ssl-redirect") => !values::is_off(value),
        (_, "router.tls" | "force-ssl-redirect" | "force-https" | "redirect-to-https")
        | ("haproxy.org" | "appgw.ingress.kubernetes.io", "ssl-redirect") => values::is_on(value),
        _ => false,
    }
}

/// Whether the gateway does without the annotation what it asks for, or has no use for it.
pub(super) fn is_needless(key: &Key<'_>) -> bool {
    let names = "ingress.class *allow-http protocols *entrypoints *entry-points listen-ports* \
        scheme router.tls *ssl-redirect force-https redirect-to-https \
        *timeout* *buffer* *body-size *keepalive* *websocket* \
        *health* target-type";
    fits(&key.name, names)
}
