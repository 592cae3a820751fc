//! `kontiki machine renew`: creates new bootstrap tokens, and writes them to the variables of the
//! terraform modules, or to a machine config.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_json::Value;
use kontiki_membership::server_token::{MASTERS_MAX, TokenLimit};
use kontiki_pki::BootstrapToken;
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
    /// The variables file from `kontiki machine init --terraform`, or a machine config
    #[arg(long, short, value_name = "FILE", default_value = TERRAFORM_VARIABLES_FILE)]
    filename: PathBuf,
    /// How long machines can join with the new tokens, as in 24h or 30d [default: 1h for masters,
    /// 2h for workers]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// How many masters will join [default: as many as complete a cluster of three or five]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MASTERS_MAX)))]
    masters: Option<u8>,
    #[command(flatten)]
    access: ClusterAccess,
}

/// The tokens in a file, with their roles.
fn tokens_in(file: &Path, text: &str) -> Result<Vec<(String, JoinRole)>> {
    let variables = serde_json::from_str::<Value>(text).unwrap_or_default();
    if let Some(secrets) = variables.get("secrets") {
        let token = |(name, role): (&str, JoinRole)| {
            let token = secrets[name].as_str();
            let token = token.with_context(|| format!("there is no secrets.{name}"))?;
            Ok((token.to_owned(), role))
        };
        return TOKENS.into_iter().map(token).collect();
    }
    ensure!(
        file.file_name() != Some(TERRAFORM_VARIABLES_FILE.as_ref()),
        "it is not JSON with the variable `secrets`"
    );
    let config = kontiki_config::machine::parse(text)?;
    let token = config.cluster.token.context("there is no cluster.token")?;
    let role = match config.role.is_master() {
        true => JoinRole::Server,
        false => JoinRole::Worker,
    };
    Ok(vec![(token.expose().to_owned(), role)])
}

pub(super) async fn run(args: &RenewArgs, out: &mut impl Write) -> Result<()> {
    let file = args.filename.display();
    let mut text = files::read(&args.filename)?.with_context(|| format!("there is no {file}"))?;
    let tokens =
        tokens_in(&args.filename, &text).with_context(|| format!("{file} is not valid"))?;
    for (old, _) in &tokens {
        ensure!(
            BootstrapToken::parse(old).is_some() && text.matches(old).count() == 1,
            "{file} is not valid: each role needs a token of its own, written once"
        );
    }
    let ttl = args.ttl.as_deref().map(|text| {
        let ttl = token::parse_ttl(text).map_err(|e| anyhow!("--ttl {e}"))?;
        ttl.context("--ttl 0: a token in a machine config has to expire")
    });
    let ttl = ttl.transpose()?;
    let remote = args.access.connect()?;
    let mut periods = Vec::new();
    for (old, role) in tokens {
        let ttl = ttl.unwrap_or(role.default_ttl());
        let spec = TokenSpec {
            ttl: Some(ttl),
            limit: (args.masters).map_or(TokenLimit::WholeCluster, TokenLimit::Masters),
            ..TokenSpec::for_machine_configs(role, "from machine renew")
        };
        // All other lines of the file stay as they are.
        text = text.replace(&old, &token::create_token(&remote, &spec).await?.text());
        let machines = match role {
            JoinRole::Server => "masters",
            JoinRole::Worker => "workers",
        };
        let ttl = kontiki_config::SettingValue::write(&ttl);
        periods.push(format!(
            "{machines} can join for {}",
            ttl.as_str().unwrap_or_default()
        ));
    }
    files::write(&args.filename, &text, ReadableBy::Owner)?;
    Ok(writeln!(out, "{file}: new {}", periods.join(", and "))?)
}
