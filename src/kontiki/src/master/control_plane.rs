//! Starts the components that run only on the Raft leader: the scheduler, the controllers, and the
//! writers of the endpoints of the Service `kubernetes`, of the leader election Leases and of the
//! bootstrap objects.
//!
//! The informers are kept current on every master, so that a new leader acts at once. Writes are
//! fenced: after a new leader has started, no write of the previous leader is accepted.

use std::sync::Arc;

use anyhow::{Context, Result};
use kontiki_apiserver::storage::masters::{self, Members};
use kontiki_apiserver::{Leader, RunningApiServer};
use kontiki_base::{Clock, Metrics, SystemClock, Tasks};
use kontiki_controllers::Controllers;
use kontiki_gateway::GatewayControllers;
use kontiki_join::bootstrap_object::{self, BootstrapObject};
use kontiki_join::kubeadm;
use kontiki_leaderelection::{LeaderCallbacks, StartError, leases};
use kontiki_operator::Operator;
use kontiki_reconcile::{Api, SharedInformerFactory};
use kontiki_scheduler::Scheduler;
use kontiki_updater::NodeState;
use kontiki_volumecopies::BackupStorage;

/// The control plane of a master.
pub(crate) struct ControlPlane {
    /// The id of the store's cluster.
    pub(crate) cluster_id: String,
    /// The holder identity in Leases: name and id of this master.
    pub(crate) holder_identity: String,
    pub(crate) apiserver: Arc<RunningApiServer>,
    /// The informers that scheduler and controllers share.
    pub(crate) informers: SharedInformerFactory,
    /// The Raft members, for the endpoints of the Service `kubernetes`.
    pub(crate) members: Arc<dyn Members>,
    /// `None` if this master serves only the API.
    pub(crate) loops: Option<ControlLoops>,
    /// The controllers of the ClusterConfig, and what this master runs with.
    pub(crate) operator: Option<(Arc<Operator>, Arc<NodeState>)>,
    /// Where volumes are backed up.
    pub(crate) backups: Arc<BackupStorage>,
    pub(crate) metrics: Metrics,
}

/// The configuration of scheduler and controllers.
pub(crate) struct ControlLoops {
    pub(crate) scheduler: kontiki_scheduler::SchedulerConfig,
    pub(crate) controllers: kontiki_controllers::ControllersConfig,
    /// The API objects that a cluster has from its first start.
    pub(crate) bootstrap_objects: Vec<BootstrapObject>,
    /// The ports for HTTP and HTTPS; `None` if Ingresses are left to an add-on.
    pub(crate) gateway: Option<(u16, u16)>,
}

impl ControlPlane {
    /// Starts the informers, and validates the configuration.
    ///
    /// # Errors
    /// The configuration of the controllers is invalid.
    pub(crate) fn start_informers(&self) -> Result<()> {
        masters::start_informers(&self.informers);
        if let Some(loops) = &self.loops {
            leases::register_status_metric(&self.metrics);
            Scheduler::start_informers(&self.informers);
            let api: &Arc<dyn Api> = &self.apiserver.in_process;
            Controllers::start_informers(&loops.controllers, &self.informers, api)
                .context("the controllers do not start")?;
        }
        Ok(())
    }
}

impl LeaderCallbacks for ControlPlane {
    async fn started_leading(&self, term: u64, group: &Tasks) -> Result<(), StartError> {
        let leader = Leader {
            cluster: self.cluster_id.clone(),
            term,
            holder: self.holder_identity.clone(),
        };
        let api = self.apiserver.acquire_fence(&leader).await?;
        // The previous leader can no longer write, so after catching up the informers contain all
        // of its writes.
        self.informers.wait_for_latest_revision().await?;
        masters::start_endpoint_reconciler(&self.informers, &api, self.members.clone(), group);
        if let Some(loops) = &self.loops {
            let (informers, metrics) = (&self.informers, &self.metrics);
            Scheduler::start(loops.scheduler.clone(), informers, &api, metrics, group);
            Controllers::start(&loops.controllers, informers, &api, metrics, group)?;
            let clock: Arc<dyn Clock> = Arc::new(SystemClock);
            leases::start_renewal(&self.holder_identity, &api, &clock, metrics, group);
            if let Some(ports) = loops.gateway {
                let has_pool = loops.controllers.load_balancers.pool.is_some();
                GatewayControllers::start(ports, has_pool, &api, informers, &clock, group)?;
            } else {
                GatewayControllers::start_cleanup_of_disabled_gateway(&api, group);
            }
            let objects = loops.bootstrap_objects.clone();
            // The ConfigMap `kubeadm-config` is the marker: once it exists, the cluster counts as
            // initialized.
            bootstrap_object::apply(objects, kubeadm::KUBEADM_CONFIG, &api, group);
        }
        if let Some((operator, state)) = &self.operator {
            kontiki_operator::start(
                operator,
                state.running().profile.settings,
                &api,
                &self.informers,
                group,
            );
            let (backups, clock) = (self.backups.clone(), Arc::new(SystemClock));
            kontiki_volumecopies::start(backups, &api, &self.informers, clock, group);
        }
        Ok(())
    }

    fn report_start_failure(&self, failure: Option<String>) {
        // `/readyz` reports the failure; `None` clears it.
        self.apiserver.set_controllers_failure(failure);
    }

    fn stopped_leading(&self) {
        self.informers.remove_cancelled_event_handlers();
    }
}

#[cfg(test)]
mod tests {
    use kontiki_controllers::ControllersConfig;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    #[tokio::test]
    async fn the_scheduler_and_the_controllers_have_one_informer_for_each_resource() {
        let (fake, tasks) = (FakeApi::new(Arc::new(SystemClock)), Tasks::default());
        let (lists, listed) = std::sync::mpsc::channel();
        fake.fail_list_when(move |resource, params| {
            if params.field_selector.is_empty()
                && params.label_selector.is_empty()
                && params.namespace.is_empty()
            {
                lists.send((resource.group, resource.plural)).ok();
            }
            None
        });
        let informers = fake.informers(&tasks);
        Scheduler::start_informers(&informers);
        Controllers::start_informers(&ControllersConfig::default(), &informers, &fake.api())
            .expect("the defaults are valid");
        informers
            .wait_for_latest_revision()
            .await
            .expect("the API answers");
        tasks.stop().await;
        let mut seen = std::collections::BTreeSet::new();
        let repeated = Vec::from_iter(listed.try_iter().filter(|resource| !seen.insert(*resource)));
        assert!(seen.contains(&("", "pods")));
        assert_eq!(repeated, []);
    }
}
