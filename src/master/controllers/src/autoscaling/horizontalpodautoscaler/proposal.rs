//! Computes the number of replicas that one metric of a HorizontalPodAutoscaler proposes, with
//! upstream's metric names and errors. No I/O.

use jiff::Timestamp;
use kontiki_api::{Quantity, model};
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::autoscaling_v2::{
    ContainerResourceMetricSource, ExternalMetricSource, MetricSourceType, MetricSpec,
    MetricTargetType, MetricValueStatus, ObjectMetricSource, PodsMetricSource,
};
use kontiki_model::meta_v1;

use super::pods::{self, MeasuredPod, PerPodTarget, PodMetrics, Tolerances, parse_milli_value};

/// The measured value of a metric.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum MetricMeasurement {
    Pods(PodMetrics),
    /// The value of an object metric, in thousandths of its unit.
    Object(i64),
    External(Vec<i64>),
}

/// The inputs of a proposal apart from the metric.
pub(super) struct ProposalContext<'a> {
    pub(super) namespace: &'a str,
    pub(super) spec_replicas: i32,
    pub(super) status_replicas: i32,
    pub(super) pods: &'a [MeasuredPod],
    pub(super) tolerances: Tolerances,
    pub(super) now: Timestamp,
}

/// The replicas that a metric proposes.
#[derive(Debug, PartialEq)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// The name of the metric in events and conditions.
    pub(super) name: String,
    /// The entry for `status.currentMetrics`.
    pub(super) status: Value,
}

/// The reason why a metric has no proposal.
#[derive(Debug, PartialEq)]
pub(super) struct MetricFailure {
    /// The reason of the event and of the condition.
    pub(super) reason: &'static str,
    pub(super) cause: String,
    /// The text for the combined error of all metrics.
    pub(super) combined_error_text: String,
}

/// A label selector as upstream prints it.
pub(super) fn selector_text(selector: Field<'_, meta_v1::LabelSelector>) -> String {
    if !selector.is_set() {
        return "nil".into();
    }
    let labels = selector
        .match_labels()
        .iter()
        .map(|(k, v)| format!("{k}: {},", v.get()));
    let expressions = selector.match_expressions().iter().map(|e| {
        let values = e.values().to_strings().join(" ");
        let (key, operator) = (e.key().get(), e.operator().get());
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.collect::<String>(),
        expressions.collect::<String>()
    )
}

fn milli_value_of(quantity: Field<'_, Quantity>) -> Option<i64> {
    quantity.json().and_then(parse_milli_value)
}

fn milli_text(milli_value: i64) -> Value {
    Quantity::from_millis(milli_value).to_string().into()
}

/// Memory has binary suffixes, as in the resource metrics API.
fn usage_text(resource: &str, milli_value: i64) -> Value {
    if resource == "memory" && milli_value % 1000 == 0 {
        return Quantity::from_bytes(milli_value / 1000).to_string().into();
    }
    milli_text(milli_value)
}

fn to_replicas(n: f64) -> i32 {
    n.ceil() as i32
}

impl ProposalContext<'_> {
    /// Returns the replicas that a metric proposes.
    ///
    /// # Errors
    /// The metric was not measured, or its measurement is not usable.
    pub(super) fn propose(
        &self,
        metric: &Value,
        measured: Result<MetricMeasurement, String>,
    ) -> Result<Proposal, MetricFailure> {
        let metric = MetricSpec::of(metric);
        let failure = |reason, cause: String, summary: String| MetricFailure {
            reason,
            cause,
            combined_error_text: summary,
        };
        match metric.type_().variant() {
            Some(kind @ MetricSourceType::Resource) => self
                .propose_for_resource(kind, metric.resource().cast(), measured)
                .map_err(|cause| {
                    let name = metric.resource().name().get();
                    let summary = format!("failed to get {name} resource metric value: {cause}");
                    failure("FailedGetResourceMetric", cause, summary)
                }),
            Some(kind @ MetricSourceType::ContainerResource) => self
                .propose_for_resource(kind, metric.container_resource(), measured)
                .map_err(|cause| {
                    let container = metric.container_resource().container().get();
                    let summary =
                        format!("failed to get {container} container metric value: {cause}");
                    failure("FailedGetContainerResourceMetric", cause, summary)
                }),
            Some(MetricSourceType::Pods) => {
                self.propose_for_pods(metric.pods(), measured)
                    .map_err(|cause| {
                        let summary = format!("failed to get pods metric value: {cause}");
                        failure("FailedGetPodsMetric", cause, summary)
                    })
            }
            Some(MetricSourceType::Object) => self
                .propose_for_object(metric.object(), measured)
                .map_err(|cause| {
                    let source = metric.object();
                    let is_value = source.target().type_().is(MetricTargetType::Value);
                    let name = source.metric().name().get();
                    let detail = if is_value {
                        String::new()
                    } else {
                        format!("failed to get {name} object metric: ")
                    };
                    let summary = format!("failed to get object metric value: {detail}{cause}");
                    failure("FailedGetObjectMetric", cause, summary)
                }),
            Some(MetricSourceType::External) => self
                .propose_for_external(metric.external(), measured)
                .map_err(|cause| {
                    let source = metric.external();
                    let name = source.metric().name().get();
                    let detail = match source.target().average_value().json() {
                        Some(_) => format!("failed to get {name} external metric"),
                        None => format!("failed to get external metric {name}"),
                    };
                    let summary =
                        format!("failed to get {name} external metric value: {detail}: {cause}");
                    failure("FailedGetExternalMetric", cause, summary)
                }),
            _ => {
                let why = format!("unknown metric source type {:?}", metric.type_().get());
                Err(failure("InvalidMetricSourceType", why.clone(), why))
            }
        }
    }

    fn propose_for_resource(
        &self,
        kind: MetricSourceType,
        source: Field<'_, ContainerResourceMetricSource>,
        measured: Result<MetricMeasurement, String>,
    ) -> Result<Proposal, String> {
        let (resource, container) = (source.name().get(), source.container().get());
        let average = milli_value_of(source.target().average_value());
        let percent = source.target().average_utilization().opt();
        let (target, target_kind) = match (average, percent) {
            (Some(milli_value), _) => (
                PerPodTarget::Average {
                    milli_value,
                    resource,
                },
                "usage",
            ),
            (None, Some(percent)) => {
                let percent = i32::try_from(percent).unwrap_or(i32::MAX);
                (
                    PerPodTarget::Utilization {
                        percent,
                        resource,
                        container,
                    },
                    "utilization",
                )
            }
            (None, None) => {
                let why = "invalid resource metric source: neither an average utilization target nor an average value (usage) target was set";
                return Err(why.into());
            }
        };
        let failed = |why: String| format!("failed to get {resource} {target_kind}: {why}");
        let measured = measured.map_err(|why| {
            failed(format!(
                "unable to get metrics for resource {resource}: {why}"
            ))
        })?;
        let proposal = self
            .propose_from_pod_metrics(measured, target)
            .map_err(failed)?;
        let mut current = model!(autoscaling_v2::MetricValueStatus, {
            "averageValue": usage_text(resource, proposal.average_milli_value),
        });
        if let Some(utilization) = proposal.utilization {
            MetricValueStatus::of_mut(&mut current)
                .average_utilization()
                .set(utilization.into());
        }
        let name = match (proposal.utilization, kind) {
            (None, _) => format!("{resource} resource"),
            (_, MetricSourceType::Resource) => {
                format!("{resource} resource utilization (percentage of request)")
            }
            _ => format!("{resource} container resource utilization (percentage of request)"),
        };
        let status = if kind == MetricSourceType::Resource {
            model!(autoscaling_v2::MetricStatus, {
                "type": "Resource",
                "resource": {"name": resource, "current": current},
            })
        } else {
            model!(autoscaling_v2::MetricStatus, {
                "type": "ContainerResource",
                "containerResource": {"name": resource, "current": current, "container": container},
            })
        };
        Ok(Proposal {
            replicas: proposal.replicas,
            name,
            status,
        })
    }

    fn propose_from_pod_metrics(
        &self,
        measured: MetricMeasurement,
        target: PerPodTarget<'_>,
    ) -> Result<pods::PodProposal, String> {
        let MetricMeasurement::Pods(metrics) = measured else {
            return Err("the measurement is not a Pods metric".into());
        };
        pods::propose_replicas(
            self.pods,
            metrics,
            self.spec_replicas,
            target,
            self.tolerances,
            self.now,
        )
    }

    fn propose_for_pods(
        &self,
        source: Field<'_, PodsMetricSource>,
        measured: Result<MetricMeasurement, String>,
    ) -> Result<Proposal, String> {
        let name = source.metric().name().get();
        let measured = measured.map_err(|why| format!("unable to get metric {name}: {why}"))?;
        let milli_value = milli_value_of(source.target().average_value());
        let target = PerPodTarget::Average {
            milli_value: milli_value.unwrap_or(0),
            // A custom metric measures no resource, so the special rule for the CPU usage of
            // starting pods does not apply.
            resource: "",
        };
        let proposal = self.propose_from_pod_metrics(measured, target)?;
        let current = model!(autoscaling_v2::MetricValueStatus, {
            "averageValue": milli_text(proposal.average_milli_value),
        });
        Ok(Proposal {
            replicas: proposal.replicas,
            name: format!("pods metric {name}"),
            status: model!(autoscaling_v2::MetricStatus, {
                "type": "Pods",
                "pods": {"metric": source.metric().json(), "current": current},
            }),
        })
    }

    fn propose_for_object(
        &self,
        source: Field<'_, ObjectMetricSource>,
        measured: Result<MetricMeasurement, String>,
    ) -> Result<Proposal, String> {
        let name = source.metric().name().get();
        let object = source.described_object();
        let kind = object.kind().get();

        let has_target_type = |kind| source.target().type_().is(kind);
        let value = milli_value_of(source.target().value())
            .filter(|_| has_target_type(MetricTargetType::Value));
        let average = milli_value_of(source.target().average_value())
            .filter(|_| has_target_type(MetricTargetType::AverageValue));
        if value.or(average).is_none() {
            let why = "invalid object metric source: neither a value target nor an average value target was set";
            return Err(why.into());
        }
        let usage = match measured {
            Ok(MetricMeasurement::Object(usage)) => usage,
            Ok(_) => return Err("the measurement is not an Object metric".into()),
            Err(why) => {
                let (namespace, object) = (self.namespace, object.name().get());
                return Err(format!(
                    "unable to get metric {name}: {why} on {kind} {namespace}/{object}"
                ));
            }
        };
        let (replicas, current, name) = match value {
            Some(target) => {
                let replicas = self.replicas_for_value_target(usage as f64 / target as f64)?;
                let name = format!("{kind} metric {name}");
                let current =
                    model!(autoscaling_v2::MetricValueStatus, {"value": milli_text(usage)});
                (replicas, current, name)
            }
            None => {
                let (replicas, usage) =
                    self.replicas_for_average_target(usage, average.unwrap_or(0));
                let selector = selector_text(source.metric().selector());
                let name = format!("external metric {name}({selector})");
                let current =
                    model!(autoscaling_v2::MetricValueStatus, {"averageValue": milli_text(usage)});
                (replicas, current, name)
            }
        };
        let status = model!(autoscaling_v2::ObjectMetricStatus, {
            "describedObject": object.json(), "metric": source.metric().json(), "current": current,
        });
        Ok(Proposal {
            replicas,
            name,
            status: model!(autoscaling_v2::MetricStatus, {"type": "Object", "object": status}),
        })
    }

    fn propose_for_external(
        &self,
        source: Field<'_, ExternalMetricSource>,
        measured: Result<MetricMeasurement, String>,
    ) -> Result<Proposal, String> {
        let name = source.metric().name().get();
        let selector = selector_text(source.metric().selector());

        let average = milli_value_of(source.target().average_value());
        let value = milli_value_of(source.target().value());
        if average.or(value).is_none() {
            let why = "invalid external metric source: neither a value target nor an average value target was set";
            return Err(why.into());
        }
        let usage = match measured {
            Ok(MetricMeasurement::External(values)) => {
                values.into_iter().fold(0, i64::saturating_add)
            }
            Ok(_) => return Err("the measurement is not an External metric".into()),
            Err(why) => {
                let namespace = self.namespace;
                return Err(format!(
                    "unable to get external metric {namespace}/{name}/{selector}: {why}"
                ));
            }
        };
        let (replicas, current) = match average {
            Some(target) => {
                let (replicas, usage) = self.replicas_for_average_target(usage, target);
                let current =
                    model!(autoscaling_v2::MetricValueStatus, {"averageValue": milli_text(usage)});
                (replicas, current)
            }
            None => {
                let target = value.unwrap_or(0);
                let replicas = self.replicas_for_value_target(usage as f64 / target as f64)?;
                let current =
                    model!(autoscaling_v2::MetricValueStatus, {"value": milli_text(usage)});
                (replicas, current)
            }
        };
        let status = model!(autoscaling_v2::ExternalMetricStatus, {
            "metric": source.metric().json(), "current": current,
        });
        Ok(Proposal {
            replicas,
            name: format!("external metric {name}({selector})"),
            status: model!(autoscaling_v2::MetricStatus, {"type": "External", "external": status}),
        })
    }

    /// The replicas for a `Value` target: the number of ready pods, scaled by the usage ratio.
    fn replicas_for_value_target(&self, ratio: f64) -> Result<i32, String> {
        if self.spec_replicas == 0 {
            return Ok(to_replicas(ratio));
        }
        if self.tolerances.is_within(ratio) {
            return Ok(self.spec_replicas);
        }
        if self.pods.is_empty() {
            let why = "unable to calculate ready pods: no pods returned by selector while calculating replica count";
            return Err(why.into());
        }
        let ready = self.pods.iter().filter(|p| p.is_ready()).count();
        Ok(to_replicas(ratio * ready as f64))
    }

    /// The replicas for an `AverageValue` target, and the current value per pod.
    fn replicas_for_average_target(&self, usage: i64, target: i64) -> (i32, i64) {
        let (usage, target) = (usage as f64, target as f64);
        let current = f64::from(self.status_replicas);
        let is_tolerated = self.tolerances.is_within(usage / (target * current));
        let replicas = if is_tolerated {
            self.status_replicas
        } else {
            to_replicas(usage / target)
        };
        (replicas, (usage / current.max(1.0)).ceil() as i64)
    }
}
