//! `kontiki get`: reads the API on a machine without kubectl.

use std::io::Write;

use anyhow::{Result, bail};
use kontiki_client::RestClient;

use crate::cluster_access::ClusterAccess;
use crate::program::{Command, Program, block_on};
use crate::{output, raw};

/// Prints the answer to a GET of the API
#[derive(Debug, clap::Parser)]
pub(crate) struct GetCommand {
    #[command(flatten)]
    access: ClusterAccess,
    /// The path, as in /api/v1/nodes
    #[arg(long, value_name = "PATH")]
    raw: String,
}

impl Command for GetCommand {
    const EXAMPLES: &str = "
        kontiki get --raw /readyz?verbose  # The checks of the API server";

    fn run(self, _: &Program) -> Result<()> {
        block_on(async { run(&self.access.connect()?, &self.raw, &mut output::stdout()).await })
    }
}

async fn run(client: &RestClient, path: &str, out: &mut dyn Write) -> Result<()> {
    if !path.starts_with('/') {
        bail!("{path:?} is not a path; write it as /api/v1/nodes");
    }
    let answer = raw::get(client, path).await?;
    out.write_all(&answer.body)?;
    if !answer.body.ends_with(b"\n") {
        out.write_all(b"\n")?;
    }
    Ok(())
}
