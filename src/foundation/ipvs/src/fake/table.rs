//! The IPVS table of the in-memory kernel for tests. It validates services and destinations as
//! Linux does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;

use crate::service::Family;
use crate::{
    DestinationEntry, Forwarding, IpvsDestination, IpvsStats, ServiceFlags, ServiceKey, Timeouts,
    VirtualService,
};

/// A service with its destinations.
#[derive(Clone, Debug)]
pub(super) struct StoredService {
    pub(super) service: VirtualService,
    pub(super) destinations: Vec<DestinationEntry>,
}

#[derive(Debug)]
pub(super) struct FakeIpvsTable {
    pub(super) services: BTreeMap<ServiceKey, StoredService>,
    pub(super) timeouts: Timeouts,
}

impl Default for FakeIpvsTable {
    fn default() -> FakeIpvsTable {
        FakeIpvsTable {
            services: BTreeMap::new(),
            timeouts: Timeouts {
                tcp: Duration::from_secs(900),
                tcp_fin: Duration::from_secs(120),
                udp: Duration::from_secs(300),
            },
        }
    }
}

/// Validates a service as Linux does.
fn check_service(service: &VirtualService) -> Result<(), Errno> {
    if !service.scheduler.is_builtin() {
        return Err(Errno::NOENT);
    }
    let Some(persistence) = &service.persistence else {
        return Ok(());
    };
    if persistence
        .engine
        .as_ref()
        .is_some_and(|name| name != "sip")
    {
        return Err(Errno::NOENT);
    }
    let is_v6 = service.key.family() == Family::V6;
    if is_v6 && !(1..=128).contains(&persistence.prefix_len) {
        return Err(Errno::INVAL);
    }
    Ok(())
}

/// Validates a destination as Linux does.
fn check_destination(service_key: &ServiceKey, destination: &IpvsDestination) -> Result<(), Errno> {
    let is_tunnel = matches!(destination.forwarding, Forwarding::Tunnel(_));
    if Family::of(&destination.address.ip()) != service_key.family() && !is_tunnel {
        return Err(Errno::INVAL);
    }
    if i32::try_from(destination.weight).is_err()
        || destination.lower_threshold > destination.upper_threshold
    {
        return Err(Errno::RANGE);
    }
    Ok(())
}

impl FakeIpvsTable {
    pub(super) fn create_service(&mut self, service: VirtualService) -> Result<(), Errno> {
        if self.services.contains_key(&service.key) {
            return Err(Errno::EXIST);
        }
        check_service(&service)?;
        let flags = service.flags & service.flags_mask;
        let service = VirtualService {
            flags,
            flags_mask: ServiceFlags::all(),
            ..service
        };
        let stored = StoredService {
            service,
            destinations: Vec::new(),
        };
        self.services.insert(stored.service.key, stored);
        Ok(())
    }

    pub(super) fn update_service(&mut self, service: VirtualService) -> Result<(), Errno> {
        let stored = self.services.get_mut(&service.key).ok_or(Errno::SRCH)?;
        let stored = &mut stored.service;
        check_service(&service)?;
        let mask = service.flags_mask;
        *stored = VirtualService {
            flags: (stored.flags & !mask) | (service.flags & mask),
            flags_mask: ServiceFlags::all(),
            ..service
        };
        Ok(())
    }

    pub(super) fn delete_service(&mut self, key: &ServiceKey) -> Result<(), Errno> {
        self.services.remove(key).map(drop).ok_or(Errno::SRCH)
    }

    pub(super) fn create_destination(
        &mut self,
        service_key: &ServiceKey,
        destination: IpvsDestination,
    ) -> Result<(), Errno> {
        let entries = &mut self
            .services
            .get_mut(service_key)
            .ok_or(Errno::SRCH)?
            .destinations;
        check_destination(service_key, &destination)?;
        if entries
            .iter()
            .any(|d| d.destination.address == destination.address)
        {
            return Err(Errno::EXIST);
        }
        entries.push(DestinationEntry {
            destination,
            active_connections: 0,
            inactive_connections: 0,
            persistent_connections: 0,
            stats: IpvsStats::default(),
        });
        Ok(())
    }

    pub(super) fn destination(
        &mut self,
        service_key: &ServiceKey,
        address: SocketAddr,
    ) -> Result<&mut DestinationEntry, Errno> {
        let stored = self.services.get_mut(service_key).ok_or(Errno::SRCH)?;
        let mut all = stored.destinations.iter_mut();
        all.find(|d| d.destination.address == address)
            .ok_or(Errno::NOENT)
    }

    pub(super) fn update_destination(
        &mut self,
        service_key: &ServiceKey,
        destination: IpvsDestination,
    ) -> Result<(), Errno> {
        let entry = self.destination(service_key, destination.address)?;
        check_destination(service_key, &destination)?;
        entry.destination = destination;
        Ok(())
    }

    pub(super) fn delete_destination(
        &mut self,
        service_key: &ServiceKey,
        address: SocketAddr,
    ) -> Result<(), Errno> {
        self.destination(service_key, address)?;
        let stored = self.services.get_mut(service_key).ok_or(Errno::SRCH)?;
        let is_other = |d: &DestinationEntry| d.destination.address != address;
        stored.destinations.retain(is_other);
        Ok(())
    }

    pub(super) fn zero(&mut self, key: Option<&ServiceKey>) -> Result<(), Errno> {
        match key {
            Some(key) if !self.services.contains_key(key) => Err(Errno::SRCH),
            // Nothing is forwarded, so the counters are always zero.
            _ => Ok(()),
        }
    }

    /// Sets the timeouts that are not zero.
    pub(super) fn set_timeouts(&mut self, timeouts: &Timeouts) {
        let pairs = [
            (&mut self.timeouts.tcp, timeouts.tcp),
            (&mut self.timeouts.tcp_fin, timeouts.tcp_fin),
            (&mut self.timeouts.udp, timeouts.udp),
        ];
        for (stored, new) in pairs {
            if !new.is_zero() {
                *stored = new;
            }
        }
    }
}
