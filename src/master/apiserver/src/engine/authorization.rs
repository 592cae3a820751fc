//! Authorizes requests in the engine, and gives authentication and authorization access to cached
//! objects and the store.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::user::UserInfo;
use kontiki_auth::ConsistentReader;
use kontiki_auth::authorizer::{Attributes, Authorizer, Decision, forbidden};
use kontiki_auth::serviceaccount::SecretPatcher;
use kontiki_json::Value;

use super::{Engine, RequestContext, TargetObject, WritablePart, store_api_error};
use crate::audit::RequestAudit;
use crate::engine::options::WriteOptions;
use crate::engine::patches::Patch;

#[async_trait]
impl ConsistentReader for Engine {
    fn applied_revision(&self) -> u64 {
        self.store.applied_revision().0
    }

    fn revision_of(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<u64> {
        let kind = self.kinds.kind_in_storage_version(group, plural)?;
        Some(kind.cache.get(namespace, name)?.revision)
    }

    async fn read_index(&self) -> Result<u64, ApiError> {
        let revision = self.store.read_index().await;
        revision.map(|r| r.0).map_err(|e| store_api_error(&e))
    }
}

#[async_trait]
impl SecretPatcher for Engine {
    async fn patch_secret(
        &self,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<(), ApiError> {
        let server = UserInfo::api_server();
        let options = WriteOptions {
            field_manager: "kube-apiserver".into(),
            ..WriteOptions::default()
        };
        let target = TargetObject {
            kind: &self.kinds.built_in_kind("", "secrets"),
            namespace,
            name,
        };
        let patch = Patch::Merge(patch.to_string().into());
        let call = RequestContext::new(&server, options);
        Box::pin(self.patch(target, WritablePart::Object, &patch, &call))
            .await
            .map(drop)
    }
}

impl Engine {
    /// The authorizer.
    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.authorizer
    }

    /// Whether the request is authorized, according to this master's cache.
    pub(crate) fn allows(&self, user: &UserInfo, attributes: &Attributes<'_>) -> bool {
        self.authorizer
            .authorize_from_cache(user, attributes, self)
            .is_allowed()
    }

    /// Authorizes a request, and records the decision for the audit log.
    ///
    /// # Errors
    /// `Forbidden`
    pub(crate) async fn authorize(
        &self,
        user: &UserInfo,
        attributes: &Attributes<'_>,
        audit: Option<&RequestAudit>,
    ) -> Result<(), ApiError> {
        let decision = self.authorizer.authorize(user, attributes, self).await;
        self.metrics.record_authorization(decision.is_allowed());
        if let Some(audit) = audit {
            audit.record_authorization(user, &decision);
        }
        match decision {
            Decision::Allowed(_) => Ok(()),
            Decision::Denied(reason) => Err(forbidden(user, attributes, &reason)),
        }
    }

    /// Authorizes the creation of an object that an update or apply names and that does not exist.
    ///
    /// # Errors
    /// `Forbidden`
    pub(super) async fn authorize_creation(
        &self,
        target: TargetObject<'_>,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        let attributes = Attributes {
            verb: "create",
            group: target.kind.resource.group,
            namespace: target.namespace,
            resource: target.kind.resource.plural,
            name: target.name,
            ..Attributes::default()
        };
        self.authorize(call.user, &attributes, call.audit).await
    }
}
