//! Moves the data of a damaged or outdated member aside, and makes its directory that of a new
//! member.
//!
//! The data stays inside the directory, which may be a mount point. It gets the layout of a node's
//! data directory, so that the commands for stopped masters can read it. The file `DAMAGED` carries
//! the request from the running member to the next start, and repeats an interrupted move.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::{files, private_dir};

use super::{
    ACTIVE_FILE, FIRST_DATABASE_DIR, InitializationStage, MARKER_FILE, Marker, MemberIdentity,
    RECEIVED_PREFIX, io_error, lock, remove_directory, sync_count,
};
use crate::OpenError;

const DAMAGE_FILE: &str = "DAMAGED";
const PREFIX: &str = "set-aside-";
/// Older directories are removed.
const DIRECTORIES_KEPT: usize = 3;

/// Records durably that the data of this member has to be replaced.
pub(crate) fn record_damage(data_dir: &Path, node_id: u64, reason: &str) -> io::Result<()> {
    let text = format!("{node_id:016x}: {reason}\n");
    files::replace(&data_dir.join(DAMAGE_FILE), text, 0o600)
}

/// The reason that [`record_damage`] has recorded for this member.
pub(crate) fn recorded_damage(data_dir: &Path, node_id: u64) -> Option<String> {
    let text = fs::read_to_string(data_dir.join(DAMAGE_FILE)).ok()?;
    let reason = text.strip_prefix(&format!("{node_id:016x}: "))?;
    Some(reason.trim_end().to_owned())
}

/// Sets the data of `old` aside, and returns its new directory. The data directory then belongs to
/// a member with a new id, which has to join the cluster.
pub(crate) fn set_aside(
    data_dir: &Path,
    old: &MemberIdentity,
    reason: &str,
) -> Result<PathBuf, OpenError> {
    let marker = File::open(data_dir.join(MARKER_FILE));
    if let Ok(marker) = &marker {
        lock(data_dir, marker)?;
    }
    let failed = |error| io_error("set aside the data in", data_dir, error);
    record_damage(data_dir, old.node_id, reason).map_err(failed)?;
    let aside = data_dir.join(format!("{PREFIX}{:016x}", old.node_id));
    let store = aside.join("store");
    move_database(data_dir, &store).map_err(failed)?;
    let (owner, stage) = (old.clone(), InitializationStage::Ready);
    Marker { owner, stage }.write(&store)?;
    begin_rejoin(data_dir, old)?;
    fs::rename(data_dir.join(DAMAGE_FILE), aside.join(DAMAGE_FILE)).map_err(failed)?;
    remove_oldest(data_dir, &aside).map_err(failed)?;
    Ok(aside)
}

/// Gives a directory without a database to the member that replaces `old`.
pub(crate) fn begin_rejoin(data_dir: &Path, old: &MemberIdentity) -> Result<(), OpenError> {
    private_dir::create_dir(data_dir).map_err(|error| io_error("create", data_dir, error))?;
    let owner = MemberIdentity::new(Some(&old.cluster));
    let stage = InitializationStage::Rejoining;
    Marker { owner, stage }.write(data_dir).map(drop)
}

fn move_database(data_dir: &Path, to: &Path) -> io::Result<()> {
    private_dir::create_dir(to)?;
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if [FIRST_DATABASE_DIR, ACTIVE_FILE, sync_count::FILE].contains(&&*name)
            || name.starts_with(RECEIVED_PREFIX)
        {
            // With a damaged marker, the id can be that of the member before.
            remove_directory(&to.join(&name));
            fs::rename(entry.path(), to.join(name))?;
        }
    }
    Ok(())
}

fn remove_oldest(data_dir: &Path, newest: &Path) -> io::Result<()> {
    let mut older = Vec::new();
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && entry.path() != newest {
            older.push((entry.metadata()?.modified()?, entry.path()));
        }
    }
    older.sort();
    for (_, path) in older.iter().rev().skip(DIRECTORIES_KEPT - 1) {
        remove_directory(path);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::Bootstrap;
    use crate::datadir::DataDir;

    #[test]
    fn each_repair_gives_a_new_member_and_the_newest_data_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let open = || DataDir::open(path, Some("c"), &Bootstrap::NewCluster).unwrap();
        let mut all = Vec::new();
        for round in 0..5_u64 {
            let old = open().member_identity().clone();
            fs::create_dir(path.join("db")).unwrap();
            fs::write(path.join("db/CURRENT"), round.to_string()).unwrap();
            let aside = set_aside(path, &old, "a test").unwrap();
            let kept = fs::read_to_string(aside.join("store/db/CURRENT")).unwrap();
            assert_eq!(kept, round.to_string());
            assert_eq!(recorded_damage(&aside, old.node_id).unwrap(), "a test");
            let new = open();
            assert!(new.is_rejoining() && !new.database_path().exists());
            assert_ne!(new.member_identity().node_id, old.node_id);
            // Rounds can be shorter than the resolution of file times.
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(round);
            File::open(&aside).unwrap().set_modified(time).unwrap();
            all.push(aside);
        }
        let kept: Vec<bool> = all.iter().map(|aside| aside.exists()).collect();
        assert_eq!(kept, [false, false, true, true, true]);
    }
}
