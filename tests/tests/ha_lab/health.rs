//! Changes and faults after which all nodes are ready, and users are not served.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_containerd::pause;
use kontiki_json::{Value, json};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_vm::print_line;

use super::declared::{CONFIG, STATE, refused};

const HEALTHY: &str =
    "get clusterconfig/cluster -o jsonpath={.status.conditions[?(@.type=='Healthy')].status}";
const CALL_SERVICE: &str = "curl -ksS --noproxy '*' -m 2 https://10.96.0.1/readyz";

fn on_worker(lab: &TestLab, script: &str) -> Result<String> {
    lab.run_subcommand("exec", &["worker-1", "--", "sh", "-ec", script])
}

fn reports(admin: &Administrator<'_>, line: &str, text: &str) -> Result<()> {
    admin
        .observer()
        .until(text, Duration::from_secs(90), |api| {
            let output = api.read_line(line)?;
            ensure!(output.contains(text), "{output}");
            Ok(())
        })
}

fn healthy(lab: &TestLab) -> Result<Administrator<'_>> {
    let admin = Administrator::new(lab)?;
    admin.patch_spec(CONFIG, &json!({"rollout": {"trialSeconds": 15}}))?;
    admin.wait_for(HEALTHY, "True")?;
    Ok(admin)
}

fn is_undone(admin: &Administrator<'_>, spec: &Value, why: &str) -> Result<()> {
    admin.patch_spec(CONFIG, spec)?;
    refused(admin.wait_for_state("UpToDate"), why).context("the change is not undone")
}

fn a_pod_starts(admin: &Administrator<'_>) -> Result<()> {
    let image = pause::IMAGE;
    admin.kubectl(&format!("create deployment new --image={image}"))?;
    admin.wait_for("get pods", "Running").map(drop)
}

#[test]
fn a_threshold_that_keeps_pods_away_is_undone() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    let options = json!({"evictionSoft": {"memory.available": "500Gi"}, "evictionSoftGracePeriod": {"memory.available": "1m"}});
    is_undone(&admin, &json!({"kubelet": options}), "MemoryPressure")?;
    a_pod_starts(&admin)
}

#[test]
fn a_limit_that_leaves_no_room_for_pods_is_undone() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    let spec = json!({"kubelet": {"maxPods": 1}});
    is_undone(&admin, &spec, "raise kubelet.maxPods")?;
    a_pod_starts(&admin)
}

#[test]
fn a_scheduler_that_takes_no_pods_is_undone() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    let configuration = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "profiles": [{"schedulerName": "batch"}],
    });
    let spec = json!({"scheduler": {"configuration": configuration}});
    is_undone(&admin, &spec, "no scheduler takes")?;
    a_pod_starts(&admin)
}

#[test]
fn a_dead_webhook_for_pods_is_named_and_stops_no_rollout() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    let rules = json!([{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}]);
    let webhook = json!({
        "name": "dead.example.com", "rules": rules, "clientConfig": {"url": "https://127.0.0.1:1"},
        "failurePolicy": "Fail", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "namespaceSelector": {"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"]}]},
    });
    let object = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "dead"}, "webhooks": [webhook],
    });
    admin.apply(&object.to_string())?;
    reports(&admin, HEALTHY, "False")?;
    refused(admin.kontiki("status"), "dead.example.com")?;
    admin.patch_spec(CONFIG, &json!({"kubelet": {"maxPods": 42}}))?;
    admin.wait_for_state("UpToDate")?;
    admin.kubectl("delete validatingwebhookconfiguration dead")?;
    reports(&admin, HEALTHY, "True")
}

#[test]
fn an_ingress_port_that_is_in_use_is_undone() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    let call = || on_worker(&lab, "curl -sS --noproxy '*' -m 2 http://192.0.2.51");
    admin.kubectl("create ingress web --default-backend=web:80")?;
    admin.until("the gateway answers", call)?;
    on_worker(&lab, "busybox httpd -p 8080 </dev/null >/dev/null 2>&1")?;
    let spec = json!({"network": {"ingressHTTPPort": 8080}});
    is_undone(&admin, &spec, "port 8080 is in use")?;
    admin.until("the gateway answers again", call).map(drop)
}

#[test]
fn the_loss_of_services_is_undone_unless_it_is_intended() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    let spec = json!({"proxy": {"mode": "none"}});
    is_undone(&admin, &spec, "the check Services fails")?;
    admin.until("a Service answers", || on_worker(&lab, CALL_SERVICE))?;
    admin.patch_spec(CONFIG, &json!({"rollout": {"ignoredChecks": ["Services"]}}))?;
    admin.wait_for_state("UpToDate")?;
    ensure!(on_worker(&lab, CALL_SERVICE).is_err());

    // The repair of a broken cluster passes the gate.
    let spec = json!({"proxy": null, "rollout": {"ignoredChecks": null}});
    admin.patch_spec(CONFIG, &spec)?;
    admin.wait_for_state("UpToDate")?;
    on_worker(&lab, CALL_SERVICE).map(drop)
}

#[test]
fn a_machine_undoes_own_options_that_fail_a_check() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    admin.patch_spec("machine/worker-1", &json!({"proxy": {"mode": "none"}}))?;
    reports(
        &admin,
        &format!("get machine worker-1 {STATE}"),
        "the check Services fails",
    )?;
    admin
        .until("a Service answers", || on_worker(&lab, CALL_SERVICE))
        .map(drop)
}

#[test]
fn lost_packets_between_ready_nodes_show_in_the_status() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "2"])?;
    let admin = healthy(&lab)?;
    on_worker(
        &lab,
        "nft 'add table inet fault; add chain inet fault in { type filter hook input priority 0; }; add rule inet fault in udp dport 8473 drop'",
    )?;
    reports(&admin, HEALTHY, "False")?;
    refused(admin.kontiki("status"), "the check PodNetwork fails")?;
    on_worker(&lab, "nft delete table inet fault")?;
    admin.wait_for(HEALTHY, "True")?;
    admin.kontiki("status").map(drop)
}

#[test]
fn a_firewall_that_rejects_packets_to_pods_shows_in_the_status() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "2"])?;
    let admin = healthy(&lab)?;
    let spec =
        json!({"nodeName": "worker-1", "containers": [{"name": "c", "image": pause::IMAGE}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec});
    admin.apply(&pod.to_string())?;
    admin.wait_for("get pods", "Running")?;
    on_worker(
        &lab,
        "nft 'add table inet fw; add chain inet fw f { type filter hook forward priority 0; }; add rule inet fw f ct state new reject'",
    )?;
    reports(&admin, HEALTHY, "False")?;
    refused(admin.kontiki("status"), "worker-1 answers a ping")?;
    on_worker(&lab, "nft delete table inet fw")?;
    reports(&admin, HEALTHY, "True")
}

#[test]
fn a_runtime_that_hangs_shows_in_the_status() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &["--workers", "1"])?;
    let admin = healthy(&lab)?;
    on_worker(&lab, "kill -STOP $(busybox pidof containerd)")?;
    reports(&admin, HEALTHY, "False")?;
    refused(admin.kontiki("status"), "container runtime")?;
    on_worker(&lab, "kill -CONT $(busybox pidof containerd)")?;
    reports(&admin, HEALTHY, "True")
}

/// Also prints the cost of a run on the path of the leader. The figure includes all else
/// that the node's process does meanwhile.
#[test]
fn checks_that_pass_write_nothing() -> Result<()> {
    const RUNS: u32 = 100;
    const INTERVAL_SECONDS: f64 = 20.0;
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    let admin = healthy(&lab)?;
    let get = |path: &str| admin.kontiki(&format!("get --raw /api/v1/nodes/worker-1/proxy/{path}"));
    let metric = |name: &str| -> Result<f64> {
        let text = get("metrics")?;
        let lines = text.lines().filter(|line| line.starts_with(name));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b).context(name.to_owned())
    };
    admin.wait_for_state("UpToDate")?;
    let written = || -> Result<[String; 3]> {
        Ok([
            admin.kubectl(&format!(
                "get {CONFIG} -o jsonpath={{.metadata.resourceVersion}}"
            ))?,
            admin.kubectl("get machines -o jsonpath={.items[*].status.conditions}")?,
            admin.kubectl("get events -A --field-selector=involvedObject.kind=Pod -o name")?,
        ])
    };
    let before = written()?;
    let queries = metric("coredns_dns_requests_total")?;
    admin.until("the leader has asked twice", || {
        ensure!(metric("coredns_dns_requests_total")? >= queries + 2.0);
        Ok(())
    })?;
    let start = metric("process_cpu_seconds_total")?;
    for _ in 0..RUNS {
        get("diagnostics/health_worker-2_worker-2")?;
    }
    let seconds = (metric("process_cpu_seconds_total")? - start) / f64::from(RUNS);
    let percent = 100.0 * seconds / INTERVAL_SECONDS;
    print_line(&format!(
        "one run takes {seconds:.4} s: {percent:.3} % of a core"
    ));
    ensure!(written()? == before, "{before:?}");
    Ok(())
}
