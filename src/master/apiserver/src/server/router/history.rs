//! Serves `/kontiki/v1/history`: GET reads it, and DELETE erases the contents of changes.

use http::Method;
use kontiki_api::{ApiError, UserInfo};
use kontiki_json::{Value, json};

use crate::dispatch::method_not_allowed;
use crate::engine::Engine;
use crate::engine::history::parse_query;
use crate::engine::request::RequestQuery;

pub(super) async fn serve(
    engine: &Engine,
    user: &UserInfo,
    method: &Method,
    query: &RequestQuery,
) -> Result<Value, ApiError> {
    let query = parse_query(query)?;
    match *method {
        Method::GET => Ok(json!(engine.read_history(user, &query).await?)),
        Method::DELETE => Ok(json!({"erased": engine.erase_history(user, query).await?})),
        _ => Err(method_not_allowed()),
    }
}
