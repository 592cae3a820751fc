//! Tests of IPVS commands that run both on Linux and on the in-memory kernel. Each function starts and finishes with an empty table.
//!
//! `Create`, `Update` and `Delete` commands are strict: they fail if the entry exists or is missing. `Set` and `Remove` are idempotent.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::time::Duration;

use ipvs_rs::{
    Command, Destination, Family, Forwarding, Ipvs, Persistence, Protocol, Reason, Scheduler,
    Service, ServiceFlags, ServiceKey, Timeouts, Tunnel, TunnelChecksum,
};

/// The test service with number `n`.
pub(crate) fn numbered_service(n: u32) -> Service {
    let ip = Ipv4Addr::from_bits(0x0a60_0000 + n);
    Service::new((Protocol::Tcp, SocketAddr::from((ip, 80))), Scheduler::RR)
}

/// The test destination with number `n`.
pub(crate) fn numbered_destination(n: u8) -> Destination {
    Destination::new(SocketAddr::from(([10, 244, 0, n], 8080)))
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

async fn flush(ipvs: &Ipvs) {
    ipvs.run(&Command::Flush).await.expect("flushed");
    assert_eq!(ipvs.services().await.expect("listed"), []);
}

pub(crate) async fn strict_commands_fail_where_idempotent_ones_do_not(ipvs: &Ipvs) {
    let (s, d) = (numbered_service(1), numbered_destination(1));
    let (key, destination_address) = (s.key, d.address);
    let (no_service, no_destination) = (Reason::NoSuchService, Reason::NoSuchDestination);
    let steps = [
        (Command::UpdateService(s.clone()), Some(no_service.clone())),
        (Command::DeleteService(key), Some(no_service.clone())),
        (Command::RemoveService(key), None),
        (Command::Zero(Some(key)), Some(no_service.clone())),
        (Command::CreateDestination(key, d), Some(no_service)),
        (Command::RemoveDestination(key, destination_address), None),
        (Command::SetService(s.clone()), None),
        (Command::SetService(s.clone()), None),
        (Command::UpdateService(s.clone()), None),
        (Command::CreateService(s), Some(Reason::AlreadyExists)),
        (
            Command::UpdateDestination(key, d),
            Some(no_destination.clone()),
        ),
        (
            Command::DeleteDestination(key, destination_address),
            Some(no_destination),
        ),
        (Command::RemoveDestination(key, destination_address), None),
        (Command::SetDestination(key, d), None),
        (Command::SetDestination(key, d), None),
        (Command::UpdateDestination(key, d), None),
        (
            Command::CreateDestination(key, d),
            Some(Reason::AlreadyExists),
        ),
        (Command::Zero(Some(key)), None),
        (Command::Zero(None), None),
        (Command::DeleteDestination(key, destination_address), None),
        (Command::CreateDestination(key, d), None),
        (Command::DeleteService(key), None),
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
fn services() -> Vec<Service> {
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
    let plain = |protocol, at, scheduler| Service::new((protocol, address(at)), scheduler);
    vec![
        plain(Protocol::Tcp, "10.96.0.1:443", Scheduler::WRR),
        plain(Protocol::Sctp, "10.96.0.1:443", Scheduler::LC),
        plain(Protocol::Tcp, "[fd00:10:96::1]:443", Scheduler::WLC),
        Service {
            flags: ServiceFlags::ONE_PACKET,
            ..plain(Protocol::Udp, "10.96.0.1:443", Scheduler::RR)
        },
        Service {
            flags: ServiceFlags::SH_PORT | ServiceFlags::SH_FALLBACK,
            ..plain(Protocol::Tcp, "10.96.0.2:80", Scheduler::SH)
        },
        Service {
            flags: ServiceFlags::MH_PORT,
            ..plain(Protocol::Tcp, "10.96.0.3:80", Scheduler::MH)
        },
        Service {
            persistence: Some(by_network),
            ..plain(Protocol::Tcp, "10.96.0.4:0", Scheduler::RR)
        },
        Service {
            persistence: Some(by_prefix),
            ..plain(Protocol::Tcp, "[fd00:10:96::4]:80", Scheduler::RR)
        },
        Service::new(mark(Family::V4, 7), Scheduler::SED),
        Service::new(mark(Family::V6, 7), Scheduler::NQ),
        Service::new(mark(Family::V4, 0x0102_0304), Scheduler::DH),
    ]
}

/// Destinations of every kind, for an IPv4 service.
fn destinations() -> Vec<Destination> {
    let tunnel = |at, tunnel| Destination {
        forwarding: Forwarding::Tunnel(tunnel),
        ..Destination::new(address(at))
    };
    let checksum = TunnelChecksum::Full;
    vec![
        Destination::new(address("10.244.0.1:8080")),
        Destination {
            weight: 0,
            ..Destination::new(address("10.244.0.1:8081"))
        },
        Destination {
            forwarding: Forwarding::Direct,
            weight: 1000,
            upper_threshold: 200,
            lower_threshold: 100,
            ..Destination::new(address("10.244.0.2:443"))
        },
        tunnel("10.244.0.3:443", Tunnel::IpIp),
        tunnel(
            "10.244.0.4:443",
            Tunnel::Gue {
                port: 6080,
                checksum,
            },
        ),
        tunnel("10.244.0.5:443", Tunnel::Gre { checksum }),
        tunnel("[fd00:10:244::6]:443", Tunnel::IpIp),
    ]
}

pub(crate) async fn entries_read_back_are_equal_to_those_written(ipvs: &Ipvs) {
    let (services, destinations) = (services(), destinations());
    let first = services[0].key;
    let mut commands: Vec<Command> = services
        .iter()
        .cloned()
        .map(Command::CreateService)
        .collect();
    let members = destinations
        .iter()
        .map(|d| Command::CreateDestination(first, *d));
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
        let mut members: Vec<Destination> = members.iter().map(|m| m.destination).collect();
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
    let before = Service {
        scheduler: Scheduler::SH,
        flags: ServiceFlags::SH_PORT | ServiceFlags::ONE_PACKET,
        persistence: Some(Persistence::new(Family::V4, Duration::from_secs(60))),
        ..numbered_service(1)
    };
    let change = Service {
        flags: ServiceFlags::SH_FALLBACK,
        flags_mask: ServiceFlags::SH_FALLBACK | ServiceFlags::SH_PORT,
        persistence: None,
        ..before.clone()
    };
    let commands = [
        Command::CreateService(before),
        Command::UpdateService(change.clone()),
    ];
    ipvs.run_all(&commands).await.expect("carried out");
    let entry = ipvs.service(&change.key).await.expect("read");
    let expected = Service {
        flags: ServiceFlags::SH_FALLBACK | ServiceFlags::ONE_PACKET,
        flags_mask: ServiceFlags::all(),
        ..change
    };
    assert_eq!(entry.expect("it exists").service, expected);
    flush(ipvs).await;
}

pub(crate) async fn an_error_names_operation_object_and_reason(ipvs: &Ipvs) {
    let unknown_scheduler = Service {
        scheduler: "odd".parse().expect("a name"),
        ..numbered_service(1)
    };
    let key = numbered_service(1).key;
    let other_family = Destination::new(address("[fd00::1]:80"));
    let excessive_weight = Destination {
        weight: u32::MAX,
        ..numbered_destination(1)
    };
    let cases = [
        (
            Command::SetService(unknown_scheduler),
            "cannot set service tcp 10.96.0.1:80: the kernel's module ip_vs_odd is missing",
        ),
        (
            Command::DeleteService(key),
            "cannot delete service tcp 10.96.0.1:80: there is no such service",
        ),
        (
            Command::SetDestination(key, numbered_destination(1)),
            "cannot set destination 10.244.0.1:8080 of service tcp 10.96.0.1:80: there is no such service",
        ),
    ];
    for (command, expected) in cases {
        let error = ipvs.run(&command).await.expect_err(expected);
        assert_eq!(error.to_string(), expected);
    }
    let error = ipvs.destinations(&key).await.expect_err("no service");
    assert_eq!(error.reason(), Some(&Reason::NoSuchService));

    let create = Command::CreateService(numbered_service(1));
    ipvs.run(&create).await.expect("created");
    for d in [other_family, excessive_weight] {
        let command = Command::CreateDestination(key, d);
        let error = ipvs.run(&command).await.expect_err("refused");
        assert_eq!(error.reason(), Some(&Reason::Invalid), "{error}");
    }
    assert_eq!(ipvs.destinations(&key).await.expect("listed"), []);
    flush(ipvs).await;
}

pub(crate) async fn a_batch_reports_failed_commands_and_executes_the_others(ipvs: &Ipvs) {
    let create = |range: std::ops::Range<u32>| -> Vec<Command> {
        range
            .map(|n| Command::CreateService(numbered_service(n)))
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
            Some(&Reason::AlreadyExists),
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
    ipvs.run(&Command::SetTimeouts(change)).await.expect("set");
    let expected = Timeouts {
        udp: Duration::from_secs(17),
        ..before
    };
    assert_eq!(ipvs.timeouts().await.expect("read"), expected);
    ipvs.run(&Command::SetTimeouts(before)).await.expect("set");
    assert_eq!(ipvs.timeouts().await.expect("read"), before);
}
