//! Tests leader fencing with API servers on an in-memory store: only the controllers of the master
//! that last wrote the *fence* (the store key that names the leader) may write, and the leader is
//! ready only while they run.
//!
//! `"loop"` is the field manager of the controllers' clients. The empty argument of `update` is the
//! subresource.

use crate::Leader;
use http::Method;
use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_json::Value;
use kontiki_reconcile::{CallError, Client, DeleteOptions};

use super::masters::{in_process_client, start_two_masters};
use super::{configmap, start_apiserver};

/// The leader of a term.
pub(super) fn leader_of_cluster_in_term(cluster: &str, term: u64) -> Leader {
    Leader {
        cluster: cluster.into(),
        term,
        holder: format!("m{term}"),
    }
}

#[tokio::test]
async fn the_fence_of_a_restored_snapshot_is_ignored() {
    let a = start_apiserver().await;
    a.server
        .acquire_fence(&leader_of_cluster_in_term("old", 9))
        .await
        .expect("it leads");
    // A restored snapshot has the data of the old cluster, but Raft terms start at 1 again.
    let api = a
        .server
        .acquire_fence(&leader_of_cluster_in_term("new", 2))
        .await
        .expect("it leads");
    Client::new(api, "loop")
        .create(known::configmaps(), "default", &configmap("mine"))
        .await
        .expect("the new leader's controllers can write");
    a.tasks.stop().await;
}

#[tokio::test]
async fn a_leader_without_controllers_is_not_ready() {
    let (a, b, _) = start_two_masters().await;
    let path = "/readyz/scheduler-and-controllers";
    a.server
        .set_controllers_failure(Some("the disk is full".into()));
    let ready = a.send_as_admin(Method::GET, "/readyz", Value::Null).await;
    let text = String::from_utf8_lossy(&ready.body).into_owned();
    assert_eq!(ready.status, 500);
    assert!(
        text.contains("[-]scheduler-and-controllers failed"),
        "{text}"
    );
    let why = a.send_as_admin(Method::GET, path, Value::Null).await;
    assert!(String::from_utf8_lossy(&why.body).contains("the disk is full"));
    // The leader is still live, and the other masters are ready.
    for alive in ["/livez", "/livez/etcd"] {
        assert_eq!(
            a.send_as_admin(Method::GET, alive, Value::Null)
                .await
                .status,
            200
        );
    }
    assert_eq!(
        b.send_as_admin(Method::GET, "/readyz", Value::Null)
            .await
            .status,
        200
    );
    a.server.set_controllers_failure(None);
    assert_eq!(
        a.send_as_admin(Method::GET, "/readyz", Value::Null)
            .await
            .status,
        200
    );
    a.tasks.stop().await;
    b.tasks.stop().await;
}

#[tokio::test]
async fn controllers_of_a_former_leader_cannot_write() {
    let (a, b, _) = start_two_masters().await;
    let old = a
        .server
        .acquire_fence(&leader_of_cluster_in_term("c", 1))
        .await
        .expect("it leads");
    let old = Client::new(old, "loop");
    let created = old
        .create(known::configmaps(), "default", &configmap("mine"))
        .await
        .expect("it leads");
    let new = b
        .server
        .acquire_fence(&leader_of_cluster_in_term("c", 2))
        .await
        .expect("it leads now");
    let new = Client::new(new, "loop");
    let create = old
        .create(known::configmaps(), "default", &configmap("late"))
        .await;
    let update = old
        .update(known::configmaps(), ("default", "mine"), "", &created)
        .await;
    let mut changed = created.clone();
    changed["data"]["x"] = "9".into();
    let change = old
        .update(known::configmaps(), ("default", "mine"), "", &changed)
        .await;
    let delete = old
        .delete(
            known::configmaps(),
            "default",
            "mine",
            &DeleteOptions::for_uid(object::uid(&created)),
        )
        .await;
    for refused in [create.map(drop), change.map(drop), delete] {
        assert!(
            refused.as_ref().is_err_and(CallError::is_conflict),
            "{refused:?}"
        );
    }
    assert!(
        update.is_ok(),
        "an update that changes nothing is not fenced"
    );
    new.update(known::configmaps(), ("default", "mine"), "", &changed)
        .await
        .expect("the new leader writes");
    // A late call of the former leader is refused.
    let late = a
        .server
        .acquire_fence(&leader_of_cluster_in_term("c", 1))
        .await
        .map(drop);
    assert!(late.is_err_and(|e| e.is_conflict()));
    // Other clients write through any master.
    in_process_client(&a)
        .create(known::configmaps(), "default", &configmap("other"))
        .await
        .expect("written");
    a.tasks.stop().await;
    b.tasks.stop().await;
}
