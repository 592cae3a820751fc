//! The HTTP endpoints that list and rotate the keys which sign service account tokens.

use kontiki_api::ApiError;
use kontiki_api::object::time_text;
use kontiki_customendpoints::{EndpointRequest, EndpointResponse};
use kontiki_json::{Value, json};
use kontiki_storage::service_account_keys::ServiceAccountKeys;

use crate::{method_not_allowed, response_error, unknown_endpoint};

/// Answers `GET service-accounts`, `POST service-accounts/rotate-key`,
/// `POST service-accounts/retire-keys` and `POST service-accounts/import-key` with the keys, oldest
/// first. The body of the last is a key in PEM.
///
/// # Errors
/// The request is refused, or the store is unavailable.
pub(crate) async fn answer(
    call: &EndpointRequest,
    keys: &ServiceAccountKeys,
) -> Result<EndpointResponse, ApiError> {
    let path = call.path.trim_end_matches('/');
    match (call.method.as_str(), path) {
        ("GET", "service-accounts") => {}
        ("POST", "service-accounts/rotate-key") => {
            // Without a given key, a new one is generated.
            keys.rotate(None).await?;
            tracing::info!(by = call.user, "rotating the service account signing key");
        }
        ("POST", "service-accounts/import-key") => {
            keys.rotate(Some(&String::from_utf8_lossy(&call.body)))
                .await?;
            tracing::info!(by = call.user, "importing a service account signing key");
        }
        ("POST", "service-accounts/retire-keys") => {
            keys.retire_earlier_keys().await?;
            tracing::info!(
                by = call.user,
                "retired the earlier service account signing keys"
            );
        }
        (
            _,
            "service-accounts/retire-keys"
            | "service-accounts"
            | "service-accounts/rotate-key"
            | "service-accounts/import-key",
        ) => return Err(method_not_allowed()),
        _ => return Err(unknown_endpoint(call)),
    }
    let statuses = keys.key_statuses().await;
    let statuses = statuses.map_err(|e| response_error(call, e))?;
    let keys = statuses.into_iter().map(|key| {
        json!({
            "id": key.id,
            "algorithm": key.algorithm.name(),
            "signs": key.is_signing,
            "signsFrom": key.signs_from.map(time_text),
            "validUntil": key.valid_until.map(time_text),
        })
    });
    let keys: Vec<Value> = keys.collect();
    Ok(EndpointResponse::json(&json!({"keys": keys})))
}
