//! [`VolumeLocks`]: lets one task at a time work on a volume.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use kontiki_reconcile::WorkQueue;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// A long backup delays neither a standby nor a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    /// The volume's repositories.
    Backup,
    /// Its node, its hold and its second copies.
    Placement,
}

type Locks = HashMap<(Lane, String), Weak<Mutex<()>>>;

pub(crate) struct VolumeLocks {
    locks: parking_lot::Mutex<Locks>,
    /// Gets each volume that is released.
    queue: WorkQueue<String>,
}

pub(crate) struct VolumeGuard {
    guards: Vec<(String, OwnedMutexGuard<()>)>,
    queue: WorkQueue<String>,
}

impl Drop for VolumeGuard {
    fn drop(&mut self) {
        for (volume, guard) in self.guards.drain(..) {
            drop(guard);
            self.queue.add(volume);
        }
    }
}

impl VolumeLocks {
    pub(crate) fn new(queue: WorkQueue<String>) -> VolumeLocks {
        VolumeLocks {
            locks: parking_lot::Mutex::default(),
            queue,
        }
    }

    fn mutex(&self, lane: Lane, volume: &str) -> Arc<Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let entry = locks.entry((lane, volume.to_owned())).or_default();
        let lock = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&lock);
        lock
    }

    fn guard(&self, guards: Vec<(String, OwnedMutexGuard<()>)>) -> VolumeGuard {
        let queue = self.queue.clone();
        VolumeGuard { guards, queue }
    }

    /// `None` if a task has one of the volumes, or waits for it.
    pub(crate) fn try_lock(&self, lane: Lane, volumes: &[String]) -> Option<VolumeGuard> {
        let lock =
            |name: &String| Some((name.clone(), self.mutex(lane, name).try_lock_owned().ok()?));
        Some(self.guard(volumes.iter().map(lock).collect::<Option<_>>()?))
    }

    /// The names are sorted, so that no two tasks wait for each other.
    pub(crate) async fn lock(&self, lane: Lane, volumes: &[String]) -> VolumeGuard {
        let mut guard = self.guard(Vec::new());
        for name in volumes {
            let locked = self.mutex(lane, name).lock_owned().await;
            guard.guards.push((name.clone(), locked));
        }
        guard
    }
}
