//! The verb `patch`: applies a JSON patch, merge patch, strategic merge patch or server-side apply
//! to an object, and stores the result.

use kontiki_api::{ApiError, Reason, object};
use kontiki_json::Value;
use kontiki_model::metadata_mut;

use super::update::{UpdateSource, check_name};
use super::{
    Engine, OBJECT_MODIFIED_MESSAGE, RequestContext, TargetObject, WritablePart, WriteResult,
};
use crate::engine::managed_fields::{self, ManagedWrite, OnFieldConflict};
use crate::engine::patches::{self, Patch};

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
        let now = object::time_text(self.now());
        let write = ManagedWrite {
            manager: &call.options.field_manager,
            subresource: part.subresource(),
            time: &now,
        };
        let on_conflict = if call.options.force {
            OnFieldConflict::Force
        } else {
            OnFieldConflict::Refuse
        };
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
                let mut new =
                    managed_fields::apply(target.kind, None, config, write, on_conflict, &[])?;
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
        // Field managers may own fields in other API versions. With a conversion webhook, the
        // changes in those versions have to be computed before conflicts can be detected.
        let has_webhook = target
            .kind
            .crd_converter
            .as_ref()
            .is_some_and(|f| f.webhook.is_some());
        let (live, versions) = if has_webhook {
            let live = self.get_cached_syncing_on_miss(target).await?.decode();
            // This is a trial: conflicts are detected by the real apply below.
            let new = managed_fields::apply(
                target.kind,
                Some(&live),
                config,
                write,
                OnFieldConflict::Force,
                &[],
            )?;
            let versions =
                self.field_changes_in_other_versions(target.kind, &live, &new, part.subresource());
            let versions = versions.await?;
            (live, versions)
        } else {
            (Value::Null, Vec::new())
        };
        let mut build_new = |old: &Value| {
            if !versions.is_empty() && *old != live {
                return Err(ApiError::conflict(
                    target.kind.resource,
                    target.name,
                    OBJECT_MODIFIED_MESSAGE,
                ));
            }
            let apply = |on_conflict, versions: &[_]| {
                managed_fields::apply(target.kind, Some(old), config, write, on_conflict, versions)
            };
            if self.other_built_in_versions(target.kind, old).is_empty() {
                return apply(on_conflict, &versions);
            }
            let trial = apply(OnFieldConflict::Force, &[])?;
            apply(
                on_conflict,
                &self.field_changes_in_other_built_in_versions(
                    target.kind,
                    old,
                    &trial,
                    part.subresource(),
                ),
            )
        };
        self.guaranteed_update(target, part, call, UpdateSource::Apply, &mut build_new)
            .await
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
