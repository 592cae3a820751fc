//! Cluster test of the built-in gateway: after one `kubectl apply` on a new lab (a local cluster of
//! `kontiki lab`), the nginx sample answers through an Ingress and through a Gateway with a
//! certificate, on ports 80 and 443 of the worker. The primary family is IPv6. With an address
//! pool, two Gateways serve the same port and hostname.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_pki::ca::{Ca, CertificateProfile};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::sample::SAMPLE_MANIFEST;
use kontiki_tests::wait;
use xtask::process::Run;

const DEADLINE: Duration = Duration::from_secs(60);
const HOSTNAME: &str = "www.example.com";
const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";

/// An Ingress that rewrites `/app/PATH` to `/PATH`, and a Gateway with a certificate of this CA and
/// a route.
fn routes(ca: &Ca) -> Result<Value> {
    let identity = ca.issue(&CertificateProfile::server(
        HOSTNAME,
        &[HOSTNAME.to_owned()],
        &[],
    ))?;
    let path = json!({"path": "/app/(.*)", "pathType": "ImplementationSpecific", "backend": {"service": {"name": "nginx", "port": {"number": 80}}}});
    let listener = json!({"name": "https", "protocol": "HTTPS", "port": 443, "hostname": HOSTNAME, "tls": {"certificateRefs": [{"name": "web"}]}});
    Ok(json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": "web", "annotations": {"nginx.ingress.kubernetes.io/rewrite-target": "/$1"}},
            "spec": {"rules": [{"host": "app.example.com", "http": {"paths": [path]}}]}},
        {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"name": "web"},
            "stringData": {"tls.crt": identity.cert_pem, "tls.key": identity.key_pem}},
        {"apiVersion": GATEWAY_API, "kind": "Gateway", "metadata": {"name": "web"},
            "spec": {"gatewayClassName": "kontiki", "listeners": [listener]}},
        {"apiVersion": GATEWAY_API, "kind": "HTTPRoute", "metadata": {"name": "web"},
            "spec": {"parentRefs": [{"name": "web"}], "rules": [{"backendRefs": [{"name": "nginx", "port": 80}]}]}},
    ]}))
}

#[test]
fn the_sample_answers_through_an_ingress_and_a_gateway() -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "1", "--ip-families", "IPv6,IPv4"])?;
    lab.run_subcommand(
        "exec",
        &["worker-1", "--", "kontiki", "image", "import", &image],
    )?;
    let (ca, dir) = (Ca::create("test")?, tempfile::tempdir()?);
    let dir = dir.path().to_str().context("a path")?;
    let (manifest, ca_file) = (format!("{dir}/routes.json"), format!("{dir}/ca.crt"));
    std::fs::write(&manifest, routes(&ca)?.to_string())?;
    std::fs::write(&ca_file, ca.cert_pem())?;
    // A dry run shows the default status, which the controller replaces at once.
    let reason = "-o=jsonpath={.status.conditions[0].reason}";
    let reasons = lab.kubectl(&["create", "--dry-run=server", reason, "-f", &manifest])?;
    ensure!(reasons.trim() == "Pending", "{reasons}");
    lab.kubectl(&["apply", "-f", SAMPLE_MANIFEST, "-f", &manifest])?;

    for worker in ["192.0.2.51", "[2001:db8::51]"] {
        for url in [
            "http://app.example.com/app/index.html",
            &format!("https://{HOSTNAME}/"),
        ] {
            let to_worker = format!("::{worker}:");
            let curl = [
                "master-1",
                "--",
                "curl",
                "-sS",
                "-m",
                "5",
                "--noproxy",
                "*",
                "--cacert",
                &ca_file,
                "--connect-to",
                &to_worker,
                url,
            ];
            wait::until("the sample answers", DEADLINE, || {
                let page = lab.run_subcommand("exec", &curl)?;
                ensure!(
                    page.contains("Welcome to nginx"),
                    "{url} at {worker}: {page}"
                );
                Ok(())
            })?;
        }
    }
    wait::until("shared watches", DEADLINE, || check_shared_watches(&lab))
}

#[test]
fn gateways_with_a_pool_are_independent() -> Result<()> {
    let flags = [
        "--workers",
        "2",
        "--network-load-balancer-pool",
        "192.0.2.224/28",
    ];
    let lab = TestLab::start_with_masters(1, &flags)?;
    let gateways = [("a", "192.0.2.230"), ("b", "192.0.2.231")];
    for (name, ip) in gateways {
        let listeners =
            ["HTTP", "UDP"].map(|p| json!({"name": p.to_lowercase(), "protocol": p, "port": 8080}));
        let redirect = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": name}});
        let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": GATEWAY_API, "kind": "Gateway", "metadata": {"name": name},
                "spec": {"gatewayClassName": "kontiki", "addresses": [{"value": ip}], "listeners": listeners}},
            {"apiVersion": GATEWAY_API, "kind": "HTTPRoute", "metadata": {"name": name},
                "spec": {"parentRefs": [{"name": name}], "hostnames": [HOSTNAME], "rules": [{"filters": [redirect]}]}},
        ]});
        let apply = || {
            lab.kubectl_command("apply -f -")
                .read_with_input(&objects.to_string())
        };
        wait::until("the definitions", DEADLINE, apply)?;
    }
    let check_answers = || {
        lab.kubectl(&[
            "wait",
            "--for=condition=Programmed",
            "gateway/a",
            "gateway/b",
        ])?;
        gateways.into_iter().try_for_each(|(name, ip)| {
            let mut curl = lab.exec_command("master-1");
            curl.args([
                "curl",
                "-sSi",
                "-m",
                "5",
                "--noproxy",
                "*",
                "--connect-to",
                &format!("::{ip}:"),
            ]);
            let response = curl.arg(format!("http://{HOSTNAME}:8080/")).read()?;
            ensure!(
                response.contains(&format!("location: http://{name}:8080/")),
                "{response}"
            );
            Ok(())
        })
    };
    wait::until("each Gateway answers", DEADLINE, check_answers)?;
    // The connections of a pod go to the proxies of both workers.
    let image = xtask::artefacts::web_image()?;
    for worker in ["worker-1", "worker-2"] {
        lab.run_subcommand(
            "exec",
            &[worker, "--", "kontiki", "image", "import", &image],
        )?;
    }
    lab.kubectl(&["run", "client", "--image=nginx:stable"])?;
    lab.kubectl(&[
        "wait",
        "--for=condition=Ready",
        "--timeout=60s",
        "pod/client",
    ])?;
    let requests =
        "for i in $(seq 30); do timeout 5 wget -O- http://a-gateway:8080/ 2>&1; done; true";
    wait::until("a pod reaches the Gateway", DEADLINE, || {
        let output = lab.kubectl(&["exec", "client", "--", "sh", "-c", requests])?;
        ensure!(output.matches("404 Not Found").count() == 30, "{output}");
        Ok(())
    })?;
    lab.kubectl(&["delete", "service", "a-gateway"])?;
    wait::until("the Service is back", DEADLINE, check_answers)?;

    lab.kubectl(&[
        "annotate",
        "gatewayclass",
        "kontiki",
        "kontiki.dev/gateway-addresses=nodes",
    ])?;
    lab.observer()
        .until("the older Gateway has the nodes", DEADLINE, |api| {
            let reasons = "-o=jsonpath={.items[*].status.listeners[0].conditions[0].reason}";
            let reasons = api.read(&["get", "gateways", reasons])?;
            let services = api.read(&["get", "services", "-o=name"])?;
            ensure!(reasons.trim() == "Accepted HostnameConflict", "{reasons}");
            ensure!(!services.contains("gateway"), "{services}");
            Ok(())
        })
}

/// The worker's kubelet, service proxy, DNS server and gateway share one watch of each kind.
fn check_shared_watches(lab: &TestLab) -> Result<()> {
    let metrics = lab.kubectl(&["get", "--raw", "/metrics"])?;
    for resource in ["services", "endpointslices", "namespaces"] {
        let labels = format!(r#"resource="{resource}",subresource="",scope="cluster""#);
        let watches = metrics
            .lines()
            .find(|line| line.starts_with("apiserver_longrunning") && line.contains(&labels));
        ensure!(
            watches.is_some_and(|line| line.ends_with(" 1")),
            "watches of {resource}: {watches:?}"
        );
    }
    Ok(())
}

#[test]
fn a_restriction_that_is_not_enforced_closes_its_ingress_and_says_why() -> Result<()> {
    const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
    const PLUGINS: &str = "konghq.com/plugins";
    let image = xtask::artefacts::web_image()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {image}"))?;
    admin.kubectl(&format!("apply -f {SAMPLE_MANIFEST}"))?;
    let entry_points = "traefik.ingress.kubernetes.io/router.entrypoints=web";
    admin.kubectl(&format!(
        "create ingress open --rule=a.example/*=nginx:80 --annotation={entry_points}"
    ))?;
    admin.kubectl(&format!(
        "create ingress closed --rule=a.example/index.html=nginx:80 --annotation={MIDDLEWARES}=login"
    ))?;
    let answers = |path: &str, parts: &[&str]| {
        wait::until("the gateway answers", DEADLINE, || {
            let mut curl = lab.exec_command("master-1");
            curl.args(["curl", "-sSi", "-m5", "--noproxy", "*", "-HHost:a.example"]);
            let response = curl.arg(format!("http://192.0.2.51{path}")).read()?;
            ensure!(parts.iter().all(|p| response.contains(p)), "{response}");
            Ok(())
        })
    };
    let is_explained = |ingress: &str, key: &str| {
        admin.wait_for("get events --field-selector=reason=AccessDenied", key)?;
        let why = admin.kubectl(&format!(
            "get --raw /kontiki/v1/why?object=ingress/{ingress}"
        ))?;
        ensure!(why.contains("\"Cause\"") && why.contains(key), "{why}");
        Ok(())
    };
    answers("/", &["200 OK"])?;
    answers("/index.html", &["503 Service Unavailable", MIDDLEWARES])?;
    is_explained("closed", MIDDLEWARES)?;
    admin.kubectl(&format!(
        "annotate ingress closed kontiki.dev/accept-unenforced={MIDDLEWARES}"
    ))?;
    answers("/index.html", &["200 OK"])?;

    admin.kubectl(&format!("annotate service nginx {PLUGINS}=key-auth"))?;
    answers("/", &["503 Service Unavailable", PLUGINS])?;
    is_explained("open", PLUGINS)
}
