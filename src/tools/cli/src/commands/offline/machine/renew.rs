//! `kontiki machine renew`: creates new bootstrap tokens, and writes them to the variables of the
//! terraform modules.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use kontiki_json::Value;
use kontiki_pki::files::{self, ReadableBy};

use super::init::TERRAFORM_VARIABLES_FILE;
use crate::cluster_access::ClusterAccess;
use crate::commands::cluster::token::{self, JoinRole, TokenSpec};

/// The variables with the tokens, and their roles. `JoinRole::Server` is the role of masters.
const TOKENS: [(&str, JoinRole); 2] = [
    ("master_token", JoinRole::Server),
    ("worker_token", JoinRole::Worker),
];

/// Options of `machine renew`.
#[derive(Debug, clap::Args)]
pub(crate) struct RenewArgs {
    /// The variables file from `kontiki machine init --terraform`
    #[arg(long, short, value_name = "FILE", default_value = TERRAFORM_VARIABLES_FILE)]
    filename: PathBuf,
    /// How long machines can join with the new tokens, as in 24h or 30d
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    ttl: String,
    #[command(flatten)]
    access: ClusterAccess,
}

pub(super) async fn run(args: &RenewArgs, out: &mut impl Write) -> Result<()> {
    let file = args.filename.display();
    let text = files::read(&args.filename)?.with_context(|| format!("there is no {file}"))?;
    let mut variables: Value =
        serde_json::from_str(&text).with_context(|| format!("{file} is not valid"))?;
    let ttl = token::parse_ttl(&args.ttl).map_err(|e| anyhow!("--ttl {e}"))?;
    let ttl = Some(ttl.context("--ttl 0: a token that terraform hands to machines has to expire")?);
    let remote = args.access.connect()?;
    for (name, role) in TOKENS {
        let secret = variables
            .get_mut("secrets")
            .and_then(|s| s.get_mut(name))
            .with_context(|| format!("{file} has no secrets.{name}"))?;
        let spec = TokenSpec {
            role,
            ttl,
            description: "for machines of terraform".to_owned(),
        };
        *secret = token::create_token(&remote, &spec).await?.text().into();
    }
    files::write(
        &args.filename,
        &format!("{variables:#}\n"),
        ReadableBy::Owner,
    )?;
    writeln!(
        out,
        "{file}: machines that `terraform apply` makes from now on can join for {}",
        args.ttl
    )?;
    Ok(())
}
