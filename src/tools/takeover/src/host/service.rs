//! Keeps the old service from running, also after a reboot or an upgrade of its package.

use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_base::files;
use kontiki_installation::service::systemctl;

fn drop_in(unit: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.d/kontiki-takeover.conf").into()
}

pub(super) fn is_disabled(unit: &str) -> bool {
    drop_in(unit).exists()
}

pub(super) async fn stop(unit: &str) -> Result<()> {
    systemctl(&["stop", unit]).await.map(drop)
}

/// Stops the service, and gives it a condition that fails.
pub(super) async fn disable(unit: &str) -> Result<()> {
    let path = drop_in(unit);
    let text = format!(
        "# Kontiki has taken this machine over. `kontiki takeover revert` puts it back.\n[Unit]\nConditionPathExists=!{}\n",
        path.display()
    );
    std::fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| files::replace(&path, text, 0o644))
        .with_context(|| format!("cannot write {}", path.display()))?;
    systemctl(&["daemon-reload"]).await?;
    stop(unit).await
}

/// Removes the condition, and starts the service without waiting for it.
pub(super) async fn enable(unit: &str) -> Result<()> {
    let path = drop_in(unit);
    files::ignore_not_found(std::fs::remove_file(&path))
        .with_context(|| format!("cannot remove {}", path.display()))?;
    let _not_empty = std::fs::remove_dir(path.with_file_name(""));
    systemctl(&["daemon-reload"]).await?;
    systemctl(&["start", "--no-block", unit]).await.map(drop)
}
