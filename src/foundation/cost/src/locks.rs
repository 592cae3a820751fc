//! [`Mutex`] and [`RwLock`]: parking_lot's locks, under which no request is ended. So what they
//! protect is never left half changed. The work still counts, and is noticed afterwards.

#![allow(unsafe_code, reason = "the traits of raw locks are unsafe")]

use std::cell::Cell;

use parking_lot::lock_api::{self, GuardNoSend, RawMutex, RawRwLock};

/// A mutex for state that requests share.
pub type Mutex<T> = lock_api::Mutex<Counted<parking_lot::RawMutex>, T>;
/// A lock for state that requests share. A request can end while it only reads.
pub type RwLock<T> = lock_api::RwLock<Counted<parking_lot::RawRwLock>, T>;

thread_local! {
    static EXCLUSIVE_LOCKS: Cell<u32> = const { Cell::new(0) };
}

/// Whether this thread may be changing shared state.
pub(crate) fn is_any_held() -> bool {
    EXCLUSIVE_LOCKS.get() > 0
}

#[inline]
fn count(change: i32) {
    EXCLUSIVE_LOCKS.set(EXCLUSIVE_LOCKS.get().wrapping_add_signed(change));
}

/// A raw lock that counts for its thread while it is held exclusively. Its guards are not `Send`.
#[derive(Debug)]
pub struct Counted<R>(R);

// SAFETY: each method passes on to a raw mutex, whose result it returns.
unsafe impl<R: RawMutex> RawMutex for Counted<R> {
    const INIT: Self = Counted(R::INIT);
    type GuardMarker = GuardNoSend;

    fn lock(&self) {
        self.0.lock();
        count(1);
    }

    fn try_lock(&self) -> bool {
        let is_locked = self.0.try_lock();
        count(is_locked.into());
        is_locked
    }

    unsafe fn unlock(&self) {
        count(-1);
        // SAFETY: the caller holds the lock.
        unsafe { self.0.unlock() };
    }
}

// SAFETY: each method passes on to a raw lock, whose result it returns.
unsafe impl<R: RawRwLock> RawRwLock for Counted<R> {
    const INIT: Self = Counted(R::INIT);
    type GuardMarker = GuardNoSend;

    fn lock_shared(&self) {
        self.0.lock_shared();
    }

    fn try_lock_shared(&self) -> bool {
        self.0.try_lock_shared()
    }

    unsafe fn unlock_shared(&self) {
        // SAFETY: the caller holds a shared lock.
        unsafe { self.0.unlock_shared() };
    }

    fn lock_exclusive(&self) {
        self.0.lock_exclusive();
        count(1);
    }

    fn try_lock_exclusive(&self) -> bool {
        let is_locked = self.0.try_lock_exclusive();
        count(is_locked.into());
        is_locked
    }

    unsafe fn unlock_exclusive(&self) {
        count(-1);
        // SAFETY: the caller holds the exclusive lock.
        unsafe { self.0.unlock_exclusive() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BudgetExceeded, RequestBudget, charge};

    #[test]
    fn a_request_ends_only_after_it_has_changed_shared_state() {
        let (first, second) = (Mutex::new(0), RwLock::new(0));
        let change = |value: &mut u32| {
            charge(usize::MAX);
            *value += 1;
        };
        let ended = RequestBudget::DEFAULT.run(|| {
            change(&mut first.lock());
            change(&mut second.write());
            let _reading = second.read();
            crate::step();
        });
        assert_eq!(ended, Err(BudgetExceeded::Work));
        assert_eq!((*first.lock(), *second.write()), (1, 1));
    }
}
