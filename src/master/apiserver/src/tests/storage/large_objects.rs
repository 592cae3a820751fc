//! Tests of objects whose bodies are read from the store. The server has room for only a few.

use futures::StreamExt;
use kontiki_api::catalogue::known;
use kontiki_cost::ProcessMemory;
use kontiki_reconcile::{ListParams, WatchEvent, WatchParams};
use kontiki_schema::protobuf;

use crate::tests::custom_resources::{WIDGETS, define_widgets, widget};
use crate::tests::*;

const OBJECTS: usize = 12;
const BYTES: usize = 200_000;

/// A server that keeps 1 MiB of large objects, and 512 KiB of copies.
async fn start(store: Arc<dyn Store>) -> (TestApiServer, Arc<ProcessMemory>) {
    let memory = Arc::new(ProcessMemory::measured_by(16 << 20, || 0));
    let server = start_configured(store, |config| config.memory = memory.clone()).await;
    (server, memory)
}

fn text(n: usize, version: char) -> String {
    format!("{n}{}", version.to_string().repeat(BYTES))
}

async fn read(c: &TestApiServer, path: &str) -> Value {
    let response = c.send_as_admin(Method::GET, path, Value::Null).await;
    assert_eq!(response.status, 200, "{path}: {}", response.json());
    response.json()
}

/// Creates ConfigMaps, and returns them as they were answered.
async fn create_all(c: &TestApiServer) -> Vec<Value> {
    let mut all = Vec::new();
    for n in 0..OBJECTS {
        let mut map = configmap(&format!("m{n:02}"));
        map["data"]["x"] = text(n, 'a').into();
        all.push(c.send_as_admin(Method::POST, CONFIGMAPS, map).await.json());
    }
    all
}

async fn change(c: &TestApiServer, n: usize, version: char) -> Value {
    let (path, patch) = (
        format!("{CONFIGMAPS}/m{n:02}"),
        json!({"data": {"x": text(n, version)}}),
    );
    c.send_as_admin(Method::PATCH, &path, patch).await.json()
}

/// The version and the data of objects, which all representations have.
fn contents<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Vec<(Value, Value)> {
    let content = |object: &Value| {
        (
            object["metadata"]["resourceVersion"].clone(),
            object["data"].clone(),
        )
    };
    objects.into_iter().map(content).collect()
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().expect("a list")
}

#[tokio::test]
async fn they_are_served_whole_from_little_memory_also_after_a_restart() {
    let store = Arc::new(kontiki_raft::memory());
    let (first, memory) = start(store.clone()).await;
    let created = create_all(&first).await;
    assert!((1..=memory.bodies.limit()).contains(&memory.bodies.used()));
    assert!(memory.events.used() < (OBJECTS * BYTES / 4) as u64);
    store.compact(store.applied_revision()).await.unwrap();
    let (second, _) = start(store).await;
    for c in [&first, &second] {
        assert!(read(c, &format!("{CONFIGMAPS}/m00")).await == created[0]);
        let path = format!("{CONFIGMAPS}?labelSelector=a");
        assert!(contents(items(&read(c, &path).await)) == contents(&created));
        let request = Request::get(path).header("host", "localhost");
        let request = request.header("accept", protobuf::MEDIA_TYPE);
        let mut sender = c.connect(Some(&c.admin_identity())).await;
        let response = sender.send_request(request.body(Full::default()).unwrap());
        let body = response.await.unwrap().into_body().collect().await.unwrap();
        let list = protobuf::decode(&body.to_bytes()).unwrap().object;
        assert!(contents(items(&list)) == contents(&created));
    }
    first
        .send_as_admin(Method::DELETE, CONFIGMAPS, Value::Null)
        .await;
    assert!(items(&read(&second, CONFIGMAPS).await).is_empty());
}

#[tokio::test]
async fn pages_and_watches_show_them_as_they_were() {
    let (c, _) = start(Arc::new(kontiki_raft::memory())).await;
    let created = create_all(&c).await;
    let mut page = read(&c, &format!("{CONFIGMAPS}?limit=5")).await;
    let revision = page["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .to_owned();
    let mut changed = Vec::new();
    for version in ['b', 'c'] {
        for n in 0..OBJECTS {
            changed.push(change(&c, n, version).await);
        }
    }
    c.send_as_admin(Method::DELETE, CONFIGMAPS, Value::Null)
        .await;
    let mut listed = contents(items(&page));
    while let Some(token) = page["metadata"]["continue"].as_str() {
        assert_eq!(
            page["metadata"]["remainingItemCount"],
            OBJECTS - listed.len()
        );
        page = read(&c, &format!("{CONFIGMAPS}?limit=5&continue={token}")).await;
        listed.extend(contents(items(&page)));
    }
    assert!(listed == contents(&created));

    let path = format!("{CONFIGMAPS}?watch=1&timeoutSeconds=1&resourceVersion={revision}");
    let events = c.send_as_admin(Method::GET, &path, Value::Null).await.body;
    let events = serde_json::Deserializer::from_slice(&events).into_iter::<Value>();
    let events = Vec::from_iter(events.map(Result::unwrap));
    let (modified, deleted) = events.split_at(changed.len());
    assert!(modified.iter().map(|event| &event["object"]).eq(&changed));
    assert_eq!(deleted.len(), OBJECTS);
    for (event, last) in deleted.iter().zip(&changed[OBJECTS..]) {
        assert!(event["type"] == "DELETED" && event["object"]["data"] == last["data"]);
        assert!(
            event["object"]["metadata"]["resourceVersion"] != last["metadata"]["resourceVersion"]
        );
    }
}

#[tokio::test]
async fn a_watch_behind_the_compaction_expires_unless_it_reads_only_owners() {
    let (c, _) = start(Arc::new(kontiki_raft::memory())).await;
    let watch = async |is_ownership_only| {
        let params = WatchParams {
            namespace: "default".into(),
            resource_version: c.store.applied_revision().to_string(),
            is_ownership_only,
            ..WatchParams::default()
        };
        c.server
            .in_process
            .watch(known::configmaps(), params)
            .await
            .unwrap()
    };
    let (mut whole, mut owners) = (watch(false).await, watch(true).await);
    let created = create_all(&c).await;
    for n in 0..OBJECTS {
        change(&c, n, 'b').await;
    }
    c.store.compact(c.store.applied_revision()).await.unwrap();
    // What is still in memory is delivered, and nothing after the first gap.
    let error = loop {
        match whole.next().await.expect("it ends with an error") {
            WatchEvent::Error(error) => break error,
            event => assert!(matches!(event, WatchEvent::Added(_))),
        }
    };
    assert_eq!(error.code(), 410);
    assert!(whole.next().await.is_none());
    let Some(WatchEvent::Added(first)) = owners.next().await else {
        panic!("no event");
    };
    let first: Value = serde_json::from_slice(&first).unwrap();
    for field in ["name", "uid", "resourceVersion"] {
        assert_eq!(first["metadata"][field], created[0]["metadata"][field]);
    }
    assert_eq!(first.get("data"), None);
}

#[tokio::test]
async fn a_page_of_them_ends_before_its_limit() {
    let c = start_apiserver().await;
    for n in 0..20 {
        let map =
            json!({"metadata": {"name": format!("m{n:02}")}, "data": {"x": "x".repeat(1_000_000)}});
        c.send_as_admin(Method::POST, CONFIGMAPS, map).await;
    }
    let mut params = ListParams {
        namespace: "default".into(),
        limit: 500,
        ..ListParams::default()
    };
    let list = async |params| {
        c.server
            .in_process
            .list(known::configmaps(), params)
            .await
            .unwrap()
    };
    let first = list(params.clone()).await;
    params.continue_token = first.continue_token;
    let second = list(params).await;
    assert_eq!((first.items.len(), second.items.len()), (17, 3));
    assert_eq!(second.continue_token, "");
}

#[tokio::test]
async fn custom_resources_are_converted_again_instead_of_being_kept() {
    let (c, memory) = start(Arc::new(kontiki_raft::memory())).await;
    define_widgets(&c).await;
    for n in 0..OBJECTS {
        let mut object = widget(&format!("w{n:02}"), json!({}));
        object["metadata"]["annotations"] = json!({"a": text(n, 'a')});
        assert_eq!(
            c.send_as_admin(Method::POST, WIDGETS, object).await.status,
            201
        );
    }
    let mut expected = items(&read(&c, WIDGETS).await).to_vec();
    expected
        .iter_mut()
        .for_each(|object| object["apiVersion"] = "example.com/v2".into());
    for _ in 0..2 {
        let list = read(&c, &WIDGETS.replace("/v1/", "/v2/")).await;
        assert!(items(&list) == expected && expected.len() == OBJECTS);
    }
    assert!(memory.copies.used() < BYTES as u64);
}
