//! What the leader knows of the volumes that are on one machine only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::local_volumes::{DATA_LOST, VolumeState};
use kontiki_base::Tasks;
use kontiki_cluster::volume_copies::{self, VolumeCopies};
use kontiki_cluster::volume_operations::{RUNNING, VolumeMove, volume_moves};
use kontiki_cluster::{some_of, volumes};
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use kontiki_reconcile::{Informer, Selection, SharedInformerFactory};

const VOLUMES_INTACT: &str = "VolumesIntact";

/// The volume of a lasting claim, on the disk of one node.
#[derive(Clone, Default)]
pub(crate) struct LocalVolume {
    pub(crate) node: String,
    /// Only such a volume is backed up and moved.
    pub(crate) is_provisioned: bool,
    pub(crate) created: Timestamp,
    /// False if it has had no directory yet, or if its claim or class opts out.
    pub(crate) needs_backups: bool,
    /// `None` if it needs no standby.
    pub(crate) standby_interval: Option<Duration>,
    pub(crate) copies: VolumeCopies,
}

impl LocalVolume {
    /// `None` unless the claim is bound to this volume, and one node has its data.
    pub(crate) fn of(
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        class: Option<&StorageClass>,
        is_node: impl Fn(&str) -> bool,
    ) -> Option<LocalVolume> {
        let node = volumes::only_node(claim, volume, is_node)?.to_owned();
        let metadata = &volume.metadata;
        let is_provisioned = volume.provisioned_node().is_some();
        let has_data = VolumeState::recorded(metadata) != Some(VolumeState::Unused);
        let created = metadata.creation_timestamp.as_ref();
        let class_with_standby = class.filter(|_| is_provisioned && has_data);
        Some(LocalVolume {
            node,
            is_provisioned,
            created: created.and_then(|t| t.parse().ok()).unwrap_or_default(),
            needs_backups: has_data && volume_copies::wants_backups(claim, class),
            standby_interval: class_with_standby
                .and_then(|class| volume_copies::standby_interval(class).ok()?),
            copies: VolumeCopies::of(metadata),
        })
    }
}

/// Claims are named as `NAMESPACE/NAME`.
#[derive(Default)]
pub(crate) struct VolumeFacts {
    /// By their claims.
    pub(crate) local: BTreeMap<String, LocalVolume>,
    /// The claims with the condition `DataLost`.
    pub(crate) lost: Vec<String>,
    pub(crate) moves: Vec<Arc<VolumeMove>>,
    /// The nodes that store backups of volumes, and no longer exist.
    pub(crate) missing_backup_nodes: BTreeSet<String>,
}

impl VolumeFacts {
    /// The claims of the provisioned volumes on a node, or of its other volumes.
    pub(crate) fn claims_on(&self, node: &str, is_provisioned: bool) -> BTreeSet<String> {
        let all = self.local.iter();
        let found = all.filter(|(_, v)| v.node == node && v.is_provisioned == is_provisioned);
        found.map(|(claim, _)| claim.clone()).collect()
    }

    /// The claims of volumes elsewhere that are about to come to a node, or may have to return.
    pub(crate) fn claims_in_transit(&self, node: &str) -> BTreeSet<String> {
        let incoming = BTreeSet::from_iter(
            (self.moves.iter())
                .filter(|m| m.status.phase == RUNNING && m.status.node.as_deref() == Some(node))
                .map(|m| claim_of(m)),
        );
        let found = self.local.iter().filter(|(claim, volume)| {
            let arrival = volume.copies.arrival.as_ref();
            let may_return = arrival.is_some_and(|a| a.fallback.as_deref() == Some(node));
            volume.node != node && (may_return || incoming.contains(*claim))
        });
        found.map(|(claim, _)| claim.clone()).collect()
    }

    /// The message about the lost volumes, if there are any.
    pub(crate) fn loss(&self) -> Option<String> {
        let (namespace, name) = self.lost.first()?.split_once('/')?;
        Some(format!(
            "the data of {} is lost, or its node is gone: see `kontiki why pvc/{name} -n {namespace}`",
            some_of(&self.lost, ", ")
        ))
    }

    /// The condition of the ClusterConfig.
    pub(crate) fn condition(&self, now: Timestamp) -> Condition {
        let (status, reason, message) = match self.loss() {
            Some(loss) => ("False", DATA_LOST, loss),
            None => ("True", VOLUMES_INTACT, "no local volume is lost".to_owned()),
        };
        Condition::new(VOLUMES_INTACT, status, reason, message, now)
    }
}

pub(crate) fn claim_of(volume_move: &VolumeMove) -> String {
    format!(
        "{}/{}",
        volume_move.metadata.namespace, volume_move.spec.claim
    )
}

/// The informers behind [`VolumeFacts`], which the controllers share.
pub(crate) struct VolumeInformers {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    pub(crate) moves: Informer<VolumeMove>,
}

impl VolumeInformers {
    /// Returns when they are filled. `on_loss` is called when a claim gets or loses `DataLost`.
    pub(crate) async fn start(
        informers: &SharedInformerFactory,
        tasks: &Tasks,
        on_loss: impl Fn() + Send + Sync + 'static,
    ) -> VolumeInformers {
        let all = Selection::default;
        // The kind is not served until the upgrade from a release without it is finalized.
        let if_served = Selection::tolerating_unserved();
        let started = VolumeInformers {
            claims: informers.get(known::persistentvolumeclaims(), all(), tasks.token()),
            volumes: informers.get(known::persistentvolumes(), all(), tasks.token()),
            classes: informers.get(known::storageclasses(), all(), tasks.token()),
            moves: informers.get(volume_moves(), if_served, tasks.token()),
        };
        started.claims.add_event_handler(move |event| {
            if event.changes(is_lost) {
                on_loss();
            }
        });
        tokio::join!(
            started.claims.wait_for_sync(),
            started.volumes.wait_for_sync(),
            started.classes.wait_for_sync(),
            started.moves.wait_for_sync()
        );
        started
    }

    pub(crate) fn facts(&self, is_node: impl Fn(&str) -> bool) -> VolumeFacts {
        let mut facts = VolumeFacts {
            moves: self.moves.list(),
            ..VolumeFacts::default()
        };
        for claim in self.claims.list() {
            if is_lost(&claim) {
                facts.lost.push(claim.metadata.key());
            }
            let class = self.classes.get("", claim.class());
            let volume = self.volumes.get("", &claim.spec.volume_name);
            let local =
                volume.and_then(|v| LocalVolume::of(&claim, &v, class.as_deref(), &is_node));
            let Some(local) = local else {
                continue;
            };
            let storing = local.copies.backup.as_ref().and_then(volumes::storing_node);
            let missing = storing.filter(|node| !is_node(node));
            facts
                .missing_backup_nodes
                .extend(missing.map(str::to_owned));
            facts.local.insert(claim.metadata.key(), local);
        }
        facts
    }
}

fn is_lost(claim: &PersistentVolumeClaim) -> bool {
    conditions::is_true(&claim.status.conditions, DATA_LOST)
}
