//! A lab (a local cluster of `kontiki lab`) with fake nodes: they run the pods of a Deployment and
//! a Job, and the master treats them like real kubelets.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_api::object::text;
use kontiki_json::Value;
use kontiki_tests::host::TestHost;
use kontiki_tests::lab::TestLab;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process::KillOnDrop;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

const DEADLINE: Duration = Duration::from_secs(60);
const AUDIT_NODES: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [ResponseStarted, ResponseComplete]
rules: [{level: Metadata, userGroups: ['system:nodes']}]
";
const NO_TOKENS: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-tokens}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [serviceaccounts/token]}
  validations: [{expression: 'false'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-tokens}
spec: {policyName: no-tokens, validationActions: [Deny]}
";

/// Returns the CPU time, in nanoseconds, of the threads of a process that have this name.
fn thread_time_ns(pid: u32, name: &str) -> Result<u64> {
    let mut total = 0;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        // A thread can exit meanwhile.
        let read = |file| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        if read("comm").trim() == name {
            let statistics = read("schedstat");
            let running = statistics.split(' ').next().unwrap_or_default();
            total += running.parse().unwrap_or(0);
        }
    }
    Ok(total)
}

#[test]
fn fake_nodes_run_workloads_with_the_identities_of_nodes() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--fake-nodes", "5"])?;
    let kubectl = |line: &str| lab.kubectl(&line.split(' ').collect::<Vec<_>>());
    kubectl("create deployment web --image=example.com/web --replicas=20")?;
    kubectl("create job batch --image=example.com/batch -- exit 0")?;
    lab.observer().until("the pods have run", DEADLINE, |api| {
        let ready = api.read_line("get deployment web -o jsonpath={.status.readyReplicas}")?;
        let succeeded = api.read_line("get job batch -o jsonpath={.status.succeeded}")?;
        ensure!(
            ready == "20" && succeeded == "1",
            "{ready} ready, {succeeded} succeeded"
        );
        Ok(())
    })?;

    let fields = "{range .items[*]}{.status.podIP}{\"\\n\"}{end}";
    let addresses = lab.kubectl(&[
        "get",
        "pods",
        "-l",
        "app=web",
        "-o",
        &format!("jsonpath={fields}"),
    ])?;
    ensure!(
        BTreeSet::from_iter(addresses.lines()).len() == 20,
        "{addresses}"
    );
    kubectl("delete deployment web")?;
    lab.observer().until(
        "the pods are gone, and their Events are written",
        DEADLINE,
        |api| {
            let (pods, events) = (
                api.read_line("get pods -l app=web -o name")?,
                api.read_line("get events --field-selector=reason=Killing -o name")?,
            );
            ensure!(
                pods.is_empty() && events.lines().count() == 20,
                "{pods}{events}"
            );
            Ok(())
        },
    )?;

    // The finalizer keeps the last status.
    let finalizer = r#"{"metadata":{"finalizers":["example.com/keep"]}}"#;
    let disrupted = r#"{"status":{"conditions":[{"type":"DisruptionTarget","status":"True"}]}}"#;
    kubectl(&format!(
        "run stopped --image=example.com/web --overrides={finalizer}"
    ))?;
    kubectl("wait pod/stopped --for=condition=Ready --timeout=60s")?;
    kubectl(&format!(
        "patch pod stopped --subresource=status -p {disrupted}"
    ))?;
    kubectl("delete pod stopped --wait=false")?;
    lab.observer()
        .until("the deleted pod has failed", DEADLINE, |api| {
            let status = api.read_line(
                "get pod stopped -o jsonpath={.status.phase},{.status.conditions[*].type}",
            )?;
            ensure!(
                status.starts_with("Failed,") && status.contains("DisruptionTarget"),
                "{status}"
            );
            Ok(())
        })?;

    kubectl(r#"patch pod stopped -p {"metadata":{"finalizers":null}}"#)?;
    kubectl("delete job batch --cascade=foreground")?;
    wait::until("no node watches a ConfigMap of a pod", DEADLINE, || {
        let metrics = kubectl("get --raw /metrics")?;
        let mut watches = metrics.lines().filter(|line| {
            line.starts_with("apiserver_longrunning_requests{")
                && line.contains(r#"resource="configmaps""#)
        });
        let open = watches.try_fold(0, |sum, line| {
            anyhow::Ok(sum + line.rsplit(' ').next().unwrap_or_default().parse::<u32>()?)
        })?;
        // Each node watches the settings of its DNS.
        ensure!(open == 5, "{open} watches");
        Ok(())
    })?;

    // Only requests of nodes get this priority level, which keeps Lease renewals from waiting
    // behind other requests.
    let metrics = kubectl("get --raw /metrics")?;
    let counts_node_requests = |line: &str| {
        line.starts_with("apiserver_flowcontrol_dispatched_requests_total")
            && line.contains("priority_level=\"node-high\"")
            && !line.ends_with(" 0")
    };
    ensure!(
        metrics.lines().any(counts_node_requests),
        "no request of a node has the level node-high"
    );

    // Controllers on the API server's threads would delay its requests.
    let init = lab.lab().init_pid_on_host("master-1")?;
    let master = process::find(|parent, _| parent == init).context("the master is not running")?;
    let used = Duration::from_nanos(thread_time_ns(master, "controllers")?);
    ensure!(
        used > Duration::from_millis(2),
        "the controllers' threads have run for only {used:?}"
    );
    Ok(())
}

#[test]
fn fake_nodes_repeat_a_token_request_that_was_refused() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--fake-nodes", "1"])?;
    let kubectl = |line: &str| lab.kubectl(&line.split(' ').collect::<Vec<_>>());
    let manifest = tempfile::NamedTempFile::new()?;
    std::fs::write(&manifest, NO_TOKENS)?;
    let manifest = manifest.path().display();
    kubectl(&format!("create -f {manifest}"))?;
    wait::until("tokens are refused", DEADLINE, || {
        let refusal = kubectl("create token default").err();
        ensure!(refusal.is_some_and(|e| format!("{e:#}").contains("no-tokens")));
        Ok(())
    })?;
    // Tokens that were issued, and requests that were refused.
    let count_requests = || -> Result<[u64; 2]> {
        let mut counts = [0, 0];
        for line in kubectl("get --raw /metrics")?.lines() {
            if line.starts_with("apiserver_request_total{") && line.contains("\"token\"") {
                let count: u64 = line.rsplit(' ').next().unwrap_or_default().parse()?;
                counts[usize::from(!line.contains("code=\"201\""))] += count;
            }
        }
        Ok(counts)
    };
    let before = count_requests()?;
    let wait_for_more = |what, i: usize| {
        wait::until(what, DEADLINE, || {
            ensure!(count_requests()?[i] > before[i], "no such request");
            Ok(())
        })
    };
    kubectl("run web --image=example.com/web")?;
    wait_for_more("the pod's token is refused", 1)?;
    kubectl(&format!("delete -f {manifest}"))?;
    wait_for_more("the pod's token is issued", 0)
}

/// The requests of a node in an audit log, without what differs between nodes and times.
fn requests_of(node: &str, log: &str) -> Result<Vec<String>> {
    let mut requests = Vec::new();
    // The last line may be incomplete.
    for line in log.split_inclusive('\n').filter(|l| l.ends_with('\n')) {
        let event: Value = serde_json::from_str(line)?;
        if text(&event, &["user", "username"]) == format!("system:node:{node}") {
            let varies = |part: &&str| {
                part.starts_with("resourceVersion=") || part.starts_with("timeoutSeconds=")
            };
            let parts = text(&event, &["requestURI"]).split(['?', '&']);
            let uri = Vec::from_iter(parts.filter(|part| !varies(part))).join(" ");
            let verb = text(&event, &["verb"]);
            requests.push(format!("{verb} {}", uri.replace(node, "NAME")));
        }
    }
    Ok(requests)
}

/// The figures of large clusters are only as good as this likeness.
#[test]
fn a_fake_node_has_the_watches_the_tunnel_and_the_heartbeats_of_an_agent() -> Result<()> {
    let (_host, program) = (
        TestHost::enter_new_network_namespace()?,
        process::kontiki_path()?,
    );
    let mut master = TestMaster::new(&program, 1)?;
    let (policy, log) = (master.path("policy.yaml"), master.path("audit.log"));
    std::fs::write(&policy, AUDIT_NODES)?;
    let audit = [("policy", &policy), ("path", &log)];
    let audit = audit.map(|(name, path)| format!("--audit-{name}={}", path.display()));
    master.start(&["server", "--controllers", "*", &audit[0], &audit[1]])?;
    let join = master.run_kontiki(&["token", "create", "--print-join-command"])?;
    let mut worker = TestWorker::new(&program, 1)?;
    worker.start(&Vec::from_iter(join.split_whitespace().skip(1)), &master)?;
    let fake = Command::new(&program)
        .args(["lab", "fake-nodes", "1", "--address=127.0.0.1", "--ca"])
        .arg(master.write_ca_file()?)
        .arg(format!("--master=https://{}", master.endpoint()))
        .spawn();
    let _fake = KillOnDrop(fake?);

    let requests = |node| requests_of(node, &std::fs::read_to_string(&log)?);
    wait::until("both hold the same connections", DEADLINE, || {
        let [real, fake] = [worker.name(), "fake-1"].map(|node| {
            let mut lasting = requests(node)?;
            lasting.retain(|r| r.starts_with("watch ") || r.contains("/tunnel"));
            anyhow::Ok(BTreeSet::from_iter(lasting))
        });
        let (real, fake) = (real?, fake?);
        let different = Vec::from_iter(real.symmetric_difference(&fake));
        ensure!(different.is_empty(), "only one sends {different:#?}");
        ensure!(real.iter().any(|r| r.contains("reduced=true")), "{real:#?}");
        Ok(())
    })?;
    wait::until("the agent sends nothing else at rest", 2 * DEADLINE, || {
        let (real, fake) = (requests(worker.name())?, requests("fake-1")?);
        let is_renewal = |r: &String| r.starts_with("patch ") && r.contains("/leases/NAME");
        let renewals = Vec::from_iter((0..real.len()).filter(|i| is_renewal(&real[*i])));
        let [.., from, _, to] = renewals[..] else {
            anyhow::bail!("it has not renewed its Lease three times");
        };
        let others = Vec::from_iter(real[from..to].iter().filter(|r| !fake.contains(r)));
        ensure!(others.is_empty(), "it also sends {others:#?}");
        Ok(())
    })
}
