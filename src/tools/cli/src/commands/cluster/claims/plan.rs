//! Decides from where a deleted claim gets its data.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kontiki_api::core_v1::{PersistentVolumeClaimPhase, PersistentVolumeReclaimPolicy};
use kontiki_api::local_volumes::{
    CONFIRM_LOSS_ANNOTATION, DATA_LOST, DATA_SOURCE_NODE_ANNOTATION, HOLD_ANNOTATION,
    NODE_ANNOTATION, STATE_ANNOTATION, VOLUME_NAME_PREFIX, VOLUMES_ROOT_ANNOTATION, VolumeState,
};
use kontiki_api::{ObjectMeta, conditions, model, object};
use kontiki_cluster::volume_copies::{COPIES_ANNOTATION, ListedBackup, VolumeCopies};
use kontiki_json::Value;
use kontiki_kubelet::volumes::stored::StoredVolume;
use kontiki_model::{core_v1, metadata_mut};
use kontiki_reconcile::volumes::{
    PersistentVolume, PersistentVolumeClaim, SELECTED_NODE, StorageClass, local_node_affinity,
    new_local_volume,
};
use kontiki_snapshot::export::manifest;

use crate::commands::cluster::volume::confirm_loss::unbound_copy;
use crate::commands::cluster::volume::list::Directories;
use crate::commands::cluster::volume::operation::short_id;

/// What the cluster has now.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The claims of the namespace.
    pub(crate) claims: Vec<PersistentVolumeClaim>,
    pub(crate) volumes: Vec<PersistentVolume>,
    pub(crate) classes: Vec<StorageClass>,
    pub(crate) nodes: Vec<ObjectMeta>,
    pub(crate) directories: Directories,
    /// The backups of the namespace.
    pub(crate) backups: Vec<ListedBackup>,
    /// The names of the unfinished VolumeRestores, by claim.
    pub(crate) restores: BTreeMap<String, String>,
    pub(crate) now: Timestamp,
}

#[derive(Debug, PartialEq)]
pub(crate) enum DataSource {
    /// The claim keeps what it has, or starts empty.
    Nothing,
    /// This PersistentVolume is created for data that still exists.
    NewVolume(Value),
    /// The PersistentVolume exists, and the patch reserves it for the claim.
    Retained { name: String, patch: Value },
    /// The ID of a backup.
    Backup(String),
    /// The name of a VolumeRestore.
    RunningRestore(String),
}

impl DataSource {
    /// The only volume that has the data.
    pub(crate) fn volume(&self) -> Option<&str> {
        match self {
            DataSource::NewVolume(volume) => Some(object::name(volume)),
            DataSource::Retained { name, .. } => Some(name),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct ClaimPlan {
    pub(crate) claim: String,
    /// `None` if the claim exists.
    pub(crate) new_claim: Option<Value>,
    pub(crate) source: DataSource,
    pub(crate) description: String,
    /// Whether its node has not answered, and may still have its directory.
    pub(crate) may_miss_newer_data: bool,
}

/// Why a claim cannot get its data.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoData {
    #[error("it was saved in a form that cannot be read")]
    Malformed,
    #[error("it or its volume is still being deleted; try again once that is gone")]
    Deleting,
    #[error("its volume {0} now belongs to another claim")]
    Taken(String),
    #[error("it exists and names the volume {0}, which lacks its data; delete the claim")]
    OtherVolume(String),
    #[error("{0} has its data, but that node or the claim's class is not in the cluster")]
    Unusable(String),
    #[error("it has no backup, and its node {0} does not answer")]
    NodeSilent(String),
    #[error("no node has its volume {0}, and there is no backup of that")]
    Gone(String),
}

/// A claim as it was saved.
struct SavedClaim<'a> {
    object: &'a Value,
    view: PersistentVolumeClaim,
    /// The name of its volume; for an unbound claim, the one that it would have got later.
    volume_name: String,
    volume: Option<(&'a Value, PersistentVolume)>,
}

impl SavedClaim<'_> {
    /// Its manifest, which the name of a volume keeps from getting an empty one.
    fn manifest(&self, volume: Option<&str>) -> Value {
        let mut claim = manifest(self.object.clone());
        for key in [
            SELECTED_NODE,
            DATA_SOURCE_NODE_ANNOTATION,
            CONFIRM_LOSS_ANNOTATION,
        ] {
            metadata_mut(&mut claim).annotations().remove_key(key);
        }
        if let Some(volume) = volume {
            core_v1::PersistentVolumeClaim::of_mut(&mut claim)
                .spec()
                .volume_name()
                .set(volume);
        }
        claim
    }

    fn node(&self) -> Option<&str> {
        self.volume.as_ref()?.1.provisioned_node()
    }
}

/// The newest directory of the volume on any node, as it may have moved since it was saved.
fn find_directory<'a>(
    saved: &SavedClaim<'_>,
    observed: &'a Observed,
    backup: Option<&ListedBackup>,
) -> Option<(&'a str, &'a StoredVolume)> {
    let copies = saved
        .volume
        .as_ref()
        .map(|(_, v)| VolumeCopies::of(&v.metadata));
    let former_nodes = copies.unwrap_or_default().former_nodes;
    let by_node = observed.directories.iter();
    let all = by_node.flat_map(|(node, all)| all.iter().flatten().map(move |d| (&**node, d)));
    let is_current = |(node, stored): &(&str, &StoredVolume)| match stored.deleted_at {
        Some(time) => backup.is_none_or(|backup| backup.time.as_second() <= time.as_second()),
        None => !former_nodes.contains(*node),
    };
    // Only the volume's last node deletes it. One that was down at a takeover keeps an older one.
    all.filter(|(_, stored)| stored.name == saved.volume_name)
        .filter(is_current)
        .max_by_key(|(node, stored)| (stored.deleted_at, saved.node() == Some(node)))
}

/// The PersistentVolume for the directory of a claim on a node.
fn volume_on(node: &str, saved: &SavedClaim<'_>, observed: &Observed) -> Option<Value> {
    let node = observed.nodes.iter().find(|n| n.name == node)?;
    let mut volume = manifest(match &saved.volume {
        Some((object, _)) => (*object).clone(),
        None => {
            let class = observed
                .classes
                .iter()
                .find(|c| c.metadata.name == saved.view.class())?;
            new_local_volume(&saved.volume_name, &saved.view, class, node)?
        }
    });
    let root = node.annotations.get(VOLUMES_ROOT_ANNOTATION)?;
    let affinity = local_node_affinity(node)?;
    let mut fields = core_v1::PersistentVolume::of_mut(&mut volume);
    fields
        .spec()
        .local()
        .path()
        .set(&format!("{root}/{}", saved.volume_name));
    fields
        .spec()
        .node_affinity()
        .copy_from(core_v1::VolumeNodeAffinity::of(&affinity));
    let mut metadata = metadata_mut(&mut volume);
    metadata.annotations().insert(NODE_ANNOTATION, &*node.name);
    // An empty directory then never takes the place of one that expires meanwhile.
    metadata
        .annotations()
        .insert(STATE_ANNOTATION, VolumeState::Used.as_str());
    metadata.annotations().remove_key(HOLD_ANNOTATION);
    metadata.annotations().remove_key(COPIES_ANNOTATION);
    Some(volume)
}

/// Reserves the former volume, which the cluster still has, unless its data is gone.
fn reuse(
    volume: &PersistentVolume,
    claim: &ObjectMeta,
    observed: &Observed,
) -> Result<DataSource, NoData> {
    let name = volume.metadata.name.clone();
    let owner = volume.spec.claim_ref.as_ref();
    if owner.is_some_and(|o| (&o.namespace, &o.name) != (&claim.namespace, &claim.name)) {
        return Err(NoData::Taken(name));
    }
    let is_released = owner.is_some_and(|owner| {
        !owner.uid.is_empty() && !observed.claims.iter().any(|c| c.metadata.uid == owner.uid)
    });
    let policy = &volume.spec.persistent_volume_reclaim_policy;
    if volume.metadata.is_deleting()
        || is_released && *policy == PersistentVolumeReclaimPolicy::Delete
    {
        return Err(NoData::Deleting);
    }
    let answer = volume
        .provisioned_node()
        .and_then(|node| observed.directories.get(node));
    let is_present = match answer {
        Some(Some(all)) => all.iter().any(|stored| stored.name == name),
        Some(None) => true,
        None => volume.provisioned_node().is_none(),
    };
    if !is_present {
        return Err(NoData::Gone(name));
    }
    let patch = model!(core_v1::PersistentVolume, {
        "metadata": {"resourceVersion": volume.metadata.resource_version},
        "spec": {"claimRef": {
            "namespace": claim.namespace, "name": claim.name, "uid": null, "resourceVersion": null,
        }},
    });
    Ok(DataSource::Retained { name, patch })
}

/// The source of a claim that has no data in the cluster, with its description.
fn find_source(
    saved: &SavedClaim<'_>,
    observed: &Observed,
) -> Result<(DataSource, String), NoData> {
    let name = &saved.volume_name;
    let backups = observed.backups.iter().filter(|b| b.volume == *name);
    let backup = backups.max_by_key(|backup| backup.time);
    let from_backup = backup.map(|backup| {
        let text = format!("the backup {} of {:.0}", short_id(&backup.id), backup.time);
        (DataSource::Backup(backup.id.clone()), text)
    });
    let silent_node = silent_node(saved, observed);
    if let Some(volume) = observed.volumes.iter().find(|v| v.metadata.name == *name) {
        return match reuse(volume, &saved.view.metadata, observed) {
            Ok(source) => Ok((source, format!("its volume {name}, which still exists"))),
            // A node that answers moves the directory to its bin in a moment.
            Err(NoData::Deleting) if silent_node.is_none() => Err(NoData::Deleting),
            Err(NoData::Deleting) => from_backup.ok_or(NoData::NodeSilent(
                silent_node.unwrap_or_default().to_owned(),
            )),
            Err(e) => from_backup.ok_or(e),
        };
    }
    if let Some((object, volume)) = saved.volume.as_ref().filter(|_| saved.node().is_none()) {
        let mut text = format!("its former PersistentVolume {name}");
        if volume.spec.persistent_volume_reclaim_policy == PersistentVolumeReclaimPolicy::Delete {
            text += "; by its reclaim policy, its driver has probably deleted the data";
        }
        return Ok((DataSource::NewVolume(manifest((*object).clone())), text));
    }
    if let Some((node, stored)) = find_directory(saved, observed, backup) {
        let volume =
            volume_on(node, saved, observed).ok_or_else(|| NoData::Unusable(node.to_owned()))?;
        let since = stored
            .deleted_at
            .map(|time| format!(", as it was at its deletion at {time}"));
        let text = format!("its directory on {node}{}", since.unwrap_or_default());
        return Ok((DataSource::NewVolume(volume), text));
    }
    from_backup.ok_or_else(|| match silent_node {
        Some(node) => NoData::NodeSilent(node.to_owned()),
        None => NoData::Gone(name.clone()),
    })
}

fn silent_node<'a>(saved: &'a SavedClaim<'_>, observed: &Observed) -> Option<&'a str> {
    saved
        .node()
        .filter(|node| observed.directories.get(*node) == Some(&None))
}

/// What becomes of a claim that exists and is bound.
fn describe_bound(
    present: &PersistentVolumeClaim,
    saved: &SavedClaim<'_>,
    observed: &Observed,
) -> &'static str {
    let is_lost = conditions::is_true(&present.status.conditions, DATA_LOST)
        || present.status.phase == PersistentVolumeClaimPhase::Lost;
    let is_same = present.spec.volume_name == saved.volume_name;
    // A node needs up to a minute to move a deleted directory back.
    let is_recovering = is_same && find_directory(saved, observed, None).is_some();
    if is_lost && !is_recovering {
        "exists and has lost its data; its pods wait for `kontiki volume restore`"
    } else if is_same {
        "exists, and keeps its data"
    } else {
        "exists with another volume than before, and keeps that"
    }
}

/// The plan for a saved claim, with the saved PersistentVolumes.
pub(crate) fn plan(
    claim: &Value,
    volumes: &[Value],
    observed: &Observed,
    may_be_empty: bool,
) -> Result<ClaimPlan, NoData> {
    let view: PersistentVolumeClaim =
        kontiki_json::from_value(claim.clone()).map_err(|_| NoData::Malformed)?;
    let volume_name = match &*view.spec.volume_name {
        "" => format!("{VOLUME_NAME_PREFIX}{}", view.metadata.uid),
        name => name.to_owned(),
    };
    let volume = volumes
        .iter()
        .find(|volume| object::name(volume) == volume_name);
    let saved = SavedClaim {
        object: claim,
        volume: volume.and_then(|v| Some((v, kontiki_json::from_value(v.clone()).ok()?))),
        view,
        volume_name,
    };
    let name = &saved.view.metadata.name;
    let present = observed.claims.iter().find(|c| c.metadata.name == *name);
    let with = |source, new_claim: Value, description: String| ClaimPlan {
        claim: name.clone(),
        new_claim: present.is_none().then_some(new_claim),
        source,
        description,
        may_miss_newer_data: false,
    };
    if let Some(present) = present {
        if present.metadata.is_deleting() {
            return Err(NoData::Deleting);
        }
        if let Some(restore) = observed.restores.get(name) {
            let text = format!("the VolumeRestore {restore}, which is under way");
            return Ok(with(
                DataSource::RunningRestore(restore.clone()),
                Value::Null,
                text,
            ));
        }
        if present.bound_volume().is_some() {
            let text = describe_bound(present, &saved, observed);
            return Ok(with(DataSource::Nothing, Value::Null, text.to_owned()));
        }
    }
    let named = present
        .map(|c| &*c.spec.volume_name)
        .filter(|name| !name.is_empty());
    let mut plan = match (find_source(&saved, observed), named) {
        (Ok((source, _)), Some(named)) if source.volume().is_some_and(|v| v != named) => {
            return Err(NoData::OtherVolume(named.to_owned()));
        }
        (Ok((source, text)), _) => {
            let is_taken = observed
                .volumes
                .iter()
                .any(|v| v.metadata.name == saved.volume_name);
            let volume = match source {
                DataSource::Backup(_) if is_taken => {
                    format!(
                        "{VOLUME_NAME_PREFIX}{}-{}",
                        saved.view.metadata.uid,
                        observed.now.as_second()
                    )
                }
                _ => saved.volume_name.clone(),
            };
            with(source, saved.manifest(Some(&volume)), text)
        }
        (Err(NoData::Gone(_)), _) if saved.view.bound_volume().is_none() => {
            let text = "had no volume, and gets a new one".to_owned();
            with(DataSource::Nothing, saved.manifest(None), text)
        }
        (Err(NoData::Deleting), _) => return Err(NoData::Deleting),
        (Err(_), Some(named)) if may_be_empty => return Err(NoData::OtherVolume(named.to_owned())),
        (Err(e), _) if may_be_empty => {
            let empty = unbound_copy(&saved.manifest(None));
            with(
                DataSource::Nothing,
                empty,
                format!("starts empty, because {e}"),
            )
        }
        (Err(e), _) => return Err(e),
    };
    if let (DataSource::Backup(_), Some(node)) = (&plan.source, silent_node(&saved, observed)) {
        plan.description += &format!("; its node {node} does not answer");
        plan.may_miss_newer_data = true;
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use kontiki_api::local_volumes::FINALIZER;
    use kontiki_api::well_known::HOSTNAME_LABEL;
    use kontiki_json::{from_value, json};
    use kontiki_reconcile::volumes::BIND_COMPLETED;

    use super::*;

    fn time(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn claim() -> Value {
        json!({
            "kind": "PersistentVolumeClaim",
            "metadata": {
                "namespace": "shop", "name": "data", "uid": "1",
                "annotations": {BIND_COMPLETED: "yes", SELECTED_NODE: "a"},
            },
            "spec": {"volumeName": "pvc-1", "storageClassName": "local"},
        })
    }

    fn volume(policy: &str) -> Value {
        json!({
            "kind": "PersistentVolume",
            "metadata": {"name": "pvc-1", "annotations": {NODE_ANNOTATION: "a"}, "finalizers": [FINALIZER]},
            "spec": {
                "claimRef": {"namespace": "shop", "name": "data", "uid": "1"},
                "persistentVolumeReclaimPolicy": policy,
            },
        })
    }

    /// The nodes `a` and `b` with directories, and perhaps a backup of this second.
    fn cluster(directories: &[(&str, &str, Option<i64>)], backup: Option<i64>) -> Observed {
        let mut observed = Observed::default();
        for node in ["a", "b"] {
            let metadata = json!({
                "name": node, "labels": {HOSTNAME_LABEL: node},
                "annotations": {VOLUMES_ROOT_ANNOTATION: format!("/{node}")},
            });
            observed.nodes.push(from_value(metadata).expect("metadata"));
            let own = directories.iter().filter(|(on, ..)| *on == node);
            let stored = own.map(|(_, name, deleted_at)| StoredVolume {
                name: (*name).to_owned(),
                claim: None,
                deleted_at: deleted_at.map(time),
                path: name.into(),
            });
            observed
                .directories
                .insert(node.to_owned(), Some(stored.collect()));
        }
        observed
            .classes
            .push(from_value(json!({"metadata": {"name": "local"}})).expect("a class"));
        observed.backups.extend(backup.map(|second| ListedBackup {
            id: "b1".to_owned(),
            time: time(second),
            namespace: "shop".to_owned(),
            claim: "data".to_owned(),
            volume: "pvc-1".to_owned(),
            bytes: 1,
            repository: String::new(),
        }));
        observed
    }

    fn plan_in(observed: &Observed) -> Result<ClaimPlan, NoData> {
        plan(&claim(), &[volume("Delete")], observed, false)
    }

    /// The path of the new volume, the ID of the backup, or the kind of source.
    fn summary(plan: Result<ClaimPlan, NoData>) -> String {
        match plan.map(|plan| plan.source) {
            Ok(DataSource::NewVolume(volume)) => core_v1::PersistentVolume::of(&volume)
                .spec()
                .local()
                .path()
                .get()
                .to_owned(),
            Ok(DataSource::Backup(id) | DataSource::RunningRestore(id)) => id,
            Ok(DataSource::Retained { .. }) => "retained".to_owned(),
            Ok(DataSource::Nothing) => "nothing".to_owned(),
            Err(e) => format!("{e:?}"),
        }
    }

    #[test]
    fn the_newest_directory_precedes_a_backup() {
        for (directories, backup, want) in [
            (&[("a", "pvc-1", Some(9))][..], Some(5), "/a/pvc-1"),
            (&[("a", "pvc-1", None)], Some(5), "/a/pvc-1"),
            (
                &[("a", "pvc-1-replaced", Some(7)), ("b", "pvc-1", Some(9))],
                None,
                "/b/pvc-1",
            ),
            (
                &[("a", "pvc-1", None), ("b", "pvc-1", Some(9))],
                None,
                "/b/pvc-1",
            ),
            (&[("a", "pvc-1-replaced", Some(7))], Some(5), "b1"),
            (&[("a", "pvc-1", Some(3))], Some(5), "b1"),
            (&[("a", "pvc-2", Some(9))], None, "Gone(\"pvc-1\")"),
        ] {
            assert_eq!(
                summary(plan_in(&cluster(directories, backup))),
                want,
                "{directories:?}"
            );
        }
    }

    #[test]
    fn a_claim_starts_empty_only_on_request_and_without_data() {
        let allowed = |observed| plan(&claim(), &[volume("Delete")], &observed, true);
        let volume_name = |plan: ClaimPlan| {
            let claim: PersistentVolumeClaim =
                from_value(plan.new_claim.expect("new")).expect("a claim");
            assert!(claim.metadata.annotations.is_empty());
            claim.spec.volume_name
        };
        assert_eq!(
            allowed(cluster(&[], None)).map(volume_name).as_deref(),
            Ok("")
        );
        assert_eq!(
            allowed(cluster(&[], Some(5))).map(volume_name).as_deref(),
            Ok("pvc-1")
        );
    }

    #[test]
    fn a_backup_in_place_of_a_silent_node_needs_a_confirmation() {
        let mut observed = cluster(&[], Some(5));
        assert!(!plan_in(&observed).expect("a plan").may_miss_newer_data);
        observed.directories.insert("a".to_owned(), None);
        assert!(plan_in(&observed).expect("a plan").may_miss_newer_data);
        observed.backups.clear();
        assert_eq!(summary(plan_in(&observed)), "NodeSilent(\"a\")");
    }

    #[test]
    fn data_that_exists_is_never_replaced() {
        let mut observed = cluster(&[("a", "pvc-1", None)], Some(5));
        observed.volumes = vec![from_value(volume("Delete")).expect("a volume")];
        assert_eq!(summary(plan_in(&observed)), "Deleting");
        observed.volumes = vec![from_value(volume("Retain")).expect("a volume")];
        assert_eq!(summary(plan_in(&observed)), "retained");
        observed.volumes[0].spec.claim_ref =
            Some(from_value(json!({"name": "other"})).expect("a reference"));
        let new_claim = plan_in(&observed)
            .expect("a plan")
            .new_claim
            .expect("a claim");
        assert_eq!(
            core_v1::PersistentVolumeClaim::of(&new_claim)
                .spec()
                .volume_name()
                .get(),
            "pvc-1-0"
        );
        observed.claims = vec![from_value(claim()).expect("a claim")];
        assert_eq!(summary(plan_in(&observed)), "nothing");
        observed
            .restores
            .insert("data".to_owned(), "data-x".to_owned());
        assert_eq!(summary(plan_in(&observed)), "data-x");
    }

    #[test]
    fn a_claim_that_was_bound_after_the_snapshot_gets_its_directory() {
        let unbound = json!({
            "metadata": {"namespace": "shop", "name": "data", "uid": "1"},
            "spec": {"storageClassName": "local"},
        });
        let planned =
            |directories| summary(plan(&unbound, &[], &cluster(directories, None), false));
        assert_eq!(planned(&[]), "nothing");
        assert_eq!(planned(&[("b", "pvc-1", Some(9))]), "/b/pvc-1");
    }

    #[test]
    fn a_volume_of_another_driver_comes_from_the_snapshot() {
        let mut foreign = volume("Retain");
        metadata_mut(&mut foreign).finalizers().remove();
        let plan = plan(&claim(), &[foreign.clone()], &cluster(&[], None), false);
        assert_eq!(
            plan.expect("a plan").source,
            DataSource::NewVolume(manifest(foreign))
        );
    }
}
