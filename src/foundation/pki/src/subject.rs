//! Reads the Kubernetes user and groups from a client certificate, and what identifies it.

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::rotation::Validity;
use crate::{Error, ca, pem};

/// The user and groups of a client certificate: its common name and organizations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateSubject {
    /// The user.
    pub user: String,
    /// The groups.
    pub groups: Vec<String>,
}

impl CertificateSubject {
    /// Reads the subject. The caller has verified the certificate.
    ///
    /// # Errors
    /// The certificate cannot be parsed or has no common name.
    pub fn from_certificate(der: &CertificateDer<'_>) -> Result<CertificateSubject, Error> {
        let parse = |why: String| Error::Parse {
            what: "client certificate",
            why,
        };
        let (_, cert) = X509Certificate::from_der(der).map_err(|e| parse(e.to_string()))?;
        let subject = cert.subject();
        let user = subject
            .iter_common_name()
            .next()
            .and_then(|a| a.as_str().ok())
            .ok_or_else(|| parse("it has no common name".into()))?;
        let groups = subject
            .iter_organization()
            .filter_map(|a| a.as_str().ok().map(str::to_owned))
            .collect();
        Ok(CertificateSubject {
            user: user.to_owned(),
            groups,
        })
    }
}

/// What lists and revocations need of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateSummary {
    /// The common name.
    pub user: String,
    /// The organizations.
    pub groups: Vec<String>,
    /// The SHA-256 of the certificate in hex, as in the credential ID of the audit log.
    pub fingerprint: String,
    /// The [generation](crate::Ca::generation) of its issuer.
    pub ca_generation: u32,
    /// `None` for certificates that other programs have issued.
    pub issued_at: Option<Timestamp>,
    /// The end of its validity.
    pub not_after: Timestamp,
}

impl CertificateSummary {
    /// `None` if the bytes are no certificate, or it has no common name.
    pub fn from_der(der: &CertificateDer<'_>) -> Option<CertificateSummary> {
        let CertificateSubject { user, groups } = CertificateSubject::from_certificate(der).ok()?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Some(CertificateSummary {
            user,
            groups,
            fingerprint: hex::encode(Sha256::digest(der)),
            ca_generation: ca::generation_of(certificate.issuer()),
            issued_at: ca::issue_time(certificate.raw_serial()),
            not_after: Validity::from_der(der).ok()?.not_after,
        })
    }

    /// The summary of the first certificate in a text.
    pub fn from_pem(text: &str) -> Option<CertificateSummary> {
        CertificateSummary::from_der(pem::certificates(text).ok()?.first()?)
    }
}
