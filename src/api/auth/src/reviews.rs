//! Evaluates the review kinds of `authentication.k8s.io` and `authorization.k8s.io`, such as
//! `TokenReview`. Creating a review returns it with its status; nothing is stored.

use jiff::Timestamp;
use kontiki_api::user::UserInfo;
use kontiki_api::{ApiError, Resource, object};
use kontiki_json::{Value, json};
use kontiki_model::authentication_v1;

use crate::ConsistentReader;
use crate::authenticator::RequestAuthenticator;
use crate::authorizer::Authorizer;
use crate::serviceaccount::ServiceAccountTokens;

mod selectors;
mod self_subject_rules_review;
mod subject_access_review;
mod token_review;

const AUTHORIZATION_GROUP: &str = "authorization.k8s.io";

/// The metadata that a create ignores.
const SYSTEM_FIELDS: [&str; 5] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "selfLink",
    "uid",
];

/// Whether the resource is a review kind.
pub fn is_review(group: &str, plural: &str) -> bool {
    matches!(group, "authentication.k8s.io" | AUTHORIZATION_GROUP) && plural.ends_with("reviews")
}

/// The user that these fields describe. Its name is called `username` in a `TokenReview` and `user`
/// in a `SubjectAccessReview`.
pub fn parse_user(fields: &Value, name_key: &str) -> UserInfo {
    let user = authentication_v1::UserInfo::of(fields);
    UserInfo {
        name: object::text(fields, &[name_key]).to_owned(),
        uid: user.uid().get().to_owned(),
        groups: user.groups().to_strings(),
        extra: user
            .extra()
            .iter()
            .map(|(key, values)| (key.to_owned(), values.to_strings()))
            .collect(),
    }
}

/// Evaluates reviews.
pub struct Reviewer<'a> {
    /// Decides about access.
    pub authorizer: &'a Authorizer,
    /// The objects that decisions depend on.
    pub objects: &'a dyn ConsistentReader,
    /// Verifies tokens of service accounts.
    pub tokens: &'a ServiceAccountTokens,
    /// Verifies other tokens.
    pub authenticator: &'a RequestAuthenticator,
}

impl Reviewer<'_> {
    /// The review with its status, and with the fields that upstream returns. `user` is the user of
    /// the request.
    ///
    /// # Errors
    /// The review is invalid.
    pub async fn review(
        &self,
        resource: &Resource,
        namespace: &str,
        user: &UserInfo,
        mut review: Value,
        now: Timestamp,
    ) -> Result<Value, ApiError> {
        if resource.namespaced {
            kontiki_model::metadata_mut(&mut review)
                .namespace()
                .set(namespace);
        }
        object::map_mut(&mut review, &["metadata"])
            .retain(|key, _| !SYSTEM_FIELDS.contains(&key.as_str()));
        review["status"] = match resource.plural {
            "selfsubjectreviews" => {
                review["metadata"] = json!({"creationTimestamp": object::time_text(now)});
                json!({"userInfo": user.to_value()})
            }
            "tokenreviews" => {
                token_review::status(&review, self.tokens, self.authenticator).await?
            }
            "selfsubjectrulesreviews" => {
                let rbac = self.authorizer.rbac();
                let status = self_subject_rules_review::status(&review, user, rbac)?;
                // As in upstream, the response omits the request's metadata and spec.
                (review["metadata"], review["spec"]) = (json!({}), json!({}));
                status
            }
            _ => {
                subject_access_review::validate(resource, namespace, &review)?;
                // An access review is for the requesting user, or for the user that it names.
                let subject = match resource.plural {
                    "selfsubjectaccessreviews" => user.clone(),
                    _ => parse_user(&review["spec"], "user"),
                };
                subject_access_review::status(&review, &subject, self.authorizer, self.objects)
                    .await
            }
        };
        Ok(review)
    }
}
