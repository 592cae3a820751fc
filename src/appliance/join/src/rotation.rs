//! Renews a worker's certificates through CertificateSigningRequests while the worker runs, and
//! saves them to their files. No restart is needed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kontiki_base::clock::JumpDetector;
use kontiki_base::{Backoff, Clock, Tasks, error_chain};
use kontiki_pki::files::ReadableBy;
use kontiki_pki::rotation::{self, Validity};
use kontiki_pki::{CertificateProfile, CertificateSummary, Identity, files};
use kontiki_reconcile::Client;

use crate::certificate::{self, CertificateError, Purpose};

/// A certificate that was not saved is saved again after at most this time.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// A certificate that starts later than this was issued under a clock that was ahead.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);
const RETRY_DELAY_INITIAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Makes new connections use a certificate.
pub type InstallCertificate =
    Arc<dyn Fn(&Identity) -> Result<(), Box<dyn std::error::Error>> + Send + Sync>;

/// A certificate that is renewed before it expires.
#[derive(Clone)]
pub struct RotatedCertificate {
    /// The use of the certificate.
    pub purpose: Purpose,
    /// The subject and names of the certificate.
    pub profile: CertificateProfile,
    /// The generation of the CA that issues; 0 if it is not known. A certificate of an earlier one
    /// is renewed at once, and one of a later one at the start.
    pub ca_generation: u32,
    /// The PEM file with certificate and key.
    pub path: PathBuf,
    /// Called with the certificate at the start, and after each renewal.
    pub install: InstallCertificate,
    /// Called after each failed renewal.
    pub on_failure: Arc<dyn Fn() + Send + Sync>,
}

impl std::fmt::Debug for RotatedCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RotatedCertificate")
            .field("purpose", &self.purpose)
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

/// Reads the certificate in a file; `None` if there is none, or if it was issued for another
/// profile.
///
/// # Errors
/// The file exists but cannot be read.
pub fn load(
    path: &Path,
    profile: &CertificateProfile,
) -> Result<Option<Identity>, kontiki_pki::Error> {
    let identity = files::read(path)?.and_then(|text| Identity::from_pem(&text));
    Ok(identity.filter(|i| profile.matches(&i.cert_pem)))
}

/// Renews a certificate until the task group stops, starting from the certificate in its file. If
/// there is none, a request is sent at once.
///
/// # Errors
/// The file exists but cannot be read.
pub fn start(
    certificate: RotatedCertificate,
    client: Client,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Result<(), kontiki_pki::Error> {
    let mut current = load(&certificate.path, &certificate.profile)?;
    if let Some(identity) = &current
        && let Err(e) = (certificate.install)(identity)
    {
        tracing::warn!(path = %certificate.path.display(), error = error_chain(&*e), "a certificate is not usable, requesting a new one");
        current = None;
    }
    // A restore, or a rotation that was undone, has taken the CA of such a certificate away.
    let current = current.filter(|identity| {
        CertificateSummary::from_pem(&identity.cert_pem)
            .is_none_or(|s| !is_ca_withdrawn(s.ca_generation, certificate.ca_generation))
    });
    let name = format!("certificate {:?}", certificate.purpose);
    tasks.spawn_until_cancelled(name, async move {
        rotate(&certificate, &client, &*clock, current).await;
    });
    Ok(())
}

/// Whether the CA of a certificate is of a later generation than the one that issues now.
pub fn is_ca_withdrawn(generation: u32, issuing: u32) -> bool {
    (1..generation).contains(&issuing)
}

/// Whether it is of an earlier one.
pub fn is_ca_replaced(generation: u32, issuing: u32) -> bool {
    generation < issuing
}

#[derive(Debug, PartialEq, Eq)]
enum RotationStep {
    Wait(Duration),
    Renew,
}

fn plan(current: Option<&Identity>, now: Timestamp) -> RotationStep {
    let has_started = |identity: &&Identity| {
        Validity::from_pem(&identity.cert_pem)
            .is_ok_and(|v| v.not_before.duration_since(now) <= CLOCK_SKEW_MAX)
    };
    let due = current
        .filter(has_started)
        .and_then(|i| rotation::renew_at(&i.cert_pem).ok());
    match due.map(|due| Duration::try_from(due.duration_since(now)).unwrap_or_default()) {
        Some(remaining) if !remaining.is_zero() => {
            RotationStep::Wait(remaining.min(CHECK_INTERVAL_MAX))
        }
        _ => RotationStep::Renew,
    }
}

async fn rotate(
    certificate: &RotatedCertificate,
    client: &Client,
    clock: &dyn Clock,
    mut current: Option<Identity>,
) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    let (mut is_saved, mut jumps) = (true, JumpDetector::default());
    // A newer CA shows that this machine is about to get the next phase of a rotation.
    let is_of_current_ca = |identity: &&Identity| {
        let summary = CertificateSummary::from_pem(&identity.cert_pem);
        summary.is_some_and(|s| !is_ca_replaced(s.ca_generation, certificate.ca_generation))
    };
    loop {
        if let (false, Some(identity)) = (is_saved, &current) {
            is_saved = save(certificate, identity);
        }
        let delay = match plan(current.as_ref().filter(is_of_current_ca), clock.now()) {
            RotationStep::Wait(remaining) => remaining,
            RotationStep::Renew => match renew(certificate, client).await {
                Ok(identity) => {
                    is_saved = save(certificate, &identity);
                    let step = plan(Some(&identity).filter(is_of_current_ca), clock.now());
                    current = Some(identity);
                    if step != RotationStep::Renew {
                        backoff.reset();
                        continue;
                    }
                    tracing::warn!(
                        purpose = ?certificate.purpose,
                        "the new certificate is already due for renewal; check the clocks of this node and the masters"
                    );
                    backoff.next_delay()
                }
                Err(e) => {
                    (certificate.on_failure)();
                    let validity = current
                        .as_ref()
                        .and_then(|i| Validity::from_pem(&i.cert_pem).ok());
                    tracing::warn!(
                        purpose = ?certificate.purpose,
                        valid_until = validity.map(|v| v.not_after.to_string()),
                        error = error_chain(&e),
                        "a certificate is not renewed yet, trying again"
                    );
                    backoff.next_delay()
                }
            },
        };
        jumps.sleep(clock, delay).await;
    }
}

async fn renew(
    certificate: &RotatedCertificate,
    client: &Client,
) -> Result<Identity, CertificateError> {
    let (purpose, profile) = (certificate.purpose, &certificate.profile);
    // Waits for the certificate without a timeout.
    let identity = certificate::request(client, purpose, profile, None).await?;
    (certificate.install)(&identity).map_err(|e| kontiki_pki::Error::Parse {
        what: "certificate",
        why: error_chain(&*e),
    })?;
    let not_after = Validity::from_pem(&identity.cert_pem)?.not_after;
    tracing::info!(purpose = ?certificate.purpose, valid_until = %not_after, "this node has a new certificate");
    Ok(identity)
}

/// Returns whether the certificate was saved, as a secret file. A full disk does not prevent its
/// use; it is saved later, for the next start.
fn save(certificate: &RotatedCertificate, identity: &Identity) -> bool {
    match files::write(&certificate.path, &identity.to_pem(), ReadableBy::Owner) {
        Ok(()) => true,
        Err(e) => {
            tracing::warn!(
                error = error_chain(&e),
                "a certificate is not saved yet, trying again"
            );
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_pki::Ca;

    use super::*;

    #[test]
    fn certificates_are_renewed_before_they_expire() {
        let ca = Ca::create("kubernetes").expect("a CA");
        let now = Timestamp::now();
        let days = |d: i64| now + SignedDuration::from_hours(24 * d);
        let pending =
            rotation::generate_request(&CertificateProfile::client("u", "g")).expect("a request");
        let policy = kontiki_pki::sign::SigningPolicy {
            usages: Vec::new(),
            not_before: now,
            not_after: days(365),
        };
        let issued = ca
            .sign(pending.request_pem.as_bytes(), &policy)
            .expect("signed");
        let identity = pending.complete(&issued).expect("a pair");
        assert_eq!(plan(None, now), RotationStep::Renew);
        let wait = RotationStep::Wait(CHECK_INTERVAL_MAX);
        assert_eq!(plan(Some(&identity), now), wait);
        assert_eq!(plan(Some(&identity), days(250)), wait);
        assert_eq!(plan(Some(&identity), days(330)), RotationStep::Renew);
        assert_eq!(plan(Some(&identity), days(3300)), RotationStep::Renew);
        // The certificate is from a clock that was ahead.
        assert_eq!(plan(Some(&identity), days(-300)), RotationStep::Renew);
        let due = rotation::renew_at(&identity.cert_pem).expect("a time");
        let just_before_due = due - SignedDuration::from_secs(7);
        assert_eq!(
            plan(Some(&identity), just_before_due),
            RotationStep::Wait(Duration::from_secs(7))
        );
    }

    #[test]
    fn a_certificate_for_other_names_is_not_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("kubelet-server.pem");
        let profile = |ip: &str| {
            let ip = ip.parse().expect("an address");
            CertificateProfile::server("system:node:w1", &["w1".into()], &[ip])
        };
        assert!(load(&path, &profile("192.0.2.1")).expect("none").is_none());
        let ca = Ca::create("kubernetes").expect("a CA");
        let identity = ca.issue(&profile("192.0.2.1")).expect("issued");
        files::write(&path, &identity.to_pem(), ReadableBy::Owner).expect("written");
        assert!(load(&path, &profile("192.0.2.1")).expect("there").is_some());
        assert!(load(&path, &profile("192.0.2.2")).expect("there").is_none());
    }
}
