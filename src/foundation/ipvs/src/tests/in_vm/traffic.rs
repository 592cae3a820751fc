//! Tests that send real TCP connections and UDP datagrams through the kernel's IPVS, in network
//! namespaces.
//!
//! The two servers are named `1` and `2`. `responding_servers(port, n)` opens `n` connections and
//! concatenates the names that answer.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::{
    Family, IpvsCommand, IpvsDestination, IpvsStats, Persistence, Protocol, Scheduler,
    ServiceFlags, ServiceKey, VirtualService,
};

use crate::tests::in_vm::network::{TestNetwork, VIP, WAIT};

fn service(protocol: Protocol, scheduler: Scheduler) -> VirtualService {
    VirtualService::new((protocol, (VIP, 80).into()), scheduler)
}

impl TestNetwork {
    /// Balances over both servers with these weights.
    async fn configure_service(&self, service: VirtualService, weights: [u32; 2]) -> ServiceKey {
        let key = service.key;
        let mut commands = vec![IpvsCommand::SetService(service)];
        for (server, weight) in self.servers.iter().zip(weights) {
            let destination = IpvsDestination {
                weight,
                ..IpvsDestination::new(server.address)
            };
            commands.push(IpvsCommand::SetDestination(key, destination));
        }
        self.ipvs.run_all(&commands).await.expect("programmed");
        key
    }

    async fn stats(&self, key: &ServiceKey) -> IpvsStats {
        let entry = self.ipvs.service(key).await.expect("read");
        entry.expect("it exists").stats
    }
}

fn count(answers: &str, server: char) -> usize {
    answers.chars().filter(|c| *c == server).count()
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn connections_are_balanced_by_weight_and_counted() {
    let network = TestNetwork::new().await;
    let key = network
        .configure_service(service(Protocol::Tcp, Scheduler::RR), [1, 1])
        .await;
    let answers = network.responding_servers(80, 10);
    assert!(
        answers == "12".repeat(5) || answers == "21".repeat(5),
        "{answers}"
    );

    WAIT.until("the kernel has counted them all", async || {
        network.stats(&key).await.connections == 10
    })
    .await;
    let stats = network.stats(&key).await;
    // Each connection has at least a SYN, an ACK and a FIN, and the replies to them.
    assert!(
        stats.packets_in >= 29 && stats.packets_out >= 19,
        "{stats:?}"
    );
    assert!(stats.bytes_in >= stats.packets_in * 40, "{stats:?}");
    for entry in network.ipvs.destinations(&key).await.expect("listed") {
        assert_eq!(entry.stats.connections, 5);
        assert_eq!(entry.active_connections + entry.inactive_connections, 5);
    }

    let zero = IpvsCommand::Zero(Some(key));
    network.ipvs.run(&zero).await.expect("zeroed");
    assert_eq!(network.stats(&key).await.connections, 0);

    network
        .configure_service(service(Protocol::Tcp, Scheduler::WRR), [3, 1])
        .await;
    assert_eq!(count(&network.responding_servers(80, 12), '1'), 9);
    // Weight 0 drains a destination.
    network
        .configure_service(service(Protocol::Tcp, Scheduler::WRR), [0, 1])
        .await;
    assert_eq!(network.responding_servers(80, 4), "2222");
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn a_persistent_client_stays_with_its_server() {
    let network = TestNetwork::new().await;
    let persistent = VirtualService {
        persistence: Some(Persistence::new(Family::V4, Duration::from_secs(100))),
        ..service(Protocol::Tcp, Scheduler::RR)
    };
    let key = network.configure_service(persistent, [1, 1]).await;
    let answers = network.responding_servers(80, 6);
    assert!(answers == "111111" || answers == "222222", "{answers}");
    let members = network.ipvs.destinations(&key).await.expect("listed");
    let persistent_count: u32 = members.iter().map(|m| m.persistent_connections).sum();
    assert_eq!(persistent_count, 1, "{members:?}");
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn datagrams_of_one_socket_go_to_one_server_unless_scheduled_separately() {
    let network = TestNetwork::new().await;
    network
        .configure_service(service(Protocol::Udp, Scheduler::RR), [1, 1])
        .await;
    network.send_datagrams(80, 10);
    let [a, b] = network.datagram_counts_once_total_is(10).await;
    assert!((a, b) == (10, 0) || (a, b) == (0, 10), "{a}, {b}");

    let one_packet = VirtualService {
        flags: ServiceFlags::ONE_PACKET,
        ..service(Protocol::Udp, Scheduler::RR)
    };
    network.configure_service(one_packet, [1, 1]).await;
    network.send_datagrams(80, 10);
    let [c, d] = network.datagram_counts_once_total_is(20).await;
    assert_eq!((c - a, d - b), (5, 5));
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn marked_packets_are_balanced_whatever_their_port() {
    let network = TestNetwork::new().await;
    let key = ServiceKey::Mark {
        family: Family::V4,
        mark: NonZeroU32::new(0x0102).expect("not zero"),
    };
    network
        .configure_service(VirtualService::new(key, Scheduler::RR), [1, 1])
        .await;
    network.director.nft("add table ip t");
    network
        .director
        .nft("add chain ip t c { type filter hook prerouting priority mangle; }");
    network
        .director
        .nft("add rule ip t c tcp dport 1000-2000 meta mark set 0x0102");
    let answers = [1000, 1500, 2000, 1001].map(|port| network.responding_servers(port, 1));
    assert_eq!(count(&answers.concat(), '1'), 2, "{answers:?}");
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn a_full_destination_gets_no_new_connections() {
    let network = TestNetwork::new().await;
    let key = network
        .configure_service(service(Protocol::Tcp, Scheduler::RR), [1, 1])
        .await;
    let limited = IpvsDestination {
        upper_threshold: 2,
        lower_threshold: 1,
        ..IpvsDestination::new(network.servers[0].address)
    };
    let limit = IpvsCommand::UpdateDestination(key, limited);
    network.ipvs.run(&limit).await.expect("limited");
    let answers = network.responding_servers(80, 10);
    assert_eq!(count(&answers, '1'), 2, "{answers}");
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn a_rate_appears_while_there_is_traffic() {
    let network = TestNetwork::new().await;
    let key = network
        .configure_service(service(Protocol::Tcp, Scheduler::RR), [1, 1])
        .await;
    // The kernel updates its rate estimates every two seconds.
    WAIT.until("connections per second are reported", async || {
        network.responding_servers(80, 20);
        let stats = network.stats(&key).await;
        stats.connections_per_s > 0 && stats.packets_in_per_s > 0
    })
    .await;
}
