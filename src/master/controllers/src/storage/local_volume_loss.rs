//! The part of the local volume controller that records the use of each volume, and gives a claim
//! the condition `DataLost` while its volume lacks its directory or its node. Of other volumes
//! that are tied to one host, it knows only the node.

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition, StatusCondition};
use kontiki_api::local_volumes::{
    CONFIRM_LOSS_ANNOTATION, DATA_LOST, DIRECTORIES_ANNOTATION, DIRECTORY_MISSING, FINALIZER,
    NODE_GONE, STATE_ANNOTATION, UNRECORDED_TIME, VolumeState, confirm_loss_command, has_directory,
};
use kontiki_api::well_known::HOSTNAME_LABEL;
use kontiki_api::{ObjectMeta, model};
use kontiki_json::Value;
use kontiki_model::core_v1::PersistentVolumeClaimCondition;
use kontiki_reconcile::{Action, CallError, EventRecorder, Informer, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::views::{NodeView, PersistentVolume, PersistentVolumeClaim};

const BY_HOST: &str = "host";

/// The name or the host name of the only node that has a volume.
fn host_of(volume: &PersistentVolume) -> Option<&str> {
    volume.provisioned_node().or_else(|| volume.only_host())
}

struct LossController {
    volumes: CachedClient<PersistentVolume>,
    claims: CachedClient<PersistentVolumeClaim>,
    nodes: Informer<NodeView>,
    recorder: EventRecorder,
}

pub(super) fn start(
    context: &ControllerContext,
    volumes: &CachedClient<PersistentVolume>,
    claims: CachedClient<PersistentVolumeClaim>,
    nodes: &Informer<NodeView>,
    recorder: &EventRecorder,
) {
    // The keys are the names of volumes.
    let queue = queue_of(volumes, |v| host_of(v).map(|_| v.metadata.name.clone()));
    volumes.add_indexer(BY_HOST, |v| Vec::from_iter(host_of(v).map(str::to_owned)));
    let q = queue.clone();
    claims.add_event_handler(move |e| {
        let volume = &e.object().spec.volume_name;
        if !volume.is_empty() {
            q.add(volume.clone());
        }
    });
    let (q, all) = (queue.clone(), volumes.informer.clone());
    nodes.add_event_handler(move |e| {
        if e.changes(|node| Some(node.metadata.annotations.get(DIRECTORIES_ANNOTATION))) {
            let node = &e.object().metadata;
            let names = std::iter::once(&node.name).chain(node.labels.get(HOSTNAME_LABEL));
            for volume in names.flat_map(|name| all.by_index(BY_HOST, name)) {
                q.add(volume.metadata.name.clone());
            }
        }
    });
    let controller = LossController {
        volumes: volumes.clone(),
        claims,
        nodes: nodes.clone(),
        recorder: recorder.clone(),
    };
    context.run(&queue, 1, controller);
}

/// The next write for a volume and its claim.
#[derive(Debug, PartialEq)]
enum Step {
    Record(VolumeState),
    /// The new conditions of the claim, and the message of a loss.
    SetConditions(Vec<Value>, Option<String>),
    RemoveConfirmation,
}

/// `node` is `None` if the Node `node_name` does not exist.
fn plan(
    volume: &ObjectMeta,
    claim: Option<&PersistentVolumeClaim>,
    (node_name, node): (&str, Option<&ObjectMeta>),
    now: Timestamp,
) -> Option<Step> {
    let is_provisioned = volume.finalizers.iter().any(|f| f == FINALIZER);
    let is_present = node
        .filter(|_| is_provisioned)
        .and_then(|node| has_directory(node, &volume.name));
    if is_present == Some(true) && VolumeState::recorded(volume) != Some(VolumeState::Used) {
        return Some(Step::Record(VolumeState::Used));
    }
    let claim = claim?;
    let metadata = &claim.metadata;
    let is_missing = is_present == Some(false)
        && VolumeState::of(volume, &metadata.uid, now) == VolumeState::Used;
    let mut all = claim.status.conditions.clone();
    let confirmation = metadata.annotations.get(CONFIRM_LOSS_ANNOTATION);
    if let Some(confirmation) = confirmation {
        let since = conditions::find(&all, DATA_LOST).and_then(StatusCondition::transition_time);
        return Some(match is_missing && since == Some(confirmation) {
            true => Step::Record(VolumeState::LossConfirmed),
            false => Step::RemoveConfirmation,
        });
    }
    let name = &volume.name;
    let (reason, problem) = match (node, is_missing) {
        (None, _) => (
            NODE_GONE,
            format!(
                "the volume {name} is on the node {node_name}, which is not in the cluster. Join that machine again under its name"
            ),
        ),
        (_, true) => (
            DIRECTORY_MISSING,
            format!(
                "the node {node_name} no longer has the data of the volume {name}. Mount its disk"
            ),
        ),
        _ => {
            conditions::find(&all, DATA_LOST)?;
            conditions::remove(&mut all, DATA_LOST);
            return Some(Step::SetConditions(all, None));
        }
    };
    let command = confirm_loss_command(&metadata.namespace, &metadata.name);
    let restore = format!(
        "kontiki volume restore {} -n {}",
        metadata.name, metadata.namespace
    );
    let message = format!(
        "{problem}, restore a backup with `{restore}`, or start with an empty volume: `{command}`"
    );
    let condition = Condition::new(DATA_LOST, "True", reason, &message, now);
    let is_same = |old: &Value| {
        let old = PersistentVolumeClaimCondition::of(old);
        old.reason().get() == reason && old.message().get() == message
    };
    if conditions::find(&all, DATA_LOST).is_some_and(is_same) {
        return None;
    }
    let condition = model!(core_v1::PersistentVolumeClaimCondition, condition);
    conditions::set(&mut all, condition);
    Some(Step::SetConditions(all, Some(message)))
}

#[async_trait]
impl Reconciler<String> for LossController {
    fn name(&self) -> &'static str {
        "local-volume-loss"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.volumes.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.nodes.wait_for_sync()
        );
        let volume = self.volumes.get("", name);
        let Some((volume, node_name)) = volume.as_deref().and_then(|v| Some((v, host_of(v)?)))
        else {
            return Ok(Action::AwaitChange);
        };
        if volume.hold().is_some() {
            return Ok(Action::AwaitChange);
        }
        let claim = volume.spec.claim_ref.as_ref();
        let claim = claim
            .and_then(|claim| self.claims.get(&claim.namespace, &claim.name))
            .filter(|claim| volume.is_reserved_for(claim) && claim.spec.volume_name == *name);
        let is_provisioned = volume.provisioned_node().is_some();
        let node = self.nodes.get("", node_name).or_else(|| {
            let mut all = self.nodes.list().into_iter().filter(|_| !is_provisioned);
            all.find(|node| {
                node.metadata
                    .labels
                    .get(HOSTNAME_LABEL)
                    .is_some_and(|name| name == node_name)
            })
        });
        let node = (node_name, node.as_ref().map(|node| &node.metadata));
        let step = plan(&volume.metadata, claim.as_deref(), node, Timestamp::now());
        match (step, claim.as_deref()) {
            (Some(Step::Record(state)), claim) => {
                let annotations = model!(Map<str>, {STATE_ANNOTATION: state.as_str()});
                let patch =
                    model!(core_v1::PersistentVolume, {"metadata": {"annotations": annotations}});
                self.volumes.patch(volume, patch).await?;
                if let Some(claim) = claim.filter(|_| state == VolumeState::LossConfirmed) {
                    let text = format!("the volume {name} starts empty");
                    let claim = self.claims.object_ref(claim);
                    self.recorder.warning(claim, "LossConfirmed", text);
                }
            }
            (Some(Step::SetConditions(conditions, loss)), Some(claim)) => {
                let status =
                    model!(core_v1::PersistentVolumeClaimStatus, {"conditions": conditions});
                self.claims.patch_status(claim, &status).await?;
                if let Some(message) = loss {
                    let claim = self.claims.object_ref(claim);
                    self.recorder.warning(claim, DATA_LOST, message);
                }
            }
            (Some(Step::RemoveConfirmation), Some(claim)) => {
                let patch = model!(core_v1::PersistentVolumeClaim, {
                    "metadata": {"annotations": {CONFIRM_LOSS_ANNOTATION: null}},
                });
                self.claims.patch(claim, patch).await?;
            }
            _ => {}
        }
        // The state of a volume without a record depends on its age.
        Ok(match VolumeState::recorded(&volume.metadata) {
            None if is_provisioned => Action::RequeueAfter(UNRECORDED_TIME.unsigned_abs()),
            _ => Action::AwaitChange,
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    const SINCE: &str = "2027-01-01T00:00:00Z";

    /// The step for the volume `pvc-u`, which was created at [`SINCE`], so many minutes later.
    fn step(state: Option<&str>, directories: Option<&str>, claim: Value, minutes: i64) -> String {
        let mut volume =
            json!({"name": "pvc-u", "creationTimestamp": SINCE, "finalizers": [FINALIZER]});
        if let Some(state) = state {
            volume["annotations"] = json!({STATE_ANNOTATION: state});
        }
        let volume = kontiki_json::from_value(volume).expect("metadata");
        let node = directories.map(|list| {
            let node = json!({"annotations": {DIRECTORIES_ANNOTATION: list}});
            kontiki_json::from_value::<ObjectMeta>(node).expect("metadata")
        });
        let claim = kontiki_json::from_value(claim).expect("a claim");
        let now =
            SINCE.parse::<Timestamp>().expect("a time") + jiff::SignedDuration::from_mins(minutes);
        match plan(&volume, Some(&claim), ("n", node.as_ref()), now) {
            None => String::new(),
            Some(Step::SetConditions(all, _)) => conditions::find(&all, DATA_LOST)
                .map_or("Intact", |c| c["reason"].as_str().unwrap_or_default())
                .to_owned(),
            Some(step) => format!("{step:?}"),
        }
    }

    fn claim() -> Value {
        json!({"metadata": {"uid": "u"}})
    }

    #[test]
    fn only_a_volume_that_has_had_a_directory_can_lose_it() {
        for (state, directories, minutes, want) in [
            (Some("Unused"), Some(""), 60, ""),
            (Some("Unused"), Some("pvc-a,pvc-u"), 0, "Record(Used)"),
            (Some("Used"), Some("pvc-u"), 0, ""),
            (Some("Used"), Some("pvc-a"), 0, DIRECTORY_MISSING),
            (Some("Used"), Some("pvc-a,..."), 0, ""),
            (Some("Used"), None, 0, NODE_GONE),
            (Some("LossConfirmed"), Some(""), 0, ""),
            (Some("LossConfirmed"), Some("pvc-u"), 0, "Record(Used)"),
            // Volumes of release 0.2.
            (None, Some("pvc-u"), 60, "Record(Used)"),
            (None, Some(""), 1, ""),
            (None, Some(""), 60, DIRECTORY_MISSING),
        ] {
            let found = step(state, directories, claim(), minutes);
            assert_eq!(found, want, "{state:?} {directories:?}");
        }
        let made_by_hand = json!({"metadata": {"uid": "another"}});
        assert_eq!(step(None, Some(""), made_by_hand, 0), DIRECTORY_MISSING);
    }

    #[test]
    fn a_confirmation_counts_only_for_the_loss_that_it_names() {
        let mut lost = claim();
        lost["status"]["conditions"] = json!([{"type": DATA_LOST, "lastTransitionTime": SINCE}]);
        assert_eq!(step(Some("Used"), Some("pvc-u"), lost.clone(), 1), "Intact");
        for (time, directories, want) in [
            (SINCE, "", "Record(LossConfirmed)"),
            (SINCE, "pvc-u", "RemoveConfirmation"),
            ("2026-01-01T00:00:00Z", "", "RemoveConfirmation"),
        ] {
            lost["metadata"]["annotations"] = json!({CONFIRM_LOSS_ANNOTATION: time});
            assert_eq!(step(Some("Used"), Some(directories), lost.clone(), 1), want);
        }
    }
}
