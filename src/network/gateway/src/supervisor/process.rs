//! The node agent's handles for proxy processes: starts, configures and signals its own child, and
//! finds the process of an earlier agent through the PID file.

use std::collections::HashMap;
use std::fs;
use std::io::{BufRead, BufReader, Error, Read, Result};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::error_chain;
use kontiki_host::pid_file::{PidFile, Predecessor};
use rustix::net::{SocketType, sockopt};
use rustix::process::{Pid, Signal};
use serde::de::DeserializeOwned;
use tokio::process::{Child, Command};

use super::sockets::bind_metrics;
use super::{GatewayProxyOptions, PROC_SELF_EXE};
use crate::config::SocketPort;
use crate::proxy::changes::ProxyConfigChange;
use crate::proxy::control::{self, ControlMessage};

/// How long the process may take to confirm a configuration.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

/// A running proxy.
pub(super) struct ProxyProcess {
    child: Child,
    connection: UnixStream,
}

impl ProxyProcess {
    pub(super) fn start(options: &GatewayProxyOptions) -> Result<ProxyProcess> {
        let [program, arguments @ ..] = &*options.command else {
            return Err(Error::other("the gateway command is empty"));
        };
        fs::create_dir_all(GatewayProxyOptions::chroot_dir(&options.run_dir))?;
        let (connection, child_end) = UnixStream::pair()?;
        connection.set_read_timeout(Some(CONFIRMATION_TIMEOUT))?;
        connection.set_write_timeout(Some(CONFIRMATION_TIMEOUT))?;
        let mut command = Command::new(program);
        if program == PROC_SELF_EXE {
            // The name that `ps` shows.
            command.arg0("kontiki");
        }
        let child = command
            .args(arguments)
            .stdin(Stdio::from(OwnedFd::from(child_end)))
            // A separate process group, so that signals to the agent's group do not reach the
            // proxy.
            .process_group(0)
            .kill_on_drop(false)
            .spawn()?;
        let process = ProxyProcess { child, connection };
        let pid = process.child.id().unwrap_or_default();
        tracing::info!(pid, "the process of the gateway has started");
        if let Err(error) = pid_file(&options.run_dir).write(pid) {
            tracing::warn!(
                error = error_chain(&error),
                "the next agent will not find the process of the gateway"
            );
        }
        if let Some(timeout) = options.idle_timeout {
            let message = ControlMessage::IdleTimeout(timeout);
            control::send(&process.connection, &message, None)?;
        }
        let served = options.metrics_address.map_or(Ok(()), |address| {
            let socket = bind_metrics(address)?;
            control::send(
                &process.connection,
                &ControlMessage::ServeMetrics,
                Some(&socket),
            )
        });
        if let Err(error) = served {
            tracing::warn!(
                error = error_chain(&error),
                "the metrics of the gateway are not served"
            );
        }
        Ok(process)
    }

    /// Sends changes, and waits until they are active.
    pub(super) fn send_and_commit(
        &mut self,
        changes: Vec<ProxyConfigChange>,
        listeners: &[(ProxyConfigChange, Arc<OwnedFd>)],
    ) -> Result<()> {
        if changes.is_empty() && listeners.is_empty() {
            return Ok(());
        }
        for change in changes {
            match control::send(&self.connection, &ControlMessage::Change(change), None) {
                // The change exceeds the size limit of a message.
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    tracing::error!(
                        error = error_chain(&error),
                        "a part of the gateway's configuration is left out"
                    );
                }
                sent => sent?,
            }
        }
        for (change, socket) in listeners {
            control::send(
                &self.connection,
                &ControlMessage::Change(change.clone()),
                Some(socket),
            )?;
        }
        control::send(&self.connection, &ControlMessage::Commit, None)?;
        self.connection.read_exact(&mut [0])
    }

    /// Asks what the process has seen of a source of routes, or for its metrics. After an error,
    /// the connection may still deliver the answer, and is of no further use.
    pub(super) fn ask<T: DeserializeOwned>(&self, question: &ControlMessage) -> Result<T> {
        control::send(&self.connection, question, None)?;
        let mut line = String::new();
        let answer = (&self.connection).take(control::LINE_BYTES_MAX as u64);
        BufReader::new(answer).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Waits for the process to exit. Returns the exit status as text.
    pub(super) async fn wait(&mut self) -> String {
        match self.child.wait().await {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        }
    }

    /// Sends SIGTERM, so that the process finishes its requests and exits.
    pub(super) fn terminate(self) {
        if let Some(pid) = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()))
        {
            // The child has not been reaped, so its PID cannot have been reused.
            let _ = rustix::process::kill_process(pid, Signal::TERM);
        }
    }

    /// Kills the process.
    pub(super) fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.child.start_kill();
    }
}

pub(super) fn pid_file(run_dir: &Path) -> PidFile {
    PidFile(run_dir.join("gateway.pid"))
}

/// The port of a wildcard listener socket; `None` for other sockets.
fn listener_port(socket: &OwnedFd) -> Option<SocketPort> {
    let address = SocketAddr::try_from(rustix::net::getsockname(socket).ok()?).ok()?;
    let is_udp = sockopt::socket_type(socket).ok()? == SocketType::DGRAM;
    let is_listener = if is_udp {
        // Sockets to backends are connected, and listeners are not.
        rustix::net::getpeername(socket).is_err()
    } else {
        sockopt::socket_acceptconn(socket).ok()?
    };
    (is_listener && address.ip().is_unspecified()).then_some(SocketPort {
        number: address.port(),
        is_udp,
    })
}

/// Duplicates the listener sockets of a process. Reusing them preserves the connections in their
/// accept queues.
pub(super) fn duplicate_listeners(process: &Predecessor) -> HashMap<SocketPort, OwnedFd> {
    let sockets = process.duplicate_descriptors();
    sockets
        .filter_map(|socket| Some((listener_port(&socket)?, socket)))
        .collect()
}
