//! Tests logs over WebSocket and the pod proxy, against an API server with an in-memory store and
//! fake kubelets and pods on the loopback interface.

use std::sync::Arc;

use futures::StreamExt;
use http::Method;
use http::header::{LOCATION, SEC_WEBSOCKET_PROTOCOL};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_pki::{Ca, CertificateProfile};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::tunnels::start_web_server;
use super::{CONFIGMAPS, DEADLINE, TestApiServer, start_apiserver};

/// Starts a kubelet that answers every request with a log of two lines, and returns its port.
async fn start_fake_kubelet(c: &TestApiServer, tasks: &Tasks) -> u16 {
    start_fake_kubelet_of(c.pki.ca(), c, tasks).await
}

async fn start_fake_kubelet_of(ca: &Ca, c: &TestApiServer, tasks: &Tasks) -> u16 {
    let localhost = "127.0.0.1".parse().expect("an address");
    let profile = CertificateProfile::server("system:node:n1", &["n1".into()], &[localhost]);
    let identity = ca.issue(&profile).expect("a certificate");
    let tls = kontiki_pki::tls::server(&identity, c.pki.ca().cert_pem(), &["http/1.1"]);
    let acceptor = TlsAcceptor::from(Arc::new(tls.expect("a configuration")));
    let listener = TcpListener::bind((localhost, 0)).await;
    let listener = listener.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    tasks.spawn_transient("kubelet", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else {
                continue;
            };
            let mut request = [0; 4096];
            let n = stream.read(&mut request).await.expect("a request");
            let request = String::from_utf8_lossy(&request[..n]).to_lowercase();
            assert!(request.starts_with("get /containerlogs/default/web/web"));
            assert!(!request.contains("websocket"), "{request}");
            let response = "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\none\ntwo\n";
            stream.write_all(response.as_bytes()).await.expect("sent");
            stream.shutdown().await.expect("closed");
        }
    });
    port
}

/// The subprotocol that the server has selected, and the messages of a log.
async fn log_over_websocket(c: &TestApiServer, protocol: &str) -> (Option<String>, Vec<Message>) {
    over_websocket(c, "pods/web/log?follow=true", protocol, "*/*").await
}

/// As [`log_over_websocket`], for a path in the namespace `default`.
async fn over_websocket(
    c: &TestApiServer,
    path: &str,
    protocol: &str,
    accept: &str,
) -> (Option<String>, Vec<Message>) {
    let admin = c.admin_identity();
    let ca = c.pki.ca().cert_pem();
    let tls = kontiki_pki::tls::client(ca, Some(&admin), &["http/1.1"]).expect("a configuration");
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    let connector = TlsConnector::from(Arc::new(tls));
    let stream = connector
        .connect(name, c.connect_tcp().await)
        .await
        .expect("TLS");
    let url = format!("wss://127.0.0.1/api/v1/namespaces/default/{path}");
    let mut request = url.into_client_request().expect("a request");
    request
        .headers_mut()
        .insert("accept", accept.parse().expect("a header"));
    if !protocol.is_empty() {
        let value = protocol.parse().expect("a header");
        request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, value);
    }
    let (socket, response) = tokio_tungstenite::client_async(request, stream)
        .await
        .expect("a WebSocket");
    let chosen = response.headers().get(SEC_WEBSOCKET_PROTOCOL);
    let chosen = chosen.map(|p| p.to_str().expect("text").to_owned());
    let messages = socket.map(|m| m.expect("a message"));
    let messages = messages.take_while(|m| std::future::ready(!m.is_close()));
    let all = tokio::time::timeout(DEADLINE, messages.collect()).await;
    (chosen, all.expect("the log ends"))
}

#[tokio::test]
async fn a_watch_over_websocket_has_one_message_for_each_event() {
    let c = start_apiserver().await;
    for name in ["a", "b"] {
        let object = json!({"metadata": {"name": name}, "data": {"lines": "1\n2"}});
        c.send_as_admin(Method::POST, CONFIGMAPS, object).await;
    }
    let path = "configmaps?watch=1&timeoutSeconds=1";
    let offered = "base64url.bearer.authorization.k8s.io.c2VjcmV0, base64.binary.k8s.io";
    let (chosen, messages) = over_websocket(&c, path, offered, "*/*").await;
    assert_eq!(chosen.as_deref(), Some("base64.binary.k8s.io"));
    let name = |message: &Message| {
        assert!(message.is_text());
        let event: Value = message.to_string().parse().expect("one event");
        event["object"]["metadata"]["name"].clone()
    };
    assert_eq!(Vec::from_iter(messages.iter().map(name)), ["a", "b"]);

    let (_, messages) = over_websocket(&c, path, "", kontiki_schema::protobuf::MEDIA_TYPE).await;
    assert_eq!(messages.len(), 2);
    for message in messages {
        // The first field of a `WatchEvent` is its type.
        assert!(message.is_binary() && message.into_data().starts_with(b"\n\x05ADDED"));
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn logs_are_streamed_over_websocket() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let port = start_fake_kubelet(&c, &tasks).await;
    c.create_node_and_pod(port).await;
    for protocol in ["", "binary.k8s.io"] {
        let (chosen, messages) = log_over_websocket(&c, protocol).await;
        assert_eq!(chosen.unwrap_or_default(), protocol);
        assert_eq!(
            messages[0],
            Message::binary(""),
            "an empty message marks the start of the stream"
        );
        let log: Vec<u8> = messages.into_iter().flat_map(Message::into_data).collect();
        assert_eq!(log, b"one\ntwo\n");
    }
    let (chosen, messages) = log_over_websocket(&c, "x, base64.binary.k8s.io").await;
    assert_eq!(chosen.as_deref(), Some("base64.binary.k8s.io"));
    assert_eq!(messages[1], Message::text("b25lCnR3bwo="));
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_former_kubelet_is_verified_as_the_label_of_its_node_says() {
    const NODE: &str = "/api/v1/nodes/n1";
    for (is_of_cluster, expected) in [(true, [500, 200, 200]), (false, [500, 500, 200])] {
        let (c, tasks) = (start_apiserver().await, Tasks::default());
        // The test's server has the first as its `cluster_ca_pem`.
        let ca = match is_of_cluster {
            true => c.pki.ca().front_proxy_ca(),
            false => Ca::create("self-signed"),
        };
        let port = start_fake_kubelet_of(&ca.expect("a CA"), &c, &tasks).await;
        c.create_node_and_pod(port).await;
        for (label, expected) in ["", "cluster", "none"].into_iter().zip(expected) {
            let mut node = c.send_as_admin(Method::GET, NODE, Value::Null).await.json();
            node["metadata"]["labels"] = json!({crate::FormerKubeletCa::LABEL: label});
            assert_eq!(c.send_as_admin(Method::PUT, NODE, node).await.status, 200);
            let log = "/api/v1/namespaces/default/pods/web/log";
            let response = c.send_as_admin(Method::GET, log, Value::Null).await;
            assert_eq!(response.status, expected, "{label}");
        }
        c.tasks.stop().await;
    }
}

#[tokio::test]
async fn links_of_proxied_pages_are_rewritten() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let page = concat!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: 21\r\n",
        "connection: close\r\n\r\n<a href=\"/next\">x</a>"
    );
    let port = start_web_server(&tasks, page).await;
    // The kubelet's port is 0, because this test does not call the kubelet.
    c.create_node_and_pod(0).await;
    c.open_tunnel(&tasks).await;
    let proxy = format!("/api/v1/namespaces/default/pods/web:{port}/proxy");
    let redirect = c
        .send_as_admin(Method::GET, &format!("{proxy}?a=b"), Value::Null)
        .await;
    assert_eq!(redirect.status, 301);
    assert_eq!(redirect.headers[LOCATION], format!("{proxy}/?a=b"));
    let response = c
        .send_as_admin(Method::GET, &format!("{proxy}/"), Value::Null)
        .await;
    let text = String::from_utf8_lossy(&response.body);
    assert_eq!(text, format!("<a href=\"{proxy}/next\">x</a>"));
    // Nothing listens on the port yet: clients try again.
    let early = "/api/v1/namespaces/default/pods/web:1/proxy/";
    let early = c.send_as_admin(Method::GET, early, Value::Null).await;
    assert_eq!(early.status, 503, "{:?}", early.body);
    let why = early.json()["message"].to_string();
    assert!(
        why.contains("error trying to reach service: dial tcp"),
        "{why}"
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn pages_and_logs_of_pods_do_not_share_the_origin_of_the_dashboard() {
    let (c, tasks) = (start_apiserver().await, Tasks::default());
    let page = concat!(
        "HTTP/1.1 200 OK\r\ncontent-security-policy: sandbox allow-same-origin\r\n",
        "service-worker-allowed: /\r\ncontent-length: 1\r\nconnection: close\r\n\r\nx"
    );
    let port = start_web_server(&tasks, page).await;
    c.create_node_and_pod(start_fake_kubelet(&c, &tasks).await)
        .await;
    let check = async |path: &str| {
        let path = format!("/api/v1/namespaces/default/pods/{path}");
        let response = c.send_as_admin(Method::GET, &path, Value::Null).await;
        assert_eq!(response.status, 200, "{path}");
        let policies = response.headers.get_all("content-security-policy");
        let mut policies = policies.iter().filter_map(|policy| policy.to_str().ok());
        assert!(policies.any(|p| p.starts_with("sandbox") && !p.contains("same-origin")));
        assert!(!response.headers.contains_key("service-worker-allowed"));
    };
    check("web/log").await;
    c.open_tunnel(&tasks).await;
    check(&format!("web:{port}/proxy/")).await;
    c.tasks.stop().await;
}
