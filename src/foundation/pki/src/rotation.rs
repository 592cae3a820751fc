//! Computes when a certificate is due for renewal, and generates the key and signing request for
//! its replacement. No I/O.

use jiff::{SignedDuration, Timestamp};
use rcgen::{CertificateParams, DistinguishedName, DnType, PublicKeyData, SanType, SigningKey};
use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};
use yasna::models::ObjectIdentifier;

use crate::{CertificateProfile, Error, Identity, ca, csr, pem, tls};

/// The earliest renewal, in percent of the validity.
const RENEW_PERCENT_MIN: f64 = 70.0;
/// The latest renewal, in percent of the validity.
const RENEW_PERCENT_MAX: f64 = 90.0;

/// The validity of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start.
    pub not_before: Timestamp,
    /// The end.
    pub not_after: Timestamp,
}

impl Validity {
    /// The validity of the first certificate of a PEM text.
    ///
    /// # Errors
    /// The certificate is missing or cannot be parsed.
    pub fn from_pem(cert_pem: &str) -> Result<Validity, Error> {
        ca::with_certificate(cert_pem, Validity::from_parsed)
    }

    /// The validity of a certificate in DER.
    ///
    /// # Errors
    /// The certificate cannot be parsed.
    pub fn from_der(der: &CertificateDer<'_>) -> Result<Validity, Error> {
        let parsed = X509Certificate::from_der(der).map_err(|e| Error::Parse {
            what: "certificate",
            why: e.to_string(),
        });
        Ok(Validity::from_parsed(&parsed?.1))
    }

    fn from_parsed(certificate: &X509Certificate<'_>) -> Validity {
        let time = |t: ASN1Time| Timestamp::from_second(t.timestamp()).unwrap_or(Timestamp::MAX);
        let validity = certificate.validity();
        Validity {
            not_before: time(validity.not_before),
            not_after: time(validity.not_after),
        }
    }
}

/// The time of renewal. It is derived from the certificate's hash: certificates that were issued
/// together are renewed at different times, and restarts do not change them.
///
/// # Errors
/// The certificate cannot be parsed.
pub fn renew_at(cert_pem: &str) -> Result<Timestamp, Error> {
    let digest = Sha256::digest(&tls::certificates(cert_pem)?[0]);
    let random = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    Ok(renewal_time(
        Validity::from_pem(cert_pem)?,
        f64::from(random) / f64::from(u32::MAX),
    ))
}

/// The renewal time at `fraction` of the way from the earliest (0) to the latest (1) renewal.
fn renewal_time(validity: Validity, fraction: f64) -> Timestamp {
    let percent = RENEW_PERCENT_MIN + fraction * (RENEW_PERCENT_MAX - RENEW_PERCENT_MIN);
    let seconds = validity
        .not_after
        .duration_since(validity.not_before)
        .as_secs_f64();
    let age = SignedDuration::try_from_secs_f64(seconds * percent / 100.0).unwrap_or_default();
    validity
        .not_before
        .saturating_add(age)
        .unwrap_or(validity.not_after)
}

/// A new key with the request for its certificate.
#[derive(Clone)]
pub struct PendingIdentity {
    /// The request (PKCS #10).
    pub request_pem: String,
    key_pem: String,
}

impl std::fmt::Debug for PendingIdentity {
    /// Omits the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingIdentity")
            .field("request_pem", &self.request_pem)
            .finish_non_exhaustive()
    }
}

impl PendingIdentity {
    /// Combines the issued certificate with its key.
    ///
    /// # Errors
    /// The text is not a certificate, or the certificate is for another key.
    pub fn complete(self, cert_pem: &str) -> Result<Identity, Error> {
        let identity = Identity {
            cert_pem: cert_pem.to_owned(),
            key_pem: self.key_pem,
        };
        // Fails unless the certificate and the key belong together.
        tls::certified_key(&identity)?;
        Ok(identity)
    }
}

/// Generates a key and the request for a certificate of this profile. The request has no usages:
/// they are a field of the CertificateSigningRequest.
///
/// # Errors
/// A name is not valid, or the key cannot be generated.
pub fn generate_request(profile: &CertificateProfile) -> Result<PendingIdentity, Error> {
    let create = || {
        let key = ca::generate_key()?;
        let mut name = DistinguishedName::new();
        if let Some(o) = &profile.organization {
            name.push(DnType::OrganizationName, o.as_str());
        }
        name.push(DnType::CommonName, profile.common_name.as_str());
        let mut params = CertificateParams::default();
        params.distinguished_name = name;
        for name in &profile.dns_names {
            params
                .subject_alt_names
                .push(SanType::DnsName(name.as_str().try_into()?));
        }
        let addresses = profile.addresses.iter().map(|a| SanType::IpAddress(*a));
        params.subject_alt_names.extend(addresses);
        Ok(PendingIdentity {
            request_pem: params.serialize_request(&key)?.pem()?,
            key_pem: key.serialize_pem(),
        })
    };
    create().map_err(|source| Error::Issue {
        subject: profile.common_name.clone(),
        source,
    })
}

/// Generates a key and the request for the client certificate of a user in any number of groups.
///
/// # Errors
/// The key cannot be generated.
pub fn generate_user_request(user: &str, groups: &[String]) -> Result<PendingIdentity, Error> {
    const ORGANIZATION: [u64; 4] = [2, 5, 4, 10];
    const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
    const ECDSA_WITH_SHA256: [u64; 7] = [1, 2, 840, 10045, 4, 3, 2];
    let key = ca::generate_key().map_err(|_| Error::Random)?;
    let groups = groups.iter().map(|group| (ORGANIZATION, group.as_str()));
    // RFC 2986, section 4. rcgen supports only one organization.
    let info = yasna::construct_der(|w| {
        w.write_sequence(|w| {
            w.next().write_u8(0);
            w.next().write_sequence(|w| {
                for (oid, value) in groups.chain([(COMMON_NAME, user)]) {
                    w.next().write_set(|w| {
                        w.next().write_sequence(|w| {
                            w.next().write_oid(&ObjectIdentifier::from_slice(&oid));
                            w.next().write_utf8_string(value);
                        });
                    });
                }
            });
            w.next().write_der(&key.subject_public_key_info());
            w.next()
                .write_tagged_implicit(yasna::Tag::context(0), |w| w.write_set(|_| ()));
        });
    });
    let signature = key.sign(&info).map_err(|_| Error::Random)?;
    let request = yasna::construct_der(|w| {
        w.write_sequence(|w| {
            w.next().write_der(&info);
            w.next().write_sequence(|w| {
                w.next()
                    .write_oid(&ObjectIdentifier::from_slice(&ECDSA_WITH_SHA256));
            });
            w.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    });
    Ok(PendingIdentity {
        request_pem: pem::encode_pem(csr::PEM_LABEL, &request),
        key_pem: key.serialize_pem(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ca, csr};

    #[test]
    fn the_request_of_a_user_has_a_p256_key() {
        let pending = generate_user_request("user", &[]).expect("a request");
        let key = rcgen::KeyPair::from_pem(&pending.key_pem).expect("a key");
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn renewal_is_between_70_and_90_percent_of_the_validity() {
        let at = |s| Timestamp::from_second(s).expect("in range");
        let validity = Validity {
            not_before: at(1000),
            not_after: at(2000),
        };
        assert_eq!(
            [0.0, 0.5, 1.0].map(|fraction| renewal_time(validity, fraction).as_second()),
            [1700, 1800, 1900]
        );
    }

    #[test]
    fn certificates_that_were_issued_together_are_renewed_at_different_times() {
        let ca = Ca::create("kubernetes").expect("a CA");
        let times: Vec<Timestamp> = (0..8)
            .map(|n| {
                let issued = ca.issue(&CertificateProfile::client(&format!("u{n}"), "g"));
                let cert_pem = issued.expect("issued").cert_pem;
                let at = renew_at(&cert_pem).expect("a time");
                assert_eq!(
                    renew_at(&cert_pem).expect("a time"),
                    at,
                    "restarts do not change it"
                );
                let validity = Validity::from_pem(&cert_pem).expect("a validity");
                assert!((renewal_time(validity, 0.0)..=renewal_time(validity, 1.0)).contains(&at));
                at
            })
            .collect();
        assert!(times.iter().any(|t| *t != times[0]), "{times:?}");
    }

    #[test]
    fn requests_have_the_names_of_the_profile() {
        let mut profile = CertificateProfile::server(
            "system:node:n1",
            &["n1".into()],
            &["192.0.2.1".parse().expect("an address")],
        );
        profile.organization = Some("system:nodes".into());
        let pending = generate_request(&profile).expect("a request");
        let read = csr::Pkcs10Request::from_pem(pending.request_pem.as_bytes()).expect("a request");
        assert_eq!(
            (read.common_name, read.organizations, read.dns_names),
            (
                profile.common_name,
                vec!["system:nodes".to_owned()],
                profile.dns_names
            )
        );
        assert_eq!(read.addresses, profile.addresses);
        assert!(!format!("{pending:?}").contains("PRIVATE"));
    }

    #[test]
    fn the_request_of_a_user_has_all_groups() {
        let groups = ["a", "b", "c"].map(String::from);
        let pending = generate_user_request("jörg", &groups).expect("a request");
        let request = csr::Pkcs10Request::from_pem(pending.request_pem.as_bytes()).expect("valid");
        assert_eq!(
            (&*request.common_name, &*request.organizations),
            ("jörg", &groups[..])
        );
    }
}
