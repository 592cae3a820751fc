//! The controllers of the kinds of `kontiki.dev`, which run on the leader: they roll changes out,
//! upgrade the cluster, rotate its CAs, measure its health, remove machines and apply addons.
//!
//! Entry points: [`Operator`] has the parts of a master that they need, and serves their endpoints;
//! [`start`] runs them. [`RecordStore`] gives a master its profile. [`epoch`] follows a restore.
//! `planner` decides without I/O, and `controller` executes its plans.
//!
//! Invariants: one record in the store has the state that the cluster has reached, and the one that
//! it is rolling out. Each step is a write of that record or of one Machine, and follows from what
//! is stored, so any leader can take the next one. The spec of the ClusterConfig is never reverted;
//! its status says what the cluster runs.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

mod addon_status;
mod addons;
mod backups;
mod ca_rotation;
mod controller;
mod endpoints;
pub mod epoch;
mod health_monitor;
mod machines;
mod metrics;
mod operator;
mod ping_targets;
mod planner;
mod probe_pod;
mod record;
#[cfg(test)]
mod simulation;
mod staleness;
mod status;
mod upgrade;
mod volume_coverage;
mod volumes;

use std::sync::Arc;

use kontiki_base::Tasks;
use kontiki_config::Settings;
use kontiki_reconcile::Api;
use kontiki_reconcile::SharedInformerFactory;

pub use operator::{Operator, OperatorParts};
pub use record::RecordStore;

/// Starts the controllers of a leader. `own_settings` are those that it runs with, which become
/// those of a cluster that has none yet.
pub fn start(
    operator: &Arc<Operator>,
    own_settings: Settings,
    api: &Arc<dyn Api>,
    informers: &SharedInformerFactory,
    tasks: &Tasks,
) {
    let (operator, api, group) = (operator.clone(), api.clone(), tasks.clone());
    let informers = informers.clone();
    tasks.spawn_restarting("cluster", move || {
        let (operator, api, informers) = (operator.clone(), api.clone(), informers.clone());
        let settings = own_settings.clone();
        let group = group.child();
        async move {
            let _stop_with_task = group.token().clone().drop_guard();
            let run = async {
                let controller = controller::ClusterController::start(
                    operator, settings, &api, &informers, &group,
                )
                .await;
                addons::start(controller.addons.clone(), &api, &group);
                controller.run().await;
            };
            group.token().run_until_cancelled(Box::pin(run)).await;
        }
    });
}
