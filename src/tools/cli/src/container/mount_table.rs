//! The mounts that the container engine has made, with their types and options.

use anyhow::{Context, Result};

/// A line of `/proc/self/mounts`.
#[derive(Clone, Debug)]
pub(super) struct Mount {
    pub(super) path: String,
    pub(super) file_system: String,
    pub(super) options: Vec<String>,
}

impl Mount {
    pub(super) fn has_option(&self, name: &str) -> bool {
        self.options.iter().any(|option| option == name)
    }
}

pub(super) fn read() -> Result<Vec<Mount>> {
    let text = std::fs::read("/proc/self/mounts").context("cannot read the mounts")?;
    Ok(parse(&String::from_utf8_lossy(&text)))
}

/// Of several mounts on one path only the last is visible, and is returned.
pub(super) fn parse(text: &str) -> Vec<Mount> {
    let mut mounts: Vec<Mount> = Vec::new();
    for line in text.lines() {
        if let [_, path, file_system, options, ..] = Vec::from_iter(line.split(' '))[..] {
            let path = path.replace(r"\040", " ");
            mounts.retain(|mount| mount.path != path);
            mounts.push(Mount {
                path,
                file_system: file_system.to_owned(),
                options: options.split(',').map(str::to_owned).collect(),
            });
        }
    }
    mounts
}
