//! Parses JSON Web Key Sets (RFC 7517), and verifies the signatures of JWTs with their keys. No
//! I/O.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kontiki_api::object::{list, text};
use kontiki_json::Value;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey,
};

use crate::jws::UnverifiedJwt;

/// The maximum number of keys of an issuer; further ones are ignored.
const KEYS_MAX: usize = 100;

/// The public keys of an issuer.
pub(super) struct KeySet(Vec<PublicKey>);

struct PublicKey {
    id: String,
    /// The only algorithm that the key may be used with, or empty for any.
    algorithm: String,
    material: PublicKeyMaterial,
}

enum PublicKeyMaterial {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// The uncompressed point of a key on a curve.
    Ec {
        curve: String,
        point: Vec<u8>,
    },
}

impl KeySet {
    /// Reads a key set. Keys that cannot verify signatures are left out.
    ///
    /// # Errors
    /// It has no usable key.
    pub(super) fn parse(set: &Value) -> Result<KeySet, String> {
        let keys = list(set, &["keys"]).iter().filter_map(PublicKey::parse);
        let keys: Vec<PublicKey> = keys.take(KEYS_MAX).collect();
        if keys.is_empty() {
            return Err("the issuer's key set has no supported signing key".into());
        }
        Ok(KeySet(keys))
    }

    /// Whether one of the keys has signed the token.
    pub(super) fn has_signed(&self, jwt: &UnverifiedJwt<'_>) -> bool {
        let Some(signature) = jwt.signature() else {
            return false;
        };
        let (id, algorithm) = (jwt.header("kid"), jwt.header("alg"));
        let mut keys = self.0.iter().filter(|k| id.is_empty() || k.id == id);
        keys.any(|k| k.has_signed(algorithm, jwt.signing_input.as_bytes(), &signature))
    }
}

impl PublicKey {
    fn parse(key: &Value) -> Option<PublicKey> {
        let bytes = |name| {
            let unpadded = text(key, &[name]).trim_end_matches('=');
            let decoded = URL_SAFE_NO_PAD.decode(unpadded).ok();
            decoded.filter(|b| !b.is_empty())
        };
        if !matches!(text(key, &["use"]), "" | "sig") {
            return None;
        }
        let material = match text(key, &["kty"]) {
            "RSA" => {
                // Some issuers write signed numbers, whose leading zero ring refuses.
                let number =
                    |name| Some(bytes(name)?.into_iter().skip_while(|b| *b == 0).collect());
                let (n, e) = (number("n")?, number("e")?);
                PublicKeyMaterial::Rsa { n, e }
            }
            "EC" => {
                let curve = text(key, &["crv"]).to_owned();
                let length = coordinate_bytes(&curve)?;
                // Some issuers leave out leading zeros.
                let padded = |b: Vec<u8>| Some([vec![0; length.checked_sub(b.len())?], b].concat());
                let (x, y) = (padded(bytes("x")?)?, padded(bytes("y")?)?);
                // The first byte marks an uncompressed point (SEC 1).
                let point = [vec![4], x, y].concat();
                PublicKeyMaterial::Ec { curve, point }
            }
            _ => return None,
        };
        Some(PublicKey {
            id: text(key, &["kid"]).to_owned(),
            algorithm: text(key, &["alg"]).to_owned(),
            material,
        })
    }

    fn has_signed(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        if !self.algorithm.is_empty() && self.algorithm != algorithm {
            return false;
        }
        match &self.material {
            PublicKeyMaterial::Rsa { n, e } => rsa_parameters(algorithm).is_some_and(|p| {
                let key = RsaPublicKeyComponents { n, e };
                key.verify(p, message, signature).is_ok()
            }),
            PublicKeyMaterial::Ec { curve, point } => {
                let algorithm = match (algorithm, curve.as_str()) {
                    ("ES256", "P-256") => &ECDSA_P256_SHA256_FIXED,
                    ("ES384", "P-384") => &ECDSA_P384_SHA384_FIXED,
                    _ => return false,
                };
                UnparsedPublicKey::new(algorithm, point)
                    .verify(message, signature)
                    .is_ok()
            }
        }
    }
}

fn coordinate_bytes(curve: &str) -> Option<usize> {
    match curve {
        "P-256" => Some(32),
        "P-384" => Some(48),
        _ => None,
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &RSA_PSS_2048_8192_SHA256,
        "PS384" => &RSA_PSS_2048_8192_SHA384,
        "PS512" => &RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}
