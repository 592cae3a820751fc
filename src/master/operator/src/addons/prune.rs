//! Decides whether an object that has left an Addon is deleted. If its manifest could not bring
//! back what the deletion destroys, the object has to ask for it with [`PRUNE_ANNOTATION`].

use std::collections::{BTreeMap, HashSet};

use kontiki_api::{OwnerReference, Resource, catalogue, view};
use kontiki_cluster::API_VERSION;
use kontiki_json::Map;
use kontiki_reconcile::{CallError, Client, ListParams, if_exists};

use super::{Kinds, MANAGER_PREFIX};

/// With `false` an object is never deleted, and with `true` also if it holds data.
pub(super) const PRUNE_ANNOTATION: &str = "kontiki.dev/prune";
/// The field manager of the objects of charts.
const HELM_MANAGER: &str = "helm";

/// The kinds whose objects stand for more than their manifests.
const STATEFUL_KINDS: [(&str, &str); 10] = [
    ("v1", "Namespace"),
    ("v1", "Node"),
    ("v1", "PersistentVolume"),
    ("v1", "PersistentVolumeClaim"),
    ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
    ("snapshot.storage.k8s.io/v1", "VolumeSnapshot"),
    ("snapshot.storage.k8s.io/v1", "VolumeSnapshotContent"),
    (API_VERSION, "ClusterConfig"),
    (API_VERSION, "Machine"),
    (API_VERSION, "Revocation"),
];

/// Operators own many of these, and make them again. They count only with the intent `false`.
const PROTECTABLE_KINDS: [(&str, &str); 2] = [("v1", "Secret"), ("v1", "ConfigMap")];

/// An object of any kind.
#[view(unchecked)]
pub(super) struct LiveObject {
    pub(super) metadata: LiveMetadata,
}

#[view(of = meta_v1::ObjectMeta)]
pub(super) struct LiveMetadata {
    pub(super) uid: String,
    name: String,
    namespace: String,
    deletion_timestamp: Option<String>,
    annotations: BTreeMap<String, String>,
    finalizers: Vec<String>,
    owner_references: Vec<OwnerReference>,
    managed_fields: Vec<ManagedFields>,
}

/// An object of the [`STATEFUL_KINDS`] as it is listed.
#[view(of = core_v1::PersistentVolume)]
struct ListedObject {
    metadata: LiveMetadata,
    spec: ListedSpec,
}

#[view(of = core_v1::PersistentVolumeSpec)]
struct ListedSpec {
    claim_ref: Option<ClaimRef>,
}

#[view(of = core_v1::ObjectReference)]
struct ClaimRef {
    namespace: String,
    name: String,
}

#[view(of = meta_v1::ManagedFieldsEntry)]
struct ManagedFields {
    manager: String,
    fields_v1: Map,
}

impl LiveMetadata {
    /// The value of [`PRUNE_ANNOTATION`].
    fn intent(&self) -> Option<bool> {
        self.annotations.get(PRUNE_ANNOTATION)?.parse().ok()
    }
}

/// An object of the [`STATEFUL_KINDS`], or a protected one of the [`PROTECTABLE_KINDS`].
pub(super) struct StatefulObject {
    kind: &'static str,
    metadata: LiveMetadata,
    /// The UIDs of its direct and indirect owners.
    owners: HashSet<String>,
    /// The claim of a PersistentVolume.
    claim: Option<ClaimRef>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Delete,
    /// The object stays for good, and leaves the inventory.
    Release,
    /// The object stays for this reason, and the Addon reports it.
    Hold(String),
}

/// Lists the stateful objects of the cluster, and follows their owner references.
pub(super) async fn stateful_objects(
    client: &Client,
    kinds: &Kinds,
) -> Result<Vec<StatefulObject>, CallError> {
    let mut all = Vec::new();
    for (api_version, kind) in STATEFUL_KINDS.into_iter().chain(PROTECTABLE_KINDS) {
        let Some(resource) = kinds.find(api_version, kind, true) else {
            continue;
        };
        let listed = client
            .list::<ListedObject>(resource, ListParams::default())
            .await;
        let objects = if_exists(listed)?.unwrap_or_default();
        for ListedObject { metadata, spec } in objects {
            if PROTECTABLE_KINDS.contains(&(api_version, kind)) && metadata.intent() != Some(false)
            {
                continue;
            }
            let owners = owners_of(client, kinds, &metadata).await?;
            all.push(StatefulObject {
                kind,
                metadata,
                owners,
                claim: spec.claim_ref,
            });
        }
    }
    Ok(all)
}

async fn owners_of(
    client: &Client,
    kinds: &Kinds,
    object: &LiveMetadata,
) -> Result<HashSet<String>, CallError> {
    let mut owners = HashSet::new();
    let mut pending = object.owner_references.clone();
    while let Some(owner) = pending.pop() {
        // The claim of an ephemeral volume is meant to go with its pod.
        let is_ephemeral = owner.kind == "Pod" && object.intent() != Some(false);
        if is_ephemeral || !owners.insert(owner.uid.clone()) {
            continue;
        }
        let Some(resource) = kinds.find(&owner.api_version, &owner.kind, true) else {
            continue;
        };
        let namespace = match (resource.namespaced, object.namespace.as_str()) {
            (false, _) => "",
            // The garbage collector ignores such a reference.
            (true, "") => continue,
            (true, namespace) => namespace,
        };
        let found = client.get_opt::<LiveObject>(resource, namespace, &owner.name);
        if let Some(found) = found.await? {
            pending.extend(found.metadata.owner_references);
        }
    }
    Ok(owners)
}

/// `used_namespaces` are those in which objects of Addons stay.
pub(super) fn decide(
    resource: &Resource,
    object: &LiveMetadata,
    stateful: &[StatefulObject],
    used_namespaces: &HashSet<String>,
) -> Verdict {
    if object.intent() == Some(false) {
        return Verdict::Release;
    }
    if object.deletion_timestamp.is_some() {
        return Verdict::Delete;
    }
    let is_intended = object.intent() == Some(true);
    if !is_intended && let Some(why) = own_data(resource, object) {
        return Verdict::Hold(why);
    }
    let is_namespace = (resource.group, resource.kind) == ("", "Namespace");
    if is_namespace && used_namespaces.contains(&object.name) {
        // If it were held, the next pass would no longer know the objects that this one releases.
        return Verdict::Release;
    }
    let is_deleted_too = |dependent: &StatefulObject| {
        dependent.owners.contains(&object.uid)
            || is_namespace && dependent.metadata.namespace == object.name
    };
    let is_claim_deleted = |claim: &ClaimRef| {
        stateful.iter().any(|other| {
            other.kind == "PersistentVolumeClaim"
                && other.metadata.namespace == claim.namespace
                && other.metadata.name == claim.name
                && (other.metadata.uid == object.uid || is_deleted_too(other))
        })
    };
    let lost = stateful.iter().find(|dependent| {
        let intent = dependent.metadata.intent();
        is_deleted_too(dependent) && !intent.unwrap_or(is_intended)
            || intent == Some(false) && dependent.claim.as_ref().is_some_and(is_claim_deleted)
    });
    match lost {
        Some(StatefulObject { kind, metadata, .. }) => {
            Verdict::Hold(format!("{kind} {} would be deleted with it", metadata.name))
        }
        None => Verdict::Delete,
    }
}

/// Why the manifest of an object could not bring it back.
fn own_data(resource: &Resource, object: &LiveMetadata) -> Option<String> {
    let is_stateful = STATEFUL_KINDS.iter().any(|(api_version, kind)| {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        (group, *kind) == (resource.group, resource.kind)
    });
    if is_stateful {
        return Some("its deletion cannot be undone".into());
    }
    // An operator may delete a database or a bucket with its object.
    if !catalogue::is_builtin(resource.group, resource.plural) {
        let finalizer = object.finalizers.first()?;
        return Some(format!("its finalizer {finalizer} may delete data"));
    }
    // Charts ship empty Secrets, in which their programs store generated keys.
    let writer = object.managed_fields.iter().find(|entry| {
        let has_data = ["f:data", "f:binaryData", "f:stringData"]
            .into_iter()
            .any(|field| entry.fields_v1.get(field).is_some());
        // The templates of Secrets often generate passwords.
        let is_of_chart = entry.manager == HELM_MANAGER && resource.kind == "ConfigMap";
        has_data && !is_of_chart && !entry.manager.starts_with(MANAGER_PREFIX)
    })?;
    Some(format!("{} has stored data in it", writer.manager))
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_api::interned;
    use kontiki_json::{Value, json};
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    fn is_deleted(resource: &Resource, metadata: &Value, stateful: &[StatefulObject]) -> bool {
        let object: LiveMetadata = kontiki_json::from_value(metadata.clone()).expect("metadata");
        decide(resource, &object, stateful, &HashSet::new()) == Verdict::Delete
    }

    #[test]
    fn an_object_with_data_is_deleted_only_if_it_asks_for_that() {
        let database = interned::custom_resource("example.com/v1", "databases", "Database", true);
        let intent = |value: &str| json!({"annotations": {PRUNE_ANNOTATION: value}});
        let written_by = |manager: &str| json!({"managedFields": [{"manager": manager, "fieldsV1": {"f:data": {}}}]});
        for (resource, metadata, expected) in [
            (known::deployments(), json!({}), true),
            (known::deployments(), intent("false"), false),
            (known::namespaces(), json!({}), false),
            (known::namespaces(), intent("yes"), false),
            (known::namespaces(), intent("true"), true),
            (known::persistentvolumes(), json!({}), false),
            (kontiki_cluster::machines(), json!({}), false),
            (kontiki_cluster::revocations(), json!({}), false),
            (database, json!({}), true),
            (database, json!({"finalizers": ["example.com/drop"]}), false),
            (known::secrets(), written_by("kontiki-addon/a"), true),
            (known::secrets(), written_by("vault"), false),
        ] {
            let found = is_deleted(resource, &metadata, &[]);
            assert_eq!(found, expected, "{} {metadata}", resource.kind);
        }
    }

    #[tokio::test]
    async fn a_claim_holds_its_indirect_owner_and_its_namespace() {
        let (jobs, pods) = (known::jobs(), known::pods());
        for (between, of_claim, of_owner, expected) in [
            (jobs, "", "", [false, false]),
            (pods, "", "", [true, false]),
            (pods, "false", "", [false, false]),
            (jobs, "true", "", [true, false]),
            (jobs, "", "true", [true, true]),
            (jobs, "false", "true", [false, false]),
        ] {
            let api = FakeApi::default();
            let owned_by = |owner: &Resource, uid: &str| {
                let reference = json!({"apiVersion": owner.api_version(), "kind": owner.kind, "name": "a", "uid": uid});
                json!({"metadata": {"namespace": "a", "name": "a", "ownerReferences": [reference],
                    "annotations": {PRUNE_ANNOTATION: of_claim}}})
            };
            api.put(between, owned_by(known::cronjobs(), "top"));
            api.put(
                known::persistentvolumeclaims(),
                owned_by(between, "between"),
            );
            let client = Client::new(api.api(), "test");
            let kinds = Kinds(Vec::new(), Vec::new());
            let stateful = stateful_objects(&client, &kinds).await.expect("listed");
            let found = [(known::cronjobs(), "top"), (known::namespaces(), "other")].map(|(resource, uid)| {
                let metadata = json!({"name": "a", "uid": uid, "annotations": {PRUNE_ANNOTATION: of_owner}});
                is_deleted(resource, &metadata, &stateful)
            });
            assert_eq!(found, expected, "{of_claim:?} {of_owner:?}");
        }
    }

    #[tokio::test]
    async fn a_protected_volume_holds_its_claim_and_the_namespace() {
        let claims = known::persistentvolumeclaims();
        for (intent, expected) in [("false", false), ("", true)] {
            let api = FakeApi::default();
            let claim = api.put(claims, json!({"metadata": {"namespace": "a", "name": "a"}}));
            let volume = json!({"metadata": {"name": "v", "annotations": {PRUNE_ANNOTATION: intent}},
                "spec": {"claimRef": {"namespace": "a", "name": "a"}}});
            api.put(known::persistentvolumes(), volume);
            let client = Client::new(api.api(), "test");
            let kinds = Kinds(Vec::new(), Vec::new());
            let stateful = stateful_objects(&client, &kinds).await.expect("listed");
            let uid = claim["metadata"]["uid"].as_str().expect("a UID");
            for (resource, uid) in [(claims, uid), (known::namespaces(), "other")] {
                let metadata =
                    json!({"name": "a", "uid": uid, "annotations": {PRUNE_ANNOTATION: "true"}});
                assert_eq!(is_deleted(resource, &metadata, &stateful), expected);
            }
        }
    }

    #[tokio::test]
    async fn a_protected_secret_holds_its_owner() {
        for (intent, expected) in [("false", false), ("", true)] {
            let api = FakeApi::default();
            let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": "job"});
            let metadata = json!({"namespace": "a", "name": "a", "ownerReferences": [owner],
                "annotations": {PRUNE_ANNOTATION: intent}});
            api.put(known::secrets(), json!({"metadata": metadata}));
            let client = Client::new(api.api(), "test");
            let kinds = Kinds(Vec::new(), Vec::new());
            let stateful = stateful_objects(&client, &kinds).await.expect("listed");
            let job = json!({"uid": "job"});
            assert_eq!(is_deleted(known::jobs(), &job, &stateful), expected);
        }
    }
}
