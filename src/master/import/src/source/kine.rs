//! Reads kine's SQLite file, whose table has a row for each write.
//!
//! Even a read-only connection of SQLite creates `-wal` and `-shm` files, and writes to the latter.
//! [`Access`] has the ways to avoid that.

use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kontiki_base::files::if_exists;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::{open_file, starts_with};
use crate::contents::{Contents, KeyMetadata};
use crate::error::{ReadError, SourceProblem};

type Result<T> = std::result::Result<T, ReadError>;

pub(super) const MAGIC: &[u8] = b"SQLite format 3\0";
/// The byte of the header that is 2 if the file has a WAL while it is open.
const WRITE_FORMAT_OFFSET: u64 = 18;
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
const HAS_TABLE: &str = "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name = 'kine'";
const WRITES: &str = "SELECT id, CAST(name AS BLOB), deleted, lease, CAST(value AS BLOB) \
                      FROM kine ORDER BY id DESC";

/// How the file is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    /// With locks, beside a server or after its crash.
    Shared,
    /// Without locks, and with the index of the WAL in memory: `-shm` is missing.
    PrivateIndex,
    /// Without locks and WAL, after a clean stop.
    Immutable,
}

/// A connection to a file with a WAL holds a lock for as long as it is open.
pub(super) fn is_in_use(path: &Path) -> Result<bool> {
    let holder = fcntl_getlk(open_file(path)?, &Flock::from(FlockType::WriteLock));
    Ok(holder.map_err(std::io::Error::from)?.is_some())
}

pub(super) fn read(path: &Path, contents: &mut Contents) -> Result<()> {
    // SQLite looks for the other files beside the target of a link.
    let path = &path.canonicalize()?;
    let before = modification_times(path)?;
    let access = choose_access(path)?;
    let was_in_use = is_in_use(path)?;
    read_writes(&connect(path, access)?, contents)?;
    contents.facts.is_in_use = was_in_use || is_in_use(path)?;
    if access != Access::Shared && modification_times(path)? != before {
        return Err(SourceProblem::Changed.into());
    }
    Ok(())
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

fn modification_times(path: &Path) -> Result<[Option<SystemTime>; 2]> {
    let time = |path: &Path| if_exists(path.metadata().and_then(|file| file.modified()));
    Ok([time(path)?, time(&sibling(path, "-wal"))?])
}

fn choose_access(path: &Path) -> Result<Access> {
    let file = open_file(path)?;
    let mut format = [0];
    if !starts_with(&file, MAGIC)? || file.read_at(&mut format, WRITE_FORMAT_OFFSET)? == 0 {
        return Err(SourceProblem::Foreign.into());
    }
    let has_wal = sibling(path, "-wal").try_exists()?;
    Ok(match (has_wal, sibling(path, "-shm").try_exists()?) {
        (true, true) => Access::Shared,
        (true, false) => Access::PrivateIndex,
        (false, _) if format == [2] => Access::Immutable,
        (false, _) => Access::Shared,
    })
}

fn connect(path: &Path, access: Access) -> Result<Connection> {
    let mut uri = String::from("file:");
    for byte in path.as_os_str().as_bytes() {
        write!(uri, "%{byte:02x}").expect("it is written to memory");
    }
    uri.push_str(match access {
        Access::Shared => "?readonly_shm=1",
        Access::PrivateIndex => "?vfs=unix-none",
        Access::Immutable => "?immutable=1",
    });
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let connection = Connection::open_with_flags(uri, flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    if access == Access::PrivateIndex {
        connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE")?;
    }
    connection.execute_batch("PRAGMA temp_store = MEMORY; PRAGMA cell_size_check = ON")?;
    Ok(connection)
}

/// One statement sees one state, whatever kine writes meanwhile.
fn read_writes(connection: &Connection, contents: &mut Contents) -> Result<()> {
    if connection.query_row(HAS_TABLE, [], |row| row.get::<_, i64>(0))? == 0 {
        return Err(SourceProblem::Foreign.into());
    }
    let mut statement = connection.prepare(WRITES)?;
    let mut rows = statement.query([])?;
    let mut later = i64::MAX;
    while let Some(row) = rows.next()? {
        let revision: i64 = row.get(0)?;
        if !(1..later).contains(&revision) {
            return Err(ReadError::damaged("its rows are out of order"));
        }
        later = revision;
        contents.facts.revision = contents.facts.revision.max(revision.unsigned_abs());
        let bytes = |column: usize| -> rusqlite::Result<&[u8]> {
            let blob = row.get_ref(column)?.as_blob_or_null();
            Ok(blob.ok().flatten().unwrap_or_default())
        };
        let number = |column| row.get::<_, Option<i64>>(column);
        // The id of a lease is its time in seconds.
        let lease = number(3)?.unwrap_or(0);
        if lease > 0 {
            let ttl = Duration::from_secs(lease.unsigned_abs());
            contents.leases.insert(lease, ttl);
        }
        let metadata = KeyMetadata {
            mod_revision: revision,
            lease,
            ..KeyMetadata::default()
        };
        let is_deleted = number(2)?.is_some_and(|deleted| deleted != 0);
        contents.add_earlier_write(bytes(1)?, (!is_deleted).then_some((bytes(4)?, metadata)))?;
    }
    Ok(())
}

impl From<rusqlite::Error> for ReadError {
    fn from(error: rusqlite::Error) -> ReadError {
        SourceProblem::Sqlite(error).into()
    }
}
