//! The metrics of the kubelet's certificates: their remaining lifetimes, and failed renewals.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use jiff::Timestamp;
use kontiki_base::Metrics;
use kontiki_pki::Identity;
use kontiki_pki::rotation::Validity;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::Gauge;

/// The end of a certificate's validity in seconds since the epoch, or 0 without a certificate. It
/// is encoded as the seconds that remain.
#[derive(Clone, Debug, Default)]
struct Expiry(Arc<AtomicI64>);

impl EncodeMetric for Expiry {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        encoder.encode_gauge(&(self.0.load(Ordering::Relaxed) - Timestamp::now().as_second()))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }

    fn is_empty(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}

/// The metrics of one certificate. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct CertificateMetrics {
    expiry: Expiry,
    /// It is a gauge, because OpenMetrics would add `_total` to a counter, and upstream's name
    /// lacks it.
    renewal_errors: Gauge,
}

impl CertificateMetrics {
    /// Records the certificate that is in use from now on.
    pub fn set_current(&self, identity: &Identity) {
        let validity = Validity::from_pem(&identity.cert_pem);
        let not_after = validity.map_or(0, |v| v.not_after.as_second());
        self.expiry.0.store(not_after, Ordering::Relaxed);
    }

    /// Counts a renewal that has failed.
    pub fn count_failed_renewal(&self) {
        self.renewal_errors.inc();
    }
}

/// The metrics of the kubelet's client and serving certificates. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct KubeletCertificateMetrics {
    /// Those of the certificate for the API server.
    pub client: CertificateMetrics,
    /// Those of the serving certificate.
    pub server: CertificateMetrics,
}

impl KubeletCertificateMetrics {
    /// Registers the metrics under upstream's names.
    pub fn register(&self, metrics: &Metrics) {
        for (certificate, ttl_name, errors_name) in [
            (
                &self.client,
                "kubelet_certificate_manager_client_ttl_seconds",
                "kubelet_certificate_manager_client_expiration_renew_errors",
            ),
            (
                &self.server,
                "kubelet_certificate_manager_server_ttl_seconds",
                "kubelet_server_expiration_renew_errors",
            ),
        ] {
            let help = "Seconds until the certificate expires.";
            metrics.register(ttl_name, help, certificate.expiry.clone());
            let help = "Failed renewals of the certificate.";
            metrics.register(errors_name, help, certificate.renewal_errors.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_pki::{Ca, CertificateProfile};

    use super::*;

    #[test]
    fn only_a_certificate_that_exists_has_a_remaining_lifetime() {
        let (registry, metrics) = (Metrics::default(), KubeletCertificateMetrics::default());
        metrics.register(&registry);
        let ca = Ca::create("kubernetes").expect("a CA");
        let identity = ca.issue(&CertificateProfile::client("u", "g"));
        metrics.client.set_current(&identity.expect("issued"));
        metrics.server.count_failed_renewal();
        let text = registry.encode();
        let value = |name: &str| -> Option<i64> {
            let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
            rest.trim().parse().ok()
        };
        let seconds = value("kubelet_certificate_manager_client_ttl_seconds").expect("there");
        assert!((364..=365).contains(&(seconds / 86_400)), "{seconds}");
        assert!(!text.contains("server_ttl_seconds"), "{text}");
        assert_eq!(value("kubelet_server_expiration_renew_errors"), Some(1));
    }
}
