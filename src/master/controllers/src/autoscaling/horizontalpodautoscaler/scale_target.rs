//! Resolves the `scaleTargetRef` of a HorizontalPodAutoscaler, and reads and writes the subresource
//! `scale` of that object.

use bytes::Bytes;
use kontiki_api::{Resource, catalogue};
use kontiki_json::Value;
use kontiki_model::autoscaling_v1;
use kontiki_model::metadata;
use kontiki_reconcile::{CallError, Client, Informer, Request, Verb};

use super::plan::Replicas;
use crate::custom_resources::CustomResourceDefinition;

/// How many times a write is retried after a conflict.
const CONFLICT_RETRIES_MAX: usize = 5;

/// The resource of a group and kind.
///
/// # Errors
/// Upstream's message for an unknown kind, or for an invalid `apiVersion`.
pub(crate) fn resolve_resource(
    definitions: &Informer<CustomResourceDefinition>,
    api_version: &str,
    kind: &str,
) -> Result<&'static Resource, String> {
    let group = match api_version.split('/').collect::<Vec<_>>()[..] {
        [_] => "",
        [group, _] => group,
        _ => return Err(format!("unexpected GroupVersion string: {api_version}")),
    };
    let mut built_in = catalogue::all().iter();
    let built_in = built_in.find(|r| (r.group, r.kind, r.version) == (group, kind, "v1"));
    let custom = || {
        let definitions = definitions.list();
        let mut definitions = definitions.iter().filter(|d| d.group() == group);
        definitions.find_map(|d| {
            d.served_version_resources()
                .into_iter()
                .find(|r| r.kind == kind)
        })
    };
    let unknown = || format!("no matches for kind {kind:?} in group {group:?}");
    built_in.or_else(custom).ok_or_else(unknown)
}

/// The scale of an object.
pub(crate) struct Scale {
    pub(super) resource: &'static Resource,
    object: Value,
}

impl Scale {
    /// Reads the scale of an object.
    pub(crate) async fn read(
        client: &Client,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Scale, CallError> {
        let request = Request {
            verb: Verb::Get,
            resource,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            subresource: "scale",
            query: Vec::new(),
            body: Bytes::new(),
        };
        let response = client.api().call(request).await?;
        let object = serde_json::from_slice(&response);
        let object = object.map_err(|e| CallError::Malformed(e.to_string()))?;
        Ok(Scale { resource, object })
    }

    /// The selector of the object's pods, as text.
    pub(super) fn selector(&self) -> &str {
        autoscaling_v1::Scale::of(&self.object)
            .status()
            .selector()
            .get()
    }

    /// The uid of the object and its `spec.replicas`.
    pub(crate) fn uid_and_replicas(&self) -> (String, i32) {
        (
            metadata(&self.object).uid().get().to_owned(),
            self.replicas().spec,
        )
    }

    pub(super) fn replicas(&self) -> Replicas {
        let scale = autoscaling_v1::Scale::of(&self.object);
        let [spec, status] = [scale.spec().replicas(), scale.status().replicas()]
            .map(|n| i32::try_from(n.get()).unwrap_or(i32::MAX));
        Replicas { spec, status }
    }

    /// Scales the object. After a conflict the write is retried with the newest resourceVersion.
    pub(super) async fn write(
        mut self,
        client: &Client,
        (namespace, name): (&str, &str),
        replicas: i32,
    ) -> Result<(), CallError> {
        let mut retries = 0;
        loop {
            autoscaling_v1::Scale::of_mut(&mut self.object)
                .spec()
                .replicas()
                .set(replicas.into());
            let written = client.update(self.resource, (namespace, name), "scale", &self.object);
            match written.await {
                Err(e) if e.is_conflict() && retries < CONFLICT_RETRIES_MAX => {
                    retries += 1;
                    self = Scale::read(client, self.resource, namespace, name).await?;
                }
                other => return other.map(drop),
            }
        }
    }
}
