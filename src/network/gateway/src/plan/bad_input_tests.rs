//! Unit tests of `GatewayPlan`, which computes the proxy's configuration from in-memory objects,
//! for unusable certificates and for settings that would be unsafe to ignore. The objects are in
//! the namespace `shop`, which also has the Services `a` and `b`. `route(name, hostnames, rules)`
//! builds a route to the Gateway of `class_and_gateway(listeners)`.

use std::time::Duration;

use kontiki_json::{Value, json};

use super::fake::{ca, now, service_with_slice, simulate_request, tls_secret};
use super::gateway_tests::{
    backend_refs, class_and_gateway, condition_reasons, http_listener, objects_with_services, route,
};
use super::*;
use crate::config::HostKey;
use crate::views::gateway_api::RouteKind;

fn https_listener(port: u16) -> Value {
    let tls = json!({"certificateRefs": [{"name": "tls"}]});
    json!({"name": format!("https-{port}"), "port": port, "protocol": "HTTPS", "tls": tls})
}

#[test]
fn expired_and_mismatched_certificates_are_reported_and_not_served() {
    let (_, valid) = tls_secret("tls", "a.example.com");
    let mut mismatched = valid.clone();
    mismatched["data"]["tls.key"] = tls_secret("tls", "a.example.com").1["data"]["tls.key"].take();
    let tls = json!([{"hosts": ["a.example.com"], "secretName": "tls"}]);
    let spec = json!({"tls": tls, "rules": [{"host": "a.example.com"}]});
    let ingress = json!({"metadata": {"name": "web"}, "spec": spec});
    for (secret, time, expected) in [
        (valid, Timestamp::MAX, "has an expired certificate"),
        (mismatched, now(), "does not match its certificate"),
    ] {
        let all = class_and_gateway(&json!([https_listener(8443)])).into_iter();
        let objects =
            objects_with_services(all.chain([("Secret", secret), ("Ingress", ingress.clone())]));
        let mut plan = objects.plan();
        plan.update(&[GatewayObjectChange::TimeElapsed].into(), &objects, time);
        let problems = plan.problems(&ObjectName::new("shop", "web"), &objects);
        assert!(
            problems.iter().any(|p| p.message.contains(expected)),
            "{problems:?}"
        );
        let hostname = "a.example.com".to_owned();
        assert_eq!(
            plan.config().hosts[&HostKey {
                port: 443,
                hostname
            }]
                .tls,
            None
        );
        let listener = plan
            .gateway_api_state()
            .listeners()
            .all()
            .next()
            .expect("a listener");
        // The third condition of a listener is `ResolvedRefs`.
        assert!(listener.conditions()[2].message.contains(expected));
        assert!(!plan.config().listeners.contains_key(&SocketPort::tcp(8443)));
    }
}

#[test]
fn only_the_ports_that_lack_the_ca_of_their_clients_are_closed() {
    let [class, (kind, mut object)] =
        class_and_gateway(&json!([443, 8443, 9443].map(https_listener)));
    let required = json!({"validation": {"caCertificateRefs": [{"name": "ca"}]}});
    let optional = json!({"validation": {"caCertificateRefs": [{"name": "other"}], "mode": "AllowInsecureFallback"}});
    let ports = json!([{"port": 8443, "tls": {}}, {"port": 9443, "tls": optional}]);
    object["spec"]["tls"] = json!({"frontend": {"default": required, "perPort": ports}});
    let plan = objects_with_services([
        class,
        (kind, object),
        tls_secret("tls", "a.example.com"),
        ca("other"),
    ])
    .plan();
    let ports: Vec<u16> = plan
        .config()
        .listeners
        .keys()
        .map(|port| port.number)
        .collect();
    assert_eq!(ports, [8443, 9443]);
}

#[test]
fn fqdn_endpoint_slices_give_no_endpoints() {
    let [service, (kind, mut slice)] = service_with_slice("local", "127.0.0.1");
    // The API refuses loopback and link-local addresses only in IPv4 and IPv6 slices.
    slice["addressType"] = "FQDN".into();
    let web = route("r", &[], &json!([{"backendRefs": backend_refs("local")}]));
    let all = class_and_gateway(&http_listener()).into_iter();
    let plan =
        objects_with_services(all.chain([service, (kind, slice), ("HTTPRoute", web)])).plan();
    assert_eq!(plan.config().backends["shop/local:80"].endpoints, []);
}

#[test]
fn routes_cannot_set_content_length_or_transfer_encoding() {
    for (kind, field, name) in [
        (
            "RequestHeaderModifier",
            "requestHeaderModifier",
            "Content-Length",
        ),
        (
            "ResponseHeaderModifier",
            "responseHeaderModifier",
            "transfer-encoding",
        ),
    ] {
        let filters = json!([{"type": kind, field: {"set": [{"name": name, "value": "9"}]}}]);
        let web = route(
            "r",
            &[],
            &json!([{"filters": filters, "backendRefs": backend_refs("a")}]),
        );
        let objects = objects_with_services(
            class_and_gateway(&http_listener())
                .into_iter()
                .chain([("HTTPRoute", web)]),
        );
        let plan = objects.plan();
        let reasons = condition_reasons(&plan, &objects, RouteKind::Http, "r");
        assert_eq!(reasons, "UnsupportedValue ResolvedRefs");
        assert_eq!(simulate_request(plan.config(), "GET http://x/"), "404");
    }
}

#[test]
fn the_timeouts_of_a_rule_replace_the_default_for_backends() {
    let backend_timeout = |timeouts: Value| {
        let web = route(
            "r",
            &[],
            &json!([{"timeouts": timeouts, "backendRefs": backend_refs("a")}]),
        );
        let plan = objects_with_services(
            class_and_gateway(&http_listener())
                .into_iter()
                .chain([("HTTPRoute", web)]),
        )
        .plan();
        let host = plan.config().hosts.values().next().expect("a host");
        host.routes[0].backend_timeout
    };
    assert_eq!(backend_timeout(json!({})), None);
    assert_eq!(
        backend_timeout(json!({"request": "5m"})),
        Some(Duration::from_mins(5))
    );
    let both = json!({"request": "5m", "backendRequest": "1s"});
    assert_eq!(backend_timeout(both), Some(Duration::from_secs(1)));
    for field in ["request", "backendRequest"] {
        assert!(backend_timeout(json!({field: "0s"})) > Some(Duration::from_hours(24)));
    }
}

#[test]
fn an_invalid_backend_keeps_its_share_of_connections() {
    let backends = json!([{"name": "a", "port": 80}, {"name": "none", "port": 80, "weight": 4}]);
    let tcp = route("r", &[], &json!([{"backendRefs": backends}]));
    let all =
        class_and_gateway(&json!([{"name": "tcp", "port": 5432, "protocol": "TCP"}])).into_iter();
    let plan = objects_with_services(all.chain([("TCPRoute", tcp)])).plan();
    // `streams` has the backends of TCP and UDP listeners, by port.
    let backends = plan.config().streams[&SocketPort::tcp(5432)].iter();
    let backends: Vec<_> = backends.map(|b| (b.name.as_str(), b.weight)).collect();
    assert_eq!(backends, [("shop/a:80", 1), ("", 4)]);
}

#[test]
fn a_policy_with_options_or_an_older_rival_is_refused() {
    let mut objects = objects_with_services([ca("ca")]);
    for (name, service, options, expected) in [
        ("1", "a", json!({}), "Accepted"),
        ("2", "a", json!({}), "Conflicted"),
        ("3", "b", json!({"example.com/version": "1.0"}), "Invalid"),
    ] {
        let references = json!([{"kind": "ConfigMap", "name": "ca"}]);
        let names = json!([{"type": "URI", "uri": "spiffe://cluster/a"}]);
        let validation = json!({"hostname": "a.internal", "caCertificateRefs": references, "subjectAltNames": names});
        let spec = json!({"targetRefs": [{"kind": "Service", "name": service}], "validation": validation, "options": options});
        objects.put(
            "BackendTLSPolicy",
            json!({"metadata": {"name": name}, "spec": spec}),
        );
        let policy = objects.all_tls_policies().pop().expect("the last one");
        assert_eq!(
            backend_tls::conditions(&policy, &objects)[0].reason,
            expected
        );
    }
}
