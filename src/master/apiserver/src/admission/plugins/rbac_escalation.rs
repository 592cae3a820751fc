//! The `RbacEscalation` admission plugin: rejects roles and bindings that grant permissions which
//! the requesting user lacks.
//!
//! Upstream checks this in the storage layer of roles, after all mutating plugins; this plugin runs
//! at the same point.

use async_trait::async_trait;
use kontiki_api::ApiError;

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};
use crate::engine::options::WriteVerb;
use kontiki_auth::authorizer::rbac;
use kontiki_auth::authorizer::rbac::escalation::{self, RoleWrite};

pub(in crate::admission) struct RbacEscalation;

#[async_trait]
impl AdmissionPlugin for RbacEscalation {
    fn name(&self) -> &'static str {
        "RbacEscalation"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.group == rbac::GROUP && request.operation != AdmissionOperation::Delete
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(object) = &request.object else {
            return Ok(());
        };
        let write = RoleWrite {
            user: request.user,
            resource: request.resource,
            namespace: request.namespace,
            name: request.name,
            is_post: request.options.verb == Some(WriteVerb::Create),
            new: object,
            old: request.old_object,
        };
        // `is_authorized` is a function that asks whether the user may do something else, here
        // `escalate` or `bind`.
        escalation::check(&write, cx.rbac, cx.is_authorized)
    }
}
