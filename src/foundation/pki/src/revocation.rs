//! [`RevocationList`]: the client certificates that the servers of a machine refuse.

use std::path::Path;

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::files::{self, ReadableBy};
use crate::{CertificateSummary, Error, ecdsa};

/// The revocation of some certificates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Revocation {
    /// The certificate with this [fingerprint](CertificateSummary::fingerprint), in either
    /// [form](ecdsa) of its signature.
    Certificate(String),
    /// The certificates of a user that were issued before a time.
    User(String, Timestamp),
}

impl Revocation {
    fn covers(&self, certificate: &CertificateSummary) -> bool {
        match self {
            Revocation::Certificate(fingerprint) => *fingerprint == certificate.fingerprint,
            Revocation::User(user, time) => {
                *user == certificate.user && certificate.issued_at.is_none_or(|at| at < *time)
            }
        }
    }
}

/// A certificate in each form that its holder can give it.
fn forms(der: &CertificateDer<'_>) -> Vec<CertificateSummary> {
    let negated = ecdsa::with_negated_signature(der).map(CertificateDer::from);
    let negated = negated.as_ref().and_then(CertificateSummary::from_der);
    CertificateSummary::from_der(der)
        .into_iter()
        .chain(negated)
        .collect()
}

fn covers_any(revocations: &[Revocation], forms: &[CertificateSummary]) -> bool {
    forms
        .iter()
        .any(|form| revocations.iter().any(|r| r.covers(form)))
}

/// The revocations of a cluster. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct RevocationList(watch::Sender<Vec<Revocation>>);

impl RevocationList {
    /// Replaces the revocations.
    pub fn replace(&self, mut new: Vec<Revocation>) {
        new.sort();
        self.0
            .send_if_modified(|old| std::mem::replace(old, new) != *old);
    }

    /// Replaces the revocations by those of a file, if it exists.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn load(&self, path: &Path) -> Result<(), Error> {
        if let Some(text) = files::read(path)? {
            self.replace(serde_json::from_str(&text).map_err(|e| Error::Malformed {
                path: path.display().to_string(),
                why: e.to_string(),
            })?);
        }
        Ok(())
    }

    /// Saves the revocations, so that they apply from the first connection after a start.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        let text = kontiki_json::json!(*self.0.borrow()).to_string();
        files::write(path, &text, ReadableBy::Owner)
    }

    /// Whether a certificate that a client presents is revoked.
    pub fn refuses(&self, certificate: &CertificateDer<'_>) -> bool {
        let revocations = self.0.borrow();
        !revocations.is_empty() && covers_any(&revocations, &forms(certificate))
    }

    /// Whether a listed certificate, or one of this machine, is revoked. Authentication needs
    /// [`RevocationList::refuses`].
    pub fn contains(&self, certificate: &CertificateSummary) -> bool {
        self.0.borrow().iter().any(|r| r.covers(certificate))
    }

    /// The time until which new certificates of a user are revoked.
    pub fn end_for_user(&self, name: &str) -> Option<Timestamp> {
        let end = |revocation: &Revocation| match revocation {
            Revocation::User(user, end) if user == name => Some(*end),
            _ => None,
        };
        self.0.borrow().iter().filter_map(end).max()
    }

    /// Completes when the first certificate of a chain is revoked; never for an empty chain.
    pub fn wait_until_revoked(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> impl Future<Output = ()> + Send + use<> {
        self.wait_for_change(chain, false)
    }

    /// Completes when the first certificate of a chain is revoked or, if it `is_revoked` now, when
    /// that is taken back; never for an empty chain.
    pub fn wait_for_change(
        &self,
        chain: &[CertificateDer<'_>],
        is_revoked: bool,
    ) -> impl Future<Output = ()> + Send + use<> {
        let leaf = chain.first().map(forms);
        let mut list = self.0.subscribe();
        async move {
            if let Some(leaf) = leaf
                && (list
                    .wait_for(|all| covers_any(all, &leaf) != is_revoked)
                    .await)
                    .is_ok()
            {
                return;
            }
            std::future::pending::<()>().await;
        }
    }

    /// Reports each later change.
    pub fn changes(&self) -> watch::Receiver<Vec<Revocation>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ca, CertificateProfile};

    #[test]
    fn a_user_is_revoked_up_to_a_time() {
        let ca = Ca::create("test").expect("a CA");
        let issue = |user| {
            let identity = ca.issue(&CertificateProfile::client(user, "team"));
            CertificateSummary::from_pem(&identity.expect("issued").cert_pem).expect("a summary")
        };
        let (first, second) = (issue("a"), issue("b"));
        let at = first.issued_at.expect("the serial number has the time");
        let list = RevocationList::default();
        list.replace(vec![Revocation::User("a".into(), at)]);
        assert!(!list.contains(&first), "it was not issued earlier");
        let undated = CertificateSummary {
            issued_at: None,
            ..first.clone()
        };
        assert!(list.contains(&undated));
        list.replace(vec![Revocation::User("a".into(), Timestamp::MAX)]);
        assert!(list.contains(&first) && !list.contains(&second));
        list.replace(vec![Revocation::Certificate(second.fingerprint.clone())]);
        assert!(!list.contains(&first) && list.contains(&second) && !list.contains(&issue("b")));
    }

    #[test]
    fn a_fingerprint_revokes_both_forms_of_a_signature() {
        let ca = Ca::create("test").expect("a CA");
        let list = RevocationList::default();
        for _ in 0..20 {
            let identity = ca
                .issue(&CertificateProfile::client("a", "team"))
                .expect("issued");
            let issued = crate::pem::certificates(&identity.cert_pem)
                .expect("PEM")
                .remove(0);
            let negated =
                CertificateDer::from(ecdsa::with_negated_signature(&issued).expect("ECDSA"));
            let pem = crate::pem::encode_pem("CERTIFICATE", &negated);
            assert!(crate::tls::is_valid_client_certificate_for_ca(
                &pem,
                ca.cert_pem()
            ));
            assert!(issued != negated && !list.refuses(&issued));
            for revoked in [&issued, &negated] {
                let summary = CertificateSummary::from_der(revoked).expect("a summary");
                list.replace(vec![Revocation::Certificate(summary.fingerprint)]);
                assert!(list.refuses(&issued) && list.refuses(&negated));
            }
        }
    }
}
