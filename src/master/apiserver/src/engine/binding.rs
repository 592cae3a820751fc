//! The `binding` subresource: sets a pod's `spec.nodeName` and its `PodScheduled` condition in the
//! store.

use std::sync::Arc;

use kontiki_api::{ApiError, Reason, object};
use kontiki_json::{Value, json};
use kontiki_model::Report;
use kontiki_model::core_v1::{Binding, Pod};

use super::{Engine, RequestContext, TargetObject, metadata, object_modified};
use crate::kinds::kind::Kind;

impl Engine {
    /// Binds a pod to the node that the `Binding` names. `sent_to` is the resource and the
    /// subresource of the request: `pods` and `binding`, or `bindings` and none.
    pub(crate) async fn bind(
        &self,
        sent_to: (&Arc<Kind>, &str),
        pod: TargetObject<'_>,
        binding: &Value,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        if object::name(binding) != pod.name {
            let why = "name in URL does not match name in Binding object";
            return Err(ApiError::bad_request(why));
        }
        let admitted = self
            .admit_subresource(
                TargetObject {
                    kind: sent_to.0,
                    ..pod
                },
                sent_to.1,
                binding,
                call,
            )
            .await?;
        let sent = Binding::of(&admitted).metadata();
        let target = Binding::of(&admitted).target();
        let mut errors = Vec::new();
        if !matches!(target.kind().get(), "" | "Node") {
            errors.not_supported(target.kind(), &["Node", "<empty>"]);
        }
        if target.name().is_empty() {
            errors.required(target.name(), "");
        } else {
            let why = kontiki_api::names::dns1123_subdomain_errors(target.name().get());
            errors.invalid_each(target.name(), why);
        }
        if !errors.is_empty() {
            // Upstream returns 500 here.
            let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
            return Err(ApiError::new(Reason::Unknown, messages.join(", ")));
        }
        let (uid, revision) = (sent.uid().get(), sent.resource_version().get());
        let now = object::time_text(self.now());
        let conflict = |why: String| {
            let mut e = ApiError::conflict(pod.kind.resource, pod.name, &why);
            e.0.message = format!(
                "Operation cannot be fulfilled on pods/binding {:?}: {why}",
                pod.name
            );
            e.0.kind = "pods/binding".into();
            e
        };
        let mut build_new = |old: &Value| {
            if (!uid.is_empty() && uid != object::uid(old))
                || (!revision.is_empty()
                    && revision != Pod::of(old).metadata().resource_version().get())
            {
                return Err(conflict(
                    "the pod has changed since it was scheduled".into(),
                ));
            }
            if Pod::of(old).metadata().is_deleting() {
                return Err(conflict(format!(
                    "pod {} is being deleted, cannot be assigned to a host",
                    pod.name
                )));
            }
            let current = Pod::of(old).spec().node_name().get();
            if !current.is_empty() {
                return Err(conflict(format!(
                    "pod {} is already assigned to node {current:?}",
                    pod.name
                )));
            }
            if !Pod::of(old).spec().scheduling_gates().is_empty() {
                return Err(conflict(format!(
                    "pod {} has non-empty .spec.schedulingGates",
                    pod.name
                )));
            }
            let mut new = old.clone();
            let mut bound = Pod::of_mut(&mut new);
            bound.spec().node_name().copy_from(target.name());
            for (key, value) in sent.annotations().iter() {
                bound.metadata().annotations().insert(key, value.get());
            }
            for (key, value) in sent.labels().iter() {
                bound.metadata().labels().insert(key, value.get());
            }
            bound.status().nominated_node_name().remove();
            bound.set_condition(json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": now}));
            Ok(new)
        };
        self.update_without_validation(pod, call, &mut build_new)
            .await
    }

    /// Stores a change that the engine makes itself, without the checks of the strategy.
    async fn update_without_validation(
        &self,
        target: TargetObject<'_>,
        call: &RequestContext<'_>,
        build_new: &mut (dyn FnMut(&Value) -> Result<Value, ApiError> + Send),
    ) -> Result<(), ApiError> {
        for _ in 0..super::CONFLICT_RETRIES_MAX {
            let entry = self.get_cached_syncing_on_miss(target).await?;
            let modified = build_new(&entry.decode());
            if (modified.is_err() || call.options.dry_run)
                && !self.is_latest(target, &entry).await?
            {
                continue;
            }
            let mut new = modified?;
            metadata::get_mut(&mut new).remove("resourceVersion");
            if call.options.dry_run
                || self
                    .put_if_revision_matches(target, &new, entry.revision, call)
                    .await?
                    .is_some()
            {
                return Ok(());
            }
            self.wait_for_read_index().await?;
        }
        Err(object_modified(target.kind.resource, target.name))
    }
}
