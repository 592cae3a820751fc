//! Drives the programs of `kontiki envtest assets` as controller-runtime's envtest does.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::Reason;
use kontiki_api::catalogue::{by_name, known};
use kontiki_base::testing::{Wait, reserve_tcp_port};
use kontiki_client::{RestClient, RestClientConfig};
use kontiki_json::{Value, json};
use kontiki_pki::{Ca, CertificateProfile, Identity};
use kontiki_reconcile::{CallError, Client, DeleteOptions, ListParams};
use rustix::process::{Pid, Signal, kill_process};

const WAIT: Wait = Wait::at_most(Duration::from_secs(60));

struct Process(Child);

impl Process {
    fn stop(&mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        let status = WAIT.until_blocking("the process exits", || self.0.try_wait().unwrap());
        assert!(status.success(), "{status}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

struct Environment {
    dir: tempfile::TempDir,
    serving_ca: Ca,
    client_ca: Ca,
    etcd_url: String,
    port: u16,
}

impl Environment {
    fn new(options: &[&str]) -> Environment {
        let dir = tempfile::tempdir().unwrap();
        let mut assets = Command::new(env!("CARGO_BIN_EXE_kontiki"));
        assets
            .args(["envtest", "assets", "it's here"])
            .args(options);
        let printed = assets.current_dir(dir.path()).output().unwrap().stdout;
        let printed = String::from_utf8(printed).unwrap();
        assert!(Path::new(printed.trim_end()).join("etcd").exists());
        let [serving_ca, client_ca, signer] = ["a", "b", "c"].map(|n| Ca::create(n).unwrap());
        let profile = CertificateProfile::server("localhost", &[], &[[127, 0, 0, 1].into()]);
        let serving = serving_ca.issue(&profile).unwrap();
        for (name, text) in [
            ("apiserver.crt", serving.cert_pem.as_str()),
            ("apiserver.key", &serving.key_pem),
            ("client-ca.crt", client_ca.cert_pem()),
            ("sa-signer.crt", signer.cert_pem()),
            ("sa-signer.key", signer.key_pem()),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        Environment {
            dir,
            serving_ca,
            client_ca,
            etcd_url: format!("http://{}", reserve_tcp_port().unwrap()),
            port: reserve_tcp_port().unwrap().port(),
        }
    }

    fn command(&self, name: &str, flags: &str) -> Command {
        let mut command = Command::new(self.dir.path().join("it's here").join(name));
        command
            .args(flags.split_whitespace())
            .current_dir(self.dir.path());
        command
    }

    fn start_etcd(&self) -> Process {
        let url = &self.etcd_url;
        let flags = format!(
            "--advertise-client-urls={url} --data-dir=data --listen-client-urls={url} --listen-peer-urls=http://127.0.0.1:1"
        );
        let etcd = Process(self.command("etcd", &flags).spawn().unwrap());
        let address = url.trim_start_matches("http://");
        let mut stream = WAIT.until_blocking("etcd listens", || {
            std::net::TcpStream::connect(address).ok()
        });
        std::io::Write::write_all(&mut stream, b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.contains(" 200 OK"), "{response}");
        etcd
    }

    fn apiserver_flags(&self) -> String {
        let (etcd, port) = (&self.etcd_url, self.port);
        format!(
            "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 --cert-dir=. \
             --client-ca-file=client-ca.crt --disable-admission-plugins=ServiceAccount \
             --etcd-servers={etcd} --secure-port={port} --service-account-issuer=https://127.0.0.1:{port}/ \
             --service-account-key-file=sa-signer.crt --service-account-signing-key-file=sa-signer.key \
             --service-cluster-ip-range=10.0.0.0/24"
        )
    }

    async fn start_apiserver(&self) -> Process {
        let mut command = self.command("kube-apiserver", &self.apiserver_flags());
        let apiserver = Process(command.spawn().unwrap());
        let anonymous = self.rest_client(None);
        let is_healthy = async || {
            let get = "GET".parse().unwrap();
            anonymous
                .request_raw(get, "/healthz", "", Bytes::new())
                .await
                .is_ok()
        };
        WAIT.until("the API server is healthy", is_healthy).await;
        apiserver
    }

    fn rest_client(&self, identity: Option<Identity>) -> RestClient {
        let config = RestClientConfig {
            masters: vec![format!("https://127.0.0.1:{}", self.port)],
            ca_pem: self.serving_ca.cert_pem().to_owned(),
            identity,
            ..RestClientConfig::default()
        };
        RestClient::new(&config).unwrap()
    }

    fn user(&self, name: &str, group: &str) -> Client {
        let identity = self
            .client_ca
            .issue(&CertificateProfile::client(name, group));
        let client = self.rest_client(Some(identity.unwrap()));
        Client::new(std::sync::Arc::new(client), "test")
    }
}

fn pod_spec() -> Value {
    json!({"containers": [{"name": "main", "image": "none"}]})
}

#[tokio::test]
async fn by_default_it_behaves_as_kube_apiserver_on_etcd() {
    let env = Environment::new(&[]);
    // envtest would give this flag if the help had it.
    let help = env.command("kube-apiserver", "--help").output().unwrap();
    assert!(
        help.status.success() && !String::from_utf8_lossy(&help.stdout).contains("--insecure-port")
    );
    let (mut etcd, mut apiserver) = (env.start_etcd(), env.start_apiserver().await);
    let admin = env.user("admin", "system:masters");
    // No controller has created a ServiceAccount, and its admission plugin is disabled.
    let pod = json!({"metadata": {"name": "p"}, "spec": pod_spec()});
    admin.create(known::pods(), "default", &pod).await.unwrap();
    let account = admin
        .get::<Value>(known::serviceaccounts(), "default", "default")
        .await;
    assert!(account.unwrap_err().is_not_found());
    // Kontiki's own plugins would add an annotation.
    let ingresses = by_name("networking.k8s.io", "v1", "ingresses").unwrap();
    let ingress = |host| json!({"metadata": {"name": "i"}, "spec": {"rules": [{"host": host}]}});
    admin
        .create(ingresses, "default", &ingress("a.test"))
        .await
        .unwrap();
    let merge = kontiki_reconcile::PatchKind::Merge;
    admin
        .patch(ingresses, ("default", "i"), "", merge, &ingress("b.test"))
        .await
        .unwrap();
    let stored: Value = admin.get(ingresses, "default", "i").await.unwrap();
    assert!(stored["metadata"]["annotations"].is_null(), "{stored}");
    // Only RBAC authorizes, so a node may not even read itself.
    let node = env.user("system:node:n", "system:nodes");
    let refusal = node
        .get::<Value>(known::nodes(), "", "n")
        .await
        .unwrap_err();
    assert!(
        matches!(&refusal, CallError::Refused(e) if e.reason() == Reason::Forbidden),
        "{refusal}"
    );

    apiserver.stop();
    let mut apiserver = env.start_apiserver().await;
    let admin = env.user("admin", "system:masters");
    let stored: Value = admin.get(known::pods(), "default", "p").await.unwrap();
    assert!(stored["spec"]["serviceAccountName"].is_null(), "{stored}");
    apiserver.stop();
    etcd.stop();
}

#[tokio::test]
async fn with_controllers_and_fake_nodes_workloads_come_and_go() {
    let env = Environment::new(&["--controllers=*", "--fake-nodes=2"]);
    let (_etcd, mut apiserver) = (env.start_etcd(), env.start_apiserver().await);
    let admin = env.user("admin", "system:masters");
    let namespace = json!({"metadata": {"name": "n"}});
    admin
        .create(known::namespaces(), "", &namespace)
        .await
        .unwrap();
    let (deployments, labels) = (
        by_name("apps", "v1", "deployments").unwrap(),
        json!({"app": "d"}),
    );
    let deployment = json!({"metadata": {"name": "d"}, "spec": {
        "replicas": 3, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod_spec()},
    }});
    admin.create(deployments, "n", &deployment).await.unwrap();
    WAIT.until("the Deployment is available", async || {
        let stored: Value = admin.get(deployments, "n", "d").await.unwrap();
        stored["status"]["availableReplicas"] == 3
    })
    .await;
    let sets = by_name("apps", "v1", "statefulsets").unwrap();
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let mut set = deployment.clone();
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    admin.create(sets, "n", &set).await.unwrap();
    WAIT.until("the StatefulSet is ready", async || {
        let stored: Value = admin.get(sets, "n", "d").await.unwrap();
        stored["status"]["readyReplicas"] == 3
    })
    .await;
    admin
        .delete(known::namespaces(), "", "n", &DeleteOptions::default())
        .await
        .unwrap();
    WAIT.until("the namespace is gone", async || {
        let found = admin.get::<Value>(known::namespaces(), "", "n").await;
        found.is_err_and(|e| e.is_not_found())
    })
    .await;
    WAIT.until("its volumes are gone", async || {
        let volumes = admin.list::<Value>(known::persistentvolumes(), ListParams::default());
        volumes.await.unwrap().is_empty()
    })
    .await;
    apiserver.stop();
}

#[tokio::test]
async fn the_scheduler_binds_pods_to_the_nodes_of_a_test() {
    let env = Environment::new(&["--scheduler"]);
    let (_etcd, mut apiserver) = (env.start_etcd(), env.start_apiserver().await);
    let admin = env.user("admin", "system:masters");
    let node = json!({"metadata": {"name": "n"}, "status": {"capacity": {"pods": "9"}}});
    admin.create(known::nodes(), "", &node).await.unwrap();
    let pod = json!({"metadata": {"name": "p"}, "spec": pod_spec()});
    admin.create(known::pods(), "default", &pod).await.unwrap();
    WAIT.until("the pod is bound", async || {
        let stored: Value = admin.get(known::pods(), "default", "p").await.unwrap();
        stored["spec"]["nodeName"] == "n"
    })
    .await;
    apiserver.stop();
}

#[test]
fn a_refusal_reaches_the_user_although_envtest_discards_the_output() {
    let env = Environment::new(&[]);
    // The shell stands for the suite.
    let script = format!(
        "(exec \"it's here/kube-apiserver\" {} --token-auth-file=t 2>/dev/null); exit $?",
        env.apiserver_flags()
    );
    let mut suite = Command::new("sh");
    suite.args(["-c", &script]).current_dir(env.dir.path());
    let output = suite.stdout(Stdio::null()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && text.contains("--token-auth-file"),
        "{text}"
    );
}
