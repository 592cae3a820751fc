//! Converts between DER and PEM (RFC 7468). No I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::Error;

const PEM_LINE_CHARS: usize = 64;

/// Encodes DER as one PEM block.
pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    for line in text.as_bytes().chunks(PEM_LINE_CHARS) {
        out.extend(line.iter().map(|b| char::from(*b)));
        out.push('\n');
    }
    out + &format!("-----END {label}-----\n")
}

/// Parses the certificates of a PEM text.
///
/// # Errors
/// The text has no certificate, or is not PEM.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let parse = |why: String| Error::Parse {
        what: "certificate",
        why,
    };
    let certs: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|e| parse(e.to_string()))?;
    if certs.is_empty() {
        return Err(parse("there is no CERTIFICATE block".into()));
    }
    Ok(certs)
}

/// A block of a PEM text.
pub(crate) struct PemBlock<'a> {
    pub(crate) label: &'a str,
    pub(crate) has_headers: bool,
    pub(crate) der: Vec<u8>,
}

/// The blocks of any label. As Go's `pem.Decode`, this skips other text and malformed blocks.
pub(crate) fn blocks(text: &str) -> Vec<PemBlock<'_>> {
    let mut blocks = Vec::new();
    let (mut open, mut has_headers, mut encoded) = (None, false, String::new());
    for line in text.lines().map(str::trim_end) {
        let label_after = |prefix: &str| line.strip_prefix(prefix)?.strip_suffix("-----");
        if let Some(label) = label_after("-----BEGIN ") {
            open = Some(label);
            has_headers = false;
            encoded.clear();
        } else if let Some(label) = label_after("-----END ") {
            if open.take() == Some(label)
                && let Ok(der) = STANDARD.decode(&encoded)
            {
                blocks.push(PemBlock {
                    label,
                    has_headers,
                    der,
                });
            }
        } else if encoded.is_empty() && line.contains(':') {
            has_headers = true;
        } else {
            encoded.extend(line.split_ascii_whitespace());
        }
    }
    blocks
}
