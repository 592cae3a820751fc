//! Requests through a proxy on the loopback interface. The names of the servers are never resolved.

use std::sync::Arc;

use http::Request;
use http_body_util::BodyExt;
use kontiki_base::error_chain;
use kontiki_pki::{Ca, CertificateProfile, tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::proxies::Proxies;
use crate::{Connector, ExternalClient};

/// The header for `user:p@ss`, in lower case.
const LOGIN: &str = "proxy-authorization: basic dxnlcjpwqhnz";

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a request").into());
    }
    head.to_lowercase()
}

async fn respond(stream: &mut (impl AsyncWrite + Unpin), status: u16, body: &str) {
    let length = body.len();
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await.expect("sent");
    stream.flush().await.expect("sent");
}

/// Serves one request as the proxy and as the server behind it. The body has the heads of both.
async fn serve(listener: TcpListener, server: TlsAcceptor) {
    let (mut stream, _) = listener.accept().await.expect("a connection");
    let head = read_head(&mut stream).await;
    if !head.starts_with("connect ") {
        return respond(&mut stream, 200, &head).await;
    }
    if !head.contains(LOGIN) {
        return respond(&mut stream, 407, "").await;
    }
    respond(&mut stream, 200, "").await;
    if let Ok(mut stream) = server.accept(stream).await {
        let inner = read_head(&mut stream).await;
        respond(&mut stream, 200, &(head + &inner)).await;
    }
}

/// `PROXY` in the URL stands for the address of the proxy.
async fn get(url: &str, login: &str) -> Result<String, String> {
    let ca = Ca::create("test").expect("a CA");
    let profile = CertificateProfile::server("s3", &["s3.example.test".to_owned()], &[]);
    let identity = ca.issue(&profile).expect("a certificate");
    let server = tls::server(&identity, ca.cert_pem(), &[]).expect("valid");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let proxies = Proxies::from_variables(|name| {
        let is_proxy = name.starts_with("HTTP");
        is_proxy.then(|| format!("http://{login}@{address}"))
    });
    let trust = Arc::new(tls::client(ca.cert_pem(), None, &[]).expect("valid"));
    let client = ExternalClient::with_connector(Connector::new(Some(trust), proxies));
    let request = Request::get(url.replace("PROXY", &address)).body(String::new());
    let response = client.send(request.expect("a request"));
    let ((), response) = tokio::join!(serve(listener, Arc::new(server).into()), response);
    let body = response.map_err(|e| error_chain(&e))?.into_body().collect();
    let body = body.await.expect("a body").to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn https_goes_through_a_tunnel_and_only_the_proxy_gets_its_login() {
    let heads = get("https://s3.example.test/a?b", "user:p%40ss").await;
    let heads = heads.expect("a response");
    let (proxy, server) = heads.split_once("\r\n\r\n").expect("two requests");
    assert!(proxy.starts_with("connect s3.example.test:443 "), "{proxy}");
    assert!(server.starts_with("get /a?b "), "{server}");
    assert!(!server.contains("proxy-authorization"), "{server}");
}

#[tokio::test]
async fn the_server_behind_a_tunnel_is_verified() {
    let response = get("https://other.example.test/", "user:p%40ss").await;
    let error = response.expect_err("another name");
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn a_refusal_names_the_proxy_without_its_login() {
    let response = get("https://s3.example.test/", "user:secret").await;
    let error = response.expect_err("a wrong password");
    assert!(error.contains("through the proxy 127.0.0.1:"), "{error}");
    assert!(error.ends_with("proxy authorization required"), "{error}");
    assert!(!error.contains("secret"), "{error}");
}

#[tokio::test]
async fn the_proxy_forwards_plain_requests() {
    let head = get("http://s3.example.test/a", "user:p%40ss").await;
    let head = head.expect("a response");
    assert!(head.starts_with("get http://s3.example.test/a "), "{head}");
    assert!(head.contains(LOGIN), "{head}");
}

#[tokio::test]
async fn a_server_on_this_machine_is_reached_directly() {
    let head = get("http://PROXY/a", "user:p%40ss").await;
    let head = head.expect("a response");
    assert!(head.starts_with("get /a "), "{head}");
    assert!(!head.contains(LOGIN), "{head}");
}

/// A client without a proxy, and a server with its URL.
async fn client_and_server() -> (ExternalClient<String>, TcpListener, http::Uri) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/old", listener.local_addr().expect("an address"));
    let client = ExternalClient::with_connector(Connector::new(None, Proxies::default()));
    (client, listener, url.parse().expect("a URL"))
}

async fn answer(listener: &TcpListener, response: &str) -> (String, tokio::net::TcpStream) {
    let (mut stream, _) = listener.accept().await.expect("a connection");
    let head = read_head(&mut stream).await;
    stream.write_all(response.as_bytes()).await.expect("sent");
    (head, stream)
}

#[tokio::test]
async fn a_redirect_is_followed_only_to_an_allowed_url() {
    const MOVED: &str = "HTTP/1.0 301 X\r\nlocation: /new\r\ncontent-length: 0\r\n\r\n";
    let (client, listener, url) = client_and_server().await;
    let server = async {
        answer(&listener, MOVED).await;
        answer(&listener, "HTTP/1.0 204 X\r\n\r\n").await.0
    };
    let (head, response) = tokio::join!(server, client.get(url.clone(), |_| true));
    assert!(head.starts_with("get /new "), "{head}");
    assert_eq!(response.expect("a response").status(), 204);
    let response = client.get(url, |url| url.path() == "/old");
    let (_, response) = tokio::join!(answer(&listener, MOVED), response);
    let error = response.expect_err("it is not followed").to_string();
    assert!(error.ends_with("is not allowed"), "{error}");
}

#[tokio::test]
async fn a_body_fails_when_the_server_is_silent_and_not_when_the_reader_is_slow() {
    let (client, listener, url) = client_and_server().await;
    let head = "HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\n";
    let ((_, mut stream), response) =
        tokio::join!(answer(&listener, head), client.get(url, |_| true));
    let mut body = response.expect("a response").into_body();
    tokio::time::pause();
    tokio::time::advance(crate::stall::SILENCE_MAX * 100).await;
    tokio::time::resume();
    stream.write_all(b"a").await.expect("sent");
    assert!(matches!(body.frame().await, Some(Ok(_))));
    tokio::time::pause();
    let error = body.frame().await.expect("no end").expect_err("silence");
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
}
