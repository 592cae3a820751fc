//! Unit tests of `GatewayPlan` for forward authentication and rate limits. An outcome has
//! `auth=BACKEND` or `auth=HOSTNAME:PORT@NAMESPACE`, with `*` for what is left open.

use kontiki_json::{Value, json};

use super::fake::{FakeObjects, now, service_with_slice, simulate_request};
use super::gateway_tests::{
    backend_refs, class_and_gateway, condition_reasons, http_listener, objects_with_services, route,
};
use super::tests::{assert_outcomes, ingress, problem_reasons};
use super::*;
use crate::config::{Filter, RateLimit};
use crate::ingress::SHARE_AUTH_ANNOTATION;
use crate::views::AUTH_NAMESPACE_ANNOTATION;
use crate::views::gateway_api::RouteKind;

const OWN_URL: (&str, &str) = ("auth-url", "http://b.shop.svc.cluster.local/verify");
const AUTHENTICATED: &str = "auth=shop/b:80 shop/a:80";

/// The outcome for `/admin` beside an open Ingress. `kontiki check-ingress` has to agree.
fn outcome(object: (&'static str, Value)) -> String {
    let objects = objects_with_services([ingress("open", &[], &["a.example/=a"]), object]);
    let outcome = simulate_request(objects.plan().config(), "GET http://a.example/admin");
    let view = objects
        .ingress(&ObjectName::new("shop", "z"))
        .expect("it exists");
    let refusals = ingress::refusals(&view, &|name| objects.service(name));
    assert_eq!(refusals.len(), usize::from(outcome == "503"), "{view:?}");
    let is_reported = problem_reasons(&objects, "z").contains(&"AccessDenied");
    assert_eq!(is_reported, outcome == "503");
    outcome
}

fn admin(annotations: &[(&str, &str)]) -> (&'static str, Value) {
    ingress("z", annotations, &["a.example/admin=a"])
}

#[test]
fn a_url_leads_only_to_a_service_or_to_a_route() {
    for (url, server) in [
        (OWN_URL.1, "shop/b:80"),
        (
            "http://B.shop.svc.:4180?rd=$scheme://${host}$request_uri",
            "shop/b:4180",
        ),
        ("https://b.shop.svc.k8s.example", "shop/b:443+https"),
        ("https://$host/oauth2/auth", "*:443@*"),
        ("http://$http_host$request_uri", "*:443@*"),
        ("https://a.example/oauth2/auth", "a.example:443@*"),
    ] {
        let expected = format!("auth={server} shop/a:80");
        assert_eq!(outcome(admin(&[("auth-url", url)])), expected, "{url}");
    }
    for url in [
        "https://login.example/auth",
        "http://b.other.svc.cluster.local/",
        "http://192.0.2.1/",
        "http://localhost:10250/",
        "http://[::1]/",
        "http://user@b.shop.svc/",
        "http://$http_x_target/",
        "http://$host.shop.svc/",
        "https://$host:6443/",
        "http://b.shop.svc:65536/",
        "http://b.shop.svc/$cookie_a",
        "http://b.shop.svc/a b",
        "http://b.shop.svc/${host",
        &format!("http://b.shop.svc/{}", "$request_uri".repeat(32)),
        "ftp://b.shop.svc/",
        "/auth",
    ] {
        assert_eq!(outcome(admin(&[("auth-url", url)])), "503", "{url}");
    }

    let mut named = admin(&[("auth-url", "https://login.example/auth")]);
    named.1["metadata"]["annotations"][AUTH_NAMESPACE_ANNOTATION] = "sso".into();
    assert_eq!(outcome(named), "auth=login.example:443@sso shop/a:80");
    let without_owner = ingress("z", &[("auth-url", "https://$host/auth")], &["/=a"]);
    assert_outcomes(
        &objects_with_services([without_owner]),
        &[("GET http://x/", "auth=*:443@shop shop/a:80")],
    );
}

#[test]
fn a_setting_that_cannot_be_honoured_refuses_all_requests() {
    let headers = "proxy_set_header X-Method $request_method;\nproxy_set_header Connection '';";
    for (annotation, expected) in [
        (("auth-snippet", headers), AUTHENTICATED),
        (("auth-cache-key", "$remote_user"), AUTHENTICATED),
        (("enable-global-auth", "true"), AUTHENTICATED),
        (("auth-method", "POST"), AUTHENTICATED),
        (("auth-method", "CONNECT"), "503"),
        (("auth-snippet", "if ($a) { return 200; }"), "503"),
        (
            ("auth-snippet", "proxy_set_header Content-Length 5;"),
            "503",
        ),
        (("auth-signin", "/start?rd=$arg_next"), "503"),
        (
            ("auth-response-headers", "X-User, Transfer-Encoding"),
            "503",
        ),
        (("auth-response-headers", "X:User"), "503"),
        (("auth-proxy-set-headers", "shop/headers"), "503"),
        (("auth-tls-secret", "shop/ca"), "503"),
    ] {
        assert_eq!(
            outcome(admin(&[OWN_URL, annotation])),
            expected,
            "{annotation:?}"
        );
    }
}

#[test]
fn a_service_of_another_namespace_serves_while_it_is_shared() {
    let [(_, mut service), _] = service_with_slice("sso", "10.244.0.9");
    service["metadata"]["namespace"] = "other".into();
    let mut objects = objects_with_services([admin(&[("auth-url", "http://sso.other.svc/")])]);
    let mut plan = objects.plan();
    let shared = "auth=other/sso:80 shop/a:80";
    for (with, expected) in [("bank, shop", shared), ("shopping", "503"), ("*", shared)] {
        service["metadata"]["annotations"][SHARE_AUTH_ANNOTATION] = with.into();
        let change = GatewayObjectChange::Service(objects.put("Service", service.clone()));
        plan.update(&[change].into(), &objects, now());
        assert_eq!(
            simulate_request(plan.config(), "GET http://a.example/admin"),
            expected
        );
        let has_backend = plan.config().backends.contains_key("other/sso:80");
        assert_eq!(has_backend, expected == shared);
    }
}

#[test]
fn the_paths_are_those_that_nginx_has_authenticated() {
    let challenge = "a.example/.well-known/acme-challenge/x=a";
    let mut object = ingress("z", &[OWN_URL], &["a.example/admin=a", challenge]);
    object.1["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "ImplementationSpecific".into();
    let open = ingress("open", &[], &["a.example/=a", "a.example/admins=a"]);
    assert_outcomes(
        &objects_with_services([open, object]),
        &[
            ("GET http://a.example/admin/x", AUTHENTICATED),
            ("GET http://a.example/admin.php", AUTHENTICATED),
            ("GET http://a.example/admins", "shop/a:80"),
            (
                "GET http://a.example/.well-known/acme-challenge/x",
                "shop/a:80",
            ),
        ],
    );
}

#[test]
fn limits_come_before_the_other_filters() {
    let objects = objects_with_services([admin(&[
        OWN_URL,
        ("limit-rps", "3"),
        ("limit-rpm", "many"),
        ("limit-connections", "2"),
        ("limit-whitelist", "10.0.0.0/8"),
    ])]);
    let limit = RateLimit {
        per_second: 3,
        per_minute: 0,
        burst_multiplier: 5,
        concurrent: 2,
        exempt: vec!["10.0.0.0/8".parse().expect("a range")],
    };
    let plan = objects.plan();
    let mut routes = plan.config().hosts.values().flat_map(|host| &host.routes);
    let first = &routes.next().expect("a route").filters[0];
    assert_eq!(*first, Filter::RateLimit(Box::new(limit)));
    assert_eq!(problem_reasons(&objects, "z"), ["InvalidAnnotation"]);
}

#[test]
fn a_route_whose_external_auth_cannot_work_keeps_its_requests() {
    let auth = |field: &str, value: Value| {
        let mut auth = json!({"protocol": "HTTP", "backendRef": {"name": "b", "port": 80}});
        auth[field] = value;
        json!({"matches": [{"path": {"value": "/admin"}}], "backendRefs": backend_refs("a"),
            "filters": [{"type": "ExternalAuth", "externalAuth": auth}]})
    };
    let valid = auth("http", json!({"path": "/verify"}));
    let invalid = json!({"matches": [{"path": {"type": "RegularExpression", "value": "("}}]});
    let foreign = json!({"name": "b", "namespace": "other", "port": 80});
    let smuggling = json!({"allowedResponseHeaders": ["Content-Length"]});
    let unsupported = ("503", "UnsupportedValue ResolvedRefs");
    for (rules, (outcome, reasons)) in [
        (
            json!([valid.clone()]),
            (AUTHENTICATED, "Accepted ResolvedRefs"),
        ),
        (
            json!([auth("backendRef", foreign)]),
            ("503", "Accepted RefNotPermitted"),
        ),
        (json!([valid, invalid]), unsupported),
        (json!([auth("protocol", "GRPC".into())]), unsupported),
        (json!([auth("http", smuggling)]), unsupported),
        (json!([auth("http", json!({"path": "/a?b"}))]), unsupported),
        (
            json!([auth("forwardBody", json!({"maxSize": 65536}))]),
            unsupported,
        ),
    ] {
        let open = route("open", &[], &json!([{"backendRefs": backend_refs("a")}]));
        let routes = [open, route("z", &["a.example"], &rules)].map(|r| ("HTTPRoute", r));
        let gateway = class_and_gateway(&http_listener()).into_iter();
        let objects: FakeObjects = objects_with_services(gateway.chain(routes));
        assert_outcomes(&objects, &[("GET http://a.example/admin/users", outcome)]);
        assert_eq!(
            condition_reasons(&objects.plan(), &objects, RouteKind::Http, "z"),
            reasons
        );
    }
}
