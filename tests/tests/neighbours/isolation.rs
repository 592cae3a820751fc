//! The options of volumes, and the ports of the machine.

use std::net::TcpListener;

use anyhow::ensure;

use super::*;

#[test]
fn mount_options_hold_in_the_container() -> Result<()> {
    let (_host, node) = start_node(Launch::default())?;
    // The attempts are the first thing that the container does.
    let script = "/data/d/true || /data/true || echo noexec; touch /data/new || echo ro; grep ' /data ' /proc/mounts";
    for (name, kind, options, mount) in [
        ("host", "hostPath", "ro,noexec,nosuid", json!({})),
        ("local", "local", "ro,noexec,nosuid", json!({})),
        (
            "sub-path",
            "local",
            "ro,noexec,nosuid",
            json!({"subPath": "d"}),
        ),
        (
            "read-only",
            "local",
            "noexec,nosuid",
            json!({"readOnly": true}),
        ),
    ] {
        let dir = node.path(name);
        std::fs::create_dir_all(dir.join("d"))?;
        std::fs::write(dir.join("d/true"), "#!/bin/sh\n")?;
        process::run("chmod", &["-R", "777", &dir.to_string_lossy()])?;
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]});
        let spec = json!({
            kind: {"path": dir}, "mountOptions": [options], "storageClassName": name,
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        });
        apply(
            &node,
            &json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}),
        )?;
        let mut claim = claim(name, "1Gi");
        claim["spec"]["storageClassName"] = name.into();
        apply(&node, &claim)?;
        let mut pod = with_claim(pod(name, script), name);
        pod["spec"]["restartPolicy"] = "Never".into();
        for (field, value) in mount.as_object().into_iter().flatten() {
            pod["spec"]["containers"][0]["volumeMounts"][0][field] = value.clone();
        }
        apply(&node, &pod)?;
        wait_for(
            &node,
            &format!("pod {name}"),
            "{.status.phase}",
            "Succeeded",
        )?;
        let log = node.kubectl(&["logs", name])?;
        let has_line = |text| log.lines().any(|line| line == text);
        ensure!(
            has_line("noexec") && has_line("ro") && log.contains("nosuid"),
            "{name}: {log}"
        );
    }
    Ok(())
}

#[test]
fn host_ports_take_no_port_of_kontiki_or_of_the_host() -> Result<()> {
    let (_host, node) = start_node(Launch::default())?;
    let ssh = TcpListener::bind("0.0.0.0:22")?;
    let with_port = |name: &str, port: u16| {
        let mut pod = pod(name, IDLE);
        pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": port}]);
        pod
    };
    apply(&node, &deployment(&with_port("git", 22)))?;
    wait_for(
        &node,
        "events",
        "{.items[*].message}",
        "listens on 0.0.0.0:22",
    )?;
    apply(&node, &with_port("kubelet", 10250))?;
    wait_for(
        &node,
        "pod kubelet",
        "{.status.message}",
        "port of the kubelet",
    )?;
    let pods = node.kubectl(&["get", "pods", "-l", "app=git", "-o", "name"])?;
    ensure!(pods.lines().count() == 1, "{pods}");
    drop(ssh);
    wait_for(&node, "deployment git", "{.status.readyReplicas}", "1").map(drop)
}
