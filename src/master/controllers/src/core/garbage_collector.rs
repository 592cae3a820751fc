//! The garbage collector: watches the metadata of all resources and deletes objects whose owners no
//! longer exist. For foreground and orphan deletion it also patches owner references and
//! finalizers.

mod graph;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use kontiki_api::{ObjectMeta, OwnerReference, Resource, catalogue, model};
use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_reconcile::{
    Action, AnyInformer, CallError, Client, DeleteOptions, EventRecorder, Informer, InformerEvent,
    MetadataEvent, NO_SUBRESOURCE, ObjectRef, OwnershipView, PatchKind, Reconciler, Selection,
    WorkQueue, if_exists,
};
use parking_lot::Mutex;

use crate::context::ControllerContext;
use crate::custom_resources::{self, WatchedVersions};
use crate::monitored_resources::{is_monitored, monitored_resources};
use crate::views::PartialObjectMetadata;

pub use graph::{
    FOREGROUND_FINALIZER, GarbageCollectorCommand, ORPHAN_FINALIZER, ObjectNode, OwnerGraph,
};

/// The default of upstream's `--concurrent-gc-syncs`. Each worker waits for the store most of the
/// time.
const WORKERS: usize = 20;
/// How often the resources of extension API servers are discovered.
const EXTENSION_DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a custom resource that cannot be listed delays foreground and orphan deletions.
const CUSTOM_RESOURCE_WAIT: Duration = Duration::from_secs(30);
/// The maximum number of consecutive plans for one object. Each plan may need to look up further
/// owners.
const PLANS_MAX: usize = 4;
/// The maximum number of dependents of one owner that are orphaned concurrently.
const CONCURRENT_ORPHANS_MAX: usize = 64;

struct GarbageCollector {
    graph: Arc<Mutex<OwnerGraph>>,
    /// Uids of objects to check.
    queue: WorkQueue<String>,
    client: Client,
    recorder: EventRecorder,
    /// One informer for each monitored resource.
    informers: Informers,
}

/// The informer of each monitored resource.
type Informers = Arc<Mutex<Vec<(&'static Resource, Arc<dyn AnyInformer>)>>>;

/// Resources in each version that is served, by their group and plural name.
type ServedVersions = BTreeMap<(&'static str, &'static str), Vec<&'static Resource>>;

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let builder = GraphBuilder {
        context: context.clone(),
        graph: Arc::default(),
        queue: WorkQueue::default(),
    };
    // A pod that is added before its owner has to be checked.
    let mut resources = Vec::from_iter(monitored_resources());
    resources.sort_by_key(|r| r.plural == "pods");
    let informers = resources.into_iter().map(|r| (r, builder.monitor(r)));
    let informers: Informers = Arc::new(Mutex::new(informers.collect()));
    let (monitored, crd_builder) = (informers.clone(), builder.clone());
    let watched = WatchedVersions::default();
    custom_resources::crd_informer(context).add_event_handler(move |e| {
        if matches!(e, InformerEvent::Deleted(_)) {
            return;
        }
        let served = e.object().served_version_resources();
        // The informer stays when the definition is deleted, and is empty then.
        if let Some(r) = watched.choose_new_version_to_watch(&served) {
            let informer = crd_builder.monitor(r);
            let mut monitored = monitored.lock();
            monitored.retain(|(other, _)| (other.group, other.plural) != (r.group, r.plural));
            monitored.push((r, informer));
        }
        crd_builder.set_served_versions(&served);
    });
    let extensions = builder.clone().monitor_extensions();
    context
        .tasks
        .spawn_transient("extension resources", extensions);
    let controller = GarbageCollector {
        informers,
        graph: builder.graph,
        queue: builder.queue.clone(),
        client: context.client_with_field_manager("generic-garbage-collector"),
        recorder: context.recorder("garbage-collector-controller"),
    };
    context.run(&builder.queue, WORKERS, controller);
}

/// Keeps the graph current, and enqueues the objects that its changes affect.
#[derive(Clone)]
struct GraphBuilder {
    context: ControllerContext,
    graph: Arc<Mutex<OwnerGraph>>,
    queue: WorkQueue<String>,
}

impl GraphBuilder {
    /// Monitors the resources of extension API servers. The collector does not wait for their
    /// informers, because an unavailable server would block it.
    async fn monitor_extensions(self) {
        let (tasks, api) = (&self.context.tasks, &self.context.api);
        let watched = WatchedVersions::default();
        let mut previous = ServedVersions::new();
        while !tasks.token().is_cancelled() {
            let mut discovered = ServedVersions::new();
            let resources = api.extension_resources().resources.into_iter();
            for r in resources.filter(|r| is_monitored(r)) {
                discovered.entry((r.group, r.plural)).or_default().push(r);
            }
            for (name, served) in &discovered {
                if let Some(r) = watched.choose_new_version_to_watch(served) {
                    let informer = Informer::<OwnershipView>::default();
                    self.feed_graph(&informer, r);
                    informer.run(tasks, api, r, Selection::tolerating_unserved());
                }
                if previous.get(name) != Some(served) {
                    self.set_served_versions(served);
                }
            }
            previous = discovered;
            tokio::select! {
                () = tasks.token().cancelled() => return,
                () = tokio::time::sleep(EXTENSION_DISCOVERY_INTERVAL) => {}
            }
        }
    }

    fn set_served_versions(&self, served: &[&'static Resource]) {
        let affected = self.graph.lock().set_served_versions(served);
        affected.into_iter().for_each(|uid| self.queue.add(uid));
    }

    /// Keeps the objects of a resource in the graph.
    fn monitor(&self, resource: &'static Resource) -> Arc<dyn AnyInformer> {
        let informer = self.context.informers.metadata(resource);
        self.feed_graph(&*informer, resource);
        informer
    }

    fn feed_graph(&self, informer: &dyn AnyInformer, resource: &'static Resource) {
        let (g, q) = (self.graph.clone(), self.queue.clone());
        let handler = move |event: MetadataEvent<'_>| {
            let affected = match event {
                MetadataEvent::Deleted(object) => g.lock().remove(&object.uid),
                MetadataEvent::Added(object) | MetadataEvent::Updated(object) => {
                    g.lock().upsert(object_node(resource, object))
                }
            };
            affected.into_iter().for_each(|uid| q.add(uid));
        };
        informer.add_metadata_handler(self.context.tasks.token(), Box::new(handler));
    }
}

fn reference_to(node: &ObjectNode) -> ObjectRef {
    ObjectRef {
        api_version: node.resource.api_version(),
        kind: node.resource.kind,
        namespace: node.namespace.clone(),
        name: node.name.clone(),
        uid: node.uid.clone(),
        field_path: String::new(),
    }
}

fn object_node(resource: &'static Resource, meta: &ObjectMeta) -> ObjectNode {
    ObjectNode {
        resource,
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        owners: meta.owner_references.clone(),
        finalizers: meta.finalizers.clone(),
        is_deleting: meta.is_deleting(),
    }
}

#[async_trait]
impl Reconciler<String> for GarbageCollector {
    fn name(&self) -> &'static str {
        "garbage-collector"
    }

    async fn reconcile(&self, uid: &String) -> Result<Action, CallError> {
        // An owner that is missing from the graph is looked up, so custom resources, which may be
        // impossible to list, are not waited for.
        for (resource, informer) in self.informers() {
            if !informer.has_synced() && catalogue::is_builtin(resource.group, resource.plural) {
                informer.wait_for_revision(0).await;
            }
        }
        self.report_misplaced_owners(uid);
        let (mut existing, mut absent) = (HashSet::new(), HashSet::new());
        let mut is_graph_current = false;
        for _ in 0..PLANS_MAX {
            let planned = {
                let graph = self.graph.lock();
                let command = graph.plan(uid, &existing, &absent);
                graph.node(uid).cloned().zip(command)
            };
            let Some((node, command)) = planned else {
                return Ok(Action::AwaitChange);
            };
            match command {
                GarbageCollectorCommand::LookUpOwners(owners) => {
                    for owner in owners {
                        let uids = if self.owner_exists(&node, &owner).await? {
                            &mut existing
                        } else {
                            &mut absent
                        };
                        uids.insert(owner.uid);
                    }
                }
                // Both commands apply to the dependents that exist now. A dependent that is missing
                // from the graph would later be deleted, because its owner no longer exists.
                GarbageCollectorCommand::OrphanDependents(_)
                | GarbageCollectorCommand::RemoveFinalizer(_)
                    if !is_graph_current =>
                {
                    self.wait_for_dependents(&node).await?;
                    is_graph_current = true;
                }
                command => {
                    self.execute(&node, command).await?;
                    return Ok(Action::AwaitChange);
                }
            }
        }
        Ok(Action::AwaitChange)
    }
}

impl GarbageCollector {
    fn informers(&self) -> Vec<(&'static Resource, Arc<dyn AnyInformer>)> {
        self.informers.lock().clone()
    }

    /// Waits until the graph has all writes that were acknowledged before this call. As upstream
    /// does, it goes on without a custom resource that cannot be listed.
    async fn wait_for_dependents(&self, owner: &ObjectNode) -> Result<(), CallError> {
        // Requests a bookmark on every watch.
        let revision = self.client.api().request_watch_progress().await?;
        join_all(self.informers().into_iter().map(async |(resource, informer)| {
            if catalogue::is_builtin(resource.group, resource.plural) {
                informer.wait_for_revision(revision).await;
            } else if !informer.wait_for_revision_at_most(revision, CUSTOM_RESOURCE_WAIT).await {
                let message = format!(
                    "{}.{} cannot be listed, so dependents of that kind are not considered: check its conversion webhook",
                    resource.plural, resource.group
                );
                self.recorder.warning(reference_to(owner), "DependentsUnknown", message);
            }
        }))
        .await;
        Ok(())
    }

    /// Owners in another namespace count as absent, or are ignored if the object is cluster-scoped.
    fn report_misplaced_owners(&self, uid: &str) {
        let graph = self.graph.lock();
        let Some(node) = graph.node(uid).filter(|n| !n.is_deleting) else {
            return;
        };
        for o in graph.owners_in_other_namespaces(node) {
            let namespace = &node.namespace;
            let message = format!(
                "ownerRef [{}/{}, namespace: {namespace}, name: {}, uid: {}] does not exist in namespace {namespace:?}",
                o.api_version, o.kind, o.name, o.uid
            );
            self.recorder
                .warning(reference_to(node), "OwnerRefInvalidNamespace", message);
        }
    }

    async fn owner_exists(
        &self,
        node: &ObjectNode,
        owner: &OwnerReference,
    ) -> Result<bool, CallError> {
        let Some(r) = self.graph.lock().resource_of(owner) else {
            return Ok(true);
        };
        let namespace = if r.namespaced {
            node.namespace.as_str()
        } else {
            ""
        };
        let found: Option<PartialObjectMetadata> =
            self.client.get_opt(r, namespace, &owner.name).await?;
        Ok(found.is_some_and(|m| m.metadata.uid == owner.uid))
    }

    async fn execute(
        &self,
        node: &ObjectNode,
        command: GarbageCollectorCommand,
    ) -> Result<(), CallError> {
        match command {
            GarbageCollectorCommand::LookUpOwners(_) => Ok(()),
            GarbageCollectorCommand::Delete(policy) => self.delete(node, policy).await,
            GarbageCollectorCommand::RemoveOwners(uids) => {
                self.remove_owners(node, |o| uids.contains(&o.uid)).await
            }
            GarbageCollectorCommand::EnqueueDependents(uids) => {
                uids.into_iter().for_each(|uid| self.queue.add(uid));
                Ok(())
            }
            GarbageCollectorCommand::OrphanDependents(uids) => {
                for batch in uids.chunks(CONCURRENT_ORPHANS_MAX) {
                    let results = join_all(batch.iter().map(|uid| self.orphan(uid, node))).await;
                    results.into_iter().collect::<Result<(), _>>()?;
                }
                self.remove_finalizer(node, ORPHAN_FINALIZER).await
            }
            GarbageCollectorCommand::RemoveFinalizer(f) => self.remove_finalizer(node, f).await,
        }
    }

    /// Removes an owner from the references of the dependent with this uid.
    async fn orphan(&self, uid: &str, owner: &ObjectNode) -> Result<(), CallError> {
        let dependent = self.graph.lock().node(uid).cloned();
        match dependent {
            Some(d) => self.remove_owners(&d, |o| o.uid == owner.uid).await,
            None => Ok(()),
        }
    }

    async fn delete(&self, node: &ObjectNode, policy: &'static str) -> Result<(), CallError> {
        tracing::debug!(
            resource = node.resource.plural,
            namespace = node.namespace,
            name = node.name,
            policy,
            "deleting an object whose owners are gone"
        );
        let options = DeleteOptions {
            propagation_policy: Some(policy),
            ..DeleteOptions::for_uid(&node.uid).with_resource_version(&node.resource_version)
        };
        let deleted = self
            .client
            .delete(node.resource, &node.namespace, &node.name, &options);
        match deleted.await {
            // After a conflict, the change that caused it enqueues the object again.
            Err(e) if !e.is_not_found() && !e.is_conflict() => Err(e),
            _ => Ok(()),
        }
    }

    async fn remove_owners(
        &self,
        node: &ObjectNode,
        is_removed: impl Fn(&OwnerReference) -> bool,
    ) -> Result<(), CallError> {
        let Some(m) = self.current_metadata(node).await? else {
            return Ok(());
        };
        let owners = m.owner_references.iter();
        let owners: Vec<&OwnerReference> = owners.filter(|o| !is_removed(o)).collect();
        if owners.len() == m.owner_references.len() {
            return Ok(());
        }
        let metadata = model!(meta_v1::ObjectMeta, {
            "uid": m.uid, "resourceVersion": m.resource_version, "ownerReferences": owners,
        });
        self.patch_metadata(node, &metadata).await
    }

    async fn remove_finalizer(&self, node: &ObjectNode, finalizer: &str) -> Result<(), CallError> {
        let Some(m) = self.current_metadata(node).await? else {
            return Ok(());
        };
        let finalizers: Vec<&String> = m.finalizers.iter().filter(|f| *f != finalizer).collect();
        if finalizers.len() == m.finalizers.len() {
            return Ok(());
        }
        let metadata = model!(meta_v1::ObjectMeta, {
            "uid": m.uid, "resourceVersion": m.resource_version, "finalizers": finalizers,
        });
        self.patch_metadata(node, &metadata).await
    }

    /// Reads the current metadata of an object from the API; `None` if the object no longer exists.
    async fn current_metadata(&self, node: &ObjectNode) -> Result<Option<ObjectMeta>, CallError> {
        let (r, namespace, name) = (node.resource, &node.namespace, &node.name);
        let current: Option<PartialObjectMetadata> =
            self.client.get_opt(r, namespace, name).await?;
        Ok(current.map(|m| m.metadata).filter(|m| m.uid == node.uid))
    }

    async fn patch_metadata(&self, node: &ObjectNode, metadata: &Value) -> Result<(), CallError> {
        let object_key = (node.namespace.as_str(), node.name.as_str());
        let patch = model!(Map<meta_v1::ObjectMeta>, { "metadata": metadata });
        let result = self
            .client
            .patch(
                node.resource,
                object_key,
                NO_SUBRESOURCE,
                PatchKind::Merge,
                &patch,
            )
            .await;
        if let Err(e) = &result {
            tracing::debug!(
                resource = node.resource.plural,
                name = node.name,
                %patch,
                error = error_chain(e),
                "failed to patch the metadata of an object"
            );
        }
        if_exists(result).map(drop)
    }
}
