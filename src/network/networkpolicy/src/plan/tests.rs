//! Property tests that compare the generated NetworkPolicy table with a simple reference model, for
//! random changes and all packets.

// Evaluates the generated nftables rules for a packet.
mod interpreter;
mod model;

use std::net::Ipv4Addr;
use std::sync::Arc;

use kontiki_host::FakeNft;
use kontiki_host::Nft as _;
use kontiki_json::{Value, json};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use model::{Cluster, Packet};

pub(super) const NODE: &str = "n1";
const POD_RANGE: &str = "10.244.1.0/24";
const PODS: u8 = 6;
/// The source address of the gateway on the node `n3`.
const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 244, 3, 1));

/// A change of the cluster; `None` removes the object.
#[derive(Clone, Debug)]
enum Change {
    Policy(ObjectName, Option<Value>),
    Namespace(String, Option<Value>),
    Pod(ObjectName, Option<Value>),
    Node(Option<Value>),
}

fn labels() -> impl Strategy<Value = Value> {
    (0..3, 0..3).prop_map(|(a, b)| match (a, b) {
        (0, 0) => json!({}),
        (0, b) => json!({"b": b.to_string()}),
        (a, 0) => json!({"a": a.to_string()}),
        (a, b) => json!({"a": a.to_string(), "b": b.to_string()}),
    })
}

fn selector() -> impl Strategy<Value = Value> {
    let expression = |operator: &'static str| json!({"matchExpressions": [{"key": "a", "operator": operator, "values": ["1"]}]});
    prop_oneof![
        2 => Just(json!({})),
        3 => labels().prop_map(|l| json!({"matchLabels": l})),
        1 => Just(expression("In")),
        1 => Just(expression("NotIn")),
        1 => Just(json!({"matchExpressions": [{"key": "b", "operator": "Exists"}]})),
    ]
}

fn peer() -> impl Strategy<Value = Value> {
    let block = |cidr: &str, except: &[&str]| json!({"ipBlock": {"cidr": cidr, "except": except}});
    prop_oneof![
        selector().prop_map(|s| json!({"podSelector": s})),
        selector().prop_map(|s| json!({"namespaceSelector": s})),
        (selector(), selector())
            .prop_map(|(n, p)| json!({"namespaceSelector": n, "podSelector": p})),
        Just(block("10.244.0.0/16", &["10.244.1.0/29"])),
        Just(block("0.0.0.0/0", &["10.244.0.0/16", "192.0.2.0/24"])),
        Just(block("192.0.2.7/32", &[])),
        Just(block("fd00::/8", &[])),
    ]
}

fn port() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(json!({"protocol": "TCP", "port": 80})),
        Just(json!({"protocol": "UDP", "port": 81})),
        Just(json!({"port": 79, "endPort": 81})),
        Just(json!({"port": "web"})),
        Just(json!({"protocol": "UDP", "port": "web"})),
        Just(json!({"protocol": "SCTP"})),
    ]
}

fn policy() -> impl Strategy<Value = Value> {
    let rules = |peers: &'static str| {
        let rule = (vec(peer(), 0..3), vec(port(), 0..3));
        vec(
            rule.prop_map(move |(p, ports)| json!({peers: p, "ports": ports})),
            0..3,
        )
    };
    let types = prop_oneof![
        Just(json!(["Ingress"])),
        Just(json!(["Egress"])),
        Just(json!(["Ingress", "Egress"])),
        Just(json!(null)),
    ];
    (selector(), types, rules("from"), rules("to")).prop_map(|(pods, types, ingress, egress)| {
        json!({"spec": {"podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress}})
    })
}

/// A pod with its name and namespace, and sometimes with the address of another pod.
fn pod() -> impl Strategy<Value = (ObjectName, Value)> {
    let address = prop_oneof![5 => Just(None), 1 => (0..PODS).prop_map(Some)];
    let identity = (0..PODS, 0..2u8, address);
    (identity, labels(), 0..4u8, 0..8u8).prop_map(|((i, ns, address), labels, port, state)| {
        let (name, address) = (format!("p{i}"), address.unwrap_or(i));
        let node = if i % 3 == 2 { "n2" } else { NODE };
        let third_octet = if node == NODE { 1 } else { 2 };
        let ports = match port {
            0 => json!([]),
            1 => json!([{"name": "web", "containerPort": 80}]),
            2 => json!([{"name": "web", "containerPort": 8080}, {"name": "web", "protocol": "UDP", "containerPort": 81}]),
            _ => json!([{"containerPort": 80}]),
        };
        let object = json!({
            "metadata": {"name": name, "namespace": format!("ns{ns}"), "labels": labels, "uid": name,
                "creationTimestamp": format!("2026-01-0{}T00:00:00Z", i + 1)},
            "spec": {"nodeName": node, "hostNetwork": state == 0, "containers": [{"ports": ports}]},
            "status": {"phase": if state == 1 { "Failed" } else { "Running" },
                "podIPs": [{"ip": format!("10.244.{third_octet}.{address}")}, {"ip": format!("fd00::{address}")}]},
        });
        (ObjectName::new(format!("ns{ns}"), name), object)
    })
}

fn change() -> impl Strategy<Value = Change> {
    let policy_name = (0..2u8, 0..3u8)
        .prop_map(|(ns, i)| ObjectName::new(format!("ns{ns}"), format!("policy{i}")));
    let namespace = labels().prop_map(|l| json!({"metadata": {"labels": l}}));
    // The node's own packets use the first address of its pod range.
    let node = json!({"metadata": {"name": "n3"}, "spec": {"podCIDR": "10.244.3.0/24"},
        "status": {"addresses": [{"type": "Hostname", "address": "n3"}, {"type": "InternalIP", "address": "192.0.2.7"}]}});
    prop_oneof![
        1 => prop::option::weighted(0.8, Just(node)).prop_map(Change::Node),
        4 => (policy_name, prop::option::weighted(0.8, policy())).prop_map(|(n, p)| Change::Policy(n, p)),
        1 => ((0..2u8), prop::option::weighted(0.8, namespace)).prop_map(|(n, o)| Change::Namespace(format!("ns{n}"), o)),
        4 => (pod(), prop::bool::weighted(0.8)).prop_map(|((n, p), exists)| Change::Pod(n, exists.then_some(p))),
    ]
}

fn parse<T: serde::de::DeserializeOwned>(object: Option<&Value>) -> Option<T> {
    object.map(|o| kontiki_json::from_value(o.clone()).expect("a valid object"))
}

/// Applies a change to the plan and to the model.
fn apply(change: Change, plan: &mut PolicyPlan, cluster: &mut Cluster) {
    match change {
        Change::Policy(name, object) => {
            let view = parse(object.as_ref());
            plan.set_policy(&name, view.as_ref());
            cluster.set_policy(name, view);
        }
        Change::Namespace(name, object) => {
            let view: Option<crate::views::NamespaceView> = parse(object.as_ref());
            let labels = view.map(|v| v.metadata.labels);
            plan.set_namespace(&name, labels.as_ref());
            cluster.set_namespace(name, labels);
        }
        Change::Pod(name, object) => {
            let view = parse::<PodView>(object.as_ref()).map(Arc::new);
            // `None`: the kubelet has reported no addresses that are newer than the pod's status.
            plan.set_pod(&name, view.as_ref(), None);
            cluster.set_pod(name, view);
        }
        Change::Node(object) => {
            let view = parse(object.as_ref());
            plan.set_node("n3", view.as_ref());
            cluster.set_node(view);
        }
    }
}

fn packets() -> Vec<Packet> {
    let local = (0..PODS + 1).map(|i| [10, 244, 1, i]);
    let remote = (0..PODS).map(|i| [10, 244, 2, i]);
    let others = [[10, 244, 3, 0], [192, 0, 2, 7], [198, 51, 100, 1]];
    let addresses: Vec<IpAddr> = local
        .chain(remote)
        .chain(others)
        .map(IpAddr::from)
        .chain([GATEWAY])
        .collect();
    let ports = [
        ("tcp", 80),
        ("tcp", 8080),
        ("udp", 81),
        ("sctp", 9),
        ("icmp", 0),
    ];
    let pairs = addresses
        .iter()
        .flat_map(|s| addresses.iter().map(move |d| (*s, *d)));
    // Packets between two remote hosts never pass through this node.
    let range: IpNet = POD_RANGE.parse().expect("a range");
    let is_local = |ip: IpAddr| range.contains(&ip);
    let pairs = pairs.filter(|(s, d)| is_local(*s) || is_local(*d));
    pairs
        .flat_map(|(source, destination)| {
            ports.map(|(protocol, port)| Packet {
                source,
                destination,
                protocol,
                port,
            })
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn the_table_treats_packets_as_the_model_does(batches in vec(vec(change(), 1..8), 1..5), segment_policies in 1..4_usize) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let (mut plan, mut cluster) = (PolicyPlan::new(NODE, IpFamily::V4), Cluster::default());
        plan.chains.segment_policies = segment_policies;
        let (nft, replaced) = (FakeNft::default(), FakeNft::default());
        let options = TableOptions {
            node_pod_cidr: Some(POD_RANGE.parse().expect("a range")),
            bridge: "kontiki0".into(),
            log_dropped: true,
        };
        let run = |nft: &FakeNft, script: String| runtime.block_on(nft.run(&script));
        run(&nft, plan.replacement_script(&options)).expect("a valid script");
        for changes in batches {
            for change in changes {
                apply(change, &mut plan, &mut cluster);
            }
            let difference = plan.take_changes();
            prop_assert!(run(&nft, difference.script()).is_ok(), "{}", difference.script());
            let table = nft.table("ip", TABLE_NAME).expect("it exists");
            for packet in packets() {
                prop_assert_eq!(interpreter::passes(&table, &packet), cluster.allows(&packet), "{:?}\n{:#?}\n{:#?}", packet, cluster, table);
            }
            // Incremental updates leave no garbage: a new process builds the same table.
            run(&replaced, plan.replacement_script(&options)).expect("a valid script");
            prop_assert_eq!(replaced.table("ip", TABLE_NAME).expect("it exists"), table);
            prop_assert!(plan.take_changes().is_empty());
        }
    }
}

#[tokio::test]
async fn the_gateway_of_another_node_is_a_peer_and_masqueraded_clients_are_not() {
    let named = |name| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    for (peer, admits_gateway) in [
        (json!({"namespaceSelector": {}}), true),
        (json!({"namespaceSelector": {}, "podSelector": {}}), true),
        (
            json!({"namespaceSelector": named("gateway.kontiki.dev")}),
            true,
        ),
        (json!({"namespaceSelector": named("kube-system")}), false),
        (
            json!({"namespaceSelector": {}, "podSelector": named("a")}),
            false,
        ),
        (json!({"podSelector": {}}), false),
    ] {
        let mut plan = PolicyPlan::new(NODE, IpFamily::V4);
        // A Node is replaced by one with the same range.
        let node = parse(Some(&json!({"spec": {"podCIDR": "10.244.3.0/24"}})));
        for (name, node) in [("old", &node), ("n3", &node), ("old", &None)] {
            plan.set_node(name, node.as_ref());
        }
        let name = ObjectName::new("ns", "web");
        let pod = json!({"metadata": {"namespace": "ns"}, "spec": {"nodeName": NODE}, "status": {"podIPs": [{"ip": "10.244.1.5"}]}});
        plan.set_pod(&name, parse(Some(&pod)).map(Arc::new).as_ref(), None);
        let policy = json!({"spec": {"ingress": [{"from": [peer]}], "egress": [{"to": [peer]}]}});
        plan.set_policy(&name, parse(Some(&policy)).as_ref());
        let (nft, script) = (
            FakeNft::default(),
            plan.replacement_script(&TableOptions::default()),
        );
        nft.run(&script).await.expect("a valid script");
        let table = nft.table("ip", TABLE_NAME).expect("it exists");
        let passes = |source, destination| {
            let (protocol, port) = ("tcp", 80);
            interpreter::passes(
                &table,
                &Packet {
                    source,
                    destination,
                    protocol,
                    port,
                },
            )
        };
        let [pod, masqueraded] = [[10, 244, 1, 5], [10, 244, 3, 0]].map(IpAddr::from);
        assert_eq!(passes(GATEWAY, pod), admits_gateway, "{peer}");
        assert!(!passes(masqueraded, pod) && !passes(pod, GATEWAY), "{peer}");
    }
}

#[test]
fn a_change_of_one_policy_rewrites_only_its_segment() {
    let mut plan = PolicyPlan::new(NODE, IpFamily::V4);
    let pod = json!({"metadata": {"namespace": "ns"}, "spec": {"nodeName": NODE}, "status": {"podIPs": [{"ip": "10.244.1.1"}]}});
    let pod = parse::<PodView>(Some(&pod)).map(Arc::new);
    plan.set_pod(&ObjectName::new("ns", "web"), pod.as_ref(), None);
    let mut rules_after = |names: std::ops::Range<u32>, port_of: &dyn Fn(u32) -> u32| {
        for n in names {
            let policy = json!({"spec": {"ingress": [{"ports": [{"port": port_of(n), "protocol": "TCP"}]}]}});
            let name = ObjectName::new("ns", format!("p{n}"));
            plan.set_policy(&name, parse(Some(&policy)).as_ref());
        }
        plan.take_changes().script().matches("th dport").count()
    };
    assert_eq!(rules_after(0..1000, &|n| n + 1), 1000);
    assert!((1..200).contains(&rules_after(500..501, &|_| 2000)));
    assert_eq!(rules_after(500..501, &|_| 2000), 0);
    // Their segments would have more rules than a pod may have.
    assert_eq!(rules_after(0..3000, &|n| n % 1500 + 1), 1500);
}

#[test]
fn a_change_of_pod_labels_changes_only_set_elements() {
    let mut plan = PolicyPlan::new(NODE, IpFamily::V4);
    let pod = |labels: Value| {
        let object = json!({"metadata": {"name": "p", "namespace": "ns", "labels": labels}, "spec": {"nodeName": "n2"},
            "status": {"podIPs": [{"ip": "10.244.2.1"}]}});
        parse::<PodView>(Some(&object)).map(Arc::new)
    };
    let local_pod = json!({"metadata": {"name": "own", "namespace": "ns"}, "spec": {"nodeName": NODE}, "status": {"podIPs": [{"ip": "10.244.1.1"}]}});
    let local_pod = parse::<PodView>(Some(&local_pod)).map(Arc::new);
    plan.set_pod(&ObjectName::new("ns", "own"), local_pod.as_ref(), None);
    let policy =
        json!({"spec": {"ingress": [{"from": [{"podSelector": {"matchLabels": {"a": "1"}}}]}]}});
    plan.set_policy(
        &ObjectName::new("ns", "policy"),
        parse(Some(&policy)).as_ref(),
    );
    plan.take_changes();
    let name = ObjectName::new("ns", "p");
    for (labels, deleted, added) in [
        (json!({"a": "1"}), 0, 1),
        (json!({"a": "1", "b": "1"}), 0, 0),
        (json!({}), 1, 0),
    ] {
        plan.set_pod(&name, pod(labels).as_ref(), None);
        let changes = plan.take_changes();
        assert!(changes.changes_only_elements());
        assert_eq!(
            (changes.deleted_elements.len(), changes.added_elements.len()),
            (deleted, added)
        );
    }
}
