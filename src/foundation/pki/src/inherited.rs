//! The keys of a cluster that Kontiki has taken over from k3s or kubeadm.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::PrivateKeyDer;
use sha2::{Digest, Sha256};
use yasna::models::ObjectIdentifier;
use yasna::{BERDecodable, Tag};

use crate::cluster_keys::InheritedClientCa;
use crate::pem::encode_pem;
use crate::{Ca, ClusterKeys, Error, Identity, tls};

const KEY_ID_PREFIX: &str = "Key-ID: ";
const RSA_ENCRYPTION: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC_PUBLIC_KEY: &[u64] = &[1, 2, 840, 10_045, 2, 1];

impl ClusterKeys {
    /// The keys of a cluster that goes on with these CAs and this key of service accounts. Private
    /// keys can be in PKCS #1, PKCS #8 or SEC 1.
    ///
    /// # Errors
    /// A key is not usable, or does not belong to its certificate.
    pub fn inherit(
        server_ca: &Identity,
        client_ca: &Identity,
        service_account_key_pem: &str,
    ) -> Result<ClusterKeys, Error> {
        let parse = |ca: &Identity| Ca::from_pem(&ca.cert_pem, &pkcs8_pem(&ca.key_pem)?);
        let ca = parse(server_ca)?;
        let mut keys = ClusterKeys::create()?;
        keys.ca_cert_pem = ca.cert_pem().to_owned();
        keys.ca_key_pem = ca.key_pem().to_owned();
        keys.service_account_key_pem = with_upstream_key_id(&pkcs8_pem(service_account_key_pem)?)?;
        if client_ca.cert_pem != server_ca.cert_pem {
            keys.rotated.inherited = Some(InheritedClientCa {
                cert_pem: client_ca.cert_pem.clone(),
                cross_cert_pem: parse(client_ca)?.cross_sign(&ca)?,
            });
        }
        keys.check()?;
        Ok(keys)
    }

    /// The CA of the API server's certificate for kubelets. Those of the former cluster trust only
    /// its client CA.
    ///
    /// # Errors
    /// The key is not usable.
    pub fn kubelet_client_ca(&self) -> Result<Ca, Error> {
        let ca = self.ca()?;
        let inherited = self.rotated.inherited.as_ref();
        let chain = ca.chain_pem().to_owned() + inherited.map_or("", |ca| &ca.cross_cert_pem);
        Ok(ca.with_chain(chain))
    }
}

/// Puts the `kid` that upstream gives to the tokens of a key before its PEM. Tokens that exist have
/// it, and so have the copies of the public key with which clouds verify new ones.
fn with_upstream_key_id(pem: &str) -> Result<String, Error> {
    let key = KeyPair::from_pem(pem).map_err(|error| Error::Parse {
        what: "service account key",
        why: error.to_string(),
    })?;
    let id = URL_SAFE_NO_PAD.encode(Sha256::digest(key.subject_public_key_info()));
    Ok(format!("{KEY_ID_PREFIX}{id}\n{pem}"))
}

/// The `kid` that a key of service accounts has had before a takeover.
pub fn inherited_key_id(pem: &str) -> Option<&str> {
    pem.lines().next()?.strip_prefix(KEY_ID_PREFIX)
}

/// The first private key of a text, in PKCS #8.
fn pkcs8_pem(pem: &str) -> Result<String, Error> {
    let key = tls::private_key(pem)?;
    let wrap = |algorithm: &[u64], curve: Option<ObjectIdentifier>| {
        yasna::construct_der(|writer| {
            writer.write_sequence(|fields| {
                fields.next().write_u8(0);
                fields.next().write_sequence(|identifier| {
                    let algorithm = ObjectIdentifier::from_slice(algorithm);
                    identifier.next().write_oid(&algorithm);
                    match &curve {
                        Some(curve) => identifier.next().write_oid(curve),
                        None => identifier.next().write_null(),
                    }
                });
                fields.next().write_bytes(key.secret_der());
            });
        })
    };
    let der = match &key {
        PrivateKeyDer::Pkcs1(_) => wrap(RSA_ENCRYPTION, None),
        PrivateKeyDer::Sec1(_) => wrap(EC_PUBLIC_KEY, Some(curve_of(key.secret_der())?)),
        _ => key.secret_der().to_vec(),
    };
    Ok(encode_pem("PRIVATE KEY", &der))
}

/// The curve of an `ECPrivateKey` (RFC 5915).
fn curve_of(sec1: &[u8]) -> Result<ObjectIdentifier, Error> {
    let curve = yasna::parse_der(sec1, |reader| {
        reader.read_sequence(|fields| {
            fields.next().read_u8()?;
            fields.next().read_der()?;
            let parameters = fields.next();
            let curve = parameters.read_tagged(Tag::context(0), ObjectIdentifier::decode_ber)?;
            fields.next().read_der()?;
            Ok(curve)
        })
    });
    curve.map_err(|error| Error::Parse {
        what: "EC key",
        why: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::is_valid_client_certificate_for_ca as is_valid;
    use crate::{CertificateProfile, kubeconfig};

    fn in_sec1(ca: &Ca) -> Identity {
        Identity {
            cert_pem: ca.cert_pem().to_owned(),
            key_pem: kubeconfig::client_key(ca.key_pem()),
        }
    }

    #[test]
    fn a_second_client_ca_is_trusted_until_a_rotation_ends() -> Result<(), Error> {
        let (server, client) = (Ca::create("server-ca@1")?, Ca::create("client-ca@1")?);
        let tokens = in_sec1(&Ca::create("tokens")?).key_pem;
        let mut keys = ClusterKeys::inherit(&in_sec1(&server), &in_sec1(&client), &tokens)?;
        assert_eq!(keys, ClusterKeys::from_json(&keys.to_json())?);
        assert_eq!(
            inherited_key_id(&keys.service_account_key_pem).map(str::len),
            Some(43)
        );
        let profile = CertificateProfile::client("user", "group");
        let old_user = client.issue(&profile)?.cert_pem;
        for _phase in 0..3 {
            assert!(is_valid(&old_user, &keys.trust().ca_pem));
            let for_kubelets = keys.kubelet_client_ca()?.issue(&profile)?.cert_pem;
            assert!(is_valid(&for_kubelets, client.cert_pem()));
            keys = keys.in_next_phase(false)?;
        }
        assert!(!is_valid(&old_user, &keys.trust().ca_pem));
        assert!(keys.retired_cas_pem().contains(&client.cert_pem().into()));
        Ok(())
    }

    #[test]
    fn the_key_of_another_ca_is_refused() -> Result<(), Error> {
        let (ca, other) = (in_sec1(&Ca::create("a")?), in_sec1(&Ca::create("b")?));
        let mixed = Identity {
            key_pem: other.key_pem.clone(),
            ..ca
        };
        assert!(ClusterKeys::inherit(&mixed, &mixed, &other.key_pem).is_err());
        Ok(())
    }
}
