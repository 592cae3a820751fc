//! [`VolumeJobs`]: answers the leader's requests, and runs each job on a thread.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::{CancellationToken, Tasks, error_chain};
use kontiki_restic::{FileKind, MasterKey, Priority, Progress, Repository};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::backups::StoredFiles;
use crate::error::JobError;
use crate::host::VolumeHost;
use crate::layout::Layout;
use crate::protocol::{
    self, Inspection, Job, Moment, Outcome, Reply, Request, StorageAnswer, StorageOperation,
};
use crate::receive::Receiver;
use crate::send::Sender;
use crate::storage::{Answered, RemoteBackend};

/// How long an exchange waits for a call.
const POLL_TIME: Duration = Duration::from_secs(1);
/// A job is cancelled when the leader has not asked for it for this long.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Further jobs are refused.
const JOBS_MAX: usize = 256;

struct Call {
    volume: usize,
    operation: StorageOperation,
    content: Bytes,
    answer: oneshot::Sender<Answered>,
}

struct RunningJob {
    /// The volumes whose files it uses. Backups have files of their own.
    uses: Vec<(String, bool)>,
    progress: Progress,
    cancelled: CancellationToken,
    calls: tokio::sync::Mutex<mpsc::Receiver<Call>>,
    unanswered: Mutex<HashMap<u64, oneshot::Sender<Answered>>>,
    next_call: AtomicU64,
    asked: Notify,
    result: watch::Sender<Option<Reply>>,
}

/// The jobs of a node.
pub struct VolumeJobs {
    host: Arc<dyn VolumeHost>,
    layout: Layout,
    stored: StoredFiles,
    jobs: Mutex<HashMap<u64, Arc<RunningJob>>>,
    tasks: Tasks,
}

impl Job {
    fn uses(&self) -> Vec<(String, bool)> {
        let names: Vec<&String> = match self {
            Job::Send { volumes, .. } => volumes.iter().map(|sent| &sent.volume).collect(),
            Job::Prepare { volumes } => volumes.iter().collect(),
            Job::Receive { differences, .. } => differences.iter().map(|d| &d.volume).collect(),
            Job::Restore { volume, .. }
            | Job::Install { volume, .. }
            | Job::Clean { volume, .. } => {
                vec![volume]
            }
        };
        let is_backup = matches!(self, Job::Send { moment, .. } if *moment == Moment::Backup);
        names.into_iter().map(|n| (n.clone(), is_backup)).collect()
    }
}

fn failed(error: &(dyn std::error::Error + 'static)) -> Reply {
    Reply::Failed(error_chain(error))
}

impl RunningJob {
    async fn finished(&self) -> Option<Reply> {
        let mut result = self.result.subscribe();
        result.wait_for(Option::is_some).await.ok()?.clone()
    }

    async fn exchange(
        &self,
        answer: Option<(u64, StorageAnswer)>,
        content: Bytes,
    ) -> (Reply, Bytes) {
        self.asked.notify_one();
        if let Some((call, answer)) = answer
            && let Some(waiting) = self.unanswered.lock().remove(&call)
        {
            // The job may have been cancelled.
            let _ = waiting.send((answer, content));
        }
        tokio::select! {
            Some(call) = async { self.calls.lock().await.recv().await } => {
                let number = self.next_call.fetch_add(1, Ordering::Relaxed);
                self.unanswered.lock().insert(number, call.answer);
                let reply = Reply::Call {
                    call: number,
                    volume: call.volume,
                    operation: call.operation,
                    progress: self.progress.bytes(),
                };
                (reply, call.content)
            }
            Some(reply) = self.finished() => (reply, Bytes::new()),
            () = sleep(POLL_TIME) => (Reply::Running(self.progress.bytes()), Bytes::new()),
        }
    }

    async fn silence(&self) {
        while timeout(SILENCE_MAX, self.asked.notified()).await.is_ok() {}
    }

    /// The repository of a job's volume, whose operations the leader runs.
    fn repository(&self, calls: &mpsc::Sender<Call>, volume: usize, key: &MasterKey) -> Repository {
        let (calls, cancelled, runtime) =
            (calls.clone(), self.cancelled.clone(), Handle::current());
        let backend = RemoteBackend(move |operation, content| {
            let (answer, answered) = oneshot::channel();
            let call = Call {
                volume,
                operation,
                content,
                answer,
            };
            let exchange = async {
                calls.send(call).await.ok()?;
                answered.await.ok()
            };
            let answered = runtime.block_on(cancelled.run_until_cancelled(exchange));
            (answered.flatten()).ok_or_else(|| io::Error::other("the copy was cancelled"))
        });
        Repository::new(Arc::new(backend), key.clone())
    }
}

impl VolumeJobs {
    /// The jobs end with `tasks`.
    pub fn new(layout: Layout, host: Arc<dyn VolumeHost>, tasks: &Tasks) -> Arc<VolumeJobs> {
        Arc::new(VolumeJobs {
            host,
            stored: StoredFiles::new(layout.clone()),
            layout,
            jobs: Mutex::default(),
            tasks: tasks.clone(),
        })
    }

    /// Answers an encoded [`Request`] of the leader.
    pub async fn handle(self: &Arc<Self>, message: Bytes) -> Bytes {
        let (reply, content) = match protocol::decode(&message) {
            Err(e) => (failed(&e), Bytes::new()),
            Ok((Request::Ping, _)) => (Reply::Done, Bytes::new()),
            Ok((Request::Start { number, job }, _)) => (self.start(number, job), Bytes::new()),
            Ok((Request::Exchange { number, answer }, content)) => {
                let job = self.jobs.lock().get(&number).cloned();
                match job {
                    Some(job) => job.exchange(answer, content).await,
                    None => (Reply::Done, Bytes::new()),
                }
            }
            Ok((request, content)) => {
                let this = self.clone();
                match spawn_blocking(move || this.answer(request, content)).await {
                    Ok(Ok(answer)) => answer,
                    Ok(Err(e)) => (failed(&e), Bytes::new()),
                    Err(e) => (failed(&e), Bytes::new()),
                }
            }
        };
        protocol::encode(&reply, &content)
    }

    fn answer(&self, request: Request, content: Bytes) -> Result<(Reply, Bytes), JobError> {
        let reply = match request {
            Request::Storage { area, operation } => {
                // The first file of a repository is its key.
                let may_be_new = matches!(&operation, StorageOperation::Write(file) if file.kind == FileKind::Key);
                let (answer, content) =
                    self.stored
                        .execute(&area, operation, content, self.host.reserved_bytes())?;
                if may_be_new {
                    self.host.directories_changed();
                }
                return Ok((Reply::Storage(answer), content));
            }
            Request::Inspect { volume } => {
                self.layout.of(&volume)?;
                Reply::Inspected(Inspection {
                    has_data: self.host.has_data(&volume),
                    is_mounted: self.host.is_mounted(&volume),
                    free_bytes: self
                        .stored
                        .disk_bytes()?
                        .1
                        .saturating_sub(self.host.reserved_bytes()),
                })
            }
            Request::ListRepositories => Reply::Repositories(self.layout.repositories().collect()),
            Request::RemoveRepository { repository } => {
                self.stored.remove_repository(&repository)?;
                self.host.directories_changed();
                Reply::Done
            }
            Request::Ping | Request::Start { .. } | Request::Exchange { .. } => {
                unreachable!("they do not block")
            }
        };
        Ok((reply, Bytes::new()))
    }

    fn start(self: &Arc<Self>, number: u64, job: Job) -> Reply {
        let (calls, receiver) = mpsc::channel(1);
        let running = Arc::new(RunningJob {
            uses: job.uses(),
            progress: Progress::default(),
            cancelled: self.tasks.token().child_token(),
            calls: receiver.into(),
            unanswered: Mutex::default(),
            next_call: AtomicU64::new(0),
            asked: Notify::new(),
            result: watch::Sender::new(None),
        });
        let mut jobs = self.jobs.lock();
        if jobs.contains_key(&number) {
            return Reply::Done;
        }
        if jobs
            .values()
            .filter(|job| job.result.borrow().is_none())
            .count()
            >= JOBS_MAX
        {
            return Reply::Failed(format!("{JOBS_MAX} copies are running already"));
        }
        let shares_files =
            |other: &&Arc<RunningJob>| other.uses.iter().any(|u| running.uses.contains(u));
        let earlier = Vec::from_iter(jobs.values().filter(shares_files).cloned());
        jobs.insert(number, running.clone());
        let this = self.clone();
        self.tasks.spawn_transient("volume job", async move {
            this.supervise(&running, &earlier, job, calls).await;
            drop(earlier);
            // The leader has yet to fetch the result.
            (running.cancelled.run_until_cancelled(running.silence())).await;
            this.jobs.lock().remove(&number);
        });
        Reply::Done
    }

    async fn supervise(
        self: &Arc<Self>,
        running: &Arc<RunningJob>,
        earlier: &[Arc<RunningJob>],
        job: Job,
        calls: mpsc::Sender<Call>,
    ) {
        for other in earlier {
            other.cancelled.cancel();
            other.finished().await;
        }
        // A second copy is of no use until its difference is applied.
        let needs_leader = !matches!(job, Job::Receive { .. } | Job::Prepare { .. });
        let (this, state) = (self.clone(), running.clone());
        let mut work = spawn_blocking(move || this.run(&job, &state, &calls));
        let result = tokio::select! {
            result = &mut work => Some(result),
            () = self.tasks.token().cancelled() => None,
            () = running.cancelled.cancelled(), if needs_leader => None,
            () = running.silence(), if needs_leader => None,
            () = self.follow_pressure(&running.progress) => None,
        };
        let result = match result {
            Some(result) => result,
            None => {
                running.cancelled.cancel();
                running.progress.cancel();
                work.await
            }
        };
        self.host.directories_changed();
        running.result.send_replace(Some(match result {
            Ok(Ok(outcome)) => Reply::Finished(outcome),
            _ if self.tasks.token().is_cancelled() => Reply::Done,
            Ok(Err(e)) => failed(&e),
            Err(e) => failed(&e),
        }));
    }

    /// A nice value counts only within a cgroup, and pods have their own. This never returns.
    async fn follow_pressure(&self, progress: &Progress) {
        loop {
            sleep(POLL_TIME).await;
            progress.set_yielding(self.host.are_pods_stalled());
        }
    }

    fn run(
        &self,
        job: &Job,
        running: &RunningJob,
        calls: &mpsc::Sender<Call>,
    ) -> Result<Outcome, JobError> {
        let (host, layout, progress) = (&*self.host, &self.layout, &running.progress);
        let receiver = |volume| Receiver::open((host, layout), volume, progress);
        match job {
            Job::Send { volumes, moment } => {
                let repositories = volumes.iter().enumerate();
                let repositories = repositories.map(|(i, v)| running.repository(calls, i, &v.key));
                let sender = Sender {
                    host,
                    layout,
                    progress,
                    volumes,
                    moment: *moment,
                };
                return sender.run(&Vec::from_iter(repositories));
            }
            Job::Prepare { volumes } => {
                let all: Result<Vec<_>, _> = volumes.iter().map(|v| receiver(v)).collect();
                return Ok(Outcome::Copies(Receiver::prepare_all(&mut all?)?));
            }
            Job::Receive {
                differences,
                is_urgent,
            } => {
                let priority = [Priority::Background, Priority::Normal][usize::from(*is_urgent)];
                let all = differences.iter().map(|d| receiver(&d.volume));
                let mut all = all.collect::<Result<Vec<_>, _>>()?;
                Receiver::receive_all(&mut all, differences, priority)?;
            }
            Job::Restore {
                volume,
                key,
                tree,
                block_bytes,
            } => {
                let repository = running.repository(calls, 0, key);
                receiver(volume)?.restore(&repository, *tree, *block_bytes)?;
            }
            Job::Install {
                volume,
                claim,
                tree,
                is_restored,
            } => receiver(volume)?.install(claim, *tree, *is_restored)?,
            Job::Clean {
                volume,
                keeps_standby,
                retires_directory,
            } => receiver(volume)?.clean(*keeps_standby, *retires_directory)?,
        }
        Ok(Outcome::Done)
    }
}
