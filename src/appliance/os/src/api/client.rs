//! The gRPC client of the machine API, with which administrators manage a machine that runs the
//! node image (Kontiki's bootable OS).

use std::error::Error;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt, stream};
use kontiki_base::Architecture;
use kontiki_config::SecretString;
use kontiki_config::machine::InitConfig;
use kontiki_machine::boot_entry;
use kontiki_machine::release::{self, FileDigest, ReleaseError, ReleaseManifest};
use kontiki_pki::{Identity, MACHINE_API_DNS_NAME, MASTER_API_DNS_NAME, SetupCode};
use rustls::CertificateError;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Status};

use super::proto::machine_client::MachineClient as GrpcClient;
use super::proto::{
    ApplyConfigRequest, BootstrapRequest, DebugRequest, GetConfigRequest, GetKeptDataRequest,
    GetRecoveryKeyRequest, KeptData, LogsRequest, RebootRequest, Release, ShutdownRequest,
    StatusRequest, UpgradeRequest,
};
use super::{
    LogSource, MachineAction, PORT, RecoverRequest, RestoreRequest, StatusResponse, UpgradePart,
};

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the chunks of an upgrade.
const CHUNK_BYTES: usize = 1 << 20;
/// The parts of an upgrade, and their files.
const UPGRADE_PARTS: [(UpgradePart, &str); 2] = [
    (UpgradePart::Kernel, boot_entry::KERNEL_FILE),
    (UpgradePart::Root, boot_entry::ROOT_FILE),
];
/// The timeout of all calls except logs, installations, restores and upgrades.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A call of the machine API failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address is invalid.
    #[error("{0:?} is not the address of a machine; write it as 192.0.2.1 or 192.0.2.1:{PORT}")]
    Address(String),
    /// The machine cannot be reached, or its certificate is not of this cluster's CA.
    #[error(
        "cannot connect to the machine API of {address}. Check that the machine is on, that port {PORT} is open, and that its machine config has the `machineAPI` field of this cluster, or in maintenance mode that --code is right. Its console shows its status"
    )]
    Unreachable {
        /// The address.
        address: String,
        /// The cause.
        #[source]
        source: tonic::transport::Error,
    },
    /// The machine has the certificate of a worker.
    #[error(
        "{0} has no certificate of a master, so it gets no secrets of masters. To make it a master, install it again with master.yaml"
    )]
    NotMaster(String),
    /// A file of the image cannot be read.
    #[error("cannot read {}: it is part of a release, and of what `make image` writes", path.display())]
    Image {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The files of an image do not match its manifest.
    #[error(transparent)]
    Release(#[from] ReleaseError),
    /// There is no randomness for a token.
    #[error("cannot create a token")]
    Token(#[source] kontiki_pki::Error),
    /// The machine refused the call.
    #[error("{0}")]
    Refused(String),
    /// The call has ended without an answer of the machine, and may have taken effect.
    #[error("the connection has ended: {0}")]
    Interrupted(String),
}

impl ClientError {
    /// Whether the machine's certificate has expired.
    pub fn is_expired_certificate(&self) -> bool {
        use CertificateError::{Expired, ExpiredContext};
        matches!(
            self.certificate_error(),
            Some(Expired | ExpiredContext { .. })
        )
    }

    fn is_certificate_of_other_name(&self) -> bool {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        matches!(
            self.certificate_error(),
            Some(NotValidForName | NotValidForNameContext { .. })
        )
    }

    /// Why the handshake has refused the machine's certificate.
    fn certificate_error(&self) -> Option<&CertificateError> {
        let mut causes = std::iter::successors(self.source(), |&cause| cause.source());
        // The source of an `io::Error` skips the error that it wraps.
        match causes
            .find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())?
        {
            rustls::Error::InvalidCertificate(error) => Some(error),
            _ => None,
        }
    }
}

impl From<Status> for ClientError {
    fn from(status: Status) -> ClientError {
        let text = status.message().to_owned();
        ClientError::Refused(match status.code() {
            Code::Unknown | Code::Unavailable | Code::Cancelled => {
                return ClientError::Interrupted(text);
            }
            Code::FailedPrecondition | Code::NotFound | Code::PermissionDenied => text,
            code => format!("{code}: {text}"),
        })
    }
}

/// A connection to a machine.
#[derive(Clone, Debug)]
pub struct MachineClient(GrpcClient<Channel>);

impl MachineClient {
    /// Connects to a machine, given as `HOST` or `HOST:PORT`.
    ///
    /// # Errors
    /// The machine cannot be reached, or its certificate is not of this CA.
    pub async fn connect(
        machine: &str,
        ca_pem: &str,
        identity: &Identity,
    ) -> Result<MachineClient, ClientError> {
        MachineClient::connect_to_name(MACHINE_API_DNS_NAME, machine, ca_pem, identity).await
    }

    /// As [`MachineClient::connect`], for calls that send a master's secrets.
    ///
    /// # Errors
    /// The machine cannot be reached, or has no certificate of a master.
    pub async fn connect_to_master(
        machine: &str,
        ca_pem: &str,
        identity: &Identity,
    ) -> Result<MachineClient, ClientError> {
        let connected =
            MachineClient::connect_to_name(MASTER_API_DNS_NAME, machine, ca_pem, identity).await;
        match connected {
            Err(e) if e.is_certificate_of_other_name() => {
                Err(ClientError::NotMaster(machine.to_owned()))
            }
            other => other,
        }
    }

    async fn connect_to_name(
        name: &str,
        machine: &str,
        ca_pem: &str,
        identity: &Identity,
    ) -> Result<MachineClient, ClientError> {
        let has_port = machine.parse::<std::net::IpAddr>().is_err()
            && machine
                .rsplit_once(':')
                .is_some_and(|(_, p)| p.parse::<u16>().is_ok());
        let address = match machine.parse() {
            _ if has_port => machine.to_owned(),
            Ok(std::net::IpAddr::V6(ip)) => format!("[{ip}]:{PORT}"),
            _ => format!("{machine}:{PORT}"),
        };
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(ca_pem))
            .identity(tonic::transport::Identity::from_pem(
                &identity.cert_pem,
                &identity.key_pem,
            ))
            .domain_name(name);
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .map_err(|_| ClientError::Address(machine.to_owned()))?;
        let unreachable = |source| ClientError::Unreachable {
            address: address.clone(),
            source,
        };
        let channel = endpoint
            .tls_config(tls)
            .map_err(unreachable)?
            .connect_timeout(CONNECT_TIMEOUT)
            .connect()
            .await
            .map_err(unreachable)?;
        Ok(MachineClient(GrpcClient::new(channel)))
    }

    /// The status of the machine.
    ///
    /// # Errors
    /// The machine refused the call, or the connection failed. The same holds for all other calls.
    pub async fn status(&mut self) -> Result<StatusResponse, ClientError> {
        Ok(self
            .0
            .status(with_timeout(StatusRequest {}))
            .await?
            .into_inner())
    }

    /// The last lines of a log and, with `follow`, all later ones.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn logs(
        &mut self,
        source: LogSource,
        lines: u32,
        follow: bool,
    ) -> Result<impl Stream<Item = Result<String, ClientError>> + Unpin + use<>, ClientError> {
        let request = LogsRequest {
            source: source.into(),
            lines,
            follow,
        };
        let responses = self.0.logs(request).await?.into_inner();
        Ok(responses
            .map_ok(|response| response.text)
            .map_err(ClientError::from))
    }

    /// The machine config in use, as YAML with its secrets.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn config(&mut self) -> Result<String, ClientError> {
        let response = self.0.get_config(with_timeout(GetConfigRequest {})).await?;
        Ok(response.into_inner().document)
    }

    /// Applies another machine config, or only compares it with `dry_run`. Returns the changes, one
    /// per line.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn apply_config(
        &mut self,
        document: String,
        dry_run: bool,
    ) -> Result<String, ClientError> {
        let request = with_timeout(ApplyConfigRequest { document, dry_run });
        Ok(self.0.apply_config(request).await?.into_inner().changes)
    }

    /// Installs a machine that is in maintenance mode, and returns what was done.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn install(&mut self, request: super::InstallRequest) -> Result<String, ClientError> {
        Ok(self.0.install(request).await?.into_inner().message)
    }

    /// Bootstraps a new cluster on the machine. `init` has its CA, which is required, and its join
    /// tokens.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn bootstrap(&mut self, init: &InitConfig) -> Result<(), ClientError> {
        let version = self.status().await?.version;
        let request = bootstrap_request(init, &version).map_err(ClientError::Token)?;
        self.0.bootstrap(with_timeout(request)).await?;
        Ok(())
    }

    /// Restores a snapshot, and returns what was done. `chunks` is empty if `options` names one.
    ///
    /// # Errors
    /// See [`MachineClient::status`]. A snapshot that ends early is refused.
    pub async fn restore(
        &mut self,
        options: RestoreRequest,
        chunks: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<String, ClientError> {
        let requests = chunks.flat_map(|chunk| {
            let parts = chunk.chunks(CHUNK_BYTES).map(|data| RestoreRequest {
                data: data.to_vec(),
                ..RestoreRequest::default()
            });
            stream::iter(parts.collect::<Vec<_>>())
        });
        let call = self.0.restore(stream::iter([options]).chain(requests));
        Ok(call.await?.into_inner().output)
    }

    /// Recovers from a lost quorum, and returns what was done.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn recover(&mut self, request: RecoverRequest) -> Result<String, ClientError> {
        Ok(self.0.recover(request).await?.into_inner().output)
    }

    /// The directory of a release that has the files for the machine's architecture.
    async fn release_dir(&mut self, release: &Path) -> Result<PathBuf, ClientError> {
        if release::directories(release) == [release] {
            return Ok(release.to_owned());
        }
        let architecture = self.status().await?.architecture.parse::<Architecture>();
        let architecture = architecture.map_err(|e| ClientError::Refused(e.to_string()))?;
        Ok(release.join(architecture.name()))
    }

    /// Upgrades the machine to the version in an image directory. The machine reboots, and returns
    /// to its previous version if the node does not become ready.
    ///
    /// # Errors
    /// The image cannot be read or is damaged; see also [`MachineClient::status`].
    pub async fn upgrade(
        &mut self,
        image: &Path,
        allow_downgrade: bool,
    ) -> Result<(), ClientError> {
        let image = &self.release_dir(image).await?;
        let dir = image.to_owned();
        let release = tokio::task::spawn_blocking(move || read_release(&dir, allow_downgrade));
        let first = UpgradeRequest {
            release: Some(release.await.expect("reading files does not panic")?),
            ..UpgradeRequest::default()
        };
        let (sender, chunks) = mpsc::channel(1);
        sender.try_send(first).expect("the channel is empty");
        let read = async move {
            for (part, name) in UPGRADE_PARTS {
                let path = image.join(name);
                let sent = send_file(part, &path, &sender).await;
                sent.map_err(|source| ClientError::Image { path, source })?;
            }
            Ok(())
        };
        let call = self.0.upgrade(ReceiverStream::new(chunks));
        // A machine that refuses the upgrade stops reading, which also ends the upload. If a file
        // cannot be read, the machine only sees an incomplete upload, so the error of the file
        // comes first.
        let (read, response) = tokio::join!(read, call);
        read.and(response.map(drop).map_err(ClientError::from))
    }

    /// The key that opens the machine's encrypted disks.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn recovery_key(&mut self) -> Result<String, ClientError> {
        let request = with_timeout(GetRecoveryKeyRequest {});
        Ok(self.0.get_recovery_key(request).await?.into_inner().key)
    }

    /// Opens the state disk of a machine whose TPM does not. Only the machine with this code
    /// on its console can read the key.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn unlock(&mut self, key: &str, code: &SetupCode) -> Result<(), ClientError> {
        let request = super::unlock::request(key, code);
        let request = request.map_err(|e| ClientError::Refused(e.to_string()))?;
        self.0.unlock(request).await?;
        Ok(())
    }

    /// Runs a container from an image archive, and returns its exit code. `output` receives its
    /// standard output and its standard error.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn debug(
        &mut self,
        archive: tokio::fs::File,
        command: Vec<String>,
        input: impl AsyncRead + Send + Unpin + 'static,
        mut output: [&mut dyn Write; 2],
    ) -> Result<i32, ClientError> {
        let start = DebugRequest {
            start: true,
            command,
            data: Vec::new(),
        };
        let requests = debug_chunks(archive).chain(stream::iter([start]));
        let call = self.0.debug(requests.chain(debug_chunks(input)));
        let mut responses = call.await?.into_inner();
        while let Some(response) = responses.message().await? {
            for (to, data) in output.iter_mut().zip([&response.stdout, &response.stderr]) {
                let written = to.write_all(data).and_then(|()| to.flush());
                written.map_err(|e| ClientError::Refused(e.to_string()))?;
            }
            if let Some(code) = response.exit_code {
                return Ok(code);
            }
        }
        Err(ClientError::Refused(
            "the machine has ended the call".into(),
        ))
    }

    /// What a reset keeps unless it is told to delete it; `None` from release 0.2, whose reset
    /// deletes all of it.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn kept_data(&mut self) -> Result<Option<KeptData>, ClientError> {
        match self
            .0
            .get_kept_data(with_timeout(GetKeptDataRequest {}))
            .await
        {
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            answer => Ok(Some(answer?.into_inner())),
        }
    }

    /// Starts an action on the machine. The call returns before the action takes effect.
    ///
    /// # Errors
    /// See [`MachineClient::status`].
    pub async fn start_action(&mut self, action: MachineAction) -> Result<(), ClientError> {
        match action {
            MachineAction::Reboot => drop(self.0.reboot(with_timeout(RebootRequest {})).await?),
            MachineAction::Shutdown => {
                drop(self.0.shutdown(with_timeout(ShutdownRequest {})).await?);
            }
            MachineAction::Reset(request) => drop(self.0.reset(with_timeout(request)).await?),
        }
        Ok(())
    }
}

/// Reads the signed manifest of an image. The machine checks the files as well, but only after it
/// has overwritten its previous version with them.
fn read_release(image: &Path, allow_downgrade: bool) -> Result<Release, ClientError> {
    let unreadable = |path: PathBuf| move |source| ClientError::Image { path, source };
    let read = |name| std::fs::read(image.join(name)).map_err(unreadable(image.join(name)));
    let manifest = read(release::MANIFEST_FILE)?;
    let signature = String::from_utf8_lossy(&read(release::SIGNATURE_FILE)?).into_owned();
    let listed = ReleaseManifest::parse_unverified(&manifest)?;
    for (_, name) in UPGRADE_PARTS {
        let digest = std::fs::File::open(image.join(name)).and_then(FileDigest::read);
        if digest.map_err(unreadable(image.join(name)))? != *listed.file(name)? {
            return Err(ReleaseError::Damaged(name.to_owned()).into());
        }
    }
    Ok(Release {
        manifest,
        signature,
        allow_downgrade,
    })
}

/// Sends a file in chunks. Returns early when the receiver is closed.
async fn send_file(
    part: UpgradePart,
    path: &Path,
    to: &mpsc::Sender<UpgradeRequest>,
) -> io::Result<()> {
    let mut file = tokio::fs::File::open(path).await?;
    loop {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        let mut chunk = (&mut file).take(CHUNK_BYTES as u64);
        if chunk.read_to_end(&mut data).await? == 0 {
            return Ok(());
        }
        let request = UpgradeRequest {
            part: part.into(),
            data,
            release: None,
        };
        if to.send(request).await.is_err() {
            return Ok(());
        }
    }
}

/// An error of the reader counts as its end.
fn debug_chunks(reader: impl AsyncRead + Send + Unpin) -> impl Stream<Item = DebugRequest> + Send {
    stream::unfold(reader, |mut reader| async move {
        let mut request = DebugRequest::default();
        request.data.reserve(CHUNK_BYTES);
        let bytes = reader.read_buf(&mut request.data).await.ok()?;
        (bytes > 0).then_some((request, reader))
    })
}

fn with_timeout<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

/// The request for a machine of this version. One of 0.2 does not start with an empty token, so it
/// gets a random one, which is kept nowhere else.
pub(super) fn bootstrap_request(
    init: &InitConfig,
    version: &str,
) -> Result<BootstrapRequest, kontiki_pki::Error> {
    let token = |token: &Option<SecretString>| match token {
        Some(token) => Ok(token.expose().to_owned()),
        None if version.starts_with("0.2.") => {
            kontiki_pki::BootstrapToken::random().map(|token| token.text())
        }
        None => Ok(String::new()),
    };
    let ca = init.ca.as_ref();
    Ok(BootstrapRequest {
        ca_certificate: ca.map_or("", |c| &c.certificate).to_owned(),
        ca_key: ca.map_or("", |c| c.key.expose()).to_owned(),
        master_token: token(&init.master_token)?,
        worker_token: token(&init.worker_token)?,
    })
}
