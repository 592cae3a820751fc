//! Computes the desired replicas of a HorizontalPodAutoscaler from a per-pod metric (upstream's
//! `replica_calculator.go`). No I/O.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{ConditionStatus, ContainerRestartPolicy, PodConditionType, PodPhase};
use kontiki_api::pod::InitContainer;
use kontiki_api::{ObjectMeta, OpenEnum, Quantity, view};
use kontiki_json::Value;

/// During this time after its start, the CPU usage of a pod only counts if the pod is ready
/// (upstream's `--horizontal-pod-autoscaler-cpu-initialization-period`).
const CPU_INITIALIZATION_PERIOD: SignedDuration = SignedDuration::from_secs(300);
/// A pod that became unready within this time after its start counts as never having been ready
/// (upstream's `--horizontal-pod-autoscaler-initial-readiness-delay`).
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// The highest utilization that is assumed for pods without metrics, unless the target is higher.
const FULL_UTILIZATION: i64 = 100;

/// The fields of a pod that the autoscaler reads. Pods are listed on demand, because caching their
/// resources would need much memory.
#[view(of = core_v1::Pod)]
pub(super) struct MeasuredPod {
    pub(super) metadata: ObjectMeta,
    spec: PodSpec,
    status: PodStatus,
}

#[view(of = core_v1::PodSpec)]
struct PodSpec {
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    resources: ContainerRequests,
    overhead: BTreeMap<String, Value>,
}

#[view(of = core_v1::Container)]
struct Container {
    name: String,
    restart_policy: OpenEnum<ContainerRestartPolicy>,
    resources: ContainerRequests,
}

#[view(of = core_v1::ResourceRequirements)]
struct ContainerRequests {
    requests: BTreeMap<String, Value>,
}

#[view(of = core_v1::PodStatus)]
struct PodStatus {
    phase: OpenEnum<PodPhase>,
    start_time: Option<Timestamp>,
    conditions: Vec<Condition>,
}

/// The value of a quantity in thousandths.
pub(super) fn parse_milli_value(quantity: &Value) -> Option<i64> {
    let quantity: Option<Quantity> = match quantity {
        Value::String(text) => text.parse().ok(),
        Value::Number(number) => number.to_string().parse().ok(),
        _ => None,
    };
    quantity.map(Quantity::millis)
}

impl InitContainer for Container {
    fn own_restart_policy(&self) -> Option<ContainerRestartPolicy> {
        self.restart_policy.variant()
    }
}

impl MeasuredPod {
    fn ready_condition(&self) -> Option<&Condition> {
        conditions::find(&self.status.conditions, PodConditionType::Ready)
    }

    /// Whether the pod is running and ready.
    pub(super) fn is_ready(&self) -> bool {
        self.status.phase == PodPhase::Running
            && self
                .ready_condition()
                .is_some_and(|c| c.status == ConditionStatus::True)
    }

    /// Whether the pod is still starting, so that its CPU usage is ignored.
    fn is_starting(&self, metric: &PodMetric, now: Timestamp) -> bool {
        let (Some(ready), Some(started)) = (self.ready_condition(), self.status.start_time) else {
            return true;
        };
        let ready_changed = ready
            .last_transition_time
            .as_deref()
            .and_then(|time| time.parse::<Timestamp>().ok())
            .unwrap_or_default();
        let is_unready = ready.status == ConditionStatus::False;
        if now.duration_since(started) < CPU_INITIALIZATION_PERIOD {
            return is_unready || metric.measured_at.duration_since(ready_changed) < metric.window;
        }
        is_unready && ready_changed.duration_since(started) < INITIAL_READINESS_DELAY
    }

    /// The request for a resource in thousandths: of the named container, or of the whole pod if
    /// `container` is empty.
    fn request(&self, resource: &str, container: &str) -> Result<i64, String> {
        let pod = &self.metadata.name;
        let request_in =
            |list: &BTreeMap<String, Value>| list.get(resource).and_then(parse_milli_value);
        let pod_level = &self.spec.resources.requests;
        if container.is_empty() && !pod_level.is_empty() {
            let request = request_in(pod_level).or_else(|| {
                self.long_running_containers()
                    .map(|c| request_in(&c.resources.requests))
                    .sum()
            });
            let missing = || format!("missing pod-level request for {resource} in Pod {pod}");
            return Ok(request.ok_or_else(missing)? + request_in(&self.spec.overhead).unwrap_or(0));
        }
        let mut request = 0_i64;
        let mut is_found = container.is_empty();
        for c in self.long_running_containers() {
            if container.is_empty() || c.name == container {
                is_found = true;
                let missing = || {
                    let name = &c.name;
                    format!("missing request for {resource} in container {name} of Pod {pod}")
                };
                let amount = request_in(&c.resources.requests).ok_or_else(missing)?;
                request = request.saturating_add(amount);
            }
        }
        let unknown = || format!("container {container} not found in Pod {pod}");
        is_found.then_some(request).ok_or_else(unknown)
    }

    /// The containers that run as long as the pod does.
    fn long_running_containers(&self) -> impl Iterator<Item = &Container> {
        let sidecars = self.spec.init_containers.iter();
        let sidecars = sidecars.filter(|c| c.is_sidecar());
        self.spec.containers.iter().chain(sidecars)
    }
}

/// The metric of a pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PodMetric {
    pub(super) milli_value: i64,
    pub(super) measured_at: Timestamp,
    /// The interval over which the value was measured.
    pub(super) window: SignedDuration,
}

/// The metrics of pods by name.
pub(super) type PodMetrics = BTreeMap<String, PodMetric>;

/// The deviation from the target value that causes no scaling, as a fraction of the target value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Tolerances {
    pub(super) down: f64,
    pub(super) up: f64,
}

impl Tolerances {
    pub(super) fn is_within(&self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The target value for the average usage of the pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PerPodTarget<'a> {
    /// A percentage of the pods' requests for a resource, or of one container's requests if it is
    /// named.
    Utilization {
        percent: i32,
        resource: &'a str,
        container: &'a str,
    },
    /// An absolute value in thousandths of the metric's unit.
    Average { milli_value: i64, resource: &'a str },
}

/// The number of replicas that a metric proposes, with the current usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PodProposal {
    pub(super) replicas: i32,
    /// The usage as a percentage of the requests.
    pub(super) utilization: Option<i32>,
    pub(super) average_milli_value: i64,
}

/// The usage in relation to the target.
struct UsageRatio {
    ratio: f64,
    utilization: Option<i32>,
    average_milli_value: i64,
}

impl PerPodTarget<'_> {
    fn resource(&self) -> &str {
        match self {
            PerPodTarget::Utilization { resource, .. } | PerPodTarget::Average { resource, .. } => {
                resource
            }
        }
    }

    fn requests(&self, pods: &[MeasuredPod]) -> Result<BTreeMap<String, i64>, String> {
        let PerPodTarget::Utilization {
            resource,
            container,
            ..
        } = self
        else {
            return Ok(BTreeMap::new());
        };
        let request =
            |p: &MeasuredPod| Ok((p.metadata.name.clone(), p.request(resource, container)?));
        pods.iter().map(request).collect()
    }

    fn usage(
        &self,
        metrics: &PodMetrics,
        requests: &BTreeMap<String, i64>,
    ) -> Result<UsageRatio, String> {
        match *self {
            PerPodTarget::Average { milli_value, .. } => {
                let total: i64 = metrics.values().map(|m| m.milli_value).sum();
                let average = total / i64::try_from(metrics.len()).unwrap_or(1).max(1);
                Ok(UsageRatio {
                    ratio: average as f64 / milli_value as f64,
                    utilization: None,
                    average_milli_value: average,
                })
            }
            PerPodTarget::Utilization { percent, .. } => {
                let samples = metrics.iter();
                let samples: Vec<(i64, i64)> = samples
                    .filter_map(|(pod, m)| Some((m.milli_value, *requests.get(pod)?)))
                    .collect();
                let used: i64 = samples.iter().map(|(used, _)| used).sum();
                let requested: i64 = samples.iter().map(|(_, requested)| requested).sum();
                if requested == 0 {
                    return Err("no metrics returned matched known pods".into());
                }
                let utilization = used.saturating_mul(100) / requested;
                let utilization = i32::try_from(utilization).unwrap_or(i32::MAX);
                Ok(UsageRatio {
                    ratio: f64::from(utilization) / f64::from(percent),
                    utilization: Some(utilization),
                    average_milli_value: used / i64::try_from(samples.len()).unwrap_or(1).max(1),
                })
            }
        }
    }

    /// The usage that is assumed for a pod without metrics when the other pods use less than the
    /// target.
    fn assumed_usage(&self, request: i64) -> i64 {
        match *self {
            PerPodTarget::Average { milli_value, .. } => milli_value,
            PerPodTarget::Utilization { percent, .. } => {
                request.saturating_mul(FULL_UTILIZATION.max(percent.into())) / 100
            }
        }
    }
}

/// The number of replicas at which the pods would use as much as the target on average.
///
/// # Errors
/// There are no pods with usable metrics, or a request is missing.
pub(super) fn propose_replicas(
    pods: &[MeasuredPod],
    mut metrics: PodMetrics,
    current: i32,
    target: PerPodTarget<'_>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<PodProposal, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".into());
    }
    let (mut ready, mut unready, mut missing) = (0_u32, Vec::new(), Vec::new());
    for pod in pods {
        let name = &pod.metadata.name;
        if pod.metadata.is_deleting() || pod.status.phase == PodPhase::Failed {
            metrics.remove(name);
        } else if pod.status.phase == PodPhase::Pending {
            unready.push(name);
        } else {
            match metrics.get(name) {
                None => missing.push(name),
                Some(m) if target.resource() == "cpu" && pod.is_starting(m, now) => {
                    unready.push(name);
                }
                Some(_) => ready += 1,
            }
        }
    }
    for name in &unready {
        metrics.remove(*name);
    }
    if metrics.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".into());
    }
    let requests = target.requests(pods)?;
    let usage = target.usage(&metrics, &requests)?;
    let proposal = |replicas| PodProposal {
        replicas,
        utilization: usage.utilization,
        average_milli_value: usage.average_milli_value,
    };
    let (is_above, is_below) = (usage.ratio > 1.0, usage.ratio < 1.0);
    let counts_unready = is_above && !unready.is_empty();
    if !counts_unready && missing.is_empty() {
        let is_tolerated = tolerances.is_within(usage.ratio);
        let desired = (usage.ratio * f64::from(ready)).ceil() as i32;
        return Ok(proposal(if is_tolerated { current } else { desired }));
    }
    // Pods without metrics get an assumed usage that dampens the change.
    let mut assume = |name: &String, milli_value: i64| {
        let metric = PodMetric {
            milli_value,
            ..PodMetric::default()
        };
        metrics.insert(name.clone(), metric);
    };
    for name in missing {
        if is_above {
            assume(name, 0);
        } else if is_below {
            assume(
                name,
                target.assumed_usage(requests.get(name).copied().unwrap_or(0)),
            );
        }
    }
    for name in unready.into_iter().filter(|_| counts_unready) {
        assume(name, 0);
    }
    let ratio = target.usage(&metrics, &requests)?.ratio;
    let desired = (ratio * metrics.len() as f64).ceil() as i32;
    let has_direction_changed = is_below && ratio > 1.0 || is_above && ratio < 1.0;
    let contradicts_ratio = ratio < 1.0 && desired > current || ratio > 1.0 && desired < current;
    let keeps_current = tolerances.is_within(ratio) || has_direction_changed || contradicts_ratio;
    Ok(proposal(if keeps_current { current } else { desired }))
}
