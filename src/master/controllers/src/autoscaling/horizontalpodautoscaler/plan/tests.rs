//! Unit tests of the HorizontalPodAutoscaler plan: replicas, conditions and events for given
//! metrics. The numbers in a `MetricMeasurement` are thousandths of the metric's unit.

use jiff::SignedDuration;
use kontiki_json::json;

use super::super::pods::{PodMetric, PodMetrics};
use super::*;

fn now() -> Timestamp {
    "2026-01-01T12:00:00Z".parse().expect("a time")
}

fn resource_metric(target: &Value) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn hpa(metrics: &[Value]) -> HorizontalPodAutoscaler {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let hpa = json!({
        "metadata": {"namespace": "ns", "name": "web"},
        "spec": {"scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 10, "metrics": metrics},
    });
    kontiki_json::from_value(hpa).expect("an autoscaler")
}

fn hpa_with_utilization_target() -> HorizontalPodAutoscaler {
    hpa(&[resource_metric(
        &json!({"type": "Utilization", "averageUtilization": 50}),
    )])
}

/// A ready pod that requests 100m CPU.
fn pod(name: &str, phase: &str) -> MeasuredPod {
    let container = json!({"name": "c", "resources": {"requests": {"cpu": "100m"}}});
    let ready =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T10:00:05Z"});
    let status =
        json!({"phase": phase, "startTime": "2026-01-01T10:00:00Z", "conditions": [ready]});
    let pod =
        json!({"metadata": {"name": name}, "spec": {"containers": [container]}, "status": status});
    kontiki_json::from_value(pod).expect("a pod")
}

fn pod_usage(pods: &[(&str, i64)]) -> PodMetrics {
    let metric = |milli_value| PodMetric {
        milli_value,
        measured_at: now(),
        window: SignedDuration::from_secs(15),
    };
    let pods = pods.iter();
    pods.map(|(name, usage)| ((*name).to_owned(), metric(*usage)))
        .collect()
}

fn decide(
    hpa: &HorizontalPodAutoscaler,
    replicas: i32,
    pods: Vec<MeasuredPod>,
    metrics: Vec<Result<MetricMeasurement, String>>,
) -> ScalingPlan {
    let replicas = Replicas {
        spec: replicas,
        status: replicas,
    };
    let measured = Ok(TargetMeasurements { pods, metrics });
    ScalingPlan::new(hpa, KubernetesVersion::newest(), now()).decide(
        hpa,
        replicas,
        measured,
        &mut ScalingHistory::default(),
    )
}

fn running_pods(n: usize) -> Vec<MeasuredPod> {
    ["a", "b", "c", "d"][..n]
        .iter()
        .map(|name| pod(name, "Running"))
        .collect()
}

fn rescaled_replicas(plan: &ScalingPlan) -> Option<i32> {
    plan.rescale.as_ref().map(|r| r.replicas)
}

#[test]
fn the_target_grows_with_the_usage_of_its_pods() {
    let hpa = hpa_with_utilization_target();
    let plan_for_usage = |usages: &[(&str, i64)], pods| {
        decide(
            &hpa,
            2,
            pods,
            vec![Ok(MetricMeasurement::Pods(pod_usage(usages)))],
        )
    };
    let plan = plan_for_usage(&[("a", 100), ("b", 60)], running_pods(2));
    let reason = "cpu resource utilization (percentage of request) above target";
    let expected = Rescale {
        replicas: 4,
        reason: reason.into(),
    };
    assert_eq!(plan.rescale, Some(expected));
    let patch = plan.status_patch(&hpa).expect("it changes");
    let current = json!({"averageUtilization": 80, "averageValue": "80m"});
    assert_eq!(
        patch["status"]["currentMetrics"][0]["resource"]["current"],
        current
    );
    assert_eq!(patch["status"]["desiredReplicas"], 4);
    assert_eq!(
        plan.condition(SCALING_ACTIVE),
        Some(("True", "ValidMetricFound"))
    );

    let plan = plan_for_usage(&[("a", 55), ("b", 50)], running_pods(2));
    assert_eq!(rescaled_replicas(&plan), None, "within the tolerance");
    // A pod without metrics counts as idle when the target grows, and as busy when it shrinks.
    assert_eq!(
        rescaled_replicas(&plan_for_usage(&[("a", 90), ("b", 90)], running_pods(3))),
        Some(4)
    );
    assert_eq!(
        rescaled_replicas(&plan_for_usage(&[("a", 10)], running_pods(2))),
        None
    );
    let mut pods = running_pods(2);
    pods.push(pod("c", "Pending"));
    assert_eq!(
        rescaled_replicas(&plan_for_usage(&[("a", 100), ("b", 100)], pods)),
        Some(4)
    );
}

#[test]
fn failures_have_upstreams_events_and_conditions() {
    let hpa = hpa_with_utilization_target();
    let why = "no metrics returned from resource metrics API";
    let plan = decide(&hpa, 2, running_pods(2), vec![Err(why.into())]);
    let cause =
        format!("failed to get cpu utilization: unable to get metrics for resource cpu: {why}");
    let summary = format!(
        "invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: {cause}"
    );
    let expected = [
        ("FailedGetResourceMetric", cause),
        ("FailedComputeMetricsReplicas", summary),
    ];
    assert_eq!(plan.warnings, expected);
    assert_eq!(rescaled_replicas(&plan), None);
    assert_eq!(
        plan.condition(SCALING_ACTIVE),
        Some(("False", "FailedGetResourceMetric"))
    );

    let mut without_request = running_pods(1);
    without_request[0] = kontiki_json::from_value(json!({
        "metadata": {"name": "a"}, "spec": {"containers": [{"name": "c"}]}, "status": {"phase": "Running",
        "startTime": "2026-01-01T10:00:00Z", "conditions": [{"type": "Ready", "status": "True"}]},
    }))
    .expect("a pod");
    let plan = decide(
        &hpa,
        1,
        without_request,
        vec![Ok(MetricMeasurement::Pods(pod_usage(&[("a", 1)])))],
    );
    let cause = "failed to get cpu utilization: missing request for cpu in container c of Pod a";
    assert_eq!(plan.warnings[0].1, cause);
}

#[test]
fn the_highest_proposal_wins_and_a_failed_metric_prevents_scale_down() {
    let object = json!({"kind": "Service", "name": "s", "apiVersion": "v1"});
    let selector = json!({"matchLabels": {"queue": "q"}});
    let hpa = hpa(&[
        json!({"type": "Object", "object": {"describedObject": object, "metric": {"name": "rps"}, "target": {"type": "Value", "value": "10"}}}),
        json!({"type": "External", "external": {"metric": {"name": "jobs", "selector": selector}, "target": {"type": "AverageValue", "averageValue": "5"}}}),
    ]);
    let external = |n| Ok(MetricMeasurement::External(vec![n, 1000]));
    let plan = decide(
        &hpa,
        2,
        running_pods(2),
        vec![Ok(MetricMeasurement::Object(15_000)), external(19_000)],
    );
    let reason = "external metric jobs(&LabelSelector{MatchLabels:map[string]string{queue: q,},MatchExpressions:[]LabelSelectorRequirement{},}) above target";
    assert_eq!(
        plan.rescale.map(|r| (r.replicas, r.reason)),
        Some((4, reason.into()))
    );
    let failed = || Err("it is down".to_owned());
    let plan = decide(&hpa, 2, running_pods(2), vec![failed(), external(19_000)]);
    assert_eq!(
        rescaled_replicas(&plan),
        Some(4),
        "the other metric may scale the target up"
    );
    let plan = decide(&hpa, 2, running_pods(2), vec![failed(), external(1000)]);
    assert_eq!(
        rescaled_replicas(&plan),
        None,
        "a failed metric prevents a scale-down"
    );
    let cause = "unable to get metric rps: it is down on Service ns/s";
    assert_eq!(
        plan.warnings[0],
        ("FailedGetObjectMetric", cause.to_owned())
    );
}

#[test]
fn replicas_at_zero_or_out_of_bounds_are_decided_without_metrics() {
    let hpa = hpa_with_utilization_target();
    let outcome_at = |replicas| {
        let plan = decide(&hpa, replicas, Vec::new(), Vec::new());
        (
            rescaled_replicas(&plan),
            plan.condition(SCALING_ACTIVE)
                .map(|(_, reason)| reason.to_owned()),
        )
    };
    assert_eq!(outcome_at(0), (None, Some("ScalingDisabled".into())));
    assert_eq!(outcome_at(12), (Some(10), None));
}

#[test]
fn an_unchanged_status_is_not_written() {
    let mut hpa = hpa_with_utilization_target();
    let plan = |hpa: &HorizontalPodAutoscaler| {
        let measured = MetricMeasurement::Pods(pod_usage(&[("a", 50)]));
        decide(hpa, 1, running_pods(1), vec![Ok(measured)])
    };
    let patch = plan(&hpa)
        .status_patch(&hpa)
        .expect("there is no status yet");
    hpa.status = patch["status"].clone();
    assert_eq!(plan(&hpa).status_patch(&hpa), None);
}

#[test]
fn pods_belong_to_one_autoscaler() {
    let key = |name: &str| ("ns".to_owned(), name.to_owned());
    assert_eq!(check_single_autoscaler("app=x", &[key("a")]), Ok(()));
    let refused =
        check_single_autoscaler("app=x", &[key("a"), key("b")]).expect_err("there are two");
    assert_eq!(
        refused.event.1,
        "pods by selector app=x are controlled by multiple HPAs: [{a ns} {b ns}]"
    );
    assert_eq!(
        parse_selector("").expect_err("empty").event.0,
        "SelectorRequired"
    );
    assert!(parse_selector("a in (").is_err());
}

/// Decides on an autoscaler of generation 3 by the length of a queue, and stores the status.
fn scale_by_queue(hpa: &mut HorizontalPodAutoscaler, current: i32, length: i64) -> Option<i32> {
    let measured = vec![Ok(MetricMeasurement::External(vec![length * 1000]))];
    let mut plan = decide(hpa, current, Vec::new(), measured);
    if plan.rescale.is_some() {
        plan.record_rescale_success();
    }
    hpa.status = plan.status_patch(hpa).expect("it changes")["status"].take();
    rescaled_replicas(&plan)
}

fn hpa_of_queue() -> HorizontalPodAutoscaler {
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let external = json!({"metric": {"name": "queue"}, "target": target});
    let mut hpa = hpa(&[json!({"type": "External", "external": external})]);
    let policies = json!([{"type": "Pods", "value": 4, "periodSeconds": 15}]);
    let rules =
        json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": policies});
    let behavior = json!({"scaleUp": rules, "scaleDown": rules});
    hpa.spec.behavior = kontiki_json::from_value(behavior).expect("a behavior");
    hpa.spec.min_replicas = Some(0);
    hpa.metadata.generation = 3;
    hpa
}

#[test]
fn only_a_target_that_the_controller_has_scaled_to_zero_is_scaled_up_again() {
    let mut hpa = hpa_of_queue();
    assert_eq!(scale_by_queue(&mut hpa, 2, 0), Some(0));
    assert_eq!(scale_by_queue(&mut hpa, 0, 0), None);
    assert_eq!(scale_by_queue(&mut hpa, 0, 25), Some(3));
    let current = &hpa.status["currentMetrics"][0]["external"]["current"];
    assert_eq!(current["averageValue"], "25");
    assert_eq!(scale_by_queue(&mut hpa, 0, 25), None, "a user has done it");

    assert_eq!(scale_by_queue(&mut hpa, 2, 0), Some(0));
    hpa.spec.min_replicas = Some(2);
    assert_eq!(scale_by_queue(&mut hpa, 0, 0), Some(2));
}

#[test]
fn the_observed_generation_is_reported_only_with_its_gate() {
    let hpa = hpa_of_queue();
    let observed = |version| {
        let plan = ScalingPlan::new(&hpa, version, now()).record_get_scale_failure("");
        let status = plan.status_patch(&hpa).expect("it changes")["status"].take();
        [&status, &status["conditions"][0]].map(|part| part["observedGeneration"].as_i64())
    };
    assert_eq!(observed(KubernetesVersion::OLDEST), [None; 2]);
    assert_eq!(observed(KubernetesVersion::newest()), [Some(3); 2]);
}
