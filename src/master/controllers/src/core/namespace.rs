//! The namespace controller: deletes the content of a namespace that is being deleted, and then
//! removes its finalizer.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::core_v1::{ConditionStatus, NamespaceConditionType};
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_base::Backoff;
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_model::{metadata, metadata_mut};
use kontiki_reconcile::{
    Action, CallError, Client, DeleteOptions, Informer, InformerEvent, ListParams, OwnershipView,
    Reconciler, if_exists,
};
use parking_lot::Mutex;

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::controller_utils::ReconcileThrottle;
use crate::custom_resources::{self, CustomResourceDefinition};
use crate::monitored_resources::builtin_resources_in_one_version;
use crate::views::{Condition, Namespace, Pod};

const WORKERS: usize = 10;
const FIELD_MANAGER: &str = "namespace-controller";
/// The maximum number of concurrent deletions in a namespace. The store batches them into few log
/// entries.
const DELETIONS_MAX: usize = 256;
/// The finalizer that this controller removes.
const FINALIZER: &str = "kubernetes";
/// The delay before remaining content is checked again. It doubles with each check.
const RECHECK_DELAY_INITIAL: Duration = Duration::from_millis(100);
/// The longest delay between two checks.
const RECHECK_DELAY_MAX: Duration = Duration::from_secs(15);

struct NamespaceController {
    namespaces: CachedClient<Namespace>,
    definitions: Informer<CustomResourceDefinition>,
    client: Client,
    context: ControllerContext,
    /// The next delay for each namespace with remaining content.
    backoffs: Mutex<HashMap<String, Backoff>>,
    /// Spaces the reconciliations of a namespace with many objects, by an interval that grows with
    /// their number.
    throttle: ReconcileThrottle<String>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let namespaces = context.cached_client::<Namespace>(known::namespaces(), FIELD_MANAGER);
    let queue = queue_of(&namespaces, |ns| {
        ns.metadata.is_deleting().then(|| ns.metadata.name.clone())
    });
    // The other objects are deleted only after the last pod is gone.
    let (q, namespace_cache) = (queue.clone(), namespaces.clone());
    let pods = context.informer::<Pod>(known::pods());
    pods.add_event_handler(move |e| {
        if let InformerEvent::Deleted(pod) = e {
            let namespace = namespace_cache.get("", &pod.metadata.namespace);
            if namespace.is_some_and(|n| n.metadata.is_deleting()) {
                q.add(pod.metadata.namespace.clone());
            }
        }
    });
    let controller = NamespaceController {
        namespaces,
        definitions: custom_resources::crd_informer(context),
        client: context.client_with_field_manager(FIELD_MANAGER),
        context: context.clone(),
        backoffs: Mutex::default(),
        throttle: ReconcileThrottle::default(),
    };
    context.run(&queue, WORKERS, controller);
}

/// The resources whose objects are deleted with their namespace.
fn namespaced_resources() -> impl Iterator<Item = &'static Resource> {
    builtin_resources_in_one_version()
        .filter(|r| r.namespaced && r.has_verb("delete") && r.has_verb("list"))
}

/// The objects that still exist in a namespace after their deletion was requested.
#[derive(Debug, Default)]
pub struct RemainingContent {
    /// The group versions of extension API servers whose discovery failed.
    pub undiscovered_group_versions: Vec<String>,
    /// Resources that could not be listed or deleted, with the error.
    pub failures: Vec<String>,
    /// Numbers of objects by `RESOURCE.GROUP`, as in `jobs.batch`, or `pods.` for the core group.
    pub objects_by_resource: BTreeMap<String, usize>,
    /// Numbers of objects by finalizer.
    pub objects_by_finalizer: BTreeMap<String, usize>,
}

/// Upstream's message for group versions whose discovery failed.
fn discovery_failure(unknown: &[String]) -> String {
    let stale = unknown
        .iter()
        .map(|gv| format!("{gv}: stale GroupVersion discovery: {gv}"));
    format!(
        "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
        unknown.len(),
        stale.collect::<Vec<_>>().join(", ")
    )
}

/// The conditions of a namespace that is being deleted, with upstream's texts.
pub fn deletion_conditions(
    old: &[Condition],
    remaining_content: &RemainingContent,
    now: Timestamp,
) -> Vec<Condition> {
    let list = |counts_by_name: &BTreeMap<String, usize>, verb: &str| {
        let parts = counts_by_name
            .iter()
            .map(|(name, n)| format!("{name} {verb} {n} resource instances"));
        parts.collect::<Vec<_>>().join(", ")
    };
    let failed = !remaining_content.failures.is_empty();
    let (resources, finalizers) = (
        list(&remaining_content.objects_by_resource, "has"),
        list(&remaining_content.objects_by_finalizer, "in"),
    );
    // Each row: type, whether the problem exists, reason without and with the problem, message with
    // and without the problem.
    let rows = [
        (
            NamespaceConditionType::NamespaceDeletionDiscoveryFailure,
            !remaining_content.undiscovered_group_versions.is_empty(),
            "ResourcesDiscovered",
            "DiscoveryFailed",
            discovery_failure(&remaining_content.undiscovered_group_versions),
            "All resources successfully discovered",
        ),
        (
            NamespaceConditionType::NamespaceDeletionGroupVersionParsingFailure,
            false,
            "ParsedGroupVersions",
            "",
            String::new(),
            "All legacy kube types successfully parsed",
        ),
        (
            NamespaceConditionType::NamespaceDeletionContentFailure,
            failed,
            "ContentDeleted",
            "ContentDeletionFailed",
            format!(
                "Failed to delete all resource types, {} remaining: {}",
                remaining_content.failures.len(),
                remaining_content.failures.join(", ")
            ),
            "All content successfully deleted, may be waiting on finalization",
        ),
        (
            NamespaceConditionType::NamespaceContentRemaining,
            !remaining_content.objects_by_resource.is_empty(),
            "ContentRemoved",
            "SomeResourcesRemain",
            format!("Some resources are remaining: {resources}"),
            "All content successfully removed",
        ),
        (
            NamespaceConditionType::NamespaceFinalizersRemaining,
            !remaining_content.objects_by_finalizer.is_empty(),
            "ContentHasNoFinalizers",
            "SomeFinalizersRemain",
            format!("Some content in the namespace has finalizers remaining: {finalizers}"),
            "All content-preserving finalizers finished",
        ),
    ];
    let mut conditions = old.to_vec();
    for (kind, is_problem, good_reason, bad_reason, bad_text, good_text) in rows {
        let (status, reason, message) = if is_problem {
            (ConditionStatus::True, bad_reason, bad_text)
        } else {
            (ConditionStatus::False, good_reason, good_text.into())
        };
        conditions::set(
            &mut conditions,
            Condition::new(kind, status, reason, message, now),
        );
    }
    conditions
}

#[async_trait]
impl Reconciler<String> for NamespaceController {
    fn name(&self) -> &'static str {
        "namespace"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        let Some(ns) = self
            .namespaces
            .get("", key)
            .filter(|n| n.metadata.is_deleting())
        else {
            self.backoffs.lock().remove(key);
            return Ok(Action::AwaitChange);
        };
        if !ns.spec.finalizers.iter().any(|f| f == FINALIZER) {
            return Ok(Action::AwaitChange);
        }
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        // Waits for the informer of CustomResourceDefinitions: objects of a custom resource that is
        // not known yet would outlive the namespace.
        let revision = self.client.api().request_watch_progress().await?;
        self.definitions.wait_for_revision(revision).await;
        let remaining_content = self.delete_content(key).await;
        self.throttle
            .delay_next_reconcile(key, remaining_content.objects_by_resource.values().sum());
        let conditions = deletion_conditions(
            &ns.status.conditions,
            &remaining_content,
            self.context.clock.now(),
        );
        let mut observed = ns.metadata.clone();
        if conditions != ns.status.conditions {
            let patch = model!(core_v1::Namespace, {"status": {"conditions": conditions}});
            let written = self.namespaces.patch_subresource(&ns, "status", patch);
            let Some(written) = written.await? else {
                return Ok(Action::AwaitChange);
            };
            metadata(&written)
                .resource_version()
                .get()
                .clone_into(&mut observed.resource_version);
        }
        let is_complete = remaining_content.failures.is_empty()
            && remaining_content.undiscovered_group_versions.is_empty();
        if !is_complete || !remaining_content.objects_by_resource.is_empty() {
            let mut backoffs = self.backoffs.lock();
            let new = || Backoff::new(RECHECK_DELAY_INITIAL, RECHECK_DELAY_MAX);
            let backoff = backoffs.entry(key.clone()).or_insert_with(new);
            return Ok(Action::RequeueAfter(backoff.next_delay()));
        }
        self.backoffs.lock().remove(key);
        let finalizers: Vec<&String> = ns
            .spec
            .finalizers
            .iter()
            .filter(|f| *f != FINALIZER)
            .collect();
        let finalize = async {
            // The update replaces labels, annotations and `metadata.finalizers` too, so it needs
            // the whole object.
            let mut body: Value = self.client.get(known::namespaces(), "", key).await?;
            metadata_mut(&mut body).uid().set(&observed.uid);
            metadata_mut(&mut body)
                .resource_version()
                .set(&observed.resource_version);
            core_v1::Namespace::of_mut(&mut body)
                .spec()
                .finalizers()
                .set_json(model!(List<core_v1::FinalizerName>, finalizers));
            let object_key = ("", key.as_str());
            self.client
                .update(known::namespaces(), object_key, "finalize", &body)
                .await
        };
        if_exists(finalize.await)?;
        Ok(Action::AwaitChange)
    }
}

impl NamespaceController {
    /// Deletes all objects in a namespace, and returns the objects that remain. Pods are deleted
    /// first; their Secrets, ConfigMaps and volumes only after all pods are gone.
    async fn delete_content(&self, namespace: &str) -> RemainingContent {
        let extensions = self.client.api().extension_resources();
        let mut remaining_content = RemainingContent {
            undiscovered_group_versions: extensions.undiscovered_group_versions,
            ..RemainingContent::default()
        };
        self.delete_all(known::pods(), namespace, &mut remaining_content)
            .await;
        // After a failure the pods may not have been counted, and may still run.
        if remaining_content.failures.is_empty() && remaining_content.objects_by_resource.is_empty()
        {
            let definitions = self.definitions.list();
            // A definition has a resource for each served version, and one of them reaches all
            // objects.
            let custom = definitions
                .iter()
                .filter_map(|d| d.served_version_resources().first().copied());
            let built_in = namespaced_resources().filter(|r| !std::ptr::eq(*r, known::pods()));
            let extensions = extensions.resources.into_iter();
            let extensions = extensions.filter(|r| r.has_verb("delete") && r.has_verb("list"));
            let others = custom.chain(extensions).filter(|r| r.namespaced);
            for r in built_in.chain(others) {
                self.delete_all(r, namespace, &mut remaining_content).await;
            }
        }
        remaining_content
    }

    /// Deletes the objects of a resource, and adds the remaining objects to `remaining_content`.
    async fn delete_all(
        &self,
        r: &'static Resource,
        namespace: &str,
        remaining_content: &mut RemainingContent,
    ) {
        let failure = |e: CallError| format!("{}: {e}", r.group_resource());
        let found = match self.list(r, namespace).await {
            Ok(found) if found.is_empty() => return,
            Ok(found) => found,
            Err(e) => return remaining_content.failures.push(failure(e)),
        };
        let undeleted: Vec<&ObjectMeta> = found.iter().filter(|m| !m.is_deleting()).collect();
        for batch in undeleted.chunks(DELETIONS_MAX) {
            let deletions = batch.iter().map(|m| self.delete(r, m));
            let results = join_all(deletions).await;
            let errors = results.into_iter().filter_map(Result::err);
            remaining_content.failures.extend(errors.map(failure));
        }
        // Objects with finalizers and pods in their grace period still exist.
        let remaining = match self.list(r, namespace).await {
            Ok(remaining) if remaining.is_empty() => return,
            Ok(remaining) => remaining,
            Err(e) => return remaining_content.failures.push(failure(e)),
        };
        let resource = format!("{}.{}", r.plural, r.group);
        remaining_content
            .objects_by_resource
            .insert(resource, remaining.len());
        for f in remaining.into_iter().flat_map(|m| m.finalizers) {
            *remaining_content.objects_by_finalizer.entry(f).or_default() += 1;
        }
    }

    async fn delete(
        &self,
        resource: &'static Resource,
        meta: &ObjectMeta,
    ) -> Result<(), CallError> {
        let options = DeleteOptions {
            propagation_policy: Some("Background"),
            ..DeleteOptions::for_uid(&meta.uid)
        };
        match self
            .client
            .delete(resource, &meta.namespace, &meta.name, &options)
            .await
        {
            // A conflict means that the name belongs to another object now, which the next check
            // deletes.
            Err(e) if !e.is_not_found() && !e.is_conflict() => Err(e),
            _ => Ok(()),
        }
    }

    /// The metadata of the objects of a resource.
    async fn list(
        &self,
        resource: &'static Resource,
        namespace: &str,
    ) -> Result<Vec<ObjectMeta>, CallError> {
        let params = ListParams {
            namespace: namespace.to_owned(),
            is_ownership_only: true,
            ..ListParams::default()
        };
        let listed = self.client.list::<OwnershipView>(resource, params);
        // The server does not serve every built-in resource.
        let all = if_exists(listed.await)?.unwrap_or_default();
        Ok(all.into_iter().map(|m| m.metadata).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespaced_resource_is_deleted_in_one_version() {
        let names: Vec<_> = namespaced_resources()
            .map(Resource::group_resource)
            .collect();
        let distinct: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(names.len(), distinct.len());
        assert!(
            names.iter().any(|n| n == "deployments.apps") && !names.iter().any(|n| n == "nodes")
        );
    }

    #[test]
    fn conditions_show_the_remaining_content() {
        let now = Timestamp::from_second(100).expect("in range");
        let remaining_content = RemainingContent {
            objects_by_resource: [("pods.".into(), 2)].into(),
            objects_by_finalizer: [("x/y".into(), 1)].into(),
            ..RemainingContent::default()
        };
        let c = deletion_conditions(&[], &remaining_content, now);
        let message =
            |k: &str| conditions::find(&c, k).map(|c| (c.status.as_str(), c.message.as_str()));
        assert_eq!(
            message("NamespaceContentRemaining"),
            Some((
                "True",
                "Some resources are remaining: pods. has 2 resource instances"
            ))
        );
        let want =
            "Some content in the namespace has finalizers remaining: x/y in 1 resource instances";
        assert_eq!(
            message("NamespaceFinalizersRemaining"),
            Some(("True", want))
        );
        assert_eq!(
            message("NamespaceDeletionContentFailure").map(|c| c.0),
            Some("False")
        );
        let later = deletion_conditions(
            &c,
            &remaining_content,
            Timestamp::from_second(200).expect("in range"),
        );
        assert_eq!(later, c, "nothing changed");
        let unknown = RemainingContent {
            undiscovered_group_versions: vec!["a.b/v1".into()],
            ..RemainingContent::default()
        };
        let unknown = deletion_conditions(&c, &unknown, now);
        let failure = conditions::find(&unknown, "NamespaceDeletionDiscoveryFailure");
        let failure = failure.expect("it is there");
        assert_eq!(failure.reason, "DiscoveryFailed");
        assert!(
            failure
                .message
                .ends_with("stale GroupVersion discovery: a.b/v1")
        );
        let empty = deletion_conditions(&c, &RemainingContent::default(), now);
        let order = |c: &[Condition]| c.iter().map(|c| c.kind.clone()).collect::<Vec<_>>();
        assert_eq!(order(&empty), order(&c), "conditions keep their places");
    }
}
