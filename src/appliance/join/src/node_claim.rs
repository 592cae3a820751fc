//! [`NodeClaim`]: of the hosts that have the certificate of a worker, only one acts as its Node.
//!
//! An annotation of the Node has the address of that host. Another host replaces it only after it
//! has seen that the Node's Lease is no longer renewed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_api::{Resource, model};
use kontiki_base::Backoff;
use kontiki_json::Value;
use kontiki_model::coordination_v1::Lease;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{
    Api, CallError, Client, Informer, ListPage, ListParams, PatchKind, Request, WatchParams,
    WatchStream,
};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

const HOST_ANNOTATION: &str = "kontiki.dev/host-address";
/// Twice the interval in which a kubelet renews its Lease.
const SILENCE_MIN: Duration = Duration::from_secs(20);
/// One change of the Lease can be a late request of this host, or a restore.
const RENEWALS_MIN: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Clone)]
enum ClaimState {
    /// The Node is being read for the first time. Calls wait.
    Unknown,
    /// Calls fail with this error.
    NotHeld(CallError),
    Held,
}

/// The API for the components of a worker. Unless this host holds the Node, they run as they do
/// without a master.
pub struct NodeClaim {
    client: Client,
    name: String,
    address: IpAddr,
    state: watch::Sender<ClaimState>,
    changed: Arc<Notify>,
}

fn holder(node: &NodeView) -> Option<IpAddr> {
    node.metadata.annotations.get(HOST_ANNOTATION)?.parse().ok()
}

impl NodeClaim {
    /// The claim of the host with this address to the Node of this name.
    pub fn new(api: Arc<dyn Api>, name: &str, address: IpAddr) -> Arc<NodeClaim> {
        Arc::new(NodeClaim {
            client: Client::new(api, "kubelet"),
            name: name.to_owned(),
            address,
            state: watch::channel(ClaimState::Unknown).0,
            changed: Arc::default(),
        })
    }

    /// Checks the claim again whenever the Node is registered or gets another holder.
    pub fn follow(&self, own_node: &Informer<NodeView>) {
        let changed = self.changed.clone();
        own_node.add_event_handler(move |event| {
            if event.changes(|node| (node.metadata.uid.clone(), holder(node))) {
                changed.notify_one();
            }
        });
    }

    /// Acquires and keeps the Node. Returns only if another host runs as it, with its address.
    pub async fn maintain(&self) -> IpAddr {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        let mut silent_holder = None;
        loop {
            match self.acquire(&mut silent_holder).await {
                Ok(Some(other)) => return other,
                Ok(None) => {
                    backoff.reset();
                    silent_holder = None;
                    self.changed.notified().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot record the host of this Node");
                    if !matches!(*self.state.borrow(), ClaimState::Held) {
                        silent_holder = None;
                        self.state.send_replace(ClaimState::NotHeld(error));
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Waits until this host holds the Node.
    pub async fn wait_until_held(&self) {
        self.wait_for(|state| matches!(state, ClaimState::Held))
            .await;
    }

    async fn wait_for(&self, condition: fn(&ClaimState) -> bool) -> ClaimState {
        let mut states = self.state.subscribe();
        let state = states.wait_for(condition).await;
        ClaimState::clone(&state.expect("the sender is a field"))
    }

    async fn api_if_held(&self) -> Result<&Arc<dyn Api>, CallError> {
        match self
            .wait_for(|state| !matches!(state, ClaimState::Unknown))
            .await
        {
            ClaimState::NotHeld(error) => Err(error),
            ClaimState::Held | ClaimState::Unknown => Ok(self.client.api()),
        }
    }

    /// Returns the address of the holder if that is another host, and runs. `silent_holder` is the
    /// one that this host is replacing, which is not observed again.
    async fn acquire(
        &self,
        silent_holder: &mut Option<IpAddr>,
    ) -> Result<Option<IpAddr>, CallError> {
        while let Some(node) = self
            .client
            .get_opt::<NodeView>(known::nodes(), "", &self.name)
            .await?
        {
            match holder(&node) {
                Some(address) if address == self.address => break,
                Some(other) if Some(other) != *silent_holder => {
                    let reason = format!(
                        "this node last ran at {other}, and waits until it has been silent there for {SILENCE_MIN:?}"
                    );
                    tracing::info!("{reason}");
                    let error = CallError::Unavailable {
                        reason,
                        maybe_executed: false,
                    };
                    self.state.send_replace(ClaimState::NotHeld(error));
                    if self.is_lease_renewed().await? {
                        return Ok(Some(other));
                    }
                    *silent_holder = Some(other);
                    continue;
                }
                Some(_) => {}
                None => drop(self.state.send_replace(ClaimState::Held)),
            }
            let patch = model!(core_v1::Node, {"metadata": {
                "resourceVersion": node.metadata.resource_version,
                "annotations": {HOST_ANNOTATION: self.address.to_string()},
            }});
            let key = ("", self.name.as_str());
            let patched = self
                .client
                .patch(known::nodes(), key, "", PatchKind::Merge, &patch)
                .await;
            // A full store or a webhook may refuse the annotation, which must not stop a node.
            if patched.as_ref().is_err_and(|error| !error.is_conflict()) {
                self.state.send_replace(ClaimState::Held);
            }
            patched?;
            break;
        }
        self.state.send_replace(ClaimState::Held);
        Ok(None)
    }

    /// Observes the Lease. Its age would not tell: clocks differ, and masters may have been off.
    async fn is_lease_renewed(&self) -> Result<bool, CallError> {
        let mut last = self.renew_time().await?;
        for _ in 0..RENEWALS_MIN {
            let deadline = Instant::now() + SILENCE_MIN;
            let before = last.clone();
            while last == before {
                if Instant::now() >= deadline {
                    return Ok(false);
                }
                sleep(POLL_INTERVAL).await;
                last = self.renew_time().await?;
            }
        }
        Ok(true)
    }

    async fn renew_time(&self) -> Result<Option<String>, CallError> {
        let lease = self
            .client
            .get_opt::<Value>(known::leases(), NODE_LEASE_NAMESPACE, &self.name);
        let time = |lease: Value| Some(Lease::of(&lease).spec().renew_time().opt()?.to_owned());
        Ok(lease.await?.and_then(time))
    }
}

#[async_trait]
impl Api for NodeClaim {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.api_if_held().await?.call(request).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        self.api_if_held().await?.list(resource, params).await
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.api_if_held().await?.watch(resource, params).await
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use kontiki_base::Tasks;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    /// Starts a host that renews the Lease like a kubelet. Its tasks end if it is a duplicate.
    fn start_host(fake: &FakeApi, n: u8) -> (Arc<NodeClaim>, Tasks) {
        let tasks = Tasks::default();
        let claim = NodeClaim::new(fake.api(), "w", [192, 0, 2, n].into());
        claim.follow(&fake.informers(&tasks).own_node("w", &tasks));
        let (own, token) = (claim.clone(), tasks.token().clone());
        tasks.spawn_transient_until_cancelled("claim", async move {
            own.maintain().await;
            token.cancel();
        });
        let (own, fake) = (claim.clone(), fake.clone());
        tasks.spawn_until_cancelled("lease", async move {
            for round in 0..u32::MAX {
                if sees_pods(&own).await {
                    let metadata = json!({"namespace": NODE_LEASE_NAMESPACE, "name": "w"});
                    let time = format!("{n}-{round}");
                    fake.put(
                        known::leases(),
                        json!({"metadata": metadata, "spec": {"renewTime": time}}),
                    );
                }
                sleep(SILENCE_MIN / 2).await;
            }
        });
        (claim, tasks)
    }

    async fn sees_pods(claim: &NodeClaim) -> bool {
        claim
            .list(known::pods(), ListParams::default())
            .await
            .is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_moves_to_another_host_only_while_its_holder_is_silent() {
        let fake = FakeApi::default();
        let (original, original_tasks) = start_host(&fake, 1);
        assert!(sees_pods(&original).await);
        fake.put(known::nodes(), json!({"metadata": {"name": "w"}}));
        sleep(SILENCE_MIN).await;
        let snapshot = fake.object(known::nodes(), "", "w").expect("there");

        let (copy, copy_tasks) = start_host(&fake, 2);
        assert!(!sees_pods(&copy).await);
        sleep(SILENCE_MIN * 3).await;
        assert!(copy_tasks.token().is_cancelled());
        assert!(sees_pods(&original).await);

        original_tasks.stop().await;
        let (moved, moved_tasks) = start_host(&fake, 3);
        sleep(SILENCE_MIN * 3).await;
        assert!(sees_pods(&moved).await);

        // After a restore, the host does not take its own renewals for those of another.
        fake.put(known::nodes(), snapshot);
        sleep(SILENCE_MIN * 3).await;
        assert!(sees_pods(&moved).await);
        moved_tasks.stop().await;

        let (restarted, _tasks) = start_host(&fake, 3);
        assert!(sees_pods(&restarted).await);
    }
}
