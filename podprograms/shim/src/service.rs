//! Serves containerd's task API for the containers of one pod.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use containerd_shim_protos::api::{self, Empty, Status};
use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::shim::oci::ProcessDetails;
use containerd_shim_protos::shim_async::{Task, create_task};
use containerd_shim_protos::ttrpc;
use containerd_shim_protos::ttrpc::asynchronous::transport::Listener;
use containerd_shim_protos::ttrpc::asynchronous::{Server, TtrpcContext};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::bundle::Bundle;
use crate::container::{Container, Pod};
use crate::error::{Context, Error, Result};
use crate::events::{Events, pack};
use crate::metrics;
use crate::process::Process;
use crate::reaper::{Exit, Reaper};
use crate::stdio::Fifos;

/// The crate knows version 3, which has the same messages.
const SERVICE_NAME: &str = "containerd.task.v2.Task";
/// A shim without containers exits after this time, in case containerd has lost it.
const EMPTY_TIMEOUT: Duration = Duration::from_mins(2);

type Reply<T> = ttrpc::Result<T>;

#[derive(Clone)]
struct Service {
    pod: Arc<Pod>,
    containers: watch::Sender<BTreeMap<String, Arc<Container>>>,
    shutdown: Arc<Notify>,
}

/// Returns when containerd has deleted all containers.
pub(crate) async fn serve(namespace: &str, listener: UnixListener, socket: &Path) -> Result<()> {
    let service = Service {
        pod: Arc::new(Pod {
            namespace: namespace.to_owned(),
            reaper: Reaper::start()?,
            events: Events::start(namespace),
        }),
        containers: watch::Sender::default(),
        shutdown: Arc::default(),
    };
    let methods = create_task(Arc::new(service.clone())).into_values();
    let services = HashMap::from_iter(methods.map(|all| (SERVICE_NAME.to_owned(), all)));
    let listener = Listener::try_from(listener).to("listen")?;
    let server = Server::new().add_listener(listener);
    let mut server = server.register_service(services);
    server.start().await.map_err(io::Error::other).to("serve")?;
    tokio::select! {
        () = service.shutdown.notified() => {}
        () = service.until_forgotten() => {}
    }
    let removed = std::fs::remove_file(socket);
    service.pod.events.flush().await;
    removed.to("remove the socket")
}

#[allow(unsafe_code, reason = "only libc has malloc_trim")]
fn release_memory() {
    // SAFETY: it takes no pointers.
    unsafe { libc::malloc_trim(0) };
}

/// ttrpc drops the handler of a request that times out or loses its connection.
async fn complete<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Reply<T> {
    let result = tokio::spawn(work).await;
    release_memory();
    Ok(result.expect("a panic ends the process")?)
}

impl Service {
    async fn until_forgotten(&self) {
        let mut containers = self.containers.subscribe();
        loop {
            let _ = containers.wait_for(BTreeMap::is_empty).await;
            if timeout(EMPTY_TIMEOUT, containers.changed()).await.is_err() {
                return;
            }
        }
    }

    fn container(&self, id: &str) -> Result<Arc<Container>> {
        let found = self.containers.borrow().get(id).cloned();
        found.ok_or_else(|| Error::NotFound(format!("the container {id}")))
    }

    fn process(&self, id: &str, exec_id: &str) -> Result<Arc<Process>> {
        self.container(id)?.process(exec_id)
    }

    fn forget(&self, id: &str) {
        self.containers.send_modify(|all| _ = all.remove(id));
    }

    async fn create_container(self, request: api::CreateTaskRequest) -> Result<u32> {
        let id = request.id.clone();
        if self.container(&id).is_ok() {
            return Err(Error::Exists(format!("the container {id}")));
        }
        let spec = Bundle(request.bundle.clone().into()).spec()?;
        let container = Arc::new(Container::new(&self.pod, &request, &spec)?);
        // A deletion during the creation has to find it.
        (self.containers).send_modify(|all| _ = all.insert(id.clone(), container.clone()));
        let created = container.create(request, spec).await;
        created.inspect_err(|_| self.forget(&id))?;
        Ok(container.init.pid())
    }

    async fn delete_process(self, request: api::DeleteRequest) -> Result<api::DeleteResponse> {
        let container = self.container(&request.id)?;
        let process = container.process(&request.exec_id)?;
        let exit = match &*request.exec_id {
            "" => (container.delete().await).inspect(|_| self.forget(&request.id))?,
            exec_id => container.delete_exec(exec_id).await?,
        };
        Ok(api::DeleteResponse {
            pid: process.pid(),
            exit_status: exit.status,
            exited_at: exit.timestamp(),
            ..Default::default()
        })
    }

    async fn set_paused(&self, id: &str, is_paused: bool) -> Reply<Empty> {
        let container = self.container(id)?;
        complete(async move { container.set_paused(is_paused).await }).await?;
        Ok(Empty::new())
    }
}

#[async_trait]
impl Task for Service {
    async fn create(
        &self,
        _: &TtrpcContext,
        request: api::CreateTaskRequest,
    ) -> Reply<api::CreateTaskResponse> {
        Ok(api::CreateTaskResponse {
            pid: complete(self.clone().create_container(request)).await?,
            ..Default::default()
        })
    }

    async fn start(&self, _: &TtrpcContext, r: api::StartRequest) -> Reply<api::StartResponse> {
        let container = self.container(&r.id)?;
        let start = async move {
            match r.exec_id.is_empty() {
                true => container.start().await,
                false => container.start_exec(r.exec_id).await,
            }
        };
        Ok(api::StartResponse {
            pid: complete(start).await?,
            ..Default::default()
        })
    }

    async fn exec(&self, _: &TtrpcContext, r: api::ExecProcessRequest) -> Reply<Empty> {
        let fifos = Fifos {
            stdin: r.stdin,
            stdout: r.stdout,
            stderr: r.stderr,
            is_terminal: r.terminal,
        };
        let spec = serde_json::from_slice::<serde_json::Map<_, _>>(&r.spec.value);
        let mut spec = spec.to("parse the process")?;
        spec.insert("terminal".into(), r.terminal.into());
        self.container(&r.id)?
            .add_exec(r.exec_id, spec.into(), fifos)?;
        Ok(Empty::new())
    }

    async fn state(&self, _: &TtrpcContext, r: api::StateRequest) -> Reply<api::StateResponse> {
        let container = self.container(&r.id)?;
        let process = container.process(&r.exec_id)?;
        let status = match (process.status(), container.init.status()) {
            (Status::RUNNING, Status::PAUSED) => Status::PAUSED,
            (own, _) => own,
        };
        let (fifos, exit) = (process.fifos.clone(), process.exit());
        Ok(api::StateResponse {
            id: [&r.exec_id, &r.id][usize::from(r.exec_id.is_empty())].clone(),
            exec_id: r.exec_id,
            bundle: container.bundle.0.to_string_lossy().into_owned(),
            pid: process.pid(),
            status: status.into(),
            stdin: fifos.stdin,
            stdout: fifos.stdout,
            stderr: fifos.stderr,
            terminal: fifos.is_terminal,
            exit_status: exit.map_or(0, |exit| exit.status),
            exited_at: exit.map_or_default(Exit::timestamp),
            ..Default::default()
        })
    }

    async fn wait(&self, _: &TtrpcContext, r: api::WaitRequest) -> Reply<api::WaitResponse> {
        let exit = self.process(&r.id, &r.exec_id)?.wait().await;
        Ok(api::WaitResponse {
            exit_status: exit.status,
            exited_at: exit.timestamp(),
            ..Default::default()
        })
    }

    async fn kill(&self, _: &TtrpcContext, r: api::KillRequest) -> Reply<Empty> {
        let container = self.container(&r.id)?;
        match &*r.exec_id {
            "" => complete(async move { container.kill(r.signal, r.all).await }).await?,
            exec_id => container.process(exec_id)?.signal(r.signal)?,
        }
        Ok(Empty::new())
    }

    async fn delete(&self, _: &TtrpcContext, r: api::DeleteRequest) -> Reply<api::DeleteResponse> {
        complete(self.clone().delete_process(r)).await
    }

    async fn pause(&self, _: &TtrpcContext, r: api::PauseRequest) -> Reply<Empty> {
        self.set_paused(&r.id, true).await
    }

    async fn resume(&self, _: &TtrpcContext, r: api::ResumeRequest) -> Reply<Empty> {
        self.set_paused(&r.id, false).await
    }

    async fn update(&self, _: &TtrpcContext, r: api::UpdateTaskRequest) -> Reply<Empty> {
        let container = self.container(&r.id)?;
        complete(async move { container.update(&r.resources.value).await }).await?;
        Ok(Empty::new())
    }

    async fn resize_pty(&self, _: &TtrpcContext, r: api::ResizePtyRequest) -> Reply<Empty> {
        self.process(&r.id, &r.exec_id)?.resize(r.width, r.height)?;
        Ok(Empty::new())
    }

    async fn close_io(&self, _: &TtrpcContext, r: api::CloseIORequest) -> Reply<Empty> {
        self.process(&r.id, &r.exec_id)?.close_input();
        Ok(Empty::new())
    }

    async fn pids(&self, _: &TtrpcContext, r: api::PidsRequest) -> Reply<api::PidsResponse> {
        let container = self.container(&r.id)?;
        let details = |exec_id| {
            let details = ProcessDetails {
                exec_id,
                ..Default::default()
            };
            pack("containerd.runc.v1", &details)
        };
        let describe = |pid| api::ProcessInfo {
            pid,
            info: (container.exec_id_of(pid)).map_or(MessageField::none(), details),
            ..Default::default()
        };
        let pids = container.cgroup.processes();
        Ok(api::PidsResponse {
            processes: pids.into_iter().map(describe).collect(),
            ..Default::default()
        })
    }

    async fn stats(&self, _: &TtrpcContext, r: api::StatsRequest) -> Reply<api::StatsResponse> {
        Ok(api::StatsResponse {
            stats: metrics::read(&self.container(&r.id)?.cgroup),
            ..Default::default()
        })
    }

    async fn checkpoint(&self, _: &TtrpcContext, _: api::CheckpointTaskRequest) -> Reply<Empty> {
        Err(Error::Unsupported("checkpoints").into())
    }

    async fn connect(
        &self,
        _: &TtrpcContext,
        r: api::ConnectRequest,
    ) -> Reply<api::ConnectResponse> {
        Ok(api::ConnectResponse {
            shim_pid: std::process::id(),
            task_pid: self.container(&r.id).map_or(0, |c| c.init.pid()),
            ..Default::default()
        })
    }

    async fn shutdown(&self, _: &TtrpcContext, _: api::ShutdownRequest) -> Reply<Empty> {
        if self.containers.borrow().is_empty() {
            self.shutdown.notify_one();
        }
        Ok(Empty::new())
    }
}
