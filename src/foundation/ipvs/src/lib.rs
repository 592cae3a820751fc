//! Linux's IP Virtual Server (IPVS), the kernel's layer-4 load balancer, over generic netlink.
//!
//! [`Ipvs`] is a connection to the kernel. [`Ipvs::services`], [`Ipvs::destinations`] and
//! [`Ipvs::services_with_destinations`] read the current state; [`IpvsCommand`]s change it, one at
//! a time or thousands at once. [`generic`] sends requests to other generic netlink families.
//!
//! ```no_run
//! use ipvs_rs::{IpvsCommand, IpvsDestination, Ipvs, Protocol, Scheduler, VirtualService};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let ipvs = Ipvs::connect().await?;
//! let web = VirtualService::new((Protocol::Tcp, "10.96.0.20:80".parse()?), Scheduler::RR);
//! ipvs.run_all(&[
//!     IpvsCommand::SetService(web.clone()),
//!     IpvsCommand::SetDestination(web.key, IpvsDestination::new("10.244.1.5:8080".parse()?)),
//!     IpvsCommand::SetDestination(web.key, IpvsDestination::new("10.244.2.7:8080".parse()?)),
//! ])
//! .await?;
//! for entry in ipvs.services().await? {
//!     println!("{}: {} connections", entry.service.key, entry.stats.connections);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Requirements
//! - The kernel module `ip_vs`. The kernel loads it automatically; [`Ipvs::connect`] returns
//!   [`Error::Unavailable`] if it is missing.
//! - The capability `CAP_NET_ADMIN`, and a tokio runtime with I/O.
//! - The host must have the address of each service, for instance on a link of type `dummy`,
//!   because IPVS only handles packets that are delivered locally. This crate does not change links
//!   or kernel settings.
//!
//! # Invariants
//! Entries read back are equal to those written. A refused command changes nothing. Dropping a
//! future leaves the connection usable; its commands may have been executed. The crate never sends
//! anything to the network.

mod batch;
mod client;
mod command;
mod connection;
mod destination;
mod error;
pub mod fake;
pub mod generic;
// The state that is read from the kernel: entries with their counters, timeouts, and the version
// and table size of IPVS (`Info`).
mod observed;
mod service;
mod socket;
#[cfg(test)]
mod tests;
mod wire;

pub use client::Ipvs;
pub use command::IpvsCommand;
pub use destination::{Forwarding, IpvsDestination, TunnelChecksum, TunnelEncapsulation};
pub use error::{BatchError, Error, FailedCommand, RefusalReason};
pub use observed::{DestinationEntry, Info, IpvsStats, ServiceEntry, Timeouts};
pub use service::{
    Family, InvalidName, Persistence, Protocol, Scheduler, ServiceFlags, ServiceKey, VirtualService,
};
