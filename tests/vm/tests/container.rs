//! The container image: under Podman on this machine, and with cgroup v2 in a virtual machine.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_host::testing::NetworkNamespace;
use kontiki_image::oci::{COMPOSE_FILE, COMPOSE_TEXT, CONTAINER_IMAGE_FILE, CONTAINER_IMAGE_NAME};
use kontiki_vm::DebianVm;
use kontiki_vm::node_vm::{self, Lan, Server};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(240);
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../manifests/nginx.yaml");
/// The limits are low, for machines on which root cannot raise them.
const CONTAINERS_CONF: &str = r#"
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
tmp_dir = "DIR/tmp"
[network]
network_backend = "netavark"
network_config_dir = "DIR/networks"
"#;
const STORAGE_CONF: &str = r#"
[storage]
driver = "overlay"
graphroot = "DIR/storage"
runroot = "DIR/run"
"#;

/// Podman with storage of its own, in a network namespace without a default route.
struct Engine {
    network: NetworkNamespace,
    dir: TempDir,
    kontiki: PathBuf,
}

impl Engine {
    fn with_image() -> Result<Engine> {
        let engine = Engine {
            network: NetworkNamespace::new("podman"),
            dir: tempfile::tempdir()?,
            kontiki: kontiki_vm::find_workspace_program("kontiki")?,
        };
        let dir = engine.dir.path();
        for (name, text) in [
            ("containers.conf", CONTAINERS_CONF),
            ("storage.conf", STORAGE_CONF),
        ] {
            std::fs::write(dir.join(name), text.replace("DIR", &dir.to_string_lossy()))?;
        }
        node_vm::write_test_container_image(&engine.kontiki, &dir.join(CONTAINER_IMAGE_FILE))?;
        engine.run(&format!("podman load -i {CONTAINER_IMAGE_FILE}"))?;
        Ok(engine)
    }

    /// The words that run a program with this engine.
    fn prefix(&self) -> String {
        let (dir, network) = (self.dir.path().display(), self.network.path());
        format!(
            "nsenter --net={network} env -C {dir} CONTAINERS_CONF={dir}/containers.conf \
             CONTAINERS_STORAGE_CONF={dir}/storage.conf DOCKER_HOST=unix://{dir}/socket \
             KUBECONFIG={dir}/kubeconfig KONTIKI={}",
            self.kontiki.display()
        )
    }

    /// Runs a script, and returns its standard output and error, also as the error.
    fn run(&self, script: &str) -> Result<String> {
        let mut shell = Command::new("sh");
        shell.args([
            "-c",
            &format!("exec {} sh -ec \"$0\" 2>&1", self.prefix()),
            script,
        ]);
        let output = shell.output()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(output.status.success(), "{script}: {text}");
        Ok(text)
    }

    fn wait_for(&self, script: &str, wanted: &str) -> Result<()> {
        let found = node_vm::retry_until(TIMEOUT, || self.run(script), |out| out.contains(wanted));
        let logs = || self.run("podman logs --names --tail 30 $(podman ps -aq)");
        found.map(drop).with_context(|| logs().unwrap_or_default())
    }

    fn deploy_sample(&self, master: &str) -> Result<()> {
        let image = xtask::artefacts::web_image()?;
        self.run(&format!(
            "podman exec {master} kontiki kubeconfig print --wait --server https://127.0.0.1:6443 >kubeconfig
            $KONTIKI image push {image}
            kubectl apply -f {SAMPLE}"
        ))
        .map(drop)
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let cleanup = "podman rm --all --force --time 0; podman rmi --all --force; umount storage/overlay || true";
        if let Err(error) = self.run(cleanup) {
            kontiki_vm::print_line(&format!("{error:#}"));
        }
    }
}

#[test]
fn one_container_serves_the_sample_and_its_volume_keeps_the_cluster() -> Result<()> {
    let engine = Engine::with_image()?;
    let refusal = |options: &str| {
        let result = engine.run(&format!("podman run --rm {options} {CONTAINER_IMAGE_NAME}"));
        let message = result.expect_err(options).to_string();
        message.split_once(": ").unwrap_or_default().1.to_owned()
    };
    assert!(refusal("--privileged").contains("add --volume"));
    let volume = engine.dir.path().join("state");
    std::fs::create_dir(&volume)?;
    assert!(refusal("-v ./state:/var").contains("add --privileged"));
    assert_eq!(volume.read_dir()?.count(), 0);

    let start = |options: &str| {
        let ports = "-p 127.0.0.1:6443:6443 -p 127.0.0.1:8080:31045";
        engine.run(&format!(
            "podman run -d --name node --privileged -v state:/var {ports} {options} {CONTAINER_IMAGE_NAME}"
        ))
    };
    let serves_sample = || engine.wait_for("curl -sSm 5 127.0.0.1:8080", "Welcome to nginx");
    start("--hostname first --ip 10.88.0.11")?;
    engine.run("podman exec node kontiki kubeconfig print --wait --server https://127.0.0.1:6443 >kubeconfig; kubectl get node first")?;
    engine.deploy_sample("node")?;
    serves_sample()?;
    assert!(refusal("--privileged -v state:/var").contains("another container"));
    engine.run("podman exec node kontiki snapshot save /var/saved.snapshot")?;
    let in_new_container = |command: &str| {
        engine.run(&format!(
            "podman run --rm -v state:/var {CONTAINER_IMAGE_NAME} {command}"
        ))
    };
    let restore = "snapshot restore /var/saved.snapshot --replace-store";
    for command in [restore, "reset --yes", "down", "recover --others-are-lost"] {
        let message = in_new_container(command).expect_err(command).to_string();
        assert!(message.contains("another container"), "{message}");
    }

    // The pods are within the container's cgroup, and outlive a crash of the node.
    let init = engine.run("podman inspect -f {{.State.Pid}} node")?;
    let find_nginx = format!("pgrep -P $(pgrep -d, -P {init}) -x nginx");
    let (id, nginx) = (
        engine.run("podman inspect -f {{.Id}} node")?,
        engine.run(&find_nginx)?,
    );
    let cgroups = std::fs::read_to_string(format!("/proc/{nginx}/cgroup"))?;
    assert!(cgroups.lines().all(|line| line.contains(&id)), "{cgroups}");
    engine.run(&format!("kill -KILL $(pgrep -P {init} -f 'kontiki up')"))?;
    engine.wait_for("podman logs node", "is restarted")?;
    engine.wait_for(
        "kubectl exec deploy/nginx -- wget -qO- nginx",
        "Welcome to nginx",
    )?;
    assert_eq!(engine.run(&find_nginx)?, nginx);

    // The stop is clean: nginx gets SIGTERM, and the engine kills nothing.
    let stopped =
        engine.run("podman stop node >/dev/null; podman inspect -f {{.State.ExitCode}} node")?;
    assert_eq!(stopped, "0");
    engine.run("grep -r SIGTERM storage/volumes/state/_data/log/pods")?;
    in_new_container(restore)?;
    engine.run("podman start node")?;
    serves_sample()?;

    engine.run("podman rm --force node")?;
    start("--hostname second --ip 10.88.0.12")?;
    serves_sample()?;
    let nodes =
        "kubectl get nodes -o jsonpath='{.items[*].metadata.name} {..addresses[0].address}'";
    engine.wait_for(nodes, "first 10.88.0.12")
}

#[test]
fn the_compose_file_makes_a_cluster_that_survives_new_containers() -> Result<()> {
    let engine = Engine::with_image()?;
    let dir = engine.dir.path();
    // This machine may have no modules.
    let text = COMPOSE_TEXT.replace("\"/lib/modules:", "\"./modules:");
    std::fs::write(dir.join(COMPOSE_FILE), text)?;
    match Path::new("/lib/modules").exists() {
        true => std::os::unix::fs::symlink("/lib/modules", dir.join("modules"))?,
        false => std::fs::create_dir(dir.join("modules"))?,
    }
    let tokens = "MASTER_TOKEN=master.0123456789abcdef\nWORKER_TOKEN=worker.0123456789abcdef\n";
    std::fs::write(
        dir.join(".env"),
        format!("{tokens}COMPOSE_PROJECT_NAME=test\n"),
    )?;
    let socket = dir.join("socket").display().to_string();
    let _service = Server::spawn(&format!(
        "{} podman system service -t 0 unix://{socket}",
        engine.prefix()
    ))?;
    engine.wait_for("docker-compose ps", "")?;
    engine.run("docker-compose up -d")?;
    engine.deploy_sample("test_master-1_1")?;
    engine.run("kubectl create ingress nginx --rule '/*=nginx:80'")?;
    let works = || {
        let status = "podman exec test_master-2_1 kontiki status";
        for wanted in ["3 healthy of 3", "worker-1 Ready", "worker-2 Ready"] {
            engine.wait_for(status, wanted)?;
        }
        engine.wait_for("curl -sSm 5 127.0.0.1:8080", "Welcome to nginx")?;
        // Pods of both workers answer, and pods resolve the names of containers.
        engine.run("kubectl scale deploy/nginx --replicas 2")?;
        let calls = "for ip in $(kubectl get pods -o jsonpath='{..podIP}'); do
            kubectl exec deploy/nginx -- timeout 5 wget -qO- $ip; done | grep -c '<h1>'";
        engine.wait_for(calls, "2")?;
        engine.wait_for(
            "kubectl exec deploy/nginx -- nslookup -type=a master-3.",
            "Name:",
        )
    };
    works()?;
    // In another order, the containers get other addresses, and those of each other.
    engine.run(
        "docker-compose down
        for node in worker-2 master-3 worker-1 master-1 master-2; do docker-compose up -d $node; done",
    )?;
    works()?;
    // The first master loses its volume, and is replaced as the documentation says.
    engine.run("docker-compose rm -sf master-1; podman volume rm test_master-1; docker-compose up -d master-1")?;
    engine.wait_for("podman logs test_master-1_1", "already has one")?;
    let remove = "podman exec test_master-2_1 kontiki members remove master-1 --yes";
    engine.wait_for(remove, "")?;
    engine.run(
        "echo MASTER_TOKEN=$(podman exec test_master-2_1 kontiki token create --role server) >>.env
        sed -i 's/<<: \\*first-master/<<: *master/' compose.yaml
        docker-compose up -d master-1",
    )?;
    works()
}

#[test]
fn pods_get_their_limits_in_a_container_with_cgroup_v2() -> Result<()> {
    let (lan, files) = (Lan::new(), tempfile::tempdir()?);
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    node_vm::write_test_container_image(&kontiki, &files.path().join(CONTAINER_IMAGE_FILE))?;
    std::fs::copy(xtask::artefacts::web_image()?, files.path().join("web.tar"))?;
    let limited = "image: nginx:stable\n        resources: {limits: {memory: 48Mi}}";
    let sample = std::fs::read_to_string(SAMPLE)?.replace("image: nginx:stable", limited);
    std::fs::write(files.path().join("sample.yaml"), sample)?;
    let host = DebianVm::start(&lan, 11, files.path())?;
    host.wait_for_boot()?;
    host.run_until(&format!("ctr images import /mnt/{CONTAINER_IMAGE_FILE}"))?;
    let bind = |from, to| format!("--mount type=bind,src={from},dst={to},options=rbind");
    host.run(&format!(
        "mkdir /srv/state
        ctr run -d --log-uri file:///srv/log --privileged --net-host --cgroup /outer {} {} {} \
            --mount type=cgroup,src=cgroup,dst=/sys/fs/cgroup,options=rw {CONTAINER_IMAGE_NAME} node",
        bind("/srv/state", "/var"),
        bind("/lib/modules", "/lib/modules"),
        bind("/mnt", "/mnt"),
    ))?;
    let log = || host.run("tail -n 40 /srv/log").unwrap_or_default();
    // An exec into a container whose own cgroup takes no processes.
    for command in [
        "kubeconfig print --wait",
        "image push /mnt/web.tar",
        "apply -f /mnt/sample.yaml",
    ] {
        let script = format!("ctr tasks exec --exec-id command node kontiki {command}");
        host.run(&script).with_context(log)?;
    }
    let get = ["-sSm", "5", "192.0.2.11:31045"];
    let is_sample = |out: &str| out.contains("Welcome to nginx");
    lan.run_until(3 * TIMEOUT, Path::new("curl"), &get, is_sample)
        .with_context(log)?;
    host.run("grep -qx 50331648 /sys/fs/cgroup/outer/kubepods/burstable/pod*/*/memory.max")?;
    host.run("test ! -e /sys/fs/cgroup/kubepods").map(drop)
}
