//! The plugin watcher: finds the sockets of node plugins, such as CSI and DRA drivers, in
//! `plugins_registry`, reads each plugin's type, name and endpoint over gRPC, and registers it with
//! the handler for its type. A plugin is unregistered when its socket is removed.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_base::{Tasks, error_chain};
use kontiki_reconcile::{Action, CallError, Reconciler, WorkQueue, run};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::root_dir::KubeletRootDir;

crate::generated::generated_module! {
    /// The generated messages of the registration service.
    pub(crate) mod v1 = "pluginregistration";
}

use v1::registration_client::RegistrationClient;

/// The directory of the sockets below the kubelet's root directory.
const REGISTRY: &str = "plugins_registry";
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of sockets. Further sockets are ignored.
const SOCKETS_MAX: usize = 256;
/// The maximum depth of subdirectories that are searched for sockets.
const DEPTH_MAX: usize = 2;
/// The number of concurrent registrations.
const WORKERS: usize = 4;

/// The information that a plugin reports in `GetInfo`.
#[derive(Clone, Debug)]
pub(crate) struct PluginInfo {
    pub(crate) name: String,
    /// The host path of the plugin's service socket.
    pub(crate) endpoint: PathBuf,
    pub(crate) supported_versions: Vec<String>,
    /// The plugin's socket in `plugins_registry`.
    pub(crate) registration_socket: PathBuf,
}

/// The error message for a plugin whose registration has failed. The registration is retried.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistrationError {
    #[error("RegisterPlugin error -- plugin validation failed with err: {0}")]
    Invalid(String),
    #[error("RegisterPlugin error -- plugin registration failed with err: {0}")]
    Failed(String),
}

/// Registers the plugins of one type.
#[async_trait]
pub(crate) trait PluginHandler: Send + Sync {
    /// The type, as in `CSIPlugin`.
    fn plugin_type(&self) -> &'static str;

    /// Registers a plugin, or registers it again after its restart.
    async fn register(&self, plugin: PluginInfo) -> Result<(), RegistrationError>;

    /// Removes the plugin that registered through this socket, if it is of this handler's type. The
    /// call is retried after an error.
    async fn unregister(&self, registration_socket: &Path) -> Result<(), CallError>;
}

/// A connection to the socket of a plugin.
///
/// # Errors
/// Nothing listens on the socket.
pub(crate) async fn connect(socket: &Path) -> Result<Channel, Status> {
    let failed = |e: tonic::transport::Error| {
        let error = error_chain(&e);
        Status::unavailable(format!("cannot connect to {}: {error}", socket.display()))
    };
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display())).map_err(failed)?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    endpoint.connect().await.map_err(failed)
}

/// Waits for the response of a plugin.
///
/// # Errors
/// The call fails, or there is no response in time.
pub(crate) async fn call_with_timeout<T>(
    timeout: Duration,
    response: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    // Boxed, because the large requests would be part of the futures of all callers.
    match tokio::time::timeout(timeout, Box::pin(response)).await {
        // The plugin has not answered, and may have done the work. tonic calls that `Unknown`,
        // which counts as final; Go says `Unavailable`.
        Ok(Err(status)) if status.code() == tonic::Code::Unknown && status.source().is_some() => {
            Err(Status::unavailable(error_chain(&status)))
        }
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}

/// Formats a failed call as gRPC's Go library does.
pub(crate) fn grpc_error_text(status: &Status) -> String {
    let (code, message) = (status.code(), status.message());
    format!("rpc error: code = {code:?} desc = {message}")
}

/// Device, inode and the nanoseconds of the change time of a socket file, to detect that a
/// restarted plugin has recreated it.
type SocketId = (u64, u64, i64);

/// The sockets in a directory.
fn collect_sockets(dir: &Path, depth: usize, found: &mut BTreeMap<PathBuf, SocketId>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        let (path, Ok(m)) = (entry.path(), entry.metadata()) else {
            continue;
        };
        if is_hidden || found.len() >= SOCKETS_MAX {
            continue;
        }
        if m.file_type().is_socket() {
            found.insert(path, (m.dev(), m.ino(), m.ctime_nsec()));
        } else if m.is_dir() && depth < DEPTH_MAX {
            collect_sockets(&path, depth + 1, found);
        }
    }
}

/// Starts to register the plugins below the kubelet's root directory.
pub(crate) fn start(root_dir: &Path, handlers: Vec<Arc<dyn PluginHandler>>, tasks: &Tasks) {
    let queue: WorkQueue<PathBuf> = WorkQueue::default();
    let root = KubeletRootDir::new(root_dir);
    let registrations = PluginRegistrations { root, handlers };
    run(tasks, &queue, WORKERS, Arc::new(registrations));
    let registry = root_dir.join(REGISTRY);
    let token = tasks.token().clone();
    tasks.spawn_restarting("plugin-registry", move || {
        let (queue, registry, token) = (queue.clone(), registry.clone(), token.clone());
        let scan = async move {
            let mut previous_sockets = BTreeMap::new();
            loop {
                let mut found = BTreeMap::new();
                collect_sockets(&registry, 0, &mut found);
                let changed = found
                    .iter()
                    .filter(|(path, id)| previous_sockets.get(*path) != Some(*id));
                let removed = previous_sockets
                    .keys()
                    .filter(|path| !found.contains_key(*path));
                for path in changed.map(|(path, _)| path).chain(removed) {
                    queue.add(path.clone());
                }
                previous_sockets = found;
                tokio::time::sleep(SCAN_INTERVAL).await;
            }
        };
        async move {
            token.run_until_cancelled(scan).await;
        }
    });
}

struct PluginRegistrations {
    root: KubeletRootDir,
    handlers: Vec<Arc<dyn PluginHandler>>,
}

#[async_trait]
impl Reconciler<PathBuf> for PluginRegistrations {
    fn name(&self) -> &'static str {
        "plugin-registration"
    }

    async fn reconcile(&self, socket: &PathBuf) -> Result<Action, CallError> {
        if socket.exists() {
            self.register(socket).await?;
        } else {
            for handler in &self.handlers {
                handler.unregister(socket).await?;
            }
        }
        Ok(Action::AwaitChange)
    }
}

impl PluginRegistrations {
    /// Registers the plugin behind a socket, and sends it the result.
    async fn register(&self, socket: &Path) -> Result<(), CallError> {
        let retry = |reason: String| CallError::Unavailable {
            reason,
            maybe_executed: false,
        };
        let unreachable =
            |e: Status| retry(format!("{}: {}", socket.display(), grpc_error_text(&e)));
        let mut client = RegistrationClient::new(connect(socket).await.map_err(unreachable)?);
        let info = call_with_timeout(CALL_TIMEOUT, client.get_info(v1::InfoRequest {})).await;
        let info = info.map_err(unreachable)?;
        let kind = info.r#type;
        let plugin = PluginInfo {
            name: info.name.clone(),
            endpoint: if info.endpoint.is_empty() {
                socket.to_owned()
            } else {
                // Plugins assume that the kubelet's root directory is `/var/lib/kubelet`; that
                // prefix is replaced by the actual one.
                self.root.to_host_path(Path::new(&info.endpoint))
            },
            supported_versions: info.supported_versions,
            registration_socket: socket.to_owned(),
        };
        let handler = self.handlers.iter().find(|h| h.plugin_type() == kind);
        let result = match handler {
            Some(handler) => handler.register(plugin).await.map_err(|e| e.to_string()),
            None => Err(format!(
                "no handler registered for plugin type: {kind} at socket {}",
                socket.display()
            )),
        };
        let status = v1::RegistrationStatus {
            plugin_registered: result.is_ok(),
            error: result.as_ref().err().cloned().unwrap_or_default(),
        };
        let notified = client.notify_registration_status(status);
        call_with_timeout(CALL_TIMEOUT, notified)
            .await
            .map_err(unreachable)?;
        match result {
            Ok(()) => tracing::info!(plugin = info.name, kind, "a plugin has registered"),
            Err(e) if handler.is_some() => return Err(retry(e)),
            Err(e) => tracing::warn!(error = e, "a plugin cannot be registered"),
        }
        Ok(())
    }
}
