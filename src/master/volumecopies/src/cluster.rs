//! [`Cluster`]: the objects that the operations of one leader read and write.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    HOLD_ANNOTATION, NODE_ANNOTATION, STATE_ANNOTATION, VolumeState, has_directory,
};
use kontiki_api::{ObjectMeta, model};
use kontiki_base::{Clock, Tasks};
use kontiki_cluster::Machine;
use kontiki_cluster::volume_copies::{
    COPIES_ANNOTATION, CopyProblem, InvalidInterval, VolumeCopies, standby_interval, wants_backups,
};
use kontiki_cluster::volume_operations::{VolumeBackup, VolumeMove, VolumeRestore};
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volume_indexes::pods_using_pvc;
use kontiki_reconcile::volumes::{
    PersistentVolume, PersistentVolumeClaim, StorageClass, local_node_affinity,
};
use kontiki_reconcile::{Client, EventRecorder, Informer, ListParams, ObjectRef, PatchKind};
use kontiki_volumejobs::protocol::ClaimName;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::error::{CopyError, Result};
use crate::locks::VolumeLocks;
use crate::nodes::{NodeClient, Pacing, is_up};
use crate::planner::NodeState;
use crate::repositories::BackupStorage;

pub(crate) struct Cluster {
    pub(crate) storage: Arc<BackupStorage>,
    pub(crate) client: Client,
    pub(crate) events: EventRecorder,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
    pub(crate) volumes: Informer<PersistentVolume>,
    pub(crate) claims: Informer<PersistentVolumeClaim>,
    pub(crate) classes: Informer<StorageClass>,
    pub(crate) pods: Informer<Pod>,
    pub(crate) backups: Informer<VolumeBackup>,
    pub(crate) moves: Informer<VolumeMove>,
    pub(crate) restores: Informer<VolumeRestore>,
    pub(crate) machines: Informer<Machine>,
    pub(crate) locks: VolumeLocks,
    /// All data passes the leader, so few backups and restores run at a time.
    pub(crate) transfers: Semaphore,
    pub(crate) pacing: Arc<Pacing>,
    /// The node that gets the restored volumes of each lost one, so that those of one pod meet
    /// again.
    pub(crate) successors: Mutex<HashMap<String, String>>,
}

/// A provisioned volume, with the claim that it is bound to.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) volume: Arc<PersistentVolume>,
    pub(crate) claim: Arc<PersistentVolumeClaim>,
}

impl Member {
    pub(crate) fn name(&self) -> &str {
        &self.volume.metadata.name
    }

    pub(crate) fn node(&self) -> &str {
        self.volume.provisioned_node().unwrap_or_default()
    }

    pub(crate) fn claim_name(&self) -> ClaimName {
        let metadata = &self.claim.metadata;
        (metadata.namespace.clone(), metadata.name.clone())
    }

    pub(crate) fn copies(&self) -> VolumeCopies {
        VolumeCopies::of(&self.volume.metadata)
    }

    pub(crate) fn reference(&self) -> ObjectRef {
        ObjectRef::new(known::persistentvolumeclaims(), &self.claim.metadata)
    }
}

pub(crate) fn names(members: &[Member]) -> Vec<String> {
    members.iter().map(|m| m.name().to_owned()).collect()
}

/// What the leader writes of a PersistentVolume.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct VolumeRecord {
    pub(crate) node: String,
    pub(crate) hold: Option<String>,
    pub(crate) copies: VolumeCopies,
}

impl Cluster {
    pub(crate) fn now(&self) -> Timestamp {
        let now = self.clock.now();
        Timestamp::from_second(now.as_second()).unwrap_or(now)
    }

    pub(crate) fn node(&self, name: &str) -> Option<Arc<NodeView>> {
        self.storage.nodes.get("", name)
    }

    pub(crate) fn node_state(&self, name: &str) -> NodeState {
        match self.node(name) {
            None => NodeState::Gone,
            Some(node) if node.is_out_of_service() => NodeState::Fenced,
            Some(node) if is_up(&node) => NodeState::Up,
            Some(_) => NodeState::Down,
        }
    }

    /// Whether its machine is being removed.
    pub(crate) fn is_leaving(&self, node: &str) -> bool {
        let machine = self.machines.get("", node);
        machine.is_some_and(|machine| machine.metadata.is_deleting() && machine.allows_removal())
    }

    /// Whether a node lists the directory of a volume; `None` if it does not say.
    pub(crate) fn lists_directory(&self, node: &str, volume: &str) -> Option<bool> {
        has_directory(&self.node(node)?.metadata, volume)
    }

    pub(crate) fn member_of_volume(&self, name: &str) -> Option<Member> {
        let volume = self.volumes.get("", name)?;
        let reference = volume.spec.claim_ref.as_ref()?;
        let claim = self.claims.get(&reference.namespace, &reference.name)?;
        let is_bound = volume.is_reserved_for(&claim) && claim.spec.volume_name == name;
        (is_bound && volume.provisioned_node().is_some()).then_some(Member { volume, claim })
    }

    pub(crate) fn member_of_claim(&self, namespace: &str, name: &str) -> Result<Member> {
        let refused = |why: &str| CopyError::Refused(format!("the claim {name} {why}"));
        let claim = self.claims.get(namespace, name);
        let claim = claim.ok_or_else(|| refused("does not exist"))?;
        if claim.spec.volume_name.is_empty() {
            return Err(refused("has no volume yet"));
        }
        let member = self.member_of_volume(&claim.spec.volume_name);
        let member = member.filter(|member| member.claim.metadata.uid == claim.metadata.uid);
        member.ok_or_else(|| refused("has no volume of the provisioner kontiki.dev/local"))
    }

    /// The pods that use one of the claims, and have not ended.
    pub(crate) fn pods_of(&self, members: &[Member]) -> Vec<Arc<Pod>> {
        let mut pods = Vec::from_iter(members.iter().flat_map(|m| self.users(&m.claim.metadata)));
        pods.retain(|pod| !pod.is_terminated());
        pods.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        pods.dedup_by(|a, b| a.metadata.name == b.metadata.name);
        pods
    }

    /// The pods that use a claim, also those that have ended.
    pub(crate) fn users(&self, claim: &ObjectMeta) -> Vec<Arc<Pod>> {
        pods_using_pvc(&self.pods, &claim.namespace, &claim.name)
    }

    /// The pods that the node of some volumes has for them, from the API itself.
    pub(crate) async fn list_users(&self, members: &[Member]) -> Result<Vec<Pod>> {
        let params = ListParams {
            namespace: members[0].claim.metadata.namespace.clone(),
            field_selector: format!("spec.nodeName={}", members[0].node()),
            ..ListParams::default()
        };
        let mut pods: Vec<Pod> = self.client.list(known::pods(), params).await?;
        pods.retain(|pod| members.iter().any(|m| pod.uses_pvc(&m.claim.metadata)));
        Ok(pods)
    }

    /// Checks that a copy of `members` lacks no volume of their pods that `belongs` to it. A pod
    /// may have started since they were chosen, and needs its volumes of one moment.
    pub(crate) async fn require_whole_pods(
        &self,
        members: &[Member],
        belongs: impl Fn(&Member) -> bool,
    ) -> Result<()> {
        for pod in self.list_users(members).await? {
            let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
            let all = pod.pvc_names();
            let mut all = all.flat_map(|claim| self.member_of_claim(namespace, claim));
            let is_left_out = |other: &Member| members.iter().all(|m| m.name() != other.name());
            if let Some(other) =
                all.find(|o| o.node() == pod.node_name && is_left_out(o) && belongs(o))
            {
                return Err(CopyError::Waiting(format!(
                    "the pod {name} also uses the claim {}, which has to be copied at the same moment",
                    other.claim.metadata.name
                )));
            }
        }
        Ok(())
    }

    /// Whether its directory can be copied now.
    pub(crate) fn is_readable(&self, member: &Member) -> bool {
        member.volume.hold().is_none()
            && self.lists_directory(member.node(), member.name()) != Some(false)
    }

    /// The other local volumes of the pods of a volume, or else those of its last pods. A pod that
    /// has ended counts, as the next one of its CronJob needs the same volumes.
    pub(crate) fn companions(&self, member: &Member) -> BTreeSet<String> {
        let claim = &member.claim.metadata;
        let pods = self.users(claim);
        if pods.is_empty() {
            return member.copies().companions;
        }
        let others = pods
            .iter()
            .flat_map(|pod| pod.pvc_names())
            .filter(|name| **name != claim.name);
        let others = others.flat_map(|name| self.member_of_claim(&claim.namespace, name));
        let others = others.filter(|other| other.claim.is_lasting());
        others.map(|other| other.name().to_owned()).collect()
    }

    /// A volume and those on its node that share a pod with it, directly or not, sorted by name.
    pub(crate) fn group(&self, first: &Member) -> Vec<Member> {
        let mut group = BTreeMap::from([(first.name().to_owned(), first.clone())]);
        let mut unvisited = Vec::from_iter(self.companions(first));
        while let Some(name) = unvisited.pop() {
            let other = self.member_of_volume(&name).filter(|other| {
                other.node() == first.node() && other.claim_name().0 == first.claim_name().0
            });
            if let Some(other) = other.filter(|_| !group.contains_key(&name)) {
                unvisited.extend(self.companions(&other));
                group.insert(name, other);
            }
        }
        group.into_values().collect()
    }

    /// A node in a copy for which no pod waits.
    pub(crate) fn yielding_node(&self, name: &str) -> Arc<NodeClient> {
        let (storage, pacing) = (&self.storage, Some(self.pacing.clone()));
        NodeClient::new(name, &storage.kubelets, &storage.nodes, pacing)
    }

    pub(crate) fn wants_backups(&self, member: &Member) -> bool {
        let class = self.classes.get("", member.claim.class());
        member.claim.is_lasting() && wants_backups(&member.claim, class.as_deref())
    }

    pub(crate) fn standby_interval(
        &self,
        member: &Member,
    ) -> std::result::Result<Option<Duration>, InvalidInterval> {
        let class = self.classes.get("", member.claim.class());
        let class = class.filter(|_| member.claim.is_lasting());
        class.map_or(Ok(None), |class| standby_interval(&class))
    }

    pub(crate) fn wants_standby(&self, member: &Member) -> bool {
        matches!(self.standby_interval(member), Ok(Some(_)))
    }

    pub(crate) fn problem(&self, last: Option<&CopyProblem>, error: &CopyError) -> CopyProblem {
        CopyProblem {
            time: self.now(),
            message: error.message(),
            attempts: last.map_or(1, |last| last.attempts.saturating_add(1)),
        }
    }

    /// Changes the newest state of a volume with one write.
    pub(crate) async fn update(
        &self,
        name: &str,
        change: impl Fn(&mut VolumeRecord) -> Result<()>,
    ) -> Result<()> {
        const ATTEMPTS_MAX: usize = 10;
        let resource = known::persistentvolumes();
        for attempt in 1.. {
            let volume: PersistentVolume = self.client.get(resource, "", name).await?;
            let old = VolumeRecord {
                node: volume.provisioned_node().unwrap_or_default().to_owned(),
                hold: volume.hold().map(str::to_owned),
                copies: VolumeCopies::of(&volume.metadata),
            };
            let mut new = old.clone();
            change(&mut new)?;
            if new == old {
                self.volumes.insert(volume);
                break;
            }
            let patch = self.patch_for(&volume.metadata, &old, &new)?;
            match (self
                .client
                .patch(resource, ("", name), "", PatchKind::Merge, &patch))
            .await
            {
                Err(e) if e.is_conflict() && attempt < ATTEMPTS_MAX => {}
                written => {
                    self.volumes.cache_write_response(&written?);
                    break;
                }
            }
        }
        Ok(())
    }

    fn patch_for(
        &self,
        volume: &ObjectMeta,
        old: &VolumeRecord,
        new: &VolumeRecord,
    ) -> Result<kontiki_json::Value> {
        let copies = serde_json::to_string(&new.copies).expect("the keys are strings");
        let mut annotations = BTreeMap::from([
            (COPIES_ANNOTATION, Some(copies)),
            (HOLD_ANNOTATION, new.hold.clone()),
        ]);
        if new.copies.arrival.is_some() {
            annotations.insert(STATE_ANNOTATION, Some(VolumeState::Used.as_str().into()));
        }
        let mut affinity = None;
        if new.node != old.node {
            annotations.insert(NODE_ANNOTATION, Some(new.node.clone()));
            let found = self
                .node(&new.node)
                .and_then(|n| local_node_affinity(&n.metadata));
            let gone = || CopyError::Waiting(format!("the node {} is gone", new.node));
            affinity = Some(found.ok_or_else(gone)?);
        }
        Ok(model!(core_v1::PersistentVolume, {
            "metadata": {"resourceVersion": volume.resource_version, "annotations": annotations},
            "spec": {"nodeAffinity"?: affinity},
        }))
    }

    /// Changes the record of each volume.
    pub(crate) async fn update_copies(
        &self,
        members: &[Member],
        change: impl Fn(&mut VolumeCopies),
    ) -> Result<()> {
        for member in members {
            let change = |record: &mut VolumeRecord| {
                change(&mut record.copies);
                Ok(())
            };
            self.update(member.name(), change).await?;
        }
        Ok(())
    }
}
