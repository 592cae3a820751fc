//! Issues certificates for certificate signing requests, signed by a CA. No I/O.

use jiff::Timestamp;
use rcgen::{
    CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType,
    SigningKey,
};

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;

use crate::ca::{EXPIRED_CA_GRACE, new_serial_number};
use crate::pem::encode_pem;
use crate::rotation::Validity;
use crate::{Ca, Error, csr};

/// The object identifier of the basic constraints extension.
const BASIC_CONSTRAINTS: [u64; 4] = [2, 5, 29, 19];
/// An empty DER sequence, which means that the certificate is not a CA.
const NOT_A_CA: [u8; 2] = [0x30, 0];

/// The usages of `certificates.k8s.io` that are supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CertificateUsage {
    /// `digital signature`
    DigitalSignature,
    /// `key encipherment`
    KeyEncipherment,
    /// `server auth`
    ServerAuth,
    /// `client auth`
    ClientAuth,
}

impl CertificateUsage {
    /// Parses the API's name of a usage; `None` if it is not supported.
    pub fn parse(text: &str) -> Option<CertificateUsage> {
        let all = [
            CertificateUsage::DigitalSignature,
            CertificateUsage::KeyEncipherment,
            CertificateUsage::ServerAuth,
            CertificateUsage::ClientAuth,
        ];
        all.into_iter().find(|u| u.as_str() == text)
    }

    /// The API's name of the usage.
    pub fn as_str(self) -> &'static str {
        match self {
            CertificateUsage::DigitalSignature => "digital signature",
            CertificateUsage::KeyEncipherment => "key encipherment",
            CertificateUsage::ServerAuth => "server auth",
            CertificateUsage::ClientAuth => "client auth",
        }
    }
}

/// The usages and validity of the certificates that a signer issues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigningPolicy {
    /// The usages.
    pub usages: Vec<CertificateUsage>,
    /// The start of the validity.
    pub not_before: Timestamp,
    /// The end of the validity. It is capped at the expiry of the CA, but not below 30 days.
    pub not_after: Timestamp,
}

impl Ca {
    /// Issues a certificate for the subject, names and key of a request; both are PEM. Other
    /// extensions of the request are ignored.
    ///
    /// # Errors
    /// The request or its signature is invalid.
    pub fn sign(&self, request_pem: &[u8], policy: &SigningPolicy) -> Result<String, Error> {
        let request = csr::Pkcs10Request::from_pem(request_pem)?;
        let issue = |source| Error::Issue {
            subject: request.common_name.clone(),
            source,
        };
        let malformed = |why: String| Error::Parse {
            what: "certificate signing request",
            why,
        };
        let ca_not_after = Validity::from_pem(self.cert_pem())?.not_after;
        let grace_end = policy.not_before.checked_add(EXPIRED_CA_GRACE);
        let not_after_max = grace_end.map_or(ca_not_after, |end| end.max(ca_not_after));
        let mut params = self.template(policy, not_after_max)?;
        params.subject_alt_names = subject_alt_names(&request).map_err(issue)?;
        let template = params
            .signed_by(self.issuer().key(), self.issuer())
            .map_err(issue)?;

        let block = Pem::iter_from_buffer(request_pem)
            .next()
            .and_then(Result::ok)
            .ok_or_else(|| malformed("there is no PEM block".into()))?;
        let (_, parsed) = X509CertificationRequest::from_der(&block.contents)
            .map_err(|e| malformed(e.to_string()))?;
        let info = &parsed.certification_request_info;
        let der = self
            .sign_with_subject_and_key(template.der(), info.subject.as_raw(), info.subject_pki.raw)
            .map_err(issue)?;
        Ok(encode_pem("CERTIFICATE", &der) + self.chain_pem())
    }

    /// The certificate without subject and key.
    fn template(
        &self,
        policy: &SigningPolicy,
        not_after_max: Timestamp,
    ) -> Result<CertificateParams, Error> {
        let mut params = CertificateParams::default();
        params.serial_number = Some(new_serial_number()?);
        let system_time = |time: Timestamp| {
            std::time::SystemTime::try_from(time).expect("Linux counts seconds in 64 bits")
        };
        params.not_before = system_time(policy.not_before).into();
        params.not_after = system_time(policy.not_after.min(not_after_max)).into();
        params.use_authority_key_identifier_extension = true;
        for usage in &policy.usages {
            match usage {
                CertificateUsage::DigitalSignature => {
                    params.key_usages.push(KeyUsagePurpose::DigitalSignature);
                }
                CertificateUsage::KeyEncipherment => {
                    params.key_usages.push(KeyUsagePurpose::KeyEncipherment);
                }
                CertificateUsage::ServerAuth => {
                    let purpose = ExtendedKeyUsagePurpose::ServerAuth;
                    params.extended_key_usages.push(purpose);
                }
                CertificateUsage::ClientAuth => {
                    let purpose = ExtendedKeyUsagePurpose::ClientAuth;
                    params.extended_key_usages.push(purpose);
                }
            }
        }
        let mut not_a_ca = CustomExtension::from_oid_content(&BASIC_CONSTRAINTS, NOT_A_CA.into());
        not_a_ca.set_criticality(true);
        params.custom_extensions.push(not_a_ca);
        Ok(params)
    }

    /// Replaces subject and key of the template and signs it again: rcgen supports neither all
    /// kinds of keys nor several organizations.
    fn sign_with_subject_and_key(
        &self,
        template: &[u8],
        subject: &[u8],
        key: &[u8],
    ) -> Result<Vec<u8>, rcgen::Error> {
        let parts = yasna::parse_der(template, |r| {
            r.read_sequence(|r| {
                let parts = r.next().read_sequence(|r| {
                    let mut part = || r.next().read_der();
                    // Version, serial number, algorithm, issuer, validity, subject, key,
                    // extensions.
                    Ok([
                        part()?,
                        part()?,
                        part()?,
                        part()?,
                        part()?,
                        part()?,
                        part()?,
                        part()?,
                    ])
                })?;
                let _signature_algorithm = r.next().read_der()?;
                let _signature = r.next().read_der()?;
                Ok(parts)
            })
        });
        let mut parts = parts.map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        parts[5] = subject.to_owned();
        parts[6] = key.to_owned();
        let body = yasna::construct_der(|w| {
            w.write_sequence(|w| parts.iter().for_each(|p| w.next().write_der(p)));
        });
        let signature = self.issuer().key().sign(&body)?;
        Ok(yasna::construct_der(|w| {
            w.write_sequence(|w| {
                w.next().write_der(&body);
                w.next().write_der(&parts[2]);
                w.next().write_bitvec_bytes(&signature, signature.len() * 8);
            });
        }))
    }
}

fn subject_alt_names(request: &csr::Pkcs10Request) -> Result<Vec<SanType>, rcgen::Error> {
    let dns = request.dns_names.iter().map(|n| n.as_str().try_into());
    let emails = request.emails.iter().map(|n| n.as_str().try_into());
    let uris = request.uris.iter().map(|n| n.as_str().try_into());
    let addresses = request.addresses.iter().map(|a| Ok(SanType::IpAddress(*a)));
    dns.map(|n| n.map(SanType::DnsName))
        .chain(emails.map(|n| n.map(SanType::Rfc822Name)))
        .chain(addresses)
        .chain(uris.map(|n| n.map(SanType::URI)))
        .collect()
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use rcgen::{DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P384_SHA384};

    use super::*;
    use crate::rotation::generate_request;
    use crate::{CertificateProfile, CertificateSubject, tls};

    fn policy(usages: &[CertificateUsage]) -> SigningPolicy {
        let now = Timestamp::now();
        SigningPolicy {
            usages: usages.to_vec(),
            not_before: now - SignedDuration::from_mins(5),
            not_after: now + SignedDuration::from_hours(1),
        }
    }

    #[test]
    fn certificates_have_subject_and_key_of_the_request() {
        let ca = Ca::create("kubernetes").expect("a CA");
        let pending = generate_request(&CertificateProfile::client(
            "system:node:n1",
            "system:nodes",
        ))
        .expect("a request");
        let policy = policy(&[
            CertificateUsage::DigitalSignature,
            CertificateUsage::ClientAuth,
        ]);
        let cert_pem = ca
            .sign(pending.request_pem.as_bytes(), &policy)
            .expect("signed");
        assert!(tls::is_valid_client_certificate_for_ca(
            &cert_pem,
            ca.cert_pem()
        ));
        let subject =
            CertificateSubject::from_certificate(&tls::certificates(&cert_pem).expect("PEM")[0]);
        let subject = subject.expect("a subject");
        assert_eq!(subject.user, "system:node:n1");
        assert_eq!(subject.groups, ["system:nodes"]);
        let validity = Validity::from_pem(&cert_pem).expect("a validity");
        assert_eq!(validity.not_after.as_second(), policy.not_after.as_second());
        assert!(pending.complete(&cert_pem).is_ok());
        let other = generate_request(&CertificateProfile::client(
            "system:node:n1",
            "system:nodes",
        ))
        .expect("a request");
        assert!(
            other.clone().complete(&cert_pem).is_err(),
            "it has another key"
        );
        // A server certificate cannot authenticate clients.
        let serving = self::policy(&[
            CertificateUsage::DigitalSignature,
            CertificateUsage::ServerAuth,
        ]);
        let serving = ca
            .sign(other.request_pem.as_bytes(), &serving)
            .expect("signed");
        assert!(!tls::is_valid_client_certificate_for_ca(
            &serving,
            ca.cert_pem()
        ));
    }

    #[test]
    fn all_organizations_and_kinds_of_keys_are_supported() {
        let ca = Ca::create("kubernetes").expect("a CA");
        let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).expect("a key");
        let mut params = CertificateParams::default();
        let mut name = DistinguishedName::new();
        name.push(DnType::OrganizationName, "a");
        // A second organization, as OpenSSL encodes it.
        name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "b");
        name.push(DnType::CommonName, "jane");
        params.distinguished_name = name;
        let text = params.serialize_request(&key).expect("a request").pem();
        let cert_pem = ca
            .sign(
                text.expect("PEM").as_bytes(),
                &policy(&[CertificateUsage::ClientAuth]),
            )
            .expect("signed");
        let der = tls::certificates(&cert_pem).expect("PEM");
        let subject = CertificateSubject::from_certificate(&der[0]).expect("a subject");
        assert_eq!((subject.user.as_str(), subject.groups.len()), ("jane", 2));
        assert!(tls::is_valid_client_certificate_for_ca(
            &cert_pem,
            ca.cert_pem()
        ));
    }

    #[test]
    fn certificates_expire_with_their_ca_or_after_its_grace() {
        let ca = Ca::create("kubernetes").expect("a CA");
        let pending = generate_request(&CertificateProfile::client("u", "g")).expect("a request");
        let mut policy = policy(&[CertificateUsage::ClientAuth]);
        policy.not_after = Timestamp::MAX;
        let cert_pem = ca
            .sign(pending.request_pem.as_bytes(), &policy)
            .expect("signed");
        let ca_validity = Validity::from_pem(ca.cert_pem()).expect("a validity");
        let issued = Validity::from_pem(&cert_pem).expect("a validity");
        assert_eq!(issued.not_after, ca_validity.not_after);
        policy.not_before = ca_validity.not_after;
        let late = ca.sign(pending.request_pem.as_bytes(), &policy);
        let late = Validity::from_pem(&late.expect("signed")).expect("a validity");
        assert_eq!(late.not_after, policy.not_before + EXPIRED_CA_GRACE);
    }
}
