//! Unit tests of `GatewayPlan` for restrictions that are not enforced: their requests get 503, and
//! reach the backend by no other rule. The Ingress `open` serves all of `a.example` from the
//! Service `a`, and is older than the others.

use kontiki_json::{Value, json};

use super::fake::{FakeObjects, now, secret, simulate_request};
use super::gateway_tests::{
    backend_refs, class_and_gateway, condition_reasons, http_listener, objects_with_services, route,
};
use super::tests::{assert_outcomes, ingress, problem_reasons, with_tls};
use super::*;
use crate::ingress::restrictions::ACCEPT_ANNOTATION;
use crate::views::gateway_api::RouteKind;

const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
const PLUGINS: &str = "konghq.com/plugins";
const OPEN: &str = "shop/a:80";

type Object = (&'static str, Value);

fn annotated(mut object: Object, key: &str, value: &str) -> Object {
    object.1["metadata"]["annotations"][key] = value.into();
    object
}

fn refused(rules: &[&str]) -> Object {
    annotated(ingress("z", &[], rules), MIDDLEWARES, "login")
}

fn beside_open(others: impl IntoIterator<Item = Object>) -> FakeObjects {
    let open = ingress("open", &[], &["a.example/=a"]);
    objects_with_services(others.into_iter().chain([open]))
}

#[track_caller]
fn assert_paths(objects: &FakeObjects, closed: &[&str], open: &[&str]) {
    for (paths, outcome) in [(closed, "503"), (open, OPEN)] {
        for path in paths {
            assert_outcomes(
                objects,
                &[(&format!("GET http://a.example{path}"), outcome)],
            );
        }
    }
}

#[test]
fn a_refused_ingress_keeps_its_paths_as_its_controller_has_matched_them() {
    for (path, closed, open) in [
        ("/admin", &["/admin", "/admin/x", "/admin.php"][..], "/"),
        ("/admin/*", &["/admin", "/admin/x"], "/administrator"),
        ("/*.php", &["/a/b.php"], "/a/b"),
        ("/~/v[12]/admin", &["/v2/admin/x"], "/v3/admin"),
        ("/users/{id:[0-9]+}", &["/users/7"], "/"),
        ("/api/(?!health).*", &["/api/x"], "/"),
    ] {
        let mut object = refused(&[&format!("a.example{path}=a")]);
        object.1["spec"]["rules"][0]["http"]["paths"][0]["pathType"] =
            "ImplementationSpecific".into();
        assert_paths(&beside_open([object]), closed, &[open]);
    }
}

#[test]
fn a_refusal_wins_the_same_path_only_for_the_same_service() {
    let same = beside_open([refused(&["a.example/=a"])]);
    assert_paths(&same, &["/"], &[]);
    assert_eq!(problem_reasons(&same, "open"), ["Conflict"]);
    assert_eq!(problem_reasons(&same, "z"), ["AccessDenied"]);
    assert_paths(&beside_open([refused(&["a.example/=b"])]), &[], &["/"]);

    let with_default = |mut object: Object| {
        object.1["spec"]["defaultBackend"] =
            json!({"service": {"name": "a", "port": {"number": 80}}});
        object
    };
    let open = with_default(ingress("open", &[], &["a.example/hook=a"]));
    let objects = objects_with_services([open, with_default(refused(&["a.example/x=a"]))]);
    assert_paths(&objects, &["/", "/x"], &["/hook"]);
}

#[test]
fn nothing_answers_before_the_refusal() {
    let annotations = [("enable-cors", "true"), ("app-root", "/start")];
    let object = with_tls(
        ingress("z", &annotations, &["a.example/=a"]),
        &["a.example"],
        "",
    );
    let objects = objects_with_services([annotated(object, MIDDLEWARES, "login")]);
    let plan = objects.plan();
    let routes = Vec::from_iter(plan.config().hosts.values().flat_map(|host| &host.routes));
    assert_eq!(routes.len(), 4);
    for route in routes {
        let filters = format!("{:?}", route.filters);
        assert!(
            route.refusal().is_some() && route.filters.len() == 1,
            "{filters}"
        );
        assert!(filters.contains(MIDDLEWARES) && !filters.contains("login"));
    }
}

#[test]
fn a_restriction_of_the_hostname_closes_its_other_ingresses() {
    let snippet = [("server-snippet", "deny all;")];
    let challenge = "/.well-known/acme-challenge/x";
    let solver = ingress("solver", &[], &[&format!("a.example!{challenge}=a")]);
    let objects = beside_open([ingress("z", &snippet, &["a.example/z=b"]), solver]);
    assert_paths(&objects, &["/", "/z"], &[challenge]);
    assert_eq!(problem_reasons(&objects, "open"), ["AccessDenied"]);

    let mut master = ingress("z", &[], &[]);
    master.1["spec"]["rules"] = json!([{"host": "a.example"}]);
    let master = annotated(master, "nginx.org/mergeable-ingress-type", "master");
    let master = annotated(master, "nginx.org/basic-auth-secret", "users");
    assert_paths(&beside_open([master]), &["/"], &[]);

    // Rules without a hostname have no owner.
    let mut foreign = ingress("z", &snippet, &["/z=b"]);
    foreign.1["metadata"]["namespace"] = "other".into();
    let objects = objects_with_services([foreign, ingress("open", &[], &["/=a"])]);
    assert_paths(&objects, &["/z"], &["/"]);
}

#[test]
fn a_restriction_that_is_enforced_does_not_fail_open() {
    let auth = [("auth-type", "basic"), ("auth-secret", "users")];
    let regex = [
        ("use-regex", "true"),
        ("allowlist-source-range", "10.0.0.0/8"),
    ];
    let many = Vec::from_iter((0..40).map(|i| format!("a.example/admin/{i}=a")));
    let many = Vec::from_iter(many.iter().map(String::as_str));
    for (object, reason) in [
        (
            ingress("z", &auth[1..], &["a.example/admin=a"]),
            "AccessDenied",
        ),
        (
            ingress("z", &regex, &["a.example/admin/(?!x)=a"]),
            "InvalidPath",
        ),
        (ingress("z", &auth, &many), "TooLarge"),
    ] {
        let count = if reason == "TooLarge" { 100_000 } else { 1 };
        let users = secret("users", &[("auth", &"u:p\n".repeat(count))]);
        let objects = beside_open([object, users]);
        assert_paths(&objects, &["/admin/1"], &[]);
        assert_eq!(problem_reasons(&objects, "z"), [reason]);
    }
    let off = ingress("z", &[("auth-type", "")], &["a.example/admin=a"]);
    assert_paths(&beside_open([off]), &[], &["/admin"]);
}

#[test]
fn a_canary_keeps_its_restrictions() {
    for (restriction, outcome) in [
        (("auth-url", "http://login"), "503"),
        (
            ("allowlist-source-range", "10.0.0.0/8"),
            "from=[10.0.0.0/8] shop/b:80",
        ),
    ] {
        let annotations = [("canary", "true"), ("canary-by-header", "new"), restriction];
        assert_outcomes(
            &beside_open([ingress("z", &annotations, &["a.example/=b"])]),
            &[
                ("GET http://a.example/ new=always", outcome),
                ("GET http://a.example/", OPEN),
            ],
        );
    }
}

#[test]
fn an_ingress_that_forbids_http_redirects_it() {
    for (key, value) in [
        ("kubernetes.io/ingress.allow-http", "false"),
        ("konghq.com/protocols", "https"),
        (
            "traefik.ingress.kubernetes.io/router.entrypoints",
            "websecure",
        ),
        ("traefik.ingress.kubernetes.io/router.tls", "true"),
        (
            "alb.ingress.kubernetes.io/listen-ports",
            r#"[{"HTTPS": 443}]"#,
        ),
        ("alb.ingress.kubernetes.io/ssl-redirect", "443"),
        ("haproxy.org/ssl-redirect", "true"),
        ("ingress.kubernetes.io/force-ssl-redirect", "true"),
        ("ingress.cilium.io/force-https", "enabled"),
    ] {
        let object = annotated(ingress("z", &[], &["a.example/=a"]), key, value);
        assert_outcomes(
            &objects_with_services([object]),
            &[
                ("GET http://a.example/", "308 https://*/"),
                ("GET https://a.example/", OPEN),
            ],
        );
    }
}

#[test]
fn only_annotations_whose_effect_is_missing_are_reported() {
    let plain = || ingress("z", &[], &["a.example/=a"]);
    let entry_points = "traefik.ingress.kubernetes.io/router.entrypoints";
    let accepted = annotated(refused(&["a.example/=a"]), ACCEPT_ANNOTATION, MIDDLEWARES);
    for (object, reasons) in [
        (annotated(plain(), entry_points, "web,websecure"), &[][..]),
        (annotated(plain(), "cert-manager.io/issuer", "ca"), &[]),
        (
            annotated(plain(), "konghq.com/strip-path", "true"),
            &["UnsupportedAnnotation"],
        ),
        (accepted, &["UnsupportedAnnotation"]),
    ] {
        let objects = objects_with_services([object]);
        assert_paths(&objects, &[], &["/"]);
        assert_eq!(problem_reasons(&objects, "z"), reasons);
    }
}

#[test]
fn the_annotation_of_a_service_closes_the_paths_to_it() {
    let rules = json!([{"backendRefs": backend_refs("b")}]);
    let others = [
        ingress("z", &[], &["a.example/x=a", "a.example/y=b"]),
        ("HTTPRoute", route("r", &["r.example"], &rules)),
    ];
    let gateway = class_and_gateway(&http_listener());
    let mut objects = objects_with_services(gateway.into_iter().chain(others));
    let mut plan = objects.plan();
    let name = ObjectName::new("shop", "b");
    for (key, value, outcome) in [
        (PLUGINS, "key-auth", "503"),
        (ACCEPT_ANNOTATION, PLUGINS, "shop/b:80"),
    ] {
        let service = ("Service", objects.0[&("Service", name.clone())].clone());
        objects.put("Service", annotated(service, key, value).1);
        let change = GatewayObjectChange::Service(name.clone());
        plan.update(&[change].into(), &objects, now());
        for (url, outcome) in [
            ("a.example/x", OPEN),
            ("a.example/y", outcome),
            ("r.example/", outcome),
        ] {
            let request = format!("GET http://{url}");
            assert_eq!(simulate_request(plan.config(), &request), outcome, "{url}");
        }
    }
}

#[test]
fn a_rule_with_an_unsupported_filter_keeps_its_requests() {
    let filters = json!([{"type": "ExtensionRef"}]);
    let matches = json!([{"path": {"value": "/admin"}}]);
    let invalid = json!([{"path": {"type": "RegularExpression", "value": "/admin/(?!x)"}}]);
    let plain = json!({"matches": matches, "backendRefs": backend_refs("a")});
    let of_backend = json!([{"name": "a", "port": 80, "filters": filters}]);
    let with_rule = |rule: Value| ("HTTPRoute", route("z", &["a.example"], &json!([rule])));
    for (object, reason) in [
        (
            with_rule(json!({"matches": matches, "filters": filters})),
            "UnsupportedValue",
        ),
        (
            with_rule(json!({"matches": invalid, "filters": filters})),
            "UnsupportedValue",
        ),
        (
            with_rule(json!({"matches": matches, "backendRefs": of_backend})),
            "UnsupportedValue",
        ),
        (
            annotated(with_rule(plain), PLUGINS, "key-auth"),
            "AccessDenied",
        ),
    ] {
        let open = route("open", &[], &json!([{"backendRefs": backend_refs("a")}]));
        let gateway = class_and_gateway(&http_listener()).into_iter();
        let objects = objects_with_services(gateway.chain([("HTTPRoute", open), object]));
        assert_paths(&objects, &["/admin/users"], &["/"]);
        let plan = objects.plan();
        let reasons = condition_reasons(&plan, &objects, RouteKind::Http, "z");
        assert_eq!(reasons, format!("{reason} ResolvedRefs"));
        let problems = plan.route_problems(&(RouteKind::Http, ObjectName::new("shop", "z")));
        assert_eq!(
            Vec::from_iter(problems.iter().map(|p| p.reason)),
            ["AccessDenied"]
        );
    }
}
