//! The leader's backups, restores, moves and standbys of local volumes.
//!
//! Entry points: [`start`] on the leader, and [`BackupsEndpoint`] on each master. The `planner`
//! decides what each volume needs, and `operations` runs what users ask for. Both have nodes run
//! the jobs of [`kontiki_volumejobs`], whose data passes the leader.
//!
//! Invariants: pods of only one node can use a volume, as one write changes its node while it is
//! held (`handover`). A directory is replaced only by a verified copy, and then kept for a day. A
//! backup exists only after it was read back. Everything that a new leader needs is in the
//! PersistentVolume. A node gets the key of no other volume, and can remove no backup.

mod backup;
mod bandwidth;
mod catalog;
mod cluster;
mod conditions;
mod config;
mod congestion;
mod controller;
mod error;
mod handover;
mod locks;
mod moves;
mod nodes;
mod operations;
mod placement;
mod planner;
mod progress;
mod relocation;
mod repositories;
mod restore;
#[cfg(test)]
mod simulation;
mod standby;
#[cfg(test)]
mod stored_formats;

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_base::{Backoff, Clock, Tasks};
use kontiki_cluster::machines;
use kontiki_cluster::volume_operations::{volume_backups, volume_moves, volume_restores};
use kontiki_reconcile::volume_indexes::add_pvc_indexer;
use kontiki_reconcile::{
    Api, Client, EventRecorder, ListParams, Selection, SharedInformerFactory, WorkQueue,
};
use tokio::sync::Semaphore;
use tokio::time::sleep;

pub use catalog::BackupsEndpoint;
use cluster::Cluster;
pub use config::BackupConfig;
pub use nodes::{KubeletChannel, Kubelets};
pub use repositories::{BackupStorage, RecoveryKeySource};

const COMPONENT: &str = "kontiki-volumes";
/// The backups and restores that run at the same time.
const TRANSFERS_MAX: usize = 2;
/// How often the repositories of deleted volumes are looked for.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);
const DEFINITION_DELAYS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));

/// Runs the copies of one term, once the kinds are served. `api` refuses writes after that term.
pub fn start(
    storage: Arc<BackupStorage>,
    api: &Arc<dyn Api>,
    informers: &SharedInformerFactory,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) {
    let (api, informers, group) = (api.clone(), informers.clone(), tasks.clone());
    tasks.spawn_until_cancelled("volume copies", async move {
        let mut backoff = Backoff::new(DEFINITION_DELAYS.0, DEFINITION_DELAYS.1);
        for resource in [
            volume_backups(),
            volume_moves(),
            volume_restores(),
            machines(),
        ] {
            let one = || ListParams {
                limit: 1,
                ..ListParams::default()
            };
            while api.list(resource, one()).await.is_err() {
                sleep(backoff.next_delay()).await;
            }
        }
        let (client, queue) = (Client::new(api, COMPONENT), WorkQueue::default());
        let (all, token) = (Selection::default, group.token());
        let cluster = Arc::new(Cluster {
            events: EventRecorder::start(&group, client.clone(), COMPONENT, "", clock.clone()),
            client,
            clock,
            volumes: informers.get(known::persistentvolumes(), all(), token),
            claims: informers.get(known::persistentvolumeclaims(), all(), token),
            classes: informers.get(known::storageclasses(), all(), token),
            pods: informers.get(known::pods(), all(), token),
            backups: informers.get(volume_backups(), all(), token),
            moves: informers.get(volume_moves(), all(), token),
            restores: informers.get(volume_restores(), all(), token),
            machines: informers.get(machines(), all(), token),
            locks: locks::VolumeLocks::new(queue.clone()),
            transfers: Semaphore::new(TRANSFERS_MAX),
            successors: Default::default(),
            pacing: Arc::new(nodes::Pacing {
                bandwidth: bandwidth::Bandwidth::new(storage.config.clone()),
                delays: Default::default(),
            }),
            storage,
            tasks: group.clone(),
        });
        add_pvc_indexer(&cluster.pods);
        tokio::join!(
            cluster.storage.nodes.wait_for_sync(),
            cluster.volumes.wait_for_sync(),
            cluster.claims.wait_for_sync(),
            cluster.classes.wait_for_sync(),
            cluster.pods.wait_for_sync(),
            cluster.backups.wait_for_sync(),
            cluster.moves.wait_for_sync(),
            cluster.restores.wait_for_sync(),
            cluster.machines.wait_for_sync(),
        );
        operations::start(&cluster);
        relocation::start(&cluster);
        controller::start(&cluster, &queue);
        loop {
            sleep(SWEEP_INTERVAL).await;
            if let Err(error) = cluster.remove_abandoned_repositories().await {
                tracing::warn!(
                    error = error.message(),
                    "cannot remove expired backups of volumes"
                );
            }
        }
    });
}
