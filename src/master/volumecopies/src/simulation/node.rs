//! A simulated node: the real jobs on real directories, and a pod that appends numbered rows.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    DIRECTORIES_ANNOTATION, HAS_BACKUPS_ANNOTATION, STANDBYS_ANNOTATION, VOLUMES_ROOT_ANNOTATION,
};
use kontiki_api::well_known::HOSTNAME_LABEL;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::views::OUT_OF_SERVICE;
use kontiki_reconcile::volumes::PersistentVolume;
use kontiki_volumejobs::protocol::ClaimName;
use kontiki_volumejobs::{HookPhase, JobError, Layout, Standing, VolumeHost, VolumeJobs};
use parking_lot::Mutex;

/// The pod writes each row to both, so a copy of one moment has the same rows in both.
pub(super) const VOLUMES: [&str; 2] = ["pvc-data", "pvc-log"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Power {
    On,
    Off,
    Fenced,
}

pub(super) struct Machine {
    pub(super) name: String,
    pub(super) root: PathBuf,
    pub(super) api: FakeApi,
    /// The uid of the pod that has the volumes. Holding the lock freezes it.
    pub(super) pod: Mutex<Option<String>>,
}

pub(super) struct SimulatedNode {
    pub(super) machine: Arc<Machine>,
    pub(super) power: Power,
    pub(super) jobs: Arc<VolumeJobs>,
    tasks: Tasks,
    published: Value,
}

pub(super) fn volume(api: &FakeApi, name: &str) -> PersistentVolume {
    let object = api.object(known::persistentvolumes(), "", name);
    kontiki_json::from_value(object.expect("it exists")).expect("a volume")
}

/// The rows in a directory, which are checked to be 1, 2, 3 and so on.
pub(super) fn rows(directory: &Path) -> usize {
    let text = fs::read_to_string(directory.join("rows")).unwrap_or_default();
    let is_in_order = text.lines().zip(1..).all(|(row, n)| row == n.to_string());
    assert!(is_in_order, "{}: {text:?}", directory.display());
    text.lines().count()
}

fn failed(error: std::io::Error) -> JobError {
    JobError::Host(error.into())
}

impl VolumeHost for Machine {
    fn standing(&self, name: &str) -> Result<Standing, JobError> {
        let volume = volume(&self.api, name);
        Ok(match volume.provisioned_node() == Some(&self.name) {
            true => volume.hold().map_or(Standing::Active, |_| Standing::Held),
            false => Standing::Foreign,
        })
    }

    fn has_data(&self, volume: &str) -> bool {
        self.root.join(volume).is_dir()
    }

    fn is_mounted(&self, _: &str) -> bool {
        self.pod.lock().is_some()
    }

    fn are_pods_stalled(&self) -> bool {
        false
    }

    fn reserved_bytes(&self) -> u64 {
        0
    }

    fn run_hooks(&self, _: &[ClaimName], _: HookPhase) -> Result<bool, JobError> {
        Ok(false)
    }

    fn while_frozen(
        &self,
        _: &[ClaimName],
        work: &mut dyn FnMut(Instant) -> Result<(), JobError>,
    ) -> Result<(), JobError> {
        let _frozen = self.pod.lock();
        work(Instant::now() + Duration::from_mins(5))
    }

    fn create_directory(&self, path: &Path) -> Result<(), JobError> {
        fs::create_dir(path).map_err(failed)
    }

    fn retire(&self, path: &Path, volume: &str) -> Result<(), JobError> {
        let kept = format!("deleted-{}-{volume}", rand::random::<u64>());
        kontiki_base::files::ignore_not_found(fs::rename(path, self.root.join(kept)))
            .map_err(failed)
    }

    fn install(&self, path: &Path, volume: &str, _: &ClaimName) -> Result<(), JobError> {
        fs::rename(path, self.root.join(volume)).map_err(failed)
    }

    fn directories_changed(&self) {}
}

impl SimulatedNode {
    pub(super) fn new(name: &str, root: PathBuf, api: &FakeApi) -> SimulatedNode {
        fs::create_dir(&root).expect("created");
        let machine = Arc::new(Machine {
            name: name.to_owned(),
            root: root.clone(),
            api: api.clone(),
            pod: Mutex::default(),
        });
        let tasks = Tasks::default();
        SimulatedNode {
            jobs: VolumeJobs::new(Layout(root), machine.clone(), &tasks),
            machine,
            power: Power::On,
            tasks,
            published: Value::Null,
        }
    }

    /// Ends the jobs, as a restart of the kubelet does.
    pub(super) async fn restart(&mut self) {
        std::mem::take(&mut self.tasks).stop().await;
        let layout = Layout(self.machine.root.clone());
        self.jobs = VolumeJobs::new(layout, self.machine.clone(), &self.tasks);
    }

    /// Writes the Node if it has changed. One that is off keeps its annotations.
    pub(super) fn publish(&mut self) {
        let (machine, layout) = (&self.machine, Layout(self.machine.root.clone()));
        let directories = Vec::from_iter(VOLUMES.into_iter().filter(|v| machine.has_data(v)));
        let mut annotations = json!({
            VOLUMES_ROOT_ANNOTATION: machine.root.to_string_lossy(),
            DIRECTORIES_ANNOTATION: directories.join(","),
            STANDBYS_ANNOTATION: Vec::from_iter(layout.second_copies()).join(","),
            HAS_BACKUPS_ANNOTATION: "true",
        });
        if self.power != Power::On {
            annotations = self.published["metadata"]["annotations"].clone();
        }
        let taint = json!({"key": OUT_OF_SERVICE, "effect": "NoExecute"});
        let ready = if self.power == Power::On {
            "True"
        } else {
            "Unknown"
        };
        let node = json!({
            "metadata": {"name": machine.name, "labels": {HOSTNAME_LABEL: machine.name}, "annotations": annotations},
            "spec": {"taints": Vec::from_iter((self.power == Power::Fenced).then_some(taint))},
            "status": {"allocatable": {"pods": "10"}, "conditions": [{"type": "Ready", "status": ready}]},
        });
        if node != self.published {
            machine.api.put(known::nodes(), node.clone());
            self.published = node;
        }
    }

    /// Does what a kubelet does with the pod, which then writes a row. Returns that row.
    pub(super) fn run_pod(&self, pod: Option<&Value>) -> Option<usize> {
        let machine = &self.machine;
        let mut running = machine.pod.try_lock()?;
        let pod = pod.filter(|pod| pod["spec"]["nodeName"] == machine.name.as_str());
        let Some(pod) = pod.filter(|_| self.power == Power::On) else {
            *running = None;
            return None;
        };
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            // Its volumes are unmounted later.
            machine.api.remove(known::pods(), "shop", "db");
            return None;
        }
        let uid = pod["metadata"]["uid"].as_str().map(str::to_owned);
        let is_active = |name: &&str| matches!(machine.standing(name), Ok(Standing::Active));
        let has_data = VOLUMES.iter().all(|volume| machine.has_data(volume));
        if !has_data || *running != uid && !VOLUMES.iter().all(is_active) {
            *running = None;
            return None;
        }
        *running = uid;
        let [data, log] = VOLUMES.map(|volume| machine.root.join(volume));
        let row = rows(&data) + 1;
        assert_eq!(rows(&log) + 1, row, "the volumes are of different moments");
        for directory in [data, log] {
            let mut options = fs::File::options();
            let file = options
                .create(true)
                .append(true)
                .open(directory.join("rows"));
            writeln!(file.expect("opened"), "{row}").expect("written");
        }
        Some(row)
    }
}
