//! Decides what becomes of each object.
//!
//! The changes are taken back one by one from the present object. So what controllers have written
//! meanwhile stays, such as the replicas of an autoscaler or the node of a volume.

use kontiki_api::core_v1::{PodPhase, SecretType};
use kontiki_api::{Resource, catalogue, object};
use kontiki_json::{Map, Value};
use kontiki_model::{batch_v1, core_v1, metadata, metadata_mut};
use kontiki_reconcile::history::{Change, ChangeVerb, FieldChange, UNDO_CLIENT};
use kontiki_schema::patch::merge;
use kontiki_snapshot::export::{self, manifest};
use kontiki_storage::derived::is_derived;
use kontiki_storage::encryption::is_resource_encrypted;
use kontiki_storage::history::diff;
use kontiki_storage::keys::resource_prefix;

use super::select::{ChangedObject, Role, Selection};

/// The labels and annotations with which tools mark the objects that they apply from Git.
const GITOPS_MARKS: [(&str, &str); 4] = [
    ("kustomize.toolkit.fluxcd.io/name", "Flux"),
    ("helm.toolkit.fluxcd.io/name", "Flux"),
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("argocd.argoproj.io/instance", "Argo CD"),
];
/// Argo CD may also track objects by a label that charts set as well.
const ARGO_CD_MANAGERS: [&str; 2] = ["argocd-controller", "argocd-application-controller"];

#[derive(Debug, PartialEq)]
pub(super) enum Action {
    Nothing,
    Create(Value),
    /// A merge patch, and what it changes.
    Update {
        patch: Value,
        fields: Vec<FieldChange>,
    },
    Delete {
        uid: String,
    },
    /// The claim comes back with its data.
    RestoreClaim,
    /// The object does not go back, for this reason.
    Keep(&'static str),
}

#[derive(Debug)]
pub(super) struct Step {
    /// Names the object.
    pub(super) change: Change,
    pub(super) resource: &'static Resource,
    pub(super) present: Option<Value>,
    /// The object as it was.
    pub(super) wanted: Option<Value>,
    pub(super) action: Action,
    /// Whether an earlier run has not restored its owners and field managers.
    pub(super) is_unfinished: bool,
    pub(super) notes: Vec<String>,
}

/// The contents of a change have been erased.
#[derive(Debug)]
struct Erased;

/// The object before all of the changes, which are ordered from the newest.
fn rewind(present: Option<&Value>, changes: &[Change]) -> Result<Option<Value>, Erased> {
    let take_back = |object, change: &Change| match (change.verb, &change.before, &change.after) {
        (ChangeVerb::Create, ..) => Ok(None),
        (_, None, _) => Err(Erased),
        (_, Some(before), None) => Ok(Some(before.clone())),
        (_, Some(before), Some(after)) => match object {
            Ok(Some(mut object))
                if object::uid(&object) == change.uid
                    && object.get("apiVersion") == before.get("apiVersion") =>
            {
                merge::apply(&mut object, merge::diff(after, before));
                Ok(Some(object))
            }
            _ => Ok(Some(before.clone())),
        },
    };
    changes.iter().fold(Ok(present.cloned()), take_back)
}

/// The fields of an object that an undo writes in its first step.
fn restorable(object: &Value) -> Value {
    let mut object = manifest(object.clone());
    let mut fields = metadata_mut(&mut object);
    fields.resource_version().remove();
    fields.finalizers().remove();
    for key in diff::SERVER_ANNOTATIONS {
        fields.annotations().remove_key(key);
    }
    if metadata(&object).annotations().is_empty() {
        metadata_mut(&mut object).annotations().remove();
    }
    object
}

/// What makes an object as it was.
pub(super) fn update(resource: &Resource, present: &Value, wanted: &Value) -> Action {
    let (from, to) = (restorable(present), restorable(wanted));
    let mut fields = diff::fields(&from, &to);
    if fields.is_empty() {
        return Action::Nothing;
    }
    if is_resource_encrypted(&resource_prefix(resource.group, resource.plural)) {
        diff::hide_in_fields(&mut fields);
    }
    // Removing all annotations would also remove the server's.
    let mut whole = to;
    if metadata(&from).annotations().is_set() {
        metadata_mut(&mut whole)
            .annotations()
            .default_to_json(Map::new());
    }
    let mut patch = merge::diff(&from, &whole);
    metadata_mut(&mut patch).uid().set(object::uid(present));
    Action::Update { patch, fields }
}

/// Why a deleted object does not come back.
fn obstacle(resource: &Resource, wanted: &Value) -> Option<&'static str> {
    let has_ended = |kind: &str| {
        let mut all = batch_v1::Job::of(wanted).status().conditions().iter();
        all.any(|c| c.type_().get() == kind && c.status().get() == "True")
    };
    let phase = core_v1::Pod::of(wanted).status().phase();
    Some(match (resource.group, resource.plural) {
        (group, plural) if is_derived(group, plural, wanted) => "its controller replaces it",
        (group, plural) if export::is_volume_operation(group, plural) => "it would run again",
        ("batch", "jobs") if has_ended("Complete") || has_ended("Failed") => {
            "it had ended, and would run again"
        }
        ("", "pods") if phase.is(PodPhase::Succeeded) || phase.is(PodPhase::Failed) => {
            "it had ended, and would run again"
        }
        ("", "nodes") | ("kontiki.dev", "machines") => "its machine has to join again",
        ("certificates.k8s.io", "certificatesigningrequests") => "its client has to request again",
        ("snapshot.storage.k8s.io", "volumesnapshots") => "a new snapshot would have other data",
        _ => return None,
    })
}

fn action(resource: &Resource, present: Option<&Value>, wanted: Option<&Value>) -> Action {
    let (present, wanted) = match (present, wanted) {
        (Some(present), None) if !metadata(present).is_deleting() => {
            let uid = object::uid(present).to_owned();
            return Action::Delete { uid };
        }
        (_, None) => return Action::Nothing,
        (present, Some(wanted)) => (present, wanted),
    };
    let is_same = present
        .is_some_and(|p| object::uid(p) == object::uid(wanted) && !metadata(p).is_deleting());
    if let Some(why) = obstacle(resource, wanted).filter(|_| !is_same) {
        return Action::Keep(why);
    }
    match (present, resource.group, resource.plural) {
        (_, "", "persistentvolumeclaims") if !is_same => Action::RestoreClaim,
        (Some(p), "", "persistentvolumes") if !is_same && !metadata(p).is_deleting() => {
            Action::Keep("it exists again")
        }
        (Some(present), ..) => update(resource, present, wanted),
        (None, ..) => creation(wanted),
    }
}

pub(super) fn creation(wanted: &Value) -> Action {
    let mut new = restorable(wanted);
    // A controller may take a missing finalizer for a finished cleanup.
    metadata_mut(&mut new)
        .finalizers()
        .copy_from(metadata(wanted).finalizers());
    Action::Create(new)
}

impl Step {
    /// The former address of a Service that has been created again with another.
    pub(super) fn lost_address(&self) -> Option<String> {
        let address = |service: &Option<Value>| {
            let address = core_v1::Service::of(service.as_ref()?).spec().cluster_ip();
            address.get().parse::<std::net::IpAddr>().ok()
        };
        let is_service = (self.resource.group, self.resource.kind) == ("", "Service");
        let (present, former) = address(&self.present).zip(address(&self.wanted))?;
        (is_service && present != former).then(|| former.to_string())
    }
}

fn notes(resource: &Resource, action: &Action, object: &Value) -> Vec<String> {
    let fields = metadata(object);
    let is_marked =
        |key| fields.labels().entry(key).is_set() || fields.annotations().entry(key).is_set();
    let mark = GITOPS_MARKS.iter().find(|(key, _)| is_marked(key));
    let mut managers = fields
        .managed_fields()
        .iter()
        .map(|entry| entry.manager().get());
    let is_argo = managers.any(|manager| ARGO_CD_MANAGERS.contains(&manager));
    let tool = mark.map(|(_, tool)| *tool).or(is_argo.then_some("Argo CD"));
    let reverts = tool.map(|tool| {
        format!("{tool} manages some of these objects, and returns them to what Git has at its next sync; suspend it, or change Git")
    });
    let is_token = resource.kind == "Secret"
        && core_v1::Secret::of(object)
            .type_()
            .is(SecretType::KubernetesIoServiceAccountToken);
    let consequence = match action {
        Action::Create(_) if resource.kind == "ServiceAccount" || is_token => {
            Some("earlier tokens of the ServiceAccounts stay invalid")
        }
        Action::Create(_) if resource.kind == "Job" => {
            Some("unfinished Jobs start from the beginning")
        }
        Action::Delete { .. } if resource.kind == "Namespace" => {
            Some("all objects in the namespace are deleted with it")
        }
        Action::Delete { .. } if resource.kind == "PersistentVolumeClaim" => {
            Some("the data of a deleted claim goes as the reclaim policy of its volume says")
        }
        Action::Delete { .. } if resource.kind == "CustomResourceDefinition" => {
            Some("all objects of a deleted definition are deleted with it")
        }
        Action::Nothing | Action::Keep(_) => return Vec::new(),
        _ => None,
    };
    reverts
        .into_iter()
        .chain(consequence.map(str::to_owned))
        .collect()
}

fn owners(object: &Value) -> Vec<(&str, &str)> {
    let all = metadata(object).owner_references().iter();
    all.map(|owner| (owner.kind().get(), owner.name().get()))
        .collect()
}

fn has_undo_manager(object: &Value) -> bool {
    let mut entries = metadata(object).managed_fields().iter();
    entries.any(|entry| entry.manager().get() == UNDO_CLIENT)
}

fn step(changed: &ChangedObject, present: Option<&Value>) -> Option<Step> {
    let resource = changed.resource();
    let (wanted, action) = match rewind(present, &changed.changes) {
        _ if changed.role == Role::Recreated => {
            (None, Action::Keep("it has been created or changed since"))
        }
        Err(Erased) => (None, Action::Keep("its history has been erased")),
        Ok(wanted) => {
            let action = action(resource, present, wanted.as_ref());
            (wanted, action)
        }
    };
    let is_derived =
        (wanted.as_ref()).is_some_and(|w| is_derived(resource.group, resource.plural, w));
    // A volume comes back with its claim.
    let is_implied = is_derived && matches!(action, Action::Keep(_))
        || resource.kind == "PersistentVolume" && changed.role == Role::Follower;
    if is_implied && changed.role != Role::Named {
        return None;
    }
    let is_unfinished = present
        .zip(wanted.as_ref())
        .is_some_and(|(present, wanted)| {
            let keeps_owners = matches!(action, Action::RestoreClaim | Action::Keep(_));
            has_undo_manager(present) || !keeps_owners && owners(present) != owners(wanted)
        });
    let notes = (wanted.as_ref().or(present)).map_or_default(|o| notes(resource, &action, o));
    Some(Step {
        change: changed.changes[0].clone(),
        resource,
        present: present.cloned(),
        wanted,
        action,
        is_unfinished,
        notes,
    })
}

/// The steps in their order. `present` has the objects of the selection, as far as they exist.
pub(super) fn plan(selection: &Selection, present: &[Option<Value>]) -> Vec<Step> {
    let objects = selection.objects.iter().zip(present);
    let members = objects.filter(|(changed, present)| {
        changed.role != Role::Candidate
            || present.as_ref().is_some_and(|p| selection.is_in_release(p))
    });
    let mut steps = Vec::from_iter(members.filter_map(|(changed, p)| step(changed, p.as_ref())));
    let is_deletion = |step: &Step| matches!(step.action, Action::Delete { .. });
    let ending = steps
        .iter()
        .filter(|s| is_deletion(s) && s.resource.kind == "Namespace");
    let ending = Vec::from_iter(ending.map(|step| step.change.name.clone()));
    steps.retain(|step| !ending.contains(&step.change.namespace));
    steps.sort_by_key(|step| {
        let Resource {
            group,
            plural,
            kind,
            ..
        } = *step.resource;
        // An operator has to find what it had generated, and a quota counts only after a while.
        let is_custom = catalogue::by_api_version(&step.change.api_version, kind).is_none();
        let is_quota = plural == "resourcequotas";
        // Deletions come first, as they free ports and quota.
        (
            !is_deletion(step),
            export::rank(group, plural),
            is_quota,
            is_custom,
        )
    });
    steps
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn deployment(image: &str, replicas: u8) -> Value {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "uid": "1"},
            "spec": {"image": image, "replicas": replicas},
        })
    }

    fn planned(before: Option<&Value>, after: Option<&Value>, present: Option<&Value>) -> Step {
        let object = before.or(present).unwrap();
        let change = Change {
            verb: match (before, after) {
                (None, _) => ChangeVerb::Create,
                (_, None) => ChangeVerb::Delete,
                _ => ChangeVerb::Update,
            },
            api_version: object::text(object, &["apiVersion"]).into(),
            kind: object::text(object, &["kind"]).into(),
            uid: "1".into(),
            before: before.cloned(),
            after: after.cloned(),
            ..Change::default()
        };
        let (role, changes) = (Role::Named, vec![change]);
        step(&ChangedObject { role, changes }, present).unwrap()
    }

    #[test]
    fn only_the_recorded_change_is_taken_back() {
        let (before, after) = (deployment("1", 2), deployment("2", 2));
        let step = planned(Some(&before), Some(&after), Some(&deployment("2", 9)));
        let Action::Update { patch, .. } = step.action else {
            panic!("{step:?}");
        };
        assert_eq!(
            patch,
            json!({"metadata": {"uid": "1"}, "spec": {"image": "1"}})
        );
        let again = planned(Some(&before), Some(&after), Some(&deployment("1", 9)));
        assert_eq!(again.action, Action::Nothing);
    }

    #[test]
    fn a_creation_is_undone_by_a_deletion_and_git_is_named() {
        let mut present = deployment("1", 1);
        present["metadata"]["labels"] = json!({"kustomize.toolkit.fluxcd.io/name": "apps"});
        let step = planned(None, None, Some(&present));
        assert_eq!(step.action, Action::Delete { uid: "1".into() });
        assert!(step.notes[0].starts_with("Flux manages"), "{step:?}");
    }

    #[test]
    fn a_finished_job_does_not_run_again() {
        let mut job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"uid": "1"}});
        assert!(matches!(
            planned(Some(&job), None, None).action,
            Action::Create(_)
        ));
        job["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        assert!(matches!(
            planned(Some(&job), None, None).action,
            Action::Keep(_)
        ));
    }

    #[test]
    fn the_plan_shows_no_value_of_a_secret() {
        let secret = |value| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"uid": "1"}, "data": {"a": value}});
        let step = planned(
            Some(&secret("b2xk")),
            Some(&secret("bmV3")),
            Some(&secret("bmV3")),
        );
        let Action::Update { patch, fields } = step.action else {
            panic!("{step:?}");
        };
        assert_eq!(patch["data"]["a"], "b2xk");
        assert!(!format!("{fields:?}").contains("b2xk"));
    }
}
