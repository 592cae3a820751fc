//! Generates, parses and signs with bootstrap tokens, which authenticate a joining machine to the
//! cluster, and the cluster to the machine.
//!
//! Names and formats follow upstream's "Authenticating with Bootstrap Tokens", so that kubeadm can
//! use them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};

use crate::Error;

/// The namespace of the Secrets of tokens.
pub const NAMESPACE: &str = "kube-system";
/// The type of these Secrets.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// The prefix of the names of these Secrets; the token's id follows.
pub const SECRET_PREFIX: &str = "bootstrap-token-";
/// The prefix of the user names of tokens; the token's id follows.
pub const USER_PREFIX: &str = "system:bootstrap:";
/// The prefix of the user of a cloud instance that joins; the name of its node follows.
pub const INSTANCE_USER_PREFIX: &str = "system:bootstrap:instance:";
/// The group that may request the certificates of workers.
pub const WORKER_JOIN_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
/// The group of all tokens. Additional groups begin with it and a colon.
pub const BOOTSTRAPPERS_GROUP: &str = "system:bootstrappers";
/// The group of tokens that add a master to the cluster.
pub const MASTER_JOIN_GROUP: &str = "system:bootstrappers:kontiki:server";
/// The namespace of the ConfigMap that describes the cluster to machines that join.
pub const CLUSTER_INFO_NAMESPACE: &str = "kube-public";
/// The name of this ConfigMap.
pub const CLUSTER_INFO_NAME: &str = "cluster-info";
/// The key of the kubeconfig in this ConfigMap.
pub const CLUSTER_INFO_KUBECONFIG: &str = "kubeconfig";
/// Its key with the former CAs, whose pins still admit a machine.
pub const CLUSTER_INFO_FORMER_CAS: &str = "former-ca.crt";
/// The prefix of the keys of signatures in this ConfigMap; the token's id follows.
pub const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

const ID_CHARS: usize = 6;
const SECRET_CHARS: usize = 16;
/// The characters of ids and secrets.
const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
/// The longest suffix of an additional group.
const GROUP_SUFFIX_CHARS_MAX: usize = 256;

/// A token: `id.secret`, six and sixteen characters of `[a-z0-9]`.
#[derive(Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    id: String,
    secret: String,
}

impl std::fmt::Debug for BootstrapToken {
    /// Omits the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BootstrapToken")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl BootstrapToken {
    /// Parses a token; `None` if the text is not one.
    pub fn parse(text: &str) -> Option<BootstrapToken> {
        let (id, secret) = text.split_once('.')?;
        let is_valid =
            |s: &str, chars| s.len() == chars && s.bytes().all(|b| ALPHABET.contains(&b));
        (is_valid(id, ID_CHARS) && is_valid(secret, SECRET_CHARS)).then(|| BootstrapToken {
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }

    /// A token whose secret may have any form. Upstream signs with it, but authenticates no client.
    pub fn for_signing(id: String, secret: String) -> Option<BootstrapToken> {
        (BootstrapToken::is_id(&id) && !secret.is_empty()).then_some(BootstrapToken { id, secret })
    }

    /// Whether the text is the id of a token.
    pub fn is_id(text: &str) -> bool {
        text.len() == ID_CHARS && text.bytes().all(|b| ALPHABET.contains(&b))
    }

    /// Generates a token.
    ///
    /// # Errors
    /// The system's random number generator fails.
    pub fn random() -> Result<BootstrapToken, Error> {
        let text = random_text(ID_CHARS + SECRET_CHARS)?;
        let (id, secret) = text.split_at(ID_CHARS);
        Ok(BootstrapToken {
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }

    /// The public part, which identifies the Secret and the user.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The secret part.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// The whole token, as machines get it.
    pub fn text(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// Whether this is the token's secret. The comparison does not leak the secret through timing.
    pub fn has_secret(&self, secret: &[u8]) -> bool {
        // The position of the first difference between digests reveals nothing about the secret.
        Sha256::digest(&self.secret) == Sha256::digest(secret)
    }

    /// Signs a text with HS256: a JWS with detached payload (RFC 7515, appendix F), as in the
    /// ConfigMap `cluster-info`.
    pub fn sign(&self, text: &str) -> String {
        let header = format!(r#"{{"alg":"HS256","kid":"{}"}}"#, self.id);
        let header = BASE64.encode(header);
        let tag = hmac::sign(&self.key(), signing_input(&header, text).as_bytes());
        format!("{header}..{}", BASE64.encode(tag))
    }

    /// Whether this token has signed this text.
    pub fn verify(&self, signature: &str, text: &str) -> bool {
        let Some((header, tag)) = signature.split_once("..") else {
            return false;
        };
        let (Ok(decoded), Ok(tag)) = (BASE64.decode(header), BASE64.decode(tag)) else {
            return false;
        };
        let decoded: kontiki_json::Value = serde_json::from_slice(&decoded).unwrap_or_default();
        decoded["alg"] == "HS256"
            && decoded["kid"] == self.id.as_str()
            && hmac::verify(&self.key(), signing_input(header, text).as_bytes(), &tag).is_ok()
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes())
    }
}

fn signing_input(header: &str, text: &str) -> String {
    format!("{header}.{}", BASE64.encode(text))
}

/// Whether a token may have this group in addition to [`BOOTSTRAPPERS_GROUP`].
pub fn is_valid_extra_group(group: &str) -> bool {
    let Some(suffix) = group
        .strip_prefix(BOOTSTRAPPERS_GROUP)
        .and_then(|g| g.strip_prefix(':'))
    else {
        return false;
    };
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    suffix.len() <= GROUP_SUFFIX_CHARS_MAX
        && suffix
            .bytes()
            .all(|b| is_alphanumeric(b) || b == b':' || b == b'-')
        && suffix.bytes().next_back().is_some_and(is_alphanumeric)
}

fn random_text(chars: usize) -> Result<String, Error> {
    // Larger bytes would make the first characters of the alphabet more likely.
    const BYTE_MAX: u8 = (256 / ALPHABET.len() * ALPHABET.len() - 1) as u8;
    let random = SystemRandom::new();
    let mut out = String::with_capacity(chars);
    let mut bytes = [0; 64];
    while out.len() < chars {
        random.fill(&mut bytes).map_err(|_| Error::Random)?;
        let usable = bytes.iter().filter(|b| **b <= BYTE_MAX);
        out.extend(
            usable
                .map(|b| char::from(ALPHABET[usize::from(*b) % ALPHABET.len()]))
                .take(chars - out.len()),
        );
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_parsed_and_generated() {
        let token = BootstrapToken::parse("abcdef.0123456789abcdef").expect("a token");
        assert_eq!((token.id(), token.secret()), ("abcdef", "0123456789abcdef"));
        for wrong in [
            "",
            "abcdef",
            "abcdef.0123456789abcde",
            "abcdef.0123456789abcdeF",
            "abcde.0123456789abcdef",
            "abcdef.0123456789abcdef.",
            "eyJ.eyJ.sig",
        ] {
            assert_eq!(BootstrapToken::parse(wrong), None, "{wrong}");
        }
        let generated = BootstrapToken::random().expect("a token");
        assert_eq!(
            BootstrapToken::parse(&generated.text()),
            Some(generated.clone())
        );
        assert_ne!(generated, BootstrapToken::random().expect("another"));
        assert!(token.has_secret(b"0123456789abcdef") && !token.has_secret(b"0123456789abcdee"));
        assert!(!format!("{token:?}").contains("0123456789"));
    }

    #[test]
    fn signatures_are_valid_for_one_text_and_one_token() {
        let token = BootstrapToken::parse("abcdef.0123456789abcdef").expect("a token");
        let signature = token.sign("text");
        assert!(signature.contains("..") && token.verify(&signature, "text"));
        assert!(!token.verify(&signature, "texts") && !token.verify("..", "text"));
        // A forged token has the right id, but the wrong secret.
        let other = BootstrapToken::parse("abcdef.0123456789abcdee").expect("a token");
        assert!(!other.verify(&signature, "text"));
        // Computed with OpenSSL.
        assert_eq!(
            signature,
            "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..v28Ea_KqmHOtFWksJ_4tbV6AFRNzMkrRUG_jsuLJz-4"
        );
    }

    #[test]
    fn additional_groups_have_the_prefix_of_all_tokens() {
        for good in [
            MASTER_JOIN_GROUP,
            "system:bootstrappers:a",
            "system:bootstrappers:worker-1",
        ] {
            assert!(is_valid_extra_group(good), "{good}");
        }
        for bad in [
            "",
            "system:masters",
            "system:bootstrappers",
            "system:bootstrappers:",
            "system:bootstrappers:A",
            "system:bootstrappers:a:",
            "system:bootstrappersx",
        ] {
            assert!(!is_valid_extra_group(bad), "{bad}");
        }
    }
}
