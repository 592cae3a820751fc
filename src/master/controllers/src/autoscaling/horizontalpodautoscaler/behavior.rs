//! Applies `spec.behavior` of a HorizontalPodAutoscaler to the replica count that its metrics
//! propose: stabilization windows, scaling policies, and `minReplicas` and `maxReplicas`. That
//! count is a *proposal* (upstream's recommendation). No I/O.

use jiff::{SignedDuration, Timestamp};

use kontiki_api::autoscaling_v2::{HPAScalingPolicyType, ScalingPolicySelect};

use crate::views::{HorizontalPodAutoscalerSpec, ScalingBehavior, ScalingPolicy, ScalingRules};

/// How long the highest proposal delays a scale-down (upstream's
/// `--horizontal-pod-autoscaler-downscale-stabilization`).
const DOWNSCALE_STABILIZATION_SECONDS: i64 = 300;
/// The longest window and the longest period that an autoscaler can have.
const HISTORY_SECONDS: i64 = 3600;
/// Without policies, the target is scaled up to this many times its replicas, or to
/// [`SCALE_UP_REPLICAS_MIN`].
const SCALE_UP_FACTOR: i32 = 2;
const SCALE_UP_REPLICAS_MIN: i32 = 4;

/// A number of replicas and when it was proposed, added or removed.
type TimedReplicas = (Timestamp, i32);

/// The recent proposals and scale events of an autoscaler. They are kept in memory, and lost when
/// the controllers move to another master, as upstream.
#[derive(Debug, Default)]
pub(super) struct ScalingHistory {
    proposals: Vec<TimedReplicas>,
    scale_up_events: Vec<TimedReplicas>,
    scale_down_events: Vec<TimedReplicas>,
}

/// A reason and a message of a condition.
pub(super) type ReasonAndMessage = (&'static str, &'static str);

/// The replicas that a target has, and those that its metrics propose.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaProposal {
    pub(super) current: i32,
    pub(super) proposed: i32,
}

/// A proposal within all limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LimitedProposal {
    pub(super) replicas: i32,
    /// The reason and message of the condition `AbleToScale`.
    pub(super) stabilization_reason: ReasonAndMessage,
    /// Whether a limit was applied; the status of the condition `ScalingLimited`.
    pub(super) is_limited: bool,
    pub(super) limit_reason: ReasonAndMessage,
}

const READY: ReasonAndMessage = ("ReadyForNewScale", "recommended size matches current size");
const UP_STABILIZED: ReasonAndMessage = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: ReasonAndMessage = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const WITHIN_RANGE: ReasonAndMessage = (
    "DesiredWithinRange",
    "the desired count is within the acceptable range",
);
const SCALE_UP_LIMIT: ReasonAndMessage = (
    "ScaleUpLimit",
    "the desired replica count is increasing faster than the maximum scale rate",
);
const SCALE_DOWN_LIMIT: ReasonAndMessage = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);
const TOO_MANY_REPLICAS: ReasonAndMessage = (
    "TooManyReplicas",
    "the desired replica count is more than the maximum replica count",
);
const TOO_FEW_REPLICAS: ReasonAndMessage = (
    "TooFewReplicas",
    "the desired replica count is less than the minimum replica count",
);

fn is_within(entry: &TimedReplicas, seconds: i64, now: Timestamp) -> bool {
    now.duration_since(entry.0) < SignedDuration::from_secs(seconds)
}

fn push_and_prune(entries: &mut Vec<TimedReplicas>, replicas: i32, now: Timestamp) {
    entries.retain(|e| is_within(e, HISTORY_SECONDS, now));
    entries.push((now, replicas));
}

impl ScalingHistory {
    /// Records the replicas that the target had when it was first observed.
    pub(super) fn record_initial_replicas(&mut self, current: i32, now: Timestamp) {
        if self.proposals.is_empty() {
            self.proposals.push((now, current));
        }
    }

    /// Records that the target was scaled.
    pub(super) fn record_scale_event(&mut self, from: i32, to: i32, now: Timestamp) {
        if to > from {
            push_and_prune(&mut self.scale_up_events, to - from, now);
        } else {
            push_and_prune(&mut self.scale_down_events, from - to, now);
        }
    }

    /// Records a proposal, and returns the replicas that the limits allow.
    pub(super) fn record_and_limit_proposal(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        ReplicaProposal { current, proposed }: ReplicaProposal,
        now: Timestamp,
    ) -> LimitedProposal {
        let (min, max) = (spec.min_replicas.unwrap_or(1), spec.max_replicas);
        let (stabilized_size, why) = match &spec.behavior {
            None => {
                let window = DOWNSCALE_STABILIZATION_SECONDS;
                let highest = self.extreme_proposal_in_window(window, proposed, i32::max, now);
                (highest, DOWN_STABILIZED)
            }
            Some(behavior) => self.stabilize(behavior, current, proposed, now),
        };
        push_and_prune(&mut self.proposals, proposed, now);
        let limit_from_above = |rate_limit: i32| {
            let (upper_bound, why) = if max > rate_limit {
                (rate_limit, SCALE_UP_LIMIT)
            } else {
                (max, TOO_MANY_REPLICAS)
            };
            if stabilized_size > upper_bound {
                (upper_bound, why)
            } else {
                (stabilized_size, WITHIN_RANGE)
            }
        };
        let (replicas, limit) = match &spec.behavior {
            None if stabilized_size < min => (min, TOO_FEW_REPLICAS),
            None => {
                let rate_limit = current.saturating_mul(SCALE_UP_FACTOR);
                limit_from_above(rate_limit.max(SCALE_UP_REPLICAS_MIN))
            }
            Some(behavior) if stabilized_size > current => {
                let rate_limit = self.scale_up_limit(current, &behavior.scale_up, now);
                limit_from_above(rate_limit.max(current))
            }
            Some(behavior) if stabilized_size < current => {
                let rate_limit = self
                    .scale_down_limit(current, &behavior.scale_down, now)
                    .min(current);
                let (lower_bound, why) = if min < rate_limit {
                    (rate_limit, SCALE_DOWN_LIMIT)
                } else {
                    (min, TOO_FEW_REPLICAS)
                };
                if stabilized_size < lower_bound {
                    (lower_bound, why)
                } else {
                    (stabilized_size, WITHIN_RANGE)
                }
            }
            Some(_) => (stabilized_size, WITHIN_RANGE),
        };
        LimitedProposal {
            replicas,
            stabilization_reason: if stabilized_size == proposed {
                READY
            } else {
                why
            },
            is_limited: replicas != stabilized_size,
            limit_reason: limit,
        }
    }

    /// The highest or lowest of `proposed` and the proposals within the window.
    fn extreme_proposal_in_window(
        &self,
        window: i64,
        proposed: i32,
        choose: fn(i32, i32) -> i32,
        now: Timestamp,
    ) -> i32 {
        let recent = self.proposals.iter().filter(|e| is_within(e, window, now));
        recent.fold(proposed, |extreme, (_, replicas)| {
            choose(extreme, *replicas)
        })
    }

    /// Clamps the replicas between the lowest proposal in the scale-up window and the highest
    /// proposal in the scale-down window.
    fn stabilize(
        &self,
        behavior: &ScalingBehavior,
        current: i32,
        proposed: i32,
        now: Timestamp,
    ) -> (i32, ReasonAndMessage) {
        let window =
            |rules: &ScalingRules, default| rules.stabilization_window_seconds.unwrap_or(default);
        let up_seconds = window(&behavior.scale_up, 0);
        let down_seconds = window(&behavior.scale_down, DOWNSCALE_STABILIZATION_SECONDS);
        let lowest = self.extreme_proposal_in_window(up_seconds, proposed, i32::min, now);
        let highest = self.extreme_proposal_in_window(down_seconds, proposed, i32::max, now);
        let why = if proposed >= current {
            UP_STABILIZED
        } else {
            DOWN_STABILIZED
        };
        (current.max(lowest).min(highest), why)
    }

    /// The replicas at the start of a period.
    fn replicas_at_period_start(
        &self,
        current: i32,
        policy: &ScalingPolicy,
        now: Timestamp,
    ) -> i32 {
        let sum = |entries: &[TimedReplicas]| -> i32 {
            let recent = entries.iter();
            let recent = recent.filter(|e| is_within(e, policy.period_seconds, now));
            recent.map(|(_, replicas)| replicas).sum()
        };
        current - sum(&self.scale_up_events) + sum(&self.scale_down_events)
    }

    /// The highest replica count that the scale-up policies allow.
    fn scale_up_limit(&self, current: i32, rules: &ScalingRules, now: Timestamp) -> i32 {
        let allowed = rules.policies.iter().map(|policy| {
            let start = self.replicas_at_period_start(current, policy, now);
            match policy.kind.variant() {
                Some(HPAScalingPolicyType::Pods) => start.saturating_add(policy.value),
                // Rounded up, because a small target would otherwise never grow.
                _ => (f64::from(start) * (1.0 + f64::from(policy.value) / 100.0)).ceil() as i32,
            }
        });
        let selected = match rules.select_policy.variant() {
            Some(ScalingPolicySelect::Disabled) => None,
            Some(ScalingPolicySelect::Min) => allowed.min(),
            _ => allowed.max(),
        };
        selected.unwrap_or(current)
    }

    /// The lowest replica count that the scale-down policies allow.
    fn scale_down_limit(&self, current: i32, rules: &ScalingRules, now: Timestamp) -> i32 {
        let allowed = rules.policies.iter().map(|policy| {
            let start = self.replicas_at_period_start(current, policy, now);
            match policy.kind.variant() {
                Some(HPAScalingPolicyType::Pods) => start.saturating_sub(policy.value),
                _ => (f64::from(start) * (1.0 - f64::from(policy.value) / 100.0)) as i32,
            }
        });
        let selected = match rules.select_policy.variant() {
            Some(ScalingPolicySelect::Disabled) => None,
            // The smallest change leaves the most replicas.
            Some(ScalingPolicySelect::Min) => allowed.max(),
            _ => allowed.min(),
        };
        selected.unwrap_or(current)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn spec(behavior: &Value) -> HorizontalPodAutoscalerSpec {
        let spec = json!({"minReplicas": 2, "maxReplicas": 100, "behavior": behavior});
        kontiki_json::from_value(spec).expect("a spec")
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(10_000 + seconds).expect("a time")
    }

    #[test]
    fn a_target_is_scaled_down_after_five_minutes() {
        let (mut history, spec) = (ScalingHistory::default(), spec(&Value::Null));
        history.record_initial_replicas(10, at(0));
        let summary = |l: LimitedProposal| {
            (
                l.replicas,
                l.stabilization_reason.0,
                l.limit_reason.0,
                l.is_limited,
            )
        };
        let early = history.record_and_limit_proposal(
            &spec,
            ReplicaProposal {
                current: 10,
                proposed: 1,
            },
            at(60),
        );
        assert_eq!(
            summary(early),
            (10, "ScaleDownStabilized", "DesiredWithinRange", false)
        );
        let late = history.record_and_limit_proposal(
            &spec,
            ReplicaProposal {
                current: 10,
                proposed: 1,
            },
            at(301),
        );
        assert_eq!(
            summary(late),
            (2, "ReadyForNewScale", "TooFewReplicas", true)
        );
        let up = history.record_and_limit_proposal(
            &spec,
            ReplicaProposal {
                current: 10,
                proposed: 50,
            },
            at(400),
        );
        assert_eq!(summary(up), (20, "ReadyForNewScale", "ScaleUpLimit", true));
        let up = history.record_and_limit_proposal(
            &spec,
            ReplicaProposal {
                current: 60,
                proposed: 500,
            },
            at(400),
        );
        assert_eq!(
            summary(up),
            (100, "ReadyForNewScale", "TooManyReplicas", true)
        );
    }

    #[test]
    fn policies_limit_the_change_in_a_period() {
        let policies = json!([{"type": "Pods", "value": 4, "periodSeconds": 60}, {"type": "Percent", "value": 10, "periodSeconds": 60}]);
        let rules = |select: &str| json!({"selectPolicy": select, "stabilizationWindowSeconds": 0, "policies": policies});
        let limited = |select: &str, (current, proposed), history: &mut ScalingHistory| {
            let spec = spec(&json!({"scaleUp": rules(select), "scaleDown": rules(select)}));
            let limited = history.record_and_limit_proposal(
                &spec,
                ReplicaProposal { current, proposed },
                at(100),
            );
            (limited.replicas, limited.limit_reason.0)
        };
        let mut history = ScalingHistory::default();
        assert_eq!(limited("Max", (20, 90), &mut history), (24, "ScaleUpLimit"));
        assert_eq!(limited("Min", (20, 90), &mut history), (22, "ScaleUpLimit"));
        assert_eq!(
            limited("Disabled", (20, 90), &mut history),
            (20, "ScaleUpLimit")
        );
        assert_eq!(
            limited("Max", (20, 3), &mut history),
            (16, "ScaleDownLimit")
        );
        assert_eq!(
            limited("Min", (20, 3), &mut history),
            (18, "ScaleDownLimit")
        );
        history.record_scale_event(20, 23, at(90));
        assert_eq!(limited("Max", (23, 90), &mut history), (24, "ScaleUpLimit"));
        history.record_scale_event(23, 24, at(95));
        assert_eq!(limited("Max", (24, 90), &mut history), (24, "ScaleUpLimit"));
    }

    #[test]
    fn windows_delay_changes_in_both_directions() {
        let percent = json!([{"type": "Percent", "value": 1000, "periodSeconds": 15}]);
        let rules =
            json!({"selectPolicy": "Max", "stabilizationWindowSeconds": 60, "policies": percent});
        let spec = spec(&json!({"scaleUp": rules, "scaleDown": rules}));
        let mut history = ScalingHistory::default();
        history.record_initial_replicas(10, at(0));
        let mut replicas = |proposed, seconds| {
            let limited = history.record_and_limit_proposal(
                &spec,
                ReplicaProposal {
                    current: 10,
                    proposed,
                },
                at(seconds),
            );
            (limited.replicas, limited.stabilization_reason.0)
        };
        assert_eq!(replicas(20, 30), (10, "ScaleUpStabilized"));
        assert_eq!(replicas(15, 61), (15, "ReadyForNewScale"));
        assert_eq!(replicas(5, 80), (10, "ScaleDownStabilized"));
    }
}
