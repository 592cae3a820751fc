//! [`MatchCriteria`]: matches a request against the resource rules, namespace selector and object
//! selector of a webhook or an admission policy. Reads Namespaces from the watch cache.

use kontiki_api::labels::{Selector, SelectorError};
use kontiki_api::{ApiError, Resource, catalogue};
use kontiki_json::Value;
use kontiki_model::admissionregistration_v1::{
    MatchPolicyType, MatchResources, MutatingWebhook, NamedRuleWithOperations,
};
use kontiki_model::meta_v1::LabelSelector;
use kontiki_model::{Field, List, metadata};

use super::KindVersions;
use super::exemptions::is_exempt;
use super::rules::WebhookRule;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionRequest, NamespaceReader};

/// The rules and selectors of a webhook, a policy or a policy binding.
#[derive(Debug)]
pub(in crate::admission) struct MatchCriteria {
    /// The resource rules; `None` matches all resources.
    rules: Option<Vec<WebhookRule>>,
    /// Exceptions from the rules.
    excluded_rules: Vec<WebhookRule>,
    /// Whether the rules also match other versions of a resource (`matchPolicy: Equivalent`).
    matches_equivalents: bool,
    /// The namespace selector. If it is invalid, requests that match the rules are rejected.
    namespace_selector: Result<Selector, SelectorError>,
    object_selector: Result<Selector, SelectorError>,
}

impl MatchCriteria {
    /// Parses the criteria of a webhook.
    pub(super) fn from_webhook(webhook: Field<'_, MutatingWebhook>) -> MatchCriteria {
        // A webhook has the policy and the selectors of `MatchResources`, and other rules.
        MatchCriteria {
            rules: Some(parse_rules(webhook.rules().cast())),
            ..MatchCriteria::from_policy(webhook.cast())
        }
    }

    /// Parses the criteria of a policy or a binding; a binding may have no rules.
    pub(in crate::admission) fn from_policy(resources: Field<'_, MatchResources>) -> MatchCriteria {
        MatchCriteria {
            rules: Some(parse_rules(resources.resource_rules())).filter(|r| !r.is_empty()),
            excluded_rules: parse_rules(resources.exclude_resource_rules()),
            matches_equivalents: !resources.match_policy().is(MatchPolicyType::Exact),
            namespace_selector: parse_selector(resources.namespace_selector()),
            object_selector: parse_selector(resources.object_selector()),
        }
    }

    /// Whether there is a rule for some operation on this resource.
    pub(super) fn has_rule_for(&self, resource: &Resource) -> bool {
        let rules = self.rules.as_ref();
        rules.is_none_or(|rules| rules.iter().any(|r| r.covers_resource(resource)))
    }

    /// Returns the resource that the rules match, whose version can differ from the request's, or
    /// `None` if the request does not match or is exempt.
    ///
    /// # Errors
    /// A selector cannot be evaluated.
    pub(in crate::admission) fn matched_resource(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &AdmissionContext<'_>,
    ) -> Result<Option<&'static Resource>, ApiError> {
        if self
            .resource_matched_by_rules(&self.excluded_rules, request, cx.version_converter)
            .is_some()
        {
            return Ok(None);
        }
        let resource = match &self.rules {
            Some(rules) => self.resource_matched_by_rules(rules, request, cx.version_converter),
            None => Some(request.resource),
        };
        let Some(resource) = resource.filter(|_| !is_exempt(request, cx)) else {
            return Ok(None);
        };
        let matches =
            self.matches_object(request)? && self.matches_namespace(request, cx.namespaces)?;
        Ok(matches.then_some(resource))
    }

    fn resource_matched_by_rules(
        &self,
        rules: &[WebhookRule],
        request: &AdmissionRequest<'_>,
        kinds: &dyn KindVersions,
    ) -> Option<&'static Resource> {
        let (operation, subresource) = (request.operation, request.subresource);
        let mut rules = rules.iter().filter(|r| r.matches_name(request.name));
        if (rules.clone()).any(|r| r.matches(operation, request.resource, subresource)) {
            return Some(request.resource);
        }
        // Versions of a kind differ in group and version only.
        let matches_any_version = |r: &WebhookRule| {
            r.matches_ignoring_group_version(operation, request.resource, subresource)
        };
        if !self.matches_equivalents || !rules.clone().any(matches_any_version) {
            return None;
        }
        let equivalents = kinds.equivalent_resources(request.resource);
        // Earlier rules take precedence.
        rules.find_map(|rule| {
            let mut equivalents = equivalents.iter().copied();
            equivalents.find(|e| rule.matches(operation, e, subresource))
        })
    }

    /// Whether the object selector matches the new or the old object.
    fn matches_object(&self, request: &AdmissionRequest<'_>) -> Result<bool, ApiError> {
        let selector = self.object_selector.as_ref().map_err(ApiError::internal)?;
        // The object of a CONNECT request is its options, such as `PodExecOptions`, which have no
        // metadata.
        let has_metadata = request.operation != AdmissionOperation::Connect;
        let matches = |o: Option<&Value>| {
            o.is_some_and(|o| has_metadata && matches_object_labels(selector, o))
        };
        // Only built-in plugins see the pod of an eviction.
        let old_object = request
            .old_object
            .filter(|_| request.operation != AdmissionOperation::Create);
        Ok(selector.is_everything() || matches(request.object.as_ref()) || matches(old_object))
    }

    /// Whether the namespace selector matches. A Namespace is matched by its own labels; other
    /// cluster-scoped objects always match.
    fn matches_namespace(
        &self,
        request: &AdmissionRequest<'_>,
        namespaces: &dyn NamespaceReader,
    ) -> Result<bool, ApiError> {
        let name = request.namespace_or_name_of_namespace();
        let selector = self.namespace_selector.as_ref();
        let selector = selector.map_err(ApiError::internal)?;
        if (name.is_empty() && !request.is_for("", "namespaces")) || selector.is_everything() {
            return Ok(true);
        }
        if request.is_for("", "namespaces")
            && let Some(namespace) = request.written_object()
        {
            return Ok(matches_object_labels(selector, namespace));
        }
        let namespace = namespaces.namespace(name);
        let not_found = || ApiError::not_found(catalogue::known::namespaces(), name);
        let namespace = namespace.ok_or_else(not_found)?;
        Ok(matches_object_labels(selector, &namespace))
    }
}

/// Parses a label selector. A missing one matches everything.
pub(in crate::admission) fn parse_selector(
    selector: Field<'_, LabelSelector>,
) -> Result<Selector, SelectorError> {
    Ok(selector.parse()?.unwrap_or_default())
}

fn parse_rules(rules: Field<'_, List<NamedRuleWithOperations>>) -> Vec<WebhookRule> {
    rules.iter().map(WebhookRule::new).collect()
}

/// Whether a selector selects an object.
pub(in crate::admission) fn matches_object_labels(selector: &Selector, object: &Value) -> bool {
    selector.matches(&metadata(object).labels())
}
