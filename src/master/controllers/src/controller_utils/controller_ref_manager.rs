//! Adoption and release of objects by their controller (upstream's `controller_ref_manager`).
//! Patches the owner references and finalizers of these objects.

use std::sync::Arc;

use kontiki_api::labels::Selector;
use kontiki_api::{ObjectMeta, OwnerReference, Resource, model};
use kontiki_model::metadata_mut;
use kontiki_reconcile::{
    CallError, Informer, InformerEvent, NO_SUBRESOURCE, ObjectRef, View, WorkQueue,
};
use tokio::sync::OnceCell;

use super::pod_index::{controlled_by, orphan_pods};
use crate::cached_client::CachedClient;
use crate::context::{ControllerKey, key_of};
use crate::views::{PartialObjectMetadata, Pod};

/// An object that controls others: its resource and its metadata.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner<'a> {
    pub(crate) resource: &'static Resource,
    pub(crate) metadata: &'a ObjectMeta,
}

impl<'a> Owner<'a> {
    pub(crate) fn new(resource: &'static Resource, metadata: &'a ObjectMeta) -> Owner<'a> {
        Owner { resource, metadata }
    }

    /// The owner reference for the objects that this owner controls.
    pub(crate) fn controller_ref(&self) -> OwnerReference {
        OwnerReference {
            api_version: self.resource.api_version(),
            kind: self.resource.kind.to_owned(),
            name: self.metadata.name.clone(),
            uid: self.metadata.uid.clone(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        }
    }

    /// The reference to this owner in events.
    pub(crate) fn object_ref(&self) -> ObjectRef {
        ObjectRef::new(self.resource, self.metadata)
    }
}

/// The objects that a controller owns, adopts and releases.
#[derive(Debug)]
pub(crate) struct ClaimPlan<V> {
    /// Controlled objects that match the selector.
    pub(crate) owned: Vec<Arc<V>>,
    /// Orphans that match the selector.
    pub(crate) adopt: Vec<Arc<V>>,
    /// Controlled objects that no longer match the selector.
    pub(crate) release: Vec<Arc<V>>,
}

/// Decides which of these objects belong to a controller. A controller that is being deleted
/// neither adopts nor releases.
pub(crate) fn plan_ownership<V: View>(
    owner: &ObjectMeta,
    objects: impl IntoIterator<Item = Arc<V>>,
    matches: impl Fn(&V) -> bool,
) -> ClaimPlan<V> {
    let (mut owned, mut adopt, mut release) = (Vec::new(), Vec::new(), Vec::new());
    for object in objects {
        let m = object.metadata();
        match m.controller() {
            Some(o) if o.uid != owner.uid => {}
            Some(_) if matches(&object) => owned.push(object),
            None if matches(&object) && !m.is_deleting() && !owner.is_deleting() => {
                adopt.push(object);
            }
            Some(_) if !owner.is_deleting() => release.push(object),
            _ => {}
        }
    }
    ClaimPlan {
        owned,
        adopt,
        release,
    }
}

/// Writes the owner references of the objects that a controller adopts and releases.
pub(crate) struct ControllerRefManager<'a, V> {
    owner: Owner<'a>,
    objects: &'a CachedClient<V>,
    can_adopt: OnceCell<bool>,
    /// Objects have this finalizer as long as the owner controls them.
    finalizer: Option<&'static str>,
}

impl<'a, V: View> ControllerRefManager<'a, V> {
    /// A manager of the references that these objects have to `owner`.
    pub(crate) fn new(
        owner: Owner<'a>,
        objects: &'a CachedClient<V>,
    ) -> ControllerRefManager<'a, V> {
        ControllerRefManager {
            owner,
            objects,
            can_adopt: OnceCell::new(),
            finalizer: None,
        }
    }

    /// Adds a finalizer to objects that the owner adopts, and removes it from objects that the
    /// owner releases.
    pub(crate) fn with_finalizer_on_adoption(mut self, finalizer: &'static str) -> Self {
        self.finalizer = Some(finalizer);
        self
    }

    /// Adopts matching orphans, releases objects that do not match any more, and returns the
    /// objects that the owner controls.
    pub(crate) async fn claim(
        &self,
        objects: Vec<Arc<V>>,
        matches: impl Fn(&V) -> bool,
    ) -> Result<Vec<Arc<V>>, CallError> {
        let claims = plan_ownership(self.owner.metadata, objects, matches);
        for object in &claims.release {
            self.release(object).await?;
        }
        let mut owned = claims.owned;
        for object in &claims.adopt {
            if self.adopt(object).await? {
                let m = object.metadata();
                owned.extend(self.objects.get(&m.namespace, &m.name));
            }
        }
        Ok(owned)
    }

    /// Makes the owner the controller of an orphan. Returns false if the owner is being deleted, or
    /// the orphan is gone.
    pub(crate) async fn adopt(&self, object: &V) -> Result<bool, CallError> {
        let can_adopt = self.can_adopt.get_or_try_init(|| self.read_can_adopt());
        if !*can_adopt.await? {
            return Ok(false);
        }
        let mut owners = object.metadata().owner_references.clone();
        owners.push(self.owner.controller_ref());
        self.patch_owner_references(object, &owners, self.finalizer)
            .await
    }

    /// Removes the owner from the references of an object.
    pub(crate) async fn release(&self, object: &V) -> Result<(), CallError> {
        let mut owners = object.metadata().owner_references.clone();
        owners.retain(|o| o.uid != self.owner.metadata.uid);
        self.patch_owner_references(object, &owners, None)
            .await
            .map(drop)
    }

    /// Reads the owner from the API to check that it still exists: the informer may not show its
    /// deletion yet.
    async fn read_can_adopt(&self) -> Result<bool, CallError> {
        let m = self.owner.metadata;
        let current: PartialObjectMetadata = self
            .objects
            .client
            .get(self.owner.resource, &m.namespace, &m.name)
            .await?;
        Ok(current.metadata.uid == m.uid && !current.metadata.is_deleting())
    }

    /// Patches the owner references of an object, and adds or (with `None`) removes the owner's
    /// finalizer. Returns whether the object still exists.
    async fn patch_owner_references(
        &self,
        object: &V,
        owners: &[OwnerReference],
        finalizer: Option<&str>,
    ) -> Result<bool, CallError> {
        let mut patch = model!(Map<meta_v1::ObjectMeta>, {"metadata": {"ownerReferences": owners}});
        if let Some(managed) = self.finalizer {
            let others = object.metadata().finalizers.iter().map(String::as_str);
            let finalizers: Vec<&str> = others.filter(|f| *f != managed).chain(finalizer).collect();
            metadata_mut(&mut patch).finalizers().set_json(finalizers);
        }
        let written = self
            .objects
            .patch_subresource(object, NO_SUBRESOURCE, patch);
        Ok(written.await?.is_some())
    }
}

impl ControllerRefManager<'_, Pod> {
    /// [`ControllerRefManager::claim`] for the owner's pods and the orphans of its namespace.
    pub(crate) async fn claim_pods(
        &self,
        matches: impl Fn(&Pod) -> bool,
    ) -> Result<Vec<Arc<Pod>>, CallError> {
        let owner = self.owner.metadata;
        let mut candidates = controlled_by(self.objects, &owner.uid);
        candidates.extend(orphan_pods(self.objects, &owner.namespace));
        self.claim(candidates, matches).await
    }
}

/// Enqueues the objects of a resource that control the object before or after an event.
pub(crate) fn enqueue_controllers<V: View>(
    queue: &WorkQueue<ControllerKey>,
    resource: &Resource,
    event: &InformerEvent<V>,
) {
    let m = event.object().metadata();
    let old_owner = match event {
        InformerEvent::Updated { old, .. } => old.metadata().controller(),
        _ => None,
    };
    for owner in old_owner.into_iter().chain(m.controller()) {
        if owner.kind == resource.kind {
            queue.add((m.namespace.clone(), owner.name.clone()));
        }
    }
}

/// Enqueues the controllers of changed objects: the controller that the owner reference names or,
/// for an orphan, each controller whose selector matches.
pub(crate) fn enqueue_owners_on_change<V: View, C: View>(
    objects: &Informer<V>,
    queue: &WorkQueue<ControllerKey>,
    controllers: &CachedClient<C>,
    selector: fn(&C) -> Selector,
) {
    let (queue, resource) = (queue.clone(), controllers.resource);
    let controllers = controllers.informer.clone();
    objects.add_event_handler(move |event| {
        enqueue_controllers(&queue, resource, event);
        let m = event.object().metadata();
        let is_orphan = m.controller().is_none() && !matches!(event, InformerEvent::Deleted(_));
        if is_orphan && !m.labels.is_empty() {
            for controller in controllers.in_namespace(&m.namespace) {
                if selector(&controller).matches(&m.labels) {
                    queue.add(key_of(controller.metadata()));
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str, app: &str, owner: Option<&str>) -> Arc<PartialObjectMetadata> {
        let mut m = ObjectMeta {
            name: name.into(),
            labels: [("app".to_owned(), app.to_owned())].into(),
            ..ObjectMeta::default()
        };
        m.owner_references.extend(owner.map(|uid| OwnerReference {
            uid: uid.into(),
            controller: Some(true),
            ..OwnerReference::default()
        }));
        Arc::new(PartialObjectMetadata { metadata: m })
    }

    #[test]
    fn objects_are_claimed_by_owner_and_selector() {
        let objects = [
            object("owned", "x", Some("u")),
            object("relabelled", "y", Some("u")),
            object("orphan", "x", None),
            object("other-orphan", "y", None),
            object("of-another", "x", Some("v")),
        ];
        let mut owner = ObjectMeta {
            uid: "u".into(),
            ..ObjectMeta::default()
        };
        let names = |owner: &ObjectMeta| {
            let is_x = |m: &PartialObjectMetadata| m.metadata.labels["app"] == "x";
            let claims = plan_ownership(owner, objects.iter().cloned(), is_x);
            [claims.owned, claims.adopt, claims.release].map(|list| {
                let names = list.iter().map(|o| o.metadata.name.clone());
                names.collect::<Vec<_>>().join(" ")
            })
        };
        assert_eq!(names(&owner), ["owned", "orphan", "relabelled"]);
        owner.deletion_timestamp = Some("2026-01-01T00:00:00Z".into());
        assert_eq!(names(&owner), ["owned", "", ""]);
    }
}
