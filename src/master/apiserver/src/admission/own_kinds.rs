//! The `OwnKinds` admission plugin: checks the objects of `kontiki.dev`, records the author of a
//! change to the ClusterConfig, and keeps the definitions of these kinds.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::own_kinds::{AUTHOR_ANNOTATION, CheckOwnKind, GROUP, OwnKindWrite};
use kontiki_model::{metadata, metadata_mut};

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(super) struct OwnKinds(pub(super) Option<CheckOwnKind>);

fn deletes_own_definition(request: &AdmissionRequest<'_>) -> bool {
    request.operation == AdmissionOperation::Delete
        && request.is_for("apiextensions.k8s.io", "customresourcedefinitions")
        && request
            .name
            .split_once('.')
            .is_some_and(|(_, group)| group == GROUP)
}

#[async_trait]
impl AdmissionPlugin for OwnKinds {
    fn name(&self) -> &'static str {
        "OwnKinds"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let is_own = request.resource.group == GROUP && request.subresource.is_empty();
        (is_own || deletes_own_definition(request)) && !request.user.is_api_server()
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(new) = request
            .object
            .as_mut()
            .filter(|_| request.resource.plural == "clusterconfigs")
        else {
            return Ok(());
        };
        let unchanged = request
            .old_object
            .filter(|old| old.get("spec") == new.get("spec"));
        let author = match unchanged {
            Some(old) => metadata(old).annotations().entry(AUTHOR_ANNOTATION).opt(),
            None => Some(request.user.name.as_str()),
        };
        if let Some(author) = author {
            metadata_mut(new)
                .annotations()
                .insert(AUTHOR_ANNOTATION, author);
        }
        Ok(())
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        if deletes_own_definition(request) {
            return Err(request.forbidden(
                "it is a part of Kontiki, and its objects describe the cluster itself",
            ));
        }
        let write = OwnKindWrite {
            plural: request.resource.plural,
            old: request.old_object,
            new: request.written_object(),
            objects: cx.objects,
        };
        if let Some(check) = self.0 {
            cx.effects
                .warnings
                .extend(check(&write).map_err(|why| request.forbidden(why))?);
        }
        Ok(())
    }
}
