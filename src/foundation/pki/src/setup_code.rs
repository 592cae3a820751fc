//! [`SetupCode`]: the secret that a machine without a config shows on its console.
//!
//! Both sides of the machine API derive one CA from it, so the code authenticates the machine to
//! the administrator, and the administrator to the machine. A machine with a locked disk shows a
//! code too, which grants no access and only encrypts the recovery key on its way.

use std::fmt;
use std::str::FromStr;

use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};

use crate::{Ca, CertificateProfile, EncryptionKey, Error, Identity, Lifetime};

/// Crockford's Base32, which has no two characters that look alike.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// 100 bits. A client on the network gets the public key, and can test guesses against it.
const CHARS: usize = 20;
const GROUP_CHARS: usize = 4;
/// The clock of a new machine can have any time, so the CA is valid from 1970 to 2200.
const VALIDITY: std::ops::Range<i64> = 0..7_258_118_400;

/// A code, as in `7k2m-q9x4-0b3d-ht6w-z8c1`.
#[derive(Clone, PartialEq, Eq)]
pub struct SetupCode([u8; CHARS]);

impl SetupCode {
    /// Generates a code.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn random() -> Result<SetupCode, Error> {
        let mut bytes = [0; CHARS];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| Error::Random)?;
        let to_char = |byte| ALPHABET[usize::from(byte) % ALPHABET.len()];
        Ok(SetupCode(bytes.map(to_char)))
    }

    /// The key for secrets that only the machine with this code may read.
    pub fn encryption_key(&self) -> EncryptionKey {
        let hash = Sha256::new()
            .chain_update("kontiki console code")
            .chain_update(self.0);
        let bytes: [u8; 32] = hash.finalize().into();
        EncryptionKey::from(bytes)
    }

    /// The PEM of the CA, and a certificate of it for the machine API's server or client.
    ///
    /// # Errors
    /// Signing failed.
    pub fn credentials(&self, admin_group: &str) -> Result<(String, Identity), Error> {
        let ca = Ca::from_seed("setup-ca", &Sha256::digest(self.0), VALIDITY)?;
        let identity = ca.issue(&CertificateProfile {
            organization: Some(admin_group.to_owned()),
            client: true,
            ..CertificateProfile::machine_api(Lifetime::SameAsCa)
        })?;
        Ok((ca.cert_pem().to_owned(), identity))
    }
}

/// A text is no [`SetupCode`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the code on the machine's console has five groups of four characters")]
pub struct InvalidSetupCode;

impl FromStr for SetupCode {
    type Err = InvalidSetupCode;

    fn from_str(text: &str) -> Result<SetupCode, InvalidSetupCode> {
        let text = text.to_lowercase().replace(['-', ' '], "");
        let text = text.replace('o', "0").replace(['i', 'l'], "1");
        let is_valid = |chars: &[u8; CHARS]| chars.iter().all(|c| ALPHABET.contains(c));
        let chars = text.as_bytes().try_into().ok().filter(is_valid);
        let code = chars.map(SetupCode);
        code.ok_or(InvalidSetupCode)
    }
}

impl fmt::Display for SetupCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.0.chunks(GROUP_CHARS).map(String::from_utf8_lossy);
        f.write_str(&groups.collect::<Vec<_>>().join("-"))
    }
}

impl fmt::Debug for SetupCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SetupCode(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::is_valid_client_certificate_for_ca;

    #[test]
    fn only_the_same_code_gives_the_same_ca() {
        let credentials = |text: &str| {
            let code: SetupCode = text.parse().expect("a code");
            code.credentials("admins").expect("signed")
        };
        let (ca, _) = credentials("7k2m-q9x4-0b3d-ht6w-z8c1");
        let is_trusted =
            |text| is_valid_client_certificate_for_ca(&credentials(text).1.cert_pem, &ca);
        assert!(is_trusted("7K2M Q9X4 OB3D HT6W Z8Cl"));
        assert!(!is_trusted("7k2m-q9x4-0b3d-ht6w-z8c2"));
        assert!("7k2m-q9x4".parse::<SetupCode>().is_err());
        let random = SetupCode::random().expect("generated");
        assert_eq!(random.to_string().parse(), Ok(random));
    }
}
