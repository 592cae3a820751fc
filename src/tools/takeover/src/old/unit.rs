//! Reads the command and the environment of a systemd service from its files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_installation::service::ENVIRONMENT_FILE;

use super::{Root, secret_file};
use crate::finding::{Findings, Outcome};

/// In the order of their precedence.
pub(super) const DIRS: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// A service with its drop-ins.
#[derive(Debug, Default)]
pub(super) struct Unit {
    pub(super) name: String,
    /// The words of `ExecStart`, with the variables replaced.
    pub(super) command: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
}

/// The assignments of a unit file or an environment file.
fn assignments(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim);
    let lines = Vec::from_iter(lines.filter(|line| !line.starts_with(['#', ';'])));
    let joined = (lines.join("\n") + "\n").replace("\\\n", " ");
    let pairs = joined.lines().filter_map(|line| line.split_once('='));
    let owned = |(key, value): (&str, &str)| (key.trim().to_owned(), value.trim().to_owned());
    pairs.map(owned).collect()
}

fn words(text: &str) -> Result<Vec<String>> {
    shlex::split(text).context("a quotation mark is not closed")
}

impl Unit {
    /// `None` if there is no such service.
    pub(super) fn read(root: &Root, name: &str) -> Result<Option<Unit>> {
        let files = DIRS.map(|dir| Path::new(dir).join(name));
        let Some(file) = files.iter().find(|file| root.path(file).is_file()) else {
            return Ok(None);
        };
        let mut drop_ins = BTreeMap::new();
        for dir in DIRS.map(|dir| Path::new(dir).join(format!("{name}.d"))) {
            let mut names = root.files_in(&dir)?;
            names.retain(|name| name.extension().is_some_and(|ending| ending == "conf"));
            for name in names {
                drop_ins.entry(name.clone()).or_insert(dir.join(name));
            }
        }
        let mut lines = Vec::new();
        for file in [file].into_iter().chain(drop_ins.values()) {
            lines.extend(assignments(&root.text(file)?));
        }
        let unit = Unit::of(root, name, lines);
        unit.map(Some)
            .with_context(|| format!("the service {name}"))
    }

    fn of(root: &Root, name: &str, lines: Vec<(String, String)>) -> Result<Unit> {
        let mut environment = BTreeMap::new();
        let mut environment_files = Vec::new();
        let mut command = String::new();
        for (key, value) in lines {
            match key.as_str() {
                "ExecStart" => command = value,
                "Environment" => environment.extend(assignments(&words(&value)?.join("\n"))),
                "EnvironmentFile" => {
                    environment_files.push(PathBuf::from(value.trim_start_matches('-')));
                }
                _ => {}
            }
        }
        for file in environment_files.iter().filter(|file| file.is_absolute()) {
            let text = root.text_if_exists(file)?.unwrap_or_default();
            for (key, value) in assignments(&text) {
                environment.insert(key, words(&value)?.join(" "));
            }
        }
        let expand = |word: String| match word.strip_prefix('$') {
            Some(name) => {
                let value = environment.get(name.trim_matches(['{', '}']));
                let parts = value.iter().flat_map(|value| value.split_whitespace());
                parts.map(str::to_owned).collect()
            }
            None => vec![word],
        };
        Ok(Unit {
            name: name.to_owned(),
            command: words(&command)?.into_iter().flat_map(expand).collect(),
            environment,
        })
    }

    /// Gives Kontiki's service the HTTP proxy through which this one pulls images.
    pub(super) fn carry_proxy_over(
        &self,
        files: &mut Vec<kontiki_machine::launch::FileSpec>,
        findings: &mut Findings,
    ) {
        let line = |(name, value): (&String, &String)| {
            let name = name.trim_start_matches("CONTAINERD_").to_uppercase();
            let is_proxy = matches!(&*name, "HTTP_PROXY" | "HTTPS_PROXY" | "NO_PROXY");
            is_proxy.then(|| format!("{name}={value}\n"))
        };
        let text = String::from_iter(self.environment.iter().filter_map(line));
        if !text.is_empty() {
            files.push(secret_file(ENVIRONMENT_FILE.into(), text));
            let text = format!("of {}, to {ENVIRONMENT_FILE}", self.name);
            findings.add(Outcome::CarriedOver, "HTTP proxy", text);
        }
    }
}
