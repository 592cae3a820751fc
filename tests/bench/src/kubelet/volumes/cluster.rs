//! A lab with a pod on each of three workers. One has the volume, one stores its backups, and the
//! third has nothing to do with volumes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_api::object::text;
use kontiki_containerd::pause;
use kontiki_json::{Value, json};
use kontiki_tests::lab::{READY_DEADLINE, TestLab};
use kontiki_tests::process::{self, anonymous_kib};
use kontiki_tests::scenarios::volumes::{Volume, apply, operate, volumes_root, with_state};

use super::Subject;

const MASTER: &str = "master-1";
/// The first one has the volume.
const WORKERS: [&str; 3] = ["worker-1", "worker-2", "worker-3"];
const CLAIM: &str = "data";
const DEADLINE: Duration = Duration::from_mins(20);

pub(super) struct Cluster {
    lab: TestLab,
    source: PathBuf,
}

fn pod(worker: &str) -> Value {
    let mut container = json!({"name": "pause", "image": pause::IMAGE});
    let mut volumes = json!([]);
    if worker == WORKERS[0] {
        container["volumeMounts"] = json!([{"name": CLAIM, "mountPath": "/data"}]);
        volumes = json!([{"name": CLAIM, "persistentVolumeClaim": {"claimName": CLAIM}}]);
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": worker}, "spec": {
        "nodeSelector": {"kubernetes.io/hostname": worker},
        "containers": [container], "volumes": volumes,
    }})
}

impl Cluster {
    pub(super) fn start(kontiki: &Path, mib: u64) -> Result<Cluster> {
        let disk_mib = (4096 + 12 * mib).to_string();
        let options = ["--workers", "3", "--disk-size", &disk_mib];
        let lab = TestLab::start_with_program(kontiki, 1, &options)?;
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            // A scheduled backup would take the place of the first one.
            "metadata": {"name": CLAIM, "annotations": {"kontiki.dev/backup": "false"}},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": format!("{}Mi", 2 * mib)}},
            },
        });
        for object in [claim].into_iter().chain(WORKERS.map(pod)) {
            apply(&lab, &object.to_string())?;
        }
        let api = lab.observer();
        let phases = ["get", "pods", "-o", "jsonpath={.items[*].status.phase}"];
        api.wait_for(&phases, READY_DEADLINE, |p| p == "Running Running Running")?;
        let source = Volume::of(&api, CLAIM)?.directory(&lab)?;
        drop(api);
        Ok(Cluster { lab, source })
    }

    /// The processes of a node that run Kontiki's binary, as its first one does.
    fn processes(&self, node: &str) -> Result<Vec<u32>> {
        let init = self.lab.lab().init_pid_on_host(node)?;
        let binary = |pid: u32| {
            let file = std::fs::metadata(format!("/proc/{pid}/exe")).ok()?;
            Some((file.dev(), file.ino()))
        };
        let mut processes = kontiki_lab::with_descendants(vec![init]);
        processes.retain(|pid| *pid != init && binary(*pid) == binary(init));
        Ok(processes)
    }

    fn backup_node(&self) -> Result<String> {
        let volume = Volume::of(&self.lab.observer(), CLAIM)?;
        Ok(text(&volume.copies, &["backupNode"]).to_owned())
    }

    fn operate(&self, kind: &str, spec: &Value) -> Result<()> {
        let status = operate(&self.lab, kind, spec, DEADLINE);
        status.map(drop).map_err(|e| with_state(&self.lab, &e))
    }

    /// How much more memory the workers with the volume and with its backups have than the third.
    pub(super) fn describe_memory(&self) -> Result<String> {
        let backup_node = self.backup_node()?;
        let third = WORKERS[1..].iter().find(|node| **node != backup_node);
        let third = third.context("a worker has no backups")?;
        let mib = |node: &str, read: fn(u32) -> Result<u64>| -> Result<f64> {
            let sizes = self.processes(node)?.into_iter().map(read);
            Ok(sizes.sum::<Result<u64>>()? as f64 / 1024.0)
        };
        let excess = |node: &str| -> Result<String> {
            let all = mib(node, process::pss_kib)? - mib(third, process::pss_kib)?;
            let anonymous = mib(node, anonymous_kib)? - mib(third, anonymous_kib)?;
            Ok(format!("{all:+.1} MiB ({anonymous:+.1} anonymous)"))
        };
        Ok(format!(
            "memory of an idle worker: {:.1} MiB without volumes, {} with the volume (goal: 5), {} with its backups",
            mib(third, process::pss_kib)?,
            excess(WORKERS[0])?,
            excess(&backup_node)?,
        ))
    }
}

impl Subject for Cluster {
    fn source(&self) -> PathBuf {
        self.source.clone()
    }

    fn repository(&self) -> Result<PathBuf> {
        Ok(volumes_root(&self.lab, &self.backup_node()?)?.join("backups"))
    }

    fn cpu_time(&self) -> Result<Duration> {
        let mut time = Duration::ZERO;
        for node in WORKERS.into_iter().chain([MASTER]) {
            for pid in self.processes(node)? {
                // One that has just ended counts for its parent.
                let own = process::cpu_time(pid).unwrap_or_default();
                time += own + process::children_cpu_time(pid).unwrap_or_default();
            }
        }
        Ok(time)
    }

    fn back_up(&mut self) -> Result<()> {
        self.operate("VolumeBackup", &json!({"claim": CLAIM}))
    }

    fn restore(&mut self) -> Result<PathBuf> {
        let spec = json!({"claim": "restored", "fromClaim": CLAIM, "node": WORKERS[0]});
        self.operate("VolumeRestore", &spec)?;
        let api = self.lab.observer();
        api.until("the new claim is bound", READY_DEADLINE, |api| {
            Volume::of(api, "restored")?.directory(&self.lab)
        })
    }
}
