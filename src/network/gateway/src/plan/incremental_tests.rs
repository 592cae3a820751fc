//! After random changes, a `GatewayPlan` equals a new one, and has reported all that differs.

use kontiki_json::{Value, json};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fake::{FakeObjects, ca, now, service_with_slice, tls_secret};
use super::gateway_tests::class_and_gateway;
use super::*;
use crate::change::ParentKind;
use crate::config::ConfigUpdate;
use crate::gateway_api::GROUP;
use crate::views::gateway_api::RouteKind;

const NAMESPACES: [&str; 2] = ["shop", "bank"];
const NAMES: [&str; 2] = ["a", "b"];
const HOSTNAMES: [&str; 4] = ["a.test", "b.test", "*.test", "a.a.test"];
const KINDS: [&str; 10] = [
    "Ingress",
    "Service",
    "Secret",
    "ConfigMap",
    "Namespace",
    "Gateway",
    "ListenerSet",
    "HTTPRoute",
    "ReferenceGrant",
    "BackendTLSPolicy",
];

fn pick<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    all[random.random_range(0..all.len())]
}

fn random_object(kind: &str, random: &mut StdRng, [secret, config_map]: &[Value; 2]) -> Value {
    let [host, other_host] = [(); 2].map(|()| pick(random, &HOSTNAMES));
    let [name, other_name] = [(); 2].map(|()| pick(random, &NAMES));
    let [namespace, other_namespace] = [(); 2].map(|()| pick(random, &NAMESPACES));
    let selector = json!({"matchLabels": {"edge": "a"}});
    let from = json!({"namespaces": {"from": pick(random, &["All", "Same", "Selector"]), "selector": selector}});
    let tls = json!({"certificateRefs": [{"name": name, "namespace": namespace}]});
    let listeners = json!([
        {"name": "a", "protocol": "HTTP", "port": pick(random, &[80, 81]), "allowedRoutes": from, "hostname": pick(random, &[None, Some(host)])},
        {"name": "b", "protocol": "HTTPS", "port": pick(random, &[443, 443, 81]), "allowedRoutes": from, "hostname": other_host, "tls": tls},
    ]);
    let parent_kind = pick(random, &["Gateway", "Gateway", "ListenerSet"]);
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}]);
    let spec = match kind {
        "Secret" => return secret.clone(),
        "ConfigMap" => return config_map.clone(),
        "Service" => return service_with_slice(name, "10.244.0.5")[0].1.clone(),
        "Namespace" => return json!({"metadata": {"labels": {"edge": name}}}),
        "Ingress" => {
            json!({"rules": [{"host": host, "http": {"paths": paths}}], "tls": [{"hosts": [host], "secretName": other_name}]})
        }
        "Gateway" => {
            let client = pick(random, &[None, Some(other_name)]).map(|name| json!({"name": name}));
            json!({"gatewayClassName": "kontiki", "listeners": listeners, "allowedListeners": from, "tls": {"backend": {"clientCertificateRef": client}}})
        }
        "ListenerSet" => {
            json!({"parentRef": {"name": other_name, "namespace": other_namespace}, "listeners": listeners})
        }
        "HTTPRoute" => json!({
            "parentRefs": [{"kind": parent_kind, "name": other_name, "namespace": other_namespace}],
            "hostnames": Vec::from_iter(pick(random, &[None, Some(host)])),
            "rules": [{"backendRefs": [{"name": name, "namespace": namespace, "port": 80}]}],
        }),
        "ReferenceGrant" => {
            let from = ["Gateway", "HTTPRoute"]
                .map(|kind| json!({"group": GROUP, "kind": kind, "namespace": namespace}));
            json!({"from": from, "to": [{"group": "", "kind": "Service"}, {"group": "", "kind": "Secret"}]})
        }
        _ => {
            let cas = json!([{"group": "", "kind": "ConfigMap", "name": other_name}]);
            json!({"targetRefs": [{"kind": "Service", "name": name}], "validation": {"hostname": "a.internal", "caCertificateRefs": cas}})
        }
    };
    json!({"metadata": {}, "spec": spec})
}

fn change_of(kind: &str, name: ObjectName) -> GatewayObjectChange {
    match kind {
        "Ingress" => GatewayObjectChange::Ingress(name),
        "Service" => GatewayObjectChange::Service(name),
        "Secret" => GatewayObjectChange::Secret(name),
        "ConfigMap" => GatewayObjectChange::ConfigMap(name),
        "Namespace" => GatewayObjectChange::Namespace(name.name),
        "Gateway" => GatewayObjectChange::Parent((ParentKind::Gateway, name)),
        "ListenerSet" => GatewayObjectChange::Parent((ParentKind::ListenerSet, name)),
        "HTTPRoute" => GatewayObjectChange::Route((RouteKind::Http, name)),
        "ReferenceGrant" => GatewayObjectChange::Grants(name.namespace),
        _ => GatewayObjectChange::TlsPolicy(name),
    }
}

/// What the status and the Events of each object follow from, by its change.
fn reports(plan: &GatewayPlan, objects: &FakeObjects) -> BTreeMap<GatewayObjectChange, String> {
    let state = plan.gateway_api_state();
    let report = |change: &GatewayObjectChange| match change {
        GatewayObjectChange::Ingress(name) => {
            format!("{:?}", (plan.serves(name), plan.problems(name, objects)))
        }
        GatewayObjectChange::Route(id) => {
            format!("{:?}", (state.routes().get(id), plan.route_problems(id)))
        }
        GatewayObjectChange::Parent(id) => {
            let all = state.listeners().all();
            let own = all
                .clone()
                .filter(|l| l.parent == *id)
                .map(|l| state.attached_route_count(l));
            let shown =
                all.filter(|l| l.parent == *id || (ParentKind::Gateway, l.gateway.clone()) == *id);
            format!("{:?}", (Vec::from_iter(own), Vec::from_iter(shown)))
        }
        GatewayObjectChange::TlsPolicy(name) => {
            let policy = objects.tls_policy(name).expect("it exists");
            let target = ObjectName::new(&name.namespace, &policy.spec.target_refs[0].name);
            format!(
                "{:?}",
                (
                    backend_tls::conditions(&policy, objects),
                    BTreeSet::from_iter(plan.gateways_of_service(&target))
                )
            )
        }
        _ => String::new(),
    };
    let changes = objects.0.keys().filter(|(kind, _)| KINDS.contains(kind));
    let changes = changes.map(|(kind, name)| change_of(kind, name.clone()));
    changes
        .map(|change| (change.clone(), report(&change)))
        .collect()
}

fn is_touched(touched: &Touched, change: &GatewayObjectChange) -> bool {
    match change {
        GatewayObjectChange::Ingress(name) => touched.ingresses.contains(name),
        GatewayObjectChange::Route(id) => touched.routes.contains(id),
        GatewayObjectChange::Parent(id) => touched.parents.contains(id),
        GatewayObjectChange::TlsPolicy(name) => touched.tls_policies.contains(name),
        _ => true,
    }
}

#[test]
fn a_listener_that_crosses_the_limit_of_its_namespace_is_validated_again() {
    let [class, _] = class_and_gateway(&json!([]));
    let mut objects = FakeObjects::new([class]);
    let mut plan = objects.plan();
    let most = budget::NAMESPACE_LISTENERS_MAX - 1;
    // `a` takes precedence.
    for (name, count, valid_of_b) in [("b", 2, 2), ("a", most, 1), ("a", most + 2, 0), ("a", 1, 2)]
    {
        let listener = |i| json!({"name": format!("l{i}"), "protocol": "HTTP", "port": 80, "hostname": format!("{name}{i}.test")});
        let spec = json!({"gatewayClassName": "kontiki", "listeners": Value::from_iter((0..count).map(listener))});
        let gateway = json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec});
        let change = change_of("Gateway", objects.put("Gateway", gateway));
        plan.update(&[change].into(), &objects, now());
        let of_b = plan
            .gateway_api_state()
            .listeners()
            .of_gateway(&ObjectName::new("shop", "b"));
        assert_eq!(of_b.filter(|l| l.is_valid()).count(), valid_of_b);
    }
}

#[test]
fn an_update_gives_the_same_plan_as_a_start_and_reports_what_differs() {
    let data = [tls_secret("a", "a.test").1, ca("a").1];
    for seed in 0..8 {
        let [class, _] = class_and_gateway(&json!([]));
        let (mut random, mut objects) = (StdRng::seed_from_u64(seed), FakeObjects::new([class]));
        let (mut plan, mut of_proxy) = (objects.plan(), GatewayConfig::default());
        let (mut before, mut tracked) = (BTreeMap::new(), BTreeSet::new());
        for step in 0..100 {
            let kind = pick(&mut random, &KINDS);
            let mut object = random_object(kind, &mut random, &data);
            let (namespace, metadata) = (pick(&mut random, &NAMESPACES), &mut object["metadata"]);
            if kind == "Namespace" {
                metadata["name"] = namespace.into();
            } else {
                metadata["namespace"] = namespace.into();
                metadata["name"] = pick(&mut random, &NAMES).into();
            }
            let name = objects.put(kind, object);
            if random.random_ratio(1, 5) {
                objects.0.remove(&(kind, name.clone()));
            }
            let is_changed = plan.update(&[change_of(kind, name)].into(), &objects, now());
            let (touched, mut fresh) = (plan.take_touched(), objects.plan());
            let context = format!("seed {seed}, step {step}, {kind}");
            if is_changed {
                let (config, keys) = (
                    plan.config().part(&touched.config),
                    Some(touched.config.clone()),
                );
                of_proxy.replace(ConfigUpdate { config, keys });
            }
            assert_eq!(&of_proxy, fresh.config(), "{context}");
            let after = reports(&plan, &objects);
            assert_eq!(after, reports(&fresh, &objects), "{context}");
            for (change, report) in &after {
                let is_same = before.get(change) == Some(report);
                assert!(
                    is_same || is_touched(&touched, change),
                    "{context}: {change:?}"
                );
            }
            before = after;
            for (object, is_used) in plan.take_references() {
                tracked.remove(&object);
                tracked.extend(is_used.then_some(object));
            }
            let used = fresh
                .take_references()
                .into_iter()
                .map(|(object, _)| object);
            assert_eq!(tracked, used.collect(), "{context}");
        }
    }
}
