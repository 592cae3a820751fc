//! [`RestClient`]: API requests over HTTP/2, with failover among the masters.

use std::error::Error;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::StatusCode;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, DATE, HeaderName, HeaderValue, USER_AGENT,
};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use jiff::Timestamp;
use kontiki_api::{ApiError, CLUSTER_HEADER, Resource};
use kontiki_base::Tasks;
use kontiki_http::Connector;
use kontiki_pki::Identity;
use kontiki_reconcile::{
    Api, CallError, ListPage, ListParams, Request, Verb, WatchParams, WatchStream,
};
use parking_lot::RwLock;

use crate::body::{self, RequestEffect};
use crate::connect::{ConnectionTimeouts, TimeoutConnector};
use crate::masters::MasterList;
use crate::response::{self, WatchDecoder};
use crate::{Kubeconfig, SetupError, metrics, request};

/// How long a response may take to start; the server's limit is one minute.
const CALL_TIMEOUT: Duration = Duration::from_secs(65);
/// How long the response with a page of a list may take to start.
const LIST_START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the response to a watch may take to start.
const WATCH_START_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a watch is between this time and twice this time, so that watches do not restart
/// together.
const WATCH_SECONDS_MIN: u64 = 300;
/// How long the response to a read may take to start if there are other masters to try.
const READ_START_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times all masters are tried again if they respond with `Retry-After`.
const RETRY_ROUNDS_MAX: u32 = 5;
/// No further round starts after this time, so that callers get an error.
const RETRY_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest `Retry-After` that is respected.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);
/// The longest response in bytes.
const CALL_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The HTTP/2 flow-control window of one response.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The HTTP/2 flow-control window of a connection. The library `h2` closes a connection that has
/// more than one small unread frame for every 512 bytes of this window. An adaptive window, which
/// starts at 64 KiB, allows only about 150 such frames.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The longest page of a list in bytes.
const LIST_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Addresses of masters, and credentials.
#[derive(Clone, Debug, Default)]
pub struct RestClientConfig {
    /// The masters, as in `https://10.0.0.1:6443`. The first that responds is used until it fails.
    pub masters: Vec<String>,
    /// Masters that the cluster listed earlier ([`RestClient::watch_masters`]). They are tried
    /// before the configured masters.
    pub known_masters: Vec<String>,
    /// The CA of the masters, as PEM.
    pub ca_pem: String,
    /// The client certificate.
    pub identity: Option<Identity>,
    /// The bearer token.
    pub token: Option<String>,
    /// The id of the cluster ([`RestClient::cluster_id`]); masters of other clusters are not used.
    /// Without it, the cluster of the first master that responds is used.
    pub cluster_id: Option<String>,
    /// How long a silent master is waited for.
    pub timeouts: ConnectionTimeouts,
    /// The source address of connections; without it the kernel chooses one.
    pub local_address: Option<IpAddr>,
}

impl From<Kubeconfig> for RestClientConfig {
    fn from(k: Kubeconfig) -> RestClientConfig {
        RestClientConfig {
            masters: vec![k.server],
            known_masters: Vec::new(),
            ca_pem: k.ca_pem,
            identity: k.identity,
            token: k.token,
            cluster_id: None,
            timeouts: ConnectionTimeouts::default(),
            local_address: None,
        }
    }
}

/// The response to [`RestClient::request_raw`].
#[derive(Clone, Debug)]
pub struct RawResponse {
    /// The status code, which is always a success.
    pub status: StatusCode,
    /// The time at the server (the header `Date`).
    pub server_time: Option<Timestamp>,
    /// The body.
    pub body: Bytes,
}

type HttpClient = Client<TimeoutConnector, Full<Bytes>>;

/// The API over HTTPS. Clones share connections.
#[derive(Clone)]
pub struct RestClient {
    state: Arc<ClientState>,
    /// The `Impersonate-*` headers of every request.
    impersonation: Arc<[(HeaderName, HeaderValue)]>,
}

struct ClientState {
    masters: MasterList,
    http: RwLock<HttpClient>,
    timeouts: ConnectionTimeouts,
    local_address: Option<IpAddr>,
    /// How often the time limit for connecting has been doubled since the last response.
    timeout_doublings: Arc<AtomicU32>,
    /// The TLS configuration for the tunnels to masters, which start as HTTP upgrades and so need
    /// HTTP/1.1.
    http1_tls: RwLock<Arc<rustls::ClientConfig>>,
    authorization: Option<HeaderValue>,
    /// The ID of the cluster. Every request carries it, so that a master of another cluster
    /// answers 421.
    cluster_id: OnceLock<HeaderValue>,
}

impl std::fmt::Debug for RestClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RestClient")
            .field("masters", &self.state.masters)
            .finish_non_exhaustive()
    }
}

impl RestClient {
    /// Creates a client, which connects with the first request.
    ///
    /// # Errors
    /// An address or the credentials are not usable.
    pub fn new(config: &RestClientConfig) -> Result<RestClient, SetupError> {
        let masters = MasterList::new(parse_addresses(&config.masters)?);
        masters.move_to_front(parse_addresses(&config.known_masters)?);
        let tls = RestClient::tls(&config.ca_pem, config.identity.as_ref())?;
        let client = RestClient::with_tls(masters, tls, config)?;
        if let Some(id) = &config.cluster_id {
            let id = header(id, "cluster id")?;
            client.state.cluster_id.get_or_init(|| id);
        }
        Ok(client)
    }

    /// The id of the cluster, if it is known. It stays the same when the cluster is restored from a
    /// snapshot.
    pub fn cluster_id(&self) -> Option<String> {
        let id = self.state.cluster_id.get()?.to_str().ok()?;
        Some(id.to_owned())
    }

    /// The header with the id of the cluster, empty if it is not known.
    pub(crate) fn cluster_id_header_value(&self) -> HeaderValue {
        self.state.cluster_id_header_value()
    }

    fn tls(ca_pem: &str, identity: Option<&Identity>) -> Result<rustls::ClientConfig, SetupError> {
        // The list of ALPN protocols is empty: `http_client` and `http1_tls` set their own.
        kontiki_pki::tls::client(ca_pem, identity, &[]).map_err(SetupError::Credentials)
    }

    /// Replaces the client certificate for new connections. Current requests complete on their
    /// connections.
    ///
    /// # Errors
    /// The certificate is not usable; the old one stays.
    pub fn replace_identity(&self, ca_pem: &str, identity: &Identity) -> Result<(), SetupError> {
        let tls = RestClient::tls(ca_pem, Some(identity))?;
        *self.state.http1_tls.write() = http1_tls(&tls);
        let state = &self.state;
        *state.http.write() = http_client(
            tls,
            state.timeouts,
            state.local_address,
            &state.timeout_doublings,
        );
        Ok(())
    }

    /// The configured masters.
    pub(crate) fn configured_masters(&self) -> Vec<http::Uri> {
        self.state.masters.configured().to_vec()
    }

    /// How long connecting may take, including the TLS handshake.
    pub(crate) fn connect_timeout(&self) -> Duration {
        self.state.timeouts.connect
    }

    /// The connector for upgraded connections.
    pub(crate) fn http1_connector(&self) -> Connector {
        let tls = self.state.http1_tls.read().clone();
        Connector::direct(tls).with_local_address(self.state.local_address)
    }

    /// Creates a client that does not verify the server, for responses that are verified by other
    /// means.
    pub(crate) fn without_server_verification(
        masters: &[String],
    ) -> Result<RestClient, SetupError> {
        let tls =
            kontiki_pki::tls::client_without_verification(&[]).map_err(SetupError::Credentials)?;
        let masters = MasterList::new(parse_addresses(masters)?);
        RestClient::with_tls(masters, tls, &RestClientConfig::default())
    }

    fn with_tls(
        masters: MasterList,
        tls: rustls::ClientConfig,
        config: &RestClientConfig,
    ) -> Result<RestClient, SetupError> {
        if masters.ordered().is_empty() {
            return Err(SetupError::NoMasters);
        }
        let authorization = match &config.token {
            Some(token) => {
                let mut value = header(&format!("Bearer {token}"), "token")?;
                value.set_sensitive(true);
                Some(value)
            }
            None => None,
        };
        let timeout_doublings = Arc::default();
        let state = Arc::new(ClientState {
            masters,
            http1_tls: RwLock::new(http1_tls(&tls)),
            http: RwLock::new(http_client(
                tls,
                config.timeouts,
                config.local_address,
                &timeout_doublings,
            )),
            timeout_doublings,
            timeouts: config.timeouts,
            local_address: config.local_address,
            authorization,
            cluster_id: OnceLock::new(),
        });
        Ok(RestClient {
            state,
            impersonation: Arc::default(),
        })
    }

    /// Returns a client on the same connections whose API requests impersonate a user of one group,
    /// as `kubectl --as` does.
    ///
    /// # Errors
    /// A name is not valid in an HTTP header.
    pub fn impersonating(&self, user: &str, group: &str) -> Result<RestClient, SetupError> {
        let name = HeaderName::from_static;
        Ok(RestClient {
            state: self.state.clone(),
            impersonation: Arc::new([
                (name("impersonate-user"), header(user, "user name")?),
                (name("impersonate-group"), header(group, "group name")?),
            ]),
        })
    }

    /// Creates a client with the current context of a kubeconfig.
    ///
    /// # Errors
    /// The kubeconfig is not usable.
    pub fn from_kubeconfig(path: &Path) -> Result<RestClient, SetupError> {
        RestClient::new(&Kubeconfig::read(path)?.into())
    }

    /// Sends a request to any escaped path. The content type is ignored for an empty body.
    ///
    /// # Errors
    /// The server's error, or no master responded.
    pub async fn request_raw(
        &self,
        method: http::Method,
        path: &str,
        content_type: &'static str,
        body: Bytes,
    ) -> Result<RawResponse, CallError> {
        let effect = if method == http::Method::GET {
            RequestEffect::Unchanged
        } else {
            RequestEffect::MaybeChanged
        };
        let response = self
            .send(method, path, content_type, body, CALL_TIMEOUT)
            .await?;
        let (status, time) = (response.status(), date_header(&response));
        let body = body::read(response, LIST_BYTES_MAX, effect).await?;
        Ok(RawResponse {
            status,
            server_time: time,
            body,
        })
    }

    /// Sends a GET to any escaped path, and returns the body as a stream without limits of length
    /// and time.
    ///
    /// # Errors
    /// The server's error, or no master responded.
    pub async fn get_stream(
        &self,
        path: &str,
    ) -> Result<impl Stream<Item = std::io::Result<Bytes>> + Send + Unpin + use<>, CallError> {
        let response = self
            .send(http::Method::GET, path, "", Bytes::new(), CALL_TIMEOUT)
            .await?;
        if !response.status().is_success() {
            let error = body::read(response, CALL_BYTES_MAX, RequestEffect::Unchanged).await;
            return Err(error.err().unwrap_or_else(|| CallError::Unavailable {
                reason: "the response is neither a success nor an API error".to_owned(),
                maybe_executed: false,
            }));
        }
        Ok(response
            .into_body()
            .into_data_stream()
            .map_err(std::io::Error::other))
    }

    /// The master that responded last, as in `https://10.0.0.1:6443/`.
    pub fn current_master(&self) -> String {
        self.state.masters.ordered()[0].to_string()
    }

    /// The known masters, beginning with the master that responded last.
    pub fn masters(&self) -> Vec<String> {
        let all = self.state.masters.ordered();
        all.iter().map(ToString::to_string).collect()
    }

    /// Updates the list of masters from the endpoints of the Service `kubernetes`, until the task
    /// group ends. Configured masters stay in the list. `on_change` gets each list, to be stored
    /// for the next start ([`RestClientConfig::known_masters`]).
    pub fn watch_masters(
        &self,
        api: &Arc<dyn Api>,
        location: kontiki_reconcile::sites::Location,
        tasks: &Tasks,
        on_change: impl Fn(Vec<String>) + Send + Sync + 'static,
    ) {
        let client = self.clone();
        crate::masters::watch_masters(api, location, tasks, move |listed| {
            if !listed.is_empty() {
                on_change(listed.iter().map(display_address).collect());
            }
            client.state.masters.update(&listed);
        });
    }

    /// Sends a request, and repeats it while all masters respond with `Retry-After`.
    async fn send(
        &self,
        method: http::Method,
        path: &str,
        content_type: &'static str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<http::Response<Incoming>, CallError> {
        let (mut rounds, started) = (0, tokio::time::Instant::now());
        loop {
            let sent = self
                .try_each_master(&method, path, content_type, &body, timeout)
                .await;
            rounds += 1;
            match sent {
                Ok(response) => match retry_after(&method, &response) {
                    Some(wait) if should_retry(rounds, started.elapsed() + wait) => {
                        tokio::time::sleep(wait).await;
                    }
                    _ => return Ok(response),
                },
                Err(e) => return Err(e),
            }
        }
    }

    /// Tries the masters in order, as long as the request certainly had no effect. A response with
    /// `Retry-After` is returned only if no master responds differently.
    async fn try_each_master(
        &self,
        method: &http::Method,
        path: &str,
        content_type: &'static str,
        body: &Bytes,
        timeout: Duration,
    ) -> Result<http::Response<Incoming>, CallError> {
        let state = &self.state;
        let is_read = method == http::Method::GET;
        let masters = state.masters.ordered();
        let (mut failure, mut busy) = (None, None);
        for (n, master) in masters.iter().enumerate() {
            let is_last_try = !is_read || n + 1 == masters.len();
            let timeout = if is_last_try {
                timeout
            } else {
                timeout.min(READ_START_TIMEOUT)
            };
            let mut request = state
                .request(master, method, path, content_type, body.clone())
                .map_err(|e| {
                    let message = format!("{path:?} is not a valid URL path: {e}");
                    CallError::Refused(ApiError::bad_request(message))
                })?;
            request
                .headers_mut()
                .extend(self.impersonation.iter().cloned());
            let http = state.http.read().clone();
            let started = tokio::time::Instant::now();
            let result = tokio::time::timeout(timeout, http.request(request)).await;
            let response = result.as_ref().ok().and_then(|r| r.as_ref().ok());
            let code = response.map(http::Response::status);
            if code.is_some() {
                state.timeout_doublings.store(0, Ordering::Relaxed);
            }
            metrics::observe(master, method, code, started.elapsed());
            let (reason, certainly_not_done) = match result {
                Ok(Ok(response)) if retry_after(method, &response).is_some() => {
                    busy = Some(response);
                    continue;
                }
                Ok(Ok(response)) if response.status() == StatusCode::MISDIRECTED_REQUEST => {
                    let cluster = state.cluster_id_header_value();
                    tracing::warn!(%master, ?cluster, "this is a master of another cluster; it is not used");
                    ("it is a master of another cluster".to_owned(), true)
                }
                Ok(Ok(response)) => {
                    state.masters.mark_available(master);
                    if let Some(id) = response.headers().get(CLUSTER_HEADER) {
                        state.cluster_id.get_or_init(|| id.clone());
                    }
                    return Ok(response);
                }
                Ok(Err(e)) => (chain(&e), e.is_connect()),
                Err(_) => (
                    format!("no response within {} s", timeout.as_secs_f64()),
                    false,
                ),
            };
            let reason = format!("{master}: {reason}");
            tracing::debug!(reason, "a request to a master failed");
            // A write that may have taken effect is not sent to another master.
            let maybe_done = !is_read && !certainly_not_done;
            failure = Some(CallError::Unavailable {
                reason,
                maybe_executed: maybe_done,
            });
            state.masters.mark_failed(master);
            if maybe_done {
                break;
            }
        }
        match (failure, busy) {
            (
                Some(
                    e @ CallError::Unavailable {
                        maybe_executed: true,
                        ..
                    },
                ),
                _,
            ) => Err(e),
            (_, Some(response)) => Ok(response),
            (Some(e), None) => Err(e),
            (None, None) => Err(CallError::Unavailable {
                reason: "no master is known".into(),
                maybe_executed: false,
            }),
        }
    }
}

impl ClientState {
    fn cluster_id_header_value(&self) -> HeaderValue {
        let known = self.cluster_id.get().cloned();
        known.unwrap_or(HeaderValue::from_static(""))
    }

    fn request(
        &self,
        master: &http::Uri,
        method: &http::Method,
        path: &str,
        content_type: &'static str,
        body: Bytes,
    ) -> http::Result<http::Request<Full<Bytes>>> {
        let base = master.to_string();
        let uri = format!("{}{path}", base.trim_end_matches('/'));
        let mut builder = http::Request::builder()
            .method(method)
            .uri(uri)
            .header(ACCEPT, "application/json")
            .header(CLUSTER_HEADER, self.cluster_id_header_value())
            .header(USER_AGENT, concat!("kontiki/", env!("CARGO_PKG_VERSION")));
        if !body.is_empty() {
            builder = builder.header(CONTENT_TYPE, content_type);
        }
        if let Some(a) = &self.authorization {
            builder = builder.header(AUTHORIZATION, a.clone());
        }
        builder.body(Full::new(body))
    }
}

fn header(value: &str, what: &'static str) -> Result<HeaderValue, SetupError> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|e| {
        let why = e.to_string();
        SetupError::Credentials(kontiki_pki::Error::Parse { what, why })
    })
}

fn http1_tls(tls: &rustls::ClientConfig) -> Arc<rustls::ClientConfig> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(tls)
}

fn http_client(
    mut tls: rustls::ClientConfig,
    timeouts: ConnectionTimeouts,
    local_address: Option<IpAddr>,
    timeout_doublings: &Arc<AtomicU32>,
) -> HttpClient {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let https = Connector::direct(Arc::new(tls))
        .with_local_address(local_address)
        .with_tcp_timeout(timeouts.connect);
    Client::builder(TokioExecutor::new())
        .timer(TokioTimer::new())
        .pool_timer(TokioTimer::new())
        .http2_only(true)
        .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
        .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(timeouts.ping_interval)
        .http2_keep_alive_timeout(timeouts.ping_timeout)
        .http2_keep_alive_while_idle(true)
        .build(TimeoutConnector::new(
            https,
            timeouts.connect,
            timeout_doublings.clone(),
        ))
}

/// The address of a master in the form that configuration files use.
fn display_address(master: &http::Uri) -> String {
    master.to_string().trim_end_matches('/').to_owned()
}

fn parse_addresses(masters: &[String]) -> Result<Vec<http::Uri>, SetupError> {
    masters
        .iter()
        .map(|m| crate::masters::parse_address(m))
        .collect()
}

/// The header `Date`.
fn date_header<B>(response: &http::Response<B>) -> Option<Timestamp> {
    let text = response.headers().get(DATE)?.to_str().ok()?;
    jiff::fmt::rfc2822::DateTimeParser::new()
        .parse_timestamp(text)
        .ok()
}

/// How long to wait before a retry, if the master did not process the request: it is overloaded,
/// has no quorum, or (for reads) has not reached the requested revision.
fn retry_after<B>(method: &http::Method, response: &http::Response<B>) -> Option<Duration> {
    let is_retryable = match response.status().as_u16() {
        429 | 503 => true,
        504 => method == http::Method::GET,
        _ => false,
    };
    let wait = match response::retry_after_seconds(response) {
        Some(seconds) => Duration::from_secs(seconds.into()),
        // This master has no quorum; another master may have it.
        None if response.status() == StatusCode::SERVICE_UNAVAILABLE => Duration::from_secs(1),
        None => return None,
    };
    is_retryable.then_some(wait.min(RETRY_AFTER_MAX))
}

/// Whether to try all masters again, after `rounds` attempts that took `elapsed`.
fn should_retry(rounds: u32, elapsed: Duration) -> bool {
    rounds <= RETRY_ROUNDS_MAX && elapsed < RETRY_TIME_MAX
}

fn chain(e: &(dyn Error + 'static)) -> String {
    kontiki_base::error_chain(e)
}

#[async_trait]
impl Api for RestClient {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        let (method, path, content_type) = request::to_http_parts(&request);
        let effect = if request.verb == Verb::Get {
            RequestEffect::Unchanged
        } else {
            RequestEffect::MaybeChanged
        };
        let response = self
            .send(method, &path, content_type, request.body, CALL_TIMEOUT)
            .await?;
        body::read(response, CALL_BYTES_MAX, effect).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        let path = request::list_path(resource, &params);
        let response = self
            .send(
                http::Method::GET,
                &path,
                "",
                Bytes::new(),
                LIST_START_TIMEOUT,
            )
            .await?;
        response::parse_list_page(
            &body::read(response, LIST_BYTES_MAX, RequestEffect::Unchanged).await?,
        )
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        let seconds = WATCH_SECONDS_MIN + rand::random_range(0..=WATCH_SECONDS_MIN);
        let path = request::watch_path(resource, &params, seconds);
        let response = self
            .send(
                http::Method::GET,
                &path,
                "",
                Bytes::new(),
                WATCH_START_TIMEOUT,
            )
            .await?;
        if !response.status().is_success() {
            return Err(
                body::read(response, CALL_BYTES_MAX, RequestEffect::Unchanged)
                    .await
                    .err()
                    .unwrap_or_else(|| {
                        CallError::Malformed(
                            "the response is neither a watch stream nor an API error".into(),
                        )
                    }),
            );
        }
        // The master that serves the watch. It is marked as failed if the watch fails.
        let master = self.state.masters.ordered()[0].clone();
        let start = (
            response.into_body(),
            WatchDecoder::default(),
            self.clone(),
            master,
        );
        let events = stream::unfold(Some(start), |state| async move {
            let (mut body, mut decoder, client, master) = state?;
            loop {
                match decoder.next() {
                    Some(Ok(e)) => return Some((e, Some((body, decoder, client, master)))),
                    // The caller starts a new watch after the last event.
                    Some(Err(e)) => {
                        tracing::warn!(error = chain(&e), "malformed watch event");
                        return None;
                    }
                    None => {}
                }
                match body.frame().await? {
                    Ok(frame) => {
                        if let Some(data) = frame.data_ref() {
                            decoder.push(data);
                        }
                    }
                    Err(e) => {
                        tracing::debug!(error = chain(&e), "a watch failed");
                        client.state.masters.mark_failed(&master);
                        return None;
                    }
                }
            }
        });
        Ok(events.boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_limited_by_rounds_and_time() {
        let second = Duration::from_secs(1);
        assert!(should_retry(1, second) && should_retry(RETRY_ROUNDS_MAX, second));
        assert!(!should_retry(RETRY_ROUNDS_MAX + 1, second));
        assert!(!should_retry(2, RETRY_TIME_MAX));
    }

    #[tokio::test]
    async fn an_unescaped_path_is_a_bad_request() {
        let client = RestClient::without_server_verification(&["https://192.0.2.1:6443".into()])
            .expect("a client");
        let response = client.request_raw(http::Method::GET, "/a b", "", Bytes::new());
        let error = response.await.expect_err("the path has a space");
        assert_eq!(error.api_error().map(ApiError::code), Some(400));
    }
}
