//! Writes the leader election Leases `kube-scheduler` and `kube-controller-manager` in
//! `kube-system`, for tools that read them.
//!
//! The Leases are informational: Raft elects the leader, and Kontiki never waits for their expiry.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_base::{Clock, Metrics, Tasks, error_chain};
use kontiki_json::Value;
use kontiki_model::coordination_v1::{Lease, LeaseSpec};
use kontiki_model::metadata;
use kontiki_reconcile::{Api, CallError, Client, PatchKind};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

const NAMESPACE: &str = "kube-system";
const NAMES: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];
/// Longer than upstream's 15 s, because every renewal is a write on all masters.
const LEASE_DURATION_SECONDS: u64 = 60;
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A gauge per Lease: 1 if this master holds it, else 0.
type StatusMetric = Family<[(&'static str, &'static str); 1], Gauge>;

/// Registers upstream's metric `leader_election_master_status` with 0 for each Lease.
pub fn register_status_metric(metrics: &Metrics) -> StatusMetric {
    let status: StatusMetric = metrics.register(
        "leader_election_master_status",
        "Whether this master holds the Lease.",
        Family::default(),
    );
    for name in NAMES {
        drop(status.get_or_create(&[("name", name)]));
    }
    status
}

/// Holds the Leases until the task group stops.
pub fn start_renewal(
    holder: &str,
    api: &Arc<dyn Api>,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
    tasks: &Tasks,
) {
    let status = register_status_metric(metrics);
    for name in NAMES {
        let is_held = status.get_or_create_owned(&[("name", name)]);
        is_held.set(1);
        // The name of the Lease is also the field manager of its writes.
        let client = Client::new(api.clone(), name);
        let (holder, clock, token) = (holder.to_owned(), clock.clone(), tasks.token().clone());
        tasks.spawn(format!("lease-{name}"), async move {
            let renew_always = async {
                loop {
                    let now = object::micro_time_text(clock.now());
                    let pause = match renew(&client, name, &holder, &now).await {
                        Ok(()) => RENEW_INTERVAL,
                        Err(e) => {
                            tracing::debug!(
                                lease = name,
                                error = error_chain(&e),
                                "the Lease is not renewed, trying again"
                            );
                            RETRY_INTERVAL
                        }
                    };
                    tokio::time::sleep(pause).await;
                }
            };
            tokio::select! {
                () = token.cancelled() => {}
                () = renew_always => {}
            }
            is_held.set(0);
        });
    }
}

async fn renew(client: &Client, name: &str, holder: &str, now: &str) -> Result<(), CallError> {
    let resource = known::leases();
    let old: Option<Value> = match client.get(resource, NAMESPACE, name).await {
        Ok(old) => Some(old),
        Err(e) if e.is_not_found() => None,
        Err(e) => return Err(e),
    };
    let spec = spec(old.as_ref(), holder, now);
    match old {
        None => {
            let body = model!(coordination_v1::Lease, {
                "apiVersion": resource.api_version(), "kind": resource.kind,
                "metadata": {"namespace": NAMESPACE, "name": name}, "spec": spec,
            });
            client.create(resource, NAMESPACE, &body).await.map(drop)
        }
        Some(old) => {
            let revision = metadata(&old).resource_version().get();
            let patch = model!(coordination_v1::Lease, {
                "metadata": {"resourceVersion": revision},
                "spec": spec,
            });
            let key = (NAMESPACE, name);
            let patched = client
                .patch(resource, key, "", PatchKind::Merge, &patch)
                .await;
            patched.map(drop)
        }
    }
}

/// The new spec. A change of the holder increments `leaseTransitions`.
fn spec(old: Option<&Value>, holder: &str, now: &str) -> Value {
    let mut spec = model!(coordination_v1::LeaseSpec, {
        "holderIdentity": holder, "leaseDurationSeconds": LEASE_DURATION_SECONDS, "renewTime": now,
    });
    let previous_holder = old.map(|o| Lease::of(o).spec().holder_identity().get());
    if previous_holder != Some(holder) {
        let transitions = old.and_then(|o| Lease::of(o).spec().lease_transitions().opt());
        let mut new = LeaseSpec::of_mut(&mut spec);
        new.acquire_time().set(now);
        new.lease_transitions()
            .set(transitions.map_or(0, |n| n + 1));
    }
    spec
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_new_holder_increments_the_transitions() {
        let first = spec(None, "a", "t1");
        assert_eq!(
            (&first["leaseTransitions"], &first["acquireTime"]),
            (&json!(0), &json!("t1"))
        );
        let old = json!({"spec": first});
        assert!(
            spec(Some(&old), "a", "t2")
                .get("leaseTransitions")
                .is_none()
        );
        let other = spec(Some(&old), "b", "t3");
        assert_eq!(
            (&other["leaseTransitions"], &other["acquireTime"]),
            (&json!(1), &json!("t3"))
        );
    }
}
