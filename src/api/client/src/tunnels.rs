//! Tunnels from a node to each master, through which the master connects to the node if it has no
//! other route.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderValue, Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use kontiki_api::CLUSTER_HEADER;
use kontiki_base::{Backoff, CancellationToken, Tasks, error_chain};
use kontiki_http::ConnectError;
use kontiki_reconcile::Api;
use kontiki_reconcile::sites::Location;
use kontiki_tunnel::{AddressFilter, PATH, PROTOCOL};
use tokio::sync::watch;

use crate::{RestClient, masters};

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
/// The backoff is reset after a tunnel has been open for this time.
const BACKOFF_RESET_TIME: Duration = Duration::from_secs(30);

/// Why a tunnel could not be opened, or ended.
#[derive(Debug, thiserror::Error)]
enum TunnelError {
    #[error("cannot connect")]
    Connect(#[from] ConnectError),
    #[error("connecting has timed out")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("the connection failed")]
    Http(#[from] hyper::Error),
    #[error("the master responded with {0}")]
    Refused(StatusCode),
}

impl RestClient {
    /// Keeps a tunnel open to each configured master and to each master that `api` lists, until the
    /// task group stops. Masters can connect to the addresses that `filter` allows.
    pub fn maintain_tunnels(
        &self,
        api: &Arc<dyn Api>,
        location: Location,
        filter: AddressFilter,
        tasks: &Tasks,
    ) {
        let configured = self.configured_masters();
        let (sender, mut masters) = watch::channel(configured.clone());
        masters::watch_masters(api, location, tasks, move |listed| {
            let mut wanted = configured.clone();
            wanted.extend(listed.into_iter().filter(|m| !configured.contains(m)));
            sender.send_if_modified(|old| {
                let changed = *old != wanted;
                *old = wanted;
                changed
            });
        });
        let (client, task_group) = (self.clone(), tasks.clone());
        tasks.spawn("tunnels", async move {
            let mut open: HashMap<Uri, CancellationToken> = HashMap::new();
            loop {
                let current = masters.borrow_and_update().clone();
                open.retain(|master, token| {
                    let is_current = current.contains(master);
                    if !is_current {
                        token.cancel();
                    }
                    is_current
                });
                for master in current {
                    open.entry(master.clone()).or_insert_with(|| {
                        let token = task_group.token().child_token();
                        let tunnel_task = client.clone().keep_tunnel_open(
                            master,
                            filter.clone(),
                            task_group.clone(),
                            token.clone(),
                        );
                        task_group.spawn_transient("tunnel", tunnel_task);
                        token
                    });
                }
                tokio::select! {
                    () = task_group.token().cancelled() => return,
                    changed = masters.changed() => if changed.is_err() {
                        return task_group.token().cancelled().await;
                    }
                }
            }
        });
    }

    async fn keep_tunnel_open(
        self,
        master: Uri,
        filter: AddressFilter,
        tasks: Tasks,
        token: CancellationToken,
    ) {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        loop {
            let started = tokio::time::Instant::now();
            tokio::select! {
                () = token.cancelled() => return,
                ended = self.run_tunnel(&master, &filter, &tasks) => if let Err(e) = ended {
                    tracing::debug!(%master, error = error_chain(&e), "the tunnel to a master failed");
                }
            }
            if started.elapsed() >= BACKOFF_RESET_TIME {
                backoff.reset();
            }
            tokio::select! {
                () = token.cancelled() => return,
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// Opens a tunnel and serves it until it ends.
    async fn run_tunnel(
        &self,
        master: &Uri,
        filter: &AddressFilter,
        tasks: &Tasks,
    ) -> Result<(), TunnelError> {
        let opening = tokio::time::timeout(self.connect_timeout(), self.open_tunnel(master, tasks));
        let stream = opening.await??;
        tracing::debug!(%master, "the tunnel to a master is open");
        Ok(kontiki_tunnel::serve(stream, filter.clone(), tasks).await?)
    }

    async fn open_tunnel(
        &self,
        master: &Uri,
        tasks: &Tasks,
    ) -> Result<TokioIo<hyper::upgrade::Upgraded>, TunnelError> {
        let connection = self.http1_connector().connect(master).await?;
        let mut sender = connection.start_http1(tasks, "tunnel connection").await?;
        let authority = master.authority().map(ToString::to_string);
        let mut request = Request::new(Empty::<Bytes>::new());
        *request.uri_mut() = Uri::from_static(PATH);
        let headers = request.headers_mut();
        if let Some(host) = authority.and_then(|a| HeaderValue::from_bytes(a.as_bytes()).ok()) {
            headers.insert(HOST, host);
        }
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
        headers.insert(CLUSTER_HEADER, self.cluster_id_header_value());
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(TunnelError::Refused(response.status()));
        }
        Ok(TokioIo::new(hyper::upgrade::on(response).await?))
    }
}
