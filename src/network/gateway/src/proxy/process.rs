//! The main function of the proxy process. It changes its root directory and drops its privileges
//! before it reads from any client, and then applies the configuration that the node agent sends.

use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use kontiki_base::{Tasks, error_chain};
use kontiki_host::cgroups::SwapGuard;
use kontiki_host::gateway_source::GATEWAY_PROXY_ID;
use rustix::process::{Gid, Resource, Rlimit, Uid};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};

use super::changes::ProxyConfigChange;
use super::control::{ControlMessage, ControlReceiver};
use super::metrics_server;
use super::{Proxy, TrustedProxies};

const WORKER_THREADS_MAX: usize = 8;
/// The file descriptor limit: two per connection, plus a reserve.
const FILE_DESCRIPTORS_MAX: u64 = 2 * super::limits::CONNECTIONS_MAX as u64 + 8192;

/// The options of the process.
#[derive(Clone, Debug)]
pub struct ProcessOptions {
    /// An empty directory, which is all that the process sees of the file system.
    pub chroot_dir: PathBuf,
    /// Whether requests are logged to the standard output.
    pub access_log: bool,
    /// The load balancers in front of the gateway.
    pub trusted_proxies: TrustedProxies,
}

/// Why the process does not start.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}")]
pub struct ProxyStartError {
    action: &'static str,
    #[source]
    source: std::io::Error,
}

fn start_error<E: Into<std::io::Error>>(action: &'static str) -> impl FnOnce(E) -> ProxyStartError {
    move |e| ProxyStartError {
        action,
        source: e.into(),
    }
}

/// Runs the proxy until SIGTERM, and then until its requests have finished. Standard input is the
/// control connection from the agent; the proxy keeps serving when the agent exits.
///
/// The process must be single-threaded, because Linux credentials are per thread.
///
/// # Errors
/// The process cannot drop its privileges, or start its async runtime.
pub fn run(options: &ProcessOptions) -> Result<(), ProxyStartError> {
    // These calls read files, so they run before the root directory changes.
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(WORKER_THREADS_MAX);
    let connection = std::io::stdin()
        .as_fd()
        .try_clone_to_owned()
        .map_err(start_error("use the connection to the agent"))?;
    let null = File::open("/dev/null").map_err(start_error("open /dev/null"))?;
    rustix::stdio::dup2_stdin(null).map_err(start_error("close the standard input"))?;
    let mut swap_guard = SwapGuard::open();
    drop_privileges(&options.chroot_dir)?;
    // The proxy has the keys of TLS Secrets.
    swap_guard.check();

    // With one core, a scheduler that shares tasks among threads only costs time.
    let mut builder = if threads == 1 {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    };
    let runtime = builder
        .worker_threads(threads)
        .enable_all()
        .build()
        .map_err(start_error("start the async runtime"))?;
    let serving =
        async { serve(ControlReceiver::new(UnixStream::from(connection)), options).await };
    runtime.block_on(async {
        tokio::select! {
            served = serving => served,
            () = swap_guard.run() => Ok(()),
        }
    })?;
    runtime.shutdown_background();
    Ok(())
}

fn drop_privileges(root: &Path) -> Result<(), ProxyStartError> {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let desired = Rlimit {
        current: Some(FILE_DESCRIPTORS_MAX),
        maximum: Some(FILE_DESCRIPTORS_MAX),
    };
    if limit
        .current
        .is_some_and(|current| current < FILE_DESCRIPTORS_MAX)
        && rustix::process::setrlimit(Resource::Nofile, desired).is_err()
    {
        let possible = Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        };
        rustix::process::setrlimit(Resource::Nofile, possible)
            .map_err(start_error("open more files"))?;
    }
    if rustix::process::geteuid().is_root() {
        let unlimited = Rlimit {
            current: None,
            maximum: None,
        };
        // The swap guard reports the consequence of a failure.
        let _refused = rustix::process::setrlimit(Resource::Memlock, unlimited);
        rustix::process::chroot(root).map_err(start_error("change the root directory"))?;
        rustix::process::chdir("/").map_err(start_error("change the directory"))?;
        let (user, group) = (
            Uid::from_raw(GATEWAY_PROXY_ID),
            Gid::from_raw(GATEWAY_PROXY_ID),
        );
        rustix::thread::set_thread_groups(&[])
            .map_err(start_error("drop the supplementary groups"))?;
        rustix::thread::set_thread_res_gid(group, group, group)
            .map_err(start_error("change the group"))?;
        // This call drops root's capabilities.
        rustix::thread::set_thread_res_uid(user, user, user)
            .map_err(start_error("change the user"))?;
    }
    rustix::thread::set_no_new_privs(true).map_err(start_error("set no_new_privs"))
}

async fn serve(receiver: ControlReceiver, options: &ProcessOptions) -> Result<(), ProxyStartError> {
    let mut terminated = signal(SignalKind::terminate()).map_err(start_error("receive signals"))?;
    let tasks = Tasks::default();
    let log = options
        .access_log
        .then(|| Box::new(std::io::stdout()) as Box<dyn std::io::Write + Send>);
    let proxy = std::sync::Arc::new(Proxy::new(log, options.trusted_proxies.clone(), &tasks));
    let metrics = tasks.child();
    let (configured, runtime, group) = (proxy.clone(), Handle::current(), metrics.clone());
    // Changes are applied on a separate thread, so that large changes do not block requests.
    std::thread::Builder::new()
        .name("configuration".into())
        .spawn(move || {
            let _runtime = runtime.enter();
            match receive_changes(&configured, receiver, &group) {
                Ok(()) => {
                    tracing::info!(
                        "the agent has ended; the gateway serves its last configuration"
                    );
                }
                Err(error) => {
                    tracing::error!(
                        error = error_chain(&error),
                        "the gateway no longer receives configuration changes"
                    );
                }
            }
        })
        .map_err(start_error("start a thread"))?;
    terminated.recv().await;
    // SIGTERM usually means that the agent has started a new proxy process, which serves its own
    // metrics at the same address.
    metrics.token().cancel();
    proxy.drain().await;
    tasks.token().cancel();
    Ok(())
}

fn receive_changes(
    proxy: &Proxy,
    mut receiver: ControlReceiver,
    tasks: &Tasks,
) -> std::io::Result<()> {
    while let Some(message) = receiver.next()? {
        match message {
            ControlMessage::Change(change) => {
                let socket = matches!(change, ProxyConfigChange::Listen { .. })
                    .then(|| receiver.take_socket())
                    .flatten();
                proxy.apply(change, socket)?;
            }
            ControlMessage::Commit => {
                proxy.commit_host_changes();
                receiver.confirm_commit()?;
            }
            ControlMessage::Observe(source) => receiver.answer(&proxy.observations(&source))?,
            ControlMessage::Metrics => receiver.answer(&proxy.metrics().encode())?,
            ControlMessage::IdleTimeout(timeout) => proxy.set_client_idle_timeout(timeout),
            ControlMessage::ServeMetrics => {
                let socket = receiver
                    .take_socket()
                    .ok_or(std::io::ErrorKind::NotConnected)?;
                let listener = std::net::TcpListener::from(socket);
                listener.set_nonblocking(true)?;
                let listener = tokio::net::TcpListener::from_std(listener)?;
                tasks.spawn(
                    "metrics of the gateway",
                    metrics_server::serve(listener, proxy.metrics().clone(), tasks.clone()),
                );
            }
        }
    }
    Ok(())
}
