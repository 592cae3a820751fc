//! `kontiki snapshot`: takes, lists, verifies, restores and exports snapshots of the cluster's
//! state.

pub(crate) mod list;
pub(crate) mod restore;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use kontiki_backup::{BackupDestination, Upload};
use kontiki_config::flags::show;
use kontiki_config::{ApiSettings, BackupSettings, Setting};
use kontiki_installation::{KontikiConfig, RunDirLock, version};
use kontiki_json::json;
use kontiki_membership::DiskState;
use kontiki_pki::EncryptionKey;
use kontiki_raft::backup::{BackupHeader, BackupReader, StoppedStore};
use kontiki_snapshot::envelope::read_header;
use kontiki_snapshot::export::{self, ExportOptions};
use kontiki_snapshot::location::SnapshotLocation;
use kontiki_snapshot::transfer::{self, VerifiedSnapshot, format_size, snapshot_name};
use kontiki_snapshot::{KeysAndSettingsSection, RecoveryKeys, source};

use crate::cluster_access::{ClusterAccess, KubeconfigArgs};
use crate::commands::cluster::secrets;
use crate::node::{self, NodeArgs};
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on};
use crate::report::OutputFormat;

/// Manages snapshots of the cluster's state
#[derive(Debug, clap::Parser)]
pub(crate) enum SnapshotCommand {
    /// Takes a snapshot, and verifies it
    #[command(mut_args = show(locates_snapshots))]
    Save(SnapshotSaveArgs),
    /// Lists the snapshots in this master's destination or, from elsewhere, those of all masters
    #[command(mut_args = show(locates_snapshots))]
    List(list::SnapshotListArgs),
    /// Reads a snapshot, and verifies with its key that it is whole and unchanged
    #[command(mut_args = show(locates_snapshots))]
    Verify {
        #[command(flatten)]
        source: SnapshotReadArgs,
        #[command(flatten)]
        format: OutputFormat,
    },
    /// Creates the first master of a new cluster from a snapshot
    #[command(mut_args = show(is_used_by_restore))]
    Restore(SnapshotRestoreArgs),
    /// Prints objects of a snapshot as YAML, for `kubectl apply`
    #[command(mut_args = show(locates_snapshots))]
    Export(SnapshotExportArgs),
    /// Prints the recovery file of the running cluster, without which no snapshot can be read
    RecoveryFile(RecoveryFileArgs),
}

/// Options of `snapshot save`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotSaveArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The file to write [default: a new name in the snapshot destination]
    file: Option<PathBuf>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    /// Takes the snapshot from the disk of this master, which must be stopped
    #[arg(long, conflicts_with = "KubeconfigArgs")]
    offline: bool,
}

/// The snapshot that a command reads.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotReadArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// A file, a name in the snapshot destination, or s3://BUCKET/PREFIX/NAME. A directory or
    /// s3://BUCKET/PREFIX stands for its newest whole snapshot
    #[arg(value_name = "SNAPSHOT")]
    snapshot: String,
    /// The cluster's recovery file [default: pki/recovery.key in the configuration directory]
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
    /// Reads a snapshot from before they were encrypted, although a forgery would not show
    #[arg(long)]
    trust_unencrypted: bool,
}

/// Options of `snapshot restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotRestoreArgs {
    #[command(flatten)]
    source: SnapshotReadArgs,
    /// Moves this master's store aside, after the snapshot was verified
    #[arg(long)]
    replace_store: bool,
}

/// Options of `snapshot export`.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotExportArgs {
    #[command(flatten)]
    source: SnapshotReadArgs,
    /// The objects, as in secrets, deployments.apps or configmaps/prices [default: all]
    #[arg(value_name = "RESOURCE[/NAME]", value_delimiter = ',')]
    selectors: Vec<String>,
    /// Only the objects in this namespace, and the Namespace itself
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Prints the objects as they are stored, also those that controllers create
    #[arg(long)]
    raw: bool,
}

/// Options of `snapshot recovery-file`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoveryFileArgs {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    access: ClusterAccess,
    /// Gives later snapshots a new key, which no existing copy of the file has
    #[arg(long)]
    replace: bool,
}

impl SnapshotReadArgs {
    /// The options of the node. A URL is their destination, to which those of a bucket apply.
    fn node(&self) -> NodeArgs {
        let mut node = self.node.clone();
        if self.snapshot.contains("://") {
            node.settings
                .set(BackupSettings::destination, &self.snapshot);
        }
        node
    }
}

pub(crate) fn locates_snapshots(setting: &Setting) -> bool {
    let is_schedule = *setting == BackupSettings::interval || *setting == BackupSettings::retention;
    node::is_directory(setting)
        || setting.section == BackupSettings::destination.section && !is_schedule
}

fn is_used_by_restore(setting: &Setting) -> bool {
    locates_snapshots(setting)
        || node::identifies_master(setting)
        || *setting == ApiSettings::virtual_ip
}

impl Command for SnapshotCommand {
    const EXAMPLES: &str = "
        kontiki snapshot save cluster.snapshot  # Into a file
        kontiki snapshot list --context production  # Those of a cluster's masters
        kontiki snapshot list --backups-destination s3://backups/cluster  # Those in a bucket
        kontiki snapshot verify cluster.snapshot --recovery-file recovery.key  # On any machine
        kontiki snapshot restore s3://backups/cluster --recovery-file recovery.key  # The newest one, on a new machine
        kontiki snapshot export cluster.snapshot -n shop secrets/payment | kubectl apply -f -  # An object that was deleted by mistake
        kontiki snapshot recovery-file > recovery.key  # Keep it apart from the snapshots";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(self))
    }
}

async fn run(command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Save(save) => self::save(&save, &save.node.offline_config().await?).await,
        SnapshotCommand::List(args) => list::list(&args).await,
        SnapshotCommand::Verify { source, format } => {
            let config = source.node().offline_config().await?;
            verify(&source, &config, format).await
        }
        SnapshotCommand::Export(export) => {
            let config = export.source.node().offline_config().await?;
            self::export(export, &config).await
        }
        SnapshotCommand::RecoveryFile(r) => {
            let client = r.access.connect()?;
            if r.replace {
                r.confirmation
                    .ask("existing copies of the recovery file cannot read later snapshots")?;
            }
            output::make_private()?;
            secrets::print_recovery_file(&client, r.replace, &mut output::stdout()).await
        }
        SnapshotCommand::Restore(restore) => {
            let (options, config) = restore.source.node().config_with_cluster_defaults().await?;
            kontiki_installation::own_files::check_first_start(&config.updater_dirs())?;
            let _lock = RunDirLock::acquire(&config.run_dir)?;
            restore::restore(&restore, &options, &config).await
        }
    }
}

/// The data of a snapshot.
type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// `kontiki snapshot save`: saves a snapshot of the running cluster of this kubeconfig, or with
/// `--offline` of this master's disk.
///
/// # Errors
/// The snapshot cannot be taken or written; no partial snapshot remains.
async fn save(args: &SnapshotSaveArgs, config: &KontikiConfig) -> Result<()> {
    let destination = match args.file {
        Some(ref file) => {
            check_may_replace(file)?;
            config.snapshots().open_destination()?
        }
        None => open_destination(
            config,
            "name a file, as in `kontiki snapshot save cluster.snapshot`",
        )?,
    };
    let started_at = Instant::now();
    let (header, chunks) = if args.offline {
        snapshot_from_disk(config).await?
    } else {
        snapshot_from_api(&args.kubeconfig.for_node(&args.node)).await?
    };
    let name = snapshot_name(&header);
    let location = args.file.as_ref().map_or_else(
        || format!("{destination}/{name}"),
        |f| f.display().to_string(),
    );
    let upload = match &args.file {
        Some(file) => Upload::to_file(file).await?,
        None => destination.begin_upload(&name).await?,
    };
    let (progress, mut saved) = (output::progress("taking a snapshot"), 0);
    transfer::copy(chunks, upload, |bytes| {
        saved += bytes as u64;
        progress.set_message(format!("saved {}", format_size(saved)));
    })
    .await?;
    drop(progress);
    // The snapshot is read back and verified before success is reported.
    let chunks = match &args.file {
        Some(file) => SnapshotLocation::of_file(file)?.read().await?,
        None => {
            // A scheduled snapshot of the same second and revision has the same name.
            destination.set_scheduled(&name, false).await?;
            destination.read(&name.to_string()).await?
        }
    };
    let verified = transfer::verify_checksum(chunks).await;
    let (bytes, key) = verified.with_context(|| location.clone())?;
    let mut out = output::stdout();
    writeln!(
        out,
        "{location}: the state at revision {}, {}, taken and checked in {:.1} s",
        header.revision,
        format_size(bytes),
        started_at.elapsed().as_secs_f64()
    )?;
    writeln!(
        out,
        "a restore requires the recovery file with key {key}: `kontiki snapshot recovery-file` prints it. Keep it apart from the snapshots"
    )?;
    Ok(())
}

fn check_may_replace(file: &Path) -> Result<()> {
    ensure!(
        file != Path::new("-"),
        "a snapshot is read back after it is written, so it cannot go to standard output; name a file"
    );
    if file.metadata().is_ok_and(|m| m.is_file() && m.len() > 0) {
        let reader = io::BufReader::new(std::fs::File::open(file)?);
        ensure!(
            BackupReader::open(reader).is_ok(),
            "{} exists and is no snapshot; name another file, or delete it first",
            file.display()
        );
    }
    Ok(())
}

/// The destination of this master. On another machine, the default directory would be mistaken for
/// that of a master.
pub(crate) fn open_destination(config: &KontikiConfig, remedy: &str) -> Result<BackupDestination> {
    let destination = Path::new(&config.backups.destination);
    ensure!(
        !destination.starts_with(&config.data_dir) || config.data_dir.exists(),
        "this machine is no master, and has no snapshot destination: {remedy}"
    );
    Ok(config.snapshots().open_destination()?)
}

/// A snapshot on this master's disk, or else in its destination.
pub(crate) fn locate_by_name(name: &str, config: &KontikiConfig) -> Result<SnapshotLocation> {
    let (snapshots, name) = (config.snapshots(), name.to_owned());
    let local = snapshots.fallback();
    let destination = match local.filter(|_| snapshots.local_dir.join(&name).exists()) {
        Some(local) => local,
        None => snapshots.open_destination()?,
    };
    Ok(SnapshotLocation { destination, name })
}

/// The snapshot of a command, and the keys for it.
async fn find_snapshot(
    args: &SnapshotReadArgs,
    config: &KontikiConfig,
) -> Result<(SnapshotLocation, VerifiedSnapshot, RecoveryKeys)> {
    let keys = match &args.recovery_file {
        Some(file) => RecoveryKeys::read_existing(file)?,
        None => RecoveryKeys::read(&config.dirs().recovery_file())?,
    };
    let keys = keys.trusting_unencrypted(args.trust_unencrypted);
    let (location, verified) = if SnapshotLocation::is_name(&args.snapshot) {
        let location = locate_by_name(&args.snapshot, config)?;
        let verified = location.verify(&keys).await?;
        (location, verified)
    } else {
        SnapshotLocation::find(&args.snapshot, &config.snapshots().bucket, &keys).await?
    };
    Ok((location, verified, keys))
}

/// A snapshot of the running cluster through its API.
async fn snapshot_from_api(access: &ClusterAccess) -> Result<(BackupHeader, Chunks)> {
    let hint =
        "if this cluster does not run, --offline takes a snapshot from the disk of this master";
    let remote = access
        .connect()
        .map_err(|e| anyhow::anyhow!("{e:#}; {hint}"))?;
    let mut chunks = remote
        .get_stream(kontiki_endpoints::SNAPSHOT_PATH)
        .await
        .with_context(|| format!("cannot get a snapshot from the cluster; {hint}"))?
        .boxed();
    let first = chunks.next().await.context("the answer is empty")??;
    let header = read_header(first.as_ref()).context("the response is not a snapshot")?;
    let first = futures::stream::iter([Ok(first)]);
    Ok((header, first.chain(chunks).boxed()))
}

/// A snapshot from the disk of a stopped master.
async fn snapshot_from_disk(config: &KontikiConfig) -> Result<(BackupHeader, Chunks)> {
    let disk = DiskState::read(&config.dirs())?;
    let (Some(pki), Some(record)) = (&disk.pki, &disk.membership) else {
        bail!(
            "{} does not hold a master's disk with its keys: there is nothing to take a snapshot of",
            config.data_dir.display()
        );
    };
    let keys = RecoveryKeys::read(&config.dirs().recovery_file())?;
    let key = keys
        .with_key(EncryptionKey::first_recovery_key(pki.ca().key_pem())?)
        .keys()[0]
        .clone();
    let section = KeysAndSettingsSection::encode(pki.keys(), &record.settings, &key)?;
    let store = match StoppedStore::open(&config.dirs().store()) {
        Err(error @ kontiki_raft::OpenError::InUse { .. }) => Err(error)
            .context("a snapshot is taken from the disk only while the master does not run"),
        opened => opened.context("cannot open the store"),
    }?;
    let unapplied = store.unapplied_entries()?;
    if unapplied > 0 {
        tracing::warn!(
            entries = unapplied,
            "the last entries of the log are not in this snapshot, because the master had not applied them"
        );
    }
    let snapshot = source::spawn(
        version::program(),
        (section, key),
        move |options, on_header| store.back_up(options, on_header),
    )?;
    let header = snapshot.header.await;
    Ok((
        header.context("the disk could not be read; see the log")?,
        snapshot.chunks.boxed(),
    ))
}

/// `kontiki snapshot verify`.
///
/// # Errors
/// The snapshot is damaged; the message says where.
async fn verify(
    args: &SnapshotReadArgs,
    config: &KontikiConfig,
    format: OutputFormat,
) -> Result<()> {
    let (location, verified, _) = find_snapshot(args, config).await?;
    let summary = &verified.summary;
    let header = &summary.header;
    let taken = snapshot_name(header).time;
    let data = json!({
        "location": location.to_string(), "cluster": header.cluster, "revision": header.revision, "time": taken, "program": header.program,
        "keys": summary.records, "bytes": summary.file_bytes, "authenticatedBy": verified.authenticated_by.map(|key| key.to_string()),
    });
    let lines = [
        ("cluster", header.cluster.clone()),
        ("revision", header.revision.to_string()),
        ("taken", format!("{taken} by {}", header.program)),
        ("keys", summary.records.to_string()),
        (
            "size",
            format!(
                "{} ({} of state)",
                format_size(summary.file_bytes),
                format_size(summary.data_bytes)
            ),
        ),
        (
            "authenticated",
            verified
                .authenticated_by
                .map_or("no".to_owned(), |key| format!("yes, by key {key}")),
        ),
    ];
    let lines = lines
        .map(|(label, value)| format!("  {label}: {value}\n"))
        .concat();
    format.print(
        &data,
        || format!("{location} is whole\n{lines}"),
        &mut output::stdout(),
    )
}

/// `kontiki snapshot export`.
///
/// # Errors
/// The snapshot is damaged or lacks a selected object, and nothing is printed. Or some objects
/// cannot be read, and the others are printed.
async fn export(args: SnapshotExportArgs, config: &KontikiConfig) -> Result<()> {
    let (location, _, keys) = find_snapshot(&args.source, config).await?;
    let scope = args.namespace.as_ref().map_or_else(
        || location.to_string(),
        |namespace| format!("the namespace {namespace} in {location}"),
    );
    let options = ExportOptions {
        selectors: args.selectors,
        namespace: args.namespace,
        is_raw: args.raw,
    };
    let exported = export::export(location.read().await?, keys, options).await;
    let exported = exported.with_context(|| location.to_string())?;

    ensure!(
        !exported.resources.is_empty(),
        "{scope} has no objects; try an older snapshot"
    );
    ensure!(
        exported.unmatched.is_empty(),
        "{scope} has no {}. Its resources are {}",
        exported.unmatched.join(" and no "),
        Vec::from_iter(exported.resources).join(", ")
    );
    let mut out = output::stdout();
    for object in &exported.objects {
        write!(out, "---\n{}", kontiki_schema::yaml::encode(object))?;
    }
    write!(
        io::stderr(),
        "{} objects of {scope}",
        exported.objects.len()
    )?;
    match exported.left_out {
        0 => writeln!(io::stderr())?,
        count => writeln!(
            io::stderr(),
            "; {count} that controllers create or that copy volumes are left out (--raw prints them)"
        )?,
    }
    ensure!(
        exported.unreadable.is_empty(),
        "these objects cannot be read: {}",
        exported.unreadable.join(", ")
    );
    Ok(())
}
