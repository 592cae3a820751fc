//! Unit tests of `GatewayPlan` with several Gateways and ListenerSets, and with client
//! certificates.

use kontiki_api::host_claims::{HOSTS_ADDED_ANNOTATION, hosts_added};
use kontiki_api::well_known::GATEWAY_SERVICE_LABEL;
use kontiki_json::{Value, json};

use super::fake::{ca, now, simulate_request, tls_secret};
use super::gateway_tests::{backend_refs, class_and_gateway, objects_with_services, route};
use super::tenant_tests::{Object, annotated, evil};
use super::tests::ingress;
use super::*;
use crate::config::{BackendProtocol, HostKey, TlsMode};
use crate::gateway_api::gateways::class_conditions;

/// A listener from `PROTOCOL PORT [HOSTNAME]`. HTTPS has the Secret `tls`; TLS is passed through.
fn listener(text: &str) -> Value {
    let words = Vec::from_iter(text.split(' '));
    let port: u16 = words[1].parse().expect("a port");
    let tls = match words[0] {
        "HTTPS" => json!({"certificateRefs": [{"name": "tls"}]}),
        "TLS" => json!({"mode": "Passthrough"}),
        _ => Value::Null,
    };
    let mut listener = json!({"name": text, "protocol": words[0], "port": port, "tls": tls});
    if let Some(hostname) = words.get(2) {
        listener["hostname"] = (*hostname).into();
    }
    listener
}

fn class() -> Object {
    let [class, _] = class_and_gateway(&json!([]));
    class
}

fn gateway(listeners: &[&str]) -> Object {
    let [_, gateway] = class_and_gateway(&listeners.iter().map(|text| listener(text)).collect());
    gateway
}

fn route_to_a(kind: &'static str, hostnames: &[&str]) -> Object {
    (
        kind,
        route("r", hostnames, &json!([{"backendRefs": backend_refs("a")}])),
    )
}

/// The reason of `Accepted` of each listener.
fn accepted(plan: &GatewayPlan) -> Vec<&'static str> {
    let all = plan.gateway_api_state().listeners().all();
    all.map(|listener| listener.conditions()[0].reason)
        .collect()
}

fn tls_mode<'a>(plan: &'a GatewayPlan, port: u16, hostname: &str) -> Option<&'a TlsMode> {
    let hostname = hostname.to_owned();
    plan.config()
        .hosts
        .get(&HostKey { port, hostname })?
        .tls
        .as_ref()
}

#[test]
fn a_newer_gateway_changes_nothing_for_an_older_one() {
    for (older, newer, expected) in [
        ("HTTP 80", "HTTP 80 *.shop.test", "HostnameConflict"),
        ("HTTP 80", "HTTP 80", "HostnameConflict"),
        (
            "HTTP 80 *.shop.test",
            "HTTP 80 www.shop.test",
            "HostnameConflict",
        ),
        ("HTTP 80 www.shop.test", "HTTP 80", "HostnameConflict"),
        (
            "TLS 443 *.shop.test",
            "HTTPS 443 www.shop.test",
            "HostnameConflict",
        ),
        ("HTTPS 443", "TLS 443 www.shop.test", "HostnameConflict"),
        ("HTTP 80", "TCP 80", "ProtocolConflict"),
        ("HTTP 80 www.shop.test", "HTTP 80 *.evil.test", "Accepted"),
        ("HTTP 80", "UDP 80", "Accepted"),
    ] {
        let kind = if older.starts_with("TLS") {
            "TLSRoute"
        } else {
            "HTTPRoute"
        };
        let secret = tls_secret("tls", "www.shop.test");
        let own = [
            class(),
            gateway(&[older]),
            route_to_a(kind, &["www.shop.test"]),
            secret.clone(),
        ];
        let alone = objects_with_services(own.clone()).plan();
        // An old Gateway that has got the listener by an update is a newer one too.
        let (before, mut edited) = (
            gateway(&[&newer.replacen(' ', " 8", 1)]),
            evil(gateway(&[newer])),
        );
        edited.1["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
        let added = hosts_added(&before.1, &edited.1, "2026-06-01T00:00:00Z").unwrap_or_default();
        for other in [
            evil(gateway(&[newer])),
            annotated(edited, HOSTS_ADDED_ANNOTATION, &added),
        ] {
            let all = own.iter().cloned().chain([other, evil(secret.clone())]);
            let plan = objects_with_services(all).plan();
            let mut reasons = accepted(&plan);
            reasons.sort_unstable();
            assert_eq!(reasons, ["Accepted", expected], "{older}, {newer}");
            for (key, host) in &alone.config().hosts {
                assert_eq!(plan.config().hosts.get(key), Some(host), "{older}, {newer}");
            }
        }
    }
}

#[test]
fn gateways_with_their_own_addresses_have_the_same_ports_and_hostnames() {
    let mut class = class();
    let conditions = class_conditions(
        &kontiki_json::from_value(class.1.clone()).expect("a class"),
        true,
    );
    class.1["status"] = json!({"conditions": conditions.map(|c| c.to_json(&[], 1, now()))});
    let with_service = |node_port: u16| {
        let ports =
            ["TCP", "UDP"].map(|p| json!({"port": 80, "protocol": p, "nodePort": node_port}));
        let metadata = json!({"name": "gw-gateway", "labels": {GATEWAY_SERVICE_LABEL: ""}});
        [
            gateway(&["HTTP 80", "UDP 80"]),
            route_to_a("HTTPRoute", &["shop.test"]),
            (
                "Service",
                json!({"metadata": metadata, "spec": {"ports": ports}}),
            ),
        ]
    };
    let all = with_service(30001)
        .into_iter()
        .chain(with_service(30002).map(evil));
    let owner = ingress("web", &[], &["shop.test/=b"]);
    let plan = objects_with_services(all.chain([class, owner])).plan();
    assert_eq!(accepted(&plan), ["Accepted"; 4]);
    let sockets = plan.config().listeners.iter();
    let sockets = Vec::from_iter(sockets.map(|(port, l)| format!("{port}<{}", l.public_port)));
    assert_eq!(
        sockets.join(" "),
        "80<80 443<443 30001<80 30001/udp<80 30002<80 30002/udp<80"
    );
    for (port, source) in [
        (80, "Ingress shop/web"),
        (30001, "HTTPRoute shop/r"),
        (30002, "HTTPRoute evil/r"),
    ] {
        let hostname = "shop.test".to_owned();
        let routes = plan.config().hosts[&HostKey { port, hostname }]
            .routes
            .iter();
        assert_eq!(Vec::from_iter(routes.map(|route| &route.source)), [source]);
    }
}

#[test]
fn a_listener_set_adds_listeners_while_its_gateway_allows_it() {
    let listeners = ["HTTP 80 a.test", "HTTP 80 *.test"].map(listener);
    let spec = json!({"parentRef": {"name": "gw", "namespace": "shop"}, "listeners": listeners});
    let set = evil((
        "ListenerSet",
        json!({"metadata": {"name": "set"}, "spec": spec}),
    ));
    let mut route = evil(route_to_a("HTTPRoute", &[]));
    route.1["spec"]["parentRefs"] = json!([{"kind": "ListenerSet", "name": "set"}]);
    let mut parent = gateway(&["HTTP 80 a.test"]);
    let selector = json!({"matchLabels": {"edge": "yes"}});
    parent.1["spec"]["allowedListeners"] =
        json!({"namespaces": {"from": "Selector", "selector": selector}});
    let mut objects =
        objects_with_services([class(), parent, set, route, route_to_a("HTTPRoute", &[])]);
    let mut plan = objects.plan();
    for (label, reasons, of_set) in [
        ("yes", "Accepted HostnameConflict Accepted", "500"),
        ("no", "Accepted", "no host"),
    ] {
        objects.put(
            "Namespace",
            json!({"metadata": {"name": "evil", "labels": {"edge": label}}}),
        );
        plan.update(
            &[GatewayObjectChange::Namespace("evil".into())].into(),
            &objects,
            now(),
        );
        assert_eq!(accepted(&plan).join(" "), reasons);
        assert_eq!(
            simulate_request(plan.config(), "GET http://a.test/"),
            "shop/a:80"
        );
        assert_eq!(
            simulate_request(plan.config(), "GET http://b.test/"),
            of_set
        );
    }
}

#[test]
fn no_client_is_admitted_without_the_ca_or_through_an_ingress() {
    let mut gateway = gateway(&["HTTPS 443 shop.test"]);
    let validation = json!({"caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]});
    gateway.1["spec"]["tls"] = json!({"frontend": {"default": {"validation": validation}}});
    let mut objects = objects_with_services([class(), gateway, tls_secret("tls", "shop.test")]);
    let mut plan = objects.plan();
    assert_eq!(accepted(&plan), ["NoValidCACertificate"]);
    assert!(plan.config().listeners.is_empty());

    let name = objects.put("ConfigMap", ca("ca").1);
    assert!(plan.refers_to(&GatewayObjectChange::ConfigMap(name.clone())));
    plan.update(
        &[GatewayObjectChange::ConfigMap(name)].into(),
        &objects,
        now(),
    );
    let verifies = |plan: &GatewayPlan| matches!(tls_mode(plan, 443, "shop.test"), Some(TlsMode::Terminate(tls)) if tls.client_ca_pem.is_some());
    assert!(verifies(&plan));

    let mut open = ingress("web", &[], &["shop.test/=a"]).1;
    open["spec"]["tls"] = json!([{"hosts": ["shop.test"], "secretName": "tls"}]);
    let name = objects.put("Ingress", open);
    plan.update(
        &[GatewayObjectChange::Ingress(name.clone())].into(),
        &objects,
        now(),
    );
    assert!(verifies(&plan));
    assert_eq!(plan.problems(&name, &objects)[0].reason, "Conflict");
}

#[test]
fn a_gateway_presents_only_its_own_certificate_to_backends() {
    let mut with = gateway(&["HTTP 80"]);
    with.1["spec"]["tls"] = json!({"backend": {"clientCertificateRef": {"name": "tls"}}});
    let mut without = gateway(&["HTTP 81"]);
    without.1["metadata"]["name"] = "other".into();
    let mut route = route_to_a("HTTPRoute", &[]);
    route.1["spec"]["parentRefs"] = json!([{"name": "gw"}, {"name": "other"}]);
    let validation =
        json!({"hostname": "a", "caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]});
    let spec = json!({"targetRefs": [{"kind": "Service", "name": "a"}], "validation": validation});
    let policy = (
        "BackendTLSPolicy",
        json!({"metadata": {"name": "p"}, "spec": spec}),
    );
    let mut objects = objects_with_services([class(), with, without, route, policy, ca("ca")]);
    let mut plan = objects.plan();
    let name = objects.put("Secret", tls_secret("tls", "gw").1);
    plan.update(&[GatewayObjectChange::Secret(name)].into(), &objects, now());
    let presents = |port| {
        let (config, hostname) = (plan.config(), String::new());
        let backend = &config.hosts[&HostKey { port, hostname }].routes[0].backends[0].name;
        matches!(&config.backends[backend].protocol, BackendProtocol::Https(Some(tls)) if tls.client_certificate.is_some())
    };
    assert_eq!([80, 81].map(presents), [true, false]);
}

#[test]
fn fields_without_an_effect_are_refused() {
    let mut with_options = listener("HTTPS 443");
    with_options["tls"]["options"] = json!({"example.com/mode": "MUTUAL"});
    for (field, value) in [
        ("listeners", json!([with_options])),
        (
            "addresses",
            json!([{"type": "Hostname", "value": "shop.test"}]),
        ),
        ("infrastructure", json!({"parametersRef": {"name": "p"}})),
        (
            "infrastructure",
            json!({"annotations": {"kontiki.dev/granted-ports": "22"}}),
        ),
    ] {
        let mut gateway = gateway(&["HTTP 80"]);
        gateway.1["spec"][field] = value;
        let plan = objects_with_services([class(), gateway, tls_secret("tls", "a")]).plan();
        assert!(plan.config().listeners.is_empty(), "{field}");
    }
}

#[test]
fn a_listener_of_one_letter_is_more_specific_than_a_wildcard() {
    for listeners in [
        ["HTTPS 443 a.test", "TLS 443 *.test"],
        ["TLS 443 *.test", "HTTPS 443 a.test"],
    ] {
        let plan =
            objects_with_services([class(), gateway(&listeners), tls_secret("tls", "a.test")])
                .plan();
        assert!(matches!(
            tls_mode(&plan, 443, "a.test"),
            Some(TlsMode::Terminate(_))
        ));
    }
}

#[test]
fn no_route_leads_back_to_the_gateway() {
    for labelled in ["Service", "EndpointSlice"] {
        let mut objects =
            objects_with_services([class(), gateway(&["HTTP 80"]), route_to_a("HTTPRoute", &[])]);
        for (_, object) in objects
            .0
            .iter_mut()
            .filter(|((kind, _), _)| *kind == labelled)
        {
            object["metadata"]["labels"][GATEWAY_SERVICE_LABEL] = "".into();
        }
        assert_eq!(objects.plan().config().backends["shop/a:80"].endpoints, []);
    }
}
