//! Decides whether a webhook is called for a request, by its rules, selectors and `matchConditions`
//! (upstream's `generic.Webhook.ShouldCallHook`).

use kontiki_api::{ApiError, Feature, Resource, UserInfo};
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::reviews::is_review;
use kontiki_auth::serviceaccount;
use kontiki_registry::{AuthorizationCheck, AuthorizationDecision, ConditionVariables};

use super::compiled::Webhook;
use super::review::ReviewRequest;
use crate::admission::{AdmissionContext, AdmissionRequest};

/// With it, a broken webhook cannot keep clients from authenticating and authorizing.
const EXCLUDE_REVIEWS: Feature = Feature::named("ExcludeAdmissionWebhookVirtualResources");

/// Returns the resource to call the webhook with, whose version can differ from the request's, or
/// `None` if the webhook does not match.
///
/// # Errors
/// A selector or condition cannot be evaluated, or the objects cannot be converted for the
/// conditions.
pub(in crate::admission) async fn matched_resource(
    webhook: &Webhook,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<Option<&'static Resource>, ApiError> {
    if is_review(request.resource.group, request.resource.plural) && cx.version.has(EXCLUDE_REVIEWS)
    {
        return Ok(None);
    }
    let Some(resource) = webhook.criteria.matched_resource(request, cx)? else {
        return Ok(None);
    };
    let matches = matches_conditions(webhook, request, resource, cx).await?;
    Ok(matches.then_some(resource))
}

/// Evaluates the `matchConditions` on the objects in the webhook's version. If that fails, the
/// `failurePolicy` applies.
async fn matches_conditions(
    webhook: &Webhook,
    request: &AdmissionRequest<'_>,
    resource: &Resource,
    cx: &AdmissionContext<'_>,
) -> Result<bool, ApiError> {
    let conditions = &webhook.match_conditions;
    if conditions.is_empty() {
        return Ok(true);
    }
    let review = ReviewRequest::new(request, resource, cx.version_converter).await;
    // As in upstream, a failed conversion is an error whatever the `failurePolicy` is.
    let review = review.map_err(ApiError::internal)?;
    let matches = conditions.matches(&ConditionVariables {
        object: review.object.as_deref(),
        old_object: review.old_object.as_deref(),
        request: &review.to_cel_request(),
        authorize: &|check| run_authorization_check(check, cx),
        request_resource_check: authorization_check_for_request(request),
    });
    match matches {
        Ok(matches) => Ok(matches),
        Err(_) if webhook.ignores_failures => Ok(false),
        Err(why) => Err(request.forbidden(why)),
    }
}

/// Runs an authorization check of a CEL expression for the user of the request or for a service
/// account.
pub(in crate::admission) fn run_authorization_check(
    check: &AuthorizationCheck,
    cx: &AdmissionContext<'_>,
) -> AuthorizationDecision {
    let attributes = Attributes {
        verb: &check.verb,
        group: &check.group,
        namespace: &check.namespace,
        resource: &check.resource,
        subresource: &check.subresource,
        name: &check.name,
        field_selector: &check.field_selector,
        path: &check.path,
    };
    let is_allowed = match &check.service_account {
        None => (cx.is_authorized)(&attributes),
        Some((namespace, name)) => {
            let account = UserInfo {
                name: serviceaccount::username(namespace, name),
                groups: serviceaccount::group_names(namespace),
                ..UserInfo::default()
            };
            cx.rbac.authorize(&account, &attributes).is_ok()
        }
    };
    AuthorizationDecision {
        is_allowed,
        reason: String::new(),
    }
}

/// The authorization check for the request's own resource, as CEL expressions refer to it.
pub(in crate::admission) fn authorization_check_for_request(
    request: &AdmissionRequest<'_>,
) -> AuthorizationCheck {
    AuthorizationCheck {
        group: request.resource.group.into(),
        resource: request.resource.plural.into(),
        subresource: request.subresource.into(),
        namespace: request.namespace_or_name_of_namespace().into(),
        name: request.name.into(),
        ..AuthorizationCheck::default()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kontiki_api::catalogue::known;
    use kontiki_json::{Value, json};

    use super::*;
    use crate::admission::{AdmissionOperation, testing};
    use crate::engine::options::WriteOptions;

    fn webhook(mut fields: Value) -> std::sync::Arc<Webhook> {
        if fields["rules"].is_null() {
            fields["rules"] = json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["*"]}]);
        }
        let configuration = json!({"metadata": {"name": "c"}, "webhooks": [fields]});
        Webhook::parse_all(&configuration).remove(0)
    }

    /// The API version of the resource that the webhook is called with.
    fn matched_version(
        webhook: &Webhook,
        request: &AdmissionRequest<'_>,
        namespaces: &[(&str, &str)],
    ) -> Result<Option<String>, u16> {
        let namespace = |(name, stage): &(&str, &str)| {
            let labels = json!({"stage": stage});
            let namespace = json!({"metadata": {"name": name, "labels": labels}});
            ("", "namespaces", "", namespace)
        };
        let objects = testing::fake_reader(namespaces.iter().map(namespace).collect());
        matched_resource(webhook, request, &testing::context(&objects))
            .now_or_never()
            .expect("no conversion webhook is called")
            .map(|r| r.map(Resource::api_version))
            .map_err(|e| e.code())
    }

    #[test]
    fn namespace_and_object_selectors_filter_requests() {
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let request = |labels| {
            let object = json!({"metadata": {"labels": labels}});
            testing::create_request(known::configmaps(), object, &options, &user)
        };
        let v1 = || Ok(Some("v1".to_owned()));
        let selector = json!({"matchLabels": {"stage": "production"}});
        let by_namespace = webhook(json!({"namespaceSelector": selector}));
        let create = request(json!({}));
        assert_eq!(
            matched_version(&by_namespace, &create, &[("ns", "production")]),
            v1()
        );
        assert_eq!(
            matched_version(&by_namespace, &create, &[("ns", "test")]),
            Ok(None)
        );
        assert_eq!(matched_version(&by_namespace, &create, &[]), Err(404));

        let by_object = webhook(json!({"objectSelector": selector}));
        assert_eq!(matched_version(&by_object, &create, &[]), Ok(None));
        let production = request(json!({"stage": "production"}));
        assert_eq!(matched_version(&by_object, &production, &[]), v1());
        let old = json!({"metadata": {"labels": {"stage": "production"}}});
        let update = AdmissionRequest {
            operation: AdmissionOperation::Update,
            old_object: Some(&old),
            ..create
        };
        assert_eq!(matched_version(&by_object, &update, &[]), v1());

        let unreadable = webhook(
            json!({"objectSelector": {"matchExpressions": [{"key": "a", "operator": "?"}]}}),
        );
        assert_eq!(matched_version(&unreadable, &update, &[]), Err(500));
    }

    #[test]
    fn a_namespace_is_matched_by_its_own_labels() {
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let selector = json!({"matchLabels": {"stage": "production"}});
        let webhook = webhook(json!({"namespaceSelector": selector}));
        let object = json!({"metadata": {"name": "x", "labels": {"stage": "production"}}});
        let create = AdmissionRequest {
            namespace: "",
            ..testing::create_request(known::namespaces(), object, &options, &user)
        };
        assert_eq!(
            matched_version(&webhook, &create, &[]),
            Ok(Some("v1".into()))
        );
        let delete = AdmissionRequest {
            operation: AdmissionOperation::Delete,
            object: None,
            ..create
        };
        assert_eq!(
            matched_version(&webhook, &delete, &[("x", "test")]),
            Ok(None)
        );
        let node = AdmissionRequest {
            namespace: "",
            ..testing::create_request(known::nodes(), json!({}), &options, &user)
        };
        assert_eq!(matched_version(&webhook, &node, &[]), Ok(Some("v1".into())));
    }

    #[test]
    fn match_conditions_filter_requests_and_their_errors_follow_the_failure_policy() {
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let object = json!({"metadata": {"name": "x"}});
        let create = testing::create_request(known::configmaps(), object, &options, &user);
        let matches = |expression, policy| {
            let conditions = json!([{"name": "c", "expression": expression}]);
            let webhook = json!({"matchConditions": conditions, "failurePolicy": policy});
            let matched = matched_version(&self::webhook(webhook), &create, &[]);
            matched.map(|version| version.is_some())
        };
        let is_created = "request.operation == 'CREATE' && object.metadata.name == 'x'";
        assert_eq!(matches(is_created, "Fail"), Ok(true));
        assert_eq!(matches("has(request.object)", "Fail"), Ok(false));
        assert_eq!(matches("object.spec.x == 1", "Fail"), Err(403));
        assert_eq!(matches("object.spec.x == 1", "Ignore"), Ok(false));
    }

    #[test]
    fn other_versions_of_a_kind_match() {
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let rules = json!([{"operations": ["CREATE"], "apiGroups": ["events.k8s.io"], "apiVersions": ["v1"], "resources": ["events"]}]);
        let create = testing::create_request(known::events(), json!({}), &options, &user);
        let equivalent = webhook(json!({"rules": rules, "matchPolicy": "Equivalent"}));
        let matched = matched_version(&equivalent, &create, &[]);
        assert_eq!(matched, Ok(Some("events.k8s.io/v1".into())));
        let exact = webhook(json!({"rules": rules, "matchPolicy": "Exact"}));
        assert_eq!(matched_version(&exact, &create, &[]), Ok(None));
    }
}
