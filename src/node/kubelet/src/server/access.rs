//! Authentication and authorization of the kubelet's server, delegated to the API server through
//! TokenReviews and SubjectAccessReviews, as upstream's kubelet does with `authentication.webhook`
//! and `authorization.mode: Webhook`.
//!
//! Clients have a certificate of the cluster's CA or a bearer token; anonymous access is off.
//! Permissions are checked on subresources of the Node, such as `nodes/metrics` ("Kubelet
//! authentication/authorization" in upstream's documentation).

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method};
use kontiki_api::catalogue::{Resource, by_name, known};
use kontiki_api::user::UserInfo;
use kontiki_api::{ApiError, Reason, model};
use kontiki_auth::authenticator::bearer_token;
use kontiki_auth::expiring_cache::{CacheKey, ExpiringCache, cache_key};
use kontiki_auth::reviews::parse_user;
use kontiki_base::Clock;
use kontiki_json::Value;
use kontiki_model::authentication_v1::TokenReviewStatus;
use kontiki_model::authorization_v1::{SubjectAccessReview, SubjectAccessReviewStatus};
use kontiki_reconcile::{Api, CallError, Client};
use tokio::sync::Semaphore;

use super::peer::{Peer, is_api_server_or_in_system_masters};

/// How long the result of a `TokenReview` is used (upstream's `authentication.webhook.cacheTTL`).
const USER_TTL: Duration = Duration::from_secs(120);
/// How long a permission is used (upstream's `authorization.webhook.cacheAuthorizedTTL`).
const ALLOWED_TTL: Duration = Duration::from_secs(300);
/// How long a denial is used (upstream's `authorization.webhook.cacheUnauthorizedTTL`).
const DENIED_TTL: Duration = Duration::from_secs(30);
/// The maximum number of cached results for each kind of review.
const RESULTS_MAX: usize = 4096;
/// The maximum number of concurrent reviews. Further requests wait, so that clients with invalid
/// tokens do not overload the API server.
const REVIEWS_MAX: usize = 16;
/// How long a request waits for a review.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Decides whether clients have access to the kubelet's API.
pub(super) struct AccessControl {
    node_name: String,
    client: Client,
    clock: Arc<dyn Clock>,
    review_permits: Semaphore,
    /// The user of a token; `None` for tokens that are not valid.
    users: ExpiringCache<CacheKey, Option<Arc<UserInfo>>>,
    decisions: ExpiringCache<CacheKey, bool>,
}

impl AccessControl {
    /// Creates the access control for the kubelet of this node.
    pub(super) fn new(node_name: &str, api: &Arc<dyn Api>, clock: Arc<dyn Clock>) -> AccessControl {
        AccessControl {
            node_name: node_name.to_owned(),
            client: Client::new(api.clone(), "kubelet"),
            clock,
            review_permits: Semaphore::new(REVIEWS_MAX),
            users: ExpiringCache::new(RESULTS_MAX),
            decisions: ExpiringCache::new(RESULTS_MAX),
        }
    }

    /// Authenticates and authorizes a request. Streams can run commands, so they require the verb
    /// `create`, not only `get`.
    ///
    /// # Errors
    /// `Unauthorized`: the client has no valid credential. `Forbidden`: it lacks the permission.
    /// `InternalError`: no API server responds.
    pub(super) async fn check(
        &self,
        peer: &Peer,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        is_stream: bool,
    ) -> Result<(), ApiError> {
        let user = match peer.user_if_unexpired(self.clock.now()) {
            Some(user) if is_api_server_or_in_system_masters(user) => return Ok(()),
            Some(user) => Arc::new(user.clone()),
            None => self.authenticate(headers).await?,
        };
        let verb = if is_stream { "create" } else { verb(method) };
        let subresources = subresources(path);
        let attributes = || {
            format!(
                "(user={}, verb={verb}, resource=nodes, subresource(s)=[{}])",
                user.name,
                subresources.join(" ")
            )
        };
        for subresource in subresources {
            match self.is_allowed(&user, verb, subresource).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(e) => {
                    tracing::warn!(error = %e, "a request to the kubelet cannot be authorized");
                    let message = format!("Authorization error {}", attributes());
                    return Err(ApiError::new(Reason::InternalError, message));
                }
            }
        }
        let message = format!("Forbidden {}", attributes());
        Err(ApiError::new(Reason::Forbidden, message))
    }

    /// The user of the request's bearer token.
    async fn authenticate(&self, headers: &HeaderMap) -> Result<Arc<UserInfo>, ApiError> {
        let unauthorized = || ApiError::new(Reason::Unauthorized, "Unauthorized");
        let token = bearer_token::parse(headers).filter(|t| !t.is_empty());
        let token = token.ok_or_else(unauthorized)?;
        let (key, now) = (cache_key(&token), self.clock.now());
        if let Some(user) = self.users.get(&key, now) {
            return user.ok_or_else(unauthorized);
        }
        let token_reviews = by_name("authentication.k8s.io", "v1", "tokenreviews");
        let resource = token_reviews.expect("it is a built-in resource");
        let review = model!(authentication_v1::TokenReview, {
            "apiVersion": resource.api_version(), "kind": resource.kind, "spec": {"token": token},
        });
        let status = self.review(resource, review).await;
        let status = status.map_err(|e| {
            tracing::warn!(error = %e, "a token for the kubelet cannot be reviewed");
            unauthorized()
        })?;
        let is_valid = TokenReviewStatus::of(&status).authenticated().get();
        // `username` is the field that holds the user's name in a TokenReview.
        let user = is_valid.then(|| Arc::new(parse_user(&status["user"], "username")));
        self.users.insert(key, user.clone(), now, now + USER_TTL);
        user.ok_or_else(unauthorized)
    }

    /// Whether the user is authorized for this subresource of the Node.
    async fn is_allowed(
        &self,
        user: &UserInfo,
        verb: &str,
        subresource: &str,
    ) -> Result<bool, CallError> {
        let resource = known::subjectaccessreviews();
        let mut review = model!(authorization_v1::SubjectAccessReview, {
            "apiVersion": resource.api_version(), "kind": resource.kind,
            "spec": {"user": user.name, "groups": user.groups, "resourceAttributes": {
                "verb": verb, "version": "v1", "resource": "nodes", "subresource": subresource,
                "name": self.node_name,
            }},
        });
        let mut new = SubjectAccessReview::of_mut(&mut review);
        if !user.uid.is_empty() {
            new.spec().uid().set(&user.uid);
        }
        for (key, values) in &user.extra {
            new.spec().extra().insert(key, model!(List<str>, values));
        }
        let (key, now) = (cache_key(review.to_string()), self.clock.now());
        if let Some(is_allowed) = self.decisions.get(&key, now) {
            return Ok(is_allowed);
        }
        let status = self.review(resource, review).await?;
        let is_allowed = SubjectAccessReviewStatus::of(&status).allowed().get();
        let ttl = if is_allowed { ALLOWED_TTL } else { DENIED_TTL };
        self.decisions.insert(key, is_allowed, now, now + ttl);
        Ok(is_allowed)
    }

    /// Creates a review, and returns its status.
    async fn review(&self, resource: &'static Resource, review: Value) -> Result<Value, CallError> {
        let review = async {
            let permit = self.review_permits.acquire().await;
            let _permit = permit.expect("the semaphore is never closed");
            self.client.create(resource, "", &review).await
        };
        let reviewed = tokio::time::timeout(REVIEW_TIMEOUT, review).await;
        let mut reviewed = reviewed.unwrap_or_else(|_| {
            Err(CallError::Unavailable {
                reason: format!("no answer within {REVIEW_TIMEOUT:?}"),
                maybe_executed: true,
            })
        })?;
        Ok(reviewed["status"].take())
    }
}

/// The authorization verb of an HTTP method.
fn verb(method: &Method) -> &'static str {
    match *method {
        Method::GET | Method::HEAD => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "",
    }
}

/// Returns the subresources of the Node that grant access to a path. Permission for any one of them
/// is enough.
fn subresources(path: &str) -> &'static [&'static str] {
    let first = path.trim_start_matches('/').split('/').next();
    match first.unwrap_or_default() {
        "pods" | "runningpods" => &["pods", "proxy"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        "statusz" => &["statusz"],
        "flagz" => &["configz"],
        _ => &["proxy"],
    }
}

#[cfg(test)]
mod tests;
