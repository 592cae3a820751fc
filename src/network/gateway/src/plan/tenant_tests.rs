//! Unit tests of `GatewayPlan` with a hostile namespace `evil` beside the namespace `shop`.

use kontiki_api::host_claims::{HOSTS_ADDED_ANNOTATION, SHARE_HOSTS_ANNOTATION, hosts_added};
use kontiki_json::{Value, json};

use super::fake::{FakeObjects, now, secret, service_with_slice, simulate_request, tls_secret};
use super::gateway_tests::{
    backend_refs, class_and_gateway, condition_reasons, http_listener, objects_with_services, route,
};
use super::tests::ingress;
use super::*;
use crate::budget::text_bytes;
use crate::config::{HostKey, TlsMode};
use crate::ingress::class::DEFAULT_CERTIFICATE_ANNOTATION;
use crate::views::gateway_api::RouteKind;

pub(super) type Object = (&'static str, Value);

/// The object in the namespace `evil`, and younger than those of `shop`.
pub(super) fn evil((kind, mut object): Object) -> Object {
    object["metadata"]["namespace"] = "evil".into();
    object["metadata"]["creationTimestamp"] = "2026-06-01T00:00:00Z".into();
    (kind, object)
}

pub(super) fn annotated((kind, mut object): Object, name: &str, value: &str) -> Object {
    object["metadata"]["annotations"][name] = value.into();
    (kind, object)
}

fn reasons(plan: &GatewayPlan, objects: &FakeObjects, name: &str) -> Vec<&'static str> {
    let all = plan.problems(&ObjectName::new("evil", name), objects);
    all.iter()
        .map(|p| p.reason)
        .filter(|reason| *reason != "ServiceNotFound")
        .collect()
}

fn victim() -> Object {
    ingress("web", &[], &["shop.example/=a"])
}

#[test]
fn another_namespace_gets_no_request_for_a_hostname() {
    let longer_path = evil(ingress("x", &[], &["shop.example/login=a"]));
    let canary = [("canary", "true"), ("canary-weight", "100")];
    let mut edited = annotated(
        longer_path.clone(),
        HOSTS_ADDED_ANNOTATION,
        r#"{"shop.example":"2026-06-01T00:00:00Z"}"#,
    );
    edited.1["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
    for attack in [
        longer_path.clone(),
        annotated(longer_path, SHARE_HOSTS_ANNOTATION, "*"),
        edited,
        evil(ingress("x", &canary, &["shop.example/=a"])),
        evil(ingress(
            "x",
            &[("server-alias", "SHOP.example")],
            &["evil.example/login=a"],
        )),
    ] {
        let objects = objects_with_services([victim(), attack]);
        let plan = objects.plan();
        assert_eq!(
            simulate_request(plan.config(), "GET http://shop.example/login"),
            "shop/a:80"
        );
        assert_eq!(reasons(&plan, &objects, "x"), ["HostOwnedByOtherNamespace"]);
    }
}

#[test]
fn a_default_backend_serves_only_the_hostnames_of_its_namespace() {
    let backend = json!({"service": {"name": "a", "port": {"number": 80}}});
    let all = json!({"metadata": {"name": "x"}, "spec": {"defaultBackend": backend}});
    let plan = objects_with_services([
        ingress("web", &[], &["shop.example/app=a"]),
        evil(("Ingress", all)),
    ])
    .plan();
    assert_eq!(
        simulate_request(plan.config(), "GET http://shop.example/"),
        "404"
    );
}

#[test]
fn an_owner_shares_a_hostname_and_gives_it_up() {
    let other = evil(ingress("x", &[], &["shop.example/login=a"]));
    let mut objects = objects_with_services([
        annotated(victim(), SHARE_HOSTS_ANNOTATION, "friend, evil"),
        other,
    ]);
    let mut plan = objects.plan();
    let change = [GatewayObjectChange::Ingress(ObjectName::new("shop", "web"))].into();
    let backend =
        |plan: &GatewayPlan| simulate_request(plan.config(), "GET http://shop.example/login");
    assert_eq!(backend(&plan), "evil/a:80");
    objects.put("Ingress", victim().1);
    plan.update(&change, &objects, now());
    assert_eq!(backend(&plan), "shop/a:80");
    objects
        .0
        .remove(&("Ingress", ObjectName::new("shop", "web")));
    plan.update(&change, &objects, now());
    assert_eq!(backend(&plan), "evil/a:80");
}

#[test]
fn gateways_and_ingresses_do_not_take_each_others_hostnames() {
    let [class, gateway] = class_and_gateway(&http_listener());
    let rule = |path: &str| json!([{"matches": [{"path": {"value": path}}], "backendRefs": backend_refs("a")}]);
    let by_route = |hostnames: &[&str], path| {
        vec![
            gateway.clone(),
            ("HTTPRoute", route("x", hostnames, &rule(path))),
        ]
    };
    let by_ingress = |path| vec![ingress("x", &[], &[&format!("shop.example{path}=a")])];
    for owner in [by_route(&["shop.example"], "/app"), by_ingress("/app")] {
        for attack in [
            by_route(&["shop.example"], "/app/login"),
            by_route(&[], "/"),
            by_ingress("/app/login"),
        ] {
            let all = owner.iter().cloned().chain(attack.into_iter().map(evil));
            let plan = objects_with_services(all.chain([class.clone()])).plan();
            assert_eq!(
                simulate_request(plan.config(), "GET http://shop.example/app/login"),
                "shop/a:80"
            );
            assert_eq!(
                simulate_request(plan.config(), "GET http://shop.example/"),
                "404"
            );
        }
    }
}

#[test]
fn a_new_parent_neither_wakes_an_old_claim_nor_ends_one() {
    let [class, gateway] = class_and_gateway(&http_listener());
    let old = |object| {
        let (kind, mut object) = evil(object);
        object["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
        (kind, object)
    };
    let rules = json!([{"backendRefs": backend_refs("a")}]);
    let with_parents = |parents: Value| {
        let mut object = old(("HTTPRoute", route("x", &["shop.example"], &rules)));
        object.1["spec"]["parentRefs"] = parents;
        object
    };
    let served = json!({"name": "gw"});
    for (before, backend) in [
        (json!([]), "shop/a:80"),
        (json!([{"name": "missing"}]), "shop/a:80"),
        (json!([{"name": "gw", "namespace": "missing"}]), "shop/a:80"),
        (
            json!([{"name": "gw", "sectionName": "missing"}]),
            "shop/a:80",
        ),
        (json!([{"name": "gw", "sectionName": "http"}]), "evil/a:80"),
    ] {
        let after = before.as_array().into_iter().flatten().chain([&served]);
        let after = with_parents(after.cloned().collect());
        let added = hosts_added(&with_parents(before).1, &after.1, "2026-06-01T00:00:00Z");
        let updated = annotated(after, HOSTS_ADDED_ANNOTATION, &added.unwrap_or_default());
        let all = [class.clone(), old(gateway.clone()), updated, victim()];
        let service = service_with_slice("a", "10.244.0.6").map(evil);
        let plan = objects_with_services(all.into_iter().chain(service)).plan();
        assert_eq!(
            simulate_request(plan.config(), "GET http://shop.example/"),
            backend
        );
    }
}

#[test]
fn only_a_namespace_that_the_class_names_supplies_the_default_certificate() {
    let mut hostless = evil(ingress("x", &[], &["/=a"]));
    hostless.1["spec"]["tls"] = json!([{"secretName": "tls"}]);
    let listeners = json!([{"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "tls"}]}}]);
    let [class, gateway] = class_and_gateway(&listeners);
    let secret = evil(tls_secret("tls", "evil.example"));
    let mut objects = objects_with_services([victim(), hostless, class, evil(gateway), secret]);
    let mut plan = objects.plan();
    for (namespace, is_allowed) in [("shop", false), ("evil", true), ("", false)] {
        let class = objects
            .0
            .get_mut(&("IngressClass", ObjectName::new("", "kontiki")));
        class.expect("it exists")["metadata"]["annotations"][DEFAULT_CERTIFICATE_ANNOTATION] =
            namespace.into();
        plan.update(
            &[GatewayObjectChange::IngressClasses].into(),
            &objects,
            now(),
        );
        let default = &plan.config().hosts[&HostKey::of_default_certificate()].tls;
        let is_self_signed = matches!(default, Some(TlsMode::Terminate(c)) if c.certificates[0].chain_pem == "default");
        assert_eq!(is_self_signed, !is_allowed);
        let is_reported = reasons(&plan, &objects, "x") == ["DefaultCertificateNotAllowed"];
        assert_eq!(is_reported, !is_allowed);
    }
}

#[test]
fn listeners_do_not_take_the_ports_of_the_cluster() {
    let listener = |port: u16| json!({"name": format!("p{port}"), "port": port, "protocol": "TCP"});
    let plan =
        objects_with_services(class_and_gateway(&json!([6443, 10240, 5432].map(listener)))).plan();
    assert_eq!(
        plan.config().listeners.keys().collect::<Vec<_>>(),
        [&SocketPort::tcp(5432)]
    );
}

fn many(count: usize, name: impl Fn(usize) -> String) -> Vec<String> {
    (0..count).map(name).collect()
}

fn large_ingress(name: &str, annotations: &[(&str, &str)], rules: &[String]) -> Object {
    evil(ingress(
        name,
        annotations,
        &rules.iter().map(String::as_str).collect::<Vec<_>>(),
    ))
}

#[test]
fn an_ingress_that_multiplies_its_size_is_skipped() {
    let aliases = many(600, |i| format!("a{i}.example")).join(",");
    let target = "/x".repeat(10_000);
    let paths = many(40, |i| format!("evil.example/{i}=a"));
    let expressions = many(10_000, |i| format!("evil.example/{i}.*=a"));
    let users = "u:p\n".repeat(100_000);
    for attack in [
        large_ingress(
            "x",
            &[("server-alias", &aliases), ("rewrite-target", &target)],
            &paths,
        ),
        large_ingress("x", &[("use-regex", "true")], &expressions),
        large_ingress(
            "x",
            &[("auth-type", "basic"), ("auth-secret", "users")],
            &paths,
        ),
    ] {
        let objects =
            objects_with_services([victim(), attack, evil(secret("users", &[("auth", &users)]))]);
        let plan = objects.plan();
        assert_eq!(reasons(&plan, &objects, "x"), ["TooLarge"]);
        assert!(!plan.serves(&ObjectName::new("evil", "x")));
        assert_eq!(
            simulate_request(plan.config(), "GET http://shop.example/"),
            "shop/a:80"
        );
        assert!(text_bytes(plan.config()) < 10_000);
    }
}

#[test]
fn a_full_namespace_gets_room_again() {
    let target = "/x".repeat(10_000);
    let large = |i: usize| {
        large_ingress(
            &format!("x{i}"),
            &[("rewrite-target", &target)],
            &many(90, |p| format!("h{i}.example/{p}=a")),
        )
    };
    let mut objects = objects_with_services((0..5).map(large));
    let mut plan = objects.plan();
    assert_eq!(reasons(&plan, &objects, "x4"), ["TooLarge"]);
    let first = ObjectName::new("evil", "x0");
    objects.0.remove(&("Ingress", first.clone()));
    plan.update(
        &[GatewayObjectChange::Ingress(first)].into(),
        &objects,
        now(),
    );
    assert_eq!(reasons(&plan, &objects, "x4"), [""; 0]);
}

#[test]
fn routes_are_not_multiplied_by_hostnames() {
    let set: Vec<Value> = (0..16)
        .map(|i| json!({"name": format!("h{i}"), "value": "v".repeat(4096)}))
        .collect();
    let filters = json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": set}}]);
    let matches = |count| {
        (0..count)
            .map(|i| json!({"path": {"value": format!("/{i}")}}))
            .collect::<Vec<_>>()
    };
    let heavy = |count| json!([{"matches": matches(count), "filters": filters, "backendRefs": backend_refs("a")}]);
    let hostnames = many(16, |i| format!("h{i}.example"));
    let hostnames: Vec<&str> = hostnames.iter().map(String::as_str).collect();
    let routes = [
        route("large", &hostnames, &heavy(64)),
        route("wildcard", &[], &heavy(1)),
        route("hosts", &hostnames, &json!([])),
    ];
    let objects = objects_with_services(
        class_and_gateway(&http_listener())
            .into_iter()
            .chain(routes.map(|r| ("HTTPRoute", r))),
    );
    let plan = objects.plan();
    assert_eq!(
        condition_reasons(&plan, &objects, RouteKind::Http, "large"),
        "TooLarge ResolvedRefs"
    );
    assert!(simulate_request(plan.config(), "GET http://h3.example/0").ends_with("shop/a:80"));
    assert!(text_bytes(plan.config()) < 3 * text_bytes(&filters));
}
