//! `kontiki server`.

use anyhow::Result;
use kontiki_config::Audience;
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;

use crate::program::{Command, Program};
use crate::start::StartArgs;

/// Starts a master: store, API server, scheduler, controllers
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(|setting| setting.audience != Audience::Workers))]
pub(crate) struct ServerCommand {
    #[command(flatten)]
    start: StartArgs,
}

impl Command for ServerCommand {
    const EXAMPLES: &str = "
        kontiki server --foreground  # A master without pods, in this terminal";

    fn run(self, program: &Program) -> Result<()> {
        self.start.run(MachineRole::Master, None, program)
    }
}
