//! Tests DHCP against dnsmasq and Kea in network namespaces. The switch in between makes them as
//! awkward as other servers and clouds are.

use std::process::{Child, Command};

use kontiki_host::links::NetlinkLinks;
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::json;

use super::*;

const SEARCH_LIST: &str = "a.example.test,b.example.test";

/// A process that is killed when this is dropped, and the directory of its files.
struct Daemon(
    Child,
    #[expect(dead_code, reason = "it is only dropped")] tempfile::TempDir,
);

impl Daemon {
    /// `arguments` are separated by spaces. `config` is in the file `config`.
    fn spawn(host: &NetworkNamespace, arguments: &str, config: &str) -> Daemon {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("config"), config).expect("written");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", host.path()));
        command.args(arguments.split(' ')).current_dir(&dir);
        command.envs(["KEA_PIDFILE_DIR", "KEA_LOCKFILE_DIR"].map(|name| (name, dir.path())));
        Daemon(command.spawn().expect("nsenter is installed"), dir)
    }

    fn dnsmasq(host: &NetworkNamespace, config: &str) -> Daemon {
        let arguments = "/usr/sbin/dnsmasq --no-daemon --conf-file=config --port=0";
        Daemon::spawn(host, arguments, config)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Server {
    Dnsmasq,
    Kea,
}

impl Server {
    /// Leases this one address of a /24, with options by their codes.
    fn start(self, host: &NetworkNamespace, address: &str, options: &[(u8, &str)]) -> Daemon {
        if self == Server::Dnsmasq {
            let mut config = format!(
                "leasefile-ro\nno-ping\ndhcp-authoritative\ndhcp-range={address},{address},255.255.255.0\n"
            );
            for (code, value) in options {
                config += &match code {
                    // Only these names get a NUL.
                    15 => format!("domain={value}\n"),
                    _ => format!("dhcp-option={code},{value}\n"),
                };
            }
            return Daemon::dnsmasq(host, &config);
        }
        let subnet: IpNet = format!("{address}/24").parse().expect("an address");
        let options = (options.iter()).map(|(code, value)| json!({"code": *code, "data": *value}));
        let config = json!({"Dhcp4": {
            "interfaces-config": {"interfaces": ["eth0"], "service-sockets-max-retries": 100, "service-sockets-retry-wait-time": 100},
            "lease-database": {"type": "memfile", "persist": false},
            "authoritative": true,
            "subnet4": [{
                "id": 1,
                "subnet": subnet.trunc().to_string(),
                "pools": [{"pool": format!("{address}/32")}],
                "option-data": options.collect::<Vec<_>>(),
            }],
        }});
        Daemon::spawn(host, "/usr/sbin/kea-dhcp4 -c config", &config.to_string())
    }
}

/// The network of one card of a machine.
struct Segment {
    card: String,
    switch: NetworkNamespace,
    /// It has the address `PREFIX.1`.
    router: NetworkNamespace,
}

impl Segment {
    fn new(machine: &NetworkNamespace, card: &str, prefix: &str) -> Segment {
        let [switch, router] = ["switch", "router"].map(NetworkNamespace::new);
        switch.ip_batch(&format!(
            "link add br0 up type bridge\n\
             link add client up master br0 type veth peer name {card} netns {}\n\
             link add server up master br0 type veth peer name eth0 netns {}\n",
            machine.name(),
            router.name()
        ));
        machine.ip(&format!("link set {card} up"));
        router.ip_batch(&format!(
            "addr add {prefix}.1/24 dev eth0\nlink set eth0 up\n"
        ));
        switch.nft("add table netdev awkward");
        for port in ["client", "server"] {
            let hook = format!("type filter hook ingress device {port} priority 0 ;");
            switch.nft(&format!("add chain netdev awkward {port} {{ {hook} }}"));
        }
        let card = card.to_owned();
        let segment = Segment {
            card,
            switch,
            router,
        };
        segment.filter("client", "udp length < 308 drop");
        let foreign_source = format!("ip saddr != {{ 0.0.0.0, {prefix}.0/24 }} drop");
        segment.filter("client", &foreign_source);
        // Clears the flag that asks for a broadcast.
        segment.filter("client", "@th,144,16 set 0 udp checksum set 0");
        segment.filter("server", "ip daddr 255.255.255.255 drop");
        segment
    }

    /// Adds a rule for the DHCP messages of the `client` or the `server`.
    fn filter(&self, port: &str, rule: &str) {
        let dhcp = "ip protocol udp udp dport 67-68";
        (self.switch).nft(&format!("add rule netdev awkward {port} {dhcp} {rule}"));
    }

    /// Makes the router a relay, and returns it with the host of the server.
    fn add_relay(&self) -> (Daemon, NetworkNamespace) {
        let host = NetworkNamespace::new("server");
        self.router.ip_batch(&format!(
            "link add eth1 up type veth peer name eth0 netns {}\naddr add 203.0.113.1/24 dev eth1\n",
            host.name()
        ));
        host.ip_batch(
            "addr add 203.0.113.2/24 dev eth0\nlink set eth0 up\nroute add 192.0.2.0/24 via 203.0.113.1\n",
        );
        let relay = Daemon::dnsmasq(&self.router, "dhcp-relay=192.0.2.1,203.0.113.2\n");
        (relay, host)
    }

    /// Requests and applies a lease as on Hetzner, where the card `ethN` is the link N.
    fn lease(&self, machine: &NetworkNamespace, previous: Option<&DhcpLease>) -> DhcpLease {
        machine.block_on(|| async {
            let tasks = Tasks::default();
            let links = Arc::new(NetlinkLinks::open(&tasks).expect("a socket"));
            let link = links.link(&self.card).await.expect("read").expect("there");
            // dnsmasq ends its names with a NUL if the client does.
            let client = DhcpClient::new(link.index, link.mac, Some("pc\0".into()));
            let lease = tokio::time::timeout(ADDRESS_TIMEOUT, client.request_lease(previous)).await;
            let lease = lease.expect("a server answers").expect("the link works");
            let manager = LinkManager {
                link: link.name,
                metric: FIRST_LINK_METRIC + self.card[3..].parse::<u32>().expect("a number"),
                mtu_bytes: None,
                pins_metadata_route: true,
                links,
                status: Arc::new(watch::Sender::default()),
            };
            let applied = manager.apply_lease(&lease, previous).await;
            applied.expect("applied");
            tasks.stop().await;
            lease
        })
    }
}

fn assert_grants_renews_and_replaces(server: Server, has_relay: bool) {
    let machine = NetworkNamespace::new("machine");
    // The machine's other card has been quicker.
    machine.ip_batch("link add eth0 up type bridge\naddr add 198.51.100.7/24 dev eth0\n");
    let segment = Segment::new(&machine, "eth1", "192.0.2");
    let relay = has_relay.then(|| segment.add_relay());
    let host = relay.as_ref().map_or(&segment.router, |(_, host)| host);

    let daemon = server.start(host, "192.0.2.50", &[(3, "192.0.2.1"), (15, "lan")]);
    let first = segment.lease(&machine, None);
    assert_eq!(first.domains, ["lan"]);
    assert_eq!(first.hostname.as_deref(), Some("pc"));
    assert!(machine.ip("addr show eth1").contains(" 192.0.2.50/24 "));
    assert!(machine.ip("route").contains("default via 192.0.2.1 "));

    drop(daemon);
    let options = [(3, "192.0.2.2"), (119, SEARCH_LIST)];
    let daemon = server.start(host, "192.0.2.50", &options);
    // Only a renewal passes.
    segment.filter("client", "ip saddr 0.0.0.0 drop");
    let renewed = segment.lease(&machine, Some(&first));
    assert_eq!(renewed.address, first.address);
    assert_eq!(renewed.domains.join(","), SEARCH_LIST);
    assert!(machine.ip("route").contains("default via 192.0.2.2 "));

    drop(daemon);
    segment.switch.nft("flush ruleset");
    let _daemon = server.start(host, "192.0.2.60", &[]);
    segment.lease(&machine, Some(&renewed));
    let addresses = machine.ip("addr show eth1");
    assert!(addresses.contains(" 192.0.2.60/24 "), "{addresses}");
    assert!(!addresses.contains(" 192.0.2.50/"), "{addresses}");
}

#[test]
#[ignore = "needs root"]
fn dnsmasq_grants_renews_and_replaces_a_lease() {
    assert_grants_renews_and_replaces(Server::Dnsmasq, false);
}

#[test]
#[ignore = "needs root"]
fn dnsmasq_does_so_through_a_relay() {
    assert_grants_renews_and_replaces(Server::Dnsmasq, true);
}

#[test]
#[ignore = "needs root"]
fn kea_grants_renews_and_replaces_a_lease() {
    assert_grants_renews_and_replaces(Server::Kea, false);
}

#[test]
#[ignore = "needs root"]
fn kea_does_so_through_a_relay() {
    assert_grants_renews_and_replaces(Server::Kea, true);
}

#[test]
#[ignore = "needs root"]
fn the_metadata_service_is_behind_the_public_card_if_there_is_one() {
    let machine = NetworkNamespace::new("machine");
    let public = Segment::new(&machine, "eth0", "198.51.100");
    let private = Segment::new(&machine, "eth1", "192.0.2");
    let routes = [(121, "169.254.169.254/32,192.0.2.1,10.0.0.0/8,192.0.2.1")];
    let _daemons = [
        Server::Kea.start(&public.router, "198.51.100.7", &[(3, "198.51.100.1")]),
        Server::Dnsmasq.start(&private.router, "192.0.2.50", &routes),
    ];
    let route_to = |address| machine.ip(&format!("route get {address}"));
    private.lease(&machine, None);
    assert!(route_to("169.254.169.254").contains(" dev eth1 "));
    public.lease(&machine, None);
    assert!(route_to("169.254.169.254").contains(" dev eth0 "));
    assert!(route_to("10.0.0.7").contains(" dev eth1 "));
}

#[test]
#[ignore = "needs root"]
fn invalid_options_do_not_cost_the_lease_and_withdrawn_routes_are_removed() {
    let machine = NetworkNamespace::new("machine");
    let segment = Segment::new(&machine, "eth0", "192.0.2");
    let serve = |options| Server::Dnsmasq.start(&segment.router, "192.0.2.50", options);
    let daemon = serve(&[(26, "60"), (121, "10.1.3.0/23,192.0.2.1")]);
    let first = segment.lease(&machine, None);
    assert_eq!(first.mtu_bytes, Some(60));
    assert!(machine.ip("route").contains("10.1.2.0/23 via 192.0.2.1 "));
    drop(daemon);
    let _daemon = serve(&[]);
    segment.lease(&machine, Some(&first));
    assert!(!machine.ip("route").contains("10.1.2.0/23"));
}
