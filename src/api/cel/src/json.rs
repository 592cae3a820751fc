//! Converts CEL values to JSON, within a cost limit.

use std::collections::HashMap;

use kontiki_json::Value as Json;

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::time;
use crate::value::{MapKey, Value};

/// The cost limit for converting a result to JSON.
const JSON_COST_MAX: u64 = 1_000_000;

impl Value<'_> {
    /// Converts the value to JSON; `None` for types, library values such as URLs, doubles that are
    /// not finite, and values that are too large.
    pub fn to_json(&self) -> Option<Json> {
        let no_compiled_regexes = HashMap::new();
        let json =
            self.to_json_with_budget(&mut CostBudget::new(JSON_COST_MAX, &no_compiled_regexes));
        json.ok().flatten()
    }

    /// Converts the value to JSON; `None` for types, library values such as URLs (`Opaque`), and
    /// values of the authorizer library.
    pub(crate) fn to_json_with_budget(
        &self,
        budget: &mut CostBudget<'_>,
    ) -> Result<Option<Json>, EvaluationError> {
        budget.charge_byte_allocation(size_of::<Json>() + self.text_len())?;
        budget.with_deeper_nesting(|budget| self.contents_to_json(budget))
    }

    fn contents_to_json(
        &self,
        budget: &mut CostBudget<'_>,
    ) -> Result<Option<Json>, EvaluationError> {
        Ok(Some(match self {
            Value::Null | Value::Optional(None) => Json::Null,
            Value::Bool(b) => Json::from(*b),
            Value::Int(n) => Json::from(*n),
            Value::Uint(n) => Json::from(*n),
            Value::Double(f) if !f.is_finite() => return Ok(None),
            Value::Double(f) => Json::from(*f),
            Value::String(text) => Json::from(&**text),
            Value::Bytes(bytes) => Json::from(time::bytes_to_base64(bytes)),
            Value::Duration(nanos) => Json::from(time::format_duration(*nanos)),
            Value::Timestamp(at) => Json::from(format!("{at}Z")),
            Value::List(items) => {
                let mut list = Vec::new();
                for item in &**items {
                    let Some(item) = item.to_json_with_budget(budget)? else {
                        return Ok(None);
                    };
                    list.push(item);
                }
                Json::Array(list)
            }
            Value::Map(entries) => {
                let mut object = kontiki_json::Map::new();
                for (key, value) in &**entries {
                    let key = match key {
                        MapKey::Bool(b) => b.to_string(),
                        MapKey::Number(n) => n.to_string(),
                        MapKey::String(text) => {
                            budget.charge_byte_allocation(text.len())?;
                            (**text).to_owned()
                        }
                    };
                    let Some(value) = value.to_json_with_budget(budget)? else {
                        return Ok(None);
                    };
                    object.insert(key, value);
                }
                Json::Object(object)
            }
            Value::Message(message) => {
                let mut object = kontiki_json::Map::new();
                for (name, value) in &message.fields {
                    let Some(value) = value.to_json_with_budget(budget)? else {
                        return Ok(None);
                    };
                    object.insert((*name).to_owned(), value);
                }
                Json::Object(object)
            }
            Value::Json(value) => {
                budget.charge_json_read(value.json)?;
                value.json.clone()
            }
            Value::Optional(Some(value)) => return value.to_json_with_budget(budget),
            Value::Type(_) | Value::Opaque(_) | Value::Authorization(_) => return Ok(None),
        }))
    }
}
