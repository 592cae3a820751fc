//! `kontiki secrets`: shows the status of Secret encryption, rotates the key, and deletes Secrets
//! that cannot be decrypted, through the API server.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_client::RestClient;
use serde::Deserialize;

use crate::cluster_access::{ClusterAccess, ReportArgs};
use crate::endpoint;
use crate::output::{self, Confirmation};
use crate::program::{Command, Program, block_on};
use crate::report::{GOES_ON, OutputFormat};

/// The endpoint for the encryption.
const PATH: &str = "/kontiki/v1/secrets";
/// How often a rotation is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Manages the encryption of Secrets in the store
#[derive(Debug, clap::Parser)]
pub(crate) enum SecretsCommand {
    /// Prints the encryption keys, how many Secrets use them, and which masters have them
    Status(ReportArgs),
    /// Replaces the encryption key, and encrypts all Secrets with the new one
    RotateKey(ClusterAccess),
    /// Deletes a Secret that cannot be decrypted
    Discard(SecretsDiscardArgs),
}

/// Options of `secrets discard`.
#[derive(Debug, clap::Args)]
pub(crate) struct SecretsDiscardArgs {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    access: ClusterAccess,
    /// The Secret
    #[arg(value_name = "NAMESPACE/NAME")]
    secret: String,
}

impl Command for SecretsCommand {
    const EXAMPLES: &str = "
        kontiki secrets status  # Whether all Secrets have the newest key
        kontiki secrets rotate-key  # Waits until they have
        kontiki secrets discard shop/database  # One that `secrets status` lists";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

async fn run(s: &SecretsCommand) -> Result<()> {
    let out = &mut output::stdout();
    match s {
        SecretsCommand::Status(s) => status(&s.access.connect()?, s.format, out).await,
        SecretsCommand::RotateKey(r) => rotate_key(&r.connect()?, out).await,
        SecretsCommand::Discard(d) => {
            d.confirmation
                .ask(&format!("the Secret {} is deleted for good", d.secret))?;
            discard_undecryptable(&d.access.connect()?, &d.secret, out).await
        }
    }
}

/// The state of the encryption, as the endpoint returns it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncryptionStatus {
    keys: Vec<EncryptionKey>,
    is_rewriting: bool,
    unencrypted: u64,
    unreadable: u64,
    unreadable_names: Vec<String>,
    masters: Vec<MasterKeys>,
}

#[derive(Deserialize)]
struct EncryptionKey {
    id: String,
    created: String,
    secrets: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MasterKeys {
    name: String,
    has_all_keys: bool,
}

/// Prints the keys and their use, or as data the response of the server.
///
/// # Errors
/// No master answers, or the cluster has no leader.
pub(crate) async fn status(
    client: &RestClient,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<()> {
    endpoint::print_response(&fetch_status(client).await?, format, describe, out)
}

/// Replaces the key, and waits until all Secrets are encrypted with the new key. The rotation
/// continues if this command is interrupted.
///
/// # Errors
/// The server refuses: an earlier rotation is not complete, or a master does not support
/// encryption.
pub(crate) async fn rotate_key(client: &RestClient, out: &mut dyn Write) -> Result<()> {
    #[derive(Deserialize)]
    struct Rotated {
        key: String,
    }
    let path = format!("{PATH}/rotate-key");
    let failure = "replacing the key";
    let body = endpoint::request(client, http::Method::POST, &path, failure).await?;
    let Rotated { key } = serde_json::from_slice(&body)?;
    writeln!(
        out,
        "{key} is the new key; the Secrets are being encrypted with it"
    )?;
    loop {
        let body = fetch_status(client).await.context(GOES_ON)?;
        let status: EncryptionStatus = endpoint::parse_response(&body)?;
        if !status.is_rewriting {
            write!(out, "{}", describe(&status))?;
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes a Secret, given as `NAMESPACE/NAME`, that cannot be decrypted.
///
/// # Errors
/// The server refuses: there is no such Secret, or it can be decrypted.
pub(crate) async fn discard_undecryptable(
    client: &RestClient,
    secret: &str,
    out: &mut dyn Write,
) -> Result<()> {
    let is_valid = |part: &str| {
        let is_part = |b: u8| b.is_ascii_alphanumeric() || b"-.".contains(&b);
        !part.is_empty() && part.bytes().all(is_part)
    };
    let parts = secret.split_once('/');
    if !parts.is_some_and(|(namespace, name)| is_valid(namespace) && is_valid(name)) {
        bail!("{secret:?} is not a Secret; write it as NAMESPACE/NAME");
    }
    let path = format!("{PATH}/{secret}");
    let failure = format!("deleting {secret}");
    endpoint::request(client, http::Method::DELETE, &path, failure).await?;
    writeln!(out, "{secret} was deleted")?;
    Ok(())
}

/// Prints the recovery file, with a new key for later snapshots if `replace`.
///
/// # Errors
/// No master answers, or the cluster has no leader.
pub(crate) async fn print_recovery_file(
    client: &RestClient,
    replace: bool,
    out: &mut dyn Write,
) -> Result<()> {
    #[derive(Deserialize)]
    struct RecoveryFile {
        content: String,
    }
    let method = if replace {
        http::Method::POST
    } else {
        http::Method::GET
    };
    let failure = "cannot get the recovery file";
    let body = endpoint::request(client, method, "/kontiki/v1/recovery-file", failure).await?;
    let RecoveryFile { content } = endpoint::parse_response(&body)?;
    Ok(out.write_all(content.as_bytes())?)
}

async fn fetch_status(client: &RestClient) -> Result<Bytes> {
    let failure = "the state of the encryption cannot be read";
    endpoint::request(client, http::Method::GET, PATH, failure).await
}

fn describe(status: &EncryptionStatus) -> String {
    let rows = status.keys.iter().enumerate().map(|(i, k)| {
        let state = match i {
            0 if status.is_rewriting => "new, Secrets are being encrypted with it",
            0 => "in use",
            _ if status.is_rewriting => "being replaced",
            _ => "still needed for recent revisions",
        };
        [
            k.id.clone(),
            k.created.clone(),
            k.secrets.to_string(),
            state.to_owned(),
        ]
    });
    let mut text = crate::report::render_table(["KEY", "CREATED", "SECRETS", "STATE"], rows);
    if status.keys.is_empty() {
        text = "there is no key yet\n".to_owned();
    } else {
        let lacking_keys = status.masters.iter().filter(|m| !m.has_all_keys);
        let lacking_keys: Vec<&str> = lacking_keys.map(|m| &*m.name).collect();
        text += &match lacking_keys.as_slice() {
            [] => format!("all {} masters have the keys\n", status.masters.len()),
            names => format!(
                "{} of {} masters do not have all keys yet: {}\n",
                names.len(),
                status.masters.len(),
                names.join(", ")
            ),
        };
    }
    if status.unencrypted > 0 {
        text += &format!("{} Secrets are not encrypted\n", status.unencrypted);
    }
    if status.unreadable > 0 {
        text += &format!(
            "{} Secrets cannot be decrypted (`kontiki secrets discard` deletes them): {}\n",
            status.unreadable,
            status.unreadable_names.join(", ")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_names_keys_and_what_is_wrong() {
        let mut status: EncryptionStatus = endpoint::parse_response(
            br#"{"keys": [{"id": "00000000000000aa", "created": "2026-01-02T03:04:05Z", "secrets": 12},
                          {"id": "00000000000000ab", "created": "2025-01-02T03:04:05Z", "secrets": 0}],
                 "isRewriting": false, "unencrypted": 0, "unreadable": 1, "unreadableNames": ["a/b"],
                 "masters": [{"id": "1", "name": "m1", "hasAllKeys": true}, {"id": "2", "name": "m2", "hasAllKeys": false}]}"#,
        )
        .expect("a status");
        let want = "\
KEY               CREATED               SECRETS  STATE
00000000000000aa  2026-01-02T03:04:05Z  12       in use
00000000000000ab  2025-01-02T03:04:05Z  0        still needed for recent revisions
1 of 2 masters do not have all keys yet: m2
1 Secrets cannot be decrypted (`kontiki secrets discard` deletes them): a/b
";
        assert_eq!(describe(&status), want);
        status.keys.clear();
        assert!(describe(&status).starts_with("there is no key yet"));
    }
}
