//! The HTTP endpoints for the encryption of Secrets: report its status, rotate the key, and delete
//! a Secret that cannot be decrypted. Also those of the recovery file.

use kontiki_api::ApiError;
use kontiki_customendpoints::{EndpointRequest, EndpointResponse};
use kontiki_json::{Value, json};
use kontiki_membership::join_request::format_member_id;
use kontiki_raft::MemberStatus;
use kontiki_storage::encryption::EncryptedStore;

use crate::{method_not_allowed, response_error, unknown_endpoint};

/// Answers `GET secrets`, `POST secrets/rotate-key`, `DELETE secrets/NAMESPACE/NAME`,
/// `GET recovery-file`, and `POST recovery-file`, which replaces its key.
///
/// # Errors
/// The request is refused, or the store is unavailable.
pub(crate) async fn answer(
    call: &EndpointRequest,
    encryption: &EncryptedStore,
    members: &[MemberStatus],
) -> Result<EndpointResponse, ApiError> {
    let parts: Vec<&str> = call.path.trim_end_matches('/').split('/').collect();
    match (call.method.as_str(), parts.as_slice()) {
        ("GET", ["secrets"]) => {
            let status = encryption.status().await?;
            let masters = members.iter().map(|m| {
                json!({
                    "id": format_member_id(m.id),
                    "name": m.member.name,
                    "hasAllKeys": !status.keys.is_empty() && status.members_with_all_keys.contains(&m.id),
                })
            });
            let masters: Vec<Value> = masters.collect();
            let mut answer = kontiki_json::to_value(&status).map_err(ApiError::internal)?;
            answer["masters"] = masters.into();
            Ok(EndpointResponse::json(&answer))
        }
        ("POST", ["secrets", "rotate-key"]) => {
            let key = encryption.rotate_key().await?;
            tracing::info!(%key, by = call.user, "rotating the encryption key of Secrets");
            Ok(EndpointResponse::json(&json!({"key": key.to_string()})))
        }
        ("DELETE", ["secrets", namespace, name]) => {
            encryption.discard_unreadable(namespace, name).await?;
            tracing::warn!(
                namespace,
                name,
                by = call.user,
                "a Secret that could not be decrypted was deleted"
            );
            Ok(EndpointResponse::json(
                &json!({"discarded": format!("{namespace}/{name}")}),
            ))
        }
        (method @ ("GET" | "POST"), ["recovery-file"]) => {
            let is_new = method == "POST";
            if is_new {
                encryption.replace_recovery_key().await?;
            }
            let content = encryption.recovery_file().await;
            let content = content.map_err(|e| response_error(call, e))?;
            encryption.record_recovery_file_saved().await;
            tracing::info!(is_new, by = call.user, "sending the recovery file");
            Ok(EndpointResponse::json(&json!({"content": content})))
        }
        (_, ["secrets" | "recovery-file"] | ["secrets", "rotate-key"] | ["secrets", _, _]) => {
            Err(method_not_allowed())
        }
        _ => Err(unknown_endpoint(call)),
    }
}
