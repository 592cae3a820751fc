//! Resolves the `paramRef` of an admission policy binding to parameter objects from the watch
//! cache.

use kontiki_json::Value;

use super::definitions::{ParsedAdmissionPolicy, PolicyBinding};
use crate::admission::webhook::matches_object_labels;
use crate::admission::{AdmissionContext, AdmissionRequest};

/// The maximum number of objects that a binding's selector may match. The policy is evaluated once
/// for each.
const PARAMS_MAX: usize = 100;

/// The parameters of a binding: one for each evaluation, `None` for an evaluation without
/// parameters.
///
/// # Errors
/// There are none, or too many, or the reference cannot be followed.
pub(super) fn resolve(
    policy: &ParsedAdmissionPolicy,
    binding: &PolicyBinding,
    request: &AdmissionRequest<'_>,
    cx: &AdmissionContext<'_>,
) -> Result<Vec<Option<Value>>, String> {
    let Some((api_version, kind)) = &policy.param_kind else {
        return Ok(vec![None]);
    };
    let Some(resource) = cx.version_converter.resource_for_kind(api_version, kind) else {
        return Err(format!(
            "paramKind kind `{api_version}, Kind={kind}` not known"
        ));
    };
    let Some(reference) = &binding.param_ref else {
        return Ok(vec![None]);
    };
    let namespace = match (resource.namespaced, reference.namespace.as_str()) {
        (false, "") => "",
        (false, _) => {
            let why = "paramRef.namespace must not be provided for a cluster-scoped `paramKind`";
            return Err(why.to_owned());
        }
        (true, "") => request.namespace_or_name_of_namespace(),
        (true, explicit) => explicit,
    };
    if resource.namespaced && namespace.is_empty() {
        let why = "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources";
        return Err(why.to_owned());
    }
    let (group, plural) = (resource.group, resource.plural);
    let mut params = Vec::new();
    if reference.name.is_empty() {
        let selector = reference.selector.as_ref().map_err(ToString::to_string)?;
        let mut add = |object: &Value| {
            if params.len() <= PARAMS_MAX && matches_object_labels(selector, object) {
                params.push(object.clone());
            }
        };
        if resource.namespaced {
            cx.objects
                .for_each_in_namespace(group, plural, namespace, &mut add);
        } else {
            cx.objects.for_each(group, plural, &mut add);
        }
    } else {
        params.extend(cx.objects.get(group, plural, namespace, &reference.name));
    }
    if params.len() > PARAMS_MAX {
        return Err(format!(
            "the selector of paramRef matches more than {PARAMS_MAX} objects"
        ));
    }
    if params.is_empty() && reference.denies_if_not_found {
        let why = "no params found for policy binding with `Deny` parameterNotFoundAction";
        return Err(why.to_owned());
    }
    let served = |stored: Value| {
        let mut object = cx
            .version_converter
            .to_served(&stored, resource)
            .into_owned();
        object["apiVersion"] = api_version.as_str().into();
        object["kind"] = kind.as_str().into();
        Some(object)
    };
    Ok(params.into_iter().map(served).collect())
}
