//! The API server's strategy for Services: defaults, validation, allocation of addresses and ports,
//! warnings, field selectors and table cells.

mod allocation;
mod ip_families;
mod node_ports;
mod validation;
mod warnings;

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{
    LoadBalancerIPMode, Protocol, ServiceAffinity, ServiceExternalTrafficPolicy,
    ServiceInternalTrafficPolicy, ServiceSpec, ServiceType,
};
use kontiki_model::{Field, core_v1};

use crate::printers::cells::{joined, labels_cell, load_balancer_addresses};
use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy};
use crate::validation::network::load_balancer_warnings;
use crate::validation::{Errors, name_to_check};

pub(crate) use allocation::ipaddress_reserves_its_address;

pub(crate) struct Service;

/// The default timeout of session affinity.
const AFFINITY_SECONDS_DEFAULT: i64 = 10_800;
/// The `clusterIP` of headless Services.
const HEADLESS_CLUSTER_IP: &str = "None";

impl Strategy for Service {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["svc"],
            categories: &["all"],
            allow_create_on_update: true,
            returns_deleted_object: true,
            companion: Some("endpoints"),
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, prefix: bool) -> Vec<String> {
        names::dns1123_label_errors(name_to_check(name, prefix))
    }

    fn default(&self, object: &mut Value) {
        let mut service = core_v1::Service::of_mut(object);
        if is_load_balancer(service.read().spec()) {
            service
                .spec()
                .allocate_load_balancer_node_ports()
                .default_to(true);
            for mut ingress in service.status().load_balancer().ingress().items() {
                if !ingress.read().ip().is_empty() {
                    ingress.ip_mode().default_to(LoadBalancerIPMode::VIP);
                }
            }
        }
        let mut spec = service.spec();
        spec.session_affinity()
            .default_zero_to(ServiceAffinity::None);
        match spec.read().session_affinity().variant() {
            Some(ServiceAffinity::None) => drop(spec.session_affinity_config().remove()),
            Some(ServiceAffinity::ClientIP) => {
                let mut config = spec.session_affinity_config();
                config
                    .client_ip()
                    .timeout_seconds()
                    .default_to(AFFINITY_SECONDS_DEFAULT);
            }
            None => {}
        }
        spec.type_().default_zero_to(ServiceType::ClusterIP);
        for mut port in spec.ports().items() {
            port.protocol().default_zero_to(Protocol::TCP);
            let target = port.read().target_port();
            if target.cast::<str>().is_empty() && target.cast::<i64>().get() == 0 {
                let number = port.read().port().get();
                port.target_port().set_json(number);
            }
        }
        if is_externally_accessible(spec.read()) {
            spec.external_traffic_policy()
                .default_zero_to(ServiceExternalTrafficPolicy::Cluster);
        }
        if needs_cluster_ip(spec.read()) {
            spec.internal_traffic_policy()
                .default_to(ServiceInternalTrafficPolicy::Cluster);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        let mut service = core_v1::Service::of_mut(object);
        service.status().set_json(json!({"loadBalancer": {}}));
        allocation::default_cluster_ips(&mut service.spec());
        drop_traffic_policy_of_alias(object);
    }

    fn begin_create(&self, cx: &Context<'_>, object: &mut Value) -> Errors {
        allocation::allocate(cx, object, None)
    }

    fn has_unique_allocations(&self) -> bool {
        true
    }

    fn allocation_keys(&self, object: &Value) -> Vec<String> {
        allocation::allocation_keys(object)
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        validation::validate(object)
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        allocation::restore_allocations(new, old);
        drop_traffic_policy_of_alias(new);
        // This does not depend on validity, because errors of the stored Service are tolerated. If
        // allocation fails, the Service stays as requested, and `validate_update` reports why.
        let mut allocated = new.clone();
        if allocation::allocate(cx, &mut allocated, Some(old)).is_empty() {
            *new = allocated;
        }
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        // Upstream allocates before it validates, and then reports nothing else.
        let mut errors = allocation::allocate(cx, &mut new.clone(), Some(old));
        if errors.is_empty() {
            errors = validation::validate_update(new, old);
            errors.extend(validation::validate_except_cluster_ips(new));
        }
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        validation::validate_status(core_v1::Service::of(new))
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        warnings::of(core_v1::Service::of(new))
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let spec = spec_of(object);
        vec![
            ("spec.clusterIP", spec.cluster_ip().get().into()),
            ("spec.type", spec.type_().get().into()),
        ]
    }

    fn status_warnings(&self, new: &Value) -> Vec<String> {
        load_balancer_warnings(core_v1::Service::of(new).status().load_balancer())
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let service = core_v1::Service::of(object);
        let spec = service.spec();
        vec![
            spec.type_().get().into(),
            text_or_none_cell(spec.cluster_ips().item(0).get()),
            external_ips(service),
            port_list(spec),
            labels_cell(spec.selector()),
        ]
    }
}

/// An ExternalName Service has no `internalTrafficPolicy`. Validation refuses an unknown one.
fn drop_traffic_policy_of_alias(object: &mut Value) {
    let spec = spec_of(object);
    if !needs_cluster_ip(spec) && spec.internal_traffic_policy().variant().is_some() {
        let mut service = core_v1::Service::of_mut(object);
        service.spec().internal_traffic_policy().remove();
    }
}

/// Whether the Service is reachable from outside of the cluster.
fn is_externally_accessible(spec: Field<'_, ServiceSpec>) -> bool {
    match spec.type_().variant() {
        Some(ServiceType::LoadBalancer | ServiceType::NodePort) => true,
        Some(ServiceType::ClusterIP) => !spec.external_ips().is_empty(),
        _ => false,
    }
}

/// Whether the Service's type has a `clusterIP`, which is the text `None` if the Service is
/// headless.
fn needs_cluster_ip(spec: Field<'_, ServiceSpec>) -> bool {
    !matches!(
        spec.type_().variant(),
        None | Some(ServiceType::ExternalName)
    )
}

fn is_load_balancer(spec: Field<'_, ServiceSpec>) -> bool {
    spec.type_().is(ServiceType::LoadBalancer)
}

fn is_headless(spec: Field<'_, ServiceSpec>) -> bool {
    spec.cluster_ips().item(0).get() == HEADLESS_CLUSTER_IP
}

fn external_ips(service: Field<'_, core_v1::Service>) -> Value {
    let spec = service.spec();
    if spec.type_().is(ServiceType::ExternalName) {
        return spec.external_name().get().into();
    }
    let ingress = load_balancer_addresses(service.status().load_balancer());
    let ingress = ingress.filter(|_| is_load_balancer(spec));
    match joined(ingress.chain(spec.external_ips().texts())).as_str() {
        "" if is_load_balancer(spec) => "<pending>".into(),
        addresses => text_or_none_cell(addresses),
    }
}

fn port_list(spec: Field<'_, ServiceSpec>) -> Value {
    let ports = spec.ports().iter().map(|p| match p.node_port().get() {
        ..=0 => format!("{}/{}", p.port().get(), p.protocol().get()),
        node => format!("{}:{node}/{}", p.port().get(), p.protocol().get()),
    });
    text_or_none_cell(&Vec::from_iter(ports).join(","))
}

fn spec_of(service: &Value) -> Field<'_, ServiceSpec> {
    core_v1::Service::of(service).spec()
}

#[cfg(test)]
mod tests {
    use kontiki_model::FakeObjectReader;

    use super::*;
    use crate::testing::cases::{
        assert_create_errors, assert_errors, assert_status_errors, assert_update_errors,
        assert_warnings,
    };
    use crate::testing::{cx_with_objects, defaulted, empty_cluster_context, error_paths};

    fn service(spec: Value) -> Value {
        let mut o = json!({"metadata": {"name": "s", "namespace": "ns"}, "spec": {"ports": [{"port": 80}]}});
        o["spec"]
            .as_object_mut()
            .expect("an object")
            .extend(spec.as_object().expect("an object").clone());
        defaulted(&Service, o)
    }

    fn created(spec: Value) -> Value {
        let mut o = service(spec);
        Service.prepare_for_create(&empty_cluster_context(), &mut o);
        assert_eq!(
            Service.begin_create(&empty_cluster_context(), &mut o),
            Vec::new()
        );
        assert_eq!(Service.validate(&empty_cluster_context(), &o), Vec::new());
        o
    }

    #[test]
    fn each_type_gets_its_addresses_and_ports() {
        let plain = created(json!({}));
        assert_eq!(plain["spec"]["clusterIP"], plain["spec"]["clusterIPs"][0]);
        assert_eq!(plain["spec"]["ipFamilies"], json!(["IPv4"]));
        assert_eq!(
            plain["spec"]["ports"][0],
            json!({"port": 80, "protocol": "TCP", "targetPort": 80})
        );
        let node = created(json!({"type": "NodePort"}));
        let port = node["spec"]["ports"][0]["nodePort"]
            .as_i64()
            .expect("a port");
        assert!((30000..=32767).contains(&port));
        let local = created(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
        assert!(local["spec"]["healthCheckNodePort"].is_i64());
        let name = created(
            json!({"type": "ExternalName", "externalName": "a.example.com",
            "internalTrafficPolicy": "Local"}),
        );
        assert!(
            name["spec"].get("clusterIP").is_none()
                && name["spec"].get("internalTrafficPolicy").is_none()
        );
        let headless = created(json!({"clusterIP": "None", "selector": {"a": "b"}}));
        assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
    }

    #[test]
    fn unavailable_addresses_and_ports_are_refused() {
        let taken = FakeObjectReader(vec![("", "services", {
            let mut o = service(json!({"clusterIPs": ["10.96.0.7"]}));
            o["metadata"]["name"] = "other".into();
            o["spec"]["ports"][0]["nodePort"] = 30001.into();
            o
        })]);
        let create_errors = |spec: Value| {
            let mut o = service(spec);
            let cx = cx_with_objects(&taken);
            Service.prepare_for_create(&cx, &mut o);
            let errors = Service.begin_create(&cx, &mut o);
            let refusal = kontiki_api::ApiError::invalid("", "Service", "s", &errors);
            refusal.0.causes[0].message.clone()
        };
        assert!(
            create_errors(json!({"clusterIP": "1.2.3.4"}))
                .ends_with("does not match the current range")
        );
        assert!(
            create_errors(json!({"clusterIP": "10.96.0.7"}))
                .ends_with("provided IP is already allocated")
        );
        let port = |n: i64| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": n}]});
        assert!(create_errors(port(80)).contains("The range of valid ports is 30000-32767"));
        assert!(create_errors(port(30001)).ends_with("provided port is already allocated"));
        assert!(
            create_errors(json!({"ipFamilies": ["IPv6"]}))
                .ends_with("not configured on this cluster")
        );
        assert!(
            create_errors(json!({"ipFamilyPolicy": "RequireDualStack"}))
                .contains("not configured for dual-stack")
        );
    }

    #[test]
    fn updates_keep_and_release_addresses() {
        let old = created(json!({"type": "NodePort"}));
        let mut new = service(json!({"type": "NodePort", "selector": {"a": "b"}}));
        Service.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        assert_eq!(new["spec"]["clusterIP"], old["spec"]["clusterIP"]);
        assert_eq!(new["spec"]["ports"], old["spec"]["ports"]);
        assert_eq!(
            Service.validate_update(&empty_cluster_context(), &new, &old),
            Vec::new()
        );
        let mut moved = old.clone();
        moved["spec"]["clusterIP"] = "10.96.200.200".into();
        moved["spec"]["clusterIPs"] = json!(["10.96.200.200"]);
        Service.prepare_for_update(&empty_cluster_context(), &mut moved, &old);
        assert_eq!(
            error_paths(&Service.validate_update(&empty_cluster_context(), &moved, &old)),
            ["spec.clusterIPs[0]"]
        );
        let mut to_node_port = created(json!({}));
        let before_update = to_node_port.clone();
        to_node_port["spec"]["type"] = "NodePort".into();
        Service.default(&mut to_node_port);
        Service.prepare_for_update(&empty_cluster_context(), &mut to_node_port, &before_update);
        assert!(to_node_port["spec"]["ports"][0]["nodePort"].is_i64());
    }

    #[test]
    fn a_service_with_a_stored_error_gets_new_node_ports() {
        let mut old = created(json!({"type": "LoadBalancer"}));
        old["spec"]["loadBalancerSourceRanges"] = json!(["10.0.0.1/8"]);
        let mut new = old.clone();
        new["spec"]["ports"] = json!([{"name": "b", "port": 81, "protocol": "TCP"}]);
        Service.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        assert!(new["spec"]["ports"][0]["nodePort"].is_i64());
    }

    #[test]
    fn an_alias_cannot_get_a_cluster_ip() {
        let old = created(json!({"type": "ExternalName", "externalName": "example.com"}));
        let case = r#"{"clusterIP": "10.96.0.9"} => ~.clusterIPs Forbidden"#;
        assert_errors(&old, "/spec", case, |mut new| {
            Service.prepare_for_update(&empty_cluster_context(), &mut new, &old);
            Service.validate_update(&empty_cluster_context(), &new, &old)
        });
    }

    #[test]
    fn a_dry_run_can_add_a_node_port() {
        let old = created(json!({}));
        let mut new = service(json!({"type": "NodePort"}));
        let mut cx = empty_cluster_context();
        cx.dry_run = true;
        Service.prepare_for_update(&cx, &mut new, &old);
        assert_eq!(Service.validate_update(&cx, &new, &old), []);
    }

    #[test]
    fn allocation_comes_before_validation() {
        let cases = r#"
            {"selector": {"a": "-"}, "ipFamilies": ["IPv6"]} => ~.ipFamilies[0] Invalid;
            {"selector": {"a": "-"}, "clusterIP": "x"} => ~.clusterIPs[0] Invalid;
            {"ports": [{"port": 1, "nodePort": 1}, {"port": 2, "nodePort": 2}]}
                => ~.ports[0].nodePort Invalid;
            {"ports": [{"port": 1, "nodePort": 30001}, {"port": 2, "nodePort": 30001}]}
                => ~.ports[1].nodePort Invalid;
            {"type": "ClusterIP", "ports": [{"port": 1, "nodePort": 1}], "healthCheckNodePort": 1}
                => ;
        "#;
        let base = service(json!({"type": "NodePort"}));
        assert_errors(&base, "/spec", cases, |mut new| {
            Service.prepare_for_create(&empty_cluster_context(), &mut new);
            Service.begin_create(&empty_cluster_context(), &mut new)
        });
        let cases = r#"
            {"clusterIP": "1.2.3.4", "clusterIPs": ["1.2.3.4"]} => ~.clusterIPs[0] Invalid;
            {"healthCheckNodePort": 1} => ~.healthCheckNodePort Forbidden;
        "#;
        let old = created(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
        assert_update_errors(&Service, &old, "/spec", cases);
    }

    #[test]
    fn every_type_can_be_changed_to_every_other() {
        let all = ["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"];
        for (from, to) in all.iter().flat_map(|f| all.map(|t| (*f, t))) {
            let mut old = created(json!({"type": from, "externalName": "a.example.com"}));
            if from == "LoadBalancer" {
                old["status"] = json!({"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}});
            }
            let mut new = old.clone();
            new["spec"]["type"] = to.into();
            Service.default(&mut new);
            Service.prepare_for_update(&empty_cluster_context(), &mut new, &old);
            let errors = Service.validate_update(&empty_cluster_context(), &new, &old);
            assert_eq!(errors, Vec::new(), "{from} to {to}");
            let has = |at: &str| new.pointer(at).is_some();
            assert_eq!(has("/spec/clusterIP"), to != "ExternalName");
            let has_node_ports = matches!(to, "NodePort" | "LoadBalancer");
            assert_eq!(
                has("/spec/ports/0/nodePort"),
                has_node_ports,
                "{from} to {to}"
            );
            assert_eq!(
                has("/status/loadBalancer/ingress"),
                from == to && from == "LoadBalancer"
            );
        }
    }

    #[test]
    fn the_row_shows_addresses_and_ports() {
        let row = |o: Value| Service.row("Service", &o, Timestamp::UNIX_EPOCH);
        let lb = json!({"spec": {"type": "LoadBalancer", "clusterIPs": ["10.0.0.1"], "ports":
            [{"port": 80, "nodePort": 30080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]}});
        assert_eq!(
            row(lb.clone())[1..5],
            [
                "LoadBalancer",
                "10.0.0.1",
                "<pending>",
                "80:30080/TCP,53/UDP"
            ]
            .map(Value::from)
        );
        let mut lb = lb;
        lb["status"] = json!({"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}, {"hostname": "h"}]}});
        assert_eq!(row(lb)[3], "1.2.3.4,h");
        let name = row(json!({"spec": {"type": "ExternalName", "externalName": "x.example.com"}}));
        assert_eq!(
            (&name[2], &name[3]),
            (&json!("<none>"), &json!("x.example.com"))
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &Service;
        let base = defaulted(
            kind,
            json!({"metadata": {}, "status": {}, "spec": {"type":
            "LoadBalancer", "ports": [{"port": 80}]}}),
        );
        let cases = r#"
            {"externalIPs": ["010.0.0.1"]} => ~.externalIPs[0] Invalid;
            {"externalIPs": ["::ffff:10.0.0.1"]} => ~.externalIPs[0] Invalid;
            {"loadBalancerSourceRanges": ["10.0.0.1/8"]} => ~.LoadBalancerSourceRanges[0] Invalid;
            {"loadBalancerSourceRanges": ["10.0.0.0/08"]} =>
                ~.LoadBalancerSourceRanges[0] Invalid;
            {"loadBalancerSourceRanges": [" 10.0.0.0/8 "]} =>;
            {"loadBalancerClass": "a b"} => ~.loadBalancerClass Invalid;
            {"ports": [{"port": 80, "appProtocol": ""}]} => ~.ports[0].appProtocol Invalid;
            {"clusterIPs": ["10.96.0.9"]} => ~.clusterIPs Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec", cases);
        let cases = r#"
            {"annotations": {"service.kubernetes.io/topology-mode": "a",
                "service.kubernetes.io/topology-aware-hints": "b"}} =>
                ~.annotations[service.kubernetes.io/topology-mode] Invalid;
            {"annotations": {"service.beta.kubernetes.io/load-balancer-source-ranges": "x"}} =>
                ~.annotations[service.beta.kubernetes.io/load-balancer-source-ranges] Invalid;
        "#;
        assert_create_errors(kind, &base, "/metadata", cases);
        let cases = r#"
            {"loadBalancer": {"ingress": [{"ip": "1.2.3.4", "ipMode": "x"}]}} =>
                ~.loadBalancer.ingress[0].ipMode NotSupported;
            {"loadBalancer": {"ingress": [{"ipMode": "VIP"}]}} =>
                ~.loadBalancer.ingress[0].ipMode Forbidden;
        "#;
        assert_status_errors(kind, &base, cases);
        let cases = r#"
            {"externalName": "a"} => externalName is ignored;
            {"trafficDistribution": "PreferClose"} => deprecated;
            {"loadBalancerIP": "01.2.3.4"} => non-standard;
            {"loadBalancerSourceRanges": ["2001:DB8::/64"]} => RFC 5952;
            {"clusterIPs": ["None"], "loadBalancerIP": "1.2.3.4"} => loadBalancerIP is ignored;
            {"clusterIPs": ["None"], "externalIPs": ["1.2.3.4"]} => externalIPs is ignored;
            {"clusterIPs": ["None"], "sessionAffinity": "ClientIP"} => SessionAffinity is ignored;
            {"type": "ExternalName", "externalIPs": ["1.2.3.4"]} => externalIPs is ignored;
        "#;
        assert_warnings(kind, &base, "/spec", cases);
    }

    #[test]
    fn a_headless_service_can_get_a_selector_in_a_single_stack_cluster() {
        let (cx, old) = (
            empty_cluster_context(),
            created(json!({"clusterIP": "None"})),
        );
        let mut new = service(json!({"selector": {"a": "b"}, "ipFamilyPolicy": "PreferDualStack"}));
        Service.prepare_for_update(&cx, &mut new, &old);
        assert_eq!(Service.validate_update(&cx, &new, &old), Vec::new());
        assert_eq!(new["spec"]["ipFamilies"], json!(["IPv4"]));
    }

    #[test]
    fn an_address_in_the_status_has_a_mode() {
        let old = created(json!({"type": "LoadBalancer"}));
        let mut new = old.clone();
        new["status"]["loadBalancer"]["ingress"] = json!([{"ip": "192.0.2.1"}]);
        let errors = Service.validate_status_update(&empty_cluster_context(), &new, &old);
        assert_eq!(
            error_paths(&errors),
            ["status.loadBalancer.ingress[0].ipMode"]
        );
    }
}
