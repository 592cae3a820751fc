//! Serves the dashboard under `/dashboard/`: its files, which need no credential, and the few
//! things that the Kubernetes API does not have.
//!
//! The page sends a bearer token, and there is no cookie. So another site can make a browser send
//! nothing that has rights.

use std::io::Read;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode, header};
use kontiki_api::user::UNAUTHENTICATED;
use kontiki_api::{ApiError, ObjectReader, Reason, UserInfo};
use kontiki_auth::authenticator::{ClientCertificate, bearer_token};
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::impersonation;
use kontiki_json::{Value, json};
use kontiki_listener::HttpRequest;
use kontiki_model::discovery_v1::EndpointSlice;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use super::Router;
use crate::audit::RequestAudit;
use crate::kinds::api_services::METRICS_GROUP;
use crate::server::body::Body;
use crate::server::connection::ClientConnection;
use crate::server::negotiate::header_text;
use crate::server::respond::{self, json_or_error};
use crate::server::sessions::{Credential, TOKEN_PREFIX, session_id};
use crate::storage::deleted_nodes::NodeCertificate;

const PATH: &str = "/dashboard";
/// The prefix of the paths that need a credential.
pub(super) const API_PATH: &str = "/dashboard/api/";
/// The header with the secret of a link. Addresses are logged, and a body would have to be read.
const LINK_HEADER: &str = "kontiki-link";
const SESSION_HEADER: &str = "kontiki-session";
const PAGE: &str = "index.html";
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Longer than an election, and shorter than the page waits for its master.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(2);

fn unauthorized() -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized")
}

fn session_token(headers: &HeaderMap) -> Option<String> {
    bearer_token::parse(headers).filter(|token| token.starts_with(TOKEN_PREFIX))
}

fn decompress(gzip: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    flate2::read::GzDecoder::new(gzip)
        .read_to_end(&mut content)
        .expect("the build has compressed it");
    content
}

impl Router {
    /// The user of a request with the token of a session; `None` for other requests.
    pub(super) async fn authenticate_session(
        &self,
        connection: &ClientConnection,
        headers: &HeaderMap,
    ) -> Option<Result<UserInfo, ApiError>> {
        let token = session_token(headers).filter(|_| self.dashboard.is_some())?;
        let user = self.user_of_session(&token).await;
        Some(user.and_then(|user| {
            connection
                .add_session(&token)
                .then_some(user)
                .ok_or_else(unauthorized)
        }))
    }

    async fn user_of_session(&self, token: &str) -> Result<UserInfo, ApiError> {
        match self
            .sessions
            .credential(token)
            .await
            .ok_or_else(unauthorized)?
        {
            Credential::Token(token) => self.authenticator.authenticate_token(&token).await,
            Credential::Certificates(chain) => {
                let chain: Vec<_> = chain
                    .iter()
                    .filter_map(|der| STANDARD.decode(der).ok().map(CertificateDer::from))
                    .collect();
                let leaf = chain.first();
                if let Some(certificate) = leaf.and_then(NodeCertificate::of)
                    && self.deleted_nodes.has_ended(&certificate).await
                {
                    return Err(unauthorized());
                }
                match (self.client_certificates.verify(Some(&chain)), leaf) {
                    (ClientCertificate::Valid(user), Some(leaf))
                        if !self.revocations.refuses(leaf) =>
                    {
                        Ok(user)
                    }
                    _ => Err(unauthorized()),
                }
            }
        }
    }

    /// Completes when one of the sessions of a connection has ended, so that its watches and shells
    /// end too.
    pub(crate) async fn wait_for_end_of_session(&self, mut tokens: watch::Receiver<Vec<String>>) {
        if tokens.changed().await.is_err() {
            // An upgraded stream outlives the handler of its connection.
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
            let all = tokens.borrow().clone();
            for token in all {
                if Box::pin(self.user_of_session(&token)).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Serves a request that needs no credential; `None` for other paths.
    pub(super) async fn serve_dashboard_anonymously(
        &self,
        req: &HttpRequest,
    ) -> Option<Response<Body>> {
        let path = req.uri().path();
        let rest = path
            .strip_prefix(PATH)
            .filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
        let Some(files) = self.dashboard else {
            let why = "the dashboard is off; spec.api.dashboard of the ClusterConfig turns it on";
            return Some(respond::api_error(&ApiError::new(Reason::NotFound, why)));
        };
        Some(match (req.method(), rest) {
            _ if path.starts_with(API_PATH) => return None,
            (&Method::POST, "/sessions") => {
                let link = header_text(req.headers(), LINK_HEADER);
                let token = self.sessions.open(link.unwrap_or_default()).await;
                json_or_error(token.map(|token| json!({"token": token})))
            }
            (&Method::DELETE, "/sessions") => {
                let id = header_text(req.headers(), SESSION_HEADER);
                let closed = self.sessions.close(id.unwrap_or_default()).await;
                json_or_error(closed.map(|()| json!({})))
            }
            (&Method::GET | &Method::HEAD, "") => {
                let mut response = respond::text(StatusCode::FOUND, "");
                respond::set_header(&mut response, header::LOCATION, "/dashboard/");
                response
            }
            (&Method::GET, "/issuers") => {
                let issuer =
                    |(url, client): &(String, String)| json!({"url": url, "clientID": client});
                json_or_error(Ok(self.oidc_clients.iter().map(issuer).collect()))
            }
            (&Method::GET | &Method::HEAD, "/") => {
                files(PAGE).map_or_else(respond::page_not_found, |gzip| self.page(gzip))
            }
            (&Method::GET | &Method::HEAD, _) => {
                let found = files(&rest[1..]).and_then(|gzip| file(rest, gzip, req.headers()));
                found.unwrap_or_else(respond::page_not_found)
            }
            _ => respond::api_error(&crate::dispatch::method_not_allowed()),
        })
    }

    /// The terminal and the editor create style elements, which get the nonce.
    fn page(&self, gzip: &[u8]) -> Response<Body> {
        let nonce = STANDARD.encode(rand::random::<[u8; 18]>());
        let page = String::from_utf8_lossy(&decompress(gzip)).replace("{{nonce}}", &nonce);
        let origin = |(url, _): &(String, String)| {
            let url = url.parse::<http::Uri>().ok()?;
            Some(format!(" https://{}", url.authority()?))
        };
        let issuers: String = self.oidc_clients.iter().filter_map(origin).collect();
        let policy = format!(
            "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src 'self'; connect-src 'self'{issuers}; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
        );
        let mut response =
            respond::with_content_type(StatusCode::OK, "text/html; charset=utf-8", page);
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_SECURITY_POLICY,
            policy.parse().expect("a URL is ASCII"),
        );
        respond::set_header(&mut response, header::REFERRER_POLICY, "no-referrer");
        response
    }

    /// Serves a request under [`API_PATH`]. Every authenticated user may send one.
    pub(super) async fn serve_dashboard_api(
        &self,
        connection: &ClientConnection,
        user: &UserInfo,
        req: &HttpRequest,
        audit: Option<&RequestAudit>,
    ) -> Response<Body> {
        let (engine, headers) = (&self.dispatcher.engine, req.headers());
        let id = session_token(headers).and_then(|token| session_id(&token));
        json_or_error(match (req.method(), &req.uri().path()[API_PATH.len()..]) {
            _ if user.is_in_group(UNAUTHENTICATED) => Err(unauthorized()),
            (&Method::POST, "links") => self.create_link(connection, user, headers).await,
            (&Method::GET, "session") => {
                let read = tokio::time::timeout(QUORUM_WAIT_MAX, engine.store().read_index()).await;
                let has_quorum = matches!(read, Ok(Ok(_)));
                let masters = self.master_addresses();
                Ok(
                    json!({"id": id, "user": user.name, "masters": masters, "hasQuorum": has_quorum}),
                )
            }
            (&Method::DELETE, "session") => {
                let closed = self.sessions.close(&id.unwrap_or_default()).await;
                closed.map(|()| json!({}))
            }
            (&Method::GET, "usage") => {
                let attributes = Attributes {
                    verb: "list",
                    group: METRICS_GROUP,
                    resource: "nodes",
                    ..Attributes::default()
                };
                match engine.authorize(user, &attributes, audit).await {
                    Ok(()) => Ok(self.dispatcher.resource_metrics.history().await),
                    Err(e) => Err(e),
                }
            }
            _ => Err(crate::dispatch::resource_not_found()),
        })
    }

    async fn create_link(
        &self,
        connection: &ClientConnection,
        user: &UserInfo,
        headers: &HeaderMap,
    ) -> Result<Value, ApiError> {
        // A session would never end, and an impersonator would pass its own rights on.
        if session_token(headers).is_some() || impersonation::is_requested(headers) {
            return Err(ApiError::bad_request(
                "a link needs the user's own certificate or token",
            ));
        }
        let credential = match *connection.certificate_at(self.clock.now(), None) {
            ClientCertificate::Valid(_) => Credential::Certificates(
                connection
                    .chain
                    .iter()
                    .map(|der| STANDARD.encode(der))
                    .collect(),
            ),
            _ => Credential::Token(bearer_token::parse(headers).ok_or_else(unauthorized)?),
        };
        Ok(json!({"link": self.sessions.create_link(&user.name, &credential).await?}))
    }

    /// The other endpoints of the Service `kubernetes`, as in `192.0.2.1:6443`.
    fn master_addresses(&self) -> Vec<String> {
        let engine = &*self.dispatcher.engine;
        let slice = ObjectReader::get(
            engine,
            "discovery.k8s.io",
            "endpointslices",
            "default",
            "kubernetes",
        )
        .unwrap_or_default();
        let endpoints = EndpointSlice::of(&slice).socket_addresses();
        endpoints
            .map(|address| address.to_string())
            .filter(|address| *address != self.address)
            .collect()
    }
}

/// The name of a file has the hash of its content, so browsers keep it.
fn file(name: &str, gzip: &'static [u8], request: &HeaderMap) -> Option<Response<Body>> {
    let content_type = match name.rsplit_once('.')?.1 {
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "txt" => "text/plain; charset=utf-8",
        _ => return None,
    };
    let encodings = header_text(request, header::ACCEPT_ENCODING);
    let accepts_gzip = encodings.is_some_and(|all| all.contains("gzip"));
    let content = if accepts_gzip {
        Bytes::from_static(gzip)
    } else {
        decompress(gzip).into()
    };
    let mut response = respond::with_content_type(StatusCode::OK, content_type, content);
    let headers = [
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
        (header::VARY, "Accept-Encoding"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let encoding = accepts_gzip.then_some((header::CONTENT_ENCODING, "gzip"));
    for (name, value) in headers.into_iter().chain(encoding) {
        respond::set_header(&mut response, name, value);
    }
    Some(response)
}
