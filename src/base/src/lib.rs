//! Utilities that several crates share: clock, backoff, supervised tasks, error chains, logging, metrics, directories for secrets, address
//! families, and the addresses of cloud metadata services.
//!
//! Entry points: [`Tasks`] (no task runs unsupervised), [`Clock`] (no component reads the system's clock itself), [`Backoff`].
//!
//! Invariants: this crate knows nothing of Kubernetes, of Raft or of any protocol.

pub mod backoff;
pub mod chain;
pub mod clock;
mod compute;
pub mod ip;
pub mod logging;
pub mod metadata_services;
pub mod metrics;
pub mod private;
pub mod tasks;
pub mod testing;

pub use backoff::Backoff;
pub use chain::chain;
pub use clock::{Clock, FakeClock, SystemClock};
pub use compute::compute;
pub use ip::{DualStack, HasIpFamily, IpFamily};
pub use metrics::Metrics;
pub use tasks::Tasks;
pub use tokio_util::sync::CancellationToken;
