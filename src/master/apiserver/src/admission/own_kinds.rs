//! The `OwnKinds` admission plugin: checks the objects of `kontiki.dev`, records the author of a
//! change to the ClusterConfig, refuses outdated copies, and keeps the definitions of these kinds.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::own_kinds::{AUTHOR_ANNOTATION, CheckOwnKind, GROUP, OwnKindWrite};
use kontiki_json::Value;
use kontiki_model::{metadata, metadata_mut};
use kontiki_storage::history::diff::SPEC_ID_ANNOTATION;

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(super) struct OwnKinds(pub(super) Option<CheckOwnKind>);

/// Sets [`SPEC_ID_ANNOTATION`], and refuses a change of the spec by a copy that has another value.
fn stamp_spec(plural: &str, old: Option<&Value>, new: &mut Value) -> Result<(), String> {
    let user = new.get("spec").and_then(|spec| spec.get("user"));
    let harm = match plural {
        "clusterconfigs" => "replace the settings and the version of this cluster",
        "machines" => "replace the options of the machine that has this name now",
        "revocations" if user.is_some() => "revoke the certificates that its user has now",
        _ => return Ok(()),
    };
    let id_of = |object: &Value| {
        let id = metadata(object)
            .annotations()
            .entry(SPEC_ID_ANNOTATION)
            .opt();
        id.map(str::to_owned)
    };
    let mut id = old.and_then(id_of);
    if old.and_then(|old| old.get("spec")) != new.get("spec") {
        let given = id_of(new);
        if given.is_some() && given != id {
            return Err(format!(
                "it is a copy from an earlier time or from another cluster, and would {harm}. If you want that, remove its annotation {SPEC_ID_ANNOTATION}"
            ));
        }
        id = Some(kontiki_storage::uid::random());
    }
    if let Some(id) = id {
        metadata_mut(new)
            .annotations()
            .insert(SPEC_ID_ANNOTATION, id.as_str());
    }
    Ok(())
}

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
        is_own || deletes_own_definition(request)
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        // The second round would take the new value for that of a copy.
        if cx.reinvocation.round() == 0
            && let Some(new) = request.object.as_mut()
        {
            let stamped = stamp_spec(request.resource.plural, request.old_object, new);
            stamped.map_err(|why| request.forbidden(why))?;
        }
        if request.user.is_api_server() {
            return Ok(());
        }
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
        if request.user.is_api_server() {
            return Ok(());
        }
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

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn write(plural: &str, old: Option<&Value>, mut new: Value) -> Result<Value, String> {
        stamp_spec(plural, old, &mut new)?;
        Ok(new)
    }

    #[test]
    fn only_a_manifest_or_a_current_copy_changes_a_spec() {
        for plural in ["clusterconfigs", "machines", "revocations"] {
            let manifest = json!({"metadata": {}, "spec": {"user": "a"}});
            let first = write(plural, None, manifest.clone()).expect("created");
            assert_eq!(
                write(plural, Some(&first), manifest.clone()),
                Ok(first.clone())
            );
            let mut edited = first.clone();
            edited["spec"]["user"] = "b".into();
            let second = write(plural, Some(&first), edited).expect("changed");
            assert!(write(plural, Some(&second), first.clone()).is_err());
            assert!(write(plural, None, first).is_err());
            assert!(write(plural, Some(&second), manifest).is_ok());
        }
    }

    #[test]
    fn objects_whose_copies_are_harmless_get_no_spec_id() {
        for (plural, object) in [
            ("machines", json!({"metadata": {}})),
            ("revocations", json!({"spec": {"fingerprint": "0"}})),
            ("addons", json!({"spec": {}})),
        ] {
            assert_eq!(write(plural, None, object.clone()), Ok(object));
        }
    }
}
