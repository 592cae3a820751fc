//! Tests TLS in the proxy: certificate selection by hostname, certificate replacement,
//! passthrough, and client certificates.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::config::{
    HostKey, HttpRoute, ListenerProtocol, TlsCertificate, TlsMode, TlsTermination, VirtualHost,
};
use kontiki_pki::ca::{Ca, CertificateProfile};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::tests::slow_clients::advance_clock_until;
use crate::tests::{
    ProxyUnderTest, backend_with_endpoints, echo_server, refs_to_web_backend, status_code,
};

const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: shop.example.com\r\n\r\n";

struct Certificate {
    pem: TlsCertificate,
    der: CertificateDer<'static>,
}

fn certificate(hostname: &str) -> Certificate {
    let self_signed =
        rcgen::generate_simple_self_signed([hostname.to_owned()]).expect("a certificate");
    Certificate {
        pem: TlsCertificate {
            chain_pem: self_signed.cert.pem(),
            key_pem: self_signed.signing_key.serialize_pem(),
        },
        der: self_signed.cert.der().clone(),
    }
}

fn host(tls: TlsMode) -> VirtualHost {
    let route = HttpRoute {
        backends: refs_to_web_backend(),
        ..HttpRoute::default()
    };
    VirtualHost {
        fallbacks: Vec::new(),
        listener_hostname: None,
        tls: Some(tls),
        routes: vec![route],
    }
}

/// Connects with these certificates as trust roots.
async fn connect(
    port: u16,
    hostname: &str,
    trusted: &[&Certificate],
) -> std::io::Result<TlsStream<TcpStream>> {
    connect_with_alpn(port, hostname, trusted, Vec::new()).await
}

async fn connect_with_alpn(
    port: u16,
    hostname: &str,
    trusted: &[&Certificate],
    protocols: Vec<Vec<u8>>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate.der.clone()).expect("a certificate");
    }
    let provider = kontiki_pki::tls::provider();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions");
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = protocols;
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let name = ServerName::try_from(hostname.to_owned()).expect("a name");
    TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
}

async fn get(stream: &mut TlsStream<TcpStream>) -> String {
    stream.write_all(GET).await.expect("sent");
    let mut response = vec![0; 4096];
    let length = stream.read(&mut response).await.expect("a response");
    String::from_utf8_lossy(&response[..length]).into_owned()
}

#[tokio::test]
async fn a_host_without_a_certificate_is_not_served_by_the_catch_all_host() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Tls);
    let [default, tenant] = ["shop.example.com"; 2].map(certificate);
    for catch_all in [TlsMode::from(tenant.pem), TlsMode::Passthrough(Vec::new())] {
        gateway.update(|config| {
            config.hosts.extend([
                (gateway.host_key("shop.example.com"), VirtualHost::default()),
                (gateway.host_key(""), host(catch_all)),
                (
                    HostKey::of_default_certificate(),
                    host(TlsMode::from(default.pem.clone())),
                ),
            ]);
        });
        let connected = connect(gateway.port, "shop.example.com", &[&default]).await;
        connected.expect("the default certificate");
    }
}

#[tokio::test]
async fn a_new_certificate_serves_new_connections_and_interrupts_none() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Tls);
    let (old, new) = (
        certificate("shop.example.com"),
        certificate("shop.example.com"),
    );
    let serve = |certificate: &Certificate| {
        gateway.update(|config| {
            let tls = TlsMode::from(certificate.pem.clone());
            config
                .hosts
                .insert(gateway.host_key("shop.example.com"), host(tls));
        });
    };
    let echo = echo_server().await.0;
    gateway.update(|config| {
        drop(
            config
                .backends
                .insert("web".into(), backend_with_endpoints(&[echo])),
        );
    });
    serve(&old);
    let mut early = connect(gateway.port, "shop.example.com", &[&old])
        .await
        .expect("the old certificate");
    assert_eq!(status_code(&get(&mut early).await), "200");

    let is_changed = AtomicBool::new(false);
    let load = async {
        for round in 0.. {
            let mut stream = connect(gateway.port, "shop.example.com", &[&old, &new])
                .await
                .expect("the old or the new certificate");
            assert_eq!(status_code(&get(&mut stream).await), "200", "round {round}");
            if is_changed.load(Ordering::SeqCst) && round > 20 {
                return;
            }
        }
    };
    let change = async {
        for _ in 0..10 {
            serve(&old);
            tokio::task::yield_now().await;
            serve(&new);
        }
        is_changed.store(true, Ordering::SeqCst);
    };
    tokio::join!(load, change);
    connect(gateway.port, "shop.example.com", &[&new])
        .await
        .expect("the new certificate");
    assert_eq!(status_code(&get(&mut early).await), "200");
}

#[tokio::test]
async fn the_sni_hostname_selects_termination_passthrough_or_an_alert() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Tls);
    let passthrough_backend = ProxyUnderTest::start(ListenerProtocol::Tls);
    let (shop, inner) = (
        certificate("shop.example.com"),
        certificate("inner.example.com"),
    );
    let echo = echo_server().await.0;
    passthrough_backend.update(|config| {
        config
            .backends
            .insert("web".into(), backend_with_endpoints(&[echo]));
        config.hosts.insert(
            passthrough_backend.host_key("inner.example.com"),
            host(TlsMode::from(inner.pem.clone())),
        );
    });
    let mut broken = shop.pem.clone();
    broken.key_pem = "garbage".into();
    gateway.update(|config| {
        config.backends.insert(
            "web".into(),
            backend_with_endpoints(&[([127, 0, 0, 1], passthrough_backend.port).into()]),
        );
        config.hosts.insert(
            gateway.host_key("shop.example.com"),
            host(TlsMode::from(shop.pem.clone())),
        );
        config.hosts.insert(
            gateway.host_key("broken.example.com"),
            host(TlsMode::from(broken)),
        );
        config.hosts.insert(
            gateway.host_key("inner.example.com"),
            host(TlsMode::Passthrough(refs_to_web_backend())),
        );
    });
    connect(gateway.port, "shop.example.com", &[&shop])
        .await
        .expect("the certificate of the host");
    connect(gateway.port, "inner.example.com", &[&inner])
        .await
        .expect("the certificate of the backend");
    for (hostname, alert) in [
        ("broken.example.com", "InternalError"),
        ("unknown.example.com", "UnexpectedEof"),
    ] {
        let error = connect(gateway.port, hostname, &[&shop])
            .await
            .expect_err("no certificate");
        assert!(
            format!("{error:?}").contains(alert),
            "{hostname}: {error:?}"
        );
    }
}

#[tokio::test]
async fn a_client_that_negotiates_http2_and_stays_silent_is_disconnected() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Tls);
    let certificate = certificate("shop");
    let tls = TlsMode::from(certificate.pem.clone());
    gateway.update(|config| drop(config.hosts.insert(gateway.host_key("shop"), host(tls))));
    let connected =
        connect_with_alpn(gateway.port, "shop", &[&certificate], vec![b"h2".into()]).await;
    let mut stream = connected.expect("connected");
    // The proxy sends its settings after the handshake.
    stream.read_u8().await.expect("the first frame");
    // The proxy closes the connection without a TLS alert.
    let _ = advance_clock_until(stream.read_to_end(&mut Vec::new())).await;
}

#[tokio::test]
async fn a_host_that_verifies_clients_is_reached_only_by_its_own_handshake() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Tls);
    let [shop, blog] = ["shop.example.com", "blog.example.com"].map(certificate);
    let [ca, other_ca] = ["clients", "others"].map(|name| Ca::create(name).expect("a CA"));
    let echo = echo_server().await.0;
    let serve = |client_ca_pem: Option<&str>| {
        gateway.update(|config| {
            config
                .backends
                .insert("web".into(), backend_with_endpoints(&[echo]));
            for (hostname, ca_pem) in [("shop.example.com", client_ca_pem), ("", None)] {
                let mut host = host(TlsMode::Terminate(TlsTermination {
                    certificates: vec![blog.pem.clone(), shop.pem.clone()],
                    client_ca_pem: ca_pem.map(str::to_owned),
                    admits_all_clients: false,
                }));
                host.listener_hostname = Some(hostname.to_owned());
                config.hosts.insert(gateway.host_key(hostname), host);
            }
        });
    };
    serve(None);
    let earlier = connect(gateway.port, "shop.example.com", &[&shop]).await;
    let mut earlier = earlier.expect("the certificate of its name");
    assert_eq!(status_code(&get(&mut earlier).await), "200");
    serve(Some(ca.cert_pem()));
    let of_blog = connect(gateway.port, "blog.example.com", &[&blog]).await;
    for mut stream in [earlier, of_blog.expect("connected")] {
        assert_eq!(status_code(&get(&mut stream).await), "421");
    }
    for (issuer, expected) in [
        (None, "none"),
        (Some(&other_ca), "none"),
        (Some(&ca), "200"),
    ] {
        let profile = CertificateProfile::client("user", "users");
        let identity = issuer.map(|ca| ca.issue(&profile).expect("a certificate"));
        let config = kontiki_pki::tls::client(&shop.pem.chain_pem, identity.as_ref(), &[]);
        let connector = TlsConnector::from(Arc::new(config.expect("usable")));
        let stream = TcpStream::connect(("127.0.0.1", gateway.port)).await;
        let name = ServerName::try_from("shop.example.com").expect("a name");
        let mut response = [0; 64];
        // With TLS 1.3 a client learns of the refusal only when it reads.
        let exchange = async {
            let mut stream = connector.connect(name, stream?).await?;
            stream.write_all(GET).await?;
            stream.read(&mut response).await
        };
        let length = exchange.await.unwrap_or(0);
        assert_eq!(
            status_code(&String::from_utf8_lossy(&response[..length])),
            expected
        );
    }
}

#[tokio::test]
async fn a_terminated_stream_reaches_its_backend_unchanged() {
    let gateway = ProxyUnderTest::start(ListenerProtocol::Tls);
    let (shop, echo) = (certificate("shop.example.com"), echo_server().await.0);
    gateway.update(|config| {
        let tls = TlsTermination {
            certificates: vec![shop.pem.clone()],
            ..TlsTermination::default()
        };
        let host = host(TlsMode::TerminateStream(tls, refs_to_web_backend()));
        config.hosts.insert(gateway.host_key(""), host);
        config
            .backends
            .insert("web".into(), backend_with_endpoints(&[echo]));
    });
    let trusted = [&shop];
    let connected = connect_with_alpn(
        gateway.port,
        "shop.example.com",
        &trusted,
        vec![b"mqtt".into()],
    );
    let response = get(&mut connected.await.expect("any protocol is accepted")).await;
    assert!(
        status_code(&response) == "200" && !response.contains("x-forwarded"),
        "{response}"
    );
}
