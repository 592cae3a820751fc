//! `kontiki volume`: lists the local volumes on the disks of nodes, and accepts the loss of one.

mod confirm_loss;
mod list;

use anyhow::Result;

use crate::program::{Command, Program, block_on};

/// Lists local volumes, and confirms the loss of one
#[derive(Debug, clap::Parser)]
pub(crate) enum VolumeCommand {
    /// Lists the local volumes by namespace and claim, also those that are lost or deleted
    List(list::ListArgs),
    /// Accepts that the data of a claim is lost, and gives it an empty volume
    ConfirmLoss(confirm_loss::ConfirmLossArgs),
}

impl Command for VolumeCommand {
    const EXAMPLES: &str = "
        kontiki volume list  # Those of all nodes
        kontiki volume list --host  # Those on this machine's disk, without a cluster
        kontiki volume confirm-loss data-db-0 -n shop  # After the disk of its node was replaced";

    fn run(self, _: &Program) -> Result<()> {
        block_on(async {
            match self {
                VolumeCommand::List(args) => list::run(&args).await,
                VolumeCommand::ConfirmLoss(args) => confirm_loss::run(&args).await,
            }
        })
    }
}
