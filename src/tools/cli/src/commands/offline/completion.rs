//! `kontiki completion`.

use std::io::Write;

use anyhow::Result;

use crate::output;
use crate::program::{Command, Program};

/// Prints a completion script for a shell
#[derive(Debug, clap::Parser)]
pub(crate) struct CompletionCommand {
    /// The shell, as in `source <(kontiki completion bash)`
    #[arg(value_name = "SHELL", value_enum)]
    shell: clap_complete::Shell,
}

impl Command for CompletionCommand {
    const EXAMPLES: &str = "
        kontiki completion bash > /etc/bash_completion.d/kontiki  # For all users";

    fn run(self, _: &Program) -> Result<()> {
        let (mut command, mut script) = (crate::commands::command_line(), Vec::new());
        clap_complete::generate(self.shell, &mut command, "kontiki", &mut script);
        Ok(output::stdout().write_all(&script)?)
    }
}
