//! The state of the model: the store, the hosts with their disks, and what the invariants remember.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::conditions::{self, Condition};
use kontiki_cluster::health::ClusterHealth;
use kontiki_cluster::{Assignment, AssignmentFailure, ClusterConfig, Machine, RevocationObject};
use kontiki_config::HealthCheck;
use kontiki_config::Settings;
use kontiki_config::{AuditSettings, Key, KubeletSettings, NetworkSettings};
use kontiki_json::Value;
use kontiki_pki::Revocation;
use kontiki_reconcile::views::NodeView;
use kontiki_updater::planner::AgentPlanner;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::cas::Cas;
use super::volumes::Volumes;
use crate::planner::Planner;
use crate::record::{ClusterState, Record};

/// The error is a violation.
pub(super) type Checked<T = ()> = Result<T, String>;

/// A setting of all machines, one of the masters, and an option of one machine.
pub(super) const SHARED_SETTING: Key<u16> = NetworkSettings::ingress_http_port;
pub(super) const MASTER_SETTING: Key<u32> = AuditSettings::max_backups;
pub(super) const OWN_OPTION: Key<u32> = KubeletSettings::max_pods;

/// What a value or a release does. It is the last digit of the value or of the version.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Effect {
    Good,
    Crashes,
    CutsOff,
    BreaksServices,
    BreaksPods,
}

impl Effect {
    pub(super) const ALL: [Effect; 5] = [
        Self::Good,
        Self::Crashes,
        Self::CutsOff,
        Self::BreaksServices,
        Self::BreaksPods,
    ];

    pub(super) fn of(value: Option<&Value>) -> Effect {
        Self::ALL[value.and_then(Value::as_u64).unwrap_or(0) as usize % 10]
    }

    pub(super) fn of_release(version: &str) -> Effect {
        Self::ALL[usize::from(version.as_bytes()[version.len() - 1] - b'0')]
    }

    pub(super) fn all_of(version: &str, settings: &Settings) -> Vec<Effect> {
        let mut all = vec![
            Self::of_release(version),
            Self::of(settings.value(&SHARED_SETTING)),
            Self::of(settings.value(&MASTER_SETTING)),
        ];
        all.retain(|effect| *effect != Self::Good);
        all
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Lie {
    FlappingOptions,
    FlappingTrial,
    FlappingCheck,
    Failure,
    StageFailure,
    FailedCheck,
    InventedCheck,
    HugeReport,
    InventedArchitecture,
    OtherArchitecture,
    LaterVersion,
}

#[derive(Clone)]
pub(super) struct Store {
    pub(super) revision: u64,
    pub(super) record: Rc<Record>,
    pub(super) config: Rc<ClusterConfig>,
    pub(super) machines: BTreeMap<String, Arc<Machine>>,
    pub(super) nodes: BTreeMap<String, Arc<NodeView>>,
    pub(super) revocations: BTreeMap<String, RevocationObject>,
    /// The indices of the hosts, which are also their IDs in Raft.
    pub(super) members: BTreeSet<usize>,
}

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) store: Store,
    pub(super) cas: Rc<Cas>,
    pub(super) taken_by: String,
}

/// An assignment on a disk.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) assignment: Assignment,
    pub(super) settings: Settings,
    pub(super) cas: Rc<Cas>,
    pub(super) was_healthy: bool,
    pub(super) excused_checks: Option<BTreeSet<HealthCheck>>,
    pub(super) reboot_from: Option<String>,
}

#[derive(Default)]
pub(super) struct Disk {
    /// On the node image, the release in the committed slot.
    pub(super) installed: String,
    pub(super) staged: BTreeSet<String>,
    pub(super) restored_release: Option<String>,
    pub(super) active: Option<Rc<Stored>>,
    pub(super) trial: Option<Rc<Stored>>,
    pub(super) previous: Option<Rc<Stored>>,
    pub(super) failure: Option<AssignmentFailure>,
    pub(super) revocations: Option<Vec<Revocation>>,
    /// The release that the boot loader tries once.
    pub(super) next_boot: Option<String>,
}

pub(super) struct Process {
    pub(super) program: String,
    pub(super) running: Rc<Stored>,
    pub(super) effects: Vec<Effect>,
    pub(super) started_at: u64,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Power {
    /// It runs, or starts at this time.
    From(u64),
    Lost,
}

pub(super) struct Host {
    pub(super) name: String,
    pub(super) is_master: bool,
    pub(super) is_image: bool,
    pub(super) power: Power,
    pub(super) disk: Disk,
    pub(super) cas: Rc<Cas>,
    /// The keys that have issued its certificates.
    pub(super) issuer: Rc<Cas>,
    pub(super) process: Option<Rc<Process>>,
    pub(super) planner: AgentPlanner,
    pub(super) boot: u32,
    pub(super) crashes: u32,
    pub(super) connected_at: u64,
    pub(super) assigned_at: u64,
    pub(super) broken_since: Option<u64>,
    pub(super) pressure_until: u64,
    pub(super) evictions_fail_until: u64,
    pub(super) lie: Option<Lie>,
    /// Whether the administrator has accepted that its certificates become invalid.
    pub(super) may_be_locked_out: bool,
}

impl Host {
    pub(super) fn has(&self, effect: Effect) -> bool {
        self.process
            .as_ref()
            .is_some_and(|p| p.effects.contains(&effect))
    }

    pub(super) fn is_online(&self) -> bool {
        self.process.is_some() && !self.has(Effect::CutsOff)
    }
}

/// The memory and the caches of one term.
pub(super) struct Term {
    pub(super) since: u64,
    pub(super) planner: Planner,
    pub(super) health: ClusterHealth,
    pub(super) config: Rc<ClusterConfig>,
    pub(super) machines: BTreeMap<String, Arc<Machine>>,
}

/// What has really been asked for and has happened. No restore rewinds it.
#[derive(Default)]
pub(super) struct History {
    pub(super) revision_max: u64,
    /// Since the last restore.
    pub(super) asked_versions: BTreeSet<String>,
    pub(super) asked_removals: BTreeSet<String>,
    pub(super) revoked: Vec<Revocation>,
    /// The keys that were reported as stolen, until they are retired.
    pub(super) stolen: Option<Rc<Cas>>,
    pub(super) retired: Vec<Rc<Cas>>,
    pub(super) are_images_lost: bool,
    /// The end of the last fault that is a true reason for a rollout to fail.
    pub(super) disturbed_until: u64,
    /// When the last of them began.
    pub(super) disturbed_at: u64,
    pub(super) rollout_began_at: u64,
}

pub(super) struct World {
    pub(super) rng: SmallRng,
    /// In seconds.
    pub(super) now: u64,
    began: Timestamp,
    pub(super) store: Store,
    pub(super) hosts: Vec<Host>,
    pub(super) leader: Option<usize>,
    pub(super) term: Option<Term>,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) history: History,
    pub(super) volumes: Volumes,
    /// The leader's caches get only its own writes until then.
    pub(super) stale_until: u64,
    /// Whether machines are wiped. Seeds that have found bugs without that keep their history.
    pub(super) wipes: bool,
    /// The number of writes after which the leader crashes.
    pub(super) writes_until_crash: Option<u32>,
    /// Time passes in short steps after this.
    pub(super) changed_at: u64,
    pub(super) serial: u64,
    pub(super) statistics: BTreeMap<String, u64>,
    is_traced: bool,
}

impl World {
    pub(super) fn new(seed: u64, is_traced: bool) -> World {
        let cas = Cas::first();
        let state = ClusterState::new(
            "1.0.0".into(),
            Settings::default(),
            BTreeMap::new(),
            cas.keys.clone(),
        );
        let mut world = World {
            rng: SmallRng::seed_from_u64(seed),
            now: 0,
            began: cas.facts.not_after - SignedDuration::from_hours(3000 * 24),
            store: Store {
                revision: 1,
                record: Rc::new(Record::new("first".into(), state)),
                config: Rc::default(),
                machines: BTreeMap::new(),
                nodes: BTreeMap::new(),
                revocations: BTreeMap::new(),
                members: BTreeSet::new(),
            },
            hosts: Vec::new(),
            leader: None,
            term: None,
            snapshots: Vec::new(),
            history: History::default(),
            volumes: Volumes::new(seed),
            wipes: true,
            stale_until: 0,
            writes_until_crash: None,
            changed_at: 0,
            serial: 1,
            statistics: BTreeMap::new(),
            is_traced,
        };
        let wave = world.pick(&[1, 2]);
        let spec = &mut Rc::make_mut(&mut world.store.config).spec;
        spec.version = Some("1.0.0".into());
        spec.rollout.max_unavailable = kontiki_config::WaveSize::Number(wave);
        spec.rollout.trial_seconds = 30;
        spec.rollout.soak_seconds = 5;
        spec.rollout.drain_timeout_seconds = 60;
        let (masters, workers) = world.pick(&[
            (1, 1),
            (1, 2),
            (1, 2),
            (1, 3),
            (1, 4),
            (3, 0),
            (3, 1),
            (3, 2),
            (3, 2),
            (5, 1),
        ]);
        for index in 0..masters + workers {
            world.add_host(index < masters);
        }
        world
    }

    pub(super) fn add_host(&mut self, is_master: bool) -> usize {
        let index = self.hosts.len();
        let current = &self.store.record.current;
        let cas = self
            .leader
            .map_or_else(|| Cas::of(&current.keys), |l| self.hosts[l].cas.clone());
        self.hosts.push(Host {
            name: format!("{}{index:02}", if is_master { 'm' } else { 'w' }),
            is_master,
            is_image: self.rng.random_ratio(1, 5),
            power: Power::From(self.now),
            disk: Disk {
                installed: current.version.clone(),
                ..Disk::default()
            },
            issuer: cas.clone(),
            cas,
            process: None,
            planner: AgentPlanner::default(),
            boot: 0,
            crashes: 0,
            connected_at: self.now,
            assigned_at: 0,
            broken_since: None,
            pressure_until: 0,
            evictions_fail_until: 0,
            lie: None,
            may_be_locked_out: false,
        });
        self.store.members.extend(is_master.then_some(index));
        index
    }

    pub(super) fn advance(&mut self, seconds: u64) -> Checked {
        let end = self.now + seconds;
        while self.now < end {
            self.now += if self.now < self.changed_at + 20 {
                5
            } else {
                20
            };
            self.store.revision += 1;
            for index in 0..self.hosts.len() {
                self.supervise(index)?;
            }
            self.elect();
            for index in 0..self.hosts.len() {
                self.run_agent(index)?;
            }
            self.run_volumes()?;
            self.lead()?;
            self.check_state()?;
            self.replace_stolen_ca();
        }
        Ok(())
    }

    /// Whether a host reaches a master, and each accepts the other.
    pub(super) fn reaches(&self, index: usize, master: usize) -> bool {
        self.hosts[index].is_online()
            && self.hosts[master].is_online()
            && self.authenticates(index, master)
    }

    pub(super) fn authenticates(&self, index: usize, master: usize) -> bool {
        let (host, master) = (&self.hosts[index], &self.hosts[master]);
        master.cas.trusts(&host.issuer)
            && match host.is_master {
                true => host.cas.trusts(&master.cas),
                false => host.cas.verifies(&master.cas),
            }
    }

    pub(super) fn is_connected(&self, index: usize) -> bool {
        self.leader
            .is_some_and(|leader| self.reaches(index, leader))
    }

    pub(super) fn has_quorum(&self, master: usize) -> bool {
        let members = &self.store.members;
        members.iter().filter(|m| self.reaches(**m, master)).count() > members.len() / 2
    }

    pub(super) fn elect(&mut self) {
        if !self.leader.is_some_and(|leader| self.has_quorum(leader)) {
            self.elect_another();
        }
    }

    pub(super) fn elect_another(&mut self) {
        let members = self.store.members.iter().copied();
        let able =
            Vec::from_iter(members.filter(|m| Some(*m) != self.leader && self.has_quorum(*m)));
        self.leader = (!able.is_empty()).then(|| self.pick(&able));
        self.term = None;
    }

    pub(super) fn stop(&mut self, index: usize, power: Power) {
        self.hosts[index].process = None;
        self.hosts[index].power = power;
        self.changed_at = self.now;
        self.elect();
    }

    pub(super) fn disturb(&mut self, seconds: u64) {
        self.history.disturbed_at = self.now;
        self.history.disturbed_until = self.history.disturbed_until.max(self.now + seconds);
    }

    /// The checks that truly fail on a node. A setting of the masters harms all nodes.
    pub(super) fn faults_of(&self, index: usize) -> Vec<HealthCheck> {
        let host = &self.hosts[index];
        let leader = self.leader.and_then(|l| self.hosts[l].process.as_ref());
        let remote = leader.map(|p| Effect::of(p.running.settings.value(&MASTER_SETTING)));
        let has = |effect| host.has(effect) || remote == Some(effect);
        let mut faults = Vec::new();
        if !self.is_connected(index) {
            faults.push(HealthCheck::Kubelet);
        }
        if self.now < host.pressure_until {
            faults.push(HealthCheck::Capacity);
        }
        if has(Effect::BreaksServices) {
            faults.push(HealthCheck::Services);
        }
        if has(Effect::BreaksPods) {
            faults.push(HealthCheck::PodStart);
        }
        faults
    }

    pub(super) fn living(&self) -> Vec<usize> {
        Vec::from_iter((0..self.hosts.len()).filter(|i| self.hosts[*i].power != Power::Lost))
    }

    pub(super) fn index_of(&self, name: &str) -> usize {
        self.hosts.iter().position(|h| h.name == name).unwrap()
    }

    pub(super) fn machine_mut(&mut self, index: usize) -> Option<&mut Machine> {
        self.store
            .machines
            .get_mut(&self.hosts[index].name)
            .map(Arc::make_mut)
    }

    pub(super) fn condition(&self, kind: &str) -> Condition {
        conditions::find(&self.store.config.status.conditions, kind)
            .cloned()
            .unwrap_or_default()
    }

    pub(super) fn time(&self) -> Timestamp {
        self.began + std::time::Duration::from_secs(self.now)
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.random_range(0..all.len())]
    }

    pub(super) fn count(&mut self, what: impl Display) {
        self.trace(&what);
        *self.statistics.entry(what.to_string()).or_default() += 1;
    }

    pub(super) fn trace(&self, what: impl Display) {
        if self.is_traced {
            eprintln!("{:>6} {what}", self.now);
        }
    }
}
