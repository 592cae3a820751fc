//! The supervisor of a lab (a local test cluster): PID 1 of the lab's PID namespace and parent of
//! all nodes. It serves requests on a Unix socket, and forwards TCP connections from the machine's
//! 127.0.0.1 to the masters (`forward`, in which a `ForwardedMaster` is one master).

use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kontiki_base::{CancellationToken, Tasks, error_chain};
use rustix::mount::{MountFlags, mount};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{Sender, channel};

use crate::controller::LabController;
use crate::forward::{self, ForwardedMaster};
use crate::lab_dir::LabDir;
use crate::node::LabNode;
use crate::protocol::{LabRequest, LabStatus, ResponseLine};
use crate::{Error, NodeRole, bridge, fake_nodes, probe, readiness};

const REQUEST_BYTES_MAX: u64 = 64 * 1024;
/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Progress messages that are buffered for a slow client. Further ones block the request.
const PROGRESS_MESSAGES_MAX: usize = 64;
/// How long the first master, and then all nodes, may take to be ready.
const UP_TIMEOUT_SECONDS: u64 = 120;

/// Runs the supervisor of a lab. Standard input is a descriptor of the network namespace in which
/// it listens on 127.0.0.1.
///
/// # Errors
/// The lab cannot be set up.
pub async fn supervise(path: &Path) -> Result<(), Error> {
    let dir = LabDir::new(path)?;
    // A new session, so that signals of the terminal do not reach the lab.
    let _already_session_leader = rustix::process::setsid();
    // The inherited /proc has the PIDs of the parent namespace.
    mount("proc", "/proc", "proc", MountFlags::empty(), None)
        .map_err(|e| Error::file("mount", Path::new("/proc"))(e.into()))?;
    let mut config = dir
        .config()?
        .ok_or_else(|| Error::Refused(format!("there is no lab in {}", dir.path().display())))?;
    bridge::create(config.families(), config.fake_nodes > 0).await?;

    let tasks = Tasks::new(CancellationToken::new());
    let namespace = std::io::stdin();
    let mut nodes = Vec::new();
    for node in &mut config.nodes {
        let backend = Arc::new(ForwardedMaster::new(node.address.primary()));
        if node.role == NodeRole::Master {
            let listener = forward::listen_in_namespace(namespace.as_fd(), node.port)?;
            node.port = port_of(&listener)?;
            forward::serve(&node.name, listener, vec![backend.clone()], &tasks)?;
        }
        let node_dir = dir.node_dir(&node.name);
        std::fs::create_dir_all(&node_dir).map_err(Error::file("make", &node_dir))?;
        nodes.push(LabNode::new(&dir, node.clone(), backend));
    }
    let masters: Vec<_> = nodes
        .iter()
        .filter(|n| n.is_master())
        .map(|n| n.forward_backend.clone())
        .collect();
    let listener = forward::listen_in_namespace(namespace.as_fd(), config.port)?;
    config.port = port_of(&listener)?;
    forward::serve("any master", listener, masters, &tasks)?;
    dir.write_config(&config)?;

    let socket = dir.socket();
    let listener = UnixListener::bind(&socket).map_err(Error::file("listen at", &socket))?;
    std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600))
        .map_err(Error::file("protect", &socket))?;
    let controller = Arc::new(Mutex::new(LabController::new(dir, config, nodes)));
    let token = tasks.token().clone();
    loop {
        let accepted = tokio::select! {
            () = token.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let (controller, token) = (controller.clone(), token.clone());
                tasks.spawn_transient("request", async move {
                    if let Err(e) = serve(stream, &controller, &token).await {
                        tracing::warn!(error = %e, "a request was not answered");
                    }
                });
            }
            Err(e) => tracing::warn!(error = %e, "cannot accept a connection"),
        }
    }
    tasks.stop().await;
    Ok(())
}

fn port_of(listener: &std::net::TcpListener) -> Result<u16, Error> {
    let address = listener.local_addr();
    Ok(address.map_err(Error::system("listen"))?.port())
}

/// Serves one request; `stop` is cancelled after [`LabRequest::Down`].
async fn serve(
    stream: UnixStream,
    controller: &Mutex<LabController>,
    stop: &CancellationToken,
) -> std::io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut text = String::new();
    let mut read = BufReader::new(read.take(REQUEST_BYTES_MAX));
    let line = read.read_line(&mut text);
    tokio::time::timeout(REQUEST_TIMEOUT, line)
        .await
        .map_err(|_| std::io::ErrorKind::TimedOut)??;
    if text.is_empty() {
        // `kontiki lab up` connects to check whether the supervisor listens.
        return Ok(());
    }
    let request: LabRequest = serde_json::from_str(&text)?;
    let is_down = request == LabRequest::Down;
    let (progress, mut messages) = channel(PROGRESS_MESSAGES_MAX);
    let work = execute(request, controller, progress);
    let send_progress = async {
        while let Some(text) = messages.recv().await {
            // The request is completed even if the client has disconnected.
            let _disconnected = write
                .write_all(&to_line(&ResponseLine::Progress(text)))
                .await;
        }
    };
    let (result, ()) = tokio::join!(work, send_progress);
    let response = match result {
        Ok(status) => ResponseLine::Done(status),
        Err(e) => ResponseLine::Failed(error_chain(&e)),
    };
    let sent = write.write_all(&to_line(&response)).await;
    if is_down {
        stop.cancel();
    }
    sent
}

fn to_line(response: &ResponseLine) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(response).expect("plain data");
    bytes.push(b'\n');
    bytes
}

async fn execute(
    request: LabRequest,
    controller: &Mutex<LabController>,
    progress: Sender<String>,
) -> Result<Option<LabStatus>, Error> {
    match request {
        LabRequest::Up => up(controller, &progress).await.map(|()| None),
        LabRequest::Ready { node, seconds } => {
            let ready = readiness::wait_for_nodes(controller, node.as_deref(), seconds);
            ready.await.map(|()| None)
        }
        LabRequest::Status => status(controller).await.map(Some),
        other => {
            let mut controller = controller.lock().await;
            controller.execute(other).await.map(|()| None)
        }
    }
}

async fn status(controller: &Mutex<LabController>) -> Result<LabStatus, Error> {
    // `None` selects all nodes.
    let probes = controller.lock().await.readiness_probes(None)?;
    let is_ready = join_all(probes.iter().map(async |p| p.is_ready().await)).await;
    let masters = probe::query_masters(&probes).await;
    let (mut ready, mut removed) = (Vec::new(), Vec::new());
    for (p, is_ready) in probes.iter().zip(is_ready) {
        if is_ready {
            ready.push(p.node.name.clone());
        } else if p.is_removed_from_cluster(&masters).await {
            removed.push(p.node.name.clone());
        }
    }
    let mut controller = controller.lock().await;
    controller.record_joined(&ready)?;
    Ok(controller.status(&ready, &masters, &removed))
}

/// Starts all nodes: first the masters that can start on their own, then the nodes that have to
/// join.
async fn up(controller: &Mutex<LabController>, progress: &Sender<String>) -> Result<(), Error> {
    let start = async |name: &str| {
        controller.lock().await.start(name).await?;
        let _disconnected = progress.send(format!("{name} started")).await;
        Ok::<_, Error>(())
    };
    let first_masters = controller.lock().await.masters_to_start_first();
    for name in &first_masters {
        start(name).await?;
    }
    readiness::wait_for_master(controller, UP_TIMEOUT_SECONDS).await?;
    let other_nodes = controller.lock().await.stopped_nodes();
    for name in &other_nodes {
        start(name).await?;
    }
    readiness::wait_for_nodes(controller, None, UP_TIMEOUT_SECONDS).await?;
    let fake_nodes = controller.lock().await.start_fake_nodes()?;
    let Some((client, dir, count)) = fake_nodes else {
        return Ok(());
    };
    let _disconnected = progress.send(format!("{count} fake nodes started")).await;
    let timeout = Duration::from_secs(UP_TIMEOUT_SECONDS);
    let has_exited = || async { controller.lock().await.has_fake_node_process_exited() };
    fake_nodes::wait_ready(&client, &dir, count, timeout, has_exited).await
}
