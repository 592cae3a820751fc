//! Tests of what the server keeps of an object's encodings.

use kontiki_schema::protobuf;

use super::requests::{MERGE, create_pod_a, send};
use super::*;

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
