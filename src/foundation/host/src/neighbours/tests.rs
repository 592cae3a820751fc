//! Tests of address announcements and probes against the real kernel, with two network namespaces
//! joined by a veth pair.

use kontiki_base::Tasks;
use kontiki_base::testing::Wait;

use super::*;
use crate::links::{Links, NetlinkLinks};
use crate::testing::NetworkNamespace;

const DEADLINE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LINK: &str = "eth0";

fn mac(host: u8) -> Mac {
    Mac([2, 0, 0, 0, 0, host])
}

/// The hosts 1 and 2, each with an address of both families.
fn hosts() -> [NetworkNamespace; 2] {
    let hosts = [NetworkNamespace::new("one"), NetworkNamespace::new("two")];
    let [one, two] = &hosts;
    for host in &hosts {
        host.run_inside(|| {
            std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "0").expect("a setting");
        });
    }
    one.ip(&format!(
        "link add {LINK} address {} type veth peer name {LINK} address {} netns {}",
        mac(1),
        mac(2),
        two.name()
    ));
    for (n, host) in (1..).zip(&hosts) {
        host.ip_batch(&format!(
            "addr add 192.0.2.{n}/24 dev {LINK}\naddr add fd00::{n}/64 dev {LINK} nodad\nlink set {LINK} up\n"
        ));
    }
    hosts
}

const WAIT: Wait = Wait::at_most(DEADLINE).every(POLL_INTERVAL);

fn link(host: &NetworkNamespace) -> Link {
    let link = host.block_on(|| async {
        let tasks = Tasks::default();
        let links = NetlinkLinks::open(&tasks).expect("a netlink socket");
        let link = links.link(LINK).await;
        tasks.stop().await;
        link
    });
    link.expect("netlink responds").expect("the link exists")
}

fn add_temporary_address(host: &NetworkNamespace, address: IpAddr, seconds: u64) {
    let added = host.block_on(|| async move {
        let tasks = Tasks::default();
        let links = NetlinkLinks::open(&tasks).expect("a netlink socket");
        let lifetime = Duration::from_secs(seconds);
        let added = links.ensure_temporary_address(LINK, address, lifetime);
        let added = added.await;
        tasks.stop().await;
        added
    });
    added.expect("added");
}

#[test]
#[ignore = "needs root"]
fn an_address_is_found_announced_and_removed_by_the_kernel() {
    let [one, two] = hosts();
    let link_of_one = link(&one);
    let probe = |address, timeout| {
        let answer =
            one.run_inside(|| PacketSocketNeighbours::open().probe(&link_of_one, address, timeout));
        answer.expect("the probe is sent")
    };
    for (address, remote, source) in [
        ("192.0.2.100", "192.0.2.1", "192.0.2.2"),
        ("fd00::100", "fd00::1", "fd00::2"),
    ] {
        let ip: IpAddr = address.parse().expect("valid");
        assert_eq!(probe(ip, Duration::from_millis(50)), None);
        add_temporary_address(&two, ip, 3600);
        // The kernel joins the multicast group of a new IPv6 address with a delay, and misses
        // earlier probes.
        WAIT.until_blocking("the neighbour answers", || {
            probe(ip, Duration::from_millis(200)) == Some(mac(2))
        });
        let route = two.ip(&format!("route get {remote}"));
        assert!(route.contains(&format!("src {source} ")), "{route}");
        // The lifetime of the last renewal applies.
        add_temporary_address(&two, ip, 1);
        let has_address = || two.ip("-br addr").contains(address);
        WAIT.until_blocking("the address is removed", || !has_address());

        two.ip(&format!(
            "neigh replace {address} lladdr {} dev {LINK} nud reachable",
            mac(9)
        ));
        let new_entry = format!("lladdr {}", mac(1));
        WAIT.until_blocking("the neighbour knows the new owner", || {
            let announced =
                one.run_inside(|| PacketSocketNeighbours::open().announce(&link_of_one, ip));
            announced.expect("sent");
            two.ip(&format!("neigh show {address}"))
                .contains(&new_entry)
        });
    }
}

#[test]
#[ignore = "needs root"]
fn an_answer_from_the_cache_of_a_switch_does_not_count() {
    let [one, switch] = hosts();
    let (address, link_of_one, port) = ([192, 0, 2, 100].into(), link(&one), link(&switch));
    let [_, cached] = arp::announcement(mac(9), address);
    let socket = switch.run_inside(open).expect("a socket");
    let any = LinkAddress::new(port.index, cached.protocol, Mac::default());
    net::bind(&socket, &any).expect("bound");
    set_socket_timeout(&socket, Timeout::Recv, Some(DEADLINE)).expect("set");
    let switch = std::thread::spawn(move || {
        net::recv(&socket, &mut [0; 64], RecvFlags::empty()).expect("a broadcast");
        send(&socket, &port, &cached).expect("sent");
    });
    let timeout = Duration::from_secs(1);
    let probe = || PacketSocketNeighbours::open().probe(&link_of_one, address.into(), timeout);
    assert_eq!(one.run_inside(probe).expect("it is sent"), None);
    switch.join().expect("it has answered");
}
