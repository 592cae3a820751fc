//! Tests of the machine API over loopback, with certificates of a real CA.

use futures::TryStreamExt;
use kontiki_pki::{Ca, CertificateProfile, Lifetime};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

#[derive(Default)]
struct FakeMachine(Mutex<Vec<MachineAction>>);

#[async_trait]
impl MachineControl for FakeMachine {
    fn status(&self) -> MachineStatus {
        MachineStatus {
            name: "raft-1".into(),
            error: Some("the token has expired".into()),
            ..MachineStatus::default()
        }
    }

    fn config(&self) -> String {
        "role: worker".into()
    }

    fn apply_config(&self, config: &str, dry_run: bool) -> Result<String, String> {
        if config.is_empty() {
            return Err("the config is empty".into());
        }
        Ok(format!("{config} {dry_run}"))
    }

    fn bootstrap(&self, init: InitConfig) -> Result<(), String> {
        let token = init.worker_token.map(|t| t.expose().to_owned());
        Err(format!("{token:?} is no token"))
    }

    fn start_action(&self, action: MachineAction) {
        self.0.lock().push(action);
    }
}

#[test]
fn a_cluster_is_bootstrapped_without_a_token_for_further_masters() {
    let init = InitConfig {
        ca: Some(KeyPair {
            certificate: "CERT".into(),
            key: "KEY".into(),
        }),
        master_token: None,
        worker_token: Some("worker.0123456789abcdef".into()),
    };
    let request =
        |init: &InitConfig, version| client::bootstrap_request(init, version).expect("a request");
    for init in [&init, &InitConfig::default()] {
        assert_eq!(InitConfig::from(request(init, "0.3.0")), *init);
    }
    let old = request(&init, "0.2.0");
    assert!(kontiki_pki::BootstrapToken::parse(&old.master_token).is_some());
    assert_eq!(old.worker_token, "worker.0123456789abcdef");
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_administrators_have_access() {
    let (ca, other) = ["a", "b"]
        .map(|name| Ca::create(name).expect("made"))
        .into();
    let issue = |ca: &Ca, profile| ca.issue(&profile).expect("issued");
    let (machine, tasks) = (Arc::new(FakeMachine::default()), Tasks::default());
    let server_keys = issue(&ca, CertificateProfile::machine_api(Lifetime::Year));
    let served = serve(&server_keys, ca.cert_pem(), machine.clone(), &tasks).await;
    let address = format!("[::1]:{}", served.expect("served").port());
    let connect = async |issuer: &Ca, group: &str| {
        let identity = issue(issuer, CertificateProfile::client("me", group));
        MachineClient::connect(&address, ca.cert_pem(), &identity).await
    };

    let identity = issue(&ca, CertificateProfile::client("me", ADMIN_GROUP));
    let as_master = MachineClient::connect_to_master(&address, ca.cert_pem(), &identity).await;
    let refused = as_master
        .expect_err("it has a worker's certificate")
        .to_string();
    assert!(refused.contains("no certificate of a master"), "{refused}");

    let mut admin = connect(&ca, ADMIN_GROUP).await.expect("connected");
    let status = admin.status().await.expect("answered");
    assert_eq!(
        (&*status.name, &*status.error),
        ("raft-1", "the token has expired")
    );
    assert!(status.memory_bytes > status.memory_available_bytes);
    assert_eq!(admin.config().await.expect("answered"), "role: worker");
    assert_eq!(
        admin
            .apply_config("x".into(), true)
            .await
            .expect("accepted"),
        "x true"
    );
    let refused = admin
        .apply_config(String::new(), false)
        .await
        .expect_err("empty");
    assert_eq!(refused.to_string(), "the config is empty");
    let init = InitConfig {
        worker_token: Some("x".into()),
        ..InitConfig::default()
    };
    let refused = admin
        .bootstrap(&init)
        .await
        .expect_err("the token is invalid");
    assert_eq!(refused.to_string(), "Some(\"x\") is no token");
    admin
        .start_action(MachineAction::Reboot)
        .await
        .expect("accepted");
    assert_eq!(*machine.0.lock(), [MachineAction::Reboot]);
    // The test machine does not run the node image and has no such log. The number is how many of
    // the last lines are requested.
    assert!(admin.logs(LogSource::Containerd, 1, false).await.is_err());
    let kernel = admin
        .logs(LogSource::Kernel, 2, false)
        .await
        .expect("a log");
    let lines: Vec<String> = kernel.try_collect().await.expect("read");
    assert!(lines.concat().lines().count() <= 2);

    let mut node = connect(&ca, "system:nodes").await.expect("connected");
    let refused = node.status().await.expect_err("it is a node").to_string();
    assert_eq!(refused, "me is not in the group kubeadm:cluster-admins");
    // With TLS 1.3 the refusal of a client certificate arrives with the first response.
    let other_ca = match connect(&other, ADMIN_GROUP).await {
        Ok(mut client) => client.status().await.map(drop),
        Err(e) => Err(e),
    };
    assert!(other_ca.is_err());
    tasks.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upgrade_times_out_and_frees_the_lock() {
    let service = MachineService {
        tasks: Tasks::default(),
        machine: Arc::new(FakeMachine::default()),
        upgrade_lock: tokio::sync::Mutex::default(),
    };
    let first = service.receive_upgrade(futures::stream::pending());
    tokio::pin!(first);
    assert!(futures::poll!(&mut first).is_pending());
    let second = || service.receive_upgrade(futures::stream::empty());
    let refused = second().await.expect_err("the first one holds the lock");
    assert_eq!(refused.message(), "another upgrade is in progress");
    let timed_out = first.await.expect_err("it sends nothing");
    assert_eq!(timed_out.code(), tonic::Code::DeadlineExceeded);
    let refused = second().await.expect_err("it is empty");
    assert_eq!(refused.message(), "the upgrade has no signed release");
}

#[tokio::test]
async fn the_connection_of_a_vanished_client_is_closed() {
    let ca = Ca::create("a").expect("made");
    let issue = |profile| ca.issue(&profile).expect("issued");
    let tasks = Tasks::default();
    let (machine, server_keys) = (
        Arc::new(FakeMachine::default()),
        issue(CertificateProfile::machine_api(Lifetime::Year)),
    );
    let served = serve(&server_keys, ca.cert_pem(), machine, &tasks).await;
    let port = served.expect("served").port();
    // A proxy that can stop forwarding without closing its connections, as a vanished host does.
    let proxy = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = proxy.local_addr().expect("bound").to_string();
    let (vanish, mut vanished) = oneshot::channel::<()>();
    let closed = tokio::spawn(async move {
        let (mut client, _) = proxy.accept().await.expect("the client");
        let server = TcpStream::connect(("127.0.0.1", port)).await;
        let mut server = server.expect("the machine");
        let (mut from_client, mut from_server) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        loop {
            tokio::select! {
                n = client.read(&mut from_client) => {
                    server.write_all(&from_client[..n.expect("read")]).await.expect("written");
                }
                n = server.read(&mut from_server) => {
                    client.write_all(&from_server[..n.expect("read")]).await.expect("written");
                }
                _ = &mut vanished => break,
            }
        }
        while server.read(&mut from_server).await.is_ok_and(|n| n > 0) {}
    });
    let admin = issue(CertificateProfile::client("me", ADMIN_GROUP));
    let mut admin = MachineClient::connect(&address, ca.cert_pem(), &admin)
        .await
        .expect("connected");
    admin.status().await.expect("answered");
    vanish.send(()).expect("the proxy runs");
    let closed = timeout(Duration::from_secs(30), closed).await;
    closed.expect("the machine closes it").expect("no panic");
    tasks.stop().await;
}

#[test]
fn a_certificate_expires_while_its_connection_is_open() {
    let ca = Ca::create("a").expect("made");
    let admin = ca
        .issue(&CertificateProfile::client("me", ADMIN_GROUP))
        .expect("issued");
    let chain = kontiki_pki::tls::certificates(&admin.cert_pem).expect("PEM");
    let validity = Validity::from_pem(&admin.cert_pem).expect("a validity");
    let clock = kontiki_base::FakeClock::at(validity.not_after);
    let check = || check_certificate(&chain, &clock).map_err(|e| e.code());
    assert_eq!(check(), Ok(()));
    clock.advance(Duration::from_secs(1));
    assert_eq!(check(), Err(tonic::Code::Unauthenticated));
}
