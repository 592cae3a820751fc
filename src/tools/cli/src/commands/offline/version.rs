//! `kontiki version`.

use anyhow::Result;
use kontiki_installation::version::{self, VERSION};

use crate::output;
use crate::program::{Command, Program};
use crate::report::OutputFormat;

/// Prints the version
#[derive(Debug, clap::Parser)]
pub(crate) struct VersionCommand {
    #[command(flatten)]
    format: OutputFormat,
}

impl Command for VersionCommand {
    const EXAMPLES: &str = "
        kontiki version -o json  # With the commit";

    fn run(self, _: &Program) -> Result<()> {
        print(self.format)
    }
}

fn print(format: OutputFormat) -> Result<()> {
    let build = version::build();
    let (commit, state, date) = (build.commit, build.tree_state, build.date);
    let data = kontiki_json::json!({
        "version": *VERSION, "platform": format!("linux/{}", kontiki_base::Architecture::CURRENT),
        "gitCommit": commit, "gitTreeState": state, "buildDate": date,
    });
    let text = || {
        format!(
            "kontiki {}\ncommit {commit} ({state}) of {date}\n",
            *VERSION
        )
    };
    format.print(&data, text, &mut output::stdout())
}
