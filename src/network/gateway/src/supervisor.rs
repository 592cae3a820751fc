//! Runs in the node agent (the node's main Kontiki process): starts and restarts the gateway's
//! proxy as a separate process, and passes it sockets and configuration.
//!
//! Entry point: [`GatewayProxy`].
//!
//! Invariants: the proxy process outlives the agent, and keeps serving its last configuration. Once
//! a new agent has a configuration, it starts a new process, which takes over the sockets while the
//! old process finishes its requests.

mod process;
mod sockets;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_host::pid_file::Predecessor;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::config::{ConfigUpdate, GatewayConfig, ProxyListener, SocketPort};
use crate::gateway::ConfigReceiver;
use crate::observations::Observations;
use crate::proxy::TrustedProxies;
use crate::proxy::changes::{ProxyConfigChange, difference};
use crate::proxy::control::ControlMessage;
use process::{ProxyProcess, duplicate_listeners, pid_file};

/// The running executable, even if its file has been replaced.
const PROC_SELF_EXE: &str = "/proc/self/exe";
const RESTART_DELAY_INITIAL: Duration = Duration::from_millis(50);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(10);
/// A process that has run this long resets the delay.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of queued configurations.
const REQUESTS_MAX: usize = 4;

/// The options for starting the proxy process.
#[derive(Clone, Debug)]
pub struct GatewayProxyOptions {
    /// The program that calls [`process::run`](crate::proxy::process::run), with its arguments.
    pub command: Vec<OsString>,
    /// The directory of the PID file.
    pub run_dir: PathBuf,
    /// Where the process serves its metrics.
    pub metrics_address: Option<SocketAddr>,
    /// The time after which it closes an idle connection of a client; `None` for its default.
    pub idle_timeout: Option<Duration>,
}

impl GatewayProxyOptions {
    /// Options that run the `gateway-proxy` subcommand of the current executable.
    pub fn new(run_dir: &Path) -> GatewayProxyOptions {
        let mut command = [PROC_SELF_EXE, "gateway-proxy", "--root"]
            .map(OsString::from)
            .to_vec();
        command.push(GatewayProxyOptions::chroot_dir(run_dir).into());
        GatewayProxyOptions {
            command,
            run_dir: run_dir.to_owned(),
            metrics_address: None,
            idle_timeout: None,
        }
    }

    /// Makes the process serve its metrics at this address.
    #[must_use]
    pub fn with_metrics_address(mut self, address: SocketAddr) -> GatewayProxyOptions {
        self.metrics_address = Some(address);
        self
    }

    /// Makes the process log each request.
    #[must_use]
    pub fn with_access_log(mut self) -> GatewayProxyOptions {
        self.command.push("--access-log".into());
        self
    }

    /// Adds the arguments for these load balancers to the command.
    #[must_use]
    pub fn with_trusted_proxies(mut self, proxies: &TrustedProxies) -> GatewayProxyOptions {
        let ranges = proxies.ranges.iter();
        self.command
            .extend(ranges.map(|range| OsString::from(format!("--trusted-proxy={range}"))));
        if proxies.use_proxy_protocol {
            self.command.push("--proxy-protocol".into());
        }
        self
    }

    /// The empty directory that the process has as its root.
    pub fn chroot_dir(run_dir: &Path) -> PathBuf {
        run_dir.join("gateway-root")
    }
}

/// The proxy of a node. There is no process until there is something to serve.
#[derive(Clone, Debug)]
pub struct GatewayProxy {
    requests: mpsc::Sender<SupervisorRequest>,
}

#[derive(Debug)]
enum SupervisorRequest {
    Apply(ConfigUpdate, oneshot::Sender<BTreeSet<SocketPort>>),
    Observe(String, oneshot::Sender<Observations>),
    Metrics(oneshot::Sender<String>),
}

impl GatewayProxy {
    /// Supervises the proxy in `tasks`. The process keeps running after the tasks stop.
    pub fn start(options: GatewayProxyOptions, tasks: &Tasks) -> GatewayProxy {
        let (requests, mut received) = mpsc::channel(REQUESTS_MAX);
        let token = tasks.token().clone();
        let mut supervisor = Supervisor::new(options);
        tasks.spawn("gateway proxy", async move {
            loop {
                tokio::select! {
                    () = token.cancelled() => return,
                    Some(request) = received.recv() => supervisor.answer(request),
                    () = supervisor.handle_next_event() => {}
                }
            }
        });
        GatewayProxy { requests }
    }

    /// Applies a configuration, and returns once it is active. Returns the ports that cannot be
    /// bound because another program uses them; each call retries them.
    pub async fn apply(&self, config: impl Into<ConfigUpdate>) -> BTreeSet<SocketPort> {
        let (reply, unbound_ports) = oneshot::channel();
        // Sending and receiving fail only when the tasks have stopped.
        let _ = self
            .requests
            .send(SupervisorRequest::Apply(config.into(), reply))
            .await;
        unbound_ports.await.unwrap_or_default()
    }

    /// What the process has seen of a source of routes, such as `Ingress shop/web`; nothing if
    /// none runs.
    pub async fn observations(&self, source: String) -> Observations {
        let (reply, observations) = oneshot::channel();
        let _ = self
            .requests
            .send(SupervisorRequest::Observe(source, reply))
            .await;
        observations.await.unwrap_or_default()
    }

    /// The metrics of the process as OpenMetrics text; empty if none runs.
    pub async fn metrics(&self) -> String {
        let (reply, text) = oneshot::channel();
        let _ = self.requests.send(SupervisorRequest::Metrics(reply)).await;
        text.await.unwrap_or_default()
    }

    /// Kills the proxy process of a run directory.
    pub fn kill_process(run_dir: &Path) {
        if let Some(process) = pid_file(run_dir).running_process() {
            process.kill();
        }
    }
}

#[async_trait]
impl ConfigReceiver for GatewayProxy {
    async fn apply(&self, update: ConfigUpdate) -> BTreeSet<SocketPort> {
        GatewayProxy::apply(self, update).await
    }
}

/// Changes of listeners.
#[derive(Default)]
struct ListenerChanges {
    closed: Vec<ProxyConfigChange>,
    opened: Vec<(ProxyConfigChange, Arc<OwnedFd>)>,
    /// Ports that cannot be bound.
    unbound_ports: BTreeSet<SocketPort>,
}

struct Supervisor {
    options: GatewayProxyOptions,
    config: GatewayConfig,
    sockets: BTreeMap<SocketPort, Arc<OwnedFd>>,
    process: Option<ProxyProcess>,
    /// The proxy process that an earlier agent process has started. It serves until this
    /// supervisor's own process takes over.
    predecessor: Option<Predecessor>,
    /// The predecessor's listener sockets.
    inherited_sockets: HashMap<SocketPort, OwnedFd>,
    started_at: Instant,
    backoff: Backoff,
    restart_at: Option<Instant>,
}

impl Supervisor {
    fn new(options: GatewayProxyOptions) -> Supervisor {
        let predecessor = pid_file(&options.run_dir).running_process();
        Supervisor {
            inherited_sockets: predecessor.as_ref().map_or_default(duplicate_listeners),
            predecessor,
            options,
            config: GatewayConfig::default(),
            sockets: BTreeMap::new(),
            process: None,
            started_at: Instant::now(),
            backoff: Backoff::new(RESTART_DELAY_INITIAL, RESTART_DELAY_MAX),
            restart_at: None,
        }
    }

    /// Waits for the process to exit or for its restart to be due, and handles that event.
    async fn handle_next_event(&mut self) {
        if let Some(process) = &mut self.process {
            let status = process.wait().await;
            tracing::warn!(status, "the gateway process has exited, restarting it");
            self.schedule_restart();
        } else if let Some(at) = self.restart_at {
            tokio::time::sleep_until(at).await;
            self.restart_at = None;
            self.start_process();
        } else {
            std::future::pending::<()>().await;
        }
    }

    /// The caller may have been cancelled, so a reply may find no receiver.
    fn answer(&mut self, request: SupervisorRequest) {
        match request {
            SupervisorRequest::Apply(config, reply) => drop(reply.send(self.apply(config))),
            SupervisorRequest::Observe(source, reply) => {
                self.ask(&ControlMessage::Observe(source), reply);
            }
            SupervisorRequest::Metrics(reply) => self.ask(&ControlMessage::Metrics, reply),
        }
    }

    /// Passes on the answer of the process, if one runs.
    fn ask<T: DeserializeOwned>(&mut self, question: &ControlMessage, reply: oneshot::Sender<T>) {
        let Some(process) = &mut self.process else {
            return;
        };
        match kontiki_base::run_cpu_bound(|| process.ask(question)) {
            Ok(answer) => drop(reply.send(answer)),
            Err(error) => {
                let error = error_chain(&error);
                tracing::warn!(error, "the gateway process does not answer, restarting it");
                process.kill();
                self.schedule_restart();
            }
        }
    }

    fn schedule_restart(&mut self) {
        self.process = None;
        if self.started_at.elapsed() > BACKOFF_RESET_AFTER {
            self.backoff.reset();
        }
        self.restart_at = Some(Instant::now() + self.backoff.next_delay());
    }

    /// Changes the configuration. Returns the ports that cannot be bound.
    fn apply(&mut self, update: ConfigUpdate) -> BTreeSet<SocketPort> {
        let ListenerChanges {
            closed,
            opened,
            unbound_ports,
        } = self.change_listeners(&update.config.listeners);
        let new = update.config.clone();
        let old = self.config.replace(update);
        if self.sockets.is_empty() {
            if let Some(process) = self.process.take() {
                process.terminate();
            }
            self.restart_at = None;
        } else if let Some(process) = &mut self.process {
            let changes = difference(&old, &new);
            let sent = kontiki_base::run_cpu_bound(|| {
                process.send_and_commit(changes, &[])?;
                process.send_and_commit(closed, &opened)
            });
            if let Err(error) = sent {
                tracing::warn!(
                    error = error_chain(&error),
                    "the gateway process does not accept configuration changes, restarting it"
                );
                process.kill();
                self.schedule_restart();
            }
        } else if self.restart_at.is_none() {
            self.start_process();
        }
        if (self.process.is_some() || self.sockets.is_empty())
            && let Some(predecessor) = self.predecessor.take()
        {
            predecessor.terminate();
            // Closes the inherited sockets that no listener uses.
            self.inherited_sockets.clear();
        }
        unbound_ports
    }

    /// Binds and closes ports.
    fn change_listeners(
        &mut self,
        listeners: &BTreeMap<SocketPort, ProxyListener>,
    ) -> ListenerChanges {
        let mut changes = ListenerChanges::default();
        let closed = self
            .sockets
            .extract_if(.., |port, _| !listeners.contains_key(port));
        changes.closed = closed
            .map(|(port, _)| ProxyConfigChange::Close { port })
            .collect();
        for (&port, &listener) in listeners {
            let socket = match self.sockets.get(&port) {
                Some(_) if self.config.listeners.get(&port) == Some(&listener) => continue,
                // The same TCP socket can serve any TCP-based protocol.
                Some(socket) => Ok(socket.clone()),
                None => {
                    let inherited = self.inherited_sockets.remove(&port);
                    inherited
                        .map_or_else(|| sockets::bind(port), Ok)
                        .map(Arc::new)
                }
            };
            match socket {
                Ok(socket) => {
                    self.sockets.insert(port, socket.clone());
                    let change = ProxyConfigChange::Listen { port, listener };
                    changes.opened.push((change, socket));
                }
                Err(error) => {
                    let error = error_chain(&error);
                    tracing::debug!(%port, error, "a port of the gateway cannot be bound");
                    changes.unbound_ports.insert(port);
                }
            }
        }
        changes
    }

    fn start_process(&mut self) {
        self.started_at = Instant::now();
        let listeners = self.sockets.iter().filter_map(|(&port, socket)| {
            let listener = *self.config.listeners.get(&port)?;
            Some((ProxyConfigChange::Listen { port, listener }, socket.clone()))
        });
        let listeners: Vec<_> = listeners.collect();
        let changes = difference(&GatewayConfig::default(), &self.config);
        let started = kontiki_base::run_cpu_bound(|| {
            let mut process = ProxyProcess::start(&self.options)?;
            let sent = process.send_and_commit(changes, &[]);
            let sent = sent.and_then(|()| process.send_and_commit(Vec::new(), &listeners));
            if sent.is_err() {
                process.kill();
            }
            sent.map(|()| process)
        });
        match started {
            Ok(process) => self.process = Some(process),
            Err(error) => {
                tracing::error!(
                    error = error_chain(&error),
                    "the process of the gateway does not start, retrying"
                );
                self.schedule_restart();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;
    use crate::config::ListenerProtocol;

    #[test]
    fn the_old_listener_closes_when_the_new_protocol_cannot_be_bound() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut supervisor = Supervisor::new(GatewayProxyOptions::new(dir.path()));
        let taken = UdpSocket::bind("0.0.0.0:0").expect("bound");
        let port = taken.local_addr().expect("an address").port();
        let old_socket = OwnedFd::from(TcpListener::bind("127.0.0.1:0").expect("bound"));
        let [tcp, udp] = [ListenerProtocol::Tcp, ListenerProtocol::Udp].map(|p| p.listener(port));
        supervisor.sockets.insert(tcp.0, Arc::new(old_socket));
        supervisor.config.listeners.extend([tcp]);
        let changes = supervisor.change_listeners(&BTreeMap::from([udp]));
        assert_eq!(changes.unbound_ports, BTreeSet::from([udp.0]));
        assert_eq!(changes.closed, [ProxyConfigChange::Close { port: tcp.0 }]);
    }
}
