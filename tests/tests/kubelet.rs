//! Tests of the kubelet with a real containerd in its own network namespace, and an in-memory API
//! server.

mod image_pulls;
// A long-running test of eviction from a worker whose disk fills up.
mod long;
// Snapshots and clones of local volumes.
mod snapshots;
mod user_namespaces;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::catalogue::known;
use kontiki_base::{Metrics, Tasks};
use kontiki_containerd::{Containerd, ContainerdConfig, images, teardown};
use kontiki_host::cgroups::{Cgroups, KernelCgroups};
use kontiki_json::{Value, json};
use kontiki_kubelet::{Kubelet, KubeletConfig};
use kontiki_pki::{Ca, ca::CertificateProfile, tls};
use kontiki_reconcile::fake::FakeApi;
use kontiki_tests::host::{TEST_HOST_IP, TestHost};
use kontiki_tests::wait::until;

const IMAGE: &str = "localhost/busybox:test";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A node with an API server in memory. Dropping it removes everything that it has created.
struct KubeletFixture {
    dir: tempfile::TempDir,
    containerd_config: ContainerdConfig,
    cgroup: String,
    api: FakeApi,
    tokio_runtime: tokio::runtime::Runtime,
    containerd_tasks: Tasks,
    _host: TestHost,
}

impl KubeletFixture {
    fn start() -> Result<KubeletFixture> {
        let host = TestHost::enter_new_network_namespace()?;
        // The runtime's threads are created here, so they are in the test host's network namespace.
        let executor = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        let dir = tempfile::tempdir()?;
        let mut runtime = ContainerdConfig::new(&dir.path().join("data"), &dir.path().join("run"));
        runtime.registries_dir = dir.path().join("registries");
        write_cni_config(&runtime.cni_conf_dir, dir.path())?;
        let containerd_tasks = Tasks::default();
        let cgroup = format!("/{}", host.name());
        let node = KubeletFixture {
            dir,
            containerd_config: runtime,
            cgroup,
            api: FakeApi::default(),
            tokio_runtime: executor,
            containerd_tasks,
            _host: host,
        };
        node.tokio_runtime.block_on(async {
            Containerd::start(node.containerd_config.clone(), &node.containerd_tasks).await?;
            images::ensure_pause_image(&node.containerd_config).await?;
            let archive = build_busybox_image(node.dir.path())?;
            images::import_file(&node.containerd_config, &archive).await?;
            Ok::<(), anyhow::Error>(())
        })?;
        Ok(node)
    }

    /// Starts a kubelet that runs until its tasks are stopped.
    fn start_kubelet(&self) -> Result<Tasks> {
        let ca = Ca::create("test")?;
        let identity = ca.issue(&CertificateProfile::server(
            "node1",
            &["node1".into()],
            &[TEST_HOST_IP.into()],
        ))?;
        let mut config = KubeletConfig::new(
            "node1",
            TEST_HOST_IP.into(),
            // Client certificates are verified with the same CA. No ALPN protocols are offered.
            Arc::new(tls::server(&identity, ca.cert_pem(), &[])?),
        );
        config.root_dir = self.dir.path().join("kubelet");
        config.settings.pod_logs_dir = self.dir.path().join("logs");
        config.cri_socket.clone_from(&self.containerd_config.socket);
        config.settings.cgroup_root.clone_from(&self.cgroup);
        config.listen = (TEST_HOST_IP, 0).into();
        // Disables eviction, because the test machine's disk may be nearly full.
        config.settings.eviction_hard.clear();
        config.settings.pod_pids_limit = Some(200);
        config.settings.image_gc_high_threshold_percent = 100;
        let tasks = Tasks::default();
        self.tokio_runtime.block_on(Kubelet::start(
            config,
            &self.api.informers(&tasks),
            kontiki_kubelet::Host::with_real_kernel(),
            &Metrics::default(),
            &tasks,
        ))?;
        Ok(tasks)
    }

    fn put_pod(&self, name: &str, spec: &Value) {
        let mut spec = spec.clone();
        spec["nodeName"] = "node1".into();
        for c in spec["containers"].as_array_mut().into_iter().flatten() {
            c["image"] = IMAGE.into();
            c["imagePullPolicy"] = "Never".into();
        }
        let pod = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec, "status": {"phase": "Pending"}});
        self.api.put(known::pods(), pod);
    }

    fn pod(&self, name: &str) -> Value {
        self.api
            .object(known::pods(), "default", name)
            .unwrap_or_default()
    }

    /// Waits until a pod matches. Returns it.
    fn wait_for_pod(
        &self,
        name: &str,
        what: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        until(&format!("pod {name} {what}"), WAIT_TIMEOUT, || {
            let pod = self.pod(name);
            if condition(&pod) {
                return Ok(pod);
            }
            let events: Vec<String> = self
                .api
                .objects(known::events())
                .iter()
                .map(|e| {
                    format!(
                        "{} {} {}",
                        e["involvedObject"]["name"], e["reason"], e["message"]
                    )
                })
                .collect();
            bail!("the pod is {pod:#}\nevents:\n{}", events.join("\n"))
        })
    }

    fn wait_for_pod_removal(&self, name: &str) -> Result<()> {
        self.wait_for_pod(name, "was removed", Value::is_null)
            .map(drop)
    }

    fn delete_pod_with_grace_seconds(&self, name: &str, grace_seconds: i64) -> Result<()> {
        let client = kontiki_reconcile::Client::new(self.api.api(), "test");
        let options = kontiki_reconcile::client::DeleteOptions {
            grace_period_seconds: Some(grace_seconds),
            ..kontiki_reconcile::client::DeleteOptions::default()
        };
        Ok(self
            .tokio_runtime
            .block_on(client.delete(known::pods(), "default", name, &options))?)
    }

    fn ctr(&self, args: &[&str]) -> Result<String> {
        let out = Command::new("ctr")
            .arg("--address")
            .arg(&self.containerd_config.socket)
            .args(["--namespace", "k8s.io"])
            .args(args)
            .output()?;
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }
}

impl Drop for KubeletFixture {
    fn drop(&mut self) {
        self.tokio_runtime.block_on(async {
            self.containerd_tasks.stop().await;
            teardown::remove_all(&self.containerd_config, teardown::ImageCleanup::Remove).await;
        });
        let groups = KernelCgroups::default();
        // Killed processes leave their control group after a moment.
        let _ = until("the control groups are removed", WAIT_TIMEOUT, || {
            Ok(Cgroups::remove(&groups, &self.cgroup)?)
        });
    }
}

fn write_cni_config(dir: &Path, data: &Path) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    let list = json!({"cniVersion": "0.4.0", "name": "pods", "plugins": [
        {"type": "bridge", "bridge": "pods0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
         "ipam": {"type": "host-local", "dataDir": data.join("ipam"), "ranges": [[{"subnet": "10.244.0.0/24"}]]}},
        {"type": "portmap", "capabilities": {"portMappings": true}},
    ]});
    Ok(std::fs::write(
        dir.join("10-pods.conflist"),
        list.to_string(),
    )?)
}

/// Builds an image archive with the machine's busybox.
fn build_busybox_image(dir: &Path) -> Result<PathBuf> {
    let root = dir.join("image/root/bin");
    std::fs::create_dir_all(&root)?;
    std::fs::copy("/bin/busybox", root.join("busybox"))
        .context("the test needs Debian's package busybox-static")?;
    for name in [
        "sh", "httpd", "sleep", "cat", "echo", "test", "hostname", "touch", "id",
    ] {
        std::os::unix::fs::symlink("busybox", root.join(name))?;
    }
    let image = dir.join("image");
    let sh = |script: &str| -> Result<String> {
        let out = Command::new("sh")
            .args(["-ec", script])
            .current_dir(&image)
            .output()?;
        ensure!(
            out.status.success(),
            "{script}: {}",
            String::from_utf8_lossy(&out.stderr)
        );
        Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
    };
    let digest = sh("tar -C root -cf layer.tar . && sha256sum layer.tar | cut -d' ' -f1")?;
    let arch = kontiki_base::Architecture::CURRENT.name();
    let config = json!({"architecture": arch, "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["/bin/sh"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]}});
    std::fs::write(image.join("config.json"), config.to_string())?;
    let manifest = json!([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]);
    std::fs::write(image.join("manifest.json"), manifest.to_string())?;
    sh("tar -cf ../busybox.tar config.json manifest.json layer.tar")?;
    Ok(dir.join("busybox.tar"))
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    conditions.is_some_and(|all| {
        all.iter()
            .any(|c| c["type"] == "Ready" && c["status"] == "True")
    })
}

fn http_get(address: &str) -> Result<String> {
    use std::io::{Read, Write};
    let mut s = std::net::TcpStream::connect(address)?;
    s.set_read_timeout(Some(Duration::from_secs(5)))?;
    s.write_all(b"GET /greeting HTTP/1.0\r\n\r\n")?;
    let mut out = String::new();
    s.read_to_string(&mut out)?;
    Ok(out)
}

fn web_pod_spec() -> Value {
    json!({
        "terminationGracePeriodSeconds": 1,
        "volumes": [
            {"name": "site", "configMap": {"name": "site"}},
            {"name": "scratch", "emptyDir": {"medium": "Memory"}},
            {"name": "keys", "secret": {"secretName": "keys", "defaultMode": 256}},
        ],
        "initContainers": [],
        "containers": [{
            "name": "web",
            "command": ["sh", "-c", "echo hello $(WHO) $SECRET; touch /scratch/up/x; exec httpd -f -p 8080 -h /site"],
            "env": [
                {"name": "WHO", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "SECRET", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "word"}}},
            ],
            "ports": [{"name": "http", "containerPort": 8080}],
            "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}},
            "readinessProbe": {"httpGet": {"port": "http", "path": "/greeting"}, "periodSeconds": 1},
            "livenessProbe": {"exec": {"command": ["test", "-e", "/scratch/up/x"]}, "periodSeconds": 1},
            "volumeMounts": [
                {"name": "site", "mountPath": "/site"},
                {"name": "scratch", "mountPath": "/scratch/up", "subPath": "made"},
                {"name": "keys", "mountPath": "/keys"},
            ],
        }],
    })
}

fn put_web_config_and_secret(node: &KubeletFixture) {
    let meta = |name: &str| json!({"name": name, "namespace": "default"});
    node.api.put(
        known::configmaps(),
        json!({"metadata": meta("site"), "data": {"greeting": "good day"}}),
    );
    node.api.put(
        known::secrets(),
        json!({"metadata": meta("keys"), "data": {"word": "c2VzYW1l"}}),
    );
}

#[test]
fn pods_run_with_containerd() -> Result<()> {
    let node = KubeletFixture::start()?;
    put_web_config_and_secret(&node);
    let kubelet = node.start_kubelet()?;
    a_web_server_becomes_ready(&node)?;
    exit_codes_and_termination_messages_are_reported(&node)?;
    exits_are_noticed_by_events(&node)?;
    kernel_settings_are_read_only(&node)?;
    low_ports_and_ping_need_no_privileges(&node)?;
    failed_containers_are_restarted(&node)?;
    a_running_pod_is_resized_and_has_an_image_volume(&node)?;
    image_pulls::images_are_pulled(&node)?;
    image_pulls::images_are_verified_and_pulled_from_mirrors(&node)?;
    user_namespaces::root_of_a_pod_is_not_root_of_the_node(&node)?;
    let kubelet = pods_survive_a_restart_of_the_kubelet(&node, &kubelet)?;
    deleted_pods_leave_nothing(&node)?;
    node.tokio_runtime.block_on(kubelet.stop());
    Ok(())
}

fn a_web_server_becomes_ready(node: &KubeletFixture) -> Result<()> {
    node.put_pod("web", &web_pod_spec());
    let pod = node.wait_for_pod("web", "became ready", is_ready)?;
    ensure!(
        pod["status"]["phase"] == "Running" && pod["status"]["qosClass"] == "Guaranteed",
        "{pod:#}"
    );
    let ip = pod["status"]["podIP"]
        .as_str()
        .context("it has an address")?;
    let answer = http_get(&format!("{ip}:8080"))?;
    ensure!(answer.ends_with("good day"), "{answer}");
    let volumes = node.dir.path().join("kubelet/pods");
    let mode = std::fs::metadata(volumes)?.permissions().mode();
    ensure!(
        mode & 0o007 == 0,
        "users of the machine can read volumes: {mode:o}"
    );
    let uid = pod["metadata"]["uid"]
        .as_str()
        .context("the pod has no uid")?;
    let log = node
        .dir
        .path()
        .join(format!("logs/default_web_{uid}/web/0.log"));
    let log = std::fs::read_to_string(log)?;
    ensure!(log.contains("stdout F hello web sesame"), "{log}");
    Ok(())
}

fn exit_codes_and_termination_messages_are_reported(node: &KubeletFixture) -> Result<()> {
    let container = |script: &str| json!({"name": "c", "command": ["sh", "-c", script]});
    let bad = container("echo -n farewell > /dev/termination-log; exit 3");
    node.put_pod(
        "bad",
        &json!({"restartPolicy": "Never", "containers": [bad]}),
    );
    node.put_pod(
        "good",
        &json!({"restartPolicy": "OnFailure", "containers": [container("exit 0")]}),
    );
    let pod = node.wait_for_pod("bad", "failed", |p| p["status"]["phase"] == "Failed")?;
    let end = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
    ensure!(
        end["exitCode"] == 3 && end["message"] == "farewell" && end["reason"] == "Error",
        "{end:#}"
    );
    node.wait_for_pod("good", "succeeded", |p| p["status"]["phase"] == "Succeeded")?;
    Ok(())
}

/// Without containerd's events each exit would be noticed by the periodic relist, up to 15 seconds
/// later: six such delays exceed `WAIT_TIMEOUT`.
fn exits_are_noticed_by_events(node: &KubeletFixture) -> Result<()> {
    let step = |name: String| json!({"name": name, "image": IMAGE, "imagePullPolicy": "Never", "command": ["test", "1"]});
    let steps: Vec<Value> = (0..5).map(|n| step(format!("step{n}"))).collect();
    let main = json!({"name": "c", "command": ["test", "1"]});
    node.put_pod(
        "steps",
        &json!({"restartPolicy": "Never", "initContainers": steps, "containers": [main]}),
    );
    node.wait_for_pod("steps", "succeeded", |p| {
        p["status"]["phase"] == "Succeeded"
    })?;
    node.delete_pod_with_grace_seconds("steps", 1)?;
    node.wait_for_pod_removal("steps")
}

fn kernel_settings_are_read_only(node: &KubeletFixture) -> Result<()> {
    // The script writes back the current value, so the host is unchanged even if the file is
    // writable.
    let write = "f=/proc/sys/kernel/core_pattern; v=$(cat $f); test -n \"$v\" && ! echo \"$v\" > $f && ! test -s /proc/keys";
    let container = json!({"name": "c", "command": ["sh", "-c", write]});
    node.put_pod(
        "writer",
        &json!({"restartPolicy": "Never", "containers": [container]}),
    );
    node.wait_for_pod("writer", "was refused", |p| {
        p["status"]["phase"] == "Succeeded"
    })?;
    node.delete_pod_with_grace_seconds("writer", 1)?;
    node.wait_for_pod_removal("writer")
}

fn low_ports_and_ping_need_no_privileges(node: &KubeletFixture) -> Result<()> {
    // httpd binds its port before it goes to the background.
    let script =
        "httpd -p 80 && set -- $(cat /proc/sys/net/ipv4/ping_group_range) && test $2 -gt 1000";
    let context = json!({"runAsUser": 1000, "capabilities": {"drop": ["ALL"]}});
    let container =
        json!({"name": "c", "command": ["sh", "-c", script], "securityContext": context});
    node.put_pod(
        "unprivileged",
        &json!({"restartPolicy": "Never", "containers": [container]}),
    );
    let pod = node.wait_for_pod("unprivileged", "has ended", |p| {
        p["status"]["phase"] == "Succeeded" || p["status"]["phase"] == "Failed"
    })?;
    ensure!(pod["status"]["phase"] == "Succeeded", "{pod:#}");
    node.delete_pod_with_grace_seconds("unprivileged", 1)?;
    node.wait_for_pod_removal("unprivileged")
}

fn failed_containers_are_restarted(node: &KubeletFixture) -> Result<()> {
    let crash = json!({"name": "c", "command": ["sh", "-c", "exit 1"]});
    node.put_pod("crash", &json!({"containers": [crash]}));
    let unhealthy = json!({
        "name": "c", "command": ["sleep", "1000"],
        "livenessProbe": {"exec": {"command": ["test", "-e", "/nope"]}, "periodSeconds": 1, "failureThreshold": 1},
    });
    node.put_pod(
        "unhealthy",
        &json!({"terminationGracePeriodSeconds": 1, "containers": [unhealthy]}),
    );
    let missing = json!({"name": "c", "env": [{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "no", "key": "k"}}}]});
    node.put_pod(
        "missing",
        &json!({"terminationGracePeriodSeconds": 1, "containers": [missing]}),
    );
    let status = |p: &Value| p["status"]["containerStatuses"][0].clone();
    node.wait_for_pod("crash", "was in backoff", |p| {
        status(p)["state"]["waiting"]["reason"] == "CrashLoopBackOff"
    })?;
    node.wait_for_pod("unhealthy", "was restarted", |p| {
        status(p)["restartCount"].as_u64() > Some(0)
    })?;
    node.wait_for_pod("missing", "reported the error", |p| {
        status(p)["state"]["waiting"]["reason"] == "CreateContainerConfigError"
    })?;
    for name in ["crash", "unhealthy", "missing"] {
        node.delete_pod_with_grace_seconds(name, 1)?;
    }
    for name in ["crash", "unhealthy", "missing"] {
        node.wait_for_pod_removal(name)?;
    }
    Ok(())
}

/// The kernel's memory limit of a pod's only container.
fn memory_limit(node: &KubeletFixture, pod: &Value) -> Result<String> {
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    let uid = text(&pod["metadata"]["uid"]);
    let id = text(&pod["status"]["containerStatuses"][0]["containerID"]);
    let id = id.trim_start_matches("containerd://");
    let group = format!("{}/kubepods/pod{uid}/{id}", node.cgroup);
    let files = [
        format!("/sys/fs/cgroup/memory{group}/memory.limit_in_bytes"),
        format!("/sys/fs/cgroup{group}/memory.max"),
    ];
    let read = files.iter().find_map(|f| std::fs::read_to_string(f).ok());
    Ok(read.context(group)?.trim().to_owned())
}

fn a_running_pod_is_resized_and_has_an_image_volume(node: &KubeletFixture) -> Result<()> {
    let limits = |memory: &str| json!({"limits": {"cpu": "100m", "memory": memory}});
    let container = json!({
        "name": "c", "command": ["sh", "-c", "test -L /files/bin/sh && ! touch /files/x && exec sleep 1000"],
        "resources": limits("64Mi"), "volumeMounts": [{"name": "files", "mountPath": "/files"}],
    });
    let volume = json!({"name": "files", "image": {"reference": IMAGE, "pullPolicy": "Never"}});
    let spec =
        json!({"terminationGracePeriodSeconds": 1, "volumes": [volume], "containers": [container]});
    node.put_pod("resized", &spec);
    let mut pod = node.wait_for_pod("resized", "became ready", is_ready)?;
    ensure!(memory_limit(node, &pod)? == (64 << 20).to_string());
    pod["spec"]["containers"][0]["resources"] = limits("96Mi");
    node.api.put(known::pods(), pod);
    let pod = node.wait_for_pod("resized", "got more memory", |p| {
        let resources = &p["status"]["containerStatuses"][0]["resources"];
        resources["limits"]["memory"] == "96Mi" && is_ready(p)
    })?;
    ensure!(memory_limit(node, &pod)? == (96 << 20).to_string());
    ensure!(pod["status"]["containerStatuses"][0]["restartCount"] == 0);
    node.delete_pod_with_grace_seconds("resized", 1)?;
    node.wait_for_pod_removal("resized")?;
    let snapshots = node.ctr(&["snapshots", "ls"])?;
    ensure!(!snapshots.contains("kubelet-"), "{snapshots}");
    Ok(())
}

fn pods_survive_a_restart_of_the_kubelet(node: &KubeletFixture, kubelet: &Tasks) -> Result<Tasks> {
    let id = |p: &Value| p["status"]["containerStatuses"][0]["containerID"].clone();
    let before = id(&node.pod("web"));
    node.tokio_runtime.block_on(kubelet.stop());
    let address = node.pod("web")["status"]["podIP"]
        .as_str()
        .context("it has an address")?
        .to_owned();
    ensure!(
        http_get(&format!("{address}:8080"))?.ends_with("good day"),
        "no response without a kubelet"
    );
    // A pod that is deleted while the kubelet is down is terminated after the restart.
    node.put_pod("orphan", &json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "command": ["sleep", "1000"]}]}));
    let kubelet = node.start_kubelet()?;
    node.wait_for_pod("orphan", "became ready", is_ready)?;
    node.tokio_runtime.block_on(kubelet.stop());
    node.api.remove(known::pods(), "default", "orphan");
    let kubelet = node.start_kubelet()?;
    node.put_pod("later", &json!({"restartPolicy": "Never", "containers": [{"name": "c", "command": ["sh", "-c", "exit 0"]}]}));
    node.wait_for_pod("later", "succeeded", |p| {
        p["status"]["phase"] == "Succeeded"
    })?;
    let pod = node.wait_for_pod("web", "is ready", is_ready)?;
    ensure!(
        id(&pod) == before && pod["status"]["containerStatuses"][0]["restartCount"] == 0,
        "{pod:#}"
    );
    Ok(kubelet)
}

fn deleted_pods_leave_nothing(node: &KubeletFixture) -> Result<()> {
    for name in ["web", "bad", "good", "later"] {
        node.delete_pod_with_grace_seconds(name, 1)?;
    }
    for name in ["web", "bad", "good", "later"] {
        node.wait_for_pod_removal(name)?;
    }
    until("everything is removed", WAIT_TIMEOUT, || {
        let containers = node.ctr(&["containers", "ls", "-q"])?;
        let groups = KernelCgroups::default();
        let pods = format!("{}/kubepods", node.cgroup);
        let pod_cgroups: Vec<String> = ["", "/burstable", "/besteffort"]
            .iter()
            .flat_map(|class| Cgroups::children(&groups, &format!("{pods}{class}")))
            .filter(|g| g.starts_with("pod"))
            .collect();
        let files = |dir: &str| std::fs::read_dir(node.dir.path().join(dir)).map(Iterator::count);
        let (dirs, logs) = (files("kubelet/pods")?, files("logs")?);
        let is_clean =
            containers.trim().is_empty() && pod_cgroups.is_empty() && dirs == 0 && logs == 0;
        ensure!(
            is_clean,
            "left: {containers} {pod_cgroups:?} {dirs} directories {logs} logs"
        );
        Ok(())
    })
}
