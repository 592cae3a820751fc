//! Runs each VolumeBackup, VolumeMove and VolumeRestore that has not ended, and writes its status.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_api::object::time_text;
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_base::{Backoff, CancellationToken};
use kontiki_cluster::volume_operations::{
    FAILED, OperationStatus, PENDING, SUCCEEDED, VolumeBackup, VolumeMove, VolumeRestore,
    volume_backups, volume_moves, volume_restores,
};
use kontiki_reconcile::{CallError, Informer, InformerEvent, PatchKind, View};
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::Instrument;

use crate::cluster::{Cluster, names};
use crate::error::{CopyError, Result};
use crate::locks::Lane;
use crate::progress::Reporter;

const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));
/// The caches may not have a claim yet that was created with the operation.
const REFUSALS_MAX: usize = 2;

trait Operation: View {
    fn resource() -> &'static Resource;
    fn parts(&self) -> (&ObjectMeta, &OperationStatus);
    /// One attempt. Returns the last message.
    fn run<'a>(&'a self, cluster: &'a Cluster, to: &'a Reporter) -> BoxFuture<'a, Result<String>>;
}

macro_rules! operation {
    ($kind:ty, $resource:ident, $run:ident) => {
        impl Operation for $kind {
            fn resource() -> &'static Resource {
                $resource()
            }

            fn parts(&self) -> (&ObjectMeta, &OperationStatus) {
                (&self.metadata, &self.status)
            }

            fn run<'a>(
                &'a self,
                cluster: &'a Cluster,
                to: &'a Reporter,
            ) -> BoxFuture<'a, Result<String>> {
                Box::pin(cluster.$run(self, to))
            }
        }
    };
}

operation!(VolumeBackup, volume_backups, run_backup);
operation!(VolumeMove, volume_moves, run_move);
operation!(VolumeRestore, volume_restores, run_restore);

pub(crate) fn start(cluster: &Arc<Cluster>) {
    watch(cluster, &cluster.backups);
    watch(cluster, &cluster.moves);
    watch(cluster, &cluster.restores);
}

fn watch<O: Operation>(cluster: &Arc<Cluster>, informer: &Informer<O>) {
    // By uid. An entry stays until the cache shows the end of its operation.
    let running = Mutex::new(HashMap::<String, CancellationToken>::new());
    let (cluster, runtime) = (Arc::downgrade(cluster), tokio::runtime::Handle::current());
    informer.add_event_handler(move |event| {
        let (operation, mut running) = (event.object().clone(), running.lock());
        let (metadata, status) = operation.parts();
        if matches!(event, InformerEvent::Deleted(_))
            || metadata.is_deleting()
            || status.is_finished()
        {
            running
                .remove(&metadata.uid)
                .inspect(CancellationToken::cancel);
        } else if let Some(cluster) = cluster
            .upgrade()
            .filter(|_| !running.contains_key(&metadata.uid))
        {
            let (token, tasks) = (CancellationToken::new(), cluster.tasks.clone());
            running.insert(metadata.uid.clone(), token.clone());
            let span = tracing::info_span!(
                "volume operation",
                kind = O::resource().kind,
                name = metadata.key()
            );
            let run = async move {
                token.run_until_cancelled(cluster.run(&*operation)).await;
            };
            let _entered = runtime.enter();
            tasks.spawn_transient_until_cancelled("volume operation", run.instrument(span));
        }
    });
}

impl Cluster {
    async fn run<O: Operation>(&self, operation: &O) {
        let (metadata, status) = operation.parts();
        let reporter = Reporter::default();
        reporter.update(|present| present.clone_from(status));
        let report = async {
            let mut written = status.clone();
            loop {
                sleep(STATUS_INTERVAL).await;
                let status = reporter.status();
                if status != written && self.write_status::<O>(metadata, &status).await.is_ok() {
                    written = status;
                }
            }
        };
        let result = tokio::select! {
            result = self.attempt(operation, &reporter) => result,
            () = report => return,
        };
        match result {
            Ok(message) => reporter.set(SUCCEEDED, message),
            Err(error) => reporter.set(FAILED, error.message()),
        }
        reporter.update(|status| status.completion_time = Some(time_text(self.now())));
        let status = reporter.status();
        tracing::info!(
            phase = status.phase,
            result = status.message,
            "it has ended"
        );
        while self.write_status::<O>(metadata, &status).await.is_err() {
            sleep(RETRY_DELAYS.1).await;
        }
    }

    async fn attempt(&self, operation: &impl Operation, reporter: &Reporter) -> Result<String> {
        let (mut backoff, mut refusals) = (Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1), 0);
        loop {
            let error = match operation.run(self, reporter).await {
                Ok(message) => return Ok(message),
                Err(error) => error,
            };
            let is_refusal = matches!(error, CopyError::Refused(_));
            refusals += usize::from(is_refusal);
            if !error.is_transient() && (!is_refusal || refusals >= REFUSALS_MAX) {
                return Err(error);
            }
            if !is_refusal {
                reporter.set(PENDING, error.message());
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn write_status<O: Operation>(
        &self,
        metadata: &ObjectMeta,
        status: &OperationStatus,
    ) -> std::result::Result<(), CallError> {
        let patch = model!("VolumeMove", {"metadata": {"uid": metadata.uid}, "status": status});
        let key = (&*metadata.namespace, &*metadata.name);
        let written = (self.client).patch(O::resource(), key, "status", PatchKind::Merge, &patch);
        written.await.map(drop)
    }

    async fn run_backup(&self, request: &VolumeBackup, reporter: &Reporter) -> Result<String> {
        let find = || self.member_of_claim(&request.metadata.namespace, &request.spec.claim);
        let locked = names(&self.group(&find()?));
        reporter.step("waiting for another backup of the volume");
        let _guard = self.locks.lock(Lane::Backup, &locked).await;
        let member = find()?;
        let mut members = self.group(&member);
        members.retain(|other| {
            let is_wanted = other.name() == member.name() || self.wants_backups(other);
            is_wanted && locked.iter().any(|name| name == other.name())
        });
        if members.iter().any(|member| member.volume.hold().is_some()) {
            return Err(CopyError::Waiting("the volume is held".into()));
        }
        self.back_up(&members, Some(&request.metadata.uid), reporter)
            .await?;
        let last = find()?.copies().backup;
        let last = last.ok_or_else(|| CopyError::Waiting("its record was removed".into()))?;
        reporter.update(|status| status.backup = Some(last.id.clone()));
        let mut message = format!("the backup {} is in {}", last.id, last.repository);
        if kontiki_cluster::volumes::storing_node(&last) == Some(member.node()) {
            message += ", on the volume's own node: it does not outlive that node's disk";
        }
        Ok(message)
    }
}
