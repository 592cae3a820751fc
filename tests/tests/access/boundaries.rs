//! Cluster tests of what the API refuses to a tenant with the role `edit` in the namespace `evil`,
//! and to the node `n1`. The master runs no pods.

use anyhow::{Result, bail, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::{DEADLINE, path_string};

const ADMIN: &[&str] = &[];
const TENANT: &[&str] = &["--as=mallory"];
const NODE: &[&str] = &["--as=system:node:n1", "--as-group=system:nodes"];

struct Cluster(TestMaster);

impl Cluster {
    fn start() -> Result<Cluster> {
        let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
        master.start(&["server", "--controllers", "*"])?;
        let cluster = Cluster(master);
        cluster.run(ADMIN, "create namespace evil")?;
        cluster.run(
            ADMIN,
            "create rolebinding edit --clusterrole edit --user mallory",
        )?;
        wait::until("the defaults exist", DEADLINE, || {
            cluster.run(ADMIN, "get ingressclass/kontiki serviceaccount/default")?;
            cluster.run(TENANT, "auth can-i create ingresses")
        })?;
        Ok(cluster)
    }

    fn run(&self, user: &[&str], command: &str) -> Result<String> {
        let words: Vec<&str> = command.split(' ').collect();
        self.0.kubectl(&[&["-n", "evil"], user, &words].concat())
    }

    fn apply(&self, user: &[&str], object: &Value) -> Result<String> {
        let file = path_string(&self.0, "object.json");
        std::fs::write(&file, object.to_string())?;
        self.run(
            user,
            &format!("apply --server-side --force-conflicts --validate=false -f {file}"),
        )
    }
}

fn refused(result: Result<String>, reason: &str) -> Result<()> {
    match result {
        Err(e) if e.to_string().contains(reason) => Ok(()),
        other => bail!("expected {reason:?}: {other:?}"),
    }
}

fn service(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

#[test]
fn objects_that_expand_too_much_are_refused() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let cluster = Cluster::start()?;
    let aliases: Vec<String> = (0..600).map(|i| format!("a{i}.example")).collect();
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths: Vec<Value> = (0..40)
        .map(|i| json!({"path": format!("/{i}"), "pathType": "Prefix", "backend": backend}))
        .collect();
    let annotations = json!({
        "nginx.ingress.kubernetes.io/server-alias": aliases.join(","),
        "nginx.ingress.kubernetes.io/rewrite-target": "/x".repeat(10_000),
    });
    let mut ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": "large", "annotations": annotations},
        "spec": {"rules": [{"host": "evil.example", "http": {"paths": paths}}]}});
    refused(
        cluster.apply(TENANT, &ingress),
        "KiB of gateway configuration",
    )?;
    ingress["spec"]["ingressClassName"] = "another".into();
    cluster.apply(TENANT, &ingress)?;

    let ports: Vec<Value> = (1000..1100)
        .map(|port| json!({"name": format!("p{port}"), "port": port}))
        .collect();
    let ips: Vec<String> = (0..1000)
        .map(|i| format!("198.18.{}.{}", i / 250, 1 + i % 250))
        .collect();
    refused(
        cluster.apply(
            ADMIN,
            &service("large", &json!({"ports": ports, "externalIPs": ips})),
        ),
        "proxy rules",
    )?;

    let terms = vec![json!({"topologyKey": "zone"}); 101];
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "large"}, "spec": {
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}},
        "containers": [{"name": "c", "image": "i"}]}});
    refused(cluster.apply(TENANT, &pod), "terms of pod affinity")?;

    let rules = vec![json!({"from": [{"namespaceSelector": {}}]}); 1000];
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "large"}, "spec": {"podSelector": {}, "ingress": rules}});
    refused(cluster.apply(TENANT, &policy), "policy entries")
}

#[test]
fn a_tenant_takes_no_address_or_port_of_the_cluster() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let cluster = Cluster::start()?;
    let external = |port: u16| {
        service(
            "external",
            &json!({"ports": [{"port": port}], "externalIPs": ["192.0.2.101"]}),
        )
    };
    refused(cluster.apply(TENANT, &external(80)), "services/externalips")?;
    refused(
        cluster.apply(ADMIN, &external(6443)),
        "reserved for the API server",
    )?;
    cluster.apply(ADMIN, &external(80))?;
    refused(cluster.apply(TENANT, &external(22)), "services/externalips")?;

    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}], "conditions": [{"type": "Ready", "status": "True"}]});
    cluster.apply(
        ADMIN,
        &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}),
    )?;
    cluster.run(
        ADMIN,
        &format!(
            "patch node n1 --subresource=status -p {}",
            json!({"status": status})
        ),
    )?;
    let balancer = |name, port: u16| {
        service(
            name,
            &json!({"type": "LoadBalancer", "ports": [{"port": port}]}),
        )
    };
    let get = |name: &str, path: &str| {
        cluster.run(ADMIN, &format!("get service {name} -o jsonpath={{{path}}}"))
    };
    let address = |name: &str| get(name, ".status.loadBalancer.ingress[0].ip");
    let wait_for_address = |name: &str| {
        cluster.0.observer().until("the address", DEADLINE, |api| {
            let ip = "jsonpath={.status.loadBalancer.ingress[0].ip}";
            ensure!(api.read(&["-n", "evil", "get", "service", name, "-o", ip])? == "192.0.2.1");
            Ok(())
        })
    };
    cluster.apply(TENANT, &balancer("web", 80))?;
    cluster.apply(TENANT, &balancer("other", 8080))?;
    wait_for_address("other")?;
    ensure!(address("web")?.is_empty());
    cluster.apply(ADMIN, &balancer("newer", 9000))?;
    wait_for_address("newer")?;
    refused(
        cluster.apply(TENANT, &balancer("other", 9000)),
        "belongs to another Service",
    )?;
    refused(
        cluster.apply(TENANT, &balancer("other", 30000)),
        "needs an administrator",
    )?;
    refused(
        cluster.apply(TENANT, &balancer("other", 443)),
        "needs an administrator",
    )?;
    refused(
        cluster.apply(TENANT, &balancer("other", 10240)),
        "the machine API",
    )?;
    let grant = "annotate service web kontiki.dev/granted-ports=80";
    refused(cluster.run(TENANT, grant), "services/grantedports")?;
    cluster.run(ADMIN, grant)?;
    wait_for_address("web")?;

    // An administrator's ingress controller gets the ports by itself, unless the gateway uses them.
    cluster.apply(ADMIN, &balancer("first", 443))?;
    wait_for_address("first")?;
    cluster.run(ADMIN, "annotate node n1 kontiki.dev/gateway-ports=80,443")?;
    cluster.apply(ADMIN, &balancer("second", 443))?;
    ensure!(!get("second", ".metadata.annotations")?.contains("granted"));
    Ok(())
}

#[test]
fn a_node_claims_nothing_of_other_nodes() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let cluster = Cluster::start()?;
    let node = |name: &str, spec: &Value| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "spec": spec});
    refused(
        cluster.apply(NODE, &node("n1", &json!({"podCIDR": "10.244.0.0/16"}))),
        "choose its pod ranges",
    )?;
    for (name, range) in [("n1", "10.244.1.0/24"), ("n2", "10.244.2.0/24")] {
        cluster.apply(ADMIN, &node(name, &json!({"podCIDR": range})))?;
        let container = json!({"name": "c", "image": "x", "env": [{"name": "PASSWORD", "value": "hunter2"}], "ports": [{"name": "web", "containerPort": 80}]});
        let metadata =
            json!({"name": name, "labels": {"app": "shop"}, "annotations": {"note": "hunter2"}});
        cluster.apply(ADMIN, &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": name, "containers": [container]}}))?;
    }
    refused(cluster.run(NODE, "delete node n1"), "Forbidden")?;
    // `kubectl patch --subresource` reads the subresource first, which a node may not.
    let patch_status = |object: &str, status: Value| {
        let mut stored: Value =
            serde_json::from_str(&cluster.run(ADMIN, &format!("get {object} -o json"))?)?;
        stored["status"] = status;
        stored["metadata"]["resourceVersion"] = "".into();
        let file = path_string(&cluster.0, "status.json");
        std::fs::write(&file, stored.to_string())?;
        let collection = if stored["kind"] == "Pod" {
            "namespaces/evil/pods"
        } else {
            "nodes"
        };
        cluster.run(
            NODE,
            &format!("replace --raw /api/v1/{collection}/n1/status -f {file}"),
        )
    };
    let pod_ip = |ip: &str| patch_status("pod/n1", json!({"podIP": ip, "podIPs": [{"ip": ip}]}));
    refused(pod_ip("10.244.2.5"), "range of nodes/n2")?;
    pod_ip("10.244.1.5")?;
    for ip in ["10.244.2.5", "10.96.0.1"] {
        refused(
            patch_status(
                "node/n1",
                json!({"addresses": [{"type": "InternalIP", "address": ip}]}),
            ),
            "cannot claim",
        )?;
    }

    refused(cluster.run(NODE, "get --raw /api/v1/pods"), "Forbidden")?;
    refused(
        cluster.run(TENANT, "get --raw /api/v1/podaddresses"),
        "Forbidden",
    )?;
    refused(
        cluster.run(
            NODE,
            "get --raw /api/v1/podaddresses?fieldSelector=spec.serviceAccountName=a",
        ),
        "no field selectors",
    )?;
    for query in ["", "?watch=1&timeoutSeconds=1", "?includeObject=Object"] {
        let text = cluster.run(NODE, &format!("get --raw /api/v1/podaddresses{query}"))?;
        ensure!(
            ["10.244.1.5", "shop", "web", "n2"]
                .iter()
                .all(|word| text.contains(word))
                && !text.contains("hunter2"),
            "{text}"
        );
    }
    Ok(())
}

#[test]
fn the_cis_profile_restricts_and_logs_and_workers_still_join() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let program = process::kontiki_path()?;
    let mut master = TestMaster::new(&program, 1)?;
    let log = path_string(&master, "audit.log");
    master.start(&[
        "server",
        "--controllers",
        "*",
        "--profile",
        "cis",
        "--audit-path",
        &log,
    ])?;
    let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
    let line: Vec<&str> = line.split_whitespace().skip(1).collect();
    TestWorker::new(&program, 1)?.start(&line, &master)?;

    let status = |path: &str| {
        let url = format!("https://{}{path}", master.endpoint());
        process::run(
            "curl",
            &[
                "-sk",
                "--noproxy",
                "*",
                "-o",
                "/dev/null",
                "-w",
                "%{http_code}",
                &url,
            ],
        )
    };
    ensure!([status("/readyz")?, status("/api")?] == ["200", "401"]);
    let run = ["run", "root", "--image=x", "--privileged"];
    refused(master.kubectl(&run), "violates PodSecurity")?;
    wait::until("the refusal is in the audit log", DEADLINE, || {
        let text = std::fs::read_to_string(&log)?;
        ensure!(
            text.lines()
                .any(|l| l.contains("kubernetes-admin") && l.contains("violates"))
        );
        Ok(())
    })
}
