//! An in-memory implementation of the kernel's IPVS, for tests without IPVS or root. It uses the
//! same protocol and validates commands as Linux does, but forwards no packets.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use ipvs_rs::{IpvsCommand, Protocol, Scheduler, VirtualService, fake};
//!
//! let kernel = fake::Kernel::default();
//! let ipvs = kernel.connect().await?;
//! let dns = VirtualService::new((Protocol::Udp, "10.96.0.10:53".parse()?), Scheduler::RR);
//! ipvs.run(&IpvsCommand::CreateService(dns.clone())).await?;
//! assert_eq!(ipvs.services().await?[0].service, dns);
//! assert_eq!(kernel.change_count(), 1);
//! # Ok(())
//! # }
//! ```

mod socket;
mod table;

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;

pub(crate) use socket::Socket;
use table::FakeIpvsTable;

use crate::{Error, Ipvs, ServiceKey};

/// An in-memory kernel. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Kernel(Arc<Mutex<KernelState>>);

#[derive(Debug, Default)]
struct KernelState {
    table: FakeIpvsTable,
    has_no_ipvs: bool,
    /// The number of changes that will be refused.
    pending_refusals: u32,
    /// The number of executed changes.
    changes: u64,
    #[cfg(test)]
    faults: Faults,
}

/// Injected faults, besides refusals.
#[cfg(test)]
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// The number of answers that will not fit into the socket's buffer.
    pub(crate) lost_replies: u32,
    /// Changes by another program. One is applied between each two messages of a netlink dump.
    pub(crate) changes_between_parts: std::collections::VecDeque<crate::IpvsCommand>,
}

impl Kernel {
    /// A kernel without the module `ip_vs`.
    pub fn without_ipvs() -> Kernel {
        let kernel = Kernel::default();
        kernel.0.lock().has_no_ipvs = true;
        kernel
    }

    /// Connects to this kernel.
    ///
    /// # Errors
    /// [`Error::Unavailable`] for [`Kernel::without_ipvs`].
    pub async fn connect(&self) -> Result<Ipvs, Error> {
        let socket = Socket::new(self.clone());
        Ipvs::from_socket(crate::socket::Socket::Fake(socket)).await
    }

    /// Refuses the next `count` messages that would change something, with `ENOMEM`. `SetService`
    /// and `SetDestination` each send two messages, a create and an update.
    pub fn refuse_next(&self, count: u32) {
        self.0.lock().pending_refusals = count;
    }

    /// The number of messages that have changed something.
    pub fn change_count(&self) -> u64 {
        self.0.lock().changes
    }

    /// Sets the number of connections of a destination.
    ///
    /// # Panics
    /// The destination does not exist.
    pub fn set_connections(
        &self,
        service: &ServiceKey,
        destination: SocketAddr,
        active: u32,
        inactive: u32,
    ) {
        let mut state = self.0.lock();
        let entry = state.table.destination(service, destination);
        let entry = entry.unwrap_or_else(|_| panic!("{destination} of {service} does not exist"));
        entry.active_connections = active;
        entry.inactive_connections = inactive;
    }

    fn apply_change(
        &self,
        change: impl FnOnce(&mut FakeIpvsTable) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let mut state = self.0.lock();
        if state.pending_refusals > 0 {
            state.pending_refusals -= 1;
            return Err(Errno::NOMEM);
        }
        change(&mut state.table)?;
        state.changes += 1;
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn inject_faults(&self, set: impl FnOnce(&mut Faults)) {
        set(&mut self.0.lock().faults);
    }

    /// Applies the next change by another program.
    #[cfg(test)]
    fn apply_concurrent_change(&self) {
        let state = &mut *self.0.lock();
        let result = match state.faults.changes_between_parts.pop_front() {
            Some(crate::IpvsCommand::CreateService(s)) => state.table.create_service(s),
            Some(crate::IpvsCommand::DeleteService(key)) => state.table.delete_service(&key),
            Some(other) => panic!("unsupported concurrent change: {other}"),
            None => Ok(()),
        };
        result.expect("a valid change");
    }
}
