//! Implements Kubernetes' CEL URL library (`url`, `isURL`, `getHost`, `getQuery`, ...).

use std::collections::BTreeMap;

use kontiki_api::go_url::Url;

use crate::budget::CostBudget;
use crate::error::EvaluationError;
use crate::opaque::Opaque;
use crate::value::{CelText, EvaluationResult, MapKey, Value};

/// Calls a function of this library; `None` if it has no function with this name and these argument
/// types.
pub(super) fn call<'a>(
    budget: &mut CostBudget<'_>,
    function: &str,
    args: &[Value<'a>],
) -> Option<EvaluationResult<'a>> {
    match (function, args) {
        ("url", [Value::String(text)]) => {
            return Some(parse(text).map(|url| Value::opaque(Opaque::Url(url))));
        }
        ("isURL", [Value::String(text)]) => {
            return Some(Ok(Value::Bool(Url::parse_request_uri(text).is_ok())));
        }
        _ => {}
    }
    let [Value::Opaque(opaque)] = args else {
        return None;
    };
    let Opaque::Url(url) = &**opaque else {
        return None;
    };
    if let Err(error) = budget.charge_byte_allocation(opaque.text_len()) {
        return Some(Err(error));
    }
    Some(Ok(match function {
        "getScheme" => Value::text(&*url.scheme),
        "getHost" => Value::text(&*url.host),
        "getHostname" => Value::text(url.hostname_and_port().0),
        "getPort" => Value::text(url.hostname_and_port().1),
        "getEscapedPath" => Value::text(&*url.escaped_path()),
        "getQuery" => return Some(query(budget, url)),
        _ => return None,
    }))
}

/// Parses an absolute URL or an absolute path, which may have a fragment.
fn parse(text: &str) -> Result<Url, EvaluationError> {
    let url = Url::parse_request_uri(text).and_then(|_| Url::parse(text));
    url.map_err(|why| {
        let prefix = "URL parse error during conversion from string: parse";
        EvaluationError::new(format!("{prefix} {text:?}: {why}"))
    })
}

fn query<'a>(budget: &mut CostBudget<'_>, url: &Url) -> EvaluationResult<'a> {
    let mut parts: BTreeMap<MapKey<'a>, Vec<Value<'a>>> = BTreeMap::new();
    for (key, value) in form_urlencoded::parse(url.query.as_bytes()) {
        // Each parameter adds up to two items: an entry of the map, and a value in its list.
        budget.charge_item_allocation(2)?;
        let key = MapKey::String(CelText::Shared((&*key).into()));
        parts.entry(key).or_default().push(Value::text(&*value));
    }
    let parts = parts
        .into_iter()
        .map(|(key, values)| (key, Value::list(values)));
    Ok(Value::Map(std::rc::Rc::new(parts.collect())))
}
