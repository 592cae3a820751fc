//! Builds the `AdmissionReview` request (`admission.k8s.io`) that is sent to a webhook.

use std::borrow::Cow;

use bytes::Bytes;
use kontiki_api::{ApiError, Resource};
use kontiki_json::{Value, json};
use kontiki_model::meta_v1::{self, DeletionPropagation};
use serde::Serialize;

use super::kind_versions::{KindVersions, request_gvk, subresource_has_own_kind};
use crate::admission::{AdmissionOperation, AdmissionRequest};
use crate::egress::webhook_client::ReviewVersion;
use crate::engine::options::{DeleteOptions, FieldValidation, Propagation};

pub(super) const GROUP: &str = "admission.k8s.io";
pub(super) const KIND: &str = "AdmissionReview";

/// An admission request, converted to the version that a webhook expects.
pub(in crate::admission) struct ReviewRequest<'a> {
    request: &'a AdmissionRequest<'a>,
    /// The resource that the webhook has a rule for.
    resource: &'a Resource,
    /// The objects as they are served under this resource.
    pub(in crate::admission) object: Option<Cow<'a, Value>>,
    pub(in crate::admission) old_object: Option<Cow<'a, Value>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AdmissionRequestBody<'a> {
    uid: &'a str,
    kind: Value,
    resource: Value,
    #[serde(skip_serializing_if = "str::is_empty")]
    sub_resource: &'a str,
    request_kind: Value,
    request_resource: Value,
    #[serde(skip_serializing_if = "str::is_empty")]
    request_sub_resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    operation: &'static str,
    user_info: Value,
    object: Option<&'a Value>,
    old_object: Option<&'a Value>,
    dry_run: bool,
    options: Option<Value>,
}

impl<'a> ReviewRequest<'a> {
    /// Converts the objects of the request to the version of `resource`, by webhook if needed.
    ///
    /// # Errors
    /// The conversion webhook has failed.
    pub(in crate::admission) async fn new(
        request: &'a AdmissionRequest<'_>,
        resource: &'a Resource,
        kinds: &dyn KindVersions,
    ) -> Result<ReviewRequest<'a>, ApiError> {
        let subresource_has_own_kind = subresource_has_own_kind(resource, request.subresource);
        let served = |stored| {
            if subresource_has_own_kind {
                Cow::Borrowed(stored)
            } else {
                kinds.to_served(stored, resource)
            }
        };
        // For an eviction the old object is a Pod, while the new object is an Eviction.
        let old_object = request.old_object;
        let old_object = old_object.filter(|_| request.operation != AdmissionOperation::Create);
        let mut review = ReviewRequest {
            request,
            resource,
            object: request.object.as_ref().map(served),
            old_object: old_object.map(served),
        };
        if subresource_has_own_kind {
            return Ok(review);
        }
        for object in [&mut review.object, &mut review.old_object] {
            if let Some(object) = object
                && let Some(converted) = kinds.convert_by_webhook(object, resource).await?
            {
                *object = Cow::Owned(converted);
            }
        }
        Ok(review)
    }

    fn body(&self, uid: &'a str) -> AdmissionRequestBody<'_> {
        let request = self.request;
        let kind = |resource| {
            let (group, version, kind) = request_gvk(resource, request.subresource);
            json!({"group": group, "version": version, "kind": kind})
        };
        let resource =
            |r: &Resource| json!({"group": r.group, "version": r.version, "resource": r.plural});
        AdmissionRequestBody {
            uid,
            kind: kind(self.resource),
            resource: resource(self.resource),
            sub_resource: request.subresource,
            request_kind: kind(request.resource),
            request_resource: resource(request.resource),
            request_sub_resource: request.subresource,
            name: request.name,
            namespace: request.namespace_or_name_of_namespace(),
            operation: request.operation.name(),
            user_info: request.user.to_value(),
            object: self.object.as_deref(),
            old_object: self.old_object.as_deref(),
            dry_run: request.is_dry_run(),
            options: operation_options(request),
        }
    }

    /// The body of the request to the webhook.
    pub(super) fn encode(&self, uid: &str, version: ReviewVersion) -> Bytes {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Review<'a> {
            kind: &'static str,
            api_version: String,
            request: AdmissionRequestBody<'a>,
        }
        let review = Review {
            kind: KIND,
            api_version: version.api_version(GROUP),
            request: self.body(uid),
        };
        let body = serde_json::to_vec(&review).expect("a value is written to memory");
        body.into()
    }

    /// The variable `request` of match conditions, which has no objects.
    pub(in crate::admission) fn to_cel_request(&self) -> Value {
        let body = AdmissionRequestBody {
            object: None,
            old_object: None,
            ..self.body("")
        };
        let mut body = kontiki_json::to_value(body).expect("a review serializes to JSON");
        if let Some(fields) = body.as_object_mut() {
            fields.retain(|key, _| !matches!(key.as_str(), "object" | "oldObject"));
        }
        body
    }
}

/// The options of the operation, as an object of `meta.k8s.io/v1`.
fn operation_options(request: &AdmissionRequest<'_>) -> Option<Value> {
    let kind = match request.operation {
        AdmissionOperation::Create => "CreateOptions",
        AdmissionOperation::Update => "UpdateOptions",
        AdmissionOperation::Delete => "DeleteOptions",
        AdmissionOperation::Connect => return None,
    };
    let mut out = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if request.is_dry_run() {
        out["dryRun"] = json!(["All"]);
    }
    if let Some(options) = request.delete_options {
        add_delete_options(&mut out, options);
        return Some(out);
    }
    if !request.options.field_manager.is_empty() {
        out["fieldManager"] = request.options.field_manager.as_str().into();
    }
    match request.options.field_validation {
        // The default is omitted, because upstream omits options that the client did not set.
        FieldValidation::Warn => {}
        FieldValidation::Ignore => out["fieldValidation"] = "Ignore".into(),
        FieldValidation::Strict => out["fieldValidation"] = "Strict".into(),
    }
    Some(out)
}

fn add_delete_options(out: &mut Value, options: &DeleteOptions) {
    let mut out = meta_v1::DeleteOptions::of_mut(out);
    if let Some(seconds) = options.grace_period_seconds {
        out.grace_period_seconds().set(seconds);
    }
    if let Some(orphan) = options.orphan_dependents {
        out.orphan_dependents().set(orphan);
    }
    if let Some(propagation) = options.propagation {
        out.propagation_policy().set(match propagation {
            Propagation::Orphan => DeletionPropagation::Orphan,
            Propagation::Background => DeletionPropagation::Background,
            Propagation::Foreground => DeletionPropagation::Foreground,
        });
    }
    if let Some(uid) = &options.uid {
        out.preconditions().uid().set(uid);
    }
    if let Some(version) = &options.resource_version {
        out.preconditions().resource_version().set(version);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::UserInfo;
    use kontiki_api::catalogue::known;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;

    #[tokio::test]
    async fn reviews_are_encoded_as_in_upstream() {
        let options = WriteOptions {
            dry_run: true,
            field_manager: "kubectl".into(),
            ..WriteOptions::default()
        };
        let user = UserInfo {
            name: "u".into(),
            groups: vec!["g".into()],
            ..UserInfo::default()
        };
        let object = json!({"metadata": {"name": "x"}});
        let request = testing::create_request(known::configmaps(), object.clone(), &options, &user);
        let review = ReviewRequest::new(&request, known::configmaps(), &testing::FakeKindVersions);
        let review = review.await.expect("no conversion webhook is called");
        let body = review.encode("1", ReviewVersion::V1Beta1);
        let (kind, resource) = (
            json!({"group": "", "version": "v1", "kind": "ConfigMap"}),
            json!({"group": "", "version": "v1", "resource": "configmaps"}),
        );
        assert_eq!(
            serde_json::from_slice::<Value>(&body).expect("JSON"),
            json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1beta1", "request": {
                "uid": "1", "kind": kind, "resource": resource, "requestKind": kind, "requestResource": resource,
                "name": "x", "namespace": "ns", "operation": "CREATE", "userInfo": {"username": "u", "groups": ["g"]},
                "object": object, "oldObject": null, "dryRun": true,
                "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"], "fieldManager": "kubectl"},
            }})
        );
    }

    #[test]
    fn subresources_can_have_a_kind_of_their_own() {
        assert_eq!(
            request_gvk(known::pods(), "eviction"),
            ("policy", "v1", "Eviction")
        );
        assert_eq!(request_gvk(known::pods(), "status"), ("", "v1", "Pod"));
        assert_eq!(
            request_gvk(known::deployments(), "scale"),
            ("autoscaling", "v1", "Scale")
        );
    }
}
