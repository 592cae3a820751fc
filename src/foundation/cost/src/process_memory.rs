//! [`ProcessMemory`]: divides the memory of a master among its uses.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::Mutex;

const MIB: u64 = 1 << 20;
/// What the heap does not count: RocksDB, the program, stacks and sockets.
const OUTSIDE_HEAP_BYTES: u64 = 128 * MIB;
/// More memory for large objects would only copy the kernel's page cache.
const BODIES_BYTES_MAX: u64 = 256 * MIB;
const REQUEST_BODIES_BYTES_MAX: u64 = 256 * MIB;

/// A part of the memory for something that can be dropped or computed again.
#[derive(Debug, Default)]
pub struct Share {
    used: AtomicU64,
    limit: AtomicU64,
}

impl Share {
    /// The bytes that are counted now.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// The bytes that it should not exceed.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Whether it is within its limit.
    pub fn has_room(&self) -> bool {
        self.used() <= self.limit()
    }

    /// Counts bytes, also beyond the limit.
    pub fn add(&self, bytes: usize) {
        self.used.fetch_add(bytes as u64, Relaxed);
    }

    /// Undoes [`Share::add`].
    pub fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes as u64, Relaxed);
    }

    /// Counts bytes until the result is dropped.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.add(bytes);
        let share = self.clone();
        Reservation { share, bytes }
    }
}

/// Bytes that count for a [`Share`].
#[derive(Debug)]
pub struct Reservation {
    share: Arc<Share>,
    bytes: usize,
}

impl Reservation {
    /// How many.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.share.release(self.bytes);
    }
}

/// Why the state must not grow.
#[derive(Debug, PartialEq, Eq)]
pub enum MemoryShortage {
    /// The state has reached its quota.
    State {
        /// See [`ProcessMemory::state_bytes`].
        bytes: u64,
        /// See [`ProcessMemory::state_quota_bytes`].
        quota_bytes: u64,
        /// The smaller machine from which the quota follows.
        smaller_peer: Option<String>,
    },
    /// The peer of this name has one of the other shortages.
    Peer(String),
    /// The process has nearly all memory, whatever for.
    Resident {
        /// Its anonymous memory.
        bytes: u64,
        /// See [`ProcessMemory::limit_bytes`].
        limit_bytes: u64,
    },
}

/// The memory of a process that holds the same state as its peers.
///
/// The *state* is the heap without the shares: objects, indexes, informers and connections. It is
/// measured, so it covers every kind, and falls as soon as objects are deleted.
#[derive(Debug)]
pub struct ProcessMemory {
    /// Large objects that were used recently.
    pub bodies: Arc<Share>,
    /// The history of watches, and the events that watchers have not taken.
    pub events: Arc<Share>,
    /// Objects in other encodings and versions.
    pub copies: Arc<Share>,
    heap_bytes: fn() -> u64,
    limit_bytes: AtomicU64,
    resident_bytes: AtomicU64,
    /// The limit of the smallest peer, and its name.
    peer_limit_bytes: AtomicU64,
    peer: Mutex<String>,
    was_full: AtomicBool,
    full_peer: Mutex<Option<String>>,
}

impl Default for ProcessMemory {
    /// For a process that does not know its machine.
    fn default() -> ProcessMemory {
        ProcessMemory::new(8 << 30)
    }
}

impl ProcessMemory {
    /// The memory of this process, which may use so many bytes.
    pub fn new(limit_bytes: u64) -> ProcessMemory {
        ProcessMemory::measured_by(limit_bytes, crate::heap_bytes)
    }

    /// As [`ProcessMemory::new`], with another measure of the heap.
    pub fn measured_by(limit_bytes: u64, heap_bytes: fn() -> u64) -> ProcessMemory {
        let memory = ProcessMemory {
            bodies: Arc::default(),
            events: Arc::default(),
            copies: Arc::default(),
            heap_bytes,
            limit_bytes: AtomicU64::default(),
            resident_bytes: AtomicU64::default(),
            peer_limit_bytes: AtomicU64::new(u64::MAX),
            peer: Mutex::default(),
            was_full: AtomicBool::default(),
            full_peer: Mutex::default(),
        };
        memory.record(limit_bytes, 0);
        memory
    }

    /// Takes what the kernel reports: the limit, and the anonymous memory of this process.
    pub fn record(&self, limit_bytes: u64, resident_bytes: u64) {
        self.limit_bytes.store(limit_bytes, Relaxed);
        self.resident_bytes.store(resident_bytes, Relaxed);
        let bodies = (limit_bytes / 16).min(BODIES_BYTES_MAX);
        self.bodies.limit.store(bodies, Relaxed);
        self.events.limit.store(limit_bytes / 32, Relaxed);
        self.copies.limit.store(limit_bytes / 32, Relaxed);
    }

    /// Takes the limit and the name of the peer with the least memory.
    pub fn record_smallest_peer(&self, peer: Option<(u64, String)>) {
        let (limit_bytes, name) = peer.unwrap_or((u64::MAX, String::new()));
        *self.peer.lock() = name;
        self.peer_limit_bytes.store(limit_bytes, Relaxed);
    }

    /// Takes the name of a peer whose memory is full. A leader needs more for the same state.
    pub fn record_full_peer(&self, name: Option<String>) {
        *self.full_peer.lock() = name;
    }

    /// The memory of the machine, or the limit of the cgroup.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Relaxed)
    }

    /// The most that the bodies of all requests may have together.
    pub fn request_bodies_bytes_max(&self) -> u64 {
        (self.limit_bytes() / 8).min(REQUEST_BODIES_BYTES_MAX)
    }

    /// The heap without the shares.
    pub fn state_bytes(&self) -> u64 {
        let shares = self.bodies.used() + self.events.used() + self.copies.used();
        (self.heap_bytes)().saturating_sub(shares)
    }

    /// The size at which the state may not grow any more. The other half is for the shares,
    /// requests, the allocator's waste and the peak of a start.
    pub fn state_quota_bytes(&self) -> u64 {
        let smallest = self.limit_bytes().min(self.peer_limit_bytes.load(Relaxed));
        (smallest.saturating_sub(OUTSIDE_HEAP_BYTES) / 2).max(smallest / 4)
    }

    /// Whether work that needs much memory for a while has to wait.
    pub fn is_exhausted(&self) -> bool {
        (self.heap_bytes)() >= self.limit_bytes() / 8 * 5
    }

    /// Why the state must not grow.
    pub fn shortage(&self) -> Option<MemoryShortage> {
        let of_peer = || self.full_peer.lock().clone().map(MemoryShortage::Peer);
        self.own_shortage().or_else(of_peer)
    }

    /// The shortage of this process. Once the state has reached its quota it has to fall a little
    /// below, or the end of each request would lift the refusal.
    pub fn own_shortage(&self) -> Option<MemoryShortage> {
        let (bytes, quota_bytes) = (self.state_bytes(), self.state_quota_bytes());
        let was_full = self.was_full.load(Relaxed);
        let is_full = bytes >= quota_bytes - u64::from(was_full) * (quota_bytes / 32);
        if is_full != was_full {
            self.was_full.store(is_full, Relaxed);
        }
        let limit_bytes = self.limit_bytes();
        if is_full {
            let is_smaller = self.peer_limit_bytes.load(Relaxed) < limit_bytes;
            return Some(MemoryShortage::State {
                bytes,
                quota_bytes,
                smaller_peer: is_smaller.then(|| self.peer.lock().clone()),
            });
        }
        let bytes = self.resident_bytes.load(Relaxed);
        (bytes >= limit_bytes / 8 * 7).then_some(MemoryShortage::Resident { bytes, limit_bytes })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        static HEAP_MIB: Cell<u64> = const { Cell::new(0) };
    }

    fn with_mib(limit: u64) -> ProcessMemory {
        ProcessMemory::measured_by(limit * MIB, || HEAP_MIB.get() * MIB)
    }

    #[test]
    fn growth_is_refused_at_the_quota_until_the_state_is_a_little_below_it() {
        let memory = with_mib(1024);
        for (heap, is_refused) in [(447, false), (448, true), (440, true), (430, false)] {
            HEAP_MIB.set(heap);
            assert_eq!(memory.shortage().is_some(), is_refused, "{heap}");
        }
    }

    #[test]
    fn shares_do_not_count_as_state() {
        let memory = with_mib(1024);
        HEAP_MIB.set(460);
        let reserved = memory.events.reserve(40 << 20);
        assert!(memory.shortage().is_none() && !memory.events.has_room());
        drop(reserved);
        assert!(memory.shortage().is_some() && memory.events.has_room());
    }

    #[test]
    fn the_smallest_peer_sets_the_quota_and_is_named() {
        let memory = with_mib(16_384);
        HEAP_MIB.set(500);
        memory.record_smallest_peer(Some((1024 * MIB, "small".into())));
        let shortage = MemoryShortage::State {
            bytes: 500 * MIB,
            quota_bytes: 448 * MIB,
            smaller_peer: Some("small".into()),
        };
        assert_eq!(memory.shortage(), Some(shortage));
        assert!(!memory.is_exhausted());
        memory.record_smallest_peer(None);
        assert_eq!(memory.shortage(), None);
    }

    #[test]
    fn memory_outside_the_heap_stops_growth_too() {
        let memory = with_mib(1024);
        memory.record(1024 * MIB, 900 * MIB);
        let shortage = memory.shortage();
        assert!(matches!(shortage, Some(MemoryShortage::Resident { .. })));
    }
}
