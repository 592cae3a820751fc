//! The tokens controller: fills Secrets of type `kubernetes.io/service-account-token`, and deletes
//! them with their ServiceAccount.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::SERVICE_ACCOUNT_NAME_ANNOTATION;
use kontiki_api::{ApiError, ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_model::core_v1::ObjectReference;
use kontiki_reconcile::{Action, CallError, InformerEvent, Reconciler, Selection};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};

const WORKERS: usize = 5;
const FIELD_MANAGER: &str = "serviceaccount-token-controller";
const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

/// A Secret and the ServiceAccount that its token is for.
#[derive(Clone, Copy, Debug)]
pub struct TokenRequest<'a> {
    /// The namespace of the Secret and the ServiceAccount.
    pub namespace: &'a str,
    /// The name of the Secret.
    pub secret: &'a str,
    /// The name of the ServiceAccount.
    pub account: &'a str,
    /// The uid of the ServiceAccount.
    pub account_uid: &'a str,
}

/// Signs a token that is valid until its Secret is deleted.
pub type TokenSigner = Arc<dyn Fn(TokenRequest<'_>) -> Result<String, ApiError> + Send + Sync>;

#[view(of = core_v1::Secret)]
pub(crate) struct TokenSecret {
    pub(crate) metadata: ObjectMeta,
    data: BTreeMap<String, String>,
}

#[view(of = core_v1::ServiceAccount)]
pub(crate) struct Account {
    metadata: ObjectMeta,
    secrets: Vec<Value>,
}

kontiki_reconcile::impl_view!(TokenSecret, Account);

impl TokenSecret {
    /// The name of the Secret's ServiceAccount.
    pub(crate) fn account_name(&self) -> &str {
        let name = self
            .metadata
            .annotations
            .get(SERVICE_ACCOUNT_NAME_ANNOTATION);
        name.map_or("", String::as_str)
    }

    pub(crate) fn accepts_uid_of(&self, account: &Account) -> bool {
        let uid = self.metadata.annotations.get(ACCOUNT_UID_ANNOTATION);
        uid.is_none_or(|u| u.is_empty() || *u == account.metadata.uid)
    }
}

impl Account {
    /// Whether the account lists the Secret in `secrets`, which marks automatically generated
    /// tokens.
    pub(crate) fn lists_secret(&self, secret: &str) -> bool {
        let mut secrets = self.secrets.iter();
        secrets.any(|s| ObjectReference::of(s).name().get() == secret)
    }
}

/// The Secrets with tokens.
pub(crate) fn token_secrets(
    context: &ControllerContext,
    field_manager: &'static str,
) -> CachedClient<TokenSecret> {
    let selection = Selection {
        field_selector: "type=kubernetes.io/service-account-token".into(),
        ..Selection::default()
    };
    context.filtered_cached_client(known::secrets(), selection, field_manager)
}

struct TokensController {
    secrets: CachedClient<TokenSecret>,
    accounts: CachedClient<Account>,
    ca_pem: String,
    sign: TokenSigner,
}

/// Starts the controller.
pub fn start(context: &ControllerContext, ca_pem: &str, sign: TokenSigner) {
    let secrets = token_secrets(context, FIELD_MANAGER);
    let accounts = context.cached_client::<Account>(known::serviceaccounts(), FIELD_MANAGER);
    let queue = queue_of_keys(&secrets);
    let (q, s) = (queue.clone(), secrets.clone());
    accounts.add_event_handler(move |e| {
        if matches!(e, InformerEvent::Deleted(_)) {
            let m = &e.object().metadata;
            let all = s.in_namespace(&m.namespace);
            for secret in all.iter().filter(|s| s.account_name() == m.name) {
                q.add(key_of(&secret.metadata));
            }
        }
    });
    let controller = TokensController {
        secrets,
        accounts,
        ca_pem: ca_pem.to_owned(),
        sign,
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for TokensController {
    fn name(&self) -> &'static str {
        "serviceaccount-token"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.secrets.wait_for_sync(), self.accounts.wait_for_sync());
        let Some(secret) = self.secrets.get(&key.0, &key.1) else {
            self.remove_secret_references(key).await?;
            return Ok(Action::AwaitChange);
        };
        if secret.metadata.is_deleting() {
            return Ok(Action::AwaitChange);
        }
        // The account is read from the API, because the informer may not yet show an account that
        // was created just before its Secret.
        let account = self.accounts.fetch(&key.0, secret.account_name()).await?;
        match account.filter(|a| secret.accepts_uid_of(a)) {
            None => self.secrets.delete_if_same_uid(&secret).await?,
            Some(account) => {
                if let Some(patch) = self.missing_data(&secret, &account)? {
                    self.secrets.patch(&secret, patch).await?;
                }
            }
        }
        Ok(Action::AwaitChange)
    }
}

impl TokensController {
    /// A merge patch with the data and annotations that the Secret lacks.
    fn missing_data(
        &self,
        secret: &TokenSecret,
        account: &Account,
    ) -> Result<Option<Value>, CallError> {
        let m = &secret.metadata;
        let (ca, namespace) = (STANDARD.encode(&self.ca_pem), STANDARD.encode(&m.namespace));
        let mut data = kontiki_json::Map::new();
        let has_value = |key: &str| secret.data.get(key).is_some_and(|v| !v.is_empty());
        if !self.ca_pem.is_empty() && secret.data.get("ca.crt") != Some(&ca) {
            data.insert("ca.crt".into(), ca.into());
        }
        if !has_value("namespace") {
            data.insert("namespace".into(), namespace.into());
        }
        if !has_value("token") {
            let request = TokenRequest {
                namespace: &m.namespace,
                secret: &m.name,
                account: &account.metadata.name,
                account_uid: &account.metadata.uid,
            };
            let token = (self.sign)(request).map_err(CallError::Refused)?;
            data.insert("token".into(), STANDARD.encode(token).into());
        }
        if data.is_empty() {
            return Ok(None);
        }
        let annotations = model!(Map<str>, {
            SERVICE_ACCOUNT_NAME_ANNOTATION: account.metadata.name,
            ACCOUNT_UID_ANNOTATION: account.metadata.uid,
        });
        Ok(Some(
            model!(core_v1::Secret, {"metadata": {"annotations": annotations}, "data": data}),
        ))
    }

    /// Removes a deleted Secret from `secrets` of the namespace's ServiceAccounts.
    async fn remove_secret_references(
        &self,
        (namespace, secret): &ControllerKey,
    ) -> Result<(), CallError> {
        let is_secret = |s: &&Value| ObjectReference::of(s).name().get() == secret;
        for account in self.accounts.in_namespace(namespace) {
            if !account.lists_secret(secret) {
                continue;
            }
            let remaining: Vec<&Value> = account.secrets.iter().filter(|s| !is_secret(s)).collect();
            let patch = model!(core_v1::ServiceAccount, { "secrets": remaining });
            self.accounts.patch(&account, patch).await?;
        }
        Ok(())
    }
}
