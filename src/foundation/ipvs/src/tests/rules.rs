//! Tests of IPVS commands that run both on Linux and on the in-memory kernel. Each function starts
//! and finishes with an empty table.
//!
//! `Create`, `Update` and `Delete` commands are strict: they fail if the entry exists or is
//! missing. `Set` and `Remove` are idempotent.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::time::Duration;

use crate::{
    Family, Forwarding, Ipvs, IpvsCommand, IpvsDestination, Persistence, Protocol, RefusalReason,
    Scheduler, ServiceFlags, ServiceKey, Timeouts, TunnelChecksum, TunnelEncapsulation,
    VirtualService,
};

/// The test service with number `n`.
pub(crate) fn numbered_service(n: u32) -> VirtualService {
    let ip = Ipv4Addr::from_bits(0x0a60_0000 + n);
    VirtualService::new((Protocol::Tcp, SocketAddr::from((ip, 80))), Scheduler::RR)
}

/// The test destination with number `n`.
pub(crate) fn numbered_destination(n: u8) -> IpvsDestination {
    IpvsDestination::new(SocketAddr::from(([10, 244, 0, n], 8080)))
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

async fn flush(ipvs: &Ipvs) {
    ipvs.run(&IpvsCommand::Flush).await.expect("flushed");
    assert_eq!(ipvs.services().await.expect("listed"), []);
}

pub(crate) async fn strict_commands_fail_where_idempotent_ones_do_not(ipvs: &Ipvs) {
    let (s, d) = (numbered_service(1), numbered_destination(1));
    let (key, destination_address) = (s.key, d.address);
    let (no_service, no_destination) = (
        RefusalReason::NoSuchService,
        RefusalReason::NoSuchDestination,
    );
    let steps = [
        (
            IpvsCommand::UpdateService(s.clone()),
            Some(no_service.clone()),
        ),
        (IpvsCommand::DeleteService(key), Some(no_service.clone())),
        (IpvsCommand::RemoveService(key), None),
        (IpvsCommand::Zero(Some(key)), Some(no_service.clone())),
        (IpvsCommand::CreateDestination(key, d), Some(no_service)),
        (
            IpvsCommand::RemoveDestination(key, destination_address),
            None,
        ),
        (IpvsCommand::SetService(s.clone()), None),
        (IpvsCommand::SetService(s.clone()), None),
        (IpvsCommand::UpdateService(s.clone()), None),
        (
            IpvsCommand::CreateService(s),
            Some(RefusalReason::AlreadyExists),
        ),
        (
            IpvsCommand::UpdateDestination(key, d),
            Some(no_destination.clone()),
        ),
        (
            IpvsCommand::DeleteDestination(key, destination_address),
            Some(no_destination),
        ),
        (
            IpvsCommand::RemoveDestination(key, destination_address),
            None,
        ),
        (IpvsCommand::SetDestination(key, d), None),
        (IpvsCommand::SetDestination(key, d), None),
        (IpvsCommand::UpdateDestination(key, d), None),
        (
            IpvsCommand::CreateDestination(key, d),
            Some(RefusalReason::AlreadyExists),
        ),
        (IpvsCommand::Zero(Some(key)), None),
        (IpvsCommand::Zero(None), None),
        (
            IpvsCommand::DeleteDestination(key, destination_address),
            None,
        ),
        (IpvsCommand::CreateDestination(key, d), None),
        (IpvsCommand::DeleteService(key), None),
    ];
    for (command, expected) in steps {
        let reason = match ipvs.run(&command).await {
            Ok(()) => None,
            Err(e) => Some(e.reason().expect("a refusal").clone()),
        };
        assert_eq!(reason, expected, "{command}");
    }
    assert_eq!(ipvs.services().await.expect("listed"), []);
}

/// Services of every kind.
fn services() -> Vec<VirtualService> {
    let mark = |family, mark| ServiceKey::Mark {
        family,
        mark: NonZeroU32::new(mark).expect("not zero"),
    };
    let by_network = Persistence {
        prefix_len: 24,
        ..Persistence::new(Family::V4, Duration::from_secs(10_800))
    };
    let by_prefix = Persistence {
        prefix_len: 64,
        ..Persistence::new(Family::V6, Duration::from_secs(60))
    };
    let plain = |protocol, at, scheduler| VirtualService::new((protocol, address(at)), scheduler);
    vec![
        plain(Protocol::Tcp, "10.96.0.1:443", Scheduler::WRR),
        plain(Protocol::Sctp, "10.96.0.1:443", Scheduler::LC),
        plain(Protocol::Tcp, "[fd00:10:96::1]:443", Scheduler::WLC),
        VirtualService {
            flags: ServiceFlags::ONE_PACKET,
            ..plain(Protocol::Udp, "10.96.0.1:443", Scheduler::RR)
        },
        VirtualService {
            flags: ServiceFlags::SH_PORT | ServiceFlags::SH_FALLBACK,
            ..plain(Protocol::Tcp, "10.96.0.2:80", Scheduler::SH)
        },
        VirtualService {
            flags: ServiceFlags::MH_PORT,
            ..plain(Protocol::Tcp, "10.96.0.3:80", Scheduler::MH)
        },
        VirtualService {
            persistence: Some(by_network),
            ..plain(Protocol::Tcp, "10.96.0.4:0", Scheduler::RR)
        },
        VirtualService {
            persistence: Some(by_prefix),
            ..plain(Protocol::Tcp, "[fd00:10:96::4]:80", Scheduler::RR)
        },
        VirtualService::new(mark(Family::V4, 7), Scheduler::SED),
        VirtualService::new(mark(Family::V6, 7), Scheduler::NQ),
        VirtualService::new(mark(Family::V4, 0x0102_0304), Scheduler::DH),
    ]
}

/// Destinations of every kind, for an IPv4 service.
fn destinations() -> Vec<IpvsDestination> {
    let tunnel = |at, tunnel| IpvsDestination {
        forwarding: Forwarding::Tunnel(tunnel),
        ..IpvsDestination::new(address(at))
    };
    let checksum = TunnelChecksum::Full;
    vec![
        IpvsDestination::new(address("10.244.0.1:8080")),
        IpvsDestination {
            weight: 0,
            ..IpvsDestination::new(address("10.244.0.1:8081"))
        },
        IpvsDestination {
            forwarding: Forwarding::Direct,
            weight: 1000,
            upper_threshold: 200,
            lower_threshold: 100,
            ..IpvsDestination::new(address("10.244.0.2:443"))
        },
        tunnel("10.244.0.3:443", TunnelEncapsulation::IpIp),
        tunnel(
            "10.244.0.4:443",
            TunnelEncapsulation::Gue {
                port: 6080,
                checksum,
            },
        ),
        tunnel("10.244.0.5:443", TunnelEncapsulation::Gre { checksum }),
        tunnel("[fd00:10:244::6]:443", TunnelEncapsulation::IpIp),
    ]
}

pub(crate) async fn entries_read_back_are_equal_to_those_written(ipvs: &Ipvs) {
    let (services, destinations) = (services(), destinations());
    let first = services[0].key;
    let mut commands: Vec<IpvsCommand> = services
        .iter()
        .cloned()
        .map(IpvsCommand::CreateService)
        .collect();
    let members = destinations
        .iter()
        .map(|d| IpvsCommand::CreateDestination(first, *d));
    commands.extend(members);
    ipvs.run_all(&commands)
        .await
        .unwrap_or_else(|e| panic!("{e}: {:?}", e.failures));

    for wanted in &services {
        let entry = ipvs.service(&wanted.key).await.expect("read");
        assert_eq!(&entry.expect("it exists").service, wanted);
    }
    let table = ipvs.services_with_destinations().await.expect("listed");
    assert_eq!(table.len(), services.len());
    for (entry, members) in table {
        assert!(services.contains(&entry.service), "{:?}", entry.service);
        let mut members: Vec<IpvsDestination> = members.iter().map(|m| m.destination).collect();
        members.sort_by_key(|d| d.address);
        let expected = if entry.service.key == first {
            &destinations[..]
        } else {
            &[]
        };
        assert_eq!(members, expected);
    }
    flush(ipvs).await;
}

pub(crate) async fn an_update_changes_only_the_flags_in_its_mask(ipvs: &Ipvs) {
    let before = VirtualService {
        scheduler: Scheduler::SH,
        flags: ServiceFlags::SH_PORT | ServiceFlags::ONE_PACKET,
        persistence: Some(Persistence::new(Family::V4, Duration::from_secs(60))),
        ..numbered_service(1)
    };
    let change = VirtualService {
        flags: ServiceFlags::SH_FALLBACK,
        flags_mask: ServiceFlags::SH_FALLBACK | ServiceFlags::SH_PORT,
        persistence: None,
        ..before.clone()
    };
    let commands = [
        IpvsCommand::CreateService(before),
        IpvsCommand::UpdateService(change.clone()),
    ];
    ipvs.run_all(&commands).await.expect("carried out");
    let entry = ipvs.service(&change.key).await.expect("read");
    let expected = VirtualService {
        flags: ServiceFlags::SH_FALLBACK | ServiceFlags::ONE_PACKET,
        flags_mask: ServiceFlags::all(),
        ..change
    };
    assert_eq!(entry.expect("it exists").service, expected);
    flush(ipvs).await;
}

pub(crate) async fn an_error_names_operation_object_and_reason(ipvs: &Ipvs) {
    let unknown_scheduler = VirtualService {
        scheduler: "odd".parse().expect("a name"),
        ..numbered_service(1)
    };
    let key = numbered_service(1).key;
    let other_family = IpvsDestination::new(address("[fd00::1]:80"));
    let excessive_weight = IpvsDestination {
        weight: u32::MAX,
        ..numbered_destination(1)
    };
    let cases = [
        (
            IpvsCommand::SetService(unknown_scheduler),
            "cannot set service tcp 10.96.0.1:80: the kernel's module ip_vs_odd is missing",
        ),
        (
            IpvsCommand::DeleteService(key),
            "cannot delete service tcp 10.96.0.1:80: there is no such service",
        ),
        (
            IpvsCommand::SetDestination(key, numbered_destination(1)),
            "cannot set destination 10.244.0.1:8080 of service tcp 10.96.0.1:80: there is no such service",
        ),
    ];
    for (command, expected) in cases {
        let error = ipvs.run(&command).await.expect_err(expected);
        assert_eq!(error.to_string(), expected);
    }
    let error = ipvs.destinations(&key).await.expect_err("no service");
    assert_eq!(error.reason(), Some(&RefusalReason::NoSuchService));

    let create = IpvsCommand::CreateService(numbered_service(1));
    ipvs.run(&create).await.expect("created");
    for d in [other_family, excessive_weight] {
        let command = IpvsCommand::CreateDestination(key, d);
        let error = ipvs.run(&command).await.expect_err("refused");
        assert_eq!(error.reason(), Some(&RefusalReason::Invalid), "{error}");
    }
    assert_eq!(ipvs.destinations(&key).await.expect("listed"), []);
    flush(ipvs).await;
}

pub(crate) async fn a_batch_reports_failed_commands_and_executes_the_others(ipvs: &Ipvs) {
    let create = |range: std::ops::Range<u32>| -> Vec<IpvsCommand> {
        range
            .map(|n| IpvsCommand::CreateService(numbered_service(n)))
            .collect()
    };
    ipvs.run_all(&create(100..400)).await.expect("new ones");
    // This many errors would overflow the socket's buffer if too many commands were sent at once.
    let error = ipvs
        .run_all(&create(0..1000))
        .await
        .expect_err("some exist already");
    let failed: Vec<usize> = error.failures.iter().map(|f| f.index).collect();
    assert_eq!(failed, (100..400).collect::<Vec<_>>());
    for failure in &error.failures {
        assert_eq!(
            failure.error.reason(),
            Some(&RefusalReason::AlreadyExists),
            "{}",
            failure.error
        );
    }
    assert_eq!(error.to_string(), "300 of 1000 IPVS commands failed");
    assert_eq!(ipvs.services().await.expect("listed").len(), 1000);
    flush(ipvs).await;
}

pub(crate) async fn a_timeout_of_zero_keeps_the_current_value(ipvs: &Ipvs) {
    let before = ipvs.timeouts().await.expect("read");
    let change = Timeouts {
        udp: Duration::from_millis(16_500),
        ..Timeouts::default()
    };
    ipvs.run(&IpvsCommand::SetTimeouts(change))
        .await
        .expect("set");
    let expected = Timeouts {
        udp: Duration::from_secs(17),
        ..before
    };
    assert_eq!(ipvs.timeouts().await.expect("read"), expected);
    ipvs.run(&IpvsCommand::SetTimeouts(before))
        .await
        .expect("set");
    assert_eq!(ipvs.timeouts().await.expect("read"), before);
}
