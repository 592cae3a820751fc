//! The verb `update`: admits, validates and stores a new version of an object or subresource,
//! retrying on conflicts (upstream's `Store.Update` and `GuaranteedUpdate`).

pub(super) mod scale;
mod stored_form;
// Tolerates the errors that the stored object already has.
mod validation;

use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, Reason, object};
use kontiki_json::Value;
use kontiki_model::core_v1::Namespace;

use super::versions::ManagerVersions;
use super::write::ExtraTxnParts;
use super::{
    CONFLICT_RETRIES_MAX, Engine, RequestContext, TargetObject, WritablePart, WriteResult, create,
    metadata, object_modified, parse_resource_version,
};
use crate::admission::{AdmissionOperation, AdmissionRequest};
use crate::engine::managed_fields;

/// The kind of request that produced the new object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpdateSource {
    /// The client sent the whole object.
    Replace,
    /// A patch was applied to the stored object.
    Patch,
    /// The client sent a configuration for server-side apply, which takes the place of the new
    /// object until it is merged into the stored one.
    Apply,
    /// The client wrote the `Scale` of the object; the managed fields are already complete.
    Scale,
}

/// The write that an update requires.
enum UpdatePlan {
    Unchanged(Value),
    Put(Value, ExtraTxnParts),
    /// The object is being deleted, and this update removes its last finalizer.
    Remove(Value),
}

impl Engine {
    /// Replaces an object or a part of it. `new` is decoded, checked and defaulted.
    pub(crate) async fn update(
        &self,
        target: TargetObject<'_>,
        part: WritablePart,
        new: Value,
        call: &RequestContext<'_>,
    ) -> Result<WriteResult, ApiError> {
        check_name(&new, target)?;
        if target.kind.options.allow_create_on_update && part == WritablePart::Object {
            match self.get_cached_syncing_on_miss(target).await {
                Err(e) if e.is_not_found() => {
                    // An object with a uid is meant for one that is gone.
                    check_uid(&new, &Value::Null, target)?;
                    self.authorize_creation(target, call).await?;
                    let mut to_create = new.clone();
                    metadata::get_mut(&mut to_create).remove("resourceVersion");
                    match self
                        .create(target.kind, target.namespace, to_create, call)
                        .await
                    {
                        // Another client has created it meanwhile.
                        Err(e) if e.reason() == Reason::AlreadyExists => {}
                        other => return other,
                    }
                }
                other => drop(other?),
            }
        }
        let mut build_new = |_: &Value| Ok(new.clone());
        self.guaranteed_update(target, part, call, UpdateSource::Replace, &mut build_new)
            .await
    }

    /// Computes a new object from the stored one and writes it. Retries both steps if another
    /// client writes in between.
    pub(super) async fn guaranteed_update(
        &self,
        target: TargetObject<'_>,
        part: WritablePart,
        call: &RequestContext<'_>,
        source: UpdateSource,
        build_new: &mut (dyn FnMut(&Value) -> Result<Value, ApiError> + Send),
    ) -> Result<WriteResult, ApiError> {
        let _service_lock = self.lock_service_allocations(target.kind).await;
        let mut is_retried = false;
        for _ in 0..CONFLICT_RETRIES_MAX {
            let applied_before = self.store.applied_revision();
            let entry = self.get_cached_syncing_on_miss(target).await?;
            let old = entry.read()?;
            let plan = match build_new(&old) {
                Ok(new) => {
                    self.plan_update(target, part, call, source, &old, new)
                        .await
                }
                Err(e) => Err(e),
            };
            let writes = matches!(plan, Ok(UpdatePlan::Put(..) | UpdatePlan::Remove(_)));
            if (!writes || call.options.dry_run) && !self.is_latest(target, &entry).await? {
                continue;
            }
            // The rejection may be based on stale cached objects.
            let may_be_outdated = !is_retried && !call.is_refused_by_webhook();
            if plan.is_err() && may_be_outdated && self.store.applied_revision() > applied_before {
                is_retried = true;
                continue;
            }
            let (revision, dry_run) = (entry.revision, call.options.dry_run);
            let put = |new: Value, extras| async move {
                let written = self.put(target, &new, revision, extras, call).await?;
                Ok::<_, ApiError>(written.into_written())
            };
            let written = match plan? {
                UpdatePlan::Unchanged(new) => {
                    if dry_run || !self.needs_storage_migration(target, &new).await? {
                        Some(entry.bytes()?)
                    } else {
                        put(new, ExtraTxnParts::default()).await?
                    }
                }
                UpdatePlan::Put(new, _) | UpdatePlan::Remove(new) if dry_run => {
                    let new = self.converter.through_storage(target.kind, new).await?;
                    Some(encode_with_resource_version(new, revision))
                }
                UpdatePlan::Put(new, extras) => put(new, extras).await?,
                UpdatePlan::Remove(new) => {
                    let removed = self.remove_if_unchanged(target, revision, call).await?;
                    removed.map(|_| encode_with_resource_version(new, revision))
                }
            };
            if let Some(object) = written {
                return Ok(WriteResult {
                    object,
                    created: false,
                });
            }
            // The write met a conflict or a failed precondition: the cache catches up before the
            // next attempt.
            self.wait_for_read_index().await?;
        }
        Err(object_modified(target.kind.resource, target.name))
    }

    async fn plan_update(
        &self,
        target: TargetObject<'_>,
        part: WritablePart,
        call: &RequestContext<'_>,
        source: UpdateSource,
        stored: &Value,
        mut new: Value,
    ) -> Result<UpdatePlan, ApiError> {
        let kind = target.kind;
        if source == UpdateSource::Apply {
            new = Box::pin(self.applied(kind, part, Some(stored), &new, call)).await?;
        }
        let changes_spec = !matches!(part, WritablePart::Status | WritablePart::Approval);
        let current = changes_spec.then(|| stored_form::current(kind, stored, &new));
        let current = current.flatten();
        let old = current.as_ref().unwrap_or(stored);
        let now = object::time_text(self.now());
        let cx = self.strategy_context(target.namespace, part.subresource(), call, &now);
        check_name(&new, target)?;
        create::ensure_request_namespace(&mut new, kind, target.namespace)?;
        if matches!(source, UpdateSource::Replace | UpdateSource::Scale) {
            check_uid(&new, old, target)?;
        }
        check_revision(&new, old, target)?;
        // As in upstream, these subresources make the client the manager of whatever it has sent.
        let owns_all_sent_fields = matches!(
            part,
            WritablePart::EphemeralContainers | WritablePart::Resize
        );
        if !owns_all_sent_fields {
            part.reset_other_fields(kind, &mut new, old);
        }
        // As in upstream, the client of a patch becomes a manager of references that it repeats.
        if source != UpdateSource::Patch {
            metadata::remove_duplicate_owners(&mut new, call);
        }
        if matches!(source, UpdateSource::Replace | UpdateSource::Patch) {
            let subresource = part.subresource();
            let versions = ManagerVersions {
                converter: &self.converter,
                kind,
            };
            let versions =
                managed_fields::changes_in_other_versions(&versions, old, &new, subresource).await;
            let write = managed_fields::ManagedWrite {
                manager: &call.options.field_manager,
                subresource,
                time: &now,
            };
            managed_fields::on_write(kind, Some(old), &mut new, write, &versions);
        }
        if source == UpdateSource::Patch {
            metadata::remove_duplicate_owners(&mut new, call);
        }
        if owns_all_sent_fields {
            part.reset_other_fields(kind, &mut new, old);
        }
        metadata::keep_system_fields(&mut new, old);
        let mut request = AdmissionRequest {
            subresource: part.subresource(),
            name: target.name,
            object: Some(new),
            old_object: Some(old),
            ..call.admission_request(AdmissionOperation::Update, kind, target.namespace)
        };
        let admitted = match source {
            UpdateSource::Scale => self.admit_scale(kind, &mut request, call).await?,
            _ => self.admit(&mut request, call).await?,
        };
        let mut new = request.object.take().unwrap_or_default();
        if admitted.is_mutated_by_admission {
            create::ensure_request_namespace(&mut new, kind, target.namespace)?;
            part.reset_other_fields(kind, &mut new, old);
            metadata::keep_system_fields(&mut new, old);
            metadata::remove_duplicate_owners(&mut new, call);
        }
        call.warn(kind.drop_disabled_fields(&mut new, old));
        match part {
            WritablePart::Object | WritablePart::EphemeralContainers => {
                super::writable_part::keep_status(kind, &mut new, old);
                kind.strategy.prepare_for_update(&cx, &mut new, old);
            }
            WritablePart::Status | WritablePart::Approval => {
                // Jobs and ReplicationControllers take default labels from the spec, which the
                // request may have left out.
                let has_labels = |object| !kontiki_model::metadata(object).labels().is_empty();
                if !has_labels(&new) && has_labels(old) {
                    kind.strategy.default(&mut new);
                }
                kind.strategy.prepare_for_status_update(&cx, &mut new, old);
            }
            WritablePart::Finalize | WritablePart::Resize => {}
        }
        if part != WritablePart::Status {
            metadata::update_generation(&mut new, old, kind);
        }
        let errors = validation::added_errors(kind, part, &cx, &new, old);
        if !errors.is_empty() {
            return Err(ApiError::invalid(
                kind.storage_resource.group,
                kind.resource.kind,
                target.name,
                &errors,
            ));
        }
        // With the old resourceVersion, validators and the comparison below see no difference in
        // that field.
        let revision = object::text(old, &["metadata", "resourceVersion"]);
        metadata::get_mut(&mut new).insert("resourceVersion".into(), revision.into());
        kontiki_schema::managed::keep_times_if_unchanged(old, &mut new);
        request.object = Some(new);
        let validated = match source {
            UpdateSource::Scale => ExtraTxnParts::default(),
            _ => self.validate(&request, call).await?,
        };
        let mut new = request.object.take().unwrap_or_default();
        call.add_object_warnings(kind, part.subresource(), &new, Some(old));
        if let Some(current) = &current {
            stored_form::restore(&mut new, current, stored);
        }
        if is_ready_for_removal(&new) {
            return Ok(UpdatePlan::Remove(new));
        }
        if new == *stored {
            return Ok(UpdatePlan::Unchanged(new));
        }
        Ok(UpdatePlan::Put(new, admitted.merge(validated)))
    }
}

/// Whether a deleted object has neither a grace period nor finalizers left.
pub(super) fn is_ready_for_removal(object: &Value) -> bool {
    let (meta, namespace) = (kontiki_model::metadata(object), Namespace::of(object));
    meta.is_deleting()
        && meta.deletion_grace_period_seconds().get() == 0
        && meta.finalizers().is_empty()
        && (namespace.kind().get() != "Namespace" || namespace.spec().finalizers().is_empty())
}

pub(super) fn without_resource_version(v: &Value) -> Value {
    let mut v = v.clone();
    metadata::get_mut(&mut v).remove("resourceVersion");
    v
}

/// Encodes an object that is returned without being stored, with this resourceVersion.
pub(super) fn encode_with_resource_version(mut object: Value, revision: u64) -> bytes::Bytes {
    metadata::get_mut(&mut object).insert("resourceVersion".into(), revision.to_string().into());
    object.to_vec().into()
}

pub(super) fn check_name(object: &Value, target: TargetObject<'_>) -> Result<(), ApiError> {
    let name = object::name(object);
    if name.is_empty() {
        return Err(ApiError::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            target.name
        )));
    }
    if name != target.name {
        return Err(ApiError::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            target.name
        )));
    }
    Ok(())
}

fn check_uid(new: &Value, old: &Value, target: TargetObject<'_>) -> Result<(), ApiError> {
    let (sent_uid, stored_uid) = (object::uid(new), object::uid(old));
    if sent_uid.is_empty() || sent_uid == stored_uid {
        return Ok(());
    }
    let key = format!(
        "{}{}",
        target.kind.cache.prefix(),
        kontiki_storage::keys::namespaced_name(target.namespace, target.name)
    );
    let revision = object::text(old, &["metadata", "resourceVersion"]);
    Err(ApiError::conflict(
        target.kind.resource,
        target.name,
        format!(
            "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: {revision}, AdditionalErrorMsg: \
             Precondition failed: UID in precondition: {sent_uid}, UID in object meta: {stored_uid}"
        ),
    ))
}

fn check_revision(new: &Value, old: &Value, target: TargetObject<'_>) -> Result<(), ApiError> {
    let sent_revision = parse_resource_version(new)?;
    if sent_revision == 0 {
        if target.kind.options.allow_unconditional_update {
            return Ok(());
        }
        let path = Path::new("metadata").child("resourceVersion");
        let e = Error::invalid(&path, 0, "must be specified for an update");
        // Upstream's error names the resource instead of the kind.
        return Err(ApiError::invalid(
            target.kind.resource.group,
            target.kind.resource.plural,
            target.name,
            &[e],
        ));
    }
    if sent_revision == parse_resource_version(old)? {
        return Ok(());
    }
    Err(object_modified(target.kind.resource, target.name))
}
