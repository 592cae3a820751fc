//! [`FakeRuntime`]: an in-memory container runtime that serves CRI and containerd's API on a Unix
//! socket, for tests.
//!
//! A container with the command `exit CODE` exits as soon as it is started; other containers run
//! until they are stopped. As in containerd, an event is sent before the list calls show the
//! change, names are reserved, and a container starts only once and in a ready sandbox.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::stream::{StreamExt, unfold};
use jiff::Timestamp;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::broadcast;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Request, Response, Status};

use crate::runtime::cri::{containerd, snapshots, v1};

// Test helpers that crash containers and sandboxes, and list the runtime's contents.
#[cfg(test)]
pub(crate) mod crashes;

/// The generated servers.
mod servers {
    crate::generated::generated_module! { pub(crate) mod cri = "servers/runtime.v1"; }
    crate::generated::generated_module! { pub(crate) mod events = "servers/containerd.services.events.v1"; }
    crate::generated::generated_module! { pub(crate) mod snapshots = "servers/containerd.services.snapshots.v1"; }
}

use servers::cri::image_service_server::{ImageService, ImageServiceServer};
use servers::cri::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use servers::events::events_server::{Events, EventsServer};
use servers::snapshots::snapshots_server::{Snapshots, SnapshotsServer};

/// The number of relists (unfiltered `ListContainers` calls) that still show a container as running
/// after its exit event.
const RELISTS_BEFORE_EXIT: u32 = 3;

struct Container {
    sandbox_id: String,
    config: v1::ContainerConfig,
    status: v1::ContainerStatus,
    /// The exit code, and the number of relists that do not show the exit yet.
    pending_exit: Option<(i32, u32)>,
}

impl Container {
    /// Records a failed start as containerd does, and returns the error of the call.
    fn fail_start(&mut self, message: &str) -> Status {
        self.status.set_state(v1::ContainerState::ContainerExited);
        self.status.exit_code = 128;
        self.status.reason = "StartError".into();
        self.status.message = message.into();
        self.status.finished_at = now();
        Status::unknown(message)
    }
}

#[derive(Default)]
struct RuntimeState {
    serial: u32,
    /// The response to `Status`.
    status: v1::StatusResponse,
    containerd_version: Option<String>,
    /// The runtime handlers (from RuntimeClasses) of all created sandboxes.
    handlers: Vec<String>,
    /// The resources of `UpdateContainerResources` calls.
    updates: Vec<v1::LinuxContainerResources>,
    /// The labels of containerd's read-only snapshots ("views") by key. The kubelet creates them
    /// for image volumes.
    views: BTreeMap<String, HashMap<String, String>>,
    /// Sandboxes with their address.
    sandboxes: BTreeMap<String, (v1::PodSandbox, Ipv4Addr)>,
    containers: BTreeMap<String, Container>,
    /// The response to `ListImages`.
    images: Vec<v1::Image>,
    /// Whether the next `StartContainer` never returns.
    suspends_next_start: bool,
    /// The container of that call.
    suspended_start: Option<String>,
    /// A container whose start fails because of what an earlier call has left.
    half_started: Option<String>,
}

/// The fake runtime. Clones share its state.
#[derive(Clone)]
pub(crate) struct FakeRuntime {
    /// The network of the pods, with a prefix length of 24.
    pod_subnet: Ipv4Addr,
    state: Arc<Mutex<RuntimeState>>,
    events: broadcast::Sender<containerd::Envelope>,
}

fn now() -> i64 {
    i64::try_from(Timestamp::now().as_nanosecond()).expect("in range")
}

fn matches(labels: &HashMap<String, String>, selector: &HashMap<String, String>) -> bool {
    selector.iter().all(|(k, v)| labels.get(k) == Some(v))
}

/// Returns the first address from `.2` on that no sandbox uses.
fn free_address(
    pod_subnet: Ipv4Addr,
    sandboxes: &BTreeMap<String, (v1::PodSandbox, Ipv4Addr)>,
) -> Ipv4Addr {
    let used: BTreeSet<Ipv4Addr> = sandboxes.values().map(|(_, address)| *address).collect();
    let mut all = (2..=u8::MAX).map(|last| {
        let [a, b, c, _] = pod_subnet.octets();
        Ipv4Addr::new(a, b, c, last)
    });
    all.find(|address| !used.contains(address))
        .unwrap_or(pod_subnet)
}

fn or_not_found<T>(entry: Option<T>) -> Result<T, Status> {
    entry.ok_or_else(|| Status::not_found("no such sandbox or container"))
}

impl FakeRuntime {
    /// Serves an empty runtime on a socket until the async runtime stops. The addresses of pods are
    /// in `pods`/24.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub(crate) fn serve(socket: &Path, pods: Ipv4Addr) -> std::io::Result<FakeRuntime> {
        let runtime = FakeRuntime::new(pods);
        let listener = tokio::net::UnixListener::bind(socket)?;
        let incoming = unfold(listener, async |l| {
            let accepted = l.accept().await.map(|(stream, _)| stream);
            Some((accepted, l))
        });
        let server = tonic::transport::Server::builder();
        tokio::spawn(server.serve_with_incoming(runtime.services(), incoming.boxed()));
        Ok(runtime)
    }

    /// An empty runtime that is not served yet.
    pub(crate) fn new(pods: Ipv4Addr) -> FakeRuntime {
        FakeRuntime {
            pod_subnet: pods,
            state: Arc::default(),
            events: broadcast::Sender::new(1024),
        }
    }

    /// The services of its socket.
    pub(crate) fn services(&self) -> FakeRuntimeServices {
        FakeRuntimeServices {
            runtime: RuntimeServiceServer::new(self.clone()),
            images: ImageServiceServer::new(self.clone()),
            events: EventsServer::new(self.clone()),
            snapshots: SnapshotsServer::new(self.clone()),
        }
    }

    /// The configurations of all containers, the oldest first.
    pub(crate) fn container_configs(&self) -> Vec<v1::ContainerConfig> {
        let state = self.state.lock();
        state
            .containers
            .values()
            .map(|c| c.config.clone())
            .collect()
    }

    /// Reports to be this version of containerd from now on.
    pub(crate) fn report_containerd_version(&self, version: &str) {
        self.state.lock().containerd_version = Some(version.to_owned());
    }

    /// Reports the features of containerd 2 from now on. By default the runtime reports no
    /// features, like containerd 1.
    pub(crate) fn report_containerd_2_features(&self) {
        let status = &mut self.state.lock().status;
        status.runtime_handlers = vec![v1::RuntimeHandler {
            name: String::new(),
            features: Some(v1::RuntimeHandlerFeatures {
                recursive_read_only_mounts: true,
                user_namespaces: true,
            }),
        }];
        status.features = Some(v1::RuntimeFeatures {
            supplemental_groups_policy: true,
        });
    }

    /// Lists these images from now on.
    #[cfg(test)]
    pub(crate) fn set_images(&self, images: Vec<v1::Image>) {
        self.state.lock().images = images;
    }

    /// The handlers of all created sandboxes.
    pub(crate) fn sandbox_runtime_handlers(&self) -> Vec<String> {
        self.state.lock().handlers.clone()
    }

    /// The resources of all `UpdateContainerResources` calls.
    pub(crate) fn resource_updates(&self) -> Vec<v1::LinuxContainerResources> {
        self.state.lock().updates.clone()
    }

    /// The number of snapshot views.
    pub(crate) fn image_volume_snapshot_count(&self) -> usize {
        self.state.lock().views.len()
    }

    fn send(&self, topic: &str, body: &impl Message) {
        // Sending fails if there are no subscribers, which is harmless.
        let _ = self.events.send(containerd::Envelope {
            namespace: "k8s.io".into(),
            topic: topic.into(),
            event: Some(containerd::Any {
                type_url: String::new(),
                value: body.encode_to_vec(),
            }),
        });
    }

    fn send_exit_event(&self, id: &str) {
        let (container_id, id) = (id.to_owned(), id.to_owned());
        self.send("/tasks/exit", &containerd::TaskExit { container_id, id });
    }

    fn send_change(&self, topic: &str, id: &str) {
        let container_id = id.to_owned();
        self.send(topic, &containerd::ContainerEvent { container_id });
    }
}

impl RuntimeState {
    fn next_id(&mut self, kind: &str) -> String {
        self.serial += 1;
        format!("{kind}{:04}", self.serial)
    }

    fn check_ready(&self, sandbox_id: &str) -> Result<(), Status> {
        let (sandbox, _) = or_not_found(self.sandboxes.get(sandbox_id))?;
        if sandbox.state() != v1::PodSandboxState::SandboxReady {
            return Err(Status::unknown("the sandbox is not running"));
        }
        Ok(())
    }

    /// Stops a sandbox and kills its containers.
    fn stop_sandbox(&mut self, id: &str) -> Result<(), Status> {
        let (sandbox, _) = or_not_found(self.sandboxes.get_mut(id))?;
        sandbox.set_state(v1::PodSandboxState::SandboxNotready);
        for c in self.containers.values_mut().filter(|c| c.sandbox_id == id) {
            // 137 is the exit code after SIGKILL.
            let code = c.pending_exit.map_or(137, |(code, _)| code);
            c.pending_exit = Some((code, 0));
        }
        self.advance_pending_exits();
        Ok(())
    }

    /// Counts a relist for the containers that have exited.
    fn advance_pending_exits(&mut self) {
        for c in self.containers.values_mut() {
            match &mut c.pending_exit {
                Some((code, 0)) if c.status.state() == v1::ContainerState::ContainerRunning => {
                    c.status.exit_code = *code;
                    c.status.finished_at = now();
                    c.status.set_state(v1::ContainerState::ContainerExited);
                }
                Some((_, lists)) => *lists = lists.saturating_sub(1),
                None => {}
            }
        }
    }
}

#[tonic::async_trait]
impl RuntimeService for FakeRuntime {
    async fn run_pod_sandbox(
        &self,
        request: Request<v1::RunPodSandboxRequest>,
    ) -> Result<Response<v1::RunPodSandboxResponse>, Status> {
        let request = request.into_inner();
        let config = request.config.unwrap_or_default();
        let mut state = self.state.lock();
        if state
            .sandboxes
            .values()
            .any(|(other, _)| other.metadata == config.metadata)
        {
            return Err(Status::unknown("failed to reserve sandbox name"));
        }
        state.handlers.push(request.runtime_handler);
        let id = state.next_id("sandbox");
        let sandbox = v1::PodSandbox {
            id: id.clone(),
            metadata: config.metadata,
            state: v1::PodSandboxState::SandboxReady.into(),
            created_at: now(),
            labels: config.labels,
        };
        self.send_change("/containers/create", &id);
        let address = free_address(self.pod_subnet, &state.sandboxes);
        state.sandboxes.insert(id.clone(), (sandbox, address));
        Ok(Response::new(v1::RunPodSandboxResponse {
            pod_sandbox_id: id,
        }))
    }

    async fn stop_pod_sandbox(
        &self,
        request: Request<v1::StopPodSandboxRequest>,
    ) -> Result<Response<v1::StopPodSandboxResponse>, Status> {
        let id = request.into_inner().pod_sandbox_id;
        self.send_exit_event(&id);
        self.state.lock().stop_sandbox(&id)?;
        Ok(Response::new(v1::StopPodSandboxResponse {}))
    }

    async fn remove_pod_sandbox(
        &self,
        request: Request<v1::RemovePodSandboxRequest>,
    ) -> Result<Response<v1::RemovePodSandboxResponse>, Status> {
        let id = request.into_inner().pod_sandbox_id;
        self.send_change("/containers/delete", &id);
        let mut state = self.state.lock();
        state.sandboxes.remove(&id);
        state.containers.retain(|_, c| c.sandbox_id != id);
        Ok(Response::new(v1::RemovePodSandboxResponse {}))
    }

    async fn pod_sandbox_status(
        &self,
        request: Request<v1::PodSandboxStatusRequest>,
    ) -> Result<Response<v1::PodSandboxStatusResponse>, Status> {
        let state = self.state.lock();
        let (sandbox, address) =
            or_not_found(state.sandboxes.get(&request.into_inner().pod_sandbox_id))?;
        let network = v1::PodSandboxNetworkStatus {
            ip: address.to_string(),
            additional_ips: Vec::new(),
        };
        let status = v1::PodSandboxStatus {
            id: sandbox.id.clone(),
            metadata: sandbox.metadata.clone(),
            state: sandbox.state,
            created_at: sandbox.created_at,
            network: Some(network),
        };
        Ok(Response::new(v1::PodSandboxStatusResponse {
            status: Some(status),
        }))
    }

    async fn list_pod_sandbox(
        &self,
        request: Request<v1::ListPodSandboxRequest>,
    ) -> Result<Response<v1::ListPodSandboxResponse>, Status> {
        let selector = request.into_inner().filter.unwrap_or_default();
        let state = self.state.lock();
        let all = state.sandboxes.values().map(|(sandbox, _)| sandbox);
        let items = all.filter(|s| matches(&s.labels, &selector.label_selector));
        Ok(Response::new(v1::ListPodSandboxResponse {
            items: items.cloned().collect(),
        }))
    }

    async fn create_container(
        &self,
        request: Request<v1::CreateContainerRequest>,
    ) -> Result<Response<v1::CreateContainerResponse>, Status> {
        let request = request.into_inner();
        let config = request.config.unwrap_or_default();
        let mut state = self.state.lock();
        state.check_ready(&request.pod_sandbox_id)?;
        let has_name = |c: &Container| {
            c.config.metadata == config.metadata && c.config.labels == config.labels
        };
        if state.containers.values().any(has_name) {
            return Err(Status::unknown("failed to reserve container name"));
        }
        let id = state.next_id("container");
        let status = v1::ContainerStatus {
            id: id.clone(),
            metadata: config.metadata.clone(),
            created_at: now(),
            image: config.image.clone(),
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            mounts: config.mounts.clone(),
            ..v1::ContainerStatus::default()
        };
        self.send_change("/containers/create", &id);
        let container = Container {
            sandbox_id: request.pod_sandbox_id,
            config,
            status,
            pending_exit: None,
        };
        state.containers.insert(id.clone(), container);
        Ok(Response::new(v1::CreateContainerResponse {
            container_id: id,
        }))
    }

    async fn start_container(
        &self,
        request: Request<v1::StartContainerRequest>,
    ) -> Result<Response<v1::StartContainerResponse>, Status> {
        let id = request.into_inner().container_id;
        if std::mem::take(&mut self.state.lock().suspends_next_start) {
            self.state.lock().suspended_start = Some(id);
            return std::future::pending().await;
        }
        self.send_change("/tasks/start", &id);
        let mut state = self.state.lock();
        state.check_ready(&or_not_found(state.containers.get(&id))?.sandbox_id)?;
        let is_half_started = state.half_started.as_ref() == Some(&id);
        let container = or_not_found(state.containers.get_mut(&id))?;
        if container.status.state() != v1::ContainerState::ContainerCreated {
            return Err(Status::unknown("the container was started before"));
        }
        if is_half_started {
            return Err(container.fail_start("the task exists already"));
        }
        container.pending_exit = None;
        container.status.started_at = now();
        container
            .status
            .set_state(v1::ContainerState::ContainerRunning);
        if let [exit, code] = &container.config.command[..]
            && exit == "exit"
        {
            let Ok(code) = code.parse() else {
                // containerd reports this exit code for a command that it cannot run.
                (container.status.exit_code, container.status.finished_at) = (128, now());
                container
                    .status
                    .set_state(v1::ContainerState::ContainerExited);
                return Err(Status::unknown("the exit code is no number"));
            };
            container.pending_exit = Some((code, RELISTS_BEFORE_EXIT));
            self.send_exit_event(&id);
        }
        Ok(Response::new(v1::StartContainerResponse {}))
    }

    async fn stop_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Result<Response<v1::StopContainerResponse>, Status> {
        let id = request.into_inner().container_id;
        self.send_exit_event(&id);
        let mut state = self.state.lock();
        or_not_found(state.containers.get_mut(&id))?
            .pending_exit
            .get_or_insert((137, 0));
        state.advance_pending_exits();
        Ok(Response::new(v1::StopContainerResponse {}))
    }

    async fn remove_container(
        &self,
        request: Request<v1::RemoveContainerRequest>,
    ) -> Result<Response<v1::RemoveContainerResponse>, Status> {
        let id = request.into_inner().container_id;
        self.send_change("/containers/delete", &id);
        self.state.lock().containers.remove(&id);
        Ok(Response::new(v1::RemoveContainerResponse {}))
    }

    async fn list_containers(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> Result<Response<v1::ListContainersResponse>, Status> {
        let filter = request.into_inner().filter;
        let mut state = self.state.lock();
        if filter.is_none() {
            state.advance_pending_exits();
        }
        let selector = filter.unwrap_or_default().label_selector;
        let all = state.containers.values();
        let containers = all.filter(|c| matches(&c.config.labels, &selector));
        let listed = containers.map(|c| v1::Container {
            id: c.status.id.clone(),
            pod_sandbox_id: c.sandbox_id.clone(),
            metadata: c.status.metadata.clone(),
            image: c.status.image.clone(),
            image_ref: c.status.image_ref.clone(),
            state: c.status.state,
            created_at: c.status.created_at,
            labels: c.config.labels.clone(),
            annotations: c.config.annotations.clone(),
        });
        Ok(Response::new(v1::ListContainersResponse {
            containers: listed.collect(),
        }))
    }

    async fn container_status(
        &self,
        request: Request<v1::ContainerStatusRequest>,
    ) -> Result<Response<v1::ContainerStatusResponse>, Status> {
        let state = self.state.lock();
        let container = or_not_found(state.containers.get(&request.into_inner().container_id))?;
        Ok(Response::new(v1::ContainerStatusResponse {
            status: Some(container.status.clone()),
        }))
    }

    async fn update_container_resources(
        &self,
        request: Request<v1::UpdateContainerResourcesRequest>,
    ) -> Result<Response<v1::UpdateContainerResourcesResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.state.lock();
        or_not_found(state.containers.get(&request.container_id))?;
        state.updates.push(request.linux.unwrap_or_default());
        Ok(Response::new(v1::UpdateContainerResourcesResponse {}))
    }

    /// Every container uses 10 MiB of memory.
    async fn list_container_stats(
        &self,
        _: Request<v1::ListContainerStatsRequest>,
    ) -> Result<Response<v1::ListContainerStatsResponse>, Status> {
        let memory = v1::MemoryUsage {
            usage_bytes: Some(v1::UInt64Value { value: 10 << 20 }),
            ..v1::MemoryUsage::default()
        };
        let stats = v1::ContainerStats {
            memory: Some(memory),
            ..v1::ContainerStats::default()
        };
        Ok(Response::new(v1::ListContainerStatsResponse {
            stats: vec![stats],
        }))
    }

    async fn version(
        &self,
        _: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::VersionResponse>, Status> {
        let containerd = self.state.lock().containerd_version.clone();
        Ok(Response::new(v1::VersionResponse {
            runtime_name: containerd.as_ref().map_or("fake", |_| "containerd").into(),
            runtime_version: containerd.unwrap_or_else(|| "1.0.0".into()),
            ..v1::VersionResponse::default()
        }))
    }

    async fn status(
        &self,
        _: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        Ok(Response::new(self.state.lock().status.clone()))
    }

    async fn exec_sync(
        &self,
        request: Request<v1::ExecSyncRequest>,
    ) -> Result<Response<v1::ExecSyncResponse>, Status> {
        let state = self.state.lock();
        let container = or_not_found(state.containers.get(&request.into_inner().container_id))?;
        if container.pending_exit.is_some() {
            return Err(Status::unknown("the container is not running"));
        }
        Ok(Response::new(v1::ExecSyncResponse::default()))
    }
}

#[tonic::async_trait]
impl ImageService for FakeRuntime {
    async fn list_images(
        &self,
        _: Request<v1::ListImagesRequest>,
    ) -> Result<Response<v1::ListImagesResponse>, Status> {
        let images = self.state.lock().images.clone();
        Ok(Response::new(v1::ListImagesResponse { images }))
    }

    async fn image_fs_info(
        &self,
        _: Request<v1::ImageFsInfoRequest>,
    ) -> Result<Response<v1::ImageFsInfoResponse>, Status> {
        let usage = v1::FilesystemUsage {
            fs_id: Some(v1::FilesystemIdentifier {
                mountpoint: "/".into(),
            }),
            ..v1::FilesystemUsage::default()
        };
        let mut response = v1::ImageFsInfoResponse::default();
        response.image_filesystems.push(usage);
        Ok(Response::new(response))
    }

    async fn image_status(
        &self,
        request: Request<v1::ImageStatusRequest>,
    ) -> Result<Response<v1::ImageStatusResponse>, Status> {
        let image = v1::Image {
            id: request.into_inner().image.unwrap_or_default().image,
            ..v1::Image::default()
        };
        Ok(Response::new(v1::ImageStatusResponse {
            image: Some(image).filter(|image| !image.id.contains("/absent:")),
            info: [("info".to_owned(), r#"{"chainID": "sha256:0"}"#.to_owned())].into(),
        }))
    }

    async fn pull_image(
        &self,
        request: Request<v1::PullImageRequest>,
    ) -> Result<Response<v1::PullImageResponse>, Status> {
        let image = request.into_inner().image.unwrap_or_default();
        Ok(Response::new(v1::PullImageResponse {
            image_ref: image.image,
        }))
    }
}

#[tonic::async_trait]
impl Snapshots for FakeRuntime {
    async fn view(
        &self,
        request: Request<snapshots::ViewSnapshotRequest>,
    ) -> Result<Response<snapshots::ViewSnapshotResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.state.lock();
        if state.views.contains_key(&request.key) {
            return Err(Status::already_exists("there is such a snapshot"));
        }
        state.views.insert(request.key, request.labels);
        Ok(Response::new(snapshots::ViewSnapshotResponse {
            mounts: mounts(),
        }))
    }

    async fn mounts(
        &self,
        _: Request<snapshots::MountsRequest>,
    ) -> Result<Response<snapshots::MountsResponse>, Status> {
        Ok(Response::new(snapshots::MountsResponse {
            mounts: mounts(),
        }))
    }

    async fn remove(
        &self,
        request: Request<snapshots::RemoveSnapshotRequest>,
    ) -> Result<Response<snapshots::RemoveSnapshotResponse>, Status> {
        self.state.lock().views.remove(&request.into_inner().key);
        Ok(Response::new(snapshots::RemoveSnapshotResponse {}))
    }

    async fn list(
        &self,
        _: Request<snapshots::ListSnapshotsRequest>,
    ) -> Result<Response<tonic::codegen::BoxStream<snapshots::ListSnapshotsResponse>>, Status> {
        let views = self.state.lock().views.clone().into_iter();
        let info = views.map(|(name, labels)| snapshots::Info { name, labels });
        let batch = snapshots::ListSnapshotsResponse {
            info: info.collect(),
        };
        Ok(Response::new(futures::stream::iter([Ok(batch)]).boxed()))
    }
}

fn mounts() -> Vec<snapshots::Mount> {
    vec![snapshots::Mount {
        r#type: "bind".into(),
        source: "/snapshots/1/fs".into(),
        options: vec!["ro".into()],
    }]
}

#[tonic::async_trait]
impl Events for FakeRuntime {
    async fn subscribe(
        &self,
        _: Request<containerd::SubscribeRequest>,
    ) -> Result<Response<tonic::codegen::BoxStream<containerd::Envelope>>, Status> {
        let events = unfold(self.events.subscribe(), async |mut r| {
            let event = r.recv().await.ok()?;
            Some((Ok(event), r))
        });
        Ok(Response::new(events.boxed()))
    }
}

/// Routes requests to the services of the socket.
#[derive(Clone)]
pub(crate) struct FakeRuntimeServices {
    runtime: RuntimeServiceServer<FakeRuntime>,
    images: ImageServiceServer<FakeRuntime>,
    events: EventsServer<FakeRuntime>,
    snapshots: SnapshotsServer<FakeRuntime>,
}

impl Service<http::Request<Body>> for FakeRuntimeServices {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if path.starts_with("/runtime.v1.RuntimeService/") {
            self.runtime.call(request)
        } else if path.starts_with("/runtime.v1.ImageService/") {
            self.images.call(request)
        } else if path.starts_with("/containerd.services.snapshots.v1.Snapshots/") {
            self.snapshots.call(request)
        } else {
            self.events.call(request)
        }
    }
}
