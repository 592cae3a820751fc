//! [`RequestAuthenticator`]: finds the user of a request from its client certificate or bearer
//! token, or allows it as anonymous.

use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderMap;
use kontiki_api::user::UserInfo;
use kontiki_api::{ApiError, Reason};
use kontiki_cost::RwLock;

pub mod bearer_token;
mod bootstrap_token;
pub mod jwt;
mod recent_clients;
mod x509;

pub use bootstrap_token::BootstrapTokenAuthenticator;
pub use jwt::AnonymousAccess;
pub use recent_clients::{RecentClient, RecentClients};
pub use x509::{ClientCertificate, ClientCertificateVerifier};

/// Authenticates bearer tokens of one kind.
#[async_trait]
pub trait TokenAuthenticator: Send + Sync {
    /// The user of the token; `None` if it is a token of another kind.
    ///
    /// # Errors
    /// `Unauthorized`: the token is of this kind and not valid.
    async fn authenticate_token(&self, token: &str) -> Result<Option<UserInfo>, ApiError>;
}

#[async_trait]
impl<T: TokenAuthenticator + ?Sized> TokenAuthenticator for Arc<T> {
    async fn authenticate_token(&self, token: &str) -> Result<Option<UserInfo>, ApiError> {
        (**self).authenticate_token(token).await
    }
}

/// Finds the user of a request: by its client certificate, else by its bearer token, else
/// `system:anonymous`.
pub struct RequestAuthenticator {
    token_authenticators: Vec<Box<dyn TokenAuthenticator>>,
    anonymous: RwLock<AnonymousAccess>,
}

impl RequestAuthenticator {
    /// An authenticator that tries these token authenticators in order, until one recognizes the
    /// kind of the token.
    pub fn new(token_authenticators: Vec<Box<dyn TokenAuthenticator>>) -> RequestAuthenticator {
        RequestAuthenticator {
            token_authenticators,
            anonymous: RwLock::default(),
        }
    }

    /// Sets which requests need no credential.
    pub fn set_anonymous_access(&self, access: AnonymousAccess) {
        *self.anonymous.write() = access;
    }

    /// The user of a request for this path.
    ///
    /// # Errors
    /// `Unauthorized`: the request has a credential that is not valid, or it needs one and has
    /// none.
    pub async fn authenticate(
        &self,
        certificate: &ClientCertificate,
        headers: &HeaderMap,
        path: &str,
    ) -> Result<UserInfo, ApiError> {
        match (certificate, bearer_token::parse(headers)) {
            (ClientCertificate::Valid(user), _) => Ok(user.clone()),
            (_, Some(token)) => self.authenticate_token(&token).await,
            (ClientCertificate::OutsideValidity(_) | ClientCertificate::Invalid, None) => {
                Err(unauthorized())
            }
            (ClientCertificate::None, None) => {
                let is_allowed = match &*self.anonymous.read() {
                    AnonymousAccess::Allowed => true,
                    AnonymousAccess::Paths(paths) => paths.iter().any(|p| p == path),
                    AnonymousAccess::Denied => false,
                };
                is_allowed
                    .then(UserInfo::anonymous)
                    .ok_or_else(unauthorized)
            }
        }
    }

    /// The user of a bearer token for this API.
    ///
    /// # Errors
    /// `Unauthorized`
    pub async fn authenticate_token(&self, token: &str) -> Result<UserInfo, ApiError> {
        for authenticator in &self.token_authenticators {
            if let Some(user) = authenticator.authenticate_token(token).await? {
                return Ok(user);
            }
        }
        Err(unauthorized())
    }
}

/// The error for a credential that is not valid.
pub(crate) fn unauthorized() -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized")
}
