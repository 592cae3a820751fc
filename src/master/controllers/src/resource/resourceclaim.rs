//! The ResourceClaim controller: creates the ResourceClaims of pods from templates, and deallocates
//! the devices of claims whose pods have terminated. Writes ResourceClaims and the status of pods.

pub mod plan;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_reconcile::devices::{ClaimConsumer, PodResourceClaim, ResourceClaim};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler, WorkQueue,
};

use self::plan::{
    ClaimStep, POD_CLAIM_NAME_ANNOTATION, claim_from_template, is_pod_done, next_claim_write,
};
use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::controller_utils::{add_controller_indexer, controlled_by};
use crate::views::Pod;

const WORKERS: usize = 8;
const FIELD_MANAGER: &str = "resourceclaim-controller";
/// Indexes of pods by the namespace and name of their claims, and of the templates of claims that
/// do not exist yet.
const BY_CLAIM: &str = "resourceClaim";
const BY_TEMPLATE: &str = "resourceClaimTemplate";

/// A ResourceClaimTemplate.
#[view(of = resource_v1::ResourceClaimTemplate)]
struct Template {
    metadata: ObjectMeta,
    spec: Value,
}

kontiki_reconcile::impl_view!(Template);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum QueueKey {
    Pod(ControllerKey),
    Claim(ControllerKey),
}

struct ResourceClaimController {
    pods: CachedClient<Pod>,
    claims: CachedClient<ResourceClaim>,
    templates: Informer<Template>,
    recorder: EventRecorder,
}

fn add_pod_indexer(
    pods: &Informer<Pod>,
    index: &'static str,
    name: fn(&PodResourceClaim) -> Option<&String>,
) {
    pods.add_indexer(index, move |pod| {
        let names = pod.resource_claims().filter_map(name);
        names
            .map(|n| format!("{}/{n}", pod.metadata.namespace))
            .collect()
    });
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let queue: WorkQueue<QueueKey> = WorkQueue::default();
    let pods = context.cached_client::<Pod>(known::pods(), FIELD_MANAGER);
    let claims = context.cached_client::<ResourceClaim>(known::resourceclaims(), FIELD_MANAGER);
    let templates = context.informer::<Template>(known::resourceclaimtemplates());
    add_pod_indexer(&pods, BY_CLAIM, |e| e.resource_claim_name.as_ref());
    add_pod_indexer(&pods, BY_TEMPLATE, |e| {
        e.resource_claim_template_name
            .as_ref()
            .filter(|_| e.needs_claim_creation())
    });
    add_controller_indexer(&claims);
    let (q, c) = (queue.clone(), claims.clone());
    pods.add_event_handler(move |e| {
        let pod = e.object();
        if pod.resource_claims().next().is_none() {
            return;
        }
        if matches!(e, InformerEvent::Deleted(_)) || is_pod_done(pod) {
            for name in pod
                .resource_claims()
                .filter_map(|e| e.resource_claim_name.clone())
            {
                q.add(QueueKey::Claim((pod.metadata.namespace.clone(), name)));
            }
            for claim in controlled_by(&c, &pod.metadata.uid) {
                q.add(QueueKey::Claim(key_of(&claim.metadata)));
            }
        } else {
            q.add(QueueKey::Pod(key_of(&pod.metadata)));
        }
    });
    let (q, p) = (queue.clone(), pods.clone());
    claims.add_event_handler(move |e| {
        let (claim, is_deleted) = (e.object(), matches!(e, InformerEvent::Deleted(_)));
        q.add(QueueKey::Claim(key_of(&claim.metadata)));
        for pod in p.by_index(BY_CLAIM, &claim.metadata.key()) {
            if is_deleted || !pod.node_name.is_empty() && !claim.is_reserved_for(&pod.metadata.uid)
            {
                q.add(QueueKey::Pod(key_of(&pod.metadata)));
            }
        }
    });
    let (q, p) = (queue.clone(), pods.clone());
    templates.add_event_handler(move |e| {
        for pod in p.by_index(BY_TEMPLATE, &e.object().metadata.key()) {
            q.add(QueueKey::Pod(key_of(&pod.metadata)));
        }
    });
    let controller = ResourceClaimController {
        pods,
        claims,
        templates,
        recorder: context.recorder("resource_claim"),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<QueueKey> for ResourceClaimController {
    fn name(&self) -> &'static str {
        "resourceclaim"
    }

    async fn reconcile(&self, queue_key: &QueueKey) -> Result<Action, CallError> {
        tokio::join!(
            self.pods.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.templates.wait_for_sync()
        );
        match queue_key {
            QueueKey::Pod(key) => {
                if let Some(pod) = self.pods.get(&key.0, &key.1).filter(|p| p.is_active()) {
                    self.create_claims(&pod).await?;
                    self.reserve_claims(&pod).await?;
                }
            }
            QueueKey::Claim(key) => self.sync_claim(key).await?,
        }
        Ok(Action::AwaitChange)
    }
}

impl ResourceClaimController {
    /// Creates the missing claims of a pod from their templates, and writes their names into the
    /// pod's status.
    async fn create_claims(&self, pod: &Pod) -> Result<(), CallError> {
        let mut entries = Vec::from_iter(pod.resource_claims().cloned());
        for entry in entries.iter_mut().filter(|e| e.is_from_template()) {
            let is_usable = |name: &String| {
                let claim = self.claims.get(&pod.metadata.namespace, name);
                claim.is_some_and(|c| entry.check_owner(&pod.metadata, &c.metadata).is_ok())
            };
            // `has_status`: the pod's `status.resourceClaimStatuses` lists the entry. Without a
            // name there, it needs no claim.
            if entry.has_status && entry.resource_claim_name.as_ref().is_none_or(is_usable) {
                continue;
            }
            if let Some(name) = self.find_or_create(pod, entry).await? {
                (entry.resource_claim_name, entry.has_status) = (Some(name), true);
            }
        }
        if entries.iter().ne(pod.resource_claims()) {
            let statuses = entries.iter().filter(|e| e.has_status).map(|e| {
                model!(core_v1::PodResourceClaimStatus, {
                    "name": e.name, "resourceClaimName"?: e.resource_claim_name,
                })
            });
            let status =
                model!(core_v1::PodStatus, {"resourceClaimStatuses": statuses.collect::<Vec<_>>()});
            self.pods.patch_status(pod, &status).await?;
        }
        Ok(())
    }

    /// Finds or creates the claim for an entry of `spec.resourceClaims`, and returns its name.
    /// `None` while the template does not exist.
    async fn find_or_create(
        &self,
        pod: &Pod,
        entry: &PodResourceClaim,
    ) -> Result<Option<String>, CallError> {
        let m = &pod.metadata;
        // An earlier attempt may have created the claim without writing the pod's status.
        let owned = controlled_by(&self.claims, &m.uid);
        let is_for_entry = |c: &ObjectMeta| {
            c.namespace == m.namespace
                && c.annotations.get(POD_CLAIM_NAME_ANNOTATION) == Some(&entry.name)
        };
        if let Some(claim) = owned.iter().find(|c| is_for_entry(&c.metadata)) {
            return Ok(Some(claim.metadata.name.clone()));
        }
        let report_failure = |why: String| {
            let text = format!("PodResourceClaim {}: {why}", entry.name);
            let pod_ref = ObjectRef::new(known::pods(), m);
            self.recorder
                .warning(pod_ref, "FailedResourceClaimCreation", text);
        };
        let name = entry
            .resource_claim_template_name
            .as_deref()
            .unwrap_or_default();
        let Some(template) = self.templates.get(&m.namespace, name) else {
            report_failure(format!(
                "resource claim template {name:?}: resourceclaimtemplate.resource.k8s.io {name:?} not found"
            ));
            return Ok(None);
        };
        let claim = claim_from_template(m, &entry.name, &template.spec);
        let created = self.claims.create(&m.namespace, &claim).await;
        let created =
            created.inspect_err(|e| report_failure(format!("create ResourceClaim: {e}")))?;
        Ok(Some(kontiki_api::object::name(&created).to_owned()))
    }

    /// Reserves allocated claims for a pod that was assigned to its node without the scheduler.
    async fn reserve_claims(&self, pod: &Pod) -> Result<(), CallError> {
        let m = &pod.metadata;
        for entry in pod.resource_claims().filter(|_| !pod.node_name.is_empty()) {
            let name = entry.resource_claim_name.as_ref();
            let Some(claim) = name.and_then(|n| self.claims.get(&m.namespace, n)) else {
                continue;
            };
            if claim.status.allocation.is_some()
                && !claim.metadata.is_deleting()
                && !claim.is_reserved_for(&m.uid)
                && claim.can_be_reserved()
                && entry.check_owner(m, &claim.metadata).is_ok()
            {
                let status = model!(resource_v1::ResourceClaimStatus, {
                    "reservedFor": claim.consumers_including_pod(m),
                });
                self.claims.patch_status(&claim, &status).await?;
            }
        }
        Ok(())
    }

    async fn remove_finalizer(&self, claim: &ResourceClaim) -> Result<(), CallError> {
        let patch = plan::remove_finalizer_patch(claim);
        self.claims.patch(claim, patch).await
    }

    /// Whether a consumer may still use a claim. A missing pod is confirmed with the API, because
    /// the informer may not show it yet.
    async fn is_in_use_by(
        &self,
        namespace: &str,
        consumer: &ClaimConsumer,
    ) -> Result<bool, CallError> {
        if !consumer.is_pod() {
            return Ok(true);
        }
        let cached_pod = self.pods.get(namespace, &consumer.name);
        if let Some(pod) = cached_pod.filter(|p| p.metadata.uid == consumer.uid) {
            return Ok(!is_pod_done(&pod));
        }
        let pod = self.pods.fetch(namespace, &consumer.name).await?;
        Ok(pod.is_some_and(|pod| pod.metadata.uid == consumer.uid && !is_pod_done(&pod)))
    }

    async fn sync_claim(&self, key: &ControllerKey) -> Result<(), CallError> {
        let Some(claim) = self.claims.get(&key.0, &key.1) else {
            return Ok(());
        };
        let mut remaining = Vec::new();
        for consumer in &claim.status.reserved_for {
            if self.is_in_use_by(&key.0, consumer).await? {
                remaining.push(consumer.clone());
            }
        }
        let owner = claim
            .metadata
            .controller()
            .filter(|o| o.api_version == "v1" && o.kind == "Pod");
        let owner = owner.and_then(|o| {
            self.pods
                .get(&key.0, &o.name)
                .filter(|p| p.metadata.uid == o.uid)
        });
        // The watch event of each write triggers the next step.
        match next_claim_write(&claim, remaining, owner.as_deref()) {
            None => {}
            Some(ClaimStep::KeepConsumers(remaining)) => {
                let remaining = Some(remaining).filter(|r| !r.is_empty());
                let status = model!(resource_v1::ResourceClaimStatus, {"reservedFor": remaining});
                self.claims.patch_status(&claim, &status).await?;
            }
            Some(ClaimStep::Deallocate) => {
                let patch = model!(resource_v1::ResourceClaim, {
                    "status": {"allocation": null, "reservedFor": null, "devices": null},
                });
                let written = self.claims.patch_subresource(&claim, "status", patch);
                let written: Option<ResourceClaim> = written
                    .await?
                    .and_then(|w| kontiki_json::from_value(w).ok());
                if let Some(claim) = written {
                    self.remove_finalizer(&claim).await?;
                }
            }
            Some(ClaimStep::RemoveFinalizer) => self.remove_finalizer(&claim).await?,
            Some(ClaimStep::Delete) => self.claims.delete_if_same_uid(&claim).await?,
        }
        Ok(())
    }
}
