//! [`ServerTokens`]: records which masters a token admits, and deletes it when they have joined.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::object::{parse_time_saturating, time_text};
use kontiki_api::{ApiError, ObjectMeta, Reason};
use kontiki_base::{Tasks, error_chain};
use kontiki_json::{Value, json};
use kontiki_membership::join_request::JoinRequest;
use kontiki_membership::server_token::{STRAGGLER_TIME, ServerToken, TokenEnd};
use kontiki_pki::bootstrap::{NAMESPACE, SECRET_PREFIX, SECRET_TYPE, USER_PREFIX};
use kontiki_raft::MemberStatus;
use kontiki_reconcile::{Api, CallError, Client, DeleteOptions, Informer, PatchKind, Selection};
use tokio::sync::Notify;

use crate::Membership;

/// How often the members are listed while a token is in use.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Masters that boot together change one token at the same time.
const ATTEMPTS_MAX: usize = 16;

#[kontiki_api::view(of = core_v1::Secret)]
struct TokenSecret {
    metadata: ObjectMeta,
    data: BTreeMap<String, String>,
}

kontiki_reconcile::impl_view!(TokenSecret);

impl TokenSecret {
    fn token(&self) -> ServerToken {
        ServerToken::of(&self.metadata)
    }

    fn expiration(&self) -> Option<Timestamp> {
        let text = STANDARD.decode(self.data.get("expiration")?).ok()?;
        parse_time_saturating(std::str::from_utf8(&text).ok()?)
    }
}

/// The tokens with which masters join.
#[derive(Default)]
pub struct ServerTokens(OnceLock<Client>);

impl ServerTokens {
    /// Begins to admit masters, and to end the tokens that are used up. Every master does that, so
    /// it needs no controllers.
    pub fn start(&self, api: &Arc<dyn Api>, membership: Arc<dyn Membership>, tasks: &Tasks) {
        let client = self.0.get_or_init(|| Client::new(api.clone(), "kontiki"));
        let selection = Selection {
            namespace: NAMESPACE.into(),
            field_selector: format!("type={SECRET_TYPE}"),
            ..Selection::default()
        };
        let secrets = Informer::<TokenSecret>::start(tasks, api, known::secrets(), selection);
        let (client, changed) = (client.clone(), Arc::new(Notify::new()));
        let notify = changed.clone();
        secrets.add_event_handler(move |_| notify.notify_one());
        tasks.spawn_until_cancelled("server tokens", async move {
            loop {
                let mut used = secrets.list();
                used.retain(|secret| secret.token().is_used());
                if used.is_empty() {
                    changed.notified().await;
                    continue;
                }
                if let Ok(members) = membership.members().await {
                    for secret in used {
                        if let Err(e) = end_if_used_up(&client, &secret, &members).await
                            && !e.is_conflict()
                            && !e.is_not_found()
                        {
                            tracing::warn!(error = error_chain(&e), "a used token has not ended");
                        }
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// Records that the token of a user admits a master.
    pub(crate) async fn admit(
        &self,
        user: &str,
        request: &JoinRequest,
        members: &[MemberStatus],
    ) -> Result<(), ApiError> {
        let Some(id) = user.strip_prefix(USER_PREFIX) else {
            return Ok(());
        };
        let unavailable = |why: String| {
            let message = format!("the use of the token cannot be recorded: {why}");
            ApiError::new(Reason::ServiceUnavailable, message)
        };
        let client = self.0.get();
        let client = client.ok_or_else(|| unavailable("this master is starting".into()))?;
        let name = format!("{SECRET_PREFIX}{id}");
        for _ in 0..ATTEMPTS_MAX {
            let secret = client.get_opt::<TokenSecret>(known::secrets(), NAMESPACE, &name);
            let secret = secret.await.map_err(|e| unavailable(error_chain(&e)))?;
            let secret =
                secret.ok_or_else(|| ApiError::new(Reason::Unauthorized, "Unauthorized"))?;
            let mut token = secret.token();
            token.admit(request, members)?;
            match save(client, &secret, &token, json!({})).await {
                Err(e) if e.is_conflict() || e.is_not_found() => {}
                saved => return saved.map_err(|e| unavailable(error_chain(&e))),
            }
        }
        Err(unavailable("other masters are joining with it".into()))
    }
}

/// Writes the use of a token, and these entries of its data, unless the Secret has changed.
async fn save(
    client: &Client,
    secret: &TokenSecret,
    token: &ServerToken,
    data: Value,
) -> Result<(), CallError> {
    let version = &secret.metadata.resource_version;
    let metadata = json!({"resourceVersion": version, "annotations": token.annotations()});
    let patch = json!({"metadata": metadata, "data": data});
    let key = (NAMESPACE, secret.metadata.name.as_str());
    let patched = client.patch(known::secrets(), key, "", PatchKind::Merge, &patch);
    patched.await.map(drop)
}

async fn end_if_used_up(
    client: &Client,
    secret: &TokenSecret,
    members: &[MemberStatus],
) -> Result<(), CallError> {
    let mut token = secret.token();
    let end = token.observe(members);
    if end == TokenEnd::Now {
        let options = DeleteOptions::for_uid(&secret.metadata.uid);
        return (client.delete(known::secrets(), NAMESPACE, &secret.metadata.name, &options)).await;
    }
    if token == secret.token() {
        return Ok(());
    }
    let soon = Timestamp::now() + STRAGGLER_TIME;
    let data = match end == TokenEnd::Soon && secret.expiration().is_none_or(|time| time > soon) {
        true => json!({"expiration": STANDARD.encode(time_text(soon))}),
        false => json!({}),
    };
    save(client, secret, &token, data).await
}
