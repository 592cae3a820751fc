//! Creates and renews the node's Lease, the kubelet's heartbeat for the node lifecycle controller.

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::object::micro_time_text;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_reconcile::OwnershipView;
use kontiki_reconcile::{CallError, PatchKind};

use crate::node::status::{RETRY_DELAY_INITIAL, RETRY_DELAY_MAX};
use crate::pod::workers::WorkerContext;

const LEASE_DURATION_SECONDS: u32 = 40;
/// Fewer failures in a row pass with a change of leader or a restart of a master.
const FAILURES_PER_WARNING: u32 = 8;

/// Starts to renew the lease.
pub(crate) fn start(node: &Arc<WorkerContext>, tasks: &Tasks) {
    let node = node.clone();
    tasks.spawn_until_cancelled("node-lease", async move {
        renew_periodically(&node).await;
    });
}

async fn renew_periodically(node: &WorkerContext) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    let mut failures = 0_u32;
    let mut is_deleted = false;
    loop {
        match renew(node).await {
            Ok(()) => {
                if std::mem::take(&mut failures) >= FAILURES_PER_WARNING {
                    tracing::info!("the node's lease is renewed again");
                }
                backoff.reset();
                tokio::time::sleep(node.config.lease_renew_interval).await;
            }
            Err(e) => {
                failures = failures.wrapping_add(1);
                if e.is_node_deleted() {
                    if !std::mem::replace(&mut is_deleted, true)
                        || failures.is_multiple_of(FAILURES_PER_WARNING)
                    {
                        tracing::error!("{e}. Its pods keep running unless it is fenced");
                    }
                } else if failures.is_multiple_of(FAILURES_PER_WARNING) {
                    tracing::warn!(
                        error = error_chain(&e),
                        "cannot renew the node's lease; its pods keep running unless it is fenced. {}",
                        advice(&e)
                    );
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

fn advice(error: &CallError) -> &'static str {
    if error.is_not_found() {
        "Its Node does not exist, as after a restore; the kubelet registers it again"
    } else if error.api_error().is_some_and(|e| e.code() == 401) {
        "The masters refuse its certificate. Unless it was removed on purpose, delete its Node and its files pki/kubelet-*.pem, and join it with a new token"
    } else {
        "If the masters have new addresses, restart it with `kontiki join NEW-ADDRESS:6443`"
    }
}

async fn renew(node: &WorkerContext) -> Result<(), CallError> {
    let (name, leases) = (node.config.node_name.as_str(), known::leases());
    let spec = model!(coordination_v1::LeaseSpec, {
        "holderIdentity": name,
        "leaseDurationSeconds": LEASE_DURATION_SECONDS,
        "renewTime": micro_time_text(node.clock.now()),
    });
    let patch = model!(coordination_v1::Lease, {"spec": spec});
    let (client, key) = (&node.client, (NODE_LEASE_NAMESPACE, name));
    let patched = client.patch(leases, key, "", PatchKind::Merge, &patch);
    match patched.await {
        Err(e) if e.is_not_found() => {}
        other => return other.map(drop),
    }
    // The Node object owns the Lease, so that both are deleted together.
    let owner: OwnershipView = client.get(known::nodes(), "", name).await?;
    let lease = model!(coordination_v1::Lease, {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": name, "namespace": NODE_LEASE_NAMESPACE, "ownerReferences": [
            {"apiVersion": "v1", "kind": "Node", "name": name, "uid": owner.metadata.uid}]},
        "spec": spec,
    });
    match client.create(leases, NODE_LEASE_NAMESPACE, &lease).await {
        Err(e) if e.is_already_exists() => Ok(()),
        other => other.map(drop),
    }
}
