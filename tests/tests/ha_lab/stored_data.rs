//! The machines of a lab start from the disks that earlier programs have left, in `tests/fixtures`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::json;
use kontiki_machine::release::program_version;
use kontiki_tests::lab::TestLab;
use kontiki_tests::{process, wait};

const UNPACK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/unpack");
const DEADLINE: Duration = Duration::from_secs(120);
const KUBECTL: &str = "kubectl --kubeconfig /etc/kontiki/admin.kubeconfig -n shop";

/// A lab with the master and the worker of a fixture.
struct StoredCluster(TestLab);

impl StoredCluster {
    fn start(commit: &str) -> Result<StoredCluster> {
        let cluster = StoredCluster(TestLab::start_with_masters(1, &["--workers", "1"])?);
        let (image, reset) = (xtask::artefacts::web_image()?, process::RESET.join(" "));
        let hold = kontiki_lab::HOLD_FILE;
        for node in ["worker-1", "master-1"] {
            cluster.run(node, &format!("touch {hold}; kontiki {reset}"))?;
        }
        for node in ["master-1", "worker-1"] {
            let script = format!(
                r#"mkdir /run/fixture; {UNPACK} {commit} /run/fixture; cd /run/fixture/{node}
                mkdir -p /etc/kontiki /var/lib/kontiki/images; cp {image} /var/lib/kontiki/images
                cp -a etc/kontiki /etc; cp -a var/lib/kontiki /var/lib"#
            );
            cluster.run(node, &script)?;
        }
        // The master is started as its unit says. The lab has to name the cgroup of the worker.
        let unit = "/run/fixture/master-1/etc/systemd/system/kontiki.service";
        let script = format!(
            r#"[ -e {unit} ] || exec rm {hold}
            setsid kontiki $(sed -n 's/^ExecStart="[^"]*"//p' {unit}) >/run/log 2>&1 </dev/null &"#
        );
        cluster.run("master-1", &script)?;
        cluster.run("worker-1", &format!("rm {hold}"))?;
        Ok(cluster)
    }

    fn run(&self, node: &str, script: &str) -> Result<String> {
        let program = process::kontiki_path()?;
        let dir = program.parent().context("a directory")?.display();
        let script = format!("PATH={dir}:$PATH; {script}");
        self.0
            .run_subcommand("exec", &[node, "--", "sh", "-ec", &script])
    }

    fn wait_for(&self, node: &str, script: &str, expected: &str) -> Result<()> {
        let waited = wait::until(script, DEADLINE, || {
            let output = self.run(node, script)?;
            let words = Vec::from_iter(output.split_whitespace()).join(" ");
            ensure!(words.contains(expected), "{output}");
            Ok(())
        });
        let log = || self.run("master-1", "tail /run/log").unwrap_or_default();
        waited.with_context(|| format!("{}{}", log(), self.0.logs()))
    }

    fn wait_for_kubectl(&self, line: &str, expected: &str) -> Result<()> {
        self.wait_for("master-1", &format!("{KUBECTL} {line}"), expected)
    }

    fn check_objects(&self) -> Result<()> {
        for (line, expected) in [
            ("get configmap/prices -o jsonpath={.data.apple}", "1"),
            ("get order/first -o jsonpath={.apples}", "3"),
            ("exec deployment/web -- cat /till/pin", "1234"),
            (
                "exec deployment/web -- wget -qO- web.shop.svc.shop.test",
                "nginx",
            ),
        ] {
            self.wait_for_kubectl(line, expected)?;
        }
        // A snapshot of that time still opens with the master's own files.
        let verify = "kontiki snapshot verify --trust-unencrypted /run/fixture/saved.snapshot";
        self.wait_for("master-1", verify, "is whole")?;
        // Extension servers must not take the clients of the cluster's CA for the front proxy.
        let front_proxy = format!(
            "{KUBECTL} -n kube-system get configmap/extension-apiserver-authentication -o jsonpath={{.data.requestheader-client-ca-file}} | grep -c BEGIN"
        );
        self.wait_for("master-1", &front_proxy, "1")
    }

    fn check_volume(&self) -> Result<()> {
        self.wait_for_kubectl("exec kept -- cat /data/orders", "kept orders")
    }

    fn check_settings(&self, node: &str, rows: &[&str]) -> Result<()> {
        let check = |row: &&str| self.wait_for(node, "kontiki config show", row);
        rows.iter().try_for_each(check)
    }

    fn upgrade(&self) -> Result<()> {
        let version = program_version();
        let running = "get machines -o jsonpath={.items[*].status.observed.version}";
        self.wait_for_kubectl(running, &format!("{version} {version}"))?;
        let script = format!("kontiki upgrade apply {version}; kontiki upgrade finalize --yes");
        self.run("master-1", &script)?;
        let finalized = "get clusterconfig/cluster -o jsonpath={.status.finalizedVersion}";
        self.wait_for_kubectl(finalized, version)?;
        self.check_objects()
    }

    /// Takes the steps that the manual of 0.2 has for that, and reads the volume in a pod.
    fn recover_deleted_volume(&self) -> Result<()> {
        let find = "find /run/fixture/worker-1 -type d -name 'deleted-*-pvc-*'";
        let found = self.run("worker-1", find)?;
        let name = format!(
            "pvc-{}",
            found.trim().rsplit("-pvc-").next().unwrap_or_default()
        );
        let kept = format!("{KUBECTL} get pv -o jsonpath={{.items[0]}}");
        let mut volume: kontiki_json::Value = self.run("master-1", &kept)?.parse()?;
        let path = volume["spec"]["local"]["path"].as_str().context("a path")?;
        volume["spec"]["local"]["path"] = json!(Path::new(path).with_file_name(&name));
        volume["spec"]["claimRef"] = json!({"namespace": "shop", "name": "deleted"});
        volume["metadata"] = json!({"name": name, "finalizers": ["kontiki.dev/local-volume"], "annotations": {
            "pv.kubernetes.io/provisioned-by": "kontiki.dev/local", "kontiki.dev/local-volume-node": "worker-1",
        }});
        let manifests = Path::new(UNPACK).with_file_name("volumes.yaml");
        let script = format!(
            "echo '{volume}' | {KUBECTL} create -f -; {KUBECTL} apply -f {}",
            manifests.display()
        );
        self.run("master-1", &script)?;
        self.wait_for_kubectl("exec deleted -- cat /data/orders", "deleted orders")
    }
}

#[test]
fn a_cluster_with_secrets_in_clear_opens() -> Result<()> {
    let cluster = StoredCluster::start("d9b86f05")?;
    // That program has stored the definition, but served no custom resources.
    let order = Path::new(UNPACK).with_file_name("order.yaml");
    cluster.wait_for_kubectl(&format!("apply -f {}", order.display()), "first")?;
    cluster.check_objects()?;
    let finalized = "get clusterconfig/cluster -o jsonpath={.status.finalizedVersion}";
    cluster.wait_for_kubectl(finalized, program_version())
}

#[test]
fn a_cluster_with_an_encryption_key_file_opens() -> Result<()> {
    let cluster = StoredCluster::start("ed9b1446")?;
    cluster.check_objects()?;
    cluster.check_volume()?;
    let verify = "kontiki snapshot recovery-file >/run/copy
        kontiki snapshot verify --trust-unencrypted --recovery-file /run/copy /run/fixture/saved.snapshot";
    cluster.wait_for("master-1", verify, "is whole")
}

#[test]
fn a_cluster_with_flat_settings_opens_and_is_upgraded() -> Result<()> {
    let cluster = StoredCluster::start("de2cc55b")?;
    let check = || {
        cluster.check_volume()?;
        let of_master = [
            r#"api.names computed ["api.example.com"]"#,
            "api.dashboard ClusterConfig off",
            "api.nodeAccess ClusterConfig tunnel",
            "audit.maxAgeDays ClusterConfig 7",
            "audit.policy ClusterConfig",
            r#"authentication.serviceAccountIssuers ClusterConfig ["https://issuer.example.com","#,
            "authentication.signingDuration ClusterConfig 4380h",
            "backups.interval ClusterConfig 6h",
            "backups.retention ClusterConfig 9",
            "network.ingressHTTPPort ClusterConfig 8080",
            "network.loadBalancerPool ClusterConfig 198.51.100.0/28",
            "network.mode ClusterConfig host-gw",
            "network.nodePortRange ClusterConfig 31000-32000",
            "network.policies ClusterConfig log",
            "store.heartbeatInterval ClusterConfig 100ms",
            "store.quota ClusterConfig 1Gi",
        ];
        cluster.check_settings("master-1", &of_master)?;
        let of_worker =
            "get node/worker-1 -o jsonpath={.status.capacity.pods},{.metadata.labels.rack}";
        cluster.wait_for_kubectl(of_worker, "42,4")
    };
    cluster.check_objects()?;
    check()?;
    cluster.upgrade()?;
    check()
}

#[test]
fn a_cluster_of_0_2_opens_with_its_local_volumes_and_is_upgraded() -> Result<()> {
    let cluster = StoredCluster::start("34124078")?;
    cluster.check_objects()?;
    cluster.check_volume()?;
    cluster.recover_deleted_volume()?;
    cluster.upgrade()?;
    cluster.check_settings("master-1", &["backups.interval ClusterConfig 6h"])?;
    cluster.check_volume()
}

#[test]
fn a_cluster_of_0_3_opens_with_its_history() -> Result<()> {
    let cluster = StoredCluster::start("0.3.0")?;
    cluster.check_objects()?;
    cluster.check_volume()?;
    cluster.run("master-1", "kontiki undo secret/former -n shop --yes")?;
    cluster.wait_for_kubectl("get secret/former -o jsonpath={.data.pin}", "OTk5OQ==")
}
