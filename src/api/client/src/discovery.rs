//! Discovery of the cluster's CA by a machine that has only a bootstrap token and perhaps a pin
//! (the hash of the CA's public key).
//!
//! As in kubeadm, the ConfigMap `cluster-info` is read without verifying the server. Then its CA
//! must match a pin, or the ConfigMap must be signed with the token. No secret is sent.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::view;
use kontiki_pki::BootstrapToken;
use kontiki_pki::bootstrap::{
    CLUSTER_INFO_FORMER_CAS, CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE,
    SIGNATURE_PREFIX,
};
use kontiki_pki::ca::{public_key_pin, split_bundle};
use kontiki_reconcile::CallError;
use kontiki_schema::yaml;
use serde::Deserialize;

use crate::{RawResponse, RestClient, RestClientConfig, SetupError};

/// The largest accepted difference between the clocks. Certificates are backdated by the same time.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// How the cluster is verified.
#[derive(Clone, Debug)]
pub enum Trust {
    /// A CA matches one of these pins (`sha256:` and 64 hex digits). Further CAs are trusted only
    /// if a server with a certificate of the pinned one names them.
    Pins(Vec<String>),
    /// `cluster-info` is signed with the token.
    Signature(BootstrapToken),
}

/// Why the cluster's CA could not be discovered.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The addresses of masters are not usable.
    #[error("the addresses of the masters cannot be used")]
    Setup(#[from] SetupError),
    /// No master returned `cluster-info`.
    #[error("cannot fetch cluster-info from any master")]
    Call(#[from] CallError),
    /// The response is not a valid `cluster-info`.
    #[error("{masters} returned an invalid cluster-info: {why}")]
    Malformed {
        /// The masters.
        masters: String,
        /// The reason.
        why: String,
    },
    /// The CA matches no pin.
    #[error(
        "the cluster's CA has pin {found}, and not {wanted}: either this is another cluster, or the pin is mistyped; \
         `kontiki token create --print-join-command` on a master prints the right one"
    )]
    PinMismatch {
        /// The pin of the cluster's CA.
        found: String,
        /// The expected pins.
        wanted: String,
    },
    /// The clocks differ too much for certificates to be valid.
    #[error(
        "the clock of this machine is {difference} {direction} that of the cluster, and certificates would not be valid: set it and join \
         again"
    )]
    ClockSkew {
        /// The difference.
        difference: String,
        /// `behind` or `ahead of`.
        direction: &'static str,
    },
    /// `cluster-info` has no signature for the token's id. The bootstrap signer may still add it.
    #[error(
        "the cluster's information is not signed with token {id} yet: if the token is mistyped, expired or of another cluster, make a \
         new one with `kontiki token create`"
    )]
    Unsigned {
        /// The token's id.
        id: String,
    },
    /// The signature of `cluster-info` does not match the token.
    #[error(
        "the cluster's information is not signed with token {id}: the token is wrong, expired or of another cluster; give a pin with \
         --discovery-token-ca-cert-hash, or make a new token with `kontiki token create`"
    )]
    InvalidSignature {
        /// The token's id.
        id: String,
    },
}

/// Discovers the cluster's CA (PEM) through the first of these masters that responds (each as
/// `https://HOST:PORT`).
///
/// # Errors
/// No master responded, or the cluster could not be verified.
pub async fn cluster_ca(masters: &[String], trust: &Trust) -> Result<String, DiscoveryError> {
    let client = RestClient::without_server_verification(masters)?;
    let response = get_cluster_info(&client).await?;
    check_clock(Timestamp::now(), response.server_time)?;
    match verify_cluster_info(&response.body, trust) {
        Ok(ca_pem) => Ok(ca_pem),
        Err(VerifyError::PartlyPinned(ca_pem)) => {
            let config = RestClientConfig {
                masters: masters.to_vec(),
                ca_pem,
                ..RestClientConfig::default()
            };
            Ok(published_cas(&RestClient::new(&config)?).await?)
        }
        Err(VerifyError::Unsigned(id)) => Err(DiscoveryError::Unsigned { id }),
        Err(VerifyError::Malformed(why)) => Err(DiscoveryError::Malformed {
            masters: masters.join(", "),
            why,
        }),
        Err(VerifyError::PinMismatch { found, wanted }) => {
            Err(DiscoveryError::PinMismatch { found, wanted })
        }
        Err(VerifyError::SignatureMismatch(id)) => Err(DiscoveryError::InvalidSignature { id }),
    }
}

/// Compares this machine's clock with the server's. The server is not verified yet, but a wrong
/// time can only prevent joining.
fn check_clock(local: Timestamp, cluster: Option<Timestamp>) -> Result<(), DiscoveryError> {
    let Some(cluster) = cluster else {
        return Ok(());
    };
    let ahead = local.duration_since(cluster);
    if ahead.abs() <= CLOCK_SKEW_MAX {
        return Ok(());
    }
    Err(DiscoveryError::ClockSkew {
        difference: format!("{:#}", SignedDuration::from_secs(ahead.abs().as_secs())),
        direction: if ahead.is_negative() {
            "behind"
        } else {
            "ahead of"
        },
    })
}

#[derive(Debug, PartialEq)]
enum VerifyError {
    Malformed(String),
    PinMismatch {
        found: String,
        wanted: String,
    },
    /// There are several CAs, of which this one has the pin.
    PartlyPinned(String),
    /// There is no signature with this token yet.
    Unsigned(String),
    /// The signature does not match.
    SignatureMismatch(String),
}

#[view(of = core_v1::ConfigMap)]
struct ClusterInfoView {
    data: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct KubeconfigView {
    clusters: Vec<NamedClusterView>,
}

#[derive(Deserialize)]
struct NamedClusterView {
    cluster: ClusterView,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ClusterView {
    certificate_authority_data: String,
}

impl ClusterInfoView {
    fn kubeconfig_and_ca(&self) -> Result<(&str, String), String> {
        let kubeconfig = self
            .data
            .get(CLUSTER_INFO_KUBECONFIG)
            .ok_or("it has no kubeconfig")?;
        let view: KubeconfigView = yaml::decode_leniently(kubeconfig).map_err(|e| e.to_string())?;
        let cluster = view
            .clusters
            .first()
            .ok_or("its kubeconfig names no cluster")?;
        let ca = STANDARD.decode(cluster.cluster.certificate_authority_data.trim());
        let ca = String::from_utf8(ca.map_err(|e| e.to_string())?);
        Ok((kubeconfig, ca.map_err(|e| e.to_string())?))
    }
}

/// The CAs that the cluster trusts, from a server that this client verifies.
///
/// # Errors
/// No master responded with a valid `cluster-info`.
pub async fn published_cas(client: &RestClient) -> Result<String, CallError> {
    let response = get_cluster_info(client).await?;
    let info = serde_json::from_slice::<ClusterInfoView>(&response.body).map_err(|e| e.to_string());
    info.and_then(|info| Ok(info.kubeconfig_and_ca()?.1))
        .map_err(CallError::Malformed)
}

async fn get_cluster_info(client: &RestClient) -> Result<RawResponse, CallError> {
    let path =
        format!("/api/v1/namespaces/{CLUSTER_INFO_NAMESPACE}/configmaps/{CLUSTER_INFO_NAME}");
    // The request has no content type and no body.
    client
        .request_raw(http::Method::GET, &path, "", Bytes::new())
        .await
}

/// The CA of `cluster-info`, if it can be trusted.
fn verify_cluster_info(body: &[u8], trust: &Trust) -> Result<String, VerifyError> {
    let malformed = |e: &dyn std::fmt::Display| VerifyError::Malformed(e.to_string());
    let info: ClusterInfoView = serde_json::from_slice(body).map_err(|e| malformed(&e))?;
    let (kubeconfig, ca) = info.kubeconfig_and_ca().map_err(VerifyError::Malformed)?;
    let mut candidates = split_bundle(&ca).map_err(|e| malformed(&e))?;
    let pin = public_key_pin(&candidates[0]).map_err(|e| malformed(&e))?;
    let former = info.data.get(CLUSTER_INFO_FORMER_CAS);
    candidates.extend(
        former
            .and_then(|pem| split_bundle(pem).ok())
            .unwrap_or_default(),
    );
    match trust {
        Trust::Pins(pins) => {
            let is_pinned = |pem: &&String| public_key_pin(pem).is_ok_and(|p| pins.contains(&p));
            match candidates.iter().find(is_pinned) {
                Some(_) if candidates.len() == 1 => Ok(candidates.remove(0)),
                // A pin covers one certificate. A man in the middle could have added the others.
                Some(pinned) => Err(VerifyError::PartlyPinned(pinned.clone())),
                None => Err(VerifyError::PinMismatch {
                    found: pin,
                    wanted: pins.join(" or "),
                }),
            }
        }
        Trust::Signature(token) => {
            let id = || token.id().to_owned();
            let key = format!("{SIGNATURE_PREFIX}{}", token.id());
            let signature = info
                .data
                .get(&key)
                .ok_or_else(|| VerifyError::Unsigned(id()))?;
            if token.verify(signature, kubeconfig) {
                Ok(ca)
            } else {
                Err(VerifyError::SignatureMismatch(id()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn cluster_info_body(ca: &str, more: &[(&str, &str)]) -> Vec<u8> {
        let mut data = json!({
            CLUSTER_INFO_KUBECONFIG: kontiki_pki::kubeconfig::without_user("https://192.0.2.1:6443", ca),
        });
        for (k, v) in more {
            data[*k] = (*v).into();
        }
        json!({"kind": "ConfigMap", "data": data})
            .to_string()
            .into_bytes()
    }

    #[test]
    fn the_ca_must_match_a_pin() {
        let ca = kontiki_pki::Ca::create("kubernetes").expect("a CA");
        let pin = ca.public_key_pin().expect("a pin");
        let pins = |p: &[&str]| Trust::Pins(p.iter().map(|p| (*p).to_owned()).collect());
        let body = cluster_info_body(ca.cert_pem(), &[]);
        let found = verify_cluster_info(&body, &pins(&["sha256:00", &pin]));
        assert_eq!(found.as_deref(), Ok(ca.cert_pem()));
        let refused = verify_cluster_info(&body, &pins(&["sha256:00"]));
        let wanted = "sha256:00".to_owned();
        assert_eq!(
            refused,
            Err(VerifyError::PinMismatch { found: pin, wanted })
        );
    }

    #[test]
    fn only_the_pinned_certificate_is_trusted() {
        let ca = kontiki_pki::Ca::create("kubernetes").expect("a CA");
        let foreign = kontiki_pki::Ca::create("kubernetes").expect("a CA");
        let trust = Trust::Pins(vec![ca.public_key_pin().expect("a pin")]);
        let followed_by_foreign = |first: &str| {
            let bundle = format!("{first}{}", foreign.cert_pem());
            verify_cluster_info(&cluster_info_body(&bundle, &[]), &trust)
        };
        assert_eq!(
            followed_by_foreign(ca.cert_pem()),
            Err(VerifyError::PartlyPinned(ca.cert_pem().into()))
        );
        // TLS skips a block with another label, and would trust the foreign CA alone.
        let relabelled = ca.cert_pem().replace("CERTIFICATE", "OTHER");
        let refused = followed_by_foreign(&relabelled);
        assert!(
            matches!(refused, Err(VerifyError::PinMismatch { .. })),
            "{refused:?}"
        );
    }

    #[test]
    fn without_a_pin_the_signature_must_match() {
        let ca = kontiki_pki::Ca::create("kubernetes").expect("a CA");
        let token = BootstrapToken::parse("abcdef.0123456789abcdef").expect("a token");
        let text = kontiki_pki::kubeconfig::without_user("https://192.0.2.1:6443", ca.cert_pem());
        let trust = Trust::Signature(token.clone());
        let signed = |text: &str| token.sign(text);
        let verify_with_signature = |s: &str| {
            verify_cluster_info(
                &cluster_info_body(ca.cert_pem(), &[("jws-kubeconfig-abcdef", s)]),
                &trust,
            )
        };
        assert_eq!(
            verify_with_signature(&signed(&text)).as_deref(),
            Ok(ca.cert_pem())
        );
        assert_eq!(
            verify_with_signature(&signed("other")),
            Err(VerifyError::SignatureMismatch("abcdef".into()))
        );
        assert_eq!(
            verify_cluster_info(&cluster_info_body(ca.cert_pem(), &[]), &trust),
            Err(VerifyError::Unsigned("abcdef".into()))
        );
    }

    #[test]
    fn clock_skew_is_an_error() {
        let at = |t: &str| t.parse::<Timestamp>().expect("a time");
        let cluster = Some(at("2030-01-01T00:00:00Z"));
        for within_limit in ["2029-12-31T23:55:00Z", "2030-01-01T00:05:00Z"] {
            assert!(
                check_clock(at(within_limit), cluster).is_ok(),
                "{within_limit}"
            );
        }
        assert!(check_clock(at("1970-01-01T00:00:00Z"), None).is_ok());
        for (local_time, want) in [
            ("2029-12-31T21:00:00Z", "is 3h behind that"),
            ("2030-01-01T00:06:10Z", "is 6m 10s ahead of that"),
        ] {
            let e = check_clock(at(local_time), cluster)
                .expect_err(local_time)
                .to_string();
            assert!(e.contains(want), "{e}");
        }
    }

    #[test]
    fn malformed_cluster_info_is_refused() {
        let trust = Trust::Pins(vec![]);
        for (body, want) in [
            (&b"<html>"[..], "expected value"),
            (b"{}", "no kubeconfig"),
            (
                br#"{"data":{"kubeconfig":"clusters: []"}}"#,
                "names no cluster",
            ),
        ] {
            let Err(VerifyError::Malformed(why)) = verify_cluster_info(body, &trust) else {
                panic!("{want}")
            };
            assert!(why.contains(want), "{why}");
        }
    }
}
