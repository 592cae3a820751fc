//! The discovery entry of `metrics.k8s.io/v1beta1`, which this server serves itself unless an
//! APIService names another server. No I/O.

use std::sync::Arc;

use kontiki_json::{Value, json};

use super::{ApiService, ApiServices, ExtensionApi, ExtensionDocuments, to_aggregated_discovery};

/// The group and version.
pub(crate) const METRICS_GROUP_VERSION: (&str, &str) = ("metrics.k8s.io", "v1beta1");
/// The group and version priority, the same as in the APIService of metrics-server.
const METRICS_PRIORITY: i64 = 100;

/// The `APIResourceList`, as metrics-server has it.
pub(crate) fn metrics_resources() -> Value {
    let resource = |name: &str, kind: &str, namespaced: bool| json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"]});
    let (group, version) = METRICS_GROUP_VERSION;
    json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{group}/{version}"),
        "resources": [resource("nodes", "NodeMetrics", false), resource("pods", "PodMetrics", true)],
    })
}

impl ApiServices {
    /// The group version for discovery; `None` if another server serves it.
    pub(crate) fn built_in_metrics_api(&self) -> Option<ExtensionApi> {
        let (group, version) = METRICS_GROUP_VERSION;
        if self.served_by_extension_server(group, version).is_some() {
            return None;
        }
        let list = metrics_resources();
        let resources = list["resources"].as_array()?;
        Some(ExtensionApi {
            service: Arc::new(ApiService {
                name: format!("{version}.{group}").into(),
                group,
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
        let built_in = services
            .built_in_metrics_api()
            .expect("no extension server is registered");
        assert_eq!(
            built_in.documents.resources[1]["responseKind"]["kind"],
            "PodMetrics"
        );
        let set = |service: Value| {
            let spec = json!({"group": METRICS_GROUP_VERSION.0, "version": METRICS_GROUP_VERSION.1, "service": service});
            let object = json!({"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": spec});
            services.set("v1beta1.metrics.k8s.io", Some(ApiService::parse(&object)));
        };
        set(Value::Null);
        assert!(services.built_in_metrics_api().is_some());
        set(json!({"namespace": "kube-system", "name": "metrics-server"}));
        assert!(services.built_in_metrics_api().is_none());
    }
}
