//! Tests of what the plan decides from the objects of the old cluster.

use kontiki_import::Edit;
use kontiki_json::{Value, json};
use kontiki_schema::yaml;

use super::edits::Edits;
use super::inventory::Inventory;
use super::*;
use crate::old::{ControlPlane, OldRuntime};

const COREFILE: &str = ".:53 {\n errors\n health {\n  lameduck 5s\n }\n kubernetes cluster.local {\n  \
    pods insecure\n }\n forward . /etc/resolv.conf\n cache 30\n import /etc/coredns/custom/*.override\n}";

fn plan_of(distribution: Distribution, objects: &[(&str, Value)]) -> (Plan, Edits) {
    let nothing = PathBuf::new;
    let machine = OldMachine {
        distribution,
        unit: String::new(),
        node_name: Some("first".into()),
        control_plane: Some(ControlPlane {
            admin_kubeconfig: nothing(),
            port: 6443,
            server_ca: Default::default(),
            client_ca: Default::default(),
            service_account_key: nothing(),
            encryption: None,
            store: None,
            etcd: None,
        }),
        server: String::new(),
        node_kubeconfig: nothing(),
        kubelet_dir: nothing(),
        runtime: OldRuntime {
            socket: nothing(),
            root_dir: None,
            command: Vec::new(),
            program_dirs: Vec::new(),
        },
        has_embedded_network: false,
    };
    let old = OldInstallation {
        machine,
        options: Options::new("/"),
        files: Vec::new(),
        findings: Findings::default(),
    };
    let cluster = Inventory::read(&|_, plural, visit| {
        let wanted = objects.iter().filter(|(resource, _)| *resource == plural);
        wanted.for_each(|(_, object)| visit(object.clone()));
        Ok(())
    });
    let mut plan = Plan::new(old, Path::new("/etc/kontiki"));
    let edits = plan.decide(&cluster.unwrap()).unwrap();
    (plan, edits)
}

fn system(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "kube-system"}})
}

fn setting(plan: &Plan, section: &str, name: &str) -> Value {
    Value::serialized(&plan.settings)[section][name].clone()
}

#[test]
fn only_a_stock_corefile_is_replaced() {
    let dns = |corefile: &str| {
        let mut map = system("coredns");
        map["data"] = json!({"Corefile": corefile, "NodeHosts": "192.0.2.1 first"});
        let objects = [("configmaps", map), ("deployments", system("coredns"))];
        let (plan, edits) = plan_of(Distribution::K3s, &objects);
        let has_hosts = edits
            .additions
            .iter()
            .any(|o| o["data"]["hosts"] == "192.0.2.1 first");
        (
            setting(&plan, "network", "dns"),
            edits.remaining.has_stock_dns,
            has_hosts,
        )
    };
    assert_eq!(dns(COREFILE), (Value::Null, true, true));
    for custom in [
        COREFILE.replace("/etc/resolv.conf", "192.0.2.53"),
        COREFILE.replace("errors", "rewrite name a b"),
        format!("{COREFILE}\ncorp.example {{\n cache 30\n}}"),
    ] {
        assert_eq!(dns(&custom), (json!("none"), false, false), "{custom}");
    }
}

#[test]
fn a_cluster_without_kube_proxy_or_a_pod_range_says_so() {
    let (plan, _) = plan_of(Distribution::Kubeadm, &[]);
    assert_eq!(setting(&plan, "proxy", "mode"), "none");
    assert!(
        plan.findings
            .check()
            .unwrap_err()
            .to_string()
            .contains("--network-pod-cidr")
    );
}

#[test]
fn the_old_ingress_controller_stays_and_the_policies_that_admit_only_it_are_named() {
    let mut traefik = system("traefik");
    traefik["metadata"]["labels"] = json!({"app": "traefik"});
    traefik["spec"] = json!({"containers": [{"image": "rancher/mirrored-library-traefik:3"}]});
    let namespace = json!({"metadata": {"name": "kube-system", "labels": {"team": "system"}}});
    let mut objects = vec![("pods", traefik), ("namespaces", namespace)];
    let by_label = json!({"matchLabels": {"app": "traefik"}});
    for (name, peer) in [
        (
            "by-namespace",
            json!({"namespaceSelector": {"matchLabels": {"team": "system"}}}),
        ),
        (
            "by-label",
            json!({"namespaceSelector": {}, "podSelector": by_label}),
        ),
        ("all", json!({"namespaceSelector": {}})),
        ("own-namespace", json!({"podSelector": by_label})),
    ] {
        let metadata = json!({"name": name, "namespace": "shop"});
        objects.push((
            "networkpolicies",
            json!({"metadata": metadata, "spec": {"ingress": [{"from": [peer]}]}}),
        ));
    }
    let (plan, _) = plan_of(Distribution::K3s, &objects);
    assert_eq!(setting(&plan, "network", "gateway"), "off");
    let lines = plan.findings.with(Outcome::CarriedOver);
    let named = Vec::from_iter(lines.filter_map(|l| l.subject.strip_prefix("NetworkPolicy shop/")));
    assert_eq!(named, ["by-label", "by-namespace"]);
    assert_eq!(
        setting(&plan_of(Distribution::K3s, &[]).0, "network", "gateway"),
        Value::Null
    );
}

#[test]
fn a_host_path_under_a_pod_with_an_fs_group_stays_with_local_path() {
    let volume = |name: &str, source: &str| {
        let term =
            json!({"matchExpressions": [{"key": "host", "operator": "In", "values": ["a"]}]});
        let mut spec = json!({"claimRef": {"namespace": "shop", "name": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        spec[source] = json!({"path": format!("/storage/{name}")});
        let annotations = json!({"pv.kubernetes.io/provisioned-by": "rancher.io/local-path"});
        (
            "persistentvolumes",
            json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}),
        )
    };
    let claims =
        ["pvc-1", "pvc-2"].map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
    let pod = json!({"metadata": {"namespace": "shop"},
        "spec": {"securityContext": {"fsGroup": 1}, "volumes": claims}});
    let objects = [
        volume("pvc-1", "local"),
        volume("pvc-2", "hostPath"),
        volume("pvc-3", "hostPath"),
        ("pods", pod),
        (
            "nodes",
            json!({"metadata": {"name": "first", "labels": {"host": "a"}}}),
        ),
        ("deployments", system("local-path-provisioner")),
    ];
    let (_, edits) = plan_of(Distribution::K3s, &objects);
    assert_eq!(
        Vec::from_iter(edits.volumes_by_node["first"].keys()),
        ["pvc-1", "pvc-3"]
    );
    assert_eq!(edits.remaining.provisioner, None);
}

#[test]
fn a_helm_chart_becomes_an_addon_with_all_its_values() {
    let (mut chart, mut config, mut packaged) = (system("app"), system("app"), system("traefik"));
    chart["spec"] = json!({"chart": "app", "repo": "https://charts.example.com", "targetNamespace": "shop",
        "valuesContent": "a: {b: 1, c: 1, d: 1}", "set": {"a.d": "true", "e\\.f": 3}});
    config["spec"] = json!({"valuesContent": "a: {c: 2, d: 2}"});
    packaged["spec"] = json!({"chart": "https://%{KUBERNETES_API}%/static/charts/traefik.tgz"});
    let objects = [
        ("helmcharts", chart),
        ("helmcharts", packaged),
        ("helmchartconfigs", config),
    ];
    let (plan, _) = plan_of(Distribution::K3s, &objects);
    let [file] = &plan.files[..] else {
        panic!("{:?}", plan.files);
    };
    let addon = yaml::parse(file.content.expose().as_bytes()).unwrap();
    assert_eq!(addon["metadata"]["name"], "app-kube-system");
    let mut helm = addon["spec"]["helm"].clone();
    helm["values"] = yaml::parse(helm["values"].as_str().unwrap().as_bytes()).unwrap();
    let expected = json!({"chart": "app", "repository": "https://charts.example.com", "namespace": "shop",
        "releaseName": "app", "bootstrap": false, "values": {"a": {"b": 1, "c": 2, "d": true}, "e.f": 3}});
    assert_eq!(helm, expected);
}

#[test]
fn nothing_waits_for_the_controllers_of_k3s_and_a_load_balancer_keeps_its_ports() {
    let (_, edits) = plan_of(Distribution::K3s, &[]);
    let edited = |resource, object: Value| match edits.apply(resource, &object) {
        Edit::Keep => object,
        Edit::Replace(edited) => edited,
        Edit::LeaveOut => Value::Null,
    };
    let finalizers = ["wrangler.cattle.io/node", "example.com/own"];
    let node = edited(
        ("", "nodes"),
        json!({"metadata": {"name": "second", "finalizers": finalizers}}),
    );
    assert_eq!(node["metadata"]["finalizers"], json!(["example.com/own"]));
    assert_eq!(
        node["metadata"]["labels"]["kontiki.dev/former-kubelet"],
        "running"
    );
    let service = json!({"metadata": {"finalizers": ["service.kubernetes.io/load-balancer-cleanup"]},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}, {"port": 443}]},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    let granted = json!({"annotations": {"kontiki.dev/granted-ports": "80,443"}});
    assert_eq!(edited(("", "services"), service)["metadata"], granted);
    let klipper =
        json!({"metadata": {"labels": {"svccontroller.k3s.cattle.io/svcname": "traefik"}}});
    assert_eq!(edited(("apps", "daemonsets"), klipper), Value::Null);
}
