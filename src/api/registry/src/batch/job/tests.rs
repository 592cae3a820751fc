//! Unit tests of the API server's defaults, validation and table row of Jobs.

use super::*;
use crate::testing::cases::{assert_create_errors, assert_status_errors, assert_update_errors};
use crate::testing::{defaulted, empty_cluster_context, error_paths};

fn job(spec: Value) -> Value {
    let mut o = json!({"metadata": {"name": "j", "uid": "u"}, "spec": {"template": {"metadata": {"labels": {"app": "x"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i:1"}]}}}});
    o["spec"]
        .as_object_mut()
        .expect("an object")
        .extend(spec.as_object().expect("an object").clone());
    let mut o = defaulted(&Job, o);
    Job.prepare_for_create(&empty_cluster_context(), &mut o);
    o
}

#[test]
fn minimal_jobs_run_one_pod_once() {
    let o = job(json!({}));
    assert_eq!(
        (&o["spec"]["completions"], &o["spec"]["backoffLimit"]),
        (&json!(1), &json!(6))
    );
    assert_eq!(
        o["spec"]["selector"],
        json!({"matchLabels": {CONTROLLER_UID_LABEL: "u"}})
    );
    assert_eq!(o["spec"]["template"]["metadata"]["labels"]["job-name"], "j");
    assert!(Job.validate(&empty_cluster_context(), &o).is_empty());
    assert_eq!(
        job(json!({"parallelism": 2}))["spec"].get("completions"),
        None
    );
    assert_eq!(
        job(json!({"backoffLimitPerIndex": 1}))["spec"]["backoffLimit"],
        i32::MAX
    );
}

#[test]
fn invalid_fields_are_reported() {
    let error_fields =
        |spec: Value| error_paths(&Job.validate(&empty_cluster_context(), &job(spec)));
    assert_eq!(
        error_fields(json!({"parallelism": -1})),
        ["spec.parallelism"]
    );
    assert_eq!(
        error_fields(json!({"completionMode": "x", "backoffLimitPerIndex": 1})),
        ["spec.completionMode"]
    );
    assert_eq!(
        error_fields(json!({"completionMode": "Indexed", "parallelism": 1})),
        ["spec.completions"]
    );
    assert_eq!(
        error_fields(json!({"selector": {"matchLabels": {"app": "x"}}})),
        ["spec.selector"]
    );
    let rule = json!({"action": "x", "onExitCodes": {"operator": "In", "values": [1]}});
    assert_eq!(
        error_fields(json!({"podFailurePolicy": {"rules": [rule]}})),
        ["spec.podFailurePolicy.rules[0].action"]
    );
    let mut always = job(json!({}));
    always["spec"]["template"]["spec"]["restartPolicy"] = "Always".into();
    assert_eq!(
        error_paths(&Job.validate(&empty_cluster_context(), &always)),
        ["spec.template.spec.restartPolicy"]
    );
}

#[test]
fn the_row_shows_status_and_completions() {
    let now = "2020-01-01T00:01:00Z".parse().expect("a time");
    let o = json!({"metadata": {"name": "j"}, "spec": {"completions": 3, "parallelism": 1},
            "status": {"succeeded": 1, "startTime": "2020-01-01T00:00:00Z"}});
    let row = Job.row("Job", &o, now);
    assert_eq!(row[1..4], ["Running", "1/3", "60s"].map(Value::from));
    let done = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    assert_eq!(Job.row("Job", &done, now)[1], "Complete");
}

#[test]
fn policies_that_cannot_take_effect_are_refused() {
    let indexed = |key: &str, value: Value| json!({"completionMode": "Indexed", "completions": 5, "backoffLimitPerIndex": 1, key: value});
    let success = |rule: Value| indexed("successPolicy", json!({"rules": [rule]}));
    let failure = |key: &str, value: Value| json!({"podFailurePolicy": {"rules": [{"action": "Ignore", key: value}]}});
    let mut replaced_early = failure("onPodConditions", json!([{"type": "DisruptionTarget"}]));
    replaced_early["podReplacementPolicy"] = "TerminatingOrFailed".into();
    for (spec, field) in [
        (
            json!({"successPolicy": {"rules": [{"succeededCount": 1}]}}),
            "successPolicy",
        ),
        (success(json!({})), "successPolicy.rules[0]"),
        (
            success(json!({"succeededIndexes": "5"})),
            "successPolicy.rules[0].succeededIndexes",
        ),
        (
            success(json!({"succeededCount": 6})),
            "successPolicy.rules[0].succeededCount",
        ),
        (
            success(json!({"succeededIndexes": "0-1", "succeededCount": 3})),
            "successPolicy.rules[0].succeededCount",
        ),
        (indexed("maxFailedIndexes", 6.into()), "maxFailedIndexes"),
        (indexed("completions", 100_001.into()), "maxFailedIndexes"),
        (
            failure(
                "onExitCodes",
                json!({"containerName": "x", "operator": "In", "values": [1]}),
            ),
            "podFailurePolicy.rules[0].onExitCodes.containerName",
        ),
        (
            failure("onPodConditions", json!([{"type": "A", "status": "x"}])),
            "podFailurePolicy.rules[0].onPodConditions[0].status",
        ),
        (replaced_early, "podReplacementPolicy"),
    ] {
        assert_eq!(
            error_paths(&Job.validate(&empty_cluster_context(), &job(spec))),
            [format!("spec.{field}")]
        );
    }
    let valid = success(json!({"succeededIndexes": "0,2-4", "succeededCount": 4}));
    assert_eq!(Job.validate(&empty_cluster_context(), &job(valid)), []);
}

#[test]
fn a_suspended_job_without_pods_can_change_its_node_selector_and_resources() {
    let error_fields = |status: Value, image: &str| {
        let mut old = job(json!({"suspend": true}));
        old["status"] = status;
        let mut new = old.clone();
        let pod = &mut new["spec"]["template"]["spec"];
        pod["nodeSelector"] = json!({"a": "b"});
        pod["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
        pod["containers"][0]["image"] = image.into();
        error_paths(&Job.validate_update(&empty_cluster_context(), &new, &old))
    };
    let suspended = |active: i64| json!({"startTime": crate::testing::NOW, "active": active, "conditions": [{"type": "Suspended", "status": "True"}]});
    assert_eq!(error_fields(json!({}), "i:1"), [""; 0]);
    assert_eq!(error_fields(suspended(0), "i:1"), [""; 0]);
    assert_eq!(error_fields(suspended(0), "i:2"), ["spec.template.spec"]);
    assert_eq!(error_fields(suspended(1), "i:1"), ["spec.template"]);
}

#[test]
fn labels_managers_and_exit_codes_are_validated() {
    let cases = r#"
        {"managedBy": "a"} => ~.managedBy Invalid;
        {"completionMode": ""} => ~.completionMode NotSupported;
        {"template": {"metadata": {"labels": {"job-name": "x"}}}}
            => ~.template.metadata.labels[job-name] Invalid;
        {"podReplacementPolicy": "Failed", "podFailurePolicy": {"rules": [{"action": "Count",
            "onExitCodes": {"values": [2, 1]}}]}}
            => ~.podFailurePolicy.rules[0].onExitCodes.operator Required,
            ~.podFailurePolicy.rules[0].onExitCodes.values Invalid;
    "#;
    assert_create_errors(&Job, &job(json!({})), "/spec", cases);
    let cases = r#"{"affinity": {"nodeAffinity": {}}} => ;
        {"affinity": {"podAffinity": {}}} => ~ Invalid;
    "#;
    assert_update_errors(
        &Job,
        &job(json!({"suspend": true})),
        "/spec/template/spec",
        cases,
    );
    let mut nameless = job(json!({"completionMode": "Indexed"}));
    nameless["metadata"]["name"].take();
    let errors = Job.validate(&empty_cluster_context(), &nameless);
    assert!(error_paths(&errors).contains(&"metadata.name".into()));
    let case = r#"{"podFailurePolicy": {}} => ~.podFailurePolicy Invalid"#;
    let old = job(json!({"podReplacementPolicy": "Failed"}));
    assert_update_errors(&Job, &old, "/spec", case);
}

#[test]
fn a_status_is_consistent_and_only_advances() {
    let mut old = job(json!({"completionMode": "Indexed", "completions": 5,
        "backoffLimitPerIndex": 1}));
    old["status"] = json!({"startTime": crate::testing::NOW, "succeeded": 1, "failed": 1});
    let cases = r#"
        {"succeeded": 0, "failed": 0, "ready": 1}
            => ~.succeeded Invalid, ~.failed Invalid, ~.ready Invalid;
        {"uncountedTerminatedPods": {"succeeded": ["", "a"], "failed": ["a"]}}
            => ~.uncountedTerminatedPods.succeeded[0] Invalid,
            ~.uncountedTerminatedPods.failed[0] Duplicate;
        {"startTime": null} => ~.startTime Invalid;
        {"completionTime": "2027-01-01T00:00:00Z"} => ~.completionTime Invalid;
        {"completedIndexes": "5"} => ~.completedIndexes Invalid;
        {"completedIndexes": "0,2-3", "failedIndexes": "1,4"} => ;
        {"completedIndexes": "0,2-3", "failedIndexes": "1,3"} => ~.failedIndexes Invalid;
        {"conditions": [{"type": "Complete", "status": "True"}], "active": 1, "terminating": 1}
            => ~.conditions Invalid, ~.completionTime Required, ~.active Invalid,
            ~.terminating Invalid;
        {"conditions": [{"type": "FailureTarget", "status": "True"},
            {"type": "SuccessCriteriaMet", "status": "True"}]} => ~.conditions Invalid;
    "#;
    assert_status_errors(&Job, &old, cases);
    old["status"] = json!({"conditions": [{"type": "FailureTarget", "status": "True"}]});
    let cases = r#"{"conditions": []} => ~.conditions Invalid;
        {"conditions": [{"type": "FailureTarget", "status": "True"},
            {"type": "Failed", "status": "True"}]} => ~.startTime Required;
    "#;
    assert_status_errors(&Job, &old, cases);
}

#[test]
fn only_a_job_without_labels_gets_the_generated_ones() {
    let template_labels = json!({"app": "x"});
    let o = job(json!({}));
    assert_eq!(
        o["metadata"]["labels"],
        o["spec"]["template"]["metadata"]["labels"]
    );
    let mut labelled = json!({"metadata": {"name": "j", "labels": {"app": "x"}}});
    labelled["spec"] = json!({"template": {"metadata": {"labels": template_labels}}});
    let mut labelled = defaulted(&Job, labelled);
    Job.prepare_for_create(&empty_cluster_context(), &mut labelled);
    assert_eq!(labelled["metadata"]["labels"], template_labels);
}
