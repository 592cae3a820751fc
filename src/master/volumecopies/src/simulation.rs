//! Runs the real leader and the real jobs for a pod with two volumes, and interrupts each operation
//! at one of its steps: a request to a node, or a write to the API.
//!
//! A seed chooses the step and the fault; threads make a run not exactly repeatable.
//! `KONTIKI_SIM_SEEDS` sets the number of runs. The pod must never write on two nodes, and must run
//! again in the end, with every row that it has written unless it was meant to lose some.

mod node;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use kontiki_api::Resource;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{FINALIZER, NODE_ANNOTATION, PROVISIONER, STATE_ANNOTATION};
use kontiki_base::{SystemClock, Tasks};
use kontiki_cluster::volume_copies::VolumeCopies;
use kontiki_cluster::volume_operations::{volume_backups, volume_moves, volume_restores};
use kontiki_json::{Value, json};
use kontiki_pki::EncryptionKey;
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{CallError, Selection, Verb};
use kontiki_volumejobs::protocol::{self, Job, Request};
use kontiki_volumejobs::{Layout, VolumeJobs};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::{BackupConfig, BackupStorage, KubeletChannel, Kubelets, RecoveryKeySource};
use node::{Power, SimulatedNode, VOLUMES, rows, volume};

const SEEDS: u64 = 24;
const CONCURRENT_RUNS: usize = 12;
const TICK: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_mins(2);
/// How long a node stays off.
const OUTAGE: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug)]
enum Fault {
    LoseLeader,
    RestartKubelet(usize),
    PowerCut(usize),
    /// Only the step fails.
    LoseReply,
}

/// What the leader reaches. It is cut off from its fatal step until the fault has been applied.
#[derive(Default)]
struct Network {
    jobs: Mutex<BTreeMap<String, Arc<VolumeJobs>>>,
    /// The steps until the fault; 0 while it is due, and negative without one.
    steps_left: AtomicI64,
    /// The jobs that would send this volume wait.
    delayed_volume: Mutex<Option<&'static str>>,
    has_delayed: AtomicBool,
}

impl Network {
    fn is_step_fatal(&self) -> bool {
        let count = |left| (left > 0).then(|| left - 1);
        let before = (self.steps_left).try_update(Ordering::SeqCst, Ordering::SeqCst, count);
        matches!(before, Ok(1) | Err(0))
    }
}

struct Channel(Arc<Network>, String);

#[async_trait]
impl Kubelets for Arc<Network> {
    async fn connect(&self, node: &str) -> io::Result<Box<dyn KubeletChannel>> {
        Ok(Box::new(Channel(self.clone(), node.to_owned())))
    }
}

#[async_trait]
impl KubeletChannel for Channel {
    async fn post(&mut self, message: Bytes) -> io::Result<Bytes> {
        let sent = match protocol::decode(&message) {
            Ok((
                Request::Start {
                    job: Job::Send { volumes, .. },
                    ..
                },
                _,
            )) => volumes,
            _ => Vec::new(),
        };
        let is_sent = |volume: &str| sent.iter().any(|sent| sent.volume == volume);
        while self.0.delayed_volume.lock().is_some_and(is_sent) {
            self.0.has_delayed.store(true, Ordering::SeqCst);
            tokio::time::sleep(TICK).await;
        }
        let jobs = self.0.jobs.lock().get(&self.1).cloned();
        let reply = jobs
            .ok_or(io::ErrorKind::HostUnreachable)?
            .handle(message)
            .await;
        match self.0.is_step_fatal() {
            true => Err(io::ErrorKind::ConnectionReset.into()),
            false => Ok(reply),
        }
    }
}

impl RecoveryKeySource for EncryptionKey {
    fn newest(&self) -> EncryptionKey {
        self.clone()
    }

    fn all(&self) -> Vec<EncryptionKey> {
        vec![self.clone()]
    }
}

pub(crate) fn config() -> BackupConfig {
    BackupConfig {
        interval: None,
        retention: 2,
        destination: "/nowhere".into(),
        bucket: Default::default(),
        disk_percent: 20,
        bandwidth: 0,
        deleted_retention: Duration::ZERO,
    }
}

struct World {
    seed: u64,
    _disks: tempfile::TempDir,
    api: FakeApi,
    network: Arc<Network>,
    nodes: Vec<SimulatedNode>,
    leader: Tasks,
    cluster: &'static str,
    fault: Option<Fault>,
    /// The node that is off, and the time of its return.
    outage: Option<(usize, Instant)>,
    wants_pod: bool,
    pods_created: usize,
    /// The last row that the pod has written, and its node.
    written: (usize, usize),
    /// The lowest row with which the pod may start again.
    may_go_back_to: Option<usize>,
}

impl World {
    async fn start(seed: u64, parameters: Value) -> World {
        let mut world = World::new(seed, &parameters);
        world.elect().await;
        world
            .until("the pod runs", |world| world.written.0 > 3)
            .await;
        world
    }

    fn new(seed: u64, parameters: &Value) -> World {
        // Each copy syncs its file system.
        let disks = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let (api, network) = (FakeApi::default(), Arc::new(Network::default()));
        network.steps_left.store(-1, Ordering::SeqCst);
        let node = |name| SimulatedNode::new(name, disks.path().join(name), &api);
        let nodes = Vec::from(["a", "b", "c"].map(node));
        let class = json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER, "parameters": parameters});
        api.put(known::storageclasses(), class);
        for name in VOLUMES {
            std::fs::create_dir(nodes[0].machine.root.join(name)).expect("created");
            let claim = json!({"metadata": {"namespace": "shop", "name": name, "uid": name},
                "spec": {"volumeName": name, "storageClassName": "local"}});
            api.put(known::persistentvolumeclaims(), claim);
            let annotations = json!({NODE_ANNOTATION: "a", STATE_ANNOTATION: "Used"});
            let volume = json!({"metadata": {"name": name, "finalizers": [FINALIZER], "annotations": annotations},
                "spec": {"claimRef": {"namespace": "shop", "name": name, "uid": name}}});
            api.put(known::persistentvolumes(), volume);
        }
        let steps = network.clone();
        api.fail_when(move |request| {
            let is_step = request.verb != Verb::Get && request.resource.plural != "events";
            (is_step && steps.is_step_fatal()).then(|| CallError::Malformed("cut off".into()))
        });
        World {
            seed,
            _disks: disks,
            api,
            network,
            nodes,
            leader: Tasks::default(),
            cluster: "first",
            fault: None,
            outage: None,
            wants_pod: true,
            pods_created: 0,
            written: (0, 0),
            may_go_back_to: None,
        }
    }

    async fn elect(&mut self) {
        std::mem::take(&mut self.leader).stop().await;
        let informers = self.api.informers(&self.leader);
        let storage = Arc::new(BackupStorage {
            cluster: self.cluster.into(),
            config: watch::channel(config()).1,
            keys: Box::new(EncryptionKey::from([1; 32])),
            kubelets: Arc::new(self.network.clone()),
            nodes: informers.get(known::nodes(), Selection::default(), self.leader.token()),
        });
        crate::start(
            storage,
            &self.api.api(),
            &informers,
            Arc::new(SystemClock),
            &self.leader,
        );
    }

    fn schedule_fault(&mut self, steps_max: i64, spared: Option<usize>) {
        let random = &mut StdRng::seed_from_u64(self.seed);
        let node = random.random_range(0..3);
        self.fault = Some(match self.seed % 4 {
            0 => Fault::LoseLeader,
            1 => Fault::RestartKubelet(node),
            2 if spared != Some(node) => Fault::PowerCut(node),
            _ => Fault::LoseReply,
        });
        let steps = random.random_range(1..=steps_max);
        self.network.steps_left.store(steps, Ordering::SeqCst);
    }

    async fn set_power(&mut self, node: usize, power: Power) {
        self.network
            .jobs
            .lock()
            .remove(&self.nodes[node].machine.name);
        self.nodes[node].power = power;
        self.nodes[node].restart().await;
    }

    async fn apply_due_fault(&mut self) {
        if self.network.steps_left.load(Ordering::SeqCst) == 0 {
            match self.fault {
                Some(Fault::LoseLeader) => self.elect().await,
                Some(Fault::RestartKubelet(node)) => {
                    self.set_power(node, self.nodes[node].power).await;
                }
                Some(Fault::PowerCut(node)) => {
                    self.set_power(node, Power::Off).await;
                    self.outage = Some((node, Instant::now() + OUTAGE));
                }
                Some(Fault::LoseReply) | None => {}
            }
            self.network.steps_left.store(-1, Ordering::SeqCst);
        }
        if let Some((node, _)) = self.outage.take_if(|(_, end)| *end < Instant::now()) {
            self.set_power(node, Power::On).await;
        }
    }

    /// What a StatefulSet, the scheduler and the fencing controller do.
    fn replace_pod(&mut self) -> Option<Value> {
        let pod = self.api.object(known::pods(), "shop", "db");
        let node = pod
            .as_ref()
            .and_then(|pod| pod["spec"]["nodeName"].as_str());
        let power = |name: &str| {
            self.nodes
                .iter()
                .find(|n| n.machine.name == name)
                .map(|n| n.power)
        };
        let volumes = VOLUMES.map(|name| volume(&self.api, name));
        let usable = volumes
            .each_ref()
            .map(|v| v.provisioned_node().filter(|_| v.hold().is_none()));
        let usable =
            usable[0].filter(|node| usable[0] == usable[1] && power(node) == Some(Power::On));
        let is_replaced = match node {
            Some(node) => power(node) == Some(Power::Fenced),
            None => self.wants_pod && (pod.is_none() || usable.is_some()),
        };
        if !is_replaced {
            return pod;
        }
        self.pods_created += 1;
        self.api.remove(known::pods(), "shop", "db");
        let claims = VOLUMES.map(|v| json!({"name": v, "persistentVolumeClaim": {"claimName": v}}));
        let pod = json!({"metadata": {"namespace": "shop", "name": "db", "uid": format!("pod-{}", self.pods_created)},
            "spec": {"nodeName": usable, "volumes": claims, "terminationGracePeriodSeconds": 30}});
        Some(self.api.put(known::pods(), pod))
    }

    async fn tick(&mut self) {
        self.apply_due_fault().await;
        for node in &mut self.nodes {
            if node.power == Power::On {
                (self.network.jobs.lock()).insert(node.machine.name.clone(), node.jobs.clone());
            }
            node.publish();
        }
        let (pod, mut writers) = (self.replace_pod(), 0);
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(row) = node.run_pod(pod.as_ref()) else {
                continue;
            };
            let lowest = self.may_go_back_to.unwrap_or(self.written.0);
            assert!(
                row > lowest,
                "{}: row {row} follows {:?}",
                self.context(),
                self.written
            );
            (self.written, writers) = ((row, index), writers + 1);
        }
        assert!(writers <= 1, "{}: two writers", self.context());
        tokio::time::sleep(TICK).await;
    }

    fn context(&self) -> String {
        let volumes = VOLUMES.map(|name| volume(&self.api, name).metadata.annotations);
        let operations = [volume_backups(), volume_moves(), volume_restores()];
        let operations = operations.into_iter().flat_map(|r| self.api.objects(r));
        let operations = Vec::from_iter(operations.map(|o| o["status"].to_string()));
        format!(
            "seed {}, {:?}, {volumes:#?}, {operations:#?}",
            self.seed, self.fault
        )
    }

    async fn until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) {
        let start = Instant::now();
        while !is_done(self) {
            assert!(start.elapsed() < TIMEOUT, "{what}: {}", self.context());
            self.tick().await;
        }
    }

    /// Asks for an operation, which no fault may make fail.
    async fn request(&mut self, resource: &'static Resource, spec: Value) {
        let name = format!("request-{}", self.api.objects(resource).len());
        let object = json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec});
        self.api.put(resource, object);
        let status = |world: &World| {
            world
                .api
                .object(resource, "shop", &name)
                .expect("it exists")["status"]
                .clone()
        };
        let has_ended = |world: &World| !status(world)["completionTime"].is_null();
        self.until("the operation ends", has_ended).await;
        assert_eq!(status(self)["phase"], "Succeeded", "{}", self.context());
    }

    fn copies(&self) -> [VolumeCopies; 2] {
        VOLUMES.map(|name| VolumeCopies::of(&volume(&self.api, name).metadata))
    }

    /// Waits until the pod writes, and no other node has a directory of its volumes.
    async fn settle(&mut self) {
        self.network.steps_left.store(-1, Ordering::SeqCst);
        let before = self.written;
        let is_settled = |world: &World| {
            let has =
                |node: &&SimulatedNode| VOLUMES.iter().any(|v| node.machine.root.join(v).exists());
            world.written != before
                && world.nodes.iter().filter(has).count() == 1
                && world
                    .copies()
                    .iter()
                    .all(|c| c.former_nodes.is_empty() && c.arrival.is_none())
        };
        self.until("the pod runs on the only copy", is_settled)
            .await;
    }

    /// The most rows in a retired directory of a node.
    fn retired_rows(&self, node: usize) -> Option<usize> {
        let entries = self.nodes[node]
            .machine
            .root
            .read_dir()
            .expect("listed")
            .flatten();
        let retired = entries.filter(|e| e.file_name().to_string_lossy().starts_with("deleted-"));
        retired.map(|entry| rows(&entry.path())).max()
    }

    async fn stop(mut self) {
        self.leader.stop().await;
        for node in &mut self.nodes {
            node.restart().await;
        }
    }
}

async fn for_each_seed(scenario: impl AsyncFn(u64) -> World) {
    let seeds = std::env::var("KONTIKI_SIM_SEEDS").map_or(SEEDS, |n| n.parse().expect("a number"));
    let runs = futures::stream::iter(0..seeds);
    (runs.for_each_concurrent(CONCURRENT_RUNS, async |seed| {
        scenario(seed).await.stop().await;
    }))
    .await;
}

fn has_standby(copies: &VolumeCopies) -> bool {
    copies.standby.as_ref().is_some_and(|s| s.time.is_some())
}

fn move_to(node: &str) -> Value {
    json!({"claim": VOLUMES[0], "node": node, "force": true})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_loses_no_row_and_keeps_the_old_copy() {
    for_each_seed(async |seed| {
        let mut world = World::start(seed, json!({})).await;
        world.schedule_fault(90, None);
        world.request(volume_moves(), move_to("b")).await;
        world.settle().await;
        assert_eq!(world.written.1, 1, "{}", world.context());
        assert!(world.retired_rows(0) > Some(3), "{}", world.context());
        world
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_takes_over_and_the_node_that_returns_overwrites_nothing() {
    for_each_seed(async |seed| {
        let mut world = World::start(seed, json!({"standbyInterval": "1s"})).await;
        world
            .until("there is a standby", |w| w.copies().iter().all(has_standby))
            .await;
        // The node dies at any point of an update.
        let row = world.written.0 + (seed as usize * 37) % 100;
        world
            .until("time passes", |world| world.written.0 >= row)
            .await;
        world.set_power(0, Power::Fenced).await;
        let last = world.written.0;
        world.may_go_back_to = Some(0);
        world.schedule_fault(24, Some(0));
        world
            .until("the pod runs elsewhere", |world| world.written.1 != 0)
            .await;
        world.may_go_back_to = None;
        world.set_power(0, Power::On).await;
        world.settle().await;
        assert_ne!(world.written.1, 0, "{}", world.context());
        assert_eq!(world.retired_rows(0), Some(last), "{}", world.context());
        world
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_gets_its_volumes_from_their_backups() {
    for_each_seed(async |seed| {
        let mut world = World::start(seed, json!({})).await;
        let saved = world.written.0;
        if seed % 8 < 4 {
            world.schedule_fault(70, None);
        }
        world
            .request(volume_backups(), json!({"claim": VOLUMES[0]}))
            .await;
        world
            .until("the node returns", |world| world.outage.is_none())
            .await;
        world.settle().await;
        for name in VOLUMES {
            std::fs::remove_dir_all(world.nodes[0].machine.root.join(name)).expect("removed");
        }
        (world.cluster, world.may_go_back_to) = ("second", Some(saved));
        world.elect().await;
        if seed % 8 >= 4 {
            world.schedule_fault(90, None);
        }
        let lost = world.written;
        world
            .until("the pod runs", |world| world.written != lost)
            .await;
        world.settle().await;
        world
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_volumes_of_a_pod_go_to_their_standbys_if_one_is_lost() {
    let mut world = World::start(0, json!({"standbyInterval": "1s"})).await;
    world
        .until("there is a standby", |w| w.copies().iter().all(has_standby))
        .await;
    std::fs::remove_dir_all(world.nodes[0].machine.root.join(VOLUMES[0])).expect("removed");
    world.may_go_back_to = Some(0);
    world
        .until("the pod runs elsewhere", |world| world.written.1 != 0)
        .await;
    world.settle().await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_began_before_the_pod_becomes_no_standby_of_its_own() {
    let mut world = World::new(0, &json!({"standbyInterval": "1m"}));
    *world.network.delayed_volume.lock() = Some(VOLUMES[1]);
    world.wants_pod = false;
    world.elect().await;
    let has_begun = |world: &World| {
        has_standby(&world.copies()[0]) && world.network.has_delayed.load(Ordering::SeqCst)
    };
    world.until("both copies have begun", has_begun).await;
    world.wants_pod = true;
    world.until("the pod runs", |w| w.written.0 > 3).await;
    *world.network.delayed_volume.lock() = None;
    world
        .until("there is a standby", |w| w.copies().iter().all(has_standby))
        .await;
    let [data, log] = world.copies().map(|copies| copies.standby);
    assert_eq!(data, log);
    world.set_power(0, Power::Fenced).await;
    world.may_go_back_to = Some(3);
    world
        .until("the pod runs elsewhere", |world| world.written.1 != 0)
        .await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_leave_a_machine_that_is_being_removed() {
    let mut world = World::start(0, json!({})).await;
    world
        .request(volume_backups(), json!({"claim": VOLUMES[0]}))
        .await;
    let [copies, _] = world.copies();
    let name = copies.backup_node.expect("a node has them");
    let machine = json!({"metadata": {"name": name, "deletionTimestamp": "2027-01-01T00:00:00Z",
        "annotations": {kontiki_cluster::REMOVE_ANNOTATION: "true"}}});
    world.api.put(kontiki_cluster::machines(), machine);
    let node = world.nodes.iter().find(|node| node.machine.name == name);
    let layout = Layout(node.expect("it exists").machine.root.clone());
    world
        .until("they have left", |_| layout.repositories().next().is_none())
        .await;
    let restore = json!({"claim": VOLUMES[0], "overwrite": VOLUMES[0]});
    std::fs::remove_dir_all(world.nodes[0].machine.root.join(VOLUMES[1])).expect("removed");
    world.request(volume_restores(), restore).await;
    assert!(rows(&world.nodes[0].machine.root.join(VOLUMES[0])) > 3);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_stores_a_requested_backup_and_says_so() {
    let mut world = World::new(0, &json!({}));
    for node in world.nodes.split_off(1) {
        world.api.remove(known::nodes(), "", &node.machine.name);
    }
    world.elect().await;
    (world.until("the pod runs", |world| world.written.0 > 3)).await;
    (world.request(volume_backups(), json!({"claim": VOLUMES[0]}))).await;
    let status = world.api.objects(volume_backups())[0]["status"].to_string();
    assert!(status.contains("on the volume's own node"), "{status}");
    std::fs::remove_dir_all(world.nodes[0].machine.root.join(VOLUMES[1])).expect("removed");
    let restore = json!({"claim": VOLUMES[0], "overwrite": VOLUMES[0]});
    world.request(volume_restores(), restore).await;
    assert!(rows(&world.nodes[0].machine.root.join(VOLUMES[0])) > 3);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_is_overwritten_only_on_request_and_is_then_kept_aside() {
    let mut world = World::start(0, json!({})).await;
    world
        .request(volume_backups(), json!({"claim": VOLUMES[0]}))
        .await;
    let later = world.written.0 + 3;
    world
        .until("it writes more", |world| world.written.0 > later)
        .await;
    let careless = json!({"metadata": {"namespace": "shop", "name": "careless"}, "spec": {"claim": VOLUMES[0]}});
    world.api.put(volume_restores(), careless);
    let has_failed =
        |world: &World| world.api.objects(volume_restores())[0]["status"]["phase"] == "Failed";
    world.until("it is refused", has_failed).await;
    // Without the other volume, the pod cannot start on rows of two moments.
    std::fs::remove_dir_all(world.nodes[0].machine.root.join(VOLUMES[1])).expect("removed");
    let last = world.written;
    world
        .request(
            volume_restores(),
            json!({"claim": VOLUMES[0], "overwrite": VOLUMES[0]}),
        )
        .await;
    assert_eq!(world.retired_rows(0), Some(last.0));
    assert!(rows(&world.nodes[0].machine.root.join(VOLUMES[0])) < later);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_from_before_a_move_finds_the_volumes_on_their_new_node() {
    let mut world = World::start(0, json!({})).await;
    world
        .request(volume_backups(), json!({"claim": VOLUMES[0]}))
        .await;
    let snapshot = world.api.objects(known::persistentvolumes());
    world.request(volume_moves(), move_to("c")).await;
    world.settle().await;
    world.leader.stop().await;
    world.api.remove(known::pods(), "shop", "db");
    for volume in snapshot {
        world.api.put(known::persistentvolumes(), volume);
    }
    world.cluster = "second";
    world.elect().await;
    world.settle().await;
    assert_eq!(world.written.1, 2);
    assert!(world.api.objects(volume_restores()).is_empty());
    world.stop().await;
}
