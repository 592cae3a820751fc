//! The location of the node's WireGuard key: not in the data directory, whose copies must not
//! identify a machine, nor in `pki`, which may be copied between masters.

use std::path::PathBuf;

use anyhow::Result;
use kontiki_membership::NodeDirs;
use kontiki_pki::files::{self, ReadableBy};

const FILE: &str = "wireguard.key";

/// The file in use: that of an earlier version until it is moved.
pub fn path(dirs: &NodeDirs) -> PathBuf {
    let earlier = Some(dirs.data.join(FILE)).filter(|file| file.exists());
    earlier.unwrap_or_else(|| dirs.config.join(FILE))
}

/// Moves the key of an earlier version. If that fails, it stays in use where it is.
pub fn move_out_of_data_dir(dirs: &NodeDirs) {
    if let Err(e) = try_move(dirs) {
        tracing::warn!("{FILE} stays in the data directory until the next start: {e:#}");
    }
}

fn try_move(dirs: &NodeDirs) -> Result<()> {
    let earlier = dirs.data.join(FILE);
    if let Some(key) = files::read(&earlier)?
        && dirs.data != dirs.config
    {
        files::write(&dirs.config.join(FILE), &key, ReadableBy::Owner)?;
        std::fs::remove_file(earlier)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wireguard_key_leaves_the_data_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = NodeDirs {
            data: dir.path().join("data"),
            config: dir.path().join("config"),
        };
        for key in ["before the upgrade", "after a rollback"] {
            files::write(&dirs.data.join(FILE), key, ReadableBy::Owner).expect("written");
            move_out_of_data_dir(&dirs);
            assert_eq!(path(&dirs), dirs.config.join(FILE));
            assert_eq!(std::fs::read_to_string(path(&dirs)).expect("read"), key);
        }
    }
}
