//! `kontiki reset`: removes a node with its state from this machine.

use std::io::Write;

use anyhow::Result;
use kontiki_config::flags::show;
use kontiki_installation::KontikiConfig;
use kontiki_membership::{MembershipRecord, MembershipStage};

use super::down::{KeptFiles, down, snapshot_files};
use crate::node::{self, NodeArgs};
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on, require_root};

/// Does what `down` does, and also removes state, keys and logs, except for snapshots and
/// their key
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(node::locates_runtime))]
pub(crate) struct ResetCommand {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    confirmation: Confirmation,
    /// Also deletes the snapshots in the data directory, and the key that reads all snapshots
    #[arg(long)]
    delete_snapshots: bool,
}

impl Command for ResetCommand {
    const EXAMPLES: &str = "
        kontiki reset --yes  # In a script";

    fn run(self, _: &Program) -> Result<()> {
        require_root("reset")?;
        block_on(async { reset(&self, &self.node.teardown_config().await?).await })
    }
}

async fn reset(args: &ResetCommand, config: &KontikiConfig) -> Result<()> {
    let record = MembershipRecord::read(&config.data_dir).ok().flatten();
    if record.is_some_and(|r| r.stage == MembershipStage::Member) {
        args.confirmation.ask(
            "this is a master. If it is the only one, a reset deletes the cluster. Otherwise remove it \
             first with `kontiki members remove`, or the others count it as failed. If it is the copy of a master, remove no member",
        )?;
    }
    let kept = match args.delete_snapshots {
        true => KeptFiles::Nothing,
        false => KeptFiles::Snapshots,
    };
    down(config, kept).await?;
    writeln!(output::stdout(), "this machine is reset")?;
    for path in snapshot_files(config) {
        writeln!(
            output::stdout(),
            "kept {}; --delete-snapshots removes it",
            path.display()
        )?;
    }
    Ok(())
}
