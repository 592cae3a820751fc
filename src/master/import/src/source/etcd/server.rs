//! Gets a snapshot from a running etcd.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use http::uri::PathAndQuery;
use kontiki_http::Connector;
use kontiki_pki::Identity;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::Endpoint;
use tower_service::Service;

use super::messages::{Empty, SnapshotResponse};
use super::snapshot;
use crate::contents::Contents;
use crate::error::{ImportError, ReadError, Result, io_error};
use crate::scratch::ScratchImage;
use crate::source::bolt::Image;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const SNAPSHOT_CALL: &str = "/etcdserverpb.Maintenance/Snapshot";
/// How long the server may take to answer, and to send each piece.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A running etcd, and a client certificate for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdServer {
    /// `https://HOST:PORT`.
    pub url: String,
    /// The CA of the server's certificate.
    pub ca_file: PathBuf,
    /// The client's certificate.
    pub cert_file: PathBuf,
    /// The client's key.
    pub key_file: PathBuf,
}

pub(in crate::source) fn read(
    server: &EtcdServer,
    scratch_dir: &Path,
    contents: &mut Contents,
) -> Result<(), ReadError> {
    let mut image = ScratchImage::create(scratch_dir)?;
    let download = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let runtime = runtime.map_err(|error| server.error(error.into()))?;
        runtime.block_on(server.download(&mut image))
    };
    // The caller's thread may belong to another runtime.
    let downloaded = std::thread::scope(|threads| threads.spawn(download).join());
    downloaded.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    contents.facts.is_in_use = true;
    snapshot::read_image(&Image::Scratch(image.into()), contents)
}

impl EtcdServer {
    async fn download(&self, image: &mut ScratchImage) -> Result<()> {
        let read = |path: &Path| std::fs::read_to_string(path).map_err(io_error("read", path));
        let identity = Identity {
            cert_pem: read(&self.cert_file)?,
            key_pem: read(&self.key_file)?,
        };
        let tls = kontiki_pki::tls::client(&read(&self.ca_file)?, Some(&identity), &["h2"]);
        let connector = Connector::direct(Arc::new(tls.map_err(|e| self.error(e.into()))?));
        let mut pieces = self.in_time(self.call(connector)).await?;
        while let Some(piece) = self.in_time(pieces.message()).await? {
            image.append(&piece.blob)?;
        }
        Ok(())
    }

    async fn call(&self, connector: Connector) -> Result<Streaming<SnapshotResponse>, BoxError> {
        let url: Uri = self.url.parse()?;
        // With the scheme `https`, tonic would start TLS itself.
        let endpoint = Endpoint::from_static("http://etcd").origin(url.clone());
        let connector = UrlConnector { connector, url };
        let mut client =
            tonic::client::Grpc::new(endpoint.connect_with_connector(connector).await?);
        client.ready().await?;
        let path = PathAndQuery::from_static(SNAPSHOT_CALL);
        let codec = tonic_prost::ProstCodec::default();
        let response = client.server_streaming(tonic::Request::new(Empty {}), path, codec);
        Ok(response.await?.into_inner())
    }

    async fn in_time<T, E: Into<BoxError>>(
        &self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T> {
        let result = timeout(STALL_TIMEOUT, Box::pin(step)).await;
        let result = result.map_err(|elapsed| self.error(elapsed.into()))?;
        result.map_err(|error| self.error(error.into()))
    }

    fn error(&self, source: BoxError) -> ImportError {
        let url = self.url.clone();
        ImportError::EtcdServer { url, source }
    }
}

/// Connects to one URL, whichever it is asked for.
struct UrlConnector {
    connector: Connector,
    url: Uri,
}

impl Service<Uri> for UrlConnector {
    type Response = <Connector as Service<Uri>>::Response;
    type Error = <Connector as Service<Uri>>::Error;
    type Future = <Connector as Service<Uri>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.connector.poll_ready(context)
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        self.connector.call(self.url.clone())
    }
}
