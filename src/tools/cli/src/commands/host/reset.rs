//! `kontiki reset`: removes a node with its state from this machine.

use std::io::Write;

use anyhow::Result;
use kontiki_config::flags::show;
use kontiki_installation::KontikiConfig;

use super::down::{Teardown, down};
use crate::kept_data::{self, DeletionArgs};
use crate::node::{self, NodeArgs};
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on, require_root};

/// Does what `down` does, and also removes state, keys, images and logs. It keeps volumes,
/// snapshots, the recovery file and your own files
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(node::locates_runtime))]
pub(crate) struct ResetCommand {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    deleted: DeletionArgs,
}

impl Command for ResetCommand {
    const EXAMPLES: &str = "
        kontiki reset --yes  # In a script
        kontiki reset --delete-volumes --delete-snapshots --delete-recovery-file  # Before you give the machine away";

    fn run(self, _: &Program) -> Result<()> {
        require_root("reset")?;
        block_on(async { reset(&self, &self.node.teardown_config().await?).await })
    }
}

async fn reset(args: &ResetCommand, config: &KontikiConfig) -> Result<()> {
    let deleted = args.deleted.into();
    kept_data::confirm_reset(args.confirmation, &kept_data::read(config), deleted)?;
    down(config, Teardown::Reset(deleted)).await?;
    writeln!(output::stdout(), "this machine is reset")?;
    kept_data::print_leftovers(config)
}
