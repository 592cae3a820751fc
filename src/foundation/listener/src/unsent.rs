//! Limits the memory of responses that their clients have not read. It counts against the
//! connection and against its user, or against its address while it has none.
//!
//! Beyond a limit large responses are refused, and so are the requests of the connections that hold
//! the memory. Bodies that were accepted go on until their parts alone fill the connection or the
//! user.

use std::collections::HashMap;
use std::io::IoSlice;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker, ready};

use hyper::body::Buf;
use parking_lot::Mutex;

const CONNECTION_BYTES_MAX: usize = 24 << 20;
const USER_BYTES_MAX: usize = 64 << 20;
const ANONYMOUS_BYTES_MAX: usize = 6 << 20;
/// What a part counts beyond its size, for the stream that it keeps open.
const PART_BYTES: usize = 2 << 10;

/// The unsent bytes of a connection, or of all connections of a user or an address.
#[derive(Debug, Default)]
pub(crate) struct ByteAccount {
    total: AtomicUsize,
    /// Of these, the parts that hyper has taken and not sent.
    of_parts: AtomicUsize,
    /// The bodies that wait for fewer parts.
    waiting: Mutex<HashMap<usize, Waker>>,
}

impl ByteAccount {
    fn is_blocked(&self, bytes_max: usize) -> bool {
        self.of_parts.load(SeqCst) >= bytes_max
    }

    fn poll_room(&self, bytes_max: usize, cx: &Context<'_>) -> Poll<()> {
        if self.is_blocked(bytes_max) {
            let mut waiting = self.waiting.lock();
            if self.is_blocked(bytes_max) {
                // The address identifies the task.
                waiting.insert(cx.waker().data().addr(), cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn release_part(&self, bytes: usize, bytes_max: usize) {
        let before = self.of_parts.fetch_sub(bytes, SeqCst);
        if before >= bytes_max && before - bytes < bytes_max {
            let waiting = std::mem::take(&mut *self.waiting.lock());
            waiting.into_values().for_each(Waker::wake);
        }
    }
}

/// The users that have connections.
#[derive(Debug, Default)]
pub(crate) struct UserBytes(Mutex<HashMap<Box<str>, Weak<ByteAccount>>>);

impl UserBytes {
    fn of(&self, user: &str) -> Arc<ByteAccount> {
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
    own: ByteAccount,
    pub(crate) of_address: Arc<ByteAccount>,
    of_user: OnceLock<Arc<ByteAccount>>,
    users: Arc<UserBytes>,
    /// For how many checks it has been full without sending a part.
    stalled_checks: AtomicUsize,
}

impl UnsentBytes {
    pub(crate) fn new(of_address: Arc<ByteAccount>, users: Arc<UserBytes>) -> Arc<UnsentBytes> {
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
        self.own.total.load(SeqCst)
    }

    /// Whether a limit is reached.
    pub(crate) fn is_full(&self) -> bool {
        match self.of_user.get() {
            Some(user) => {
                user.total.load(SeqCst) >= USER_BYTES_MAX
                    || self.of_connection() >= CONNECTION_BYTES_MAX
            }
            None => self.of_address.total.load(SeqCst) >= ANONYMOUS_BYTES_MAX,
        }
    }

    /// Whether the bodies of all connections of its user wait.
    pub(crate) fn is_user_blocked(&self) -> bool {
        (self.of_user.get()).is_some_and(|user| user.is_blocked(USER_BYTES_MAX))
    }

    /// Ready when a body may produce its next part.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        ready!(self.own.poll_room(CONNECTION_BYTES_MAX, cx));
        (self.of_user.get()).map_or(Poll::Ready(()), |user| user.poll_room(USER_BYTES_MAX, cx))
    }

    /// Returns for how many earlier calls the client has read nothing although a limit was reached.
    pub(crate) fn check(&self) -> usize {
        if self.own.of_parts.load(SeqCst) > 0 && self.is_full() {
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
        for (account, bytes, _) in held.accounts() {
            account.total.fetch_add(bytes, SeqCst);
            if is_part {
                account.of_parts.fetch_add(bytes, SeqCst);
            }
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
    /// Each account with the bytes that count there, and its limit. One long list counts only with
    /// a part of each limit, so that its client stays served.
    fn accounts(&self) -> [(&ByteAccount, usize, usize); 2] {
        let unsent = &*self.unsent;
        let of_user = unsent.of_user.get().filter(|_| self.has_user);
        let owner = &**of_user.unwrap_or(&unsent.of_address);
        [(&unsent.own, CONNECTION_BYTES_MAX), (owner, USER_BYTES_MAX)]
            .map(|(account, bytes_max)| (account, self.bytes.min(bytes_max / 4), bytes_max))
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        for (account, bytes, bytes_max) in self.accounts() {
            account.total.fetch_sub(bytes, SeqCst);
            if self.is_part {
                account.release_part(bytes, bytes_max);
            }
        }
        if self.is_part {
            self.unsent.stalled_checks.store(0, SeqCst);
        }
    }
}

/// An extension of requests for an upgrade. With it, a handler that writes to the upgraded stream
/// keeps the limits that apply to bodies.
#[derive(Clone, Debug)]
pub struct UnsentLimit(pub(crate) Arc<UnsentBytes>);

impl UnsentLimit {
    /// Ready when the next message may be produced.
    pub fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        self.0.poll_room(cx)
    }

    /// Counts a message until the result is dropped.
    pub fn hold(&self, bytes: usize) -> impl Send + use<> {
        self.0.hold(bytes + PART_BYTES, true)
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
