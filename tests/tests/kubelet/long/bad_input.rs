//! Kubelet test with a real containerd and an in-memory API: the status of a pod that misbehaves or
//! cannot run names the cause, and another pod is not affected.

use anyhow::{Result, ensure};
use kontiki_api::catalogue::known;
use kontiki_api::object::text;
use kontiki_json::{Map, Value, json};
use kontiki_tests::wait::until;

use crate::kubelet::{
    IMAGE, KubeletFixture, WAIT_TIMEOUT, is_ready, put_web_config_and_secret, web_pod_spec,
};

/// The spec of a pod that runs a script once, with the volume `v` at `/v`.
fn one_shot_spec(script: &str, mut volume: Value) -> Value {
    volume["name"] = "v".into();
    let container = json!({
        "name": "c", "command": ["sh", "-c", script], "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [volume]})
}

/// Waits until a field of the status of a pod's container contains a text.
fn wait_for(node: &KubeletFixture, pod: &str, field: &[&str], expected: &str) -> Result<()> {
    let has_text = |p: &Value| text(&p["status"]["containerStatuses"][0], field).contains(expected);
    node.wait_for_pod(pod, expected, has_text).map(drop)
}

fn put_bad_pods(node: &KubeletFixture) {
    let scratch = || json!({"emptyDir": {}});
    let mut missing = one_shot_spec("", scratch());
    missing["containers"][0]["command"] = json!(["/no/such/program"]);
    node.put_pod("no-program", &missing);

    let mut greedy = one_shot_spec("a=x; while test 1; do a=$a$a; done", scratch());
    greedy["restartPolicy"] = "Always".into();
    greedy["containers"][0]["resources"] = json!({"limits": {"memory": "32Mi"}});
    node.put_pod("out-of-memory", &greedy);

    // The loop has an end, in case the limit of processes fails.
    let forks = "for i in $(busybox seq 1000); do sleep 1000 & done";
    node.put_pod("fork-bomb", &one_shot_spec(forks, scratch()));

    let mut escape = one_shot_spec("cat /v/passwd", scratch());
    let link = json!({"name": "link", "image": IMAGE, "imagePullPolicy": "Never", "command": ["busybox", "ln", "-s", "/etc", "/v/out"],
        "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    escape["initContainers"] = json!([link]);
    escape["containers"][0]["volumeMounts"][0]["subPath"] = "out".into();
    node.put_pod("symlink", &escape);

    let keys: Map = (0..10_000)
        .map(|n| (format!("key{n}"), "x".into()))
        .collect();
    let metadata = json!({"namespace": "default", "name": "large"});
    node.api.put(
        known::configmaps(),
        json!({"metadata": metadata, "data": keys}),
    );
    let count = "set -- /v/*; echo $# files >/dev/termination-log";
    node.put_pod(
        "many-files",
        &one_shot_spec(count, json!({"configMap": {"name": "large"}})),
    );

    let missing_dir = json!({"path": node.dir.path().join("gone"), "type": "Directory"});
    node.put_pod(
        "no-volume",
        &one_shot_spec("", json!({"hostPath": missing_dir})),
    );
}

#[test]
fn the_status_of_a_bad_pod_names_the_cause_and_another_pod_keeps_running() -> Result<()> {
    let node = KubeletFixture::start()?;
    put_web_config_and_secret(&node);
    let kubelet = node.start_kubelet()?;
    node.put_pod("web", &web_pod_spec());
    node.wait_for_pod("web", "became ready", is_ready)?;
    put_bad_pods(&node);
    let terminated_field = |field| ["state", "terminated", field];
    wait_for(
        &node,
        "no-program",
        &terminated_field("reason"),
        "StartError",
    )?;
    wait_for(
        &node,
        "fork-bomb",
        &terminated_field("message"),
        "can't fork",
    )?;
    wait_for(
        &node,
        "many-files",
        &terminated_field("message"),
        "10000 files",
    )?;
    wait_for(
        &node,
        "symlink",
        &["state", "waiting", "message"],
        "failed to prepare subPath",
    )?;
    wait_for(
        &node,
        "out-of-memory",
        &["lastState", "terminated", "reason"],
        "OOMKilled",
    )?;
    wait_for(
        &node,
        "out-of-memory",
        &["state", "waiting", "reason"],
        "CrashLoopBackOff",
    )?;
    until("the missing volume is reported", WAIT_TIMEOUT, || {
        let is_report =
            |e: &Value| e["involvedObject"]["name"] == "no-volume" && e["reason"] == "FailedMount";
        ensure!(node.api.objects(known::events()).iter().any(is_report));
        Ok(())
    })?;
    let web = node.wait_for_pod("web", "is ready", is_ready)?;
    ensure!(
        web["status"]["containerStatuses"][0]["restartCount"] == 0,
        "{web:#}"
    );
    for pod in node.api.objects(known::pods()) {
        let name = text(&pod, &["metadata", "name"]);
        node.delete_pod_with_grace_seconds(name, 1)?;
        node.wait_for_pod_removal(name)?;
    }
    let pods_dir = node.dir.path().join("kubelet/pods");
    until("the directories are removed", WAIT_TIMEOUT, || {
        ensure!(std::fs::read_dir(&pods_dir)?.next().is_none());
        Ok(())
    })?;
    node.tokio_runtime.block_on(kubelet.stop());
    Ok(())
}
