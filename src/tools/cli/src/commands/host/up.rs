//! `kontiki up`.

use anyhow::Result;
use kontiki_config::flags::show;
use kontiki_config::machine::MachineRole;

use crate::program::{Command, Program, require_root};
use crate::start::StartArgs;

/// Starts master and worker in one process: a whole cluster on one node
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(|_| true))]
pub(crate) struct UpCommand {
    #[command(flatten)]
    start: StartArgs,
}

impl Command for UpCommand {
    const EXAMPLES: &str = "
        kontiki up  # A whole cluster on this machine, as a service
        kontiki up --api-virtual-ip 192.0.2.100 --api-names k8s.example.com  # The first of several masters";

    fn run(self, program: &Program) -> Result<()> {
        require_root("up")?;
        self.start.run(MachineRole::MasterWorker, None, program)
    }
}
