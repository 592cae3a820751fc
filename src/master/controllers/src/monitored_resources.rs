//! Lists the resources that the garbage collector and the quota controller watch, and provides
//! metadata-only informers for them.

use kontiki_api::{ObjectMeta, Resource, catalogue};
use kontiki_reconcile::{Informer, Selection};
use serde::Deserialize;

use crate::context::ControllerContext;

/// The metadata that ownership depends on. Other fields are empty to save memory, because every
/// object of the cluster is cached.
#[derive(Debug, Deserialize)]
#[serde(from = "RawOwnershipMetadata")]
pub(crate) struct OwnershipMetadata {
    pub(crate) metadata: ObjectMeta,
}

#[derive(Deserialize)]
struct RawOwnershipMetadata {
    metadata: ObjectMeta,
}

impl From<RawOwnershipMetadata> for OwnershipMetadata {
    fn from(raw: RawOwnershipMetadata) -> OwnershipMetadata {
        let m = raw.metadata;
        OwnershipMetadata {
            metadata: ObjectMeta {
                name: m.name,
                namespace: m.namespace,
                uid: m.uid,
                resource_version: m.resource_version,
                deletion_timestamp: m.deletion_timestamp,
                owner_references: m.owner_references,
                finalizers: m.finalizers,
                ..ObjectMeta::default()
            },
        }
    }
}

kontiki_reconcile::impl_view!(OwnershipMetadata);

/// An informer for the metadata of a resource. It is empty if the server does not serve the
/// resource.
pub(crate) fn metadata_informer(
    context: &ControllerContext,
    resource: &'static Resource,
) -> Informer<OwnershipMetadata> {
    context.filtered_informer(resource, select_all_tolerating_unserved())
}

/// Selects all objects of a resource, and tolerates that the server does not serve the resource.
pub(crate) fn select_all_tolerating_unserved() -> Selection {
    Selection {
        tolerate_unserved: true,
        ..Selection::default()
    }
}

/// Whether the objects of a resource can own or be owned.
pub(crate) fn is_monitored(resource: &Resource) -> bool {
    ["delete", "list", "watch"]
        .iter()
        .all(|v| resource.has_verb(v))
        && resource.plural != "events"
}

/// The resources whose objects can own or be owned: one version of each, without events.
pub(crate) fn monitored_resources() -> impl Iterator<Item = &'static Resource> {
    builtin_resources_in_one_version().filter(|r| is_monitored(r))
}

/// The built-in resources, each in one version: all versions show the same objects.
pub(crate) fn builtin_resources_in_one_version() -> impl Iterator<Item = &'static Resource> {
    let is_first = |r: &&'static Resource| {
        let mut all = catalogue::all().iter();
        let first = all.find(|o| (o.group, o.plural) == (r.group, r.plural));
        first.is_some_and(|o| std::ptr::eq(o, *r))
    };
    catalogue::all().iter().filter(is_first)
}
