//! Limits the memory of responses that their clients have not read. It counts against the
//! connection and against its user, or against its address while it has none.
//!
//! Beyond a limit large responses are refused, and so are the requests of the connections that hold
//! the memory. Bodies that were accepted go on until their parts alone fill the connection.

use std::collections::HashMap;
use std::io::IoSlice;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use hyper::body::Buf;
use parking_lot::Mutex;

const CONNECTION_BYTES_MAX: usize = 24 << 20;
const USER_BYTES_MAX: usize = 64 << 20;
const ANONYMOUS_BYTES_MAX: usize = 6 << 20;
/// What a part counts beyond its size, for the stream that it keeps open.
const PART_BYTES: usize = 2 << 10;

/// The unsent bytes of all connections of a user or an address.
pub(crate) type OwnerBytes = Arc<AtomicUsize>;

/// The users that have connections.
#[derive(Debug, Default)]
pub(crate) struct UserBytes(Mutex<HashMap<Box<str>, Weak<AtomicUsize>>>);

impl UserBytes {
    fn of(&self, user: &str) -> OwnerBytes {
        let mut users = self.0.lock();
        if users.len() == users.capacity() {
            users.retain(|_, bytes| bytes.strong_count() > 0);
        }
        let entry = users.entry(user.into()).or_default();
        let bytes = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&bytes);
        bytes
    }
}

/// The unsent bytes of a connection.
#[derive(Debug, Default)]
pub(crate) struct UnsentBytes {
    pub(crate) of_address: OwnerBytes,
    of_user: OnceLock<OwnerBytes>,
    users: Arc<UserBytes>,
    /// What bodies keep in memory until they end.
    of_bodies: AtomicUsize,
    /// The parts that hyper has taken and not sent.
    of_parts: AtomicUsize,
    /// The bodies that wait for room.
    waiting: Mutex<Vec<Waker>>,
    /// For how many checks it has been full without sending a part.
    stalled_checks: AtomicUsize,
}

impl UnsentBytes {
    pub(crate) fn new(of_address: OwnerBytes, users: Arc<UserBytes>) -> Arc<UnsentBytes> {
        Arc::new(UnsentBytes {
            of_address,
            users,
            ..UnsentBytes::default()
        })
    }

    /// The connection belongs to its first user.
    pub(crate) fn set_user(&self, user: &str) {
        self.of_user.get_or_init(|| self.users.of(user));
    }

    pub(crate) fn has_user(&self) -> bool {
        self.of_user.get().is_some()
    }

    pub(crate) fn of_connection(&self) -> usize {
        self.of_bodies.load(SeqCst) + self.of_parts.load(SeqCst)
    }

    /// Whether a limit is reached.
    pub(crate) fn is_full(&self) -> bool {
        match self.of_user.get() {
            Some(bytes) => {
                bytes.load(SeqCst) >= USER_BYTES_MAX || self.of_connection() >= CONNECTION_BYTES_MAX
            }
            None => self.of_address.load(SeqCst) >= ANONYMOUS_BYTES_MAX,
        }
    }

    fn is_blocked(&self) -> bool {
        self.of_parts.load(SeqCst) >= CONNECTION_BYTES_MAX
    }

    /// Ready when a body may produce its next part.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_blocked() {
            let mut waiting = self.waiting.lock();
            if self.is_blocked() {
                if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                    waiting.push(cx.waker().clone());
                }
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn wake_if_there_is_room(&self) {
        let mut waiting = self.waiting.lock();
        if !waiting.is_empty() && !self.is_blocked() {
            waiting.drain(..).for_each(Waker::wake);
        }
    }

    /// Returns for how many earlier calls the client has read nothing although a limit was reached.
    pub(crate) fn check(&self) -> usize {
        if self.of_parts.load(SeqCst) > 0 && self.is_full() {
            return self.stalled_checks.fetch_add(1, SeqCst);
        }
        self.stalled_checks.store(0, SeqCst);
        0
    }

    /// Counts the memory of a body.
    pub(crate) fn hold_body(self: &Arc<Self>, bytes: usize) -> HeldBytes {
        self.hold(bytes, false)
    }

    /// Counts a part until it is sent.
    pub(crate) fn hold_part<D: Buf>(self: &Arc<Self>, data: D) -> UnsentPart<D> {
        let _held = self.hold(data.remaining() + PART_BYTES, true);
        UnsentPart { data, _held }
    }

    fn hold(self: &Arc<Self>, bytes: usize, is_part: bool) -> HeldBytes {
        let held = HeldBytes {
            unsent: self.clone(),
            bytes,
            is_part,
            has_user: self.has_user(),
        };
        for (counter, bytes) in held.counters() {
            counter.fetch_add(bytes, SeqCst);
        }
        held
    }
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(crate) struct HeldBytes {
    unsent: Arc<UnsentBytes>,
    bytes: usize,
    is_part: bool,
    has_user: bool,
}

impl HeldBytes {
    /// One long list counts only with a part of each limit, so that its client stays served.
    fn counters(&self) -> [(&AtomicUsize, usize); 2] {
        let unsent = &*self.unsent;
        let of_user = unsent.of_user.get().filter(|_| self.has_user);
        let own = if self.is_part {
            &unsent.of_parts
        } else {
            &unsent.of_bodies
        };
        [
            (own, self.bytes.min(CONNECTION_BYTES_MAX / 4)),
            (
                of_user.unwrap_or(&unsent.of_address),
                self.bytes.min(USER_BYTES_MAX / 4),
            ),
        ]
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        for (counter, bytes) in self.counters() {
            counter.fetch_sub(bytes, SeqCst);
        }
        if self.is_part {
            self.unsent.stalled_checks.store(0, SeqCst);
            self.unsent.wake_if_there_is_room();
        }
    }
}

/// A part of a body, which hyper drops when it has written it.
pub(crate) struct UnsentPart<D> {
    data: D,
    _held: HeldBytes,
}

impl<D: Buf> Buf for UnsentPart<D> {
    fn remaining(&self) -> usize {
        self.data.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.data.chunk()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.data.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.data.advance(count);
    }
}
