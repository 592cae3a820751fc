//! What `reset`, `leave` and `machine reset` keep of the owner's data, and how they say so.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::Result;
use kontiki_cluster::some_of;
use kontiki_installation::{KontikiConfig, own_files, volumes_dir};
use kontiki_membership::{MembershipRecord, MembershipStage};
use kontiki_os::api::{KeptData, ResetRequest};

use crate::output;

/// The options that delete the owner's data.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct DeletionArgs {
    /// Also deletes the local volumes and their snapshots
    #[arg(long)]
    delete_volumes: bool,
    /// Also deletes the cluster's snapshots in the data directory
    #[arg(long)]
    delete_snapshots: bool,
    /// Also deletes the recovery file. Without a copy of it no snapshot can be read, wherever it is
    #[arg(long)]
    delete_recovery_file: bool,
}

impl From<DeletionArgs> for ResetRequest {
    fn from(args: DeletionArgs) -> ResetRequest {
        ResetRequest {
            delete_volumes: args.delete_volumes,
            delete_snapshots: args.delete_snapshots,
            delete_recovery_file: args.delete_recovery_file,
        }
    }
}

/// The data of the node on this machine.
pub(crate) fn read(config: &KontikiConfig) -> KeptData {
    let volumes = volumes_dir::list(&config.data_dir)
        .into_iter()
        .map(|volume| {
            let name = volume.claim.unwrap_or(volume.name);
            match volume.deleted_at {
                Some(_) => format!("{name} (deleted)"),
                None => name,
            }
        });
    let snapshot_dirs = own_files::dirs_with_snapshots(config).into_iter();
    let recovery_file = Some(config.dirs().recovery_file()).filter(|file| file.exists());
    let record = MembershipRecord::read(&config.data_dir).ok().flatten();
    KeptData {
        volumes: Vec::from_iter(BTreeSet::from_iter(volumes)),
        snapshot_dirs: snapshot_dirs.map(|dir| dir.display().to_string()).collect(),
        recovery_file: recovery_file.unwrap_or_default().display().to_string(),
        is_master: record.is_some_and(|r| r.stage == MembershipStage::Member),
    }
}

/// Each kind of data that exists, with whether it is deleted and the option for that.
fn kinds(
    data: &KeptData,
    deleted: ResetRequest,
) -> impl Iterator<Item = (String, bool, &'static str)> {
    let all = [
        (
            "the volumes of",
            data.volumes.join(", "),
            deleted.delete_volumes,
            "--delete-volumes",
        ),
        (
            "the snapshots in",
            data.snapshot_dirs.join(", "),
            deleted.delete_snapshots,
            "--delete-snapshots",
        ),
        (
            "the recovery file",
            data.recovery_file.clone(),
            deleted.delete_recovery_file,
            "--delete-recovery-file",
        ),
    ];
    let present = all.into_iter().filter(|(_, names, ..)| !names.is_empty());
    present.map(|(what, names, is_deleted, option)| (format!("{what} {names}"), is_deleted, option))
}

/// `warning`, followed by what happens to the data.
pub(crate) fn question(warning: &str, data: &KeptData, deleted: ResetRequest) -> String {
    let sentences = kinds(data, deleted).map(|(what, is_deleted, _)| match is_deleted {
        true => format!(".\nIt DELETES {what}"),
        false => format!(".\nIt keeps {what}"),
    });
    std::iter::once(warning.to_owned())
        .chain(sentences)
        .collect()
}

/// Asks before the reset of a master, or of a machine with volumes.
///
/// # Errors
/// The answer is not yes.
pub(crate) fn confirm_reset(
    confirmation: output::Confirmation,
    data: &KeptData,
    deleted: ResetRequest,
) -> Result<()> {
    let warning = if data.is_master {
        "this is a master. If it is the only one, a reset deletes the cluster. Otherwise remove it \
         first with `kontiki members remove`, or the others count it as failed. If it is the copy of a master, remove no member"
    } else if !data.volumes.is_empty() {
        "a reset stops this machine's pods, and deletes its state, keys, images and logs"
    } else {
        return Ok(());
    };
    confirmation.ask(&question(warning, data, deleted))
}

/// Says what is not deleted.
///
/// # Errors
/// The output is closed.
pub(crate) fn print(data: &KeptData, deleted: ResetRequest, out: &mut dyn Write) -> Result<()> {
    for (what, _, option) in kinds(data, deleted).filter(|(_, is_deleted, _)| !is_deleted) {
        writeln!(out, "kept {what}; a reset with {option} removes that")?;
    }
    Ok(())
}

/// Says what is left on this machine.
///
/// # Errors
/// The output is closed.
pub(crate) fn print_leftovers(config: &KontikiConfig) -> Result<()> {
    let out = &mut output::stdout();
    print(&read(config), ResetRequest::default(), out)?;
    let others = own_files::other_files(config);
    if !others.is_empty() {
        let others = some_of(others.iter().map(|path| path.display().to_string()), ", ");
        writeln!(out, "kept your own files: {others}")?;
    }
    Ok(())
}
