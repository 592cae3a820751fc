//! Cluster tests: no ordinary command takes a volume's data, and no loss of it is silent.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::hosts::append_to_volume;
use super::{as_strs, join_args, start_master};

const DEADLINE: Duration = Duration::from_secs(60);
const LOSS: &str = r#"get pvc data -o jsonpath={.status.conditions[?(@.type=="DataLost")].reason}"#;

/// A master, and a worker whose volume `default/data` has one letter.
struct Cluster {
    worker: TestWorker,
    master: TestMaster,
    _host: TestHost,
}

impl Cluster {
    /// The worker's directories have these files before it joins.
    fn start(files: &[&str]) -> Result<Cluster> {
        let host = TestHost::enter_new_network_namespace()?;
        let mut cluster = Cluster {
            master: start_master(1, &[])?,
            worker: TestWorker::new(&process::kontiki_path()?, 1)?,
            _host: host,
        };
        for file in files.iter().map(|file| cluster.worker.path(file)) {
            fs::create_dir_all(file.parent().expect("it has one"))?;
            fs::write(file, "mine")?;
        }
        cluster.join()?;
        ensure!(cluster.append()? == "x");
        Ok(cluster)
    }

    fn join(&mut self) -> Result<()> {
        self.kubectl("delete node w1 --ignore-not-found")?;
        let line = join_args(&self.master, "worker")?;
        self.worker.start(&as_strs(&line), &self.master).map(drop)
    }

    fn append(&self) -> Result<String> {
        append_to_volume(&self.master, &self.worker.path("data"))
    }

    fn kubectl(&self, line: &str) -> Result<String> {
        self.master.kubectl(&Vec::from_iter(line.split(' ')))
    }

    /// Waits until the output of kubectl has a text.
    fn wait_for_object(&self, line: &str, text: &str) -> Result<()> {
        let (api, args) = (self.master.observer(), Vec::from_iter(line.split(' ')));
        api.wait_for(&args, DEADLINE, |output| output.contains(text))
            .map(drop)
    }

    fn kontiki(&self, line: &str) -> Result<String> {
        self.master.run_kontiki(&Vec::from_iter(line.split(' ')))
    }
}

/// Waits until the output of a command, or its error, has a text.
fn wait_for(text: &str, command: impl Fn() -> Result<String>) -> Result<()> {
    wait::until(text, DEADLINE, || {
        let output = command().unwrap_or_else(|e| format!("{e:#}"));
        ensure!(output.contains(text), "{output}");
        Ok(())
    })
}

#[test]
fn a_reset_keeps_volumes_and_foreign_files_unless_it_is_told_otherwise() -> Result<()> {
    let foreign = [
        "config/notes.txt",
        "data/photos/wedding.jpg",
        "pods/app_logs/today.log",
        "run/sshd.pid",
    ];
    let mut cluster = Cluster::start(&foreign)?;
    let refusal = cluster.worker.run_failing(&["leave", "--yes", "--force"])?;
    ensure!(
        refusal.contains("only copy of the volumes of default/data"),
        "{refusal}"
    );
    let question = cluster.worker.run_failing(&["reset"])?;
    ensure!(
        question.contains("keeps the volumes of default/data"),
        "{question}"
    );
    cluster.worker.run(&["reset", "--yes"])?;
    cluster.worker.wait_for_exit()?;
    cluster.join()?;
    ensure!(cluster.append()? == "xx");

    // What `kubeadm reset` does to /var/lib/kubelet.
    cluster.worker.stop()?;
    fs::remove_dir_all(cluster.worker.path("data/kubelet"))?;
    cluster.worker.start(&["agent"], &cluster.master)?;
    ensure!(cluster.append()? == "xxx");

    cluster.kubectl("delete pvc data")?;
    wait_for("default    data   Deleted", || {
        cluster.kontiki("volume list")
    })?;
    cluster.worker.run(&["leave", "--yes"])?;
    let left = cluster.worker.run(&["volume", "list", "--host"])?;
    ensure!(left.contains("default    data   Deleted"), "{left}");
    cluster
        .worker
        .run(&["reset", "--yes", "--delete-volumes"])?;
    let mut left = cluster.worker.files();
    left.sort();
    let want = foreign.map(|file| cluster.worker.path(file).display().to_string());
    ensure!(left == want, "{left:?}");
    Ok(())
}

#[test]
fn after_the_loss_of_a_disk_the_pod_waits_until_that_is_confirmed() -> Result<()> {
    let mut cluster = Cluster::start(&[])?;
    cluster.wait_for_object("get pv -o jsonpath={..annotations}", "Used")?;
    cluster.worker.run(&["down"])?;
    cluster.worker.wait_for_exit()?;
    cluster.worker.wipe()?;
    cluster.join()?;
    let manifest = cluster.master.path("db.json").display().to_string();
    cluster.master.kubectl(&["apply", "-f", &manifest])?;
    cluster.wait_for_object("get events", "has vanished")?;
    cluster.wait_for_object(LOSS, "DirectoryMissing")?;
    let remedy = "kontiki volume confirm-loss data -n default";
    wait_for(remedy, || cluster.kontiki("why pod/db"))?;
    wait_for("DataLost: the data of default/data is lost", || {
        cluster.kontiki("status")
    })?;
    ensure!(cluster.kontiki("status").is_err());
    let healthy = r#"get clusterconfig cluster -o jsonpath={.status.conditions[?(@.type=="Healthy")].status}"#;
    ensure!(cluster.kubectl(healthy)? == "False");
    ensure!(cluster.kubectl("get pod db -o jsonpath={.status.phase}")? == "Pending");

    cluster.kontiki("volume confirm-loss data --yes")?;
    ensure!(cluster.append()? == "x");
    cluster.wait_for_object(healthy, "True")?;
    let again = cluster
        .master
        .kontiki_failing(&["volume", "confirm-loss", "data", "--yes"])?;
    ensure!(again.contains("reports no loss"), "{again}");
    Ok(())
}

#[test]
fn a_volume_that_cannot_move_holds_the_removal_until_its_claim_is_abandoned() -> Result<()> {
    let mut cluster = Cluster::start(&[])?;
    cluster.wait_for_object("get machine w1 -o yaml", "kontiki.dev/remove-machine")?;
    let annotate = |annotation: &str| {
        cluster.kubectl(&format!(
            "annotate --overwrite machine w1 kontiki.dev/{annotation}"
        ))
    };
    wait_for(r#"kontiki_local_volumes{backup="pending"} 1"#, || {
        cluster.kubectl("get --raw /metrics")
    })?;
    annotate("remove=true")?;
    annotate("abandon-volumes=true")?;
    cluster.kubectl("delete machine w1 --wait=false")?;
    // There is no other node.
    cluster.wait_for_object("get volumemoves -o jsonpath={..phase}", "Failed")?;
    wait_for("abandon-volumes=default/data`", || {
        cluster.kontiki("why machine/w1")
    })?;
    ensure!(cluster.kubectl("get node w1 -o jsonpath={.spec.unschedulable}")? == "true");
    annotate("abandon-volumes=default/data")?;
    cluster.kubectl("delete machine w1 --ignore-not-found")?;
    cluster.wait_for_object(LOSS, "NodeGone")?;
    wait_for("which is not in the cluster", || {
        cluster.kontiki("why pvc/data")
    })?;

    cluster.kubectl("label pvc data team=shop")?;
    cluster.kontiki("volume confirm-loss data --yes")?;
    cluster.worker.run(&["reset", "--yes"])?;
    cluster.worker = TestWorker::new(&process::kontiki_path()?, 2)?;
    cluster.join()?;
    ensure!(cluster.append()? == "x");
    ensure!(
        cluster
            .kubectl("get pvc -l team=shop -o name")?
            .contains("data")
    );
    Ok(())
}

#[test]
fn a_container_that_restarts_gets_its_volume_although_it_was_unmounted() -> Result<()> {
    let cluster = Cluster::start(&[])?;
    let manifest = cluster.master.path("db.json").display().to_string();
    cluster.master.kubectl(&["apply", "-f", &manifest])?;
    cluster.kubectl("wait --for=condition=Ready --timeout=40s pod/db")?;
    let uid = cluster.kubectl("get pod/db -o jsonpath={.metadata.uid}")?;
    let volume = cluster.kubectl("get pvc/data -o jsonpath={.spec.volumeName}")?;
    let dir = format!("data/kubelet/pods/{uid}/volumes/kubernetes.io~local-volume/{volume}");
    let dir = cluster.worker.path(&dir);
    // As `kubeadm reset` does.
    process::run("umount", &[&dir.display().to_string()])?;
    fs::remove_dir(&dir)?;
    // Another name of the same image restarts the container.
    let status = |field| format!("get pod/db -o jsonpath={{.status.containerStatuses[0].{field}}}");
    let image = cluster.kubectl(&status("imageID"))?;
    cluster.kubectl(&format!("set image pod/db c={image}"))?;
    cluster.wait_for_object(&status("restartCount"), "1")?;
    cluster.wait_for_object(&status("state.running"), "startedAt")?;
    ensure!(fs::read_to_string(dir.join("file"))? == "x");
    Ok(())
}

#[test]
fn the_volume_of_an_administrator_holds_its_worker_and_is_lost_with_it() -> Result<()> {
    let cluster = Cluster::start(&["disk/rows"])?;
    cluster.kubectl("delete pvc data")?;
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["w1"]});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "own"}, "spec": {
        "capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
        "claimRef": {"namespace": "default", "name": "data"},
        "local": {"path": cluster.worker.path("disk")},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
    }});
    let file = cluster.master.path("own.json").display().to_string();
    fs::write(&file, volume.to_string())?;
    let manifest = cluster.master.path("db.json").display().to_string();
    cluster
        .master
        .kubectl(&["apply", "-f", &file, "-f", &manifest])?;
    cluster.kubectl("wait --for=condition=Ready --timeout=40s pod/db")?;
    ensure!(cluster.kubectl(LOSS)?.is_empty());
    cluster.kubectl("annotate machine w1 kontiki.dev/remove=true")?;
    let refusal = format!("{:?}", cluster.kubectl("delete machine w1 --wait=false"));
    ensure!(refusal.contains("has not provisioned"), "{refusal}");
    let refusal = cluster.worker.run_failing(&["leave", "--yes", "--force"])?;
    ensure!(refusal.contains("volumes of default/data."), "{refusal}");
    cluster
        .worker
        .run(&["leave", "--yes", "--force", "--abandon-volumes"])?;
    cluster.wait_for_object(LOSS, "NodeGone")
}
