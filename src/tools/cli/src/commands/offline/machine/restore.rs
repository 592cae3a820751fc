//! Finds the snapshot that `kontiki machine` restores, and sends it to a master.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::{StreamExt, future, stream};
use kontiki_backup::BucketOptions;
use kontiki_client::RestClient;
use kontiki_config::machine::InitConfig;
use kontiki_os::api::{ClientError, MachineClient, RestoreRequest};
use kontiki_pki::BootstrapToken;
use kontiki_snapshot::RecoveryKeys;
use kontiki_snapshot::location::SnapshotLocation;
use kontiki_snapshot::transfer::VerifiedSnapshot;

use crate::commands::cluster::token::{self, JoinRole, TokenSpec};

const TOKEN_ATTEMPTS_MAX: usize = 60;
const TOKEN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// What reading a snapshot needs.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct SnapshotAccess {
    /// The cluster's recovery file [default: recovery.key]
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
    /// URL of the S3-compatible service, as in https://HOST:9000 [default: Amazon S3]
    #[arg(long, value_name = "URL")]
    backups_s3_endpoint: Option<String>,
    /// Region of the S3-compatible service [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    backups_s3_region: Option<String>,
    /// File with the credentials of the bucket [default: those of the environment]
    #[arg(long, value_name = "FILE")]
    backups_s3_credentials_file: Option<PathBuf>,
    /// Reads a snapshot from before they were encrypted, although a forgery would not show
    #[arg(long)]
    trust_unencrypted: bool,
}

/// A snapshot that is whole.
pub(super) struct FoundSnapshot {
    pub(super) location: SnapshotLocation,
    pub(super) keys: RecoveryKeys,
    pub(super) verified: VerifiedSnapshot,
}

impl SnapshotAccess {
    /// For the snapshot that `machine init` has verified, and keeps beside the key of the CA.
    pub(super) fn to_own_copy() -> SnapshotAccess {
        SnapshotAccess {
            trust_unencrypted: true,
            ..SnapshotAccess::default()
        }
    }

    /// Refuses these options without a snapshot.
    pub(super) fn ensure_is_unused(&self) -> Result<()> {
        let bucket = self
            .backups_s3_endpoint
            .as_ref()
            .or(self.backups_s3_region.as_ref());
        ensure!(
            self.recovery_file.is_none()
                && !self.trust_unencrypted
                && bucket.is_none()
                && self.backups_s3_credentials_file.is_none(),
            "--recovery-file, --trust-unencrypted and --backups-s3-… are for reading the snapshot of --from-snapshot"
        );
        Ok(())
    }

    /// Finds and verifies a snapshot. `dir` has the default recovery file.
    pub(super) async fn find(&self, snapshot: &str, dir: &Path) -> Result<FoundSnapshot> {
        let default = dir.join(kontiki_pki::encryption::RECOVERY_FILE);
        // The first snapshots need no key; for the others, the error names the file.
        let keys = match &self.recovery_file {
            Some(file) => RecoveryKeys::read_existing(file)?,
            None => RecoveryKeys::read(&default)?,
        };
        let keys = keys.trusting_unencrypted(self.trust_unencrypted);
        let bucket = BucketOptions {
            endpoint: self.backups_s3_endpoint.clone(),
            region: self.backups_s3_region.clone(),
            credentials_file: self.backups_s3_credentials_file.clone(),
        };
        let (location, verified) = SnapshotLocation::find(snapshot, &bucket, &keys).await?;
        Ok(FoundSnapshot {
            verified,
            location,
            keys,
        })
    }
}

/// A restore that was checked as far as that is possible without the machine.
pub(super) struct PreparedRestore {
    options: RestoreRequest,
    /// `None` for a snapshot in the machine's own destination.
    location: Option<SnapshotLocation>,
}

impl PreparedRestore {
    /// Checks that the snapshot is whole, and belongs to the cluster of this CA.
    pub(super) async fn new(
        (snapshot, access): (&str, &SnapshotAccess),
        replace_store: bool,
        dir: &Path,
        ca_pem: &str,
    ) -> Result<PreparedRestore> {
        let mut restore = PreparedRestore {
            options: RestoreRequest {
                replace_store,
                trust_unencrypted: access.trust_unencrypted,
                ..RestoreRequest::default()
            },
            location: None,
        };
        if SnapshotLocation::is_name(snapshot) {
            snapshot.clone_into(&mut restore.options.name);
            let file = access.recovery_file.as_deref();
            let keys = file.map(RecoveryKeys::read_existing).transpose()?;
            restore.options.recovery_file = keys.map_or_default(|k| k.file_text());
            return Ok(restore);
        }
        let found = access.find(snapshot, dir).await?;
        ensure!(
            found.verified.section.keys.trust().knows_any_of(ca_pem),
            "{} is a snapshot of another cluster than that of the kubeconfig and the machines. `kontiki machine init --from-snapshot` writes machine configs for it",
            found.location
        );
        if !found.keys.keys().is_empty() {
            restore.options.recovery_file = found.keys.file_text();
        }
        restore.options.trust_unencrypted = found.verified.authenticated_by.is_none();
        restore.location = Some(found.location);
        Ok(restore)
    }

    /// Sends it to the machine, and prints the answer.
    pub(super) async fn send(
        &self,
        machine: &mut MachineClient,
        out: &mut impl Write,
    ) -> Result<()> {
        let chunks = match &self.location {
            Some(location) => {
                writeln!(out, "restoring {location}")?;
                location.read().await?
            }
            None => stream::empty().boxed(),
        };
        // After an error the machine finds that the snapshot is truncated.
        let chunks = chunks.scan((), |(), chunk| future::ready(chunk.ok().map(Vec::from)));
        match machine.restore(self.options.clone(), chunks).await {
            // A waiting master forwards the port of its API server only until the restore begins.
            // It has no store, so only the restored cluster can answer afterwards.
            Err(ClientError::Interrupted(_)) if !self.options.replace_store => Ok(()),
            output => Ok(write!(out, "{}", output?)?),
        }
    }
}

/// Makes the tokens of the machine configs valid in a restored cluster, which lacks them or has
/// let them expire.
pub(super) async fn renew_tokens(remote: &RestClient, init: &InitConfig) -> Result<()> {
    let tokens = [
        (JoinRole::Server, &init.master_token),
        (JoinRole::Worker, &init.worker_token),
    ];
    for (role, text) in tokens {
        let Some(token) = text
            .as_ref()
            .and_then(|t| BootstrapToken::parse(t.expose()))
        else {
            continue;
        };
        let spec = TokenSpec::for_machine_configs(role, "from a restore");
        let mut attempts = 1;
        while let Err(error) = token::replace_token(remote, &token, &spec).await {
            ensure!(
                attempts < TOKEN_ATTEMPTS_MAX,
                "the cluster is restored, but further machines need a token of `kontiki token create`: {error}"
            );
            attempts += 1;
            tokio::time::sleep(TOKEN_RETRY_DELAY).await;
        }
    }
    Ok(())
}
