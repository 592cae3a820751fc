//! Parses the certificates in Secrets of type `kubernetes.io/tls`, and generates the self-signed
//! default certificate. No I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_pki::ca::{self, CertificateProfile};
use kontiki_pki::rotation::Validity;
use ring::digest::{SHA256, digest};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, InconsistentKeys};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::config::TlsCertificate;
use crate::views::{ReferencedObjectState, SecretOrConfigMapView};

/// The name in the default certificate, which serves hostnames that have no certificate.
const DEFAULT_NAME: &str = "ingress.local";

/// The largest chain with its key, in base64. Each hostname has a copy.
pub(crate) const CERTIFICATE_BYTES_MAX: usize = 128 << 10;

/// The size of `tls.crt` and `tls.key` of a Secret, in base64.
pub(crate) fn certificate_bytes(secret: &SecretOrConfigMapView) -> usize {
    let values = ["tls.crt", "tls.key"].map(|key| secret.data.get(key));
    values.into_iter().flatten().map(String::len).sum()
}

/// A certificate with its DNS names and expiry time.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedCertificate {
    /// Chain and key.
    pub certificate: TlsCertificate,
    names: Vec<String>,
    not_after: Timestamp,
}

/// The value of a key of a Secret as text. Comments around PEM blocks can have any encoding.
pub fn secret_text(secret: &SecretOrConfigMapView, key: &str) -> Option<String> {
    let bytes = STANDARD.decode(secret.data.get(key)?).ok()?;
    Some(String::from_utf8_lossy_owned(bytes))
}

/// The validity of the certificate in a Secret; `None` if it has none that can be read.
pub fn validity(secret: &SecretOrConfigMapView) -> Option<Validity> {
    Validity::from_pem(&secret_text(secret, "tls.crt")?).ok()
}

/// Joins a chain with the key of its first certificate. `CertifiedKey::from_der` would refuse
/// certificates that only clients have to understand: of version 1, or with critical extensions.
pub(crate) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let key = kontiki_pki::tls::provider()
        .key_provider
        .load_private_key(key)?;
    let pin = chain.first().and_then(|c| ca::public_key_pin_of_der(c));
    let pin = pin.ok_or(CertificateError::BadEncoding)?;
    let public_key = key.public_key().ok_or(InconsistentKeys::Unknown)?;
    let hash = digest(&SHA256, &public_key);
    let hash = String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")));
    if !pin.ends_with(&hash) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Checks that TLS can use the key, and that it belongs to the first certificate. The error message
/// is meant to be appended to the name of the Secret.
fn check_key(chain_pem: &str, key_pem: &str) -> Result<(), String> {
    let certificate = CertificateDer::from_pem_slice(chain_pem.as_bytes())
        .map_err(|_| "has no PEM certificate in tls.crt")?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|_| "has no PEM private key in tls.key")?;
    match certified_key(vec![certificate], key) {
        Ok(_) => Ok(()),
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err("has a key in tls.key that does not match its certificate".into())
        }
        Err(e) => Err(format!("has a key or certificate that TLS cannot use: {e}")),
    }
}

impl NamedCertificate {
    /// Reads `tls.crt` and `tls.key` of a Secret.
    ///
    /// # Errors
    /// A key is missing or is not PEM, or the private key does not match the certificate.
    /// The message is meant to be appended to the name of the Secret.
    fn from_secret(secret: &SecretOrConfigMapView) -> Result<NamedCertificate, String> {
        if certificate_bytes(secret) > CERTIFICATE_BYTES_MAX {
            return Err("has a certificate chain that is too large for TLS".into());
        }
        let text = |key: &str| {
            let text = secret_text(secret, key);
            text.ok_or_else(|| format!("has no text in its key {key}"))
        };
        let (chain_pem, key_pem) = (text("tls.crt")?, text("tls.key")?);
        // The view caches the result of `check_key`, which takes a millisecond with RSA.
        secret
            .key_pair_check
            .get_or_init(|| check_key(&chain_pem, &key_pem))
            .clone()?;
        let unreadable = |e: kontiki_pki::Error| format!("has an unreadable certificate: {e}");
        Ok(NamedCertificate {
            names: ca::subject_alt_names(&chain_pem)
                .map_err(unreadable)?
                .dns_names,
            not_after: Validity::from_pem(&chain_pem)
                .map_err(unreadable)?
                .not_after,
            certificate: TlsCertificate { chain_pem, key_pem },
        })
    }

    /// Whether the certificate is valid for a hostname, which can be a wildcard itself.
    pub fn covers(&self, hostname: &str) -> bool {
        names_cover(&self.names, hostname)
    }

    /// Reads the certificate of a Secret, which has to be valid at `now`. The error message is
    /// meant to be appended to the name of the Secret.
    pub(crate) fn unexpired(
        secret: &ReferencedObjectState,
        now: Timestamp,
    ) -> Result<NamedCertificate, String> {
        let certificate = match secret {
            ReferencedObjectState::Found(secret) => NamedCertificate::from_secret(secret)?,
            ReferencedObjectState::Missing => return Err("does not exist".into()),
            ReferencedObjectState::NotReadYet => return Err("is not read yet".into()),
        };
        if certificate.not_after <= now {
            return Err("has an expired certificate".into());
        }
        Ok(certificate)
    }
}

/// Whether one of the names is the hostname, or a wildcard for it.
pub(crate) fn names_cover(names: &[String], hostname: &str) -> bool {
    let parent = hostname.split_once('.').map(|(_, domain)| domain);
    let mut names = names.iter().map(|name| name.to_lowercase());
    names.any(|name| name == hostname || (parent.is_some() && name.strip_prefix("*.") == parent))
}

/// Generates the self-signed default certificate.
///
/// # Errors
/// The key cannot be generated.
pub fn self_signed_default() -> Result<TlsCertificate, kontiki_pki::Error> {
    let ca = ca::Ca::create("Kontiki default certificate")?;
    let names = [DEFAULT_NAME.to_owned()];
    let identity = ca.issue(&CertificateProfile::server(DEFAULT_NAME, &names, &[]))?;
    Ok(TlsCertificate {
        chain_pem: identity.cert_pem,
        key_pem: identity.key_pem,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(chain: &[u8], key: &rcgen::KeyPair) -> Result<NamedCertificate, String> {
        let mut secret = SecretOrConfigMapView::default();
        let key = STANDARD.encode(key.serialize_pem());
        secret.data.insert("tls.crt".into(), STANDARD.encode(chain));
        secret.data.insert("tls.key".into(), key);
        NamedCertificate::from_secret(&secret)
    }

    #[test]
    fn text_in_another_encoding_may_precede_a_certificate() {
        let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("valid");
        let chain = [b"friendlyName: Z\xfcrich\n", made.cert.pem().as_bytes()].concat();
        let read = read(&chain, &made.signing_key).expect("usable");
        assert!(read.covers("a.test"));
    }

    #[test]
    fn a_certificate_that_only_clients_have_to_understand_needs_only_its_key() {
        let mut params = rcgen::CertificateParams::new(["a.test".to_owned()]).expect("valid");
        let mut extension = rcgen::CustomExtension::from_oid_content(&[2, 999, 1], vec![5, 0]);
        extension.set_criticality(true);
        params.custom_extensions.push(extension);
        let [key, other] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("a key"));
        let chain = params.self_signed(&key).expect("signed").pem();
        read(chain.as_bytes(), &key).expect("usable");
        let refusal = read(chain.as_bytes(), &other).expect_err("another key");
        assert!(refusal.contains("does not match"), "{refusal}");
    }
}
