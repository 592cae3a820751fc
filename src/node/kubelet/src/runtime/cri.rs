//! The client of the container runtime: CRI v1 over its unix socket.

use std::collections::HashMap;
use std::error::Error as _;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::Metrics;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::metrics::RuntimeMetrics;

crate::generated::generated_module! {
    /// The generated messages of CRI.
    pub mod v1 = "runtime.v1";
}

crate::generated::generated_module! {
    /// The generated messages of containerd's events.
    pub(crate) mod containerd = "containerd.services.events.v1";
}

crate::generated::generated_module! {
    /// The generated messages of containerd's snapshots.
    pub(crate) mod snapshots = "containerd.services.snapshots.v1";
}

crate::generated::generated_module! {
    /// The generated messages of containerd's content store.
    pub(crate) mod content = "containerd.services.content.v1";
}

pub mod events;
pub mod held_connection;
// Exposes the layers of an image as host directories, through read-only containerd snapshots.
mod image_view;
mod pull;

use held_connection::HeldConnections;
use v1::image_service_client::ImageServiceClient;
use v1::runtime_service_client::RuntimeServiceClient;

/// The timeout of calls that start or stop a sandbox or container.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// A failed call to the container runtime.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The runtime is not reachable, or the connection has ended before the response.
    #[error("{call}: {message}")]
    Disconnected {
        /// The call.
        call: &'static str,
        /// The transport's message.
        message: String,
    },
    /// The runtime returned an error.
    #[error("{call}: {message}")]
    Failed {
        /// The call.
        call: &'static str,
        /// The runtime's message.
        message: String,
        /// The gRPC status code.
        code: Code,
    },
    /// The runtime did not respond in time.
    #[error("{call}: no response in time")]
    Timeout {
        /// The call.
        call: &'static str,
    },
    /// The response lacks a required part.
    #[error("{call}: the response has no {part}")]
    Incomplete {
        /// The call.
        call: &'static str,
        /// The missing part.
        part: &'static str,
    },
}

impl RuntimeError {
    /// The runtime's own message, if it has returned one.
    pub fn message(&self) -> &str {
        match self {
            RuntimeError::Failed { message, .. } | RuntimeError::Disconnected { message, .. } => {
                message
            }
            _ => "",
        }
    }

    /// The runtime's own message, or else the whole error.
    pub fn cause(&self) -> String {
        match self.message() {
            "" => self.to_string(),
            message => message.to_owned(),
        }
    }

    /// Formats the error as Go's gRPC client does, which is the form in upstream's events and
    /// statuses.
    pub fn to_go_grpc_message(&self) -> String {
        match self {
            RuntimeError::Failed { message, code, .. } => {
                format!("rpc error: code = {code:?} desc = {message}")
            }
            RuntimeError::Disconnected { message, .. } => {
                format!("rpc error: code = Unavailable desc = {message}")
            }
            RuntimeError::Timeout { .. } => {
                "rpc error: code = DeadlineExceeded desc = context deadline exceeded".to_owned()
            }
            RuntimeError::Incomplete { .. } => self.to_string(),
        }
    }

    fn has_code(&self, expected: Code) -> bool {
        matches!(self, RuntimeError::Failed { code, .. } if *code == expected)
    }

    /// Whether the call got no response, because the runtime has ended or is not reachable.
    pub fn is_disconnected(&self) -> bool {
        matches!(self, RuntimeError::Disconnected { .. })
    }

    /// Whether the runtime does not have the object.
    pub fn is_not_found(&self) -> bool {
        self.has_code(Code::NotFound)
    }

    /// Whether the runtime does not implement the call.
    pub fn is_unimplemented(&self) -> bool {
        self.has_code(Code::Unimplemented)
    }

    /// Whether the call, or the command of an exec, timed out.
    pub fn is_timeout(&self) -> bool {
        self.has_code(Code::DeadlineExceeded) || matches!(self, RuntimeError::Timeout { .. })
    }
}

impl v1::ImageSpec {
    /// The image of this name or id.
    pub(crate) fn named(image: &str) -> v1::ImageSpec {
        v1::ImageSpec {
            image: image.to_owned(),
            ..v1::ImageSpec::default()
        }
    }
}

fn call_error(call: &'static str, status: &Status) -> RuntimeError {
    // A status that the runtime has sent has no source.
    if status.source().is_some() {
        let message = status.message().to_owned();
        return RuntimeError::Disconnected { call, message };
    }
    RuntimeError::Failed {
        call,
        message: status.message().to_owned(),
        code: status.code(),
    }
}

async fn with_timeout<T>(
    call: &'static str,
    timeout: Duration,
    response: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, RuntimeError> {
    match tokio::time::timeout(timeout, response).await {
        Ok(Ok(r)) => Ok(r.into_inner()),
        Ok(Err(s)) => Err(call_error(call, &s)),
        Err(_) => Err(RuntimeError::Timeout { call }),
    }
}

/// A client of the container runtime. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Runtime {
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
    content: content::content_client::ContentClient<Channel>,
    events: containerd::events_client::EventsClient<Channel>,
    snapshots: snapshots::snapshots_client::SnapshotsClient<Channel>,
    held_connections: Arc<HeldConnections>,
    metrics: RuntimeMetrics,
}

/// Defines the calls without special handling. The text after `as` is the call's name in upstream's
/// metrics.
macro_rules! calls {
    ($($(#[$doc:meta])* $client:ident $name:ident($request:ident) -> $response:ident as $operation:literal;)*) => {
        $($(#[$doc])*
        ///
        /// # Errors
        /// The call fails or times out.
        pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, RuntimeError> {
            // Boxed, because the large requests would be part of the futures of all callers.
            let mut client = self.$client.clone();
            let response = Box::pin(client.$name(request));
            self.call($operation, stringify!($request), CALL_TIMEOUT, response).await
        })*
    };
}

impl Runtime {
    /// Creates a client that connects on its first call, and reconnects when the connection is
    /// lost.
    ///
    /// # Panics
    /// If the path is not valid in a URI.
    pub fn new(socket: &Path) -> Runtime {
        let uri = format!("unix:{}", socket.display());
        let channel = Endpoint::from_shared(uri)
            .expect("a socket's path is a valid URI")
            .connect_timeout(CONNECT_TIMEOUT)
            .connect_lazy();
        Runtime {
            runtime: RuntimeServiceClient::new(channel.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            images: ImageServiceClient::new(channel.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            content: content::content_client::ContentClient::new(channel.clone()),
            events: containerd::events_client::EventsClient::new(channel.clone()),
            snapshots: snapshots::snapshots_client::SnapshotsClient::new(channel),
            held_connections: Arc::new(HeldConnections::new(socket)),
            metrics: RuntimeMetrics::new(&Metrics::default()),
        }
    }

    /// Counts and times the calls in this registry.
    pub(crate) fn with_metrics(mut self, metrics: &Metrics) -> Runtime {
        self.metrics = RuntimeMetrics::new(metrics);
        self
    }

    /// Waits for the response to a call of CRI. `operation` is its name in the metrics.
    async fn call<T>(
        &self,
        operation: &'static str,
        call: &'static str,
        timeout: Duration,
        response: Pin<Box<impl Future<Output = Result<Response<T>, Status>>>>,
    ) -> Result<T, RuntimeError> {
        let started = Instant::now();
        let result = with_timeout(call, timeout, response).await;
        self.metrics
            .observe(operation, started.elapsed(), result.is_err());
        result
    }

    calls! {
        /// The runtime's name and version.
        runtime version(VersionRequest) -> VersionResponse as "version";
        /// Whether the runtime and its network are ready.
        runtime status(StatusRequest) -> StatusResponse as "status";
        /// Creates and starts a sandbox.
        runtime run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse as "run_podsandbox";
        /// Stops a sandbox and releases its network.
        runtime stop_pod_sandbox(StopPodSandboxRequest)
            -> StopPodSandboxResponse as "stop_podsandbox";
        /// Removes a sandbox with its containers.
        runtime remove_pod_sandbox(RemovePodSandboxRequest)
            -> RemovePodSandboxResponse as "remove_podsandbox";
        /// The state and address of a sandbox.
        runtime pod_sandbox_status(PodSandboxStatusRequest)
            -> PodSandboxStatusResponse as "podsandbox_status";
        /// All sandboxes.
        runtime list_pod_sandbox(ListPodSandboxRequest)
            -> ListPodSandboxResponse as "list_podsandbox";
        /// Creates a container.
        runtime create_container(CreateContainerRequest)
            -> CreateContainerResponse as "create_container";
        /// Starts a container. The runtime cancels the start if this process dies.
        runtime start_container(StartContainerRequest)
            -> StartContainerResponse as "start_container";
        /// Removes a container.
        runtime remove_container(RemoveContainerRequest)
            -> RemoveContainerResponse as "remove_container";
        /// All containers.
        runtime list_containers(ListContainersRequest)
            -> ListContainersResponse as "list_containers";
        /// The state of a container.
        runtime container_status(ContainerStatusRequest)
            -> ContainerStatusResponse as "container_status";
        /// Changes the resources of a running container.
        runtime update_container_resources(UpdateContainerResourcesRequest)
            -> UpdateContainerResourcesResponse as "update_container";
        /// Reopens the log of a container after it was renamed.
        runtime reopen_container_log(ReopenContainerLogRequest)
            -> ReopenContainerLogResponse as "reopen_container_log";
        /// Returns the URL for one exec.
        runtime exec(ExecRequest) -> ExecResponse as "exec";
        /// Returns the URL for one attach.
        runtime attach(AttachRequest) -> AttachResponse as "attach";
        /// Returns the URL for one port-forward.
        runtime port_forward(PortForwardRequest) -> PortForwardResponse as "port_forward";
        /// The resource usage of all containers.
        runtime list_container_stats(ListContainerStatsRequest)
            -> ListContainerStatsResponse as "list_container_stats";
        /// All images.
        images list_images(ListImagesRequest) -> ListImagesResponse as "list_images";
        /// One image, if it exists.
        images image_status(ImageStatusRequest) -> ImageStatusResponse as "image_status";
        /// Removes an image.
        images remove_image(RemoveImageRequest) -> RemoveImageResponse as "remove_image";
        /// The usage of the images' file system.
        images image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse as "image_fs_info";
    }

    /// Starts a container. The start finishes even if this process dies.
    pub(crate) async fn start_container_on_held_connection(
        &self,
        request: v1::StartContainerRequest,
    ) -> Result<v1::StartContainerResponse, RuntimeError> {
        let connection = self.held_connections.get();
        let mut client = RuntimeServiceClient::new(connection.channel.clone());
        let response = Box::pin(client.start_container(request));
        self.call(
            "start_container",
            "StartContainerRequest",
            CALL_TIMEOUT,
            response,
        )
        .await
    }

    /// Stops a container, and kills it after the timeout in seconds.
    ///
    /// # Errors
    /// The call fails or times out.
    pub async fn stop_container(
        &self,
        container_id: String,
        timeout: i64,
    ) -> Result<(), RuntimeError> {
        // containerd converts this to nanoseconds, and kills at once if that overflows.
        let timeout = timeout.min(i32::MAX.into());
        let limit = CALL_TIMEOUT + Duration::from_secs(u64::try_from(timeout).unwrap_or(0));
        let request = v1::StopContainerRequest {
            container_id,
            timeout,
        };
        self.call(
            "stop_container",
            "StopContainerRequest",
            limit,
            Box::pin(self.runtime.clone().stop_container(request)),
        )
        .await
        .map(drop)
    }

    /// Runs a command in a container and waits for it to exit.
    ///
    /// # Errors
    /// The call fails or times out.
    pub async fn exec_sync(
        &self,
        container_id: &str,
        cmd: &[String],
        limit: Duration,
    ) -> Result<v1::ExecSyncResponse, RuntimeError> {
        let timeout = i64::try_from(limit.as_secs().max(1)).unwrap_or(i64::MAX);
        let request = v1::ExecSyncRequest {
            container_id: container_id.to_owned(),
            cmd: cmd.to_vec(),
            timeout,
        };
        self.call(
            "exec_sync",
            "ExecSyncRequest",
            limit + CONNECT_TIMEOUT,
            Box::pin(self.runtime.clone().exec_sync(request)),
        )
        .await
    }

    /// Returns a directory on the image file system; `None` if the runtime does not report one.
    pub async fn images_dir(&self) -> Option<PathBuf> {
        let info = self.image_fs_info(v1::ImageFsInfoRequest {}).await.ok()?;
        let first = info.image_filesystems.into_iter().next()?;
        Some(first.fs_id?.mountpoint.into())
    }

    /// The image of this name or id, if it exists.
    ///
    /// # Errors
    /// The call fails or times out.
    pub async fn image(&self, image: &str) -> Result<Option<v1::Image>, RuntimeError> {
        let request = v1::ImageStatusRequest {
            image: Some(v1::ImageSpec::named(image)),
            verbose: false,
        };
        Ok(self.image_status(request).await?.image)
    }

    pub(crate) async fn images(&self) -> Result<Vec<v1::Image>, RuntimeError> {
        let request = v1::ListImagesRequest::default();
        Ok(self.list_images(request).await?.images)
    }

    pub(crate) async fn containers(&self) -> Result<Vec<v1::Container>, RuntimeError> {
        let request = v1::ListContainersRequest::default();
        Ok(self.list_containers(request).await?.containers)
    }

    pub(crate) async fn sandboxes(&self) -> Result<Vec<v1::PodSandbox>, RuntimeError> {
        let request = v1::ListPodSandboxRequest::default();
        Ok(self.list_pod_sandbox(request).await?.items)
    }

    pub(crate) async fn containers_with_labels(
        &self,
        label_selector: HashMap<String, String>,
    ) -> Result<Vec<v1::Container>, RuntimeError> {
        let filter = Some(v1::ContainerFilter {
            label_selector,
            ..v1::ContainerFilter::default()
        });
        let request = v1::ListContainersRequest { filter };
        Ok(self.list_containers(request).await?.containers)
    }

    pub(crate) async fn sandboxes_with_labels(
        &self,
        label_selector: HashMap<String, String>,
    ) -> Result<Vec<v1::PodSandbox>, RuntimeError> {
        let filter = Some(v1::PodSandboxFilter {
            label_selector,
            ..v1::PodSandboxFilter::default()
        });
        let request = v1::ListPodSandboxRequest { filter };
        Ok(self.list_pod_sandbox(request).await?.items)
    }

    /// The status of a container; `None` if the runtime does not have it.
    pub(crate) async fn container(
        &self,
        id: &str,
    ) -> Result<Option<v1::ContainerStatus>, RuntimeError> {
        let request = v1::ContainerStatusRequest {
            container_id: id.to_owned(),
            verbose: false,
        };
        match self.container_status(request).await {
            Err(e) if e.is_not_found() => Ok(None),
            response => Ok(response?.status),
        }
    }

    /// Stops a sandbox and releases its network.
    pub(crate) async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let pod_sandbox_id = id.to_owned();
        let request = v1::StopPodSandboxRequest { pod_sandbox_id };
        self.stop_pod_sandbox(request).await.map(drop)
    }
}
