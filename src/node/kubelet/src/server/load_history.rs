//! `/stats/load`: keeps the last minutes of the counters of the node, its disks and its containers.
//!
//! An idle container costs two small files every 30 seconds, and keeps no intervals. Everything
//! that needs no history is read for each request.

mod kernel_files;
mod series;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::{ApiError, catalogue::known, conditions};
use kontiki_base::Tasks;
use kontiki_host::cgroups::{CgroupUsage, Cgroups};
use kontiki_model::core_v1::PodConditionType;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::blocking;
use crate::load::{
    ContainerCounters, ContainerLoad, Counters, DiskCounters, DiskLoad, Interval, IoLimit,
    NodeCounters, NodeLoad, PodLoad, PodRates,
};
use crate::pod::view::resources::pod_cgroup;
use crate::pod::view::volume::VolumeSource;
use crate::pod::view::{ContainerStatusView, Pod, PodLister};
use kernel_files::{Activity, BlockDevice, KernelFiles};
use series::{AGE_MAX, Series, interval, milliseconds};

/// How often the pods in memory are searched for new, resized and unready containers.
const TICK: Duration = Duration::from_secs(10);
/// The others are read at every third tick.
const TICKS_PER_READING: u64 = 3;
/// The first reading after this time ends the start of a container.
const START_MIN: Duration = Duration::from_secs(5);
/// A container that is older at its first reading has started before the kubelet.
const START_MAX: Duration = Duration::from_secs(60);
/// A container that has used less CPU time since its last reading, and no disk, is idle.
const IDLE_CPU_US: u64 = 10_000;
/// An interval with less CPU time and wait, and no I/O, is not kept.
const NOTABLE_US: u64 = 200_000;
const READINESS_LOSSES_MAX: usize = 16;
/// A pod that is blocked or sends is sampled so often for a request.
const SAMPLES: u64 = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(30);
/// The rates of a pod cover at least this time, if it has run for so long.
const RATES_MIN_MS: u64 = 5000;

/// A container that its pod's status shows as running.
struct RunningContainer<'a> {
    name: &'a str,
    cgroup: String,
    age: Duration,
}

struct ContainerHistory {
    series: Series<ContainerCounters>,
    start: Option<(Instant, Instant, ContainerCounters)>,
    activity: Activity,
    /// The quota of CPU time and the memory limit; the maximum for none.
    limits: [u64; 2],
    /// The pod's generation at the last reading.
    generation: i64,
    readiness: Readiness,
    readiness_losses: VecDeque<Instant>,
}

/// Whether a pod is ready, and since when.
type Readiness = (bool, Option<String>);

#[derive(Default)]
struct Readings {
    /// By cgroup.
    containers: HashMap<String, ContainerHistory>,
    /// By the name of the device.
    disks: HashMap<String, Series<DiskCounters>>,
    node: Option<Series<NodeCounters>>,
}

pub(super) struct LoadHistory {
    pods: Arc<dyn PodLister>,
    cgroups: Arc<dyn Cgroups>,
    cgroup_root: String,
    files: KernelFiles,
    readings: Mutex<Readings>,
}

fn limits(usage: &CgroupUsage) -> [u64; 2] {
    [usage.cpu_quota_us, usage.memory_limit_bytes].map(|limit| limit.unwrap_or(u64::MAX))
}

fn readiness(pod: &Pod) -> Readiness {
    let all = &pod.status.conditions;
    let ready = conditions::find(all, PodConditionType::Ready);
    (
        conditions::is_true(all, PodConditionType::Ready),
        ready.and_then(|c| c.last_transition_time.clone()),
    )
}

fn is_notable(growth: &ContainerCounters) -> bool {
    growth.cpu_us + growth.throttled_us + growth.cpu_wait_us + growth.io_wait_us >= NOTABLE_US
        || growth.oom_kills > 0
        || growth.has_io()
}

impl ContainerHistory {
    /// What was measured under lower limits says nothing about the present ones.
    fn is_outdated_by(&self, usage: &CgroupUsage) -> bool {
        std::iter::zip(limits(usage), self.limits).any(|(new, old)| new > old)
    }

    /// A pod that has changed twice between two ticks shows only a new time.
    fn observe_readiness(&mut self, readiness: Readiness, now: Instant) {
        let has_only_recovered = !self.readiness.0 && readiness.0;
        if readiness != self.readiness && !has_only_recovered && self.readiness.1.is_some() {
            self.readiness_losses.truncate(READINESS_LOSSES_MAX - 1);
            self.readiness_losses.push_front(now);
        }
        self.readiness = readiness;
    }
}

impl LoadHistory {
    fn new(
        pods: Arc<dyn PodLister>,
        cgroups: Arc<dyn Cgroups>,
        cgroup_root: &str,
        root: &Path,
    ) -> LoadHistory {
        LoadHistory {
            pods,
            cgroups,
            cgroup_root: cgroup_root.to_owned(),
            files: KernelFiles::new(root),
            readings: Mutex::default(),
        }
    }

    pub(super) fn start(
        pods: Arc<dyn PodLister>,
        cgroups: Arc<dyn Cgroups>,
        cgroup_root: &str,
        tasks: &Tasks,
    ) -> Arc<LoadHistory> {
        let history = Arc::new(LoadHistory::new(pods, cgroups, cgroup_root, "/".as_ref()));
        let shared = history.clone();
        tasks.spawn_until_cancelled("load history", async move {
            let mut ticks = tokio::time::interval(TICK);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            for tick in (0..TICKS_PER_READING).cycle() {
                ticks.tick().await;
                let history = shared.clone();
                let reads_all = tick == 0;
                blocking::run(move || history.sample(reads_all, Instant::now())).await;
            }
        });
        history
    }

    fn running<'a>(&self, pod: &'a Pod) -> Vec<RunningContainer<'a>> {
        let parent = pod_cgroup(&self.cgroup_root, pod);
        let container = |status: &'a ContainerStatusView| {
            let started_at = status.typed_state().running().started_at().timestamp()?;
            let (_, id) = status.container_id.as_ref()?.split_once("://")?;
            let age = Timestamp::now().duration_since(started_at);
            Some(RunningContainer {
                name: &status.name,
                cgroup: format!("{parent}/{id}"),
                age: age.try_into().unwrap_or_default(),
            })
        };
        let statuses = pod.status.init_container_statuses.iter();
        let statuses = statuses.chain(&pod.status.container_statuses);
        statuses.filter_map(container).collect()
    }

    fn read(&self, cgroup: &str) -> Option<(CgroupUsage, ContainerCounters)> {
        let usage = self.cgroups.usage(cgroup)?;
        let counters = self.files.container_counters(cgroup, &usage);
        Some((usage, counters))
    }

    /// Reads the new and the resized containers; with `reads_all`, everything.
    fn sample(&self, reads_all: bool, now: Instant) {
        let mut readings = self.readings.lock();
        let mut earlier = std::mem::take(&mut readings.containers);
        for pod in self.pods.list().unwrap_or_default() {
            for container in self.running(&pod) {
                let history = match earlier.remove(&container.cgroup) {
                    Some(mut history) => {
                        history.observe_readiness(readiness(&pod), now);
                        if reads_all || history.generation != pod.metadata.generation {
                            self.update(&mut history, &pod, &container.cgroup, now);
                        }
                        Some(history)
                    }
                    None if container.age < START_MIN => None,
                    None => self.begin(&pod, &container, now),
                };
                readings
                    .containers
                    .extend(history.map(|history| (container.cgroup, history)));
            }
        }
        if !reads_all {
            return;
        }
        let counters = self.files.node_counters();
        match &mut readings.node {
            Some(series) => series.record(counters, now, |_| true),
            None => readings.node = Some(Series::new(counters, now)),
        }
        let mut earlier = std::mem::take(&mut readings.disks);
        for BlockDevice { name, counters, .. } in self.files.block_devices() {
            let mut series = earlier.remove(&name).unwrap_or(Series::new(counters, now));
            series.record(counters, now, |growth| growth.busy_ms > 0);
            readings.disks.insert(name, series);
        }
    }

    fn begin(
        &self,
        pod: &Pod,
        container: &RunningContainer<'_>,
        now: Instant,
    ) -> Option<ContainerHistory> {
        let activity = self.files.activity(&container.cgroup);
        let (usage, counters) = self.read(&container.cgroup)?;
        let started = now.checked_sub(container.age);
        Some(ContainerHistory {
            series: Series::new(counters, now),
            start: (started.filter(|_| container.age < START_MAX)).map(|at| (at, now, counters)),
            activity,
            limits: limits(&usage),
            generation: pod.metadata.generation,
            readiness: readiness(pod),
            readiness_losses: VecDeque::new(),
        })
    }

    fn update(&self, history: &mut ContainerHistory, pod: &Pod, cgroup: &str, now: Instant) {
        history.start.take_if(|(_, end, _)| now - *end >= AGE_MAX);
        let activity = self.files.activity(cgroup);
        if activity.cpu_us < history.activity.cpu_us + IDLE_CPU_US
            && activity.io_hash == history.activity.io_hash
            && history.generation == pod.metadata.generation
        {
            return history.series.skip_to(now);
        }
        let Some((usage, counters)) = self.read(cgroup) else {
            return;
        };
        if history.is_outdated_by(&usage) {
            history.series = Series::new(counters, now);
            history.start = None;
        }
        history.series.record(counters, now, is_notable);
        history.activity = activity;
        history.limits = limits(&usage);
        history.generation = pod.metadata.generation;
    }

    /// The history of a container up to now, without its disks.
    fn container_load(
        &self,
        container: &RunningContainer<'_>,
        now: Instant,
    ) -> Option<(CgroupUsage, ContainerLoad)> {
        let (usage, counters) = self.read(&container.cgroup)?;
        let parent = container.cgroup.rsplit_once('/');
        let pod_usage = parent.and_then(|(pod, _)| self.cgroups.usage(pod));
        let share =
            |pod: CgroupUsage| (pod.memory_bytes * 100).checked_div(pod.memory_limit_bytes?);
        let mut load = ContainerLoad {
            pod_memory_percent: pod_usage.and_then(share).unwrap_or(0),
            name: container.name.to_owned(),
            is_measured: true,
            memory_bytes: usage.memory_bytes,
            unreclaimable_bytes: usage.unreclaimable_bytes(),
            memory_limit_bytes: usage.memory_limit_bytes,
            ..ContainerLoad::default()
        };
        match self.readings.lock().containers.get(&container.cgroup) {
            Some(history) if history.is_outdated_by(&usage) => load.is_measured = false,
            Some(history) => {
                load.start = history.start.map(|start| interval(start, now));
                load.intervals = history.series.intervals(&counters, now);
                let losses = history.readiness_losses.iter();
                load.readiness_loss_ages_ms = losses.map(|at| milliseconds(now - *at)).collect();
            }
            None if container.age < START_MAX => {
                load.start = Some(Interval {
                    age_ms: 0,
                    duration_ms: milliseconds(container.age),
                    counters,
                });
            }
            None => load.is_measured = false,
        }
        Some((usage, load))
    }

    fn node_intervals(&self, now: Instant) -> Vec<Interval<NodeCounters>> {
        let counters = self.files.node_counters();
        let readings = self.readings.lock();
        (readings.node.as_ref()).map_or_default(|series| series.intervals(&counters, now))
    }

    fn disk_load(&self, device: &BlockDevice, volumes: Vec<String>, now: Instant) -> DiskLoad {
        let readings = self.readings.lock();
        let series = readings.disks.get(&device.name);
        DiskLoad {
            device: device.name.clone(),
            volumes,
            intervals: series.map_or_default(|series| series.intervals(&device.counters, now)),
        }
    }

    /// The volumes with data that a container mounts, each with the index of its device.
    fn volume_devices(
        &self,
        pod: &Pod,
        container: &RunningContainer<'_>,
        devices: &[BlockDevice],
    ) -> Vec<(usize, String)> {
        let pid = self.cgroups.any_pid(&container.cgroup);
        let mounts = pid.map_or_default(|pid| self.files.mounts(pid));
        let has_data = |name: &str| {
            pod.spec.volumes.iter().any(|volume| {
                use VolumeSource::{ConfigMap, DownwardApi, Projected, Secret};
                let is_configuration = matches!(
                    volume.source,
                    ConfigMap(_) | DownwardApi(_) | Projected(_) | Secret(_)
                );
                volume.name == name && !is_configuration
            })
        };
        let wanted = pod.container(container.name).into_iter();
        let wanted = wanted.flat_map(|c| &c.volume_mounts);
        let found = wanted.filter(|m| has_data(&m.name)).filter_map(|wanted| {
            let path = Path::new(&wanted.mount_path);
            let mount = mounts.iter().find(|m| Path::new(&m.path) == path)?;
            let source = mount.source.strip_prefix("/dev/");
            let is_its = |d: &BlockDevice| d.number == mount.number || source == Some(&d.name);
            Some((devices.iter().position(is_its)?, wanted.name.clone()))
        });
        found.collect()
    }

    /// The load of a pod, and the cgroup of each container in it.
    fn read_pod(&self, pod: &Pod, now: Instant) -> (PodLoad, Vec<String>) {
        let devices = self.files.block_devices();
        let index = |number: &str| devices.iter().position(|d| d.number == number);
        let mut volumes: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        let mut containers = Vec::new();
        let mut cgroups = Vec::new();
        for container in self.running(pod) {
            let Some((mut usage, mut load)) = self.container_load(&container, now) else {
                continue;
            };
            usage.io.retain(|_, io| io.reads + io.writes > 0);
            for device in usage.io.keys().filter_map(|number| index(number)) {
                volumes.entry(device).or_default();
            }
            for (device, volume) in self.volume_devices(pod, &container, &devices) {
                let names = volumes.entry(device).or_default();
                if !names.contains(&volume) {
                    names.push(volume);
                }
            }
            for (number, kind, per_second) in self.files.io_limits(&container.cgroup) {
                if usage.io.contains_key(&number) {
                    load.io_limits.push(IoLimit {
                        device: index(&number).map_or(number, |i| devices[i].name.clone()),
                        kind,
                        per_second,
                    });
                }
            }
            containers.push(load);
            cgroups.push(container.cgroup);
        }
        let disks = volumes.into_iter();
        let disks = disks.map(|(device, volumes)| self.disk_load(&devices[device], volumes, now));
        let load = PodLoad {
            containers,
            disks: disks.collect(),
            sending_percent: 0,
            node: self.node_intervals(now),
        };
        (load, cgroups)
    }

    /// # Errors
    /// The node has no such pod.
    pub(super) async fn of_pod(
        self: &Arc<Self>,
        namespace: &str,
        name: &str,
    ) -> Result<PodLoad, ApiError> {
        let mut pods = self.pods.list().unwrap_or_default().into_iter();
        let pod = pods.find(|p| p.metadata.namespace == namespace && p.metadata.name == name);
        let pod = pod.ok_or_else(|| ApiError::not_found(known::pods(), name))?;
        let (history, has_own_network) = (self.clone(), !pod.spec.host_network);
        let (mut load, cgroups) =
            blocking::run(move || history.read_pod(&pod, Instant::now())).await;
        let cgroups = Arc::new(cgroups);
        for sample in 0..SAMPLES {
            if sample > 0 {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
            let (history, cgroups) = (self.clone(), cgroups.clone());
            let sample = move || {
                let (files, first) = (&history.files, cgroups.first());
                let pid = first.filter(|_| has_own_network);
                let pid = pid.and_then(|cgroup| history.cgroups.any_pid(cgroup));
                let blocked = Vec::from_iter(cgroups.iter().map(|c| files.is_blocked(c)));
                (blocked, pid.is_some_and(|pid| files.is_sending(pid)))
            };
            let (blocked, is_sending) = blocking::run(sample).await;
            for (container, is_blocked) in load.containers.iter_mut().zip(blocked) {
                container.blocked_percent += u64::from(is_blocked) * 100 / SAMPLES;
            }
            load.sending_percent += u64::from(is_sending) * 100 / SAMPLES;
            let is_blocked = load.containers.iter().any(|c| c.blocked_percent > 0);
            if !is_blocked && load.sending_percent == 0 {
                break;
            }
        }
        Ok(load)
    }

    fn pod_rates(&self, pod: &Pod, now: Instant) -> Option<PodRates> {
        let mut rates = None;
        for container in self.running(pod) {
            let Some((_, load)) = self.container_load(&container, now) else {
                continue;
            };
            let rates = rates.get_or_insert_with(|| PodRates {
                namespace: pod.metadata.namespace.clone(),
                name: pod.metadata.name.clone(),
                ..PodRates::default()
            });
            let mut growth = ContainerCounters::default();
            let mut duration_ms = 0;
            for interval in load.intervals.iter().chain(&load.start) {
                if duration_ms >= RATES_MIN_MS || interval.age_ms > RATES_MIN_MS {
                    break;
                }
                growth = growth.plus(&interval.counters);
                duration_ms += interval.duration_ms;
            }
            rates.per_second = rates.per_second.plus(&growth.per_second(duration_ms));
            rates.unreclaimable_bytes += load.unreclaimable_bytes;
        }
        rates
    }

    fn read_node(&self, now: Instant) -> NodeLoad {
        let pods = self.pods.list().unwrap_or_default();
        let devices = self.files.block_devices();
        let disks = devices.iter().map(|d| self.disk_load(d, Vec::new(), now));
        let is_used = |d: &DiskLoad| d.intervals.iter().any(|i| i.counters.busy_ms > 0);
        NodeLoad {
            pods: pods.iter().filter_map(|p| self.pod_rates(p, now)).collect(),
            disks: disks.filter(is_used).collect(),
            node: self.node_intervals(now),
        }
    }

    pub(super) async fn of_node(self: &Arc<Self>) -> NodeLoad {
        let history = self.clone();
        blocking::run(move || history.read_node(Instant::now())).await
    }
}
