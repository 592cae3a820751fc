//! Unit tests of `GatewayPlan`, which computes the proxy's configuration, for Gateway API objects:
//! route matching, attachment to listeners, ReferenceGrants, certificates and TLS policies. The
//! outcome of a simulated request is a status code or a list of backends, each as
//! `NAMESPACE/SERVICE:PORT*WEIGHT`. `FakeObjects` puts objects without a namespace into `shop`.

use kontiki_api::object::text;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_json::{Value, json};

use super::fake::{FakeObjects, now, service_with_slice, simulate_request, tls_secret};
use super::*;
use crate::config::{HostKey, TlsMode};
use crate::gateway_api::routes::RoutePlan;
use crate::views::gateway_api::RouteKind;

const OTHER_NAMESPACE: &str = "other";

/// A GatewayClass that this gateway serves, and a Gateway with these listeners.
pub(super) fn class_and_gateway(listeners: &Value) -> [(&'static str, Value); 2] {
    let class = json!({"metadata": {"name": "kontiki"}, "spec": {"controllerName": GATEWAY_CONTROLLER_NAME}});
    let spec = json!({"gatewayClassName": "kontiki", "listeners": listeners});
    let metadata = json!({"name": "gw", "creationTimestamp": "2026-01-01T00:00:00Z"});
    [
        ("GatewayClass", class),
        ("Gateway", json!({"metadata": metadata, "spec": spec})),
    ]
}

pub(super) fn http_listener() -> Value {
    json!([{"name": "http", "port": 80, "protocol": "HTTP"}])
}

/// A route to the Gateway.
pub(super) fn route(name: &str, hostnames: &[&str], rules: &Value) -> Value {
    json!({
        "metadata": {"name": name, "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"parentRefs": [{"name": "gw"}], "hostnames": hostnames, "rules": rules},
    })
}

pub(super) fn backend_refs(service: &str) -> Value {
    json!([{"name": service, "port": 80}])
}

pub(super) fn objects_with_services(
    all: impl IntoIterator<Item = (&'static str, Value)>,
) -> FakeObjects {
    let services = ["a", "b"]
        .into_iter()
        .flat_map(|s| service_with_slice(s, "10.244.0.5"));
    FakeObjects::new(services.chain(all))
}

#[track_caller]
fn assert_outcomes(objects: &FakeObjects, requests: &[(&str, &str)]) {
    let plan = objects.plan();
    for (request, expected) in requests {
        assert_eq!(
            simulate_request(plan.config(), request),
            *expected,
            "{request}"
        );
    }
}

/// The reasons of a route's conditions, such as `Accepted ResolvedRefs`.
pub(super) fn condition_reasons(
    plan: &GatewayPlan,
    objects: &FakeObjects,
    kind: RouteKind,
    name: &str,
) -> String {
    let name = ObjectName::new("shop", name);
    let view = objects.route(kind, &name).expect("it exists");
    let none = RoutePlan::default();
    let route = plan
        .gateway_api_state()
        .routes()
        .get(&(kind, name))
        .unwrap_or(&none);
    let parents = route.parent_statuses(&view, now());
    let conditions = parents
        .iter()
        .flat_map(|p| p["conditions"].as_array().into_iter().flatten());
    let reasons: Vec<&str> = conditions.map(|c| text(c, &["reason"])).collect();
    reasons.join(" ")
}

#[test]
fn http_routes_match_in_the_order_of_the_specification() {
    let headers = json!([{"name": "Version", "value": "2"}]);
    let rules = json!([
        {"matches": [{"path": {"type": "PathPrefix", "value": "/v1/"}}], "backendRefs": backend_refs("a")},
        {"matches": [{"path": {"value": "/v1"}, "headers": headers}], "backendRefs": backend_refs("b")},
        {"matches": [{"path": {"type": "Exact", "value": "/v1/x"}, "method": "POST"}], "backendRefs": backend_refs("b")},
        {"matches": [{"path": {"type": "RegularExpression", "value": "/r[0-9]+"}}], "backendRefs": backend_refs("b")},
        {"matches": [{"path": {"value": "/old"}}],
            "filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "path": {"replaceFullPath": "/new"}}}]},
        {"matches": [{"path": {"value": "/split"}}],
            "backendRefs": [{"name": "a", "port": 80, "weight": 9}, {"name": "b", "port": 80, "weight": 1}]},
    ]);
    let wide = json!([{"backendRefs": backend_refs("b")}]);
    let all = class_and_gateway(&http_listener()).into_iter().chain([
        ("HTTPRoute", route("narrow", &["www.example.com"], &rules)),
        ("HTTPRoute", route("wide", &["*.example.com"], &wide)),
    ]);
    assert_outcomes(
        &objects_with_services(all),
        &[
            ("GET http://www.example.com/v1", "shop/a:80"),
            ("GET http://www.example.com/v1 version=2", "shop/b:80"),
            ("POST http://www.example.com/v1/x", "shop/b:80"),
            ("GET http://www.example.com/v1/x", "shop/a:80"),
            ("GET http://www.example.com/r7", "shop/b:80"),
            ("GET http://www.example.com/old/x", "302 https://*/new"),
            ("GET http://www.example.com/split", "shop/a:80*9 shop/b:80"),
            // Requests that the more specific hostname does not match fall through to the wildcard.
            ("GET http://www.example.com/", "shop/b:80"),
            ("GET http://example.com/", "404"),
        ],
    );
}

#[test]
fn routes_attach_to_the_listeners_that_allow_them() {
    let listeners = json!([
        {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.example.com"},
        {"name": "grpc", "port": 81, "protocol": "HTTP", "allowedRoutes": {"kinds": [{"kind": "GRPCRoute"}], "namespaces": {"from": "All"}}},
        {"name": "tcp", "port": 5432, "protocol": "TCP"},
        {"name": "bad", "port": 80, "protocol": "TCP"},
    ]);
    let rules = json!([{"backendRefs": backend_refs("a")}]);
    let with_section = |mut route: Value, section: &str| {
        route["spec"]["parentRefs"][0]["sectionName"] = section.into();
        route
    };
    let mut foreign = route("foreign", &[], &rules);
    foreign["metadata"]["namespace"] = OTHER_NAMESPACE.into();
    foreign["spec"]["parentRefs"][0]["namespace"] = "shop".into();
    let missing = json!([{"backendRefs": [{"name": "none", "port": 80}]}]);
    let unsupported_filter =
        json!([{"filters": [{"type": "ExtensionRef"}], "backendRefs": backend_refs("a")}]);
    let cross_namespace =
        json!([{"backendRefs": [{"name": "a", "namespace": OTHER_NAMESPACE, "port": 80}]}]);
    let bucket = json!([{"backendRefs": [{"name": "a", "kind": "Bucket", "port": 80}]}]);
    let all = class_and_gateway(&listeners).into_iter().chain([
        ("HTTPRoute", route("good", &["a.example.com"], &rules)),
        ("HTTPRoute", route("hostname", &["a.example.org"], &rules)),
        (
            "HTTPRoute",
            with_section(route("section", &[], &rules), "none"),
        ),
        (
            "HTTPRoute",
            with_section(route("kind", &[], &rules), "grpc"),
        ),
        ("HTTPRoute", foreign),
        ("HTTPRoute", route("missing", &["b.example.com"], &missing)),
        (
            "HTTPRoute",
            route("filter", &["c.example.com"], &unsupported_filter),
        ),
        (
            "HTTPRoute",
            route("across", &["d.example.com"], &cross_namespace),
        ),
        ("HTTPRoute", route("bucket", &["e.example.com"], &bucket)),
        (
            "GRPCRoute",
            with_section(route("grpc", &[], &rules), "grpc"),
        ),
        ("TCPRoute", with_section(route("tcp", &[], &rules), "tcp")),
        ("TCPRoute", with_section(route("bad", &[], &rules), "bad")),
    ]);
    let objects = objects_with_services(all);
    let plan = objects.plan();
    for (kind, name, expected) in [
        (RouteKind::Http, "good", "Accepted ResolvedRefs"),
        (
            RouteKind::Http,
            "hostname",
            "NoMatchingListenerHostname ResolvedRefs",
        ),
        (RouteKind::Http, "section", "NoMatchingParent ResolvedRefs"),
        (
            RouteKind::Http,
            "kind",
            "NotAllowedByListeners ResolvedRefs",
        ),
        (RouteKind::Http, "missing", "Accepted BackendNotFound"),
        (RouteKind::Http, "filter", "UnsupportedValue ResolvedRefs"),
        (RouteKind::Http, "across", "Accepted RefNotPermitted"),
        (RouteKind::Http, "bucket", "Accepted InvalidKind"),
        (RouteKind::Grpc, "grpc", "Accepted ResolvedRefs"),
        (RouteKind::Tcp, "tcp", "Accepted ResolvedRefs"),
    ] {
        assert_eq!(
            condition_reasons(&plan, &objects, kind, name),
            expected,
            "{name}"
        );
    }
    let config = plan.config();
    assert_eq!(
        config.listeners.keys().copied().collect::<Vec<_>>(),
        [80, 81, 5432].map(SocketPort::tcp)
    );
    // `streams` has the backends of TCP and UDP listeners, by port.
    assert_eq!(config.streams[&SocketPort::tcp(5432)][0].name, "shop/a:80");
    for (request, expected) in [
        ("GET http://a.example.com/", "shop/a:80"),
        ("GET http://b.example.com/", "500"),
        ("GET http://c.example.com/", "503"),
        ("GET http://a.example.org/", "no host"),
    ] {
        assert_eq!(simulate_request(config, request), expected, "{request}");
    }
}

#[test]
fn grants_allow_references_to_other_namespaces() {
    let rules = json!([{"backendRefs": [{"name": "s", "namespace": OTHER_NAMESPACE, "port": 80}]}]);
    let all = class_and_gateway(&http_listener()).into_iter();
    let mut objects = objects_with_services(all.chain([("HTTPRoute", route("r", &[], &rules))]));
    for (kind, mut object) in service_with_slice("s", "10.244.0.7") {
        object["metadata"]["namespace"] = OTHER_NAMESPACE.into();
        objects.put(kind, object);
    }
    let mut plan = objects.plan();
    assert_eq!(simulate_request(plan.config(), "GET http://x/"), "500");
    let grant = |from: &str| {
        let from =
            json!([{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": from}]);
        let spec = json!({"from": from, "to": [{"group": "", "kind": "Service"}]});
        (
            "ReferenceGrant",
            json!({"metadata": {"name": "g", "namespace": OTHER_NAMESPACE}, "spec": spec}),
        )
    };
    for (from, expected) in [("bank", "500"), ("shop", "other/s:80")] {
        let (kind, object) = grant(from);
        objects.put(kind, object);
        plan.update(
            &[GatewayObjectChange::Grants(OTHER_NAMESPACE.into())].into(),
            &objects,
            now(),
        );
        assert_eq!(
            simulate_request(plan.config(), "GET http://x/"),
            expected,
            "{from}"
        );
    }
}

#[test]
fn certificates_of_listeners_serve_the_hostnames_of_their_routes() {
    let tls = |name: &str| json!({"certificateRefs": [{"name": name}]});
    let listeners = json!([
        {"name": "https", "port": 443, "protocol": "HTTPS", "hostname": "*.example.com", "tls": tls("good")},
        {"name": "none", "port": 443, "protocol": "HTTPS", "hostname": "example.org", "tls": tls("none")},
        {"name": "through", "port": 443, "protocol": "TLS", "hostname": "db.example.com", "tls": {"mode": "Passthrough"}},
    ]);
    let rules = json!([{"backendRefs": backend_refs("a")}]);
    let all = class_and_gateway(&listeners).into_iter().chain([
        tls_secret("good", "*.example.com"),
        ("HTTPRoute", route("web", &["www.example.com"], &rules)),
        ("TLSRoute", route("db", &["db.example.com"], &rules)),
    ]);
    let plan = objects_with_services(all).plan();
    let hosts = &plan.config().hosts;
    let tls = |hostname: &str| {
        let hostname = hostname.to_owned();
        let found = hosts.get(&HostKey {
            port: 443,
            hostname,
        });
        found.map(|host| match &host.tls {
            Some(TlsMode::Terminate(_) | TlsMode::TerminateStream(..)) => "terminate".to_owned(),
            Some(TlsMode::Passthrough(backends)) => backends[0].name.clone(),
            None => "none".to_owned(),
        })
    };
    for (hostname, expected) in [
        ("www.example.com", Some("terminate")),
        ("*.example.com", Some("terminate")),
        ("db.example.com", Some("shop/a:80")),
        ("example.org", None),
    ] {
        assert_eq!(tls(hostname).as_deref(), expected, "{hostname}");
    }
    let listeners = plan.gateway_api_state().listeners().all();
    // The third condition of a listener is `ResolvedRefs`.
    let reasons = listeners.map(|l| l.conditions()[2].reason);
    let expected = ["ResolvedRefs", "InvalidCertificateRef", "ResolvedRefs"];
    assert_eq!(reasons.collect::<Vec<_>>(), expected);
}

#[test]
fn a_backend_tls_policy_enables_verified_tls_once_its_ca_exists() {
    let (_, secret) = tls_secret("ca", "a.internal");
    let ca = crate::certificates::secret_text(
        &kontiki_json::from_value(secret).expect("a Secret"),
        "tls.crt",
    );
    let validation = json!({"hostname": "a.internal", "caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]});
    let targets = json!([{"kind": "Service", "name": "a"}]);
    let spec = json!({"targetRefs": targets, "validation": validation});
    let rules = json!([{"backendRefs": backend_refs("a")}]);
    let all = class_and_gateway(&http_listener()).into_iter().chain([
        ("HTTPRoute", route("r", &[], &rules)),
        (
            "BackendTLSPolicy",
            json!({"metadata": {"name": "p"}, "spec": spec}),
        ),
    ]);
    let mut objects = objects_with_services(all);
    let mut plan = objects.plan();
    let backend = |plan: &GatewayPlan| plan.config().backends["shop/a:80"].clone();
    // While the policy's CA is missing, no request may reach the backend.
    assert_eq!(backend(&plan), GatewayBackend::default());
    let config_map = json!({"metadata": {"name": "ca"}, "data": {"ca.crt": ca}});
    let name = objects.put("ConfigMap", config_map);
    assert!(plan.refers_to(&GatewayObjectChange::ConfigMap(name.clone())));
    plan.update(
        &[GatewayObjectChange::ConfigMap(name)].into(),
        &objects,
        now(),
    );
    let protocol = backend(&plan).protocol;
    assert!(
        matches!(&protocol, crate::config::BackendProtocol::Https(Some(tls)) if tls.hostname == "a.internal")
    );
}

#[test]
fn a_grpc_service_precedes_a_method_and_an_invalid_backend_is_unavailable() {
    let rule = |method: Value, backend| json!({"matches": [{"method": method}], "backendRefs": backend_refs(backend)});
    let rules = json!([
        {"backendRefs": backend_refs("missing")},
        rule(json!({"method": "Get"}), "b"),
        rule(json!({"service": "s"}), "a"),
    ]);
    let route = ("GRPCRoute", route("r", &[], &rules));
    let all = class_and_gateway(&http_listener()).into_iter();
    let plan = objects_with_services(all.chain([route])).plan();
    for (path, expected) in [("s/Get", "shop/a:"), ("t/Get", "shop/b:"), ("t/Put", "503")] {
        let outcome = simulate_request(plan.config(), &format!("POST http://shop/{path}"));
        assert!(outcome.contains(expected), "{path}: {outcome}");
    }
}

#[test]
fn a_route_has_a_problem_if_an_older_one_takes_its_path_on_all_ports() {
    let listeners = json!([
        {"name": "http", "port": 80, "protocol": "HTTP"},
        {"name": "other", "port": 8080, "protocol": "HTTP"},
    ]);
    let rules = json!([{"backendRefs": backend_refs("a")}]);
    for (parent, is_shadowed) in [
        (json!({"name": "gw"}), true),
        (json!({"name": "gw", "sectionName": "http"}), false),
    ] {
        let mut older = route("a", &["a.example"], &rules);
        older["spec"]["parentRefs"] = json!([parent]);
        let routes = [older, route("b", &["a.example"], &rules)].map(|r| ("HTTPRoute", r));
        let plan = objects_with_services(class_and_gateway(&listeners).into_iter().chain(routes));
        let plan = plan.plan();
        let messages = |name| {
            let problems = plan.route_problems(&(RouteKind::Http, ObjectName::new("shop", name)));
            Vec::from_iter(problems.into_iter().map(|problem| problem.message))
        };
        let taken = r#"path / of host "a.example" is taken by HTTPRoute shop/a, which is older"#;
        assert_eq!(messages("b"), Vec::from_iter(is_shadowed.then_some(taken)));
        assert!(messages("a").is_empty());
    }
}
