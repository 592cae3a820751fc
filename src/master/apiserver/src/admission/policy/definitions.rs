//! [`AdmissionPolicies`]: an in-memory index of the admission policies and their bindings, parsed
//! for matching against requests. The watch caches of these resources keep it up to date.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kontiki_api::Resource;
use kontiki_api::labels::{Selector, SelectorError};
use kontiki_api::object::name;
use kontiki_auth::reviews::is_review;
use kontiki_cost::RwLock;
use kontiki_json::Value;
use kontiki_model::admissionregistration_v1::{
    FailurePolicyType, MutatingAdmissionPolicy, ParameterNotFoundActionType,
    ReinvocationPolicyType, ValidatingAdmissionPolicyBinding, ValidationAction,
};
use kontiki_registry::PolicyExpressions;

use crate::admission::webhook::{ADMISSION_REGISTRATION_GROUP, MatchCriteria, parse_selector};
use crate::admission::{AdmissionPhase, AdmissionRequest};
use crate::storage::cache::{CacheFollower, Entry};

/// A parsed MutatingAdmissionPolicy or ValidatingAdmissionPolicy.
pub(in crate::admission) struct ParsedAdmissionPolicy {
    pub(in crate::admission) name: String,
    pub(super) criteria: MatchCriteria,
    /// Whether a request is admitted if the policy cannot be evaluated.
    pub(in crate::admission) ignores_failures: bool,
    /// Whether a mutating policy is evaluated again after other changes.
    pub(in crate::admission) reinvokes_if_needed: bool,
    /// API version and kind of the parameters.
    pub(super) param_kind: Option<(String, String)>,
    definition: Value,
    /// The CEL expressions, compiled on first use.
    expressions: OnceLock<PolicyExpressions>,
}

impl ParsedAdmissionPolicy {
    fn new(definition: Value) -> ParsedAdmissionPolicy {
        // A validating policy has the same fields, apart from `reinvocationPolicy`.
        let spec = MutatingAdmissionPolicy::of(&definition).spec();
        ParsedAdmissionPolicy {
            name: name(&definition).to_owned(),
            criteria: MatchCriteria::from_policy(spec.match_constraints()),
            ignores_failures: spec.failure_policy().is(FailurePolicyType::Ignore),
            reinvokes_if_needed: spec
                .reinvocation_policy()
                .is(ReinvocationPolicyType::IfNeeded),
            param_kind: spec
                .param_kind()
                .present()
                .map(|p| (p.api_version().get().into(), p.kind().get().into())),
            expressions: OnceLock::new(),
            definition,
        }
    }

    pub(in crate::admission) fn expressions(&self) -> &PolicyExpressions {
        let compile = || PolicyExpressions::compile(&self.definition);
        self.expressions
            .get_or_init(|| kontiki_cost::exempt(compile))
    }
}

/// A binding of a policy.
pub(in crate::admission) struct PolicyBinding {
    pub(in crate::admission) name: String,
    policy: String,
    /// The binding's `matchResources`; `None` matches every request that the policy matches.
    pub(super) criteria: Option<MatchCriteria>,
    pub(super) param_ref: Option<ParamsReference>,
    /// The `validationActions`. Bindings of mutating policies have none.
    pub(in crate::admission) actions: Vec<Value>,
    pub(in crate::admission) denies: bool,
    pub(in crate::admission) warns: bool,
    pub(in crate::admission) audits: bool,
}

/// The `paramRef` of a binding.
pub(super) struct ParamsReference {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) selector: Result<Selector, SelectorError>,
    /// Whether requests are rejected if no parameter object is found.
    pub(super) denies_if_not_found: bool,
}

impl PolicyBinding {
    fn new(object: &Value) -> PolicyBinding {
        let spec = ValidatingAdmissionPolicyBinding::of(object).spec();
        let actions = spec.validation_actions();
        let has_action = |action| actions.iter().any(|a| a.is(action));
        PolicyBinding {
            name: name(object).to_owned(),
            policy: spec.policy_name().get().to_owned(),
            criteria: spec
                .match_resources()
                .present()
                .map(MatchCriteria::from_policy),
            param_ref: spec.param_ref().present().map(|r| ParamsReference {
                name: r.name().get().to_owned(),
                namespace: r.namespace().get().to_owned(),
                selector: parse_selector(r.selector()),
                denies_if_not_found: r
                    .parameter_not_found_action()
                    .is(ParameterNotFoundActionType::Deny),
            }),
            denies: has_action(ValidationAction::Deny),
            warns: has_action(ValidationAction::Warn),
            audits: has_action(ValidationAction::Audit),
            actions: actions.items().to_vec(),
        }
    }
}

/// The policies that have at least one binding, each with its bindings.
type BoundPolicyList = Arc<[(Arc<ParsedAdmissionPolicy>, Vec<Arc<PolicyBinding>>)]>;

/// What the objects of a resource are.
#[derive(Clone, Copy, Debug)]
enum PolicyObjectKind {
    Policy,
    Binding,
}

#[derive(Default)]
struct BoundPolicies {
    policies: BTreeMap<Box<str>, Arc<ParsedAdmissionPolicy>>,
    bindings: BTreeMap<Box<str>, Arc<PolicyBinding>>,
    bound_policies: BoundPolicyList,
}

impl BoundPolicies {
    fn rebuild_bound_policies(&mut self) {
        let mut bindings: BTreeMap<&str, Vec<Arc<PolicyBinding>>> = BTreeMap::new();
        for binding in self.bindings.values() {
            bindings
                .entry(&binding.policy)
                .or_default()
                .push(binding.clone());
        }
        let bound = self
            .policies
            .values()
            .filter_map(|policy| Some((policy.clone(), bindings.remove(policy.name.as_str())?)));
        self.bound_policies = bound.collect();
    }

    /// Adds, replaces or, with `None`, removes the policy or binding whose name is `key`.
    fn set(&mut self, kind: PolicyObjectKind, key: &str, entry: Option<&Entry>) {
        let object = entry.map(Entry::decode);
        match (kind, object) {
            (PolicyObjectKind::Binding, Some(object)) => {
                self.bindings
                    .insert(key.into(), PolicyBinding::new(&object).into());
            }
            (PolicyObjectKind::Binding, None) => drop(self.bindings.remove(key)),
            (PolicyObjectKind::Policy, Some(object)) => {
                self.policies
                    .insert(key.into(), ParsedAdmissionPolicy::new(object).into());
            }
            (PolicyObjectKind::Policy, None) => drop(self.policies.remove(key)),
        }
    }
}

/// The policies of one kind, with their bindings.
#[derive(Default)]
pub(in crate::admission) struct PolicyList(RwLock<BoundPolicies>);

impl PolicyList {
    /// The policies that are bound, in the order of their names.
    pub(super) fn bound_policies(&self) -> BoundPolicyList {
        self.0.read().bound_policies.clone()
    }

    /// Whether any policy may match the request. Policies never apply to policies and bindings, so
    /// that a broken one can be removed.
    pub(in crate::admission) fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        !is_policy(request.resource)
            // As in upstream, policies cannot intercept authentication and authorization.
            && !is_review(request.resource.group, request.resource.plural)
            // The server's own writes that skip webhooks, such as those of its bootstrap objects,
            // skip policies too.
            && !request.options.skips_webhooks
            && !self.0.read().bound_policies.is_empty()
    }

    #[cfg(test)]
    fn new(policies: Vec<Value>, bindings: &[Value]) -> PolicyList {
        let mut state = BoundPolicies::default();
        for policy in policies {
            let key = name(&policy).into();
            state
                .policies
                .insert(key, ParsedAdmissionPolicy::new(policy).into());
        }
        for binding in bindings {
            let key = name(binding).into();
            state
                .bindings
                .insert(key, PolicyBinding::new(binding).into());
        }
        state.rebuild_bound_policies();
        PolicyList(RwLock::new(state))
    }
}

/// Whether the objects of the resource are policies or bindings.
fn is_policy(resource: &Resource) -> bool {
    classify_resource(resource.group, resource.plural).is_some()
}

/// Classifies a resource. Returns `None` if it holds neither policies nor bindings.
fn classify_resource(group: &str, plural: &str) -> Option<(AdmissionPhase, PolicyObjectKind)> {
    match (group, plural) {
        (ADMISSION_REGISTRATION_GROUP, "mutatingadmissionpolicies") => {
            Some((AdmissionPhase::Mutating, PolicyObjectKind::Policy))
        }
        (ADMISSION_REGISTRATION_GROUP, "mutatingadmissionpolicybindings") => {
            Some((AdmissionPhase::Mutating, PolicyObjectKind::Binding))
        }
        (ADMISSION_REGISTRATION_GROUP, "validatingadmissionpolicies") => {
            Some((AdmissionPhase::Validating, PolicyObjectKind::Policy))
        }
        (ADMISSION_REGISTRATION_GROUP, "validatingadmissionpolicybindings") => {
            Some((AdmissionPhase::Validating, PolicyObjectKind::Binding))
        }
        _ => None,
    }
}

/// The policies of the cluster.
#[derive(Default)]
pub(crate) struct AdmissionPolicies {
    pub(in crate::admission) mutating: PolicyList,
    pub(in crate::admission) validating: PolicyList,
}

impl AdmissionPolicies {
    /// Returns the callback with which the resource's watch cache updates this index, or `None` if
    /// the resource holds neither policies nor bindings.
    pub(crate) fn cache_follower(
        self: &Arc<Self>,
        group: &str,
        plural: &str,
    ) -> Option<Box<dyn CacheFollower>> {
        let (phase, kind) = classify_resource(group, plural)?;
        Some(Box::new(PolicyFollower {
            policies: self.clone(),
            phase,
            kind,
        }))
    }

    #[cfg(test)]
    pub(in crate::admission) fn mutating(policies: Vec<Value>, bindings: &[Value]) -> Arc<Self> {
        Arc::new(AdmissionPolicies {
            mutating: PolicyList::new(policies, bindings),
            ..AdmissionPolicies::default()
        })
    }

    #[cfg(test)]
    pub(in crate::admission) fn validating(policies: Vec<Value>, bindings: &[Value]) -> Arc<Self> {
        Arc::new(AdmissionPolicies {
            validating: PolicyList::new(policies, bindings),
            ..AdmissionPolicies::default()
        })
    }
}

struct PolicyFollower {
    policies: Arc<AdmissionPolicies>,
    phase: AdmissionPhase,
    kind: PolicyObjectKind,
}

impl PolicyFollower {
    fn list(&self) -> &PolicyList {
        match self.phase {
            AdmissionPhase::Mutating => &self.policies.mutating,
            AdmissionPhase::Validating => &self.policies.validating,
        }
    }
}

impl CacheFollower for PolicyFollower {
    fn on_reload(&self, entries: &mut dyn Iterator<Item = &Entry>) {
        let mut state = self.list().0.write();
        match self.kind {
            PolicyObjectKind::Policy => state.policies.clear(),
            PolicyObjectKind::Binding => state.bindings.clear(),
        }
        entries.for_each(|entry| state.set(self.kind, &entry.name, Some(entry)));
        state.rebuild_bound_policies();
    }

    fn on_change(&self, key: &str, new: Option<&Entry>) {
        let mut state = self.list().0.write();
        state.set(self.kind, key, new);
        state.rebuild_bound_policies();
    }
}
