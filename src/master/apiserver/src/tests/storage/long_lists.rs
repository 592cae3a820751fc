//! Tests of patches that change one item of a long list.

use crate::tests::requests::{JSON, send};
use crate::tests::*;

#[tokio::test]
async fn a_new_item_among_stored_ones_is_checked_and_named_by_its_index() {
    const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
    let c = start_apiserver().await;
    let addresses = Vec::from_iter((0..100).map(|n| json!({"ip": format!("10.1.0.{n}")})));
    let object = json!({"metadata": {"name": "a"}, "subsets": [{"addresses": addresses}]});
    let created = send(&c, &format!("POST {ENDPOINTS}"), JSON, object).await;
    assert_eq!(created.status, 201);
    let add = async |value: Value| {
        let patch = json!([{"op": "add", "path": "/subsets/0/addresses/60", "value": value}]);
        let line = format!("PATCH {ENDPOINTS}/a?fieldValidation=Strict");
        send(&c, &line, "application/json-patch+json", patch).await
    };
    for (value, want) in [
        (json!({"ip": "10.2.0.1", "x": 1}), "addresses[60].x"),
        (json!({"ip": "x"}), "addresses[60].ip"),
        (json!({"ip": 1}), "cannot unmarshal number"),
    ] {
        let message = add(value).await.json()["message"].to_string();
        assert!(message.contains(want), "{message}");
    }
    let written = add(json!({"ip": "10.2.0.1", "hostname": ""})).await.json();
    let mut want = addresses;
    want.insert(60, json!({"ip": "10.2.0.1"}));
    assert_eq!(written["subsets"][0]["addresses"], Value::from(want));
    c.tasks.stop().await;
}
