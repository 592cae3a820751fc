//! Watches the free space of the store's file system, and holds a reserve in the file `RESERVE`.
//!
//! Other programs can fill the file system. The store then counts it as full and deletes the file,
//! which leaves room for the writes that keep a cluster alive, and for deletions.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_base::files::ignore_not_found;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::sync::watch;
use tokio::time::Instant;

use super::budget::{DiskBudget, PACED_FREE_BYTES_MAX};
use crate::platform::{self, FileSystemSpace};

const RESERVE_FILE: &str = "RESERVE";
const RESERVE_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// The reserve takes at most this part of a small file system. That is twice the write-ahead log,
/// which the database has to rewrite when it opens.
const RESERVE_DIVISOR: u64 = 8;
/// How long a measurement is used.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(50);

/// The state of the store's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DiskState {
    pub(crate) free_bytes: u64,
    total_bytes: u64,
    /// Whether the free space is too small for the state to grow. The reserve is released then.
    pub(crate) is_full: bool,
}

/// Measures the file system on demand.
pub(crate) struct DiskSpace {
    data_dir: PathBuf,
    measured_at: Mutex<Option<Instant>>,
    state: watch::Sender<DiskState>,
}

impl DiskSpace {
    /// Takes the reserve anew, unless the file system is full.
    pub(crate) fn open(data_dir: &Path) -> DiskSpace {
        // A copy of the directory has the file without its blocks.
        if let Err(error) = release_reserve(data_dir) {
            tracing::warn!(%error, "cannot release the reserve of disk space");
        }
        let state = DiskState {
            free_bytes: 0,
            total_bytes: 0,
            is_full: true,
        };
        let space = DiskSpace {
            data_dir: data_dir.to_owned(),
            measured_at: Mutex::default(),
            state: watch::Sender::new(state),
        };
        space.measure();
        space
    }

    /// The current state. The reserve follows it before this returns.
    pub(crate) fn measure(&self) -> DiskState {
        // Callers do not wait for another one, whose file system may hang.
        if let Some(mut measured_at) = self.measured_at.try_lock()
            && measured_at.is_none_or(|at| at.elapsed() >= MEASUREMENT_AGE_MAX)
        {
            *measured_at = Some(Instant::now());
            if let Err(error) = self.update() {
                tracing::warn!(%error, "cannot keep a reserve of disk space");
            }
        }
        *self.state.borrow()
    }

    /// Whether the last measurement has found the file system full.
    pub(crate) fn was_full(&self) -> bool {
        self.state.borrow().is_full
    }

    /// Whether the last measurement has found so little space that writes are paced.
    pub(crate) fn was_short(&self) -> bool {
        self.state.borrow().free_bytes
            < platform::byte_limit_scaled_in_simulation(PACED_FREE_BYTES_MAX)
    }

    /// The limits for the size that the last measurement has found.
    pub(crate) fn budget(&self) -> DiskBudget {
        DiskBudget::new(self.state.borrow().total_bytes)
    }

    /// Returns when a measurement has found the file system full.
    pub(crate) async fn became_full(&self) {
        drop(self.state.subscribe().wait_for(|state| state.is_full).await);
    }

    fn update(&self) -> io::Result<()> {
        let FileSystemSpace {
            free_bytes,
            total_bytes,
        } = platform::file_system_space(&self.data_dir)?;
        let reserve_bytes = platform::byte_limit_scaled_in_simulation(RESERVE_BYTES_MAX)
            .min(total_bytes / RESERVE_DIVISOR);
        let was_full = self.was_full();
        let is_full = is_full(was_full, free_bytes, reserve_bytes);
        self.state.send_replace(DiskState {
            free_bytes,
            total_bytes,
            is_full,
        });
        match (was_full, is_full) {
            (false, true) => {
                tracing::error!(free_bytes, "the store's disk is full: using its reserve");
                release_reserve(&self.data_dir)
            }
            (true, false) => {
                let mut options = File::options();
                options.write(true).create(true).truncate(false).mode(0o600);
                let file = options.open(self.data_dir.join(RESERVE_FILE))?;
                // The file has blocks but no length, so that copies of the directory skip them.
                Ok(fallocate(
                    file,
                    FallocateFlags::KEEP_SIZE,
                    0,
                    reserve_bytes.max(1),
                )?)
            }
            _ => Ok(()),
        }
    }
}

/// Deletes the reserve of a data directory.
pub(crate) fn release_reserve(data_dir: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_file(data_dir.join(RESERVE_FILE)))
}

/// A full file system stays so until it has room for the reserve, for the limit and for a margin.
fn is_full(was_full: bool, free_bytes: u64, reserve_bytes: u64) -> bool {
    if was_full {
        free_bytes < reserve_bytes / 4 * 9
    } else {
        free_bytes < reserve_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releasing_or_taking_the_reserve_does_not_change_the_state_again() {
        const RESERVE: u64 = 100;
        for free in 0..4 * RESERVE {
            if is_full(false, free, RESERVE) {
                assert!(is_full(true, free + RESERVE, RESERVE), "{free}");
            }
            if !is_full(true, free, RESERVE) {
                assert!(!is_full(false, free - RESERVE, RESERVE), "{free}");
            }
        }
        assert!(is_full(false, 99, RESERVE) && !is_full(true, 225, RESERVE));
    }
}
