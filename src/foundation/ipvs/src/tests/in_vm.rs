//! Tests on a real kernel. They need root, `ip`, `nft` and the module `ip_vs`. In this workspace
//! they run in a virtual machine (`tests/vm/tests/kernel.rs`), because the host's kernel may lack
//! IPVS.

use std::time::Instant;

use crate::{Ipvs, IpvsCommand, VirtualService};

mod network;
use super::rules;
mod traffic;

use network::Namespace;
use rules::{numbered_destination, numbered_service};

/// The IPVS of an empty network namespace.
async fn ipvs_in_new_namespace() -> (Namespace, Ipvs) {
    let namespace = Namespace::new();
    let ipvs = Ipvs::connect_in(namespace.file()).await;
    (namespace, ipvs.expect("root, and a kernel with IPVS"))
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn strict_commands_fail_where_idempotent_ones_do_not() {
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    rules::strict_commands_fail_where_idempotent_ones_do_not(&ipvs).await;
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn entries_read_back_are_equal_to_those_written() {
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    rules::entries_read_back_are_equal_to_those_written(&ipvs).await;
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn an_update_changes_only_the_flags_in_its_mask() {
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    rules::an_update_changes_only_the_flags_in_its_mask(&ipvs).await;
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn an_error_names_operation_object_and_reason() {
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    rules::an_error_names_operation_object_and_reason(&ipvs).await;
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn a_batch_reports_failed_commands_and_executes_the_others() {
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    rules::a_batch_reports_failed_commands_and_executes_the_others(&ipvs).await;
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn zero_timeouts_are_unchanged() {
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    rules::a_timeout_of_zero_keeps_the_current_value(&ipvs).await;
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn a_namespace_has_its_own_services_and_a_connection_stays_in_it() {
    let (_here, ipvs) = ipvs_in_new_namespace().await;
    let (_there, other) = ipvs_in_new_namespace().await;
    let outside = Ipvs::connect().await.expect("the module is loaded");
    let create = IpvsCommand::CreateService(numbered_service(1));
    ipvs.run(&create).await.expect("created");
    other
        .run(&create)
        .await
        .expect("the same service in another namespace");
    ipvs.run(&IpvsCommand::Flush).await.expect("flushed");
    assert_eq!(ipvs.services().await.expect("listed"), []);
    assert_eq!(other.services().await.expect("listed").len(), 1);
    assert_eq!(outside.services().await.expect("listed"), []);
    assert_eq!(ipvs.info().await.expect("read").version, (1, 2, 1));
}

/// The size of a large cluster. The durations are printed; in a virtual machine without hardware
/// support they are many times longer.
#[tokio::test]
#[allow(clippy::print_stdout, reason = "the figures are a result")]
#[ignore = "needs a virtual machine"]
async fn ten_thousand_services_with_two_destinations_each() {
    const SERVICES: u32 = 10_000;
    let (_namespace, ipvs) = ipvs_in_new_namespace().await;
    let all: Vec<VirtualService> = (0..SERVICES).map(numbered_service).collect();
    let commands: Vec<IpvsCommand> = all
        .iter()
        .flat_map(|s| {
            let members =
                [1, 2].map(|n| IpvsCommand::CreateDestination(s.key, numbered_destination(n)));
            [IpvsCommand::CreateService(s.clone())]
                .into_iter()
                .chain(members)
        })
        .collect();
    let print_elapsed =
        |what: &str, start: Instant| println!("{what}: {} ms", start.elapsed().as_millis());

    let start = Instant::now();
    ipvs.run_all(&commands).await.expect("created");
    let created_in = start.elapsed();
    print_elapsed("30,000 commands", start);

    let start = Instant::now();
    let mut listed = ipvs.services().await.expect("listed");
    print_elapsed("10,000 services listed", start);
    listed.sort_by_key(|e| e.service.key);
    assert!(
        listed.iter().map(|e| &e.service).eq(&all),
        "{} services",
        listed.len()
    );

    for s in all.iter().step_by(100) {
        let members = ipvs.destinations(&s.key).await.expect("listed");
        assert_eq!(members.len(), 2, "{}", s.key);
    }

    let start = Instant::now();
    let change = IpvsCommand::UpdateDestination(all[5000].key, numbered_destination(1));
    ipvs.run(&change).await.expect("changed");
    assert!(
        start.elapsed() < created_in,
        "a change does not touch all services"
    );
    print_elapsed("one change among them", start);

    let start = Instant::now();
    ipvs.run(&IpvsCommand::Flush).await.expect("flushed");
    print_elapsed("all deleted", start);
}
