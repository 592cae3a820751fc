//! [`Ca`]: creates and parses certificate authorities, and issues certificates. No I/O.

use std::net::IpAddr;
use std::ops::Range;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Name;

use crate::pem::{certificates, encode_pem};
use crate::{Error, csr};

/// kubeadm's default.
const CA_DAYS: i64 = 3650;
/// kubeadm's default.
const CERTIFICATE_DAYS: i64 = 365;
/// The start of the validity of a new CA, in seconds since the epoch. Certificates start with their
/// CA, so that neither a clock that is ahead when they are issued, nor one that is behind when they
/// are used, makes them invalid.
const CA_NOT_BEFORE: i64 = 24 * 3600;
/// For how long a CA vouches for what it signs near or after its end. A cluster that was off when
/// its CA expired has this time to move its machines to a new one.
pub(crate) const EXPIRED_CA_GRACE: jiff::SignedDuration = jiff::SignedDuration::from_hours(30 * 24);
/// 2026-01-01. A clock that shows an earlier time has not been set.
const EARLIEST_TIME: i64 = 1_767_225_600;

/// Separates the name of a CA from its generation, as in `kubernetes #2`.
const GENERATION_SEPARATOR: &str = " #";
/// The first byte of the serial numbers that hold the time of issue, and their length.
const TIMED_SERIAL_TAG: u8 = 0x4b;
const TIMED_SERIAL_BYTES: usize = 19;
/// The DNS name in the peer certificates of all masters.
pub const PEER_DNS_NAME: &str = "peer.kontiki";
/// The common name of the API server's client certificate for extension servers, which trust its
/// headers about the user of a request. No other client gets a certificate with this name.
pub const FRONT_PROXY_COMMON_NAME: &str = "front-proxy-client";
/// The DNS name in the certificates of the machine API, through which administrators manage a
/// machine that runs the node image.
pub const MACHINE_API_DNS_NAME: &str = "machine.kontiki";
/// The name that only the machine APIs of masters have. Clients require it before they send the
/// cluster's keys or a master's token.
pub const MASTER_API_DNS_NAME: &str = "master.machine.kontiki";

/// A certificate authority: its certificate and its key.
pub struct Ca {
    cert_pem: String,
    key_pem: String,
    /// The certificates that follow each one that it issues.
    chain_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate with its key, as PEM.
#[derive(Clone)]
pub struct Identity {
    /// The certificate.
    pub cert_pem: String,
    /// The private key: PKCS #8, unless it was read from a kubeconfig.
    pub key_pem: String,
}

impl std::fmt::Debug for Ca {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ca").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Identity {
    /// Omits the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity")
            .field("cert_pem", &self.cert_pem)
            .finish_non_exhaustive()
    }
}

impl Identity {
    /// Certificate and key as one text, for a single file that is written atomically.
    pub fn to_pem(&self) -> String {
        let line = |text: &str| format!("{}\n", text.trim_end());
        line(&self.cert_pem) + &line(&self.key_pem)
    }

    /// Parses the text of [`Identity::to_pem`]; `None` if certificate or key is missing.
    pub fn from_pem(text: &str) -> Option<Identity> {
        // The label has the kind of the key, as in `EC PRIVATE KEY`.
        let label = text.find("PRIVATE KEY-----")?;
        let (cert_pem, key_pem) = text.split_at(text[..label].rfind("-----BEGIN")?);
        cert_pem
            .contains("-----BEGIN CERTIFICATE")
            .then(|| Identity {
                cert_pem: cert_pem.to_owned(),
                key_pem: key_pem.to_owned(),
            })
    }
}

/// The validity of a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// One year, for certificates that are renewed.
    #[default]
    Year,
    /// As long as a new CA, for certificates that are not renewed.
    SameAsCa,
    /// One week, for keys that may leak.
    Week,
}

impl Lifetime {
    fn days(self) -> i64 {
        match self {
            Lifetime::Year => CERTIFICATE_DAYS,
            Lifetime::SameAsCa => CA_DAYS,
            Lifetime::Week => 7,
        }
    }
}

/// The subject, names and usages of a certificate.
#[derive(Clone, Debug, Default)]
pub struct CertificateProfile {
    /// The common name: the user of a client certificate.
    pub common_name: String,
    /// The organization: the group of a client certificate. rcgen supports only one.
    pub organization: Option<String>,
    /// The DNS names of a server.
    pub dns_names: Vec<String>,
    /// The addresses of a server.
    pub addresses: Vec<IpAddr>,
    /// Usage as a server.
    pub server: bool,
    /// Usage as a client.
    pub client: bool,
    /// The validity.
    pub lifetime: Lifetime,
}

impl CertificateProfile {
    /// A client certificate for this user and this group.
    pub fn client(user: &str, group: &str) -> CertificateProfile {
        let organization = Some(group.to_owned());
        CertificateProfile {
            common_name: user.to_owned(),
            organization,
            client: true,
            ..CertificateProfile::default()
        }
    }

    /// A master's certificate for connections between masters, as client and server. It is not
    /// renewed: the key of its CA is on the same disk, so that a shorter validity would not make it
    /// safer.
    pub fn peer(node: &str, addresses: &[IpAddr]) -> CertificateProfile {
        CertificateProfile {
            common_name: node.to_owned(),
            dns_names: vec![PEER_DNS_NAME.to_owned(), node.to_owned()],
            addresses: addresses.to_vec(),
            server: true,
            client: true,
            lifetime: Lifetime::SameAsCa,
            ..CertificateProfile::default()
        }
    }

    /// The certificate of the machine API until the machine has joined a cluster. It is a part of
    /// the machine config.
    pub fn machine_api(lifetime: Lifetime) -> CertificateProfile {
        CertificateProfile {
            lifetime,
            ..CertificateProfile::server(
                MACHINE_API_DNS_NAME,
                &[MACHINE_API_DNS_NAME.to_owned()],
                &[],
            )
        }
    }

    /// This profile with [`MASTER_API_DNS_NAME`] as a further name.
    #[must_use]
    pub fn for_master(mut self) -> CertificateProfile {
        self.dns_names.push(MASTER_API_DNS_NAME.to_owned());
        self
    }

    /// Whether a certificate has the subject, DNS names and addresses of this profile.
    pub fn matches(&self, cert_pem: &str) -> bool {
        with_certificate(cert_pem, |c| {
            let mut name = c.subject().iter_common_name();
            let mut organization = c.subject().iter_organization();
            let names = SubjectAltNames::of(c);
            name.next().and_then(|n| n.as_str().ok()) == Some(self.common_name.as_str())
                && organization.next().and_then(|o| o.as_str().ok()) == self.organization.as_deref()
                && names.dns_names == self.dns_names
                && names.addresses == self.addresses
        })
        .unwrap_or(false)
    }

    /// A server certificate for these names and addresses.
    pub fn server(
        common_name: &str,
        dns_names: &[String],
        addresses: &[IpAddr],
    ) -> CertificateProfile {
        CertificateProfile {
            common_name: common_name.to_owned(),
            dns_names: dns_names.to_vec(),
            addresses: addresses.to_vec(),
            server: true,
            ..CertificateProfile::default()
        }
    }
}

impl Ca {
    /// Creates a CA with this common name.
    ///
    /// # Errors
    /// The key cannot be generated, or the name is not valid.
    pub fn create(common_name: &str) -> Result<Ca, Error> {
        let key = generate_key().map_err(|_| Error::Random)?;
        Ca::self_signed(common_name, &key, validity(CA_NOT_BEFORE, CA_DAYS))
    }

    /// A CA with this key. The validity is in seconds since the epoch.
    pub(crate) fn self_signed(
        common_name: &str,
        key: &KeyPair,
        validity: Range<i64>,
    ) -> Result<Ca, Error> {
        let issue = |source| Error::Issue {
            subject: common_name.to_owned(),
            source,
        };
        let params = ca_params(common_name, validity);
        let cert_pem = params.self_signed(key).map_err(issue)?.pem();
        Ca::from_pem(&cert_pem, &key.serialize_pem())
    }

    /// Reads a CA from PEM.
    ///
    /// # Errors
    /// The texts are not a CA certificate and its key.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Ca, Error> {
        let parse = |e: rcgen::Error| Error::Parse {
            what: "CA",
            why: e.to_string(),
        };
        let key = KeyPair::from_pem(key_pem).map_err(parse)?;
        let public = key.public_key_raw().to_vec();
        let issuer = Issuer::from_ca_cert_pem(cert_pem, key).map_err(parse)?;
        let is_pair = with_certificate(cert_pem, |c| {
            c.public_key().subject_public_key.data == public
        })?;
        let is_root = with_certificate(cert_pem, |c| c.issuer() == c.subject())?;
        if !is_pair {
            return Err(Error::Parse {
                what: "CA",
                why: "the key does not belong to the certificate".into(),
            });
        }
        if is_root && has_wrong_signature(cert_pem, cert_pem)? {
            return Err(Error::Parse {
                what: "CA",
                why: "its signature is wrong".into(),
            });
        }
        Ok(Ca {
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            chain_pem: String::new(),
            issuer,
        })
    }

    /// This CA, with cross-signed certificates that follow each certificate that it issues.
    #[must_use]
    pub(crate) fn with_chain(self, chain_pem: String) -> Ca {
        Ca { chain_pem, ..self }
    }

    pub(crate) fn chain_pem(&self) -> &str {
        &self.chain_pem
    }

    /// 1 for the first CA of a cluster, and one more for each rotation.
    pub fn generation(&self) -> u32 {
        with_certificate(&self.cert_pem, |c| generation_of(c.subject())).unwrap_or(1)
    }

    /// Creates the CA that replaces this one. It has another name, because OpenSSL takes a
    /// certificate whose issuer has its own name for a root.
    pub(crate) fn create_successor(&self, base_name: &str) -> Result<Ca, Error> {
        Ca::create(&name_in_generation(base_name, self.generation() + 1))
    }

    /// Certifies the key of a successor until this CA expires, and at least for
    /// [`EXPIRED_CA_GRACE`], so that clients of this CA accept what the successor issues.
    pub(crate) fn cross_sign(&self, successor: &Ca) -> Result<String, Error> {
        let subject =
            with_certificate(&successor.cert_pem, |c| common_name(c.subject()).to_owned())?;
        let end =
            not_after_seconds(&self.cert_pem)?.max(now_seconds() + EXPIRED_CA_GRACE.as_secs());
        let mut params = ca_params(&subject, CA_NOT_BEFORE..end);
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(new_serial_number()?);
        let signed = params.signed_by(successor.issuer.key(), &self.issuer);
        Ok(signed
            .map_err(|source| Error::Issue { subject, source })?
            .pem())
    }

    pub(crate) fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }

    /// The certificate.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The private key.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Issues a certificate for a new key. It is valid from the start of this CA, and for its
    /// lifetime from now.
    ///
    /// # Errors
    /// A name is not valid, or signing failed.
    pub fn issue(&self, profile: &CertificateProfile) -> Result<Identity, Error> {
        self.issue_for_key(profile, &generate_key().map_err(|_| Error::Random)?)
    }

    pub(crate) fn issue_for_key(
        &self,
        profile: &CertificateProfile,
        key: &KeyPair,
    ) -> Result<Identity, Error> {
        let issue = |source| Error::Issue {
            subject: profile.common_name.clone(),
            source,
        };
        let organization = profile.organization.as_deref();
        let days = profile.lifetime.days();
        let start = with_certificate(&self.cert_pem, |c| c.validity().not_before.timestamp())?;
        let mut params =
            certificate_params(&profile.common_name, organization, validity(start, days));
        for name in &profile.dns_names {
            params
                .subject_alt_names
                .push(SanType::DnsName(name.as_str().try_into().map_err(issue)?));
        }
        params
            .subject_alt_names
            .extend(profile.addresses.iter().map(|a| SanType::IpAddress(*a)));
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
        ];
        if profile.server {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if profile.client {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(new_serial_number()?);
        let cert_pem = params.signed_by(key, &self.issuer).map_err(issue)?.pem() + &self.chain_pem;
        Ok(Identity {
            cert_pem,
            key_pem: key.serialize_pem(),
        })
    }

    /// The pin of this CA, which nodes check when they join: `sha256:` and the hex SHA-256 of its
    /// DER public key info.
    ///
    /// # Errors
    /// The certificate cannot be parsed.
    pub fn public_key_pin(&self) -> Result<String, Error> {
        public_key_pin(&self.cert_pem)
    }
}

/// The pin of a certificate: `sha256:` and the hex SHA-256 of its DER public key info.
///
/// # Errors
/// The certificate cannot be parsed.
pub fn public_key_pin(cert_pem: &str) -> Result<String, Error> {
    with_certificate(cert_pem, |c| pin_of_public_key(c.public_key().raw))
}

/// The pins of all certificates in a text; none if it is not PEM.
pub fn public_key_pins(bundle_pem: &str) -> Vec<String> {
    let all = certificates(bundle_pem).unwrap_or_default();
    all.iter()
        .filter_map(|c| public_key_pin_of_der(c))
        .collect()
}

/// The certificates of a text, each as PEM. They are encoded again, because PEM parsers differ in
/// the blocks that they skip.
///
/// # Errors
/// The text has no certificate, or a malformed block.
pub fn split_bundle(pem: &str) -> Result<Vec<String>, Error> {
    let all = certificates(pem)?;
    Ok(all.iter().map(|c| encode_pem("CERTIFICATE", c)).collect())
}

/// As [`public_key_pin`], for DER; `None` if it is no certificate.
pub fn public_key_pin_of_der(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(pin_of_public_key(certificate.public_key().raw))
}

pub(crate) fn pin_of_public_key(public_key_info: &[u8]) -> String {
    let hash = Sha256::digest(public_key_info);
    let hex = hex::encode(hash);
    format!("sha256:{hex}")
}

/// The names and addresses of a server certificate.
///
/// # Errors
/// The certificate cannot be parsed.
pub fn subject_alt_names(cert_pem: &str) -> Result<SubjectAltNames, Error> {
    with_certificate(cert_pem, SubjectAltNames::of)
}

/// The expiration of a certificate, in seconds since the epoch.
///
/// # Errors
/// The certificate cannot be parsed.
pub fn not_after_seconds(cert_pem: &str) -> Result<i64, Error> {
    with_certificate(cert_pem, |c| c.validity().not_after.timestamp())
}

/// The names and addresses of a server certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectAltNames {
    /// DNS names.
    pub dns_names: Vec<String>,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
}

impl SubjectAltNames {
    fn of(certificate: &X509Certificate<'_>) -> SubjectAltNames {
        let mut request = csr::Pkcs10Request::default();
        let extension = certificate.subject_alternative_name().ok().flatten();
        for name in extension.iter().flat_map(|a| &a.value.general_names) {
            request.add_name(name);
        }
        SubjectAltNames {
            dns_names: request.dns_names,
            addresses: request.addresses,
        }
    }
}

pub(crate) fn with_certificate<T>(
    pem: &str,
    f: impl FnOnce(&X509Certificate<'_>) -> T,
) -> Result<T, Error> {
    let parse = |why: String| Error::Parse {
        what: "certificate",
        why,
    };
    let (_, pem) =
        x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|e| parse(e.to_string()))?;
    let cert = pem.parse_x509().map_err(|e| parse(e.to_string()))?;
    Ok(f(&cert))
}

/// Whether the issuer's key refutes the certificate's signature. Unknown algorithms pass.
pub(crate) fn has_wrong_signature(cert_pem: &str, issuer_pem: &str) -> Result<bool, Error> {
    let verified = with_certificate(issuer_pem, |issuer| {
        with_certificate(cert_pem, |c| c.verify_signature(Some(issuer.public_key())))
    })??;
    Ok(verified == Err(x509_parser::error::X509Error::SignatureVerificationError))
}

/// Generates an ECDSA key on P-256. rcgen's default is P-384, which is many times slower in ring.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// The time for issuing certificates, in seconds since the epoch.
pub(crate) fn now_seconds() -> i64 {
    jiff::Timestamp::now().as_second().max(EARLIEST_TIME)
}

/// From `not_before` until `days` from now, in seconds since the epoch.
fn validity(not_before: i64, days: i64) -> Range<i64> {
    not_before..now_seconds().max(not_before) + days * 24 * 3600
}

fn common_name<'a>(name: &'a X509Name<'_>) -> &'a str {
    let first = name.iter_common_name().next();
    first.and_then(|n| n.as_str().ok()).unwrap_or_default()
}

/// The generation of the CA with this name.
pub(crate) fn generation_of(name: &X509Name<'_>) -> u32 {
    let parts = common_name(name).rsplit_once(GENERATION_SEPARATOR);
    parts.and_then(|(_, n)| n.parse().ok()).unwrap_or(1)
}

pub(crate) fn name_in_generation(base_name: &str, generation: u32) -> String {
    match generation {
        1 => base_name.to_owned(),
        n => format!("{base_name}{GENERATION_SEPARATOR}{n}"),
    }
}

/// A serial number with the time of issue, which the start of the validity does not show. A
/// revocation applies to the certificates that were issued before it.
pub(crate) fn new_serial_number() -> Result<SerialNumber, Error> {
    let mut serial = [0; TIMED_SERIAL_BYTES];
    SystemRandom::new()
        .fill(&mut serial)
        .map_err(|_| Error::Random)?;
    serial[0] = TIMED_SERIAL_TAG;
    serial[1..9].copy_from_slice(&jiff::Timestamp::now().as_millisecond().to_be_bytes());
    Ok(SerialNumber::from_slice(&serial))
}

/// The time in a serial number; `None` for those of other programs.
pub(crate) fn issue_time(serial: &[u8]) -> Option<jiff::Timestamp> {
    let time = serial.strip_prefix(&[TIMED_SERIAL_TAG])?.first_chunk();
    let time = time.filter(|_| serial.len() == TIMED_SERIAL_BYTES)?;
    jiff::Timestamp::from_millisecond(i64::from_be_bytes(*time)).ok()
}

fn ca_params(common_name: &str, validity: Range<i64>) -> CertificateParams {
    let mut params = certificate_params(common_name, None, validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params
}

fn certificate_params(
    common_name: &str,
    organization: Option<&str>,
    validity: Range<i64>,
) -> CertificateParams {
    let mut name = DistinguishedName::new();
    if let Some(o) = organization {
        name.push(DnType::OrganizationName, o);
    }
    name.push(DnType::CommonName, common_name);
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    let time_at = |seconds: i64| {
        let t = std::time::UNIX_EPOCH
            + std::time::Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
        t.into()
    };
    params.not_before = time_at(validity.start);
    params.not_after = time_at(validity.end);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_round_trips_and_keeps_its_pin() {
        let ca = Ca::create("kubernetes").expect("a new CA");
        let again = Ca::from_pem(ca.cert_pem(), ca.key_pem()).expect("reads back");
        assert_eq!(
            ca.public_key_pin().expect("pin"),
            again.public_key_pin().expect("pin")
        );
        assert!(ca.public_key_pin().expect("pin").starts_with("sha256:"));
    }

    #[test]
    fn the_key_of_another_ca_is_refused() {
        let (a, b) = (Ca::create("a").expect("CA"), Ca::create("b").expect("CA"));
        let e = Ca::from_pem(a.cert_pem(), b.key_pem()).expect_err("not a pair");
        assert!(e.to_string().contains("does not belong"), "{e}");
    }

    #[test]
    fn identities_round_trip_as_one_text() {
        let ca = Ca::create("kubernetes").expect("a new CA");
        let id = ca
            .issue(&CertificateProfile::client("me", "us"))
            .expect("issued");
        let text = id.to_pem();
        let read = Identity::from_pem(&text).expect("both are there");
        assert_eq!((&read.cert_pem, read.to_pem()), (&id.cert_pem, text));
        assert!(!format!("{read:?}").contains("PRIVATE"));
        assert!(Identity::from_pem(&id.cert_pem).is_none());
        assert!(Identity::from_pem(&id.key_pem).is_none());
    }

    #[test]
    fn client_certificates_name_user_and_group() {
        let ca = Ca::create("kubernetes").expect("a new CA");
        let id = ca
            .issue(&CertificateProfile::client("me", "system:masters"))
            .expect("issued");
        let der = certificates(&id.cert_pem).expect("PEM");
        let subject = crate::CertificateSubject::from_certificate(&der[0]).expect("a subject");
        assert_eq!(
            (subject.user.as_str(), subject.groups),
            ("me", vec!["system:masters".to_owned()])
        );
        assert!(
            not_after_seconds(&id.cert_pem).expect("a time") > jiff::Timestamp::now().as_second()
        );
    }
}
