//! Tests the client against dnsmasq in a network namespace, whose packet filter makes it as awkward
//! as other servers are.

use std::process::{Child, Command};

use kontiki_host::testing::NetworkNamespace;

use super::*;

const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);
const INDEX: u32 = 7;

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A machine whose other link has an address already, and the host of its server.
fn network() -> [NetworkNamespace; 2] {
    let [machine, host] = ["dhcp", "dnsmasq"].map(NetworkNamespace::new);
    machine.ip_batch(&format!(
        "link add eth1 index {INDEX} address {MAC} type veth peer name eth0 netns {}\n\
         link set eth1 up\n\
         link add eth0 up type bridge\n\
         addr add 198.51.100.7/24 dev eth0\n",
        host.name()
    ));
    host.ip_batch("addr add 192.0.2.1/24 dev eth0\nlink set eth0 up\n");
    host.nft("add table ip awkward");
    host.nft("add chain ip awkward in { type filter hook prerouting priority 0 ; }");
    for rule in [
        "udp length < 308 drop",
        "ip saddr != { 0.0.0.0, 192.0.2.0/24 } drop",
        // Clears the flag that asks for a broadcast.
        "@th,144,16 set 0 udp checksum set 0",
    ] {
        host.nft(&format!("add rule ip awkward in udp dport 67 {rule}"));
    }
    [machine, host]
}

fn serve(host: &NetworkNamespace, options: &str) -> Server {
    let common = "/usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --port=0 --leasefile-ro \
                  --no-ping --dhcp-authoritative";
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", host.path()));
    command.args(common.split(' ').chain(options.split(' ')));
    Server(command.spawn().expect("nsenter is installed"))
}

fn lease(machine: &NetworkNamespace, previous: Option<&DhcpLease>) -> DhcpLease {
    let lease = machine.block_on(|| async {
        // dnsmasq ends its names with a NUL if the client does.
        let client = DhcpClient::new(INDEX, MAC, Some("pc\0".into()));
        tokio::time::timeout(Duration::from_mins(1), client.request_lease(previous)).await
    });
    lease.expect("a server answers").expect("the link works")
}

#[test]
#[ignore = "needs root"]
fn an_awkward_server_grants_renews_and_replaces_a_lease() {
    let [machine, host] = network();
    let range = "--dhcp-range=192.0.2.50,192.0.2.50";
    let server = serve(&host, &format!("{range} --domain=lan"));
    let first = lease(&machine, None);
    assert_eq!(first.address.to_string(), "192.0.2.50/24");
    assert_eq!(first.domains, ["lan"]);
    assert_eq!(first.hostname.as_deref(), Some("pc"));

    machine.ip("addr add 192.0.2.50/24 dev eth1");
    drop(server);
    let search = "--dhcp-option=option:domain-search,a.example.test,b.example.test";
    let server = serve(&host, &format!("{range} {search}"));
    host.nft("add rule ip awkward in udp dport 67 ip saddr 0.0.0.0 drop");
    let renewed = lease(&machine, Some(&first));
    assert_eq!(renewed.address, first.address);
    assert_eq!(renewed.domains, ["a.example.test", "b.example.test"]);

    drop(server);
    host.nft("flush ruleset");
    let _server = serve(&host, "--dhcp-range=192.0.2.60,192.0.2.60");
    let replaced = lease(&machine, Some(&renewed));
    assert_eq!(replaced.address.to_string(), "192.0.2.60/24");
}
