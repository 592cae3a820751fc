//! The keys, stub requests and certificate chains of PodCertificateRequests.

use jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, SignatureAlgorithm};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_SIG_ED25519,
};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;

use crate::Error;
use crate::csr::Pkcs10Request;
use crate::pem::{blocks, encode_pem};

const LABEL: &str = "CERTIFICATE";

/// A `keyType` of which keys can be generated. ring generates neither RSA nor P-521 keys.
#[derive(Clone, Copy, Debug)]
pub struct PodKeyType(&'static SignatureAlgorithm);

impl PodKeyType {
    /// What to tell the user of another type.
    pub const ADVICE: &str = "use ECDSAP256, ECDSAP384 or ED25519";

    /// The type with this name in the API, if its keys can be generated.
    pub fn named(name: &str) -> Option<PodKeyType> {
        match name {
            "ECDSAP256" => Some(PodKeyType(&rcgen::PKCS_ECDSA_P256_SHA256)),
            "ECDSAP384" => Some(PodKeyType(&rcgen::PKCS_ECDSA_P384_SHA384)),
            "ED25519" => Some(PodKeyType(&rcgen::PKCS_ED25519)),
            _ => None,
        }
    }

    /// Generates a key.
    ///
    /// # Errors
    /// The random number generator fails.
    pub fn generate(self) -> Result<PodKey, Error> {
        let key = if self.0 == &rcgen::PKCS_ED25519 {
            KeyPair::try_from(ed25519_key()?)
        } else {
            KeyPair::generate_for(self.0)
        };
        let key = key.map_err(|_| Error::Random)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key).map_err(|_| Error::Random)?;
        Ok(PodKey {
            pem: encode_pem("PRIVATE KEY", key.serialized_der()),
            stub_request: request.der().to_vec(),
        })
    }
}

/// An Ed25519 key in version 1 of PKCS #8 (RFC 8410). ring writes version 2, which OpenSSL 3.0
/// cannot read.
fn ed25519_key() -> Result<Vec<u8>, Error> {
    const PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let seed = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    Ok([PREFIX, &seed.map_err(|_| Error::Random)?.expose()].concat())
}

/// The private key of a pod.
pub struct PodKey {
    /// The key as PKCS #8.
    pub pem: String,
    /// An empty PKCS #10 request that the key has signed, as DER.
    pub stub_request: Vec<u8>,
}

/// Why a stub request is invalid, in upstream's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum StubRequestError {
    #[error("must be a valid PKCS#10 CSR")]
    Malformed,
    #[error("RSA keys must have modulus size 3072 or 4096")]
    RsaSize,
    #[error("elliptic public keys must use curve P256 or P384")]
    Curve,
    #[error("unknown public key type; supported types are Ed25519, ECDSA, and RSA")]
    KeyType,
    #[error("invalid signature")]
    Signature,
}

/// Checks the key and the signature of a stub request.
///
/// # Errors
/// See [`StubRequestError`].
pub fn check_stub_request(der: &[u8]) -> Result<(), StubRequestError> {
    let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
        return Err(StubRequestError::Malformed);
    };
    let key = &request.certification_request_info.subject_pki;
    let algorithm = &key.algorithm;
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        let bytes = rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
        if ![3072, 4096].contains(&(bytes * 8)) {
            return Err(StubRequestError::RsaSize);
        }
    } else if algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
        // ring cannot verify a signature on P-521, which upstream allows.
        let curve = algorithm.parameters.as_ref().and_then(|p| p.as_oid().ok());
        if !curve.is_some_and(|curve| curve == OID_EC_P256 || curve == OID_NIST_EC_P384) {
            return Err(StubRequestError::Curve);
        }
    } else if algorithm.algorithm != OID_SIG_ED25519 {
        return Err(StubRequestError::KeyType);
    }
    request
        .verify_signature()
        .map_err(|_| StubRequestError::Signature)
}

/// Why an issued chain is invalid, in upstream's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ChainError {
    #[error("issued certificate chain must contain at least one certificate")]
    Empty,
    #[error("issued certificate chain must consist entirely of CERTIFICATE PEM blocks")]
    OtherBlocks,
    #[error("leaf certificate does not parse as valid X.509")]
    MalformedLeaf,
    #[error("leaf certificate was not issued to the requested public key")]
    OtherKey,
    #[error("intermediate certificate does not parse as valid X.509")]
    MalformedIntermediate,
}

/// The first certificate of an issued chain.
#[derive(Debug)]
pub struct IssuedLeaf {
    /// The start of its validity.
    pub not_before: Timestamp,
    /// The end of its validity.
    pub not_after: Timestamp,
    /// Its DNS names.
    pub dns_names: Vec<String>,
    /// Its e-mail addresses.
    pub emails: Vec<String>,
}

impl IssuedLeaf {
    /// Parses a PEM chain that has to be issued to the key of a stub request. As upstream, this
    /// verifies no signatures.
    ///
    /// # Errors
    /// See [`ChainError`].
    pub fn of_chain(chain: &str, stub_request: &[u8]) -> Result<IssuedLeaf, ChainError> {
        let chain = blocks(chain);
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err(ChainError::Empty);
        };
        if chain.iter().any(|block| block.label != LABEL) {
            return Err(ChainError::OtherBlocks);
        }
        let Ok(([], leaf)) = parse_x509_certificate(&leaf.der) else {
            return Err(ChainError::MalformedLeaf);
        };
        let is_requested = X509CertificationRequest::from_der(stub_request).is_ok_and(|(_, r)| {
            let (requested, issued) =
                (&r.certification_request_info.subject_pki, leaf.public_key());
            requested.algorithm.algorithm == issued.algorithm.algorithm
                && requested.subject_public_key.data == issued.subject_public_key.data
        });
        if !is_requested {
            return Err(ChainError::OtherKey);
        }
        if !(intermediates.iter()).all(|b| matches!(parse_x509_certificate(&b.der), Ok(([], _)))) {
            return Err(ChainError::MalformedIntermediate);
        }
        let mut names = Pkcs10Request::default();
        if let Some(extension) = leaf
            .subject_alternative_name()
            .map_err(|_| ChainError::MalformedLeaf)?
        {
            for name in &extension.value.general_names {
                names.add_name(name);
            }
        }
        let time = |seconds| Timestamp::from_second(seconds).map_err(|_| ChainError::MalformedLeaf);
        Ok(IssuedLeaf {
            not_before: time(leaf.validity().not_before.timestamp())?,
            not_after: time(leaf.validity().not_after.timestamp())?,
            dns_names: names.dns_names,
            emails: names.emails,
        })
    }
}

/// The certificates of a chain in their order, without comments and headers.
pub fn clean_chain(chain: &str) -> String {
    let chain = blocks(chain);
    chain.iter().map(|b| encode_pem(LABEL, &b.der)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_has_to_be_issued_to_the_generated_key() {
        for name in ["ECDSAP256", "ECDSAP384", "ED25519"] {
            let generate = || PodKeyType::named(name).expect(name).generate().expect(name);
            let (key, other) = (generate(), generate());
            assert_eq!(check_stub_request(&key.stub_request), Ok(()), "{name}");
            let mut forged = key.stub_request.clone();
            *forged.last_mut().expect("a signature") ^= 1;
            assert_eq!(
                check_stub_request(&forged),
                Err(StubRequestError::Signature)
            );

            let params = CertificateParams::new(["a.b".to_owned()]).expect("a name");
            let pair = KeyPair::from_pem(&key.pem).expect("PKCS #8");
            let chain = params.self_signed(&pair).expect("a certificate").pem();
            let leaf = IssuedLeaf::of_chain(&chain, &key.stub_request).expect("valid");
            assert_eq!(leaf.dns_names, ["a.b"]);
            assert!(IssuedLeaf::of_chain(&chain, &other.stub_request).is_err());
            for tail in [&key.pem, &encode_pem(LABEL, b"x")] {
                assert!(
                    IssuedLeaf::of_chain(&format!("{chain}{tail}"), &key.stub_request).is_err()
                );
            }
        }
    }
}
