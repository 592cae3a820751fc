//! Starts NetworkPolicy enforcement on a node, and lets the kubelet wait until the policies of a
//! new pod are enforced.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{SystemClock, Tasks};
use kontiki_host::Nft;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::{Client, EventRecorder, Informer, InformerEvent, Selection};

use crate::config::NetworkPolicyConfig;
use crate::enforcer::{Enforcer, resource};
use crate::enforcer_progress::{ChangedObject, EnforcerPhase, EnforcerProgress};
use crate::plan::ObjectName;
use crate::views::{PodView, PolicyView};

/// The source of Events.
const COMPONENT: &str = "kontiki-network-policy";
/// How long a new pod waits for its policies. After a timeout the kubelet retries the start of its
/// containers.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The policies of a new pod are not enforced yet, so its containers must not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the network policies of the pod are not enforced yet")]
pub struct PoliciesNotEnforced;

/// A handle to the running enforcement. Clones share the same state.
#[derive(Clone)]
pub struct NetworkPolicies(Arc<EnforcerProgress>);

impl std::fmt::Debug for NetworkPolicies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NetworkPolicies")
    }
}

impl NetworkPolicies {
    /// Starts enforcing policies in the background. The rules of an earlier process apply until
    /// they are replaced.
    pub fn start(
        config: NetworkPolicyConfig,
        informers: &SharedInformerFactory,
        nft: &Arc<dyn Nft>,
        tasks: &Tasks,
    ) -> NetworkPolicies {
        let (api, progress) = (informers.api(), Arc::new(EnforcerProgress::default()));
        let (policies, handler_state) = (Informer::<PolicyView>::default(), progress.clone());
        policies.add_event_handler(move |e| {
            if !matches!(e, InformerEvent::Updated { old, new } if old.spec == new.spec) {
                let metadata = &e.object().metadata;
                let name = ObjectName::new(&metadata.namespace, &metadata.name);
                handler_state.changes.add(ChangedObject::Policy(name));
            }
        });
        policies.run(tasks, api, resource(), Selection::default());
        let client = Client::new(api.clone(), COMPONENT);
        let recorder = EventRecorder::start(
            tasks,
            client,
            COMPONENT,
            &config.node_name,
            Arc::new(SystemClock),
        );
        let enforcer = Enforcer {
            config,
            informers: informers.clone(),
            nft: nft.clone(),
            tasks: tasks.clone(),
            policies,
            progress: progress.clone(),
            recorder,
        };
        tasks.spawn_restarting("network-policies", move || {
            let (enforcer, token) = (enforcer.clone(), enforcer.tasks.token().clone());
            async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = enforcer.run() => {}
                }
            }
        });
        NetworkPolicies(progress)
    }

    /// Waits until the policies are enforced for a local pod whose network was just set up with
    /// these addresses.
    ///
    /// # Errors
    /// The policies are not enforced within ten seconds.
    pub async fn admit_pod(
        &self,
        namespace: &str,
        name: &str,
        uid: &str,
        addresses: &[IpAddr],
    ) -> Result<(), PoliciesNotEnforced> {
        let name = ObjectName::new(namespace, name);
        let admitted = self.wait_for_pod(&name, uid, addresses);
        let in_time = tokio::time::timeout(ADMISSION_TIMEOUT, admitted).await;
        in_time.map_err(|_| PoliciesNotEnforced)
    }

    async fn wait_for_pod(&self, name: &ObjectName, uid: &str, addresses: &[IpAddr]) {
        let progress = &self.0;
        let mut phase = progress.phase.subscribe();
        let mut programmed = progress.last_programmed_change.subscribe();
        loop {
            // The senders live as long as `self`, so that waiting cannot fail.
            let started = phase
                .wait_for(|a| !matches!(a, EnforcerPhase::Starting))
                .await;
            let pod_informer = match started.map(|a| a.clone()) {
                Ok(EnforcerPhase::Enforcing(pod_informer)) => pod_informer,
                _ => return,
            };
            let is_current = |p: Arc<PodView>| p.metadata.uid == uid;
            let enforced = async {
                while !pod_informer
                    .get(&name.namespace, &name.name)
                    .is_some_and(is_current)
                {
                    let _ = programmed.changed().await;
                }
                let assigned = addresses.to_vec();
                progress
                    .assigned_addresses
                    .lock()
                    .insert(name.clone(), assigned);
                let change_number = progress.changes.add(ChangedObject::Pod(name.clone()));
                let _ = programmed.wait_for(|done| *done >= change_number).await;
            };
            tokio::select! {
                () = enforced => return,
                // The last policy was deleted, or the enforcer starts again.
                _ = phase.changed() => {}
            }
        }
    }

    /// False if the cluster is known to have no NetworkPolicy.
    pub fn may_have_policies(&self) -> bool {
        !matches!(*self.0.phase.borrow(), EnforcerPhase::Idle)
    }

    /// Waits until the policies that were known at the time of the call are enforced.
    pub async fn wait_until_enforced(&self) {
        let mut phase = self.0.phase.subscribe();
        let _ = phase
            .wait_for(|a| !matches!(a, EnforcerPhase::Starting))
            .await;
        let change_number = self.0.changes.last_sequence_number();
        let mut programmed = self.0.last_programmed_change.subscribe();
        let _ = programmed.wait_for(|done| *done >= change_number).await;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_host::FakeNft;
    use kontiki_json::json;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::plan::TABLE_NAME;

    fn start(api: &FakeApi, nft: &Arc<FakeNft>, tasks: &Tasks) -> NetworkPolicies {
        let nft: Arc<dyn Nft> = nft.clone();
        NetworkPolicies::start(
            NetworkPolicyConfig::new("n1"),
            &api.informers(tasks),
            &nft,
            tasks,
        )
    }

    #[tokio::test]
    async fn without_policies_there_is_no_table() {
        let (api, nft, tasks) = (
            FakeApi::default(),
            Arc::new(FakeNft::default()),
            Tasks::default(),
        );
        let policies = start(&api, &nft, &tasks);
        policies.wait_until_enforced().await;
        assert_eq!(policies.admit_pod("ns", "p", "u", &[]).await, Ok(()));
        assert_eq!(nft.table("ip", TABLE_NAME), None);
        tasks.stop().await;
    }

    #[tokio::test]
    async fn a_failed_transaction_is_repeated() {
        let (api, nft, tasks) = (
            FakeApi::default(),
            Arc::new(FakeNft::default()),
            Tasks::default(),
        );
        api.put(
            known::podaddresses(),
            json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {"nodeName": "n1"}}),
        );
        let policy =
            json!({"metadata": {"name": "deny", "namespace": "ns"}, "spec": {"podSelector": {}}});
        api.put(resource(), policy);
        nft.fail_next(1);
        let policies = start(&api, &nft, &tasks);
        let ip = "10.244.0.5".parse().expect("an address");
        assert_eq!(policies.admit_pod("ns", "p", "u", &[ip]).await, Ok(()));
        let table = nft.table("ip", TABLE_NAME).expect("it is written");
        assert!(table.maps["ingress-pods"]["10.244.0.5"].starts_with("goto ingress-"));
        tasks.stop().await;
    }
}
