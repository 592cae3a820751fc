//! What has to hold in a cluster that says that it is healthy.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::json;

use super::changes::has_access;
use super::cluster::{Cluster, VOLUME_WORKER, WORKERS, text, within};
use super::deck::Operation;

/// The time for each check on a busy machine. Health itself is up to 40 seconds old.
const DEADLINE: Duration = Duration::from_secs(90);
const PERMANENT_OBJECTS: &str =
    "node/worker-1 pvc/data secret/till service/web ingress/web daemonset/web";
pub(super) const MACHINES: &str = "machines.kontiki.dev,nodes";

/// Tries one write, and returns whether it was acknowledged. Calls must not overlap.
pub(super) fn write(cluster: &Cluster<'_>) -> Result<bool> {
    let name = cluster.new_name("write");
    let line = format!("create configmap {name} -o jsonpath={{.metadata.resourceVersion}}");
    let Ok(output) = cluster.admin.kubectl(&line) else {
        cluster.count("writes not acknowledged");
        return Ok(false);
    };
    cluster.count("writes acknowledged");
    let revision: u64 = output.trim().parse()?;
    let mut expected = cluster.expected.lock();
    ensure!(
        revision > expected.revision,
        "revision {revision} follows {}",
        expected.revision
    );
    expected.revision = revision;
    expected.writes.push(name);
    Ok(true)
}

pub(super) fn check(cluster: &Cluster<'_>, number: usize, round: &[Operation]) -> Result<()> {
    cluster.trace("the cluster is healthy, so the workload has to work");
    cluster.lab.wait_ready()?;
    check_workload(cluster, number)?;
    ensure!(write(cluster)?, "a healthy cluster refuses a write");
    check_objects(cluster, round)?;
    check_spec(cluster)?;
    check_revocations(cluster)
}

fn check_workload(cluster: &Cluster<'_>, number: usize) -> Result<()> {
    let kubeconfig = format!("--kubeconfig={}", cluster.admin.kubeconfig().display());
    let cache = format!("--cache-dir={}", cluster.path("cache").display());
    for node in WORKERS {
        let name = cluster.new_name("probe");
        let volume = if node == VOLUME_WORKER {
            json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
        } else {
            json!({"name": "data", "emptyDir": {}})
        };
        let container = json!({
            "name": "probe", "image": "nginx:stable", "command": ["sleep", "3600"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        });
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name.as_str()}, "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 0,
            "containers": [container], "volumes": [volume],
        }});
        within("a pod is created", DEADLINE, || {
            cluster.admin.apply(&pod.to_string())
        })?;
        let exec = |what: &str, script: &str| {
            let args: [&str; 10] = [
                "30",
                "kubectl",
                &kubeconfig,
                &cache,
                "exec",
                &name,
                "--",
                "sh",
                "-ec",
                script,
            ];
            within(&format!("{what} on {node}"), DEADLINE, || {
                crate::process::run("timeout", &args)
            })
        };
        // Successive requests reach the pods of both nodes.
        let fetch = |host: &str| {
            format!("for i in 1 2 3 4; do timeout 5 wget -qO /dev/null http://{host}; done")
        };
        exec("exec works in a new pod", "true")?;
        within("the web servers run", DEADLINE, || {
            cluster
                .admin
                .kubectl("rollout status daemonset/web --timeout=3s")
        })?;
        exec(
            "DNS answers",
            "nslookup -type=a -timeout=2 web.default.svc.cluster.local",
        )?;
        let service = cluster.kubectl("get service web -o jsonpath={.spec.clusterIP}")?;
        exec("the Service answers", &fetch(&service))?;
        exec(
            "the Ingress answers",
            &fetch(&cluster.lab.node(node)?.address),
        )?;
        if node == VOLUME_WORKER {
            let script = format!(
                "cd /data; echo {number} > {number}; for i in $(seq 0 {number}); do grep -q $i $i; done"
            );
            exec("the volume has the files of all rounds", &script)?;
            cluster.on_node(node, "sync -f /var/lib/kontiki")?;
        }
        cluster.kubectl(&format!(
            "delete pod {name} --ignore-not-found --wait=false"
        ))?;
    }
    Ok(())
}

fn check_objects(cluster: &Cluster<'_>, round: &[Operation]) -> Result<()> {
    let names = cluster.kubectl("get configmaps -o jsonpath={.items[*].metadata.name}")?;
    let mut lost = cluster.expected.lock().writes.clone();
    lost.retain(|write| !names.split(' ').any(|name| name == write.as_str()));
    ensure!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
    let pin = cluster.kubectl("get secret till -o jsonpath={.data.pin}")?;
    ensure!(pin == "MTIzNA==", "the Secret has {pin:?}");
    if round.iter().any(|operation| operation.replaces_machines()) {
        cluster.expected.lock().uids.remove(MACHINES);
    }
    for objects in [PERMANENT_OBJECTS, MACHINES] {
        let columns = "NAME:.metadata.name,UID:.metadata.uid,DELETED:.metadata.deletionTimestamp";
        let found = cluster.kubectl(&format!("get {objects} -o custom-columns={columns}"))?;
        let before = cluster.expected.lock().uids.insert(objects, found.clone());
        if let Some(before) = before {
            ensure!(
                before == found,
                "objects were destroyed unasked:\n{before}\n{found}"
            );
        }
    }
    Ok(())
}

/// The machines run what the spec says, and the spec what was acknowledged.
fn check_spec(cluster: &Cluster<'_>) -> Result<()> {
    let config = cluster.config()?;
    let all_have = |objects: &str, field: &str, value: &str, count: usize| {
        within(
            &format!("{count} {objects} have {field} {value}"),
            DEADLINE,
            || {
                let line = format!("get {objects} -o jsonpath={{.items[*].status.{field}}}");
                let found = cluster.admin.kubectl(&line)?;
                ensure!(found == vec![value; count].join(" "), "{found}");
                Ok(())
            },
        )
    };
    let machines = cluster.masters.len() + WORKERS.len();
    all_have(
        "machines.kontiki.dev",
        "observed.version",
        text(&config["spec"]["version"]),
        machines,
    )?;
    let acknowledged = cluster.expected.lock().max_pods.map(|n| n as u64);
    if let Some(max_pods) = acknowledged.or(config["spec"]["kubelet"]["maxPods"].as_u64()) {
        all_have(
            "nodes",
            "capacity.pods",
            &max_pods.to_string(),
            WORKERS.len(),
        )?;
    }
    let generation = config["status"]["ca"]["generation"]
        .as_u64()
        .context("there is no CA")?;
    let before = std::mem::replace(&mut cluster.expected.lock().ca_generation, generation);
    ensure!(generation >= before, "CA {generation} follows {before}");
    Ok(())
}

pub(super) fn check_revocations(cluster: &Cluster<'_>) -> Result<()> {
    let revoked = cluster.expected.lock().revoked_kubeconfigs.clone();
    for master in &cluster.masters {
        let name = &master.name;
        within("the administrator has access", DEADLINE, || {
            ensure!(
                has_access(&cluster.admin.kubeconfig(), master),
                "not at {name}"
            );
            Ok(())
        })?;
        for path in &revoked {
            ensure!(
                !has_access(path, master),
                "{name} accepts the revoked {}",
                path.display()
            );
        }
    }
    Ok(())
}
