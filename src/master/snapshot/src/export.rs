//! Reads chosen objects of a snapshot, and turns them into manifests that a cluster accepts.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use futures::Stream;
use kontiki_json::Value;
use kontiki_model::batch_v1::Job;
use kontiki_model::core_v1::{Secret, SecretType};
use kontiki_model::metadata_mut;
use kontiki_storage::encryption::{ObjectDecoder, StoredObjectName};

use crate::error::Result;
use crate::keys::RecoveryKeys;
use crate::transfer::{open_backup, read_blocking};

/// The resources that other objects need, in the order in which they are created. All others
/// follow, and the webhooks come last, because their servers have to run.
const FIRST_RESOURCES: [&str; 9] = [
    "customresourcedefinitions",
    "namespaces",
    "priorityclasses",
    "serviceaccounts",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "limitranges",
    "networkpolicies",
];
/// The fields that the cluster sets, as a kind (empty for all), the JSON pointer of an object, and
/// names in it. Owners get new UIDs, so a reference to one would have its dependent deleted.
const ASSIGNED_FIELDS: [(&str, &str, &[&str]); 8] = [
    ("", "", &["status"]),
    (
        "",
        "/metadata",
        &[
            "creationTimestamp",
            "deletionGracePeriodSeconds",
            "deletionTimestamp",
            "generation",
            "managedFields",
            "ownerReferences",
            "uid",
        ],
    ),
    ("Pod", "/spec", &["ephemeralContainers", "nodeName"]),
    ("Job", "/metadata/labels", JOB_UID_LABELS),
    ("Job", "/spec/template/metadata/labels", JOB_UID_LABELS),
    ("Job", "/spec/selector/matchLabels", JOB_UID_LABELS),
    (
        "PersistentVolume",
        "/spec/claimRef",
        &["resourceVersion", "uid"],
    ),
    (
        "PersistentVolumeClaim",
        "/metadata/annotations",
        &[
            "pv.kubernetes.io/bind-completed",
            "pv.kubernetes.io/bound-by-controller",
        ],
    ),
];
const JOB_UID_LABELS: &[&str] = &["controller-uid", "batch.kubernetes.io/controller-uid"];

/// Which objects are exported, and how.
#[derive(Clone, Debug, Default)]
pub struct ExportOptions {
    /// `RESOURCE` or `RESOURCE/NAME`, with the plural name and an optional `.GROUP`. Empty selects
    /// all resources.
    pub selectors: Vec<String>,
    /// Selects only the objects in this namespace, and the Namespace itself.
    pub namespace: Option<String>,
    /// Leaves nothing out, and changes no object.
    pub is_raw: bool,
}

/// The result of an export.
#[derive(Debug, Default)]
pub struct ExportedObjects {
    /// The objects, in an order in which they can be created.
    pub objects: Vec<Value>,
    /// How many selected objects were left out, because controllers create them again or because
    /// they would repeat an operation on a volume.
    pub left_out: u64,
    /// The selected objects that are damaged or cannot be decrypted.
    pub unreadable: Vec<String>,
    /// The selectors that match no object.
    pub unmatched: Vec<String>,
    /// The resources that have objects in the namespace, or in the snapshot.
    pub resources: BTreeSet<String>,
}

/// Reads the selected objects of a whole snapshot into memory.
///
/// # Errors
/// The snapshot is damaged or forged, or its key is missing.
pub async fn export(
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + Unpin,
    keys: RecoveryKeys,
    options: ExportOptions,
) -> Result<ExportedObjects> {
    read_blocking(chunks, move |input| {
        let snapshot = open_backup(input, &keys)?;
        let mut decoder = ObjectDecoder::new(&snapshot.section.keys.peer_ca_keys_pem())?;
        let mut export = ExportedObjects {
            unmatched: options.selectors.clone(),

            ..ExportedObjects::default()
        };
        let mut objects = Vec::new();
        snapshot.reader.for_each(|key, value| {
            let name = decoder.observe(key, value);
            let Some(name) = name.filter(|name| options.has_namespace_of(name)) else {
                return;
            };
            export.resources.insert(name.resource.to_owned());
            export.unmatched.retain(|s| !matches(s, &name));
            let selectors = options.selectors.iter();
            let matching: Vec<&String> = selectors.filter(|s| matches(s, &name)).collect();
            if matching.is_empty() && !options.selectors.is_empty() {
                return;
            }
            let is_named = matching.iter().any(|selector| selector.contains('/'));
            let rank = rank(name.group, name.resource);
            match decoder.decode(key, value) {
                None => export.unreadable.push(name.to_string()),
                Some(object) if options.is_raw => objects.push((rank, object)),
                Some(_) if is_volume_operation(name.group, name.resource) => export.left_out += 1,
                Some(object) if !is_named && is_derived(&name, &object) => export.left_out += 1,
                Some(object) => objects.push((rank, manifest(object))),
            }
        })?;
        objects.sort_by_key(|(rank, _)| *rank);
        export.objects = objects.into_iter().map(|(_, object)| object).collect();
        Ok(export)
    })
    .await
}

impl ExportOptions {
    fn has_namespace_of(&self, object: &StoredObjectName<'_>) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| {
            object.namespace == namespace
                || (object.group, object.resource, object.name) == ("core", "namespaces", namespace)
        })
    }
}

fn matches(selector: &str, object: &StoredObjectName<'_>) -> bool {
    let (resource, name) = selector.split_once('/').unwrap_or((selector, object.name));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, object.group));
    (group, resource, name) == (object.group, object.resource, object.name)
}

/// Objects of a resource with a lower rank are created earlier.
pub fn rank(group: &str, resource: &str) -> usize {
    let first = FIRST_RESOURCES.iter().position(|r| *r == resource);
    let is_last = group == "admissionregistration.k8s.io";
    first.unwrap_or(FIRST_RESOURCES.len() + usize::from(is_last))
}

/// Whether an object would back up, move or overwrite a volume once more if it were created.
pub fn is_volume_operation(group: &str, resource: &str) -> bool {
    group == "kontiki.dev" && matches!(resource, "volumebackups" | "volumemoves" | "volumerestores")
}

fn is_derived(name: &StoredObjectName<'_>, object: &Value) -> bool {
    let group = if name.group == "core" { "" } else { name.group };
    kontiki_storage::derived::is_derived(group, name.resource, object)
}

/// The object without what the cluster has assigned to it.
pub fn manifest(mut object: Value) -> Value {
    let kind = object["kind"].as_str().unwrap_or_default().to_owned();
    // The selector of such a Job is not generated again.
    let has_own_selector = kind == "Job" && Job::of(&object).spec().manual_selector().get();
    let mut remove = |pointer: &str, names: &[&str]| {
        if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
            fields.retain(|name, value| {
                // A Service is headless by this address.
                let is_headless = name.starts_with("clusterIP") && *value == "None";
                is_headless || !names.contains(&name.as_str())
            });
        }
    };
    for (of_kind, pointer, names) in ASSIGNED_FIELDS {
        if of_kind.is_empty() || of_kind == kind && !has_own_selector {
            remove(pointer, names);
        }
    }
    match kind.as_str() {
        "Service" => remove("/spec", &["clusterIP", "clusterIPs"]),
        // The token names the UID of the former ServiceAccount.
        "Secret"
            if Secret::of(&object)
                .type_()
                .is(SecretType::KubernetesIoServiceAccountToken) =>
        {
            object["data"].take();
            metadata_mut(&mut object)
                .annotations()
                .remove_key("kubernetes.io/service-account.uid");
        }
        _ => {}
    }
    object
}
