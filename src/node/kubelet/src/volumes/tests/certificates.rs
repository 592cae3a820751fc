//! Tests of the sources `clusterTrustBundle` and `podCertificate`.

use kontiki_api::object::time_text;
use kontiki_base::Clock;

use super::*;
use crate::pod::config_cache::{ConfigCache, ConfigReferences};

/// A node with one pod, whose volume has one source.
struct Fixture {
    api: FakeApi,
    root: tempfile::TempDir,
    volumes: Volumes,
    pod: Pod,
}

impl Fixture {
    fn new(source: &Value) -> Fixture {
        let (api, root) = (
            FakeApi::default(),
            tempfile::tempdir().expect("a directory"),
        );
        let node_name = crate::testing::config().node_name;
        api.put(known::nodes(), json!({"metadata": {"name": node_name}}));
        api.put(
            known::serviceaccounts(),
            json!({"metadata": {"namespace": "n", "name": "sa"}}),
        );
        let volume = json!({"name": "v", "projected": {"sources": [source]}});
        Fixture {
            volumes: new_volumes_with_api(&api, root.path(), Arc::new(FakeMounts::default())),
            pod: pod(json!({"serviceAccountName": "sa", "volumes": [volume]})),
            api,
            root,
        }
    }

    fn with_certificate(key_type: &str) -> Fixture {
        Fixture::new(&json!({"podCertificate": {
            "signerName": "a.b/c", "keyType": key_type, "userAnnotations": {"a.b/k": "v"},
            "credentialBundlePath": "both", "keyPath": "key", "certificateChainPath": "file"}}))
    }

    /// Sets the volume up, and reads one of its files.
    async fn read(&self, name: &str) -> Result<String, String> {
        let cache = ConfigCache::new(Client::new(self.api.api(), "kubelet"));
        let references = ConfigReferences::from_volumes(&self.pod);
        let objects = cache.get("n", &references, Duration::ZERO).await;
        let paths = set_up(&self.volumes, &self.pod, &objects.expect("fetched")).await?;
        Ok(fs::read_to_string(paths["v"].join(name)).expect("a file"))
    }

    fn requests(&self) -> Vec<Value> {
        self.api.objects(known::podcertificaterequests())
    }

    fn answer(&self, status: Value) {
        let pending = self.requests().into_iter().find(|r| r["status"].is_null());
        let mut request = pending.expect("a pending request");
        request["status"] = status;
        self.api.put(known::podcertificaterequests(), request);
    }

    fn issue(&self, chain: &str, refresh_in: Duration) {
        let now = SystemClock.now();
        self.answer(
            json!({"conditions": [{"type": "Issued"}], "certificateChain": chain,
            "beginRefreshAt": time_text(now + refresh_in), "notAfter": time_text(now + HOUR)}),
        );
    }
}

const HOUR: Duration = Duration::from_secs(3600);

fn pem(base64: &str) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")
}

#[tokio::test]
async fn a_file_has_the_anchors_of_the_selected_bundles() {
    let all = pem("AAAA") + &pem("BBBB");
    let live = json!({"matchLabels": {"live": "yes"}});
    for (mut source, expected) in [
        (json!({"name": "two"}), Some(pem("BBBB"))),
        (json!({"name": "none"}), None),
        (
            json!({"name": "none", "optional": true}),
            Some(String::new()),
        ),
        (
            json!({"signerName": "a.b/c", "labelSelector": {}}),
            Some(all.clone()),
        ),
        (
            json!({"signerName": "a.b/c", "labelSelector": live}),
            Some(pem("BBBB")),
        ),
        (json!({"signerName": "a.b/c"}), None),
    ] {
        source["path"] = "file".into();
        let f = Fixture::new(&json!({"clusterTrustBundle": source}));
        for (name, signer, live, text) in [
            ("one", "a.b/c", "no", format!("comment\n{all}")),
            ("two", "a.b/c", "yes", pem("BBBB")),
            ("three", "a.b/d", "yes", pem("CCCC")),
        ] {
            let bundle = json!({"metadata": {"name": name, "labels": {"live": live}},
                "spec": {"signerName": signer, "trustBundle": text}});
            f.api.put(known::clustertrustbundles(), bundle);
        }
        assert_eq!(f.read("file").await.ok(), expected, "{source}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_awaited_and_renewed_with_a_new_key() {
    let f = Fixture::with_certificate("ED25519");
    let error = f.read("file").await.expect_err("no certificate");
    assert!(error.contains("has not issued"), "{error}");
    assert_eq!(
        f.requests()[0]["spec"]["unverifiedUserAnnotations"]["a.b/k"],
        "v"
    );
    f.issue(&format!("comment\n{}", pem("AAAA")), Duration::ZERO);
    let key = f.read("key").await.expect("issued");
    assert!(key.starts_with("-----BEGIN PRIVATE KEY-----"));
    // This makes the second request, and keeps the files.
    assert_eq!(f.read("both").await, Ok(key.clone() + &pem("AAAA")));
    f.issue(&pem("BBBB"), HOUR);
    assert_eq!(f.read("file").await, Ok(pem("BBBB")));
    assert_ne!(f.read("key").await.expect("issued"), key);
    assert_eq!(f.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_kubelet_keeps_the_files_until_the_signer_issues_new_ones() {
    let mut f = Fixture::with_certificate("ECDSAP256");
    f.read("file").await.expect_err("no certificate");
    f.issue(&pem("AAAA"), HOUR);
    let before = f.read("both").await.expect("issued");
    f.volumes = new_volumes_with_api(&f.api, f.root.path(), Arc::new(FakeMounts::default()));
    assert_eq!(f.read("both").await, Ok(before));
    f.issue(&pem("BBBB"), HOUR);
    assert_eq!(f.read("file").await, Ok(pem("BBBB")));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_request_is_replaced_and_a_denial_is_reported() {
    let f = Fixture::with_certificate("ECDSAP384");
    f.read("file").await.expect_err("no certificate");
    let first = f.requests().remove(0);
    f.api.remove(
        known::podcertificaterequests(),
        "n",
        kontiki_api::object::name(&first),
    );
    f.read("file").await.expect_err("no certificate");
    f.answer(json!({"conditions": [{"type": "Denied", "reason": "No"}]}));
    let error = f.read("file").await.expect_err("denied");
    assert!(error.contains("was denied, reason=\"No\""), "{error}");
    assert_eq!(f.requests().len(), 1);
    let is_reported = |events: &[Value]| events.iter().any(|e| e["reason"] == "Denied");
    f.api
        .wait_for(known::events(), "an Event", is_reported)
        .await;
}

#[tokio::test]
async fn a_key_type_that_cannot_be_generated_is_named() {
    let error = Fixture::with_certificate("RSA4096").read("key").await;
    assert!(error.is_err_and(|e| e.contains("cannot generate RSA4096 keys")));
}
