//! Requests certificates through the API with a CertificateSigningRequest.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::catalogue::known;
use kontiki_api::certificates_v1::KeyUsage;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::certificates_v1::CertificateSigningRequest;
use kontiki_model::certificates_v1::RequestConditionType::{Denied, Failed};
use kontiki_pki::rotation::{self, PendingIdentity};
use kontiki_pki::{CertificateProfile, Identity};
use kontiki_reconcile::{CallError, Client, PatchKind};

use crate::retry;

/// Automatic approval takes milliseconds, approval by an administrator hours: the poll interval is
/// a fifth of the time waited so far, within these limits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL_DIVISOR: u32 = 5;
/// How long signing an approved request may take.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(60);
/// A request that takes longer is logged.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// The use of a certificate, which decides its signer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The kubelet is a client of the API server.
    Client,
    /// The kubelet serves its own API.
    Serving,
    /// A user is a client of the API server, for this time.
    User(Duration),
}

impl Purpose {
    fn signer(self) -> &'static str {
        match self {
            Purpose::Client => "kubernetes.io/kube-apiserver-client-kubelet",
            Purpose::Serving => "kubernetes.io/kubelet-serving",
            Purpose::User(_) => "kubernetes.io/kube-apiserver-client",
        }
    }

    /// Without key encipherment, which ECDSA keys do not support.
    fn usages(self) -> [KeyUsage; 2] {
        let auth = match self {
            Purpose::Client | Purpose::User(_) => KeyUsage::ClientAuth,
            Purpose::Serving => KeyUsage::ServerAuth,
        };
        [KeyUsage::DigitalSignature, auth]
    }
}

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// No key can be generated, or the issued certificate is not usable.
    #[error("the certificate cannot be used")]
    Keys(#[from] kontiki_pki::Error),
    /// The API server does not respond, or refuses the call.
    #[error("the certificate cannot be requested")]
    Call(#[from] CallError),
    /// The request was denied, or signing failed.
    #[error("the cluster refuses the certificate: {reason}")]
    Denied {
        /// The message of the condition.
        reason: String,
    },
    /// The request was not approved in time.
    #[error(
        "request {name} was not approved within {seconds} s: approve it with `kubectl certificate approve {name}`, and join again"
    )]
    Pending {
        /// The name of the request.
        name: String,
        /// How long the request has been pending.
        seconds: u64,
    },
}

/// Generates a key, requests a certificate for it and waits until it is issued; without a
/// `timeout`, forever. `profile` has the subject and the names to request. Failed calls are
/// retried only with a `timeout`, because rotation has its own backoff.
///
/// # Errors
/// [`CertificateError`]; the key is discarded then.
pub async fn request(
    client: &Client,
    purpose: Purpose,
    profile: &CertificateProfile,
    timeout: Option<Duration>,
) -> Result<Identity, CertificateError> {
    let pending = rotation::generate_request(profile)?;
    let object = csr_object(purpose, &pending);
    let timeout_for = |e: &CallError| timeout.and(retry::call_timeout(e));
    let create = || client.create(known::certificatesigningrequests(), "", &object);
    let created = retry::wait_for("the API server", timeout_for, create).await?;
    wait_until_issued(client, &created, pending, timeout).await
}

/// Generates a key, requests and approves the certificate of a user, and waits until it is issued.
///
/// # Errors
/// [`CertificateError`]; the key is discarded then.
pub async fn request_for_user(
    client: &Client,
    user: &str,
    groups: &[String],
    lifetime: Duration,
) -> Result<Identity, CertificateError> {
    let pending = rotation::generate_user_request(user, groups)?;
    let resource = known::certificatesigningrequests();
    let created = client
        .create(resource, "", &csr_object(Purpose::User(lifetime), &pending))
        .await?;
    let approval = model!(certificates_v1::CertificateSigningRequest, {"status": {
        "conditions": [{"type": "Approved", "status": "True", "reason": "KontikiKubeconfig"}],
    }});
    let key = ("", kontiki_api::object::name(&created));
    client
        .patch(resource, key, "approval", PatchKind::Merge, &approval)
        .await?;
    wait_until_issued(client, &created, pending, Some(SIGNING_TIMEOUT)).await
}

async fn wait_until_issued(
    client: &Client,
    request: &Value,
    pending: PendingIdentity,
    timeout: Option<Duration>,
) -> Result<Identity, CertificateError> {
    let resource = known::certificatesigningrequests();
    let name = kontiki_api::object::name(request).to_owned();
    let start = tokio::time::Instant::now();
    let mut is_logged = false;
    loop {
        let interval = start.elapsed() / POLL_INTERVAL_DIVISOR;
        tokio::time::sleep(interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        let timeout_for = |e: &CallError| timeout.and(retry::call_timeout(e));
        let get = || client.get::<Value>(resource, "", &name);
        let csr = retry::wait_for("the API server", timeout_for, get).await?;
        if let Some(pem) = certificate(&csr)? {
            return Ok(pending.complete(&pem)?);
        }
        let waited = start.elapsed();
        if timeout.is_some_and(|t| waited > t) {
            let seconds = waited.as_secs();
            return Err(CertificateError::Pending { name, seconds });
        }
        if !is_logged && waited > LOG_AFTER {
            tracing::info!(request = name, "waiting for the certificate to be approved");
            is_logged = true;
        }
    }
}

fn csr_object(purpose: Purpose, pending: &PendingIdentity) -> Value {
    let resource = known::certificatesigningrequests();
    let seconds = match purpose {
        Purpose::User(lifetime) => Some(lifetime.as_secs().min(i32::MAX as u64)),
        _ => None,
    };
    model!(certificates_v1::CertificateSigningRequest, {
        "apiVersion": resource.api_version(), "kind": resource.kind,
        "metadata": {"generateName": "csr-"},
        "spec": {
            "request": STANDARD.encode(&pending.request_pem),
            "signerName": purpose.signer(),
            "usages": purpose.usages(),
            "expirationSeconds": seconds,
        },
    })
}

/// The certificate of a request as PEM; `None` while the request is pending.
fn certificate(request: &Value) -> Result<Option<String>, CertificateError> {
    let status = CertificateSigningRequest::of(request).status();
    let conditions = status.conditions();
    let refusal = conditions.find(|c| c.type_().is(Denied) || c.type_().is(Failed));
    if refusal.is_set() {
        let reason = refusal.message().get().to_owned();
        return Err(CertificateError::Denied { reason });
    }
    if status.certificate().is_empty() {
        return Ok(None);
    }
    let bytes = STANDARD.decode(status.certificate().get());
    Ok(Some(
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_pki::sign::CertificateUsage;

    use jiff::{SignedDuration, Timestamp};
    use kontiki_api::{ApiError, Reason};
    use kontiki_pki::Ca;
    use kontiki_pki::sign::SigningPolicy;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::NodeIdentity;

    fn node() -> NodeIdentity {
        let address = "192.0.2.1".parse().expect("an address");
        let name = "w1".into();
        NodeIdentity { name, address }
    }

    /// Sets the status of the next request.
    async fn set_status(api: &FakeApi, status: impl Fn(&Value) -> Value) {
        let resource = known::certificatesigningrequests();
        let mut csr = loop {
            match api.objects(resource).pop() {
                Some(csr) => break csr,
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        csr["status"] = status(&csr);
        api.put(resource, csr);
    }

    #[tokio::test]
    async fn the_issued_certificate_belongs_to_the_requested_key() {
        let api = FakeApi::default();
        let client = Client::new(api.api(), "test");
        let ca = Ca::create("kubernetes").expect("a CA");
        let sign = |csr: &Value| {
            let spec = &csr["spec"];
            assert_eq!(
                spec["signerName"],
                "kubernetes.io/kube-apiserver-client-kubelet"
            );
            let text = STANDARD.decode(spec["request"].as_str().expect("text"));
            let now = Timestamp::now();
            let policy = SigningPolicy {
                usages: vec![CertificateUsage::ClientAuth],
                not_before: now - SignedDuration::from_mins(1),
                not_after: now + SignedDuration::from_mins(1),
            };
            let pem = ca.sign(&text.expect("base64"), &policy).expect("signed");
            json!({"certificate": STANDARD.encode(pem)})
        };
        let profile = node().client_profile();
        let (identity, ()) = tokio::join!(
            request(&client, Purpose::Client, &profile, None),
            set_status(&api, sign)
        );
        let identity = identity.expect("a certificate");
        assert!(kontiki_pki::tls::is_valid_client_certificate_for_ca(
            &identity.cert_pem,
            ca.cert_pem()
        ));
    }

    #[tokio::test]
    async fn the_error_has_the_message_of_the_denial() {
        let api = FakeApi::default();
        let client = Client::new(api.api(), "test");
        let deny = |_: &Value| json!({"conditions": [{"type": "Denied", "message": "node w1 already exists and is running"}]});
        let profile = node().serving_profile();
        let (refused, ()) = tokio::join!(
            request(&client, Purpose::Serving, &profile, None),
            set_status(&api, deny)
        );
        let e = refused.expect_err("denied").to_string();
        assert!(e.ends_with("node w1 already exists and is running"), "{e}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pending_request_times_out() {
        let api = FakeApi::default();
        let client = Client::new(api.api(), "test");
        let timeout = Some(Duration::from_secs(60));
        let profile = node().client_profile();
        let pending = request(&client, Purpose::Client, &profile, timeout).await;
        let e = pending.expect_err("it is not approved").to_string();
        assert!(e.contains("kubectl certificate approve csr-"), "{e}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_outlasts_an_unavailable_api() {
        let api = FakeApi::default();
        let client = Client::new(api.api(), "test");
        // Every other call fails, beginning with the creation.
        let has_failed = std::cell::Cell::new(false);
        api.fail_when(move |_| {
            has_failed.set(!has_failed.get());
            let error = ApiError::new(Reason::ServiceUnavailable, "no leader");
            has_failed.get().then_some(CallError::Refused(error))
        });
        let timeout = Some(Duration::from_secs(60));
        let profile = node().client_profile();
        let pending = request(&client, Purpose::Client, &profile, timeout).await;
        let e = pending.expect_err("it is not approved");
        assert!(matches!(e, CertificateError::Pending { .. }), "{e:?}");
        assert_eq!(api.objects(known::certificatesigningrequests()).len(), 1);
    }
}
