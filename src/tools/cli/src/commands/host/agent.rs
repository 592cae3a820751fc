//! `kontiki agent`.

use anyhow::Result;
use kontiki_config::Audience;
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;

use crate::program::{Command, Program, require_root};
use crate::start::StartArgs;

/// Starts the worker that this machine has joined as: kubelet, service proxy, cluster DNS
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(|setting| setting.audience != Audience::Masters))]
pub(crate) struct AgentCommand {
    #[command(flatten)]
    start: StartArgs,
}

impl Command for AgentCommand {
    const EXAMPLES: &str = "
        kontiki agent --foreground  # A worker that has joined, in this terminal";

    fn run(self, program: &Program) -> Result<()> {
        require_root("agent")?;
        self.start.run(MachineRole::Worker, None, program)
    }
}
