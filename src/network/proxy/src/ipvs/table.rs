//! Computes the desired IPVS virtual service for a frontend (an address and port of a Service), and
//! the commands that update the current virtual service to it. No I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ipvs_rs::{
    DestinationEntry, IpvsCommand, IpvsDestination, Persistence, ServiceFlags, ServiceKey,
    VirtualService,
};
use tokio::time::Instant;

use crate::plan::{Frontend, PacketTarget, Protocol, Scheduler, ServiceRoute};
use crate::stale_flows::{MASTER_DRAIN_TIME, leads_to_masters};

/// The desired state of a virtual service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DesiredService {
    pub(super) service: VirtualService,
    pub(super) endpoints: Vec<SocketAddr>,
    /// When removed destinations lose their connections; `None` lets them close.
    pub(super) drain_until: Option<Instant>,
}

/// The current state of a virtual service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CurrentService {
    pub(super) service: VirtualService,
    pub(super) destinations: Vec<DestinationEntry>,
}

/// The key of the virtual service; `None` for node ports, which do not have one.
pub(super) fn service_key(frontend: &Frontend) -> Option<ServiceKey> {
    let address = SocketAddr::from((frontend.address?, frontend.port));
    let protocol = match frontend.protocol {
        Protocol::Tcp => ipvs_rs::Protocol::Tcp,
        Protocol::Udp => ipvs_rs::Protocol::Udp,
        Protocol::Sctp => ipvs_rs::Protocol::Sctp,
    };
    Some((protocol, address).into())
}

fn scheduler(scheduler: Scheduler) -> ipvs_rs::Scheduler {
    let name = scheduler.name().parse();
    match scheduler {
        Scheduler::Default => ipvs_rs::Scheduler::RR,
        _ => name.expect("the names are those of IPVS"),
    }
}

/// The desired virtual service of a route; `None` without endpoints.
pub(super) fn desired(key: ServiceKey, route: &ServiceRoute) -> Option<DesiredService> {
    let PacketTarget::Endpoints(endpoints) = &route.target else {
        return None;
    };
    let mut service = VirtualService::new(key, scheduler(route.scheduler));
    // With the fallback flag, clients of a drained endpoint get the next one. Without it they are
    // refused.
    match route.scheduler {
        Scheduler::Sh => service.flags |= ServiceFlags::SH_FALLBACK,
        Scheduler::Mh => service.flags |= ServiceFlags::MH_FALLBACK,
        _ => {}
    }
    let persistence = |s: u32| Persistence::new(key.family(), Duration::from_secs(s.into()));
    service.persistence = route.affinity_seconds.map(persistence);
    let addresses = endpoints.iter().map(|e| SocketAddr::from((e.ip, e.port)));
    Some(DesiredService {
        drain_until: leads_to_masters(route).then(|| Instant::now() + MASTER_DRAIN_TIME),
        service,
        endpoints: addresses.collect(),
    })
}

/// The update of a virtual service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceUpdate {
    pub(super) commands: Vec<IpvsCommand>,
    /// Whether removed endpoints still have connections, so that another update is necessary later.
    pub(super) is_draining: bool,
}

/// Computes the update. Removed destinations get weight 0 until their connections have closed, and
/// the virtual service is removed after them. UDP destinations are removed at once.
pub(super) fn plan_update(
    key: ServiceKey,
    desired: Option<&DesiredService>,
    current: Option<&CurrentService>,
) -> ServiceUpdate {
    let mut out = ServiceUpdate::default();
    let is_udp = matches!(
        key,
        ServiceKey::Address {
            protocol: ipvs_rs::Protocol::Udp,
            ..
        }
    );
    if let Some(desired) = desired
        && current.map(|service_state| &service_state.service) != Some(&desired.service)
    {
        let service = desired.service.clone();
        out.commands.push(IpvsCommand::SetService(service));
    }
    let destinations = current.map_or(&[][..], |service_state| &service_state.destinations);
    let existing: BTreeMap<SocketAddr, &DestinationEntry> = destinations
        .iter()
        .map(|d| (d.destination.address, d))
        .collect();
    let endpoints = desired.map_or(&[][..], |desired_state| &desired_state.endpoints);
    for address in endpoints {
        let destination = IpvsDestination::new(*address);
        if existing.get(address).map(|d| d.destination) != Some(destination) {
            let set = IpvsCommand::SetDestination(key, destination);
            out.commands.push(set);
        }
    }
    let mut sorted: Vec<&SocketAddr> = endpoints.iter().collect();
    sorted.sort_unstable();
    for (address, entry) in existing {
        if sorted.binary_search(&&address).is_ok() {
            continue;
        }
        // IPVS counts a connection as inactive from the first FIN on.
        let has_connections = entry.active_connections > 0 || entry.inactive_connections > 0;
        let is_idle = entry.destination.weight == 0 && !has_connections;
        let deadline = desired.and_then(|desired| desired.drain_until);
        if is_udp || is_idle || deadline.is_some_and(|at| at <= Instant::now()) {
            let remove = IpvsCommand::RemoveDestination(key, address);
            out.commands.push(remove);
            continue;
        }
        out.is_draining = true;
        if entry.destination.weight > 0 {
            let drained = IpvsDestination {
                weight: 0,
                ..entry.destination
            };
            out.commands.push(IpvsCommand::SetDestination(key, drained));
        }
    }
    if desired.is_none() && current.is_some() && !out.is_draining {
        out.commands = vec![IpvsCommand::RemoveService(key)];
    }
    out
}

#[cfg(test)]
mod tests {
    use ipvs_rs::IpvsStats;

    use super::*;

    fn frontend(protocol: Protocol) -> ServiceKey {
        let frontend = Frontend {
            address: Some([10, 96, 0, 20].into()),
            protocol,
            port: 80,
        };
        service_key(&frontend).expect("it has an address")
    }

    fn address(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 244, 0, last], 8080))
    }

    fn desired_service(key: ServiceKey, endpoints: &[u8]) -> DesiredService {
        DesiredService {
            drain_until: None,
            service: VirtualService::new(key, ipvs_rs::Scheduler::RR),
            endpoints: endpoints.iter().map(|e| address(*e)).collect(),
        }
    }

    /// The current state; destinations as address, weight and connections.
    fn current_service(key: ServiceKey, destinations: &[(u8, u32, u32)]) -> CurrentService {
        let entry = |(last, weight, active): &(u8, u32, u32)| DestinationEntry {
            destination: IpvsDestination {
                weight: *weight,
                ..IpvsDestination::new(address(*last))
            },
            active_connections: *active,
            inactive_connections: 0,
            persistent_connections: 0,
            stats: IpvsStats::default(),
        };
        CurrentService {
            service: VirtualService::new(key, ipvs_rs::Scheduler::RR),
            destinations: destinations.iter().map(entry).collect(),
        }
    }

    #[test]
    fn removed_endpoints_are_drained_first() {
        let key = frontend(Protocol::Tcp);
        let desired = desired_service(key, &[2]);
        let weight = |last, weight| {
            let to = IpvsDestination::new(address(last));
            IpvsCommand::SetDestination(key, IpvsDestination { weight, ..to })
        };
        let first = plan_update(
            key,
            Some(&desired),
            Some(&current_service(key, &[(1, 1, 3)])),
        );
        assert_eq!(first.commands, [weight(2, 1), weight(1, 0)]);
        assert!(first.is_draining);
        let busy = current_service(key, &[(1, 0, 3), (2, 1, 0)]);
        let while_busy = plan_update(key, Some(&desired), Some(&busy));
        assert_eq!(
            (while_busy.commands.len(), while_busy.is_draining),
            (0, true)
        );
        let idle = current_service(key, &[(1, 0, 0), (2, 1, 0)]);
        let last = plan_update(key, Some(&desired), Some(&idle));
        assert_eq!(
            last.commands,
            [IpvsCommand::RemoveDestination(key, address(1))]
        );
        assert!(!last.is_draining);
        let readded = plan_update(key, Some(&desired_service(key, &[1, 2])), Some(&busy));
        assert_eq!(readded.commands, [weight(1, 1)], "it was added again");
    }

    #[test]
    fn removed_services_are_drained_first() {
        let key = frontend(Protocol::Tcp);
        let first = plan_update(key, None, Some(&current_service(key, &[(1, 1, 1)])));
        assert_eq!((first.commands.len(), first.is_draining), (1, true));
        let idle = plan_update(key, None, Some(&current_service(key, &[(1, 0, 0)])));
        assert_eq!(idle.commands, [IpvsCommand::RemoveService(key)]);
        assert_eq!(plan_update(key, None, None), ServiceUpdate::default());
    }

    #[test]
    fn udp_endpoints_are_removed_at_once() {
        let key = frontend(Protocol::Udp);
        let removal = plan_update(
            key,
            Some(&desired_service(key, &[])),
            Some(&current_service(key, &[(1, 1, 9)])),
        );
        assert_eq!(
            removal.commands,
            [IpvsCommand::RemoveDestination(key, address(1))]
        );
        let removal = plan_update(key, None, Some(&current_service(key, &[(1, 1, 9)])));
        assert_eq!(removal.commands, [IpvsCommand::RemoveService(key)]);
    }

    #[test]
    fn a_half_closed_connection_keeps_its_destination() {
        let key = frontend(Protocol::Tcp);
        let mut current = current_service(key, &[(1, 0, 0), (2, 1, 0)]);
        current.destinations[0].inactive_connections = 1;
        let update = plan_update(key, Some(&desired_service(key, &[2])), Some(&current));
        assert_eq!((update.commands, update.is_draining), (Vec::new(), true));
    }
}
