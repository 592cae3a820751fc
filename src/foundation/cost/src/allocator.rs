//! Counts the allocations of each thread, and the heap of the process.

#![allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

/// What each block counts beyond its size, for its rounding and the time of the call.
const BLOCK_BYTES: u64 = 16;
/// A thread adds to [`HEAP_BYTES`] after it has allocated or freed this much.
const PUBLISH_BYTES: i64 = 128 << 10;

static HEAP_BYTES: AtomicI64 = AtomicI64::new(0);

thread_local! {
    // Without destructors, these can be used at any time, and allocate nothing.
    static ALLOCATED: Total = const { Total::new() };
    static FREED: Total = const { Total::new() };
    /// This thread's part of [`HEAP_BYTES`].
    static PUBLISHED: Cell<i64> = const { Cell::new(0) };
    static AT_EXIT: PublishAtExit = const { PublishAtExit };
}

/// A sum of bytes. It counts down to its next publication, so that one subtraction does both.
struct Total {
    due: Cell<i64>,
    until_due: Cell<i64>,
}

impl Total {
    const fn new() -> Total {
        Total {
            due: Cell::new(0),
            until_due: Cell::new(0),
        }
    }

    fn get(&self) -> i64 {
        self.due.get().wrapping_sub(self.until_due.get())
    }

    /// Returns whether the publication is due.
    #[inline]
    fn add(&self, bytes: usize) -> bool {
        let counted = (bytes as u64 + BLOCK_BYTES).cast_signed();
        self.until_due
            .set(self.until_due.get().wrapping_sub(counted));
        self.until_due.get() < 0
    }

    /// Returns the sum, which is due again after so many bytes.
    fn postpone(&self, bytes: i64) -> i64 {
        let sum = self.get();
        self.due.set(sum.wrapping_add(bytes));
        self.until_due.set(bytes);
        sum
    }
}

/// Without it, each thread that ends would leave an error in the sum.
struct PublishAtExit;

impl Drop for PublishAtExit {
    fn drop(&mut self) {
        publish();
    }
}

#[cold]
fn publish() {
    let postpone = |bytes| [&ALLOCATED, &FREED].map(|total| total.with(|t| t.postpone(bytes)));
    let [allocated, freed] = postpone(PUBLISH_BYTES);
    let own = allocated.wrapping_sub(freed);
    HEAP_BYTES.fetch_add(own.wrapping_sub(PUBLISHED.replace(own)), Ordering::Relaxed);
    // A thread that is ending publishes each call.
    if AT_EXIT.try_with(|_| ()).is_err() {
        postpone(0);
    }
}

/// What all threads have allocated and not freed, to within 128 KiB for each running thread; zero
/// without a [`CountingAllocator`].
pub fn heap_bytes() -> u64 {
    HEAP_BYTES.load(Ordering::Relaxed).try_into().unwrap_or(0)
}

/// Totals in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allocations {
    /// What was allocated.
    pub allocated: u64,
    /// What was freed, which another thread may have allocated.
    pub freed: u64,
}

impl Allocations {
    /// The totals since the start of this thread; zero without a [`CountingAllocator`].
    pub fn of_this_thread() -> Allocations {
        Allocations {
            allocated: ALLOCATED.with(Total::get).cast_unsigned(),
            freed: FREED.with(Total::get).cast_unsigned(),
        }
    }
}

// In a debug build only this crate is optimised, not the one that they would be inlined into.
#[cfg_attr(not(debug_assertions), inline)]
#[cfg_attr(debug_assertions, inline(never))]
fn count_allocated(bytes: usize) -> bool {
    ALLOCATED.with(|total| total.add(bytes))
}

#[cfg_attr(not(debug_assertions), inline)]
#[cfg_attr(debug_assertions, inline(never))]
fn count_freed(bytes: usize) -> bool {
    FREED.with(|total| total.add(bytes))
}

/// An allocator whose calls count for the budget of their thread.
#[derive(Debug)]
pub struct CountingAllocator<A>(pub A);

// SAFETY: each call is passed on unchanged, and counting does not unwind. It allocates only for the
// destructor of a thread, after the totals are postponed.
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if count_allocated(layout.size()) {
            return unsafe { self.publish_and_alloc(layout) };
        }
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if count_allocated(layout.size()) {
            publish();
        }
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if count_freed(layout.size()) | count_allocated(new_size) {
            publish();
        }
        unsafe { self.0.realloc(block, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if count_freed(layout.size()) {
            return unsafe { self.publish_and_dealloc(block, layout) };
        }
        unsafe { self.0.dealloc(block, layout) }
    }
}

// With these as tail calls, the frequent paths save no registers.
impl<A: GlobalAlloc> CountingAllocator<A> {
    #[cold]
    #[inline(never)]
    unsafe fn publish_and_alloc(&self, layout: Layout) -> *mut u8 {
        publish();
        unsafe { self.0.alloc(layout) }
    }

    #[cold]
    #[inline(never)]
    unsafe fn publish_and_dealloc(&self, block: *mut u8, layout: Layout) {
        publish();
        unsafe { self.0.dealloc(block, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_has_what_an_ended_thread_has_allocated_until_another_frees_it() {
        // Far more than other tests allocate meanwhile. No page of it is touched.
        const BYTES: usize = 4 << 30;
        let allocate = || Vec::<u8>::with_capacity(BYTES);
        let block = std::hint::black_box(std::thread::spawn(allocate).join().unwrap());
        assert!(heap_bytes() > BYTES as u64 / 2);
        drop(block);
        assert!(heap_bytes() < BYTES as u64 / 2);
    }
}
