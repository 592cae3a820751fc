//! [`CsiDriverClient`]: the gRPC client of a CSI driver's node service.

use std::path::PathBuf;
use std::time::Duration;

use tonic::{Code, Status};

use super::v1;
use crate::plugin_watcher::{call_with_timeout, connect};
use v1::node_client::NodeClient;
use v1::node_service_capability::{Rpc, Type, rpc};

/// The timeout of one call (upstream's `csiTimeout`).
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout of read-only calls.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A failed call to a CSI driver.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DriverError {
    /// No such driver has registered.
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NotRegistered(String),
    /// The driver returned an error, did not respond in time, or is not reachable.
    #[error("rpc error: code = {code:?} desc = {message}")]
    Failed {
        /// The gRPC status code.
        code: Code,
        /// The driver's message.
        message: String,
    },
}

impl DriverError {
    /// Whether the driver has certainly ended the operation (upstream's `isFinalError`).
    pub(in crate::volumes) fn has_operation_certainly_ended(&self) -> bool {
        match self {
            DriverError::NotRegistered(_) => true,
            DriverError::Failed { code, .. } => !matches!(
                code,
                Code::Cancelled
                    | Code::DeadlineExceeded
                    | Code::Unavailable
                    | Code::ResourceExhausted
                    | Code::Aborted
            ),
        }
    }
}

impl From<Status> for DriverError {
    fn from(status: Status) -> DriverError {
        DriverError::Failed {
            code: status.code(),
            message: status.message().to_owned(),
        }
    }
}

/// The capabilities of a driver's node service.
#[derive(Clone, Debug, Default)]
pub(super) struct CsiNodeCapabilities(Vec<rpc::Type>);

impl CsiNodeCapabilities {
    pub(super) fn has(&self, capability: rpc::Type) -> bool {
        self.0.contains(&capability)
    }
}

/// A registered driver. Each call has a connection of its own, so that a restarted driver is
/// reached at once.
#[derive(Clone, Debug)]
pub(super) struct CsiDriverClient {
    pub(super) socket: PathBuf,
}

macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident within $timeout:ident;)*) => {
        $($(#[$doc])*
        ///
        /// # Errors
        /// The call fails or times out.
        pub(super) async fn $name(&self, request: v1::$request) -> Result<v1::$response, DriverError> {
            call_with_timeout($timeout, async {
                NodeClient::new(connect(&self.socket).await?).$name(request).await
            })
            .await
            .map_err(DriverError::from)
        })*
    };
}

impl CsiDriverClient {
    calls! {
        /// Mounts a volume for all pods of the node.
        node_stage_volume(NodeStageVolumeRequest) -> NodeStageVolumeResponse within CALL_TIMEOUT;
        /// Undoes `NodeStageVolume`.
        node_unstage_volume(NodeUnstageVolumeRequest) -> NodeUnstageVolumeResponse within CALL_TIMEOUT;
        /// Mounts a volume for one pod.
        node_publish_volume(NodePublishVolumeRequest) -> NodePublishVolumeResponse within CALL_TIMEOUT;
        /// Undoes `NodePublishVolume`.
        node_unpublish_volume(NodeUnpublishVolumeRequest) -> NodeUnpublishVolumeResponse within CALL_TIMEOUT;
        /// Grows the file system of a volume.
        node_expand_volume(NodeExpandVolumeRequest) -> NodeExpandVolumeResponse within CALL_TIMEOUT;
        /// The usage of a volume.
        node_get_volume_stats(NodeGetVolumeStatsRequest) -> NodeGetVolumeStatsResponse within READ_TIMEOUT;
        /// Returns the driver's ID and topology for this node.
        node_get_info(NodeGetInfoRequest) -> NodeGetInfoResponse within READ_TIMEOUT;
        /// Returns the capabilities of the node service.
        node_get_capabilities(NodeGetCapabilitiesRequest) -> NodeGetCapabilitiesResponse within READ_TIMEOUT;
    }

    /// Returns the capabilities of the node service.
    ///
    /// # Errors
    /// The call fails or times out.
    pub(super) async fn capabilities(&self) -> Result<CsiNodeCapabilities, DriverError> {
        let request = v1::NodeGetCapabilitiesRequest {};
        let all = self.node_get_capabilities(request).await?.capabilities;
        let types = all.into_iter().filter_map(|c| match c.r#type? {
            Type::Rpc(Rpc { r#type }) => rpc::Type::try_from(r#type).ok(),
        });
        Ok(CsiNodeCapabilities(types.collect()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_call_during_which_the_driver_dies_may_have_had_its_effect() {
        const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("csi.sock");
        let listener = tokio::net::UnixListener::bind(&socket).expect("bound");
        let driver = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.write_all(&EMPTY_SETTINGS).await.expect("sent");
            let mut received = Vec::new();
            while !received.ends_with(b"the-volume") {
                received.push(stream.read_u8().await.expect("a request"));
            }
        };
        let request = v1::NodeStageVolumeRequest {
            volume_id: "the-volume".into(),
            ..Default::default()
        };
        let client = CsiDriverClient { socket };
        let ((), staged) = tokio::join!(driver, client.node_stage_volume(request));
        let error = staged.expect_err("there is no answer");
        assert!(!error.has_operation_certainly_ended(), "{error}");
    }
}
