//! The CSR signing controller: signs approved CertificateSigningRequests.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::certificates_v1::RequestConditionType;
use kontiki_api::model;
use kontiki_base::{Clock, error_chain};
use kontiki_json::Value;
use kontiki_pki::sign::{CertificateUsage, SigningPolicy};
use kontiki_pki::{Ca, MACHINE_API_DNS_NAME, RevocationList};
use kontiki_reconcile::{Action, CallError, Reconciler};

use crate::cached_client::CachedClient;
use crate::certificates::signers::Signer;
use crate::context::{ControllerContext, queue_of_names};
use crate::views::{CertificateSigningRequest, CsrState};

const WORKERS: usize = 1;
/// Certificates become valid this long before they are signed, for machines whose clocks are
/// behind.
const BACKDATE: Duration = Duration::from_secs(5 * 60);
/// The shortest validity that can be requested.
const CERTIFICATE_DURATION_MIN: Duration = Duration::from_secs(10 * 60);
/// From this duration on, the validity includes the backdated time, as upstream.
const BACKDATED_DURATION_MIN: Duration = Duration::from_secs(8 * 3600);

struct CsrSigningController {
    requests: CachedClient<CertificateSigningRequest>,
    clock: Arc<dyn Clock>,
    ca: Arc<Ca>,
    duration: Duration,
    revocations: RevocationList,
}

/// Starts the controller. `duration` is the longest validity of certificates.
pub fn start(
    context: &ControllerContext,
    ca: Arc<Ca>,
    duration: Duration,
    revocations: RevocationList,
) {
    let requests = context.cached_client::<CertificateSigningRequest>(
        known::certificatesigningrequests(),
        "csrsigning",
    );
    let queue = queue_of_names(&requests);
    let controller = CsrSigningController {
        requests,
        clock: context.clock.clone(),
        ca,
        duration,
        revocations,
    };
    context.run(&queue, WORKERS, controller);
}

/// The action for a CertificateSigningRequest.
#[derive(Debug, PartialEq, Eq)]
enum CsrSigningCommand {
    /// Sign the request with this policy.
    Sign(SigningPolicy),
    /// Set the condition `Failed` with this message.
    Fail(String),
}

/// Plans the signature of an approved request. Certificates are valid for `duration` unless the
/// request asks for less.
fn plan(
    csr: &CertificateSigningRequest,
    duration: Duration,
    now: Timestamp,
) -> Option<CsrSigningCommand> {
    if csr.state() != CsrState::Approved || !csr.status.certificate.is_empty() {
        return None;
    }
    let signer = Signer::from_name(&csr.spec.signer_name)?;
    let Some(request) = csr.parse_request() else {
        return Some(CsrSigningCommand::Fail(
            "the certificate request cannot be parsed, or its signature is invalid".into(),
        ));
    };
    if let Err(why) = signer.validate_request(csr, &request) {
        return Some(CsrSigningCommand::Fail(why));
    }
    let (not_before, not_after) = validity(
        requested_duration(csr.spec.expiration_seconds, duration),
        now,
    );
    Some(CsrSigningCommand::Sign(SigningPolicy {
        usages: csr
            .spec
            .usages
            .iter()
            .filter_map(|u| CertificateUsage::parse(u.as_str()))
            .collect(),
        not_before,
        not_after,
    }))
}

/// The validity of a certificate: the requested duration, within limits.
fn requested_duration(requested_seconds: Option<i64>, longest: Duration) -> Duration {
    match requested_seconds {
        None => longest,
        Some(s) => Duration::from_secs(u64::try_from(s).unwrap_or_default())
            .max(CERTIFICATE_DURATION_MIN)
            .min(longest),
    }
}

fn failed_status(csr: &CertificateSigningRequest, why: &str, now: Timestamp) -> Value {
    csr.status_with_condition(
        RequestConditionType::Failed,
        "SignerValidationFailure",
        why,
        now,
    )
}

fn validity(lifetime: Duration, now: Timestamp) -> (Timestamp, Timestamp) {
    // A validity below `CERTIFICATE_DURATION_MIN` only occurs if the cluster is configured with
    // one. Then the backdating is limited to half of that validity.
    let backdate = BACKDATE.min(lifetime / 2);
    let until_expiry = if lifetime < BACKDATED_DURATION_MIN {
        lifetime
    } else {
        lifetime - backdate
    };
    let signed = |d: Duration| SignedDuration::try_from(d).unwrap_or(SignedDuration::MAX);
    (
        now.saturating_sub(signed(backdate)).unwrap_or(now),
        now.saturating_add(signed(until_expiry))
            .unwrap_or(Timestamp::MAX),
    )
}

#[async_trait]
impl Reconciler<String> for CsrSigningController {
    fn name(&self) -> &'static str {
        "csrsigning"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        self.requests.wait_for_sync().await;
        let Some(csr) = self.requests.get("", key) else {
            return Ok(Action::AwaitChange);
        };
        let now = self.clock.now();
        let Some(command) = plan(&csr, self.duration, now) else {
            return Ok(Action::AwaitChange);
        };
        // A revocation covers the whole second in which it was created.
        let user = csr.parse_request().map_or_default(|r| r.common_name);
        let end = self.revocations.end_for_user(&user);
        if let Some(rest) = end.and_then(|end| Duration::try_from(end.duration_since(now)).ok()) {
            return Ok(Action::RequeueAfter(rest.min(Duration::from_secs(1))));
        }
        let status = match command {
            CsrSigningCommand::Sign(policy) => match sign(&self.ca, &csr, &policy) {
                Ok(pem) => {
                    model!(certificates_v1::CertificateSigningRequestStatus, {
                        "certificate": STANDARD.encode(pem),
                    })
                }
                Err(e) => failed_status(&csr, &error_chain(&e), now),
            },
            CsrSigningCommand::Fail(why) => failed_status(&csr, &why, now),
        };
        self.requests.patch_status(&csr, &status).await?;
        Ok(Action::AwaitChange)
    }
}

/// Clients of the API trust the cluster CA, so it certifies no name or address of a kubelet. It
/// does certify the name of the machine API, whose clients have only a kubeconfig.
fn sign(
    cluster_ca: &Ca,
    csr: &CertificateSigningRequest,
    policy: &SigningPolicy,
) -> Result<String, kontiki_pki::Error> {
    let is_serving = Signer::from_name(&csr.spec.signer_name) == Some(Signer::KubeletServing);
    let is_for_machine_api = csr.parse_request().is_some_and(|request| {
        request.dns_names == [MACHINE_API_DNS_NAME] && request.addresses.is_empty()
    });
    if is_serving && !is_for_machine_api {
        cluster_ca
            .kubelet_serving_ca()?
            .sign(&csr.request_pem(), policy)
    } else {
        cluster_ca.sign(&csr.request_pem(), policy)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::testing::Wait;
    use kontiki_json::json;
    use kontiki_pki::{CertificateProfile, tls};
    use kontiki_reconcile::SharedInformerFactory;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::views::Condition;
    use crate::views::csr::tests::csr;

    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    fn approved_csr(usages: &[&str]) -> CertificateSigningRequest {
        let profile = CertificateProfile::client("system:node:n1", "system:nodes");
        // A request of the user `u` to the signer `kubernetes.io/kube-apiserver-client-kubelet`.
        let mut csr = csr("kube-apiserver-client-kubelet", "u", &profile, usages);
        csr.status.conditions = vec![Condition {
            kind: "Approved".into(),
            status: "True".into(),
            ..Condition::default()
        }];
        csr
    }

    fn now() -> Timestamp {
        "2030-01-01T00:00:00Z".parse().expect("a time")
    }

    #[test]
    fn approved_requests_are_signed_once() {
        let mut csr = approved_csr(&["digital signature", "client auth"]);
        let Some(CsrSigningCommand::Sign(policy)) = plan(&csr, YEAR, now()) else {
            panic!("it is signed")
        };
        assert_eq!(
            policy.usages,
            [
                CertificateUsage::DigitalSignature,
                CertificateUsage::ClientAuth
            ]
        );
        assert_eq!(policy.not_before.to_string(), "2029-12-31T23:55:00Z");
        assert_eq!(policy.not_after.to_string(), "2030-12-31T23:55:00Z");
        csr.status.certificate = "x".into();
        assert_eq!(plan(&csr, YEAR, now()), None);
        csr.status = Default::default();
        assert_eq!(plan(&csr, YEAR, now()), None, "it is not approved");
        let mut foreign = approved_csr(&["client auth"]);
        foreign.spec.signer_name = "example.com/own".into();
        assert_eq!(plan(&foreign, YEAR, now()), None);
    }

    #[test]
    fn requests_that_break_the_rules_of_their_signer_fail() {
        let mut csr = approved_csr(&["server auth"]);
        let Some(CsrSigningCommand::Fail(why)) = plan(&csr, YEAR, now()) else {
            panic!("it is refused")
        };
        assert!(why.contains("usages did not match"), "{why}");
        let status = failed_status(&csr, &why, now());
        csr.status.conditions =
            kontiki_json::from_value(status["conditions"].clone()).expect("conditions");
        assert_eq!(csr.status.conditions.len(), 2);
        assert_eq!(plan(&csr, YEAR, now()), None);
    }

    #[test]
    fn requested_durations_are_limited() {
        let minutes = |m: u64| Duration::from_secs(m * 60);
        assert_eq!(requested_duration(None, YEAR), YEAR);
        assert_eq!(requested_duration(Some(3600), YEAR), minutes(60));
        assert_eq!(requested_duration(Some(1), YEAR), minutes(10));
        assert_eq!(requested_duration(Some(i64::MAX), YEAR), YEAR);
        assert_eq!(requested_duration(Some(3600), minutes(1)), minutes(1));
        let seconds_before_and_after_now = |life| {
            let (before, after) = validity(life, now());
            (
                now().duration_since(before).as_secs(),
                after.duration_since(now()).as_secs(),
            )
        };
        assert_eq!(seconds_before_and_after_now(minutes(60)), (300, 3600));
        assert_eq!(seconds_before_and_after_now(minutes(600)), (300, 595 * 60));
        assert_eq!(
            seconds_before_and_after_now(Duration::from_secs(20)),
            (10, 20)
        );
    }

    #[tokio::test]
    async fn certificates_are_signed_by_the_cluster_ca_after_the_second_of_a_revocation() {
        let (api, tasks) = (FakeApi::default(), kontiki_base::Tasks::default());
        let ca = Arc::new(Ca::create("kubernetes").expect("a CA"));
        let csr = approved_csr(&["digital signature", "client auth"]);
        let r = known::certificatesigningrequests();
        api.put(
            r,
            json!({
                "metadata": {"name": "csr-1"},
                "spec": {"request": csr.spec.request, "signerName": csr.spec.signer_name, "usages": csr.spec.usages},
                "status": {"conditions": csr.status.conditions},
            }),
        );
        let informers = SharedInformerFactory::new(api.api(), tasks.clone());
        let clock = Arc::new(kontiki_base::SystemClock);
        let context = ControllerContext::new(&informers, api.api(), tasks.clone(), clock);
        let (revocations, end) = (
            RevocationList::default(),
            Timestamp::now() + SignedDuration::from_secs(1),
        );
        revocations.replace(vec![kontiki_pki::Revocation::User(
            "system:node:n1".into(),
            end,
        )]);
        start(&context, ca.clone(), YEAR, revocations.clone());
        let wait = Wait::at_most(Duration::from_secs(10));
        let signed = wait
            .until("it is signed", async || {
                let object = api.object(r, "", "csr-1").expect("it exists");
                let csr: CertificateSigningRequest =
                    kontiki_json::from_value(object).expect("a request");
                Some(csr).filter(|csr| !csr.status.certificate.is_empty())
            })
            .await;
        assert!(tls::is_valid_client_certificate_for_ca(
            &signed.certificate_pem(),
            ca.cert_pem()
        ));
        let issued = kontiki_pki::CertificateSummary::from_pem(&signed.certificate_pem());
        assert!(!revocations.contains(&issued.expect("a certificate")));
        assert_eq!(signed.state(), CsrState::Approved, "conditions stay");
        tasks.stop().await;
    }
}
