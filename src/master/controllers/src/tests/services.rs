//! Tests of the EndpointSlice and Endpoints controllers against the in-memory `FakeApi`.

use super::fixture;

use crate::ControllersConfig;
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use fixture::start_controllers;

fn pod(name: &str, ip: &str, ready: bool) -> Value {
    let status = if ready { "True" } else { "False" };
    json!({"metadata": {"namespace": "ns", "name": name, "labels": {"app": "x"}},
        "spec": {"nodeName": "n", "containers": [{"ports": [{"name": "web", "containerPort": 8080, "protocol": "TCP"}]}]},
        "status": {"phase": "Running", "podIPs": [{"ip": ip}], "conditions": [{"type": "Ready", "status": status}]}})
}

#[tokio::test]
async fn endpoints_follow_the_pods_of_a_service() {
    let fake = FakeApi::default();
    let tasks = start_controllers(
        &fake,
        &["endpoints", "endpointslice"],
        ControllersConfig::default(),
    );
    let ports = json!([{"port": 80, "targetPort": "web", "protocol": "TCP"}]);
    let spec = json!({"selector": {"app": "x"}, "clusterIP": "10.96.0.1", "ports": ports});
    fake.put(
        known::services(),
        json!({"metadata": {"namespace": "ns", "name": "svc"}, "spec": spec}),
    );
    fake.put(known::pods(), pod("a", "10.1.0.1", true));
    fake.put(known::pods(), pod("b", "10.1.0.2", false));
    let ready = |want: usize| {
        move |slices: &[Value]| {
            let ready = |s: &Value| {
                s["endpoints"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter(|e| e["conditions"]["ready"] == true)
                    .count()
            };
            slices.len() == 1 && slices[0]["ports"][0]["port"] == 8080 && ready(&slices[0]) == want
        }
    };
    fake.wait_for(known::endpointslices(), "one ready endpoint", ready(1))
        .await;
    fake.put(known::pods(), pod("b", "10.1.0.2", true));
    fake.wait_for(known::endpointslices(), "two ready endpoints", ready(2))
        .await;
    let addresses = |want: usize| {
        move |e: &[Value]| {
            e.len() == 1
                && e[0]["subsets"][0]["addresses"]
                    .as_array()
                    .is_some_and(|a| a.len() == want)
        }
    };
    fake.wait_for(known::endpoints(), "two addresses", addresses(2))
        .await;
    fake.remove(known::pods(), "ns", "a");
    fake.wait_for(known::endpoints(), "one address", addresses(1))
        .await;
    let mut slice = fake.objects(known::endpointslices()).remove(0);
    slice["metadata"]["labels"]["kubernetes.io/service-name"] = "other".into();
    fake.put(known::endpointslices(), slice);
    fake.wait_for(known::endpointslices(), "a replacement", |all| {
        let service = |s: &Value| s["metadata"]["labels"]["kubernetes.io/service-name"] == "svc";
        all.iter().any(service)
    })
    .await;
    fake.remove(known::services(), "ns", "svc");
    fake.wait_for(
        known::endpoints(),
        "gone with the service",
        <[Value]>::is_empty,
    )
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn the_endpoints_of_a_large_service_follow_its_pods_and_are_repaired() {
    let fake = FakeApi::default();
    let spec = json!({"selector": {"app": "x"}, "clusterIP": "10.96.0.1", "ports": [{"port": 80}]});
    let metadata = json!({"namespace": "ns", "name": "svc"});
    fake.put(
        known::services(),
        json!({"metadata": metadata, "spec": spec}),
    );
    let put = |n: usize, ready| {
        let pod = pod(&format!("p{n}"), &format!("10.1.0.{n}"), ready);
        fake.put(known::pods(), pod);
    };
    (0..50).for_each(|n| put(n, true));
    let controllers = ["endpoints", "endpointslice"];
    let tasks = start_controllers(&fake, &controllers, ControllersConfig::default());
    let expect = async |ready: usize, others: usize| {
        let count = |list: &Value| list.as_array().map_or(0, Vec::len);
        fake.wait_for(known::endpoints(), "the addresses", |all| {
            let subset = all.first().map(|e| &e["subsets"][0]);
            subset.map(|s| (count(&s["addresses"]), count(&s["notReadyAddresses"])))
                == Some((ready, others))
        })
        .await;
        fake.wait_for(known::endpointslices(), "the endpoints", |all| {
            let all = all.iter().filter_map(|slice| slice["endpoints"].as_array());
            let is_ready = |e: &&Value| e["conditions"]["ready"] == true;
            let (found, not): (Vec<_>, Vec<_>) = all.flatten().partition(is_ready);
            (found.len(), not.len()) == (ready, others)
        })
        .await;
    };
    expect(50, 0).await;
    put(7, false);
    expect(49, 1).await;
    fake.remove(known::pods(), "ns", "p7");
    put(50, true);
    expect(50, 0).await;
    // Another client replaces the addresses.
    let subsets = json!([{"addresses": [{"ip": "10.9.9.9"}]}]);
    fake.put(
        known::endpoints(),
        json!({"metadata": metadata, "subsets": subsets}),
    );
    expect(50, 0).await;
    tasks.stop().await;
}

#[tokio::test]
async fn an_annotation_shows_while_a_service_has_more_pods_than_fit() {
    let fake = FakeApi::default();
    let spec = json!({"selector": {"app": "x"}, "clusterIP": "10.96.0.1", "ports": [{"port": 80}]});
    let service = json!({"metadata": {"namespace": "ns", "name": "svc"}, "spec": spec});
    fake.put(known::services(), service);
    let put = |n: usize| {
        let ip = format!("10.1.{}.{}", n / 250, n % 250);
        fake.put(known::pods(), pod(&format!("p{n}"), &ip, true));
    };
    (0..1000).for_each(put);
    let tasks = start_controllers(&fake, &["endpoints"], ControllersConfig::default());
    let expect = async |annotation: Value| {
        let has_it = |e: &Value| {
            let annotations = &e["metadata"]["annotations"];
            annotations["endpoints.kubernetes.io/over-capacity"] == annotation
                && e["subsets"][0]["addresses"].as_array().map(Vec::len) == Some(1000)
        };
        let what = "the annotation";
        (fake.wait_for(known::endpoints(), what, |all| all.iter().any(has_it))).await;
    };
    expect(Value::Null).await;
    put(1000);
    expect("truncated".into()).await;
    fake.remove(known::pods(), "ns", "p3");
    expect(Value::Null).await;
    tasks.stop().await;
}

#[tokio::test]
async fn topology_hints_follow_the_nodes_and_the_annotation() {
    let fake = FakeApi::default();
    let put_node = |name: &str, cpu: &str| {
        let node = json!({"metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": name}},
            "status": {"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": "True"}]}});
        fake.put(known::nodes(), node);
    };
    let put_service = |mode: &str| {
        let service = json!({"metadata": {"namespace": "ns", "name": "svc", "annotations": {"service.kubernetes.io/topology-mode": mode}},
            "spec": {"selector": {"app": "x"}, "ports": [{"port": 80}], "trafficDistribution": "PreferSameZone"}});
        fake.put(known::services(), service);
    };
    put_node("n", "2");
    put_node("other", "2");
    put_service("Auto");
    fake.put(known::pods(), pod("a", "10.1.0.1", true));
    fake.put(known::pods(), pod("b", "10.1.0.2", true));
    let tasks = start_controllers(&fake, &["endpointslice"], ControllersConfig::default());
    let has_hints = |want: [Option<&'static str>; 2]| {
        move |slices: &[Value]| {
            slices.iter().any(|slice| {
                let mut zones =
                    [0, 1].map(|i| slice["endpoints"][i]["hints"]["forZones"][0]["name"].as_str());
                zones.sort_unstable();
                zones == want
            })
        }
    };
    let has_event =
        |reason: &'static str| move |events: &[Value]| events.iter().any(|e| e["reason"] == reason);
    let (slices, events) = (known::endpointslices(), known::events());
    fake.wait_for(
        slices,
        "serve both zones",
        has_hints([Some("n"), Some("other")]),
    )
    .await;
    fake.wait_for(
        events,
        "report hints",
        has_event("TopologyAwareHintsEnabled"),
    )
    .await;
    put_node("other", "20");
    fake.wait_for(slices, "have no hints", has_hints([None, None]))
        .await;
    fake.wait_for(
        events,
        "report the overload",
        has_event("TopologyAwareHintsDisabled"),
    )
    .await;
    put_service("Disabled");
    fake.wait_for(
        slices,
        "follow trafficDistribution",
        has_hints([Some("n"), Some("n")]),
    )
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn endpoints_get_the_zone_of_a_node_that_registers_again() {
    let fake = FakeApi::default();
    let service = json!({"metadata": {"namespace": "ns", "name": "svc"}, "spec": {"selector": {"app": "x"}, "ports": [{"port": 80}]}});
    fake.put(known::services(), service);
    fake.put(known::pods(), pod("a", "10.1.0.1", true));
    let tasks = start_controllers(&fake, &["endpointslice"], ControllersConfig::default());
    for zone in ["a", "b"] {
        let node =
            json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": zone}}});
        fake.put(known::nodes(), node);
        let is_in_zone =
            move |slices: &[Value]| slices.iter().any(|s| s["endpoints"][0]["zone"] == zone);
        fake.wait_for(known::endpointslices(), "the node's zone", is_in_zone)
            .await;
        fake.remove(known::nodes(), "", "n");
    }
    tasks.stop().await;
}
