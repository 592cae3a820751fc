//! [`Container`]: the life of a container and of its further processes, and their events.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use containerd_shim_protos::api::{CreateTaskRequest, Status};
use containerd_shim_protos::events::task as events;
use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::shim::oci::Options;
use containerd_shim_protos::topics;
use serde_json::Value;
use tokio::time::timeout;

use crate::bundle::{self, Bundle, Spec};
use crate::cgroup::Cgroup;
use crate::error::{Error, Result, log_failure};
use crate::events::Events;
use crate::process::Process;
use crate::reaper::{Exit, Reaper, Watched};
use crate::runtime::{self, Runtime};
use crate::stdio::{Fifos, Prepared, Streams};
use crate::{rootfs, sandbox};

const SIGKILL: u32 = libc::SIGKILL.cast_unsigned();
/// How long an exit waits for a running containerd to read the rest of the log.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);
/// For a process that has got SIGKILL, and may wait for a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// What the containers of a shim share.
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) reaper: Reaper,
    pub(crate) events: Events,
}

struct Exec {
    process: Arc<Process>,
    /// Until the start.
    spec: Value,
}

pub(crate) struct Container {
    pod: Arc<Pod>,
    id: String,
    pub(crate) bundle: Bundle,
    pub(crate) cgroup: Cgroup,
    options: Options,
    /// A plain sandbox has none.
    runtime: Option<Runtime>,
    /// Otherwise the kernel does not end the other processes with the first.
    has_own_pids: bool,
    pub(crate) init: Arc<Process>,
    execs: Mutex<BTreeMap<String, Exec>>,
    /// Orders the changes of the first process, and their events.
    changes: tokio::sync::Mutex<()>,
    reported_oom_kills: AtomicU64,
}

/// Connects a new process, or else kills it.
fn connect(process: &Process, child: &Watched, prepared: Prepared) -> Result<()> {
    match prepared.connect(child) {
        Ok(streams) => {
            process.attach(child.clone(), streams);
            Ok(())
        }
        Err(error) => {
            process.attach(child.clone(), Streams::default());
            let _exited = process.signal(SIGKILL);
            Err(error)
        }
    }
}

impl Container {
    pub(crate) fn new(pod: &Arc<Pod>, request: &CreateTaskRequest, spec: &Spec) -> Result<Self> {
        if !request.checkpoint.is_empty() {
            return Err(Error::Unsupported("checkpoints"));
        }
        let (bundle, id) = (Bundle(request.bundle.clone().into()), request.id.clone());
        let options = runtime::options(&request.options)?;
        let binary = runtime::binary(&options);
        let is_plain = sandbox::is_plain(spec, &binary);
        let runtime = || Runtime::new(&binary, (&pod.namespace, &id), &bundle, &pod.reaper);
        Ok(Container {
            runtime: (!is_plain).then(runtime),
            cgroup: Cgroup::of(spec)?,
            has_own_pids: spec.creates_namespace("pid"),
            init: Arc::new(Process::new(Fifos {
                stdin: request.stdin.clone(),
                stdout: request.stdout.clone(),
                stderr: request.stderr.clone(),
                is_terminal: request.terminal,
            })),
            pod: pod.clone(),
            id,
            bundle,
            options,
            execs: Mutex::default(),
            changes: Default::default(),
            reported_oom_kills: AtomicU64::new(0),
        })
    }

    fn runtime(&self) -> Result<&Runtime> {
        (self.runtime.as_ref()).ok_or(Error::Unsupported("this operation on a sandbox"))
    }

    fn execs(&self) -> MutexGuard<'_, BTreeMap<String, Exec>> {
        self.execs.lock().expect("a panic ends the process")
    }

    fn owner(&self) -> (u32, u32) {
        (self.options.io_uid, self.options.io_gid)
    }

    /// The first process has an empty ID.
    pub(crate) fn process(&self, exec_id: &str) -> Result<Arc<Process>> {
        if exec_id.is_empty() {
            return Ok(self.init.clone());
        }
        let found = self.execs().get(exec_id).map(|exec| exec.process.clone());
        found.ok_or_else(|| Error::NotFound(format!("the process {exec_id}")))
    }

    pub(crate) fn exec_id_of(&self, pid: u32) -> Option<String> {
        let execs = self.execs();
        let found = execs.iter().find(|(_, exec)| exec.process.pid() == pid);
        found.map(|(id, _)| id.clone())
    }

    /// After a failure nothing is left but the mount of the root.
    pub(crate) async fn create(
        self: &Arc<Self>,
        request: CreateTaskRequest,
        spec: Spec,
    ) -> Result<()> {
        let _guard = self.changes.lock().await;
        let child = match self.spawn(&request, spec).await {
            Ok(child) => child,
            Err(error) => {
                log_failure(self.remove().await);
                self.init.set_exit(Exit::killed());
                return Err(error);
            }
        };
        let io = events::TaskIO {
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr,
            terminal: request.terminal,
            ..Default::default()
        };
        let event = events::TaskCreate {
            container_id: request.id,
            bundle: request.bundle,
            rootfs: request.rootfs,
            io: MessageField::some(io),
            pid: child.pid,
            ..Default::default()
        };
        (self.pod.events).send(topics::TASK_CREATE_EVENT_TOPIC, &event);
        tokio::spawn(self.clone().follow(child));
        Ok(())
    }

    async fn spawn(&self, request: &CreateTaskRequest, spec: Spec) -> Result<Watched> {
        self.bundle.set_runtime(&runtime::binary(&self.options))?;
        let Some(runtime) = &self.runtime else {
            let child = self.pod.reaper.watch(&sandbox::spawn(spec, &self.cgroup)?);
            self.init.attach(child.clone(), Streams::default());
            (self.bundle).write(bundle::PID, child.pid.to_string().as_bytes())?;
            return Ok(child);
        };
        self.bundle.anchor_cgroup(&spec)?;
        drop(spec);
        rootfs::mount_all(&request.rootfs, &self.bundle).await?;
        let (prepared, ends) = self.init.fifos.prepare(&self.bundle, self.owner()).await?;
        let child = runtime.create(&self.options, ends).await?;
        connect(&self.init, &child, prepared).map(|()| child)
    }

    /// Returns whether there were new kills.
    fn report_oom_kills(&self) -> bool {
        let kills = self.cgroup.oom_kills();
        let is_new = self.reported_oom_kills.fetch_max(kills, Ordering::Relaxed) < kills;
        if is_new {
            let event = events::TaskOOM {
                container_id: self.id.clone(),
                ..Default::default()
            };
            self.pod.events.send(topics::TASK_OOM_EVENT_TOPIC, &event);
        }
        is_new
    }

    fn report_exit(&self, id: &str, process: &Process, exit: Exit) {
        process.set_exit(exit);
        let event = events::TaskExit {
            container_id: self.id.clone(),
            id: id.to_owned(),
            pid: process.pid(),
            exit_status: exit.status,
            exited_at: exit.timestamp(),
            ..Default::default()
        };
        self.pod.events.send(topics::TASK_EXIT_EVENT_TOPIC, &event);
    }

    /// Reports OOM kills, and the exit of the first process after all others.
    async fn follow(self: Arc<Self>, child: Watched) {
        let follow_oom = async {
            // A kernel without the controller kills for the whole node only.
            let _ = (self.cgroup.follow_oom(|| _ = self.report_oom_kills())).await;
            std::future::pending().await
        };
        let exit = tokio::select! {
            exit = child.exit() => exit,
            never = follow_oom => never,
        };
        log_failure(self.bundle.set_exit(exit));
        self.report_oom_kills();
        if self.reported_oom_kills.load(Ordering::Relaxed) > 0 {
            // containerd needs the reason before the exit.
            self.pod.events.flush().await;
        }
        let _guard = self.changes.lock().await;
        if let Some(runtime) = &self.runtime
            && !self.has_own_pids
            && !self.cgroup.processes().is_empty()
        {
            log_failure(runtime.kill(SIGKILL, true).await);
        }
        let execs = Vec::from_iter(self.execs().values().map(|exec| exec.process.clone()));
        for exec in execs.iter().filter(|e| e.status() == Status::RUNNING) {
            let _ = timeout(KILL_TIMEOUT, exec.wait()).await;
        }
        // containerd stops reading when it hears of the exit. One that restarts reads only the logs
        // of running containers.
        while self.init.status() != Status::CREATED {
            let is_read = self.pod.events.is_containerd_up();
            if self.init.flush(LOG_TIMEOUT).await || is_read && self.pod.events.is_containerd_up() {
                break;
            }
        }
        self.report_exit(&self.id, &self.init, exit);
    }

    pub(crate) async fn start(&self) -> Result<u32> {
        let _guard = self.changes.lock().await;
        self.init.require(&[Status::CREATED])?;
        if let Some(runtime) = &self.runtime {
            runtime.run("start").await?;
        }
        self.init.set_status(Status::RUNNING);
        let event = events::TaskStart {
            container_id: self.id.clone(),
            pid: self.init.pid(),
            ..Default::default()
        };
        self.pod.events.send(topics::TASK_START_EVENT_TOPIC, &event);
        Ok(event.pid)
    }

    pub(crate) async fn set_paused(&self, is_paused: bool) -> Result<()> {
        let _guard = self.changes.lock().await;
        let (runtime, container_id) = (self.runtime()?, self.id.clone());
        if is_paused {
            self.init.require(&[Status::RUNNING])?;
            runtime.run("pause").await?;
            self.init.set_status(Status::PAUSED);
            let event = events::TaskPaused {
                container_id,
                ..Default::default()
            };
            (self.pod.events).send(topics::TASK_PAUSED_EVENT_TOPIC, &event);
        } else {
            self.init.require(&[Status::PAUSED])?;
            runtime.run("resume").await?;
            self.init.set_status(Status::RUNNING);
            let event = events::TaskResumed {
                container_id,
                ..Default::default()
            };
            (self.pod.events).send(topics::TASK_RESUMED_EVENT_TOPIC, &event);
        }
        Ok(())
    }

    /// A sandbox has no resources to change.
    pub(crate) async fn update(&self, resources: &[u8]) -> Result<()> {
        let _guard = self.changes.lock().await;
        match &self.runtime {
            _ if !self.init.is_alive() => Err(Error::Exited),
            Some(runtime) => runtime.update(resources).await,
            None => Ok(()),
        }
    }

    /// It does not wait for other changes, which may hang.
    pub(crate) async fn kill(&self, signal: u32, is_for_all: bool) -> Result<()> {
        let Some(runtime) = self.runtime.as_ref().filter(|_| self.init.is_alive()) else {
            return self.init.signal(signal);
        };
        let killed = runtime.kill(signal, is_for_all).await;
        if killed.is_err() {
            // The runtime may have seen an exit that is yet to be reaped.
            self.pod.reaper.reap();
        }
        killed.map_err(|error| match self.init.is_alive() {
            true => error,
            false => Error::Exited,
        })
    }

    async fn remove(&self) -> Result<()> {
        match &self.runtime {
            Some(runtime) => runtime.delete().await?,
            None => self.cgroup.remove()?,
        }
        self.bundle.set_deleted();
        Ok(())
    }

    /// Removes a container that has stopped or was never started.
    pub(crate) async fn delete(&self) -> Result<Exit> {
        let guard = self.changes.lock().await;
        self.init.require(&[Status::CREATED, Status::STOPPED])?;
        self.remove().await?;
        drop(guard);
        let exit = timeout(KILL_TIMEOUT, self.init.wait()).await;
        let exit = exit.unwrap_or_else(|_| Exit::killed());
        self.init.close_streams().await;
        let execs = std::mem::take(&mut *self.execs());
        for exec in execs.into_values() {
            if exec.process.exit().is_none() {
                exec.process.set_exit(Exit::killed());
            }
            exec.process.close_streams().await;
        }
        let event = events::TaskDelete {
            container_id: self.id.clone(),
            pid: self.init.pid(),
            exit_status: exit.status,
            exited_at: exit.timestamp(),
            ..Default::default()
        };
        (self.pod.events).send(topics::TASK_DELETE_EVENT_TOPIC, &event);
        Ok(exit)
    }

    pub(crate) fn add_exec(&self, exec_id: String, spec: Value, fifos: Fifos) -> Result<()> {
        self.runtime()?;
        self.init.require(&[Status::CREATED, Status::RUNNING])?;
        if self.process(&exec_id).is_ok() {
            return Err(Error::Exists(format!("the process {exec_id}")));
        }
        let process = Arc::new(Process::new(fifos));
        self.execs().insert(exec_id.clone(), Exec { process, spec });
        let event = events::TaskExecAdded {
            container_id: self.id.clone(),
            exec_id,
            ..Default::default()
        };
        (self.pod.events).send(topics::TASK_EXEC_ADDED_EVENT_TOPIC, &event);
        Ok(())
    }

    pub(crate) async fn start_exec(self: Arc<Self>, exec_id: String) -> Result<u32> {
        let process = self.process(&exec_id)?;
        process.require(&[Status::CREATED])?;
        process.set_status(Status::RUNNING);
        let spec = (self.execs().get_mut(&exec_id)).map_or_default(|e| std::mem::take(&mut e.spec));
        let launch = async {
            if !self.init.is_alive() {
                return Err(Error::State("in a container that has stopped"));
            }
            let (prepared, ends) = process.fifos.prepare(&self.bundle, self.owner()).await?;
            let child = self.runtime()?.exec(spec, self.init.pid(), ends).await?;
            connect(&process, &child, prepared).map(|()| child)
        };
        let child = (launch.await).inspect_err(|_| process.set_exit(Exit::killed()))?;
        let event = events::TaskExecStarted {
            container_id: self.id.clone(),
            exec_id: exec_id.clone(),
            pid: child.pid,
            ..Default::default()
        };
        (self.pod.events).send(topics::TASK_EXEC_STARTED_EVENT_TOPIC, &event);
        tokio::spawn(async move { self.report_exit(&exec_id, &process, child.exit().await) });
        Ok(event.pid)
    }

    pub(crate) async fn delete_exec(&self, exec_id: &str) -> Result<Exit> {
        let process = self.process(exec_id)?;
        process.require(&[Status::CREATED, Status::STOPPED])?;
        let exit = process.exit().unwrap_or_else(|| Exit::now(0));
        process.set_exit(exit);
        process.close_streams().await;
        self.execs().remove(exec_id);
        Ok(exit)
    }
}
