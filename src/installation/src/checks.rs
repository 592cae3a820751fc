//! The result of a check of `kontiki doctor`, and the checks of a [`host`].

pub mod host;
pub(crate) mod kernel;

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};

use kontiki_host::command::HostProgram;
use serde::{Deserialize, Serialize};

const LOG_BYTES_MAX: u64 = 2 << 20;

/// How serious the result of a check is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "they are names")]
pub enum Severity {
    Ok,
    Warning,
    Failed,
}

/// The result of a check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Check {
    /// What was checked.
    pub name: String,
    /// How serious it is.
    pub result: Severity,
    /// What was found, and what to do about a problem.
    pub details: String,
}

/// What was found, or else how serious the problem is and what it is.
pub type Found = Result<String, (Severity, String)>;

/// A problem that does not keep a node from working.
pub fn warning(details: impl Into<String>) -> Found {
    Err((Severity::Warning, details.into()))
}

/// A problem that does.
pub fn failure(details: impl Into<String>) -> Found {
    Err((Severity::Failed, details.into()))
}

impl Check {
    /// The check of this name.
    pub fn new(name: &str, found: Found) -> Check {
        let (result, details) = found.map_or_else(|problem| problem, |text| (Severity::Ok, text));
        Check {
            name: name.to_owned(),
            result,
            details,
        }
    }
}

/// The texts that need no running node, by their names. The logs also have earlier runs.
pub async fn host_files() -> BTreeMap<&'static str, String> {
    let mut files = BTreeMap::new();
    let log = tokio::task::spawn_blocking(|| read_end(kontiki_os::supervisor::LOG_FILE));
    if let Ok(Some(log)) = log.await {
        files.insert("kontiki-file.log", log);
    }
    for (file, name, arguments) in [
        (
            "journal.log",
            "journalctl",
            "--unit=kontiki --lines=5000 --no-pager",
        ),
        ("kernel.log", "dmesg", "--level=err,warn"),
        ("addresses.txt", "ip", "-details address"),
        ("routes.txt", "ip", "route show table all"),
        ("disks.txt", "df", "--local --human-readable"),
    ] {
        let arguments = Vec::from_iter(arguments.split(' '));
        if let Ok(mut output) = (HostProgram { name, package: "" })
            .run(&arguments, b"")
            .await
        {
            output.drain(..output.len().saturating_sub(LOG_BYTES_MAX as usize));
            files.insert(file, String::from_utf8_lossy(&output).into_owned());
        }
    }
    files
}

fn read(path: impl AsRef<std::path::Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn read_end(path: &str) -> Option<String> {
    let (mut file, mut end) = (std::fs::File::open(path).ok()?, Vec::new());
    let start = file.metadata().ok()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(start)).ok()?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut end).ok()?;
    Some(String::from_utf8_lossy(&end).into_owned())
}
