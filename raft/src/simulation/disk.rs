//! A simulated disk: in-memory databases that track which batches are synced, with injected delays
//! and failures. Only small id and checkpoint files are real.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Crash, SimulatedMachine, Simulation, event};
use crate::storage::{
    ColumnFamilies, DbError, IfMissing, OpenMode, SimulatedDatabase, TableContents, TableWrite,
};
use crate::{codec, datadir};

/// The real file with the id of the database in a directory.
const ID_FILE: &str = "simulated-id";
/// The real file with the contents of a checkpoint.
const CONTENTS_FILE: &str = "simulated-contents";
/// The real file that every RocksDB has.
pub(super) const CURRENT_FILE: &str = "CURRENT";

/// How many of a thousand logs that lose writes have a hole, instead of an earlier end.
const TORN_PERMILLE: u64 = 500;

/// The latency and faults of a disk.
#[derive(Debug, Clone)]
pub struct DiskBehavior {
    /// How long a sync takes.
    pub sync_latency: RangeInclusive<Duration>,
    /// How many of a thousand syncs are slow.
    pub slow_permille: u64,
    /// How long a slow sync takes.
    pub slow_sync_latency: RangeInclusive<Duration>,
    /// Whether syncs wait until this is false again.
    pub frozen: bool,
    /// Whether writes and syncs fail.
    pub failing: bool,
    /// Whether the disk reports no free space. Writes go on, as in the space of the reserve.
    pub full: bool,
}

impl Default for DiskBehavior {
    fn default() -> DiskBehavior {
        DiskBehavior {
            sync_latency: Duration::from_micros(200)..=Duration::from_millis(2),
            slow_permille: 0,
            slow_sync_latency: Duration::from_millis(20)..=Duration::from_millis(500),
            frozen: false,
            failing: false,
            full: false,
        }
    }
}

/// The disk of a simulated machine.
#[derive(Default)]
pub struct SimulatedDisk {
    behavior: Mutex<DiskBehavior>,
    behavior_changed: Notify,
    databases: Mutex<BTreeMap<u64, Arc<Mutex<DatabaseFiles>>>>,
}

impl SimulatedDisk {
    /// Changes how the disk behaves.
    pub fn set_behavior(&self, behavior: DiskBehavior) {
        *self.behavior.lock() = behavior;
        self.behavior_changed.notify_waiters();
    }

    pub(super) fn crash(&self, crash: Crash, simulation: &Simulation) {
        for files in self.databases.lock().values() {
            files.lock().crash(crash, simulation);
        }
    }

    pub(super) fn wipe(&self) {
        self.databases.lock().clear();
    }

    /// The rows of each database that would survive a power failure.
    pub(super) fn synced_rows(&self) -> BTreeMap<u64, ColumnFamilies> {
        let databases = self.databases.lock();
        let synced = databases
            .iter()
            .map(|(id, db)| (*id, db.lock().synced.clone()));
        synced.collect()
    }

    /// Changes the rows of each database of a crashed machine. The closure gets its id.
    pub(super) fn change_rows(&self, change: impl Fn(u64, &mut ColumnFamilies)) {
        for (id, files) in &*self.databases.lock() {
            let mut files = files.lock();
            change(*id, &mut files.synced);
            files.current = files.synced.clone();
            files.is_torn = false;
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.behavior.lock().full
    }

    fn is_failing(&self) -> bool {
        self.behavior.lock().failing
    }

    async fn sync(&self, simulation: &Simulation) -> Result<(), DbError> {
        let duration = {
            let behavior = self.behavior.lock();
            if simulation.chance(behavior.slow_permille) {
                simulation.random_duration(&behavior.slow_sync_latency)
            } else {
                simulation.random_duration(&behavior.sync_latency)
            }
        };
        tokio::time::sleep(duration).await;
        loop {
            let changed = self.behavior_changed.notified();
            let behavior = self.behavior.lock().clone();
            if behavior.failing {
                return Err(disk_failure());
            }
            if !behavior.frozen {
                return Ok(());
            }
            changed.await;
        }
    }
}

fn disk_failure() -> DbError {
    DbError::new("the simulated disk fails")
}

/// The contents of a database, whether it is open or not.
#[derive(Default)]
struct DatabaseFiles {
    /// The rows that can be read.
    current: ColumnFamilies,
    /// The rows that survive every crash.
    synced: ColumnFamilies,
    /// Batches that are written and not synced.
    unsynced: Vec<Vec<TableWrite>>,
    /// Whether the log has a batch with missing pages after the rows.
    is_torn: bool,
    /// How many batches have been synced.
    synced_batches: u64,
    /// Identifies the latest open instance. Only that instance can write.
    open_generation: u64,
}

impl DatabaseFiles {
    fn written_batches(&self) -> u64 {
        self.synced_batches + self.unsynced.len() as u64
    }

    /// Makes the first `batches` batches durable.
    fn sync(&mut self, batches: u64) {
        let count = batches.saturating_sub(self.synced_batches) as usize;
        for writes in self.unsynced.drain(..count) {
            self.synced.write(&writes);
        }
        self.synced_batches = self.synced_batches.max(batches);
    }

    fn crash(&mut self, crash: Crash, simulation: &Simulation) {
        let written = self.written_batches();
        let kept = match crash {
            Crash::ProcessKill => written,
            Crash::PowerLoss => simulation.random(self.synced_batches..=written),
        };
        self.sync(kept);
        self.is_torn |= !self.unsynced.is_empty() && simulation.chance(TORN_PERMILLE);
        self.unsynced.clear();
        self.current = self.synced.clone();
        self.open_generation += 1;
    }
}

/// An open database.
struct OpenDatabase {
    machine: Arc<SimulatedMachine>,
    files: Arc<Mutex<DatabaseFiles>>,
    open_generation: u64,
    path: PathBuf,
    /// Whether this is the database that the store uses, and not a received snapshot that waits to
    /// be installed. Only then do writes emit a `StorageEvent`.
    active: AtomicBool,
    removed_on_close: AtomicBool,
}

/// Opens the database in a directory of the machine's disk, or creates it.
pub(super) fn open(
    machine: Arc<SimulatedMachine>,
    path: &Path,
    mode: OpenMode,
) -> Result<Box<dyn SimulatedDatabase>, DbError> {
    let mut files = find_or_create_database(&machine, path, mode)?;
    if mode == OpenMode::CopyBeforeDamage {
        let copy = DatabaseFiles {
            current: files.lock().current.clone(),
            ..DatabaseFiles::default()
        };
        files = Arc::new(Mutex::new(copy));
    }
    let open_generation = {
        let mut files = files.lock();
        if files.is_torn && mode != OpenMode::CutAtDamage {
            return Err(DbError::new("Corruption: the simulated log is torn"));
        }
        files.is_torn = false;
        files.open_generation += 1;
        files.open_generation
    };
    Ok(Box::new(OpenDatabase {
        machine,
        files,
        open_generation,
        path: path.to_owned(),
        active: AtomicBool::new(false),
        removed_on_close: AtomicBool::new(false),
    }))
}

impl SimulatedDatabase for OpenDatabase {
    fn tables(&self) -> ColumnFamilies {
        self.files.lock().current.clone()
    }

    fn write(&self, writes: Vec<TableWrite>) -> Result<(), DbError> {
        if self.machine.disk.is_failing() {
            return Err(disk_failure());
        }
        {
            let mut files = self.files.lock();
            if files.open_generation != self.open_generation {
                return Err(DbError::new("the simulated disk is gone"));
            }
            files.current.write(&writes);
            files.unsynced.push(writes.clone());
        }
        if self.active.load(Ordering::Relaxed) {
            event::emit_writes(&self.machine, &writes);
        }
        Ok(())
    }

    fn sync_now(&self) -> Result<(), DbError> {
        let mut files = self.files.lock();
        if self.machine.disk.is_failing() || files.open_generation != self.open_generation {
            return Err(disk_failure());
        }
        let written = files.written_batches();
        files.sync(written);
        Ok(())
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), DbError>> {
        async {
            let written = self.files.lock().written_batches();
            self.machine.disk.sync(&self.machine.simulation).await?;
            let mut files = self.files.lock();
            if files.open_generation == self.open_generation {
                files.sync(written);
            }
            Ok(())
        }
        .boxed()
    }

    fn checkpoint(&self, path: &Path) -> Result<(), DbError> {
        let contents = self.files.lock().current.contents();
        std::fs::create_dir(path).map_err(file_error)?;
        std::fs::write(path.join(CURRENT_FILE), "").map_err(file_error)?;
        std::fs::write(path.join(CONTENTS_FILE), codec::encode(&contents)).map_err(file_error)
    }

    fn open_on_same_disk(&self, path: &Path) -> Result<Box<dyn SimulatedDatabase>, DbError> {
        open(Arc::clone(&self.machine), path, IfMissing::Fail.into())
    }

    fn on_activated(&self) {
        event::emit_opened(&self.machine, &self.tables());
        self.active.store(true, Ordering::Relaxed);
    }

    fn set_removed_on_close(&self, removed: bool) {
        self.removed_on_close.store(removed, Ordering::Relaxed);
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let crashed = self.files.lock().open_generation != self.open_generation;
        if !crashed && self.removed_on_close.load(Ordering::Relaxed) {
            datadir::remove_directory(&self.path);
        }
    }
}

/// The database in a directory.
fn find_or_create_database(
    machine: &SimulatedMachine,
    path: &Path,
    mode: OpenMode,
) -> Result<Arc<Mutex<DatabaseFiles>>, DbError> {
    let mut databases = machine.disk.databases.lock();
    let id_path = path.join(ID_FILE);
    let id = std::fs::read_to_string(&id_path)
        .ok()
        .and_then(|id| id.parse().ok());
    if let Some(files) = id.and_then(|id: u64| databases.get(&id)) {
        return Ok(Arc::clone(files));
    }
    let tables = match std::fs::read(path.join(CONTENTS_FILE)) {
        Ok(contents) => {
            let contents: TableContents = codec::decode(&contents)
                .map_err(|error| DbError::new(format!("a damaged checkpoint: {error}")))?;
            ColumnFamilies::from(contents)
        }
        Err(_) if mode == IfMissing::Create.into() => ColumnFamilies::default(),
        Err(error) => return Err(file_error(error)),
    };
    let id = databases.last_key_value().map_or(1, |(id, _)| id + 1);
    std::fs::create_dir_all(path).map_err(file_error)?;
    std::fs::write(path.join(CURRENT_FILE), "").map_err(file_error)?;
    std::fs::write(&id_path, id.to_string()).map_err(file_error)?;
    let files = Arc::new(Mutex::new(DatabaseFiles {
        current: tables.clone(),
        synced: tables,
        ..DatabaseFiles::default()
    }));
    databases.insert(id, Arc::clone(&files));
    Ok(files)
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn file_error(error: std::io::Error) -> DbError {
    DbError::new(format!("a simulated database's files: {error}"))
}
