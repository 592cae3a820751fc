//! The verb `patch`: applies a JSON patch, merge patch, strategic merge patch or server-side apply
//! to an object, and stores the result.

use kontiki_api::{ApiError, Reason, object};
use kontiki_json::Value;
use kontiki_model::metadata_mut;

use super::update::{UpdateSource, check_name};
use super::versions::ManagerVersions;
use super::{Engine, RequestContext, TargetObject, WritablePart, WriteResult};
use crate::engine::managed_fields::{self, ManagedWrite};
use crate::engine::patches::{self, Patch};
use crate::kinds::kind::Kind;

impl Engine {
    /// Patches an object or one of its subresources.
    pub(crate) async fn patch(
        &self,
        target: TargetObject<'_>,
        part: WritablePart,
        patch: &Patch,
        call: &RequestContext<'_>,
    ) -> Result<WriteResult, ApiError> {
        if let Patch::Apply(config) = patch {
            return self.apply(target, part, config, call).await;
        }
        let mut build_new = |old: &Value| {
            let (new, warnings) =
                patches::apply(target.kind, old, patch, call.options.field_validation)?;
            call.warn(warnings);
            Ok(new)
        };
        self.guaranteed_update(target, part, call, UpdateSource::Patch, &mut build_new)
            .await
    }

    /// Applies a configuration, and creates the object if it is missing.
    async fn apply(
        &self,
        target: TargetObject<'_>,
        part: WritablePart,
        config: &Value,
        call: &RequestContext<'_>,
    ) -> Result<WriteResult, ApiError> {
        match self.get_cached_syncing_on_miss(target).await {
            Err(e) if e.is_not_found() && part == WritablePart::Object => {
                self.authorize_creation(target, call).await?;
                if target
                    .kind
                    .custom_resource()
                    .is_some_and(|c| c.definition().is_terminating)
                {
                    let why = "create not allowed while custom resource definition is terminating";
                    return Err(ApiError::forbidden(target.kind.resource, target.name, why));
                }
                let mut new = self.applied(target.kind, part, None, config, call).await?;
                check_no_uid(&new, target)?;
                // An exported object may be applied to a cluster that lacks it.
                metadata_mut(&mut new).resource_version().remove();
                super::create::ensure_request_namespace(&mut new, target.kind, target.namespace)?;
                check_name(&new, target)?;
                match self.create_from_apply(target, new, call).await {
                    // Another client has created the object meanwhile: the configuration is applied
                    // to it.
                    Err(e) if e.reason() == Reason::AlreadyExists => {}
                    other => return other,
                }
            }
            Err(e) => return Err(e),
            Ok(_) => {}
        }
        let mut build_new = |_: &Value| Ok(config.clone());
        self.guaranteed_update(target, part, call, UpdateSource::Apply, &mut build_new)
            .await
    }

    /// The object that results from applying a configuration to the live one.
    pub(super) async fn applied(
        &self,
        kind: &Kind,
        part: WritablePart,
        live: Option<&Value>,
        config: &Value,
        call: &RequestContext<'_>,
    ) -> Result<Value, ApiError> {
        let write = ManagedWrite {
            manager: &call.options.field_manager,
            subresource: part.subresource(),
            time: &object::time_text(self.now()),
        };
        let versions = ManagerVersions {
            converter: &self.converter,
            kind,
        };
        managed_fields::apply(&versions, live, config, write, call.options.force).await
    }
}

/// Refuses to create an object whose configuration names the uid of one that is gone.
fn check_no_uid(new: &Value, target: TargetObject<'_>) -> Result<(), ApiError> {
    match object::uid(new) {
        "" => Ok(()),
        uid => Err(ApiError::conflict(
            target.kind.resource,
            target.name,
            format!(
                "uid mismatch: the configuration has the uid {uid}, and the object does not exist"
            ),
        )),
    }
}
