//! Cluster tests of a worker that shares its machine with a firewall and with add-ons.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::lab::TestLab;
use kontiki_tests::{process, wait};

const DEADLINE: Duration = Duration::from_secs(60);
/// Shorter than the periodic check of all rules.
const RESTORE_DEADLINE: Duration = Duration::from_secs(10);

fn on(lab: &TestLab, node: &str, script: &str) -> Result<String> {
    let program = process::kontiki_path()?;
    let script = format!("kontiki() {{ '{}' \"$@\"; }}; {script}", program.display());
    lab.run_subcommand("exec", &[node, "--", "sh", "-ec", &script])
}

fn start_with_pod(spec: &Value) -> Result<TestLab> {
    let image = xtask::artefacts::web_image()?;
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    on(
        &lab,
        "worker-1",
        &format!("gzip -1 <{image} >/var/web.tgz; kontiki image import /var/web.tgz"),
    )?;
    let overrides = json!({"spec": spec}).to_string();
    wait::until("the pod is accepted", DEADLINE, || {
        lab.kubectl(&[
            "run",
            "web",
            "--image=nginx:stable",
            "--overrides",
            &overrides,
        ])
    })?;
    lab.kubectl(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"])?;
    Ok(lab)
}

/// Waits until `kubectl get` prints a text.
fn expect_object(lab: &TestLab, object: &str, expected: &str) -> Result<()> {
    let args = Vec::from_iter(["get"].into_iter().chain(object.split(' ')));
    let api = lab.observer();
    api.wait_for(&args, DEADLINE, |text| text.contains(expected))
        .map(drop)
}

fn expect_text(expected: &str, read: impl Fn() -> Result<String>) -> Result<()> {
    wait::until(expected, DEADLINE, || {
        let text = read()?;
        ensure!(text.contains(expected), "{text}");
        Ok(())
    })
}

#[test]
fn pods_work_behind_a_firewall_and_after_its_reload() -> Result<()> {
    let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
    let lab = start_with_pod(
        &json!({"containers": [{"name": "web", "image": "nginx:stable", "ports": ports}]}),
    )?;
    lab.kubectl(&["expose", "pod", "web"])?;
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "all"}, "spec": {"podSelector": {}, "ingress": [{}]}});
    let file = lab.path().join("policy.json").display().to_string();
    std::fs::write(&file, policy.to_string())?;
    lab.kubectl(&["create", "-f", &file])?;
    let check = || {
        on(
            &lab,
            "worker-1",
            "for t in network network-policy; do nft list chain ip kontiki-$t postrouting | grep -q 'masq\\|jump'; done; nft list table bridge kontiki-sources",
        )?;
        on(
            &lab,
            "master-1",
            "curl -fsS --noproxy '*' -m 2 http://192.0.2.51:8080",
        )?;
        lab.kubectl(&[
            "exec",
            "web",
            "--",
            "timeout",
            "2",
            "wget",
            "-qO-",
            "http://web.default",
        ])
    };
    wait::until("the pod answers", DEADLINE, check)?;

    let firewall = "iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT; iptables -A INPUT -i lo -j ACCEPT
        iptables -P INPUT DROP; iptables -P FORWARD DROP";
    let flush_own_tables =
        "for t in network network-policy proxy; do nft flush table ip kontiki-$t; done";
    for script in [
        firewall,
        flush_own_tables,
        &format!("nft flush ruleset; {firewall}"),
        "iptables -F KONTIKI-FORWARD",
        "nft flush table ip kontiki-host-ports",
        "iptables-legacy -P FORWARD DROP",
        "echo 0 >/proc/sys/net/ipv4/ip_forward",
        "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables",
        "ip address flush kontiki0",
        "ip link set kontiki0 down",
        "ip link delete kontiki0",
    ] {
        on(&lab, "worker-1", script)?;
        wait::until(script, RESTORE_DEADLINE, check)?;
    }

    // A saved rule set has outdated copies of the tables, which are marked here.
    for table in [
        "ip kontiki-proxy",
        "ip kontiki-network",
        "ip kontiki-network-policy",
        "ip kontiki-host-ports",
        "bridge kontiki-sources",
    ] {
        let reload = format!(
            "rules=$(nft list table {table} | sed 's/policy accept;/& meta mark 0x777 counter;/')
            echo \"delete table {table}; $rules\" | nft -f -"
        );
        on(&lab, "worker-1", &reload)?;
        wait::until(table, RESTORE_DEADLINE, || {
            let rules = on(&lab, "worker-1", &format!("nft list table {table}"))?;
            ensure!(!rules.contains("0x00000777"));
            Ok(())
        })?;
    }
    on(
        &lab,
        "worker-1",
        "ip route flush proto 107; rm /etc/cni/net.d/*",
    )?;
    wait::until(
        "routes and configuration are back",
        RESTORE_DEADLINE,
        || {
            on(
                &lab,
                "worker-1",
                "ip route | grep 'proto 107'; ls /etc/cni/net.d/*",
            )
        },
    )?;

    // Each change of iptables starts a check.
    let conditions = "node/worker-1 -o=jsonpath={.status.conditions}";
    let take_link = "link delete kontiki-vxlan\nlink add kontiki-vxlan type bridge";
    wait::until("the tunnel is replaced", DEADLINE, || {
        on(
            &lab,
            "worker-1",
            &format!("echo '{take_link}' | ip -batch -"),
        )
    })?;
    expect_object(&lab, conditions, "PodNetworkNotReady")?;
    on(&lab, "worker-1", "ip link delete kontiki-vxlan")?;
    on(
        &lab,
        "worker-1",
        "nft 'add table inet own; add chain inet own f { type filter hook forward priority 0; policy drop; }'; iptables -F FORWARD",
    )?;
    expect_object(&lab, conditions, "`inet own` drops forwarded packets")?;
    on(
        &lab,
        "worker-1",
        "nft 'delete table inet own; add table inet own; add chain inet own i { type filter hook input priority 0; }; add rule inet own i ct state established accept; add rule inet own i iif lo accept; add rule inet own i counter drop'; iptables -F FORWARD",
    )?;
    expect_object(&lab, conditions, "`inet own` drops incoming packets")?;
    on(
        &lab,
        "worker-1",
        "nft delete table inet own; iptables -F FORWARD",
    )?;
    lab.observer()
        .until("the condition is gone", DEADLINE, |api| {
            let all = api.read_line(&format!("get {conditions}"))?;
            ensure!(!all.contains("FirewallBlocksPods") && !all.contains("PodNetworkNotReady"));
            Ok(())
        })
}

#[test]
fn pods_restart_when_their_network_was_turned_off() -> Result<()> {
    let lab = start_with_pod(&json!({}))?;
    let restart_with = |cni| {
        let patch = json!({"spec": {"network": {"cni": cni}}}).to_string();
        wait::until("the patch", DEADLINE, || {
            lab.kubectl(&[
                "patch",
                "clusterconfig/cluster",
                "--type=merge",
                "-p",
                &patch,
            ])
        })
    };
    let api = lab.observer();
    let pod_ip = || api.read_line("get pod/web -o=jsonpath={.status.podIP}");
    restart_with("none")?;
    let ready = "pod/web -o=jsonpath={.status.containerStatuses[0].ready}";
    expect_object(&lab, ready, "false")?;
    restart_with("kontiki")?;
    wait::until("the pod answers", DEADLINE, || {
        let get = format!("curl -fsS --noproxy '*' -m 1 http://{}", pod_ip()?);
        on(&lab, "worker-1", &get).map(drop)
    })
}

#[test]
fn a_pod_finds_an_imported_image_by_its_digest() -> Result<()> {
    let lab = start_with_pod(&json!({}))?;
    let record = on(&lab, "worker-1", "cat /var/lib/kontiki/imported-images/*")?;
    ensure!(record.contains("nginx:stable@sha256:"), "{record}");
    lab.kubectl(&["run", "pinned", "--image", record.trim()])?;
    lab.kubectl(&[
        "wait",
        "--for=condition=Ready",
        "pod/pinned",
        "--timeout=60s",
    ])?;
    Ok(())
}

#[test]
fn a_node_has_what_add_ons_read() -> Result<()> {
    let lab = start_with_pod(&json!({
        "volumes": [
            {"name": "logs", "hostPath": {"path": "/var/log"}},
            {"name": "cri", "hostPath": {"path": "/run/containerd/containerd.sock", "type": "Socket"}},
        ],
        "containers": [{
            "name": "c", "image": "nginx:stable", "resources": {"limits": {"memory": "32Mi"}},
            "command": ["sh", "-c", "echo a line; until [ -e /grow ]; do sleep 1; done; a=a; while :; do a=$a$a; done"],
            "volumeMounts": [{"name": "logs", "mountPath": "/var/log"}, {"name": "cri", "mountPath": "/cri"}],
        }],
    }))?;
    let in_pod = |script| lab.kubectl(&["exec", "web", "--", "sh", "-c", script]);
    expect_text("stdout F a line", || {
        in_pod("cat /var/log/containers/web_default_c-*.log")
    })?;
    let kubelet = |path| {
        lab.kubectl(&[
            "get",
            "--raw",
            &format!("/api/v1/nodes/worker-1/proxy/{path}"),
        ])
    };
    expect_text("kubelet_node_name{node=\"worker-1\"} 1", || {
        kubelet("metrics")
    })?;
    expect_text("image=\"nginx:stable\"", || kubelet("metrics/cadvisor"))?;
    on(
        &lab,
        "worker-1",
        "curl -ksSI --http2 --noproxy '*' https://192.0.2.51:10250/healthz",
    )?;
    expect_text("invalid timeout", || {
        on(
            &lab,
            "master-1",
            "curl -ks --noproxy '*' https://192.0.2.11:6443/version?timeout=soon",
        )
    })?;
    let _ends_with_the_container = in_pod(": >/grow");
    expect_object(&lab, "events", "ran out of memory")?;
    ensure!(on(&lab, "worker-1", "kontiki image remove nginx:stable").is_err());
    lab.kubectl(&["delete", "pod/web", "--grace-period=1"])?;
    let images = wait::until("the image is unused", DEADLINE, || {
        on(
            &lab,
            "worker-1",
            "kontiki image remove nginx:stable; kontiki image list",
        )
    })?;
    ensure!(!images.contains("nginx"), "{images}");
    Ok(())
}

#[test]
fn the_kubelets_directory_is_at_its_usual_path_until_the_node_is_down() -> Result<()> {
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let lab = start_with_pod(&json!({
        "volumes": [
            {"name": "root", "hostPath": {"path": "/"}},
            {"name": "kubelet", "hostPath": {"path": "/var/lib/kubelet", "type": "Directory"}},
            {"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}},
        ],
        "containers": [{
            "name": "c", "image": "nginx:stable", "securityContext": {"privileged": true},
            "volumeMounts": [
                {"name": "root", "mountPath": "/host", "mountPropagation": "HostToContainer"},
                {"name": "kubelet", "mountPath": "/kubelet", "mountPropagation": "Bidirectional"},
                {"name": "data", "mountPath": "/data"},
            ],
        }],
    }))?;
    let in_pod = |script: &str| lab.kubectl(&["exec", "web", "--", "sh", "-ec", script]);
    in_pod("echo kept >/data/file")?;
    in_pod("cd /kubelet/plugins; busybox mkdir a; busybox mount -t tmpfs x a; : >a/file")?;
    let files = "plugins/a/file pods/*/volumes/kubernetes.io~local-volume/pvc-*/file";
    let processes = "pgrep -cf '^kubelet --root-dir=/var/lib/kubelet$'";
    let on_worker = |script: &str| on(&lab, "worker-1", script);
    in_pod(&format!("cd /host/var/lib/kubelet; cat {files}"))?;
    on_worker(&format!("cd /var/lib/kubelet; cat {files}"))?;
    on_worker(&format!("ls /var/run/netns/cni-*; test $({processes}) = 1"))?;
    on_worker("! grep kontiki/kubelet/ /proc/mounts")?;
    // The lab starts the agent of a member again. Its nodes share the machine's cgroups.
    on_worker("rm /var/lib/kontiki/cluster.json")?;
    on_worker("kontiki down --kubelet-cgroup-root /unused --node-ip 192.0.2.51")?;
    on_worker(&format!(
        "test ! -e /var/lib/kubelet; test -z \"$(ls /var/run/netns)\"; ! {processes}"
    ))?;
    Ok(())
}

#[test]
fn a_pod_cannot_use_other_addresses_than_its_own() -> Result<()> {
    let capabilities = json!({"capabilities": {"add": ["NET_ADMIN"]}});
    let lab = start_with_pod(
        &json!({"containers": [{"name": "web", "image": "nginx:stable", "securityContext": capabilities}]}),
    )?;
    let in_pod = |script| lab.kubectl(&["exec", "web", "--", "sh", "-ec", script]);
    let own = lab.kubectl(&["get", "pod/web", "-o=jsonpath={.status.podIP}"])?;
    let get = |ip: &str| {
        on(
            &lab,
            "worker-1",
            &format!("ip neighbour flush all; curl -fsS --noproxy '*' -m 1 http://{ip}"),
        )
    };
    in_pod("busybox ip address add 10.244.0.99/24 dev eth0")?;
    wait::until("the pod answers", DEADLINE, || get(&own))?;
    ensure!(get("10.244.0.99").is_err());
    let neighbour = on(&lab, "worker-1", "ip neighbour show 10.244.0.99")?;
    ensure!(
        neighbour.contains("kontiki0") && !neighbour.contains("lladdr"),
        "{neighbour}"
    );
    in_pod("busybox ip link set eth0 address 02:00:00:00:00:01")?;
    ensure!(get(&own).is_err());
    Ok(())
}

#[test]
fn programs_of_the_host_keep_their_ports_and_stop_no_other_component() -> Result<()> {
    let lab = start_with_pod(&json!({}))?;
    lab.kubectl(&["expose", "pod", "web", "--port=80"])?;
    let on_worker = |script: &str| on(&lab, "worker-1", script);
    on_worker("echo 'proxy: {healthzBindAddress: 0.0.0.0:9100}' >/etc/kontiki/config.yaml")?;
    on_worker("busybox httpd -p 9100 -h /etc/kontiki </dev/null >/dev/null 2>&1")?;
    lab.run_subcommand("restart", &["worker-1"])?;
    let node = || lab.kubectl(&["get", "node/worker-1", "-o=json"]);
    expect_object(
        &lab,
        "node/worker-1 -o=json",
        "set --proxy-healthz-bind-address",
    )?;
    let status = on(&lab, "master-1", "kontiki status").expect_err("a component has failed");
    ensure!(
        format!("{status:#}").contains("ServiceProxyPortInUse"),
        "{status:#}"
    );
    let get = [
        "exec",
        "web",
        "--",
        "timeout",
        "2",
        "wget",
        "-qO-",
        "http://web.default",
    ];
    wait::until("the Service answers", DEADLINE, || lab.kubectl(&get))?;

    expect_object(&lab, "node/worker-1 -o=json", r#"listening-ports": "9100"#)?;
    lab.kubectl(&["create", "service", "loadbalancer", "thief", "--tcp=9100"])?;
    expect_object(&lab, "events", "a program of a host")?;

    // Without its own proxy, the node needs no port, rejects Services, and still resolves names.
    on_worker("echo 'proxy: {mode: none}' >/etc/kontiki/config.yaml")?;
    lab.run_subcommand("restart", &["worker-1"])?;
    wait::until("the Service is refused", DEADLINE, || {
        let refused = lab.kubectl(&get).err().map(|e| format!("{e:#}"));
        let is_refused = |text: &String| text.contains("(10.") && text.contains("refused");
        ensure!(refused.as_ref().is_some_and(is_refused), "{refused:?}");
        ensure!(!node()?.contains("ComponentFailed"));
        Ok(())
    })?;
    ensure!(!on_worker("ss -ltn")?.contains(":10256"));
    Ok(())
}
