//! The kubelet's HTTPS server: logs, exec, attach, port-forward, statistics and metrics.
//!
//! Entry point: [`serve`]. Containers are looked up in the runtime by their labels, so the server
//! works as soon as it starts.
//!
//! Paths: `/healthz`, `/pods`, `/runningpods/`, `/configz`, `/metrics`, `/metrics/resource`,
//! `/metrics/cadvisor`, `/metrics/probes`, `/stats/summary`, `/stats/history`, `/stats/load`,
//! `/stats/load/{namespace}/{pod}`, `/logs/`, `/diagnostics/{part}`, `/volume-jobs/v1`,
//! `/containerLogs/{namespace}/{pod}/{container}`, `/exec/…`, `/attach/…` (WebSocket or SPDY/3.1)
//! and `/portForward/{namespace}/{pod}`. Authorization is delegated to the API server ([`access`]).
//! Only [`kontiki_fencing::WITNESS_PATH`] is open to all.
//!
//! Invariants: the number of connections and streams is limited, and handshakes and headers have
//! timeouts. Streams end with their client's connection and with the server. Their data is
//! forwarded without being stored.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::{Metrics, SystemClock, Tasks};
use kontiki_host::cgroups::Cgroups;
use kontiki_json::Value;
use kontiki_listener::{ConnectionLimits, HttpListener, HttpTransport};
use kontiki_reconcile::Api;
use kontiki_volumejobs::VolumeJobs;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tracing::Instrument;

use crate::config::{Diagnostics, KubeletConfig};
use crate::node::host_stats::HostStats;
use crate::node::machine_info::MachineInfo;
use crate::pod::view::PodLister;
use crate::runtime::cri::Runtime;
use crate::volumes::UsedClaims;

mod access;
mod cadvisor;
mod cgroup_usage;
mod channel_protocol;
mod configz;
mod container_logs;
mod containers;
mod cpu_rates;
mod load_history;
mod node_logs;
// The client of a TLS connection, as its certificate identifies it.
mod peer;
pub(crate) mod pod_resources;
mod port_forward;
mod query;
mod remote_command;
mod resource_metrics;
mod response;
mod router;
pub mod spdy;
mod stats;
// The client of the runtime's streaming server.
mod streaming_client;
// The handlers of `/exec`, `/attach` and `/portForward`.
mod streams;
mod summary;
// The usage of disks in `/stats/summary`.
mod summary_details;
mod system_usage;
mod usage_history;

use access::AccessControl;
use cgroup_usage::StatsSources;
use cpu_rates::CpuRates;
use peer::Peer;
use router::KubeletRequestLabels;

/// The maximum number of connections, including those of streams. One address can have half of
/// them.
const CONNECTIONS_MAX: usize = 2048;
/// The maximum number of streams (exec, attach, port-forward). Further streams are rejected with
/// status 429.
const STREAMS_MAX: usize = 512;
/// How long a client without a certificate can stay connected without sending a request with a
/// valid token.
const ANONYMOUS_CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent requests on one HTTP/2 connection.
const HTTP2_STREAMS_MAX: u32 = 250;

/// The server's data sources other than the runtime.
pub struct ServerSources {
    /// The pods of the node.
    pub pods: Arc<dyn PodLister>,
    /// Control groups.
    pub cgroups: Arc<dyn Cgroups>,
    /// The node's memory and disks.
    pub host: Arc<dyn HostStats>,
    /// The usage of the volumes of PersistentVolumeClaims.
    pub volume_claims: Arc<UsedClaims>,
    /// Copies local volumes for the leader.
    pub volume_jobs: Option<Arc<VolumeJobs>>,
    /// Facts about the machine.
    pub machine: MachineInfo,
    /// The kubelet's metrics.
    pub metrics: Metrics,
    /// The metrics of probes.
    pub probe_metrics: Metrics,
}

/// The state that the handlers share.
struct ServerState {
    node_name: String,
    access: AccessControl,
    stats_sources: StatsSources,
    cpu_rates: Mutex<CpuRates>,
    runtime: Runtime,
    cri_socket: PathBuf,
    pods: Arc<dyn PodLister>,
    tasks: Tasks,
    metrics: Metrics,
    probe_metrics: Metrics,
    /// The response body of `/configz`.
    configuration: Value,
    request_counter: Family<KubeletRequestLabels, Counter>,
    stream_permits: Arc<Semaphore>,
    usage_history: usage_history::UsageHistory,
    load_history: Arc<load_history::LoadHistory>,
    diagnostics: Option<Arc<dyn Diagnostics>>,
    volume_jobs: Option<Arc<VolumeJobs>>,
    witness: Option<Arc<kontiki_fencing::Witness>>,
}

/// Serves until the tasks are stopped. `api` is used for TokenReviews and SubjectAccessReviews.
/// Returns the address with the actual port.
///
/// # Errors
/// The address cannot be bound.
pub async fn serve(
    config: &KubeletConfig,
    api: &Arc<dyn Api>,
    runtime: &Runtime,
    sources: ServerSources,
    tasks: &Tasks,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(config.listen).await?;
    let address = listener.local_addr()?;
    let mut tls = config.tls.clone();
    if tls.alpn_protocols.is_empty() {
        Arc::make_mut(&mut tls).alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    let state = Arc::new(ServerState {
        load_history: load_history::LoadHistory::start(
            sources.pods.clone(),
            sources.cgroups.clone(),
            config.settings.cgroup_prefix(),
            tasks,
        ),
        node_name: config.node_name.clone(),
        access: AccessControl::new(&config.node_name, api, Arc::new(SystemClock)),
        stats_sources: StatsSources {
            cgroups: sources.cgroups,
            host: sources.host,
            volume_claims: sources.volume_claims,
            machine: sources.machine,
            cgroup_root: config.settings.cgroup_prefix().to_owned(),
            root_dir: config.root_dir.clone(),
            pod_logs_dir: config.settings.pod_logs_dir.clone(),
        },
        configuration: configz::configuration(config),
        cpu_rates: Mutex::default(),
        runtime: runtime.clone(),
        cri_socket: config.cri_socket.clone(),
        pods: sources.pods,
        tasks: tasks.clone(),
        request_counter: router::requests_metric(&sources.metrics),
        metrics: sources.metrics,
        probe_metrics: sources.probe_metrics,
        stream_permits: Arc::new(Semaphore::new(STREAMS_MAX)),
        usage_history: usage_history::UsageHistory::start(tasks),
        diagnostics: config.diagnostics.clone(),
        volume_jobs: sources.volume_jobs,
        witness: config.witness.clone(),
    });
    let mut server = HttpListener::new(HttpTransport::Tls(tls));
    server.streams_max = HTTP2_STREAMS_MAX;
    server.limits = ConnectionLimits {
        unauthenticated_time_max: Some(ANONYMOUS_CONNECTION_TIMEOUT),
        ..ConnectionLimits::with_total(CONNECTIONS_MAX)
    };
    let revocations = config.revocations.clone();
    let served = server.serve(listener, tasks.token().clone(), move |connection| {
        connection.close_when(revocations.wait_until_revoked(&connection.certificates));
        let peer = Peer::from_certificates(&connection.certificates);
        if peer.user_if_unexpired(jiff::Timestamp::now()).is_some() {
            connection.set_authenticated();
        }
        let state = state.clone();
        move |request| {
            let (state, peer, connection) = (state.clone(), peer.clone(), connection.clone());
            let span = kontiki_traces::request_span(&request, request.uri().path());
            async move { Ok(router::handle(&state, &peer, &connection, request).await) }
                .instrument(span)
        }
    });
    tasks.spawn("kubelet server", served);
    Ok(address)
}
