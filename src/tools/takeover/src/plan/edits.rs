//! [`Edits`]: all that the import changes in the objects of the old cluster.

use std::collections::BTreeMap;

use kontiki_api::reserved_ports::{self, GRANTED_PORTS_ANNOTATION};
use kontiki_api::{ObjectMeta, model};
use kontiki_apiserver::FormerKubeletCa;
use kontiki_import::Edit;
use kontiki_json::Value;
use kontiki_model::core_v1::ServiceType;
use kontiki_reconcile::views::ServiceView;
use kontiki_schema::patch;
use serde::Deserialize;

use super::inventory::Named;
use crate::marks::{self, FormerVolumes, Remaining, SYSTEM_NAMESPACE};
use crate::options::{API_SERVER, CONTROLLER_MANAGER, ETCD, KUBE_PROXY, SCHEDULER};

/// The finalizers of k3s's own controllers.
const K3S_FINALIZERS: [&str; 4] = [
    "svccontroller.k3s.cattle.io/daemonset",
    "wrangler.cattle.io/managed-etcd-controller",
    "wrangler.cattle.io/node",
    "wrangler.cattle.io/on-helm-chart-remove",
];
const LOAD_BALANCER_FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
const SERVICE_LB_LABEL: &str = "svccontroller.k3s.cattle.io/svcname";

#[derive(Debug)]
pub(super) struct Edits {
    pub(super) kubelet_ca: FormerKubeletCa,
    /// The Node that is converted with the import.
    pub(super) own_node: Option<String>,
    pub(super) replaces_load_balancer: bool,
    pub(super) removes_metrics_server: bool,
    pub(super) volumes_by_node: BTreeMap<String, FormerVolumes>,
    pub(super) remaining: Remaining,
    pub(super) additions: Vec<Value>,
}

fn is_control_plane_mirror(pod: &ObjectMeta) -> bool {
    let components = [API_SERVER, CONTROLLER_MANAGER, SCHEDULER, ETCD];
    pod.annotations.contains_key("kubernetes.io/config.mirror")
        && (pod.labels.get("component")).is_some_and(|name| components.contains(&&**name))
}

/// Removes these finalizers, if the object has one.
fn without_finalizers(metadata: &ObjectMeta, removed: &[&str]) -> Option<Value> {
    let mut kept = metadata.finalizers.clone();
    kept.retain(|name| !removed.contains(&&**name));
    let is_changed = kept != metadata.finalizers;
    let kept = Some(kept).filter(|kept| !kept.is_empty());
    is_changed.then(|| model!(core_v1::Node, {"metadata": {"finalizers": kept}}))
}

impl Edits {
    pub(super) fn all_additions(&self) -> Vec<Value> {
        let remaining = serde_json::to_string(&self.remaining).expect("it is JSON");
        let record = model!(core_v1::ConfigMap, {
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": marks::CONFIG_MAP, "namespace": SYSTEM_NAMESPACE},
            "data": {marks::REMAINING_KEY: remaining},
        });
        self.additions.iter().cloned().chain([record]).collect()
    }

    /// `resource` is the group and the plural name.
    pub(super) fn apply(&self, resource: (&str, &str), object: &Value) -> Edit {
        let is_concerned = matches!(
            resource,
            ("", "nodes" | "pods" | "services")
                | ("apps", "daemonsets" | "deployments")
                | ("apiregistration.k8s.io" | "helm.cattle.io", _)
        );
        if !is_concerned {
            return Edit::Keep;
        }
        let metadata = Named::deserialize(object).unwrap_or_default().metadata;
        let is_system = |name| metadata.namespace == SYSTEM_NAMESPACE && metadata.name == name;
        let is_left_out = match resource.1 {
            "pods" => metadata.namespace == SYSTEM_NAMESPACE && is_control_plane_mirror(&metadata),
            "daemonsets" => {
                self.replaces_load_balancer && metadata.labels.contains_key(SERVICE_LB_LABEL)
            }
            "deployments" | "services" => {
                self.removes_metrics_server && is_system("metrics-server")
            }
            "apiservices" => {
                self.removes_metrics_server && metadata.name == "v1beta1.metrics.k8s.io"
            }
            _ => false,
        };
        if is_left_out {
            return Edit::LeaveOut;
        }
        let mut finalizers = K3S_FINALIZERS.to_vec();
        finalizers.extend(
            self.replaces_load_balancer
                .then_some(LOAD_BALANCER_FINALIZER),
        );
        let mut patches = Vec::from_iter(without_finalizers(&metadata, &finalizers));
        patches.extend(match resource.1 {
            "nodes" => Some(self.node_patch(&metadata.name)),
            "services" if self.replaces_load_balancer => granted_ports_patch(object),
            "daemonsets" if is_system(KUBE_PROXY) => Some(model!(apps_v1::DaemonSet, {
                "spec": {"template": {"spec": {"nodeSelector": {marks::FORMER_KUBELET: marks::RUNNING}}}},
            })),
            _ => None,
        });
        if patches.is_empty() {
            return Edit::Keep;
        }
        let mut edited = object.clone();
        for change in patches {
            patch::merge::apply(&mut edited, change);
        }
        Edit::Replace(edited)
    }

    fn node_patch(&self, name: &str) -> Value {
        let state = match self.own_node.as_deref() == Some(name) {
            true => marks::CONVERTING,
            false => marks::RUNNING,
        };
        let volumes = self.volumes_by_node.get(name);
        let volumes = volumes.map(|all| serde_json::to_string(all).expect("the paths were text"));
        model!(core_v1::Node, {"metadata": {
            "labels": {marks::FORMER_KUBELET: state, FormerKubeletCa::LABEL: self.kubelet_ca.as_str()},
            "annotations": {marks::FORMER_VOLUMES: volumes},
        }})
    }
}

/// A LoadBalancer keeps the ports that it has had on the nodes, also the reserved ones.
fn granted_ports_patch(service: &Value) -> Option<Value> {
    let service = ServiceView::deserialize(service).ok()?;
    let is_served = service.spec.kind == ServiceType::LoadBalancer
        && !service.status.load_balancer.ingress.is_empty();
    let ports = reserved_ports::format(service.spec.ports.iter().map(|port| port.port));
    is_served.then(|| {
        model!(core_v1::Service, {"metadata": {"annotations": {GRANTED_PORTS_ANNOTATION: ports}}})
    })
}
