//! API Priority and Fairness: decides which requests run, wait or are rejected.
//!
//! Entry points: [`Classifier`] finds the FlowSchema of a request, [`SeatScheduler`] gives it seats
//! (units of concurrency) of its priority level or a place in a queue. [`defaults`] has the objects
//! that every cluster starts with, and [`maintenance`] plans the leader's writes to them.
//!
//! Invariants: there is no I/O and nothing blocks; callers pass the time as a duration since a
//! fixed start. A priority level always gets its nominal seats: it lends only unused seats, and
//! does not wait for their return. Within a level, no flow waits for another flow that has used
//! more.

mod classifier;
pub mod defaults;
mod level;
pub mod maintenance;
mod objects;
mod rejection;
mod rules;
mod scheduler;
mod shuffle_sharding;

pub use classifier::Classifier;
// A `RunningPriorityLevel` is a priority level with its requests; a `PriorityLevel` is only its
// configuration.
pub use level::{LevelCounts, QueueCounts, RunningPriorityLevel, ScheduledRequest, SeatLimits};
pub use objects::{FlowSchema, LimitResponse, PriorityLevel};
pub use rejection::{RejectionReason, RequestRejection};
pub use rules::{RequestAttributes, RequestTarget};
// A `Ticket` is the handle of an admitted request in the scheduler.
pub use scheduler::{AdmittedRequest, SeatScheduler, Ticket};
