//! [`SharedInformerFactory`]: one informer for each view (the Rust type of the cached objects) and
//! selection, shared by the components of a process.
//!
//! Informers run on every master, while controllers run on one master only, the leader. A new
//! leader therefore starts with complete informers. The handlers of its controllers are removed
//! when it loses the leadership; the informers keep running.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use kontiki_api::{ObjectMeta, Resource, catalogue};
use kontiki_base::{CancellationToken, Tasks};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::api::{Api, CallError};
use crate::informer::{Informer, InformerEvent, Selection, View};

/// How long a custom resource may delay the start of all controllers.
const CUSTOM_RESOURCE_WAIT: Duration = Duration::from_secs(2);

/// Only the metadata that ownership depends on, because every object of the cluster is cached.
#[derive(Debug, Deserialize)]
pub struct OwnershipView {
    /// The metadata, without labels and annotations.
    #[serde(deserialize_with = "ownership")]
    pub metadata: ObjectMeta,
}

fn ownership<'de, D: serde::Deserializer<'de>>(from: D) -> Result<ObjectMeta, D::Error> {
    let mut metadata = ObjectMeta::deserialize(from)?;
    (metadata.labels, metadata.annotations) = Default::default();
    Ok(metadata)
}

impl View for OwnershipView {
    const IS_OWNERSHIP_ONLY: bool = true;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

/// A change of an object of any kind, with its current or last metadata.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the variants are those of `InformerEvent`")]
pub enum MetadataEvent<'a> {
    Added(&'a ObjectMeta),
    Updated(&'a ObjectMeta),
    Deleted(&'a ObjectMeta),
}

type MetadataHandler = Box<dyn Fn(MetadataEvent<'_>) + Send + Sync>;

/// An informer of any view, with the methods of [`Informer`] that do not depend on the view.
#[async_trait]
#[allow(missing_docs, reason = "the methods are those of `Informer`")]
pub trait AnyInformer: Any + Send + Sync {
    fn add_metadata_handler(&self, until: &CancellationToken, handler: MetadataHandler);
    async fn wait_for_revision(&self, revision: u64);
    async fn wait_for_revision_at_most(&self, revision: u64, limit: Duration) -> bool;
    fn has_synced(&self) -> bool;
    fn remove_cancelled_event_handlers(&self);
}

#[async_trait]
impl<V: View> AnyInformer for Informer<V> {
    fn add_metadata_handler(&self, until: &CancellationToken, handler: MetadataHandler) {
        self.handlers_until(until).add_event_handler(move |event| {
            let metadata = event.object().metadata();
            handler(match event {
                InformerEvent::Added(_) => MetadataEvent::Added(metadata),
                InformerEvent::Updated { .. } => MetadataEvent::Updated(metadata),
                InformerEvent::Deleted(_) => MetadataEvent::Deleted(metadata),
            });
        });
    }

    fn has_synced(&self) -> bool {
        Informer::has_synced(self)
    }

    async fn wait_for_revision(&self, revision: u64) {
        Informer::wait_for_revision(self, revision).await;
    }

    async fn wait_for_revision_at_most(&self, revision: u64, limit: Duration) -> bool {
        Informer::wait_for_revision_at_most(self, revision, limit).await
    }

    fn remove_cancelled_event_handlers(&self) {
        Informer::remove_cancelled_event_handlers(self);
    }
}

/// The view, the group, plural name and version of the resource, and the selection. If a version of
/// a custom resource is no longer served, its informer gets no more events.
type SharedInformerKey = (
    TypeId,
    (&'static str, &'static str, &'static str),
    Selection,
);

/// Creates informers when they are first requested, and returns the same one for the same view and
/// selection. Clones share the informers.
#[derive(Clone)]
pub struct SharedInformerFactory {
    api: Arc<dyn Api>,
    tasks: Tasks,
    informers: Arc<Mutex<HashMap<SharedInformerKey, Arc<dyn AnyInformer>>>>,
}

impl std::fmt::Debug for SharedInformerFactory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedInformerFactory")
            .field("informers", &self.informers.lock().len())
            .finish_non_exhaustive()
    }
}

impl SharedInformerFactory {
    /// A factory whose informers read from this API until the group of tasks ends.
    pub fn new(api: Arc<dyn Api>, tasks: Tasks) -> SharedInformerFactory {
        SharedInformerFactory {
            api,
            tasks,
            informers: Arc::default(),
        }
    }

    /// The API that the informers read.
    pub fn api(&self) -> &Arc<dyn Api> {
        &self.api
    }

    /// The informer for a view and a selection. Handlers that are added through it are called until
    /// `handlers_until` is cancelled.
    ///
    /// # Panics
    /// Never: informers are stored by the type of their view.
    pub fn get<V: View>(
        &self,
        resource: &'static Resource,
        selection: Selection,
        handlers_until: &CancellationToken,
    ) -> Informer<V> {
        let start = |selection| -> Arc<dyn AnyInformer> {
            Arc::new(Informer::<V>::start(
                &self.tasks,
                &self.api,
                resource,
                selection,
            ))
        };
        let informer = self.get_or_start(TypeId::of::<V>(), resource, selection, &start);
        (&*informer as &dyn Any)
            .downcast_ref::<Informer<V>>()
            .expect("informers are keyed by their type")
            .handlers_until(handlers_until)
    }

    fn get_or_start(
        &self,
        view: TypeId,
        resource: &'static Resource,
        selection: Selection,
        start: &dyn Fn(Selection) -> Arc<dyn AnyInformer>,
    ) -> Arc<dyn AnyInformer> {
        let names = (resource.group, resource.plural, resource.version);
        let mut informers = self.informers.lock();
        let entry = informers.entry((view, names, selection.clone()));
        entry.or_insert_with(|| start(selection)).clone()
    }

    /// An informer with the names, owners and finalizers of all objects of a resource. That of
    /// another view serves, if one runs already. A new one is empty if the resource is not served.
    pub fn metadata(&self, resource: &'static Resource) -> Arc<dyn AnyInformer> {
        let (own, all) = (Selection::tolerating_unserved(), Selection::default());
        // A custom resource may cease to be served in the version of another informer.
        let is_built_in = catalogue::is_builtin(resource.group, resource.plural);
        let running = |wanted: &Selection| {
            let informers = self.informers.lock();
            let found = informers
                .iter()
                .find(|((_, (group, plural, version), selection), _)| {
                    (*group, *plural, selection) == (resource.group, resource.plural, wanted)
                        && (is_built_in || *version == resource.version)
                });
            found.map(|(_, informer)| informer.clone())
        };
        let start =
            || Arc::new(self.get::<OwnershipView>(resource, own.clone(), self.tasks.token())) as _;
        running(&own)
            .or_else(|| running(&all))
            .unwrap_or_else(start)
    }

    /// Waits until the informers show every write that was acknowledged before this call. Custom
    /// resources depend on webhooks, and get only a short time.
    ///
    /// # Errors
    /// The API does not return its revision.
    pub async fn wait_for_latest_revision(&self) -> Result<(), CallError> {
        let revision = self.api.request_watch_progress().await?;
        let all = self.informers.lock().clone();
        join_all(
            all.iter()
                .map(async |((_, (group, plural, _), _), informer)| {
                    if catalogue::is_builtin(group, plural) {
                        informer.wait_for_revision(revision).await;
                    } else if !informer
                        .wait_for_revision_at_most(revision, CUSTOM_RESOURCE_WAIT)
                        .await
                    {
                        tracing::warn!(
                            group,
                            resource = plural,
                            "going on without a resource that cannot be listed"
                        );
                    }
                }),
        )
        .await;
        Ok(())
    }

    /// Removes the handlers of task groups that have stopped.
    pub fn remove_cancelled_event_handlers(&self) {
        self.informers
            .lock()
            .values()
            .for_each(|c| c.remove_cancelled_event_handlers());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kontiki_api::ObjectMeta;
    use kontiki_api::catalogue::known;
    use serde::Deserialize;

    use super::*;
    use crate::fake::FakeApi;

    #[derive(Debug, Deserialize)]
    struct Thing {
        metadata: ObjectMeta,
    }

    crate::impl_view!(Thing);

    fn put(fake: &FakeApi, name: &str) {
        let r = known::configmaps();
        fake.put(
            r,
            kontiki_json::json!({"metadata": {"namespace": "a", "name": name}}),
        );
    }

    #[tokio::test]
    async fn handlers_are_removed_with_their_task_group_and_the_informer_keeps_running() {
        let (fake, tasks) = (FakeApi::default(), Tasks::default());
        let informers = SharedInformerFactory::new(fake.api(), tasks.clone());
        put(&fake, "x");
        let (calls, captured_by_handler) = (Arc::new(AtomicUsize::new(0)), Arc::new(()));
        for run in 0..20 {
            let group = tasks.child();
            let informer: Informer<Thing> =
                informers.get(known::configmaps(), Selection::default(), group.token());
            informers
                .wait_for_latest_revision()
                .await
                .expect("the revision is known");
            let (c, h) = (calls.clone(), captured_by_handler.clone());
            informer.add_event_handler(move |_| {
                let _ = &h;
                c.fetch_add(1, Ordering::SeqCst);
            });
            assert_eq!(
                informer.len(),
                run + 1,
                "every acknowledged write is visible"
            );
            assert_eq!(calls.swap(0, Ordering::SeqCst), run + 1);
            put(&fake, &run.to_string());
            informers
                .wait_for_latest_revision()
                .await
                .expect("the revision is known");
            assert_eq!(
                calls.swap(0, Ordering::SeqCst),
                1,
                "only the handler of this run is called"
            );
            group.stop().await;
            informers.remove_cancelled_event_handlers();
            assert_eq!(
                Arc::strong_count(&captured_by_handler),
                1,
                "the handler is dropped"
            );
        }
        assert_eq!(informers.informers.lock().len(), 1);
        tasks.stop().await;
    }
    #[tokio::test]
    async fn each_selection_has_an_informer_of_its_own() {
        let (fake, tasks) = (FakeApi::default(), Tasks::default());
        let informers = SharedInformerFactory::new(fake.api(), tasks.clone());
        put(&fake, "x");
        let within = |namespace: &str| {
            let selection = Selection {
                namespace: namespace.into(),
                ..Selection::default()
            };
            informers.get::<Thing>(known::configmaps(), selection, tasks.token())
        };
        let (a, b, again) = (within("a"), within("b"), within("a"));
        informers
            .wait_for_latest_revision()
            .await
            .expect("the revision is known");
        assert_eq!((a.len(), b.len(), again.len()), (1, 0, 1));
        assert_eq!(informers.informers.lock().len(), 2);
        tasks.stop().await;
    }
}
