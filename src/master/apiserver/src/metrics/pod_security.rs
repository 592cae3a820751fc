//! The Prometheus metrics of the admission plugin `PodSecurity`: evaluations, exemptions and
//! errors. No I/O.

use kontiki_base::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

/// The metric labels of a request, with upstream's values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct PodSecurityRequest {
    /// `create` or `update`.
    pub(crate) request_operation: &'static str,
    /// `pod`, `namespace`, or `controller` for every workload.
    pub(crate) resource: &'static str,
    pub(crate) subresource: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EvaluationLabels {
    decision: &'static str,
    policy_level: String,
    policy_version: String,
    mode: &'static str,
    #[prometheus(flatten)]
    request: PodSecurityRequest,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    fatal: bool,
    #[prometheus(flatten)]
    request: PodSecurityRequest,
}

/// Counts evaluations, exemptions and errors.
#[derive(Clone)]
pub(crate) struct PodSecurityMetrics {
    evaluations: Family<EvaluationLabels, Counter>,
    exemptions: Family<PodSecurityRequest, Counter>,
    errors: Family<ErrorLabels, Counter>,
}

/// The result of evaluating a pod against a policy.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PodSecurityDecision {
    Allow,
    Deny,
}

impl PodSecurityMetrics {
    pub(crate) fn new(registry: &Metrics) -> PodSecurityMetrics {
        PodSecurityMetrics {
            evaluations: registry.register(
                "pod_security_evaluations",
                "Evaluations of a policy, without exempt requests",
                Family::default(),
            ),
            exemptions: registry.register(
                "pod_security_exemptions",
                "Exempt requests",
                Family::default(),
            ),
            errors: registry.register(
                "pod_security_errors",
                "Errors that prevent a normal evaluation, such as malformed labels of a namespace",
                Family::default(),
            ),
        }
    }

    /// Counts an evaluation. Level and version are as in `restricted:v1.30`.
    pub(crate) fn record_evaluation(
        &self,
        decision: PodSecurityDecision,
        (level, version): (&str, &str),
        mode: &'static str,
        request: PodSecurityRequest,
    ) {
        let labels = EvaluationLabels {
            decision: match decision {
                PodSecurityDecision::Allow => "allow",
                PodSecurityDecision::Deny => "deny",
            },
            policy_level: level.to_owned(),
            policy_version: version.to_owned(),
            mode,
            request,
        };
        self.evaluations.get_or_create(&labels).inc();
    }

    pub(crate) fn record_exemption(&self, request: &PodSecurityRequest) {
        self.exemptions.get_or_create(request).inc();
    }

    /// Counts an error. A fatal one rejects the request; after others the pod is still evaluated.
    pub(crate) fn record_error(&self, request: PodSecurityRequest, fatal: bool) {
        let labels = ErrorLabels { fatal, request };
        self.errors.get_or_create(&labels).inc();
    }
}
