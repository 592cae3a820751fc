//! Validates a `SubjectAccessReview`, `LocalSubjectAccessReview` or `SelfSubjectAccessReview`, and
//! computes its status with the authorizer.

use kontiki_api::field::Error;
use kontiki_api::user::UserInfo;
use kontiki_api::{ApiError, Resource};
use kontiki_json::{Value, json};
use kontiki_model::authorization_v1::{
    SubjectAccessReview, SubjectAccessReviewSpec, SubjectAccessReviewStatus,
};
use kontiki_model::{Field, Json, Map, Report};

use super::{AUTHORIZATION_GROUP, selectors};
use crate::ConsistentReader;
use crate::authorizer::{Attributes, Authorizer, Decision};

/// Validates a review that is created in this namespace.
pub(super) fn validate(
    resource: &Resource,
    namespace: &str,
    review: &Value,
) -> Result<(), ApiError> {
    let mut errors = Vec::new();
    let review = SubjectAccessReview::of(review);
    let spec = review.spec();
    let attributes = spec.resource_attributes();
    match (attributes.is_set(), spec.non_resource_attributes().is_set()) {
        (true, true) => errors.push(non_resource_error(
            spec,
            "cannot be specified in combination with resourceAttributes",
        )),
        (false, false) => errors.push(Error::invalid(
            &attributes.error_path(),
            Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        )),
        _ => {}
    }
    let has_subject = !spec.user().is_empty() || !spec.groups().is_empty();
    if !has_subject && resource.plural != "selfsubjectaccessreviews" {
        let why = "at least one of user or group must be specified";
        errors.invalid(spec.user(), why);
    }
    selectors::validate(&mut errors, attributes);
    let metadata = review.metadata().cast::<Map<Json>>();
    let is_sent = |(key, field): (&str, Field<'_, Json>)| {
        !matches!(key, "namespace" | "managedFields") && !field.equals(Field::unset())
    };
    if metadata.iter().any(is_sent) {
        let why = match resource.namespaced {
            true => "must be empty except for namespace",
            false => "must be empty",
        };
        errors.invalid(review.metadata(), why);
    }
    if resource.namespaced && attributes.is_set() && attributes.namespace().get() != namespace {
        errors.invalid(attributes.namespace(), "must match metadata.namespace");
    }
    if resource.namespaced && spec.non_resource_attributes().is_set() {
        errors.push(non_resource_error(
            spec,
            "disallowed on this kind of request",
        ));
    }
    if errors.is_empty() {
        return Ok(());
    }
    // Upstream's error has no kind.
    Err(ApiError::invalid(AUTHORIZATION_GROUP, "", "", &errors))
}

/// Upstream shows the attributes with the names of their fields in Go.
fn non_resource_error(spec: Field<'_, SubjectAccessReviewSpec>, why: &str) -> Error {
    let attributes = spec.non_resource_attributes();
    let shown = json!({"Path": attributes.path().get(), "Verb": attributes.verb().get()});
    Error::invalid(&attributes.error_path(), shown, why)
}

/// Whether the user may do what the review describes.
pub(super) async fn status(
    review: &Value,
    user: &UserInfo,
    authorizer: &Authorizer,
    objects: &dyn ConsistentReader,
) -> Value {
    let spec = SubjectAccessReview::of(review).spec();
    let (resource, non_resource) = (spec.resource_attributes(), spec.non_resource_attributes());
    let field_selector = selectors::field_selector(resource);
    let attributes = if non_resource.path().is_empty() {
        Attributes {
            verb: resource.verb().get(),
            group: resource.group().get(),
            namespace: resource.namespace().get(),
            resource: resource.resource().get(),
            subresource: resource.subresource().get(),
            name: resource.name().get(),
            field_selector: &field_selector,
            path: "",
        }
    } else {
        Attributes {
            verb: non_resource.verb().get(),
            path: non_resource.path().get(),
            ..Attributes::default()
        }
    };
    let ignored = selectors::evaluation_error(resource);
    let mut status = match authorizer.authorize(user, &attributes, objects).await {
        Decision::Allowed(Some(binding)) => {
            json!({"allowed": true, "reason": binding.allow_reason(user)})
        }
        Decision::Allowed(None) => json!({"allowed": true}),
        Decision::Denied(reason) if reason.is_empty() => json!({"allowed": false}),
        Decision::Denied(reason) => json!({"allowed": false, "reason": reason}),
    };
    if !ignored.is_empty() {
        SubjectAccessReviewStatus::of_mut(&mut status)
            .evaluation_error()
            .set(&ignored);
    }
    status
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;

    use super::*;

    #[test]
    fn metadata_and_selectors_are_validated() {
        let fields = |metadata: Value, attributes: Value| {
            let spec = json!({"user": "u", "resourceAttributes": attributes});
            let review = json!({"metadata": metadata, "spec": spec});
            let refusal = validate(known::subjectaccessreviews(), "", &review).err();
            let causes = refusal.into_iter().flat_map(|refusal| refusal.0.causes);
            let fields = Vec::from_iter(causes.map(|cause| cause.field));
            fields.join(" ").replace("spec.resourceAttributes.", "")
        };
        assert_eq!(fields(json!({"name": ""}), json!({})), "");
        assert_eq!(fields(json!({"name": "a"}), json!({})), "metadata");
        for (attributes, expected) in [
            (json!({"fieldSelector": {}}), "fieldSelector.requirements"),
            (
                json!({"fieldSelector": {"rawSelector": "a=b", "requirements": [{}]}}),
                "fieldSelector.rawSelector fieldSelector.requirements[0].key",
            ),
            (
                json!({"labelSelector": {"requirements": [{"key": "a", "operator": "In"}]}}),
                "labelSelector.requirements[0].values",
            ),
            (
                json!({"labelSelector": {"requirements": [{"key": "a", "values": ["-"]}]}}),
                "labelSelector.requirements[0].values[0]",
            ),
        ] {
            assert_eq!(fields(json!({}), attributes), expected);
        }
    }
}
