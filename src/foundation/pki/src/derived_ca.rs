//! The CAs of kubelets and of the front proxy.
//!
//! Each is a root of its own, whose key is derived from that of the cluster CA. So all masters have
//! them without further files, also after a restore. Ed25519 signs deterministically, which makes
//! the certificates equal too.

use rcgen::KeyPair;

use crate::ca::{Ca, name_in_generation, with_certificate};
use crate::{EncryptionKey, Error};

/// The bytes before the seed in an Ed25519 key in PKCS #8 (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: &[u8] =
    b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

impl Ca {
    /// The CA of the kubelets' serving certificates. Clients of the API do not trust it.
    ///
    /// # Errors
    /// Signing failed.
    pub fn kubelet_serving_ca(&self) -> Result<Ca, Error> {
        self.derive("kubelet-serving-ca")
    }

    /// The CA of the certificate with which the API server names users to extension servers.
    ///
    /// # Errors
    /// Signing failed.
    pub fn front_proxy_ca(&self) -> Result<Ca, Error> {
        self.derive("front-proxy-ca")
    }

    fn derive(&self, common_name: &str) -> Result<Ca, Error> {
        let seed = EncryptionKey::derive(self.key_pem(), common_name)?;
        let validity = with_certificate(self.cert_pem(), |c| {
            c.validity().not_before.timestamp()..c.validity().not_after.timestamp()
        })?;
        let name = name_in_generation(common_name, self.generation());
        Ca::from_seed(&name, seed.expose(), validity)
    }

    /// The CA with the Ed25519 key of these 32 bytes. `validity` is in Unix time.
    pub(crate) fn from_seed(
        common_name: &str,
        seed: &[u8],
        validity: std::ops::Range<i64>,
    ) -> Result<Ca, Error> {
        let key = KeyPair::try_from([ED25519_PKCS8_PREFIX, seed].concat());
        let key = key.map_err(|source| Error::Issue {
            subject: common_name.to_owned(),
            source,
        })?;
        Ca::self_signed(common_name, &key, validity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CertificateProfile;
    use crate::tls::is_valid_client_certificate_for_ca;

    #[test]
    fn derived_cas_are_equal_on_all_masters_and_vouch_for_no_other() -> Result<(), Error> {
        let ca = Ca::create("kubernetes")?;
        let copy = Ca::from_pem(ca.cert_pem(), ca.key_pem())?;
        assert_eq!(
            ca.front_proxy_ca()?.cert_pem(),
            copy.front_proxy_ca()?.cert_pem()
        );
        let of_other_cluster = Ca::create("kubernetes")?.front_proxy_ca()?;
        let cas = [
            ca.front_proxy_ca()?,
            ca.kubelet_serving_ca()?,
            of_other_cluster,
            ca,
        ];
        for (n, issuer) in cas.iter().enumerate() {
            let issued = issuer
                .issue(&CertificateProfile::client("u", "g"))?
                .cert_pem;
            for (m, ca) in cas.iter().enumerate() {
                assert_eq!(
                    is_valid_client_certificate_for_ca(&issued, ca.cert_pem()),
                    n == m
                );
            }
        }
        Ok(())
    }
}
