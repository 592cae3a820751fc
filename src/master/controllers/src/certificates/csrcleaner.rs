//! The CSR cleaner: deletes CertificateSigningRequests some time after they were decided, or if
//! they stay pending.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::certificates_v1::RequestConditionType;
use kontiki_base::Clock;
use kontiki_pki::rotation::Validity;
use kontiki_reconcile::{Action, CallError, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of_names};
use crate::views::{CertificateSigningRequest, CsrState};

const WORKERS: usize = 1;
/// How long a request is kept after it was approved, denied or failed.
const DECIDED_TTL: Duration = Duration::from_secs(3600);
/// How long a request may stay pending, or approved without a certificate.
const PENDING_TTL: Duration = Duration::from_secs(24 * 3600);
/// Requests with a later expiration are checked again after this time, as the clock may be
/// adjusted.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);

struct CsrCleaner {
    requests: CachedClient<CertificateSigningRequest>,
    clock: Arc<dyn Clock>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let requests = context.cached_client::<CertificateSigningRequest>(
        known::certificatesigningrequests(),
        "csrcleaner",
    );
    let queue = queue_of_names(&requests);
    let controller = CsrCleaner {
        requests,
        clock: context.clock.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// When a request may be deleted. `None` if the request lacks the timestamp from which its TTL
/// runs.
fn expiration(csr: &CertificateSigningRequest) -> Option<Timestamp> {
    let time = |text: Option<&str>| text.and_then(|t| t.parse::<Timestamp>().ok());
    let after_condition = |kind: RequestConditionType, ttl: Duration| {
        let c = csr.condition(kind)?;
        time(c.last_update_time.as_deref())?.checked_add(ttl).ok()
    };
    match csr.state() {
        CsrState::Pending => time(csr.metadata.creation_timestamp.as_deref())?
            .checked_add(PENDING_TTL)
            .ok(),
        CsrState::Denied => after_condition(RequestConditionType::Denied, DECIDED_TTL),
        CsrState::Failed => after_condition(RequestConditionType::Failed, DECIDED_TTL),
        CsrState::Approved if csr.status.certificate.is_empty() => {
            after_condition(RequestConditionType::Approved, PENDING_TTL)
        }
        CsrState::Approved => {
            let not_after = Validity::from_pem(&csr.certificate_pem())
                .ok()
                .map(|v| v.not_after);
            [
                after_condition(RequestConditionType::Approved, DECIDED_TTL),
                not_after,
            ]
            .into_iter()
            .flatten()
            .min()
        }
    }
}

#[async_trait]
impl Reconciler<String> for CsrCleaner {
    fn name(&self) -> &'static str {
        "csrcleaner"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        self.requests.wait_for_sync().await;
        let Some(csr) = self.requests.get("", key) else {
            return Ok(Action::AwaitChange);
        };
        let Some(expiration) = expiration(&csr) else {
            return Ok(Action::AwaitChange);
        };
        let remaining =
            Duration::try_from(expiration.duration_since(self.clock.now())).unwrap_or_default();
        if !remaining.is_zero() {
            return Ok(Action::RequeueAfter(remaining.min(RECHECK_INTERVAL_MAX)));
        }
        self.requests.delete_if_same_uid(&csr).await?;
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use kontiki_json::json;
    use kontiki_pki::{Ca, CertificateProfile};

    use super::*;

    fn expiration_with_condition(kind: &str, certificate: &str) -> Option<String> {
        let mut object = json!({
            "metadata": {"name": "csr-1", "creationTimestamp": "2030-01-01T00:00:00Z"},
            "status": {"certificate": STANDARD.encode(certificate)},
        });
        if !kind.is_empty() {
            object["status"]["conditions"] = json!([
                {"type": kind, "status": "True", "lastUpdateTime": "2030-01-01T10:00:00Z"}
            ]);
        }
        let csr = kontiki_json::from_value(object).expect("a request");
        expiration(&csr).map(|t| t.to_string())
    }

    #[test]
    fn decided_and_pending_requests_expire() {
        let hour_later = Some("2030-01-01T11:00:00Z".to_owned());
        assert_eq!(
            expiration_with_condition("", "").as_deref(),
            Some("2030-01-02T00:00:00Z")
        );
        assert_eq!(expiration_with_condition("Denied", ""), hour_later);
        assert_eq!(expiration_with_condition("Failed", ""), hour_later);
        assert_eq!(
            expiration_with_condition("Approved", "").as_deref(),
            Some("2030-01-02T10:00:00Z")
        );
        assert_eq!(
            expiration_with_condition("Approved", "no certificate"),
            hour_later
        );
    }

    #[test]
    fn an_approved_request_expires_with_its_certificate() {
        let ca = Ca::create("kubernetes").expect("a CA");
        let issued = ca
            .issue(&CertificateProfile::client("u", "g"))
            .expect("issued");
        let validity = Validity::from_pem(&issued.cert_pem).expect("a validity");
        let want = validity
            .not_after
            .min("2030-01-01T11:00:00Z".parse().expect("a time"));
        assert_eq!(
            expiration_with_condition("Approved", &issued.cert_pem),
            Some(want.to_string())
        );
    }
}
