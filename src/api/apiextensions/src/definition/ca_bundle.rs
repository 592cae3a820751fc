//! Checks that the CA bundle of a CRD's conversion webhook contains certificates. No I/O.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kontiki_model::apiextensions_v1::CustomResourceDefinition;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Checks a bundle, which is PEM in base64.
///
/// # Errors
/// Returns the reason if the bundle contains no certificate.
pub(super) fn check(bundle: &str) -> Result<(), String> {
    const NONE: &str = "unable to load root certificates: unable to parse bytes as PEM block";
    let pem = BASE64_STANDARD.decode(bundle).map_err(|_| NONE)?;
    let pem = String::from_utf8_lossy(&pem);
    let blocks = pem.split(BEGIN).skip(1);
    let mut bodies = blocks.filter_map(|b| b.split_once(END)).peekable();
    if bodies.peek().is_none() {
        return Err(NONE.to_owned());
    }
    let is_certificate = |body: &str| {
        let base64: String = body.split_ascii_whitespace().collect();
        BASE64_STANDARD
            .decode(base64)
            .is_ok_and(|der| is_sequence(&der))
    };
    if bodies.all(|(body, _)| is_certificate(body)) {
        Ok(())
    } else {
        Err("unable to load root certificates: x509: malformed certificate".to_owned())
    }
}

/// Whether these bytes are a single DER sequence, as every certificate is.
fn is_sequence(der: &[u8]) -> bool {
    let [0x30, length, rest @ ..] = der else {
        return false;
    };
    match usize::from(*length) {
        short @ 0..0x80 => rest.len() == short,
        long => {
            let Some((length, rest)) = rest.split_at_checked(long - 0x80) else {
                return false;
            };
            let value = length.iter().try_fold(0_usize, |n, b| {
                n.checked_mul(256)?.checked_add(usize::from(*b))
            });
            value == Some(rest.len())
        }
    }
}

/// The bundle of a CRD's conversion webhook, or empty.
pub(super) fn of(definition: &kontiki_json::Value) -> &str {
    let conversion = CustomResourceDefinition::of(definition).spec().conversion();
    conversion.webhook().client_config().ca_bundle().get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_has_certificates() {
        let bundle = |body: &[u8]| {
            let body = BASE64_STANDARD.encode(body);
            BASE64_STANDARD.encode(format!("{BEGIN}\n{body}\n{END}\n"))
        };
        assert!(check(&bundle(&[0x30, 2, 1, 2])).is_ok());
        let mut long = vec![0x30, 0x82, 1, 0];
        long.extend([0; 256]);
        assert!(check(&bundle(&long)).is_ok());
        assert!(check(&bundle(&[0x30, 3, 1, 2])).is_err());
        assert!(check(&bundle(b"")).is_err());
        assert!(check(&BASE64_STANDARD.encode("hello")).is_err());
        assert!(check("?").is_err());
    }
}
