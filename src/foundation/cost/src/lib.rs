//! Measures the work and the memory of a request, and ends it when its budget is used up.
//!
//! Entry points: [`RequestBudget::run`] and [`RequestBudget::run_async`] run code with a budget.
//! Code whose work grows with its input calls [`step`] or [`charge`]. A program installs
//! [`CountingAllocator`], so that every allocation counts, also those of libraries.
//! [`ProcessMemory`] divides the memory of the whole process.
//!
//! A unit of *work* is one allocated byte, or about a nanosecond of an optimised build. It is
//! counted, not timed: a slow or busy machine accepts the same requests as a fast one.
//!
//! Invariants: [`charge`] ends a request by unwinding, so that no caller can ignore or cache the
//! refusal. Statics are therefore [`Lazy`], and shared state is behind a [`Mutex`] or a
//! [`RwLock`] of this crate. The crates that run within requests deny `clippy::disallowed_types`,
//! which refuses the others.

#[cfg(panic = "abort")]
compile_error!("a request that exceeds its budget would end the process: use `panic = \"unwind\"`");

mod allocator;
mod budget;
mod lazy;
mod locks;
mod process_memory;

pub use allocator::{Allocations, CountingAllocator, heap_bytes};
pub use budget::{
    BudgetExceeded, RequestBudget, STEP_WORK, charge, exempt, grant, renew, reserve, step,
};
pub use lazy::Lazy;
pub use locks::{Counted, Held, Mutex, RwLock};
pub use process_memory::{MemoryShortage, ProcessMemory, Reservation, Share};
