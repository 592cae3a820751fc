//! Validates and merges the PEM texts of ClusterTrustBundles.

use std::collections::{BTreeMap, BTreeSet};

use x509_parser::parse_x509_certificate;

use crate::pem::{blocks, encode_pem};

const LABEL: &str = "CERTIFICATE";

/// Upstream's messages for a text that is not a set of CA certificates.
pub fn errors(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let mut anchors: BTreeMap<Vec<u8>, Vec<String>> = BTreeMap::new();
    for (index, block) in blocks(text).into_iter().enumerate() {
        let is_ca = parse_x509_certificate(&block.der)
            .ok()
            .filter(|(rest, _)| rest.is_empty())
            .map(|(_, certificate)| certificate.is_ca());
        let why = match is_ca {
            _ if block.label != LABEL => &format!("has bad block type: {}", block.label),
            _ if block.has_headers => "has PEM block headers",
            None => "does not parse as X.509",
            Some(false) => "does not have the CA bit set",
            Some(true) => {
                let indices = anchors.entry(block.der).or_default();
                indices.push(index.to_string());
                continue;
            }
        };
        errors.push(format!("entry {index} {why}"));
    }
    if !errors.is_empty() {
        return errors;
    }
    if anchors.is_empty() {
        return vec!["at least one trust anchor must be provided".into()];
    }
    let repeated = anchors.values().filter(|indices| indices.len() > 1);
    repeated
        .map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" ")))
        .collect()
}

/// The certificates of all texts, each once, without comments. The order depends only on the set
/// of certificates.
pub fn merge<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let all = texts.into_iter().flat_map(blocks);
    let anchors: BTreeSet<_> = all.filter(|b| b.label == LABEL).map(|b| b.der).collect();
    anchors.iter().map(|der| encode_pem(LABEL, der)).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;
    use crate::{Ca, CertificateProfile};

    #[test]
    fn a_bundle_is_a_set_of_ca_certificates() {
        let ca = Ca::create("a").expect("a CA");
        let good = ca.cert_pem();
        let leaf = ca.issue(&CertificateProfile::client("u", "g"));
        let garbage = encode_pem(LABEL, b"x");
        assert_eq!(errors(&format!("comment\n{good}end")), [""; 0]);
        for (text, why) in [
            ("x".to_owned(), "at least one trust anchor must be provided"),
            (good.repeat(2), "duplicate trust anchor (indices [0 1])"),
            (
                format!("{good}{garbage}"),
                "entry 1 does not parse as X.509",
            ),
            (encode_pem("KEY", b"x"), "entry 0 has bad block type: KEY"),
            (
                good.replacen('\n', "\nA: b\n\n", 1),
                "entry 0 has PEM block headers",
            ),
            (
                leaf.expect("issued").cert_pem,
                "entry 0 does not have the CA bit set",
            ),
        ] {
            assert_eq!(errors(&text), [why]);
        }
    }

    /// The conformance tests have such anchors.
    #[test]
    fn an_anchor_may_have_the_zero_values_of_go() {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(0.into());
        params.not_before = date_time_ymd(1, 1, 1);
        params.not_after = params.not_before;
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key");
        let anchor = params.self_signed(&key).expect("a certificate");
        assert_eq!(errors(&anchor.pem()), [""; 0]);
    }

    #[test]
    fn merging_drops_comments_and_duplicates() {
        let [a, b] = [b"a", b"b"].map(|der| encode_pem(LABEL, der));
        let first = format!("comment\n{b}{a}").replace('\n', "\r\n");
        assert_eq!(merge([&*first, &*b]), format!("{a}{b}"));
    }
}
