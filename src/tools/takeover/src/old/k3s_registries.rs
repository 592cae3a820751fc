//! Translates k3s's `registries.yaml` into the registry files of one node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_config::RegistryConfig;
use kontiki_machine::launch::{FileSpec, registry_files};
use kontiki_schema::yaml;
use serde::Deserialize;

use super::Root;
use crate::finding::{Findings, Outcome, names};

/// k3s also takes an empty value for each of these parts.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Registries {
    mirrors: Option<BTreeMap<String, Option<Mirror>>>,
    configs: Option<BTreeMap<String, Option<Config>>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Mirror {
    endpoint: Option<Vec<String>>,
    rewrite: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Config {
    auth: Option<Auth>,
    tls: Option<Tls>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Auth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identity_token: Option<String>,
    token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tls {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    insecure_skip_verify: Option<String>,
}

/// k3s reaches a mirror without a scheme by HTTPS, unless it is on this machine.
fn mirror_url(endpoint: &str) -> String {
    let is_local = endpoint.starts_with("localhost") || endpoint.starts_with("127.");
    match (endpoint.contains("://"), is_local) {
        (true, _) => endpoint.to_owned(),
        (false, true) => format!("http://{endpoint}"),
        (false, false) => format!("https://{endpoint}"),
    }
}

/// The user name and the password in the field `auth`.
fn decode_login(encoded: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (username, password) = text.split_once(':')?;
    Some((username.into(), password.into()))
}

pub(super) fn translate(
    root: &Root,
    file: &Path,
    config_dir: &Path,
    findings: &mut Findings,
) -> Result<Vec<FileSpec>> {
    let text = root.text_if_exists(file)?.unwrap_or_default();
    let old = yaml::decode_as_typed::<Option<Registries>>(&text);
    let old = old
        .with_context(|| file.display().to_string())?
        .unwrap_or_default();
    let mut registries: BTreeMap<String, RegistryConfig> = BTreeMap::new();
    let mut lose = |name: &str, what: &str| {
        let text = format!(
            "{what} in {} is not translated; write it to {}",
            file.display(),
            config_dir.join("registries").display()
        );
        findings.add_loss(format!("registry/{name}"), text);
    };
    for (name, mirror) in old.mirrors.unwrap_or_default() {
        let mirror = mirror.unwrap_or_default();
        let endpoints = mirror.endpoint.unwrap_or_default();
        if mirror.rewrite.is_some_and(|rules| !rules.is_empty()) {
            lose(&name, "a mirror with `rewrite`");
        } else if name == "*" && !endpoints.is_empty() {
            lose("default", "the mirror for all registries");
        } else if !endpoints.is_empty() {
            let urls = endpoints.iter().map(|endpoint| mirror_url(endpoint));
            registries.entry(name).or_default().mirrors = urls.collect();
        }
    }
    for (name, config) in old.configs.unwrap_or_default() {
        let config = config.unwrap_or_default();
        let auth = config.auth.unwrap_or_default();
        let tls = config.tls.unwrap_or_default();
        if name == "*" {
            lose("default", "the entry for all registries");
            continue;
        }
        let encoded = auth.auth.as_deref().map(decode_login);
        if encoded == Some(None) || auth.identity_token.or(auth.token).is_some() {
            lose(&name, "a login without user name and password");
        }
        if tls.cert_file.is_some() {
            lose(&name, "the client certificate");
        }
        let registry = registries.entry(name).or_default();
        let (username, password) = encoded.flatten().unzip();
        registry.username = auth.username.or(username);
        registry.password = auth.password.or(password).map(Into::into);
        registry.ca = tls.ca_file.map(|file| root.text(file)).transpose()?;
        let skips = tls.insecure_skip_verify.map(|text| yaml::decode(&text));
        let context = || format!("{}: insecure_skip_verify", file.display());
        registry.skip_verify = skips.transpose().with_context(context)?.unwrap_or(false);
    }
    let dir = config_dir.join("registries");
    if !registries.is_empty() {
        let text = format!("{}, to {}", names(registries.keys()), dir.display());
        findings.add(Outcome::CarriedOver, "registries", text);
    }
    Ok(registry_files(&dir, &registries))
}
