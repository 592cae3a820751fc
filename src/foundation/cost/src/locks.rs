//! [`Mutex`] and [`RwLock`]: parking_lot's locks, under which no request is ended. So what they
//! protect is never left half changed. The work still counts, and is noticed afterwards.

#![allow(unsafe_code, reason = "the traits of raw locks are unsafe")]

use std::cell::Cell;
use std::marker::PhantomData;

use parking_lot::lock_api::{self, RawMutex, RawRwLock};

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

/// Counts for its thread while it exists, and so is not `Send`.
#[derive(Debug)]
pub struct Held(PhantomData<*const ()>);

impl Held {
    #[inline]
    fn with<G>(guard: G) -> (G, Held) {
        EXCLUSIVE_LOCKS.set(EXCLUSIVE_LOCKS.get() + 1);
        (guard, Held(PhantomData))
    }
}

impl Drop for Held {
    #[inline]
    fn drop(&mut self) {
        EXCLUSIVE_LOCKS.set(EXCLUSIVE_LOCKS.get() - 1);
    }
}

/// A raw lock that counts while it is held exclusively.
#[derive(Debug)]
pub struct Counted<R>(R);

// SAFETY: each method passes on to a raw mutex, whose result it returns.
unsafe impl<R: RawMutex> RawMutex for Counted<R> {
    const INIT: Self = Counted(R::INIT);
    type Guard = (R::Guard, Held);

    fn lock(&self) -> Self::Guard {
        Held::with(self.0.lock())
    }

    fn try_lock(&self) -> Option<Self::Guard> {
        self.0.try_lock().map(Held::with)
    }

    unsafe fn unlock(&self, (guard, _): Self::Guard) {
        // SAFETY: the caller holds the lock.
        unsafe { self.0.unlock(guard) };
    }

    fn is_locked(&self) -> bool {
        self.0.is_locked()
    }
}

// SAFETY: each method passes on to a raw lock, whose result it returns.
unsafe impl<R: RawRwLock> RawRwLock for Counted<R> {
    const INIT: Self = Counted(R::INIT);
    type SharedGuard = R::SharedGuard;
    type ExclusiveGuard = (R::ExclusiveGuard, Held);

    fn lock_shared(&self) -> Self::SharedGuard {
        self.0.lock_shared()
    }

    fn try_lock_shared(&self) -> Option<Self::SharedGuard> {
        self.0.try_lock_shared()
    }

    unsafe fn unlock_shared(&self, guard: Self::SharedGuard) {
        // SAFETY: the caller holds a shared lock.
        unsafe { self.0.unlock_shared(guard) };
    }

    fn lock_exclusive(&self) -> Self::ExclusiveGuard {
        Held::with(self.0.lock_exclusive())
    }

    fn try_lock_exclusive(&self) -> Option<Self::ExclusiveGuard> {
        self.0.try_lock_exclusive().map(Held::with)
    }

    unsafe fn unlock_exclusive(&self, (guard, _): Self::ExclusiveGuard) {
        // SAFETY: the caller holds the exclusive lock.
        unsafe { self.0.unlock_exclusive(guard) };
    }

    fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    fn is_locked_exclusive(&self) -> bool {
        self.0.is_locked_exclusive()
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
