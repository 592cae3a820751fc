//! The verb `create`: admits, validates and stores a new object (upstream's `createHandler`,
//! `rest.BeforeCreate`, `Store.Create`).

use std::sync::Arc;

use kontiki_api::{ApiError, Reason, names, object};
use kontiki_json::Value;

use super::write::{MUST_NOT_EXIST, WriteOutcome};
use super::{
    CONFLICT_RETRIES_MAX, Engine, RequestContext, TargetObject, WriteResult, metadata,
    object_modified, parse_resource_version, validate_without_blocking_others,
};
use crate::admission::{AdmissionOperation, AdmissionRequest};
use crate::engine::managed_fields::{self, ManagedWrite};
use crate::kinds::kind::Kind;
use crate::storage::cache::Entry;

/// The maximum number of names that are tried for a `generateName`.
const GENERATE_NAME_TRIES_MAX: usize = 8;

impl Engine {
    /// Creates an object, which the caller has decoded, checked and defaulted.
    pub(crate) async fn create(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        mut new: Value,
        call: &RequestContext<'_>,
    ) -> Result<WriteResult, ApiError> {
        let now = object::time_text(self.now());
        Self::prepare_metadata(kind, namespace, &mut new, call, &now)?;
        let meta = kontiki_model::metadata(&new);
        let generates_name = meta.name().is_empty() && !meta.generate_name().is_empty();
        let mut tries = if generates_name {
            GENERATE_NAME_TRIES_MAX
        } else {
            1
        };
        loop {
            tries -= 1;
            match self
                .store_with_retries(kind, namespace, &new, call, &now)
                .await
            {
                Err(e) if e.reason() == Reason::AlreadyExists && tries > 0 => {}
                other => return other,
            }
        }
    }

    /// Creates the result of an apply, whose managed fields are complete.
    pub(super) async fn create_from_apply(
        &self,
        target: TargetObject<'_>,
        object: Value,
        call: &RequestContext<'_>,
    ) -> Result<WriteResult, ApiError> {
        let now = object::time_text(self.now());
        self.store_with_retries(target.kind, target.namespace, &object, call, &now)
            .await
    }

    /// Sets the metadata of a new object, which may be one that is not stored, such as a review.
    ///
    /// # Errors
    /// The object names another namespace.
    pub(crate) fn prepare_metadata(
        kind: &Kind,
        namespace: &str,
        object: &mut Value,
        call: &RequestContext<'_>,
        now: &str,
    ) -> Result<(), ApiError> {
        ensure_request_namespace(object, kind, namespace)?;
        metadata::remove_system_fields(object);
        metadata::remove_duplicate_owners(object, call);
        let write = ManagedWrite {
            manager: &call.options.field_manager,
            subresource: "",
            time: now,
        };
        managed_fields::on_write(kind, None, object, write, &[]);
        Ok(())
    }

    /// Stores a new object. Admission and validation run again if a precondition of the transaction
    /// fails.
    async fn store_with_retries(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        object: &Value,
        call: &RequestContext<'_>,
        now: &str,
    ) -> Result<WriteResult, ApiError> {
        let _service_lock = self.lock_service_allocations(kind).await;
        let mut has_caught_up = false;
        for _ in 0..CONFLICT_RETRIES_MAX {
            let applied_before = self.store.applied_revision().0;
            match self
                .try_store(kind, namespace, object.clone(), call, now)
                .await
            {
                Ok(Some(written)) => return Ok(written),
                Ok(None) => drop(self.wait_for_read_index().await?),
                // The rejection may be based on a stale cache.
                Err(e)
                    if !has_caught_up
                        && may_be_due_to_stale_cache(&e)
                        && !call.is_refused_by_webhook() =>
                {
                    if self.wait_for_read_index().await? == applied_before {
                        return Err(e);
                    }
                    has_caught_up = true;
                }
                Err(e) => return Err(e),
            }
        }
        Err(object_modified(kind.resource, object::name(object)))
    }

    /// Admits, validates and stores the object once. Returns `None` if a precondition of the
    /// transaction failed.
    async fn try_store(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        new: Value,
        call: &RequestContext<'_>,
        now: &str,
    ) -> Result<Option<WriteResult>, ApiError> {
        let cx = self.strategy_context(namespace, "", call, now);
        let name = object::name(&new).to_owned();
        let mut request = AdmissionRequest {
            name: &name,
            object: Some(new),
            ..call.admission_request(AdmissionOperation::Create, kind, namespace)
        };
        let admitted = self.admit(&mut request, call).await?;
        let mut new = request.object.take().unwrap_or_default();
        if admitted.is_mutated_by_admission {
            ensure_request_namespace(&mut new, kind, namespace)?;
            metadata::remove_duplicate_owners(&mut new, call);
        }
        // The name is generated only now, because a webhook may set the name or change
        // `generateName`.
        let name_prefix = object::text(&new, &["metadata", "generateName"]).to_owned();
        if object::name(&new).is_empty() && !name_prefix.is_empty() {
            metadata::get_mut(&mut new).insert("name".into(), names::generate(&name_prefix).into());
        }
        let name = object::name(&new).to_owned();
        request.name = &name;
        metadata::set_system_fields(&mut new, kind, now);
        call.warn(kind.drop_disabled_fields(&mut new, &Value::Null));
        kind.strategy.prepare_for_create(&cx, &mut new);
        // `begin_create` allocates values such as cluster IPs.
        let mut errors = kind.strategy.begin_create(&cx, &mut new);
        if errors.is_empty() {
            errors = metadata::validate(&new, kind);
            errors.extend(validate_without_blocking_others(kind, || {
                kind.strategy.validate(&cx, &new)
            }));
            let disabled = kontiki_registry::disabled_value_errors;
            errors.extend(disabled(kind.resource, cx.version, &new));
        }
        if !errors.is_empty() {
            let (group, kind) = (kind.storage_resource.group, kind.resource.kind);
            return Err(ApiError::invalid(group, kind, &name, &errors));
        }
        request.object = Some(new);
        let validated = self.validate(&request, call).await?;
        let mut new = request.object.take().unwrap_or_default();
        call.add_object_warnings(kind, "", &new, None);
        // Upstream checks the version in its storage, which a dry run does not reach.
        if !call.options.dry_run {
            if parse_resource_version(&new).is_ok_and(|revision| revision > 0) {
                return Err(ApiError::new(
                    Reason::Unknown,
                    "resourceVersion should not be set on objects to be created",
                ));
            }
            metadata::get_mut(&mut new).remove("resourceVersion");
        }
        if kind.crd_converter.is_some() && new.get("status").is_none() {
            // The strategy has removed the status, also a defaulted one. Upstream restores that
            // whenever it reads the object.
            kind.strategy.default(&mut new);
        }
        let exists = || {
            let mut error = ApiError::already_exists(kind.resource, &name);
            // Another generated name may be free.
            error.0.retry_after_seconds = u32::from(!name_prefix.is_empty());
            error
        };
        if call.options.dry_run {
            if kind.cache.get(namespace, &name).is_some() {
                return Err(exists());
            }
            let new = self.converter.through_storage(kind, new).await?;
            let object = new.to_vec().into();
            return Ok(Some(WriteResult {
                object,
                created: true,
            }));
        }
        let target = TargetObject {
            kind,
            namespace,
            name: &name,
        };
        let extras = admitted.merge(validated);
        match self.put(target, &new, MUST_NOT_EXIST, extras, call).await? {
            WriteOutcome::Written(object) => Ok(Some(WriteResult {
                object,
                created: true,
            })),
            WriteOutcome::PreconditionFailed => Ok(None),
            WriteOutcome::Conflict => {
                let mut e = exists();
                let deleting =
                    |e: Arc<Entry>| kontiki_model::metadata(&e.decode_resident()).is_deleting();
                if kind.cache.get(namespace, &name).is_some_and(deleting) {
                    e.0.message = format!("object is being deleted: {}", e.0.message);
                }
                Err(e)
            }
        }
    }
}

/// Whether an error may come from a stale cache. Conflicts come from the store itself.
fn may_be_due_to_stale_cache(e: &ApiError) -> bool {
    (400..500).contains(&e.code())
        && !matches!(
            e.reason(),
            Reason::TooManyRequests | Reason::AlreadyExists | Reason::Conflict
        )
}

/// Sets the namespace of the request in the object, which may leave it out but not name another.
pub(crate) fn ensure_request_namespace(
    object: &mut Value,
    kind: &Kind,
    namespace: &str,
) -> Result<(), ApiError> {
    let meta = metadata::get_mut(object);
    let object_namespace = meta
        .get("namespace")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if !kind.resource.namespaced {
        meta.remove("namespace");
    } else if object_namespace.is_empty() {
        meta.insert("namespace".into(), namespace.into());
    } else if object_namespace != namespace {
        return Err(ApiError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}
