//! Unit tests of queueing, timeouts and cancellation in the server's flow control. No I/O.

use kontiki_api::UserInfo;
use kontiki_base::Metrics;
use kontiki_flowcontrol::RequestTarget;
use kontiki_json::json;

use super::*;

/// Flow control in which ordinary users share one seat (unit of concurrency), and queue for it.
fn single_seat_flow_control(metrics: &Metrics) -> Arc<FlowControl> {
    let control = FlowControl::new(metrics, Arc::default());
    let queuing = json!({"queues": 8, "handSize": 2, "queueLengthLimit": 10});
    let level = json!({"metadata": {"name": "one", "uid": "l"}, "spec": {"type": "Limited", "limited": {
        "nominalConcurrencyShares": 0, "borrowingLimitPercent": 0,
        "limitResponse": {"type": "Queue", "queuing": queuing},
    }}});
    let everything = json!({"verbs": ["*"], "nonResourceURLs": ["*"]});
    let schema = json!({"metadata": {"name": "all", "uid": "s"}, "spec": {
        "priorityLevelConfiguration": {"name": "one"}, "matchingPrecedence": 5,
        "distinguisherMethod": {"type": "ByUser"},
        "rules": [{"subjects": [{"kind": "User", "user": {"name": "*"}}], "nonResourceRules": [everything]}],
    }});
    control.configure(
        vec![FlowSchema::new(&schema).into()],
        vec![PriorityLevel::new(&level)],
    );
    control
}

/// A request of this user for `/version`, which needs one seat.
fn classified_request(control: &Arc<FlowControl>, user: &str) -> FlowControlRequest {
    let user = UserInfo {
        name: user.into(),
        ..UserInfo::default()
    };
    let attributes = RequestAttributes {
        user: &user,
        verb: "get",
        target: RequestTarget::Path("/version"),
    };
    control.classify(&attributes, "/version", 1)
}

#[tokio::test(start_paused = true)]
async fn a_request_starts_when_another_one_has_ended() {
    let metrics = Metrics::default();
    let control = single_seat_flow_control(&metrics);
    let first = classified_request(&control, "a");
    first.wait_for_seats().await.expect("the seat is free");
    let second = classified_request(&control, "b");
    let mut waiting = Box::pin(second.wait_for_seats());
    assert!(futures::poll!(&mut waiting).is_pending());
    let queues = control.dump(
        "dump_queues",
        &crate::engine::request::RequestQuery::default(),
        jiff::Timestamp::UNIX_EPOCH,
    );
    let queues = queues.expect("a table");
    assert_eq!(
        queues.lines().filter(|l| l.starts_with("one, ")).count(),
        2,
        "{queues}"
    );
    let response = first.finish_response(respond::text(StatusCode::OK, "done"));
    assert_eq!(response.headers()[FLOW_SCHEMA_UID], "s");
    assert_eq!(response.headers()[PRIORITY_LEVEL_UID], "l");
    waiting.await.expect("it has the seat now");
    let text = metrics.encode();
    let labels = "priority_level=\"one\",flow_schema=\"all\"";
    assert!(
        text.contains(&format!("current_executing_requests{{{labels}}} 1\n")),
        "{text}"
    );
    assert!(
        text.contains(&format!("dispatched_requests_total{{{labels}}} 2\n")),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_too_long_gets_429_with_retry_after() {
    let control = single_seat_flow_control(&Metrics::default());
    let first = classified_request(&control, "a");
    first.wait_for_seats().await.expect("the seat is free");
    let second = classified_request(&control, "b");
    second
        .wait_for_seats()
        .await
        .expect_err("the seat stays in use");
    let response = second.finish_response(respond::text(StatusCode::OK, ""));
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(response.headers()[RETRY_AFTER], "1");
    assert_eq!(response.headers()[FLOW_SCHEMA_UID], "s");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_is_removed_from_its_queue() {
    let control = single_seat_flow_control(&Metrics::default());
    let first = classified_request(&control, "a");
    first.wait_for_seats().await.expect("the seat is free");
    let cancelled = classified_request(&control, "b");
    let mut waiting = Box::pin(cancelled.wait_for_seats());
    assert!(futures::poll!(&mut waiting).is_pending());
    drop(waiting);
    drop(first);
    classified_request(&control, "c")
        .wait_for_seats()
        .await
        .expect("the seat is free");
    let scheduler = control.scheduler.lock();
    let one = scheduler.levels().find(|l| &*l.config().name == "one");
    let counts = one.expect("the level").counts();
    assert_eq!(
        (counts.waiting, counts.executing, counts.cancelled),
        (0, 0, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn only_requests_of_nodes_delay_the_binding_of_pods() {
    for (group, is_delayed) in [("system:authenticated", false), ("system:nodes", true)] {
        let control = FlowControl::new(&Metrics::default(), Arc::default());
        let user = UserInfo {
            name: "system:node:a".into(),
            groups: vec![group.into()],
            ..UserInfo::default()
        };
        let attributes = RequestAttributes {
            user: &user,
            verb: "get",
            target: RequestTarget::Path("/version"),
        };
        let running = Vec::from_iter((0..40).map(|_| control.classify(&attributes, "/version", 1)));
        for request in &running {
            request.wait_for_seats().await.expect("a seat is free");
        }
        let binding = Box::pin(control.pace_pod_write("default", true));
        assert_eq!(futures::poll!(binding).is_pending(), is_delayed, "{group}");
    }
}
