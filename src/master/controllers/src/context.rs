//! [`ControllerContext`]: the API, informers, clock and task group that every controller is started
//! with.

use std::hash::Hash;
use std::sync::Arc;

use kontiki_api::{ObjectMeta, Resource};
use kontiki_base::{Clock, Tasks};
use kontiki_reconcile::{
    Api, Client, EventRecorder, Informer, Reconciler, Selection, SharedInformerFactory, View,
    WorkQueue,
};

use crate::cached_client::CachedClient;

/// The namespace and name of an object: the work queue key of most controllers.
pub type ControllerKey = (String, String);

/// The key of an object.
pub fn key_of(meta: &ObjectMeta) -> ControllerKey {
    (meta.namespace.clone(), meta.name.clone())
}

/// A queue that gets the key of each object that changes.
pub(crate) fn queue_of_keys<V: View>(objects: &Informer<V>) -> WorkQueue<ControllerKey> {
    queue_of(objects, |object| Some(key_of(object.metadata())))
}

/// A queue that gets the name of each cluster-scoped object that changes.
pub(crate) fn queue_of_names<V: View>(objects: &Informer<V>) -> WorkQueue<String> {
    queue_of(objects, |object| Some(object.metadata().name.clone()))
}

/// A queue that gets the key, if there is one, that `key` returns for each object that changes.
pub(crate) fn queue_of<V: View, K: Clone + Eq + Hash + Send + 'static>(
    objects: &Informer<V>,
    key: impl Fn(&V) -> Option<K> + Send + Sync + 'static,
) -> WorkQueue<K> {
    let queue: WorkQueue<K> = WorkQueue::default();
    let q = queue.clone();
    objects.add_event_handler(move |e| {
        if let Some(key) = key(e.object().as_ref()) {
            q.add(key);
        }
    });
    queue
}

/// The shared dependencies of all controllers.
#[derive(Clone)]
pub struct ControllerContext {
    /// The API that controllers write to.
    pub api: Arc<dyn Api>,
    /// The task group that runs the controllers.
    pub tasks: Tasks,
    /// The source of the current time.
    pub clock: Arc<dyn Clock>,
    /// The informers of the process.
    pub informers: SharedInformerFactory,
}

impl ControllerContext {
    /// Creates a context for controllers that run in this task group. The informers may outlive the
    /// group.
    pub fn new(
        informers: &SharedInformerFactory,
        api: Arc<dyn Api>,
        tasks: Tasks,
        clock: Arc<dyn Clock>,
    ) -> ControllerContext {
        ControllerContext {
            api,
            tasks,
            clock,
            informers: informers.clone(),
        }
    }

    /// The shared informer for all objects of a resource.
    pub fn informer<V: View>(&self, resource: &'static Resource) -> Informer<V> {
        self.filtered_informer(resource, Selection::default())
    }

    /// The shared informer for selected objects of a resource.
    pub fn filtered_informer<V: View>(
        &self,
        resource: &'static Resource,
        selection: Selection,
    ) -> Informer<V> {
        self.informers.get(resource, selection, self.tasks.token())
    }

    /// The shared informer for all objects of a resource, with a client that writes them.
    pub(crate) fn cached_client<V: View>(
        &self,
        resource: &'static Resource,
        field_manager: &'static str,
    ) -> CachedClient<V> {
        self.filtered_cached_client(resource, Selection::default(), field_manager)
    }

    /// The shared informer for selected objects of a resource, with a client that writes them.
    pub(crate) fn filtered_cached_client<V: View>(
        &self,
        resource: &'static Resource,
        selection: Selection,
        field_manager: &'static str,
    ) -> CachedClient<V> {
        CachedClient {
            informer: self.filtered_informer(resource, selection),
            resource,
            client: self.client_with_field_manager(field_manager),
        }
    }

    /// Runs a controller with a number of workers until the task group stops.
    pub(crate) fn run<K>(
        &self,
        queue: &WorkQueue<K>,
        workers: usize,
        controller: impl Reconciler<K>,
    ) where
        K: Clone + Eq + Hash + Send + Sync + std::fmt::Debug + 'static,
    {
        kontiki_reconcile::run(&self.tasks, queue, workers, Arc::new(controller));
    }

    /// A client with the field manager of a controller.
    pub fn client_with_field_manager(&self, field_manager: &'static str) -> Client {
        Client::new(self.api.clone(), field_manager)
    }

    /// A recorder for the events of a controller. Their source host is empty.
    pub fn recorder(&self, component: &'static str) -> EventRecorder {
        EventRecorder::start(
            &self.tasks,
            self.client_with_field_manager(component),
            component,
            "",
            self.clock.clone(),
        )
    }
}

impl std::fmt::Debug for ControllerContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ControllerContext").finish_non_exhaustive()
    }
}
