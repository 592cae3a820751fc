//! Splits a signed JWT (RFC 7515, compact form) into header, claims and signature, without
//! verifying it. No I/O.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kontiki_json::Value;

/// A JWT whose signature has not been verified.
pub(crate) struct UnverifiedJwt<'a> {
    /// The signed text: header and claims.
    pub(crate) signing_input: &'a str,
    pub(crate) header: Value,
    pub(crate) claims: Value,
    signature: &'a str,
}

impl UnverifiedJwt<'_> {
    /// Splits a token; `None` if it is not a JWT.
    pub(crate) fn parse(token: &str) -> Option<UnverifiedJwt<'_>> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let parse = |part| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        Some(UnverifiedJwt {
            signing_input: message,
            header: parse(header)?,
            claims: parse(claims)?,
            signature,
        })
    }

    /// A string parameter of the header; empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.header.get(name).and_then(Value::as_str);
        value.unwrap_or_default()
    }

    /// The signature; `None` if it is malformed.
    pub(crate) fn signature(&self) -> Option<Vec<u8>> {
        URL_SAFE_NO_PAD.decode(self.signature).ok()
    }
}
