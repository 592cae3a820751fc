//! Opens, creates and locks the data directory.
//!
//! A marker file records the directory's member, cluster and format. A directory without a valid
//! marker for this member is refused before anything in it is changed.
//!
//! The directory has one active database. A received snapshot becomes a second database beside it,
//! and is activated by renaming a small file. Inactive databases remain only after a crash, and are
//! removed at the next start.

pub(crate) mod budget;
pub(crate) mod peers;
pub(crate) mod set_aside;
pub(crate) mod space;
pub(crate) mod sync_count;

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use kontiki_base::files::{self, ignore_not_found};
use kontiki_base::private_dir;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::platform;
use crate::{Bootstrap, OpenError, codec};

/// The file that marks a data directory.
pub(crate) const MARKER_FILE: &str = "KONTIKI";
/// The temporary name of the marker while it is written. A crash may leave this file.
const MARKER_TEMP_FILE: &str = "KONTIKI.new";
/// The directory of the first database.
pub(crate) const FIRST_DATABASE_DIR: &str = "db";
/// The file that names the active database, unless that is the first one.
const ACTIVE_FILE: &str = "ACTIVE";
/// The name prefix of directories with received databases.
pub(crate) const RECEIVED_PREFIX: &str = "db-";
/// The name prefix of directories with RocksDB checkpoints that are being sent to other members as
/// snapshots.
pub(crate) const CHECKPOINT_PREFIX: &str = "outgoing-";
/// The format that this program writes.
const FORMAT: u32 = 2;
/// The marker's first line.
const MAGIC: &str = "kontiki data directory";
/// The longest marker. A longer file is not read.
const MARKER_BYTES_MAX: u64 = 4096;
/// The longest cluster name.
const CLUSTER_BYTES_MAX: usize = 253;

/// The member that a directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberIdentity {
    pub(crate) cluster: String,
    pub(crate) node_id: u64,
}

/// The owner of a data directory, as [`directory_owner`] reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryOwner {
    /// The cluster's id.
    pub cluster: String,
    /// The member's id.
    pub node_id: u64,
    /// Whether the member's database has been complete. Until then the directory holds nothing of
    /// value. It stays true while a damaged database is replaced.
    pub has_complete_database: bool,
}

/// Reads the owner of a data directory without locking or changing it; `None` if the directory is
/// empty or missing.
///
/// # Errors
/// Fails if the directory holds other files, is damaged, or has another format.
pub fn directory_owner(path: &Path) -> Result<Option<DirectoryOwner>, OpenError> {
    let (owner, has_complete_database) = match inspect(path) {
        Ok(DirectoryContents::Empty) => return Ok(None),
        Ok(DirectoryContents::Marker(marker)) => {
            use InitializationStage::{Ready, Rejoining};
            (marker.owner, matches!(marker.stage, Ready | Rejoining))
        }
        // Opening the store repairs the marker, or reports it.
        Err(error @ OpenError::CorruptMarkerFile { .. }) => {
            (peers::Peers::read(path).ok_or(error)?.owner, true)
        }
        Err(error) => return Err(error),
    };
    Ok(Some(DirectoryOwner {
        cluster: owner.cluster,
        node_id: owner.node_id,
        has_complete_database,
    }))
}

/// The initialization progress of a directory's member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InitializationStage {
    /// The member is creating a cluster and has not served yet. After a crash the incomplete
    /// database is created again.
    New,
    /// The member is joining a cluster and has not caught up yet. It must not create a cluster,
    /// which would duplicate the cluster id.
    Joining,
    /// The member has served. From this stage on, a missing database is an error.
    Ready,
    /// The member replaces one whose data was set aside, and has not caught up yet.
    Rejoining,
}

impl InitializationStage {
    const ALL: [(InitializationStage, &'static str); 4] = [
        (InitializationStage::New, "empty"),
        (InitializationStage::Joining, "joining"),
        (InitializationStage::Ready, "ready"),
        (InitializationStage::Rejoining, "rejoining"),
    ];

    fn name(self) -> &'static str {
        let (_, name) = InitializationStage::ALL[self as usize];
        name
    }
}

/// The contents of a marker file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Marker {
    owner: MemberIdentity,
    stage: InitializationStage,
}

/// A data directory that is locked by this process.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// The name of the database's directory.
    active_database: String,
    member_identity: MemberIdentity,
    stage: InitializationStage,
    /// The directory is locked as long as this file is open.
    lock: File,
}

impl DataDir {
    /// Locks the directory. An empty directory is initialized for a new member if `bootstrap`
    /// allows it, in `cluster` or in a cluster with a new id. An existing directory must belong to
    /// `cluster`, if given.
    pub(crate) fn open(
        path: &Path,
        cluster: Option<&str>,
        bootstrap: &Bootstrap,
    ) -> Result<DataDir, OpenError> {
        if let Some(cluster) = cluster {
            check_cluster(cluster)?;
        }
        // The state contains every Secret of the cluster.
        let restrict = || private_dir::create_dir(path).map_err(|e| io_error("restrict", path, e));
        let (lock, stage, owner) = match inspect(path)? {
            DirectoryContents::Empty if *bootstrap == Bootstrap::RefuseEmptyDirectory => {
                return Err(OpenError::Empty {
                    path: path.to_owned(),
                });
            }
            DirectoryContents::Empty => {
                restrict()?;
                let marker = Marker {
                    owner: MemberIdentity::new(cluster),
                    stage: if matches!(bootstrap, Bootstrap::Join(_)) {
                        InitializationStage::Joining
                    } else {
                        InitializationStage::New
                    },
                };
                (marker.write(path)?, marker.stage, marker.owner)
            }
            DirectoryContents::Marker(marker) => {
                if let Some(cluster) = cluster.filter(|cluster| *cluster != marker.owner.cluster) {
                    return Err(OpenError::OtherCluster {
                        path: path.to_owned(),
                        found: marker.owner.cluster,
                        expected: cluster.to_owned(),
                    });
                }
                if marker.stage == InitializationStage::Joining
                    && !matches!(bootstrap, Bootstrap::Join(_))
                {
                    return Err(OpenError::Joining {
                        path: path.to_owned(),
                        cluster: marker.owner.cluster,
                    });
                }
                let ready = marker.stage == InitializationStage::Ready;
                let file = path.join(MARKER_FILE);
                let file = File::open(&file).map_err(|error| io_error("open", &file, error))?;
                lock(path, &file)?;
                restrict()?;
                let database = path.join(read_active_database(path)?);
                // Every RocksDB directory has a file `CURRENT`.
                if ready && !database.join("CURRENT").exists() {
                    return Err(OpenError::CorruptDatabase {
                        path: database,
                        reason: "it is missing".to_owned(),
                    });
                }
                (file, marker.stage, marker.owner)
            }
        };
        let active = read_active_database(path)?;
        remove_leftovers(path, &active).map_err(|error| io_error("clean up", path, error))?;
        Ok(DataDir {
            path: path.to_owned(),
            active_database: active,
            member_identity: owner,
            stage,
            lock,
        })
    }

    pub(crate) fn member_identity(&self) -> &MemberIdentity {
        &self.member_identity
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the database that was active when the data directory was opened.
    pub(crate) fn database_path(&self) -> PathBuf {
        self.path.join(&self.active_database)
    }

    /// Whether the database was complete when the directory was opened.
    pub(crate) fn is_database_complete(&self) -> bool {
        self.stage == InitializationStage::Ready
    }

    /// Whether the member replaces one whose data was set aside, and has not caught up yet.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.stage == InitializationStage::Rejoining
    }

    /// Records that the database is complete.
    pub(crate) fn mark_database_complete(&mut self) -> Result<(), OpenError> {
        if self.is_database_complete() {
            return Ok(());
        }
        let marker = Marker {
            owner: self.member_identity.clone(),
            stage: InitializationStage::Ready,
        };
        self.lock = marker.write(&self.path)?;
        self.stage = marker.stage;
        Ok(())
    }
}

fn lock(path: &Path, file: &File) -> Result<(), OpenError> {
    match file.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse {
            path: path.to_owned(),
        }),
        Err(TryLockError::Error(error)) => Err(io_error("lock", path, error)),
    }
}

/// The name of the active database's directory.
fn read_active_database(path: &Path) -> Result<String, OpenError> {
    let file = path.join(ACTIVE_FILE);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(FIRST_DATABASE_DIR.to_owned());
        }
        Err(error) => return Err(io_error("read", &file, error)),
    };
    let name = text
        .strip_suffix('\n')
        .and_then(|line| line.rsplit_once(" crc32: "))
        .filter(|(name, crc)| format!("{:08x}", crc32fast::hash(name.as_bytes())) == *crc)
        .map(|(name, _)| name)
        .filter(|name| name.starts_with(RECEIVED_PREFIX) && !name.contains('/'));
    name.map(str::to_owned)
        .ok_or_else(|| OpenError::CorruptMarkerFile {
            path: file,
            reason: "it does not name a database".to_owned(),
        })
}

/// Makes another database the active one, atomically and durably.
pub(crate) fn set_active_database(path: &Path, name: &str) -> io::Result<()> {
    let crc = crc32fast::hash(name.as_bytes());
    fail_point!("active-before-rename");
    files::replace(
        &path.join(ACTIVE_FILE),
        format!("{name} crc32: {crc:08x}\n"),
        0o600,
    )?;
    fail_point!("active-after-rename");
    Ok(())
}

/// Removes inactive databases, and checkpoints that were being sent.
fn remove_leftovers(path: &Path, active: &str) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let database = name == FIRST_DATABASE_DIR || name.starts_with(RECEIVED_PREFIX);
        if (database && name != active) || name.starts_with(CHECKPOINT_PREFIX) {
            remove_directory(&entry.path());
        }
    }
    Ok(())
}

/// Removes the directory of a database. If that fails, the next start removes it.
pub(crate) fn remove_directory(path: &Path) {
    if let Err(error) = ignore_not_found(fs::remove_dir_all(path)) {
        tracing::warn!(path = %path.display(), %error, "a directory that is no longer needed cannot be removed");
    }
}

enum DirectoryContents {
    Empty,
    Marker(Marker),
}

fn inspect(path: &Path) -> Result<DirectoryContents, OpenError> {
    let marker_path = path.join(MARKER_FILE);
    match fs::metadata(&marker_path) {
        Ok(metadata) if metadata.is_file() && metadata.len() <= MARKER_BYTES_MAX => {
            let bytes =
                fs::read(&marker_path).map_err(|error| io_error("read", &marker_path, error))?;
            let marker = parse_marker(&bytes).map_err(|error| match error {
                MarkerError::Newer(found) => OpenError::NewerFormat {
                    path: path.to_owned(),
                    found,
                    supported: FORMAT,
                },
                MarkerError::Older(found) => OpenError::OlderFormat {
                    path: path.to_owned(),
                    found,
                },
                MarkerError::Corrupt(reason) => OpenError::CorruptMarkerFile {
                    path: marker_path,
                    reason,
                },
            })?;
            Ok(DirectoryContents::Marker(marker))
        }
        Ok(_) => Err(OpenError::CorruptMarkerFile {
            path: marker_path,
            reason: "it is not a small file".to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if is_empty(path).map_err(|error| io_error("list", path, error))? {
                Ok(DirectoryContents::Empty)
            } else if peers::Peers::read(path).is_some() {
                Err(OpenError::CorruptMarkerFile {
                    path: marker_path,
                    reason: "it is missing".to_owned(),
                })
            } else {
                Err(OpenError::NotADataDirectory {
                    path: path.to_owned(),
                    marker: MARKER_FILE,
                })
            }
        }
        Err(error) => Err(io_error("read", &marker_path, error)),
    }
}

/// Whether there is nothing but an unfinished marker, which a crash may leave.
fn is_empty(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(entries) => {
            for entry in entries {
                if entry?.file_name() != MARKER_TEMP_FILE {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

fn check_cluster(cluster: &str) -> Result<(), OpenError> {
    let bad = cluster.is_empty()
        || cluster.len() > CLUSTER_BYTES_MAX
        || cluster.chars().any(char::is_control);
    if bad {
        return Err(OpenError::InvalidConfig {
            reason: format!(
                "the cluster's name {cluster:?} is not one line of 1 to {CLUSTER_BYTES_MAX} bytes"
            ),
        });
    }
    Ok(())
}

impl MemberIdentity {
    /// A new member, of the given cluster or of a new one.
    fn new(cluster: Option<&str>) -> MemberIdentity {
        MemberIdentity {
            cluster: cluster
                .map_or_else(|| format!("{:016x}", platform::random_id()), str::to_owned),
            node_id: platform::random_id(),
        }
    }
}

impl Marker {
    fn text(&self) -> String {
        let state = self.stage.name();
        let body = format!(
            "{MAGIC}\nformat: {FORMAT}\ncluster: {}\nnode: {}\nstate: {state}\n",
            self.owner.cluster, self.owner.node_id
        );
        let crc = crc32fast::hash(body.as_bytes());
        format!("{body}crc32: {crc:08x}\n")
    }

    /// Writes the marker atomically and durably, and returns it locked. Unlike [`files::replace`],
    /// this locks the file before it gets its name, so that only one of two processes creates a
    /// cluster.
    fn write(&self, directory: &Path) -> Result<File, OpenError> {
        let new = directory.join(MARKER_TEMP_FILE);
        let io = |error| io_error("write the marker file into", directory, error);
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&new)
            .map_err(io)?;
        lock(directory, &file)?;
        file.set_len(0).map_err(io)?;
        file.write_all(self.text().as_bytes()).map_err(io)?;
        file.sync_all().map_err(io)?;
        fail_point!("marker-before-rename");
        fs::rename(&new, directory.join(MARKER_FILE)).map_err(io)?;
        fail_point!("marker-after-rename");
        files::sync_parent(&new).map_err(io)?;
        Ok(file)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum MarkerError {
    Newer(u32),
    Older(u32),
    Corrupt(String),
}

fn parse_marker(bytes: &[u8]) -> Result<Marker, MarkerError> {
    let corrupt = |reason: &str| MarkerError::Corrupt(reason.to_owned());
    let text = std::str::from_utf8(bytes).map_err(|_| corrupt("it is not text"))?;
    let mut lines = text.lines();
    if lines.next() != Some(MAGIC) {
        return Err(corrupt("its first line is not the expected header"));
    }
    // The format is checked before the checksum, so that a newer format is not reported as damage.
    let format: u32 = field(lines.next(), "format")?
        .parse()
        .map_err(|_| corrupt("its format is not a number"))?;
    match format.cmp(&FORMAT) {
        std::cmp::Ordering::Greater => return Err(MarkerError::Newer(format)),
        std::cmp::Ordering::Less => return Err(MarkerError::Older(format)),
        std::cmp::Ordering::Equal => {}
    }
    let (body, crc) = text
        .rsplit_once("crc32: ")
        .ok_or_else(|| corrupt("its checksum is missing"))?;
    let crc = u32::from_str_radix(crc.trim_end(), 16)
        .map_err(|_| corrupt("its checksum is not a number"))?;
    if crc32fast::hash(body.as_bytes()) != crc {
        return Err(corrupt("its checksum does not match"));
    }
    let cluster = field(lines.next(), "cluster")?.to_owned();
    let node_id = field(lines.next(), "node")?
        .parse()
        .map_err(|_| corrupt("its node id is not a number"))?;
    let state = field(lines.next(), "state")?;
    let (stage, _) = InitializationStage::ALL
        .into_iter()
        .find(|(_, name)| *name == state)
        .ok_or_else(|| corrupt("its state is unknown"))?;
    Ok(Marker {
        owner: MemberIdentity { cluster, node_id },
        stage,
    })
}

fn field<'a>(line: Option<&'a str>, name: &str) -> Result<&'a str, MarkerError> {
    line.and_then(|line| line.strip_prefix(name)?.strip_prefix(": "))
        .ok_or_else(|| MarkerError::Corrupt(format!("its {name} is missing")))
}

/// The contents of a small file with a value: its encoding, then a checksum.
fn with_checksum(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = codec::encode(value);
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Reads a file that has the contents of [`with_checksum`]; `None` if it is missing or damaged.
fn read_with_checksum<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let bytes = fs::read(path).ok()?;
    let (value, checksum) = bytes.split_last_chunk()?;
    let is_intact = crc32fast::hash(value).to_le_bytes() == *checksum;
    is_intact.then(|| codec::decode(value).ok())?
}

fn io_error(operation: &'static str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io {
        operation,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(path: &Path, name: &str) {
        fs::create_dir_all(path.join(name)).unwrap();
        fs::write(path.join(name).join("CURRENT"), "x").unwrap();
    }

    fn names(path: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn inactive_databases_are_removed_at_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        let open = || DataDir::open(&path, Some("a"), &Bootstrap::NewCluster).unwrap();
        {
            let mut first = open();
            assert_eq!(first.database_path(), path.join("db"));
            database(&path, "db");
            first.mark_database_complete().unwrap();
        }
        database(&path, "db-1");
        database(&path, "outgoing-1");
        fs::write(path.join("kept"), "another program's").unwrap();
        assert_eq!(open().database_path(), path.join("db"));
        assert_eq!(names(&path), ["KONTIKI", "db", "kept"]);

        database(&path, "db-1");
        database(&path, "db-2");
        set_active_database(&path, "db-1").unwrap();
        assert_eq!(open().database_path(), path.join("db-1"));
        assert_eq!(names(&path), ["ACTIVE", "KONTIKI", "db-1", "kept"]);

        database(&path, "db-2");
        set_active_database(&path, "db-2").unwrap();
        assert_eq!(open().database_path(), path.join("db-2"));
        fs::remove_dir_all(path.join("db-2")).unwrap();
        let missing = DataDir::open(&path, Some("a"), &Bootstrap::NewCluster);
        assert!(matches!(missing, Err(OpenError::CorruptDatabase { .. })));
    }

    #[test]
    fn a_damaged_name_of_the_active_database_is_refused_and_nothing_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        drop(DataDir::open(&path, Some("a"), &Bootstrap::NewCluster).unwrap());
        database(&path, "db");
        let elsewhere = format!("../x crc32: {:08x}\n", crc32fast::hash(b"../x"));
        for text in ["", "db-1\n", "db-1 crc32: 00000000\n", &elsewhere] {
            fs::write(path.join(ACTIVE_FILE), text).unwrap();
            let refused = DataDir::open(&path, Some("a"), &Bootstrap::NewCluster);
            assert!(
                matches!(refused, Err(OpenError::CorruptMarkerFile { .. })),
                "{text:?}"
            );
            assert!(path.join("db").exists());
        }
    }
}
