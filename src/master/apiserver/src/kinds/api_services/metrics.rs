//! The discovery entries of `metrics.k8s.io`, which this server serves itself unless an
//! APIService names another server. No I/O.

use std::sync::Arc;

use kontiki_api::KubernetesVersion;
use kontiki_json::{Value, json};

use super::{ApiService, ApiServices, ExtensionApi, ExtensionDocuments, to_aggregated_discovery};

/// The API group.
pub(crate) const METRICS_GROUP: &str = "metrics.k8s.io";
/// Its versions, each with the first minor version of Kubernetes that has it. They have the same
/// fields, and no feature gate.
const VERSIONS: [(&str, u32); 2] = [("v1", 37), ("v1beta1", 0)];
/// The group and version priority, the same as in the APIService of metrics-server.
const METRICS_PRIORITY: i64 = 100;

/// The `APIResourceList`, as metrics-server has it.
pub(crate) fn metrics_resources(version: &str) -> Value {
    let resource = |name: &str, kind: &str, namespaced: bool| json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"]});
    json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{METRICS_GROUP}/{version}"),
        "resources": [resource("nodes", "NodeMetrics", false), resource("pods", "PodMetrics", true)],
    })
}

impl ApiServices {
    /// The versions that this server serves itself. There are none if another server serves one of
    /// them, so that all clients get their metrics from the same source.
    pub(crate) fn built_in_metrics_versions(&self, served: KubernetesVersion) -> Vec<&'static str> {
        let known = VERSIONS
            .iter()
            .filter(|(_, since)| *since <= served.minor());
        let versions = Vec::from_iter(known.map(|(version, _)| *version));
        let is_taken = |v: &&str| self.served_by_extension_server(METRICS_GROUP, v).is_some();
        if versions.iter().any(is_taken) {
            return Vec::new();
        }
        versions
    }
}

impl ExtensionApi {
    /// A version of the built-in metrics, for discovery.
    pub(crate) fn built_in_metrics(version: &'static str) -> Option<ExtensionApi> {
        let list = metrics_resources(version);
        let resources = list["resources"].as_array()?;
        Some(ExtensionApi {
            service: Arc::new(ApiService {
                name: format!("{version}.{METRICS_GROUP}").into(),
                group: METRICS_GROUP,
                version,
                group_priority: METRICS_PRIORITY,
                version_priority: METRICS_PRIORITY,
                extension_server: None,
                is_available: true,
            }),
            documents: Arc::new(ExtensionDocuments {
                resources: to_aggregated_discovery(resources).ok()?,
                is_stale: false,
                ..ExtensionDocuments::default()
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_server_replaces_the_built_in_metrics_api() {
        let services = ApiServices::default();
        let built_in = ExtensionApi::built_in_metrics("v1").expect("it is well-formed");
        assert_eq!(
            built_in.documents.resources[1]["responseKind"]["kind"],
            "PodMetrics"
        );
        let set = |service: Value| {
            let spec = json!({"group": METRICS_GROUP, "version": "v1beta1", "service": service});
            let object = json!({"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": spec});
            services.set("v1beta1.metrics.k8s.io", Some(ApiService::parse(&object)));
        };
        set(Value::Null);
        let versions = |served| services.built_in_metrics_versions(served);
        assert_eq!(versions(KubernetesVersion::OLDEST), ["v1beta1"]);
        assert_eq!(versions(KubernetesVersion::newest()), ["v1", "v1beta1"]);
        set(json!({"namespace": "kube-system", "name": "metrics-server"}));
        assert!(versions(KubernetesVersion::newest()).is_empty());
    }
}
