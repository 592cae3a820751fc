//! `kontiki volume backup`: creates a VolumeBackup, and waits for it.

use anyhow::Result;
use kontiki_cluster::volume_operations::BackupSpec;

use super::operation::{self, OperationSpec};
use crate::cluster_access::ReportArgs;
use crate::raw;

/// Options of `volume backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The name of the PersistentVolumeClaim
    claim: String,
    /// Its namespace [default: that of the kubeconfig]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

pub(super) async fn run(args: &BackupArgs) -> Result<()> {
    let ReportArgs { access, format } = &args.report;
    let rest = access.connect()?;
    operation::ensure_supported(&rest).await?;
    let namespace = access.namespace_or_default(args.namespace.as_deref());
    let spec = OperationSpec::Backup(BackupSpec {
        claim: args.claim.clone(),
    });
    operation::run_all(&raw::api_client(&rest), &[(namespace, spec)], *format).await
}
