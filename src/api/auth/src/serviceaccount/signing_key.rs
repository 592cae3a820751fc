//! [`SigningKey`]: a private key that signs JWTs with ES256 or RS256 (RFC 7518).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kontiki_api::ApiError;
use kontiki_json::{Value, json};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair,
    RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, RsaKeyPair, RsaPublicKeyComponents,
    UnparsedPublicKey, VerificationAlgorithm,
};
use sha2::{Digest, Sha256};

/// How a key signs. The type of the key decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SignatureAlgorithm {
    /// ECDSA with P-256 and SHA-256.
    Es256,
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    Rs256,
}

impl SignatureAlgorithm {
    /// The `alg` of tokens.
    pub fn name(self) -> &'static str {
        match self {
            SignatureAlgorithm::Es256 => "ES256",
            SignatureAlgorithm::Rs256 => "RS256",
        }
    }
}

enum PrivateKey {
    Ecdsa(Box<EcdsaKeyPair>),
    Rsa(Box<RsaKeyPair>),
}

impl PrivateKey {
    fn public_key(&self) -> &[u8] {
        match self {
            PrivateKey::Ecdsa(key) => key.public_key().as_ref(),
            PrivateKey::Rsa(key) => key.public_key().as_ref(),
        }
    }
}

/// A key that signs and verifies tokens.
pub(super) struct SigningKey {
    key: PrivateKey,
    id: String,
    random: SystemRandom,
}

impl SigningKey {
    /// Reads a key in PEM; see [`SigningKey::from_pkcs8`].
    pub(super) fn from_pem(pem: &str) -> Result<SigningKey, kontiki_pki::Error> {
        let mut key = SigningKey::from_pkcs8(kontiki_pki::tls::private_key(pem)?.secret_der())?;
        if let Some(id) = kontiki_pki::inherited_key_id(pem) {
            id.clone_into(&mut key.id);
        }
        Ok(key)
    }

    /// Reads a key in PKCS #8: ECDSA P-256, or RSA with 2048, 3072 or 4096 bits.
    pub(super) fn from_pkcs8(der: &[u8]) -> Result<SigningKey, kontiki_pki::Error> {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &random)
            .map(|key| PrivateKey::Ecdsa(Box::new(key)))
            .or_else(|_| RsaKeyPair::from_pkcs8(der).map(|key| PrivateKey::Rsa(Box::new(key))))
            .map_err(|_| kontiki_pki::Error::Parse {
                what: "service account key",
                why: "it is neither an ECDSA P-256 key nor an RSA key of 2048, 3072 or 4096 bits in PKCS #8 \
                      (`openssl pkey` converts other formats)"
                    .into(),
            })?;
        let id = BASE64.encode(Sha256::digest(key.public_key()));
        Ok(SigningKey { key, id, random })
    }

    /// The `kid` of its tokens.
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn algorithm(&self) -> SignatureAlgorithm {
        match self.key {
            PrivateKey::Ecdsa(_) => SignatureAlgorithm::Es256,
            PrivateKey::Rsa(_) => SignatureAlgorithm::Rs256,
        }
    }

    /// The public key as a JSON Web Key.
    pub(super) fn jwk(&self) -> Value {
        let (id, algorithm) = (&self.id, self.algorithm().name());
        match &self.key {
            PrivateKey::Ecdsa(key) => {
                // An uncompressed point: a marker byte, then x and y with 32 bytes each.
                let (x, y) = key.public_key().as_ref()[1..].split_at(32);
                json!({"use": "sig", "kty": "EC", "kid": id, "crv": "P-256", "alg": algorithm, "x": BASE64.encode(x), "y": BASE64.encode(y)})
            }
            PrivateKey::Rsa(key) => {
                let public = RsaPublicKeyComponents::<Vec<u8>>::from(key.public());
                json!({"use": "sig", "kty": "RSA", "kid": id, "alg": algorithm, "n": BASE64.encode(public.n), "e": BASE64.encode(public.e)})
            }
        }
    }

    /// The signed JWT with these claims.
    pub(super) fn sign(&self, claims: &Value) -> Result<String, ApiError> {
        let header = json!({"alg": self.algorithm().name(), "kid": self.id});
        let message = format!(
            "{}.{}",
            BASE64.encode(header.to_string()),
            BASE64.encode(claims.to_string())
        );
        let (random, bytes) = (&self.random, message.as_bytes());
        let signature = match &self.key {
            PrivateKey::Ecdsa(key) => key.sign(random, bytes).map(|s| BASE64.encode(s)),
            PrivateKey::Rsa(key) => {
                let mut signature = vec![0; key.public().modulus_len()];
                let signed = key.sign(&RSA_PKCS1_SHA256, random, bytes, &mut signature);
                signed.map(|()| BASE64.encode(signature))
            }
        };
        let signature = signature.map_err(|_| ApiError::internal("signing a token failed"))?;
        Ok(format!("{message}.{signature}"))
    }

    /// Whether this key has made the signature, with the algorithm that the token names.
    pub(super) fn verifies_signature(
        &self,
        algorithm: &str,
        message: &str,
        signature: &[u8],
    ) -> bool {
        let verification: &dyn VerificationAlgorithm = match self.key {
            PrivateKey::Ecdsa(_) => &ECDSA_P256_SHA256_FIXED,
            PrivateKey::Rsa(_) => &RSA_PKCS1_2048_8192_SHA256,
        };
        let public_key = UnparsedPublicKey::new(verification, self.key.public_key());
        algorithm == self.algorithm().name()
            && public_key.verify(message.as_bytes(), signature).is_ok()
    }
}
