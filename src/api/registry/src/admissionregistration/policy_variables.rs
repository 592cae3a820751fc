//! Declares the CEL variables that the expressions of admission policies can read, and resolves
//! their values for a request.

use kontiki_cel::{
    AuthorizationCheck, Authorize, Declaration, Environment, EvaluationError, Value as CelValue,
};
use kontiki_cost::Lazy;
use kontiki_json::{Value, json};
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::{
    MutatingAdmissionPolicySpec, ValidatingAdmissionPolicySpec,
};

pub(super) type EvaluationResult<'a> = Result<CelValue<'a>, EvaluationError>;

/// The variable `request`.
static REQUEST: Lazy<Declaration> = Lazy::new(|| {
    let string = json!({"type": "string"});
    let strings = json!({"type": "array", "items": string});
    let kind = object_schema(&json!({"group": string, "version": string, "kind": string}));
    let resource = object_schema(&json!({"group": string, "version": string, "resource": string}));
    let user = object_schema(&json!({
        "username": string, "uid": string, "groups": strings,
        "extra": {"type": "object", "additionalProperties": strings},
    }));
    declaration_from_schema(&object_schema(&json!({
        "kind": kind, "resource": resource, "subResource": string,
        "requestKind": kind, "requestResource": resource, "requestSubResource": string,
        "name": string, "namespace": string, "operation": string, "userInfo": user,
        "dryRun": {"type": "boolean"}, "options": {"x-kubernetes-int-or-string": true},
    })))
});

/// The variable `namespaceObject`.
static NAMESPACE: Lazy<Declaration> = Lazy::new(|| {
    let (string, time) = (
        json!({"type": "string"}),
        json!({"type": "string", "format": "date-time"}),
    );
    let strings = json!({"type": "array", "items": string});
    let texts = json!({"type": "object", "additionalProperties": string});
    let condition = object_schema(&json!({
        "status": string, "type": string, "lastTransitionTime": time, "message": string, "reason": string,
    }));
    let metadata = object_schema(&json!({
        "name": string, "generateName": string, "namespace": string, "labels": texts, "annotations": texts,
        "uid": string, "creationTimestamp": time, "deletionGracePeriodSeconds": {"type": "integer"},
        "deletionTimestamp": time, "generation": {"type": "integer"}, "resourceVersion": string, "finalizers": strings,
    }));
    declaration_from_schema(&object_schema(&json!({
        "metadata": metadata, "spec": object_schema(&json!({"finalizers": strings})),
        "status": object_schema(&json!({"phase": string, "conditions": {"type": "array", "items": condition}})),
    })))
});

fn object_schema(properties: &Value) -> Value {
    json!({"type": "object", "properties": properties})
}

fn declaration_from_schema(schema: &Value) -> Declaration {
    Declaration::from_schema(schema).expect("an object is declared")
}

/// The values of the CEL variables for one request.
#[derive(Clone)]
pub struct PolicyVariables<'a> {
    /// The object after the write.
    pub object: Option<&'a Value>,
    /// The object before the write.
    pub old_object: Option<&'a Value>,
    /// The `AdmissionRequest` without its objects.
    pub request: &'a Value,
    /// The parameters of the binding.
    pub params: Option<&'a Value>,
    /// The Namespace of the object.
    pub namespace: Option<&'a Value>,
    /// Answers the checks of `authorizer` in expressions.
    pub authorize: Authorize<'a>,
    /// The resource of the request, without a verb.
    pub request_resource_check: AuthorizationCheck,
}

/// The types of `object` (and `oldObject`), and of `params` if the policy has a `paramKind`.
pub(super) struct ObjectTypes {
    pub(super) object: Declaration,
    pub(super) params: Option<Declaration>,
}

impl ObjectTypes {
    /// Types that are known only at run time.
    pub(super) fn dynamic(spec: Field<'_, ValidatingAdmissionPolicySpec>) -> ObjectTypes {
        let has_params = spec.param_kind().is_set();
        ObjectTypes {
            object: Declaration::dynamic(),
            params: has_params.then(Declaration::dynamic),
        }
    }
}

/// The environment of a policy's expressions, without the policy's variables.
pub(super) fn base_environment(types: ObjectTypes) -> Environment {
    let mut environment = Environment::new()
        .with_variable("object", types.object.clone())
        .with_variable("oldObject", types.object)
        .with_variable("request", REQUEST.clone())
        .with_variable("namespaceObject", NAMESPACE.clone());
    if let Some(params) = types.params {
        environment.declare("params", params);
    }
    environment
}

/// Adds the variable `authorizer` to an environment.
pub(super) fn with_authorizer(environment: Environment) -> Environment {
    environment
        .with_variable("authorizer", Declaration::authorizer())
        .with_variable("authorizer.requestResource", Declaration::resource_check())
}

/// Adds the variable `variables`, whose fields are the policy's own variables, if the policy can
/// have any.
pub(super) fn with_variables_object(
    environment: Environment,
    spec: Field<'_, ValidatingAdmissionPolicySpec>,
) -> Environment {
    let mutations = spec.cast::<MutatingAdmissionPolicySpec>().mutations();
    if spec.variables().is_empty() && mutations.is_empty() {
        return environment;
    }
    environment.with_variable(
        "variables",
        declaration_from_schema(&json!({"type": "object"})),
    )
}

impl<'a> PolicyVariables<'a> {
    /// The value of a built-in variable; `None` for a variable that the policy defines.
    pub(super) fn resolve(&self, name: &str) -> Option<EvaluationResult<'a>> {
        let json = match name {
            "object" => self.object,
            "oldObject" => self.old_object,
            "params" => self.params,
            "request" => return Some(CelValue::from_json(self.request, &REQUEST)),
            "namespaceObject" => {
                let namespace = self.namespace.map(|n| CelValue::from_json(n, &NAMESPACE));
                return Some(namespace.unwrap_or(Ok(CelValue::Null)));
            }
            "authorizer" => return Some(Ok(CelValue::authorizer(self.authorize))),
            "authorizer.requestResource" => {
                let check = self.request_resource_check.clone();
                return Some(Ok(CelValue::resource_check(self.authorize, check)));
            }
            _ => return None,
        };
        Some(json.map_or(Ok(CelValue::Null), CelValue::from_dynamic_json))
    }
}
