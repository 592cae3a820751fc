//! Tests of what the server keeps of an object's encodings.

use kontiki_schema::protobuf;

use crate::tests::requests::{MERGE, create_pod_a, send};
use crate::tests::*;

#[tokio::test]
async fn objects_as_protobuf_follow_their_changes() {
    let c = start_apiserver().await;
    let pods = create_pod_a(&c).await;
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let mut read = async |query: &str| {
        let request = Request::get(format!("{pods}{query}")).header("host", "localhost");
        let request = request
            .header("accept", protobuf::MEDIA_TYPE)
            .body(Full::default());
        let response = sender.send_request(request.expect("a request")).await;
        response.expect("an answer").into_body()
    };
    for value in ["first", "second"] {
        let patch = json!({"metadata": {"labels": {"a": value}}});
        send(&c, &format!("PATCH {pods}/a"), MERGE, patch).await;
        let one = read("/a").await.collect().await.expect("a body").to_bytes();
        let mut pod = protobuf::decode(&one).expect("a pod").object;
        assert_eq!(pod["metadata"]["labels"]["a"], value);

        let events = read("?watch=1&timeoutSeconds=1")
            .await
            .collect()
            .await
            .expect("a body")
            .to_bytes();
        let frame = protobuf::read_watch_frame(&events).expect("a frame");
        assert_eq!(frame.expect("it is complete").object, one);

        let list = read("").await.collect().await.expect("a body").to_bytes();
        let fields = pod.as_object_mut().expect("an object");
        fields.retain(|name, _| name != "apiVersion" && name != "kind");
        assert_eq!(
            protobuf::decode(&list).expect("a list").object["items"],
            json!([pod])
        );
    }
}

#[tokio::test]
async fn a_long_list_has_the_items_of_its_pages_in_each_representation() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let c = start_apiserver().await;
    for n in 0..8 {
        let map = json!({"metadata": {"name": format!("c{n}"), "labels": {"a": "b"}}, "data": {"a": "a".repeat(100_000)}});
        assert_eq!(c.send_as_admin(Method::POST, MAPS, map).await.status, 201);
    }
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let mut read = async |accept: &str, query: &str| -> Value {
        let request = Request::get(format!(
            "{MAPS}?labelSelector=a&includeObject=Object{query}"
        ));
        let request = request.header("host", "localhost").header("accept", accept);
        let response = sender.send_request(request.body(Full::default()).expect("a request"));
        let body = response.await.expect("an answer").into_body().collect();
        let body = body.await.expect("a body").to_bytes();
        match protobuf::is_protobuf(&body) {
            true => protobuf::decode(&body).expect("a list").object,
            false => serde_json::from_slice(&body).expect("a list"),
        }
    };
    let metadata = ";as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    for (accept, field) in [
        (
            "application/json;as=Table;v=v1;g=meta.k8s.io".to_owned(),
            "rows",
        ),
        (format!("application/json{metadata}"), "items"),
        (format!("{}{metadata}", protobuf::MEDIA_TYPE), "items"),
        (protobuf::MEDIA_TYPE.to_owned(), "items"),
    ] {
        let (long, page) = (read(&accept, "").await, read(&accept, "&limit=2").await);
        assert_eq!(long[field].as_array().map(Vec::len), Some(8), "{accept}");
        for same in ["kind", "apiVersion", "columnDefinitions"] {
            assert_eq!(long[same], page[same], "{accept}");
        }
        // The cells have an age.
        let object = |list: &Value| {
            list[field][1]
                .get("object")
                .unwrap_or(&list[field][1])
                .clone()
        };
        assert_eq!(object(&long), object(&page), "{accept}");
        assert_eq!(object(&long)["metadata"]["name"], "c1");
    }
}

#[tokio::test]
async fn json_is_indented_on_request() {
    let c = start_apiserver().await;
    let mut object = configmap("a");
    // The value needs several frames, and is large enough to be compressed.
    object["data"]["x"] = "{\"a\": [1, {}]}\\".repeat(10_000).into();
    c.send_as_admin(Method::POST, CONFIGMAPS, object).await;
    let (found, missing) = (format!("{CONFIGMAPS}/a"), format!("{CONFIGMAPS}/b"));
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    // A `Value` sorts its keys, and the server does not.
    let lines = |text: &str| {
        let lines = text
            .lines()
            .map(|line| line.trim_end_matches(',').to_owned());
        let mut lines: Vec<String> = lines.collect();
        lines.sort();
        lines
    };
    for path in [CONFIGMAPS, &found, &missing, "/apis", "/api/v1/pods"] {
        let request = Request::get(format!("{path}?pretty=true")).header("host", "localhost");
        let request = request.header("accept-encoding", "gzip");
        let request = request.body(Full::default()).expect("a request");
        sender.ready().await.expect("connected");
        let response = sender.send_request(request).await.expect("an answer");
        let body = response.into_body().collect().await.expect("a body");
        let body = body.to_bytes();
        let value: Value = serde_json::from_slice(&body).expect("JSON");
        let text = std::str::from_utf8(&body).expect("text");
        assert!(lines(text) == lines(&format!("{value:#}")), "{path}");
        let path = format!("{path}?pretty=false");
        let compact = c.send_as_admin(Method::GET, &path, Value::Null).await;
        assert!(!compact.body.trim_ascii_end().contains(&b'\n'), "{path}");
        for field in ["data", "items", "message"] {
            assert!(compact.json()[field] == value[field], "{path}: {field}");
        }
    }
    c.tasks.stop().await;
}
