//! Computes the desired replicas and the status of a HorizontalPodAutoscaler from the scale of its
//! target and the measured metrics. No I/O.

use jiff::Timestamp;
use kontiki_api::autoscaling_v2::HorizontalPodAutoscalerConditionType as ConditionType;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::labels::Selector;
use kontiki_api::object::{get, int, time_text};
use kontiki_api::{Feature, KubernetesVersion, OpenEnum, model};
use kontiki_json::Value;
use kontiki_model::autoscaling_v2::{self, MetricSourceType, MetricSpec};

use super::behavior::{ReplicaProposal, ScalingHistory};
use super::pods::{MeasuredPod, Tolerances, parse_milli_value};
use super::proposal::{MetricMeasurement, ProposalContext};
use crate::context::ControllerKey;
use crate::views::{HorizontalPodAutoscaler, ScalingBehavior, ScalingRules};

/// The relative deviation from the target value that causes no scaling (upstream's
/// `--horizontal-pod-autoscaler-tolerance`).
const TOLERANCE: f64 = 0.1;
const SCALE_TO_ZERO: Feature = Feature::named("HPAScaleToZero");
pub(super) const GENERATION: Feature = Feature::named("HPAGeneration");
const ABLE_TO_SCALE: ConditionType = ConditionType::AbleToScale;
const SCALING_ACTIVE: ConditionType = ConditionType::ScalingActive;
const SCALING_LIMITED: ConditionType = ConditionType::ScalingLimited;

/// The replicas of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replicas {
    pub(super) spec: i32,
    pub(super) status: i32,
}

/// The pods of the target, and the measurement of each metric.
#[derive(Default)]
pub(super) struct TargetMeasurements {
    pub(super) pods: Vec<MeasuredPod>,
    pub(super) metrics: Vec<Result<MetricMeasurement, String>>,
}

/// Why the selector of a target is not usable.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SelectorError {
    pub(super) event: (&'static str, String),
    pub(super) condition: (&'static str, String),
}

/// A change of the target's replicas.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rescale {
    pub(super) replicas: i32,
    pub(super) reason: String,
}

/// The new status of an autoscaler, and the events to record.
#[derive(Debug)]
pub(super) struct ScalingPlan {
    pub(super) rescale: Option<Rescale>,
    /// Reasons and messages of events of type `Warning`.
    pub(super) warnings: Vec<(&'static str, String)>,
    conditions: Vec<Condition>,
    current_replicas: i32,
    desired_replicas: i32,
    metrics: Value,
    last_scale_time: Value,
    /// The generation to report as observed. Autoscalers from before the gate may have none.
    generation: Option<i64>,
    version: KubernetesVersion,
    now: Timestamp,
}

/// The input that determines the desired replicas of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScalingBasis {
    /// A user has scaled the target to zero, which disables autoscaling.
    Disabled,
    /// The target's replicas are below `minReplicas` or above `maxReplicas`. The fields are that
    /// limit and the reason for the rescale.
    ReplicasOutOfBounds(i32, &'static str),
    Metrics,
}

/// Returns which input determines the desired replicas of a target.
pub(super) fn scaling_basis(hpa: &HorizontalPodAutoscaler, current: i32) -> ScalingBasis {
    let (min, max) = (hpa.spec.min_replicas.unwrap_or(1), hpa.spec.max_replicas);
    let conditions = autoscaling_v2::HorizontalPodAutoscalerStatus::of(&hpa.status).conditions();
    let is_scaled_to_zero = conditions::is_true(conditions.items(), ConditionType::ScaledToZero);
    let needs_no_pods = |metric: &Value| {
        let kind = MetricSpec::of(metric).type_();
        kind.is(MetricSourceType::Object) || kind.is(MetricSourceType::External)
    };
    match current {
        0 if !is_scaled_to_zero => ScalingBasis::Disabled,
        0 if min == 0 && !hpa.spec.metrics.iter().any(needs_no_pods) => ScalingBasis::Disabled,
        n if n > max => ScalingBasis::ReplicasOutOfBounds(
            max,
            "Current number of replicas above Spec.MaxReplicas",
        ),
        n if n < min => ScalingBasis::ReplicasOutOfBounds(
            min,
            "Current number of replicas below Spec.MinReplicas",
        ),
        _ => ScalingBasis::Metrics,
    }
}

fn tolerances(hpa: &HorizontalPodAutoscaler) -> Tolerances {
    let tolerance_of = |rules: fn(&ScalingBehavior) -> &ScalingRules| {
        let configured = hpa.spec.behavior.as_ref().map(rules);
        let configured = configured.and_then(|rules| parse_milli_value(&rules.tolerance));
        configured.map_or(TOLERANCE, |milli| milli as f64 / 1000.0)
    };
    Tolerances {
        down: tolerance_of(|b| &b.scale_down),
        up: tolerance_of(|b| &b.scale_up),
    }
}

impl ScalingPlan {
    /// A plan that changes nothing.
    pub(super) fn new(
        hpa: &HorizontalPodAutoscaler,
        version: KubernetesVersion,
        now: Timestamp,
    ) -> ScalingPlan {
        let status = &hpa.status;
        let number = |key| int(status, &[key]).and_then(|n| i32::try_from(n).ok());
        let status_field = |key| get(status, &[key]).cloned().unwrap_or_default();
        ScalingPlan {
            rescale: None,
            warnings: Vec::new(),
            conditions: kontiki_json::from_value(status_field("conditions")).unwrap_or_default(),
            current_replicas: number("currentReplicas").unwrap_or(0),
            desired_replicas: number("desiredReplicas").unwrap_or(0),
            metrics: status_field("currentMetrics"),
            last_scale_time: status_field("lastScaleTime"),
            generation: Some(hpa.metadata.generation).filter(|n| *n > 0 && version.has(GENERATION)),
            version,
            now,
        }
    }

    /// Sets the condition of this type. Its transition time only changes with the status.
    fn set_condition(
        &mut self,
        kind: ConditionType,
        status: ConditionStatus,
        reason: &str,
        message: impl Into<String>,
    ) {
        let mut new = Condition::new(kind, status, reason, message, self.now);
        let observed = self
            .generation
            .map(|n| ("observedGeneration".to_owned(), n.into()));
        new.other.extend(observed);
        conditions::set(&mut self.conditions, new);
    }

    /// Sets the condition that tells a target that this controller has scaled to zero from one that
    /// a user has.
    fn set_scaled_to_zero(&mut self, is_zero: bool) {
        let (reason, verb) = if is_zero {
            ("ScaledToZero", "scaled")
        } else {
            ("NotScaledToZero", "did not scale")
        };
        let message = format!("the HPA controller {verb} the workload to zero");
        self.set_condition(ConditionType::ScaledToZero, is_zero.into(), reason, message);
    }

    /// Records that the scale of the target cannot be read.
    pub(super) fn record_get_scale_failure(mut self, why: &str) -> ScalingPlan {
        let message =
            format!("the HPA controller was unable to get the target's current scale: {why}");
        self.set_condition(
            ABLE_TO_SCALE,
            ConditionStatus::False,
            "FailedGetScale",
            message,
        );
        self.warnings.push(("FailedGetScale", why.to_owned()));
        self
    }

    /// Decides on the replicas of the target. `measured` is only read for
    /// [`ScalingBasis::Metrics`].
    pub(super) fn decide(
        mut self,
        hpa: &HorizontalPodAutoscaler,
        replicas: Replicas,
        measured: Result<TargetMeasurements, SelectorError>,
        history: &mut ScalingHistory,
    ) -> ScalingPlan {
        let current = replicas.spec;
        let message = "the HPA controller was able to get the target's current scale";
        self.set_condition(
            ABLE_TO_SCALE,
            ConditionStatus::True,
            "SucceededGetScale",
            message,
        );
        history.record_initial_replicas(current, self.now);
        self.current_replicas = current;
        self.metrics = Value::Null;
        if !self.version.has(SCALE_TO_ZERO) {
            conditions::remove(&mut self.conditions, ConditionType::ScaledToZero);
        } else if current > 0 && conditions::is_true(&self.conditions, ConditionType::ScaledToZero)
        {
            self.set_scaled_to_zero(false);
        }
        let (desired, reason) = match scaling_basis(hpa, current) {
            ScalingBasis::Disabled => {
                let message = "scaling is disabled since the replica count of the target is zero";
                self.set_condition(
                    SCALING_ACTIVE,
                    ConditionStatus::False,
                    "ScalingDisabled",
                    message,
                );
                (0, String::new())
            }
            ScalingBasis::ReplicasOutOfBounds(desired, reason) => (desired, reason.to_owned()),
            ScalingBasis::Metrics => {
                let proposed = self.highest_proposal(hpa, replicas, measured);
                let Some((proposed, name)) = proposed else {
                    // `desiredReplicas` stays as it is.
                    return self;
                };
                let reason = match proposed {
                    n if n > current => format!("{name} above target"),
                    n if n < current => "All metrics below target".to_owned(),
                    _ => String::new(),
                };
                let limited = history.record_and_limit_proposal(
                    &hpa.spec,
                    ReplicaProposal { current, proposed },
                    self.now,
                );
                let (why, message) = limited.stabilization_reason;
                self.set_condition(ABLE_TO_SCALE, ConditionStatus::True, why, message);
                let (why, message) = limited.limit_reason;
                let status = if limited.is_limited {
                    ConditionStatus::True
                } else {
                    ConditionStatus::False
                };
                self.set_condition(SCALING_LIMITED, status, why, message);
                (limited.replicas, reason)
            }
        };
        if desired == 0 && current > 0 {
            self.set_scaled_to_zero(true);
        }
        self.desired_replicas = desired;
        self.rescale = (desired != current).then_some(Rescale {
            replicas: desired,
            reason,
        });
        self
    }

    /// The highest number of replicas that a metric proposes, and the name of that metric. `None`
    /// if no metric has a proposal, or if a missing metric could be above its target while the
    /// others are below.
    fn highest_proposal(
        &mut self,
        hpa: &HorizontalPodAutoscaler,
        replicas: Replicas,
        measured: Result<TargetMeasurements, SelectorError>,
    ) -> Option<(i32, String)> {
        const FAILED: &str = "FailedComputeMetricsReplicas";
        let measured = match measured {
            Ok(measured) => measured,
            Err(e) => {
                let (reason, message) = e.condition;
                self.set_condition(SCALING_ACTIVE, ConditionStatus::False, reason, message);
                self.warnings.push(e.event.clone());
                self.warnings.push((FAILED, e.event.1));
                return None;
            }
        };
        let context = ProposalContext {
            namespace: &hpa.metadata.namespace,
            spec_replicas: replicas.spec,
            status_replicas: replicas.status,
            pods: &measured.pods,
            tolerances: tolerances(hpa),
            now: self.now,
        };
        let (mut highest, mut failures, mut statuses) = (None, Vec::new(), Vec::new());
        for (metric, measured) in hpa.spec.metrics.iter().zip(measured.metrics) {
            match context.propose(metric, measured) {
                Ok(proposal) => {
                    statuses.push(proposal.status);
                    let highest_so_far = highest.as_ref().map_or(0, |(replicas, _)| *replicas);
                    if highest_so_far == 0 || proposal.replicas > highest_so_far {
                        highest = Some((proposal.replicas, proposal.name));
                    }
                }
                Err(failure) => {
                    let kind = OpenEnum::<MetricSourceType>::default();
                    statuses.push(model!(autoscaling_v2::MetricStatus, {"type": kind}));
                    self.warnings.push((failure.reason, failure.cause.clone()));
                    failures.push(failure);
                }
            }
        }
        self.metrics = statuses.into();
        let is_lower = highest
            .as_ref()
            .is_none_or(|(proposed, _)| *proposed < replicas.spec);
        if let Some(first) = failures.first()
            && is_lower
        {
            let message = format!(
                "the HPA was unable to compute the replica count: {}",
                first.cause
            );
            self.set_condition(
                SCALING_ACTIVE,
                ConditionStatus::False,
                first.reason,
                message,
            );
            let (failed, total) = (failures.len(), hpa.spec.metrics.len());
            let summary = &first.combined_error_text;
            let message = format!(
                "invalid metrics ({failed} invalid out of {total}), first error is: {summary}"
            );
            self.warnings.push((FAILED, message));
            return None;
        }
        let (_, name) = highest.as_ref()?;
        let message =
            format!("the HPA was able to successfully calculate a replica count from {name}");
        self.set_condition(
            SCALING_ACTIVE,
            ConditionStatus::True,
            "ValidMetricFound",
            message,
        );
        highest
    }

    /// Records that the target was scaled.
    pub(super) fn record_rescale_success(&mut self) {
        let message = format!(
            "the HPA controller was able to update the target scale to {}",
            self.desired_replicas
        );
        self.set_condition(
            ABLE_TO_SCALE,
            ConditionStatus::True,
            "SucceededRescale",
            message,
        );
        self.last_scale_time = time_text(self.now).into();
        if self.version.has(SCALE_TO_ZERO) {
            self.set_scaled_to_zero(self.desired_replicas == 0);
        }
    }

    /// Records that the target could not be scaled.
    pub(super) fn record_rescale_failure(&mut self, hpa: &HorizontalPodAutoscaler, why: &str) {
        let message = format!("the HPA controller was unable to update the target scale: {why}");
        self.set_condition(
            ABLE_TO_SCALE,
            ConditionStatus::False,
            "FailedUpdateScale",
            message,
        );
        self.desired_replicas = ScalingPlan::new(hpa, self.version, self.now).desired_replicas;
    }

    /// The merge patch for the status; `None` if the status is up to date.
    pub(super) fn status_patch(&self, hpa: &HorizontalPodAutoscaler) -> Option<Value> {
        let status = model!(autoscaling_v2::HorizontalPodAutoscalerStatus, {
            "currentReplicas": Some(self.current_replicas).filter(|n| *n != 0),
            "desiredReplicas": self.desired_replicas,
            "currentMetrics": self.metrics,
            "conditions": self.conditions,
            "lastScaleTime": self.last_scale_time,
            "observedGeneration"?: self.generation,
        });
        let fields = status.as_object().into_iter().flatten();
        let mut is_same =
            fields.map(|(key, new)| hpa.status.get(key).unwrap_or(&Value::Null) == new);
        (!is_same.all(|same| same))
            .then(|| model!(autoscaling_v2::HorizontalPodAutoscaler, {"status": status}))
    }

    /// The status of a condition, with its reason.
    #[cfg(test)]
    fn condition(&self, kind: impl AsRef<str>) -> Option<(&str, &str)> {
        let condition = conditions::find(&self.conditions, kind)?;
        Some((condition.status.as_str(), &condition.reason))
    }
}

/// Parses the selector of a target.
pub(super) fn parse_selector(selector: &str) -> Result<Selector, SelectorError> {
    if selector.is_empty() {
        let message = "the HPA target's scale is missing a selector";
        return Err(SelectorError {
            event: ("SelectorRequired", "selector is required".into()),
            condition: ("InvalidSelector", message.into()),
        });
    }
    Selector::parse(selector).map_err(|e| {
        let why =
            format!("couldn't convert selector into a corresponding internal selector object: {e}");
        SelectorError {
            event: ("InvalidSelector", why.clone()),
            condition: ("InvalidSelector", why),
        }
    })
}

/// Fails if several autoscalers select the pods of this selector.
pub(super) fn check_single_autoscaler(
    selector: &str,
    autoscalers: &[ControllerKey],
) -> Result<(), SelectorError> {
    if autoscalers.len() <= 1 {
        return Ok(());
    }
    let names = autoscalers.iter();
    let names: Vec<String> = names.map(|(ns, name)| format!("{{{name} {ns}}}")).collect();
    let names = names.join(" ");
    let why = format!("pods by selector {selector} are controlled by multiple HPAs: [{names}]");
    Err(SelectorError {
        event: ("AmbiguousSelector", why.clone()),
        condition: ("AmbiguousSelector", why),
    })
}

#[cfg(test)]
mod tests;
