//! The step of the acceptance test that takes a snapshot and reads it back.
//!
//! Only a master has the path to the destination and its credentials. Elsewhere the step verifies
//! a download, and relies on what the masters report of their scheduled snapshots.

use std::sync::OnceLock;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use jiff::SignedDuration;
use kontiki_backup::SnapshotName;
use kontiki_client::{Kubeconfig, RestClientConfig};
use kontiki_cluster::{Machine, machines};
use kontiki_installation::KontikiConfig;
use kontiki_installation::checks::{Found, warning};
use kontiki_snapshot::RecoveryKeys;
use kontiki_snapshot::envelope::read_header;
use kontiki_snapshot::transfer::{self, format_size, snapshot_name};
use serde::de::IgnoredAny;
use tokio::time::timeout;

use super::ask_machines;
use super::sandbox::{CLEANUP_TIMEOUT_MIN, Sandbox};
use crate::cluster_access::ClusterAccess;
use crate::node::NodeArgs;
use crate::raw;

/// The revision in the name of a test's snapshot, which no other has. As the snapshot is not
/// marked as scheduled, the retention does not count it.
const TEST_REVISION: u64 = 0;
/// No step takes longer, so an older snapshot is that of a killed run.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(1);
const LIST_BYTES_MAX: usize = 4 << 20;

/// The snapshot destination of the master on this machine.
pub(super) struct Destination {
    config: KontikiConfig,
    written: OnceLock<SnapshotName>,
}

impl Destination {
    /// `None` unless this machine is a master of the cluster of `access`.
    pub(super) async fn find(access: &ClusterAccess, node: &NodeArgs) -> Result<Option<Self>> {
        if !access.is_on_node() {
            return Ok(None);
        }
        let config = node.offline_config().await?;
        let ca = |kubeconfig: Kubeconfig| RestClientConfig::from(kubeconfig).ca_pem;
        let own = Kubeconfig::read(&config.config_dir.join("admin.kubeconfig"));
        let is_master = own.ok().map(ca) == Some(ca(access.read()?));
        let written = OnceLock::new();
        Ok(is_master.then_some(Destination { config, written }))
    }

    async fn write_and_read(&self, sandbox: &Sandbox) -> Result<Found> {
        let destination = self.config.snapshots().open_destination()?;
        let keys = RecoveryKeys::read(&self.config.dirs().recovery_file())?;
        let (name, chunks) = download(sandbox).await?;
        let name = self.written.get_or_init(|| SnapshotName {
            revision: TEST_REVISION,
            ..name
        });
        transfer::copy(chunks, destination.begin_upload(name).await?, |_| ()).await?;
        let verified = transfer::verify(destination.read(&name.to_string()).await?, keys).await?;
        Ok(Ok(format!(
            "a snapshot of {} was written to {destination}, read back and decrypted",
            format_size(verified.summary.file_bytes)
        )))
    }

    /// Deletes the snapshot of this run, and those of killed runs in the same cluster.
    pub(super) async fn clean_up(&self) -> Result<()> {
        let Some(own) = self.written.get() else {
            return Ok(());
        };
        let delete = async {
            let destination = self.config.snapshots().open_destination()?;
            for entry in destination.list().await? {
                if is_left_over(&entry.name, own) {
                    destination.delete(&entry.name).await?;
                }
            }
            anyhow::Ok(())
        };
        let deleted = timeout(CLEANUP_TIMEOUT_MIN, Box::pin(delete)).await;
        let deleted = deleted.context("the destination does not answer").flatten();
        deleted.with_context(|| format!("the snapshot {own} may remain"))
    }
}

fn is_left_over(name: &SnapshotName, own: &SnapshotName) -> bool {
    let is_old = own.time.duration_since(name.time) > ABANDONED_AFTER;
    name == own || (name.revision == TEST_REVISION && name.cluster == own.cluster && is_old)
}

pub(super) async fn test(sandbox: &Sandbox, destination: Option<&Destination>) -> Result<Found> {
    let step = async {
        match destination {
            Some(destination) => destination.write_and_read(sandbox).await,
            None => download_and_ask(sandbox).await,
        }
    };
    let found = timeout(sandbox.timeout, Box::pin(step)).await;
    found.with_context(|| format!("not finished after {} s", sandbox.timeout.as_secs()))?
}

async fn download(
    sandbox: &Sandbox,
) -> Result<(SnapshotName, BoxStream<'static, std::io::Result<Bytes>>)> {
    let chunks = sandbox
        .rest
        .get_stream(kontiki_endpoints::SNAPSHOT_PATH)
        .await;
    let mut chunks = chunks.context("cannot take a snapshot")?;
    let first = chunks.next().await.context("the snapshot is empty")??;
    let name = snapshot_name(&read_header(first.as_ref())?);
    Ok((
        name,
        futures::stream::iter([Ok(first)]).chain(chunks).boxed(),
    ))
}

async fn download_and_ask(sandbox: &Sandbox) -> Result<Found> {
    let (_, chunks) = download(sandbox).await?;
    let (bytes, _) = transfer::verify_checksum(chunks).await?;
    let downloaded = format!("a downloaded snapshot of {} is whole", format_size(bytes));
    let is_master = |machine: &Machine| machine.status.raft.is_some();
    let lists =
        ask_machines::<Vec<IgnoredAny>>(&sandbox.rest, is_master, "snapshots", LIST_BYTES_MAX);
    let problem = |(name, list): (String, Result<_>)| Some(format!("{name}: {:#}", list.err()?));
    let mut problems = Vec::from_iter(lists.await?.into_iter().filter_map(problem));
    let mut newest = None;
    for machine in raw::list_cached::<Machine>(&sandbox.rest, machines()).await? {
        if let Some(report) = machine.report_of_master().and_then(|r| r.backup.as_ref()) {
            let name = &machine.metadata.name;
            problems.extend(report.problem.iter().map(|p| format!("{name}: {p}")));
            newest = newest.max(report.time);
        }
    }
    if !problems.is_empty() {
        bail!(
            "{downloaded}, but the destination fails: {}",
            problems.join("; ")
        );
    }
    Ok(match newest {
        Some(time) => Ok(format!(
            "{downloaded}; a master has read back its snapshot of {time:.0} from the destination"
        )),
        None => warning(format!(
            "{downloaded}, but no master has written one to the destination yet; repeat this after the first scheduled snapshot, or on a master"
        )),
    })
}
