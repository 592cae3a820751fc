//! The run-time values of CEL expressions. JSON objects and lists are borrowed, not copied.
//!
//! The *work* that is charged to a [`CostBudget`] counts the steps actually performed; it is finer
//! than cel-go's cost, and limited as well.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;

use kontiki_cost::Lazy;
use kontiki_json::Value as Json;

use crate::authorization::{
    AUTHORIZER, Authorization, AuthorizationCheck, AuthorizationDecision, Authorize, RESOURCE_CHECK,
};
use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::opaque::{Opaque, semver};
use crate::time;
use crate::types::{DYNAMIC, Declaration, JsonDecoding, ListKind, ObjectType, Type};

static EMPTY_MAP: Lazy<Json> = Lazy::new(|| Json::Object(kontiki_json::Map::new()));

/// The value of a variable or an expression.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    /// `null`.
    Null,
    /// A bool.
    Bool(bool),
    /// A signed number.
    Int(i64),
    /// An unsigned number.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// Text.
    String(CelText<'a>),
    /// Bytes.
    Bytes(Rc<[u8]>),
    /// A length of time, in nanoseconds.
    Duration(i64),
    /// A date and time in UTC.
    Timestamp(jiff::civil::DateTime),
    /// A list that an expression built.
    List(Rc<Vec<Value<'a>>>),
    /// A map that an expression built.
    Map(Rc<BTreeMap<MapKey<'a>, Value<'a>>>),
    /// A list, map or object of a variable.
    Json(JsonValue<'a>),
    /// An object of a message type.
    Message(Rc<MessageValue<'a>>),
    /// A value that can be absent.
    Optional(Option<Rc<Value<'a>>>),
    /// A type, by its name.
    Type(CelText<'a>),
    /// A value of Kubernetes' libraries.
    Opaque(Rc<Opaque>),
    /// A value of the authorizer library.
    Authorization(Rc<Authorization<'a>>),
}

/// An instance of a message type that an expression constructed.
#[derive(Clone, Debug)]
pub struct MessageValue<'a> {
    pub(crate) name: &'a str,
    pub(crate) fields: BTreeMap<&'a str, Value<'a>>,
}

/// A string that is borrowed or shared.
#[derive(Clone, Debug)]
pub enum CelText<'a> {
    /// Borrowed from a variable or from the expression's source.
    Borrowed(&'a str),
    /// Built by an expression.
    Shared(Rc<str>),
}

impl Deref for CelText<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            CelText::Borrowed(text) => text,
            CelText::Shared(text) => text,
        }
    }
}

/// The key of a map. Signed and unsigned numbers are the same key if they are equal.
#[derive(Clone, Debug)]
pub enum MapKey<'a> {
    /// A bool.
    Bool(bool),
    /// A number.
    Number(i128),
    /// Text.
    String(CelText<'a>),
}

impl Ord for MapKey<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (MapKey::Bool(a), MapKey::Bool(b)) => a.cmp(b),
            (MapKey::Number(a), MapKey::Number(b)) => a.cmp(b),
            (MapKey::String(a), MapKey::String(b)) => (**a).cmp(&**b),
            (MapKey::Bool(_), _) | (MapKey::Number(_), MapKey::String(_)) => Ordering::Less,
            _ => Ordering::Greater,
        }
    }
}

impl PartialOrd for MapKey<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for MapKey<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for MapKey<'_> {}

impl<'a> MapKey<'a> {
    pub(crate) fn text_len(&self) -> usize {
        match self {
            MapKey::String(text) => text.len(),
            _ => 0,
        }
    }

    pub(crate) fn to_value(&self) -> Value<'a> {
        match self {
            MapKey::Bool(b) => Value::Bool(*b),
            MapKey::Number(n) => match i64::try_from(*n) {
                Ok(n) => Value::Int(n),
                Err(_) => Value::Uint(u64::try_from(*n).unwrap_or(u64::MAX)),
            },
            MapKey::String(text) => Value::String(text.clone()),
        }
    }
}

/// A list or an object in JSON, with its declaration.
#[derive(Clone, Copy, Debug)]
pub struct JsonValue<'a> {
    pub(crate) json: &'a Json,
    pub(crate) declaration: &'a Declaration,
}

impl<'a> JsonValue<'a> {
    /// The declared fields and the JSON of an object; `None` if the value is not a declared object.
    pub(crate) fn as_declared_object(self) -> Option<(&'a ObjectType, &'a kontiki_json::Map)> {
        match &self.declaration.value_type {
            Type::Object(object) => Some((object, self.json.as_object()?)),
            _ => None,
        }
    }
}

pub(crate) type EvaluationResult<'a> = Result<Value<'a>, EvaluationError>;

fn invalid_data<T>(expected: &str) -> Result<T, EvaluationError> {
    Err(EvaluationError::new(format!(
        "invalid data, expected {expected}"
    )))
}

impl<'a> Value<'a> {
    /// Checks the nesting of the containers that an expression has built.
    pub(crate) fn check_nesting(&self, budget: &mut CostBudget<'_>) -> Result<(), EvaluationError> {
        match self {
            Value::List(items) => {
                budget.with_deeper_nesting(|b| items.iter().try_for_each(|v| v.check_nesting(b)))
            }
            Value::Map(entries) => budget
                .with_deeper_nesting(|b| entries.values().try_for_each(|v| v.check_nesting(b))),
            Value::Message(message) => budget.with_deeper_nesting(|b| {
                message.fields.values().try_for_each(|v| v.check_nesting(b))
            }),
            Value::Optional(Some(inner)) => budget.with_deeper_nesting(|b| inner.check_nesting(b)),
            _ => budget.charge_work(1),
        }
    }

    /// The value of a variable. Nested JSON that does not match the declaration is an error when it
    /// is read.
    ///
    /// # Errors
    /// `json` is a scalar that does not have the declared type.
    pub fn from_json(json: &'a Json, declaration: &'a Declaration) -> EvaluationResult<'a> {
        match declaration.decoding {
            JsonDecoding::DeviceAttribute => return device_attribute(json),
            JsonDecoding::Quantity => return device_capacity(json),
            JsonDecoding::ByType | JsonDecoding::EmptyMapForMissingKey => {}
        }
        let value = match json {
            Json::Null => return Ok(Value::Null),
            Json::Array(_) | Json::Object(_) => {
                return Ok(Value::Json(JsonValue { json, declaration }));
            }
            Json::Bool(b) => Value::Bool(*b),
            Json::Number(n) => match &declaration.value_type {
                Type::Double => Value::Double(n.as_f64().unwrap_or(f64::NAN)),
                Type::Int => match (n.as_i64(), n.as_f64()) {
                    (Some(n), _) => Value::Int(n),
                    (None, Some(f)) if f.fract() == 0.0 && f.abs() < 9e18 => Value::Int(f as i64),
                    _ => return invalid_data("int"),
                },
                _ => match n.as_i64() {
                    Some(n) => Value::Int(n),
                    None => Value::Double(n.as_f64().unwrap_or(f64::NAN)),
                },
            },
            Json::String(text) => return from_text(text, &declaration.value_type),
        };
        Ok(value)
    }

    /// The value of a variable whose type is not declared.
    ///
    /// # Errors
    /// Never fails; the return type matches [`Value::from_json`].
    pub fn from_dynamic_json(json: &'a Json) -> EvaluationResult<'a> {
        Value::from_json(json, &DYNAMIC)
    }

    /// The variable `authorizer`.
    pub fn authorizer(authorize: Authorize<'a>) -> Value<'a> {
        Value::authorization(AUTHORIZER, AuthorizationCheck::default(), authorize)
    }

    /// The variable `authorizer.requestResource`: a check of the resource of the request, without a
    /// verb.
    pub fn resource_check(authorize: Authorize<'a>, check: AuthorizationCheck) -> Value<'a> {
        Value::authorization(RESOURCE_CHECK, check, authorize)
    }

    fn authorization(
        kind: &'static str,
        check: AuthorizationCheck,
        authorize: Authorize<'a>,
    ) -> Value<'a> {
        Value::Authorization(Rc::new(Authorization {
            type_name: kind,
            check,
            decision: AuthorizationDecision::default(),
            authorize,
        }))
    }

    /// Text.
    pub fn text(text: impl Into<Rc<str>>) -> Value<'a> {
        Value::String(CelText::Shared(text.into()))
    }

    pub(crate) fn list(items: Vec<Value<'a>>) -> Value<'a> {
        Value::List(Rc::new(items))
    }

    pub(crate) fn opaque(value: Opaque) -> Value<'a> {
        Value::Opaque(Rc::new(value))
    }

    pub(crate) fn some(value: Value<'a>) -> Value<'a> {
        Value::Optional(Some(Rc::new(value)))
    }

    /// The bool, if it is one.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(b) => Some(*b),
            _ => None,
        }
    }

    /// The text, if it is text.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// The name of the type, as `type(value)` gives it.
    pub(crate) fn type_name(&self) -> CelText<'a> {
        let named = |name: &'static str| CelText::Borrowed(name);
        match self {
            Value::Null => named("null_type"),
            Value::Bool(_) => named("bool"),
            Value::Int(_) => named("int"),
            Value::Uint(_) => named("uint"),
            Value::Double(_) => named("double"),
            Value::String(_) => named("string"),
            Value::Bytes(_) => named("bytes"),
            Value::Duration(_) => named("google.protobuf.Duration"),
            Value::Timestamp(_) => named("google.protobuf.Timestamp"),
            Value::List(_) => named("list"),
            Value::Map(_) => named("map"),
            Value::Message(message) => CelText::Borrowed(message.name),
            Value::Json(value) => match &value.declaration.value_type {
                known @ Type::Object(_) => CelText::Borrowed(known.name()),
                _ if value.json.is_array() => named("list"),
                _ => named("map"),
            },
            Value::Optional(_) => named("optional_type"),
            Value::Type(_) => named("type"),
            Value::Opaque(value) => named(value.type_name()),
            Value::Authorization(value) => named(value.type_name),
        }
    }

    /// The number of items, entries, characters or bytes; `None` for other values.
    pub(crate) fn size(&self) -> Option<usize> {
        Some(match self {
            Value::String(text) => text.chars().count(),
            Value::Bytes(bytes) => bytes.len(),
            Value::List(items) => items.len(),
            Value::Map(entries) => entries.len(),
            Value::Json(value) => match value.json {
                Json::Array(items) => items.len(),
                Json::Object(entries) => entries.len(),
                _ => return None,
            },
            _ => return None,
        })
    }

    /// The item of a list; `None` if the value is not a list or has no such item.
    pub(crate) fn item(&self, index: usize) -> Option<EvaluationResult<'a>> {
        match self {
            Value::List(items) => items.get(index).cloned().map(Ok),
            Value::Json(JsonValue { json, declaration }) => {
                let item = json.as_array()?.get(index)?;
                Some(Value::from_json(item, element_declaration(declaration)))
            }
            _ => None,
        }
    }

    pub(crate) fn is_list(&self) -> bool {
        match self {
            Value::List(_) => true,
            Value::Json(value) => value.json.is_array(),
            _ => false,
        }
    }

    /// The items of a list, copied into a vector.
    pub(crate) fn items(
        &self,
        budget: &mut CostBudget<'_>,
    ) -> Result<Vec<Value<'a>>, EvaluationError> {
        if !self.is_list() {
            return Err(EvaluationError::no_overload());
        }
        let count = self.size().unwrap_or(0);
        budget.charge_work(count)?;
        (0..count).filter_map(|i| self.item(i)).collect()
    }

    pub(crate) fn is_map(&self) -> bool {
        match self {
            Value::Map(_) => true,
            Value::Json(value) => value.json.is_object(),
            _ => false,
        }
    }

    /// The keys of a map.
    pub(crate) fn keys(
        &self,
        budget: &mut CostBudget<'_>,
    ) -> Result<Vec<MapKey<'a>>, EvaluationError> {
        if !self.is_map() {
            return Err(EvaluationError::no_overload());
        }
        budget.charge_work(self.size().unwrap_or(0))?;
        Ok(match self {
            Value::Map(entries) => entries.keys().cloned().collect(),
            Value::Json(JsonValue { json, .. }) => {
                let keys = json
                    .as_object()
                    .into_iter()
                    .flat_map(kontiki_json::Map::keys);
                keys.map(|k| MapKey::String(CelText::Borrowed(k))).collect()
            }
            _ => Vec::new(),
        })
    }

    /// The length of the value's own text, not counting nested values.
    pub(crate) fn text_len(&self) -> usize {
        match self {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Opaque(opaque) => opaque.text_len(),
            Value::Authorization(value) => value.check.text_len() + value.decision.reason.len(),
            _ => 0,
        }
    }

    /// The value of a key of a map, or of a field of an object; `None` if it has none.
    pub(crate) fn get(&self, key: &MapKey<'a>) -> Option<EvaluationResult<'a>> {
        match self {
            Value::Map(entries) => entries.get(key).cloned().map(Ok),
            Value::Message(message) => match key {
                MapKey::String(name) => message.fields.get(&**name).cloned().map(Ok),
                _ => None,
            },
            Value::Json(JsonValue { json, declaration }) => {
                let MapKey::String(name) = key else {
                    return None;
                };
                let is_object = matches!(declaration.value_type, Type::Object(_));
                let has_default = declaration.decoding == JsonDecoding::EmptyMapForMissingKey;
                let (key, declaration): (&str, &'a Declaration) = match &declaration.value_type {
                    Type::Object(object) => {
                        let field = object.field(name)?;
                        (&field.json_key, &field.declaration)
                    }
                    _ => (name, element_declaration(declaration)),
                };
                let default = || has_default.then(|| &*EMPTY_MAP);
                let value = json.as_object()?.get(key).or_else(default)?;
                // A null field of an object is absent, unlike a null value of a map.
                let is_absent = value.is_null() && is_object;
                (!is_absent).then(|| Value::from_json(value, declaration))
            }
            _ => None,
        }
    }

    /// The value as a key, if it can be one.
    pub(crate) fn as_key(&self) -> Option<MapKey<'a>> {
        Some(match self {
            Value::Bool(b) => MapKey::Bool(*b),
            Value::Int(n) => MapKey::Number(i128::from(*n)),
            Value::Uint(n) => MapKey::Number(i128::from(*n)),
            Value::Double(f) if f.fract() == 0.0 && f.abs() < 1e19 => MapKey::Number(*f as i128),
            Value::String(text) => MapKey::String(text.clone()),
            _ => return None,
        })
    }

    pub(crate) fn list_kind(&self) -> &ListKind {
        match self {
            Value::Json(value) => &value.declaration.list_kind,
            _ => &ListKind::Atomic,
        }
    }
}

fn element_declaration(declaration: &Declaration) -> &Declaration {
    declaration.element().unwrap_or(&DYNAMIC)
}

fn from_text<'a>(text: &'a str, kind: &Type) -> EvaluationResult<'a> {
    let value = match kind {
        Type::Bytes => time::bytes_from_base64(text).map(|b| Value::Bytes(b.into())),
        Type::Duration => time::parse_duration_field(text).map(Value::Duration),
        Type::Timestamp => time::parse_date_or_time(text).map(Value::Timestamp),
        _ => Some(Value::String(CelText::Borrowed(text))),
    };
    match value {
        Some(value) => Ok(value),
        None => invalid_data(&kind.to_string()),
    }
}

/// Converts a device attribute from its API form: an object with one of the fields `bool`, `int`,
/// `string` and `version`.
fn device_attribute(json: &Json) -> EvaluationResult<'_> {
    if let Some(text) = json["version"].as_str() {
        return semver::parse(text).map(|v| Value::opaque(Opaque::Semver(v)));
    }
    let value = ["bool", "int", "string"].iter().find_map(|m| json.get(m));
    let value = value.ok_or_else(|| EvaluationError::new("unsupported attribute value"))?;
    Value::from_dynamic_json(value)
}

/// Converts a device capacity, which is a quantity string.
fn device_capacity<'a>(json: &Json) -> EvaluationResult<'a> {
    let parsed = json.as_str().unwrap_or_default().parse();
    let parsed = parsed.map_err(|_| EvaluationError::new("invalid data, expected quantity"))?;
    Ok(Value::opaque(Opaque::Quantity(parsed)))
}
