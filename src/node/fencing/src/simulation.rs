//! Guards and a fencer on simulated machines, links and watchdogs, in simulated time.
//!
//! `KONTIKI_SIM_SEEDS` sets the number of random histories.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_api::Resource;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_base::Tasks;
use kontiki_host::watchdog::Watchdog;
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{
    Api, CallError, Client, ListPage, ListParams, Request, WatchParams, WatchStream,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::record::WATCHDOG_TIMEOUT;
use crate::{Answer, Fencer, Guard, GuardConfig, NodeLease, Peers, Progress, Witness};

const TIMEOUT: Duration = Duration::from_secs(25);
const STEP: Duration = Duration::from_millis(500);
const SEEDS: u64 = 40;

/// The way from a node to the masters.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Link {
    #[default]
    Up,
    Down,
    /// Requests are executed, and their responses are lost.
    Deaf,
    /// Requests and responses take so many seconds each.
    Slow(u64),
}

#[derive(Default)]
struct Machine {
    is_master: bool,
    link: Link,
    /// The nodes that it cannot ask.
    cut_from: BTreeSet<usize>,
    process: Option<(Guard, Tasks)>,
    resets_at: Option<Instant>,
    is_watchdog_open: bool,
    runs_pods: bool,
    resets: u32,
}

type Machines = Arc<Mutex<Vec<Machine>>>;

/// What the process on one machine sees of the world.
struct Hardware {
    index: usize,
    machines: Machines,
    fake: FakeApi,
    /// The requests on their way.
    network: Tasks,
}

fn name(index: usize) -> String {
    index.to_string()
}

#[async_trait]
impl Api for Hardware {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        let link = self.machines.lock()[self.index].link;
        let delay = match link {
            _ if request.resource == known::nodes() => return Ok("{}".into()),
            Link::Down => return std::future::pending().await,
            Link::Slow(seconds) => Duration::from_secs(seconds),
            Link::Up | Link::Deaf => Duration::from_millis(5),
        };
        // A request is executed even if its sender has given up.
        let (api, (sender, response)) = (self.fake.api(), tokio::sync::oneshot::channel());
        self.network.spawn_transient("request", async move {
            sleep(delay).await;
            drop(sender.send(api.call(request).await));
        });
        sleep(delay * 2).await;
        let link = self.machines.lock()[self.index].link;
        match link {
            Link::Down | Link::Deaf => std::future::pending().await,
            _ => response.await.expect("it is sent"),
        }
    }

    async fn list(&self, _: &'static Resource, _: ListParams) -> Result<ListPage, CallError> {
        Ok(ListPage::default())
    }

    async fn watch(&self, _: &'static Resource, _: WatchParams) -> Result<WatchStream, CallError> {
        std::future::pending().await
    }
}

#[async_trait]
impl Peers for Hardware {
    async fn names(&self) -> Vec<String> {
        (0..self.machines.lock().len()).map(name).collect()
    }

    async fn ask(&self, node: &str) -> Option<Answer> {
        let (machines, other) = (self.machines.lock(), node.parse().ok()?);
        let is_cut = machines[self.index].cut_from.contains(&other);
        let (guard, _) = machines[other].process.as_ref().filter(|_| !is_cut)?;
        guard.witness().as_deref().map(Witness::answer)
    }
}

impl Watchdog for Hardware {
    fn feed(&self, timeout: Duration) -> io::Result<()> {
        let machine = &mut self.machines.lock()[self.index];
        // A cancelled task can be polled once more.
        if machine.process.is_some() && machine.resets_at.is_none_or(|at| at > Instant::now()) {
            (machine.resets_at, machine.is_watchdog_open) = (Some(Instant::now() + timeout), true);
        }
        Ok(())
    }

    fn disarm(&self) -> io::Result<()> {
        let machine = &mut self.machines.lock()[self.index];
        (machine.resets_at, machine.is_watchdog_open) = (None, false);
        Ok(())
    }
}

struct World {
    fake: FakeApi,
    /// The requests on their way.
    network: Tasks,
    machines: Machines,
    /// `None` while there is no leader.
    fencer: Option<Fencer>,
    /// The versions of the Leases in the leader's cache.
    cached: Vec<String>,
    is_cache_stalled: bool,
    fencings: u32,
}

impl World {
    /// A cluster that has been running for a while. `masters` of its nodes are masters too.
    async fn start(nodes: usize, masters: usize) -> World {
        let machines = (0..nodes).map(|index| Machine {
            is_master: index < masters,
            ..Machine::default()
        });
        let mut world = World {
            fake: FakeApi::default(),
            network: Tasks::default(),
            machines: Arc::new(Mutex::new(machines.collect())),
            fencer: None,
            cached: Vec::new(),
            is_cache_stalled: false,
            fencings: 0,
        };
        world.elect_leader();
        for index in 0..nodes {
            let metadata = json!({"namespace": NODE_LEASE_NAMESPACE, "name": name(index)});
            let lease = json!({"metadata": metadata});
            world.fake.put(known::leases(), lease);
            world.start_process(index, true);
        }
        world.run(45).await;
        let is_armed = |m: &Machine| m.runs_pods && m.resets_at.is_some();
        assert!(world.machines.lock().iter().all(is_armed));
        world
    }

    fn machine<T>(&self, index: usize, change: impl FnOnce(&mut Machine) -> T) -> T {
        change(&mut self.machines.lock()[index])
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.machines.lock().len()
    }

    fn elect_leader(&mut self) {
        self.fencer = Some(Fencer::new(Client::new(self.fake.api(), "leader")));
        self.cached = self.nodes().map(|_| String::new()).collect();
    }

    fn start_process(&self, index: usize, is_enabled: bool) {
        if self.machine(index, |m| m.process.is_some()) {
            return;
        }
        let hardware = Arc::new(Hardware {
            index,
            machines: self.machines.clone(),
            fake: self.fake.clone(),
            network: self.network.clone(),
        });
        let (api, tasks): (Arc<dyn Api>, _) = (hardware.clone(), Tasks::default());
        let mut guard = Guard::new(&name(index), &api, &tasks);
        guard.start(is_enabled.then(|| GuardConfig {
            is_master: self.machine(index, |m| m.is_master),
            timeout: TIMEOUT,
            watchdog: hardware.clone(),
            peers: hardware,
        }));
        let (api, machines) = (guard.api(), self.machines.clone());
        tasks.spawn_transient_until_cancelled("kubelet", async move {
            drop(api.list(known::pods(), ListParams::default()).await);
            machines.lock()[index].runs_pods = true;
        });
        self.machine(index, |m| m.process = Some((guard, tasks)));
    }

    async fn crash(&self, index: usize) {
        if let Some((_, tasks)) = self.machine(index, |m| m.process.take()) {
            tasks.stop().await;
        }
        self.machine(index, |machine| {
            let is_running = machine.resets_at.is_some_and(|at| at > Instant::now());
            if std::mem::take(&mut machine.is_watchdog_open) && is_running {
                machine.resets_at = Some(Instant::now() + WATCHDOG_TIMEOUT);
            }
        });
    }

    async fn stop(&self, index: usize) {
        if let Some((guard, _)) = self.machine(index, |m| m.process.clone()) {
            guard.release().await;
        }
        self.crash(index).await;
    }

    async fn power_off(&self, index: usize) {
        self.crash(index).await;
        self.machine(index, |m| (m.runs_pods, m.resets_at) = (false, None));
    }

    /// Cuts the nodes off from the masters and from all other nodes.
    fn isolate(&self, side: &[usize]) {
        for index in self.nodes() {
            let others = self.nodes();
            let others = others.filter(|other| side.contains(other) != side.contains(&index));
            self.machine(index, |machine| {
                machine.cut_from = others.collect();
                if side.contains(&index) {
                    machine.link = Link::Down;
                }
            });
        }
    }

    fn set_all_links(&self, link: Link) {
        for index in self.nodes() {
            self.machine(index, |m| m.link = link);
        }
    }

    fn lease(&self, index: usize) -> Arc<NodeLease> {
        let lease = self
            .fake
            .object(known::leases(), NODE_LEASE_NAMESPACE, &name(index));
        Arc::new(kontiki_json::from_value(lease.expect("it exists")).expect("a Lease"))
    }

    fn resets(&self) -> Vec<u32> {
        self.machines.lock().iter().map(|m| m.resets).collect()
    }

    /// Lets time pass. Panics if a fenced node runs pods.
    async fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            sleep(STEP).await;
            for index in self.nodes() {
                if self.machine(index, |m| {
                    m.resets_at.is_some_and(|at| at <= Instant::now())
                }) {
                    self.power_off(index).await;
                    self.machine(index, |m| m.resets += 1);
                }
                self.lead(index).await;
                let runs_pods = self.machine(index, |m| m.runs_pods);
                assert!(
                    !(runs_pods && self.lease(index).is_fenced()),
                    "the fenced node {index} runs pods"
                );
            }
        }
    }

    async fn lead(&mut self, index: usize) {
        let Some(fencer) = &self.fencer else { return };
        let lease = self.lease(index);
        if !self.is_cache_stalled && self.cached[index] != lease.metadata.resource_version {
            self.cached[index].clone_from(&lease.metadata.resource_version);
            fencer.observe(&name(index), Some(&lease));
        }
        let progress = fencer.advance(&name(index)).await;
        self.fencings += u32::from(matches!(progress, Ok(Progress::Fenced)));
    }

    async fn take_random_step(&mut self, rng: &mut StdRng) {
        let index = rng.random_range(self.nodes());
        let some_nodes = Vec::from_iter(self.nodes().filter(|_| rng.random_ratio(1, 3)));
        let links = [Link::Down, Link::Deaf, Link::Slow(rng.random_range(1..30))];
        let link = links[rng.random_range(0..links.len())];
        match rng.random_range(0..16) {
            0 => self.machine(index, |m| m.link = link),
            1 => self.machine(index, |m| m.link = Link::Up),
            2 => self.machine(index, |m| m.cut_from = some_nodes.into_iter().collect()),
            3 => self.isolate(&some_nodes),
            4 => self.isolate(&[index]),
            5 => self.set_all_links(link),
            6 => self.crash(index).await,
            7 => self.power_off(index).await,
            8 => {
                self.stop(index).await;
                self.start_process(index, rng.random_ratio(4, 5));
            }
            9 => self.elect_leader(),
            10 => self.is_cache_stalled = rng.random_ratio(1, 3),
            // Every node but one reaches the masters again.
            11 => {
                let others = self.nodes().filter(|other| *other != index);
                others.for_each(|other| self.machine(other, |m| m.link = Link::Up));
            }
            12 => self.nodes().for_each(|i| self.start_process(i, true)),
            _ => self.repair().await,
        }
    }

    async fn repair(&mut self) {
        self.isolate(&[]);
        self.set_all_links(Link::Up);
        self.is_cache_stalled = false;
        for index in self.nodes() {
            self.start_process(index, true);
            let (lease, client) = (self.lease(index), Client::new(self.fake.api(), "leader"));
            if lease.is_fenced() {
                lease.void(&client).await.expect("it has not changed");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fenced_node_runs_no_pods_in_any_history() {
    let seeds = std::env::var("KONTIKI_SIM_SEEDS").ok();
    let seeds = seeds.and_then(|text| text.parse().ok()).unwrap_or(SEEDS);
    let mut fencings = 0;
    for seed in 0..seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = rng.random_range(2..8);
        let masters = [0, 0, 1, 3][rng.random_range(0..4)];
        let history = async move {
            let mut world = World::start(nodes, masters).await;
            for _ in 0..40 {
                world.take_random_step(&mut rng).await;
                let longest = if rng.random() { 12 } else { 50 };
                world.run(rng.random_range(0..longest)).await;
            }
            for index in world.nodes() {
                world.crash(index).await;
            }
            world.fencings
        };
        let history = futures::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(history));
        fencings += history.await.unwrap_or_else(|_| panic!("seed {seed}"));
    }
    assert!(u64::from(fencings) > seeds, "only {fencings} fencings");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_resets_itself_and_is_fenced() {
    for (nodes, masters) in [(2, 0), (3, 0), (3, 3), (5, 3), (8, 1)] {
        for node in [0, nodes - 1] {
            let mut world = World::start(nodes, masters).await;
            world.isolate(&[node]);
            // The node may have been the leader.
            world.elect_leader();
            world.run(TIMEOUT.as_secs() + 13).await;
            assert!(world.lease(node).is_fenced(), "{node} of {nodes}");
            assert_eq!(world.resets().iter().sum::<u32>(), 1);

            // After its boot it gets no pods, until the leader has removed its mark.
            world.isolate(&[]);
            world.set_all_links(Link::Up);
            world.start_process(node, true);
            world.run(30).await;
            world.repair().await;
            world.run(10).await;
            assert!(world.machine(node, |m| m.runs_pods));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_time_of_a_cut_does_not_delay_the_reset_beyond_the_mark() {
    for seconds in 0..TIMEOUT.as_secs() {
        let mut world = World::start(3, 0).await;
        world.isolate(&[0]);
        world.run(seconds).await;
        world.crash(0).await;
        world.start_process(0, true);
        world.run(40).await;
        assert!(world.lease(0).is_fenced());
    }
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_all_masters_resets_no_worker() {
    for (nodes, masters) in [(1, 0), (2, 0), (6, 0), (2, 1), (4, 3), (5, 3)] {
        for link in [Link::Down, Link::Deaf, Link::Slow(20)] {
            let mut world = World::start(nodes, masters).await;
            world.fencer = None;
            world.set_all_links(link);
            for master in 0..masters {
                world.power_off(master).await;
            }
            world.run(200).await;
            world.elect_leader();
            world.repair().await;
            world.run(60).await;
            assert_eq!(
                world.resets(),
                vec![0; nodes],
                "{masters} masters, {link:?}"
            );
            assert_eq!(world.fencings, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn masters_whose_store_fails_vouch_for_each_other() {
    let mut world = World::start(3, 3).await;
    world.set_all_links(Link::Down);
    world.run(200).await;
    assert_eq!((world.resets(), world.fencings), (vec![0; 3], 0));
}

#[tokio::test(start_paused = true)]
async fn pods_outlive_a_stop_and_a_quick_restart_after_a_crash() {
    let mut world = World::start(3, 0).await;
    world.stop(0).await;
    world.crash(1).await;
    world.run(5).await;
    world.start_process(1, true);
    world.run(200).await;
    assert_eq!((world.resets(), world.fencings), (vec![0; 3], 0));
}
