//! Unit tests of the flow control scheduler: fair queueing, lending of seats (units of concurrency), rejections and deleted levels. No I/O.

use serde_json::{Value, json};

use super::*;

const HALF: Duration = Duration::from_millis(500);

/// A level with queues and these concurrency shares. `spec` overrides fields of `spec.limited`. The levels of a test divide 100 seats.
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

fn scheduler(mut levels: Vec<PriorityLevel>) -> Scheduler<&'static str> {
    levels.push(level(CATCH_ALL, 0, &json!({})));
    Scheduler::new(100, levels)
}

fn seats_in_use(s: &Scheduler<&'static str>, name: &str) -> u32 {
    s.levels[name].counts.seats_in_use
}

/// Sends this many requests of a flow, and returns those that were admitted.
fn send(
    s: &mut Scheduler<&'static str>,
    level: &str,
    flow: (&'static str, u64),
    n: u32,
) -> Vec<Arrival> {
    let sent = (0..n).filter_map(|_| s.arrive(Duration::ZERO, level, flow.1, 1, flow.0).ok());
    sent.collect()
}

const GREEDY: (&str, u64) = ("greedy", 0x1234_5678_9ABC);
const MODEST: (&str, u64) = ("modest", 0x0FED_CBA9_8765_4321);

#[test]
fn a_modest_flow_does_not_wait_for_a_greedy_one() {
    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let greedy = send(&mut s, "l", GREEDY, 1000);
    assert_eq!(greedy.len(), 100 + 6 * 50, "its seats, and its full queues");
    let modest = send(&mut s, "l", MODEST, 10);
    assert_eq!(modest.len(), 10);
    let mut started = Vec::new();
    for done in &greedy[..20] {
        s.finish(HALF, &done.ticket, &mut |r| started.push(*r));
    }
    let modest = started.iter().filter(|r| **r == "modest").count();
    assert_eq!((started.len(), modest), (20, 10), "{started:?}");
}

#[test]
fn a_level_lends_free_seats_and_gets_its_own_at_once() {
    let lender = level("lender", 60, &json!({"lendablePercent": 50}));
    let limited = level("limited", 10, &json!({"borrowingLimitPercent": 50}));
    let mut s = scheduler(vec![lender, level("borrower", 30, &json!({})), limited]);
    let many = send(&mut s, "borrower", GREEDY, 200);
    assert_eq!(seats_in_use(&s, "borrower"), 30 + 30);
    send(&mut s, "limited", GREEDY, 50);
    assert_eq!(
        seats_in_use(&s, "limited"),
        10,
        "all lendable seats are already borrowed"
    );
    let own = send(&mut s, "lender", MODEST, 60);
    assert!(
        own.iter().all(|a| a.is_started),
        "the lender does not wait for the seats that it has lent"
    );
    // Borrowed seats that are released return to the lending level.
    for done in many.iter().filter(|a| a.is_started).take(40) {
        s.finish(HALF, &done.ticket, &mut |_| {});
    }
    assert_eq!(seats_in_use(&s, "borrower"), 30);
    for done in &own {
        s.finish(HALF, &done.ticket, &mut |_| {});
    }
    assert_eq!(
        seats_in_use(&s, "limited"),
        15,
        "not more than it may borrow"
    );
    assert_eq!(seats_in_use(&s, "borrower"), 55);
}

#[test]
fn a_wide_request_is_not_overtaken_for_ever() {
    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let small = send(&mut s, "l", GREEDY, 200);
    let wide = s.arrive(HALF, "l", MODEST.1, 50, "wide").expect("admitted");
    assert_eq!((wide.seats, wide.is_started), (15, false));
    let mut started = Vec::new();
    for done in &small[..30] {
        s.finish(HALF, &done.ticket, &mut |r| started.push(*r));
    }
    let before = started.iter().position(|r| *r == "wide");
    assert!(before.is_some_and(|n| n < 10), "{started:?}");
}

#[test]
fn requests_without_a_place_are_refused() {
    let reject = json!({"limitResponse": {"type": "Reject"}});
    let mut s = scheduler(vec![level("reject", 1, &reject)]);
    assert_eq!(send(&mut s, "reject", GREEDY, 150).len(), 100);
    let refused = s
        .arrive(HALF, "reject", 1, 1, "late")
        .expect_err("no seat is free");
    assert_eq!(refused.reason, RejectionReason::ConcurrencyLimit);
    assert_eq!(send(&mut s, "exempt", GREEDY, 1000).len(), 1000);

    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let all = send(&mut s, "l", GREEDY, 101);
    let waits = &all[100].ticket;
    let refused = s.time_out(HALF, waits, &mut |_| {}).expect("it waits");
    assert_eq!(refused.reason, RejectionReason::TimeOut);
    assert_eq!(
        s.time_out(HALF, &all[0].ticket, &mut |_| {}),
        None,
        "it runs"
    );
    s.finish(HALF, waits, &mut |_| {});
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
    let all = send(&mut s, "old", GREEDY, 60);
    s.configure(HALF, vec![level("new", 1, &json!({}))], &mut |_| {});
    assert!(s.levels["old"].is_quiescing);
    let mut started = 0;
    for done in &all {
        s.finish(HALF, &done.ticket, &mut |_| started += 1);
    }
    assert_eq!(started, 10);
    assert!(!s.levels.contains_key("old"));
    let late = s
        .arrive(HALF, "old", 1, 1, "late")
        .expect("catch-all admits the request");
    assert_eq!(&*late.ticket.level, CATCH_ALL);
}

#[test]
fn seats_of_lost_clients_are_reclaimed() {
    let mut s = scheduler(vec![level("l", 1, &json!({}))]);
    let all = send(&mut s, "l", GREEDY, 150);
    let mut started = 0;
    s.reclaim(HALF, HALF, &mut |_| started += 1);
    assert_eq!(started, 0);
    s.reclaim(HALF * 3, HALF, &mut |_| started += 1);
    assert_eq!((started, seats_in_use(&s, "l")), (50, 50));
    s.finish(HALF * 3, &all[0].ticket, &mut |_| {});
    assert_eq!(seats_in_use(&s, "l"), 50);
}

#[test]
fn nodes_keep_their_seats_while_all_others_are_busy() {
    let mut s: Scheduler<&'static str> = Scheduler::new(600, defaults::levels());
    for level in [
        "workload-low",
        "workload-high",
        "global-default",
        "catch-all",
        "system",
    ] {
        for flow in 0..200_u64 {
            send(
                &mut s,
                level,
                ("other", flow.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
                20,
            );
        }
    }
    let leases = send(&mut s, "node-high", MODEST, 98);
    assert!(leases.len() == 98 && leases.iter().all(|a| a.is_started));
    let in_use: u32 = s.levels().map(|l| l.counts().seats_in_use).sum();
    assert!(
        in_use < 750,
        "only lent seats exceed the server's limit: {in_use}"
    );
}
