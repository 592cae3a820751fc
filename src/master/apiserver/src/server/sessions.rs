//! [`Sessions`]: lets a browser act with the credential of a kubeconfig.
//!
//! A *link* is a secret that is exchanged once for a *session*, which is a bearer token. Both stand
//! for the credential that has asked for the link, and that credential is verified with each
//! request. So a session has no rights of its own, and ends when its certificate or token does.
//!
//! They are in the store, so that every master accepts them, and are encrypted with their secret,
//! which the store does not have. A master without a quorum keeps new ones in its memory instead.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kontiki_api::{ApiError, Reason};
use kontiki_cost::Mutex;
use kontiki_raft::{KeyValue, Op, Precondition, Range, Store, Txn, TxnOutcome};
use kontiki_storage::store_error::store_api_error;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// The start of a session's bearer token.
pub(crate) const TOKEN_PREFIX: &str = "kontiki-session.";
const KEY_PREFIX: &str = "/sessions/";
const LINK_TTL: Duration = Duration::from_mins(15);
const SESSION_TTL: Duration = Duration::from_hours(12);
/// The links and sessions of one user. A further one ends the oldest.
const PER_USER_MAX: usize = 16;
/// The links and sessions in the memory of one master. A further one ends the oldest.
const LOCAL_MAX: usize = 256;
/// Every user may ask for links, so this limits their writes to the store.
const LINK_INTERVAL: Duration = Duration::from_millis(200);
const CREDENTIAL_BYTES_MAX: usize = 16 << 10;
/// How long this master is given to apply what another one has just written. A request without a
/// valid credential must not cause a read through the quorum.
const CATCH_UP_TIME: Duration = Duration::from_millis(300);

/// What a client has authenticated with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Credential {
    /// A chain of certificates: DER in base64.
    Certificates(Vec<String>),
    Token(String),
}

/// A link or a session. As text, it is the prefix, a hash of the user's name, and random bytes.
#[derive(Clone, Copy)]
struct Secret<'a> {
    prefix: &'a str,
    user: &'a str,
    random: &'a str,
}

impl<'a> Secret<'a> {
    fn parse(prefix: &'a str, text: &'a str) -> Option<Secret<'a>> {
        let (user, random) = text.strip_prefix(prefix)?.split_once('.')?;
        Some(Secret {
            prefix,
            user,
            random,
        })
    }

    fn text(self) -> String {
        format!("{}{}.{}", self.prefix, self.user, self.random)
    }

    fn derive(self, purpose: &str) -> [u8; 32] {
        Sha256::digest(format!("{purpose}:{}", self.text())).into()
    }

    fn id(self) -> String {
        format!(
            "{}/{}",
            self.user,
            URL_SAFE_NO_PAD.encode(self.derive("name"))
        )
    }

    fn store_key(self) -> Bytes {
        store_key(&self.id())
    }

    /// The key encrypts one value, so the nonce can be constant.
    fn cipher(self) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.derive("key")).expect("32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }

    fn put(self, credential: &Credential, ttl: Duration) -> Op {
        let (key, nonce) = self.cipher();
        let mut value = serde_json::to_vec(credential).expect("it has no maps");
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut value)
            .expect("it is short");
        Op::Put {
            key: self.store_key(),
            value: value.into(),
            ttl: Some(ttl),
        }
    }

    fn open(self, stored: &KeyValue) -> Option<Credential> {
        let ((key, nonce), mut value) = (self.cipher(), stored.value.to_vec());
        serde_json::from_slice(key.open_in_place(nonce, Aad::empty(), &mut value).ok()?).ok()
    }
}

fn store_key(id: &str) -> Bytes {
    format!("{KEY_PREFIX}{id}").into()
}

/// The ID of the session with this token. It ends the session, and gives no access, so a browser
/// can keep it after a logout that no master has confirmed.
pub(crate) fn session_id(token: &str) -> Option<String> {
    Secret::parse(TOKEN_PREFIX, token).map(Secret::id)
}

fn random_text() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 24]>())
}

/// A link or a session that only this master knows.
struct LocalSecret {
    key: Bytes,
    credential: Credential,
    expires: Instant,
}

/// The links and sessions of a cluster.
pub(crate) struct Sessions {
    store: Arc<dyn Store>,
    /// When each user has last asked for a link, within [`LINK_INTERVAL`].
    last_links: Mutex<HashMap<String, Instant>>,
    local: Mutex<VecDeque<LocalSecret>>,
}

impl Sessions {
    pub(crate) fn new(store: Arc<dyn Store>) -> Sessions {
        Sessions {
            store,
            last_links: Mutex::default(),
            local: Mutex::default(),
        }
    }

    fn insert_local(&self, secret: Secret<'_>, credential: Credential, ttl: Duration) {
        let mut local = self.local.lock();
        if local.len() >= LOCAL_MAX {
            local.pop_front();
        }
        local.push_back(LocalSecret {
            key: secret.store_key(),
            credential,
            expires: Instant::now() + ttl,
        });
    }

    fn read_local(&self, secret: Secret<'_>) -> Option<Credential> {
        let key = secret.store_key();
        let mut local = self.local.lock();
        local.retain(|l| l.expires > Instant::now());
        Some(local.iter().find(|l| l.key == key)?.credential.clone())
    }

    /// Returns whether it was there.
    fn remove_local(&self, key: &Bytes) -> bool {
        let mut local = self.local.lock();
        let index = local.iter().position(|l| l.key == *key);
        index.and_then(|index| local.remove(index)).is_some()
    }

    /// Returns whether the preconditions held.
    async fn write(
        &self,
        preconditions: Vec<Precondition>,
        ops: Vec<Op>,
    ) -> Result<bool, ApiError> {
        let outcome = self.store.txn(Txn { preconditions, ops }).await;
        Ok(matches!(
            outcome.map_err(|e| store_api_error(&e))?,
            TxnOutcome::Committed { .. }
        ))
    }

    async fn read(&self, secret: Secret<'_>) -> Option<Credential> {
        let read = || secret.open(&self.store.get(&secret.store_key(), None).ok()??);
        if let Some(found) = read().or_else(|| self.read_local(secret)) {
            return Some(found);
        }
        tokio::time::sleep(CATCH_UP_TIME).await;
        read()
    }

    /// Returns the secret of a new link.
    ///
    /// # Errors
    /// The credential is too large, the user asks too often, or the store is unavailable.
    pub(crate) async fn create_link(
        &self,
        user: &str,
        credential: &Credential,
    ) -> Result<String, ApiError> {
        if serde_json::to_vec(credential).is_ok_and(|text| text.len() > CREDENTIAL_BYTES_MAX) {
            return Err(ApiError::bad_request(
                "the credential is too large for a session",
            ));
        }
        {
            let mut last = self.last_links.lock();
            last.retain(|_, at| at.elapsed() < LINK_INTERVAL);
            if last.contains_key(user) {
                return Err(ApiError::new(
                    Reason::TooManyRequests,
                    "this user has just got a link; try again",
                ));
            }
            last.insert(user.to_owned(), Instant::now());
        }
        let user = URL_SAFE_NO_PAD.encode(&Sha256::digest(user)[..12]);
        let link = Secret {
            prefix: "",
            user: &user,
            random: &random_text(),
        };
        // A read decides: a failed write could be committed later, and the link work twice.
        if self.store.read_index().await.is_err() {
            self.insert_local(link, credential.clone(), LINK_TTL);
            return Ok(link.text());
        }
        let own = self
            .store
            .range(Range::prefix(format!("{KEY_PREFIX}{user}/")), None, 0);
        let mut own = own.map_err(|e| store_api_error(&e))?.kvs;
        own.sort_by_key(|kv| std::cmp::Reverse(kv.create_revision));
        let oldest = own
            .into_iter()
            .skip(PER_USER_MAX - 1)
            .map(|kv| Op::Delete { key: kv.key });
        self.write(
            Vec::new(),
            oldest.chain([link.put(credential, LINK_TTL)]).collect(),
        )
        .await?;
        Ok(link.text())
    }

    /// Uses a link up, and returns the token of its session.
    ///
    /// # Errors
    /// `Unauthorized` for a link that was used or has expired; or the store is unavailable.
    pub(crate) async fn open(&self, link: &str) -> Result<String, ApiError> {
        if let Some(link) = Secret::parse("", link)
            && let Some(credential) = self.read(link).await
        {
            let session = Secret {
                prefix: TOKEN_PREFIX,
                random: &random_text(),
                ..link
            };
            if self.remove_local(&link.store_key()) {
                self.insert_local(session, credential, SESSION_TTL);
                return Ok(session.text());
            }
            let key = link.store_key();
            let ops = vec![
                Op::Delete { key: key.clone() },
                session.put(&credential, SESSION_TTL),
            ];
            if self.write(vec![Precondition::Exists { key }], ops).await? {
                return Ok(session.text());
            }
        }
        let why = "this link was used, or has expired; `kontiki dashboard` makes a new one";
        Err(ApiError::new(Reason::Unauthorized, why))
    }

    /// The credential for which a token stands; `None` if its session has ended.
    pub(crate) async fn credential(&self, token: &str) -> Option<Credential> {
        self.read(Secret::parse(TOKEN_PREFIX, token)?).await
    }

    /// Ends the session with this [ID](session_id). One that this master does not know costs no
    /// write, as anyone can ask.
    ///
    /// # Errors
    /// The store is unavailable.
    pub(crate) async fn close(&self, id: &str) -> Result<(), ApiError> {
        let key = store_key(id);
        if self.remove_local(&key) {
            return Ok(());
        }
        let is_stored = || self.store.get(&key, None).map_err(|e| store_api_error(&e));
        if is_stored()?.is_none() {
            tokio::time::sleep(CATCH_UP_TIME).await;
        }
        if is_stored()?.is_some() {
            self.write(Vec::new(), vec![Op::Delete { key }]).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn without_the_store_a_link_opens_one_session_at_this_master() {
        let store = Arc::new(kontiki_raft::memory());
        store.shutdown().await;
        let sessions = Sessions::new(store);
        let credential = Credential::Token("a".into());
        let link = sessions.create_link("a", &credential).await.expect("made");
        let late = sessions.create_link("b", &credential).await.expect("made");
        let token = sessions.open(&link).await.expect("a session");
        assert!(sessions.open(&link).await.is_err());
        tokio::time::sleep(LINK_TTL).await;
        assert!(sessions.open(&late).await.is_err());
        assert_eq!(sessions.credential(&token).await, Some(credential));
        let id = session_id(&token).expect("a session");
        assert_eq!(
            sessions.credential(&format!("{TOKEN_PREFIX}{id}")).await,
            None
        );
        sessions.close(&id).await.expect("closed");
        assert_eq!(sessions.credential(&token).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_opens_one_session_and_the_store_has_no_secret() {
        let store = Arc::new(kontiki_raft::memory());
        let (sessions, credential) = (
            Sessions::new(store.clone()),
            Credential::Token("planted".into()),
        );
        let link = sessions
            .create_link("a", &credential)
            .await
            .expect("a link");
        assert_eq!(
            sessions.credential(&format!("{TOKEN_PREFIX}{link}")).await,
            None
        );
        let (first, second) = tokio::join!(sessions.open(&link), sessions.open(&link));
        assert!(first.is_ok() != second.is_ok());
        let token = first.or(second).expect("a session");
        assert_eq!(sessions.credential(&token).await, Some(credential.clone()));
        assert!(sessions.open(&token).await.is_err());

        let all = || store.range(Range::all(), None, 0).expect("a page").kvs;
        let stored = format!("{:?}", all());
        assert!(!stored.contains("planted") && !stored.contains(&token[token.len() - 20..]));

        let large = Credential::Token("a".repeat(CREDENTIAL_BYTES_MAX));
        assert!(sessions.create_link("c", &large).await.is_err());
        for _ in 0..2 * PER_USER_MAX {
            tokio::time::sleep(LINK_INTERVAL).await;
            sessions
                .create_link("b", &credential)
                .await
                .expect("a link");
            assert!(sessions.create_link("b", &credential).await.is_err());
        }
        assert_eq!(all().len(), 1 + PER_USER_MAX);
        let id = session_id(&token).expect("a session");
        assert_eq!(
            sessions.credential(&format!("{TOKEN_PREFIX}{id}")).await,
            None
        );
        sessions.close(&id).await.expect("closed");
        assert_eq!(sessions.credential(&token).await, None);
    }
}
