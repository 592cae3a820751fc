//! The verb `create`: admits, validates and stores a new object (upstream's `createHandler`, `rest.BeforeCreate`, `Store.Create`).

use std::sync::Arc;

use kontiki_api::{ApiError, Reason, names, object};
use serde_json::Value;

use super::write::WriteOutcome;
use super::{
    CONFLICT_RETRIES_MAX, Engine, OBJECT_MODIFIED_MESSAGE, RequestContext, Target, Written,
    metadata, validating,
};
use crate::admission::{AdmissionRequest, Operation};
use crate::cache::Entry;
use crate::kind::Kind;
use crate::managed_fields;

/// The maximum number of names that are tried for a `generateName`.
const GENERATE_NAME_TRIES_MAX: usize = 8;

impl Engine {
    /// Creates an object. `v` is decoded, checked and defaulted.
    pub(crate) async fn create(
        &self,
        kind: &Kind,
        namespace: &str,
        v: Value,
        call: &RequestContext<'_>,
    ) -> Result<Written, ApiError> {
        let generates = object::name(&v).is_empty()
            && !object::text(&v, &["metadata", "generateName"]).is_empty();
        if !generates {
            return self.create_once(kind, namespace, v, call).await;
        }
        let mut tries = 0;
        loop {
            tries += 1;
            match self.create_once(kind, namespace, v.clone(), call).await {
                Err(e)
                    if e.reason() == Reason::AlreadyExists && tries < GENERATE_NAME_TRIES_MAX => {}
                other => return other,
            }
        }
    }

    /// Creates the result of an apply, whose managed fields are complete.
    pub(super) async fn create_applied(
        &self,
        target: Target<'_>,
        object: Value,
        call: &RequestContext<'_>,
    ) -> Result<Written, ApiError> {
        let now = object::time_text(self.now());
        self.store_with_retries(target.kind, target.namespace, &object, call, &now)
            .await
    }

    /// Sets the metadata of an object that is returned but not stored, such as a review.
    ///
    /// # Errors
    /// The object names another namespace.
    pub(crate) fn set_unstored_metadata(
        &self,
        kind: &Kind,
        namespace: &str,
        object: &mut Value,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        let now = object::time_text(self.now());
        ensure_request_namespace(object, kind, namespace)?;
        managed_fields::on_create(kind, object, &call.options.field_manager, &now);
        Ok(())
    }

    async fn create_once(
        &self,
        kind: &Kind,
        namespace: &str,
        mut object: Value,
        call: &RequestContext<'_>,
    ) -> Result<Written, ApiError> {
        let now = object::time_text(self.now());
        ensure_request_namespace(&mut object, kind, namespace)?;
        managed_fields::on_create(kind, &mut object, &call.options.field_manager, &now);
        self.store_with_retries(kind, namespace, &object, call, &now)
            .await
    }

    /// Stores a new object. Admission and validation run again if a precondition of the transaction fails.
    async fn store_with_retries(
        &self,
        kind: &Kind,
        namespace: &str,
        object: &Value,
        call: &RequestContext<'_>,
        now: &str,
    ) -> Result<Written, ApiError> {
        let _service_lock = self.lock_services(kind).await;
        let mut is_latest = false;
        for _ in 0..CONFLICT_RETRIES_MAX {
            let known = self.store.applied_revision().0;
            match self
                .try_store(kind, namespace, object.clone(), call, now)
                .await
            {
                Ok(Some(written)) => return Ok(written),
                Ok(None) => drop(self.catch_up().await?),
                // The rejection may be based on a stale cache.
                Err(e) if !is_latest && is_from_cache(&e) && !call.is_refused_by_webhook() => {
                    if self.catch_up().await? == known {
                        return Err(e);
                    }
                    is_latest = true;
                }
                Err(e) => return Err(e),
            }
        }
        let name = object::name(object);
        Err(ApiError::conflict(
            kind.resource,
            name,
            OBJECT_MODIFIED_MESSAGE,
        ))
    }

    /// `None` if a precondition failed.
    async fn try_store(
        &self,
        kind: &Kind,
        namespace: &str,
        v: Value,
        call: &RequestContext<'_>,
        now: &str,
    ) -> Result<Option<Written>, ApiError> {
        let cx = self.context(namespace, "", call, now);
        let name = object::name(&v).to_owned();
        let mut request = AdmissionRequest {
            name: &name,
            object: Some(v),
            ..call.admission(Operation::Create, kind, namespace)
        };
        let admitted = self.admit(&mut request, call).await?;
        let mut v = request.object.take().unwrap_or_default();
        if admitted.is_mutated_by_admission {
            ensure_request_namespace(&mut v, kind, namespace)?;
        }
        // The name is generated only now, because a webhook may set the name or change `generateName`.
        let generate = object::text(&v, &["metadata", "generateName"]).to_owned();
        if object::name(&v).is_empty() && !generate.is_empty() {
            metadata::get_mut(&mut v).insert("name".into(), names::generate(&generate).into());
        }
        let name = object::name(&v).to_owned();
        request.name = &name;
        metadata::set_system_fields(&mut v, kind, now);
        kind.strategy.prepare_for_create(&cx, &mut v);
        let mut errors = kind.strategy.begin_create(&cx, &mut v);
        if errors.is_empty() {
            errors = metadata::validate(&v, kind);
            errors.extend(validating(kind, || kind.strategy.validate(&cx, &v)));
        }
        if !errors.is_empty() {
            let (group, kind) = (kind.storage.group, kind.resource.kind);
            return Err(ApiError::invalid(group, kind, &name, &errors));
        }
        request.object = Some(v);
        let validated = self.validate(&request, call).await?;
        let mut v = request.object.take().unwrap_or_default();
        call.warn_of(kind, "", &v, None);
        if !matches!(object::text(&v, &["metadata", "resourceVersion"]), "" | "0") {
            return Err(ApiError::new(
                Reason::Unknown,
                "resourceVersion should not be set on objects to be created",
            ));
        }
        metadata::get_mut(&mut v).remove("resourceVersion");
        let exists = || ApiError::already_exists(kind.resource, &name);
        if call.options.dry_run {
            if kind.cache.get(namespace, &name).is_some() {
                return Err(exists());
            }
            let object = serde_json::to_vec(&v)
                .expect("a value is written to memory")
                .into();
            return Ok(Some(Written {
                object,
                created: true,
            }));
        }
        let extras = admitted.and(validated);
        let place = (namespace, name.as_str());
        match self.put(kind, place, &v, 0, extras, call).await? {
            WriteOutcome::Written(object) => Ok(Some(Written {
                object,
                created: true,
            })),
            WriteOutcome::PreconditionFailed => Ok(None),
            WriteOutcome::Conflict => {
                let mut e = exists();
                let deleting = |e: Arc<Entry>| {
                    object::get(&e.decode(), &["metadata", "deletionTimestamp"]).is_some()
                };
                if kind.cache.get(namespace, &name).is_some_and(deleting) {
                    e.0.message = format!("object is being deleted: {}", e.0.message);
                }
                Err(e)
            }
        }
    }
}

/// Whether an error may come from a stale cache. Conflicts come from the store itself.
fn is_from_cache(e: &ApiError) -> bool {
    (400..500).contains(&e.code())
        && !matches!(
            e.reason(),
            Reason::TooManyRequests | Reason::AlreadyExists | Reason::Conflict
        )
}

/// Sets the namespace of the request in the object, which may leave it out but not name another.
pub(super) fn ensure_request_namespace(
    object: &mut Value,
    kind: &Kind,
    namespace: &str,
) -> Result<(), ApiError> {
    let meta = metadata::get_mut(object);
    let own = meta
        .get("namespace")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if !kind.resource.namespaced {
        meta.remove("namespace");
    } else if own.is_empty() {
        meta.insert("namespace".into(), namespace.into());
    } else if own != namespace {
        return Err(ApiError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}
