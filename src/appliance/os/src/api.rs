//! The machine API: a gRPC service for administering a machine that runs the node image (Kontiki's
//! bootable OS), with or without a cluster.
//!
//! Entry points: `serve` on the machine, [`MachineClient::connect`] for administrators. Both
//! sides authenticate with certificates of the cluster's CA: the machine's comes from its config,
//! the administrator's from the kubeconfig. `proto/machine.proto` defines the calls.
//!
//! Invariants: the API needs neither a disk nor a cluster, so that it can report why a machine has
//! none. Only members of [`ADMIN_GROUP`] and [`EMERGENCY_GROUP`] have access.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{Stream, StreamExt};
use kontiki_base::{Clock, SystemClock, Tasks, error_chain};
use kontiki_config::machine::{InitConfig, KeyPair};
use kontiki_listener::{
    ConnectionLimits, HttpListener, HttpPeer, HttpRequest, HttpTransport, call_grpc,
};
use kontiki_pki::CertificateSubject;
use kontiki_pki::rotation::Validity;
use kontiki_pki::{Identity, RevocationList};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::CertificateDer;
use tonic::{Request, Response, Status, Streaming};

mod client;
mod debug;
mod logs;
mod restore;
mod status;
mod unlock;

#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated from proto/machine.proto"
)]
mod proto {
    tonic::include_proto!("kontiki.machine.v1");
}

pub use client::{ClientError, MachineClient};
pub use proto::logs_request::Source as LogSource;
use proto::machine_server::{Machine, MachineServer};
use proto::upgrade_request::Part as UpgradePart;
use proto::{
    ApplyConfigRequest, ApplyConfigResponse, BootstrapRequest, BootstrapResponse, CommandResponse,
    DebugRequest, DebugResponse, GetConfigRequest, GetConfigResponse, GetKeptDataRequest,
    GetRecoveryKeyRequest, InstallResponse, LogsRequest, LogsResponse, RebootRequest,
    RebootResponse, RecoveryKey, ResetResponse, ShutdownRequest, ShutdownResponse, StatusRequest,
    UnlockRequest, UnlockResponse, UpgradeRequest, UpgradeResponse,
};
pub use proto::{
    InstallRequest, KeptData, RecoverRequest, ResetRequest, RestoreRequest, StatusResponse,
};

use crate::bootloader::{OsUpgrade, UpgradeError};
use crate::console::MachineStatus;
use crate::encryption;

/// The port of the machine API.
pub const PORT: u16 = 10240;
/// The group with access, beside [`EMERGENCY_GROUP`]. The roles of the cluster do not apply,
/// because the API has to work without a cluster.
pub const ADMIN_GROUP: &str = "kubeadm:cluster-admins";
/// The group of the emergency kubeconfig.
pub const EMERGENCY_GROUP: &str = "system:masters";
/// The interval of HTTP/2 keepalive pings, and their timeout. Closing the connection of a client
/// that has vanished ends its calls, such as an upgrade.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 20 });
/// The maximum number of connections. One address can have half of them.
const CONNECTIONS_MAX: usize = 256;
/// How much of an upgrade can be in transit.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// How long an upgrade or a restore may wait for its next chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

const NO_NODE: &str = "this machine runs no node";

/// An action on the whole machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineAction {
    /// Reboot.
    Reboot,
    /// Power off.
    Shutdown,
    /// Stop the node, remove its state, images and keys, and reboot.
    Reset(ResetRequest),
}

/// The machine behind the API.
#[async_trait]
pub(crate) trait MachineControl: Send + Sync + 'static {
    /// The status of the machine.
    fn status(&self) -> MachineStatus;

    /// The certificates that the cluster has revoked.
    fn revocations(&self) -> RevocationList {
        RevocationList::default()
    }

    /// The machine config in use, as YAML; empty until it is known.
    fn config(&self) -> String;

    /// Compares a config with the current one and, unless `dry_run`, applies it. Returns the
    /// changes, one per line.
    ///
    /// # Errors
    /// The reason why the config is refused, as text for the client.
    fn apply_config(&self, config: &str, dry_run: bool) -> Result<String, String>;

    /// Bootstraps a new cluster on this machine.
    ///
    /// # Errors
    /// The reason why the machine refuses, as text for the client.
    fn bootstrap(&self, init: InitConfig) -> Result<(), String>;

    /// Installs a machine that is in maintenance mode, and returns what was done. The call blocks.
    ///
    /// # Errors
    /// The reason why the machine refuses, as text for the client.
    fn install(&self, _: &InstallRequest) -> Result<String, String> {
        Err("this machine has a config; `kontiki machine apply` changes it".to_owned())
    }

    /// Checks that this is a master whose cluster does not work.
    ///
    /// # Errors
    /// The reason why the machine refuses, as text for the client.
    fn check_is_failed_master(&self) -> Result<(), String> {
        Err(NO_NODE.to_owned())
    }

    /// Runs `kontiki` with these arguments on such a master, while its node is stopped. Returns
    /// the output.
    ///
    /// # Errors
    /// The reason why the machine refuses or the command has failed, as text for the client.
    async fn run_offline(&self, _: Vec<String>) -> Result<String, String> {
        Err(NO_NODE.to_owned())
    }

    /// What a reset keeps unless it is told to delete it.
    ///
    /// # Errors
    /// The reason why that is not known, as text for the client.
    async fn kept_data(&self) -> Result<KeptData, String> {
        Ok(KeptData::default())
    }

    /// Tries the failed step of the boot again, without the usual delay.
    fn resume_boot(&self) {}

    /// Starts the action and returns at once.
    fn start_action(&self, action: MachineAction);
}

/// Serves the API on [`PORT`] while `tasks` run, for clients with certificates of this CA.
///
/// # Errors
/// The port is in use, or the certificates are invalid.
pub(crate) async fn serve(
    identity: &Identity,
    ca_pem: &str,
    machine: Arc<dyn MachineControl>,
    tasks: &Tasks,
) -> std::io::Result<SocketAddr> {
    let tls =
        kontiki_pki::tls::mutual_grpc_server(identity, ca_pem).map_err(std::io::Error::other)?;
    let server = HttpListener {
        limits: ConnectionLimits::with_total(CONNECTIONS_MAX),
        stream_window_bytes: STREAM_WINDOW_BYTES,
        ping_interval: KEEPALIVE_TIMEOUT,
        ping_timeout: KEEPALIVE_TIMEOUT,
        ..HttpListener::new(HttpTransport::Tls(Arc::new(tls)))
    };
    // An IPv6 socket accepts both families. The kernel has no IPv6 sockets after `ipv6.disable=1`.
    let listener = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, listen_port())).await {
        Ok(listener) => listener,
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, listen_port())).await?,
    };
    let address = listener.local_addr()?;
    let revocations = machine.revocations();
    let service = MachineService {
        machine,
        upgrade_lock: Mutex::default(),
        tasks: tasks.clone(),
    };
    let service = MachineServer::with_interceptor(service, authorize);
    let served = server.serve(listener, tasks.token().clone(), move |peer| {
        peer.close_when(revocations.wait_until_revoked(&peer.certificates));
        if check_certificate(&peer.certificates, &SystemClock).is_ok() {
            peer.set_authenticated();
        }
        let service = service.clone();
        move |mut request: HttpRequest| {
            request.extensions_mut().insert(peer.clone());
            call_grpc(&service, request)
        }
    });
    tasks.spawn("machine API", served);
    Ok(address)
}

/// Tests use a free port.
const fn listen_port() -> u16 {
    if cfg!(test) { 0 } else { PORT }
}

/// Authorizes the client by the groups of its certificate, which the TLS handshake has verified.
#[allow(clippy::result_large_err, reason = "tonic's own error type")]
fn authorize(request: Request<()>) -> Result<Request<()>, Status> {
    let peer = request.extensions().get::<Arc<HttpPeer>>();
    check_certificate(peer.map_or(&[], |peer| &peer.certificates), &SystemClock)?;
    Ok(request)
}

#[allow(clippy::result_large_err, reason = "tonic's own error type")]
fn check_certificate(chain: &[CertificateDer<'_>], clock: &dyn Clock) -> Result<(), Status> {
    let (subject, validity) = chain
        .first()
        .and_then(|c| {
            CertificateSubject::from_certificate(c)
                .ok()
                .zip(Validity::from_der(c).ok())
        })
        .ok_or_else(|| Status::unauthenticated("a client certificate is required"))?;
    // A connection can outlive the certificate that its handshake verified.
    if clock.now() > validity.not_after {
        return Err(Status::unauthenticated(
            "the client certificate has expired",
        ));
    }
    if subject
        .groups
        .iter()
        .any(|g| g == ADMIN_GROUP || g == EMERGENCY_GROUP)
    {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "{} is not in the group {ADMIN_GROUP}",
        subject.user
    )))
}

struct MachineService {
    machine: Arc<dyn MachineControl>,
    /// Held during an upgrade, so that only one runs at a time.
    upgrade_lock: Mutex<()>,
    tasks: Tasks,
}

impl MachineService {
    /// Writes a new version from its chunks, which arrive in order.
    async fn receive_upgrade(
        &self,
        mut chunks: impl Stream<Item = Result<UpgradeRequest, Status>> + Unpin,
    ) -> Result<(), Status> {
        let Ok(_guard) = self.upgrade_lock.try_lock() else {
            return Err(Status::failed_precondition(
                "another upgrade is in progress",
            ));
        };
        let failed = |e: UpgradeError| Status::failed_precondition(error_chain(&e));
        let release = next_message(&mut chunks)
            .await?
            .and_then(|first| first.release);
        let release =
            release.ok_or_else(|| Status::invalid_argument("the upgrade has no signed release"))?;
        let mut upgrade = OsUpgrade::begin(
            &release.manifest,
            &release.signature,
            release.allow_downgrade,
        )
        .map_err(failed)?;
        while let Some(chunk) = next_message(&mut chunks).await? {
            let part = match chunk.part() {
                UpgradePart::Kernel => &mut upgrade.kernel,
                UpgradePart::Root => &mut upgrade.root,
            };
            part.write(&chunk.data).await.map_err(failed)?;
        }
        upgrade.finish().await.map_err(failed)
    }
}

/// Protobuf sends a missing string as an empty one.
impl From<BootstrapRequest> for InitConfig {
    fn from(request: BootstrapRequest) -> InitConfig {
        let secret = |text: String| (!text.is_empty()).then(|| text.into());
        InitConfig {
            ca: secret(request.ca_key).map(|key| KeyPair {
                certificate: request.ca_certificate,
                key,
            }),
            master_token: secret(request.master_token),
            worker_token: secret(request.worker_token),
        }
    }
}

/// The next message of an upload; `None` at its end.
async fn next_message<T>(
    messages: &mut (impl Stream<Item = Result<T, Status>> + Unpin),
) -> Result<Option<T>, Status> {
    let late = |_| Status::deadline_exceeded("the rest of the upload did not arrive in time");
    let message = timeout(CHUNK_TIMEOUT, messages.next()).await;
    message.map_err(late)?.transpose()
}

#[async_trait]
impl Machine for MachineService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(status::response(self.machine.status())))
    }

    type LogsStream = logs::LogStream;

    async fn logs(
        &self,
        request: Request<LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let request = request.into_inner();
        let lines = usize::try_from(request.lines).unwrap_or(usize::MAX);
        let stream = logs::read(request.source(), lines, request.follow);
        stream
            .map(Response::new)
            .map_err(|e| Status::not_found(format!("there is no such log: {e}")))
    }

    async fn get_config(
        &self,
        _: Request<GetConfigRequest>,
    ) -> Result<Response<GetConfigResponse>, Status> {
        let document = self.machine.config();
        Ok(Response::new(GetConfigResponse { document }))
    }

    async fn apply_config(
        &self,
        request: Request<ApplyConfigRequest>,
    ) -> Result<Response<ApplyConfigResponse>, Status> {
        let ApplyConfigRequest { document, dry_run } = request.into_inner();
        let applied = self.machine.apply_config(&document, dry_run);
        let changes = applied.map_err(Status::failed_precondition)?;
        Ok(Response::new(ApplyConfigResponse { changes }))
    }

    async fn install(
        &self,
        request: Request<InstallRequest>,
    ) -> Result<Response<InstallResponse>, Status> {
        let machine = self.machine.clone();
        let done = tokio::task::spawn_blocking(move || machine.install(request.get_ref())).await;
        let done = done.map_err(|e| Status::internal(e.to_string()))?;
        let message = done.map_err(Status::failed_precondition)?;
        Ok(Response::new(InstallResponse { message }))
    }

    async fn bootstrap(
        &self,
        request: Request<BootstrapRequest>,
    ) -> Result<Response<BootstrapResponse>, Status> {
        let result = self.machine.bootstrap(request.into_inner().into());
        result.map_err(Status::failed_precondition)?;
        Ok(Response::new(BootstrapResponse {}))
    }

    async fn restore(
        &self,
        request: Request<Streaming<RestoreRequest>>,
    ) -> Result<Response<CommandResponse>, Status> {
        let upload = restore::receive(&*self.machine, request.into_inner()).await?;
        let (machine, (reply, output)) = (self.machine.clone(), oneshot::channel());
        // The files have to outlast the connection, which may pass through the node's program.
        self.tasks.spawn_transient("restore", async move {
            let output = machine.run_offline(upload.arguments.clone()).await;
            drop(upload);
            let _disconnected = reply.send(output);
        });
        let output = output.await.or(Err(Status::aborted("the machine stops")))?;
        let output = output.map_err(Status::failed_precondition)?;
        Ok(Response::new(CommandResponse { output }))
    }

    async fn recover(
        &self,
        request: Request<RecoverRequest>,
    ) -> Result<Response<CommandResponse>, Status> {
        let request = request.into_inner();
        let arguments = [
            Some("recover"),
            request.others_are_lost.then_some("--others-are-lost"),
            request.accept_data_loss.then_some("--accept-data-loss"),
        ];
        let arguments = arguments.into_iter().flatten().map(str::to_owned);
        let output = self.machine.run_offline(arguments.collect()).await;
        let output = output.map_err(Status::failed_precondition)?;
        Ok(Response::new(CommandResponse { output }))
    }

    async fn upgrade(
        &self,
        request: Request<Streaming<UpgradeRequest>>,
    ) -> Result<Response<UpgradeResponse>, Status> {
        self.receive_upgrade(request.into_inner()).await?;
        self.machine.start_action(MachineAction::Reboot);
        Ok(Response::new(UpgradeResponse {}))
    }

    async fn get_recovery_key(
        &self,
        _: Request<GetRecoveryKeyRequest>,
    ) -> Result<Response<RecoveryKey>, Status> {
        let key = encryption::recovery_key();
        let key = key.map_err(|e| Status::failed_precondition(error_chain(&e)))?;
        Ok(Response::new(RecoveryKey { key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let code = self.machine.status().setup_code;
        let key = unlock::recovery_key(request.get_ref(), code.as_ref());
        let key = key.map_err(Status::failed_precondition)?;
        let unlocked = encryption::unlock(&key).await;
        unlocked.map_err(|e| Status::failed_precondition(error_chain(&e)))?;
        self.machine.resume_boot();
        Ok(Response::new(UnlockResponse {}))
    }

    type DebugStream = ReceiverStream<Result<DebugResponse, Status>>;

    async fn debug(
        &self,
        request: Request<Streaming<DebugRequest>>,
    ) -> Result<Response<Self::DebugStream>, Status> {
        static RUNNING: Mutex<()> = Mutex::const_new(());
        let busy = |_| Status::failed_precondition("another debug container is running");
        let guard = RUNNING.try_lock().map_err(busy)?;
        let (responses, stream) = mpsc::channel(1);
        self.tasks.spawn_transient("debug container", async move {
            let exit_code = debug::run(request.into_inner(), &responses).await;
            drop(guard);
            let last = exit_code.map(|code| DebugResponse {
                exit_code: Some(code),
                ..DebugResponse::default()
            });
            let last = last.map_err(|e| Status::failed_precondition(error_chain(&e)));
            let _disconnected = responses.send(last).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn reboot(&self, _: Request<RebootRequest>) -> Result<Response<RebootResponse>, Status> {
        self.machine.start_action(MachineAction::Reboot);
        Ok(Response::new(RebootResponse {}))
    }

    async fn shutdown(
        &self,
        _: Request<ShutdownRequest>,
    ) -> Result<Response<ShutdownResponse>, Status> {
        self.machine.start_action(MachineAction::Shutdown);
        Ok(Response::new(ShutdownResponse {}))
    }

    async fn get_kept_data(
        &self,
        _: Request<GetKeptDataRequest>,
    ) -> Result<Response<KeptData>, Status> {
        let data = self.machine.kept_data().await;
        data.map(Response::new).map_err(Status::failed_precondition)
    }

    async fn reset(
        &self,
        request: Request<ResetRequest>,
    ) -> Result<Response<ResetResponse>, Status> {
        self.machine
            .start_action(MachineAction::Reset(request.into_inner()));
        Ok(Response::new(ResetResponse {}))
    }
}

#[cfg(test)]
mod tests;
