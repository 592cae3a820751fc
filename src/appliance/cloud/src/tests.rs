//! Tests against clouds that answer from a table. No I/O.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::StatusCode;
use kontiki_base::SystemClock;
use kontiki_json::{Value, json};
use object_store::client::HttpRequest;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};

use super::*;

const ROLE: &str = "arn:aws:iam::123456789012:role/path/workers";
const ACCOUNT: &str = "workers@shop.iam.gserviceaccount.com";

#[derive(Default)]
struct FakeCloud {
    instance: Instance,
    /// A part of a URL, and its answer. The last match counts; without one the answer is 404.
    answers: Mutex<Vec<(&'static str, u16, String)>>,
    requests: Mutex<Vec<HttpRequest>>,
}

#[async_trait]
impl Transport for FakeCloud {
    async fn instance(&self) -> Result<Instance, CloudError> {
        Ok(self.instance.clone())
    }

    async fn metadata(&self, _: &str) -> Result<String, CloudError> {
        Ok(json!({"AccessKeyId": "A", "SecretAccessKey": "s", "Token": "t=="}).to_string())
    }

    async fn send(&self, request: HttpRequest) -> Result<(StatusCode, String), CloudError> {
        let url = request.uri().to_string();
        self.requests.lock().push(request);
        let found = self
            .answers
            .lock()
            .iter()
            .rfind(|a| url.contains(a.0))
            .cloned();
        let (_, status, body) = found.unwrap_or(("", 404, "{}".into()));
        Ok((status.try_into().expect("a status"), body))
    }
}

impl FakeCloud {
    fn new(provider_id: &str, region: &str, zone: &str) -> Arc<FakeCloud> {
        let instance = Instance {
            provider_id: provider_id.into(),
            account: if region == "us-east1" {
                "shop"
            } else {
                "123456789012"
            }
            .into(),
            region: region.into(),
            zone: zone.into(),
            ..Instance::default()
        };
        Arc::new(FakeCloud {
            instance,
            ..FakeCloud::default()
        })
    }

    fn answer(&self, part: &'static str, status: u16, body: &impl ToString) {
        self.answers.lock().push((part, status, body.to_string()));
    }

    fn workers(self: &Arc<Self>, cloud: Cloud, name: &str, tasks: &Tasks) -> CloudWorkers {
        let identity = WorkerIdentity::new(Some(cloud), name.into(), None).expect("valid");
        CloudWorkers::with_transport(
            self.clone(),
            &identity,
            "sha256:1",
            Arc::new(SystemClock),
            tasks,
        )
    }
}

fn aws_cloud() -> Arc<FakeCloud> {
    FakeCloud::new("aws:///eu-west-1a/i-0", "eu-west-1", "eu-west-1a")
}

fn google_cloud() -> Arc<FakeCloud> {
    FakeCloud::new("gce://shop/us-east1-b/m", "us-east1", "us-east1-b")
}

async fn user(workers: &CloudWorkers, proof: &str) -> Option<String> {
    let user = workers
        .authenticate_token(&format!("{TOKEN_PREFIX}{proof}"))
        .await;
    Some(user.ok()?.expect("it is of this kind").name)
}

#[tokio::test]
async fn only_instances_with_the_role_join_on_aws() {
    let (cloud, tasks) = (aws_cloud(), Tasks::default());
    let proof = aws::identity_proof(&*cloud, "sha256:other")
        .await
        .expect("signed");
    for (status, account, session, want) in [
        (
            200,
            123_456_789_012_u64,
            "workers/i-7",
            Some("system:bootstrap:instance:i-7"),
        ),
        (403, 123_456_789_012, "workers/i-7", None),
        (200, 999_999_999_999, "workers/i-7", None),
        (200, 123_456_789_012, "workers-2/i-7", None),
        (200, 123_456_789_012, "workers/master-1", None),
    ] {
        cloud.answer(
            "sts",
            status,
            &format!("<Arn>arn:aws:sts::{account}:assumed-role/{session}</Arn>"),
        );
        let workers = cloud.workers(Cloud::Aws, ROLE, &tasks);
        assert_eq!(user(&workers, &proof).await.as_deref(), want, "{session}");
    }
    // AWS checks the signature against the master's own pin.
    let sent = cloud.requests.lock().pop().expect("a request");
    assert_eq!(sent.headers()["x-kontiki-cluster"], "sha256:1");
    assert_eq!(sent.uri().host(), Some("sts.eu-west-1.amazonaws.com"));

    cloud.requests.lock().clear();
    let signed = String::from_utf8(BASE64.decode(&proof).expect("base64")).expect("text");
    let workers = cloud.workers(Cloud::Aws, ROLE, &tasks);
    for changed in [
        signed.replace(";x-kontiki-cluster", ""),
        signed.replace("Signature=", "SignedHeaders=host,Signature="),
        String::new(),
    ] {
        assert_eq!(user(&workers, &BASE64.encode(changed)).await, None);
    }
    assert!(cloud.requests.lock().is_empty());
}

#[tokio::test]
async fn only_instances_with_the_service_account_join_on_google_cloud() {
    let (cloud, tasks, random) = (google_cloud(), Tasks::default(), SystemRandom::new());
    let [key, foreign] = [(); 2].map(|()| {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("a key");
        EcdsaKeyPair::from_pkcs8(&ES256, pkcs8.as_ref(), &random).expect("usable")
    });
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let issuer = "https://accounts.google.com";
    let jwk = json!({"kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y)});
    cloud.answer("/certs", 200, &json!({"keys": [jwk]}));
    cloud.answer(
        "openid",
        200,
        &json!({"issuer": issuer, "jwks_uri": "https://keys.test/certs"}),
    );
    let token = |key: &EcdsaKeyPair, name: &str, value: Value| {
        let mut claims = json!({
            "iss": issuer, "aud": "kontiki-sha256-1", "email": ACCOUNT, "exp": jiff::Timestamp::now().as_second() + 60,
            "google": {"compute_engine": {"instance_name": "w-1"}},
        });
        claims[name] = value;
        let message = [json!({"alg": "ES256"}), claims]
            .map(|p| BASE64.encode(p.to_string()))
            .join(".");
        let signature = key.sign(&random, message.as_bytes()).expect("signed");
        format!("{message}.{}", BASE64.encode(signature))
    };
    let workers = cloud.workers(Cloud::Google, ACCOUNT, &tasks);
    while cloud.requests.lock().len() < 2 {
        tokio::task::yield_now().await;
    }
    let accepted = user(&workers, &token(&key, "sub", "1".into())).await;
    assert_eq!(accepted.as_deref(), Some("system:bootstrap:instance:w-1"));
    for (key, name, value) in [
        (&foreign, "sub", json!("1")),
        (&key, "aud", json!("kontiki-sha256-2")),
        (&key, "email", json!("other@shop.iam.gserviceaccount.com")),
        (&key, "exp", json!(1)),
        (&key, "google", json!({})),
    ] {
        assert_eq!(
            user(&workers, &token(key, name, value)).await,
            None,
            "{name}"
        );
    }
    tasks.stop().await;
}

#[tokio::test]
async fn an_instance_is_deleted_only_if_its_cloud_says_so() {
    let (cloud, tasks) = (aws_cloud(), Tasks::default());
    let workers = cloud.workers(Cloud::Aws, ROLE, &tasks);
    let state =
        |name| format!("<reservationSet>i-7<instanceState><name>{name}</name></instanceState>");
    for (status, body, want) in [
        (200, state("stopped"), Some(false)),
        (200, state("terminated"), Some(true)),
        (200, "<html>a proxy</html>".to_owned(), None),
        (403, "<reservationSet/>".to_owned(), None),
        (200, "<reservationSet/>".to_owned(), Some(true)),
    ] {
        cloud.answer("ec2", status, &body);
        let is_deleted = workers.is_deleted("i-7", "aws:///eu-west-1b/i-7").await;
        assert_eq!(is_deleted.ok(), want, "{body}");
    }
    for other in [
        "aws:///eu-west-1b/i-8",
        "aws:///us-east-1a/i-7",
        "hcloud://i-7",
    ] {
        assert_eq!(workers.is_deleted("i-7", other).await.ok(), Some(false));
    }

    let foreign = cloud.workers(Cloud::Aws, &ROLE.replace('1', "9"), &tasks);
    let is_deleted = foreign.is_deleted("i-7", "aws:///eu-west-1b/i-7").await;
    assert_eq!(is_deleted.ok(), Some(false), "it is of another account");

    let cloud = google_cloud();
    let workers = cloud.workers(Cloud::Google, ACCOUNT, &tasks);
    let is_deleted = async || {
        workers
            .is_deleted("w", "gce://shop/us-east1-b/w")
            .await
            .ok()
    };
    assert_eq!(is_deleted().await, None);
    cloud.answer(
        "shop/regions/us-east1",
        200,
        &json!({"zones": ["z/us-east1-b", "z/us-east1-c"]}),
    );
    assert_eq!(is_deleted().await, Some(true));
    let elsewhere = workers.is_deleted("w", "gce://shop/us-east10-b/w").await;
    assert_eq!(elsewhere.ok(), Some(false), "it is in another region");
    for (status, want) in [(200, Some(false)), (503, None)] {
        cloud.answer("us-east1-c/instances/w", status, &"{}");
        assert_eq!(is_deleted().await, want);
    }
    tasks.stop().await;
}
