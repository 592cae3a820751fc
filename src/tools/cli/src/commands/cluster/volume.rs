//! `kontiki volume`: lists, backs up, moves and restores the local volumes on the disks of nodes,
//! and accepts the loss of one.

mod backup;
pub(super) mod backups;
pub(super) mod confirm_loss;
pub(super) mod list;
mod r#move;
pub(super) mod operation;
mod restore;

use anyhow::Result;

use crate::program::{Command, Program, block_on};

/// Lists, backs up, moves and restores local volumes
#[derive(Debug, clap::Parser)]
pub(crate) enum VolumeCommand {
    /// Lists the local volumes by namespace and claim, also those that are lost or deleted
    List(list::ListArgs),
    /// Backs up the volume of a claim now, and keeps that backup until you release it
    Backup(backup::BackupArgs),
    /// Lists the backups of volumes, also those of deleted claims
    Backups(backups::BackupsArgs),
    /// Moves a volume to another node; its pods run until most of the data is there
    Move(r#move::MoveArgs),
    /// Gives a claim the data of a backup or of its standby
    Restore(restore::RestoreArgs),
    /// Accepts that the data of a claim is lost, and gives it an empty volume
    ConfirmLoss(confirm_loss::ConfirmLossArgs),
}

impl Command for VolumeCommand {
    const EXAMPLES: &str = "
        kontiki volume list  # Those of all nodes
        kontiki volume list --host  # Those on this machine's disk, without a cluster
        kontiki volume backup data-db-0 -n shop  # Before a migration of the database
        kontiki volume backups data-db-0 -n shop  # Their IDs, for a restore
        kontiki volume move data-db-0 -n shop --to worker-2  # One volume
        kontiki volume move --from worker-1  # All volumes of a node
        kontiki volume restore data-db-0 -n shop  # The newest backup, after the data was lost
        kontiki volume restore data-db-0 -n shop --backup 4f1c9b27 --overwrite  # Back to an earlier state
        kontiki volume restore copy -n shop --from-claim data-db-0  # Into a new claim
        kontiki volume restore --lost  # After the loss of a node
        kontiki volume confirm-loss data-db-0 -n shop  # After the disk of its node was replaced";

    fn run(self, _: &Program) -> Result<()> {
        block_on(async {
            match self {
                VolumeCommand::List(args) => list::run(&args).await,
                VolumeCommand::Backup(args) => backup::run(&args).await,
                VolumeCommand::Backups(args) => backups::run(&args).await,
                VolumeCommand::Move(args) => r#move::run(&args).await,
                VolumeCommand::Restore(args) => restore::run(&args).await,
                VolumeCommand::ConfirmLoss(args) => confirm_loss::run(&args).await,
            }
        })
    }
}
