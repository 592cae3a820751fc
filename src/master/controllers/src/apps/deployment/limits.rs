//! Computes the sizes of ReplicaSets during a rollout from `maxSurge` and `maxUnavailable`. No I/O.

use kontiki_api::apps_v1::DeploymentStrategyType;

use super::annotations::{MAX_REPLICAS, int_annotation};
use crate::controller_utils::{Rounding, scaled_value};
use crate::views::{Deployment, ReplicaSet};

/// `maxSurge` and `maxUnavailable` as numbers of pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RollingLimits {
    /// Pods above `spec.replicas`.
    pub surge: i32,
    /// Pods below `spec.replicas`.
    pub unavailable: i32,
}

/// The limits of a Deployment. If both are 0, one pod may be unavailable: otherwise no rollout
/// could begin.
pub(super) fn rolling_limits(deployment: &Deployment) -> RollingLimits {
    if deployment.spec.strategy.kind == DeploymentStrategyType::Recreate {
        return RollingLimits {
            surge: 0,
            unavailable: 0,
        };
    }
    let rolling = deployment
        .spec
        .strategy
        .rolling_update
        .clone()
        .unwrap_or_default();
    let surge = scaled_value(
        rolling.max_surge.as_ref(),
        deployment.replicas(),
        Rounding::Up,
    );
    let mut unavailable = scaled_value(
        rolling.max_unavailable.as_ref(),
        deployment.replicas(),
        Rounding::Down,
    );
    if surge == 0 && unavailable == 0 {
        unavailable = 1;
    }
    RollingLimits {
        surge,
        unavailable: unavailable.min(deployment.replicas()),
    }
}

/// The maximum number of pods of all ReplicaSets together during a rollout.
pub(crate) fn max_replicas(deployment: &Deployment) -> i32 {
    deployment
        .replicas()
        .saturating_add(rolling_limits(deployment).surge)
}

/// The size of the new ReplicaSet while it grows (upstream's `NewRSNewReplicas`). `total` is the
/// size of all ReplicaSets, `new` the current size of the new ReplicaSet.
pub(super) fn new_replica_set_size(deployment: &Deployment, total: i32, new: i32) -> i32 {
    if deployment.spec.strategy.kind == DeploymentStrategyType::Recreate {
        return deployment.replicas();
    }
    let max = max_replicas(deployment);
    if total >= max {
        new
    } else {
        new + (max - total).min(deployment.replicas() - new)
    }
}

/// How many of `to_add` pods (negative when scaling down) a ReplicaSet gets if the Deployment is
/// scaled during a rollout, in proportion to its size (upstream's `GetReplicaSetProportion`).
/// `added` pods were given to other ReplicaSets.
pub(super) fn replica_set_proportion(
    set: &ReplicaSet,
    deployment: &Deployment,
    to_add: i32,
    added: i32,
) -> i32 {
    if set.replicas() == 0 || to_add == 0 || to_add == added {
        return 0;
    }
    let remaining = to_add - added;
    let fraction = replica_set_fraction(set, deployment);
    if to_add > 0 {
        fraction.min(remaining)
    } else {
        fraction.max(remaining)
    }
}

fn replica_set_fraction(set: &ReplicaSet, deployment: &Deployment) -> i32 {
    if deployment.replicas() == 0 {
        return -set.replicas();
    }
    let max = i64::from(max_replicas(deployment));
    let previous_max = int_annotation(&set.metadata, MAX_REPLICAS)
        .filter(|n| *n > 0)
        .unwrap_or(i64::from(deployment.status.replicas));
    if previous_max <= 0 {
        return 0;
    }
    let size = i64::from(set.replicas());
    // Rounded to the nearest integer.
    let new_size = (2 * size * max + previous_max).div_euclid(2 * previous_max);
    i32::try_from(new_size - size).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn deployment(replicas: i32, surge: &Value, unavailable: &Value) -> Deployment {
        let rolling = json!({"maxSurge": surge, "maxUnavailable": unavailable});
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        kontiki_json::from_value(
            json!({"metadata": {}, "spec": {"replicas": replicas, "strategy": strategy}}),
        )
        .expect("a deployment")
    }

    #[test]
    fn surge_is_rounded_up_and_unavailable_down() {
        for (replicas, surge, unavailable, want) in [
            (10, json!("25%"), json!("25%"), (3, 2)),
            (3, json!("25%"), json!("25%"), (1, 0)),
            (1, json!(0), json!("25%"), (0, 1)),
            (4, json!(2), json!(9), (2, 4)),
            (10, Value::Null, Value::Null, (3, 2)),
            (0, json!(1), json!(0), (1, 0)),
        ] {
            let l = rolling_limits(&deployment(replicas, &surge, &unavailable));
            assert_eq!(
                (l.surge, l.unavailable),
                want,
                "{replicas} {surge} {unavailable}"
            );
        }
    }

    #[test]
    fn an_unlimited_surge_does_not_overflow() {
        let d = deployment(2, &json!(i32::MAX), &json!(0));
        assert_eq!(max_replicas(&d), i32::MAX);
        assert_eq!(new_replica_set_size(&d, 0, 0), 2);
    }

    #[test]
    fn pods_are_added_in_proportion_to_the_sizes() {
        let d = deployment(20, &json!(0), &json!(5));
        let set = |replicas: i32| -> ReplicaSet {
            let annotations = json!({MAX_REPLICAS: "10"});
            kontiki_json::from_value(
                json!({"metadata": {"annotations": annotations}, "spec": {"replicas": replicas}}),
            )
            .expect("a set")
        };
        assert_eq!(replica_set_proportion(&set(7), &d, 10, 0), 7);
        assert_eq!(replica_set_proportion(&set(3), &d, 10, 7), 3);
        assert_eq!(
            replica_set_proportion(&set(3), &d, 10, 9),
            1,
            "no more than is left"
        );
        assert_eq!(replica_set_proportion(&set(0), &d, 10, 0), 0);
    }
}
