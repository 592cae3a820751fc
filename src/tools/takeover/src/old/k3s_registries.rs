//! Translates k3s's `registries.yaml` into the registry files of one node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_config::RegistryConfig;
use kontiki_json::Value;
use kontiki_machine::launch::{FileSpec, registry_files};
use kontiki_schema::yaml;
use serde::Deserialize;

use super::Root;
use crate::finding::{Findings, Outcome, names};
use crate::options::flag_text;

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
    /// Without quotation marks, these can be numbers.
    username: Option<Value>,
    password: Option<Value>,
    auth: Option<String>,
    identity_token: Option<String>,
    token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tls {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    insecure_skip_verify: bool,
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

/// Whether the value of a field is as the file spells it. k3s reads `010` and `1e3` as text.
fn is_as_typed(file_text: &str, field: &str, value: &Value) -> bool {
    let words = file_text.split(|c: char| c.is_whitespace() || ",:{}".contains(c));
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    let typed = [field, &flag_text(value)];
    value.is_string() || words.windows(2).any(|pair| pair == typed)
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
    let old = yaml::decode_leniently::<Option<Registries>>(&text);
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
        for (field, value) in [("username", &auth.username), ("password", &auth.password)] {
            ensure!(
                value.iter().all(|value| is_as_typed(&text, field, value)),
                "{}: the {field} of {name} reads as a number or a boolean; put it in quotation marks",
                file.display()
            );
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
        registry.username = auth.username.as_ref().map(flag_text).or(username);
        let password = auth.password.as_ref().map(flag_text).or(password);
        registry.password = password.map(Into::into);
        registry.ca = tls.ca_file.map(|file| root.text(file)).transpose()?;
        registry.skip_verify = tls.insecure_skip_verify;
    }
    let dir = config_dir.join("registries");
    if !registries.is_empty() {
        let text = format!("{}, to {}", names(registries.keys()), dir.display());
        findings.add(Outcome::CarriedOver, "registries", text);
    }
    Ok(registry_files(&dir, &registries))
}
