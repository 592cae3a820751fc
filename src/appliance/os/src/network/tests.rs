//! Unit tests of the matching of links, and of their static and DHCP configuration, with fake
//! network links.

use kontiki_config::machine::RouteConfig;
use kontiki_host::HostNetwork;

use super::*;

fn present_links() -> Vec<PresentLink> {
    vec![
        ("eth0".into(), Mac([2, 0, 0, 0, 0, 1])),
        ("eth1".into(), Mac([2, 0, 0, 0, 0, 0xab])),
    ]
}

#[tokio::test]
async fn links_are_found_by_name_or_mac_address_or_are_created() {
    let (host, fake) = HostNetwork::fake();
    for (card, _) in present_links() {
        fake.links.ensure_bridge(&card).await.expect("made");
    }
    let missing = "link eth7 not found; available links: eth0 (02:";
    for (link, want) in [
        ("name: eth0", "eth0"),
        ("mac: '02:00:00:00:00:AB'", "eth1"),
        ("name: eth7", missing),
        ("name: b, bond: {mode: 802.3ad, members: [eth7]}", missing),
        ("name: v, vlan: {id: 5, link: eth7}", missing),
        ("name: b, bond: {mode: 802.3ad, members: [eth7, eth1]}", "b"),
        ("name: v, vlan: {id: 5, link: b}", "v"),
    ] {
        let text = format!(
            "{{apiVersion: kontiki.dev/v1, kind: MachineConfig, role: master, cluster: {{init: {{}}}}, network: {{links: [{{{link}}}]}}}}"
        );
        let config = kontiki_config::machine::parse(&text).expect(link).network;
        let found = find_or_create(&config.links[0], &present_links(), &*host.links).await;
        let found = found.map_or_else(|e| e.to_string(), |(name, _)| name);
        assert!(found.starts_with(want), "{link}: {found}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_an_address_ends_so_that_a_late_card_is_found() {
    let network = NetworkManager {
        status: Arc::new(watch::Sender::new(LinkStatuses::new())),
        first_mac: Mac::default(),
    };
    let error = async || {
        network
            .wait_for_address()
            .await
            .expect_err("none")
            .to_string()
    };
    assert_eq!(error().await, "waiting for an address; links: none");
    let card = LinkStatuses::from([("eth0".into(), LinkStatus::default())]);
    network.status.send_replace(card);
    assert_eq!(error().await, "waiting for an address; links: eth0");
}

#[tokio::test]
async fn static_addresses_and_routes_are_set() {
    let (host, fake) = HostNetwork::fake();
    fake.links.ensure_bridge("eth0").await.expect("made");
    let (status, receiver) = watch::channel(LinkStatuses::new());
    let manager = LinkManager {
        link: "eth0".into(),
        metric: FIRST_LINK_METRIC,
        mtu_bytes: None,
        pins_metadata_route: false,
        links: host.links.clone(),
        status: Arc::new(status),
    };
    let link_config = LinkConfig {
        addresses: vec!["192.0.2.10/24".parse().expect("an address")],
        routes: vec![
            RouteConfig {
                to: None,
                via: "192.0.2.1".parse().expect("an address"),
                metric: None,
            },
            RouteConfig {
                to: Some("198.51.100.0/24".parse().expect("a network")),
                via: "203.0.113.1".parse().expect("an address"),
                metric: Some(7),
            },
        ],
        ..LinkConfig::default()
    };
    manager.apply_static(&link_config).await.expect("set");
    assert_eq!(receiver.borrow()["eth0"].addresses, link_config.addresses);
    let routes = host
        .links
        .routes(kontiki_base::IpFamily::V4)
        .await
        .expect("a list");
    let found: Vec<_> = routes
        .iter()
        .map(|r| (r.destination.prefix_len(), r.metric, r.onlink))
        .collect();
    assert_eq!(found, [(0, FIRST_LINK_METRIC, false), (24, 7, true)]);
}

#[tokio::test]
async fn the_mtu_of_the_config_takes_precedence_over_a_lease() {
    let (host, fake) = HostNetwork::fake();
    fake.links.ensure_bridge("eth0").await.expect("made");
    let mut lease = DhcpLease::default();
    lease.address = "192.0.2.7/24".parse().expect("an address");
    lease.mtu_bytes = Some(9000);
    for (mtu_bytes, want) in [(None, 9000), (Some(1400), 1400)] {
        let manager = LinkManager {
            link: "eth0".into(),
            metric: FIRST_LINK_METRIC,
            mtu_bytes,
            pins_metadata_route: false,
            links: host.links.clone(),
            status: Arc::new(watch::Sender::new(LinkStatuses::new())),
        };
        // There is no previous lease.
        manager.apply_lease(&lease, None).await.expect("applied");
        let link = host.links.link("eth0").await.expect("read");
        assert_eq!(link.map(|l| l.mtu_bytes), Some(want));
    }
}
