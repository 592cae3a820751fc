//! Cluster tests of access control: a user gets a certificate and permissions with the commands of
//! `docs/security/access.md`, and a worker's certificate gives access only to that worker's
//! objects.

mod boundaries;
mod cluster_names;
mod identities;
mod largest_objects;
mod request_cost;
mod rights;
// Tests RBAC, quotas and Pod Security with two teams that have a namespace each.
mod teams;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Method;
use kontiki_api::Reason;
use kontiki_client::{RestClient, RestClientConfig};
use kontiki_containerd::pause;
use kontiki_json::{Value, json};
use kontiki_pki::{CertificateProfile, Identity};
use kontiki_reconcile::CallError;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

const DEADLINE: Duration = Duration::from_secs(30);

/// A path under the master's directory, as text.
fn path_string(master: &TestMaster, name: &str) -> String {
    master.path(name).display().to_string()
}

/// Generates a key for the user jane, has the cluster sign a certificate for it, and returns a
/// kubeconfig.
fn create_user_kubeconfig(master: &TestMaster) -> Result<String> {
    let (key, csr, cert) = (
        path_string(master, "jane.key"),
        path_string(master, "jane.csr"),
        path_string(master, "jane.crt"),
    );
    let key_args = [
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
    ];
    let subject_args = [
        "-subj",
        "/O=developers/CN=jane",
        "-keyout",
        &key,
        "-out",
        &csr,
    ];
    process::run(
        "openssl",
        &[&["req", "-new"], &key_args[..], &subject_args].concat(),
    )?;
    let request = kontiki_json::json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "jane"},
        "spec": {"request": STANDARD.encode(std::fs::read(&csr)?), "signerName": "kubernetes.io/kube-apiserver-client",
            "expirationSeconds": 7_776_000, "usages": ["client auth"]},
    });
    std::fs::write(&csr, request.to_string())?;
    master.kubectl(&["apply", "-f", &csr])?;
    master.kubectl(&["certificate", "approve", "jane"])?;
    let issued = master
        .observer()
        .until("the certificate", DEADLINE, |api| {
            let text = api.read(&["get", "csr", "jane", "-o", "jsonpath={.status.certificate}"])?;
            ensure!(!text.is_empty(), "the CSR is not signed yet");
            Ok(text)
        })?;
    std::fs::write(&cert, STANDARD.decode(issued)?)?;

    let config = path_string(master, "jane.kubeconfig");
    let set = |args: &[&str]| {
        process::run(
            "kubectl",
            &[&["config", "--kubeconfig", &config], args].concat(),
        )
    };
    let (server, ca) = (
        format!("https://{}", master.endpoint()),
        path_string(master, "config/pki/ca.crt"),
    );
    let authority = ["--certificate-authority", &ca, "--embed-certs"];
    set(&[
        &["set-cluster", "kontiki", "--server", &server],
        &authority[..],
    ]
    .concat())?;
    let credential_args = [
        "--client-certificate",
        &cert,
        "--client-key",
        &key,
        "--embed-certs",
    ];
    set(&[&["set-credentials", "jane"], &credential_args[..]].concat())?;
    set(&[
        "set-context",
        "jane",
        "--cluster",
        "kontiki",
        "--user",
        "jane",
        "--namespace",
        "shop",
    ])?;
    set(&["use-context", "jane"])?;
    Ok(config)
}

#[test]
fn a_user_has_the_permissions_of_the_role_bindings() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    master.kubectl(&["create", "namespace", "shop"])?;
    let config = create_user_kubeconfig(&master)?;
    let cache = path_string(&master, "kubectl-jane");
    let jane = |args: &[&str]| {
        let credentials = ["--kubeconfig", &config, "--cache-dir", &cache];
        let out = process::output("kubectl", &[&credentials[..], args].concat())?;
        let text = [out.stdout, out.stderr].concat();
        Ok::<String, anyhow::Error>(String::from_utf8_lossy(&text).trim().to_owned())
    };
    let refused = jane(&["get", "pods"])?;
    let why = "pods is forbidden: User \"jane\" cannot list resource \"pods\" in API group \"\" in the namespace \"shop\"";
    ensure!(refused.contains(why), "{refused}");

    let binding = [
        "create",
        "rolebinding",
        "jane",
        "--clusterrole",
        "edit",
        "--user",
        "jane",
    ];
    master.kubectl(&[&binding[..], &["--namespace", "shop"]].concat())?;
    // `edit` is an aggregated ClusterRole.
    wait::until("the user's rights", DEADLINE, || {
        let answer = jane(&["auth", "can-i", "create", "deployments.apps"])?;
        ensure!(answer == "yes", "{answer}");
        Ok(())
    })?;
    jane(&["create", "configmap", "prices", "--from-literal", "boat=1"])?;
    let list = jane(&["get", "configmap", "prices", "-o", "name"])?;
    ensure!(list == "configmap/prices", "{list}");
    for (can_i_args, answer) in [
        (&["list", "secrets"][..], "yes"),
        (&["list", "secrets", "--namespace", "kube-system"], "no"),
        (&["create", "roles.rbac.authorization.k8s.io"], "no"),
        (&["get", "nodes"], "no"),
    ] {
        let output = jane(&[&["auth", "can-i"], can_i_args].concat())?;
        ensure!(
            output.lines().any(|l| l == answer),
            "{can_i_args:?}: {output}"
        );
    }
    let all = jane(&["auth", "can-i", "--list"])?;
    ensure!(
        all.contains("selfsubjectrulesreviews.authorization.k8s.io"),
        "{all}"
    );
    ensure!(all.contains("configmaps"), "{all}");
    let impersonation = [
        "auth",
        "can-i",
        "delete",
        "pods",
        "--as",
        "jane",
        "--namespace",
    ];
    master.kubectl(&[&impersonation[..], &["shop"]].concat())?;
    ensure!(
        master
            .kubectl(&[&impersonation[..], &["default"]].concat())
            .is_err()
    );
    Ok(())
}

/// The objects of two nodes: the running worker `w1`, and a node that exists only in the API.
fn node_objects() -> String {
    let objects_of = |node: &str| {
        let metadata = json!({"name": node});
        let object = |version: &str, kind: &str, more: Value| {
            let mut object = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
            object["metadata"]["namespace"] = "default".into();
            let fields = more.as_object().cloned().unwrap_or_default();
            object
                .as_object_mut()
                .expect("the value is an object")
                .extend(fields);
            object
        };
        let mounts = json!([{"name": "secret", "mountPath": "/secret"}, {"name": "config", "mountPath": "/config"}]);
        let container = json!({"name": "c", "image": pause::IMAGE, "imagePullPolicy": "Never", "volumeMounts": mounts});
        let volumes = json!([
            {"name": "secret", "secret": {"secretName": node}}, {"name": "config", "configMap": {"name": node}},
        ]);
        let spec = json!({"nodeName": node, "serviceAccountName": node, "containers": [container], "volumes": volumes});
        [
            object("v1", "ServiceAccount", json!({})),
            object("v1", "Secret", json!({"stringData": {"key": "value"}})),
            object("v1", "ConfigMap", json!({"data": {"key": "value"}})),
            object("v1", "Pod", json!({"spec": spec})),
        ]
    };
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "w2"}});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "w2", "namespace": "kube-node-lease"}, "spec": {"holderIdentity": "w2"}});
    let items: Vec<Value> = [node, lease]
        .into_iter()
        .chain(objects_of("w1"))
        .chain(objects_of("w2"))
        .collect();
    json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()
}

/// A request for the certificate of a node.
fn signing_request(node: &str) -> Result<Value> {
    let profile = CertificateProfile::client(&format!("system:node:{node}"), "system:nodes");
    let request = kontiki_pki::rotation::generate_request(&profile)?.request_pem;
    Ok(json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"generateName": "csr-"},
        "spec": {"request": STANDARD.encode(request), "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "client auth"]},
    }))
}

/// A request for a service account token that is bound to this pod.
fn token_request(master: &TestMaster, pod: &str) -> Result<Value> {
    let uid = master.kubectl(&["get", "pod", pod, "-o", "jsonpath={.metadata.uid}"])?;
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid});
    Ok(
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": bound}}),
    )
}

/// A service account can read a node's metrics from its kubelet only if RBAC allows it.
fn node_metrics_require_permission(master: &TestMaster, worker: &TestWorker) -> Result<()> {
    for account in ["scraper", "other"] {
        master.kubectl(&["create", "serviceaccount", account])?;
    }
    let rights = ["--verb", "get", "--resource", "nodes/metrics,nodes/stats"];
    master.kubectl(&[&["create", "clusterrole", "node-metrics"], &rights[..]].concat())?;
    let subject = [
        "--clusterrole",
        "node-metrics",
        "--serviceaccount",
        "default:scraper",
    ];
    master.kubectl(&[&["create", "clusterrolebinding", "scraper"], &subject[..]].concat())?;
    let published = |name: &str, key: &str| {
        let output = format!("-o=jsonpath={{.data.{key}}}");
        master.kubectl(&["-n", "kube-system", "get", "configmap", name, &output])
    };
    let kubelet_ca = published("kubelet-serving-ca.crt", r"ca\.crt")?;
    let front_proxy_ca = published(
        "extension-apiserver-authentication",
        "requestheader-client-ca-file",
    )?;
    let cluster_ca = std::fs::read_to_string(master.path("config/pki/ca.crt"))?;
    for ca in [&kubelet_ca, &front_proxy_ca] {
        ensure!(
            ca.contains("CERTIFICATE") && !ca.contains(cluster_ca.trim()),
            "{ca}"
        );
    }
    let ca = path_string(master, "kubelet-ca.crt");
    std::fs::write(&ca, kubelet_ca)?;
    let get = |token: &str, path: &str| {
        let header = format!("Authorization: Bearer {token}");
        let url = format!("https://{}:10250{path}", worker.address());
        let options = [
            "--silent",
            "--max-time",
            "20",
            "--write-out",
            "\n%{http_code}",
        ];
        let request = ["--cacert", &ca, "--header", &header, &url];
        process::run("curl", &[&options[..], &request].concat())
    };
    let scraper = master.kubectl(&["create", "token", "scraper"])?;
    let other = master.kubectl(&["create", "token", "other"])?;
    for (token, path, answer, code) in [
        (
            &scraper,
            "/metrics/resource",
            "node_memory_working_set_bytes",
            "200",
        ),
        (&scraper, "/stats/summary", "\"nodeName\":\"w1\"", "200"),
        (
            &scraper,
            "/pods",
            "Forbidden (user=system:serviceaccount:default:scraper",
            "403",
        ),
        (
            &other,
            "/metrics/resource",
            "subresource(s)=[metrics]",
            "403",
        ),
        (
            &"wrong".to_owned(),
            "/metrics/resource",
            "Unauthorized",
            "401",
        ),
    ] {
        let got = get(token, path)?;
        ensure!(
            got.contains(answer) && got.trim_end().ends_with(code),
            "{path}: {got}"
        );
    }
    Ok(())
}

#[test]
fn a_worker_reaches_its_own_objects_and_no_others() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let program = process::kontiki_path()?;
    let mut master = TestMaster::new(&program, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let line = master.run_kontiki(&["token", "create", "--print-join-command"])?;
    let line: Vec<&str> = line.split_whitespace().skip(1).collect();
    let mut w = TestWorker::new(&program, 1)?;
    w.start(&line, &master)?;
    let all = path_string(&master, "node-objects.json");
    std::fs::write(&all, node_objects())?;
    master.kubectl(&["apply", "-f", &all])?;

    node_metrics_require_permission(&master, &w)?;

    // The credentials that are on a worker's disk.
    let certificate = std::fs::read_to_string(w.path("config/pki/kubelet-client.pem"))?;
    let worker = RestClient::new(&RestClientConfig {
        masters: vec![format!("https://{}", master.endpoint())],
        ca_pem: std::fs::read_to_string(master.path("config/pki/ca.crt"))?,
        identity: Identity::from_pem(&certificate),
        ..RestClientConfig::default()
    })?;
    let runtime = tokio::runtime::Runtime::new()?;
    let is_allowed = |method: Method, path: &str, body: &Value| {
        let kind = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = match body {
            Value::Null => Bytes::new(),
            body => body.to_string().into(),
        };
        match runtime.block_on(worker.request_raw(method.clone(), path, kind, body)) {
            Ok(_) => Ok(true),
            Err(CallError::Refused(e)) if e.reason() == Reason::Forbidden => Ok(false),
            Err(e) => Err(e).with_context(|| format!("{method} {path}")),
        }
    };

    // Each request is sent for the worker's own object and for the other node's object.
    let (no_body, label) = (Value::Null, json!({"metadata": {"labels": {"a": "b"}}}));
    let status = json!({"status": {"message": "by its node"}});
    let (pods, leases) = (
        "/api/v1/namespaces/default/pods",
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
    );
    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    for (node, is_own_node) in [("w1", true), ("w2", false)] {
        let in_default = |plural: &str| format!("/api/v1/namespaces/default/{plural}/{node}");
        let token = format!("{}/token", in_default("serviceaccounts"));
        for (method, path, body) in [
            (Method::GET, in_default("secrets"), &no_body),
            (Method::GET, in_default("configmaps"), &no_body),
            (Method::GET, in_default("pods"), &no_body),
            (Method::PATCH, format!("{pods}/{node}/status"), &status),
            (Method::POST, token, &token_request(&master, node)?),
            (Method::PATCH, format!("/api/v1/nodes/{node}"), &label),
            (
                Method::PATCH,
                format!("/api/v1/nodes/{node}/status"),
                &label,
            ),
            (Method::PATCH, format!("{leases}/{node}"), &label),
            (Method::POST, requests.to_owned(), &signing_request(node)?),
            (Method::DELETE, format!("{pods}/{node}"), &no_body),
        ] {
            let allowed = is_allowed(method.clone(), &path, body)?;
            ensure!(
                allowed == is_own_node,
                "{method} {path} of {node}: {allowed}"
            );
        }
    }

    // Network policies select pods on all nodes, for which a reduced view is enough.
    ensure!(is_allowed(Method::GET, "/api/v1/podaddresses", &no_body)?);
    ensure!(!is_allowed(Method::GET, "/api/v1/pods", &no_body)?);

    // Requests that are refused for every node.
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "mine"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "system:nodes"}]});
    let trusted =
        json!({"metadata": {"labels": {"node-restriction.kubernetes.io/trusted": "yes"}}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "new"},
        "spec": {"nodeName": "w1", "containers": [{"name": "c", "image": "i"}]}});
    let unbound =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    for (method, path, body) in [
        (Method::GET, "/api/v1/secrets", &no_body),
        (Method::GET, "/api/v1/namespaces/default/secrets", &no_body),
        (
            Method::GET,
            "/api/v1/namespaces/kube-system/secrets",
            &no_body,
        ),
        (
            Method::GET,
            "/api/v1/namespaces/default/pods/w2/log",
            &no_body,
        ),
        (Method::GET, "/api/v1/nodes/w2/proxy/pods", &no_body),
        (
            Method::PATCH,
            "/api/v1/namespaces/default/secrets/w1",
            &label,
        ),
        (
            Method::PATCH,
            "/api/v1/namespaces/default/configmaps/w1",
            &label,
        ),
        (Method::PATCH, "/api/v1/nodes/w1", &trusted),
        (Method::DELETE, "/api/v1/nodes/w2", &no_body),
        (Method::POST, pods, &pod),
        (
            Method::POST,
            "/api/v1/namespaces/default/serviceaccounts/w1/token",
            &unbound,
        ),
        (Method::POST, bindings, &role),
        (Method::GET, "/kontiki/v1/members", &no_body),
        (Method::GET, "/kontiki/v1/snapshot", &no_body),
        (Method::POST, "/kontiki/v1/servers", &json!({})),
    ] {
        ensure!(!is_allowed(method.clone(), path, body)?, "{method} {path}");
    }
    Ok(())
}
