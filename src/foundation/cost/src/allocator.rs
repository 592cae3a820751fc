//! Counts the allocations of each thread.

#![allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

/// What each block counts beyond its size, for its rounding and the time of the call.
const BLOCK_BYTES: u64 = 16;

thread_local! {
    // Without destructors, these can be used at any time, and allocate nothing.
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    static FREED: Cell<u64> = const { Cell::new(0) };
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
    ALLOCATED.set(ALLOCATED.get().wrapping_add(bytes as u64 + BLOCK_BYTES));
}

#[cfg_attr(not(debug_assertions), inline)]
#[cfg_attr(debug_assertions, inline(never))]
fn count_freed(bytes: usize) {
    FREED.set(FREED.get().wrapping_add(bytes as u64 + BLOCK_BYTES));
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
