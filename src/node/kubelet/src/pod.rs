//! The life of a pod on the node: its typed [`view`] and [`state`], its [`admission`], the [`plan`]
//! of what to do next, the [`workers`] that execute plans, probes, and its [`status`].

pub mod admission;
pub mod config_cache;
pub mod crash_backoff;
pub mod events;
pub(crate) mod lost_containers;
pub(crate) mod network_admission;
pub mod plan;
pub(crate) mod preemption;
pub mod probe;
pub mod prober;
pub(crate) mod restart_rounds;
pub(crate) mod shutdown_record;
pub mod start_record;
pub mod state;
pub(crate) mod static_pods;
pub mod status;
pub mod view;
pub(crate) mod workers;
