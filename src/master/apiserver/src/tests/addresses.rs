//! Tests the allocation of cluster IPs with ServiceCIDRs and IPAddress objects, against an API
//! server with an in-memory store.

use std::sync::Arc;

use http::Method;
use kontiki_json::{Value, json};
use kontiki_raft::{Op, Store, Txn};

use super::{TestApiServer, start_apiserver, start_configured};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const IP_ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";
const SERVICE_CIDRS: &str = "/apis/networking.k8s.io/v1/servicecidrs";

/// Starts a server whose services get addresses and node ports of these ranges.
pub(super) async fn start_with_ranges(
    store: Arc<dyn Store>,
    ranges: (&str, (u16, u16)),
) -> TestApiServer {
    let (service_cidr, node_ports) = ranges;
    start_configured(store, |config| {
        config.service_cidr = service_cidr.parse().expect("a range");
        config.node_ports = node_ports;
    })
    .await
}

fn service(name: &str, ip: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}})
}

#[tokio::test]
async fn an_ipaddress_reserves_its_address_and_servicecidrs_extend_the_range() {
    let c = start_apiserver().await;
    let gateway = json!({"group": "example.com", "resource": "gateways", "name": "g"});
    let reserved = json!({"metadata": {"name": "10.96.7.7"}, "spec": {"parentRef": gateway}});
    let created = c
        .send_as_admin(Method::POST, IP_ADDRESSES, reserved.clone())
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let refused = c
        .send_as_admin(Method::POST, SERVICES, service("a", "10.96.7.7"))
        .await;
    assert_eq!(refused.status, 422);
    let message = refused.json()["message"].to_string();
    assert!(
        message.contains("provided IP is already allocated"),
        "{message}"
    );

    let path = format!("{IP_ADDRESSES}/10.96.7.7");
    assert_eq!(
        c.send_as_admin(Method::DELETE, &path, Value::Null)
            .await
            .status,
        200
    );
    let created = c
        .send_as_admin(Method::POST, SERVICES, service("a", "10.96.7.7"))
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let refused = c.send_as_admin(Method::POST, IP_ADDRESSES, reserved).await;
    assert_eq!(refused.status, 409, "a Service has the address");

    let outside = service("b", "203.0.113.10");
    let refused = c
        .send_as_admin(Method::POST, SERVICES, outside.clone())
        .await;
    assert_eq!(refused.status, 422);
    let range = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["203.0.113.0/24"]}});
    assert_eq!(
        c.send_as_admin(Method::POST, SERVICE_CIDRS, range)
            .await
            .status,
        201
    );
    let created = c.send_as_admin(Method::POST, SERVICES, outside).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_service_keeps_its_address_when_the_ipaddress_is_deleted() {
    let c = start_apiserver().await;
    let created = c.send_as_admin(Method::POST, SERVICES, service("a", "10.96.7.7"));
    assert_eq!(created.await.status, 201);
    // An IPAddress with the label that the controller sets.
    let managed_by = json!({"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"});
    let parent = json!({"resource": "services", "namespace": "default", "name": "a"});
    let mut address = json!({"metadata": {"name": "10.96.7.7", "labels": managed_by}, "spec": {"parentRef": parent}});
    let created = c
        .send_as_admin(Method::POST, IP_ADDRESSES, address.clone())
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);

    address["metadata"]["labels"] = json!({});
    let path = format!("{IP_ADDRESSES}/10.96.7.7");
    let changed = c.send_as_admin(Method::PUT, &path, address.clone()).await;
    assert_eq!(changed.status, 200, "{:?}", changed.body);
    assert_eq!(
        c.send_as_admin(Method::DELETE, &path, Value::Null)
            .await
            .status,
        200
    );
    let refused = c
        .send_as_admin(Method::POST, IP_ADDRESSES, address.clone())
        .await;
    assert_eq!(refused.status, 409, "the Service still has the address");

    // The next update of the Service restores a lost store key that reserves the address.
    let key = "/claims/core/services/ip/10.96.7.7".into();
    let lost = Txn {
        ops: vec![Op::Delete { key }],
        ..Txn::default()
    };
    c.store.txn(lost).await.expect("deleted");
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    let path = format!("{SERVICES}/a");
    assert_eq!(
        c.send_as_admin(Method::PATCH, &path, labels).await.status,
        200
    );
    let refused = c.send_as_admin(Method::POST, IP_ADDRESSES, address).await;
    assert_eq!(refused.status, 409, "the Service has the address again");
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_server_starts_although_another_service_has_the_address_of_the_api() {
    let c = start_apiserver().await;
    let path = format!("{SERVICES}/kubernetes");
    assert_eq!(
        c.send_as_admin(Method::DELETE, &path, Value::Null)
            .await
            .status,
        200
    );
    let created = c.send_as_admin(Method::POST, SERVICES, service("a", "10.96.0.1"));
    assert_eq!(created.await.status, 201);
    let other = start_with_ranges(c.store.clone(), ("10.96.0.0/16", (30000, 32767))).await;
    other.tasks.stop().await;
    c.tasks.stop().await;
}
