//! `kontiki service-accounts`: lists and rotates the keys that sign service account tokens, through
//! the API server.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_client::RestClient;
use serde::Deserialize;
use tokio::time::Instant;

use crate::cluster_access::{ClusterAccess, ReportArgs};
use crate::endpoint;
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on};
use crate::report::{GOES_ON, OutputFormat};

/// The endpoint for the keys.
const PATH: &str = "/kontiki/v1/service-accounts";
/// How often a rotation is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long polling continues without a response. The cluster may elect a new leader meanwhile.
const UNRESPONSIVE_TIME_MAX: Duration = Duration::from_secs(60);

/// Manages the keys that sign the tokens of service accounts
#[derive(Debug, clap::Parser)]
pub(crate) enum ServiceAccountsCommand {
    /// Prints the keys, which of them signs, and until when their tokens are valid
    Status(ReportArgs),
    /// Replaces the key that signs; earlier tokens stay valid until they expire
    RotateKey {
        #[command(flatten)]
        access: ClusterAccess,
        /// Private key in PEM (PKCS #8): RSA for RS256, or ECDSA P-256 for ES256 [default: a
        /// generated ECDSA key]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
    /// Makes the tokens of all keys but the newest invalid at once, after a key has leaked
    RetireKeys {
        #[command(flatten)]
        access: ClusterAccess,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

impl Command for ServiceAccountsCommand {
    const EXAMPLES: &str = "
        kontiki service-accounts status  # Which key signs
        kontiki service-accounts rotate-key  # Pods get new tokens within the hour
        kontiki service-accounts retire-keys  # After `rotate-key`";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

async fn run(s: &ServiceAccountsCommand) -> Result<()> {
    let out = &mut output::stdout();
    match s {
        ServiceAccountsCommand::Status(s) => status(&s.access.connect()?, s.format, out).await,
        ServiceAccountsCommand::RetireKeys {
            access,
            confirmation,
        } => {
            confirmation
                .ask("the tokens of all earlier keys become invalid, also those of running pods")?;

            retire_keys(&access.connect()?, out).await
        }
        ServiceAccountsCommand::RotateKey { access, key } => {
            rotate_key(&access.connect()?, key.as_deref(), out).await
        }
    }
}

/// The keys, as the endpoint returns them.
#[derive(Deserialize)]
struct SigningKeys {
    keys: Vec<SigningKey>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SigningKey {
    id: String,
    algorithm: String,
    signs: bool,
    /// Missing for the first key of the cluster.
    signs_from: Option<String>,
    /// Missing for the newest key.
    valid_until: Option<String>,
}

/// Prints the keys, or as data the response of the server.
///
/// # Errors
/// No master answers, or the cluster has no leader.
pub(crate) async fn status(
    client: &RestClient,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<()> {
    endpoint::print_response(&fetch_keys(client).await?, format, describe, out)
}

/// Adds the key in `key_file` or else a generated key, and waits until it signs. The rotation
/// continues if this command is interrupted.
///
/// # Errors
/// The file cannot be read, or the server refuses: the key is not usable, or the newest key does
/// not sign yet.
pub(crate) async fn rotate_key(
    client: &RestClient,
    key_file: Option<&Path>,
    out: &mut dyn Write,
) -> Result<()> {
    let (path, key) = match key_file {
        Some(file) => {
            let key = std::fs::read(file);
            let key = key.with_context(|| format!("cannot read {}", file.display()))?;
            (format!("{PATH}/import-key"), Bytes::from(key))
        }
        None => (format!("{PATH}/rotate-key"), Bytes::new()),
    };
    let failure = "adding the key (`kontiki service-accounts status` lists the valid ones)";
    // The empty string is the content type.
    let answer = client.request_raw(http::Method::POST, &path, "", key).await;
    let body = answer.context(failure)?.body;
    let response: SigningKeys = endpoint::parse_response(&body)?;
    let added = response.keys.last().context("there are no keys")?;
    let signs_from = added.signs_from.as_deref().unwrap_or("now");
    writeln!(
        out,
        "{} is the new key; it signs from {signs_from} on",
        added.id
    )?;
    let mut last_response = Instant::now();
    loop {
        match fetch_keys(client).await {
            Ok(body) => {
                last_response = Instant::now();
                let status: SigningKeys = endpoint::parse_response(&body)?;
                if status.keys.iter().any(|k| k.id == added.id && k.signs) {
                    write!(out, "{}", describe(&status))?;
                    return Ok(());
                }
            }
            Err(e) if last_response.elapsed() > UNRESPONSIVE_TIME_MAX => {
                return Err(e.context(GOES_ON));
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `kontiki service-accounts retire-keys`.
///
/// # Errors
/// There is no newer key that signs, or the cluster does not respond.
pub(crate) async fn retire_keys(client: &RestClient, out: &mut dyn Write) -> Result<()> {
    let path = format!("{PATH}/retire-keys");
    let failure = "retiring the keys (`kontiki service-accounts status` lists the valid ones)";
    let body = endpoint::request(client, http::Method::POST, &path, failure).await?;
    write!(out, "{}", describe(&endpoint::parse_response(&body)?))?;
    writeln!(
        out,
        "tokens of earlier keys are refused from now on. Restart the pods that use the API, or they fail until their token is renewed"
    )?;
    Ok(())
}

async fn fetch_keys(client: &RestClient) -> Result<Bytes> {
    let failure = "the keys cannot be read";
    endpoint::request(client, http::Method::GET, PATH, failure).await
}

fn describe(status: &SigningKeys) -> String {
    let rows = status.keys.iter().map(|k| {
        let state = match (k.signs, &k.valid_until) {
            (true, _) => "signs new tokens",
            (false, None) => "signs soon, when all masters have it",
            (false, Some(_)) => "replaced",
        };
        let text_or =
            |time: &Option<String>, default: &str| time.clone().unwrap_or_else(|| default.into());
        [
            k.id.clone(),
            k.algorithm.clone(),
            text_or(&k.signs_from, "the beginning"),
            text_or(&k.valid_until, "they expire"),
            state.to_owned(),
        ]
    });
    let titles = [
        "KEY",
        "ALGORITHM",
        "SIGNS FROM",
        "TOKENS VALID UNTIL",
        "STATE",
    ];
    crate::report::render_table(titles, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_shows_which_key_signs() {
        let status = endpoint::parse_response(
            br#"{"keys": [{"id": "a", "algorithm": "ES256", "signs": true, "validUntil": "2027-01-02T03:05:05Z"},
                          {"id": "b", "algorithm": "RS256", "signs": false, "signsFrom": "2026-01-02T03:05:05Z"}]}"#,
        );
        let want = "\
KEY  ALGORITHM  SIGNS FROM            TOKENS VALID UNTIL    STATE
a    ES256      the beginning         2027-01-02T03:05:05Z  signs new tokens
b    RS256      2026-01-02T03:05:05Z  they expire           signs soon, when all masters have it
";
        assert_eq!(describe(&status.expect("a status")), want);
    }
}
