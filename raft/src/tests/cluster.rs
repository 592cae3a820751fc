//! Tests of several Raft members in one process, over real TCP and TLS: joining, failover and
//! removal. `TestCluster` addresses its members by index, in the order in which they were started.

mod repair;
use super::support;

use std::time::Duration;

use crate::{Bootstrap, ClusterError, MemberRole, OpenError, Precondition, Store, TxnOutcome};

use support::{TestAuthority, TestCluster, WAIT, numbered_member_config, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_second_member_is_a_learner_and_a_third_makes_three_voters() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    cluster.put(0, "a", "1").await;
    cluster.join_new_member().await;
    assert_eq!(
        cluster.roles(0).await,
        [MemberRole::Voter, MemberRole::Learner]
    );
    // The learner has the earlier writes, and serves clients.
    assert_eq!(cluster.read(1, "a").await.as_deref(), Some("1"));
    cluster.put(1, "b", "2").await;
    assert_eq!(cluster.read(0, "b").await.as_deref(), Some("2"));
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert_eq!(
        cluster.roles(1).await,
        [MemberRole::Voter, MemberRole::Learner]
    );

    cluster.join_new_member().await;
    cluster.wait_for_voters(3).await;
    for at in 0..3 {
        let key = format!("from-{at}");
        cluster.put(at, &key, "x").await;
        for other in 0..3 {
            assert_eq!(cluster.read(other, &key).await.as_deref(), Some("x"));
        }
    }
    let revisions: Vec<_> = cluster
        .running_stores()
        .map(|s| s.applied_revision())
        .collect();
    assert_eq!(revisions[0], revisions[1]);
    assert_eq!(revisions[0], revisions[2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_elect_a_new_leader() {
    let mut cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    cluster.stop(leader).await;
    let other = (leader + 1) % 3;
    cluster.put(other, "after", "1").await;
    let next = cluster.wait_for_leader().await;
    assert_ne!(next, leader);
    // The former leader comes back as a follower, and catches up.
    cluster.restart(leader).await;
    assert_eq!(cluster.read(leader, "after").await.as_deref(), Some("1"));
    cluster.put(leader, "again", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_survives_a_stop_of_all_members() {
    let mut cluster = TestCluster::with_voters(3).await;
    cluster.put(1, "kept", "1").await;
    for at in 0..3 {
        cluster.stop(at).await;
    }
    for at in 0..3 {
        cluster.restart(at).await;
    }
    for at in 0..3 {
        assert_eq!(cluster.read(at, "kept").await.as_deref(), Some("1"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_with_a_new_address_is_reached_there() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    // New members join by the addresses in the membership.
    cluster.stop(0).await;
    cluster.change_address(0);
    cluster.restart(0).await;
    cluster.join_new_member().await;
    cluster.join_new_member().await;
    cluster.wait_for_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    for moved in [(leader + 1) % 3, leader] {
        cluster.stop(moved).await;
        cluster.change_address(moved);
        cluster.restart(moved).await;
        let address = cluster.address(moved);
        let store = cluster.store((moved + 1) % 3);
        WAIT.until("the membership has the new address", async || {
            let members = store.members().await.ok()?;
            let known = members.iter().find(|m| m.member.address == address);
            known.filter(|m| m.healthy).map(drop)
        })
        .await;
        let key = format!("moved-{moved}");
        cluster.put((moved + 1) % 3, &key, "1").await;
        assert_eq!(cluster.read(moved, &key).await.as_deref(), Some("1"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_before_a_stop() {
    let cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    cluster.store(leader).transfer_leadership().await;
    // Another task reports the change.
    WAIT.until("the member has stepped down", async || {
        (!cluster.store(leader).leadership().borrow().is_leader).then_some(())
    })
    .await;
    let next = cluster.wait_for_leader().await;
    assert_ne!(next, leader);
    cluster.put(leader, "k", "v").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn preconditions_are_checked_for_writes_at_every_member() {
    let cluster = TestCluster::with_voters(3).await;
    let mut winners = 0;
    let writes = (0..3).map(|at| {
        let store = cluster.store(at);
        let mut txn = put("once", &at.to_string());
        txn.preconditions = vec![Precondition::Absent { key: "once".into() }];
        async move { store.txn(txn).await.unwrap() }
    });
    for outcome in futures::future::join_all(writes).await {
        winners += usize::from(matches!(outcome, TxnOutcome::Committed { .. }));
    }
    assert_eq!(winners, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_removed_while_the_rest_has_a_quorum() {
    let mut cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    let id = cluster.store(leader).node_id();
    cluster
        .store((leader + 1) % 3)
        .remove_member(id)
        .await
        .unwrap();
    let rest = cluster.store((leader + 1) % 3).members().await.unwrap();
    assert_eq!(rest.len(), 2);
    assert_eq!(
        rest.iter().filter(|m| m.role == MemberRole::Voter).count(),
        1
    );
    // The removed member learns of its removal with its next request.
    let removed = cluster.store(leader);
    let reason = WAIT
        .until("the removed member refuses reads", async || {
            removed.read_index().await.err().map(|e| e.to_string())
        })
        .await;
    assert!(
        reason.contains("removed") || reason.contains("leader"),
        "{reason}"
    );
    drop(removed);
    cluster.stop(leader).await;

    let at = (leader + 1) % 3;
    let voter = rest
        .iter()
        .find(|m| m.role == MemberRole::Voter)
        .unwrap()
        .id;
    let learner = rest
        .iter()
        .find(|m| m.role == MemberRole::Learner)
        .unwrap()
        .id;
    cluster.store(at).remove_member(learner).await.ok();
    let last = if cluster.store(at).node_id() == voter {
        at
    } else {
        (leader + 2) % 3
    };
    let refused = cluster.store(last).remove_member(voter).await.unwrap_err();
    assert!(
        matches!(&refused, ClusterError::Refused { reason } if reason.contains("only master")),
        "{refused}"
    );
    let unknown = cluster.store(last).remove_member(12345).await.unwrap_err();
    assert!(
        matches!(unknown, ClusterError::NotFound { .. }),
        "{unknown}"
    );
    cluster.put(last, "alone", "again").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_two_can_be_removed_and_the_learner_leads() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    cluster.put(0, "kept", "1").await;
    cluster.join_new_member().await;
    let id = cluster.store(0).node_id();
    cluster.store(1).remove_member(id).await.unwrap();
    let remaining = cluster.store(1).members().await.unwrap();
    assert_eq!(remaining.len(), 1);
    assert_eq!(
        (remaining[0].role, remaining[0].leader),
        (MemberRole::Voter, true)
    );
    cluster.stop(0).await;
    assert_eq!(cluster.read(1, "kept").await.as_deref(), Some("1"));
    cluster.put(1, "alone", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_its_disk_is_replaced_with_the_same_name_and_address() {
    let mut cluster = TestCluster::with_voters(3).await;
    let leader = cluster.wait_for_leader().await;
    let lost = (leader + 1) % 3;
    let old = cluster.store(lost).node_id();
    cluster.stop(lost).await;
    cluster.remove_data_dir(lost);
    // The name stays in use until the old member has not responded for some time.
    cluster.rejoin(lost).await;
    assert_ne!(cluster.store(lost).node_id(), old);
    WAIT.until(
        "the replacement votes and the old member is removed",
        async || {
            let members = cluster.store(leader).members().await.ok()?;
            let voters = members
                .iter()
                .filter(|m| m.role == MemberRole::Voter)
                .count();
            (members.len() == 3 && voters == 3 && !members.iter().any(|m| m.id == old))
                .then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_another_cluster_is_not_admitted() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    let directory = tempfile::tempdir().unwrap();
    let mut other = numbered_member_config(&cluster.authority, directory.path(), 9);
    other.cluster = Some("another".to_owned());
    other.bootstrap = Bootstrap::Join(vec![cluster.address(0)]);
    let error = crate::RaftStore::open(other).await.err().unwrap();
    assert!(matches!(error, OpenError::NotAdmitted { .. }), "{error}");
    assert!(error.to_string().contains("cluster"), "{error}");
    assert_eq!(cluster.store(0).members().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_name_is_not_admitted() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    let directory = tempfile::tempdir().unwrap();
    let mut other = numbered_member_config(&cluster.authority, directory.path(), 0);
    let free = numbered_member_config(&cluster.authority, directory.path(), 7);
    other.member.address = free.member.address;
    // `peers` has the listen address and the certificates for connections between members. Only the
    // name stays that of member 0.
    other.peers = free.peers;
    other.cluster = Some(cluster.store(0).cluster_id().to_owned());
    other.bootstrap = Bootstrap::Join(vec![cluster.address(0)]);
    cluster.invite(&other).await;
    let error = crate::RaftStore::open(other).await.err().unwrap();
    assert!(error.to_string().contains("belongs to master"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_of_another_authority_are_refused() {
    let mut cluster = TestCluster::new();
    cluster.start_member(Bootstrap::NewCluster).await;
    let directory = tempfile::tempdir().unwrap();
    let other_ca = TestAuthority::new();
    let mut other = numbered_member_config(&other_ca, directory.path(), 9);
    other.cluster = Some(cluster.store(0).cluster_id().to_owned());
    other.bootstrap = Bootstrap::Join(vec![cluster.address(0)]);
    let opening = crate::RaftStore::open(other);
    let waited = tokio::time::timeout(Duration::from_secs(1), opening).await;
    assert!(waited.is_err(), "the join waits without an answer");
    assert_eq!(cluster.store(0).members().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_needs_a_new_invitation() {
    let mut cluster = TestCluster::with_voters(1).await;
    cluster.join_new_member().await;
    let id = cluster.store(1).node_id();
    cluster.stop(1).await;
    cluster.store(0).remove_member(id).await.unwrap();
    cluster.remove_data_dir(1);
    let error = cluster.refused_restart(1).await;
    assert!(error.to_string().contains("no valid invitation"), "{error}");
    assert_eq!(cluster.store(0).members().await.unwrap().len(), 1);
    cluster.rejoin(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_another_key_says_what_to_do() {
    let mut cluster = TestCluster::with_voters(1).await;
    cluster.join_new_member().await;
    cluster.stop(1).await;
    let other = numbered_member_config(&cluster.authority, &cluster.data_dir(1), 1);
    cluster.config_mut(1).peers = other.peers;
    let error = cluster.refused_restart(1).await;
    assert!(error.to_string().contains("peer.key"), "{error}");
}
