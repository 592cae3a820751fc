//! The budget of the request that a thread is working for.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::Poll;
use std::time::Instant;

use crate::allocator::Allocations;

/// The limits are checked after this much work.
const CHECK_INTERVAL: u64 = 256 << 10;
/// The work of a [`step`].
pub const STEP_WORK: usize = 40;

/// What a request may use.
#[derive(Clone, Copy, Debug)]
pub struct RequestBudget {
    /// In units of work.
    pub work_max: u64,
    /// What it has allocated and not freed, at any time.
    pub memory_bytes_max: u64,
    /// When its client stops waiting.
    pub deadline: Option<Instant>,
}

/// Why a request was ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BudgetExceeded {
    /// [`RequestBudget::work_max`] is used up.
    #[error("the request needs too much computation")]
    Work,
    /// [`RequestBudget::memory_bytes_max`] is used up.
    #[error("the request needs too much memory")]
    Memory,
    /// [`RequestBudget::deadline`] has passed.
    #[error("request did not complete within requested timeout")]
    Deadline,
}

/// What a request has left.
#[derive(Clone, Copy)]
struct Account {
    budget: RequestBudget,
    work_left: u64,
    memory_bytes: u64,
}

struct Meter {
    account: Cell<Option<Account>>,
    /// The totals of the thread that the account includes.
    settled: Cell<Allocations>,
    /// The charges that it does not include yet.
    charged: Cell<u64>,
}

thread_local! {
    static METER: Meter = const {
        Meter {
            account: Cell::new(None),
            settled: Cell::new(Allocations { allocated: 0, freed: 0 }),
            charged: Cell::new(0),
        }
    };
}

impl Meter {
    /// Brings the account up to date, and returns it.
    fn settle(&self) -> Option<Account> {
        let now = Allocations::of_this_thread();
        let (before, charged) = (self.settled.replace(now), self.charged.take());
        let mut account = self.account.get()?;
        let allocated = now.allocated - before.allocated;
        account.work_left = (account.work_left).saturating_sub(allocated.saturating_add(charged));
        account.memory_bytes =
            (account.memory_bytes + allocated).saturating_sub(now.freed - before.freed);
        self.account.set(Some(account));
        Some(account)
    }
}

/// Replaces the account of this thread, and returns the earlier one.
fn switch_account(change: impl FnOnce(Option<Account>) -> Option<Account>) -> Option<Account> {
    METER.with(|meter| meter.account.replace(change(meter.settle())))
}

/// Runs `work` on this account, and then returns to the earlier one.
fn on_account<T>(
    account: &mut Option<Account>,
    work: impl FnOnce() -> T,
) -> Result<T, BudgetExceeded> {
    let outer = switch_account(|_| *account);
    let result = catch_unwind(AssertUnwindSafe(work));
    *account = switch_account(|_| outer);
    result.map_err(|cause| {
        *cause
            .downcast()
            .unwrap_or_else(|panic| resume_unwind(panic))
    })
}

impl RequestBudget {
    /// The budget of a request to the API, without a deadline.
    pub const DEFAULT: RequestBudget = RequestBudget {
        work_max: 1 << 30,
        memory_bytes_max: 96 << 20,
        deadline: None,
    };

    fn open_account(self) -> Account {
        Account {
            budget: self,
            work_left: self.work_max,
            memory_bytes: 0,
        }
    }

    /// Runs a computation.
    ///
    /// # Errors
    /// It was ended, and what it has borrowed mutably may be half changed.
    pub fn run<T>(self, work: impl FnOnce() -> T) -> Result<T, BudgetExceeded> {
        on_account(&mut Some(self.open_account()), work)
    }

    /// Runs a future, on whichever threads poll it. Tasks that it spawns have no budget.
    ///
    /// # Errors
    /// As [`RequestBudget::run`].
    pub fn run_async<F: Future>(
        self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Result<F::Output, BudgetExceeded>> {
        let mut account = Some(self.open_account());
        poll_fn(
            move |cx| match on_account(&mut account, || work.as_mut().poll(cx)) {
                Ok(polled) => polled.map(Ok),
                Err(exceeded) => Poll::Ready(Err(exceeded)),
            },
        )
    }
}

/// Charges for work before it is done, and ends the request if its budget is used up. Allocations
/// count by themselves, but are noticed only here. Without a budget it does nothing.
#[inline(never)]
pub fn charge(work: usize) {
    let unsettled = METER.with(|meter| {
        let charged = meter.charged.get().saturating_add(work as u64);
        meter.charged.set(charged);
        charged | (Allocations::of_this_thread().allocated - meter.settled.get().allocated)
    });
    if unsettled >= CHECK_INTERVAL {
        reserve(0);
    }
}

/// Charges for a small step, such as the visit of one value.
#[inline]
pub fn step() {
    charge(STEP_WORK);
}

/// Ends the request unless it may allocate this much more. It precedes a call that cannot be
/// interrupted, such as one of a library.
#[cold]
pub fn reserve(bytes: usize) {
    if crate::locks::is_any_held() {
        return;
    }
    let Some(account) = METER.with(Meter::settle) else {
        return;
    };
    let budget = account.budget;
    let exceeded = if account.memory_bytes.saturating_add(bytes as u64) > budget.memory_bytes_max {
        BudgetExceeded::Memory
    } else if account.work_left == 0 {
        BudgetExceeded::Work
    } else if budget.deadline.is_some_and(|time| Instant::now() >= time) {
        BudgetExceeded::Deadline
    } else {
        return;
    };
    // Unwinding from a destructor during an unwinding would abort the process.
    if !std::thread::panicking() {
        resume_unwind(Box::new(exceeded));
    }
}

/// Allows more work, for a part of a request that grows with what is stored.
pub fn grant(work: usize) {
    switch_account(|account| {
        account.map(|account| Account {
            work_left: account.work_left.saturating_add(work as u64),
            ..account
        })
    });
}

/// Gives the request its whole budget again, for its next object or attempt. The deadline stays.
pub fn renew() {
    switch_account(|account| account.map(|account| account.budget.open_account()));
}

/// Runs work that the request does not pay for, such as filling a cache for all requests.
pub fn exempt<T>(work: impl FnOnce() -> T) -> T {
    on_account(&mut None, work).expect("there is no budget to exceed")
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::{CountingAllocator, Lazy};

    #[global_allocator]
    static ALLOCATOR: CountingAllocator<std::alloc::System> = CountingAllocator(std::alloc::System);

    const MB: usize = 1 << 20;
    const SMALL: RequestBudget = RequestBudget {
        work_max: 20 << 20,
        memory_bytes_max: 5 << 20,
        deadline: None,
    };

    fn blocks(count: usize) -> impl Iterator<Item = Vec<u8>> {
        (0..count)
            .map(|_| black_box(vec![0; MB]))
            .inspect(|_| charge(0))
    }

    #[test]
    fn freed_memory_counts_only_as_work() {
        assert_eq!(SMALL.run(|| blocks(10).count()), Ok(10));
        assert_eq!(SMALL.run(|| blocks(30).count()), Err(BudgetExceeded::Work));
        let kept = SMALL.run(|| Vec::from_iter(blocks(10)).len());
        assert_eq!(kept, Err(BudgetExceeded::Memory));
        assert_eq!(blocks(30).count(), 30, "the budget has ended");
    }

    #[test]
    fn a_computation_ends_with_its_deadline_however_often_it_is_renewed() {
        let deadline = Some(Instant::now());
        let renewing = || blocks(30).for_each(|_| renew());
        assert_eq!(SMALL.run(renewing), Ok(()));
        let late = RequestBudget { deadline, ..SMALL };
        assert_eq!(late.run(renewing), Err(BudgetExceeded::Deadline));
    }

    #[test]
    fn a_future_pays_for_all_of_its_polls_and_for_nothing_between_them() {
        let work = pin!(poll_fn(|_| {
            charge(8 * MB);
            Poll::<()>::Pending
        }));
        let mut request = pin!(SMALL.run_async(work));
        let polls = [(); 3].map(|()| {
            blocks(30).for_each(drop);
            request
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
        });
        let ended = Poll::Ready(Err(BudgetExceeded::Work));
        assert_eq!(polls, [Poll::Pending, Poll::Pending, ended]);
    }

    #[test]
    fn a_static_is_free_and_a_panic_stays_a_panic() {
        static COUNT: Lazy<usize> = Lazy::new(|| blocks(30).count());
        assert_eq!(SMALL.run(|| *COUNT + blocks(1).count()), Ok(31));
        assert!(catch_unwind(|| SMALL.run(|| panic!("a bug"))).is_err());
    }
}
