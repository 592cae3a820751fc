//! Applies the pod features that need runtime or kernel support: user namespaces, recursive
//! read-only mounts and swap.

use kontiki_base::error_chain;
use parking_lot::Mutex;

use super::PodExecutor;
use crate::pod::state::PodState;
use crate::pod::view::{Container, Pod};
use crate::resources::user_namespaces::IdRange;
use crate::runtime::cri::v1 as cri;
use crate::runtime::runtime_class;
use crate::runtime::runtime_features::{PodRuntimeFeatures, user_namespaces_unsupported_message};

impl PodExecutor {
    /// Reads the runtime's features if the pod needs any. They are not cached, because the runtime
    /// can be replaced while pods run. Returns whether the read succeeded.
    pub(crate) async fn observe_runtime_features(
        &self,
        pod: &Pod,
        state: &Mutex<PodState>,
    ) -> bool {
        if !PodRuntimeFeatures::are_needed_by(pod) {
            return true;
        }
        let request = cri::StatusRequest { verbose: false };
        match self.context.runtime.status(request).await {
            Ok(status) => {
                let handler = runtime_class::handler(&self.runtime_classes, pod).ok();
                state.lock().runtime.features =
                    PodRuntimeFeatures::for_handler(&status, handler.as_deref());
                true
            }
            Err(e) => {
                tracing::debug!(
                    error = error_chain(&e),
                    "cannot read the features of the runtime"
                );
                false
            }
        }
    }

    /// Returns the ID range of the pod's user namespace, if it requests one. Such a pod must never
    /// start without a user namespace, because Pod Security admission allows it
    /// `procMount: Unmasked` and the root user.
    pub(super) async fn user_namespace_id_range(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
    ) -> Result<Option<IdRange>, String> {
        if !pod.has_user_namespace() {
            return Ok(None);
        }
        let handler = runtime_class::handler(&self.runtime_classes, pod)?;
        if !state.lock().runtime.features.user_namespaces {
            return Err(user_namespaces_unsupported_message(&handler));
        }
        let (namespaces, uid) = (self.user_namespaces.clone(), pod.metadata.uid.clone());
        let range = tokio::task::spawn_blocking(move || namespaces.allocate(&uid));
        match range.await.map_err(|e| error_chain(&e))? {
            Ok(range) => Ok(Some(range)),
            Err(e) => Err(format!("create user namespace: {}", error_chain(&e))),
        }
    }

    /// Adds the settings of these features to the CRI configurations of a container and its
    /// sandbox.
    pub(super) async fn apply_runtime_features(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        container: &Container,
        config: &mut cri::ContainerConfig,
        sandbox: &mut cri::PodSandboxConfig,
    ) -> Result<(), String> {
        let features = state.lock().runtime.features.clone();
        // The mounts of volumes come first, in the order of the spec.
        for (mount, spec_mount) in config.mounts.iter_mut().zip(&container.volume_mounts) {
            mount.recursive_read_only = features.is_recursive_read_only(spec_mount)?;
        }
        if let Some(resources) = config.linux.as_mut().and_then(|l| l.resources.as_mut()) {
            self.context.swap_policy().apply(pod, container, resources);
        }
        if let Some(range) = self.user_namespace_id_range(state, pod).await? {
            range.apply_to_container(config);
            range.apply_to_sandbox(sandbox);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    // `put_pod` takes the pod's name, fields of its spec, and fields of its only container.
    use kontiki_api::catalogue::known;
    use kontiki_json::{Value, json};

    use super::*;
    use crate::testing::kubelet::TestKubelet;

    #[tokio::test]
    async fn pods_with_host_users_false_have_ids_of_their_own_and_idmapped_mounts() {
        let kubelet = TestKubelet::start();
        kubelet.runtime.report_containerd_2_features();
        for (name, host_users) in [("a", false), ("b", false), ("c", true)] {
            kubelet.put_pod(name, json!({"hostUsers": host_users}), &json!({}));
            kubelet
                .wait_for_status(name, "ran", |s| s["phase"] == "Running")
                .await;
        }
        let ids = |c: &cri::ContainerConfig| {
            let security = c.linux.clone()?.security_context?;
            let ids = security.namespace_options?.userns_options?.uids;
            assert!(!c.mounts.is_empty() && c.mounts.iter().all(|m| m.gid_mappings == ids));
            Some(ids[0].host_id)
        };
        let ids: Vec<Option<u32>> = kubelet
            .runtime
            .container_configs()
            .iter()
            .map(ids)
            .collect();
        assert!(
            matches!(ids[..], [Some(a), Some(b), None] if a != b),
            "{ids:?}"
        );
        let metrics = &kubelet.workers.context.metrics;
        assert_eq!(metrics.started_user_namespaced_pods.get(), 2);
        assert_eq!(metrics.started_user_namespaced_pods_errors.get(), 0);
    }

    #[tokio::test]
    async fn a_pod_with_host_users_false_waits_for_a_runtime_with_user_namespaces() {
        let kubelet = TestKubelet::start();
        kubelet.put_pod("p", json!({"hostUsers": false}), &json!({}));
        let message = "Failed to create pod sandbox: can't set `spec.hostUsers: false`, runtime does not support user namespaces";
        let is_reported = |events: &[Value]| events.iter().any(|e| e["message"] == message);
        kubelet
            .api
            .wait_for(known::events(), "reported", is_reported)
            .await;
        assert!(kubelet.runtime.sandbox_runtime_handlers().is_empty());
        let metrics = &kubelet.workers.context.metrics;
        assert!(metrics.started_user_namespaced_pods_errors.get() > 0);
        kubelet.runtime.report_containerd_2_features();
        kubelet
            .wait_for_status("p", "ran", |s| s["phase"] == "Running")
            .await;
    }

    #[tokio::test]
    async fn mounts_are_recursively_read_only_if_the_runtime_can_do_that() {
        let kubelet = TestKubelet::start();
        let put = |name: &str, mode: &str| {
            let mount = json!({"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": mode});
            let volumes = json!({"volumes": [{"name": "v", "emptyDir": {}}]});
            kubelet.put_pod(name, volumes, &json!({"volumeMounts": [mount]}));
        };
        let runs_with = |mode: &'static str| {
            move |s: &Value| {
                s["phase"] == "Running"
                    && s["containerStatuses"][0]["volumeMounts"][0]["recursiveReadOnly"] == mode
            }
        };
        put("optional", "IfPossible");
        kubelet
            .wait_for_status("optional", "ran", runs_with("Disabled"))
            .await;
        put("required", "Enabled");
        kubelet
            .wait_for_status("required", "was refused", |s| {
                s["containerStatuses"][0]["state"]["waiting"]["reason"]
                    == "CreateContainerConfigError"
            })
            .await;
        kubelet.runtime.report_containerd_2_features();
        kubelet
            .wait_for_status("required", "ran", runs_with("Enabled"))
            .await;
        let configs = kubelet.runtime.container_configs();
        let recursive: Vec<bool> = configs
            .iter()
            .map(|c| c.mounts[0].recursive_read_only)
            .collect();
        assert_eq!(recursive, [false, true]);
    }
}
