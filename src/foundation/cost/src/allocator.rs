//! Counts the allocations of each thread, and the heap of the process.

#![allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

/// What each block counts beyond its size, for its rounding and the time of the call.
const BLOCK_BYTES: u64 = 16;
/// A thread adds to [`HEAP_BYTES`] after it has allocated or freed this much.
const PUBLISH_BYTES: u64 = 128 << 10;

static HEAP_BYTES: AtomicI64 = AtomicI64::new(0);

thread_local! {
    // Without destructors, these can be used at any time, and allocate nothing.
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    static FREED: Cell<u64> = const { Cell::new(0) };
    /// The totals at which the thread publishes them next.
    static ALLOCATED_DUE: Cell<u64> = const { Cell::new(0) };
    static FREED_DUE: Cell<u64> = const { Cell::new(0) };
    /// This thread's part of [`HEAP_BYTES`].
    static PUBLISHED: Cell<i64> = const { Cell::new(0) };
    static AT_EXIT: PublishAtExit = const { PublishAtExit };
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
    let (allocated, freed) = (ALLOCATED.get(), FREED.get());
    let own = allocated.wrapping_sub(freed).cast_signed();
    HEAP_BYTES.fetch_add(own - PUBLISHED.replace(own), Ordering::Relaxed);
    ALLOCATED_DUE.set(allocated + PUBLISH_BYTES);
    FREED_DUE.set(freed + PUBLISH_BYTES);
    // A thread that is ending publishes each call.
    if AT_EXIT.try_with(|_| ()).is_err() {
        ALLOCATED_DUE.set(0);
        FREED_DUE.set(0);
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
            allocated: ALLOCATED.get(),
            freed: FREED.get(),
        }
    }
}

// In a debug build only this crate is optimised, not the one that they would be inlined into.
#[cfg_attr(not(debug_assertions), inline)]
#[cfg_attr(debug_assertions, inline(never))]
fn count_allocated(bytes: usize) {
    let total = ALLOCATED.get().wrapping_add(bytes as u64 + BLOCK_BYTES);
    ALLOCATED.set(total);
    if total >= ALLOCATED_DUE.get() {
        publish();
    }
}

#[cfg_attr(not(debug_assertions), inline)]
#[cfg_attr(debug_assertions, inline(never))]
fn count_freed(bytes: usize) {
    let total = FREED.get().wrapping_add(bytes as u64 + BLOCK_BYTES);
    FREED.set(total);
    if total >= FREED_DUE.get() {
        publish();
    }
}

/// An allocator whose calls count for the budget of their thread.
#[derive(Debug)]
pub struct CountingAllocator<A>(pub A);

// SAFETY: each call is passed on unchanged, and counting neither allocates nor unwinds.
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocated(layout.size());
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocated(layout.size());
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count_freed(layout.size());
        count_allocated(new_size);
        unsafe { self.0.realloc(block, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_freed(layout.size());
        unsafe { self.0.dealloc(block, layout) }
    }
}
