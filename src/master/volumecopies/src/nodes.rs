//! [`NodeClient`]: runs jobs on a node, and serves their calls.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::select_all;
use kontiki_base::{CancellationToken, error_chain};
use kontiki_reconcile::Informer;
use kontiki_reconcile::views::NodeView;
use kontiki_restic::{Backend, FileKind, Id};
use kontiki_volumejobs::protocol::{
    self, Area, Inspection, Job, Outcome, Reply, Request, StorageAnswer, StorageOperation,
};
use kontiki_volumejobs::storage::{self, Answered, RemoteBackend};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::bandwidth::Bandwidth;
use crate::congestion::PathDelays;
use crate::error::{CopyError, Result};
use crate::progress::Reporter;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A pack passes in this time at 1 Mbit/s, beside three others.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(5);
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A smaller transfer has no pause after it.
const BULK_BYTES_MIN: usize = 256 << 10;
/// One more than a job has threads, so that the node always hears of the leader.
const EXCHANGES: usize = 5;

/// Opens connections to the kubelets.
#[async_trait]
pub trait Kubelets: Send + Sync + 'static {
    /// Connects to the kubelet of a node.
    async fn connect(&self, node: &str) -> io::Result<Box<dyn KubeletChannel>>;
}

/// A connection to a kubelet.
#[async_trait]
pub trait KubeletChannel: Send {
    /// Posts a message to [`protocol::PATH`], and returns the reply. The kind of the error is
    /// `Unsupported` if the kubelet does not know that path.
    async fn post(&mut self, message: Bytes) -> io::Result<Bytes>;
}

/// What a job may do with its repositories.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    /// It also adds packs and indexes.
    Append,
}

/// What slows the copies for which no pod waits.
pub(crate) struct Pacing {
    pub(crate) bandwidth: Bandwidth,
    pub(crate) delays: PathDelays,
}

/// The connections of one operation to one node.
pub(crate) struct NodeClient {
    pub(crate) name: String,
    kubelets: Arc<dyn Kubelets>,
    nodes: Informer<NodeView>,
    idle: Mutex<Vec<Box<dyn KubeletChannel>>>,
    pacing: Option<Arc<Pacing>>,
}

pub(crate) fn is_up(node: &NodeView) -> bool {
    node.is_ready() && !node.is_out_of_service()
}

/// A file has the hash of its content as its name, so a write changes no existing one.
fn execute(
    backend: &dyn Backend,
    may_append: bool,
    call: StorageOperation,
    content: Bytes,
) -> Answered {
    let is_allowed = match &call {
        StorageOperation::List(_) | StorageOperation::Read(..) => true,
        StorageOperation::Write(file) => {
            may_append
                && matches!(file.kind, FileKind::Pack | FileKind::Index)
                && file.id == Id::of(&content)
        }
        StorageOperation::Remove(_) => false,
    };
    match is_allowed {
        true => storage::execute(backend, call, content),
        false => (
            StorageAnswer::Failed(format!("{call:?} is refused")),
            Bytes::new(),
        ),
    }
}

impl NodeClient {
    pub(crate) fn new(
        name: &str,
        kubelets: &Arc<dyn Kubelets>,
        nodes: &Informer<NodeView>,
        pacing: Option<Arc<Pacing>>,
    ) -> Arc<NodeClient> {
        Arc::new(NodeClient {
            name: name.to_owned(),
            kubelets: kubelets.clone(),
            nodes: nodes.clone(),
            idle: Mutex::default(),
            pacing,
        })
    }

    fn failure(&self, message: impl Into<String>) -> CopyError {
        CopyError::Node {
            node: self.name.clone(),
            message: message.into(),
        }
    }

    pub(crate) fn unexpected(&self) -> CopyError {
        self.failure("its reply does not fit the request")
    }

    fn unreachable(&self, source: io::Error) -> CopyError {
        CopyError::Unreachable {
            node: self.name.clone(),
            source,
        }
    }

    async fn post(&self, message: Bytes, is_repeatable: bool) -> io::Result<Bytes> {
        let mut idle = self.idle.lock().pop();
        loop {
            let (mut channel, is_new) = match idle.take() {
                Some(channel) => (channel, false),
                None => (
                    timeout(CONNECT_TIMEOUT, self.kubelets.connect(&self.name)).await??,
                    true,
                ),
            };
            match timeout(REQUEST_TIMEOUT, channel.post(message.clone())).await? {
                // The kubelet may have closed an idle connection.
                Err(_) if is_repeatable && !is_new => {}
                reply => return reply.inspect(|_| self.idle.lock().push(channel)),
            }
        }
    }

    async fn call(&self, request: &Request, content: Bytes) -> Result<(Reply, Bytes)> {
        let (start, sent_bytes) = (Instant::now(), content.len());
        let reply = self.call_at_once(request, content).await?;
        if let Some(Pacing { delays, .. }) = self.pacing.as_deref() {
            delays.record(&self.name, start.elapsed());
            if sent_bytes + reply.1.len() >= BULK_BYTES_MIN {
                let probe = || async {
                    let reply = self.call_at_once(&Request::Ping, Bytes::new());
                    reply.await.is_ok()
                };
                delays.pause(&self.name, start.elapsed(), probe).await;
            }
        }
        Ok(reply)
    }

    async fn call_at_once(&self, request: &Request, content: Bytes) -> Result<(Reply, Bytes)> {
        let is_repeatable = !matches!(request, Request::Exchange { .. });
        let message = protocol::encode(request, &content);
        drop(content);
        let down = async {
            while self.nodes.get("", &self.name).is_some_and(|n| is_up(&n)) {
                sleep(READINESS_POLL_INTERVAL).await;
            }
        };
        let reply = tokio::select! {
            biased;
            () = down => Err(io::Error::other("it is not ready")),
            reply = self.post(message, is_repeatable) => reply,
        };
        let reply = reply.map_err(|e| match e.kind() {
            io::ErrorKind::Unsupported => {
                self.failure("its release cannot copy volumes; upgrade it")
            }
            _ => self.unreachable(e),
        })?;
        match protocol::decode(&reply).map_err(|e| self.failure(e.to_string()))? {
            (Reply::Failed(message), _) => Err(self.failure(message)),
            reply => Ok(reply),
        }
    }

    pub(crate) async fn inspect(&self, volume: &str) -> Result<Inspection> {
        let volume = volume.to_owned();
        match self
            .call(&Request::Inspect { volume }, Bytes::new())
            .await?
        {
            (Reply::Inspected(inspection), _) => Ok(inspection),
            _ => Err(self.unexpected()),
        }
    }

    pub(crate) async fn repositories(&self) -> Result<Vec<String>> {
        match self.call(&Request::ListRepositories, Bytes::new()).await? {
            (Reply::Repositories(names), _) => Ok(names),
            _ => Err(self.unexpected()),
        }
    }

    pub(crate) async fn remove_repository(&self, repository: String) -> Result<()> {
        let request = Request::RemoveRepository { repository };
        self.call(&request, Bytes::new()).await.map(drop)
    }

    /// Files that the node stores. The calls of the backend block.
    pub(crate) fn storage(
        self: &Arc<Self>,
        area: Area,
        token: &CancellationToken,
    ) -> Arc<dyn Backend> {
        let (node, token, runtime) = (self.clone(), token.clone(), Handle::current());
        Arc::new(RemoteBackend(move |operation, content| {
            let area = area.clone();
            let request = Request::Storage { area, operation };
            let reply = runtime.block_on(token.run_until_cancelled(node.call(&request, content)));
            let error = match reply {
                Some(Ok((Reply::Storage(StorageAnswer::Failed(why)), _))) => node.failure(why),
                Some(Ok((Reply::Storage(answer), content))) => return Ok((answer, content)),
                Some(Ok(_)) => node.unexpected(),
                Some(Err(error)) => error,
                None => return Err(io::Error::other("the operation was cancelled")),
            };
            let kind = match error.is_transient() {
                true => io::ErrorKind::HostUnreachable,
                false => io::ErrorKind::Other,
            };
            Err(io::Error::new(kind, error_chain(&error)))
        }))
    }

    /// Runs a job that has no repository.
    pub(crate) async fn run(&self, job: Job, reporter: &Reporter) -> Result<Outcome> {
        self.run_with(job, (&[], Access::Read), reporter).await
    }

    /// Runs a job, with one repository for each of its volumes.
    pub(crate) async fn run_with(
        &self,
        job: Job,
        repositories: (&[Arc<dyn Backend>], Access),
        reporter: &Reporter,
    ) -> Result<Outcome> {
        let number = rand::random();
        self.call(&Request::Start { number, job }, Bytes::new())
            .await?;
        let count = if repositories.0.is_empty() {
            1
        } else {
            EXCHANGES
        };
        let exchanges = (0..count).map(|_| Box::pin(self.exchange(number, repositories, reporter)));
        select_all(exchanges).await.0
    }

    async fn exchange(
        &self,
        number: u64,
        (backends, access): (&[Arc<dyn Backend>], Access),
        reporter: &Reporter,
    ) -> Result<Outcome> {
        let (mut answer, mut content) = (None, Bytes::new());
        loop {
            let request = Request::Exchange {
                number,
                answer: answer.take(),
            };
            match self.call(&request, std::mem::take(&mut content)).await? {
                (Reply::Running(progress), _) => reporter.set_bytes(progress),
                (Reply::Finished(outcome), _) => return Ok(outcome),
                (Reply::Done, _) => {
                    return Err(self.unreachable(io::Error::other("it has restarted")));
                }
                (
                    Reply::Call {
                        call,
                        volume,
                        operation,
                        progress,
                    },
                    sent,
                ) => {
                    reporter.set_bytes(progress);
                    let backend = backends
                        .get(volume)
                        .ok_or_else(|| self.unexpected())?
                        .clone();
                    if let Some(pacing) = &self.pacing {
                        pacing.bandwidth.spend(sent.len()).await;
                    }
                    let may_append = matches!(access, Access::Append);
                    let done =
                        spawn_blocking(move || execute(&*backend, may_append, operation, sent));
                    let done = done.await.map_err(|e| self.unreachable(e.into()))?;
                    // The storage has failed, and not the node that would repeat its message.
                    match done.0 {
                        StorageAnswer::Unreachable(why) => return Err(CopyError::Waiting(why)),
                        StorageAnswer::Failed(why) => {
                            return Err(
                                kontiki_restic::Error::Storage(io::Error::other(why)).into()
                            );
                        }
                        _ => {}
                    }
                    (answer, content) = (Some((call, done.0)), done.1);
                }
                _ => return Err(self.unexpected()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_restic::DirectoryBackend;

    use super::*;

    #[test]
    fn a_node_can_neither_remove_nor_replace_a_file_nor_add_a_snapshot() {
        let dir = tempfile::tempdir().expect("a directory");
        let backend = DirectoryBackend(dir.path().to_owned());
        let is_done = |may_append, call, content: &'static str| {
            let (answer, _) = execute(&backend, may_append, call, content.into());
            matches!(answer, StorageAnswer::Done)
        };
        let [pack, snapshot] = [FileKind::Pack, FileKind::Snapshot].map(|k| k.file(Id::of(b"old")));
        assert!(!is_done(false, StorageOperation::Write(pack), "old"));
        assert!(is_done(true, StorageOperation::Write(pack), "old"));
        assert!(!is_done(true, StorageOperation::Write(pack), "new"));
        assert!(!is_done(true, StorageOperation::Write(snapshot), "old"));
        assert!(!is_done(true, StorageOperation::Remove(pack), ""));
        assert_eq!(backend.read(pack, None).expect("it exists"), "old");
    }
}
