//! The resource quota controller: counts the usage of the objects in a namespace, and writes it to
//! the status of its ResourceQuotas.
//!
//! The API server charges quotas when objects are created. This controller recounts when a quota is
//! new or its spec changes, and when objects are deleted.

mod known_usage;

use std::collections::HashMap;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::{Quantity, Resource, model};
use kontiki_json::Value;
use kontiki_model::core_v1::{ResourceQuotaSpec, ResourceQuotaStatus};
use kontiki_model::quota::{self, ExtendedResourceUsageInputs};
use kontiki_model::resource_list::{self, ResourceList};
use kontiki_reconcile::{
    Action, CallError, Client, Informer, InformerEvent, ListParams, MetadataEvent, PatchKind,
    Reconciler, WorkQueue, if_exists,
};
use parking_lot::Mutex;

use self::known_usage::KnownUsage;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::controller_utils::ReconcileThrottle;
use crate::custom_resources::{self, CustomResourceDefinition, WatchedVersions};
use crate::monitored_resources::{builtin_resource, monitored_resources};
use crate::views::{Pod, ResourceQuota};
use crate::writes::{replace_map_patch, uid_and_version_precondition};

const WORKERS: usize = 5;
/// How often a quota is recounted without an event: a terminating pod stops counting when its grace
/// period is over.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The delay before a quota with new limits is counted again: objects that were created before the
/// API server knew the limits were not charged.
const RECOUNT_DELAY: Duration = Duration::from_secs(1);

struct ResourceQuotaController {
    resource: &'static Resource,
    client: Client,
    context: ControllerContext,
    definitions: Informer<CustomResourceDefinition>,
    throttle: ReconcileThrottle<ControllerKey>,
    known_usage: Mutex<HashMap<ControllerKey, KnownUsage>>,
}

/// The resources that quotas support, each in one version.
fn counted_resources(definitions: &Informer<CustomResourceDefinition>) -> Vec<&'static Resource> {
    let definitions = definitions.list();
    let custom = definitions
        .iter()
        .filter_map(|d| d.served_version_resources().first().copied());
    let all = monitored_resources().chain(custom);
    all.filter(|r| quota::is_supported_resource(r)).collect()
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("", "v1", "resourcequotas");
    let quotas = context.informer::<ResourceQuota>(resource);
    let definitions = custom_resources::crd_informer(context);
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let (q, crds) = (queue.clone(), definitions.clone());
    quotas.add_event_handler(move |e| {
        // A change of the status by the API server is a charge, after which the quota needs no
        // recount.
        let is_charged_by_server =
            matches!(e, InformerEvent::Updated { old, new } if old.spec == new.spec && is_status_complete(new, &crds));
        if !is_charged_by_server {
            q.add(key_of(&e.object().metadata));
        }
    });
    let pods = context.informer::<Pod>(known::pods());
    let (q, quota_cache) = (queue.clone(), quotas.clone());
    pods.add_event_handler(move |e| {
        let changed = match e {
            InformerEvent::Added(_) => false,
            InformerEvent::Updated { old, new } => old.quota_usage_hash != new.quota_usage_hash,
            InformerEvent::Deleted(_) => true,
        };
        if changed {
            enqueue_quotas(
                &q,
                &quota_cache,
                known::pods(),
                &e.object().metadata.namespace,
            );
        }
    });
    // The built-in resources whose objects can own or be owned, in one version each.
    let resources = monitored_resources();
    for r in
        resources.filter(|r| quota::is_supported_resource(r) && !std::ptr::eq(*r, known::pods()))
    {
        recount_on_changes(context, r, &queue, &quotas);
    }
    let (q, quota_cache, cx) = (queue.clone(), quotas.clone(), context.clone());
    let watched = WatchedVersions::default();
    definitions.add_event_handler(move |e| {
        let resources = e.object().served_version_resources();
        let Some(r) = resources
            .first()
            .filter(|r| quota::is_supported_resource(r))
        else {
            return;
        };
        // The informer stays when the definition is deleted, and is empty then. A watch starts if
        // the custom resource has none yet, or if its watched version is no longer served.
        if let Some(r) = watched.choose_new_version_to_watch(&resources) {
            recount_on_changes(&cx, r, &q, &quota_cache);
        }
        for quota in quota_cache
            .list()
            .iter()
            .filter(|quota| limits_resource(quota, r))
        {
            q.add(key_of(&quota.metadata));
        }
    });
    let controller = ResourceQuotaController {
        resource,
        client: context.client_with_field_manager("resourcequota-controller"),
        context: context.clone(),
        definitions,
        throttle: ReconcileThrottle::default(),
        known_usage: Mutex::default(),
    };
    context.run(&queue, WORKERS, controller);
}

/// Whether the objects of a resource use quota beyond their count, such as CPU or storage. Such
/// usage can change after creation.
fn has_usage_beyond_count(resource: &Resource) -> bool {
    matches!(
        (resource.group, resource.plural),
        ("", "pods" | "services" | "persistentvolumeclaims")
            | ("resource.k8s.io", "resourceclaims")
    )
}

/// Recounts the quotas that limit a resource when its objects are deleted.
fn recount_on_changes(
    context: &ControllerContext,
    resource: &'static Resource,
    queue: &WorkQueue<ControllerKey>,
    quotas: &Informer<ResourceQuota>,
) {
    let (q, quota_cache) = (queue.clone(), quotas.clone());
    let usage_can_change = has_usage_beyond_count(resource);
    let handler = move |event: MetadataEvent<'_>| match event {
        MetadataEvent::Updated(_) if !usage_can_change => {}
        MetadataEvent::Added(_) => {}
        MetadataEvent::Updated(object) | MetadataEvent::Deleted(object) => {
            enqueue_quotas(&q, &quota_cache, resource, &object.namespace);
        }
    };
    let informer = context.informers.metadata(resource);
    informer.add_metadata_handler(context.tasks.token(), Box::new(handler));
}

/// Whether a quota limits a resource.
fn limits_resource(quota: &ResourceQuota, resource: &Resource) -> bool {
    let mut names = ResourceQuotaSpec::of(&quota.spec).hard().keys();
    names.any(|name| quota::limit_applies_to_resource(resource, name))
}

/// Enqueues the quotas of a namespace that limit a resource.
fn enqueue_quotas(
    queue: &WorkQueue<ControllerKey>,
    quotas: &Informer<ResourceQuota>,
    resource: &Resource,
    namespace: &str,
) {
    for q in quotas.in_namespace(namespace) {
        if limits_resource(&q, resource) {
            queue.add(key_of(&q.metadata));
        }
    }
}

/// Whether the status has the limits of the spec, and a usage for each of them.
fn is_status_complete(q: &ResourceQuota, definitions: &Informer<CustomResourceDefinition>) -> bool {
    let hard = ResourceQuotaSpec::of(&q.spec).hard().amounts();
    let status_hard = ResourceQuotaStatus::of(&q.status).hard().amounts();
    let used = ResourceQuotaStatus::of(&q.status).used().amounts();
    let mut missing = hard.keys().filter(|n| !used.contains_key(*n)).peekable();
    if hard != status_hard || missing.peek().is_none() {
        return hard == status_hard;
    }
    let resources = counted_resources(definitions);
    !missing.any(|n| {
        resources
            .iter()
            .any(|r| quota::limit_applies_to_resource(r, n))
    })
}

#[async_trait]
impl Reconciler<ControllerKey> for ResourceQuotaController {
    fn name(&self) -> &'static str {
        "resourcequota"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        // The quota is read before the objects: if one is created in the meantime, the API server
        // changes the quota, and the patch below conflicts.
        let quota: Option<ResourceQuota> =
            self.client.get_opt(self.resource, &key.0, &key.1).await?;
        let mut known = self.known_usage.lock().remove(key).unwrap_or_default();
        let Some(quota) = quota else {
            return Ok(Action::AwaitChange);
        };
        let hard = ResourceQuotaSpec::of(&quota.spec).hard().amounts();
        let mut used = ResourceQuotaStatus::of(&quota.status).used().amounts();
        used.retain(|name, _| hard.contains_key(name));
        let (counted, objects, failure) = self.calculate_usage(&quota, &hard, &mut known).await?;
        self.known_usage.lock().insert(key.clone(), known);
        used.extend(counted);
        // After a count of many objects, the next count of this quota is delayed in proportion to
        // their number.
        self.throttle.delay_next_reconcile(key, objects);
        let old = ResourceQuotaStatus::of(&quota.status);
        let is_new = old.hard().amounts() != hard || !old.hard().is_set();
        if is_new || old.used().amounts() != used {
            let status = model!(core_v1::ResourceQuotaStatus, {
                "hard": replace_map_patch(old.hard().keys(), resource_list::to_json(&hard)),
                "used": replace_map_patch(old.used().keys(), resource_list::to_json(&used)),
            });
            let patch = model!(core_v1::ResourceQuota, {
                "metadata": uid_and_version_precondition(&quota.metadata), "status": status,
            });
            let quota_key = (key.0.as_str(), key.1.as_str());
            let written =
                self.client
                    .patch(self.resource, quota_key, "status", PatchKind::Merge, &patch);
            if if_exists(written.await)?.is_none() {
                return Ok(Action::AwaitChange);
            }
        }
        failure.map_or(Ok(()), Err)?;
        Ok(Action::RequeueAfter(if is_new {
            RECOUNT_DELAY
        } else {
            RECOUNT_INTERVAL
        }))
    }
}

impl ResourceQuotaController {
    /// The usage of the objects in the quota's namespace, for the resources that the quota limits,
    /// the number of these objects, and the error of a resource that cannot be listed.
    async fn calculate_usage(
        &self,
        q: &ResourceQuota,
        hard: &ResourceList,
        known: &mut KnownUsage,
    ) -> Result<(ResourceList, usize, Option<CallError>), CallError> {
        known.begin(&q.spec);
        let scopes = quota::scopes(&q.spec);
        let now = self.context.clock.now();
        let (mut used, mut object_count, mut failure) = (ResourceList::new(), 0, None);
        for r in counted_resources(&self.definitions) {
            let tracked: Vec<&String> = hard
                .keys()
                .filter(|n| quota::limit_applies_to_resource(r, n))
                .collect();
            if tracked.is_empty() {
                continue;
            }
            for name in &tracked {
                used.entry((*name).clone()).or_insert(Quantity::ZERO);
            }
            let params = ListParams {
                namespace: q.metadata.namespace.clone(),
                ..ListParams::default()
            };
            if !has_usage_beyond_count(r) {
                let params = ListParams {
                    is_ownership_only: true,
                    ..params
                };
                // Objects of this resource never match a scope.
                let mut n = 0;
                if scopes.is_empty()
                    && let Err(e) = if_exists(self.client.visit(r, params, &mut |_| n += 1).await)
                {
                    // As upstream, the other limits hold while this one has no usage.
                    used.retain(|name, _| !tracked.contains(&name));
                    failure = Some(e);
                    continue;
                }
                object_count += n;
                let n = Quantity::from_units(i64::try_from(n).unwrap_or(i64::MAX));
                used.extend(tracked.into_iter().map(|name| (name.clone(), n)));
                continue;
            }
            let has_extended = tracked.iter().any(|n| quota::is_extended_request(n));
            let devices = if has_extended && r.plural == "resourceclaims" {
                Some(self.extended_devices(r, &params).await?)
            } else {
                None
            };
            let usage_of = |object: &[u8]| {
                let object: Value = serde_json::from_slice(object).unwrap_or_default();
                let mut usage = ResourceList::new();
                if quota::matches_scopes(r, &object, &scopes) {
                    usage = quota::usage(r, &object, now);
                    usage.extend(devices.iter().flat_map(|d| d.usage(&object, now)));
                }
                // The usage of a terminating pod ends with its grace period.
                let is_deleting = kontiki_model::metadata(&object)
                    .deletion_timestamp()
                    .is_set();
                (usage, devices.is_none() && !is_deleting)
            };
            let mut count = |object: &[u8]| {
                object_count += 1;
                known.add(&mut used, &tracked, object, || usage_of(object));
            };
            if_exists(self.client.visit(r, params, &mut count).await)?;
        }
        Ok((used, object_count, failure))
    }

    /// Reads the objects that decide which extended resources the ResourceClaims of a namespace
    /// use.
    async fn extended_devices(
        &self,
        claims: &'static Resource,
        in_namespace: &ListParams,
    ) -> Result<ExtendedResourceUsageInputs, CallError> {
        let mut claims = self.list(claims, in_namespace.clone()).await?;
        claims.retain(|c| quota::owner_of_extended_resource_claim(c).is_some());
        let mut pods = Vec::new();
        if !claims.is_empty() {
            pods = self.list(known::pods(), in_namespace.clone()).await?;
        }
        Ok(ExtendedResourceUsageInputs {
            classes: self
                .list(known::deviceclasses(), ListParams::default())
                .await?,
            claims,
            pods,
        })
    }

    /// Lists the objects of a resource; empty if the resource is not served.
    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<Vec<Value>, CallError> {
        Ok(if_exists(self.client.list(resource, params).await)?.unwrap_or_default())
    }
}
