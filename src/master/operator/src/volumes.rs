//! What the leader knows of the volumes that are on one machine only.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::local_volumes::DATA_LOST;
use kontiki_base::Tasks;
use kontiki_cluster::{some_of, volumes};
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use kontiki_reconcile::{Informer, Selection, SharedInformerFactory};

/// With the value `false` on a claim or its class, the claim does not count for `BackedUp`.
pub(crate) const BACKUP_ANNOTATION: &str = "kontiki.dev/backup";
const VOLUMES_INTACT: &str = "VolumesIntact";

/// Claims, as `NAMESPACE/NAME`.
#[derive(Default)]
pub(crate) struct VolumeFacts {
    /// Those whose only copy is on a node, by its name.
    pub(crate) by_node: BTreeMap<String, BTreeSet<String>>,
    /// Those of them without [`BACKUP_ANNOTATION`].
    pub(crate) without_backup: Vec<String>,
    /// Those with the condition `DataLost`.
    pub(crate) lost: Vec<String>,
}

impl VolumeFacts {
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

/// The informers behind [`VolumeFacts`], which the controllers share.
pub(crate) struct VolumeInformers {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
}

impl VolumeInformers {
    /// Returns when they are filled. `on_loss` is called when a claim gets or loses `DataLost`.
    pub(crate) async fn start(
        informers: &SharedInformerFactory,
        tasks: &Tasks,
        on_loss: impl Fn() + Send + Sync + 'static,
    ) -> VolumeInformers {
        let all = Selection::default;
        let started = VolumeInformers {
            claims: informers.get(known::persistentvolumeclaims(), all(), tasks.token()),
            volumes: informers.get(known::persistentvolumes(), all(), tasks.token()),
            classes: informers.get(known::storageclasses(), all(), tasks.token()),
        };
        started.claims.add_event_handler(move |event| {
            if event.changes(is_lost) {
                on_loss();
            }
        });
        tokio::join!(
            started.claims.wait_for_sync(),
            started.volumes.wait_for_sync(),
            started.classes.wait_for_sync()
        );
        started
    }

    pub(crate) fn facts(&self, is_node: impl Fn(&str) -> bool) -> VolumeFacts {
        let mut facts = VolumeFacts::default();
        for claim in self.claims.list() {
            if is_lost(&claim) {
                facts.lost.push(claim.metadata.key());
            }
            let volume = self.volumes.get("", &claim.spec.volume_name);
            let node = volume
                .as_ref()
                .and_then(|v| volumes::only_node(&claim, v, &is_node));
            let Some(node) = node else {
                continue;
            };
            let class = self.classes.get("", claim.class());
            let mut owners =
                std::iter::once(&claim.metadata).chain(class.iter().map(|c| &c.metadata));
            let choice = owners.find_map(|owner| owner.annotations.get(BACKUP_ANNOTATION));
            if choice.is_none_or(|value| value != "false") {
                facts.without_backup.push(claim.metadata.key());
            }
            let of_node = facts.by_node.entry(node.to_owned()).or_default();
            of_node.insert(claim.metadata.key());
        }
        facts
    }
}

fn is_lost(claim: &PersistentVolumeClaim) -> bool {
    conditions::is_true(&claim.status.conditions, DATA_LOST)
}
