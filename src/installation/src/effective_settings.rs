//! The settings in effect with their origins. A running node publishes them in its run directory,
//! as no other process knows its flags, or what its file had at the start.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use kontiki_config::machine::MachineRole;
use kontiki_config::{Resolved, catalogue};
use kontiki_json::Value;
use rustix::process::test_kill_process;
use serde::{Deserialize, Serialize};

use crate::run_dir_lock::{PID_FILE, SETTINGS_FILE, holder};

/// One setting, without a secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct EffectiveSetting {
    /// Its path.
    pub setting: String,
    /// `None` if it is not set, and has no default.
    pub value: Option<Value>,
    /// Where the value comes from.
    pub origin: String,
}

/// The settings that a node with this role uses, in the order of their declaration.
pub fn list(resolved: &Resolved, role: MachineRole) -> Vec<EffectiveSetting> {
    let all = catalogue().settings.iter();
    Vec::from_iter(all.filter(|s| s.is_used_by(role)).map(|setting| {
        let (value, origin) = resolved.value_of(setting);
        EffectiveSetting {
            setting: setting.to_string(),
            value: value.map(|value| setting.shown(&value)),
            origin: origin.to_string(),
        }
    }))
}

/// Publishes the settings of the node that runs in this process.
///
/// # Errors
/// The run directory cannot be written.
pub fn publish(resolved: &Resolved, role: MachineRole) -> io::Result<()> {
    let text = serde_json::to_vec(&list(resolved, role))?;
    kontiki_base::files::replace(&resolved.config.run_dir.join(SETTINGS_FILE), text, 0o600)
}

/// The settings of the node that runs in a directory, and the time of its start; `None` if no node
/// runs there, or it has not read its settings yet.
///
/// # Errors
/// They cannot be read.
pub fn of_running_node(run_dir: &Path) -> io::Result<Option<(Vec<EffectiveSetting>, SystemTime)>> {
    let read = || {
        let text = std::fs::read(run_dir.join(SETTINGS_FILE))?;
        if holder(run_dir)?.is_none_or(|pid| test_kill_process(pid).is_err()) {
            return io::Result::Ok(None);
        }
        let started = std::fs::metadata(run_dir.join(PID_FILE))?.modified()?;
        Ok(Some((serde_json::from_slice(&text)?, started)))
    };
    match read() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other,
    }
}
