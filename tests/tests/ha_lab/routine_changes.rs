//! A drain and a change of the configuration, as the clients of a single replica see them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::network_handle::NetworkNamespaceHandle;
use kontiki_tests::sample::http_get;

const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// One nginx with a variable from the Secret `web`. It has no `preStop` hook, so it refuses
/// connections from the moment of its eviction.
fn web(annotations: &Value) -> Value {
    let container = json!({
        "name": "web", "image": "nginx:stable", "envFrom": [{"secretRef": {"name": "web"}}],
        "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 10},
    });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "annotations": annotations},
        "spec": {
            "replicas": 1, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}},
        },
    })
}

fn deploy(admin: &Administrator<'_>, deployment: &Value) -> Result<()> {
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    admin.kubectl("create secret generic web --from-literal=PASSWORD=one")?;
    admin.apply(&deployment.to_string())?;
    admin.wait_for(
        "get deployment web -o jsonpath={.status.availableReplicas}",
        "1",
    )?;
    Ok(())
}

/// Sends requests from a network while `action` runs, and fails if one is not answered.
fn with_requests(
    network: &NetworkNamespaceHandle,
    service: SocketAddr,
    action: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_done = AtomicBool::new(false);
    let send = || {
        let mut answers = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            answers.push(http_get(service, "/").unwrap_or_else(|e| format!("{e:#}")));
            std::thread::park_timeout(REQUEST_INTERVAL);
        }
        answers
    };
    let (result, answers) = std::thread::scope(|scope| {
        let client = scope.spawn(|| network.inside(send));
        let result = action();
        is_done.store(true, Ordering::Relaxed);
        (result, client.join().expect("the client does not panic"))
    });
    result?;
    let failures = Vec::from_iter(answers.iter().filter(|a| !a.starts_with("HTTP/1.1 200")));
    let count = answers.len();
    ensure!(
        count > 50 && failures.is_empty(),
        "of {count} requests: {failures:?}"
    );
    Ok(())
}

#[test]
fn a_single_replica_answers_every_request_through_the_drains_of_its_nodes() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "3"])?;
    let admin = Administrator::new(&lab)?;
    let node_of_pod = || admin.kubectl("get pods -l app=web -o jsonpath={.items[*].spec.nodeName}");
    // The third worker runs the last replacement, because it stays and has the client.
    admin.kubectl("cordon worker-3")?;
    deploy(&admin, &web(&json!({})))?;
    admin.kubectl("expose deployment web --port=80")?;
    let address = admin.kubectl("get service web -o jsonpath={.spec.clusterIP}")?;
    let service = SocketAddr::new(address.parse()?, 80);
    let client =
        NetworkNamespaceHandle::for_process("worker-3", lab.lab().init_pid_on_host("worker-3")?)?;
    admin.until("the Service answers", || {
        client.inside(|| http_get(service, "/"))
    })?;

    // The leader drains the first worker. No budget holds the pod back.
    let first = node_of_pod()?;
    with_requests(&client, service, || {
        admin.kubectl(&format!("annotate machine {first} kontiki.dev/remove=true"))?;
        admin.kubectl(&format!("delete machine {first} --wait=false"))?;
        admin.watch_until("the node is removed", |api| {
            let nodes = api.read_line("get nodes -o name")?;
            ensure!(!nodes.contains(&first), "{nodes}");
            Ok(())
        })
    })?;

    // The second drains itself, under a budget that would block `kubectl drain` forever.
    let second = node_of_pod()?;
    admin.kubectl("uncordon worker-3")?;
    admin.kubectl("create pdb web --selector=app=web --min-available=1")?;
    admin.wait_for("get pdb web -o jsonpath={.status.currentHealthy}", "1")?;
    let plain = admin.kubectl(&format!(
        "drain {second} --pod-selector=app=web --timeout=1s"
    ));
    let refusal = plain.err().context("kubectl has evicted the pod")?;
    ensure!(
        format!("{refusal:#}").contains("disruption budget"),
        "{refusal:#}"
    );
    ensure!(
        node_of_pod()? == second,
        "a plain drain starts no replacement"
    );
    with_requests(&client, service, || {
        let leave = [&second, "--", "kontiki", "leave", "--yes", "--timeout=4m"];
        lab.run_subcommand("exec", &leave).map(drop)
    })?;

    ensure!(node_of_pod()? == "worker-3");
    let generations =
        admin.kubectl("get deployments,replicasets -o jsonpath={.items[*].metadata.generation}")?;
    ensure!(generations == "1 1", "a spec has changed: {generations}");
    admin.wait_for(
        "get events -o jsonpath={.items[*].reason}",
        "ReplacedForDrain",
    )?;
    Ok(())
}

#[test]
fn a_changed_secret_reaches_the_pod_and_no_tool_rolls_it_again() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let deployment = web(&json!({"reloader.stakater.com/auto": "true"}));
    deploy(&admin, &deployment)?;
    let read = |path: &str| admin.kubectl(&format!("get deployment web -o jsonpath={{{path}}}"));
    let wait_for_record = |is_expected: bool| {
        admin.until("the record is as expected", || {
            let annotations = read(".metadata.annotations")?;
            ensure!(
                annotations.contains("kontiki.dev/reload-record") == is_expected,
                "{annotations}"
            );
            Ok(())
        })
    };
    let change_password = |password: &str| {
        let patch = json!({"stringData": {"PASSWORD": password}});
        admin.until("the Secret is changed", || {
            admin.kubectl(&format!("patch secret web -p {patch}"))
        })?;
        admin.until("the pod has the password", || {
            let seen = lab.kubectl(&["exec", "deployment/web", "--", "env"])?;
            ensure!(seen.contains(&format!("PASSWORD={password}")), "{seen}");
            Ok(())
        })
    };
    wait_for_record(true)?;
    ensure!(read(".metadata.generation")? == "1");
    change_password("two")?;
    admin.wait_for(
        "get events -o jsonpath={.items[*].message}",
        "because Secret/web changed",
    )?;

    let rolled = read(".spec.template")?;
    let manifest = lab.path().join("web.json");
    std::fs::write(&manifest, deployment.to_string())?;
    for apply in ["apply", "apply --server-side --field-manager=gitops"] {
        admin.kubectl(&format!("{apply} -f {}", manifest.display()))?;
        ensure!(read(".spec.template")? == rolled, "{apply}");
    }
    admin.kubectl("rollout undo deployment/web")?;
    admin.until("the undo is complete", || {
        admin.kubectl("rollout status deployment/web --timeout=3s")
    })?;
    wait_for_record(true)?;
    lab.run_subcommand("restart", &["master-1"])?;
    lab.wait_ready()?;
    change_password("three")?;
    // The creation, the first change, the undo and the second change.
    let revision = read(r".metadata.annotations.deployment\.kubernetes\.io/revision")?;
    ensure!(revision == "4", "{revision}");

    // Only a Reloader that may update the Deployment takes it over.
    let mut reloader = web(&json!({}));
    reloader["metadata"] = json!({"name": "reloader", "namespace": "kube-public"});
    reloader["spec"]["template"]["spec"]["containers"] =
        json!([{"name": "c", "image": "stakater/reloader", "imagePullPolicy": "Never"}]);
    admin.apply(&reloader.to_string())?;
    change_password("four")?;
    admin.kubectl("delete deployment reloader -n kube-public")?;
    admin.kubectl(
        "create rolebinding reloader --clusterrole=admin --serviceaccount=kube-public:default",
    )?;
    admin.apply(&reloader.to_string())?;
    wait_for_record(false)?;
    admin.kubectl("delete deployment reloader -n kube-public")?;
    wait_for_record(true)
}
