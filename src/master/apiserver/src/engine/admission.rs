//! Runs the admission plugins for a write, and adds their preconditions and extra writes to its
//! store transaction.

use std::sync::atomic::Ordering;

use kontiki_api::{ApiError, Resource, object};
use kontiki_auth::authorizer::Attributes;
use kontiki_json::Value;
use kontiki_raft::{Op, Precondition, Revision};
use kontiki_storage::{keys, stored};

use super::write::ExtraTxnParts;
use super::{
    Engine, RequestContext, SERVER_FIELD_MANAGER, TargetObject, parse_resource_version,
    store_api_error,
};
use crate::admission::webhook::KindVersions;
use crate::admission::{
    AdmissionContext, AdmissionEffects, AdmissionOperation, AdmissionRequest, Reinvocation,
};
use crate::engine::managed_fields;

impl Engine {
    /// Runs the mutating phase of admission.
    ///
    /// # Errors
    /// The refusal.
    pub(super) async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        call: &RequestContext<'_>,
    ) -> Result<ExtraTxnParts, ApiError> {
        let is_authorized = |a: &Attributes<'_>| self.allows(call.user, a);
        let read_revision = self.store.applied_revision();
        let mut cx = self.admission_context(&is_authorized, call);
        let admitted = self.admission.admit(request, &mut cx).await;
        let extras = self.effects_to_txn_parts(admitted, cx.effects, read_revision, call)?;
        // A webhook may have changed the object in the version of its rules.
        if let (true, Some(object)) = (extras.is_mutated_by_admission, &request.object)
            && object::text(object, &["kind"]) == request.resource.kind
            && let Some(converted) = self.convert_by_webhook(object, request.resource).await?
        {
            request.object = Some(converted);
        }
        Ok(extras)
    }

    /// Runs the validating phase of admission.
    ///
    /// # Errors
    /// The refusal.
    pub(super) async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        call: &RequestContext<'_>,
    ) -> Result<ExtraTxnParts, ApiError> {
        let is_authorized = |a: &Attributes<'_>| self.allows(call.user, a);
        let read_revision = self.store.applied_revision();
        let mut cx = self.admission_context(&is_authorized, call);
        let validated = self.admission.validate(request, &mut cx).await;
        self.effects_to_txn_parts(validated, cx.effects, read_revision, call)
    }

    fn admission_context<'a>(
        &'a self,
        is_authorized: &'a (dyn Fn(&Attributes<'_>) -> bool + Sync),
        call: &RequestContext<'_>,
    ) -> AdmissionContext<'a> {
        AdmissionContext {
            version: self.kinds.version(),
            objects: self,
            namespaces: self,
            rbac: self.authorizer.rbac(),
            is_authorized,
            version_converter: self,
            now: self.now(),
            deadline: call.deadline,
            reinvocation: Reinvocation::default(),
            effects: AdmissionEffects::default(),
        }
    }

    /// Runs both phases for the body of a subresource that stores nothing, such as `token`. Returns
    /// the body, which webhooks may have changed.
    ///
    /// # Errors
    /// The refusal.
    pub(crate) async fn admit_subresource(
        &self,
        target: TargetObject<'_>,
        subresource: &str,
        body: &Value,
        call: &RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        let request = || AdmissionRequest {
            subresource,
            name: target.name,
            object: Some(body.clone()),
            ..call.admission_request(AdmissionOperation::Create, target.kind, target.namespace)
        };
        let admitted = self.admit_and_validate(request(), call).await;
        if admitted.is_ok() || call.is_refused_by_webhook() {
            return admitted;
        }
        // The rejection may be due to a stale cache: another master may have just written an object
        // that it depends on.
        self.wait_for_read_index().await?;
        self.admit_and_validate(request(), call).await
    }

    /// Runs both phases for a review, such as a TokenReview. Returns the review, which webhooks may
    /// have changed.
    ///
    /// # Errors
    /// The refusal.
    pub(crate) async fn admit_review(
        &self,
        target: TargetObject<'_>,
        review: Value,
        call: &RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        // Webhooks are the only plugins that handle reviews.
        if !self.webhooks.has_rule_for(target.kind.resource) {
            return Ok(review);
        }
        let name = object::name(&review);
        self.admit_subresource(TargetObject { name, ..target }, "", &review, call)
            .await
    }

    /// Runs both phases for a connection with these options.
    ///
    /// # Errors
    /// The refusal.
    pub(crate) async fn admit_connection(
        &self,
        target: TargetObject<'_>,
        subresource: &str,
        options: Value,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        let request = AdmissionRequest {
            subresource,
            name: target.name,
            object: Some(options),
            ..call.admission_request(AdmissionOperation::Connect, target.kind, target.namespace)
        };
        self.admit_and_validate(request, call).await.map(drop)
    }

    /// Converts the effects of the plugins into additional preconditions and writes of the
    /// transaction. The plugins have read the state at `read_revision` or later. Their warnings
    /// reach the client even if the write is rejected.
    fn effects_to_txn_parts(
        &self,
        result: Result<(), ApiError>,
        effects: AdmissionEffects,
        read_revision: Revision,
        call: &RequestContext<'_>,
    ) -> Result<ExtraTxnParts, ApiError> {
        call.warn(effects.warnings);
        call.add_webhook_time(effects.webhook_time);
        for (key, value) in effects.audit_annotations {
            call.add_audit_annotation(key, value);
        }
        if effects.is_refused_by_webhook {
            call.is_refused_by_webhook.store(true, Ordering::Relaxed);
        }
        result?;
        let mut extras = ExtraTxnParts {
            locks: effects.locks,
            is_mutated_by_admission: effects.is_mutated_by_admission,
            ..ExtraTxnParts::default()
        };
        for read in effects.object_dependencies {
            let prefix = keys::resource_prefix(read.resource.0, read.resource.1);
            extras.preconditions.push(Precondition::ModRevision {
                key: keys::object(&prefix, &read.namespace, &read.name),
                revision: Revision(read.revision),
            });
        }
        // Each creation in such a collection also writes its marker key, so an unchanged marker
        // means that no object was added.
        for (group, plural, namespace) in effects.collection_dependencies {
            let key = keys::creation_marker((group, plural), &namespace);
            let marker = self.store.get(&key, Some(read_revision));
            let marker = marker.map_err(|e| store_api_error(&e))?;
            extras.preconditions.push(Precondition::ModRevision {
                key,
                revision: marker.map_or(Revision::ZERO, |marker| marker.mod_revision),
            });
        }
        for (resource, mut object) in effects.additional_writes {
            extras
                .preconditions
                .push(unchanged_precondition(resource, &object)?);
            self.record_status_manager(resource, &mut object);
            extras.ops.push(Op::Put {
                key: storage_key(resource, &object),
                value: stored::encode(&object),
                ttl: None,
            });
        }
        Ok(extras)
    }

    /// Makes the server the manager of the fields that it has changed in the status of an object.
    fn record_status_manager(&self, resource: &'static Resource, object: &mut Value) {
        let kind = self.kinds.for_resource(resource).expect("it is served");
        let object_key = (object::namespace(object), object::name(object));
        if let Some(old) = kind.cache.get(object_key.0, object_key.1) {
            let now = object::time_text(self.now());
            let write = managed_fields::ManagedWrite {
                manager: SERVER_FIELD_MANAGER,
                subresource: "status",
                time: &now,
            };
            // The empty list: there are no field changes in other API versions.
            managed_fields::on_write(&kind, Some(&old.decode()), object, write, &[]);
        }
    }

    /// Runs both phases for a request that stores no object itself. Returns the mutated object.
    pub(super) async fn admit_and_validate(
        &self,
        mut request: AdmissionRequest<'_>,
        call: &RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        self.admit(&mut request, call).await?;
        self.validate(&request, call).await?;
        Ok(request.object.unwrap_or_default())
    }
}

fn storage_key(resource: &Resource, object: &Value) -> bytes::Bytes {
    let prefix = keys::resource_prefix(resource.group, resource.plural);
    keys::object(&prefix, object::namespace(object), object::name(object))
}

fn unchanged_precondition(resource: &Resource, object: &Value) -> Result<Precondition, ApiError> {
    Ok(Precondition::ModRevision {
        key: storage_key(resource, object),
        revision: Revision(parse_resource_version(object)?),
    })
}
