//! The CEL message types with which mutating admission policies construct patches (upstream's
//! `cel/mutation`): `Object` and `Object.FIELD…` for parts of an apply configuration, whose fields
//! can have any value, and `JSONPatch` for an operation of a JSON patch.

use kontiki_json::Value as Json;

use crate::types::Type;
use crate::value::Value;

const OBJECT: &str = "Object";
const JSON_PATCH: &str = "JSONPatch";

/// The function that escapes keys for the paths of a JSON patch.
pub(crate) const JSONPATCH_ESCAPE_KEY_FUNCTION: &str = "jsonpatch.escapeKey";

/// The message type of this name.
pub(crate) fn message_type(name: &str) -> Option<Type> {
    let is_part = |rest: &str| rest.is_empty() || rest.starts_with('.');
    let is_known = name == JSON_PATCH || name.strip_prefix(OBJECT).is_some_and(is_part);
    is_known.then(|| Type::Message(name.into()))
}

/// The type of a field of a message type; `None` if it has no such field.
pub(crate) fn field_type(type_name: &str, field: &str) -> Option<Type> {
    match field {
        _ if type_name != JSON_PATCH => Some(Type::Dyn),
        "op" | "path" | "from" => Some(Type::String),
        "value" => Some(Type::Dyn),
        _ => None,
    }
}

impl Type {
    /// The result type of `applyConfiguration` expressions.
    pub fn apply_configuration() -> Type {
        Type::Message(OBJECT.into())
    }

    /// The result type of `jsonPatch` expressions.
    pub fn json_patch() -> Type {
        Type::list(Type::Message(JSON_PATCH.into()))
    }
}

/// Why the result of an expression is no patch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum PatchValueError {
    #[error("the value of the expression is too large, or has parts that are not JSON")]
    NotJson,
    #[error("type mismatch: {0}")]
    TypeNames(String),
}

impl Value<'_> {
    /// Converts the result of an expression of type [`Type::apply_configuration`] to an apply
    /// configuration.
    ///
    /// # Errors
    /// The value cannot be expressed in JSON, or an object's type name does not match the field
    /// that contains it.
    pub fn to_apply_configuration(&self) -> Result<Json, PatchValueError> {
        // The conversion bounds size and depth.
        let json = self.to_json().ok_or(PatchValueError::NotJson)?;
        check_type_names(self)?;
        Ok(json)
    }

    /// Converts the result of an expression of type [`Type::json_patch`] to JSON patch operations.
    ///
    /// # Errors
    /// The value cannot be expressed in JSON, or an object's type name does not match the field
    /// that contains it.
    pub fn to_json_patch(&self) -> Result<Json, PatchValueError> {
        let mut json = self.to_json().ok_or(PatchValueError::NotJson)?;
        let mut index = 0;
        while let Some(Ok(operation)) = self.item(index) {
            if let Value::Message(operation) = &operation {
                let value = operation.fields.get("value");
                value.map_or(Ok(()), check_type_names)?;
            }
            index += 1;
        }
        for operation in json.as_array_mut().into_iter().flatten() {
            if let Some(members) = operation.as_object_mut() {
                members.retain(|name, value| name != "from" || value != "");
            }
        }
        Ok(json)
    }
}

/// Checks that each object's type names the field that contains it: the value of `spec` in
/// `Object{spec: …}` must be an `Object.spec`.
fn check_type_names(value: &Value<'_>) -> Result<(), PatchValueError> {
    let Value::Message(message) = value else {
        return Ok(());
    };
    let mut errors = Vec::new();
    collect_type_name_errors(value, message.name, &mut errors);
    match &errors[..] {
        [] => Ok(()),
        errors => Err(PatchValueError::TypeNames(errors.join("\n"))),
    }
}

/// Lists and maps add nothing to the expected type name.
fn collect_type_name_errors(value: &Value<'_>, expected: &str, errors: &mut Vec<String>) {
    match value {
        Value::Message(message) => {
            if message.name != expected {
                let name = message.name;
                errors.push(format!("unexpected type name {name:?}, expected {expected:?}, which matches field name path from root Object type"));
            }
            for (field, value) in &message.fields {
                collect_type_name_errors(value, &format!("{expected}.{field}"), errors);
            }
        }
        Value::List(items) => items
            .iter()
            .for_each(|item| collect_type_name_errors(item, expected, errors)),
        Value::Map(entries) => entries
            .values()
            .for_each(|value| collect_type_name_errors(value, expected, errors)),
        _ => {}
    }
}
