//! Utilities that several crates share: clock, backoff, supervised tasks, error chains, logging,
//! metrics, atomic file replacement, directories for secrets, address families, processor
//! architectures, and the addresses of cloud metadata services.
//!
//! Entry points: [`Tasks`] (no task runs unsupervised), [`Clock`] (no component reads the system's
//! clock itself), [`Backoff`].
//!
//! Invariants: this crate knows nothing of Kubernetes, of Raft or of any protocol.

mod architecture;
pub mod backoff;
pub mod budget;
mod build_info;
pub mod clock;
pub mod connections;
// Runs CPU-heavy work without stalling the other tasks of the async runtime.
mod cpu_bound;
pub mod error_chain;
pub mod files;
pub mod inodes;
pub mod ip;
pub mod logging;
pub mod metadata_services;
pub mod metrics;
pub mod private_dir;
pub mod tasks;
pub mod testing;

pub use architecture::{Architecture, UnknownArchitecture};
pub use backoff::Backoff;
pub use build_info::BuildInfo;
pub use clock::{Clock, FakeClock, SystemClock};
pub use cpu_bound::run_cpu_bound;
pub use error_chain::error_chain;
pub use ip::{DualStack, HasIpFamily, IpFamily};
pub use metrics::Metrics;
pub use tasks::Tasks;
pub use tokio_util::sync::CancellationToken;
