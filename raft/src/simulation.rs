//! Deterministic simulation for the real store: simulated machines with a network, disks and
//! clocks.
//!
//! **Job.** A [`Simulation`] is created from a seed. Each [`SimulatedMachine`] in it has a
//! [disk](SimulatedDisk), a clock and an address, and [`SimulatedMachine::open_store`] opens a
//! [`RaftStore`] on it. Everything runs as tasks of one thread, on tokio's paused time, so waiting
//! costs no real time.
//!
//! **Invariants.**
//! - The same seed and code give the same run.
//! - A machine that [crashed](SimulatedMachine::crash) does nothing more: its tasks are aborted.
//! - Synced writes are lost only by a [`DiskDamage`]. A power failure keeps a prefix of the
//!   unsynced writes, and can leave a torn one after it, as a disk stores pages in any order.
//!
//! **Out of scope.** Checking the store's guarantees. Callers do that with the [`StorageEvent`]s.

mod damage;
mod disk;
mod event;
mod network;

use std::future::Future;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

use crate::platform::{self, FileSystemSpace, SimulatedHost};
use crate::storage::{Db, OpenMode};
use crate::{OpenError, RaftStore, StoreConfig};

pub use damage::{DiskCopy, DiskDamage};
pub use disk::{DiskBehavior, SimulatedDisk};
pub use event::{AppliedPosition, LogPosition, LoggedEntry, StorageEvent};
pub use network::{NetworkBehavior, SimulatedNetwork};

/// The wall clock at the start of a simulation, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// Limits on bytes are divided by this, so that logs are purged and snapshots sent in runs of
/// seconds.
const BYTES_SCALE: u64 = 4096;
/// The size of a disk. It is large enough to lower no limit.
const DISK_BYTES: u64 = 1 << 40;
/// Finished tasks are removed from a machine's list after this many new tasks.
const TASKS_BETWEEN_SWEEPS: usize = 256;

/// Receives the events of all machines.
type EventListener = Box<dyn FnMut(&SimulatedMachine, StorageEvent) + Send>;

/// A set of simulated machines and their network.
pub struct Simulation {
    rng: Mutex<SmallRng>,
    listener: Mutex<EventListener>,
    network: SimulatedNetwork,
    started_at: Instant,
    directory: PathBuf,
}

impl Simulation {
    /// Creates a simulation from a seed. It keeps small files in `directory`, which must be empty;
    /// `listener` receives the events. Must be called on a current-thread runtime with paused time.
    pub fn new(
        seed: u64,
        directory: impl Into<PathBuf>,
        listener: impl FnMut(&SimulatedMachine, StorageEvent) + Send + 'static,
    ) -> Arc<Simulation> {
        Arc::new(Simulation {
            rng: Mutex::new(SmallRng::seed_from_u64(seed)),
            listener: Mutex::new(Box::new(listener)),
            network: SimulatedNetwork::default(),
            started_at: Instant::now(),
            directory: directory.into(),
        })
    }

    /// A new machine with an empty disk. Its name is also its address.
    pub fn add_machine(self: &Arc<Self>, name: &str) -> Arc<SimulatedMachine> {
        Arc::new(SimulatedMachine {
            simulation: Arc::clone(self),
            name: name.to_owned(),
            directory: self.directory.join(name),
            disk: SimulatedDisk::default(),
            skew_ms: AtomicI64::new(0),
            tasks: Mutex::default(),
        })
    }

    /// The network between the machines.
    pub fn network(&self) -> &SimulatedNetwork {
        &self.network
    }

    /// The simulated time since the start.
    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn random(&self, range: RangeInclusive<u64>) -> u64 {
        self.rng.lock().random_range(range)
    }

    /// Returns true with a probability of `permille` / 1000.
    fn chance(&self, permille: u64) -> bool {
        permille > 0 && self.random(0..=999) < permille
    }

    fn random_duration(&self, range: &RangeInclusive<Duration>) -> Duration {
        let micros = |duration: &Duration| duration.as_micros() as u64;
        Duration::from_micros(self.random(micros(range.start())..=micros(range.end())))
    }
}

/// How a machine stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. Unsynced writes survive in the operating system.
    ProcessKill,
    /// The power fails. Unsynced writes can be lost or torn.
    PowerLoss,
}

/// A simulated machine.
pub struct SimulatedMachine {
    simulation: Arc<Simulation>,
    name: String,
    directory: PathBuf,
    disk: SimulatedDisk,
    skew_ms: AtomicI64,
    tasks: Mutex<MachineTasks>,
}

/// The running tasks of a machine, and some that have ended.
#[derive(Default)]
struct MachineTasks {
    tasks: Vec<AbortHandle>,
    sweep_at: usize,
}

impl SimulatedMachine {
    /// The simulation that the machine belongs to.
    pub fn simulation(&self) -> &Arc<Simulation> {
        &self.simulation
    }

    /// The machine's name, which is also its address.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A directory for the store's data directory. Small files in it are real and survive every
    /// crash.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The machine's disk.
    pub fn disk(&self) -> &SimulatedDisk {
        &self.disk
    }

    /// Sets the offset of the machine's wall clock.
    pub fn set_clock_skew(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    fn host(self: &Arc<Self>) -> Arc<dyn SimulatedHost> {
        Arc::clone(self) as Arc<dyn SimulatedHost>
    }

    /// Opens a store on the machine's disk and network. Has to be
    /// [spawned](SimulatedMachine::spawn) on the machine.
    ///
    /// # Errors
    /// The same as [`RaftStore::open`].
    pub async fn open_store(self: Arc<Self>, config: StoreConfig) -> Result<RaftStore, OpenError> {
        let machine = Arc::clone(&self);
        let open_database = move |path: &Path, mode: OpenMode| {
            disk::open(Arc::clone(&machine), path, mode).map(|db| Db::simulated(db, mode))
        };
        let connector = Arc::new(network::SimulatedConnector(self));
        RaftStore::open_with(config, open_database, connector).await
    }

    /// Runs a task on the machine. It is aborted when the machine crashes, and so are the tasks
    /// that the store spawns from it.
    pub fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        platform::spawn_on_host(&self.host(), task)
    }

    /// Runs a future with the machine's clock and randomness. A crash of the machine does not abort
    /// it.
    pub async fn run_surviving_crashes<T>(self: &Arc<Self>, future: impl Future<Output = T>) -> T {
        platform::run_on_host(self.host(), future).await
    }

    /// Aborts all tasks of the machine. A store that is opened later sees the writes that survived
    /// the crash.
    pub fn crash(&self, crash: Crash) {
        self.simulation.network.remove_listener(&self.name);
        for task in self.tasks.lock().tasks.drain(..) {
            task.abort();
        }
        self.disk.crash(crash, &self.simulation);
    }

    /// Replaces the disk of a crashed machine by an empty one.
    ///
    /// # Errors
    /// The real files could not be removed.
    pub fn replace_disk(&self) -> std::io::Result<()> {
        self.disk.wipe();
        ignore_not_found(std::fs::remove_dir_all(&self.directory))
    }

    fn emit(&self, event: StorageEvent) {
        (self.simulation.listener.lock())(self, event);
    }
}

impl SimulatedHost for SimulatedMachine {
    fn now_ms(&self) -> u64 {
        let now_ms = EPOCH_MS + self.simulation.elapsed().as_millis() as u64;
        now_ms.saturating_add_signed(self.skew_ms.load(Ordering::Relaxed))
    }

    fn random(&self, range: RangeInclusive<u64>) -> u64 {
        self.simulation.random(range)
    }

    fn register_task(&self, task: AbortHandle) {
        let mut running = self.tasks.lock();
        if running.tasks.len() >= running.sweep_at {
            running.tasks.retain(|task| !task.is_finished());
            running.sweep_at = running.tasks.len() + TASKS_BETWEEN_SWEEPS;
        }
        running.tasks.push(task);
    }

    fn byte_limit(&self, limit: u64) -> u64 {
        (limit / BYTES_SCALE).max(1)
    }

    fn disk_space(&self) -> FileSystemSpace {
        FileSystemSpace {
            free_bytes: if self.disk.is_full() { 0 } else { DISK_BYTES },
            total_bytes: DISK_BYTES,
        }
    }
}

impl std::fmt::Debug for SimulatedMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimulatedMachine")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
