//! The `PolicyParamsAccess` admission plugin: a user may write an admission policy or binding only
//! with permission to read its parameters. Otherwise the policy's messages could disclose them.
//!
//! Upstream checks this in the storage layer of policies, after validation.

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::field::Error;
use kontiki_auth::authorizer::Attributes;
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::{
    ParamKind, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};

use crate::admission::webhook::ADMISSION_REGISTRATION_GROUP;
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct PolicyParamsAccess;

/// The policy resources, each with the resource of its bindings.
const POLICIES: [(&str, &str); 2] = [
    (
        "mutatingadmissionpolicies",
        "mutatingadmissionpolicybindings",
    ),
    (
        "validatingadmissionpolicies",
        "validatingadmissionpolicybindings",
    ),
];

#[async_trait]
impl AdmissionPlugin for PolicyParamsAccess {
    fn name(&self) -> &'static str {
        "PolicyParamsAccess"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let is_policy = |(policies, bindings): &(&str, &str)| {
            [*policies, *bindings].contains(&request.resource.plural)
        };
        request.resource.group == ADMISSION_REGISTRATION_GROUP
            && request.subresource.is_empty()
            && request.operation != AdmissionOperation::Delete
            && POLICIES.iter().any(is_policy)
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let plural = request.resource.plural;
        let refused = match POLICIES.iter().find(|(_, bindings)| *bindings == plural) {
            Some((policies, _)) => check_binding(policies, request, cx),
            None => check_policy(request, cx),
        };
        refused.map_err(|error| {
            let (group, kind) = (request.resource.group, request.resource.kind);
            ApiError::invalid(group, kind, request.name, &[error])
        })
    }
}

/// Returns the group and resource of a `paramKind`, with `*` for unknown parts.
fn param_resource(kind: Field<'_, ParamKind>, cx: &AdmissionContext<'_>) -> (String, String) {
    if !kind.is_set() {
        return ("*".into(), "*".into());
    }
    let (api_version, kind) = (kind.api_version().get(), kind.kind().get());
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    let resource = cx.version_converter.resource_for_kind(api_version, kind);
    (group.into(), resource.map_or("*", |r| r.plural).into())
}

fn check_policy(request: &AdmissionRequest<'_>, cx: &AdmissionContext<'_>) -> Result<(), Error> {
    // Mutating policies and their bindings have the same fields for parameters.
    let (new, old) = request.objects::<ValidatingAdmissionPolicy>();
    let param = new.spec().param_kind();
    if !param.is_set() || param.json() == old.spec().param_kind().json() {
        return Ok(());
    }
    let (group, resource) = param_resource(param, cx);
    let can_read = (cx.is_authorized)(&Attributes {
        verb: "get",
        group: &group,
        resource: &resource,
        namespace: "*",
        name: "*",
        ..Attributes::default()
    });
    if can_read {
        return Ok(());
    }
    let (user, kind) = (&request.user.name, param.kind().get());
    let version = param.api_version().get();
    let why = format!(
        "user {user} must have \"get\" permission on all objects of the referenced paramKind (kind={kind}, apiVersion={version})"
    );
    Err(Error::forbidden(&param.error_path(), why))
}

fn check_binding(
    policies: &str,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<(), Error> {
    let (new, old) = request.objects::<ValidatingAdmissionPolicyBinding>();
    let (policy, reference) = (new.spec().policy_name().get(), new.spec().param_ref());
    let is_unchanged = policy == old.spec().policy_name().get()
        && reference.json() == old.spec().param_ref().json();
    if !reference.is_set() || is_unchanged {
        return Ok(());
    }
    let policy = cx
        .objects
        .get(ADMISSION_REGISTRATION_GROUP, policies, "", policy);
    let policy = Field::<ValidatingAdmissionPolicy>::or_unset(policy.as_ref());
    let (group, resource) = param_resource(policy.spec().param_kind(), cx);
    let name = reference.name().get();
    let verb = if name.is_empty() { "list" } else { "get" };
    let can_read = (cx.is_authorized)(&Attributes {
        verb,
        group: &group,
        resource: &resource,
        namespace: reference.namespace().get(),
        name,
        ..Attributes::default()
    });
    if can_read {
        return Ok(());
    }
    let user = &request.user.name;
    let why = format!(
        "user {user} does not have \"{verb}\" permission on the object referenced by paramRef"
    );
    Err(Error::forbidden(&reference.error_path(), why))
}

#[cfg(test)]
mod tests {
    use kontiki_api::{Resource, UserInfo, catalogue};
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;
    use kontiki_json::Value;

    /// Whether a user with only the `allowed` permission can write the object.
    fn is_admitted(plural: &str, spec: &Value, allowed: (&str, &str, &str)) -> bool {
        let policy = json!({"metadata": {"name": "p"}, "spec": {"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}}});
        let objects = testing::fake_reader(vec![(
            ADMISSION_REGISTRATION_GROUP,
            "mutatingadmissionpolicies",
            "",
            policy,
        )]);
        let mut cx = testing::context(&objects);
        let is_authorized = |a: &Attributes<'_>| (a.verb, a.resource, a.namespace) == allowed;
        cx.is_authorized = &is_authorized;
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let resource: &'static Resource =
            catalogue::by_name(ADMISSION_REGISTRATION_GROUP, "v1", plural).expect("it is served");
        let request = testing::create_request(resource, json!({"spec": spec}), &options, &user);
        testing::validate(&PolicyParamsAccess, &request, &mut cx).is_ok()
    }

    #[test]
    fn writers_need_permission_to_read_the_parameters() {
        let policy = json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}});
        let plural = "validatingadmissionpolicies";
        assert!(is_admitted(plural, &json!({}), ("", "", "")));
        assert!(is_admitted(plural, &policy, ("get", "configmaps", "*")));
        assert!(!is_admitted(plural, &policy, ("get", "configmaps", "ns")));

        let binding = json!({"policyName": "p", "paramRef": {"name": "x", "namespace": "ns"}});
        let plural = "mutatingadmissionpolicybindings";
        assert!(is_admitted(plural, &binding, ("get", "configmaps", "ns")));
        assert!(!is_admitted(plural, &binding, ("list", "configmaps", "ns")));
    }
}
