//! Unit tests of the flow control scheduler: fair queueing, lending of seats (units of
//! concurrency), rejections and deleted levels. No I/O.
//!
//! `admit` takes the current time, the priority level, the hash of the flow, the number of seats
//! and the request, here a label. The closure that other methods take is called with each waiting
//! request that starts.

use kontiki_json::{Value, json};

use super::*;

const HALF_SECOND: Duration = Duration::from_millis(500);

/// A level with queues and these concurrency shares. `spec` overrides fields of `spec.limited`. The
/// levels of a test divide 100 seats.
fn level(name: &str, shares: u32, spec: &Value) -> PriorityLevel {
    let mut limited = json!({
        "nominalConcurrencyShares": shares,
        "limitResponse": {"type": "Queue", "queuing": {"queues": 64, "handSize": 6, "queueLengthLimit": 50}},
    });
    for (key, value) in spec.as_object().expect("an object") {
        limited[key] = value.clone();
    }
    PriorityLevel::new(
        &json!({"metadata": {"name": name}, "spec": {"type": "Limited", "limited": limited}}),
    )
}

fn scheduler(mut levels: Vec<PriorityLevel>) -> SeatScheduler<&'static str> {
    levels.push(level(CATCH_ALL, 0, &json!({})));
    SeatScheduler::new(100, levels)
}

fn seats_in_use(s: &SeatScheduler<&'static str>, name: &str) -> u32 {
    s.levels[name].counts.seats_in_use
}

/// Sends this many requests of a flow, and returns those that were admitted.
fn admit_many(
    s: &mut SeatScheduler<&'static str>,
    level: &str,
    flow: (&'static str, u64),
    n: u32,
) -> Vec<AdmittedRequest> {
    let sent = (0..n).filter_map(|_| s.admit(Duration::ZERO, level, flow.1, 1, flow.0).ok());
    sent.collect()
}

const HEAVY_FLOW: (&str, u64) = ("greedy", 0x1234_5678_9ABC);
const LIGHT_FLOW: (&str, u64) = ("modest", 0x0FED_CBA9_8765_4321);

#[test]
fn a_light_flow_does_not_wait_for_a_heavy_one() {
    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let greedy = admit_many(&mut s, "l", HEAVY_FLOW, 1000);
    assert_eq!(greedy.len(), 100 + 6 * 50, "its seats, and its full queues");
    let modest = admit_many(&mut s, "l", LIGHT_FLOW, 10);
    assert_eq!(modest.len(), 10);
    let mut started = Vec::new();
    for done in &greedy[..20] {
        s.finish(HALF_SECOND, &done.ticket, &mut |r| started.push(*r));
    }
    let modest = started.iter().filter(|r| **r == "modest").count();
    assert_eq!((started.len(), modest), (20, 10), "{started:?}");
}

#[test]
fn a_level_lends_free_seats_and_still_gets_its_nominal_seats_at_once() {
    let lender = level("lender", 60, &json!({"lendablePercent": 50}));
    let limited = level("limited", 10, &json!({"borrowingLimitPercent": 50}));
    let mut s = scheduler(vec![lender, level("borrower", 30, &json!({})), limited]);
    let borrower_requests = admit_many(&mut s, "borrower", HEAVY_FLOW, 200);
    assert_eq!(seats_in_use(&s, "borrower"), 30 + 30);
    admit_many(&mut s, "limited", HEAVY_FLOW, 50);
    assert_eq!(
        seats_in_use(&s, "limited"),
        10,
        "all lendable seats are already borrowed"
    );
    let lender_requests = admit_many(&mut s, "lender", LIGHT_FLOW, 60);
    assert!(
        lender_requests.iter().all(|a| a.is_started),
        "the lender does not wait for the seats that it has lent"
    );
    // Borrowed seats that are released return to the lending level.
    for done in borrower_requests.iter().filter(|a| a.is_started).take(40) {
        s.finish(HALF_SECOND, &done.ticket, &mut |_| {});
    }
    assert_eq!(seats_in_use(&s, "borrower"), 30);
    for done in &lender_requests {
        s.finish(HALF_SECOND, &done.ticket, &mut |_| {});
    }
    assert_eq!(
        seats_in_use(&s, "limited"),
        15,
        "not more than it may borrow"
    );
    assert_eq!(seats_in_use(&s, "borrower"), 55);
}

#[test]
fn a_request_that_needs_many_seats_is_not_starved() {
    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let small = admit_many(&mut s, "l", HEAVY_FLOW, 200);
    let wide = s
        .admit(HALF_SECOND, "l", LIGHT_FLOW.1, 50, "wide")
        .expect("admitted");
    assert_eq!((wide.seats, wide.is_started), (15, false));
    let mut started = Vec::new();
    for done in &small[..30] {
        s.finish(HALF_SECOND, &done.ticket, &mut |r| started.push(*r));
    }
    let before = started.iter().position(|r| *r == "wide");
    assert!(before.is_some_and(|n| n < 10), "{started:?}");
}

#[test]
fn requests_are_rejected_at_the_concurrency_limit_or_after_a_timeout() {
    let reject = json!({"limitResponse": {"type": "Reject"}});
    let mut s = scheduler(vec![level("reject", 1, &reject)]);
    assert_eq!(admit_many(&mut s, "reject", HEAVY_FLOW, 150).len(), 100);
    let refused = s
        .admit(HALF_SECOND, "reject", 1, 1, "late")
        .expect_err("no seat is free");
    assert_eq!(refused.reason, RejectionReason::ConcurrencyLimit);
    assert_eq!(admit_many(&mut s, "exempt", HEAVY_FLOW, 1000).len(), 1000);

    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let all = admit_many(&mut s, "l", HEAVY_FLOW, 101);
    let waiting = &all[100].ticket;
    let refused = s
        .time_out(HALF_SECOND, waiting, &mut |_| {})
        .expect("it waits");
    assert_eq!(refused.reason, RejectionReason::TimeOut);
    assert_eq!(
        s.time_out(HALF_SECOND, &all[0].ticket, &mut |_| {}),
        None,
        "it runs"
    );
    s.finish(HALF_SECOND, waiting, &mut |_| {});
    let counts = s.levels["l"].counts;
    assert_eq!(
        (counts.waiting, counts.executing, counts.cancelled),
        (0, 100, 0)
    );
}

#[test]
fn a_deleted_level_finishes_its_requests() {
    let mut s = scheduler(vec![
        level("old", 1, &json!({})),
        level("new", 1, &json!({})),
    ]);
    let all = admit_many(&mut s, "old", HEAVY_FLOW, 60);
    s.configure(HALF_SECOND, vec![level("new", 1, &json!({}))], &mut |_| {});
    assert!(s.levels["old"].is_quiescing);
    let mut started = 0;
    for done in &all {
        s.finish(HALF_SECOND, &done.ticket, &mut |_| started += 1);
    }
    assert_eq!(started, 10);
    assert!(!s.levels.contains_key("old"));
    let late = s
        .admit(HALF_SECOND, "old", 1, 1, "late")
        .expect("catch-all admits the request");
    assert_eq!(&*late.ticket.level, CATCH_ALL);
}

#[test]
fn seats_of_requests_that_run_too_long_are_reclaimed() {
    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let all = admit_many(&mut s, "l", HEAVY_FLOW, 150);
    let mut started = 0;
    // The arguments are the current time, and how long a request may run.
    s.reclaim_seats(HALF_SECOND, HALF_SECOND, &mut |_| started += 1);
    assert_eq!(started, 0);
    s.reclaim_seats(HALF_SECOND * 3, HALF_SECOND, &mut |_| started += 1);
    assert_eq!((started, seats_in_use(&s, "l")), (50, 50));
    s.finish(HALF_SECOND * 3, &all[0].ticket, &mut |_| {});
    assert_eq!(seats_in_use(&s, "l"), 50);
}

#[test]
fn nodes_keep_their_seats_while_all_others_are_busy() {
    let mut s: SeatScheduler<&'static str> = SeatScheduler::new(600, defaults::levels());
    for level in [
        "workload-low",
        "workload-high",
        "global-default",
        "catch-all",
        "system",
    ] {
        for flow in 0..200_u64 {
            admit_many(
                &mut s,
                level,
                ("other", flow.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
                20,
            );
        }
    }
    let leases = admit_many(&mut s, "node-high", LIGHT_FLOW, 98);
    assert!(leases.len() == 98 && leases.iter().all(|a| a.is_started));
    let in_use: u32 = s.levels().map(|l| l.counts().seats_in_use).sum();
    assert!(
        in_use < 750,
        "only lent seats exceed the server's limit: {in_use}"
    );
}
